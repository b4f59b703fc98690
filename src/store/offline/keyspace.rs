//! One ordered map of the engine: its table files and the writes that only a journal holds.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use coterie_base::{ColdSort as _, InsertAll as _};
use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, SeqNo, Slice, Table, ValueType};

use crate::fjall::behind_prefix;
use crate::manifest;
use crate::reads::to_bytes;
use crate::tables::Tables;

/// Consecutive unreadable blocks after which a scan leaves a table. A failing disk can take seconds
/// for each.
const FAILURES_MAX: u32 = 256;

type Run<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

pub(super) struct Keyspace {
    pub(super) id: u64,
    /// Why entries may be missing anywhere in the keyspace.
    pub(super) problems: Vec<String>,
    directory: PathBuf,
    tables: Vec<Table>,
    /// Whether `tables` are exactly those of the keyspace's list.
    is_as_listed: bool,
    /// The tables hold every journal batch up to this sequence number.
    flushed: Option<SeqNo>,
    /// The newest write of each key, with its sequence number. `None` is a removal.
    unflushed: BTreeMap<Slice, (SeqNo, Option<Slice>)>,
}

/// The readable entries under a prefix, in key order. Stubs are returned as they are.
pub(super) struct Stored<'a> {
    versions: Merger<Run<'a>>,
    last: Option<Slice>,
    /// Entries were known to be missing before the scan began.
    pub(super) was_damaged: bool,
    has_skipped_blocks: Rc<Cell<bool>>,
}

impl Keyspace {
    /// Opens the tables that can be read.
    ///
    /// If the list or one of its tables is unreadable, any table file may have the missing entries, so
    /// all are used. If writes are missing otherwise (`has_gap`), the list may be out of date, and the
    /// tables that are newer than it are used. Older ones could only revive removed entries.
    pub(super) fn open(files: &Tables, id: u64, has_gap: bool) -> Self {
        let directory = files.directory(id);
        let mut problems = Vec::new();
        let listed = manifest::tables(&directory).unwrap_or_else(|| {
            problems.push(format!("the table list in keyspaces/{id} is missing or corrupt"));
            Vec::new()
        });
        let mut tables = Vec::new();
        for &table in &listed {
            match files.open(id, table) {
                Ok(table) => tables.push(table),
                Err(_) => problems
                    .push(format!("the table keyspaces/{id}/tables/{table} is missing or corrupt")),
            }
        }
        // The journals may still hold what a lost table had, so after any problem none of their writes counts as
        // flushed.
        let flushed = tables.iter().map(Table::get_highest_seqno).max();
        let flushed = flushed.filter(|_| problems.is_empty());
        if has_gap || !problems.is_empty() {
            // One that does not open was being written when the node stopped.
            let unlisted = unlisted(&directory, &listed).filter_map(|it| files.open(id, it).ok());
            tables.extend(unlisted.filter(|table| Some(table.get_highest_seqno()) > flushed));
        }
        let is_as_listed = problems.is_empty() && tables.len() == listed.len();
        Self { id, problems, directory, tables, is_as_listed, flushed, unflushed: BTreeMap::new() }
    }

    /// Notes that the tables lack some of their writes, which the journals may still hold.
    pub(super) fn distrust(&mut self, problem: String) {
        self.problems.push(problem);
        (self.flushed, self.is_as_listed) = (None, false);
    }

    /// Applies a write of the journal. Writes must come in the journal's order.
    pub(super) fn apply(&mut self, sequence: SeqNo, key: &[u8], value: Option<&[u8]>) {
        if self.flushed.is_none_or(|flushed| sequence > flushed) {
            self.unflushed.insert(Slice::new(key), (sequence, value.map(Slice::new)));
        }
    }

    /// Its directory, if an engine that opened it would use the same tables.
    pub(super) fn as_listed(&self) -> Option<&Path> {
        self.is_as_listed.then_some(&self.directory)
    }

    /// The writes that the listed tables lack, in key order. `None` is a removal.
    pub(super) fn unflushed(&self) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        let writes = self.unflushed.iter();
        writes.map(|(key, (_, value))| (to_bytes(key.clone()), value.clone().map(to_bytes)))
    }

    /// Whether only a journal has the newest write of a key.
    pub(super) fn is_unflushed(&self, key: &[u8]) -> bool {
        self.unflushed.contains_key(key)
    }

    /// The readable versions of a key, newest first.
    pub(super) fn versions_of(&self, key: &[u8]) -> Vec<InternalValue> {
        let tables = self.tables.iter().filter(|it| it.metadata.key_range.contains_key(key));
        let only = Slice::new(key)..=Slice::new(key);
        // Unreadable blocks appear as errors and are skipped. The limit bounds the time that a failing disk can take.
        let flushed = tables.flat_map(|it| it.range(only.clone()).take(FAILURES_MAX as usize));
        let unflushed = self.unflushed.get_key_value(key).map(version);
        let mut versions: Vec<_> = flushed.flatten().chain(unflushed).collect();
        versions.cold_sort_by_key(|version| std::cmp::Reverse(version.key.seqno));
        versions
    }

    /// The keys that the tables have a value for, whatever the journals say.
    pub(super) fn flushed_keys(&self) -> impl Iterator<Item = Bytes> {
        // The flags leave out the report of damage, which is not needed, and the unflushed writes.
        self.entries(b"", false, false).map(|(key, _)| key)
    }

    /// The entries under `prefix`. `is_damaged` says that some are known to be missing.
    pub(super) fn scan(&self, prefix: &[u8], is_damaged: bool) -> Stored<'_> {
        self.entries(prefix, is_damaged, true)
    }

    fn entries(&self, prefix: &[u8], is_damaged: bool, with_unflushed: bool) -> Stored<'_> {
        let was_damaged = is_damaged || !self.problems.is_empty();
        let has_skipped_blocks = Rc::new(Cell::new(false));
        let end = behind_prefix(prefix);
        let range = (
            if prefix.is_empty() { Bound::Unbounded } else { Bound::Included(Slice::new(prefix)) },
            end.as_deref().map_or(Bound::Unbounded, |end| Bound::Excluded(Slice::new(end))),
        );
        let unflushed = self.unflushed.range::<Slice, _>(range.clone());
        let unflushed = unflushed.take_while(move |_| with_unflushed).map(version).map(Ok);
        let mut runs: Vec<Run> = vec![Box::new(unflushed)];
        for table in &self.tables {
            let keys = &table.metadata.key_range;
            if &keys.max()[..] < prefix || end.as_deref().is_some_and(|end| &keys.min()[..] >= end)
            {
                continue;
            }
            let has_skipped = has_skipped_blocks.clone();
            let mut failures = 0;
            // After an error, the table's iterator continues with the next block.
            let versions = table.range(range.clone()).take_while(move |version| {
                failures = if version.is_ok() { 0 } else { failures + 1 };
                has_skipped.set(has_skipped.get() || failures > 0);
                failures < FAILURES_MAX
            });
            runs.push(Box::new(versions.flatten().map(Ok)));
        }
        let versions = Merger::new(runs);
        Stored { versions, last: None, was_damaged, has_skipped_blocks }
    }
}

impl Stored<'_> {
    /// Whether the scan has met an unreadable block so far.
    pub(super) fn has_skipped_blocks(&self) -> bool {
        self.has_skipped_blocks.get()
    }
}

impl Iterator for Stored<'_> {
    type Item = (Bytes, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            // The versions of a key come newest first, and the runs have no errors.
            let version = self.versions.next()?.ok()?;
            let key = &version.key.user_key;
            let is_newest = self.last.replace(key.clone()).is_none_or(|last| last != *key);
            if is_newest && !version.is_tombstone() {
                return Some((to_bytes(version.key.user_key), to_bytes(version.value)));
            }
        }
    }
}

fn version((key, (sequence, value)): (&Slice, &(SeqNo, Option<Slice>))) -> InternalValue {
    let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
    let value = value.clone().unwrap_or_else(Slice::empty);
    InternalValue::from_components(key.clone(), value, *sequence, kind)
}

/// The table files in a keyspace's directory that are not `listed`.
fn unlisted(directory: &Path, listed: &[u64]) -> impl Iterator<Item = u64> {
    let listed: BTreeSet<u64> = listed.iter().copied().insert_all();
    let files = std::fs::read_dir(directory.join("tables")).into_iter().flatten().flatten();
    let tables = files.filter_map(|file| file.file_name().to_str()?.parse().ok());
    tables.filter(move |table| !listed.contains(table))
}
