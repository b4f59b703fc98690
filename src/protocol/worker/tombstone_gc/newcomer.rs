//! Newcomers: disks that began with nothing, because they have joined or took the place of another.
//!
//! Rounds have closed without them, and one may be under way that does. That is what [`super::late`] is for; but a copy can only
//! catch up with rounds of which homes still know what they cut. So a newcomer takes nothing of a partition before a member that knows has
//! said where its rounds are: it coordinates no write of it, and keeps no record and no hint ([`Worker::is_untold`]). It asks all homes as
//! soon as it reaches them, and whoever wants it to keep something. Who has not been told, or has forgotten what it was, cannot
//! tell others; if all members say so, nobody knows better, and it begins.
//!
//! It was told which round was open, too: what it writes from then on is new, and of that round. If the round closes without it, it
//! has nothing to catch up with, unless it was brought what is of an earlier one.
//!
//! A disk that was set back is told first, too, of the partitions that it was no home of when it was rebuilt: if it has to set aside
//! what it keeps of one, then before anything new is among that.

use std::collections::{BTreeMap, BTreeSet};

use super::super::replica::Sender;
use super::super::timers::Timer;
use super::super::{RETRY_MS, Worker};
use super::Then;
use super::members::taking_part;
use super::origin::Origin;
use crate::protocol::defect::Defect;
use crate::protocol::message::{DataMessage, RoundMessage};
use crate::protocol::rounds::{Rounds, Verdict};
use crate::protocol::step::Effect;
use crate::protocol::worker::signals::Signal;
use crate::types::{Mono, NodeId, Now, Partition, RoundNumber};

/// How far a worker of a disk that is new in its place has come with asking.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    /// Who has said of a partition that it cannot tell.
    ignorant: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// When it asks again.
    asks_again: Option<Mono>,
}

impl Worker {
    /// Whether this disk is new in its place, or has forgotten where the rounds of a partition are, and nobody has told it yet:
    /// it takes nothing of it.
    pub(in crate::protocol::worker) fn is_untold(&self, partition: Partition) -> bool {
        let lacks = match self.origin() {
            Origin::Old => self.lost.has_forgotten_rounds(partition),
            Origin::New => !self.collect.rounds.contains_key(&partition),
            Origin::Again => !self.collect.has_opened(partition),
        };
        lacks && !self.is_told(partition) && !self.has(Defect::TakeUntold)
    }

    /// Whether a peer's message is heeded: a node that nobody has confirmed since its start may have been set back, and not know of
    /// rounds that have closed since.
    pub(in crate::protocol::worker) fn is_believed(
        &self,
        sender: Sender,
        partition: Partition,
        message: &DataMessage,
    ) -> bool {
        let tells = match message {
            // Of all partitions that it names, this node has asked.
            DataMessage::Round(RoundMessage::There(_)) => true,
            DataMessage::Round(_) => self.is_untold(partition),
            _ => false,
        };
        sender.confirmed || !tells
    }

    /// Others have sent something of a partition, which was formed from no round below this one. A copy that has opened no round
    /// is of what it was brought.
    pub(in crate::protocol::worker) fn was_brought(
        &mut self,
        partition: Partition,
        round: RoundNumber,
    ) {
        if let Some(rounds) = self.collect.rounds.get_mut(&partition)
            && rounds.never_opened()
            && round < rounds.number
        {
            *rounds = rounds.after_bringing(round);
        }
    }

    /// Whether this node can tell others where the rounds of a partition are: not if it was not told itself, nor if it
    /// may have forgotten what it knew.
    pub(super) fn knows_rounds(&self, partition: Partition) -> bool {
        let has_forgotten = self.view.as_ref().is_none_or(|view| view.has_past)
            || self.collect.unreadable.contains(&partition);
        let is_behind = self.collect.is_late(partition)
            || self.lost.has_forgotten_rounds(partition) && !self.is_told(partition)
            || has_forgotten && self.is_lost(partition);
        !self.is_untold(partition) && !is_behind
    }

    /// Asks where the rounds are of those partitions of which this node is a home and does not know: all homes, or only
    /// a node that has just been reached. Asks again in a while, until it has been told.
    pub(in crate::protocol::worker) fn ask_homes(
        &mut self,
        now: Now,
        node: Option<NodeId>,
        out: &mut Vec<Effect>,
    ) {
        let Some(view) = self.view.clone() else { return };
        let (index, workers) = (self.config.index, self.config.workers);
        let mine = (0..view.partitions()).map(Partition).filter(|p| p.worker(workers) == index);
        let unknown = mine.filter(|p| self.is_untold(*p) && view.is_home(*p));
        let unknown: Vec<Partition> = unknown.collect();
        // One question to a node for all partitions of a lane: a node that joins asks of thousands.
        let mut asks: BTreeMap<(NodeId, u16), Vec<Partition>> = BTreeMap::new();
        for &partition in &unknown {
            let homes = view.other_homes(partition).into_iter();
            let mut asked: Vec<NodeId> = homes.filter(|&home| self.peers.reachable(home)).collect();
            if asked.is_empty() {
                let members = view.members().into_iter();
                asked = members.filter_map(|name| view.ids.get(name).copied()).collect();
            } else {
                asked.retain(|&home| node.is_none_or(|node| node == home));
            }
            for to in asked {
                asks.entry((to, partition.lane())).or_default().push(partition);
            }
        }
        for ((to, _), partitions) in asks {
            self.ask_where(to, partitions, out);
        }
        if !unknown.is_empty() {
            self.untold_later(now);
        }
    }

    fn untold_later(&mut self, now: Now) {
        let due = now.mono.after_millis(RETRY_MS);
        if self.collect.newcomers.asks_again.is_none_or(|again| due < again) {
            self.collect.newcomers.asks_again = Some(due);
            self.arm(due, Timer::Untold);
        }
    }

    /// Nobody may have answered; and who could not tell may have been told.
    pub(in crate::protocol::worker) fn untold_due(&mut self, now: Now, out: &mut Vec<Effect>) {
        // A timer that was armed for another time, and no longer counts.
        if self.collect.newcomers.asks_again.is_none_or(|again| now.mono < again) {
            return;
        }
        self.collect.newcomers.asks_again = None;
        self.collect.newcomers.ignorant.clear();
        self.ask_homes(now, None, out);
    }

    /// Asks every member where the rounds of a partition are.
    pub(in crate::protocol::worker) fn ask_members(
        &self,
        partition: Partition,
        out: &mut Vec<Effect>,
    ) {
        let Some(view) = &self.view else { return };
        for to in view.members().into_iter().filter_map(|name| view.ids.get(name)) {
            self.ask_where(*to, vec![partition], out);
        }
    }

    /// Asks who wants something kept of which this node is to be told first.
    pub(in crate::protocol::worker) fn ask_sender(
        &self,
        from: NodeId,
        partition: Partition,
        out: &mut Vec<Effect>,
    ) {
        if self.is_untold(partition) {
            self.ask_where(from, vec![partition], out);
        }
    }

    /// Asks a node where the rounds of some partitions of a lane are.
    fn ask_where(&self, to: NodeId, partitions: Vec<Partition>, out: &mut Vec<Effect>) {
        let Some(&partition) = partitions.first() else { return };
        if self.peers.reachable(to) && self.view.as_ref().is_some_and(|view| view.me != to) {
            let message = DataMessage::Round(RoundMessage::Where(partitions));
            out.push(Effect::Send { to, trace: None, partition, message });
        }
    }

    /// A newcomer asks where the rounds of some partitions are.
    pub(super) fn asked_where(
        &mut self,
        from: NodeId,
        partition: Partition,
        asked: &[Partition],
        out: &mut Vec<Effect>,
    ) {
        let reached = |&p: &Partition| (p, self.knows_rounds(p).then(|| self.collect.reached(p)));
        let known = asked.iter().filter(|partition| self.has_part_in(**partition)).map(reached);
        let answer = RoundMessage::There(known.collect());
        self.say_of_round(from, partition, answer, out);
    }

    /// Someone who knows has said where the rounds of a partition are: which may have been opened, and which was
    /// closed last.
    pub(super) fn told_where(
        &mut self,
        now: Now,
        partition: Partition,
        number: RoundNumber,
        closed: RoundNumber,
        out: &mut Vec<Effect>,
    ) {
        if self.collect.is_busy(partition) || !self.is_untold(partition) {
            return;
        }
        // If something is known of the rounds, something may be held.
        let is_empty =
            self.is_newcomer_to(partition) && !self.collect.rounds.contains_key(&partition);
        let state =
            if is_empty { Rounds::told(number, closed) } else { self.collect.state(partition) };
        if state.judge_news(closed) == Some(Verdict::Late) {
            return self.copy_is_late(now, partition, closed, out);
        }
        // It takes nothing before that is durable: told again after a restart, it could be told of a later round, and
        // would take what it holds for what is of that.
        self.commit_rounds(partition, self.as_told(state), Then::Begin, out);
    }

    /// Someone who was asked cannot tell. If no home can, any member may; if none can, there is nothing to be told.
    pub(super) fn asked_in_vain(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        out: &mut Vec<Effect>,
    ) {
        if !self.is_untold(partition) || self.collect.is_busy(partition) {
            return;
        }
        let Some(route) = self.route(partition) else { return };
        // It counts for a moment only: the sender may be told meanwhile.
        self.untold_later(now);
        let ignorant = self.collect.newcomers.ignorant.entry(partition).or_default();
        if !ignorant.insert(from) {
            return;
        }
        let cannot_tell = |home| ignorant.contains(&home) || !self.peers.reachable(home);
        let homes = route.others().all(|home| home.is_some_and(cannot_tell));
        let others = taking_part(&route.view).filter(|name| **name != route.view.name);
        let mut others = others.map(|name| route.view.ids.get(name));
        if others.all(|id| id.is_some_and(|id| ignorant.contains(id))) {
            self.told_where(now, partition, RoundNumber::default(), RoundNumber::default(), out);
        } else if homes {
            self.ask_members(partition, out);
        }
    }

    /// All is known that there is to know: from now on records of the partition are taken.
    pub(super) fn begin(&mut self, partition: Partition) {
        self.collect.newcomers.ignorant.remove(&partition);
        self.signals.push_back(Signal::GcStateKnown(partition));
    }

    /// A round was closed that this node never confirmed. If it is a newcomer to the partition, was told that the round
    /// was open, and was brought nothing from before the round, there is nothing to catch up with.
    pub(super) fn adopt_round(
        &mut self,
        partition: Partition,
        closed: RoundNumber,
        out: &mut Vec<Effect>,
    ) -> bool {
        let number = self.collect.state(partition).number;
        let is_newer = closed <= number && self.is_newcomer_to(partition);
        if is_newer {
            // At once, and not when it is durable: what is older must not come in meanwhile.
            let state = self.as_told(Rounds::told(number, closed));
            self.collect.rounds.insert(partition, state.clone());
            self.commit_rounds(partition, state, Then::Nothing, out);
        }
        is_newer
    }
}
