//! Late copies: a round was closed that this copy of a partition never drained.
//!
//! A round closes only when every member has drained it. A copy that has not is of another time: that of a disk which took the
//! place of another, or was set back to what it held before. It may hold ghosts: what a record that is collected by now had
//! superseded. They must not come back; and the rest may be the last that is left of acknowledged writes. So the copy
//! takes nothing more in, and asks the other homes what was cut in the rounds that it missed:
//!
//! ```text
//!            what was cut        it has dropped that
//!   Asking ───────────────▶ Burying ──────────────▶ Asking … ── nothing more ──▶ Ending ──▶ it is of the last closed
//!     │                                                                            ▲        round, not whole, and rebuilt
//!     └──────────────── nobody knows any more ──▶ SettingAside ────────────────────┘
//! ```
//!
//! Where a home does not know, all members are asked: former homes may. If nobody knows any more what a round has cut, a copy that
//! may be an old snapshot is set aside ([`super::aside`]): its disk is one of the W − 1 that may fail. A member that cannot be reached
//! is waited for, but not for ever, because the copy takes no writes meanwhile.
//!
//! **A copy that [is told](Worker::is_told) is never set aside.** It has forgotten nothing since, and all other homes may be like it. It waits for
//! every member that cannot be reached; and if none knows, or says so in half a minute, it keeps what it holds.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::super::cells::{CellId, Task, Waiter};
use super::super::route::Route;
use super::super::timers::Timer;
use super::super::{Op, RETRY_MS, Reading, Worker};
use super::aside::Moving;
use super::members::taking_part;
use super::{Collect, Durable, Then};
use crate::protocol::lost::Mark;
use crate::protocol::message::RoundMessage;
use crate::protocol::meta::partition_key;
use crate::protocol::rounds::{Missed, PastCut, Rounds, Verdict};
use crate::protocol::step::{Change, Effect, Event, ReadFailed, Space};
use crate::protocol::worker::signals::Signal;
use crate::types::{Mono, NodeId, Now, Partition, RoundNumber};

/// Keys of [`Space::Meta`] under which a home keeps what rounds have cut: `prefix ‖ partition ‖ round (8, big-endian)`.
const CUTS_PREFIX: &[u8] = b"cuts/";

/// How often members are asked that do not answer.
const ASKED_MAX: u32 = 30;

/// A copy that has missed a round.
#[derive(Debug)]
pub(super) struct Late {
    /// A round that was closed without it.
    pub closed: RoundNumber,
    pub stage: Stage,
    /// The round up to which it has dropped what was superseded.
    after: RoundNumber,
    /// Members that do not know what was cut after that.
    ignorant: BTreeSet<NodeId>,
    /// How often the others were asked since anything was learnt.
    asked: u32,
    /// When the next step is taken, if nothing happens before; what goes off earlier was armed for an earlier one.
    due: Mono,
}

#[derive(Debug)]
pub(super) enum Stage {
    Asking,
    /// Dropping what the records of a round had superseded.
    Burying {
        round: RoundNumber,
        left: usize,
        failed: bool,
    },
    SettingAside(Moving),
    /// It is to begin anew as of the closed round; whether that is being committed.
    Ending(bool),
}

/// A home's answer to a late copy, for which what a round has cut is read.
#[derive(Debug)]
pub(in crate::protocol::worker) struct PastRead {
    to: NodeId,
    partition: Partition,
    after: RoundNumber,
    round: RoundNumber,
}

impl Late {
    /// The other homes; once one has said that it does not know, all other members that have not. None for a disk that is not known.
    fn may_know(&self, route: &Route) -> Vec<Option<NodeId>> {
        if self.ignorant.is_empty() {
            return route.others().collect();
        }
        let others = taking_part(&route.view).filter(|name| **name != route.view.name);
        let others = others.map(|name| route.view.ids.get(name).copied());
        others.filter(|id| !id.is_some_and(|id| self.ignorant.contains(&id))).collect()
    }
}

impl Collect {
    /// Found at the start: a copy that was being set aside for this round.
    pub(in crate::protocol::worker) fn was_late(
        &mut self,
        partition: Partition,
        closed: RoundNumber,
    ) {
        if closed > self.closed(partition) {
            self.found_late.insert(partition, closed);
        }
    }
}

impl Worker {
    /// A round was closed that this copy of the partition never drained.
    pub(super) fn copy_is_late(
        &mut self,
        now: Now,
        partition: Partition,
        closed: RoundNumber,
        out: &mut Vec<Effect>,
    ) {
        if self.collect.is_late(partition) || self.adopt_round(partition, closed, out) {
            return;
        }
        self.end_tenure(partition, "its copy has missed a round", out);
        let Rounds { number, closed: after, .. } = self.collect.state(partition);
        if number >= closed {
            // It had opened another round of that number, perhaps: what is under way counts as of before.
            self.signals.push_back(Signal::GcRoundMissed(partition, after));
        }
        let (stage, ignorant) = (Stage::Asking, BTreeSet::new());
        let late = Late { closed, stage, after, ignorant, asked: 0, due: now.mono };
        self.collect.late.insert(partition, late);
        self.collect.drives.remove(&partition);
        self.late_due(now, partition, out);
    }

    /// What is under way of a partition was formed from no later round than this.
    pub(in crate::protocol::worker) fn date_back(
        &mut self,
        partition: Partition,
        round: RoundNumber,
    ) {
        for op in self.ops.values_mut() {
            match op {
                Op::Get(get) if get.gather.route.partition == partition => {
                    get.gather.round = get.gather.round.min(round);
                    get.spread.iter_mut().for_each(|it| it.round = it.round.min(round));
                }
                Op::Put(put) if put.route.partition == partition => {
                    put.round = put.round.min(round);
                    put.gather.iter_mut().for_each(|it| it.round = it.round.min(round));
                    put.spread.iter_mut().for_each(|it| it.round = it.round.min(round));
                }
                Op::Scan(scan) if scan.wanted.partition == partition => {
                    scan.round = scan.round.min(round);
                }
                _ => {}
            }
        }
    }

    /// At the start: goes on with what was under way.
    pub(super) fn resume_late(&mut self, now: Now, out: &mut Vec<Effect>) {
        for (partition, closed) in std::mem::take(&mut self.collect.found_late) {
            self.copy_is_late(now, partition, closed, out);
        }
    }

    /// Nobody has answered for a while, or something was in the way.
    pub(super) fn late_timer(&mut self, now: Now, partition: Partition, out: &mut Vec<Effect>) {
        if self.collect.late.get(&partition).is_some_and(|late| now.mono >= late.due) {
            self.late_due(now, partition, out);
        }
    }

    /// Takes the next step, once nothing of the partition is queued; and again if nobody answers.
    fn late_due(&mut self, now: Now, partition: Partition, out: &mut Vec<Effect>) {
        let in_use =
            self.cells_in_use().any(|id| id.partition == partition) || self.is_replaying(partition);
        let Some(late) = self.collect.late.get_mut(&partition) else { return };
        match &mut late.stage {
            Stage::Burying { .. } | Stage::Ending(true) => return,
            _ if in_use => {}
            Stage::Asking => self.ask_missed(now, partition, out),
            Stage::SettingAside(_) => return self.set_aside_more(now, partition, out),
            Stage::Ending(false) => return self.end_late(partition, out),
        }
        self.late_later(now, partition);
    }

    /// Tries again in a while.
    pub(super) fn late_later(&mut self, now: Now, partition: Partition) {
        self.late_at(partition, now.mono.after_millis(RETRY_MS));
    }

    /// Takes the next step then.
    pub(super) fn late_at(&mut self, partition: Partition, due: Mono) {
        if let Some(late) = self.collect.late.get_mut(&partition) {
            late.due = due;
            self.arm(due, Timer::Round(partition));
        }
    }

    fn ask_missed(&mut self, now: Now, partition: Partition, out: &mut Vec<Effect>) {
        let Some(route) = self.route(partition) else { return };
        if route.others().next().is_none() {
            return self.keep_all(partition, out);
        }
        let is_told = self.is_told(partition);
        let Some(late) = self.collect.late.get_mut(&partition) else { return };
        let others = late.may_know(&route);
        let is_away = |id: &Option<NodeId>| !id.is_some_and(|id| self.peers.reachable(id));
        late.asked = if is_told && others.iter().any(is_away) { 0 } else { late.asked + 1 };
        if !others.is_empty() && (late.asked <= ASKED_MAX || late.ignorant.is_empty()) {
            let question = RoundMessage::Missed { after: late.after, closed: late.closed };
            for member in others.into_iter().flatten() {
                self.say_of_round(member, partition, question.clone(), out);
            }
        } else if !is_told {
            self.set_aside(now, partition, out);
        } else if self.conditions.confirmed {
            // Before that it may be an old snapshot of a copy that was told.
            self.keep_all(partition, out);
        }
    }

    /// Nobody can say what was cut, and this may be the last copy: better that something deleted comes back.
    fn keep_all(&mut self, partition: Partition, out: &mut Vec<Effect>) {
        out.push(Effect::Event(Event::KeptAll(partition)));
        self.end_late(partition, out);
    }

    /// A late copy asks what was cut after a round.
    pub(super) fn asked_missed(
        &mut self,
        to: NodeId,
        partition: Partition,
        after: RoundNumber,
        closed: RoundNumber,
        out: &mut Vec<Effect>,
    ) {
        let state = self.collect.state(partition);
        // The past of who took part in a round as no home does not reach before that round.
        let missed = if !self.knows_rounds(partition) || !state.past.reaches(after) {
            Missed::Unknown
        } else if self.collect.is_busy(partition) {
            // It is asked again.
            return;
        } else if state.judge_news(closed) == Some(Verdict::CloseFirst) {
            // Whoever drives the round may be the one that asks.
            let closed = state.after_closing();
            return self.commit_rounds(partition, closed, Then::Apply(None), out);
        } else if state.judge_news(closed).is_some() {
            // It is late itself, or will be. What it is just being rebuilt from may be the copy that asks.
            if self.is_lost(partition) {
                return;
            }
            Missed::Unknown
        } else if let Some(round) = state.past.next(after) {
            let (space, key) = (Space::Meta, past_key(partition, round));
            let token = self.next_token();
            self.reads.insert(token, Reading::Past(PastRead { to, partition, after, round }));
            return out.push(Effect::Read { token, space, key });
        } else {
            // If it has opened a later one, it had drained that one, too, whether it has heard that it is closed or not.
            Missed::Nothing(state.closed.max(closed))
        };
        self.say_of_round(to, partition, RoundMessage::WasCut(after, missed), out);
    }

    /// What a round has cut has been read for a late copy.
    pub(in crate::protocol::worker) fn past_read(
        &mut self,
        read: PastRead,
        result: Result<Option<Bytes>, ReadFailed>,
        out: &mut Vec<Effect>,
    ) {
        let PastRead { to, partition, after, round } = read;
        // If it cannot be read now, it is asked for again.
        let Ok(stored) = result else { return };
        let cut = stored.and_then(|stored| PastCut::from_stored(stored).ok());
        let missed = cut.map_or(Missed::Unknown, |cut| Missed::Cut(round, cut));
        self.say_of_round(to, partition, RoundMessage::WasCut(after, missed), out);
    }

    /// A member says what was cut after a round.
    pub(super) fn told_missed(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        after: RoundNumber,
        missed: Missed,
        out: &mut Vec<Effect>,
    ) {
        let Some(route) = self.route(partition) else { return };
        let lies_here = |cut: &PastCut| cut.0.iter().all(|(key, _)| self.lies_in(partition, key));
        if matches!(&missed, Missed::Cut(_, cut) if !lies_here(cut)) {
            return self.record_refused(from, "the list of records that a GC round removed", out);
        }
        let Some(late) = self.collect.late.get_mut(&partition) else { return };
        let is_asked =
            matches!(late.stage, Stage::Asking) && late.may_know(&route).contains(&Some(from));
        if late.after != after || !is_asked {
            return;
        }
        late.asked = 0;
        match missed {
            Missed::Cut(round, cut) if round > after => {
                self.bury(now, partition, round, cut);
            }
            Missed::Nothing(closed) if closed >= late.closed => {
                late.closed = closed;
                out.push(Effect::Event(Event::CaughtUp(partition)));
                self.end_late(partition, out);
            }
            // It has yet to hear of the round that was closed.
            Missed::Nothing(closed) if closed > after => {
                late.after = closed;
                late.ignorant.clear();
            }
            Missed::Cut(..) | Missed::Nothing(_) => {}
            Missed::Unknown => {
                late.ignorant.insert(from);
                // There are more to be asked now, or nobody.
                if late.ignorant.len() == 1 || late.may_know(&route).is_empty() {
                    self.late_at(partition, now.mono);
                }
            }
        }
    }

    /// Drops what the records that a round has cut had superseded, from the own copies and from the hints.
    fn bury(&mut self, now: Now, partition: Partition, round: RoundNumber, cut: PastCut) {
        let targets = self.hint_targets();
        let cells = cut.0.into_iter().flat_map(|(key, ghosts)| {
            let ghosts = Arc::new(ghosts);
            let hints = targets.iter().map(|target| CellId::hint(target, partition, &key));
            let cells: Vec<_> = hints.chain([CellId::own(partition, &key)]).collect();
            cells.into_iter().map(move |cell| (cell, ghosts.clone()))
        });
        let cells: Vec<_> = cells.collect();
        let Some(late) = self.collect.late.get_mut(&partition) else { return };
        // One more, for the case that there are none.
        late.stage = Stage::Burying { round, left: cells.len() + 1, failed: false };
        for (cell, ghosts) in cells {
            self.with_cell(cell, Task::Bury(ghosts));
        }
        self.buried(now, partition, true);
    }

    /// What a record had superseded is gone, durably; or its removal was refused.
    pub(in crate::protocol::worker) fn buried(
        &mut self,
        now: Now,
        partition: Partition,
        is_gone: bool,
    ) {
        let Some(late) = self.collect.late.get_mut(&partition) else { return };
        let Stage::Burying { round, left, failed } = &mut late.stage else { return };
        *left -= 1;
        *failed |= !is_gone;
        if *left > 0 {
            return;
        }
        let (round, failed) = (*round, *failed);
        late.stage = Stage::Asking;
        if failed {
            return self.late_later(now, partition);
        }
        late.after = round;
        late.ignorant.clear();
        // When this step is over: then no cell is in use.
        self.late_at(partition, now.mono);
    }

    /// Nothing is left that must not come back: the copy begins anew as of the closed round, and is marked as not whole.
    pub(super) fn end_late(&mut self, partition: Partition, out: &mut Vec<Effect>) {
        let Some(late) = self.collect.late.get_mut(&partition) else { return };
        late.stage = Stage::Ending(true);
        let state = Rounds::caught_up(late.closed);
        let mut changes = self.rounds_changes(partition, &self.as_told(state));
        changes.push(Mark::Lost.set(partition));
        let waiter = Waiter::Round(partition, Box::new(Durable::Late));
        self.commit_changes_for(changes, waiter, out);
    }

    /// That is durable, or was refused.
    pub(super) fn late_ended(
        &mut self,
        now: Now,
        partition: Partition,
        durable: bool,
        out: &mut Vec<Effect>,
    ) {
        if !durable {
            if let Some(late) = self.collect.late.get_mut(&partition) {
                late.stage = Stage::Ending(false);
            }
            return self.late_later(now, partition);
        }
        let Some(late) = self.collect.late.remove(&partition) else { return };
        // One that was begun meanwhile has no timer any more.
        self.collect.drives.remove(&partition);
        self.collect.rounds.insert(partition, self.as_told(Rounds::caught_up(late.closed)));
        // It takes writes, and no answer of it counts, until it has been rebuilt from all other homes.
        self.partition_lost(partition, out);
    }
}

/// The change that keeps what a round has cut, or forgets it.
pub(in crate::protocol::worker) fn past_change(
    partition: Partition,
    round: RoundNumber,
    cut: Option<&PastCut>,
) -> Change {
    Change { space: Space::Meta, key: past_key(partition, round), value: cut.map(PastCut::stored) }
}

fn past_key(partition: Partition, round: RoundNumber) -> Bytes {
    let mut out = BytesMut::from(&partition_key(CUTS_PREFIX, partition)[..]);
    out.put_u64(round.0);
    out.freeze()
}
