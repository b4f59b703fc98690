//! Registers: keys in a second key space, on which every operation is linearizable.
//!
//! This module has their keys, states and operations. `worker::registers` has the protocol.

mod defect;
mod key;
mod operation;
mod state;

pub(crate) use self::defect::RegisterDefect;
pub(crate) use self::key::RegisterKey;
pub(crate) use self::operation::{
    Answer, Condition, Operation, Refusal, RegisterError, RegisterResult, Request, Status, Step,
    Write,
};
#[cfg(test)]
pub(crate) use self::state::Value;
pub(crate) use self::state::{Ballot, Purpose, State, is_register};
