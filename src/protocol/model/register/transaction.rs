//! Transactions: operations that read and change several registers of one slot at a single instant.

use std::collections::BTreeSet;

use bytes::{BufMut as _, Bytes};
use coterie_base::{InsertAll as _, Stamp};

use super::change::{Condition, Write};
use super::key::RegisterKey;
use super::program::{Effort, Interpreter, Output, Program, Step, Time};
use super::range::{RangeResults, Ranges, TurnLimit};
use super::result::{Answer, RegisterError, Status};
use super::state::RegisterState;
use super::workspace::Workspace;
use crate::allowance::Allowance;
use crate::codec::{DecodeError, Reader, Write as _, decode_listed, encode_listed};

/// Invariant: it has distinct keys of one slot. Without ranges, they are 1 to [`Self::KEYS_MAX`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    keys: Vec<RegisterKey>,
    body: TransactionBody,
    /// Also set without a step on a range, if it has bounds on counters or many keys.
    ranges: Option<Box<Ranges>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionBody {
    /// One for each key. The answer's value holds [`StepResults`].
    Steps(Vec<TransactionStep>),
    /// The answer's value is its output.
    Program(Program),
}

/// Without a write, it reads its register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionStep {
    pub condition: Option<Condition>,
    pub write: Option<Write>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepResults {
    /// One for each step, and then for each range. If a condition has failed, all show the unchanged states.
    Answers(Vec<Answer>),
    /// The step with this index cannot run on its register's value. Nothing was changed.
    Rejected(usize, RegisterError),
}

/// Encoded by position.
const REJECTIONS: [RegisterError; 3] =
    [RegisterError::NotAnInteger, RegisterError::Overflow, RegisterError::WrongType];

impl Transaction {
    pub const KEYS_MAX: usize = 256;
    /// The total size of its registers' values, both before and after it. A replay must fit the disk's reserve.
    pub const BYTES_MAX: usize = 4 << 20;

    /// `None` unless the keys meet the invariant, and any steps are as many as the keys.
    pub fn new(keys: Vec<RegisterKey>, body: TransactionBody) -> Option<Self> {
        let fits = (1..=Self::KEYS_MAX).contains(&keys.len());
        Some(Self { keys, body, ranges: None }).filter(|it| fits && it.is_valid())
    }

    /// The same with steps on ranges. It can have as many keys as a range, or none.
    pub fn with_ranges(
        keys: Vec<RegisterKey>,
        steps: Vec<TransactionStep>,
        ranges: Ranges,
    ) -> Option<Self> {
        let fits = keys.len() <= TurnLimit::ITEMS_MAX
            && ranges.steps.len() <= Ranges::STEPS_MAX
            && (ranges.steps.is_empty() || ranges.group.tag().is_some());
        // A step that closes or reopens a unit must be alone. It takes effect first, and no later failure undoes it.
        let fits = fits && (ranges.on_unit().is_none() || keys.len() + ranges.steps.len() == 1);
        let (body, ranges) = (TransactionBody::Steps(steps), Some(Box::new(ranges)));
        Some(Self { keys, body, ranges }).filter(|it| fits && it.is_valid())
    }

    /// The key of its request.
    pub fn key(&self) -> &RegisterKey {
        self.ranges.as_ref().map_or_else(|| &self.keys[0], |ranges| &ranges.group)
    }

    pub fn ranges(&self) -> Option<&Ranges> {
        self.ranges.as_deref()
    }

    /// For seeded defects.
    pub(crate) fn conditions_mut(&mut self) -> impl Iterator<Item = &mut Condition> {
        let steps =
            if let TransactionBody::Steps(it) = &mut self.body { &mut it[..] } else { &mut [] };
        steps.iter_mut().filter_map(|step| step.condition.as_mut())
    }

    pub fn keys(&self) -> &[RegisterKey] {
        &self.keys
    }

    pub fn body(&self) -> &TransactionBody {
        &self.body
    }

    pub fn is_write(&self) -> bool {
        match &self.body {
            TransactionBody::Steps(steps) => {
                let mut ranges = self.ranges.iter().flat_map(|it| &it.steps);
                steps.iter().any(|step| step.write.is_some())
                    || ranges.any(|step| step.action.is_write())
            }
            TransactionBody::Program(program) => program.writes,
        }
    }

    /// The bytes of the values that it carries.
    pub fn value_bytes(&self) -> usize {
        match &self.body {
            TransactionBody::Steps(steps) => steps.iter().map(TransactionStep::value_bytes).sum(),
            TransactionBody::Program(program) => program.code.len(),
        }
    }

    /// Refuses a transaction whose values total more than `BYTES_MAX`, or more than its allowance.
    pub(crate) fn admit(bytes: usize, allowance: Allowance) -> Result<(), RegisterError> {
        if bytes > Self::BYTES_MAX {
            return Err(RegisterError::TooLarge);
        }
        Ok(allowance.check(bytes)?)
    }

    pub(super) fn evaluate_ranges(&self, workspace: &Workspace) -> RangeResults {
        let (Some(ranges), TransactionBody::Steps(steps)) = (&self.ranges, &self.body) else {
            return RangeResults::default();
        };
        let written = self.keys.iter().zip(steps).filter(|it| it.1.write.is_some()).map(|it| it.0);
        ranges.evaluate(workspace.all(), &written.insert_all())
    }

    /// What it does to each of its registers, which must not have expired. All changes get `version`.
    /// Returns `None` if a program needs more effort.
    pub(super) fn evaluate(
        &self,
        (states, ranges): (&[RegisterState], &mut RangeResults),
        version: Stamp,
        time: Time,
        interpreter: Interpreter,
        effort: Effort,
    ) -> Option<Output<Vec<Step>>> {
        match &self.body {
            TransactionBody::Steps(steps) => {
                let (effects, results) = evaluate_steps(steps, states, ranges, version, time);
                Some(Output::new(effects, results.encode()))
            }
            TransactionBody::Program(program) => {
                program.run_on_keys(interpreter, &self.keys, states, time, effort)
            }
        }
    }

    fn is_valid(&self) -> bool {
        let (keys, slot) = (&self.keys, self.key().own_slot());
        !matches!(&self.body, TransactionBody::Steps(steps) if steps.len() != keys.len())
            && keys.iter().all(|key| key.own_slot() == slot)
            && keys.iter().insert_all::<BTreeSet<_>>().len() == keys.len()
    }
}

impl TransactionStep {
    pub fn value_bytes(&self) -> usize {
        self.write.as_ref().map_or(0, Write::value_bytes)
            + self.condition.as_ref().map_or(0, Condition::value_bytes)
    }

    fn evaluate(&self, state: &RegisterState, time: Time) -> Result<Step, RegisterError> {
        match (&self.write, &self.condition) {
            (Some(write), condition) => write.evaluate(condition.as_ref(), state, time),
            (None, Some(condition)) if !condition.holds(state)? => Ok(Step::ConditionFailed),
            (None, _) => state.plain().map(|_| Step::Keep),
        }
    }
}

impl StepResults {
    pub fn decode(value: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(value);
        if r.bool()? {
            let step = usize::try_from(r.varint()?).map_err(|_| DecodeError::Malformed("step"))?;
            return Ok(Self::Rejected(step, decode_listed(&REJECTIONS, &mut r)?));
        }
        let mut answers = Vec::new();
        while !r.is_at_end() {
            answers.push(Answer {
                status: decode_listed(&Status::ALL, &mut r)?,
                version: r.u64()?,
                value: r.bytes()?,
                ttl_ms: Some(r.varint()?).filter(|ttl_ms| *ttl_ms != 0),
                extras: None,
            });
        }
        Ok(Self::Answers(answers))
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.bool(matches!(self, Self::Rejected(..)));
        match self {
            Self::Answers(answers) => {
                for answer in answers {
                    encode_listed(&Status::ALL, answer.status, &mut out);
                    out.put_u64_le(answer.version);
                    out.bytes(&answer.value);
                    out.varint(answer.ttl_ms.unwrap_or(0));
                }
            }
            Self::Rejected(step, error) => {
                out.varint(*step as u64);
                encode_listed(&REJECTIONS, *error, &mut out);
            }
        }
        out.into()
    }
}

/// A failed condition takes precedence over an error, because it may guard the step that has the error.
/// After either, `ranges` deletes nothing.
fn evaluate_steps(
    steps: &[TransactionStep],
    states: &[RegisterState],
    ranges: &mut RangeResults,
    version: Stamp,
    time: Time,
) -> (Vec<Step>, StepResults) {
    let evaluated: Vec<_> =
        steps.iter().zip(states).map(|(step, state)| step.evaluate(state, time)).collect();
    let has_failed = evaluated.contains(&Ok(Step::ConditionFailed))
        || ranges.answers.iter().any(|it| it.status == Status::ConditionFailed);
    if has_failed || evaluated.iter().any(Result::is_err) {
        ranges.deleted.clear();
        for answer in ranges.answers.iter_mut().filter(|it| it.status == Status::Changed) {
            *answer = Answer::with_output(Status::Unchanged, 0, Bytes::new());
        }
    }
    let mut effects = Vec::with_capacity(steps.len());
    for (index, result) in evaluated.into_iter().enumerate() {
        effects.push(match result {
            Ok(Step::ConditionFailed) => Step::ConditionFailed,
            _ if has_failed => Step::Keep,
            Ok(effect) => effect,
            Err(error) => return (Vec::new(), StepResults::Rejected(index, error)),
        });
    }
    let answer = |((step, state), effect): ((&TransactionStep, &RegisterState), &Step)| match effect
    {
        Step::Keep => Answer::showing(Status::Unchanged, state, time.latest),
        Step::ConditionFailed => Answer::showing(Status::ConditionFailed, state, time.latest),
        Step::Store(value) | Step::StoreUntil(value) => {
            let after = RegisterState { stamp: version, changed: version, value: value.clone() };
            let answer = Answer::showing(Status::Changed, &after, time.latest);
            let shows_value = matches!(step.write, Some(Write::Increment { .. }));
            if shows_value { answer } else { Answer { value: Bytes::new(), ..answer } }
        }
    };
    let answers = steps.iter().zip(states).zip(&effects).map(answer);
    let answers = answers.chain(ranges.answers.iter().cloned()).collect();
    (effects, StepResults::Answers(answers))
}

#[cfg(test)]
mod tests {
    use coterie_base::Wall;

    use super::*;
    use crate::model::register::Value;

    const TIME: Time = Time { earliest: Wall(1000), latest: Wall(1000) };
    const ADD: Write = Write::Increment { delta: 1, ttl_ms: None };

    fn holding(text: &'static str) -> RegisterState {
        let value = Value { kind: Value::PLAIN, bytes: text.into(), expiry: None, margin_ms: 0 };
        RegisterState { stamp: Stamp(7), changed: Stamp(7), value: Some(value) }
    }

    fn step(condition: Option<Condition>, write: Option<Write>) -> TransactionStep {
        TransactionStep { condition, write }
    }

    /// The number of registers that change, and the results as a client decodes them.
    fn run(steps: &[TransactionStep], states: &[RegisterState]) -> (usize, StepResults) {
        let (effects, results) =
            evaluate_steps(steps, states, &mut RangeResults::default(), Stamp(9), TIME);
        let changes = effects.iter().filter(|it| matches!(it, Step::Store(_))).count();
        (changes, StepResults::decode(results.encode()).unwrap())
    }

    fn answers(expected: &[(Status, u64, &'static str)]) -> StepResults {
        let answer = |&(status, version, value): &(Status, u64, &'static str)| Answer {
            status,
            version,
            value: value.into(),
            ttl_ms: None,
            extras: None,
        };
        StepResults::Answers(expected.iter().map(answer).collect())
    }

    #[test]
    fn results_are_encoded_as_in_bd75b339() {
        let answer =
            |status| Answer { ttl_ms: Some(300), ..Answer::with_output(status, 5, "v".into()) };
        crate::wire::assert_same_bytes(
            include_str!("../../../../tests/fixtures/bd75b339/wire/step-results.hex"),
            &[
                StepResults::Answers(Status::ALL.map(answer).into()),
                StepResults::Rejected(1, RegisterError::NotAnInteger),
                StepResults::Rejected(2, RegisterError::Overflow),
                StepResults::Rejected(3, RegisterError::WrongType),
            ],
            StepResults::encode,
            |bytes| StepResults::decode(bytes).unwrap(),
        );
    }

    #[test]
    fn all_changes_get_one_version() {
        let steps = [step(None, Some(ADD)), step(None, None), step(None, Some(Write::Delete))];
        let expected =
            [(Status::Changed, 9, "2"), (Status::Unchanged, 7, "b"), (Status::Changed, 0, "")];
        assert_eq!(run(&steps, &["1", "b", "c"].map(holding)), (2, answers(&expected)));
    }

    #[test]
    fn a_failed_condition_changes_nothing_and_shows_every_state() {
        let absent = Some(Condition::Exists(false));
        let steps = [step(None, Some(ADD)), step(None, Some(ADD)), step(absent, None)];
        let expected = [
            (Status::Unchanged, 7, "1"),
            (Status::Unchanged, 7, "b"),
            (Status::ConditionFailed, 7, "c"),
        ];
        assert_eq!(run(&steps, &["1", "b", "c"].map(holding)), (0, answers(&expected)));
    }

    #[test]
    fn a_step_that_cannot_run_changes_nothing_and_is_named() {
        let steps = [step(None, Some(ADD)), step(None, Some(ADD))];
        let rejected = StepResults::Rejected(1, RegisterError::NotAnInteger);
        assert_eq!(run(&steps, &["1", "b"].map(holding)), (0, rejected));
    }

    #[test]
    fn the_keys_must_be_distinct_few_and_of_one_slot() {
        let is_valid = |names: &[String]| {
            let keys = names.iter().map(|it| RegisterKey::new(it.as_bytes()).unwrap()).collect();
            let steps = vec![step(None, None); names.len()];
            Transaction::new(keys, TransactionBody::Steps(steps)).is_some()
        };
        let tagged: Vec<String> = (0..257).map(|number| format!("{{t}}{number}")).collect();
        assert!(is_valid(&tagged[..256]));
        assert!(!is_valid(&tagged) && !is_valid(&[]));
        assert!(!is_valid(&["a".into(), "a".into()]) && !is_valid(&["a".into(), "b".into()]));
    }
}
