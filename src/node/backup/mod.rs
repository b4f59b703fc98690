//! Backups: the file format, and moving data between a backup and a cluster.
//!
//! ```text
//!   cluster ── hints, online ──▶ writer ──▶ DIR ──▶ reader ── compare, restore ──▶ cluster
//! ```
//!
//! Backup and restore use only the client API. `docs/internals/backup-format.md` specifies the format.
//!
//! A *register* is a key that changes by consensus. The items of a register group, or the registers with the same
//! hash tag, can change in one transaction. A restore therefore treats each such set as one *unit*. A *series* is a
//! directory of backups that are named by their start time.

pub(crate) mod block;
pub mod catalog;
pub mod compare;
pub(crate) mod entry;
pub mod fencing;
pub mod flaws;
pub mod hints;
pub mod lineage;
pub mod manifest;
pub mod online;
pub(crate) mod reader;
pub mod restore;
mod restore_closing;
mod restore_difference;
mod restore_groups;
pub mod restore_marker;
pub(crate) mod restore_missing;
pub(crate) mod restore_registers;
pub mod restore_target;
pub mod retention;
pub mod salvage;
pub mod selection;
pub mod series;
pub(crate) mod undelivered;
mod units;
pub(crate) mod writer;

#[cfg(test)]
mod format_tests;

pub use self::entry::{BackupEntry, KeySpace};
pub use self::manifest::{Incomplete, Manifest, Method, Source, ranges};
pub use self::reader::Backup;
pub use self::writer::Writer;
