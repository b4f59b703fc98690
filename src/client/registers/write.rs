//! Set, Delete, Increment and Expire, and their conditions.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::register_item::InvalidName;
use coterie_proto as proto;
use coterie_proto::RegisterWriteResponse;
use tonic::{Response, Status};

use super::call::{Answered, Call, Kind, Sending};
use super::condition::Condition;
use super::step::{Operation, TWO_CONDITIONS};
use super::{Register, Registers};
use crate::error::Error;
use crate::link::Stub;
use crate::options::{expires_ms, ttl_ms};

/// A write to a register, which is sent when it is awaited.
///
/// A condition that does not hold is not an error: see [`Outcome::succeeded`]. After an error,
/// [`Error::outcome_is_known`] tells whether the write may have taken effect. Dropping the future
/// leaves the outcome unknown.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing unless it is awaited"]
pub struct Write {
    registers: Registers,
    /// An invalid name of an item is reported when the write is awaited.
    key: Result<Bytes, InvalidName>,
    operation: Operation,
    ttl: Option<Duration>,
    expires_ms: Option<u64>,
    keep_ttl: bool,
    condition: Option<Condition>,
    has_two_conditions: bool,
}

/// The answer to a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// False if the condition did not hold, or if there was no register to expire.
    pub succeeded: bool,
    /// The register after the write, or its current state if the write did not succeed. After a
    /// successful [`Registers::expire`], its value is left empty.
    pub register: Option<Register>,
    /// Whether a delete removed a register. It is always false for a user without the read role.
    pub deleted: bool,
}

impl Registers {
    /// Replaces a register's value and TTL.
    pub fn set(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Write {
        self.write(key.into(), Operation::Set(value.into()))
    }

    /// Deletes a register. Deleting one that does not exist succeeds.
    pub fn delete(&self, key: impl Into<Bytes>) -> Write {
        self.write(key.into(), Operation::Delete)
    }

    /// Adds to a register that holds a decimal `i64`. One that does not exist counts as 0. The write
    /// fails with the reason `NOT_AN_INTEGER` or `OVERFLOW` if there is no such sum.
    pub fn increment(&self, key: impl Into<Bytes>, delta: i64) -> Write {
        self.write(key.into(), Operation::Increment(delta))
    }

    /// Gives a register a new TTL. `None` makes it permanent.
    pub fn expire(&self, key: impl Into<Bytes>, ttl: Option<Duration>) -> Write {
        self.write(key.into(), Operation::Expire).with_ttl(ttl)
    }

    fn write(&self, key: Bytes, operation: Operation) -> Write {
        Write::new(self, Ok(key), operation)
    }
}

impl Write {
    /// Writes only if the condition holds. A write with two conditions is invalid.
    pub fn when(self, condition: Condition) -> Self {
        Self { has_two_conditions: self.condition.is_some(), condition: Some(condition), ..self }
    }

    /// Makes the register expire. An increment, or a set with [`Write::keep_ttl`], does so only if
    /// it creates the register. A delete ignores it.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.with_ttl(Some(ttl))
    }

    /// Makes a set or an expire name the time of expiry instead, in Unix milliseconds of the cluster time.
    pub fn expires_ms(self, expires_ms: u64) -> Self {
        Self { expires_ms: Some(expires_ms), ..self }
    }

    /// Makes a set keep the expiry of an existing register.
    pub fn keep_ttl(self) -> Self {
        Self { keep_ttl: true, ..self }
    }

    pub(super) fn new(
        registers: &Registers,
        key: Result<Bytes, InvalidName>,
        operation: Operation,
    ) -> Self {
        let registers = registers.clone();
        Self {
            registers,
            key,
            operation,
            ttl: None,
            expires_ms: None,
            keep_ttl: false,
            condition: None,
            has_two_conditions: false,
        }
    }

    #[doc(hidden)]
    pub fn registers(&self) -> &Registers {
        &self.registers
    }

    pub(super) fn with_ttl(self, ttl: Option<Duration>) -> Self {
        Self { ttl, ..self }
    }

    async fn send(self) -> Result<Outcome, Error> {
        if self.has_two_conditions {
            return Err(Error::invalid(TWO_CONDITIONS.to_owned()));
        }
        let is_guarded = self.condition.as_ref().is_some_and(Condition::holds_only_once);
        match self.send_as(if is_guarded { Kind::GuardedWrite } else { Kind::Write }).await? {
            // The earlier attempt may be what has changed the version.
            Answered { response, doubt: Some(error) } if !response.succeeded => Err(error),
            Answered { response, .. } => Ok(response),
        }
    }

    pub(super) async fn send_as(self, kind: Kind) -> Result<Answered<Outcome>, Error> {
        let method = match self.operation {
            Operation::Set(_) => "coterie.v1.Registers/Set",
            Operation::Delete => "coterie.v1.Registers/Delete",
            Operation::Increment(_) => "coterie.v1.Registers/Increment",
            Operation::Expire => "coterie.v1.Registers/Expire",
        };
        let key = self.key.as_ref().map_err(|invalid| Error::from_name(*invalid))?;
        let ttl_ms = ttl_ms(self.ttl)?;
        self.operation.check_expiry(self.expires_ms)?;
        let call =
            Call::new(&self.registers, method, kind).naming_expiry(self.expires_ms.is_some());
        let Answered { response, doubt } =
            call.run(|stub, request| self.attempt(key.clone(), ttl_ms, stub, request)).await?;
        let RegisterWriteResponse { succeeded, state, deleted, .. } = response;
        // The response to a successful set leaves out the value, so it is filled in from the request.
        let mut register = state.and_then(Register::of);
        if let (true, Some(register), Operation::Set(value)) =
            (succeeded, &mut register, self.operation)
        {
            register.value = value;
        }
        Ok(Answered { response: Outcome { succeeded, register, deleted }, doubt })
    }

    async fn attempt(
        &self,
        key: Bytes,
        ttl_ms: u64,
        mut stub: Stub,
        request: Sending,
    ) -> Result<Response<RegisterWriteResponse>, Status> {
        let condition = self.condition.clone().map(Condition::into_proto);
        let (deadline, expires_ms) = (*request.get_ref(), expires_ms(self.expires_ms));
        match self.operation.clone() {
            Operation::Set(value) => {
                let keep_ttl = self.keep_ttl;
                let message = proto::RegisterSetRequest {
                    key,
                    value,
                    ttl_ms,
                    expires_ms,
                    keep_ttl,
                    condition,
                    deadline,
                };
                stub.set(request.map(|_| message)).await
            }
            Operation::Delete => {
                let message = proto::RegisterDeleteRequest {
                    key,
                    condition,
                    during_restore: false,
                    deadline,
                };
                stub.delete(request.map(|_| message)).await
            }
            Operation::Increment(delta) => {
                let message =
                    proto::RegisterIncrementRequest { key, delta, ttl_ms, condition, deadline };
                stub.increment(request.map(|_| message)).await
            }
            Operation::Expire => {
                let message =
                    proto::RegisterExpireRequest { key, ttl_ms, expires_ms, condition, deadline };
                stub.expire(request.map(|_| message)).await
            }
        }
    }
}

impl IntoFuture for Write {
    type Output = Result<Outcome, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl Outcome {
    /// The register's value as a number, if it is one. After an increment, this is the sum.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        self.register.as_ref()?.integer()
    }
}
