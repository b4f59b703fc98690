//! Translates the core's operations and answers into the terms of the linearizability checkers.

use coterie_base::linearizability::{Call, Change, Condition, Input, Output};
use coterie_protocol::model::register;
use coterie_protocol::model::register::{Answer, Operation, RegisterError, Status, Write};

use crate::model::clock::Time;
use crate::model::history::RegisterCall;
use crate::world::state::World;

/// Which parts of the guarantee hold under the faults of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guarantees {
    /// False if clocks are stepped or differ.
    pub(crate) ttls: bool,
    /// False if records are corrupted, because a repair message can then outlive its source.
    /// Transactions are settled even then.
    pub(crate) settling: bool,
}

/// What the clients of a run know.
#[derive(Clone, Copy)]
pub(super) struct Observed<'a> {
    pub(super) world: &'a World,
    pub(super) guarantees: Guarantees,
    /// No answer counts from this time on.
    pub(super) until: Time,
}

impl Observed<'_> {
    /// When a call ended, and its answer unless its outcome is unknown. `None` if it certainly had no
    /// effect and showed nothing.
    pub(super) fn outcome(self, record: &RegisterCall) -> Option<(u64, Option<&Answer>)> {
        let operation = &record.request.operation;
        let is_settled = self.guarantees.settling || operation.needs_turn();
        Some(match record.end.as_ref().filter(|(end, _)| *end < self.until) {
            _ if record.begin >= self.until => return None,
            Some((end, Some(Ok(answer)))) => (*end, Some(answer)),
            _ if !operation.is_write() => return None,
            Some((_, Some(Err(error)))) if *error != RegisterError::Unknown => return None,
            Some((end, Some(_))) if is_settled => (*end, None),
            // The connection broke. A forwarded write can start until its deadline.
            Some((end, None)) if is_settled => (end + self.world.paced(record.timeout), None),
            Some(_) | None => (u64::MAX, None),
        })
    }

    /// A call on a single register.
    pub(super) fn call(self, record: &RegisterCall) -> Option<Call> {
        let (end, answer) = self.outcome(record)?;
        let input = match &record.request.operation {
            Operation::Get | Operation::Watch { .. } => Input::Read,
            Operation::Fence(_) | Operation::Transact(_) | Operation::Query(_) => return None,
            // The simulator's only program.
            Operation::Run(_) => Input::Write(Change::Increment(1), None),
            Operation::Write(write, condition) => {
                Input::Write(self.change(write), condition.as_ref().map(condition_of))
            }
        };
        let output = answer.map(|answer| output(&input, answer));
        Some(Call { begin: record.begin, end, input, output })
    }

    pub(super) fn change(self, write: &Write) -> Change {
        // A TTL counts from the start of a millisecond.
        let ttl = |ms: &Option<u64>| {
            ms.map(|ms| if self.guarantees.ttls { self.world.paced((ms - 1) * 1000) } else { 0 })
        };
        match write {
            Write::Set { value, ttl_ms, .. } | Write::Fill { value, ttl_ms, .. } => {
                Change::Set { value: value.to_vec(), ttl: ttl(ttl_ms) }
            }
            Write::Delete => Change::Delete,
            Write::Increment { delta, .. } => Change::Increment(*delta),
            Write::Expire { ttl_ms } => Change::Expire { ttl: ttl(ttl_ms) },
        }
    }
}

pub(super) fn condition_of(condition: &register::Condition) -> Condition {
    match condition {
        register::Condition::Exists(exists) => Condition::Exists(*exists),
        register::Condition::Version(version) => Condition::Version(*version),
        register::Condition::Value(value) => Condition::Value(value.to_vec()),
        register::Condition::Within(..) => unreachable!("only a step has bounds"),
    }
}

pub(super) fn output(input: &Input, answer: &Answer) -> Output {
    let (version, value) = (answer.version, answer.value.to_vec());
    let has_value = matches!(input, Input::Write(Change::Increment(_), _));
    match answer.status {
        Status::Unchanged | Status::ConditionFailed => Output::Saw { version, value },
        Status::Changed => Output::Wrote { version, value: has_value.then_some(value) },
    }
}
