//! Operations on a register. Each is a pure function of the register's state and the time.

use bytes::Bytes;

use super::key::RegisterKey;
use super::place::Place;
use super::program::{Effort, Extras, Interpreter, Output, Program, Step, Time};
use super::state::{Ballot, State, Value};
use crate::protocol::allowance::{Allowance, Oversized};
use crate::protocol::zones::{MinZones, ZoneShortage};
use crate::types::Wall;

/// A watch that sees no change leaves out a larger value. Idle watches would otherwise fill the links.
pub(crate) const REPEATED_BYTES_MAX: usize = 1024;

/// A client's request for one register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub(crate) key: RegisterKey,
    pub(crate) operation: Operation,
    pub(crate) allowance: Allowance,
    /// Set by the first router, for writes only and from feature level 4.
    pub(crate) min_zones: MinZones,
    /// The place that it fills. Sent from feature level 5.
    pub(crate) place: Option<Box<Place>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Get,
    /// A Get whose answer is held back, for at most `micros`, while the register has this version.
    Watch {
        version: u64,
        micros: u64,
    },
    Write(Write, Option<Condition>),
    Run(Program),
    /// Changes nothing, but runs only under a higher ballot than this. Sent from feature level 4.
    Fence(Ballot),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// With `keep_ttl`, the TTL applies only if the register does not exist.
    Set {
        kind: u8,
        value: Bytes,
        ttl_ms: Option<u64>,
        keep_ttl: bool,
    },
    Delete,
    /// The TTL applies only if the register does not exist.
    Increment {
        delta: i64,
        ttl_ms: Option<u64>,
    },
    /// `None` removes the expiry.
    Expire {
        ttl_ms: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Exists(bool),
    Version(u64),
    Value(Bytes),
}

pub type RegisterResult = Result<Answer, RegisterError>;

/// What an operation did, and the register after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub(crate) status: Status,
    /// Zero if the register does not exist. A program gets the version of a tombstone too.
    pub(crate) version: u64,
    /// Empty after a successful Set or Expire, whose caller has no use for it. It may also be
    /// empty after a watch that saw no change. For a program, it is the output.
    pub(crate) value: Bytes,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) extras: Option<Box<Extras>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// A read, or a Delete of a register that does not exist.
    Unchanged,
    Changed,
    ConditionFailed,
}

/// Why an operation failed. Only after [`Self::Unknown`] may it have changed the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterError {
    NotAnInteger,
    Overflow,
    WrongType,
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
    /// The proposer cannot set or judge a TTL. Below feature level 4, peers are told `NoQuorum`.
    UncertainClock,
    Overloaded,
    DiskFull,
    Zones(ZoneShortage),
    /// It exceeds its allowance. No other replica is tried.
    Oversized(Oversized),
    /// The rest are the coordinator's own.
    NotBootstrapped,
    UpgradeRequired,
    /// One zone has a majority, and an older proposer would not wait for another.
    ZonesNeedUpgrade,
    ShuttingDown,
}

impl Request {
    /// A request with an unlimited allowance.
    pub(crate) fn new(key: RegisterKey, operation: Operation) -> Self {
        let (allowance, min_zones) = (Allowance::UNLIMITED, MinZones::One);
        Self { key, operation, allowance, min_zones, place: None }
    }
}

impl From<Oversized> for RegisterError {
    fn from(size: Oversized) -> Self {
        Self::NotStarted(Refusal::Oversized(size))
    }
}

impl Operation {
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Get | Self::Watch { .. } | Self::Fence(_) => false,
            Self::Write(..) => true,
            Self::Run(program) => program.writes,
        }
    }

    pub(crate) fn is_watch(&self) -> bool {
        matches!(self, Self::Watch { .. })
    }

    /// Whether neither its effect nor its answer depends on the register's state.
    pub(crate) fn is_blind(&self) -> bool {
        matches!(self, Self::Write(Write::Set { keep_ttl: false, .. }, None))
    }

    /// The bytes of the values that it carries.
    pub(crate) fn value_bytes(&self) -> usize {
        let (write, condition) = match self {
            Self::Get | Self::Watch { .. } | Self::Fence(_) => return 0,
            Self::Run(program) => return program.code.len(),
            Self::Write(write, condition) => (write, condition),
        };
        let new = if let Write::Set { value, .. } = write { value.len() } else { 0 };
        new + if let Some(Condition::Value(value)) = condition { value.len() } else { 0 }
    }

    /// For how many microseconds its answer may be held back.
    pub(crate) fn hold(&self) -> u64 {
        match self {
            Self::Watch { micros, .. } => *micros,
            Self::Get | Self::Write(..) | Self::Run(_) | Self::Fence(_) => 0,
        }
    }

    /// Returns `None` if a program needs more effort. `state` must not have expired.
    pub(crate) fn evaluate(
        &self,
        state: &State,
        time: Time,
        interpreter: Interpreter,
        effort: Effort,
    ) -> Result<Option<Output>, RegisterError> {
        let step = match self {
            Self::Get | Self::Watch { .. } => plain(state).map(|_| Step::Keep)?,
            Self::Fence(_) => Step::Keep,
            Self::Write(write, condition) => write.evaluate(condition.as_ref(), state, time)?,
            Self::Run(program) => return Ok(program.run(interpreter, state, time, effort)),
        };
        Ok(Some(Output::new(step, Bytes::new())))
    }

    /// The answer of this operation, which has left `state` at the time `now`.
    pub(crate) fn answer(&self, status: Status, output: Bytes, state: &State, now: Wall) -> Answer {
        let plain = plain(state).ok().flatten();
        let is_omitted = match self {
            Self::Run(_) => {
                let version = state.changed.0;
                return Answer { status, version, value: output, ttl_ms: None, extras: None };
            }
            Self::Write(Write::Set { .. } | Write::Expire { .. }, _) => status == Status::Changed,
            Self::Watch { version, .. } => {
                *version == state.version() && plain.is_some_and(|it| it.len() > REPEATED_BYTES_MAX)
            }
            Self::Fence(_) => true,
            Self::Get | Self::Write(Write::Delete | Write::Increment { .. }, _) => false,
        };
        let expiry = state.value.as_ref().and_then(|value| value.expiry);
        Answer {
            status,
            version: state.version(),
            value: plain.filter(|_| !is_omitted).cloned().unwrap_or_default(),
            ttl_ms: expiry.map(|expiry| expiry.0.saturating_sub(now.0).max(1)),
            extras: None,
        }
    }
}

impl Write {
    fn evaluate(
        &self,
        condition: Option<&Condition>,
        state: &State,
        time: Time,
    ) -> Result<Step, RegisterError> {
        let expiry = |ttl_ms| Wall(time.latest.0.saturating_add(ttl_ms));
        let holds = match condition {
            None => true,
            Some(Condition::Exists(exists)) => state.value.is_some() == *exists,
            Some(Condition::Version(version)) => state.version() == *version,
            Some(Condition::Value(value)) => plain(state)? == Some(value),
        };
        if !holds {
            return Ok(Step::ConditionFailed);
        }
        let store = |kind, bytes, ttl_ms: Option<u64>, keep_ttl: bool| {
            let kept = state.value.as_ref().filter(|_| keep_ttl);
            let expiry = kept.map_or_else(|| ttl_ms.map(expiry), |kept| kept.expiry);
            let margin_ms = kept.map_or(0, |kept| kept.margin_ms);
            Step::Store(Some(Value { kind, bytes, expiry, margin_ms }))
        };
        Ok(match (self, &state.value) {
            (Self::Set { kind, value, ttl_ms, keep_ttl }, _) => {
                store(*kind, value.clone(), *ttl_ms, *keep_ttl)
            }
            (Self::Increment { delta, ttl_ms }, _) => {
                let old = plain(state)?.map_or(Some(0), |text| integer(text));
                let sum = old.ok_or(RegisterError::NotAnInteger)?.checked_add(*delta);
                let sum = sum.ok_or(RegisterError::Overflow)?;
                store(Value::PLAIN, sum.to_string().into(), *ttl_ms, true)
            }
            (Self::Delete, None) => Step::Keep,
            (Self::Delete, Some(_)) => Step::Store(None),
            (Self::Expire { .. }, None) => Step::ConditionFailed,
            (Self::Expire { ttl_ms }, Some(value)) => Step::Store(Some(Value {
                expiry: ttl_ms.map(expiry),
                margin_ms: 0,
                ..value.clone()
            })),
        })
    }
}

fn plain(state: &State) -> Result<Option<&Bytes>, RegisterError> {
    match &state.value {
        Some(value) if value.kind != Value::PLAIN => Err(RegisterError::WrongType),
        value => Ok(value.as_ref().map(|value| &value.bytes)),
    }
}

/// Accepts only what an increment writes: no plus sign, spaces or leading zeros.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'0'] | [b'1'..=b'9', ..] => (1, text),
        [b'-', digits @ ..] if digits.first().is_some_and(|first| *first != b'0') => (-1, digits),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |sum, &digit| {
        sum.checked_mul(10)?.checked_add(sign * i64::from(char::from(digit).to_digit(10)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Stamp;

    const TIME: Time = Time { earliest: Wall(1000), latest: Wall(1000) };

    fn holding(text: &str) -> State {
        let bytes = Bytes::from(text.to_owned());
        let value = Some(Value { kind: Value::PLAIN, bytes, expiry: Some(Wall(5)), margin_ms: 0 });
        State { stamp: Stamp(9), changed: Stamp(7), value }
    }

    fn run(
        write: Write,
        condition: Option<Condition>,
        state: &State,
    ) -> Result<Step, RegisterError> {
        write.evaluate(condition.as_ref(), state, TIME)
    }

    fn stores(text: &'static str, expiry: Option<u64>) -> Step {
        Step::Store(Some(Value {
            kind: Value::PLAIN,
            margin_ms: 0,
            bytes: text.into(),
            expiry: expiry.map(Wall),
        }))
    }

    #[test]
    fn an_increment_needs_an_exact_integer_and_keeps_the_expiry() {
        let add =
            |delta, state: &State| run(Write::Increment { delta, ttl_ms: Some(1) }, None, state);
        assert_eq!(add(-3, &State::default()), Ok(stores("-3", Some(1001))));
        assert_eq!(add(2, &holding("40")), Ok(stores("42", Some(5))));
        assert_eq!(add(1, &holding(&i64::MAX.to_string())), Err(RegisterError::Overflow));
        assert_eq!(add(i64::MIN, &holding("-1")), Err(RegisterError::Overflow));
        for text in ["", "+1", "01", "-0", " 1", "1.0", "9223372036854775808"] {
            assert_eq!(add(1, &holding(text)), Err(RegisterError::NotAnInteger), "{text:?}");
        }
    }

    #[test]
    fn conditions_see_a_deleted_register_as_absent() {
        let (present, deleted) = (holding(""), State { value: None, ..holding("") });
        for (condition, expected) in [
            (Condition::Exists(true), [true, false]),
            (Condition::Exists(false), [false, true]),
            (Condition::Version(7), [true, false]),
            (Condition::Version(9), [false, false]),
            (Condition::Version(0), [false, true]),
            (Condition::Value(Bytes::new()), [true, false]),
        ] {
            let holds = |state| {
                run(Write::Delete, Some(condition.clone()), state) != Ok(Step::ConditionFailed)
            };
            assert_eq!([holds(&present), holds(&deleted)], expected, "{condition:?}");
        }
    }

    #[test]
    fn a_set_replaces_the_expiry_unless_it_keeps_it() {
        let set = |keep_ttl| Write::Set { kind: 0, value: "v".into(), ttl_ms: None, keep_ttl };
        assert_eq!(run(set(false), None, &holding("a")), Ok(stores("v", None)));
        assert_eq!(run(set(true), None, &holding("a")), Ok(stores("v", Some(5))));
        let expire = Write::Expire { ttl_ms: Some(8) };
        assert_eq!(run(expire.clone(), None, &holding("a")), Ok(stores("a", Some(1008))));
        assert_eq!(run(expire, None, &State::default()), Ok(Step::ConditionFailed));
    }

    #[test]
    fn only_the_canonical_form_of_an_integer_is_one() {
        for number in [0, 7, -7, 10, i64::MAX, i64::MIN] {
            assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }
        let beyond = ["9223372036854775808", "-9223372036854775809"];
        for text in
            ["", "-", "-0", "00", "07", "-07", "+7", "--7", "7 ", "7é"].iter().chain(&beyond)
        {
            assert_eq!(integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn a_program_that_may_be_resent_stores_nothing() {
        let deletes =
            Interpreter(|code, _, _, _| Some(Output::new(Step::Store(None), code.clone())));
        let run = |writes| {
            let operation = Operation::Run(Program { code: "code".into(), writes });
            let output = operation.evaluate(&holding("1"), TIME, deletes, Effort::Inline);
            output.unwrap().map(|it| (it.step, it.bytes)).unwrap()
        };
        assert_eq!(run(true), (Step::Store(None), "code".into()));
        assert_eq!(run(false), (Step::Keep, "code".into()));
    }

    #[test]
    fn another_type_can_only_be_replaced_expired_or_deleted() {
        let mut state = holding("1");
        state.value.as_mut().unwrap().kind = 1;
        let wrong = Err(RegisterError::WrongType);
        let read = Operation::Get.evaluate(&state, TIME, Interpreter::default(), Effort::Inline);
        assert_eq!(read.map(|output| output.unwrap().step), wrong);
        assert_eq!(run(Write::Increment { delta: 1, ttl_ms: None }, None, &state), wrong);
        assert_eq!(run(Write::Delete, Some(Condition::Value("1".into())), &state), wrong);
        assert_eq!(run(Write::Delete, None, &state), Ok(Step::Store(None)));
    }
}
