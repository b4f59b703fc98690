//! Transactions on the items of a register group.

use std::time::Duration;

use bytes::Bytes;

use super::Register;
use super::call::{Answered, Call, Kind};
use super::group::Group;
use super::write::{Condition, Operation};
use crate::client::error::Error;
use crate::client::options::millis;
use crate::proto::transact_step::{self, Action};
use crate::proto::{TransactRequest, TransactResponse, TransactResult, TransactStep};

/// What a [transaction](Group::transact) does with one item. Each kind of step works like the method
/// of [`Group`] with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a step does nothing outside a transaction"]
pub struct Step {
    sort: Bytes,
    /// `None` for a get.
    operation: Option<Operation>,
    ttl: Option<Duration>,
    keep_ttl: bool,
    condition: Option<Condition>,
}

/// The answer to a [transaction](Group::transact).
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
}

impl Group {
    /// Runs 1 to 256 steps at one instant, or none of them. Each must be for another item. All items
    /// that they change get the same version.
    ///
    /// A condition that does not hold is not an error: see [`TransactionOutcome::succeeded`].
    ///
    /// # Errors
    /// See [`Error`]. [`Error::step`] names a step that cannot run on its item's value. The reason is
    /// `TRANSACTION_TOO_LARGE` if the items hold over 4 MiB in total, before or after the transaction.
    ///
    /// If the outcome is unknown, the next successful call for any item of the group settles it. To make
    /// that rare, give a step that writes a [`Condition::Version`] other than 0. The client can then resend
    /// the transaction. Dropping the future leaves the outcome unknown.
    pub async fn transact(
        &self,
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<TransactionOutcome, Error> {
        let steps: Vec<Step> = steps.into_iter().collect();
        let message = TransactRequest {
            group: self.name().clone(),
            steps: steps.iter().map(Step::to_proto).collect(),
        };
        let method = "coterie.v1.RegisterGroups/Transact";
        let answered =
            Call::on_group(&self.registers, method, kind(&steps)).run(|mut stub, request| {
                let request = request.map(|()| message.clone());
                async move { stub.transact(request).await }
            });
        match answered.await? {
            // The earlier attempt may be what has made the condition fail.
            Answered { response, doubt: Some(error) } if !response.succeeded => Err(error),
            Answered { response: TransactResponse { succeeded, results }, .. } => {
                let outcome = |(step, result): (Step, _)| step.outcome(result, succeeded);
                let steps = steps.into_iter().zip(results).map(outcome).collect();
                Ok(TransactionOutcome { succeeded, steps })
            }
        }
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

    /// Runs the whole transaction only if the condition holds. It replaces an earlier condition.
    pub fn when(self, condition: Condition) -> Self {
        Self { condition: Some(condition), ..self }
    }

    /// Makes the item expire. An increment, or a set with [`Step::keep_ttl`], does so only if it
    /// creates the item. A get or a delete ignores it.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Makes a set keep the expiry of an existing item.
    pub fn keep_ttl(self) -> Self {
        Self { keep_ttl: true, ..self }
    }

    fn new(sort: Bytes, operation: Option<Operation>) -> Self {
        Self { sort, operation, ttl: None, keep_ttl: false, condition: None }
    }

    fn to_proto(&self) -> TransactStep {
        let ttl_ms = self.ttl.map_or(0, millis);
        let action = match self.operation.clone() {
            None => Action::Get(transact_step::Get {}),
            Some(Operation::Set(value)) => {
                Action::Set(transact_step::Set { value, ttl_ms, keep_ttl: self.keep_ttl })
            }
            Some(Operation::Delete) => Action::Delete(transact_step::Delete {}),
            Some(Operation::Increment(delta)) => {
                Action::Increment(transact_step::Increment { delta, ttl_ms })
            }
            Some(Operation::Expire) => Action::Expire(transact_step::Expire { ttl_ms }),
        };
        let condition = self.condition.clone().map(Condition::into_proto);
        TransactStep { sort: self.sort.clone(), condition, action: Some(action) }
    }

    fn outcome(self, result: TransactResult, succeeded: bool) -> StepOutcome {
        let TransactResult { state, condition_failed, deleted } = result;
        let mut register = state.and_then(Register::of);
        if let (true, Some(register), Some(Operation::Set(value))) =
            (succeeded, &mut register, self.operation)
        {
            register.value = value;
        }
        StepOutcome { register, condition_failed, deleted }
    }
}

impl StepOutcome {
    /// The item's value as a number, if it is one. After an increment, this is the sum.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        self.register.as_ref()?.integer()
    }
}

/// Only a step that writes can guard a transaction: a get leaves its condition true for a second attempt.
fn kind(steps: &[Step]) -> Kind {
    let mut writes = steps.iter().filter(|step| step.operation.is_some()).peekable();
    if writes.peek().is_none() {
        Kind::Read
    } else if writes.any(|step| step.condition.as_ref().is_some_and(Condition::holds_only_once)) {
        Kind::GuardedWrite
    } else {
        Kind::Write
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_resent_only_if_it_cannot_take_effect_twice() {
        let add = || Step::increment("sum", 1);
        for (first, second, expected) in [
            (Step::get("a"), Step::get("b").when(Condition::Absent), Kind::Read),
            (add(), Step::delete("a").when(Condition::Version(7)), Kind::GuardedWrite),
            (add(), Step::get("a").when(Condition::Version(7)), Kind::Write),
            (add(), Step::set("a", "v").when(Condition::Version(0)), Kind::Write),
            (add(), Step::set("a", "v").when(Condition::Absent), Kind::Write),
        ] {
            assert_eq!(kind(&[first, second.clone()]), expected, "{second:?}");
        }
    }
}
