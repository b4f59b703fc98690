//! Reads the tables of a closed engine without changing anything.
//!
//! Opening the engine deletes every table and keyspace that its lists do not name. Whatever decides
//! whether those lists can be trusted must therefore read the files by itself.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::ColdSort as _;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, SeqNo, Slice, Table};

use super::journal::entries;
use super::layout::{KEYSPACES, VALUES};
use super::manifest;
use super::paths::{KEYSPACES_DIRECTORY, NAMES_ID, keyspace_directory};
use super::values::blob_file;

/// Scans read each data block once, so the cache only has to hold the indexes in use.
const CACHE_BYTES: u64 = 4 << 20;
/// Open table files per engine. A dozen directories stay under the usual limit of 1,024.
const OPEN_FILES_MAX: usize = 64;
/// The IDs that a new engine gives to records, hints and metadata.
pub(super) const USUAL_IDS: [u64; 3] = [1, 2, 3];
/// The ID of the values' keyspace, unless a crash has interrupted its creation.
pub(super) const USUAL_VALUES_ID: u64 = 4;

/// The table files of one engine.
pub(super) struct Tables {
    engine: PathBuf,
    blocks: Arc<Cache>,
    files: Arc<DescriptorTable>,
}

/// A table that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {source}")]
pub(super) struct TableError {
    pub path: PathBuf,
    pub source: lsm_tree::Error,
}

impl Tables {
    pub fn new(engine: &Path) -> Self {
        Self {
            engine: engine.into(),
            blocks: Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)),
            files: Arc::new(DescriptorTable::new(OPEN_FILES_MAX)),
        }
    }

    pub fn directory(&self, keyspace: u64) -> PathBuf {
        keyspace_directory(&self.engine, keyspace)
    }

    /// The tables that a keyspace lists, newest first. Empty if the list is unreadable.
    pub fn listed(&self, keyspace: u64) -> Vec<u64> {
        let mut listed = manifest::tables(&self.directory(keyspace)).unwrap_or_default();
        listed.cold_sort_by(|a, b| b.cmp(a));
        listed
    }

    /// Opens a table and verifies its index.
    pub fn open(&self, keyspace: u64, table: u64) -> Result<Table, TableError> {
        let path = self.directory(keyspace).join(format!("tables/{table}"));
        let open = |pin_index| {
            let blocks = self.blocks.clone();
            let files = Some(self.files.clone());
            // The engine never verifies the file's checksum, and offsets only ingested sequence numbers.
            let checksum = Checksum::from_raw(0);
            // The `false` leaves the filter unpinned: it is then loaded only if a read needs it.
            Table::recover(path.clone(), checksum, 0, keyspace, blocks, files, false, pin_index)
        };
        // Pinning verifies the index, but pinned indexes would grow with the data.
        let table = open(true).and_then(|_| open(false));
        table.map_err(|source| TableError { path, source })
    }

    /// The IDs of records, hints and metadata. `None` if the engine does not name all three.
    pub fn keyspace_ids(&self) -> Result<Option<[u64; 3]>, TableError> {
        let mut ids = [None; 3];
        // The engine stores each keyspace's name under `n` and its ID, so the range up to `o` has them all.
        for entry in self.versions(NAMES_ID, b"n", b"o")? {
            let at = KEYSPACES.iter().position(|name| entry.value == name.as_bytes());
            if let (Some(at), Ok(id)) = (at, entry.key.user_key[1..].try_into()) {
                ids[at] = Some(u64::from_be_bytes(id));
            }
        }
        Ok(match ids {
            [Some(records), Some(hints), Some(meta)] => Some([records, hints, meta]),
            _ => None,
        })
    }

    /// The ID of the values' keyspace. An interrupted creation can have left the name with another one too.
    pub fn values_id(&self) -> Result<Option<u64>, TableError> {
        let names = self.versions(NAMES_ID, b"n", b"o")?;
        let ids = names.iter().filter(|entry| entry.value == VALUES.as_bytes());
        let ids = ids.filter_map(|it| it.key.user_key[1..].try_into().ok()).map(u64::from_be_bytes);
        Ok(ids.max_by_key(|&id| (self.directory(id).join("current").exists(), id)))
    }

    /// The keyspaces that have blob files, whether the engine names them or not.
    pub fn with_blob_files(&self) -> io::Result<Vec<u64>> {
        let mut found = Vec::new();
        for path in entries(&self.engine.join(KEYSPACES_DIRECTORY))? {
            if let Some(id) = path.file_name().and_then(|name| name.to_str()?.parse().ok())
                && !blob_file::ids(&path)?.is_empty()
            {
                found.push(id);
            }
        }
        Ok(found)
    }

    /// The newest value of a key in the listed tables.
    pub fn get(&self, keyspace: u64, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        let versions = self.versions(keyspace, key, &[key, &[0]].concat())?;
        let newest = versions.into_iter().max_by_key(|version| version.key.seqno);
        Ok(newest.filter(|it| !it.is_tombstone()).map(|it| Bytes::copy_from_slice(&it.value)))
    }

    /// Whether the listed tables have every write that precedes `sequence`. They can have all of
    /// them without showing it, if the keyspace was not written to just before.
    pub fn reach(&self, keyspace: u64, sequence: SeqNo) -> Result<bool, TableError> {
        for table in self.listed(keyspace) {
            if self.open(keyspace, table)?.get_highest_seqno() >= sequence.saturating_sub(1) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The highest sequence number in the listed tables.
    pub fn highest_sequence(&self, keyspace: u64) -> Result<Option<SeqNo>, TableError> {
        let mut tables = self.listed(keyspace).into_iter().map(|table| self.open(keyspace, table));
        tables.try_fold(None, |highest, table| Ok(highest.max(Some(table?.get_highest_seqno()))))
    }

    /// Whether the listed tables have a write after `sequence` that `is_wanted` accepts.
    pub fn has_after(
        &self,
        keyspace: u64,
        sequence: SeqNo,
        is_wanted: impl Fn(&InternalValue) -> bool,
    ) -> Result<bool, TableError> {
        for table in self.listed(keyspace) {
            let table = self.open(keyspace, table)?;
            if table.get_highest_seqno() <= sequence {
                continue;
            }
            for entry in table.iter() {
                let entry = entry
                    .map_err(|source| TableError { path: table.path.to_path_buf(), source })?;
                if entry.key.seqno > sequence && is_wanted(&entry) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Every version of the keys from `start` up to `end`.
    fn versions(
        &self,
        keyspace: u64,
        start: &[u8],
        end: &[u8],
    ) -> Result<Vec<InternalValue>, TableError> {
        let mut versions = Vec::new();
        for table in self.listed(keyspace) {
            let table = self.open(keyspace, table)?;
            for version in table.range(Slice::new(start)..Slice::new(end)) {
                let failed = |source| TableError { path: table.path.to_path_buf(), source };
                versions.push(version.map_err(failed)?);
            }
        }
        Ok(versions)
    }
}

/// Whether the system refused to read or write, which says nothing about the stored data. A file
/// that is missing, or too short for a seek, is damage instead.
pub(super) fn is_system_error(error: &(dyn Error + 'static)) -> bool {
    let mut causes = anyhow::Chain::new(error).filter_map(|it| it.downcast_ref::<io::Error>());
    causes.any(|it| {
        it.raw_os_error().is_some()
            && !matches!(it.kind(), ErrorKind::NotFound | ErrorKind::InvalidInput)
    })
}
