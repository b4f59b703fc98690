//! What a worker stores beside records.

mod change_log;
pub mod lost;
mod meta;

pub use self::change_log::Concatenation;
pub(crate) use self::change_log::{ChangeLogEntry, LOG_PREFIX, Position, Slot, Stream};
pub(crate) use self::meta::DUE_PREFIX;
pub use self::meta::{partition_key, partition_of};
