//! Finds the separated value of a stub in a closed engine: in the journal, through the value index, or
//! else by searching the blob files. The tag shows whether a candidate is the right one.

use std::cell::OnceCell;
use std::fs::File;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use coterie_base::ColdSort as _;
use lsm_tree::InternalValue;
use xxhash_rust::xxh3::xxh3_64;

use super::keyspace::Keyspace;
use crate::reads::to_bytes;
use crate::tables::{Tables, USUAL_VALUES_ID};
use crate::values::blob_file::{FromOffset, Pointer};
use crate::values::{Stub, blob_file, find_damaged_blob_file, find_loss};

pub(super) struct Values {
    /// The value index, and the values that only a journal holds.
    pub(super) index: Keyspace,
    directory: PathBuf,
    /// Every value of the blob files, by the hash of its key. It is made when the index first fails.
    searched: OnceCell<Vec<(u64, Pointer)>>,
}

/// The result of looking for a stub's value.
pub(super) enum Found {
    /// Its value. `is_newest` says that it is the key's newest entry, and in a table of the index.
    Exact { value: Bytes, is_newest: bool },
    /// At best, the value of another write of the key.
    Lost { other: Option<Bytes>, is_corrupt: bool },
}

impl Values {
    /// An engine without separated values gets an empty keyspace.
    pub(super) fn open(tables: &Tables, has_gap: bool) -> Self {
        // The blob files identify the keyspace even if the entry with its name is lost, so they come first.
        let with_files = tables.with_blob_files().unwrap_or_default().into_iter().max();
        let id = with_files.or(tables.values_id().ok().flatten()).unwrap_or(USUAL_VALUES_ID);
        let mut index = Keyspace::open(tables, id, has_gap);
        // No flush note is consulted here (`false`), so only the files can prove that the keyspace was in use.
        let problem = match find_loss(tables, false) {
            Ok(None) => find_damaged_blob_file(tables, id).err().map(|it| it.to_string()),
            Ok(Some(loss)) => Some(loss.to_string()),
            Err(error) => Some(error.to_string()),
        };
        // The keyspace need not exist, so only those checks can tell that something is wrong.
        index.problems.clear();
        problem.into_iter().for_each(|problem| index.distrust(problem));
        Self { index, directory: tables.directory(id), searched: OnceCell::new() }
    }

    /// Its directory, if an engine that opened it would find every file and index block intact.
    pub(super) fn intact(&self) -> Option<&Path> {
        let mut entries = self.index.scan(b"", false);
        entries.by_ref().for_each(drop);
        self.index.as_listed().filter(|_| !entries.has_skipped_blocks())
    }

    pub(super) fn find(&self, key: &[u8], stub: Stub) -> Found {
        let (mut other, mut is_corrupt) = (None, false);
        let value_of = |entry: Bytes| entry.slice(..Stub::value_bytes_of(&entry));
        let versions = self.index.versions_of(key).into_iter().enumerate();
        for (age, version) in versions.filter(|(_, it)| !it.is_tombstone()) {
            match self.load(version) {
                Some((entry, is_indexed)) if stub.matches(&entry) => {
                    return Found::Exact {
                        value: value_of(entry),
                        is_newest: is_indexed && age == 0,
                    };
                }
                Some((entry, _)) => other = other.or(Some(value_of(entry))),
                None => is_corrupt = true,
            }
        }
        match self.search(key, stub) {
            Some(entry) => Found::Exact { value: value_of(entry), is_newest: false },
            None => Found::Lost { other, is_corrupt },
        }
    }

    /// An entry, and whether it is from a blob file.
    fn load(&self, version: InternalValue) -> Option<(Bytes, bool)> {
        match Pointer::of(&version).ok()? {
            Some(pointer) => Some((self.read(&version.key.user_key, pointer)?, true)),
            None => Some((to_bytes(version.value), false)),
        }
    }

    fn search(&self, key: &[u8], stub: Stub) -> Option<Bytes> {
        let (all, hash) = (self.searched.get_or_init(|| self.list_all()), xxh3_64(key));
        let first = all.partition_point(|(other, _)| *other < hash);
        let pointers = all[first..].iter().take_while(|(other, _)| *other == hash);
        let pointers = pointers.filter(|(_, pointer)| pointer.len == stub.entry_bytes());
        pointers.filter_map(|(_, pointer)| self.read(key, *pointer)).find(|it| stub.matches(it))
    }

    fn list_all(&self) -> Vec<(u64, Pointer)> {
        let mut all = Vec::new();
        for id in blob_file::ids(&self.directory).unwrap_or_default() {
            if let Ok(file) = File::open(blob_file::path(&self.directory, id)) {
                all.extend(blob_file::contents(&file, id).map(|(key, at)| (xxh3_64(&key), at)));
            }
        }
        all.cold_sort_by_key(|(hash, _)| *hash);
        all
    }

    fn read(&self, key: &[u8], pointer: Pointer) -> Option<Bytes> {
        let file = File::open(blob_file::path(&self.directory, pointer.file)).ok()?;
        pointer.read(key, FromOffset(&file, pointer.offset)).ok().map(Bytes::from)
    }
}
