//! A batch: the operations on one key that share one Read and one Accept.
//!
//! 1. It finds the *base*, the state to start from. That is the proposer's own record if that is
//!    known to be final, and otherwise the highest state of a quorum. A blind Set needs no base.
//! 2. It applies the operations in order. Each change takes the next stamp as its version.
//!    From the first script on, that is a [`Job`] outside the worker. Its requests count as started.
//! 3. If the state has changed or the base is not *final*, a quorum must accept the result. Otherwise
//!    a quorum must confirm the ballot after each request has arrived.
//! 4. If the votes show that the proposer's time was behind, a further Accept postpones a new expiry.
//!
//! A base is final if it carries the current ballot, or if all replicas returned the same stamp or Merkle root.
//! Otherwise some replica may hold a write of an earlier proposer, which a higher stamp must settle.
//!
//! A batch can also run a turn's [`Duty`] instead of operations.
//!
//! A *blind* Set has no condition and keeps no TTL. A value is *freed* when a replica drops its bytes after its expiry.

use std::collections::VecDeque;
use std::sync::Arc;

use coterie_base::{Mono, NodeId, Now, RoundNumber, Stamp, TraceContext, Wall};

use super::disks::DiskConditions;
use super::duty::{Conditions, Done, Duty, Load};
use super::round::{Round, Tally};
use super::snapshots::Snapshots;
use crate::defect::SeededDefect;
use crate::model::register::{
    Ballot, Effort, Evaluation, Interpreter, Job, Refusal, RegisterError, RegisterKey,
    RegisterResult, RegisterState, Status, Time, expiry_of,
};
pub(super) use crate::model::register::{Queued, Stamps};
use crate::model::{ClockBase, Sealed, TOLERANCE_MS};
use crate::ring::zones::MinZones;
use crate::wire::{Grant, Question, Vote};
use crate::worker::continuation::OpId;
use crate::worker::interface::{JobId, WorkerEffect};
use crate::worker::services::{Context, Env, RecordId, Route};

/// Requests in the order in which they run.
pub type Requests = VecDeque<(OpId, Queued)>;

#[derive(Debug)]
pub struct Batch {
    key: RegisterKey,
    pub round: Round,
    /// The requests without a result. A job or a kept place may leave some to the next batch.
    pub requests: Requests,
    pub results: Vec<(OpId, Queued, RegisterResult)>,
    /// The lowest GC round that its state derives from.
    pub gc_round: RoundNumber,
    /// The version after the last operation, once they are applied.
    pub version: Option<u64>,
    /// Whether its base may be newer than the key's places.
    pub voids_places: bool,
    /// Set while a job applies the operations. Its Read round is then over.
    job: Option<Box<AwaitedJob>>,
    /// The clock by which its operations set, or may still set, an expiry.
    ttl_clock: Option<ClockBase>,
    pub duty: Option<Box<RunningDuty>>,
}

#[derive(Debug)]
pub struct RunningDuty {
    pub done: Done,
    load: Option<Load>,
    min_zones: MinZones,
}

#[derive(Debug)]
struct AwaitedJob {
    base: Base,
    result: Option<Evaluation>,
}

/// What a batch borrows from its term.
pub struct Proposing<'a> {
    pub stamps: &'a mut Stamps,
    pub disks: &'a DiskConditions,
    pub snapshots: &'a mut Snapshots,
    pub interpreter: Interpreter,
    /// Whether the batch's key is closed for a restore.
    pub is_restoring: bool,
    /// Whether another replica may have taken over unnoticed.
    pub is_in_doubt: bool,
    /// Whether the proposer's copy of every key is final.
    pub is_settled: bool,
    /// The replicas that had promised the ballot before the term granted its places, if it has.
    pub electors: Option<&'a [NodeId]>,
}

/// The state that a batch starts from.
#[derive(Debug, Default)]
struct Base {
    state: RegisterState,
    /// The expiry of its value, if a replica has freed that. The state then has none.
    freed: Option<Wall>,
    is_final: bool,
    /// Whether a quorum has confirmed the ballot since each request arrived.
    is_confirmed: bool,
    voids_places: bool,
}

/// A batch's operations, applied to a base.
struct Applied {
    results: Vec<(OpId, Queued, RegisterResult)>,
    state: RegisterState,
    /// The last round, if one is needed.
    question: Option<Question>,
}

impl Proposing<'_> {
    /// Whether to apply a write without asking the replicas first. If they then refused it, its outcome
    /// would be unknown.
    pub fn expects_success(&self, route: &Route, cx: &Context) -> bool {
        !self.is_in_doubt && self.disks.have_room(route, cx)
    }

    /// Gives the base to the open snapshots, if `state` replaces it.
    fn keep(
        &mut self,
        key: &RegisterKey,
        base: &Base,
        state: &RegisterState,
        route: &Route,
        env: &Env,
    ) {
        if state.changed != base.state.changed && !env.has(SeededDefect::WriteNotKept) {
            self.snapshots.keep(route.partition, key, &base.state, base.freed, env);
        }
    }
}

impl Batch {
    pub fn start(
        key: RegisterKey,
        mut requests: Requests,
        route: Arc<Route>,
        term: &mut Proposing<'_>,
        cx: &mut Context,
    ) -> Self {
        let (ballot, gc_round) = (term.stamps.ballot, cx.gc.own_round(route.partition));
        let trace = requests.iter().find_map(|it| it.1.trace.filter(TraceContext::is_sampled));
        let is_blind =
            |first: &Queued| first.operation.is_blind() && cx.env.now.mono < first.start_by;
        // A blind Set may skip the Read, but not if a snapshot must keep the state that it replaces. The Read is also
        // needed if the Set may be refused: for its TTL, during a restore, or by the replicas.
        let skips_read = requests.front().is_some_and(|it| is_blind(&it.1))
            && !cx.env.refuses_ttls(&route)
            && !term.is_restoring
            && (!term.snapshots.need(route.partition, &key)
                || cx.env.has(SeededDefect::BlindSetInSnapshot))
            && term.expects_success(&route, cx);
        let base = Base::default();
        let blind = skips_read.then(|| evaluate(&requests, &base, &route, term, cx));
        let (round, results, version, ttl_clock) = match blind {
            Some(evaluation) if evaluation.is_over(requests.len()) => {
                let ttl_clock = evaluation.has_new_expiry.then(|| ttl_clock(&cx.env));
                let Applied { results, state, question } =
                    conclude(&key, &mut requests, &base, evaluation, gc_round, &route, term);
                let question = question.expect("a blind Set changes the state");
                let round = Round::start(ballot, question, route, trace, cx);
                (round, results, Some(state.version()), ttl_clock)
            }
            Some(_) | None => {
                let round = Round::local(ballot, read(&key, Stamp::default()), route, trace, cx);
                (round, Vec::new(), None, None)
            }
        };
        Self { requests, results, version, ttl_clock, ..Self::new(key, round, gc_round) }
    }

    pub fn for_duty(
        key: RegisterKey,
        duty: Duty,
        Conditions { gc_round, min_zones, trace }: Conditions,
        ballot: Ballot,
        route: Arc<Route>,
        cx: &mut Context,
    ) -> Self {
        let running = |load| Some(Box::new(RunningDuty { done: Done::Stored, load, min_zones }));
        match duty {
            Duty::Load(load) => {
                let round = Round::local(ballot, read(&key, Stamp::default()), route, trace, cx);
                Self { duty: running(Some(load)), ..Self::new(key, round, gc_round) }
            }
            Duty::Store(record, ttl_clock) => {
                let state = record.seal(route.partition, key.stored());
                let accept = Question::Accept { key: key.clone(), state, round: gc_round };
                let round = Round::start(ballot, accept, route, trace, cx);
                let version = Some(RegisterState::of(&record).version());
                Self { duty: running(None), version, ttl_clock, ..Self::new(key, round, gc_round) }
            }
        }
    }

    fn new(key: RegisterKey, round: Round, gc_round: RoundNumber) -> Self {
        Self {
            key,
            round,
            requests: Requests::new(),
            results: Vec::new(),
            gc_round,
            version: None,
            voids_places: false,
            job: None,
            ttl_clock: None,
            duty: None,
        }
    }

    pub fn has_places(&self) -> bool {
        self.all_requests().any(|request| request.place.is_some())
    }

    /// Whether the sender of one of its writes may already have reported an unknown outcome.
    pub fn has_overdue_write(&self, now: Mono) -> bool {
        self.all_requests().any(|request| now >= request.start_by && request.operation.is_write())
    }

    fn all_requests(&self) -> impl Iterator<Item = &Queued> {
        self.requests.iter().map(|it| &it.1).chain(self.results.iter().map(|it| &it.1))
    }

    /// For a finished batch: whether it has heard from a quorum.
    pub fn proves_contact(&self) -> bool {
        // A batch that has started nothing may not have asked any peer.
        self.results.iter().any(|(.., it)| !matches!(it, Err(RegisterError::NotStarted(_))))
            || (self.round.is_open()
                && self.duty.as_ref().is_some_and(|it| !matches!(it.done, Done::Oversized(_))))
    }

    /// Whether it has changed its register for a client. An expiry does not count.
    pub fn has_written(&self) -> bool {
        self.duty.as_ref().is_some_and(|it| matches!(it.done, Done::Stored))
            || self
                .results
                .iter()
                .any(|it| it.2.as_ref().is_ok_and(|answer| answer.status == Status::Changed))
    }

    pub fn awaits_job(&self) -> bool {
        self.job.is_some()
    }

    pub fn on_ran(&mut self, job: Job) {
        if let Some(awaited) = &mut self.job {
            awaited.result = Some(job.evaluation);
        }
    }

    /// A job that is late has changed nothing, so its requests are refused.
    pub fn on_timer(&mut self, cx: &mut Context) {
        let Some(job) = &mut self.job else { return self.round.on_timer(cx) };
        // This evaluation applies nothing, so its last argument, whether the disks have room, has no effect.
        let mut refused = Evaluation::new(job.base.state.clone(), time(&cx.env), false);
        refused.results.resize(self.requests.len(), Err(RegisterError::NotStarted(Refusal::Stale)));
        job.result = Some(refused);
    }

    pub fn on_vote(&mut self, from: NodeId, mut vote: Vote, cx: &mut Context) {
        let partition = self.round.route().partition;
        if let (true, Vote::Granted(grant)) = (self.is_reading(), &vote) {
            let is_intact = |state: &Sealed| state.verify(partition, self.key.stored()).is_ok();
            // A state from before a drained GC round could resurrect a collected key, so its vote does not count.
            if cx.is_below_drained(partition, grant.round)
                || !grant.state.as_ref().is_none_or(is_intact)
            {
                vote = Vote::Abstained;
            } else {
                self.gc_round = self.gc_round.min(grant.round);
            }
        }
        self.round.on_vote(from, vote);
    }

    /// Starts its round over, because the replicas have changed. A job's base is then void.
    pub fn restart(&mut self, route: Arc<Route>, cx: &mut Context) {
        self.job = None;
        let first = self.is_reading().then(|| read(&self.key, Stamp::default()));
        self.round.restart(first.unwrap_or_else(|| self.round.question().clone()), route, cx);
    }

    /// Takes the next step, if the votes allow it. [`Tally::Won`] means that the results are final.
    pub fn advance(&mut self, term: &mut Proposing<'_>, cx: &mut Context) -> Tally {
        if let Some(mut job) = self.job.take() {
            if let Some(evaluation) = job.result.take() {
                return self.propose(&job.base, evaluation, term, cx);
            }
            self.job = Some(job);
            return Tally::Pending;
        }
        // A won round is not the end if its expiry must be postponed, if it still needs a second zone, or if it was the
        // Read. The expiry comes first, because postponing it starts another Accept.
        let tally = self.round.tally(cx);
        if tally == Tally::Won
            && let Some(tally) = self.postpone_expiry(term, cx)
        {
            return tally;
        }
        if tally == Tally::Won
            && (needs_second_zone(&self.results, self.round.route())
                || (self.duty_needs_second_zone() && !self.is_reading()))
            && !cx.env.has(SeededDefect::MajorityInOneZone)
        {
            return self.round.tally_zones();
        }
        if !self.is_reading() || tally == Tally::Lost {
            return tally;
        }
        if self.refuse_oversized() {
            return Tally::Won;
        }
        let base = match self.find_base(tally, term, cx) {
            Ok(base) => base,
            Err(tally) => return tally,
        };
        if self.duty.is_some() {
            return self.settle(base, term, cx);
        }
        let evaluation = evaluate(&self.requests, &base, self.round.route(), term, cx);
        self.ttl_clock = Some(ClockBase::of(Now { wall: evaluation.time.latest, ..cx.env.now }));
        if evaluation.is_over(self.requests.len()) {
            return self.propose(&base, evaluation, term, cx);
        }
        let requests = self.requests.iter().map(|it| it.1.clone()).collect();
        let stamps = term.stamps.reserve(self.requests.len());
        let job = Job { key: Some(self.key.clone()), evaluation, requests, stamps };
        let id = JobId(self.round.route().partition, self.round.call());
        cx.env.emit(WorkerEffect::Run(id, job.into()));
        let due = self.requests.iter().map(|it| it.1.ran_by).min().unwrap_or_default();
        self.round.set_timer(due, &mut cx.env);
        self.job = Some(AwaitedJob { base, result: None }.into());
        Tally::Pending
    }

    /// Ends a load, or starts the Accept that makes its state final.
    fn settle(&mut self, mut base: Base, term: &mut Proposing<'_>, cx: &mut Context) -> Tally {
        let needs_second_zone = self.duty_needs_second_zone();
        let Some(duty) = &mut self.duty else { unreachable!("only a duty loads") };
        let route = self.round.route().clone();
        base.is_final |= cx.env.has(SeededDefect::LoadDoesNotSettle);
        let entry = duty.load.take().and_then(|load| load.entry);
        // A replay must not undo a newer change, so the entry wins only with a higher version.
        if let Some(mut state) = entry.filter(|entry| entry.changed > base.state.changed) {
            if cx.env.has(SeededDefect::ReplayDropsMargin) {
                state.stamp = term.stamps.next();
            }
            base = Base { state, ..Base::default() };
        }
        // Without requests, the evaluation only turns an expired value into a tombstone.
        let mut state = evaluate(&Requests::new(), &base, &route, term, cx).state;
        term.keep(&self.key, &base, &state, &route, &cx.env);
        let is_unchanged = state.stamp == base.state.stamp;
        // A load needs no Accept if its state is unchanged, final and in enough zones. An unchanged state that does
        // need one takes a new stamp, which outranks any unfinished write of an earlier proposer.
        let is_final = is_unchanged && base.is_final && !needs_second_zone;
        if is_unchanged && !is_final {
            state.stamp = term.stamps.next();
        }
        self.version = Some(state.version());
        duty.done = Done::Loaded(state.clone());
        if is_final {
            return Tally::Won;
        }
        let state = state.to_record().seal(route.partition, self.key.stored());
        let accept = Question::Accept { key: self.key.clone(), state, round: self.gc_round };
        self.round.cancel(&mut cx.env);
        self.round = Round::start(term.stamps.ballot, accept, route, self.round.trace(), cx);
        Tally::Pending
    }

    fn duty_needs_second_zone(&self) -> bool {
        self.duty.as_ref().is_some_and(|duty| duty.min_zones == MinZones::Two)
            && self.round.route().one_zone_has_majority
    }

    /// Refuses all requests if the local record is too large for each, so that the batch does not hold it
    /// while it asks the other replicas.
    fn refuse_oversized(&mut self) -> bool {
        let own = self.round.own_grant().and_then(|own| own.state.as_ref());
        let bytes = own.map_or(0, |own| own.stored().len());
        if let Some(duty) = &mut self.duty
            && duty.load.as_ref().is_some_and(|load| bytes > load.bytes_max)
        {
            duty.done = Done::Oversized(bytes);
            return true;
        }
        if self.requests.is_empty() || self.requests.iter().any(|it| it.1.admit(bytes).is_ok()) {
            return false;
        }
        for (op, request) in std::mem::take(&mut self.requests) {
            self.results.extend(request.admit(bytes).err().map(|error| (op, request, Err(error))));
        }
        true
    }

    /// Starts the last round, if the results need one.
    fn propose(
        &mut self,
        base: &Base,
        evaluation: Evaluation,
        term: &mut Proposing<'_>,
        cx: &mut Context,
    ) -> Tally {
        self.ttl_clock = self.ttl_clock.filter(|_| evaluation.has_new_expiry);
        // Keep the base before the Accept is sent, or a scan could see a change that it cannot rewind.
        term.keep(&self.key, base, &evaluation.state, self.round.route(), &cx.env);
        let (route, requests) = (self.round.route().clone(), &mut self.requests);
        let trace = requests.iter().find_map(|it| it.1.trace.filter(TraceContext::is_sampled));
        let applied = conclude(&self.key, requests, base, evaluation, self.gc_round, &route, term);
        (self.results, self.version) = (applied.results, Some(applied.state.version()));
        let Some(question) = applied.question else { return Tally::Won };
        self.round.cancel(&mut cx.env);
        self.round = Round::start(term.stamps.ballot, question, route, trace, cx);
        Tally::Pending
    }

    /// Makes up for a clock that was behind when it set the accepted expiry. `None` if it was not.
    fn postpone_expiry(&mut self, term: &mut Proposing<'_>, cx: &mut Context) -> Option<Tally> {
        let (used, right) = (self.ttl_clock?, ttl_clock(&cx.env));
        let Question::Accept { state, round, .. } = self.round.question() else { return None };
        if right <= used.plus(TOLERANCE_MS) {
            return None;
        }
        let (route, key) = (self.round.route().clone(), self.key.clone());
        let Ok(record) = state.open(route.partition, key.stored()) else {
            return Some(Tally::Lost);
        };
        let mut state = RegisterState { stamp: term.stamps.next(), ..RegisterState::of(&record) };
        let expiry = state.value.as_mut()?.expiry.as_mut()?;
        expiry.0 = expiry.0.saturating_add(right.distance_ms(used));
        let state = state.to_record().seal(route.partition, key.stored());
        self.round.restart(Question::Accept { key, state, round: *round }, route, cx);
        self.ttl_clock = Some(right);
        Some(Tally::Pending)
    }

    fn is_reading(&self) -> bool {
        matches!(self.round.question(), Question::Read { .. })
    }

    /// Returns the base, or why there is none yet. `Err` is `Pending` or `Lost`.
    fn find_base(
        &mut self,
        tally: Tally,
        term: &Proposing<'_>,
        cx: &mut Context,
    ) -> Result<Base, Tally> {
        let has = |defect| cx.env.has(defect);
        let (ballot, round) = (term.stamps.ballot, &self.round);
        let load = self.duty.as_ref().and_then(|duty| duty.load.as_ref());
        let writes = self.requests.iter().any(|it| it.1.operation.is_write())
            || load.is_some_and(|load| load.writes);
        // Only the local replica has been asked so far. Its copy is the base if it is final, unless the batch writes
        // and the other replicas may refuse that. Otherwise they are asked too.
        if !round.is_open() {
            let own = round.own_grant().ok_or(Tally::Pending)?;
            let is_cold = Ballot::of(own.stamp) < ballot && own.state.is_some();
            let is_current =
                Ballot::of(own.stamp) == ballot || is_cold && has(SeededDefect::TrustColdCopy);
            // A copy from an earlier ballot may be stale, so it needs a quorum Read unless the partition is settled.
            if (is_current || term.is_settled)
                && (!writes || term.expects_success(round.route(), cx))
            {
                let has_votes = |it: &(OpId, Queued)| it.1.confirmed == Some(ballot);
                let is_confirmed = self.requests.iter().all(has_votes)
                    || has(SeededDefect::ConfirmationShared) && self.requests.iter().any(has_votes)
                    || has(SeededDefect::ReadWithoutCheck);
                return self.base(own, true, is_confirmed);
            }
            let question = read(&self.key, own.stamp);
            self.round.open(Some(question), cx);
            // A single replica is its own quorum.
            return self.find_base(tally, term, cx);
        }
        let grants = || round.grants().map(|(_, grant)| grant);
        // Among equal stamps a freed state wins, as it does in every merge, because its value has expired.
        let is_freed = |state: &Sealed| state.unverified().has_freed();
        let highest =
            grants().max_by_key(|grant| (grant.stamp, grant.state.as_ref().map(is_freed)));
        let highest = highest.filter(|_| tally == Tally::Won).ok_or(Tally::Pending)?;
        // A later proposer has written the key, so this term has been deposed.
        if Ballot::of(highest.stamp) > ballot {
            return Err(Tally::Lost);
        }
        let is_current = Ballot::of(highest.stamp) == ballot;
        let are_equal = grants().all(|grant| grant.stamp == highest.stamp);
        // A deposed proposer can still write to replicas that have not promised. Such a write may have begun
        // after a place was granted, and the place's request must not see it.
        let is_late = term.electors.is_some_and(|electors| {
            let mut holders = round.grants().filter(|it| it.1.stamp == highest.stamp);
            !is_current && !holders.any(|it| electors.contains(&it.0))
        });
        // The remaining votes can make an Accept unnecessary, keep the places valid, or report a disk with room.
        let lacks_room = writes && !term.disks.have_room(round.route(), cx);
        if ((are_equal && !is_current && !writes) || lacks_room || is_late)
            && round.expects_more(1, cx)
        {
            return Err(Tally::Pending);
        }
        let is_absent = highest.stamp == Stamp::default();
        // Equal stamps on a majority are not enough, even for an absent key. A silent replica may hold a newer write
        // of an earlier proposer, which a later quorum would find.
        let is_enough = round.is_unanimous()
            || has(if is_absent {
                SeededDefect::MissIsFinal
            } else {
                SeededDefect::EqualMeansChosen
            });
        // Of the states of this ballot, only the proposer's own is known to have been accepted by a quorum.
        let is_own = round.own_grant().is_some_and(|own| own.stamp == highest.stamp);
        let is_final = (is_current && is_own) || (are_equal && is_enough);
        self.voids_places |= is_late && !cx.env.has(SeededDefect::LateWriteKeepsPlaces);
        // The Read began after all requests had arrived, so its quorum has also confirmed the ballot.
        let base = self.base(highest, is_final, true)?;
        if base.is_final
            && let Some(own) = round.own_grant().and_then(|own| own.state.as_ref())
        {
            let id = RecordId::own(round.route().partition, self.key.stored());
            cx.store.cache.note_settled(&id, own.stored(), ballot);
        }
        Ok(base)
    }

    fn base(&self, grant: &Grant, is_final: bool, is_confirmed: bool) -> Result<Base, Tally> {
        let partition = self.round.route().partition;
        let record = grant.state.as_ref().map(|it| it.open(partition, self.key.stored()));
        let record = record.transpose().map_err(|_| Tally::Lost)?.unwrap_or_default();
        let (state, voids_places) = (RegisterState::of(&record), self.voids_places);
        let freed = expiry_of(&record).filter(|_| record.has_freed());
        // Other replicas may still hold a freed value.
        let is_final = is_final && freed.is_none();
        (state.stamp == grant.stamp)
            .then_some(Base { state, freed, is_final, is_confirmed, voids_places })
            .ok_or(Tally::Lost)
    }
}

/// Whether a majority is not enough for `min_zones`. Even a write that changes nothing then needs an
/// Accept, because its base may be stored in one zone.
fn needs_second_zone(results: &[(OpId, Queued, RegisterResult)], route: &Route) -> bool {
    results.iter().any(|it| it.1.min_zones == MinZones::Two) && route.one_zone_has_majority
}

fn read(key: &RegisterKey, known: Stamp) -> Question {
    Question::Read { key: key.clone(), known }
}

/// An evaluation under the present conditions of the disks and clocks.
pub fn begin_evaluation(
    state: RegisterState,
    route: &Route,
    term: &Proposing<'_>,
    cx: &Context,
) -> Evaluation {
    let mut evaluation = Evaluation::new(state, time(&cx.env), term.disks.have_room(route, cx));
    evaluation.refuses_ttls = cx.env.refuses_ttls(route);
    evaluation.is_time_unknown = cx.env.expiry_clock().is_unknown();
    evaluation
}

/// Applies the requests up to the first script.
fn evaluate(
    requests: &Requests,
    base: &Base,
    route: &Route,
    term: &mut Proposing<'_>,
    cx: &Context,
) -> Evaluation {
    let env = &cx.env;
    let mut evaluation = begin_evaluation(base.state.clone(), route, term, cx);
    let state = &mut evaluation.state;
    // An expiry is stored as a tombstone, or a later proposer with a slower clock would show the value again.
    // `has_expired` first adds a margin for clock skew to an earlier proposer's expiry, and `state` keeps that margin.
    if base.freed.is_some() || state.has_expired(term.stamps.ballot, evaluation.time.earliest) {
        state.value = None;
        if !env.has(SeededDefect::ExpiryNotAgreed) {
            state.stamp = term.stamps.next();
            state.changed = state.stamp;
        }
    }
    evaluation.voids_places = base.voids_places;
    evaluation.is_restoring = term.is_restoring;
    for (_, request) in requests {
        if !evaluation.apply(request, term.stamps, term.interpreter, Effort::Inline, env.now.mono)
            || evaluation.is_closed
        {
            break;
        }
    }
    evaluation
}

/// Takes the requests that have a result, and decides on the last round.
fn conclude(
    key: &RegisterKey,
    requests: &mut Requests,
    base: &Base,
    evaluation: Evaluation,
    gc_round: RoundNumber,
    route: &Route,
    term: &mut Proposing<'_>,
) -> Applied {
    let (&Base { is_final, is_confirmed, .. }, base_stamp) = (base, base.state.stamp);
    let Evaluation { mut state, results, .. } = evaluation;
    let with_request = |result| {
        let (op, request) = requests.pop_front().expect("no request leaves during its evaluation");
        (op, request, result)
    };
    let results: Vec<_> = results.into_iter().map(with_request).collect();
    let has_run = results.iter().any(|(.., it)| !matches!(it, Err(RegisterError::NotStarted(_))));
    let question = if !has_run {
        None
    } else if state.stamp != base_stamp || !is_final || needs_second_zone(&results, route) {
        // A new stamp outranks any unfinished write of an earlier proposer. The version stays the same.
        if state.stamp == base_stamp {
            state.stamp = term.stamps.next();
        }
        let sealed = state.to_record().seal(route.partition, key.stored());
        Some(Question::Accept { key: key.clone(), state: sealed, round: gc_round })
    } else {
        // A deposed proposer would answer from a stale state, so a quorum must confirm the ballot.
        (!is_confirmed).then_some(Question::Confirm)
    };
    Applied { results, state, question }
}

pub fn time(env: &Env) -> Time {
    Time { earliest: env.expiry_clock().earliest(env.now), latest: env.ttl_start() }
}

fn ttl_clock(env: &Env) -> ClockBase {
    ClockBase::of(Now { wall: env.ttl_start(), ..env.now })
}
