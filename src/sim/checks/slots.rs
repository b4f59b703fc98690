//! Splits the transactions, queries and other calls of one slot into steps on its registers, and judges them.

use super::atomicity::{self, Call, Guard, Kind};
use super::observed::{Observed, condition_of, output};
use crate::collections::SmallSet;
use crate::linearizability::{self, Change, Condition, Input, Output, Verdict};
use crate::protocol::register::{
    Answer, Operation, Query, QueryPage, RegisterKey, Status, StepResults, TransactionBody,
    TransactionStep, Write,
};
use crate::protocol::scan::Direction;
use crate::sim::model::history::RegisterCall;
use crate::sim::model::program;

/// An answer that is wrong in any order.
struct Malformed;

/// Builds one call.
struct Splitter<'a> {
    observed: Observed<'a>,
    /// All registers that the calls name, in order. Their positions are their numbers.
    keys: &'a [&'a RegisterKey],
    call: Call,
}

/// Judges the calls with these numbers. A violation has an index into them.
pub(super) fn judge(observed: Observed<'_>, numbers: &[usize]) -> Verdict {
    let records = numbers.iter().map(|&number| &observed.world.history.registers[number]);
    let keys: SmallSet<&RegisterKey> = records.clone().flat_map(named_keys).collect();
    let keys: Vec<_> = keys.into_iter().collect();
    let mut indexes = Vec::new();
    let mut calls = Vec::new();
    for (index, record) in records.enumerate() {
        match split(observed, &keys, record) {
            Ok(None) => {}
            Ok(Some(call)) => {
                indexes.push(index);
                calls.push(call);
            }
            Err(Malformed) => return Verdict::Violated(index),
        }
    }
    match atomicity::check(&calls, keys.len()) {
        Verdict::Violated(at) => Verdict::Violated(indexes[at]),
        verdict => verdict,
    }
}

fn named_keys(record: &RegisterCall) -> &[RegisterKey] {
    match &record.request.operation {
        Operation::Transact(transaction) => transaction.keys(),
        Operation::Query(_) => &[],
        _ => std::slice::from_ref(&record.request.key),
    }
}

fn split(
    observed: Observed<'_>,
    keys: &[&RegisterKey],
    record: &RegisterCall,
) -> Result<Option<Call>, Malformed> {
    let Some((end, answer)) = observed.outcome(record) else { return Ok(None) };
    let call = Call {
        begin: record.begin,
        end,
        kind: Kind::Transaction,
        is_answered: answer.is_some(),
        guards: Vec::new(),
        steps: Vec::new(),
    };
    let mut splitter = Splitter { observed, keys, call };
    match &record.request.operation {
        Operation::Transact(transaction) => match transaction.body() {
            TransactionBody::Steps(steps) => splitter.steps(transaction.keys(), steps, answer)?,
            TransactionBody::Program(it) => {
                splitter.program(transaction.keys(), it.writes, answer)?;
            }
        },
        Operation::Query(query) => {
            splitter.call.kind = Kind::Query;
            splitter.query(&record.request.key, query, answer.ok_or(Malformed)?)?;
        }
        _ => {
            let Some(step) = observed.call(record) else { return Ok(None) };
            splitter.call.kind = Kind::Single;
            splitter.push(&record.request.key, step.input, step.output);
        }
    }
    Ok(Some(splitter.call))
}

impl Splitter<'_> {
    fn steps(
        &mut self,
        keys: &[RegisterKey],
        steps: &[TransactionStep],
        answer: Option<&Answer>,
    ) -> Result<(), Malformed> {
        let answers = match answer.map(|it| StepResults::decode(it.value.clone())) {
            None => Vec::new(),
            Some(Ok(StepResults::Answers(answers))) if answers.len() == steps.len() => answers,
            // Simulated clients store only integers, so no step is rejected.
            Some(_) => return Err(Malformed),
        };
        let written = answers.iter().filter(|it| it.status == Status::Changed && it.version > 0);
        if written.map(|it| it.version).collect::<SmallSet<_>>().len() > 1 {
            return Err(Malformed);
        }
        let has_failed = answers.iter().any(|it| it.status == Status::ConditionFailed);
        for (index, (key, step)) in keys.iter().zip(steps).enumerate() {
            let answer = answers.get(index);
            if let Some(condition) = guard_of(step) {
                let holds = answer.is_none_or(|it| it.status != Status::ConditionFailed);
                self.call.guards.push(Guard { register: self.number(key), condition, holds });
            }
            let input = match &step.write {
                Some(write) if !has_failed => Input::Write(self.observed.change(write), None),
                Some(_) | None => Input::Read,
            };
            let output = answer.map(|answer| output(&input, answer));
            self.push(key, input, output);
        }
        Ok(())
    }

    /// The program shows all its registers, and then adds one to each if it `writes`.
    fn program(
        &mut self,
        keys: &[RegisterKey],
        writes: bool,
        answer: Option<&Answer>,
    ) -> Result<(), Malformed> {
        if let Some(answer) = answer {
            let shown = program::shown(&answer.value).filter(|it| it.len() == keys.len());
            for (key, (version, value)) in keys.iter().zip(shown.ok_or(Malformed)?) {
                self.push(key, Input::Read, Some(Output::Saw { version, value: value.into() }));
            }
        }
        for key in keys.iter().filter(|_| writes) {
            let output = answer.map(|it| Output::Wrote { version: it.version, value: None });
            self.push(key, Input::Write(Change::Increment(1), None), output);
        }
        Ok(())
    }

    /// A page reads every register that it covers. Those that it leaves out do not exist.
    fn query(
        &mut self,
        prefix: &RegisterKey,
        query: &Query,
        answer: &Answer,
    ) -> Result<(), Malformed> {
        let page = QueryPage::decode(answer.value.clone()).map_err(|_| Malformed)?;
        let prefix = &prefix.stored().bytes()[..];
        let mut keys = self.keys.to_vec();
        if query.direction == Direction::Backward {
            keys.reverse();
        }
        let mut items = page.items.iter().peekable();
        for key in keys {
            let Some(sort) = key.stored().bytes().strip_prefix(prefix) else { continue };
            if sort < &query.start[..] || query.end.as_ref().is_some_and(|end| sort >= &end[..]) {
                continue;
            }
            let item = items.next_if(|it| it.sort == sort);
            let (version, value) =
                item.map(|it| (it.version, it.value.to_vec())).unwrap_or_default();
            self.push(key, Input::Read, Some(Output::Saw { version, value }));
            if page.last.as_deref() == Some(sort) {
                break;
            }
        }
        let is_sound = items.next().is_none() && page.items.len() <= query.limit as usize;
        is_sound.then_some(()).ok_or(Malformed)
    }

    fn push(&mut self, key: &RegisterKey, input: Input, output: Option<Output>) {
        let Call { begin, end, .. } = self.call;
        let register = self.number(key);
        self.call.steps.push((register, linearizability::Call { begin, end, input, output }));
    }

    fn number(&self, key: &RegisterKey) -> usize {
        self.keys.binary_search(&key).expect("every named key is listed")
    }
}

/// An Expire fails if its register does not exist. Simulated clients give it no other condition.
fn guard_of(step: &TransactionStep) -> Option<Condition> {
    match step.write {
        Some(Write::Expire { .. }) => Some(Condition::Exists(true)),
        _ => step.condition.as_ref().map(condition_of),
    }
}
