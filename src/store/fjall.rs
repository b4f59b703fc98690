//! The engine on disk: fjall, a log-structured merge tree with one journal.
//!
//! ```text
//!  commit ─▶ journal: write ─▶ fdatasync ─▶ memtables ─▶ visible     (one mutex over all of it)
//!                                              └─▶ tables, by background threads
//! ```
//!
//! A write becomes visible only after it is in the journal. With [`Durability::Fsync`], it is then on disk.
//!
//! A commit may sleep until compaction catches up, so only the committer's thread should call it. [`Store::try_get`]
//! and [`Store::space`] never wait for the disk: see [`super::view`]. Reads copy small values, so that they keep no 4
//! KiB block alive. Closing the store syncs it, so a test that closes it proves nothing about durability.
//!
//! Keys are the engine's own slices rather than [`Bytes`]. A slice holds up to 20 bytes inline, or else the first four,
//! which saves a CPU cache miss for each key comparison in a memtable.

use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ::fjall::{
    AbstractTree as _, CompressionType, Database, Error as EngineError, Guard, Keyspace,
    OwnedWriteBatch, PersistMode, Slice,
};
use bytes::Bytes;
use coterie_base::MemoryPart;
use coterie_base::files::private;
use coterie_base::sync::lock;
use coterie_protocol::model::{Direction, RangeScan};
use rustc_hash::{FxBuildHasher, FxHashSet};

use super::background::Background;
use super::block_cache::CacheSize;
use super::blocks::Reach;
use super::checkpoint::Checkpoints;
use super::directory::sync_directory_of;
use super::engine::{
    Change, DiskReserve, DiskSpace, Durability, Page, Space, Store, StoreError, assert_keys,
    scan_each,
};
use super::flush_note::FlushNotes;
use super::layout::{KEYSPACES, index};
use super::paths::{KEYSPACES_DIRECTORY, sync_keyspace_names};
use super::range::{Bounds, Gaps};
use super::reads::{self, PageRead};
use super::reclaim::Reclaimer;
use super::tables::is_system_error;
use super::trees::{ABSENT, Trees};
use super::values::{ReadFault, Separation, Stub};
use super::{admission, compaction, layout};

/// Above this size of the journals, the engine flushes the keyspaces that still need the oldest one. It bounds the
/// replay at startup to well under a second.
const JOURNAL_BYTES_MAX: u64 = 128 << 20;
/// The engine's own block cache serves reads only while a view is stale, so it gets this fraction of the size.
const ENGINE_CACHE_DIVISOR: u64 = 16;
/// The engine only flushes, and one keyspace at a time. With more threads, its first one would spin.
const ENGINE_THREADS: usize = 1;
/// The niceness of background threads, which gives them about a seventh of a contended CPU. With much less, they would
/// hold their locks for too long.
#[cfg(target_os = "linux")]
const BACKGROUND_NICE: i32 = 8;
/// The most journals under normal load: two full, one being flushed, and the active one. The engine deletes a journal
/// only once every keyspace has a newer *table*. A keyspace whose entries were all deleted has none, and would keep
/// every journal, so above this number commits write to all keyspaces.
const JOURNALS_MAX: usize = 4;
/// The extension of a marker file: background work has failed, so the next start must verify all tables.
const SUSPECT: &str = "suspect";
/// The extension of a marker file: a read has met a corrupt block.
const CORRUPT: &str = "corrupt";

/// The store's settings.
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

/// The store's shares of the process's budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resources {
    /// The size of all memtables together, including flushed ones that are not freed yet.
    pub memtable_bytes: u64,
    /// What the block cache may add to its size, for filters and indexes.
    pub cache_growth_max: u64,
    /// Table files kept open.
    pub open_files: usize,
}

impl Default for Resources {
    fn default() -> Self {
        Self { memtable_bytes: 48 << 20, cache_growth_max: 0, open_files: 256 }
    }
}

/// A [`Store`] on disk.
pub struct FjallStore {
    /// The threads come first, so that they end before the engine closes.
    reclaimer: Reclaimer,
    compactor: Background,
    trees: Arc<Trees>,
    /// Whether the last `tidy` found more than [`JOURNALS_MAX`] journals.
    journals_pile_up: AtomicBool,
    checkpoints: Mutex<Checkpoints>,
    flush_notes: Mutex<FlushNotes>,
    separation: Mutex<Separation>,
    memtable_bytes: u64,
    /// See [`FjallStore::delay_reads`].
    read_delay: OnceLock<Duration>,
}

impl std::fmt::Debug for FjallStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FjallStore")
            .field("folder", &self.trees.disk.directory())
            .finish_non_exhaustive()
    }
}

impl FjallStore {
    #[cfg(test)]
    pub fn open(directory: &Path, options: &StoreOptions) -> Result<Self, StoreError> {
        Self::open_with(directory, options, Resources::default())
    }

    /// Opens the engine's directory, making it if there is none, and recovers what it holds.
    ///
    /// # Errors
    /// [`StoreError::Read`] if the directory cannot be read, is in use, or is damaged where the
    /// engine notices it.
    pub(crate) fn open_with(
        directory: &Path,
        options: &StoreOptions,
        resources: Resources,
    ) -> Result<Self, StoreError> {
        // A thread of its own turns the engine's panics on bad files into errors, and passes its lower priority on to
        // the background threads.
        let opened = std::thread::scope(|scope| {
            let open = || {
                give_way();
                open_or_make(directory, options, resources)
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

    /// Simulates a slow disk and an empty page cache: a point read sleeps for each block that is not
    /// in the block cache. Only the first call counts.
    pub fn delay_reads(&self, delay: Duration) {
        self.read_delay.get_or_init(|| delay);
    }

    /// The bytes by which the block cache exceeds its configured size. The record cache makes way for them.
    pub fn cache_growth(&self) -> u64 {
        self.trees.views.cache_growth()
    }

    /// What the memtables and the caches hold. It never waits for the disk.
    pub fn memory(&self) -> Vec<MemoryPart> {
        let Trees { views, gaps, .. } = &*self.trees;
        let memtables = MemoryPart::new("memtables", views.memtable_bytes(), self.memtable_bytes);
        [&[memtables][..], &views.cache_memory(), &gaps.each_ref().map(Gaps::memory)].concat()
    }

    /// Records which tables the journal relies on: see [`super::flush_note`].
    pub fn note_flushes(&self) {
        if let Err(reason) = lock(&self.flush_notes).maintain(&self.trees) {
            tracing::debug!(%reason, "postponed a flush note");
        }
    }

    pub(super) fn keyspace(&self, space: Space) -> &Keyspace {
        self.trees.keyspace(space)
    }

    /// Makes a page from the entries of a range, on a snapshot. `limits` are its entries and its bytes.
    fn read_range(
        &self,
        space: Space,
        bounds: Bounds,
        direction: Direction,
        limits: (usize, usize),
    ) -> Result<Page, StoreError> {
        let read = PageRead { space, bounds, direction, limits };
        read.run(&self.trees).map_err(|error| self.read_failed(error))
    }

    /// Writes one batch to the journal and the memtables.
    fn write(&self, changes: &[Change], durability: Durability) -> Result<(), EngineError> {
        let trees = &*self.trees;
        if durability == Durability::Buffered {
            // From now on, the journal is synced before each memtable is sealed.
            trees.has_buffered.store(true, Ordering::Relaxed);
        }
        let (_only_commit, mut separation) = (trees.exclude_commits(), lock(&self.separation));
        // This may create the keyspace of separated values and write a flush note. Both must be durable before the
        // batch that stores the first such value.
        separation.prepare(trees, &self.flush_notes, changes)?;
        let mode = match durability {
            Durability::Fsync => PersistMode::SyncData,
            Durability::Buffered => PersistMode::Buffer,
        };
        let mut batch = OwnedWriteBatch::with_capacity(trees.database.clone(), changes.len())
            .durability(Some(mode));
        let keyed = last_of_each(changes);
        // A *gap* is a range that is known to hold only delete markers, and that range reads jump over. The gaps are
        // split at the new keys before those become visible, or a read could miss them.
        let _gap_guards = layout::SPACES.map(|space| {
            let values = keyed.iter().filter(|(_, it)| it.space == space && it.value.is_some());
            trees.gaps[index(space)].begin_write(values.map(|(key, _)| key))
        });
        // Keys and values are copied. What came over the network is a slice of a larger buffer, which
        // a memtable would keep alive without counting it.
        for (key, change) in keyed {
            match (change.space, &change.value) {
                (Space::Records, _) => separation.write(trees, &mut batch, key, change),
                (space, Some(value)) => batch.insert(self.keyspace(space), key, Slice::new(value)),
                (space, None) => batch.remove(self.keyspace(space), key),
            }
        }
        // A no-op write gives each keyspace something to flush, so that the engine can delete old journals.
        if self.journals_pile_up.load(Ordering::Relaxed) {
            let spaces = [Space::Records, Space::Hints].map(|space| self.keyspace(space));
            spaces.into_iter().chain(trees.values()).for_each(|it| batch.remove(it, ABSENT));
        }
        // A test of the disk quota can briefly take all free space, so it must not overlap this write.
        let _writing = trees.disk.writing();
        batch.commit()
    }

    /// The engine refuses everything once its background thread has failed.
    fn write_failed(&self, error: EngineError) -> StoreError {
        if matches!(error, EngineError::Poisoned) {
            self.suspect_tables();
        }
        StoreError::Write(Box::new(error))
    }

    /// Remembers a corrupt block, for a recovery at the next start.
    fn read_failed(&self, error: EngineError) -> StoreError {
        if !is_system_error(&error) {
            self.leave_note(corrupt);
        }
        read_failed(error)
    }

    /// Makes the next start verify all tables. If background work failed at a corrupt one, it would otherwise fail
    /// again after each restart.
    fn suspect_tables(&self) {
        self.leave_note(suspect);
    }

    /// Creates an empty marker file beside the engine's directory, for the next start. It is not a flush note.
    fn leave_note(&self, path_beside: fn(&Path) -> PathBuf) {
        let engine = self.trees.disk.directory();
        let note = path_beside(engine);
        // The note must not be the only file in a data directory that was emptied.
        if !note.exists()
            && engine.join(KEYSPACES_DIRECTORY).exists()
            && let Err(error) = std::fs::write(note, b"")
        {
            tracing::warn!(%error, "failed to record that the tables need to be verified");
        }
    }

    pub(super) fn trees(&self) -> &Arc<Trees> {
        &self.trees
    }

    /// Separates every record that is not empty, until the store is closed.
    #[cfg(test)]
    pub(super) fn separate_all(&self) {
        super::values::create_keyspace(&self.trees).unwrap();
        *lock(&self.separation) = Separation::of_all(false);
    }

    /// Like [`Self::separate_all`], but adds no flush note to the metadata.
    #[cfg(test)]
    pub(super) fn separate_all_without_note(&self) {
        self.separate_all();
        *lock(&self.separation) = Separation::of_all(true);
    }

    /// Writes all that is in memory to tables.
    #[cfg(test)]
    pub(super) fn write_tables(&self) {
        self.trees.all().for_each(|it| it.rotate_memtable_and_wait().unwrap());
        self.trees.views.refresh();
    }

    /// Reads all stored data, and describes the first corruption.
    ///
    /// # Errors
    /// [`StoreError::Read`] for an I/O error, which does not prove corruption.
    pub(super) fn find_damage(&self) -> Result<Option<String>, StoreError> {
        let trees = &*self.trees;
        let read = |space, entry: Guard| {
            let (key, stored) = entry.into_inner()?;
            let is_stub = |stored: &[u8]| Stub::decode(space, stored).is_some();
            // A read returns a separated value's stub in its place only if the value is corrupt.
            if is_stub(&stored)
                && reads::get(trees, space, &key, Reach::DISK)?.is_some_and(|it| is_stub(&it))
            {
                return Err(EngineError::from(ReadFault::Corrupt));
            }
            Ok(())
        };
        let entries = |space| trees.keyspace(space).iter().map(move |entry| read(space, entry));
        let pointers =
            trees.values().into_iter().flat_map(Keyspace::iter).map(|it| it.key().map(drop));
        match layout::SPACES.into_iter().flat_map(entries).chain(pointers).find_map(Result::err) {
            Some(error) if is_system_error(&error) => Err(read_failed(error)),
            damage => Ok(damage.map(|error| error.to_string())),
        }
    }
}

/// Whether an error comes from corrupt files, rather than from the system, a lock or an earlier failure.
pub(super) fn is_damage(error: &StoreError) -> bool {
    let StoreError::Read(cause) = error else { return false };
    let is_unusable =
        matches!(cause.downcast_ref(), Some(EngineError::Poisoned | EngineError::Locked));
    !is_unusable && !is_system_error(error)
}

/// The path of the marker file `engine.corrupt`.
pub(super) fn corrupt(engine: &Path) -> PathBuf {
    engine.with_extension(CORRUPT)
}

/// The path of the marker file `engine.suspect`.
pub(super) fn suspect(engine: &Path) -> PathBuf {
    engine.with_extension(SUSPECT)
}

/// Lowers the priority of this thread and of those that it starts. Background threads run for milliseconds at a time,
/// and would delay requests when all CPUs are busy.
fn give_way() {
    // On other systems, this would affect the whole process.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(BACKGROUND_NICE) {
        tracing::debug!(%error, "failed to lower the priority of the storage engine's background threads");
    }
}

/// Opens the engine, and creates it if there is none.
fn open_or_make(
    directory: &Path,
    options: &StoreOptions,
    resources: Resources,
) -> Result<FjallStore, EngineError> {
    let is_there = match std::fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Err(error) => return Err(error.into()),
    };
    if !is_there {
        // Built under another name, because a crash would leave an incomplete engine that looks finished, or does not
        // open.
        let new = directory.with_extension("new");
        if new.exists() {
            std::fs::remove_dir_all(&new)?;
        }
        private::create_dir_all(&new)?;
        drop(open_engine(&new, options, resources)?);
        std::fs::rename(&new, directory)?;
        sync_directory_of(directory)?;
    }
    // Before the engine opens, or it would start compacting with its old options.
    layout::upgrade(directory)?;
    let (database, keyspaces) = open_engine(directory, options, resources)?;
    if !layout::is_current(&keyspaces) {
        return Err(io::Error::other("the options of the storage engine were not upgraded").into());
    }
    let cache = CacheSize { initial: options.cache_bytes, growth_max: resources.cache_growth_max };
    let trees = Arc::new(Trees::new(database, keyspaces, directory, options.min_free, cache)?);
    if trees.database.keyspace_exists(layout::VALUES) {
        trees.add_values(trees.database.keyspace(layout::VALUES, layout::values_options)?);
    }
    trees.disk.fit_ballast(trees.usage());
    Ok(FjallStore {
        reclaimer: Reclaimer::start(&trees)?,
        compactor: Background::start("compact", &trees, compaction::run)?,
        trees,
        journals_pile_up: AtomicBool::default(),
        checkpoints: Mutex::default(),
        flush_notes: Mutex::default(),
        separation: Mutex::default(),
        memtable_bytes: resources.memtable_bytes,
        read_delay: OnceLock::new(),
    })
}

fn open_engine(
    directory: &Path,
    options: &StoreOptions,
    resources: Resources,
) -> Result<(Database, [Keyspace; 3]), EngineError> {
    let database = Database::builder(directory)
        .cache_size(options.cache_bytes / ENGINE_CACHE_DIVISOR)
        .max_cached_files(Some(resources.open_files))
        .max_journaling_size(JOURNAL_BYTES_MAX)
        // Recovery compresses again to verify a batch: another version of the compressor would
        // make a good journal look damaged.
        .journal_compression(CompressionType::None)
        .manual_journal_persist(true)
        .with_compaction_filter_factories(compaction::filters())
        .worker_threads(ENGINE_THREADS)
        .open()?;
    let keyspace = |space| database.keyspace(KEYSPACES[index(space)], || layout::options(space));
    let [records, hints, meta] = layout::SPACES;
    let keyspaces = [keyspace(records)?, keyspace(hints)?, keyspace(meta)?];
    sync_keyspace_names(directory)?;
    Ok((database, keyspaces))
}

impl Store for FjallStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let reach = Reach::Disk(self.read_delay.get().copied().unwrap_or_default());
        reads::get(&self.trees, space, key, reach).map_err(|error| self.read_failed(error))
    }

    fn try_get(&self, space: Space, key: &[u8]) -> Option<Result<Option<Bytes>, StoreError>> {
        // A simulated slow disk has an empty page cache, so only the block cache can answer at once.
        let reach = self.read_delay.get().map_or(Reach::PageCache, |_| Reach::BlockCache);
        reads::try_get(&self.trees, space, key, reach).map(Ok)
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
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.read_range(space, Bounds::new(start, end), Direction::Forward, (usize::MAX, bytes_max))
    }

    fn scan_range(&self, space: Space, scan: &RangeScan) -> Result<Page, StoreError> {
        if scan.keys.is_empty() {
            return Ok(Page { entries: Vec::new(), done: true });
        }
        let bounds =
            Bounds::new(Bound::Included(&scan.keys.start), Bound::Excluded(&scan.keys.end));
        self.read_range(
            space,
            bounds,
            scan.direction,
            (scan.count_max as usize, scan.bytes_max as usize),
        )
    }

    fn occupied(&self, space: Space, prefixes: &[Bytes]) -> Result<Vec<Bytes>, StoreError> {
        match self.trees.views.occupied(index(space), prefixes) {
            Some(found) => found.map_err(|error| self.read_failed(error.into())),
            None => scan_each(self, space, prefixes),
        }
    }

    fn commit(&self, changes: &[Change], durability: Durability) -> Result<(), StoreError> {
        assert_keys(changes);
        let Self { trees, compactor, .. } = self;
        let reserve = admission::admit(trees, compactor, changes).inspect_err(|error| {
            if matches!(error, StoreError::Write(_)) {
                self.suspect_tables();
            }
        })?;
        self.write(changes, durability)
            .and_then(|()| admission::flush_if_full(trees, compactor, reserve, self.memtable_bytes))
            .map_err(|error| self.write_failed(error))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.trees.database.persist(PersistMode::SyncAll).map_err(|error| self.write_failed(error))
    }

    fn tidy(&self) {
        self.trees.views.refresh();
        // Not checked in each commit: the call blocks while the engine deletes a journal, which is slow on a busy disk.
        let pile_up = self.trees.database.journal_count() > JOURNALS_MAX;
        self.journals_pile_up.store(pile_up, Ordering::Relaxed);
        lock(&self.checkpoints).maintain(&self.trees);
        self.note_flushes();
        let is_flushing = || self.trees.all().any(|it| it.tree.sealed_memtable_count() > 0);
        self.trees.disk.retest_quota(self.trees.usage(), is_flushing);
        self.reclaimer.wake();
    }

    fn space(&self) -> Option<DiskSpace> {
        // The journal's size is left out, because reading it waits for the running commit.
        let free = self.trees.disk.free_bytes();
        Some(DiskSpace { free, tables: self.trees.views.table_bytes() })
    }

    fn reserve(&self) -> Option<DiskReserve> {
        let (disk, unreclaimable) = (&self.trees.disk, self.reclaimer.unreclaimable_bytes());
        Some(DiskReserve {
            reserved: disk.reserved_bytes(),
            unreclaimable,
            is_full: disk.is_full(),
            min_free: disk.needed_bytes(),
            unflushed: self.trees.database.write_buffer_size(),
        })
    }
}

/// Keeps only the last change of each key. A batch has one sequence number, and with two entries for one key, the
/// engine would briefly show neither, but the older value.
fn last_of_each(changes: &[Change]) -> Vec<(Slice, &Change)> {
    let mut seen = FxHashSet::with_capacity_and_hasher(changes.len(), FxBuildHasher);
    let backwards = changes.iter().rev().filter(|it| seen.insert((index(it.space), &it.key)));
    let mut last = Vec::with_capacity(changes.len());
    last.extend(backwards.map(|change| (Slice::new(&change.key), change)));
    last.reverse();
    last
}

fn read_failed(error: EngineError) -> StoreError {
    StoreError::Read(Box::new(error))
}

/// The first key after all that start with `prefix`, if there is one.
pub(super) fn behind_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
#[path = "upkeep_tests.rs"]
mod tests;
