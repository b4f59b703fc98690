//! Backups: the file format, and moving data between a backup and a cluster.
//!
//! ```text
//!   cluster ── hints, online ──▶ writer ──▶ DIR ──▶ reader ── compare, restore ──▶ cluster
//! ```
//!
//! Backup and restore use only the client API. `docs/internals/backup-format.md` specifies the format.

pub(crate) mod block;
pub(crate) mod catalog;
pub(crate) mod compare;
pub(crate) mod entry;
pub(crate) mod fencing;
pub(crate) mod flaws;
pub(crate) mod hints;
pub(crate) mod lineage;
pub(crate) mod manifest;
pub(crate) mod online;
pub(crate) mod reader;
pub(crate) mod restore;
mod restore_closing;
mod restore_difference;
mod restore_groups;
pub(crate) mod restore_marker;
pub(crate) mod restore_missing;
pub(crate) mod restore_registers;
pub(crate) mod restore_target;
pub(crate) mod retention;
pub(crate) mod salvage;
pub(crate) mod selection;
pub(crate) mod series;
pub(crate) mod undelivered;
mod units;
pub(crate) mod writer;

#[cfg(test)]
mod format_tests;

pub(crate) use self::entry::{BackupEntry, KeySpace};
pub(crate) use self::manifest::{Incomplete, Manifest, Method, Source, ranges};
pub(crate) use self::reader::Backup;
pub(crate) use self::writer::Writer;
