//! A node's local storage: the [`Store`] trait, its engines, the committer and the high-water mark.
//!
//! An engine has one ordered map for each [`Space`]. Batches are atomic, and a reader sees only data that is as durable
//! as its commit requested.
//!
//! ```text
//!  workers, control core ── submit ──▶ Committer ── one batch ──▶ Store (fjall, memory)
//!            ▲                            │  │                       │ journal synced
//!            └────────── complete ────────┘  └── ≤ 100 ms behind ──▶ Mark
//!
//!  open():  DataDirectory (lock, format, identity, generation) → engine's files verified
//!           → engine recovers, synced → its last commit is compared with the mark
//! ```
//!
//! Acknowledged writes depend on these invariants:
//!
//! - mark ≤ synced commit ≤ newest commit; an acknowledgement does not wait for the mark;
//! - a directory that recovers to less than its mark is never served under its old node ID;
//! - after a failed write nothing is acknowledged any more.

mod admission;
mod background;
mod block_cache;
mod blocks;
#[cfg(test)]
mod blocks_tests;
mod checkpoint;
mod committer;
mod compaction;
mod continuity;
#[cfg(test)]
mod continuity_tests;
mod desk;
mod directory;
mod engine;
mod fjall;
#[cfg(test)]
mod fjall_tests;
mod flag;
mod flush_note;
mod format;
pub(crate) mod journal;
mod layout;
mod lookup;
mod loss;
mod manifest;
mod mark;
#[cfg(test)]
mod memory;
mod memtables;
pub(crate) mod offline;
mod open;
mod paths;
pub(crate) mod point;
mod quarantine;
mod queue;
mod range;
mod reads;
mod reclaim;
mod recover;
pub(crate) mod removed;
mod seek;
mod space;
#[cfg(test)]
mod suite;
mod tables;
#[cfg(test)]
mod testing;
mod trees;
mod values;
mod verify;
mod view;
pub(crate) mod window;

pub use self::committer::{Beat, Committer};
pub use self::directory::DataDirectory;
pub(crate) use self::directory::{IF_NOT_RESTORED, replace as replace_file};
pub use self::engine::{
    Change, DiskReserve, DiskSpace, Durability, Page, Space, Store, StoreError,
};
pub(crate) use self::fjall::Resources;
pub use self::fjall::{FjallStore, StoreOptions};
pub(crate) use self::flag::Flag;
pub(crate) use self::format::FormatGuard;
pub use self::loss::Loss;
#[cfg(test)]
pub(crate) use self::memory::MemoryStore;
pub use self::open::{Opened, open, quarantine_all, scan_meta};
pub(crate) use self::open::{forget_corrupt_block, open_for_recovery, open_or_rebuild};
pub use self::point::{COMMIT_KEY, CommitPoint};
pub(crate) use self::quarantine::quarantined_engines;
pub use self::queue::{Completion, NOTES, Submission};
pub(crate) use self::recover::Recovery;
