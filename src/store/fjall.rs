//! The engine on disk: fjall, a log-structured merge tree with one journal.
//!
//! ```text
//!  commit ─▶ journal: write ─▶ fdatasync ─▶ memtables ─▶ visible     (one mutex over all of it)
//!                                              └─▶ tables, by background threads
//! ```
//!
//! Nobody reads what is not in the journal yet; with [`Durability::Fsync`] that means: on disk.
//!
//! Caveats. A commit may sleep in the calling thread while the background catches up: unless
//! [`Store::is_busy`] denies that, it belongs on a thread of its own (the committer's). It also waits for the
//! journal's mutex, which is held over a sync when a memtable is full. The journal has one mutex, so only batching makes
//! many writers fast. What is read is copied, so that it keeps no block of the engine alive (4 KiB);
//! large values are not. Closing syncs, so a test that closes proves nothing about durability.
//!
//! The engine's own slices are used rather than [`Bytes`]: they hold up to 20 bytes in place, and the first
//! four of any. A memtable is a list whose every step compares keys, and a key in place is one miss of
//! the processor's cache fewer a step.

use std::io::ErrorKind;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use ::fjall::compaction::Leveled;
use ::fjall::{
    AbstractTree as _, CompressionType, Database, Error as EngineError, Keyspace,
    KeyspaceCreateOptions, OwnedWriteBatch, PersistMode, Readable, Slice,
};
use bytes::Bytes;
use rustc_hash::{FxBuildHasher, FxHashSet};

use super::engine::{Change, DiskSpace, Durability, Page, Space, Store, StoreError, assert_keys};
use super::folder::sync_folder_of;
use super::free_space::FreeSpace;
use super::memtables::Memtables;
use crate::sync::lock;

/// Each space's keyspace and the size at which its memtable goes to disk. Records get most:
/// larger memtables are rewritten less often, and at least two exist under load. Hints and names
/// are few; but each batch writes its point into `meta`, so that one must not be tiny.
pub(super) const KEYSPACES: [(&str, u64); 3] =
    [("records", 16 << 20), ("hints", 4 << 20), ("meta", 4 << 20)];
/// Where the engine keeps them.
const KEYSPACES_FOLDER: &str = "keyspaces";
/// Bytes of journals before the slowest keyspace is made to let go of the oldest one. This is
/// what a start has to replay: well under a second.
const JOURNAL_BYTES_MAX: u64 = 128 << 20;
/// All flush; all but the first compact. After a flush the engine queues a compaction for each thread, and the first one
/// puts them back in a busy loop until another is free: there is to be one while a flush and a compaction run.
const BACKGROUND_THREADS: usize = 4;
/// How much nicer they are than the threads that serve requests: where two compete for a processor, they get a seventh of it.
/// Were it much less, whoever waits for a lock of theirs would wait long.
#[cfg(target_os = "linux")]
const BACKGROUND_NICE: i32 = 8;
/// The size of a table file. It goes to disk in one fsync, behind which the journal's wait: 30 ms for the engine's
/// 64 MiB on a disk of 2 GB/s, 11 ms for this. The youngest sorted level is four of these, and a compaction into it
/// rewrites no more.
const TABLE_BYTES: u64 = 16 << 20;
/// Table files kept open: 4 GiB without reopening, and most of the usual 1,024 descriptors are left to
/// connections.
const OPEN_FILES_MAX: usize = 256;
/// Memtables that wait to be written to disk, and tables of the youngest level, with which a commit may have to
/// wait for the background: half of what makes the engine hold writers up.
const SEALED_MEMTABLES_MAX: usize = 2;
const YOUNGEST_RUNS_MAX: usize = 10;
/// Journals that there are under load: two that are full, one that waits for its tables, and the one that is written. The
/// engine lets go of a journal once each keyspace has a *table* that is newer. One whose entries have all been deleted
/// has no table any more, and nothing that would make one: no journal would ever go again.
const JOURNALS_MAX: usize = 4;
/// A key that is never there, shorter than any that is: removing it makes its keyspace write a table.
const NOTHING: &[u8] = &[0];
/// Beside the engine's folder: a background thread has failed, and the tables have to be read before they are trusted.
const SUSPECT: &str = "suspect";
/// A longer value is shared with the engine: copying it would cost more than the block that it may keep
/// alive, most of which it fills.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// What an operator may set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// Bytes of blocks kept in memory (`storage.cache`).
    pub cache_bytes: u64,
    /// Below this many free bytes on the file system, writes other than deletes are refused
    /// (`storage.min_free`). A disk that fills up in the middle of a batch would stop the node.
    pub min_free: u64,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self { cache_bytes: 16 << 20, min_free: 256 << 20 }
    }
}

/// A [`Store`] on disk.
pub struct FjallStore {
    database: Database,
    /// By the order of [`KEYSPACES`].
    keyspaces: [Keyspace; 3],
    free_space: FreeSpace,
    /// Whether there were more journals than [`JOURNALS_MAX`] at the last look.
    journals_pile_up: AtomicBool,
    memtables: Mutex<Memtables>,
}

impl std::fmt::Debug for FjallStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FjallStore")
            .field("folder", &self.free_space.directory())
            .finish_non_exhaustive()
    }
}

impl FjallStore {
    /// Opens the engine's folder, making it if there is none, and recovers what it holds.
    ///
    /// # Errors
    /// [`StoreError::Read`] if the folder cannot be read, is in use, or is damaged where the
    /// engine notices it.
    pub fn open(folder: &Path, options: &StoreOptions) -> Result<Self, StoreError> {
        // The engine asserts what it expects of its files; to us a bad file is an error.
        let opened = std::thread::scope(|scope| {
            let open = || {
                give_way();
                open_or_make(folder, options)
            };
            scope.spawn(open).join()
        });
        match opened {
            Ok(opened) => opened.map_err(read_failed),
            Err(panic) => {
                let text = panic
                    .downcast_ref::<String>()
                    .map(String::as_str)
                    .or_else(|| panic.downcast_ref::<&str>().copied())
                    .unwrap_or("an assertion failed");
                Err(StoreError::Read(
                    format!("the storage engine cannot use its files: {text}").into(),
                ))
            }
        }
    }

    fn keyspace(&self, space: Space) -> &Keyspace {
        &self.keyspaces[index(space)]
    }

    /// The engine refuses everything once one of its background threads has failed: at a table that it could not read, maybe,
    /// and would meet again at each start.
    fn write_failed(&self, error: EngineError) -> StoreError {
        if matches!(error, EngineError::Poisoned)
            && let Err(error) = std::fs::write(suspect(self.free_space.directory()), b"")
        {
            tracing::warn!(%error, "failed to record that the tables need to be verified");
        }
        StoreError::Write(Box::new(error))
    }

    /// Frees the memtables that the engine is done with: see [`super::memtables`]. One that was begun and filled since
    /// the last call is left to the engine; the others stay in memory until the next call.
    fn free_memtables(&self) {
        let mut memtables = lock(&self.memtables);
        for keyspace in &self.keyspaces {
            memtables.hold(keyspace.tree.active_memtable());
        }
        let unused = memtables.take_unused();
        if !unused.is_empty() {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    give_way();
                    drop(unused);
                });
            });
        }
    }

    /// Writes all that is in memory to tables.
    #[cfg(test)]
    pub(super) fn write_tables(&self) {
        self.keyspaces.iter().for_each(|keyspace| keyspace.rotate_memtable_and_wait().unwrap());
    }

    /// Reads everything that is stored, and says what is damaged.
    ///
    /// # Errors
    /// [`StoreError::Read`] if the disk did not return it: that says nothing of what is there.
    pub(super) fn find_damage(&self) -> Result<Option<String>, StoreError> {
        for keyspace in &self.keyspaces {
            for entry in keyspace.iter() {
                match entry.into_inner() {
                    Ok(_) => {}
                    Err(error) if is_of_the_disk(&error) => return Err(read_failed(error)),
                    Err(error) => return Ok(Some(error.to_string())),
                }
            }
        }
        Ok(None)
    }
}

/// Whether the system could not read, rather than that what it read made no sense.
fn is_of_the_disk(error: &EngineError) -> bool {
    anyhow::Chain::new(error).any(<dyn std::error::Error>::is::<std::io::Error>)
}

/// The note that the tables of the engine in this folder have to be read before they are trusted.
pub(super) fn suspect(engine: &Path) -> PathBuf {
    engine.with_extension(SUSPECT)
}

/// Gives this thread, and those that it starts, less of a processor that others want, too. The engine's background
/// threads work for milliseconds at a time; a request that finds each processor taken by one would wait for that.
fn give_way() {
    // Elsewhere this would be about the whole process.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(BACKGROUND_NICE) {
        tracing::debug!(%error, "failed to lower the priority of the storage engine's background threads");
    }
}

/// Opens the engine; if there is none, it is made under another name first, and closed: a kill would leave files that the engine
/// takes for whole, or that it does not open.
fn open_or_make(folder: &Path, options: &StoreOptions) -> Result<FjallStore, EngineError> {
    let is_there = match std::fs::read_dir(folder) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Err(error) => return Err(error.into()),
    };
    if !is_there {
        let new = folder.with_extension("new");
        if new.exists() {
            std::fs::remove_dir_all(&new)?;
        }
        drop(open_engine(&new, options)?);
        std::fs::rename(&new, folder)?;
        sync_folder_of(folder)?;
    }
    open_engine(folder, options)
}

fn open_engine(folder: &Path, options: &StoreOptions) -> Result<FjallStore, EngineError> {
    let database = Database::builder(folder)
        .cache_size(options.cache_bytes)
        .max_cached_files(Some(OPEN_FILES_MAX))
        .max_journaling_size(JOURNAL_BYTES_MAX)
        // Recovery compresses again to verify a batch: another version of the compressor would
        // make a good journal look damaged.
        .journal_compression(CompressionType::None)
        .manual_journal_persist(true)
        .worker_threads(BACKGROUND_THREADS)
        .open()?;
    let keyspace = |(name, memtable): (&str, u64)| {
        let create = || {
            KeyspaceCreateOptions::default()
                .max_memtable_size(memtable)
                .compaction_strategy(Arc::new(
                    Leveled::default().with_table_target_size(TABLE_BYTES),
                ))
                .manual_journal_persist(true)
        };
        database.keyspace(name, create)
    };
    let [records, hints, meta] = KEYSPACES;
    let keyspaces = [keyspace(records)?, keyspace(hints)?, keyspace(meta)?];
    // The engine syncs what is in a keyspace's folder, but not that the folder is there: a power
    // cut could take the name of it, and all that was ever stored in it.
    for names in [folder.join(KEYSPACES_FOLDER), folder.to_path_buf()] {
        std::fs::File::open(names)?.sync_all()?;
    }
    let free_space = FreeSpace::new(folder, options.min_free);
    let (journals_pile_up, memtables) = Default::default();
    Ok(FjallStore { database, keyspaces, free_space, journals_pile_up, memtables })
}

impl Store for FjallStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.keyspace(space).get(key).map_err(read_failed)?;
        Ok(value.map(to_bytes))
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: &[u8],
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        let end = behind_prefix(prefix);
        if end.as_deref().is_some_and(|end| after >= end) {
            return Ok(Page { entries: Vec::new(), done: true });
        }
        let start = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        // No key is empty: "behind the empty key" is "from the start", and needs no bound.
        let start = if matches!(start, Bound::Excluded([])) { Bound::Unbounded } else { start };
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let snapshot = self.database.snapshot();
        let mut page = Page::default();
        let mut bytes = 0;
        for entry in snapshot.range::<&[u8], _>(self.keyspace(space), (start, end)) {
            let (key, value) = entry.into_inner().map_err(read_failed)?;
            bytes += key.len() + value.len();
            if bytes > bytes_max && !page.entries.is_empty() {
                return Ok(page);
            }
            page.entries.push((to_bytes(key), to_bytes(value)));
        }
        page.done = true;
        Ok(page)
    }

    fn commit(&self, changes: &[Change], durability: Durability) -> Result<(), StoreError> {
        assert_keys(changes);
        self.free_space.admit(changes)?;
        let mode = match durability {
            Durability::Fsync => PersistMode::SyncData,
            Durability::Buffered => PersistMode::Buffer,
        };
        let mut batch = OwnedWriteBatch::with_capacity(self.database.clone(), changes.len())
            .durability(Some(mode));
        for change in last_of_each(changes) {
            let keyspace = self.keyspace(change.space);
            // Copied: what came over the network is a slice of a larger buffer, which a memtable
            // would keep alive without counting it.
            let key = Slice::new(&change.key);
            match &change.value {
                Some(value) => batch.insert(keyspace, key, Slice::new(value)),
                None => batch.remove(keyspace, key),
            }
        }
        if self.journals_pile_up.load(Ordering::Relaxed) {
            for space in [Space::Records, Space::Hints] {
                batch.remove(self.keyspace(space), Slice::new(NOTHING));
            }
        }
        batch.commit().map_err(|error| self.write_failed(error))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.database.persist(PersistMode::SyncAll).map_err(|error| self.write_failed(error))
    }

    fn tidy(&self) {
        self.free_memtables();
        // Not asked with each commit: it waits while the engine deletes a journal, which takes a busy disk long.
        let pile_up = self.database.journal_count() > JOURNALS_MAX;
        self.journals_pile_up.store(pile_up, Ordering::Relaxed);
    }

    fn is_busy(&self) -> bool {
        self.keyspaces.iter().any(|keyspace| {
            keyspace.tree.sealed_memtable_count() >= SEALED_MEMTABLES_MAX
                || keyspace.tree.l0_run_count() >= YOUNGEST_RUNS_MAX
        })
    }

    fn space(&self) -> Option<DiskSpace> {
        // The journal's size is not asked for: that waits for a commit under way.
        let tables = self.keyspaces.iter().map(Keyspace::disk_space).sum();
        Some(DiskSpace { free: self.free_space.ask(), tables })
    }
}

/// Of several changes of one key, the last. The engine gives all that is in a batch one sequence number, and of two
/// with the same key it shows neither for a moment, but what was there before.
fn last_of_each(changes: &[Change]) -> Vec<&Change> {
    let mut seen = FxHashSet::with_capacity_and_hasher(changes.len(), FxBuildHasher);
    let backwards = changes.iter().rev();
    let mut last: Vec<&Change> =
        backwards.filter(|change| seen.insert((index(change.space), &change.key))).collect();
    last.reverse();
    last
}

pub(super) fn index(space: Space) -> usize {
    match space {
        Space::Records => 0,
        Space::Hints => 1,
        Space::Meta => 2,
    }
}

pub(super) fn to_bytes(slice: Slice) -> Bytes {
    if slice.len() <= COPIED_BYTES_MAX {
        Bytes::copy_from_slice(&slice)
    } else {
        Bytes::from_owner(slice)
    }
}

fn read_failed(error: EngineError) -> StoreError {
    StoreError::Read(Box::new(error))
}

/// The first key behind all that start with `prefix`; none if there is no such key.
pub(super) fn behind_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memtable_is_freed_by_tidying_and_not_under_the_lock_that_reads_take() {
        let folder = tempfile::tempdir().unwrap();
        let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
        let store = FjallStore::open(&folder.path().join("engine"), &options).unwrap();
        let write_a_table = || {
            let memtable = Arc::downgrade(&store.keyspace(Space::Records).tree.active_memtable());
            let change = Change { space: Space::Records, key: "k".into(), value: Some("v".into()) };
            store.commit(&[change], Durability::Buffered).unwrap();
            store.write_tables();
            memtable
        };
        store.tidy();
        store.tidy();
        let (seen, unseen) = (write_a_table(), write_a_table());
        let is_done = || unseen.strong_count() == 0 && seen.strong_count() <= 1;
        (0..100).take_while(|_| !is_done()).for_each(|_| drop(write_a_table()));
        assert_eq!((seen.strong_count(), unseen.strong_count()), (1, 0));
        store.tidy();
        assert_eq!(seen.strong_count(), 0);
    }

    /// The engine kept every journal from then on, until the disk was full.
    #[test]
    fn journals_go_though_every_hint_was_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
        let store = FjallStore::open(&folder.path().join("engine"), &options).unwrap();
        let commit = |space, key: String, value: Option<Bytes>| {
            let change = Change { space, key: key.into(), value };
            store.commit(&[change], Durability::Buffered).unwrap();
        };
        commit(Space::Hints, "hint".into(), Some("of a write".into()));
        commit(Space::Hints, "hint".into(), None);
        store.write_tables();
        let hints = store.keyspace(Space::Hints);
        hints.major_compact().unwrap();
        assert_eq!(hints.tree.get_highest_persisted_seqno(), None, "there is a table of hints");
        let value = Bytes::from(vec![7; 1 << 20]);
        let mut least = usize::MAX;
        for number in 0..700 {
            commit(Space::Records, format!("{number:03}"), Some(value.clone()));
            store.tidy();
            if number >= 500 {
                least = least.min(store.database.journal_count());
            }
        }
        assert!(least <= JOURNALS_MAX, "{least} journals are kept");
    }
}
