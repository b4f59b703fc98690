//! Makes a backup from the data directories that survive the loss of a majority.
//!
//! ```text
//!   directories ─▶ source ─▶ membership ─▶ survey ──────────────▶ merge ─▶ Writer
//!                  engines   one cluster,  verifies each copy;    replicas and hints,
//!                            its replicas  `coverage` judges it   key by key
//! ```
//!
//! The survey reads everything before the first byte is written, so the operator learns of a loss
//! first, and the merge knows which copies to distrust.
//!
//! Register partitions go through the same steps. Their records merge to the highest stamp. The newest
//! journal of the merged copies is then replayed, so a complete partition has no half transaction.
//!
//! Invariants:
//!
//! - Nothing in a source directory changes.
//! - A partition is reported as complete only if the backup has every write that a majority of its
//!   replicas stored, or a successor.
//! - Memory holds one record per copy, one journal, and a few bytes per partition.
//!
//! A *source* is one storage engine, current or quarantined. Its *streams* are its own replicas, its hints for each
//! target, and its quarantined records. A *copy* is what one stream has of one partition. A *cut* lists the records
//! that a tombstone GC round removed, and its *ghosts* are the writes that those records had superseded.
//!
//! A register partition has two records that are not registers. Its *promise* is the highest Paxos ballot that the
//! replica has promised, and its *journal* holds a committed transaction.

mod coverage;
mod job;
mod journal;
mod membership;
mod merge;
mod source;
#[cfg(test)]
mod tests;

pub(super) use self::job::origin;
pub use self::job::{DirectoryReport, Salvage};
