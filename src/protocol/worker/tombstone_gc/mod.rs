//! Tombstone garbage collection (GC): removes dead records for good, in rounds that every member
//! confirms. [`crate::model::rounds`] has the arithmetic, and `docs/internals/collection.md` the proof.
//!
//! ```text
//!   sweep ── candidates ──▶ driver ── survey, open, drain, close ──▶ participant (every member)
//!                             └── for non-replicas ──▶ relay ─────────▶│ missed a round
//!   newcomer: learns the GC state before it accepts data               ▼
//!                                                                    catch_up ──▶ quarantine
//! ```
//!
//! A *cut* lists the records that a round removes. A *ghost* is a write that such a record has superseded: if it
//! reappears after the record is gone, deleted data returns. A *late* replica has missed a round, and may hold ghosts.
//!
//! The state that other components read is in `services/gc_state.rs`, and their rules are in `services/gc_rules.rs`.
//!
//! A partition's first replica is the *driver* of its rounds. The *due index* (`services/due_index.rs`) lists records
//! by the time at which they can be freed or collected, so that a sweep reads no others.
//!
//! A partition's *GC state* holds the numbers of its last opened, drained and closed rounds. A node that lacks it
//! *learns* it from a peer. A partition is *busy* while a change of that state, or a catch-up, is in progress. A node
//! is *confirmed* once a majority has found that its disk was not rolled back.

mod candidates;
mod catch_up;
mod drain;
mod driver;
mod expired;
mod local_data;
mod look;
mod members;
mod newcomer;
mod outage;
mod participant;
mod quarantine;
mod relay;
mod removal;
mod round;
mod shared_commit;
mod source;
mod state_check;
mod stored;
mod sweep;

use std::collections::BTreeMap;

use coterie_base::{Mono, NodeId, Partition, RecordHash, RoundNumber, Wall};

use self::catch_up::CatchUp;
use self::driver::Driver;
pub use self::expired::freed;
use self::expired::{ExpirySweep, FIRST_EXPIRY};
pub use self::local_data::LocalData;
pub use self::look::inspect;
use self::newcomer::StateQueries;
pub use self::outage::{GcPause, pauses};
use self::participant::{MissedRound, Participant, Proposal, Request};
use self::quarantine::Quarantine;
pub use self::quarantine::{Outcome as QuarantineOutcome, QUARANTINE_PREFIX};
use self::relay::Relay;
pub use self::removal::leaves_nothing;
use self::round::{Ack, RoundStage};
pub use self::source::indexed_times;
use self::state_check::StateChecks;
#[cfg(test)]
pub use self::stored::past_change;
pub use self::stored::{CUTS_PREFIX, load, on_past_cut_read};
use super::continuation::{
    AfterCommit, Durable, Incoming, LookId, Outbox, QuarantineJob, RecordId, Sender, SweepRead,
    Sweeper, Waiter,
};
use super::services::{Context, Env};
use crate::model::Record;
use crate::model::rounds::{Ghosts, Missed, RoundVerdict, Rounds};
use crate::ring::View;
use crate::step::{Page, ReadFailed};
use crate::wire::{GcBatch, GcEntry, GcRequest, GcStep, Hop, Reached, RoundMessage};

/// This node's part in tombstone GC.
#[derive(Debug, Default)]
pub struct TombstoneGc {
    /// Frees the bytes of expired values while rounds cannot run.
    pub expired: ExpirySweep,
    pub relay: Relay,
    driver: Driver,
    participant: Participant,
    catch_ups: BTreeMap<Partition, CatchUp>,
    quarantine: Quarantine,
    queries: StateQueries,
    checks: StateChecks,
}

impl TombstoneGc {
    /// Resumes the quarantines and rounds that a restart interrupted, and schedules the first
    /// sweep.
    pub fn start(&mut self, data: &impl LocalData, cx: &mut Context) {
        for (partition, closed) in cx.gc.take_marked_late() {
            self.catch_up(partition, closed, data, cx);
        }
        self.quarantine.start(cx);
        self.driver.start(cx);
        self.expired.start(&mut cx.env);
    }

    /// The number of rounds that this node is driving.
    pub fn open_rounds(&self) -> u64 {
        self.driver.open_rounds()
    }

    /// The age of the oldest of them, or the time for which none could start.
    pub fn round_age_micros_max(&self, now: Mono) -> u64 {
        self.driver.age_micros_max(now)
    }

    #[cfg(test)]
    pub fn driver(&self) -> &Driver {
        &self.driver
    }

    /// The members have changed, or the node starts to serve.
    pub fn on_members_changed(&mut self, view: &View, cx: &mut Context) {
        stored::mark_joined(view, cx);
        self.queries.ask(None, cx);
        self.checks.on_members_changed();
        self.quarantine.on_peers_changed(&mut cx.env);
        self.driver.on_members_changed(view, cx);
    }

    pub fn on_node_id_replaced(&mut self, cx: &mut Context) {
        self.driver.on_node_id_replaced(cx);
    }

    pub fn on_peer_reachable(&mut self, node: NodeId, cx: &mut Context) {
        self.queries.ask(Some(node), cx);
        self.quarantine.on_peers_changed(&mut cx.env);
    }

    /// A record of the local replica has changed.
    pub fn on_record_changed(&mut self, partition: Partition, record: &Record, env: &Env) {
        if let Some(from) = candidates::collectable_from(record, env) {
            self.driver.suspect(partition, from);
        }
    }

    pub fn on_peer_message(
        &mut self,
        sender: Sender,
        partition: Partition,
        message: RoundMessage,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        if !members::crosses_versions(sender.placement, &message, cx) {
            self.on_message(Request { from: sender.from, partition }, message, data, cx);
        }
    }

    /// Handles a message that this node sent to itself.
    pub fn on_own_message(
        &mut self,
        partition: Partition,
        message: RoundMessage,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        if let Some(from) = cx.env.view().map(|view| view.me)
            && !self.relay.on_reply(partition, &message, cx)
        {
            self.on_message(Request { from, partition }, message, data, cx);
        }
    }

    pub fn on_peer_batch(
        &mut self,
        from: NodeId,
        partition: Partition,
        batch: GcBatch,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        relay::correct_sender(from, partition, &batch, &mut cx.env);
        self.on_batch(from, batch, data, cx);
    }

    pub fn on_batch_timer(&mut self, outbox: Outbox, data: &impl LocalData, cx: &mut Context) {
        let own = self.relay.flush(outbox, &mut cx.env);
        if let Some(me) = cx.env.view().map(|view| view.me) {
            self.on_batch(me, own, data, cx);
        }
    }

    pub fn on_shared_commit_timer(&mut self, cx: &mut Context) {
        self.participant.shared.on_timer(cx);
    }

    pub fn on_hint_target_timer(&mut self, cx: &mut Context) {
        self.participant.drains.list_targets(cx);
    }

    pub fn on_hint_target_page(
        &mut self,
        result: Result<Page, ReadFailed>,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        self.participant.on_hint_target_page(result, data, cx);
    }

    pub fn on_sweep_timer(&mut self, cx: &mut Context) {
        self.driver.on_sweep_timer(cx);
    }

    pub fn on_round_timer(
        &mut self,
        partition: Partition,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        // A catch-up and a round share this timer, and the catch-up takes precedence. Its end cancels any round.
        match self.catch_ups.get_mut(&partition) {
            Some(catch_up) => catch_up.on_timer(&mut self.quarantine, data, cx),
            None => self.driver.on_round_timer(partition, cx),
        }
    }

    pub fn on_query_timer(&mut self, cx: &mut Context) {
        self.queries.on_timer(cx);
    }

    pub fn on_sweep_read(
        &mut self,
        read: SweepRead,
        result: Result<Page, ReadFailed>,
        cx: &mut Context,
    ) {
        let sweeper = read.sweeper;
        let Some(found) = result.map(|page| source::on_page(read, page, cx)).transpose() else {
            return;
        };
        match sweeper {
            Sweeper::Gc => self.driver.on_sweep_page(found, cx),
            Sweeper::Expiry => self.expired.on_page(found, cx),
        }
    }

    /// A rescan has added entries to the due index, from the time `first` on.
    pub fn on_indexed(&mut self, partition: Partition, first: Wall, env: &mut Env) {
        self.driver.suspect(partition, first);
        self.expired.note_expiry((partition, None), first.max(FIRST_EXPIRY), env);
    }

    /// A partition has been scrubbed. The expiry sweep then checks all its due index entries, even those of tombstones.
    pub fn on_scrubbed(&mut self, partition: Partition, env: &mut Env) {
        self.expired.note_expiry((partition, None), Wall(0), env);
    }

    pub fn on_drain_page(
        &mut self,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        self.participant.on_drain_page(partition, result, data, cx);
    }

    pub fn resume_quarantine(
        &mut self,
        job: QuarantineJob,
        outcome: QuarantineOutcome,
        cx: &mut Context,
    ) {
        if let Some(partition) = self.quarantine.resume(job, outcome, cx)
            && let Some(catch_up) = self.catch_ups.get_mut(&partition)
        {
            catch_up.on_quarantined(cx);
        }
    }

    pub fn on_looked(&mut self, look: LookId, at: usize, held: Option<Ghosts>, cx: &mut Context) {
        self.participant.on_looked(look, at, held, cx);
    }

    /// Applies one entry of a cut. Returns what to write in place of `record`, if anything.
    pub fn cut(
        &mut self,
        id: &RecordId,
        record: &Record,
        hash: RecordHash,
        cx: &mut Context,
    ) -> Option<(Incoming, Waiter)> {
        let Some(kept) = removal::collect(id, record, hash, cx) else {
            // The record is gone or has changed. Nothing is written, so the entry counts as applied at once.
            self.participant.on_entry_applied(id.partition, true, cx);
            return None;
        };
        Some((kept.into(), Waiter::Gc(id.partition, Box::new(Durable::Cut))))
    }

    /// A GC write has become durable, or has failed.
    pub fn on_commit(
        &mut self,
        partition: Partition,
        step: Durable,
        durable: bool,
        cx: &mut Context,
    ) {
        match (step, self.catch_ups.get_mut(&partition)) {
            (Durable::State(state, then), _) => {
                self.participant.on_state_committed(partition, state, durable, cx);
                // A reply or a removal must wait for the state that justifies it, or a restart could take that back.
                if durable {
                    self.after_commit(partition, then, cx);
                }
            }
            (Durable::Cut, _) => self.participant.on_entry_applied(partition, durable, cx),
            (Durable::Buried, Some(catch_up)) => catch_up.on_buried(durable, cx),
            (Durable::CaughtUp, Some(catch_up)) if !durable => catch_up.on_end_refused(cx),
            (Durable::CaughtUp, _) => {
                if let Some(catch_up) = self.catch_ups.remove(&partition) {
                    // A round that started during the catch-up has lost its timer.
                    self.driver.cancel(partition);
                    catch_up.finish(cx);
                }
            }
            (Durable::Buried, None) => {}
        }
    }

    fn after_commit(&mut self, partition: Partition, then: AfterCommit, cx: &mut Context) {
        match then {
            AfterCommit::Nothing => {}
            AfterCommit::AcceptRecords => self.queries.on_learned(partition, cx),
            AfterCommit::Reply(to, message) => cx.send_gc(to, partition, message),
            AfterCommit::ApplyCut(reply_to) => self.participant.apply_cut(partition, reply_to, cx),
        }
    }

    fn on_batch(&mut self, from: NodeId, batch: GcBatch, data: &impl LocalData, cx: &mut Context) {
        let Some(view) = cx.env.view().filter(|view| view.is_member()).cloned() else { return };
        for GcEntry { hop, request, members } in self.relay.on_batch(from, batch, &mut cx.env) {
            let GcRequest { partition, number, id, step, .. } = request;
            // The driver's placement version decided which members get only the cut's hash, so it must be ours.
            // A close is valid in any version, because every member has already drained the round.
            if step != GcStep::Close && request.placement != view.newest().tag() {
                continue;
            }
            if hop == Hop::Request {
                self.on_relayed(from, request, data, cx);
                continue;
            }
            let ack = Ack { stage: step.into(), number, id: Some(id) };
            members.into_iter().for_each(|it| self.driver.on_ack(it, partition, ack, cx));
        }
    }

    /// Handles a driver's request as this node's own, so that the relay gets the reply.
    fn on_relayed(
        &mut self,
        relay: NodeId,
        relayed: GcRequest,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let GcRequest { driver, partition, number, id, .. } = relayed;
        let Some(from) = cx.env.view().map(|view| view.me) else { return };
        // An unconfirmed driver may have been rolled back, so this node must not learn its GC state from it.
        if !relayed.is_trusted && cx.lacks_gc_state(partition) {
            return;
        }
        self.relay.expect_reply(relay, relayed);
        let request = Request { from, partition };
        match relayed.step {
            GcStep::Open(closed) => {
                cx.ask_sender_for_gc_state(driver, partition);
                self.on_open(request, Proposal { number, closed, id, cut: None }, data, cx);
            }
            GcStep::Drain => self.on_message(request, RoundMessage::Drain { number, id }, data, cx),
            GcStep::Close => self.on_message(request, RoundMessage::Close { number, id }, data, cx),
        }
    }

    fn on_open(
        &mut self,
        request: Request,
        proposal: Proposal,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let partition = request.partition;
        // Opening before the state check could give ghosts a round number that every member accepts.
        if self.participant.is_busy(partition, cx) || !self.checks.may_open(partition, cx) {
            return;
        }
        if let Some(MissedRound(closed)) = self.participant.on_open(request, proposal, data, cx) {
            self.catch_up(partition, closed, data, cx);
        }
    }

    fn on_message(
        &mut self,
        request: Request,
        message: RoundMessage,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let (Request { from, partition }, Some(view)) = (request, cx.env.view()) else { return };
        // A non-member holds no data, and any state that it learned would predate its join.
        if !view.is_member() || view.name_of(from).is_none() || !view.has_partition(partition) {
            return;
        }
        let mut ack = |stage, number, id, cx: &mut Context| {
            self.driver.on_ack(from, partition, Ack { stage, number, id }, cx);
        };
        match message {
            RoundMessage::Opened { number, id } => ack(RoundStage::Opening, number, Some(id), cx),
            RoundMessage::Drained { number, id } => ack(RoundStage::Draining, number, Some(id), cx),
            RoundMessage::Closed(number) => ack(RoundStage::Closing, number, None, cx),
            RoundMessage::Surveyed { number, held } => {
                self.driver.on_surveyed(from, partition, number, &held, cx);
            }
            RoundMessage::Wanted(number) => self.driver.on_round_wanted(partition, number, cx),
            RoundMessage::Survey { number, cut } => {
                self.participant.on_survey(request, number, &cut, cx);
            }
            RoundMessage::Open { number, closed, cut } => {
                let proposal = Proposal { number, closed, id: cut.id(), cut: Some(cut) };
                self.on_open(request, proposal, data, cx);
            }
            RoundMessage::Drain { number, id } => {
                self.participant.on_drain(request, number, id, data, cx);
            }
            RoundMessage::Close { number, id } => {
                // A node that lacks the state learns it from the close: this round is both the last opened and the last
                // closed.
                self.learn_state(partition, number, number, data, cx);
                if let Some(MissedRound(closed)) =
                    self.participant.on_close(request, number, id, cx)
                {
                    self.catch_up(partition, closed, data, cx);
                }
            }
            RoundMessage::Over(number) => self.participant.on_over(partition, number, cx),
            RoundMessage::Missed { after, closed } => {
                self.participant.on_missed(request, after, closed, cx);
            }
            RoundMessage::WasCut { after, missed } => {
                self.on_was_cut(request, after, missed, data, cx);
            }
            RoundMessage::Behind(reached) => match self.catch_ups.get_mut(&partition) {
                Some(catch_up) => catch_up.on_age_of_copy(from, reached.closed),
                None => self.on_state(request, reached, data, cx),
            },
            RoundMessage::Where(asked) => {
                // The asker relies on this reply: afterwards, no round may close without it. A driver that has
                // decided to close therefore leaves the partition out until its close is durable.
                let is_final = |it| is_owned(it, cx) && !self.driver.is_about_to_close(it, cx);
                let owned = asked.into_iter().filter(|&partition| is_final(partition));
                let state = |it| (it, cx.can_report_gc_state(it).then(|| cx.gc.reached(it)));
                request.reply(RoundMessage::There(owned.map(state).collect()), cx);
            }
            RoundMessage::There(states) => {
                for (partition, reached) in states {
                    self.on_state_reply(Request { from, partition }, reached, data, cx);
                }
            }
        }
    }

    /// Handles a member's reply to this node's query for the GC state.
    fn on_state_reply(
        &mut self,
        reply: Request,
        reached: Option<Reached>,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let Request { from, partition } = reply;
        if let Some(catch_up) = self.catch_ups.get_mut(&partition) {
            catch_up.on_state(from, reached.map(|it| it.closed));
        }
        if !is_owned(partition, cx) || self.participant.is_busy(partition, cx) {
            return;
        }
        match reached {
            Some(reached) => self.on_state(reply, reached, data, cx),
            None => self.on_state_unknown(reply, data, cx),
        }
        // The report counts for the state check only now, after it has started any catch-up that it calls for.
        self.checks.on_report(from, partition, cx);
        if !self.participant.is_busy(partition, cx) {
            self.checks.try_finish(partition, cx);
        }
    }

    /// A member reports its GC state.
    fn on_state(
        &mut self,
        report: Request,
        state: Reached,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let Request { from, partition } = report;
        // A busy partition could act on only part of the report. If it stays behind, it gets
        // another.
        if self.participant.is_busy(partition, cx) {
            return;
        }
        self.learn_state(partition, state.number, state.closed, data, cx);
        if let Some(MissedRound(closed)) = self.participant.on_state(partition, state, cx) {
            self.catch_up(partition, closed, data, cx);
        }
        self.driver.on_state(from, partition, state, cx);
    }

    /// A member does not know the GC state. If none does, there is nothing to learn.
    fn on_state_unknown(&mut self, report: Request, data: &impl LocalData, cx: &mut Context) {
        let Request { from, partition } = report;
        if self.can_learn(partition, cx) && self.queries.on_unknown(from, partition, cx) {
            self.learn_state(partition, RoundNumber::default(), RoundNumber::default(), data, cx);
        }
    }

    fn on_was_cut(
        &mut self,
        reply: Request,
        after: RoundNumber,
        missed: Missed,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let Request { from, partition } = reply;
        if let Missed::Cut(_, cut) = &missed
            && !cut.0.iter().all(|(key, _)| cx.env.key_belongs_to(partition, key))
        {
            let what = "the list of records that a GC round removed";
            cx.rpc.peers.reject_record(from, what, &mut cx.env);
        } else if let Some(catch_up) = self.catch_ups.get_mut(&partition) {
            catch_up.on_reply(from, after, missed, data, cx);
        }
    }

    fn can_learn(&self, partition: Partition, cx: &Context) -> bool {
        cx.lacks_gc_state(partition) && !self.participant.is_busy(partition, cx)
    }

    /// If this node awaits the GC state, learns that round `number` may be open and that round
    /// `closed` closed last.
    fn learn_state(
        &mut self,
        partition: Partition,
        number: RoundNumber,
        closed: RoundNumber,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        if !self.can_learn(partition, cx) {
            return;
        }
        // A partition that has any state may also have data.
        let is_empty = cx.is_gc_newcomer(partition) && cx.gc.get(partition).is_none();
        let state = if is_empty { Rounds::told(number, closed) } else { cx.gc.state(partition) };
        if state.judge_news(closed) == Some(RoundVerdict::Late) {
            return self.catch_up(partition, closed, data, cx);
        }
        // Nothing is accepted until this is durable. Otherwise, after a restart, the node could
        // learn a later round and attribute its data to that one.
        let state = cx.as_learned(Rounds { is_checked: false, ..state });
        self.participant.commit(partition, state, AfterCommit::AcceptRecords, cx);
    }

    /// Round `closed` has closed without the local replica.
    fn catch_up(
        &mut self,
        partition: Partition,
        closed: RoundNumber,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        if cx.gc.is_late(partition) {
            return;
        }
        let number = cx.gc.state(partition).number;
        if closed <= number && cx.is_gc_newcomer(partition) {
            // The newcomer knew that the round was open and has merged nothing older, so it has no
            // ghosts. The state applies before it is durable, so that nothing older gets in
            // meanwhile.
            let state = cx.as_learned(Rounds::told(number, closed));
            cx.gc.set(partition, state.clone());
            self.participant.commit(partition, state, AfterCommit::Nothing, cx);
        } else {
            self.driver.cancel(partition);
            let catch_up = CatchUp::start(partition, closed, &mut self.quarantine, data, cx);
            self.catch_ups.insert(partition, catch_up);
        }
    }
}

/// Whether a partition that a peer has named exists and belongs to this worker.
fn is_owned(partition: Partition, cx: &Context) -> bool {
    cx.env.view().is_some_and(|view| view.has_partition(partition)) && cx.env.owns(partition)
}
