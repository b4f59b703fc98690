//! Programs: operations that the core routes, orders and stores, but does not understand.
//!
//! The proposer passes a program's code to the node's [`Interpreter`]. The Redis port runs its commands,
//! transactions and scripts this way, so that each is one atomic operation.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::Wall;

use super::key::RegisterKey;
use super::state::{RegisterState, Value};
use crate::broadcast::publish::{Content, Position};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    pub code: Bytes,
    /// If false, the program may run more than once, and nothing that it stores is kept.
    pub writes: bool,
}

/// Runs a program's code on states that have not expired. Returns `None` if that needs more effort.
#[derive(Clone, Copy, Debug)]
pub struct Interpreter {
    pub on_key: fn(&Bytes, &RegisterState, Time, Effort) -> Option<Output>,
    /// For a transaction. It gets a state for each key, and returns a step for each.
    pub on_keys: OnKeys,
}

pub type OnKeys =
    fn(&Bytes, &[RegisterKey], &[RegisterState], Time, Effort) -> Option<Output<Vec<Step>>>;

/// What a program does to the state, and what it returns.
pub struct Output<S = Step> {
    pub step: S,
    pub bytes: Bytes,
    pub extras: Option<Box<Extras>>,
}

/// What the core must know of a program's output. Most programs have none of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// Whether it has stopped early. The coordinator then sends the rest.
    pub is_partial: bool,
    /// What must be published in the order of the register's commits.
    pub messages: Vec<Content>,
    /// The position of those messages among all that their connection has sent.
    pub sent: Position,
    /// How many subscriptions each has reached, if the proposer has published them and most nodes have
    /// confirmed that. Only this is sent to the coordinator.
    pub receivers: Vec<usize>,
}

/// How much CPU time and memory a program may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// It runs under the worker's lock, and must not start a script.
    Inline,
    /// Each script gets [`Self::SLICE`] and [`Self::QUICK_BYTES`].
    Quick,
    /// Scripts run up to their own time limit. Every program has a result.
    Full {
        /// The memory that each may allocate.
        script_bytes: usize,
    },
}

/// The proposer's time. The two differ only while the members' clocks disagree.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    /// Values that expire by then have expired.
    pub earliest: Wall,
    /// A TTL counts from then.
    pub latest: Wall,
}

/// What an operation does to a state.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Keep,
    ConditionFailed,
    Store(Option<Value>),
    /// The same, with an expiry that the client gave as a point in time. It is never postponed.
    StoreUntil(Option<Value>),
}

impl<S> Output<S> {
    pub fn new(step: S, bytes: Bytes) -> Self {
        Self { step, bytes, extras: None }
    }
}

impl Effort {
    /// The most that any node allows.
    pub const FULL: Self = Self::Full { script_bytes: Self::FULL_BYTES_MAX };
    pub const FULL_BYTES_MAX: usize = 64 << 20;
    /// Enough for a script that reads or writes a value of the default size limit.
    pub const QUICK_BYTES: usize = 2 << 20;
    /// A script for a lock or a rate limit takes a few percent of this.
    pub const SLICE: Duration = Duration::from_millis(1);
}

impl Default for Interpreter {
    /// Runs nothing, and has no output.
    fn default() -> Self {
        Self {
            on_key: |_, _, _, _| Some(Output::new(Step::Keep, Bytes::new())),
            on_keys: |_, _, _, _, _| Some(Output::new(Vec::new(), Bytes::new())),
        }
    }
}

impl Program {
    pub fn run(
        &self,
        interpreter: Interpreter,
        state: &RegisterState,
        time: Time,
        effort: Effort,
    ) -> Option<Output> {
        let output = (interpreter.on_key)(&self.code, state, time, effort)?;
        Some(if self.writes { output } else { Output { step: Step::Keep, ..output } })
    }

    pub(super) fn run_on_keys(
        &self,
        interpreter: Interpreter,
        keys: &[RegisterKey],
        states: &[RegisterState],
        time: Time,
        effort: Effort,
    ) -> Option<Output<Vec<Step>>> {
        let output = (interpreter.on_keys)(&self.code, keys, states, time, effort)?;
        Some(if self.writes { output } else { Output { step: Vec::new(), ..output } })
    }
}
