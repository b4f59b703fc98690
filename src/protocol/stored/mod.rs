//! What a worker stores beside records.
//!
//! A *lane* is a group of partitions that one worker owns. Each ordinary partition has a *register partition* with the
//! same replicas, which holds its registers.

mod change_log;
pub mod lost;
mod meta;

pub use self::change_log::Concatenation;
pub(crate) use self::change_log::{ChangeLogEntry, LOG_PREFIX, Position, Slot, Stream};
pub(crate) use self::meta::DUE_PREFIX;
pub use self::meta::{partition_key, partition_of};
