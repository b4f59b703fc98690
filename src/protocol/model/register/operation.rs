//! Requests, and the operations that they ask for.

use bytes::Bytes;
use coterie_base::Wall;

use super::change::{Condition, Write};
use super::key::RegisterKey;
use super::place::Place;
use super::program::{Effort, Interpreter, Output, Program, Step, Time};
use super::query::Query;
use super::result::{Answer, RegisterError, Status};
use super::state::{Ballot, RegisterState};
use super::transaction::Transaction;
use crate::allowance::Allowance;
use crate::ring::zones::MinZones;

/// A watch that sees no change leaves out a larger value. Idle watches would otherwise fill the links.
pub const REPEATED_BYTES_MAX: usize = 1024;

/// A client's request for one register, or for several of its slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub key: RegisterKey,
    pub operation: Operation,
    pub allowance: Allowance,
    /// Set by the first router, for writes only.
    pub min_zones: MinZones,
    /// The place that it fills.
    pub place: Option<Box<Place>>,
    /// Whether an operation on one register runs even if its unit is closed for a restore. Transactions ignore it.
    pub is_restore: bool,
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
    /// Changes nothing, but runs only under a higher ballot than this.
    Fence(Ballot),
    /// The request's key is the transaction's first.
    Transact(Box<Transaction>),
    /// The request's key is the prefix of the range.
    Query(Box<Query>),
}

impl Request {
    /// A request with an unlimited allowance.
    pub fn new(key: RegisterKey, operation: Operation) -> Self {
        let (allowance, min_zones) = (Allowance::UNLIMITED, MinZones::One);
        Self { key, operation, allowance, min_zones, place: None, is_restore: false }
    }

    pub fn transact(transaction: Transaction) -> Self {
        Self::new(transaction.key().clone(), Operation::Transact(Box::new(transaction)))
    }
}

impl Operation {
    pub fn is_write(&self) -> bool {
        match self {
            Self::Get | Self::Watch { .. } | Self::Fence(_) | Self::Query(_) => false,
            Self::Write(..) => true,
            Self::Run(program) => program.writes,
            Self::Transact(transaction) => transaction.is_write(),
        }
    }

    pub fn is_watch(&self) -> bool {
        matches!(self, Self::Watch { .. })
    }

    /// Whether neither its effect nor its answer depends on the register's state.
    pub fn is_blind(&self) -> bool {
        matches!(self, Self::Write(Write::Set { keep_ttl: false, .. }, None))
    }

    /// Whether it concerns several registers, and so runs in a turn.
    pub fn needs_turn(&self) -> bool {
        matches!(self, Self::Transact(_) | Self::Query(_))
    }

    /// The bytes of the values that it carries.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Get | Self::Watch { .. } | Self::Fence(_) | Self::Query(_) => 0,
            Self::Run(program) => program.code.len(),
            Self::Write(write, condition) => {
                write.value_bytes() + condition.as_ref().map_or(0, Condition::value_bytes)
            }
            Self::Transact(transaction) => transaction.value_bytes(),
        }
    }

    /// For how many microseconds its answer may be held back.
    pub fn hold(&self) -> u64 {
        if let Self::Watch { micros, .. } = self { *micros } else { 0 }
    }

    /// Returns `None` if a program needs more effort. `state` must not have expired.
    pub fn evaluate(
        &self,
        state: &RegisterState,
        time: Time,
        interpreter: Interpreter,
        effort: Effort,
    ) -> Result<Option<Output>, RegisterError> {
        let step = match self {
            Self::Get | Self::Watch { .. } => state.plain().map(|_| Step::Keep)?,
            Self::Fence(_) => Step::Keep,
            Self::Write(write, condition) => write.evaluate(condition.as_ref(), state, time)?,
            Self::Run(program) => return Ok(program.run(interpreter, state, time, effort)),
            Self::Transact(_) | Self::Query(_) => unreachable!("it runs in a turn"),
        };
        Ok(Some(Output::new(step, Bytes::new())))
    }

    /// The answer of this operation, which has left `state` at the time `now`.
    pub fn answer(
        &self,
        status: Status,
        output: Bytes,
        state: &RegisterState,
        now: Wall,
    ) -> Answer {
        let is_omitted = match self {
            Self::Run(_) | Self::Transact(_) | Self::Query(_) => {
                return Answer::with_output(status, state.changed.0, output);
            }
            Self::Write(Write::Set { .. } | Write::Expire { .. } | Write::Fill { .. }, _) => {
                status == Status::Changed
            }
            Self::Watch { version, .. } => {
                *version == state.version() && state.size() > REPEATED_BYTES_MAX
            }
            Self::Fence(_) => true,
            Self::Get | Self::Write(Write::Delete | Write::Increment { .. }, _) => false,
        };
        let answer = Answer::showing(status, state, now);
        if is_omitted { Answer { value: Bytes::new(), ..answer } } else { answer }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Time = Time { earliest: Wall(1000), latest: Wall(1000) };

    #[test]
    fn a_program_that_may_be_resent_stores_nothing() {
        let deletes = Interpreter {
            on_key: |code, _, _, _| Some(Output::new(Step::Store(None), code.clone())),
            ..Interpreter::default()
        };
        let run = |writes| {
            let operation = Operation::Run(Program { code: "code".into(), writes });
            let output =
                operation.evaluate(&RegisterState::default(), TIME, deletes, Effort::Inline);
            output.unwrap().map(|it| (it.step, it.bytes)).unwrap()
        };
        assert_eq!(run(true), (Step::Store(None), "code".into()));
        assert_eq!(run(false), (Step::Keep, "code".into()));
    }
}
