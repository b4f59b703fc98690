//! Builds a record from the named columns of a row, as the flags describe it.
//!
//! A record is named by a key, or, if it is an *item*, by a group and a sort key. A *counter* is a column that becomes
//! a register of its own. A *doubt* marks a row with several possible readings, and fails the import unless a flag
//! settles it.

mod expiry;
mod join;
mod record_of;
pub mod value;

pub use self::record_of::{Mapping, position};
