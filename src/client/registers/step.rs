//! The steps of a transaction, and their outcomes.

use std::time::Duration;

use bytes::Bytes;
use coterie_proto::commit_step::Kind;
use coterie_proto::transact_step::Action;
use coterie_proto::{CommitStep, SortRange, TransactResult, TransactStep, transact_step};

use super::Register;
use super::condition::Condition;
use crate::error::Error;
use crate::options::{expires_ms, ttl_ms};

pub(super) const TWO_CONDITIONS: &str =
    "a write or a step takes at most one condition: call `when` once";

/// What a [transaction](super::Group::transact) does with one item. Each kind of step works like the method
/// of [`Group`](super::Group) with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a step does nothing outside a transaction"]
pub struct Step {
    pub(super) sort: Bytes,
    /// `None` for a get, and for a step on a range.
    pub(super) operation: Option<Operation>,
    pub(super) ttl: Option<Duration>,
    pub(super) expires_ms: Option<u64>,
    pub(super) keep_ttl: bool,
    pub(super) condition: Option<Condition>,
    pub(super) on_range: Option<Box<OnRange>>,
    /// Why the transaction must not be sent.
    pub(super) mistake: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OnRange {
    RequireEmpty(SortRange),
    RequireUnchanged(Bytes),
    Delete(SortRange),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Set(Bytes),
    Delete,
    Increment(i64),
    Expire,
}

/// The answer to a [transaction](super::Group::transact).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionOutcome {
    /// False if a condition did not hold. Nothing was changed then.
    pub succeeded: bool,
    /// One for each step, in their order.
    pub steps: Vec<StepOutcome>,
}

/// The answer to a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepOutcome {
    /// The item after the transaction. After a successful expire, its value is left empty. If the
    /// transaction did not succeed, it is the current state, or `None` for a user without the read role.
    pub register: Option<Register>,
    /// Whether this step's condition did not hold, or there was no item to expire.
    pub condition_failed: bool,
    /// Whether a delete removed an item. It is always false for a user without the read role.
    pub deleted: bool,
    /// How many items a [`Step::delete_range`] removed. It is always 0 for a user without the read role.
    pub deleted_items: u64,
}

impl Operation {
    /// Refuses a time of expiry for an increment, which has no field for one.
    pub(super) fn check_expiry(&self, expires_ms: Option<u64>) -> Result<(), Error> {
        if expires_ms.is_some() && matches!(self, Self::Increment(_)) {
            return Err(Error::invalid(
                "an increment takes a TTL, not a time of expiry".to_owned(),
            ));
        }
        Ok(())
    }
}

impl Step {
    /// Reads an item. With a condition, it checks an item without changing it.
    pub fn get(sort: impl Into<Bytes>) -> Self {
        Self::new(sort.into(), None)
    }

    /// Replaces an item's value and TTL.
    pub fn set(sort: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::new(sort.into(), Some(Operation::Set(value.into())))
    }

    /// Deletes an item, if it exists.
    pub fn delete(sort: impl Into<Bytes>) -> Self {
        Self::new(sort.into(), Some(Operation::Delete))
    }

    /// Adds to an item that holds a decimal `i64`. One that does not exist counts as 0.
    pub fn increment(sort: impl Into<Bytes>, delta: i64) -> Self {
        Self::new(sort.into(), Some(Operation::Increment(delta)))
    }

    /// Gives an item a new TTL. `None` makes it permanent. If the item does not exist, the
    /// transaction does not succeed.
    pub fn expire(sort: impl Into<Bytes>, ttl: Option<Duration>) -> Self {
        Self { ttl, ..Self::new(sort.into(), Some(Operation::Expire)) }
    }

    /// Runs the whole transaction only if the condition holds. A step with two conditions is invalid.
    pub fn when(self, condition: Condition) -> Self {
        let mistake = self.mistake.or(self.condition.is_some().then_some(TWO_CONDITIONS));
        Self { condition: Some(condition), mistake, ..self }
    }

    /// Makes the item expire. An increment, or a set with [`Step::keep_ttl`], does so only if it
    /// creates the item. A get or a delete ignores it.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Makes a set or an expire name the time of expiry instead, in Unix milliseconds of the cluster time.
    pub fn expires_ms(self, expires_ms: u64) -> Self {
        Self { expires_ms: Some(expires_ms), ..self }
    }

    /// Makes a set keep the expiry of an existing item.
    pub fn keep_ttl(self) -> Self {
        Self { keep_ttl: true, ..self }
    }

    pub(super) fn on_range(on_range: OnRange) -> Self {
        Self { on_range: Some(Box::new(on_range)), ..Self::new(Bytes::new(), None) }
    }

    /// Whether `Transact` can carry it.
    pub(super) fn is_basic(&self) -> bool {
        self.on_range.is_none()
    }

    pub(super) fn to_commit_step(&self) -> Result<CommitStep, Error> {
        let kind = match (self.on_range.as_deref().cloned(), &self.condition) {
            (Some(_), Some(_)) => {
                return Err(Error::invalid("a step on a range has no condition".to_owned()));
            }
            (Some(OnRange::RequireEmpty(range)), None) => Kind::RequireEmpty(range),
            (Some(OnRange::RequireUnchanged(version)), None) => Kind::RequireUnchanged(version),
            (Some(OnRange::Delete(range)), None) => Kind::DeleteRange(range),
            (None, _) => Kind::Item(self.to_proto()?),
        };
        Ok(CommitStep { kind: Some(kind) })
    }

    pub(super) fn new(sort: Bytes, operation: Option<Operation>) -> Self {
        Self {
            sort,
            operation,
            ttl: None,
            expires_ms: None,
            keep_ttl: false,
            condition: None,
            on_range: None,
            mistake: None,
        }
    }

    pub(super) fn to_proto(&self) -> Result<TransactStep, Error> {
        let (ttl_ms, expires_ms) = (ttl_ms(self.ttl)?, expires_ms(self.expires_ms));
        self.operation.iter().try_for_each(|it| it.check_expiry(self.expires_ms))?;
        let action = match self.operation.clone() {
            None => Action::Get(transact_step::Get {}),
            Some(Operation::Set(value)) => Action::Set(transact_step::Set {
                value,
                ttl_ms,
                expires_ms,
                keep_ttl: self.keep_ttl,
            }),
            Some(Operation::Delete) => Action::Delete(transact_step::Delete {}),
            Some(Operation::Increment(delta)) => {
                Action::Increment(transact_step::Increment { delta, ttl_ms })
            }
            Some(Operation::Expire) => Action::Expire(transact_step::Expire { ttl_ms, expires_ms }),
        };
        let condition = self.condition.clone().map(Condition::into_proto);
        Ok(TransactStep { sort: self.sort.clone(), condition, action: Some(action) })
    }

    pub(super) fn outcome(self, result: TransactResult, succeeded: bool) -> StepOutcome {
        let TransactResult { state, condition_failed, deleted, deleted_items } = result;
        // The result of a successful set leaves out the value, so it is filled in from the step.
        let mut register = state.and_then(Register::of);
        if let (true, Some(register), Some(Operation::Set(value))) =
            (succeeded, &mut register, self.operation)
        {
            register.value = value;
        }
        StepOutcome { register, condition_failed, deleted, deleted_items }
    }
}

impl StepOutcome {
    /// The item's value as a number, if it is one. After an increment, this is the sum.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        self.register.as_ref()?.integer()
    }
}
