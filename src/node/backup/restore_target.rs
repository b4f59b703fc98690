//! The target and the result of a restore, for both key spaces.

use std::time::Duration;

use coterie_base::ClusterId;
use coterie_base::text::count;
use coterie_client::{Client, Error, ErrorKind};
use coterie_health::now_ms;
use serde::Serialize;

use super::entry::BackupEntry;
use super::selection::Selection;

/// Oversized keys that are named. All are counted.
const OVERSIZED_NAMED_MAX: usize = 10;
/// Conflicts that are named. All are counted, and a later run names those that remain.
const CONFLICTS_NAMED_MAX: usize = 10_000;

/// The cluster to restore into, and how.
#[derive(Debug)]
pub struct Restore {
    pub client: Client,
    pub cluster: ClusterId,
    /// How far the cluster's clock is ahead of the local one.
    pub clock_offset_ms: i64,
    /// How long to retry without progress.
    pub patience: Duration,
    /// Whether to continue after a key that exceeds the cluster's limits.
    pub skip_oversized: bool,
    pub selection: Selection,
    pub mode: Mode,
    /// Whether to count and name the writes instead of making them.
    pub dry_run: bool,
    /// The cluster's `limits.value_bytes`.
    pub value_bytes_max: usize,
    /// When the backup finished, in Unix milliseconds.
    pub backup_ms: u64,
}

/// What a restore does with the data that the cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It replaces keys, registers and whole groups.
    Replace,
    /// It keeps every value, and adds nothing to a group or hash tag that has changed.
    Fill,
    /// It keeps every value, and adds to any group or hash tag.
    Merge,
}

impl Mode {
    pub fn keeps_values(self) -> bool {
        self != Self::Replace
    }
}

/// What a restore has done.
#[derive(Debug, Default)]
pub struct Restored {
    /// Entries that were handled in any way.
    pub processed: u64,
    pub keys: u64,
    pub values: u64,
    pub expired_values: u64,
    pub registers: u64,
    pub expired_registers: u64,
    /// Includes registers.
    pub oversized_keys: u64,
    /// The labels of the first oversized keys, and why each was refused.
    pub oversized: Vec<(String, String)>,
    /// Keys and registers that were kept because they have a value.
    pub existing_keys: u64,
    pub existing_registers: u64,
    /// Items of replaced register groups that the backup lacks.
    pub deleted_items: u64,
    /// Groups and hash tags that lack saved data, and were left alone because they have changed.
    pub kept_groups: Named,
    /// Those that another restore has closed and not finished.
    pub closed_groups: Named,
    /// Those that took more than one transaction.
    pub stepwise_groups: Named,
    /// Those of them to which an application wrote meanwhile.
    pub mixed_groups: Named,
    pub conflicting_keys: u64,
    /// The first conflicting keys.
    pub conflicts: Vec<(Vec<u8>, Conflict)>,
}

/// A count, and the first few names.
#[derive(Debug, Default, Serialize)]
pub struct Named {
    pub count: u64,
    pub names: Vec<String>,
}

impl Named {
    const NAMES_MAX: usize = 100;

    pub(super) fn push(&mut self, name: String) {
        self.add(Self { count: 1, names: vec![name] });
    }

    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.names.extend(other.names);
        self.names.truncate(Self::NAMES_MAX);
    }
}

/// Why a key that was missing needs a decision by the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Conflict {
    /// A concurrent write is a sibling, and the restored value is the latest.
    #[serde(rename = "hidden_write")]
    Hidden,
    /// A concurrent write is a sibling, and is the latest.
    #[serde(rename = "concurrent_write")]
    Visible,
    /// The latest value is one of the backup's older siblings. An interrupted restore leaves that, but so
    /// does an application that chose this sibling, so the key is not written.
    #[serde(rename = "older_sibling")]
    Incomplete,
}

impl Restore {
    pub(super) fn now_ms(&self) -> u64 {
        now_ms().saturating_add_signed(self.clock_offset_ms)
    }

    /// Why the cluster would refuse one of the entry's values.
    pub(super) fn size_refusal(&self, entry: &BackupEntry) -> Option<String> {
        let limit = self.value_bytes_max;
        let largest = entry
            .live(self.now_ms())
            .map(|value| value.bytes.len())
            .max()
            .filter(|it| *it > limit)?;
        Some(format!("a value has {}, but the limit is {limit}", count(largest as u64, "byte")))
    }
}

impl Restored {
    /// Whether all selected data was restored as the mode says, and nothing needs a decision.
    pub fn is_complete(&self) -> bool {
        let groups = self.kept_groups.count + self.closed_groups.count + self.mixed_groups.count;
        self.oversized_keys + groups + self.conflicting_keys == 0
    }

    pub(super) fn add(&mut self, other: Self) {
        self.processed += other.processed;
        self.keys += other.keys;
        self.values += other.values;
        self.expired_values += other.expired_values;
        self.registers += other.registers;
        self.expired_registers += other.expired_registers;
        self.oversized_keys += other.oversized_keys;
        self.oversized.extend(other.oversized);
        self.oversized.truncate(OVERSIZED_NAMED_MAX);
        self.existing_keys += other.existing_keys;
        self.existing_registers += other.existing_registers;
        self.deleted_items += other.deleted_items;
        self.kept_groups.add(other.kept_groups);
        self.closed_groups.add(other.closed_groups);
        self.stepwise_groups.add(other.stepwise_groups);
        self.mixed_groups.add(other.mixed_groups);
        self.conflicting_keys += other.conflicting_keys;
        self.conflicts.extend(other.conflicts);
        self.conflicts.truncate(CONFLICTS_NAMED_MAX);
    }

    pub(super) fn add_oversized(&mut self, entry: &BackupEntry, why: String) {
        self.oversized_keys += 1;
        self.oversized.push((entry.label(), why));
    }

    pub(super) fn add_conflict(&mut self, entry: &BackupEntry, conflict: Conflict) {
        self.conflicting_keys += 1;
        self.conflicts.push((entry.name().to_vec(), conflict));
    }
}

/// Whether a node or a proxy refused a write for its size. Everything else about a restored write is valid.
pub(super) fn is_oversized(error: &Error) -> bool {
    (error.kind() == ErrorKind::Invalid && !error.node().is_empty())
        || ["TOO_MANY_SIBLINGS", "RECORD_TOO_LARGE"].contains(&error.reason())
}
