//! The results of operations on registers.

use bytes::Bytes;
use coterie_base::Wall;

use super::program::Extras;
use super::state::{RegisterState, Value};
use crate::allowance::Oversized;
use crate::ring::zones::ZoneShortage;

pub type RegisterResult = Result<Answer, RegisterError>;

/// What an operation did, and the register after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: Status,
    /// Zero if the register does not exist. A program gets the version of a tombstone too. One that only
    /// reads gets a version even without a tombstone, which changes if GC may have removed one.
    pub version: u64,
    /// Empty after a successful Set or Expire, whose caller has no use for it. It may also be
    /// empty after a watch that saw no change. For a program, it is the output.
    pub value: Bytes,
    pub ttl_ms: Option<u64>,
    pub extras: Option<Box<Extras>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// A read, or a Delete of a register that does not exist.
    Unchanged,
    Changed,
    ConditionFailed,
}

impl Status {
    /// Encoded by position.
    pub const ALL: [Self; 3] = [Self::Unchanged, Self::Changed, Self::ConditionFailed];
}

/// Why an operation failed. Only after [`Self::Unknown`] may it have changed the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterError {
    NotAnInteger,
    Overflow,
    WrongType,
    /// The values of a transaction exceed its limit.
    TooLarge,
    /// The proposer no longer knows the state that the page had at its snapshot's instant.
    SnapshotLost,
    /// Its unit is closed until a restore has finished.
    Restoring,
    /// It was not applied and never will be, so it may be sent again.
    NotStarted(Refusal),
    /// The next answer for the register settles whether it took effect.
    Unknown,
}

/// Why an operation was not started. Of several reasons, the greatest is the one to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The proposer no longer has the place that the request was to fill.
    PlaceLost,
    /// The receiver does not know the forwarding session, or the start deadline has passed.
    Stale,
    /// The receiver is not the proposer, and cannot become it now.
    NotProposer,
    NoQuorum,
    /// The proposer cannot set or judge a TTL.
    UncertainClock,
    Overloaded,
    DiskFull,
    Zones(ZoneShortage),
    /// It exceeds its allowance. No other replica is tried.
    Oversized(Oversized),
    /// This and the following refusals come only from the coordinator.
    NotBootstrapped,
    UpgradeRequired,
    ShuttingDown,
}

impl Answer {
    /// An answer that shows a state at the time `now`. The value of a collection is left out.
    pub(super) fn showing(status: Status, state: &RegisterState, now: Wall) -> Self {
        let value = state.plain().ok().flatten().cloned().unwrap_or_default();
        Self { status, version: state.version(), value, ttl_ms: state.ttl_ms(now), extras: None }
    }

    /// An answer whose value is the output of a program, a transaction or a query.
    pub(crate) fn with_output(status: Status, version: u64, output: Bytes) -> Self {
        Self { status, version, value: output, ttl_ms: None, extras: None }
    }

    pub(crate) fn has_messages(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| !extras.messages.is_empty())
    }
}

impl RegisterState {
    /// Its value, unless it holds a collection.
    pub(super) fn plain(&self) -> Result<Option<&Bytes>, RegisterError> {
        match &self.value {
            Some(value) if value.kind != Value::PLAIN => Err(RegisterError::WrongType),
            value => Ok(value.as_ref().map(|value| &value.bytes)),
        }
    }
}

impl From<Oversized> for RegisterError {
    fn from(size: Oversized) -> Self {
        Self::NotStarted(Refusal::Oversized(size))
    }
}
