//! Registers: keys in a second key space, on which every operation is linearizable.
//!
//! This module has their keys, states and operations. `worker::registers` has the protocol.
//!
//! - The *proposer* is the one replica that runs all operations of a partition. A *ballot* numbers its *term*.
//! - A *stamp* is a ballot and a sequence number. A register's *version* is the stamp of its last change.
//! - A name hashes to a Redis Cluster *slot*. If it has a *hash tag*, the text in braces, only that text is hashed.
//! - A *group* is the registers whose names share a prefix with a hash tag. They are its *items*.
//! - A *turn* runs transactions and queries, while the proposer holds back all other requests for their slots.
//! - A *place* is a reservation in the queue of one register.
//! - A *unit* is a group, or the other registers of a hash tag. A restore *closes* it to clients while it is half
//!   written.
//! - An *allowance* is the size of the largest value or result that a request may move.
//! - A *promise* is the highest ballot that a replica has agreed to. A *fence* is an operation that only forces a
//!   higher ballot.
//! - A *program* is a Redis command or script. Its *effort* is the CPU time and memory that it may take.

mod change;
mod collection;
mod evaluation;
mod journal;
mod key;
mod mark;
pub mod multi_read;
mod operation;
mod place;
mod program;
mod query;
mod range;
mod result;
mod score;
mod snapshot;
mod state;
mod transaction;
pub mod window;
mod workspace;

pub use self::change::{Condition, Write, integer};
pub use self::collection::{Kind, element_bytes, encode_elements};
pub use self::evaluation::Job;
pub(crate) use self::evaluation::{Evaluation, Queued, Stamps};
pub use self::journal::{ClosedUnit, Journal};
pub use self::key::{RegisterKey, belongs_to};
pub use self::mark::{JournalMark, is_one_instant};
pub use self::operation::{Operation, REPEATED_BYTES_MAX, Request};
pub use self::place::{Access, Claim, Place, PlaceId, Reservation};
pub use self::program::{Effort, Extras, Interpreter, Output, Program, Step, Time};
pub use self::query::{Form, PageInstant, Query, QueryItem, QueryPage};
pub(crate) use self::query::{Listing, Loaded, LocalCopy};
pub use self::range::{RangeAction, RangeStep, Ranges, SortRange, TurnLimit, digest};
pub use self::result::{Answer, Refusal, RegisterError, RegisterResult, Status};
pub use self::score::Score;
pub(crate) use self::snapshot::Kept;
pub use self::snapshot::{Hold, KeptPage, Rewound, SnapshotId};
pub use self::state::{Ballot, RegisterState, Value};
pub(crate) use self::state::{Purpose, expiry_of, is_register, without_restamp};
pub use self::transaction::{StepResults, Transaction, TransactionBody, TransactionStep};
pub(crate) use self::workspace::Workspace;
