//! A get request. Its steps:
//!
//! 1. Read R replicas, and hedge if one is slow. A sloppy read waits for them as long as a sloppy write waits for a
//!    majority, and then takes the answers that it has.
//! 2. If the read is strict, write the result back to a majority of the replicas in every live placement version, so
//!    that no later strict read can miss it.
//! 3. Reply, and await the remaining answers for read repair.

use std::sync::Arc;

use coterie_base::{Key, Mono, NodeId, RoundNumber, TraceContext};

use super::acks::WriteProgress;
use super::origin::Origin;
use super::quorum_read::{QuorumRead, ReadProgress};
use super::replication::{Replication, ReplicationPlan};
use super::timing::{RequestTimer, SILENCE_MAX, Status, silence_ends};
use crate::defect::SeededDefect;
use crate::model::{
    Consistency, Failure, Op, Outcome, QuorumKind, ReadOutcome, Reason, Record, Sibling,
    VisibleSibling,
};
use crate::ring::zones::MinZones;
use crate::worker::continuation::{OpId, RecordId, Task};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, Env, Route};

/// How long a read for repair waits for the replicas.
const REPAIR_MS: u64 = 1_000;

/// A get request in progress.
#[derive(Debug)]
pub struct GetRequest {
    op: OpId,
    /// Whom to reply to; none once it has replied.
    origin: Option<Origin>,
    timer: RequestTimer,
    consistency: Consistency,
    quorum: QuorumKind,
    /// When a sloppy read stops waiting for R answers.
    settles_at: Option<Mono>,
    read: QuorumRead,
    /// When the local copy is late, as a peer's would be.
    local_due: Mono,
    /// Whether a replica may no longer store what it answered.
    has_lost_answer: bool,
    write_back: Option<Box<Replication>>,
}

impl GetRequest {
    /// Asks the first replicas. The caller follows with [`Self::check_quorum`], because the
    /// record cache may already have answered.
    pub fn start(
        op: OpId,
        origin: Origin,
        route: Arc<Route>,
        request: Op,
        deadline: Mono,
        trace: Option<TraceContext>,
        cx: &mut Context,
    ) -> Self {
        let quorum = request.quorum();
        let Op { key, consistency, strict, .. } = request;
        let needed = consistency.needed(route.slots.len(), strict);
        cx.rpc.peers.on_read();
        let mut read = QuorumRead::new(op, route, key, needed, quorum, trace, cx);
        read.limit(origin.allowance());
        // A peer otherwise compares a large record by its outline, which would not reveal a corrupt value.
        if consistency == Consistency::All {
            read.verify_values();
        }
        read.ask_enough(cx);
        let settles_at =
            (quorum == QuorumKind::Sloppy).then(|| silence_ends(SILENCE_MAX, deadline, &cx.env));
        let delay = next_delay(&read, settles_at, cx);
        let timer = RequestTimer::start(op, delay, deadline, &mut cx.env);
        let local_due = cx.env.now.mono.after_micros(cx.env.config.tuning.replica_timeout);
        Self {
            op,
            origin: Some(origin),
            timer,
            consistency,
            quorum,
            settles_at,
            read,
            local_due,
            has_lost_answer: false,
            write_back: None,
        }
    }

    /// Asks every connected replica, and replies to nobody. The caller follows as after [`Self::start`].
    pub fn for_repair(op: OpId, route: Arc<Route>, key: Key, cx: &mut Context) -> Self {
        let replicas = route.slots.len();
        // The sloppy kind lets the answers of unconfirmed replicas count. Its fallbacks are left out again, because
        // only replicas are repaired.
        let mut read = QuorumRead::new(op, route, key, replicas, QuorumKind::Sloppy, None, cx);
        read.skip_hints();
        read.skip_away(cx);
        while read.ask_next(cx) {}
        let deadline = cx.env.now.mono.after_millis(REPAIR_MS);
        let timer = RequestTimer::start(op, u64::MAX, deadline, &mut cx.env);
        let (origin, write_back) = (None, None);
        Self {
            op,
            origin,
            timer,
            consistency: Consistency::All,
            quorum: QuorumKind::Sloppy,
            settles_at: None,
            read,
            local_due: deadline,
            has_lost_answer: false,
            write_back,
        }
    }

    pub fn deadline(&self) -> Mono {
        self.timer.deadline()
    }

    pub fn is_strict(&self) -> bool {
        self.quorum.is_strict()
    }

    pub fn has_replied(&self) -> bool {
        self.origin.is_none()
    }

    pub fn read(&self) -> &QuorumRead {
        &self.read
    }

    pub fn read_mut(&mut self) -> &mut QuorumRead {
        &mut self.read
    }

    pub fn replication_mut(&mut self) -> Option<&mut Replication> {
        self.write_back.as_deref_mut()
    }

    pub fn lower_round(&mut self, round: RoundNumber) {
        self.read.lower_round(round);
        self.write_back.iter_mut().for_each(|it| it.lower_round(round));
    }

    /// Ends the request if a record of this size exceeds its allowance, and it can still be refused.
    pub fn check_size(&mut self, bytes: usize, env: &mut Env) -> Status {
        if self.write_back.is_some()
            || self.origin.take_if(|it| it.refuse_above(bytes, env)).is_none()
        {
            return Status::Running;
        }
        self.timer.cancel(env);
        Status::Done
    }

    pub fn on_read_progress(&mut self, cx: &mut Context) -> Status {
        if self.has_replied() {
            // Read repair still needs the records that peers have held back.
            self.read.ask_again(cx);
        } else {
            self.read.ask_enough(cx);
        }
        self.check_quorum(cx)
    }

    pub fn check_quorum(&mut self, cx: &mut Context) -> Status {
        if !self.has_replied() {
            match self.read.progress() {
                // The write-back is running, and `on_write_progress` replies when it ends.
                ReadProgress::Quorum if self.write_back.is_some() => {}
                ReadProgress::Quorum if self.needs_write_back() => {
                    return self.start_write_back(cx);
                }
                ReadProgress::Quorum => {
                    self.reply(read_outcome(&self.read.merged(), &cx.env), &mut cx.env);
                }
                // Only a sloppy read stops waiting early: after `settles_at`, and once its answers suffice.
                ReadProgress::Waiting if self.settles_at.is_none_or(|at| cx.env.now.mono < at) => {}
                ReadProgress::Waiting if !self.read.is_enough_if_sloppy(self.consistency, cx) => {}
                ReadProgress::Waiting | ReadProgress::Exhausted => self.end_without_quorum(cx),
            }
        }
        self.finish_if_idle(&mut cx.env)
    }

    /// Replies with the answers so far if the read is sloppy and they suffice, and fails otherwise.
    fn end_without_quorum(&mut self, cx: &mut Context) {
        // A default read evaluates this too, but only to tell its client that a sloppy read would have worked.
        let is_enough = !self.is_strict() && self.read.is_enough_if_sloppy(self.consistency, cx);
        if is_enough && self.quorum == QuorumKind::Sloppy {
            if let Some(Origin::Client(ticket, _)) = self.origin {
                cx.env.event(WorkerEvent::ReadWithoutQuorum(ticket));
            }
            self.reply(read_outcome(&self.read.merged(), &cx.env), &mut cx.env);
        } else {
            self.fail(is_enough, &mut cx.env);
        }
    }

    pub fn on_write_progress(&mut self, env: &mut Env) -> Status {
        if let Some(write_back) = self.write_back.as_ref().filter(|_| !self.has_replied()) {
            match write_back.acks().progress(env) {
                // Not the read's latest merge: answers that arrived since may show a write that no majority stores.
                WriteProgress::Quorum => self.reply(read_outcome(write_back.record(), env), env),
                WriteProgress::Waiting => {}
                WriteProgress::Exhausted => self.fail(false, env),
            }
        }
        self.finish_if_idle(env)
    }

    pub fn on_replica_loss(&mut self, node: NodeId, cx: &mut Context) {
        match &mut self.write_back {
            _ if self.origin.is_none() => {}
            Some(write_back) => write_back.on_replica_loss(node, cx),
            None => self.has_lost_answer |= self.read.may_count(node),
        }
    }

    /// It is time to hedge, or the deadline has passed.
    pub fn on_timer(&mut self, cx: &mut Context) -> Status {
        match (self.timer.has_expired(&cx.env), self.has_replied()) {
            (true, true) => return Status::Done,
            (true, false) => self.end_without_quorum(cx),
            (false, true) => self.timer.reset(self.timer.deadline(), &mut cx.env),
            (false, false) => {
                // Hedges are rationed, so they cannot replace a local disk that has stalled.
                if cx.env.now.mono >= self.local_due && self.read.on_local_late() {
                    self.read.ask_enough(cx);
                } else if self.read.progress() == ReadProgress::Waiting && cx.rpc.peers.may_hedge()
                {
                    let hedged = self.read.ask_next(cx);
                    cx.env.stats.hedges += u64::from(hedged);
                }
                let due = cx.env.now.mono.after_micros(next_delay(&self.read, self.settles_at, cx));
                self.timer.reset(due, &mut cx.env);
                if self.read.progress() != ReadProgress::Waiting {
                    return self.on_read_progress(cx);
                }
                return self.check_quorum(cx);
            }
        }
        self.finish_if_idle(&mut cx.env)
    }

    /// A record that a majority already stores stays visible, unless another placement version is
    /// live: other coordinators may read that version's replicas.
    fn needs_write_back(&self) -> bool {
        let is_stored = self.read.is_unanimous() && !self.has_lost_answer;
        self.is_strict() && (!is_stored || self.read.route().view.is_changing())
    }

    fn start_write_back(&mut self, cx: &mut Context) -> Status {
        let (route, key, merged) = (self.read.route(), self.read.key(), self.read.merged());
        // After a replica has lost data, its answer no longer proves what it stores, so no replica is skipped.
        let equal = if self.has_lost_answer { vec![] } else { self.read.compare(&merged).0 };
        let plan = ReplicationPlan {
            op: self.op,
            route: route.clone(),
            key: key.clone(),
            record: merged,
            round: self.read.round(),
            consistency: Consistency::Quorum,
            quorum: QuorumKind::Strict,
            min_zones: MinZones::One,
            deadline: self.deadline(),
            trace: self.read.trace(),
        };
        let replication = Replication::start(plan, &equal, cx);
        if route.own_target.is_some_and(|target| !equal.contains(&target))
            && let Some((incoming, waiter)) = replication.local_write()
        {
            cx.store.submit(RecordId::own(route.partition, key), Task::Merge(incoming, waiter));
        }
        self.write_back = Some(Box::new(replication));
        self.on_write_progress(&mut cx.env)
    }

    fn fail(&mut self, sloppy_would_work: bool, env: &mut Env) {
        let mut failure = Failure { sloppy_would_work, ..self.read.failure() };
        for names in [&mut failure.reached, &mut failure.missing] {
            names.sort();
            names.dedup();
        }
        self.reply(Outcome::Failed(failure), env);
    }

    fn reply(&mut self, outcome: Outcome, env: &mut Env) {
        if let Some(origin) = self.origin.take() {
            origin.reply(outcome, env);
        }
    }

    /// After the reply, the request lives until everyone who was asked has answered or failed.
    fn finish_if_idle(&self, env: &mut Env) -> Status {
        let is_writing = self.write_back.as_ref().is_some_and(|it| !it.acks().is_idle());
        if !self.has_replied() || !self.read.is_idle() || is_writing {
            return Status::Running;
        }
        self.timer.cancel(env);
        Status::Done
    }
}

/// Microseconds until it is time to hedge, or for a sloppy read to settle.
fn next_delay(read: &QuorumRead, settles_at: Option<Mono>, cx: &Context) -> u64 {
    let settles_in = settles_at.map(|at| at.micros_since(cx.env.now.mono)).filter(|it| *it > 0);
    read.hedge_delay(cx).min(settles_in.unwrap_or(u64::MAX))
}

/// What the client sees of a record. The read fails if it is unknown whether a value has expired.
fn read_outcome(record: &Record, env: &Env) -> Outcome {
    let clock = env.expiry_clock();
    if clock.cannot_judge(env.now, record) {
        return Outcome::Failed(Failure::before(Reason::NotConfirmed));
    }
    let show = |sibling: &Sibling| {
        let value = sibling.value()?.clone();
        Some(VisibleSibling { value, dot: sibling.dot, expiry: sibling.expiry })
    };
    let now = clock.earliest(env.now);
    let visible = record.shown(now).into_iter().filter_map(show).collect();
    let conflict = record.conflict(now).filter(|_| !env.has(SeededDefect::HideConflict));
    Outcome::Read(ReadOutcome { visible, seen: record.context(), conflict })
}
