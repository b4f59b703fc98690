//! One ordered map of the engine: its table files and the writes that only a journal holds.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::merge::Merger;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, SeqNo, Slice, Table, ValueType};

use crate::store::fjall::{behind_prefix, to_bytes};
use crate::store::manifest;

/// Scans read each data block once, so the cache only has to hold the indexes in use.
const CACHE_BYTES: u64 = 4 << 20;
/// Open table files per engine. A dozen directories stay under the usual limit of 1,024.
const OPEN_FILES_MAX: usize = 64;
/// Consecutive unreadable blocks after which a scan leaves a table. A failing disk can take seconds
/// for each.
const FAILURES_MAX: u32 = 256;

type Run<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// The caches that the keyspaces of one engine share.
pub(super) struct Caches {
    blocks: Arc<Cache>,
    files: Arc<DescriptorTable>,
}

pub(super) struct Keyspace {
    pub(super) id: u64,
    /// Why entries may be missing anywhere in the keyspace.
    pub(super) problems: Vec<String>,
    tables: Vec<Table>,
    /// The tables hold every journal batch up to this sequence number.
    flushed: Option<SeqNo>,
    /// `None` is a removal.
    unflushed: BTreeMap<Slice, Option<Slice>>,
}

/// The readable entries under a prefix, in key order.
pub(crate) struct Entries<'a> {
    versions: Merger<Run<'a>>,
    last: Option<Slice>,
    is_damaged: Rc<Cell<bool>>,
}

impl Default for Caches {
    fn default() -> Self {
        Self {
            blocks: Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)),
            files: Arc::new(DescriptorTable::new(OPEN_FILES_MAX)),
        }
    }
}

impl Keyspace {
    /// Opens the tables that can be read. Without a valid list of tables, it takes every table file.
    pub(super) fn open(engine: &Path, id: u64, caches: &Caches) -> Self {
        let directory = engine.join(format!("keyspaces/{id}"));
        let mut problems = Vec::new();
        let listed = manifest::tables(&directory).unwrap_or_else(|| {
            problems.push(format!("the table list in keyspaces/{id} is missing or corrupt"));
            let files = std::fs::read_dir(directory.join("tables")).into_iter().flatten().flatten();
            files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
        });
        let mut tables = Vec::new();
        for table in listed {
            match open_table(&directory.join(format!("tables/{table}")), id, caches) {
                Ok(table) => tables.push(table),
                Err(_) => problems
                    .push(format!("the table keyspaces/{id}/tables/{table} is missing or corrupt")),
            }
        }
        // The journals may still hold what a lost table had.
        let flushed = tables.iter().map(Table::get_highest_seqno).max();
        let flushed = flushed.filter(|_| problems.is_empty());
        Self { id, problems, tables, flushed, unflushed: BTreeMap::new() }
    }

    /// Applies a write of the journal. Writes must come in the journal's order.
    pub(super) fn apply(&mut self, sequence: SeqNo, key: &[u8], value: Option<&[u8]>) {
        if self.flushed.is_none_or(|flushed| sequence > flushed) {
            self.unflushed.insert(Slice::new(key), value.map(Slice::new));
        }
    }

    /// The entries under `prefix`. `is_damaged` says that some are known to be missing.
    pub(super) fn scan(&self, prefix: &[u8], is_damaged: bool) -> Entries<'_> {
        let is_damaged = Rc::new(Cell::new(is_damaged || !self.problems.is_empty()));
        let end = behind_prefix(prefix);
        let range = (
            if prefix.is_empty() { Bound::Unbounded } else { Bound::Included(Slice::new(prefix)) },
            end.as_deref().map_or(Bound::Unbounded, |end| Bound::Excluded(Slice::new(end))),
        );
        let unflushed = self.unflushed.range::<Slice, _>(range.clone()).map(|(key, value)| {
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            let value = value.clone().unwrap_or_else(Slice::empty);
            Ok(InternalValue::from_components(key.clone(), value, SeqNo::MAX, kind))
        });
        let mut runs: Vec<Run> = vec![Box::new(unflushed)];
        for table in &self.tables {
            let keys = &table.metadata.key_range;
            if &keys.max()[..] < prefix || end.as_deref().is_some_and(|end| &keys.min()[..] >= end)
            {
                continue;
            }
            let (is_damaged, mut failures) = (is_damaged.clone(), 0);
            // After an error, the table's iterator continues with the next block.
            let versions = table.range(range.clone()).take_while(move |version| {
                failures = if version.is_ok() { 0 } else { failures + 1 };
                is_damaged.set(is_damaged.get() || failures > 0);
                failures < FAILURES_MAX
            });
            runs.push(Box::new(versions.flatten().map(Ok)));
        }
        Entries { versions: Merger::new(runs), last: None, is_damaged }
    }
}

impl Entries<'_> {
    /// Whether an entry so far may be missing, or older than what was last stored under its key.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.get()
    }
}

impl Iterator for Entries<'_> {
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

fn open_table(path: &Path, keyspace: u64, caches: &Caches) -> lsm_tree::Result<Table> {
    let open = |pin_index| {
        let (blocks, files) = (caches.blocks.clone(), Some(caches.files.clone()));
        // The engine never verifies the file's checksum, and offsets only ingested sequence numbers.
        let (checksum, offset) = (Checksum::from_raw(0), 0);
        Table::recover(path.into(), checksum, offset, keyspace, blocks, files, false, pin_index)
    };
    // Pinning verifies the index, but pinned indexes would grow with the data.
    open(true)?;
    open(false)
}
