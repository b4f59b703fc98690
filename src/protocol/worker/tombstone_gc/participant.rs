//! The participant: every member's side of a round. It opens, drains and closes rounds for a
//! driver, and reports to late replicas what past rounds removed.
//!
//! Invariants:
//!
//! - A state is durable before it is reported to any peer.
//! - A partition has one state change in progress at a time. A request that arrives meanwhile gets
//!   no reply, and its sender repeats it.

use std::collections::{BTreeMap, BTreeSet};

use coterie_base::{NodeId, Partition, RoundNumber};

use super::drain::{Drained, Drains};
use super::local_data::LocalData;
use super::look::{Look, Looks};
use super::shared_commit::SharedCommit;
use super::stored::{self, past_change, past_key, state_changes};
use crate::model::rounds::{Cut, CutId, Ghosts, Missed, PastCut, RoundVerdict, Rounds};
use crate::step::{Change, Page, ReadFailed, Space};
use crate::wire::{Reached, RoundMessage};
use crate::worker::continuation::{
    AfterCommit, Durable, LookId, PastRead, Reading, RecordId, Task,
};
use crate::worker::services::Context;

#[derive(Debug, Default)]
pub struct Participant {
    pub shared: SharedCommit,
    pub drains: Drains,
    /// Partitions whose state is being committed.
    committing: BTreeSet<Partition>,
    applying: BTreeMap<Partition, Applying>,
    looks: Looks,
}

/// A GC message's sender and subject.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub from: NodeId,
    pub partition: Partition,
}

/// A round to open.
#[derive(Debug)]
pub struct Proposal {
    pub number: RoundNumber,
    /// The last round that its driver has closed.
    pub closed: RoundNumber,
    pub id: CutId,
    /// `None` if this node is not a replica in the driver's placement.
    pub cut: Option<Cut>,
}

/// This round closed without the local replica, which must now catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissedRound(pub RoundNumber);

/// A cut that is being applied.
#[derive(Debug)]
struct Applying {
    left: usize,
    /// Whether a record could not be read, or its removal was refused.
    failed: bool,
    reply_to: Option<NodeId>,
}

impl Request {
    pub fn reply(self, message: RoundMessage, cx: &mut Context) {
        cx.send_gc(self.from, self.partition, message);
    }

    fn reply_with_state(self, cx: &mut Context) {
        self.reply(RoundMessage::Behind(cx.gc.reached(self.partition)), cx);
    }
}

/// The GC state that a rebuilding replica's data is known to date from. A state that it has learned
/// from peers proves nothing, because the replica may be empty or quarantined.
fn age_of_copy(partition: Partition, cx: &Context) -> Reached {
    if cx.lacks_gc_state(partition) || cx.has_learned_gc_state(partition) {
        let Rounds { number, closed, id, .. } = Rounds::default();
        return Reached { number, closed, id };
    }
    cx.gc.reached(partition)
}

impl Participant {
    /// Whether the partition's next state change must wait.
    pub fn is_busy(&self, partition: Partition, cx: &Context) -> bool {
        self.committing.contains(&partition)
            || self.applying.contains_key(&partition)
            || self.drains.is_running(partition)
            || cx.gc.is_late(partition)
    }

    pub fn on_survey(
        &mut self,
        request: Request,
        number: RoundNumber,
        cut: &Cut,
        cx: &mut Context,
    ) {
        let Request { from, partition } = request;
        let state = cx.gc.state(partition);
        if number <= state.number {
            // The number is taken: the sender was rolled back, or is no longer the driver.
            return request.reply_with_state(cx);
        }
        if !cx.env.is_replica(partition) {
            return;
        }
        // `Over` may have been lost. A driver surveys a record of the last cut only if it has stored it again, which
        // it does only after that round is over. This replica must forget the cut too, or it never takes the record.
        if cut.entries().iter().any(|(key, hash)| state.gone(key) == Some(*hash)) {
            self.on_over(partition, state.number, cx);
        }
        self.look(Look::survey(from, partition, number), cut, cx);
    }

    /// Answers a driver that opens a round. The partition must not be busy.
    pub fn on_open(
        &mut self,
        request: Request,
        Proposal { number, closed, id, cut }: Proposal,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Option<MissedRound> {
        let Request { from, partition } = request;
        let is_replica = cx.env.is_replica(partition);
        // A former replica's leftover records may be ghosts, and would be served again if the partition returned.
        if !is_replica && data.has_leftovers(partition) {
            return None;
        }
        // A replica never confirms a cut from its hash alone: only holding each record keeps its ghosts out.
        let cut = if is_replica { Some(cut?) } else { None };
        if cx.lacks_gc_state(partition) {
            cx.ask_sender_for_gc_state(from, partition);
            return None;
        }
        let state = cx.gc.state(partition);
        match state.judge_open(number, closed, id) {
            RoundVerdict::Late => return Some(MissedRound(closed)),
            RoundVerdict::CloseFirst => self.close(partition, None, cx),
            // Opening replaces the stored cut, so the previous one is applied first.
            RoundVerdict::Go if state.is_applying() => self.apply_cut(partition, None, cx),
            RoundVerdict::Go => match &cut {
                Some(cut) => self.look(Look::open(from, partition, number, cut), cut, cx),
                None => self.open(request, number, id, None, cx),
            },
            // This node was not a replica when it opened the round, so it may lack the records and must refuse.
            RoundVerdict::Done if cut.is_some_and(|cut| !cut.is_empty()) && state.lacks_cut() => {
                request.reply_with_state(cx);
            }
            RoundVerdict::Done => request.reply(RoundMessage::Opened { number, id }, cx),
            RoundVerdict::Behind => request.reply_with_state(cx),
        }
        None
    }

    pub fn on_looked(&mut self, look: LookId, at: usize, held: Option<Ghosts>, cx: &mut Context) {
        if let Some(look) = self.looks.on_looked(look, at, held) {
            self.finish_look(look, cx);
        }
    }

    pub fn on_drain(
        &mut self,
        request: Request,
        number: RoundNumber,
        id: CutId,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let Request { from, partition } = request;
        if self.is_busy(partition, cx) {
            return;
        }
        match cx.gc.state(partition).judge_drain(number, id) {
            RoundVerdict::Done => request.reply(RoundMessage::Drained { number, id }, cx),
            RoundVerdict::Go => self.drains.start(from, partition, number, data, cx),
            // The replica that opened the round was quarantined, so this node will never drain it.
            RoundVerdict::Behind if !cx.lacks_gc_state(partition) => request.reply_with_state(cx),
            RoundVerdict::CloseFirst | RoundVerdict::Behind | RoundVerdict::Late => {}
        }
    }

    pub fn on_hint_target_page(
        &mut self,
        result: Result<Page, ReadFailed>,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        for (partition, drained) in self.drains.on_target_page(result, data, cx) {
            self.finish_drain(partition, drained, cx);
        }
    }

    pub fn on_drain_page(
        &mut self,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        if let Some(drained) = self.drains.on_page(partition, result, data, cx) {
            self.finish_drain(partition, drained, cx);
        }
    }

    pub fn on_close(
        &mut self,
        request: Request,
        number: RoundNumber,
        id: CutId,
        cx: &mut Context,
    ) -> Option<MissedRound> {
        let Request { from, partition } = request;
        if self.is_busy(partition, cx) {
            return None;
        }
        let state = cx.gc.state(partition);
        match state.judge_close(number, id) {
            RoundVerdict::Go => self.close(partition, Some(from), cx),
            RoundVerdict::Done if number == state.number && state.is_applying() => {
                self.apply_cut(partition, Some(from), cx);
            }
            RoundVerdict::Done => request.reply(RoundMessage::Closed(number), cx),
            RoundVerdict::Late => return Some(MissedRound(number)),
            RoundVerdict::CloseFirst | RoundVerdict::Behind => {}
        }
        None
    }

    /// Closes the open round if a peer reports it closed. Any member may report that.
    pub fn on_state(
        &mut self,
        partition: Partition,
        reached: Reached,
        cx: &mut Context,
    ) -> Option<MissedRound> {
        if self.is_busy(partition, cx) {
            return None;
        }
        let (state, Reached { number, closed, id }) = (cx.gc.state(partition), reached);
        match state.judge_news(closed)? {
            RoundVerdict::Late => return Some(MissedRound(closed)),
            // `id` names the peer's last opened cut, so it shows which cut closed only if `number == closed`.
            RoundVerdict::CloseFirst if number == closed && id == state.id => {
                self.close(partition, None, cx);
            }
            _ => {}
        }
        None
    }

    /// Forgets the cut of a round that every member has applied.
    pub fn on_over(&mut self, partition: Partition, number: RoundNumber, cx: &mut Context) {
        let state = cx.gc.state(partition);
        let is_over = state.number == number && state.closed == number && state.applied;
        if is_over && state.cut.is_some() && !self.is_busy(partition, cx) {
            self.commit(partition, state.without_cut(), AfterCommit::Nothing, cx);
        }
    }

    /// A late replica, which knows that round `closed` has closed, asks for the first cut after
    /// round `after`.
    pub fn on_missed(
        &mut self,
        request: Request,
        after: RoundNumber,
        closed: RoundNumber,
        cx: &mut Context,
    ) {
        let Request { from: to, partition } = request;
        let state = cx.gc.state(partition);
        // A rolled-back replica may lack later rounds, but the cuts that it has closed are final.
        let is_rolled_back = cx.losses.is_lost(partition)
            && !cx.can_report_gc_state(partition)
            && !cx.lacks_gc_state(partition);
        if is_rolled_back
            && state.past.reaches(after)
            && let Some(round) = state.past.next(after).filter(|round| *round <= state.closed)
        {
            let reading = Reading::PastCut(PastRead { to, partition, after, round });
            return cx.store.read(Space::Meta, past_key(partition, round), reading, &mut cx.env);
        }
        // A node knows no cuts from before a round in which it was not a replica.
        let missed = if !cx.can_report_gc_state(partition) || !state.past.reaches(after) {
            if cx.losses.is_lost(partition) {
                request.reply(RoundMessage::Behind(age_of_copy(partition, cx)), cx);
            }
            Missed::Unknown
        } else if self.is_busy(partition, cx) {
            return;
        } else if state.judge_news(closed) == Some(RoundVerdict::CloseFirst) {
            // No `Close` may ever come, because the late replica may be the driver.
            return self.close(partition, None, cx);
        } else if state.judge_news(closed).is_some() {
            // This replica is late too. If it is being rebuilt, the asker may be its source.
            if cx.losses.is_lost(partition) {
                return;
            }
            Missed::Unknown
        } else if let Some(round) = state.past.next(after) {
            let reading = Reading::PastCut(PastRead { to, partition, after, round });
            return cx.store.read(Space::Meta, past_key(partition, round), reading, &mut cx.env);
        } else {
            // If it has opened a later round, it drained `closed`, even if it never heard it close.
            Missed::Nothing(state.closed.max(closed))
        };
        request.reply(RoundMessage::WasCut { after, missed }, cx);
    }

    /// Makes `state` durable. The partition is busy until [`Self::on_state_committed`].
    pub fn commit(
        &mut self,
        partition: Partition,
        state: Rounds,
        then: AfterCommit,
        cx: &mut Context,
    ) {
        self.commit_with(partition, state, None, then, cx);
    }

    /// Installs `state` if its commit succeeded.
    pub fn on_state_committed(
        &mut self,
        partition: Partition,
        mut state: Rounds,
        durable: bool,
        cx: &mut Context,
    ) {
        self.committing.remove(&partition);
        // If this commit ended a drain, its barrier comes down. The new state replaces it, or the drain has failed.
        self.drains.end(partition, cx);
        if !durable {
            return;
        }
        if cx.gc.get(partition).is_some() {
            // Older data may have been merged during the commit.
            state = state.after_bringing(cx.gc.own_round(partition));
        }
        cx.gc.set(partition, state);
        cx.gc.set_unreadable(partition, false);
    }

    /// Applies the cut of the closed round, unless that is done.
    pub fn apply_cut(&mut self, partition: Partition, reply_to: Option<NodeId>, cx: &mut Context) {
        let state = cx.gc.state(partition);
        let Some(cut) = state.cut.as_ref().filter(|_| state.is_applying()) else {
            if let Some(to) = reply_to {
                cx.send_gc(to, partition, RoundMessage::Closed(state.number));
            }
            return;
        };
        let left = cut.entries().len();
        self.applying.insert(partition, Applying { left, failed: false, reply_to });
        if cut.is_empty() {
            return self.on_entry_applied(partition, true, cx);
        }
        for (key, hash) in cut.entries() {
            cx.store.submit(RecordId::own(partition, key), Task::Cut(*hash));
        }
    }

    pub fn on_entry_applied(&mut self, partition: Partition, succeeded: bool, cx: &mut Context) {
        let Some(applying) = self.applying.get_mut(&partition) else { return };
        applying.failed |= !succeeded;
        applying.left = applying.left.saturating_sub(1);
        let Applying { left: 0, failed, reply_to } = *applying else { return };
        self.applying.remove(&partition);
        // After a failure, the driver's next request applies the whole cut again.
        if !failed {
            let state = cx.gc.state(partition).after_applying();
            let closed = RoundMessage::Closed(state.number);
            let then = reply_to.map_or(AfterCommit::Nothing, |to| AfterCommit::Reply(to, closed));
            self.commit(partition, state, then, cx);
        }
    }

    fn look(&mut self, look: Look, cut: &Cut, cx: &mut Context) {
        if let Some(look) = self.looks.start(look, cut, cx) {
            self.finish_look(look, cx);
        }
    }

    fn finish_look(&mut self, look: Look, cx: &mut Context) {
        let Look { from, partition, number, to_open, held } = look;
        let request = Request { from, partition };
        // A request to open gets a survey reply too if a record has changed. The driver then starts again without that
        // key.
        let Some(cut) = to_open.filter(|_| held.iter().all(Option::is_some)) else {
            let held = held.iter().map(Option::is_some).collect();
            return request.reply(RoundMessage::Surveyed { number, held }, cx);
        };
        // Another round may have opened while the records were read. A member confirms only one cut per number.
        if !self.is_busy(partition, cx) && number > cx.gc.state(partition).number {
            let keys = cut.entries().iter().map(|(key, _)| key.clone());
            let ghosts = PastCut(keys.zip(held.into_iter().flatten()).collect());
            self.open(request, number, cut.id(), Some((cut, ghosts)), cx);
        }
    }

    /// Confirms a cut. A replica also stores the cut, to apply it later, and its ghosts, for
    /// replicas that miss the round.
    fn open(
        &mut self,
        request: Request,
        number: RoundNumber,
        id: CutId,
        cut: Option<(Cut, PastCut)>,
        cx: &mut Context,
    ) {
        let Request { from, partition } = request;
        let (cut, ghosts) = cut.unzip();
        let state = cx.gc.state(partition).after_opening(number, id, cut);
        let ghosts = ghosts.filter(|ghosts| !ghosts.0.is_empty());
        let ghosts = ghosts.map(|ghosts| past_change(partition, number, Some(&ghosts)));
        let reply = AfterCommit::Reply(from, RoundMessage::Opened { number, id });
        // One commit, so that no replica confirms a cut without storing what a late replica needs to catch up.
        self.commit_with(partition, state, ghosts, reply, cx);
    }

    /// The drain's barrier refuses older data until the new state, which does the same, is durable.
    fn finish_drain(&mut self, partition: Partition, drained: Drained, cx: &mut Context) {
        let state = cx.gc.state(partition).after_draining();
        let reply = RoundMessage::Drained { number: drained.number, id: state.id };
        self.commit(partition, state, AfterCommit::Reply(drained.driver, reply), cx);
    }

    fn close(&mut self, partition: Partition, reply_to: Option<NodeId>, cx: &mut Context) {
        let state = cx.gc.state(partition).after_closing();
        // The close is durable first. Otherwise a crash could leave a record gone while its ghosts are still accepted.
        self.commit(partition, state, AfterCommit::ApplyCut(reply_to), cx);
    }

    fn commit_with(
        &mut self,
        partition: Partition,
        state: Rounds,
        extra: Option<Change>,
        then: AfterCommit,
        cx: &mut Context,
    ) {
        self.committing.insert(partition);
        let mut changes = state_changes(partition, &state, cx);
        changes.extend(extra);
        // A newcomer that skips its catch-up already uses the new state, so its commit must not be delayed.
        let may_wait = !matches!(then, AfterCommit::Nothing);
        let step = Durable::State(state, then);
        if may_wait && !cx.env.is_replica(partition) {
            self.shared.add(partition, changes, step, &mut cx.env);
        } else {
            stored::commit(partition, changes, step, cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::local_data::Idle;
    use super::*;
    use crate::worker::WorkerEffect;
    use crate::worker::services::testing::node_id;

    #[test]
    fn a_request_gets_no_reply_until_the_new_state_is_durable() {
        let (mut participant, cx) = (Participant::default(), &mut Context::for_test(3));
        let request = Request { from: node_id(1), partition: Partition(1) };
        for _ in 0..2 {
            let (number, closed, cut) = (RoundNumber(1), RoundNumber(0), Cut::default());
            let proposal = Proposal { number, closed, id: cut.id(), cut: Some(cut) };
            participant.on_open(request, proposal, &Idle, cx);
        }
        assert_matches!(cx.env.take_effects()[..], [WorkerEffect::Commit { .. }]);
        assert_eq!(cx.gc.own_round(request.partition), RoundNumber(0));
    }

    #[test]
    fn closing_a_round_that_was_never_opened_reports_it_as_missed() {
        let (mut participant, cx) = (Participant::default(), &mut Context::for_test(3));
        let request = Request { from: node_id(1), partition: Partition(1) };
        let missed = participant.on_close(request, RoundNumber(7), CutId(1), cx);
        assert_eq!(missed, Some(MissedRound(RoundNumber(7))));
    }
}
