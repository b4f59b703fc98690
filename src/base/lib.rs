//! Types and utilities that know nothing of the protocol.
//!
//! ```text
//!   types, consistency    IDs, keys, clocks and consistency levels
//!   item, register_item   how the name of a group's item becomes a key
//!   collections           small maps and sorts that compile quickly
//!   clock_rate            how far two clocks may drift apart
//!   metrics, memory_part  counters, histograms and their text format
//!   linearizability       the search that checks histories of registers
//!   files, sync           atomic and private files, and locks
//!   text, number          formats and parses text
//!   spelling              suggests a name for a mistyped one
//! ```

pub mod clock_rate;
mod collections;
mod consistency;
pub mod files;
pub mod item;
pub mod linearizability;
mod memory_part;
pub mod metrics;
mod number;
pub mod register_item;
pub mod spelling;
pub mod sync;
pub mod text;
mod types;

pub use self::collections::{ColdSort, InsertAll, SmallMap, SmallSet};
pub use self::consistency::{Consistency, majority};
pub use self::memory_part::MemoryPart;
pub use self::number::Decimal;
pub use self::types::{
    Actor, Boot, ClusterId, CommitNumber, Dot, Generation, KEY_BYTES_MAX, Key, LANES, Mono,
    NAME_BYTES_MAX, NodeId, NodeName, Now, Partition, RecordHash, RequestId, RoundNumber, Stamp,
    TraceContext, Wall,
};
