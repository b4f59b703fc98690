//! A put request: apply the write to what is known of the key, replicate the resulting record, and
//! reply once W nodes store it.
//!
//! ```text
//!   ReadingHints ──▶ Reading ──▶ Applying ──▶ Replicating
//! ```
//!
//! | The write | Starts at | Reads |
//! |---|---|---|
//! | is strict, was forwarded again, or has a context from the future | `Reading` | a majority, or fails |
//! | can be [offered](super::offer) | `Applying`, then `Offering` | a majority, through the offer |
//! | needs the majority check | `Reading` | a majority, for a bounded time |
//! | is of a key that this node is rebuilding | `Reading` | whatever answers at once |
//! | is coordinated by a node that is not a replica | `ReadingHints` | as above |
//! | is any other | `Applying` | a majority, if its context is ahead of the local copy |
//!
//! A write without a context reads digests in place of the peers' records.
//!
//! A write gets its dot when it leaves `Applying`. Until then it has changed nothing, so if the local
//! copy is unreadable, the request declines it and another replica coordinates it. If the local copy is
//! late, the request asks the other replicas to read the key, and declines only if one of them is
//! faster. Otherwise a cluster of slow disks would spend the deadline on forwarding.

use std::borrow::Cow;
use std::mem;
use std::sync::Arc;

use super::acks::WriteProgress;
use super::majority_check::{MajorityCheck, majority_read_due};
use super::offer::{SentOffer, offer_due};
use super::origin::Origin;
use super::quorum_read::{QuorumRead, ReadProgress};
use super::replication::{Replication, ReplicationPlan};
use super::timing::{RequestTimer, SILENCE_MAX, Status, silence_ends};
use super::write::{Applied, ClientWrite, DotKind};
use crate::protocol::defect::SeededDefect;
use crate::protocol::feature::FeatureLevel;
use crate::protocol::message::{OfferAnswer, PeerMessage, SyncAsk};
use crate::protocol::op::{Failure, Outcome, Reason, Receipt};
use crate::protocol::quorum::Consistency;
use crate::protocol::record::digest::Digest;
use crate::protocol::record::{Record, VersionVector};
use crate::protocol::worker::continuation::{Incoming, OpId, Purpose, RecordId, Task, Waiter};
use crate::protocol::worker::interface::WorkerEvent;
use crate::protocol::worker::services::{Context, Env, OfferOutcome, Route};
use crate::protocol::zones::MinZones;
use crate::types::{Dot, Key, Mono, NodeId, RoundNumber};

/// A put request in progress.
#[derive(Debug)]
pub struct PutRequest {
    op: OpId,
    /// Whom to reply to; none once it has replied.
    origin: Option<Origin>,
    write: ClientWrite,
    route: Arc<Route>,
    timer: RequestTimer,
    stage: Stage,
    check: MajorityCheck,
    read_policy: ReadPolicy,
    /// A write reads only once: a second read would receive the first one's late answers.
    has_read: bool,
    /// What the write is applied to, besides the local copy.
    base: Option<Arc<Record>>,
    /// What the peers that answered with a digest store.
    digest: Option<Box<Digest>>,
    /// The lowest GC round of anything that the write is applied to.
    round: RoundNumber,
    offer: Option<Box<SentOffer>>,
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "the request is boxed, and every write replicates")]
enum Stage {
    /// Waiting for this many local hints.
    ReadingHints(usize),
    Reading(QuorumRead),
    /// Waiting for the local copy.
    Applying,
    /// Waiting for one match or two refusals.
    Offering,
    Replicating(Written),
}

/// How a write reads before it is applied.
#[derive(Clone, Copy, Debug)]
struct ReadPolicy {
    /// Whether the write fails unless a majority answers.
    required: bool,
    /// Until when a majority of the replicas themselves is awaited, if it is.
    majority_due: Option<Mono>,
    /// Whether peers are asked for digests.
    as_digest: bool,
}

/// A write that has been applied.
#[derive(Debug)]
struct Written {
    replication: Replication,
    dot: Dot,
    /// Whether this is a retry of a request that a later write has replaced.
    replaced: bool,
    /// Until when hints do not make W while a majority of the replicas may still store the write.
    majority_due: Mono,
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
        let as_digest = write.put.context.is_none() && cx.env.has_level(FeatureLevel::LARGE_DATA);
        let mut put = Self::new(op, Some(origin), route, write, as_digest, cx);
        let may_offer = offer_due(&put.write, &put.route, cx).is_some();
        let status = if may_offer { put.start_applying(cx) } else { put.begin(cx) };
        (put, status)
    }

    /// Starts over after [`Status::NeedsValues`]. Under a new `op`, it receives no late answers to
    /// its first read.
    pub fn restart(self, op: OpId, cx: &mut Context) -> (Self, Status) {
        self.timer.cancel(&mut cx.env);
        let mut put = Self::new(op, self.origin, self.route, self.write, false, cx);
        if self.offer.is_some() {
            (put.offer, put.base, put.round) = (self.offer, self.base, self.round);
        }
        let status = put.begin(cx);
        (put, status)
    }

    /// Ends the request after [`Status::Declined`], and returns its write.
    pub fn decline(self, env: &mut Env) -> Option<(Origin, ClientWrite)> {
        self.timer.cancel(env);
        Some((self.origin?, self.write))
    }

    fn new(
        op: OpId,
        origin: Option<Origin>,
        route: Arc<Route>,
        write: ClientWrite,
        as_digest: bool,
        cx: &mut Context,
    ) -> Self {
        let is_far = |it: &VersionVector| cx.env.clock.is_far(cx.env.now.wall, it.highest());
        let required =
            write.strict || write.again || write.put.context.as_ref().is_some_and(is_far);
        let in_sync = route.own.is_some() && !cx.is_rebuilding(route.partition, &write.key);
        let (check, majority_due) = if write.needs_majority_check() {
            (MajorityCheck::NotPassed, majority_read_due(&route, &write.key, write.deadline, cx))
        } else if write.min_zones == MinZones::Two && !in_sync {
            // Such a write is not forwarded during an upgrade, but still needs the key's history.
            (MajorityCheck::NotRequired, majority_read_due(&route, &write.key, write.deadline, cx))
        } else {
            (MajorityCheck::NotRequired, None)
        };
        Self {
            op,
            origin,
            timer: RequestTimer::start(op, u64::MAX, write.deadline, &mut cx.env),
            round: cx.gc.own_round(route.partition),
            write,
            route,
            stage: Stage::Applying,
            check,
            read_policy: ReadPolicy { required, majority_due, as_digest },
            has_read: false,
            base: None,
            digest: None,
            offer: None,
        }
    }

    fn begin(&mut self, cx: &mut Context) -> Status {
        let reads_first = self.read_policy.required
            || self.check != MajorityCheck::NotRequired
            || self.route.own.is_none()
            || cx.is_rebuilding(self.route.partition, self.key());
        match self.route.own_target {
            None => self.read_local_hints(cx),
            Some(_) if reads_first => self.start_read(cx),
            Some(_) => self.start_applying(cx),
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
        matches!(self.stage, Stage::Replicating(_))
    }

    pub fn read_mut(&mut self) -> Option<&mut QuorumRead> {
        if let Stage::Reading(read) = &mut self.stage { Some(read) } else { None }
    }

    pub fn replication_mut(&mut self) -> Option<&mut Replication> {
        if let Stage::Replicating(it) = &mut self.stage { Some(&mut it.replication) } else { None }
    }

    /// The lowest GC round of any record that the request holds.
    pub fn round(&self) -> RoundNumber {
        if let Stage::Reading(read) = &self.stage {
            self.round.min(read.round())
        } else {
            self.round
        }
    }

    pub fn lower_round(&mut self, round: RoundNumber) {
        self.round = self.round.min(round);
        match &mut self.stage {
            Stage::Reading(read) => read.lower_round(round),
            Stage::Replicating(written) => written.replication.lower_round(round),
            Stage::ReadingHints(_) | Stage::Applying | Stage::Offering => {}
        }
    }

    /// One of this node's hints for the key has been read. It is empty if there is none.
    pub fn on_local_hint(&mut self, hint: &Record, cx: &mut Context) -> Status {
        let Stage::ReadingHints(left) = &mut self.stage else { return Status::Running };
        if !hint.is_empty() {
            self.round = self.round.min(cx.gc.hint_round(self.route.partition));
        }
        *left -= 1;
        let is_last = *left == 0;
        self.add_to_base(Arc::new(hint.clone()));
        if is_last { self.start_read(cx) } else { Status::Running }
    }

    /// Ends the request if a record of this size exceeds its allowance, and it can still be refused.
    pub fn check_size(&mut self, bytes: usize, env: &mut Env) -> Status {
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
        if let Stage::Reading(read) = &mut self.stage {
            read.ask_enough(cx);
        }
        self.check_quorum(cx)
    }

    fn check_quorum(&mut self, cx: &mut Context) -> Status {
        let Stage::Reading(read) = &self.stage else { return Status::Running };
        match read.progress() {
            ReadProgress::Waiting => Status::Running,
            ReadProgress::Exhausted if self.read_policy.required => {
                let failure = read.failure();
                self.abort(failure, &mut cx.env)
            }
            ReadProgress::Quorum | ReadProgress::Exhausted => self.start_applying(cx),
        }
    }

    /// The local copy has been read. Also returns what to write to it, if the write was applied.
    pub fn on_local_record(
        &mut self,
        local: &Record,
        cx: &mut Context,
    ) -> (Status, Option<(Incoming, Waiter)>) {
        let partition = self.route.partition;
        // What the write has read may have been collected or quarantined, and must not come back.
        if self.round < cx.gc.closed(partition) || cx.gc.is_late(partition) {
            return (self.reject(Reason::StoreRefused, &mut cx.env), None);
        }
        // This node lost the partition while the write was reading.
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

    pub fn on_record_unreadable(&mut self, cx: &mut Context) -> Status {
        if self.may_decline(cx) {
            Status::Declined
        } else {
            self.reject(Reason::StoreRefused, &mut cx.env)
        }
    }

    /// Another replica has read the key, although it was asked later than the local disk.
    pub fn on_faster_disk(&self, cx: &Context) -> Status {
        let is_waiting = matches!(self.stage, Stage::Applying);
        if is_waiting && self.may_decline(cx) { Status::Declined } else { Status::Running }
    }

    /// Gives the local disk as long as a silent peer.
    pub fn start_disk_timer(&mut self, env: &mut Env) {
        self.timer.reset(silence_ends(SILENCE_MAX, self.deadline(), env), env);
    }

    pub fn on_write_progress(&mut self, env: &mut Env) -> Status {
        let Stage::Replicating(written) = &self.stage else { return Status::Running };
        let acks = written.replication.acks();
        if let Some(origin) = self.origin {
            match acks.progress(env) {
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
        if !acks.is_complete() && !acks.is_idle() {
            return Status::Running;
        }
        self.timer.cancel(env);
        Status::Done
    }

    pub fn on_replica_loss(&mut self, node: NodeId, cx: &mut Context) {
        if let (Stage::Offering, Some(offer)) = (&self.stage, &mut self.offer)
            && let Some(target) = self.route.targets.iter().position(|it| it.node == Some(node))
        {
            offer.cancel(target, cx);
        }
        if let (Some(_), Stage::Replicating(written)) = (self.origin, &mut self.stage) {
            written.replication.on_replica_loss(node, cx);
        }
    }

    /// It is time to hedge or to stop waiting for a majority or the disk, or the deadline has passed.
    pub fn on_timer(&mut self, cx: &mut Context) -> Status {
        if matches!(self.stage, Stage::Offering) {
            return self.give_up_offer(cx);
        }
        if self.timer.has_expired(&cx.env) {
            return self.on_deadline(&mut cx.env);
        }
        let (now, deadline, until) = (cx.env.now.mono, self.deadline(), self.reads_until());
        let Stage::Reading(read) = &mut self.stage else {
            self.timer.reset(deadline, &mut cx.env);
            return match self.stage {
                // A late hint counts as absent, unless only the hints can show an earlier attempt.
                Stage::ReadingHints(_)
                    if self.write.put.request.is_none() || self.has_live_replica(cx) =>
                {
                    self.start_read(cx)
                }
                Stage::Applying if self.may_decline(cx) => self.probe_disks(cx),
                _ => self.on_write_progress(&mut cx.env),
            };
        };
        if let Some(until) = until.filter(|until| now < *until) {
            read.ask_next(cx);
            self.timer.reset(now.after_micros(read.hedge_delay(cx)).min(until), &mut cx.env);
            return match read.progress() {
                ReadProgress::Waiting => Status::Running,
                ReadProgress::Quorum | ReadProgress::Exhausted => self.on_read_progress(cx),
            };
        }
        self.timer.reset(deadline, &mut cx.env);
        self.start_applying(cx)
    }

    /// Fails a write that has not been applied.
    fn reject(&mut self, reason: Reason, env: &mut Env) -> Status {
        self.abort(Failure::before(reason), env)
    }

    fn abort(&mut self, mut failure: Failure, env: &mut Env) -> Status {
        failure.maybe_applied |= self.may_be_stored();
        if let Some(origin) = self.origin.take() {
            origin.reply(Outcome::Failed(failure), env);
        }
        self.timer.cancel(env);
        Status::Done
    }

    fn on_deadline(&mut self, env: &mut Env) -> Status {
        match &self.stage {
            Stage::ReadingHints(_) | Stage::Applying | Stage::Offering => {
                self.reject(Reason::QuorumNotReached, env)
            }
            Stage::Reading(read) => self.abort(read.failure(), env),
            Stage::Replicating(written) => {
                if let Some(origin) = self.origin.take() {
                    written.replication.fail(origin, env);
                }
                self.on_write_progress(env)
            }
        }
    }

    fn may_decline(&self, cx: &Context) -> bool {
        !self.write.is_last_resort && !self.may_be_stored() && self.has_live_replica(cx)
    }

    fn has_live_replica(&self, cx: &Context) -> bool {
        cx.rpc.peers.live_replicas(&self.route).next().is_some()
    }

    /// Asks the other replicas to read the key from their disks.
    fn probe_disks(&self, cx: &mut Context) -> Status {
        let (micros, partition) =
            (self.deadline().micros_since(cx.env.now.mono), self.route.partition);
        let replicas: Vec<NodeId> = cx.rpc.peers.live_replicas(&self.route).collect();
        for node in replicas {
            let purpose = Purpose::DiskProbe { op: self.op };
            let message = |call| PeerMessage::Sync(call, SyncAsk::Key(self.key().clone()));
            cx.rpc.call_within(node, micros, purpose, partition, None, message, &mut cx.env);
        }
        Status::Running
    }

    fn read_local_hints(&mut self, cx: &mut Context) -> Status {
        self.start_disk_timer(&mut cx.env);
        self.stage = Stage::ReadingHints(self.route.targets.len());
        for target in &self.route.targets {
            let id = RecordId::hint(&target.name, self.route.partition, self.key());
            cx.store.submit(id, Task::Consult(self.op));
        }
        Status::Running
    }

    /// Until when reading goes on; none if the write takes whatever answers at once.
    fn reads_until(&self) -> Option<Mono> {
        let ReadPolicy { required, majority_due, .. } = self.read_policy;
        if required { Some(self.deadline()) } else { majority_due }
    }

    fn start_read(&mut self, cx: &mut Context) -> Status {
        let n = self.route.slots.len();
        let needed = if self.reads_until().is_some() { Consistency::Quorum.of(n) } else { n };
        let ClientWrite { ref key, strict, trace, .. } = self.write;
        let route = self.route.clone();
        let mut read = QuorumRead::new(self.op, route, key.clone(), needed, strict, trace, cx);
        read.precede_write(self.read_policy.as_digest);
        if self.read_policy.majority_due.is_some() {
            read.skip_hints();
        }
        if !self.read_policy.required {
            read.skip_away(cx);
            read.seek_confirmed();
        }
        self.has_read = true;
        read.ask_enough(cx);
        // Under load all peers are slow, and hedging every write would add to that load. The hedge
        // must still have time to be answered.
        let now = cx.env.now.mono;
        let half = self.reads_until().map_or(0, |until| until.micros_since(now) / 2);
        let delay = read.hedge_delay(cx).min(half).max(cx.env.config.tuning.hedge_min);
        self.timer.reset(now.after_micros(delay), &mut cx.env);
        self.stage = Stage::Reading(read);
        self.check_quorum(cx)
    }

    /// Ends the read, if any. A replica then waits for its local copy; any other node has none.
    fn start_applying(&mut self, cx: &mut Context) -> Status {
        let mut local = None;
        if let Stage::Reading(mut read) = mem::replace(&mut self.stage, Stage::Applying) {
            local = read.take_local();
            self.round = self.round.min(read.round());
            self.check = self.check.after_reading(read.has_majority());
            let (merged, digest) = read.finish();
            merged.into_iter().for_each(|merged| self.add_to_base(merged));
            self.digest = digest;
        }
        if self.route.own_target.is_none() {
            return self.apply(&Record::default(), cx);
        }
        cx.store
            .submit(RecordId::own(self.route.partition, self.key()), Task::Write(self.op, local));
        Status::Running
    }

    fn add_to_base(&mut self, record: Arc<Record>) {
        if !record.is_empty() {
            let merged = self.base.as_ref().map(|base| Arc::new(base.merge(&record)));
            self.base = merged.or(Some(record));
        }
    }

    fn apply(&mut self, local: &Record, cx: &mut Context) -> Status {
        // The process may have stalled. The client has given up, and may have written a newer value.
        if self.timer.has_expired(&cx.env) {
            return self.reject(Reason::QuorumNotReached, &mut cx.env);
        }
        if self.check == MajorityCheck::NotPassed && !self.has_read && self.offer.is_none() {
            return self.start_offer(local, cx).unwrap_or_else(|| self.read_instead(cx));
        }
        let unseen = self.base.as_deref().filter(|base| !local.contains(base));
        let base = unseen.map_or(Cow::Borrowed(local), |base| Cow::Owned(local.merge(base)));
        if self.should_read_context(&base)
            && let Some(due) = majority_read_due(&self.route, self.key(), self.deadline(), cx)
        {
            self.read_policy.majority_due = Some(due);
            return self.start_read(cx);
        }
        let digest = self.digest.as_ref().filter(|digest| !digest.is_within(&base));
        let digest = digest.map(|digest| digest.merge(&Digest::of(&base)));
        let (offer, checked) = (self.offer.as_deref(), self.check == MajorityCheck::Passed);
        if let Some(applied) = offer.and_then(|it| it.confirm(&base, digest.as_ref(), checked)) {
            self.check = MajorityCheck::Passed;
            return self.replicate(applied, cx);
        }
        if digest.as_ref().is_some_and(|digest| self.write.is_retry(digest)) {
            return Status::NeedsValues;
        }
        // An unchecked record must not displace the offer, which has the better history.
        let supersedes = checked && !cx.env.has(SeededDefect::OfferNotSuperseded);
        let kind = offer.filter(|_| supersedes).map_or(DotKind::Plain, |it| DotKind::After(it.dot));
        let digest = digest.as_ref();
        match self.write.apply(local, &base, digest, kind, &self.route, &mut self.check, cx) {
            Ok(applied) => {
                if self.may_be_stored()
                    && !applied.replaced
                    && !base.seen().covers(applied.dot)
                    && let Some(request) = self.write.put.request
                {
                    cx.env.event(WorkerEvent::OfferRetried(request));
                }
                self.replicate(applied, cx)
            }
            Err(reason) => self.reject(reason, &mut cx.env),
        }
    }

    /// Whether the context covers a write that `base` has not seen, and nothing was read yet.
    /// Superseding that write unseen would drop its history, and with it the safety of its retries.
    fn should_read_context(&self, base: &Record) -> bool {
        let is_ahead = |context: &VersionVector| !base.seen().covers_all(context);
        self.write.consistency != Consistency::One
            && !self.has_read
            && self.write.put.context.as_ref().is_some_and(is_ahead)
    }

    fn replicate(&mut self, applied: Applied, cx: &mut Context) -> Status {
        let Applied { record, dot, replaced } = applied;
        let ClientWrite { ref key, consistency, strict, deadline, trace, .. } = self.write;
        let majority_due = match consistency {
            Consistency::One => cx.env.now.mono,
            Consistency::Quorum | Consistency::All => silence_ends(SILENCE_MAX, deadline, &cx.env),
        };
        // A replica that has never opened a GC round takes the lowest round that was merged into it,
        // and that may have dropped since the write began.
        self.round = self.round.min(cx.gc.own_round(self.route.partition));
        if self.base.is_some() || self.digest.is_some() {
            cx.note_merged_round(self.route.partition, self.round);
        }
        let plan = ReplicationPlan {
            op: self.op,
            route: self.route.clone(),
            key: key.clone(),
            record: record.into(),
            round: self.round,
            consistency,
            strict,
            min_zones: self.write.min_zones,
            deadline,
            trace,
        };
        let replication = match (&self.stage, &self.offer) {
            (Stage::Offering, Some(offer)) => Replication::after_offer(plan, &offer.calls, cx),
            _ => Replication::start(plan, &[], cx),
        };
        self.stage = Stage::Replicating(Written { replication, dot, replaced, majority_due });
        self.on_write_progress(&mut cx.env)
    }

    fn acknowledge(&self, origin: Origin, written: &Written, env: &mut Env) {
        let (record, acks) = (written.replication.record(), written.replication.acks());
        let visible = record.shown(env.expiry_clock().earliest(env.now));
        let receipt = Receipt {
            dot: written.dot,
            seen: record.seen().clone(),
            partial: written.replaced || visible.iter().any(|sibling| sibling.dot != written.dot),
            homes: acks.holders(|ask| !ask.hint),
            hints: acks.holders(|ask| ask.hint),
            placement: self.route.view.newest().tag().number,
        };
        if self.check.is_unchecked(acks.has_majority()) {
            origin.reply_unchecked(receipt, env);
        } else {
            origin.reply(Outcome::Written(receipt), env);
        }
    }
}

/// Offers.
impl PutRequest {
    pub fn on_offer_reply(&mut self, ask: usize, answer: &OfferAnswer, cx: &mut Context) -> Status {
        let (Stage::Offering, Some(offer)) = (&self.stage, &mut self.offer) else {
            return Status::Running;
        };
        let partition = self.route.partition;
        if answer.is_match() {
            let applied = Applied { record: offer.record.clone(), dot: offer.dot, replaced: false };
            cx.epochs.offers.on_outcome(partition, OfferOutcome::Matched, &cx.env);
            self.check = MajorityCheck::Passed;
            self.timer.reset(self.write.deadline, &mut cx.env);
            return self.replicate(applied, cx);
        }
        offer.cancel(ask, cx);
        if let OfferAnswer::Refused(sealed, round) = answer
            && !cx.is_below_drained(partition, *round)
            && let Ok(new) = Digest::open(sealed, partition, &self.write.key)
        {
            let counts_twice = cx.env.has(SeededDefect::FirstRefusalDecides);
            offer.refusals += 1 + usize::from(counts_twice);
            self.round = self.round.min(*round);
            let merged = self.digest.as_ref().map(|old| old.merge(&new));
            self.digest = Some(Box::new(merged.unwrap_or(new)));
        }
        let may_match = offer.may_be_stored() && offer.calls.iter().any(Option::is_some);
        if may_match { Status::Running } else { self.give_up_offer(cx) }
    }

    /// The request has ended.
    pub fn close_offer(&self, cx: &mut Context) {
        if let Some(offer) = &self.offer {
            cx.epochs.offers.on_request_ended(self.route.partition, offer.dot, &cx.env);
        }
    }

    /// Whether a peer may store an offer of this write.
    fn may_be_stored(&self) -> bool {
        self.offer.as_deref().is_some_and(SentOffer::may_be_stored)
    }

    /// Returns `None` if the write cannot be offered after all.
    fn start_offer(&mut self, local: &Record, cx: &mut Context) -> Option<Status> {
        let (write, route, base) = (&self.write, &self.route, Digest::of(local));
        let due = offer_due(write, route, cx).filter(|_| !write.is_retry(&base))?;
        let check = &mut MajorityCheck::Passed;
        let applied = write.apply(local, local, None, DotKind::Offer, route, check, cx).ok()?;
        self.round = self.round.min(cx.gc.own_round(route.partition));
        let offer = SentOffer::send(self.op, write, applied, base, self.round, route, cx);
        (self.stage, self.offer) = (Stage::Offering, Some(Box::new(offer)));
        self.add_to_base(Arc::new(local.clone()));
        self.timer.reset(due, &mut cx.env);
        Some(Status::Running)
    }

    fn give_up_offer(&mut self, cx: &mut Context) -> Status {
        if let Some(offer) = &mut self.offer {
            (0..offer.calls.len()).for_each(|target| offer.cancel(target, cx));
        }
        let outcome =
            if self.may_be_stored() { OfferOutcome::Abandoned } else { OfferOutcome::Refused };
        cx.epochs.offers.on_outcome(self.route.partition, outcome, &cx.env);
        if self.digest.is_none() {
            return self.read_instead(cx);
        }
        self.check = MajorityCheck::Passed;
        self.timer.reset(self.write.deadline, &mut cx.env);
        self.start_applying(cx)
    }

    fn read_instead(&mut self, cx: &mut Context) -> Status {
        let due = majority_read_due(&self.route, self.key(), self.deadline(), cx);
        self.read_policy.majority_due = due;
        self.start_read(cx)
    }
}
