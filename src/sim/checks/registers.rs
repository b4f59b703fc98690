//! Judges the register calls of a run with the linearizability checker.

use std::collections::BTreeMap;

use super::pipelines;
use crate::linearizability::{self, Call, Change, Condition, Input, Output, Verdict};
use crate::protocol::register::{
    self, Answer, Operation, RegisterError, RegisterKey, Status, Write,
};
use crate::sim::model::history::RegisterCall;
use crate::sim::world::state::World;

/// Which parts of the guarantee hold under the faults of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guarantees {
    /// False if clocks are stepped or differ.
    pub(crate) ttls: bool,
    /// False if records are corrupted, because a repair message can then outlive its source.
    pub(crate) settling: bool,
}

/// The verdicts on the registers of a run.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    pub(crate) checked: u64,
    pub(crate) undecided: u64,
    pub(crate) violations: Vec<String>,
}

impl World {
    pub(crate) fn judge_registers(&self, guarantees: Guarantees) -> Histories {
        let mut by_key: BTreeMap<&RegisterKey, (Vec<usize>, Vec<Call>)> = BTreeMap::new();
        for (number, record) in self.history.registers.iter().enumerate() {
            if let Some(call) =
                self.observed(record, guarantees).filter(|_| record.pipeline.is_none())
            {
                let (numbers, calls) = by_key.entry(&record.request.key).or_default();
                numbers.push(number);
                calls.push(call);
            }
        }
        let mut histories = Histories::default();
        for (numbers, calls) in by_key.values() {
            histories.checked += 1;
            match linearizability::check(calls) {
                Verdict::Linearizable => {}
                Verdict::Undecided => histories.undecided += 1,
                Verdict::Violated(at) => {
                    let RegisterCall { request, end, .. } = &self.history.registers[numbers[at]];
                    let call = numbers[at];
                    histories
                        .violations
                        .push(format!("no order explains call {call}: {request:?} → {end:?}"));
                }
            }
        }
        histories.violations.extend(pipelines::judge(&self.history.pipelines));
        histories
    }

    /// What the client knows of a call. `None` if it certainly had no effect and showed nothing.
    fn observed(&self, record: &RegisterCall, guarantees: Guarantees) -> Option<Call> {
        let operation = &record.request.operation;
        let (end, output) = match &record.end {
            Some((end, Some(Ok(answer)))) => (*end, Some(output(operation, answer))),
            _ if !operation.is_write() => return None,
            Some((_, Some(Err(error)))) if *error != RegisterError::Unknown => return None,
            Some((end, Some(_))) if guarantees.settling => (*end, None),
            // The connection broke. A forwarded write can start until its deadline.
            Some((end, None)) if guarantees.settling => (end + self.paced(record.timeout), None),
            Some(_) | None => (u64::MAX, None),
        };
        // A TTL counts from the start of a millisecond.
        let ttl = |ms: &Option<u64>| {
            ms.map(|ms| if guarantees.ttls { self.paced((ms - 1) * 1000) } else { 0 })
        };
        let input = match operation {
            Operation::Get | Operation::Watch { .. } => Input::Read,
            Operation::Fence(_) => return None,
            // The simulator's only program.
            Operation::Run(_) => Input::Write(Change::Increment(1), None),
            Operation::Write(write, condition) => {
                let change = match write {
                    Write::Set { value, ttl_ms, .. } => {
                        Change::Set { value: value.to_vec(), ttl: ttl(ttl_ms) }
                    }
                    Write::Delete => Change::Delete,
                    Write::Increment { delta, .. } => Change::Increment(*delta),
                    Write::Expire { ttl_ms } => Change::Expire { ttl: ttl(ttl_ms) },
                };
                Input::Write(change, condition.as_ref().map(condition_of))
            }
        };
        Some(Call { begin: record.begin, end, input, output })
    }
}

fn condition_of(condition: &register::Condition) -> Condition {
    match condition {
        register::Condition::Exists(exists) => Condition::Exists(*exists),
        register::Condition::Version(version) => Condition::Version(*version),
        register::Condition::Value(value) => Condition::Value(value.to_vec()),
    }
}

fn output(operation: &Operation, answer: &Answer) -> Output {
    let (version, value) = (answer.version, answer.value.to_vec());
    let has_value =
        matches!(operation, Operation::Write(Write::Increment { .. }, _) | Operation::Run(_));
    match answer.status {
        Status::Unchanged | Status::ConditionFailed => Output::Saw { version, value },
        Status::Changed => Output::Wrote { version, value: has_value.then_some(value) },
    }
}
