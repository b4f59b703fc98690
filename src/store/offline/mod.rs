//! Reads the data directory of a stopped node without writing to it.
//!
//! The storage engine cannot do this: when it opens, it truncates journals, deletes files and starts
//! compactions, and it gives up at the first damage. This module reads the engine's files directly:
//!
//! ```text
//!   tables (on disk, block by block) ─┐
//!                                     ├─▶ the newest version of each key, in key order
//!   unflushed writes of the journals ─┘
//! ```
//!
//! Invariants: every file is opened read-only; data that fails a checksum is skipped, and every scan
//! that may have missed an entry says so; memory holds only the unflushed writes and a block cache,
//! and 40 bytes for each separated value if one of them is not where the index says.
//!
//! A large record is a *separated value* in a blob file, which the *value index* points into. A *stub* takes its place
//! among the records, and both carry the same random *tag*. `MARK` records a commit that is known to have been synced.

mod directory;
mod entries;
mod keyspace;
mod replay;
#[cfg(test)]
mod tests;
mod values;

pub use self::directory::OfflineStore;
pub use self::entries::Entries;
