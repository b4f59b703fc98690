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
//!
//! Terms that the modules share:
//!
//! - The *engine* is fjall, an LSM tree. A *keyspace* is one of its maps, a *table* is one of its sorted files, and the
//!   *journal* is the write-ahead log of all keyspaces.
//! - The *mark* is the file `MARK`, which records a commit that is known to be synced.
//! - A large record is a *separated value*, in a keyspace of its own. A *stub* takes its place among the records, and
//!   holds its *outline*: its hash and its versions, without the values.
//! - A *flush note* is an entry of the metadata that names the table lists on which the journal relies.
//! - A *view* is a copy of a keyspace's list of memtables and tables, which reads use without the engine's locks.
//! - The *ballast* is a file that holds disk space back, for the time when the disk is full.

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
pub mod journal;
mod layout;
mod lookup;
mod loss;
mod manifest;
mod mark;
mod memory;
mod memtables;
mod offline;
mod open;
mod paths;
mod point;
mod quarantine;
mod queue;
mod range;
mod reads;
mod reclaim;
mod recover;
pub mod removed;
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
mod window;

pub use self::committer::{Beat, Committer};
pub use self::directory::{DataDirectory, IF_NOT_RESTORED, replace as replace_file};
pub use self::engine::{
    Change, DiskReserve, DiskSpace, Durability, Page, Space, Store, StoreError,
};
pub use self::fjall::{FjallStore, Resources, StoreOptions};
pub use self::flag::Flag;
pub use self::format::FormatGuard;
pub use self::loss::Loss;
pub use self::memory::MemoryStore;
pub use self::offline::{Entries, OfflineStore};
pub use self::open::{
    Opened, forget_corrupt_block, open, open_for_recovery, open_or_rebuild, quarantine_all,
    scan_meta,
};
pub use self::point::{BatchPoint, COMMIT_KEY, CommitPoint, Secret};
pub use self::quarantine::quarantined_engines;
pub use self::queue::{Completion, NOTES, Submission};
pub use self::recover::Recovery;
pub use self::window::JournalBuffer;
