//! Programs: operations that the core routes, orders and stores, but does not understand.
//!
//! The proposer passes a program's code to the node's [`Interpreter`]. The Redis port runs its commands,
//! transactions and scripts this way, so that each is one atomic operation.

use bytes::Bytes;

use super::state::{State, Value};
use crate::types::Wall;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub(crate) code: Bytes,
    /// If false, the program may run more than once, and nothing that it stores is kept.
    pub(crate) writes: bool,
}

/// Runs a program's code on a state that has not expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interpreter(pub(crate) fn(&Bytes, &State, Time) -> (Step, Bytes));

/// The proposer's time. The two differ only while the members' clocks disagree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    /// Values that expire by then have expired.
    pub(crate) earliest: Wall,
    /// A TTL counts from then.
    pub(crate) latest: Wall,
}

/// What an operation does to a state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Keep,
    ConditionFailed,
    Store(Option<Value>),
}

impl Default for Interpreter {
    /// Runs nothing, and has no output.
    fn default() -> Self {
        Self(|_, _, _| (Step::Keep, Bytes::new()))
    }
}

impl Program {
    /// Returns the step and the program's output.
    pub(crate) fn run(&self, interpreter: Interpreter, state: &State, time: Time) -> (Step, Bytes) {
        let (step, output) = interpreter.0(&self.code, state, time);
        (if self.writes { step } else { Step::Keep }, output)
    }
}
