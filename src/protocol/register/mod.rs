//! Registers: keys in a second key space, on which every operation is linearizable.
//!
//! This module has their keys, states and operations. `worker::registers` has the protocol.

mod change;
mod collection;
mod evaluation;
mod journal;
mod key;
mod mark;
mod operation;
mod place;
mod program;
mod query;
mod range;
mod result;
mod score;
mod state;
mod transaction;
pub(crate) mod window;
mod workspace;

pub(crate) use self::change::{Condition, Write, integer};
pub(crate) use self::collection::{Kind, element_bytes, encode_elements};
pub(crate) use self::evaluation::{Evaluation, Job, Queued, Stamps};
pub(crate) use self::journal::Journal;
pub use self::key::RegisterKey;
pub(crate) use self::key::belongs_to;
pub(crate) use self::mark::{Mark, is_one_instant};
pub use self::operation::Request;
pub(crate) use self::operation::{Operation, REPEATED_BYTES_MAX};
pub use self::place::{Access, Claim, Place, PlaceId, Reservation};
pub(crate) use self::program::{Effort, Extras, Interpreter, Output, Step};
pub use self::program::{Program, Time};
pub(crate) use self::query::{Form, Listing, PageInstant, Query, QueryItem, QueryPage};
pub(crate) use self::range::{RangeAction, RangeStep, Ranges, Snapshot, SortRange, digest};
pub use self::result::{Answer, Refusal, RegisterError, RegisterResult, Status};
pub(crate) use self::score::Score;
pub(crate) use self::state::{Ballot, Purpose, State, Value, is_register};
pub(crate) use self::transaction::{StepResults, Transaction, TransactionBody, TransactionStep};
pub(crate) use self::workspace::Workspace;
