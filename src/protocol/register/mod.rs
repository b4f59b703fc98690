//! Registers: keys in a second key space, on which every operation is linearizable.
//!
//! This module has their keys, states and operations. `worker::registers` has the protocol.

mod collection;
mod evaluation;
mod key;
mod operation;
mod place;
mod program;
mod score;
mod state;
pub(crate) mod window;

pub(crate) use self::collection::{Kind, element_bytes, encode_elements};
pub(crate) use self::evaluation::{Evaluation, Job, Queued, Stamps};
pub(crate) use self::key::{RegisterKey, belongs_to};
pub(crate) use self::operation::{
    Answer, Condition, Operation, REPEATED_BYTES_MAX, Refusal, RegisterError, RegisterResult,
    Request, Status, Write, integer,
};
pub(crate) use self::place::{Access, Claim, Place, PlaceId, Reservation};
pub(crate) use self::program::{Effort, Extras, Interpreter, Output, Program, Step, Time};
pub(crate) use self::score::Score;
pub(crate) use self::state::{Ballot, Purpose, State, Value, is_register};
