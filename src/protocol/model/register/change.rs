//! Writes and their conditions. Each is a pure function of one register's state and the time.

use bytes::Bytes;
use coterie_base::Wall;

use super::program::{Step, Time};
use super::result::RegisterError;
use super::state::{RegisterState, Value};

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
    /// Creates the register. If it exists with another value, that counts as a failed condition.
    Fill {
        kind: u8,
        value: Bytes,
        ttl_ms: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Exists(bool),
    Version(u64),
    Value(Bytes),
    /// The counter lies between these inclusive bounds. An absent register counts as 0.
    Within(i64, i64),
}

impl Condition {
    pub fn within(least: Option<i64>, most: Option<i64>) -> Self {
        Self::Within(least.unwrap_or(i64::MIN), most.unwrap_or(i64::MAX))
    }

    pub(super) fn value_bytes(&self) -> usize {
        if let Self::Value(value) = self { value.len() } else { 0 }
    }

    pub(super) fn holds(&self, state: &RegisterState) -> Result<bool, RegisterError> {
        Ok(match self {
            Self::Exists(exists) => state.value.is_some() == *exists,
            Self::Version(version) => state.version() == *version,
            Self::Value(value) => state.plain()? == Some(value),
            Self::Within(least, most) => (*least..=*most).contains(&counter(state)?),
        })
    }
}

impl Write {
    pub(super) fn value_bytes(&self) -> usize {
        if let Self::Set { value, .. } | Self::Fill { value, .. } = self { value.len() } else { 0 }
    }

    pub(super) fn evaluate(
        &self,
        condition: Option<&Condition>,
        state: &RegisterState,
        time: Time,
    ) -> Result<Step, RegisterError> {
        let expiry = |ttl_ms| Wall(time.latest.0.saturating_add(ttl_ms));
        if let Some(condition) = condition
            && !condition.holds(state)?
        {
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
                let sum = counter(state)?.checked_add(*delta).ok_or(RegisterError::Overflow)?;
                store(Value::PLAIN, sum.to_string().into(), *ttl_ms, true)
            }
            (Self::Fill { kind, value, ttl_ms }, None) => {
                store(*kind, value.clone(), *ttl_ms, false)
            }
            (Self::Fill { kind, value, .. }, Some(old))
                if (old.kind, &old.bytes) == (*kind, value) =>
            {
                Step::Keep
            }
            (Self::Delete, None) => Step::Keep,
            (Self::Delete, Some(_)) => Step::Store(None),
            (Self::Expire { .. }, None) | (Self::Fill { .. }, Some(_)) => Step::ConditionFailed,
            (Self::Expire { ttl_ms }, Some(value)) => Step::Store(Some(Value {
                expiry: ttl_ms.map(expiry),
                margin_ms: 0,
                ..value.clone()
            })),
        })
    }
}

fn counter(state: &RegisterState) -> Result<i64, RegisterError> {
    state.plain()?.map_or(Some(0), |text| integer(text)).ok_or(RegisterError::NotAnInteger)
}

/// Accepts only what an increment writes: no plus sign, spaces or leading zeros.
pub fn integer(text: &[u8]) -> Option<i64> {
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
    use coterie_base::Stamp;

    use super::*;

    const TIME: Time = Time { earliest: Wall(1000), latest: Wall(1000) };

    fn holding(text: &str) -> RegisterState {
        let bytes = Bytes::from(text.to_owned());
        let value = Some(Value { kind: Value::PLAIN, bytes, expiry: Some(Wall(5)), margin_ms: 0 });
        RegisterState { stamp: Stamp(9), changed: Stamp(7), value }
    }

    fn run(
        write: Write,
        condition: Option<Condition>,
        state: &RegisterState,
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
        let add = |delta, state: &RegisterState| {
            run(Write::Increment { delta, ttl_ms: Some(1) }, None, state)
        };
        assert_eq!(add(-3, &RegisterState::default()), Ok(stores("-3", Some(1001))));
        assert_eq!(add(2, &holding("40")), Ok(stores("42", Some(5))));
        assert_eq!(add(1, &holding(&i64::MAX.to_string())), Err(RegisterError::Overflow));
        assert_eq!(add(i64::MIN, &holding("-1")), Err(RegisterError::Overflow));
        for text in ["", "+1", "01", "-0", " 1", "1.0", "9223372036854775808"] {
            assert_eq!(add(1, &holding(text)), Err(RegisterError::NotAnInteger), "{text:?}");
        }
    }

    #[test]
    fn conditions_see_a_deleted_register_as_absent() {
        let (present, deleted) = (holding(""), RegisterState { value: None, ..holding("") });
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
    fn a_set_replaces_the_ttl_unless_keep_ttl_is_given() {
        let set = |keep_ttl| Write::Set { kind: 0, value: "v".into(), ttl_ms: None, keep_ttl };
        assert_eq!(run(set(false), None, &holding("a")), Ok(stores("v", None)));
        assert_eq!(run(set(true), None, &holding("a")), Ok(stores("v", Some(5))));
        let expire = Write::Expire { ttl_ms: Some(8) };
        assert_eq!(run(expire.clone(), None, &holding("a")), Ok(stores("a", Some(1008))));
        assert_eq!(run(expire, None, &RegisterState::default()), Ok(Step::ConditionFailed));
    }

    #[test]
    fn only_canonical_decimal_text_parses_as_an_integer() {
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
    fn a_collection_can_be_deleted_but_not_read_incremented_or_compared() {
        let mut state = holding("1");
        state.value.as_mut().unwrap().kind = 1;
        let wrong = Err(RegisterError::WrongType);
        assert_eq!(state.plain().map(|_| Step::Keep), wrong);
        assert_eq!(run(Write::Increment { delta: 1, ttl_ms: None }, None, &state), wrong);
        assert_eq!(run(Write::Delete, Some(Condition::Value("1".into())), &state), wrong);
        assert_eq!(run(Write::Delete, None, &state), Ok(Step::Store(None)));
    }
}
