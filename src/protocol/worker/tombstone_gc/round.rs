//! One tombstone GC round, as its driver sees it. Each stage ends when every node that was asked has replied:
//!
//! 1. Surveying: the replicas report which candidates they hold. The cut is what all of them hold.
//! 2. Opening: every member confirms that cut, and no other, for the round's number.
//! 3. Draining: every member confirms that it has no older hint or request, and accepts none.
//! 4. Closing: every member stores that the round has closed. The replicas then remove the records.

use coterie_base::{Mono, NodeId, NodeName, Partition, RoundNumber, SmallSet};

use super::members::round_members;
use super::relay;
use crate::model::rounds::{Cut, CutId};
use crate::ring::View;
use crate::wire::{GcEntry, GcRequest, GcStep, Hop, Reached, RoundMessage};
use crate::worker::continuation::{Signal, Timer};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::Context;

/// How long to wait, beyond the round trip, before a request is sent again.
const RESEND_MS: u64 = 1_000;
/// The first wait of each stage after the survey; it doubles up to [`RESEND_MS`]. A member ignores
/// these requests during a commit or a client's request, which take milliseconds.
const FIRST_RESEND_MS: u64 = 50;
/// Resends between two warnings about a stalled round: ten minutes.
const RESENDS_PER_WARNING: u32 = 600;
/// Unanswered surveys after which the round is abandoned.
const SURVEYS_MAX: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundStage {
    Surveying,
    Opening,
    Draining,
    Closing,
}

impl From<GcStep> for RoundStage {
    fn from(step: GcStep) -> Self {
        match step {
            GcStep::Open(_) => Self::Opening,
            GcStep::Drain => Self::Draining,
            GcStep::Close => Self::Closing,
        }
    }
}

/// What a replica's report on the records of the cut means for the round.
#[derive(Debug)]
pub enum Surveyed {
    Continues,
    /// No candidate is held by every replica.
    Empty,
    /// Records have changed since the survey, so the replica will not open the round. This is the
    /// rest of the cut.
    Refused(Cut),
}

#[derive(Debug)]
pub struct Round {
    partition: Partition,
    number: RoundNumber,
    cut: Cut,
    id: CutId,
    stage: RoundStage,
    started: Mono,
    /// Resends after a wait of [`RESEND_MS`].
    resends: u32,
    wait_ms: u64,
    sent: Mono,
    /// When to resend. A timer that fires earlier belongs to an earlier stage.
    due: Mono,
    /// When the relay may be asked again.
    relay_due: Mono,
    /// The members that have not replied in this stage.
    waiting: SmallSet<NodeName>,
    /// For each entry of the cut, whether every replica that has replied holds it.
    held: Vec<bool>,
}

impl Round {
    pub fn start(
        partition: Partition,
        number: RoundNumber,
        cut: Cut,
        stage: RoundStage,
        cx: &mut Context,
    ) -> Self {
        let (id, held) = (cut.id(), vec![true; cut.entries().len()]);
        let (started, due, waiting) = (cx.env.now.mono, cx.env.now.mono, SmallSet::new());
        let mut round = Self {
            partition,
            number,
            cut,
            id,
            stage,
            started,
            resends: 0,
            wait_ms: RESEND_MS,
            sent: started,
            due,
            relay_due: due,
            waiting,
            held,
        };
        round.enter(stage, cx);
        round
    }

    pub fn stage(&self) -> RoundStage {
        self.stage
    }

    pub fn age_micros(&self, now: Mono) -> u64 {
        now.micros_since(self.started)
    }

    /// Whether members may have opened the round, and none has been asked to close it.
    pub fn is_open(&self) -> bool {
        matches!(self.stage, RoundStage::Opening | RoundStage::Draining)
    }

    /// Whether every member has drained the round, and it is later than round `closed`.
    pub fn closes_after(&self, closed: RoundNumber) -> bool {
        self.stage == RoundStage::Closing && self.number > closed
    }

    /// Starts a stage and sends its request.
    pub fn enter(&mut self, stage: RoundStage, cx: &mut Context) {
        let Some(view) = cx.env.view() else { return };
        (self.stage, self.relay_due) = (stage, cx.env.now.mono);
        self.wait_ms = if stage == RoundStage::Surveying { RESEND_MS } else { FIRST_RESEND_MS };
        self.waiting = if stage == RoundStage::Surveying {
            let replicas = view.live().iter().flat_map(|it| it.replica_names(self.partition));
            replicas.filter(|name| !view.is_removed(name)).cloned().collect()
        } else {
            // Every member is asked, because any of them may hold a ghost in a hint or a running request.
            round_members(view).cloned().collect()
        };
        self.send_and_arm(cx);
    }

    /// Resends the request if that is due. Returns false if the survey has timed out.
    pub fn on_timer(&mut self, cx: &mut Context) -> bool {
        if cx.env.now.mono < self.due {
            return true;
        }
        if let Some(due) = self.postponed(cx) {
            self.due = due;
            cx.env.arm(due, Timer::GcRound(self.partition));
            return true;
        }
        if self.wait_ms < RESEND_MS {
            self.wait_ms = RESEND_MS.min(2 * self.wait_ms);
            self.send_and_arm(cx);
            return true;
        }
        self.resends = self.resends.saturating_add(1);
        if self.stage == RoundStage::Surveying && self.resends >= SURVEYS_MAX {
            return false;
        }
        if self.resends.is_multiple_of(RESENDS_PER_WARNING) {
            cx.env.event(WorkerEvent::RoundWaits(
                self.partition,
                self.waiting.iter().cloned().collect(),
            ));
        }
        self.send_and_arm(cx);
        true
    }

    /// Whether a member that is still awaited reports a state in which it can never reply: it has
    /// opened this or a later number with another cut, or has forgotten the round it should drain.
    pub fn is_refused_by(&self, from: NodeId, reached: Reached, cx: &Context) -> bool {
        let never_will = match self.stage {
            RoundStage::Surveying | RoundStage::Opening => reached.number >= self.number,
            RoundStage::Draining => (reached.number, reached.id) != (self.number, self.id),
            RoundStage::Closing => false,
        };
        let name = cx.env.view().and_then(|view| view.name_of(from));
        never_will && name.is_some_and(|name| self.waiting.contains(name))
    }

    /// Counts a survey reply, and opens the round after the last one. With `may_be_empty`, it opens even without
    /// records, to bring all members to one number after an abandoned round.
    pub fn on_surveyed(
        &mut self,
        from: NodeId,
        number: RoundNumber,
        held: &[bool],
        may_be_empty: bool,
        cx: &mut Context,
    ) -> Surveyed {
        if self.number != number || self.held.len() != held.len() {
            return Surveyed::Continues;
        }
        if self.stage == RoundStage::Opening && held.contains(&false) {
            return Surveyed::Refused(self.cut.only(held));
        }
        if self.stage != RoundStage::Surveying || !self.take_reply(from, cx) {
            return Surveyed::Continues;
        }
        // A replica that lacks a record may hold its ghosts instead, so the record stays out of the cut.
        self.held.iter_mut().zip(held).for_each(|(all, one)| *all &= one);
        if !self.waiting.is_empty() {
            return Surveyed::Continues;
        }
        let cut = self.cut.only(&self.held);
        if cut.is_empty() && !may_be_empty {
            return Surveyed::Empty;
        }
        self.id = cut.id();
        self.held = vec![true; cut.entries().len()];
        self.cut = cut;
        cx.env.stats.rounds_opened += 1;
        self.enter(RoundStage::Opening, cx);
        Surveyed::Continues
    }

    /// Counts a member's acknowledgement of a stage. Returns true if it was the last one.
    pub fn on_ack(&mut self, from: NodeId, ack: Ack, cx: &mut Context) -> bool {
        // Two drivers can propose the same number, so an acknowledgement of another cut must not count.
        let is_current = (self.stage, self.number) == (ack.stage, ack.number)
            && ack.id.is_none_or(|id| id == self.id);
        if !is_current || !self.take_reply(from, cx) {
            return false;
        }
        // This node's own step is durable, so the other members may now be asked.
        if !self.waiting.is_empty() && cx.env.view().is_some_and(|view| view.me == from) {
            self.send(cx);
        }
        self.waiting.is_empty()
    }

    /// Stops waiting for nodes that are no longer members. Returns true if no other is awaited.
    pub fn retain_members(&mut self, members: &SmallSet<NodeName>) -> bool {
        self.waiting.retain(|name| members.contains(name));
        self.waiting.is_empty()
    }

    /// Announces that every member has applied the round, so that its cut can be forgotten.
    pub fn finish(self, cx: &mut Context) {
        cx.env.stats.rounds_over += 1;
        cx.env.event(WorkerEvent::RoundOver(self.partition, self.cut.entries().len() as u64));
        let Some(view) = cx.env.view().cloned() else { return };
        for (name, &to) in &view.ids {
            if self.is_direct(name, &view) {
                cx.send_gc(to, self.partition, RoundMessage::Over(self.number));
            }
        }
    }

    /// Returns whether `from` was awaited.
    fn take_reply(&mut self, from: NodeId, cx: &Context) -> bool {
        let name = cx.env.view().and_then(|view| view.name_of(from));
        name.is_some_and(|name| self.waiting.remove(name))
    }

    /// The postponed time of the resend, if a busy link may still be carrying the request to an awaited member.
    fn postponed(&self, cx: &Context) -> Option<Mono> {
        let ids = &cx.env.view()?.ids;
        let mut awaited = self.waiting.iter().filter_map(|name| ids.get(name));
        awaited.find_map(|&node| {
            cx.rpc.peers.postponed(node, self.sent, self.wait_ms * 1_000, &cx.env)
        })
    }

    fn send_and_arm(&mut self, cx: &mut Context) {
        self.sent = cx.env.now.mono;
        self.due =
            cx.env.now.mono.after_millis(self.wait_ms).after_micros(cx.rpc.peers.farthest(&cx.env));
        cx.env.arm(self.due, Timer::GcRound(self.partition));
        self.send(cx);
    }

    /// Sends the request to the awaited members.
    fn send(&mut self, cx: &mut Context) {
        let Some(view) = cx.env.view().cloned() else { return };
        let (number, closed) = (self.number, cx.gc.closed(self.partition));
        let message = match self.stage {
            RoundStage::Surveying => RoundMessage::Survey { number, cut: self.cut.clone() },
            RoundStage::Opening => RoundMessage::Open { number, closed, cut: self.cut.clone() },
            RoundStage::Draining => RoundMessage::Drain { number, id: self.id },
            RoundStage::Closing => RoundMessage::Close { number, id: self.id },
        };
        // The driver takes each step first, so that after a restart its own state shows which round to resume.
        let only_self = self.stage != RoundStage::Surveying && self.waiting.contains(&view.name);
        let asked = self.waiting.iter().filter(|name| !only_self || **name == view.name);
        let mut relayed = Vec::new();
        for (name, &to) in asked.filter_map(|name| view.ids.get_key_value(name)) {
            if self.is_direct(name, &view) {
                cx.send_gc(to, self.partition, message.clone());
            } else {
                relayed.push(to);
            }
        }
        if !relayed.is_empty() && cx.env.now.mono >= self.relay_due {
            self.ask_relay(relayed, &view, cx);
        }
    }

    fn ask_relay(&mut self, members: Vec<NodeId>, view: &View, cx: &mut Context) {
        let Self { partition, number, id, .. } = *self;
        let step = match self.stage {
            RoundStage::Surveying => return,
            RoundStage::Opening => GcStep::Open(cx.gc.closed(partition)),
            RoundStage::Draining => GcStep::Drain,
            RoundStage::Closing => GcStep::Close,
        };
        let (driver, placement) = (view.me, view.newest().tag());
        let is_trusted = cx.env.conditions.confirmed;
        let request = GcRequest { driver, placement, is_trusted, partition, number, id, step };
        cx.env.signal(Signal::GcAsk(Box::new(GcEntry { hop: Hop::Ask, request, members })));
        self.relay_due = cx.env.now.mono.after_micros(relay::patience(cx));
    }

    /// Whether a member gets this round's messages directly, with the full cut, instead of through the relay.
    fn is_direct(&self, name: &NodeName, view: &View) -> bool {
        let mut replicas = view.live().iter().flat_map(|it| it.replica_names(self.partition));
        *name == view.name || replicas.any(|it| it == name)
    }
}

/// A member's acknowledgement of a stage.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    pub stage: RoundStage,
    pub number: RoundNumber,
    /// `None` for `Closed`, which does not name the cut.
    pub id: Option<CutId>,
}
