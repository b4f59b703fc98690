//! Applies the operations of a batch to a state, or the transactions of a turn to a workspace, in order.
//!
//! An evaluation depends only on its own fields. At the first script it leaves the worker as a [`Job`],
//! and the worker may drop its result at any time before it has proposed it.

use coterie_base::{Mono, Stamp, TraceContext};
use smallvec::SmallVec;

use super::key::RegisterKey;
use super::operation::Operation;
use super::place::PlaceId;
use super::program::{Effort, Interpreter, Output, Program, Step, Time};
use super::result::{Answer, Refusal, RegisterError, RegisterResult, Status};
use super::state::{Ballot, RegisterState, Value};
use super::transaction::Transaction;
use super::workspace::Workspace;
use crate::allowance::Allowance;
use crate::ring::zones::MinZones;

/// A job starts no further operation after this many microseconds, so that other keys get their turn.
const QUANTUM: u64 = 50_000;

/// A request that the proposer has taken.
#[derive(Clone, Debug)]
pub struct Queued {
    pub operation: Operation,
    pub allowance: Allowance,
    pub min_zones: MinZones,
    /// The start deadline. A write must not be applied after it, because its sender may have given up.
    pub start_by: Mono,
    /// The deadline of its job, early enough for the refusal to reach the client in time.
    pub ran_by: Mono,
    /// Until when a watch may wait.
    pub hold_until: Mono,
    pub trace: Option<TraceContext>,
    /// The ballot that a quorum has confirmed since this read arrived, if any.
    pub confirmed: Option<Ballot>,
    pub place: Option<PlaceId>,
    /// Whether an operation on one register runs even if a restore has closed its unit.
    pub is_restore: bool,
}

/// Hands out the stamps of a ballot.
#[derive(Clone, Debug, Default)]
pub struct Stamps {
    pub ballot: Ballot,
    pub used: u32,
}

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Evaluation {
    /// The state after the operations that have a result.
    pub state: RegisterState,
    /// Takes the place of `state` in a turn.
    pub(crate) workspace: Option<Box<Workspace>>,
    pub results: SmallVec<RegisterResult, 1>,
    pub time: Time,
    /// Whether enough disks accept new values.
    has_room: bool,
    /// Whether the time is too uncertain for a new expiry.
    pub(crate) refuses_ttls: bool,
    /// Whether it is too uncertain to tell if a value has expired, or how long it has left.
    pub(crate) is_time_unknown: bool,
    /// Whether an operation has set the expiry that `state` has, as a TTL.
    pub(crate) has_new_expiry: bool,
    /// Whether the first state may be newer than the key's places, so that they are void.
    pub(crate) voids_places: bool,
    /// Whether the register of `state` is closed for a restore.
    pub(crate) is_restoring: bool,
    /// Whether the other requests must wait, because the last has kept its place or has filled the journal. This is
    /// unrelated to a unit that is closed for a restore.
    pub is_closed: bool,
}

/// An evaluation that continues outside the worker.
#[derive(Clone, Debug)]
pub struct Job {
    /// `None` for scripts without a key.
    pub key: Option<RegisterKey>,
    pub evaluation: Evaluation,
    /// All requests of the batch, including those that have a result.
    pub requests: Vec<Queued>,
    /// One is reserved for each request.
    pub(crate) stamps: Stamps,
}

impl Queued {
    /// Refuses the request if it would work on a stored value that exceeds its allowance. A blind Set
    /// and a fence ignore that value, and a watch moves it only after a change.
    pub fn admit(&self, stored_bytes: usize) -> Result<(), RegisterError> {
        let is_exempt = self.operation.is_blind()
            || matches!(self.operation, Operation::Watch { .. } | Operation::Fence(_));
        if is_exempt { Ok(()) } else { Ok(self.allowance.check(stored_bytes)?) }
    }

    /// The place that stays after this result, for another attempt, for the rest of a program, or until
    /// the coordinator has published its messages.
    pub(crate) fn kept_place(&self, result: &RegisterResult) -> Option<PlaceId> {
        self.place.filter(|_| match result {
            Ok(answer) => answer.extras.is_some(),
            Err(RegisterError::NotStarted(refusal)) => *refusal != Refusal::PlaceLost,
            Err(_) => false,
        })
    }
}

impl Stamps {
    pub fn next(&mut self) -> Stamp {
        self.used = self.used.checked_add(1).expect("a term yields before its stamps run out");
        self.ballot.stamp(self.used)
    }

    /// Splits off the next `count` stamps.
    pub fn reserve(&mut self, count: usize) -> Self {
        let reserved = self.clone();
        (0..count).for_each(|_| _ = self.next());
        reserved
    }
}

impl Evaluation {
    /// `state` must not have expired.
    pub(crate) fn new(state: RegisterState, time: Time, has_room: bool) -> Self {
        Self {
            state,
            workspace: None,
            results: SmallVec::new(),
            time,
            has_room,
            refuses_ttls: false,
            is_time_unknown: false,
            has_new_expiry: false,
            voids_places: false,
            is_restoring: false,
            is_closed: false,
        }
    }

    /// Adds the result of the next request. Returns false, and changes nothing, if it needs more effort.
    pub fn apply(
        &mut self,
        request: &Queued,
        stamps: &mut Stamps,
        interpreter: Interpreter,
        effort: Effort,
        now: Mono,
    ) -> bool {
        let operation = &request.operation;
        // Late reads are safe, but their scripts would keep a backlog from clearing.
        let may_be_late =
            operation.is_watch() || (!operation.is_write() && effort == Effort::Inline);
        let result = if self.voids_places && request.place.is_some() {
            Err(RegisterError::NotStarted(Refusal::PlaceLost))
        } else if now >= request.start_by && !may_be_late {
            Err(RegisterError::NotStarted(Refusal::Stale))
        } else if let Operation::Transact(transaction) = operation {
            self.apply_transaction(transaction, request.allowance, stamps, interpreter, effort)
        } else {
            self.apply_operation(request, stamps, interpreter, effort)
        };
        let Some(result) = result.transpose() else { return false };
        self.is_closed |= request.kept_place(&result).is_some();
        self.results.push(result);
        true
    }

    fn apply_operation(
        &mut self,
        request: &Queued,
        stamps: &mut Stamps,
        interpreter: Interpreter,
        effort: Effort,
    ) -> Result<Option<Answer>, RegisterError> {
        let operation = &request.operation;
        // A fence passes both checks, because it neither reads nor changes the value. A blind Set passes the second,
        // because its result is the same whether or not the old value has expired.
        if self.is_restoring && !request.is_restore && !matches!(operation, Operation::Fence(_)) {
            return Err(RegisterError::Restoring);
        }
        if self.is_time_unknown
            && self.state.has_ttl()
            && !operation.is_blind()
            && !matches!(operation, Operation::Fence(_))
        {
            return Err(RegisterError::NotStarted(Refusal::UncertainClock));
        }
        request.admit(self.state.size())?;
        let evaluated = operation.evaluate(&self.state, self.time, interpreter, effort)?;
        let Some(Output { step, bytes, extras }) = evaluated else { return Ok(None) };
        // The expiry of `Store` comes from a TTL, and may be postponed later. That of `StoreUntil` is a point in time.
        let is_relative = matches!(step, Step::Store(_));
        let (status, changed) = match step {
            Step::Keep => (Status::Unchanged, None),
            Step::ConditionFailed => (Status::ConditionFailed, None),
            Step::Store(value) | Step::StoreUntil(value) => {
                self.check_store(&self.state, value.as_ref())?;
                request.admit(size(value.as_ref()))?;
                let stamp = stamps.next();
                (Status::Changed, Some(RegisterState { stamp, changed: stamp, value }))
            }
        };
        let after = changed.as_ref().unwrap_or(&self.state);
        let answer = Answer { extras, ..operation.answer(status, bytes, after, self.time.latest) };
        request.allowance.check(answer.value.len())?;
        // The state changes only after the last check, so a refused request has no effect.
        if let Some(changed) = changed {
            if changed.expiry() != self.state.expiry() {
                self.has_new_expiry = is_relative && changed.has_ttl();
            }
            self.state = changed;
        }
        Ok(Some(answer))
    }

    /// Its changes share one stamp. The answer has the version of its first register, or of a tombstone.
    fn apply_transaction(
        &mut self,
        transaction: &Transaction,
        allowance: Allowance,
        stamps: &mut Stamps,
        interpreter: Interpreter,
        effort: Effort,
    ) -> Result<Option<Answer>, RegisterError> {
        // `pass_closed` refuses a transaction on a closed unit. If the transaction itself closes or reopens a unit, it
        // applies that step at once and returns true.
        let (keys, is_on_unit) = (
            transaction.keys(),
            self.workspace().pass_closed(
                transaction.key(),
                transaction.keys(),
                transaction.ranges(),
            )?,
        );
        let mut states = self.workspace().states(keys);
        let mut ranges = transaction.evaluate_ranges(self.workspace());
        // A step that closes or reopens a unit has already taken effect, and reads no register.
        if !is_on_unit && self.is_time_unknown && self.meets_ttl(transaction, &states) {
            return Err(RegisterError::NotStarted(Refusal::UncertainClock));
        }
        Transaction::admit(states.iter().map(RegisterState::size).sum(), allowance)?;
        // An attempt that needs more effort must not use up a stamp.
        let stamp = stamps.clone().next();
        let evaluated =
            transaction.evaluate((&states, &mut ranges), stamp, self.time, interpreter, effort);
        let Some(Output { step: steps, bytes, extras }) = evaluated else { return Ok(None) };
        let mut status = if is_on_unit { Status::Changed } else { Status::Unchanged };
        let mut changes = Vec::new();
        for (index, step) in steps.into_iter().enumerate() {
            let is_relative = matches!(step, Step::Store(_));
            match step {
                Step::Keep => {}
                Step::ConditionFailed => status = Status::ConditionFailed,
                Step::Store(value) | Step::StoreUntil(value) => {
                    self.check_store(&states[index], value.as_ref())?;
                    states[index] = RegisterState { stamp, changed: stamp, value };
                    changes.push((index, is_relative));
                    status = Status::Changed;
                }
            }
        }
        // The limit applies to the values both before and after the transaction.
        Transaction::admit(states.iter().map(RegisterState::size).sum(), allowance)?;
        allowance.check(bytes.len())?;
        // Nothing below can fail, so the transaction changes all its registers or none.
        stamps.next();
        let workspace = self.workspace();
        for (index, is_relative) in changes {
            workspace.store(&keys[index], states[index].clone(), is_relative);
        }
        for key in &ranges.deleted {
            workspace.store(key, RegisterState { stamp, changed: stamp, value: None }, false);
            status = Status::Changed;
        }
        let version = states.first().map_or(0, |state| state.changed.0);
        self.is_closed = workspace.stored_bytes() >= Transaction::BYTES_MAX;
        Ok(Some(Answer { extras, ..Answer::with_output(status, version, bytes) }))
    }

    /// A transaction with ranges may depend on any register of the turn.
    fn meets_ttl(&mut self, transaction: &Transaction, states: &[RegisterState]) -> bool {
        let has_ranges = transaction.ranges().is_some_and(|it| !it.steps.is_empty());
        states.iter().any(RegisterState::has_ttl)
            || (has_ranges && self.workspace().all().values().any(RegisterState::has_ttl))
    }

    fn workspace(&mut self) -> &mut Workspace {
        self.workspace.as_mut().expect("a transaction runs in a turn")
    }

    /// Fails if `value` must not replace `state` now.
    fn check_store(
        &self,
        state: &RegisterState,
        value: Option<&Value>,
    ) -> Result<(), RegisterError> {
        let expiry = value.and_then(|it| it.expiry);
        if value.is_some() && !self.has_room {
            Err(RegisterError::NotStarted(Refusal::DiskFull))
        } else if self.refuses_ttls && expiry.is_some() && expiry != state.expiry() {
            Err(RegisterError::NotStarted(Refusal::UncertainClock))
        } else {
            Ok(())
        }
    }

    /// Whether the evaluation is finished, given the number of its requests.
    pub fn is_over(&self, requests: usize) -> bool {
        self.is_closed || self.results.len() == requests
    }
}

impl Job {
    /// Runs a program on an empty state that is never stored.
    pub fn keyless(program: Program, time: Time, start_by: Mono) -> Self {
        let (operation, allowance) = (Operation::Run(program), Allowance::UNLIMITED);
        let request = Queued {
            min_zones: MinZones::One,
            operation,
            allowance,
            start_by,
            ran_by: start_by,
            hold_until: start_by,
            trace: None,
            confirmed: None,
            place: None,
            is_restore: false,
        };
        // Nothing is stored, so `has_room` is true even on a full disk.
        let evaluation = Evaluation::new(RegisterState::default(), time, true);
        Self { key: None, evaluation, requests: vec![request], stamps: Stamps::default() }
    }

    /// Applies at least one more request, unless it returns false because the next one needs more effort.
    pub fn run(
        &mut self,
        interpreter: Interpreter,
        effort: Effort,
        mut clock: impl FnMut() -> Mono,
    ) -> bool {
        let mut now = clock();
        let end = now.after_micros(QUANTUM);
        while let Some(next) = self
            .requests
            .get(self.evaluation.results.len())
            .filter(|_| now < end && !self.evaluation.is_closed)
        {
            if !self.evaluation.apply(next, &mut self.stamps, interpreter, effort, now) {
                return false;
            }
            now = clock();
        }
        true
    }
}

fn size(value: Option<&Value>) -> usize {
    value.map_or(0, |value| value.bytes.len())
}
