//! A put request: apply the write to what is known of the key, replicate the resulting record, and
//! reply once W nodes store it.
//!
//! ```text
//!   Plan::Read    ReadingHints ──▶ Reading ──▶ Loading ──▶ Replicating
//!   Plan::Offer   Loading ──▶ Offering ──▶ Replicating, or on to Reading or Loading
//!   Plan::Apply   Loading ──▶ Replicating, or on to Reading
//! ```
//!
//! Only a coordinator that is not a replica reads its hints, and it has no local copy to load. A write with a TTL goes
//! from `Loading` to `CheckingTime` and back, unless a peer has already answered it.
//!
//! A write gets its dot when it leaves `Loading`. Until then it has changed nothing, so if the local
//! copy is unreadable, the request declines it and another replica coordinates it. If the local copy is
//! late, the request asks the other replicas to read the key, and declines only if one of them is
//! faster. Otherwise a cluster of slow disks would spend the deadline on forwarding.

use std::mem;
use std::sync::Arc;

use coterie_base::{Dot, Key, Mono, NodeId, RoundNumber};

use super::acks::WriteProgress;
use super::findings::{Findings, Known};
use super::majority_check::MajorityCheck;
use super::offer::{OpenOffer, SentOffer, offer_due};
use super::origin::Origin;
use super::plan::{Attempt, Plan, ReadPolicy};
use super::quorum_read::{QuorumRead, ReadProgress};
use super::replication::{Replication, ReplicationPlan};
use super::time_check;
use super::timing::{RequestTimer, SILENCE_MAX, Status, silence_ends};
use super::write::{Applied, ClientWrite};
use crate::model::{Consistency, Digest, Failure, Outcome, QuorumKind, Reason, Receipt, Record};
use crate::wire::{OfferAnswer, PeerMessage, SyncAsk};
use crate::worker::continuation::{Decoded, Incoming, OpId, Purpose, RecordId, Task, Waiter};
use crate::worker::services::{Context, Env, OfferOutcome, Route, Target};

/// A put request in progress.
#[derive(Debug)]
pub struct PutRequest {
    op: OpId,
    /// Whom to reply to; none once it has replied.
    origin: Option<Origin>,
    write: ClientWrite,
    route: Arc<Route>,
    timer: RequestTimer,
    stage: PutStage,
    /// The lowest GC round of anything that the write is applied to.
    round: RoundNumber,
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "the request is boxed, and every write replicates")]
enum PutStage {
    /// Waiting for this many local hints.
    ReadingHints(usize, ReadPolicy, Known),
    Reading(QuorumRead, ReadPolicy, Known),
    /// Waiting for the local copy.
    Loading(Next),
    /// Waiting for any peer's time.
    CheckingTime(Findings),
    /// Waiting for one match or two refusals.
    Offering(Box<OpenOffer>),
    Replicating(Written),
}

/// What a write does once it has the local copy.
#[derive(Debug)]
enum Next {
    Offer,
    ApplyOrRead,
    /// It cannot read again, because it would receive the late answers to its first read.
    Apply(Findings),
}

impl PutStage {
    /// The offer of a write that has not been applied.
    fn offer(&self) -> Option<&SentOffer> {
        match self {
            Self::Offering(offer) => Some(&offer.sent),
            Self::Reading(.., known)
            | Self::CheckingTime(Findings { known, .. })
            | Self::Loading(Next::Apply(Findings { known, .. })) => known.offer.as_deref(),
            Self::ReadingHints(..) | Self::Loading(_) | Self::Replicating(_) => None,
        }
    }
}

/// A write that has been applied.
#[derive(Debug)]
struct Written {
    replication: Replication,
    dot: Dot,
    /// Whether this is a retry of a request that a later write has replaced.
    replaced: bool,
    check: MajorityCheck,
    /// The dot of its offer, if it made one.
    offered: Option<Dot>,
    /// Until when hints do not make W while a majority of the replicas may still store the write.
    majority_due: Mono,
    /// Whether a replica could lose the record and rebuild its copy without notifying this node.
    may_miss_loss: bool,
}

impl PutRequest {
    /// Arms the timer and begins the first stage.
    pub fn start(
        op: OpId,
        origin: Origin,
        route: Arc<Route>,
        write: ClientWrite,
        cx: &mut Context,
    ) -> (Self, Status) {
        // The timer starts at the deadline, and the stage is a placeholder. `begin` chooses the real one.
        let timer = RequestTimer::start(op, u64::MAX, write.deadline, &mut cx.env);
        let (stage, round) =
            (PutStage::Loading(Next::ApplyOrRead), cx.gc.own_round(route.partition));
        let mut put = Self { op, origin: Some(origin), write, route, timer, stage, round };
        let status = put.begin(Attempt::First, Known::default(), cx);
        (put, status)
    }

    /// Starts over after [`Status::NeedsValues`]. Under a new `op`, it receives no late answers to
    /// its first read.
    pub fn restart(&mut self, op: OpId, cx: &mut Context) -> Status {
        self.timer.cancel(&mut cx.env);
        (self.op, self.timer) =
            (op, RequestTimer::start(op, u64::MAX, self.deadline(), &mut cx.env));
        let mut known = Known::default();
        match &mut self.stage {
            // A peer may store the offer, so the write must remember it. Any other write discards what it has read, and
            // with that the round of those copies.
            PutStage::Loading(Next::Apply(findings)) if findings.known.offer.is_some() => {
                known = mem::take(&mut findings.known);
            }
            _ => self.round = cx.gc.own_round(self.route.partition),
        }
        self.begin(Attempt::WithValues, known, cx)
    }

    /// Ends the request after [`Status::Declined`], and returns its write.
    pub fn decline(self, env: &mut Env) -> Option<(Origin, ClientWrite)> {
        self.timer.cancel(env);
        Some((self.origin?, self.write))
    }

    fn begin(&mut self, attempt: Attempt, known: Known, cx: &mut Context) -> Status {
        match Plan::choose(&self.write, attempt, &self.route, cx) {
            Plan::Offer => self.load(Next::Offer, None, cx),
            Plan::Apply => self.load(Next::ApplyOrRead, None, cx),
            Plan::Read(policy) if self.route.own_target.is_none() => self.read_hints(policy, cx),
            Plan::Read(policy) => self.start_read(policy, known, cx),
        }
    }

    pub fn key(&self) -> &Key {
        &self.write.key
    }

    pub fn route(&self) -> &Route {
        &self.route
    }

    pub fn deadline(&self) -> Mono {
        self.timer.deadline()
    }

    /// Until the write is applied, it may still read from replicas.
    pub fn is_applied(&self) -> bool {
        matches!(self.stage, PutStage::Replicating(_))
    }

    pub fn read_mut(&mut self) -> Option<&mut QuorumRead> {
        if let PutStage::Reading(read, ..) = &mut self.stage { Some(read) } else { None }
    }

    pub fn replication_mut(&mut self) -> Option<&mut Replication> {
        if let PutStage::Replicating(it) = &mut self.stage {
            Some(&mut it.replication)
        } else {
            None
        }
    }

    /// The lowest GC round of any record that the request holds.
    pub fn round(&self) -> RoundNumber {
        if let PutStage::Reading(read, ..) = &self.stage {
            self.round.min(read.round())
        } else {
            self.round
        }
    }

    pub fn lower_round(&mut self, round: RoundNumber) {
        self.round = self.round.min(round);
        match &mut self.stage {
            PutStage::Reading(read, ..) => read.lower_round(round),
            PutStage::Replicating(written) => written.replication.lower_round(round),
            PutStage::ReadingHints(..)
            | PutStage::Loading(_)
            | PutStage::CheckingTime(_)
            | PutStage::Offering(_) => {}
        }
    }

    /// One of this node's hints for the key has been read. It is empty if there is none.
    pub fn on_local_hint(&mut self, hint: &Record, cx: &mut Context) -> Status {
        let PutStage::ReadingHints(left, _, known) = &mut self.stage else {
            return Status::Running;
        };
        if !hint.is_empty() {
            self.round = self.round.min(cx.gc.hint_round(self.route.partition));
        }
        *left -= 1;
        known.add(Arc::new(hint.clone()));
        if *left == 0 { self.finish_hints(cx) } else { Status::Running }
    }

    /// Ends the request if a record of this size exceeds its allowance, and it can still be refused.
    pub fn check_size(&mut self, bytes: usize, env: &mut Env) -> Status {
        // A refusal says that nothing changed, which is untrue once any node may store the write.
        if self.is_applied()
            || self.may_be_stored()
            || self.origin.take_if(|it| it.refuse_above(bytes, env)).is_none()
        {
            return Status::Running;
        }
        self.timer.cancel(env);
        Status::Done
    }

    pub fn on_read_progress(&mut self, cx: &mut Context) -> Status {
        if let PutStage::Reading(read, ..) = &mut self.stage {
            read.ask_enough(cx);
        }
        self.check_quorum(cx)
    }

    fn check_quorum(&mut self, cx: &mut Context) -> Status {
        let PutStage::Reading(read, policy, _) = &self.stage else { return Status::Running };
        match read.progress() {
            ReadProgress::Waiting => Status::Running,
            ReadProgress::Exhausted if policy.required && !read.is_enough_for_write() => {
                self.abort(self.read_failure(read, cx), &mut cx.env)
            }
            ReadProgress::Quorum | ReadProgress::Exhausted => self.finish_read(cx),
        }
    }

    fn read_failure(&self, read: &QuorumRead, cx: &Context) -> Failure {
        let is_up = |target: &Target| {
            target.node.is_some_and(|it| cx.rpc.peers.should_ask(it) && !read.awaits(it))
        };
        let sloppy_would_work = self.write.would_work_if_sloppy(&self.route, is_up, cx);
        Failure { sloppy_would_work, ..read.failure() }
    }

    /// The local copy has been read. Also returns what to write to it, if the write was applied.
    pub fn on_local_record(
        &mut self,
        local: &Record,
        cx: &mut Context,
    ) -> (Status, Option<(Incoming, Waiter)>) {
        let partition = self.route.partition;
        // The write may have read values that GC has since collected or quarantined. Storing them would resurrect them.
        // That is so if a later round has closed, or if this replica has missed a round (`is_late`).
        if self.round < cx.gc.closed(partition) || cx.gc.is_late(partition) {
            return (self.reject(Reason::StoreRefused, &mut cx.env), None);
        }
        // A ring change has moved the partition away while the write was reading.
        if !cx.env.is_replica(partition) {
            return (self.reject(Reason::QuorumNotReached, &mut cx.env), None);
        }
        let values = local.siblings().iter().filter_map(|sibling| Some(sibling.value()?.len()));
        if self.check_size(values.sum(), &mut cx.env) == Status::Done {
            return (Status::Done, None);
        }
        let status = self.apply(local, cx);
        (status, self.replication_mut().and_then(|replication| replication.local_write()))
    }

    /// Whether it waits for the local copy, and needs none of its values.
    pub fn takes_outline(&self) -> bool {
        matches!(&self.stage, PutStage::Loading(Next::Apply(findings)) if findings.takes_outline())
    }

    /// The outline of the local copy has been read. [`Self::on_local_record`] must follow, with an empty record.
    pub fn on_local_outline(&mut self, local: &Digest) {
        if let PutStage::Loading(Next::Apply(findings)) = &mut self.stage {
            findings.add_outline(local);
        }
    }

    pub fn on_time_checked(&mut self, cx: &mut Context) -> Status {
        let PutStage::CheckingTime(findings) = &mut self.stage else { return Status::Running };
        // The local copy may have changed during the check, so it is loaded again and its outline is forgotten.
        let findings = Findings { is_time_checked: true, outlined: None, ..mem::take(findings) };
        self.timer.reset(self.write.deadline, &mut cx.env);
        self.load(Next::Apply(findings), None, cx)
    }

    pub fn on_record_unreadable(&mut self, cx: &mut Context) -> Status {
        if self.may_decline(cx) {
            Status::Declined
        } else {
            self.reject(Reason::StoreRefused, &mut cx.env)
        }
    }

    /// Another replica has read the key before the local disk, although it was asked later.
    pub fn on_faster_disk(&self, cx: &Context) -> Status {
        let is_waiting = matches!(self.stage, PutStage::Loading(_));
        if is_waiting && self.may_decline(cx) { Status::Declined } else { Status::Running }
    }

    /// Allows the local disk as much time as a silent peer.
    pub fn start_disk_timer(&mut self, env: &mut Env) {
        self.timer.reset(silence_ends(SILENCE_MAX, self.deadline(), env), env);
    }

    pub fn on_write_progress(&mut self, env: &mut Env) -> Status {
        let PutStage::Replicating(written) = &self.stage else { return Status::Running };
        let acks = written.replication.acks();
        if let Some(origin) = self.origin {
            match acks.progress(env) {
                // The next write's read finds this one for certain only on a majority of the replicas. While that is
                // still possible, a quorum without it waits.
                WriteProgress::Quorum
                    if env.now.mono < written.majority_due && acks.is_majority_pending() =>
                {
                    self.timer.reset(written.majority_due, env);
                    return Status::Running;
                }
                WriteProgress::Quorum => self.acknowledge(origin, written, env),
                WriteProgress::Waiting => return Status::Running,
                WriteProgress::Exhausted => written.replication.fail(origin, env),
            }
            self.origin = None;
        }
        // Replication outlives the reply, so that each replica gets the record or a hint.
        if !acks.is_complete() && !acks.is_idle() {
            return Status::Running;
        }
        self.timer.cancel(env);
        Status::Done
    }

    /// A rebuild waits only for the replicas to answer its loss notice, so any other coordinator may count a copy that
    /// is already lost. It therefore has W replicas acknowledge twice. A copy that is lost after that is rebuilt from
    /// one that has the write.
    pub fn verify_copies(&mut self, cx: &mut Context) {
        if let (Some(_), PutStage::Replicating(written)) = (self.origin, &mut self.stage)
            && written.may_miss_loss
            && written.replication.acks().progress(&cx.env) == WriteProgress::Quorum
        {
            // Nothing is known to be lost. Treating each replica as if it were withdraws its acknowledgement and sends
            // it the record again.
            written.may_miss_loss = false;
            for node in self.route.targets.iter().filter_map(|target| target.node) {
                written.replication.on_replica_loss(node, cx);
            }
        }
    }

    pub fn on_replica_loss(&mut self, node: NodeId, cx: &mut Context) {
        if let PutStage::Offering(offer) = &mut self.stage
            && let Some(target) = self.route.targets.iter().position(|it| it.node == Some(node))
        {
            offer.cancel(target, cx);
        }
        if let (Some(_), PutStage::Replicating(written)) = (self.origin, &mut self.stage) {
            written.replication.on_replica_loss(node, cx);
        }
    }

    /// It is time to hedge or to stop waiting for a majority or the disk, or the deadline has passed.
    pub fn on_timer(&mut self, cx: &mut Context) -> Status {
        if matches!(self.stage, PutStage::Offering(_)) {
            return self.give_up_offer(cx);
        }
        if self.timer.has_expired(&cx.env) {
            return self.on_deadline(cx);
        }
        let (now, deadline) = (cx.env.now.mono, self.deadline());
        let PutStage::Reading(read, policy, _) = &mut self.stage else {
            self.timer.reset(deadline, &mut cx.env);
            return match self.stage {
                // A late hint counts as absent, unless only the hints can show an earlier attempt.
                PutStage::ReadingHints(..)
                    if self.write.put.request.is_none() || self.has_live_replica(cx) =>
                {
                    self.finish_hints(cx)
                }
                PutStage::CheckingTime(_) => self.check_time(true, cx),
                PutStage::Loading(_) if self.may_decline(cx) => self.probe_disks(cx),
                _ => self.on_write_progress(&mut cx.env),
            };
        };
        if let Some(until) = policy.until(deadline).filter(|until| now < *until) {
            read.ask_next(cx);
            self.timer.reset(now.after_micros(read.hedge_delay(cx)).min(until), &mut cx.env);
            return match read.progress() {
                ReadProgress::Waiting => Status::Running,
                ReadProgress::Quorum | ReadProgress::Exhausted => self.on_read_progress(cx),
            };
        }
        self.timer.reset(deadline, &mut cx.env);
        self.finish_read(cx)
    }

    /// Fails a write that has not been applied.
    fn reject(&mut self, reason: Reason, env: &mut Env) -> Status {
        self.abort(Failure::before(reason), env)
    }

    fn abort(&mut self, mut failure: Failure, env: &mut Env) -> Status {
        // An offer that a peer may have stored can surface later, so the outcome is unknown.
        failure.maybe_applied |= self.may_be_stored();
        if let Some(origin) = self.origin.take() {
            origin.reply(Outcome::Failed(failure), env);
        }
        self.timer.cancel(env);
        Status::Done
    }

    fn on_deadline(&mut self, cx: &mut Context) -> Status {
        match &self.stage {
            PutStage::ReadingHints(..) | PutStage::Loading(_) | PutStage::Offering(_) => {
                self.reject(Reason::QuorumNotReached, &mut cx.env)
            }
            PutStage::Reading(read, ..) => self.abort(self.read_failure(read, cx), &mut cx.env),
            PutStage::CheckingTime(_) => {
                self.abort(time_check::failure(&self.write, &self.route), &mut cx.env)
            }
            PutStage::Replicating(written) => {
                if let Some(origin) = self.origin.take() {
                    written.replication.fail(origin, &mut cx.env);
                }
                self.on_write_progress(&mut cx.env)
            }
        }
    }

    /// Whether another replica can take the write over. That is unsafe once a peer may store its offer, because the
    /// forwarder treats a declined write as one that never started.
    fn may_decline(&self, cx: &Context) -> bool {
        !self.write.is_last_resort && !self.may_be_stored() && self.has_live_replica(cx)
    }

    fn has_live_replica(&self, cx: &Context) -> bool {
        cx.rpc.peers.to_ask(self.route.replicas()).next().is_some()
    }

    /// Asks the other replicas to read the key from their disks.
    fn probe_disks(&self, cx: &mut Context) -> Status {
        let (micros, partition) =
            (self.deadline().micros_since(cx.env.now.mono), self.route.partition);
        let replicas: Vec<NodeId> = cx.rpc.peers.to_ask(self.route.replicas()).collect();
        for node in replicas {
            let purpose = Purpose::DiskProbe { op: self.op };
            let message = |call| PeerMessage::Sync { call, ask: SyncAsk::Key(self.key().clone()) };
            cx.rpc.call_within(node, micros, purpose, partition, None, message, &mut cx.env);
        }
        Status::Running
    }

    fn read_hints(&mut self, policy: ReadPolicy, cx: &mut Context) -> Status {
        self.start_disk_timer(&mut cx.env);
        self.stage = PutStage::ReadingHints(self.route.targets.len(), policy, Known::default());
        for target in &self.route.targets {
            let id = RecordId::hint(&target.name, self.route.partition, self.key());
            cx.store.submit(id, Task::Consult(self.op));
        }
        Status::Running
    }

    fn finish_hints(&mut self, cx: &mut Context) -> Status {
        let PutStage::ReadingHints(_, policy, known) = &mut self.stage else {
            return Status::Running;
        };
        let (policy, known) = (*policy, mem::take(known));
        self.start_read(policy, known, cx)
    }

    fn start_read(&mut self, policy: ReadPolicy, known: Known, cx: &mut Context) -> Status {
        let (n, until) = (self.route.slots.len(), policy.until(self.deadline()));
        // A read that awaits no majority asks every replica, and takes what arrives within the least hedge delay.
        let needed = if until.is_some() { Consistency::Quorum.of(n) } else { n };
        let ClientWrite { ref key, quorum, trace, .. } = self.write;
        let route = self.route.clone();
        let mut read = QuorumRead::new(self.op, route, key.clone(), needed, quorum, trace, cx);
        read.precede_write(policy.as_digest);
        // A hint says nothing about what a majority of the replicas stores.
        if policy.majority_due.is_some() {
            read.skip_hints();
        }
        if !policy.required {
            read.skip_away(cx);
            read.seek_confirmed();
        }
        read.ask_enough(cx);
        // Under load all peers are slow, and hedging every write would add to that load. The hedge
        // must still have time to be answered.
        let now = cx.env.now.mono;
        let half = until.map_or(0, |until| until.micros_since(now) / 2);
        let delay = read.hedge_delay(cx).min(half).max(cx.env.config.tuning.hedge_min);
        self.timer.reset(now.after_micros(delay), &mut cx.env);
        self.stage = PutStage::Reading(read, policy, known);
        self.check_quorum(cx)
    }

    fn finish_read(&mut self, cx: &mut Context) -> Status {
        let PutStage::Reading(read, _, known) = &mut self.stage else { return Status::Running };
        self.round = self.round.min(read.round());
        let check = self.write.check_after_reading(read.meets_every_majority());
        let is_time_checked = self.write.put.ttl_ms.is_some() && read.has_peer_time();
        let (local, (merged, digest)) = (read.take_local(), read.finish());
        merged.into_iter().for_each(|merged| known.add(merged));
        let findings =
            Findings { known: mem::take(known), digest, outlined: None, check, is_time_checked };
        self.load(Next::Apply(findings), local, cx)
    }

    /// Loads the local copy, which the read may have decoded already. A node that is not a replica has none.
    fn load(&mut self, next: Next, decoded: Option<Decoded>, cx: &mut Context) -> Status {
        self.stage = PutStage::Loading(next);
        if self.route.own_target.is_none() {
            return self.apply(&Record::default(), cx);
        }
        let id = RecordId::own(self.route.partition, self.key());
        // The task sees the stored record plus its queued commits, so two writes never build on the same state.
        cx.store.submit(id, Task::Write(self.op, decoded));
        Status::Running
    }

    fn apply(&mut self, local: &Record, cx: &mut Context) -> Status {
        // The process may have stalled. The client has given up, and may have written a newer value.
        if self.timer.has_expired(&cx.env) {
            return self.reject(Reason::QuorumNotReached, &mut cx.env);
        }
        // A retry may have been acknowledged, followed by more writes than the history lists. This attempt would undo
        // them. The check and the new dot share one reading of the clock, so a stall between them is harmless. Here,
        // late means that the write has missed its `start_by`.
        if self.write.is_late(&cx.env) {
            // The sender would forward a returned write as if it had never started.
            if self.may_be_stored() {
                return self.reject(Reason::QuorumNotReached, &mut cx.env);
            }
            self.origin.take().into_iter().for_each(|it| it.return_late(&mut cx.env));
            self.timer.cancel(&mut cx.env);
            return Status::Done;
        }
        let PutStage::Loading(next) = &mut self.stage else { return Status::Running };
        let findings = match next {
            Next::Offer => return self.start_offer(local, cx),
            Next::Apply(findings) => findings,
            Next::ApplyOrRead => match ReadPolicy::for_context(&self.write, local, &self.route, cx)
            {
                Some(policy) => return self.start_read(policy, Known::default(), cx),
                None => &mut Findings::default(),
            },
        };
        // The check must precede the write: a retry would acknowledge a stored TTL even if it is too short.
        if !findings.is_time_checked && time_check::is_needed(&self.write, &self.route) {
            self.stage = PutStage::CheckingTime(mem::take(findings));
            return self.check_time(false, cx);
        }
        let has_merged = findings.known.record.is_some() || findings.digest.is_some();
        match findings.apply(&self.write, local, &self.route, cx) {
            Ok(Some(applied)) => self.replicate(applied, has_merged, cx),
            Ok(None) => Status::NeedsValues,
            Err(reason) => self.reject(reason, &mut cx.env),
        }
    }

    /// Asks peers for their time. `is_late` means that those asked first have not answered, so that other members are
    /// asked too, and are given longer.
    fn check_time(&mut self, is_late: bool, cx: &mut Context) -> Status {
        if !time_check::ask(self.op, &self.write, &self.route, is_late, cx) {
            return self.abort(time_check::failure(&self.write, &self.route), &mut cx.env);
        }
        let wait = cx.env.config.tuning.replica_timeout * if is_late { SILENCE_MAX } else { 1 };
        self.timer.reset(cx.env.now.mono.after_micros(wait), &mut cx.env);
        Status::Running
    }

    /// `has_merged` says whether the record may include data that the local copy lacks.
    fn replicate(&mut self, applied: Applied, has_merged: bool, cx: &mut Context) -> Status {
        let Applied { record, dot, replaced, check } = applied;
        let ClientWrite { ref key, consistency, quorum, deadline, trace, .. } = self.write;
        let majority_due = match consistency {
            Consistency::One => cx.env.now.mono,
            Consistency::Quorum | Consistency::All => silence_ends(SILENCE_MAX, deadline, &cx.env),
        };
        // A replica that has never opened a GC round takes the lowest round that was merged into it,
        // and that may have dropped since the write began.
        self.round = self.round.min(cx.gc.own_round(self.route.partition));
        if has_merged {
            cx.note_merged_round(self.route.partition, self.round);
        }
        let plan = ReplicationPlan {
            op: self.op,
            route: self.route.clone(),
            key: key.clone(),
            record: record.into(),
            round: self.round,
            consistency,
            quorum,
            min_zones: self.write.min_zones,
            deadline,
            trace,
        };
        let replication = match &self.stage {
            PutStage::Offering(offer) => Replication::after_offer(plan, &offer.calls, cx),
            _ => Replication::start(plan, &[], cx),
        };
        let offered = self.offered();
        let may_miss_loss = self.route.own_target.is_none() && quorum != QuorumKind::Sloppy;
        let written =
            Written { replication, dot, replaced, check, offered, majority_due, may_miss_loss };
        self.stage = PutStage::Replicating(written);
        self.on_write_progress(&mut cx.env)
    }

    fn acknowledge(&self, origin: Origin, written: &Written, env: &mut Env) {
        let (record, acks) = (written.replication.record(), written.replication.acks());
        let now = env.expiry_clock().earliest(env.now);
        let has_others = record.shown(now).iter().any(|sibling| sibling.dot != written.dot)
            || record.conflict(now).is_some();
        env.stats.sibling_writes += u64::from(has_others);
        let receipt = Receipt {
            dot: written.dot,
            seen: record.context(),
            partial: written.replaced || has_others,
            homes: acks.holders(|ask| !ask.hint),
            hints: acks.holders(|ask| ask.hint),
            placement: self.route.view.newest().tag().number,
            unchecked: written.check.is_unchecked(acks.has_majority()),
        };
        origin.reply(Outcome::Written(receipt), env);
    }
}

/// Offers.
impl PutRequest {
    pub fn on_offer_reply(&mut self, ask: usize, answer: &OfferAnswer, cx: &mut Context) -> Status {
        let PutStage::Offering(offer) = &mut self.stage else { return Status::Running };
        let partition = self.route.partition;
        if answer.is_match() {
            let applied = offer.sent.applied.clone();
            let has_merged = !offer.local.is_empty() || offer.digest.is_some();
            cx.epochs.offers.on_outcome(partition, OfferOutcome::Matched, &cx.env);
            self.timer.reset(self.write.deadline, &mut cx.env);
            return self.replicate(applied, has_merged, cx);
        }
        offer.cancel(ask, cx);
        // An answer from before a drained GC round may list collected values, so it does not count as a refusal.
        if let OfferAnswer::Refused(sealed, round) = answer
            && !cx.is_below_drained(partition, *round)
            && let Ok(theirs) = Digest::open(sealed, partition, &self.write.key)
        {
            offer.on_refusal(theirs, cx);
            self.round = self.round.min(*round);
        }
        let may_match = offer.sent.may_be_stored() && offer.calls.iter().any(Option::is_some);
        if may_match { Status::Running } else { self.give_up_offer(cx) }
    }

    /// The request has ended.
    pub fn close_offer(&self, cx: &mut Context) {
        if let Some(dot) = self.offered() {
            cx.epochs.offers.on_request_ended(self.route.partition, dot, &cx.env);
        }
    }

    fn offered(&self) -> Option<Dot> {
        match &self.stage {
            PutStage::Replicating(written) => written.offered,
            stage => stage.offer().map(|offer| offer.applied.dot),
        }
    }

    /// Whether a peer may store an offer of this write, which has not been applied.
    fn may_be_stored(&self) -> bool {
        self.stage.offer().is_some_and(SentOffer::may_be_stored)
    }

    fn start_offer(&mut self, local: &Record, cx: &mut Context) -> Status {
        let round = self.round.min(cx.gc.own_round(self.route.partition));
        if let Some(due) = offer_due(&self.write, &self.route, cx)
            && let Some(offer) =
                OpenOffer::send(self.op, &self.write, local, round, &self.route, cx)
        {
            (self.stage, self.round) = (PutStage::Offering(Box::new(offer)), round);
            self.timer.reset(due, &mut cx.env);
            return Status::Running;
        }
        self.begin(Attempt::WithoutOffer, Known::default(), cx)
    }

    fn give_up_offer(&mut self, cx: &mut Context) -> Status {
        let PutStage::Offering(offer) = &mut self.stage else { return Status::Running };
        (0..offer.calls.len()).for_each(|target| offer.cancel(target, cx));
        let outcome = if offer.sent.may_be_stored() {
            OfferOutcome::Abandoned
        } else {
            OfferOutcome::Refused
        };
        cx.epochs.offers.on_outcome(self.route.partition, outcome, &cx.env);
        let mut known = Known { record: None, offer: Some(Box::new(offer.sent.clone())) };
        known.add(Arc::new(mem::take(&mut offer.local)));
        let digest = offer.digest.take();
        if digest.is_none() {
            return self.begin(Attempt::WithoutOffer, known, cx);
        }
        self.timer.reset(self.write.deadline, &mut cx.env);
        // The local copy and one digest are a majority read. The digest also passes the time check, because a peer
        // whose time is ahead declines an offer without sending one.
        let findings = Findings {
            known,
            digest,
            outlined: None,
            check: MajorityCheck::Passed,
            is_time_checked: true,
        };
        self.load(Next::Apply(findings), None, cx)
    }
}
