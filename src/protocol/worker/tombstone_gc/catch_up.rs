//! Catch-up of a late replica: one that never drained a round that has closed.
//!
//! A round closes only after every member has drained it, so a late replica is on a disk that was
//! replaced or rolled back. It may hold ghosts (writes that a collected record had superseded),
//! which must not come back. It may also hold the last copy of an acknowledged write. So it stops
//! accepting data, and asks the other replicas what the missed rounds removed:
//!
//! ```text
//!           next cut          ghosts dropped            no more cuts
//!   Asking ─────────▶ Burying ──────────────▶ Asking … ─────────────▶ Ending ──▶ rebuild
//!     │                                                                 ▲
//!     └───────────── no member knows ──▶ Quarantining ──────────────────┘
//! ```
//!
//! If a replica does not know, all members are asked, since former replicas may. If none knows, a
//! replica that may be an old snapshot is quarantined: its disk counts as one of the W − 1 that may
//! fail. It waits only a limited time for an unreachable member, because it accepts no writes
//! meanwhile.
//!
//! **The replicas are not all quarantined.** After a restore, each of them may be older than a round
//! that another member has closed. A replica whose peers report no newer copy keeps its data. It first
//! waits for replicas that are down, without a limit: its own copy may be the last one.
//!
//! **A replica that [has learned its state](Context::has_learned_gc_state) is never quarantined.**
//! It has forgotten nothing since, and all other replicas may be in the same position. It waits for
//! every unreachable member. If none knows, or none replies within 30 s, it keeps its data.

use std::collections::BTreeSet;
use std::sync::Arc;

use coterie_base::{Mono, NodeId, Partition, RoundNumber, SmallMap};

use super::local_data::LocalData;
use super::members::other_members;
use super::quarantine::{Quarantine, Sift};
use super::stored::{commit, state_changes};
use crate::model::rounds::{Missed, PastCut, Rounds};
use crate::stored::lost::LossMarker;
use crate::wire::RoundMessage;
use crate::worker::continuation::{Durable, RecordId, Signal, Task, Timer};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, RETRY_MS, Route};

/// How many times members that do not reply are asked.
const ATTEMPTS_MAX: u32 = 30;
/// How long to wait before deciding on a quarantine. The last replies may have overtaken their senders' state reports.
const REPORTS_WAIT_MS: u64 = 100;

/// The catch-up of one partition, which counts as late from [`Self::start`] to [`Self::finish`].
#[derive(Debug)]
pub struct CatchUp {
    partition: Partition,
    /// A round that closed without this replica.
    closed: RoundNumber,
    /// The round up to which ghosts have been dropped.
    after: RoundNumber,
    stage: CatchUpStage,
    /// Members that do not know the first cut after `after`.
    unaware: BTreeSet<NodeId>,
    /// The last round that each other replica has closed. None if it is late or rolled back too.
    reported: SmallMap<NodeId, Option<RoundNumber>>,
    /// The round that the data of each replica that is being rebuilt dates from. Overrides `reported`.
    rebuilding: SmallMap<NodeId, RoundNumber>,
    /// Replicas that have reported a copy that is no newer. Their later state is only what they learned.
    not_newer: BTreeSet<NodeId>,
    /// Requests sent since the last reply.
    attempts: u32,
    /// When the last one was sent.
    asked: Mono,
    /// When to take the next step. A timer that fires earlier is stale.
    due: Mono,
}

#[derive(Debug)]
enum CatchUpStage {
    Asking,
    /// Dropping the ghosts of `round` from `left` more records and hints.
    Burying {
        round: RoundNumber,
        left: usize,
        failed: bool,
    },
    Quarantining,
    /// No ghost is left, and the final state has yet to be committed.
    Ending,
    Committing,
}

impl CatchUp {
    pub fn start(
        partition: Partition,
        closed: RoundNumber,
        quarantine: &mut Quarantine,
        data: &impl LocalData,
        cx: &mut Context,
    ) -> Self {
        // Dropping ghosts or quarantining may remove this actor's writes, after which it could reuse a dot.
        cx.epochs.end(partition, "its copy has missed a round", &mut cx.env);
        let Rounds { number, closed: after, .. } = cx.gc.state(partition);
        if number >= closed {
            // This replica may have opened a different round of that number, so its running requests may hold
            // older data than their round number says.
            cx.env.signal(Signal::GcRoundMissed(partition, after));
        }
        cx.gc.set_late(partition, true);
        let (stage, unaware, due) = (CatchUpStage::Asking, BTreeSet::new(), cx.env.now.mono);
        let (reported, rebuilding) = (SmallMap::new(), SmallMap::new());
        let mut catch_up = Self {
            partition,
            closed,
            after,
            stage,
            unaware,
            reported,
            rebuilding,
            not_newer: BTreeSet::new(),
            attempts: 0,
            asked: due,
            due,
        };
        catch_up.on_timer(quarantine, data, cx);
        catch_up
    }

    /// Takes the next step, once none of the partition's records or hints is in use.
    pub fn on_timer(
        &mut self,
        quarantine: &mut Quarantine,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        if cx.env.now.mono < self.due {
            return;
        }
        // A record or hint in memory may hold a ghost, and must not outlast the catch-up and get its round number.
        let in_use = cx.store.in_use().any(|id| id.partition == self.partition)
            || data.is_replaying(self.partition);
        match self.stage {
            CatchUpStage::Burying { .. }
            | CatchUpStage::Quarantining
            | CatchUpStage::Committing => {}
            _ if in_use => self.retry_later(cx),
            // A member's cut may be on its way, and the attempts are limited.
            CatchUpStage::Asking if self.attempts > 0 && self.is_link_busy(cx) => {
                self.retry_later(cx);
            }
            CatchUpStage::Asking => {
                self.asked = cx.env.now.mono;
                self.ask(quarantine, data, cx);
                self.retry_later(cx);
            }
            CatchUpStage::Ending => self.commit_end(cx),
        }
    }

    fn is_link_busy(&self, cx: &Context) -> bool {
        cx.rpc.peers.postponing(self.asked, RETRY_MS * 1_000, &cx.env).next().is_some()
    }

    /// A member reports the first cut after round `after`.
    pub fn on_reply(
        &mut self,
        from: NodeId,
        after: RoundNumber,
        missed: Missed,
        data: &impl LocalData,
        cx: &mut Context,
    ) {
        let Some(route) = cx.env.route(self.partition) else { return };
        let is_asked = matches!(self.stage, CatchUpStage::Asking)
            && self.may_know(&route).contains(&Some(from));
        if self.after != after || !is_asked {
            return;
        }
        self.attempts = 0;
        match missed {
            Missed::Cut(round, cut) if round > after => self.bury(round, cut, data, cx),
            Missed::Nothing(closed) if closed >= self.closed => {
                self.closed = closed;
                cx.env.event(WorkerEvent::CaughtUp(self.partition));
                self.commit_end(cx);
            }
            // The member has not yet heard that the missed round closed.
            Missed::Nothing(closed) if closed > after => {
                self.after = closed;
                self.unaware.clear();
            }
            Missed::Cut(..) | Missed::Nothing(_) => {}
            Missed::Unknown => {
                self.unaware.insert(from);
                // If no member is left to ask, decide soon. The first such reply extends the query to all members.
                if self.may_know(&route).is_empty() {
                    self.schedule(cx.env.now.mono.after_millis(REPORTS_WAIT_MS), cx);
                } else if self.unaware.len() == 1 {
                    self.schedule(cx.env.now.mono, cx);
                }
            }
        }
    }

    /// Another replica reports the last round that it has closed, if it can.
    pub fn on_state(&mut self, from: NodeId, closed: Option<RoundNumber>) {
        self.reported.insert(from, closed);
    }

    /// A replica that is being rebuilt, and does not know the cuts, reports how new its data is.
    pub fn on_age_of_copy(&mut self, from: NodeId, closed: RoundNumber) {
        self.rebuilding.insert(from, closed);
        self.not_newer.extend((closed <= self.after).then_some(from));
    }

    /// The ghosts of one record or hint were dropped durably, or that failed.
    pub fn on_buried(&mut self, durable: bool, cx: &mut Context) {
        let CatchUpStage::Burying { round, left, failed } = &mut self.stage else { return };
        *left -= 1;
        *failed |= !durable;
        if *left > 0 {
            return;
        }
        let (round, failed) = (*round, *failed);
        self.stage = CatchUpStage::Asking;
        if failed {
            return self.retry_later(cx);
        }
        self.after = round;
        self.unaware.clear();
        // The timer fires at the end of this step, when the records are no longer in use.
        self.schedule(cx.env.now.mono, cx);
    }

    /// The quarantine has left no ghost. The timer waits for hints that were read for replay before
    /// they were removed. They must go out under their old round number.
    pub fn on_quarantined(&mut self, cx: &mut Context) {
        self.stage = CatchUpStage::Ending;
        self.schedule(cx.env.now.mono, cx);
    }

    pub fn on_end_refused(&mut self, cx: &mut Context) {
        self.stage = CatchUpStage::Ending;
        self.retry_later(cx);
    }

    /// The final state is durable. The replica accepts writes again, but its replies do not count
    /// until it has been rebuilt from all other replicas.
    pub fn finish(self, cx: &mut Context) {
        cx.gc.set_late(self.partition, false);
        let state = cx.as_learned(Rounds::caught_up(self.closed));
        cx.gc.set(self.partition, state);
        cx.partition_lost(self.partition);
    }

    /// Whom to ask: the other replicas or, once one of them does not know, all remaining members.
    /// `None` stands for a node whose ID is unknown.
    fn may_know(&self, route: &Route) -> Vec<Option<NodeId>> {
        if self.unaware.is_empty() {
            return route.others().collect();
        }
        let members = other_members(&route.view);
        members.filter(|id| !id.is_some_and(|id| self.unaware.contains(&id))).collect()
    }

    fn ask(&mut self, quarantine: &mut Quarantine, data: &impl LocalData, cx: &mut Context) {
        let Some(route) = cx.env.route(self.partition) else { return };
        if route.others().next().is_none() {
            return self.keep_all(cx);
        }
        let has_learned = cx.has_learned_gc_state(self.partition);
        if !has_learned && route.own_target.is_some() {
            // Sent first, so that the answers arrive before those that may lead to a quarantine.
            for replica in route.others().flatten() {
                cx.ask_for_gc_state(replica, vec![self.partition]);
            }
        }
        let others = self.may_know(&route);
        // A replica that has learned its state waits for unreachable members without a limit, so their silence uses up
        // no attempts.
        let must_wait = has_learned && !cx.rpc.peers.should_ask_all(others.iter().copied());
        self.attempts = if must_wait { 0 } else { self.attempts + 1 };
        // The limit on attempts applies only once a member has said that it does not know the cuts. Silence alone never
        // leads to a quarantine.
        if !others.is_empty() && (self.attempts <= ATTEMPTS_MAX || self.unaware.is_empty()) {
            let request = RoundMessage::Missed { after: self.after, closed: self.closed };
            for member in others.into_iter().flatten() {
                cx.send_gc(member, self.partition, request.clone());
            }
        } else if !has_learned && !self.may_be_newest(&route) {
            // No cut identifies the ghosts, and this disk may be an old snapshot, so its records cannot be trusted.
            self.stage = CatchUpStage::Quarantining;
            cx.env.event(WorkerEvent::Quarantined(self.partition));
            cx.env.signal(Signal::Quarantined(self.partition));
            let is_newer = |id: &NodeId| {
                self.age_of(*id).flatten() > Some(self.after) && !self.not_newer.contains(id)
            };
            let newer = route.others().flatten().filter(is_newer).collect();
            quarantine.add(Sift::new(self.partition, self.closed, newer, data, cx), cx);
        } else if cx.env.conditions.confirmed && (has_learned || self.have_all_reported(&route)) {
            // An unconfirmed node may be an old snapshot of a replica that had learned its state.
            self.keep_all(cx);
        }
    }

    /// Whether other replicas have reported their state, and none has a newer copy than this one.
    fn may_be_newest(&self, route: &Route) -> bool {
        // A report without a round sorts below every number, so such a replica never counts as newer.
        let newest = route.others().flatten().filter_map(|id| self.age_of(id)).max();
        route.own_target.is_some() && newest.is_some_and(|it| it <= Some(self.after))
    }

    /// The round that a replica's data dates from. The outer `None` means that it has not reported. `Some(None)` means
    /// that it has reported, but cannot name a round.
    #[expect(clippy::option_option, reason = "a report may say that the round is unknown")]
    fn age_of(&self, id: NodeId) -> Option<Option<RoundNumber>> {
        self.rebuilding.get(&id).copied().map(Some).or(self.reported.get(&id).copied())
    }

    fn have_all_reported(&self, route: &Route) -> bool {
        route.others().all(|id| id.is_some_and(|id| self.reported.contains_key(&id)))
    }

    /// No member knows the cuts, and this may be the last copy. Resurrecting deleted data is better
    /// than losing the rest.
    fn keep_all(&mut self, cx: &mut Context) {
        cx.env.event(WorkerEvent::KeptAll(self.partition));
        self.commit_end(cx);
    }

    /// Drops the ghosts of a cut from the local records and hints.
    fn bury(&mut self, round: RoundNumber, cut: PastCut, data: &impl LocalData, cx: &mut Context) {
        let targets = data.hint_targets();
        // One extra count, which the call below takes back, lets an empty cut complete too.
        let left = cut.0.len() * (targets.len() + 1) + 1;
        self.stage = CatchUpStage::Burying { round, left, failed: false };
        for (key, ghosts) in cut.0 {
            let ghosts = Arc::new(ghosts);
            let hints = targets.iter().map(|target| RecordId::hint(target, self.partition, &key));
            for id in hints.chain([RecordId::own(self.partition, &key)]) {
                cx.store.submit(id, Task::Bury(ghosts.clone()));
            }
        }
        self.on_buried(true, cx);
    }

    /// Restarts the replica at the closed round, and marks it for a rebuild.
    fn commit_end(&mut self, cx: &mut Context) {
        self.stage = CatchUpStage::Committing;
        let state = cx.as_learned(Rounds::caught_up(self.closed));
        let mut changes = state_changes(self.partition, &state, cx);
        // One commit: after a crash, the replica must not be at the new round and count as complete without a rebuild.
        changes.push(LossMarker::Lost.set(self.partition));
        commit(self.partition, changes, Durable::CaughtUp, cx);
    }

    fn retry_later(&mut self, cx: &mut Context) {
        self.schedule(cx.env.now.mono.after_millis(RETRY_MS), cx);
    }

    fn schedule(&mut self, due: Mono, cx: &mut Context) {
        self.due = due;
        cx.env.arm(due, Timer::GcRound(self.partition));
    }
}
