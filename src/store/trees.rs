//! The open engine, and the operations on it that commits, compaction and reclaiming share.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use coterie_protocol::step::Space;
use fjall::{AbstractTree as _, Database, Keyspace, OwnedWriteBatch, PersistMode, Slice};

use super::block_cache::CacheSize;
use super::layout::index;
use super::range::Gaps;
use super::space::{Disk, Usage};
use super::view::Views;

/// A key that no keyspace holds, and that sorts before all that one does. Removing it changes nothing.
pub(super) const ABSENT: &[u8] = &[0];
/// No flush is started with this many tables in level 0. With those under way, it stays below the
/// number at which the engine would compact by itself.
pub(super) const LEVEL_0_TABLES_MAX: u64 = 24;
/// The engine recomputes its snapshot watermark whenever this many snapshots have been closed.
const SNAPSHOTS_PER_WATERMARK: usize = 10_000;
/// A flush that takes longer has failed, or the disk has no time to spare.
const FLUSH_WAIT: Duration = Duration::from_secs(30);

/// Why background work was abandoned. The stored data is unchanged, and the work can be repeated.
#[derive(Debug, thiserror::Error)]
pub(super) enum Halt {
    #[error("the disk has too little free space: {0} bytes are needed")]
    NoRoom(u64),
    #[error("every level of the storage engine is in use")]
    NoLevel,
    #[error("the storage engine is behind with flushes or compactions")]
    Behind,
    #[error("the store is closing")]
    Closing,
    #[error(transparent)]
    Engine(#[from] fjall::Error),
    #[error(transparent)]
    Tree(#[from] lsm_tree::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(super) struct Trees {
    /// Declared first, so that it releases its tables before the engine closes.
    pub views: Views,
    pub database: Database,
    /// Records, hints and metadata.
    pub keyspaces: [Keyspace; 3],
    /// The keyspace of separated values, which is created for the first one.
    values: OnceLock<Keyspace>,
    /// Held while a commit is written.
    commit: Mutex<()>,
    /// Whether any commit since the opening was made without a sync. It is never cleared.
    pub has_buffered: AtomicBool,
    /// The known runs of delete markers in each space. Every write of a value must call `begin_write` first.
    pub gaps: [Gaps; 3],
    pub disk: Disk,
    /// Why compaction has stopped for good. No commit succeeds afterwards.
    pub failure: OnceLock<String>,
    /// Whoever waits for the turn holds the first lock, so that two threads alternate.
    turn: [Mutex<()>; 2],
    is_stopped: AtomicBool,
}

impl Trees {
    pub fn new(
        database: Database,
        keyspaces: [Keyspace; 3],
        directory: &Path,
        min_free: u64,
        cache: CacheSize,
    ) -> io::Result<Self> {
        Ok(Self {
            views: Views::new(&keyspaces, cache)?,
            database,
            keyspaces,
            values: OnceLock::new(),
            commit: Mutex::default(),
            has_buffered: AtomicBool::new(false),
            gaps: Default::default(),
            disk: Disk::new(directory, min_free),
            failure: OnceLock::new(),
            turn: Default::default(),
            is_stopped: AtomicBool::new(false),
        })
    }

    pub fn keyspace(&self, space: Space) -> &Keyspace {
        &self.keyspaces[index(space)]
    }

    pub fn values(&self) -> Option<&Keyspace> {
        self.values.get()
    }

    /// The keyspace must be durable, because the next flush note names it.
    pub fn add_values(&self, values: Keyspace) -> &Keyspace {
        self.views.add_values(&values);
        self.values.get_or_init(|| values)
    }

    /// The keyspace of each space, and then that of the separated values.
    pub fn all(&self) -> impl Iterator<Item = &Keyspace> {
        self.keyspaces.iter().chain(self.values())
    }

    /// Waits for the running commit, and holds the next one back.
    pub fn exclude_commits(&self) -> MutexGuard<'_, ()> {
        lock(&self.commit)
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub fn check_open(&self) -> Result<(), Halt> {
        if self.is_stopped.load(Ordering::Relaxed) { Err(Halt::Closing) } else { Ok(()) }
    }

    pub fn usage(&self) -> Usage {
        Usage {
            tables: self.views.table_bytes(),
            value_index: self.views.value_index_bytes(),
            unflushed: self.database.write_buffer_size(),
        }
    }

    /// The exclusive right to merge or move tables.
    pub fn take_turn(&self) -> MutexGuard<'_, ()> {
        let _next = lock(&self.turn[0]);
        lock(&self.turn[1])
    }

    /// Seals the active memtable, which the engine then flushes. Declines if there is no room for the
    /// table, on the disk or in level 0.
    pub fn start_flush(&self, keyspace: &Keyspace) -> Result<(), Halt> {
        let usage = self.usage();
        if keyspace.l0_table_count() as u64 >= LEVEL_0_TABLES_MAX {
            return Err(Halt::Behind);
        }
        if !self.disk.prepare_flush(usage) {
            return Err(Halt::NoRoom(usage.unflushed));
        }
        // Sync buffered commits and seal with no commit in between. A running flush may take this memtable without
        // syncing the journal again, and after a power loss, a table newer than the journal would look like lost
        // writes.
        let no_commit = self.has_buffered.load(Ordering::Relaxed).then(|| self.exclude_commits());
        if no_commit.is_some() {
            self.database.persist(PersistMode::SyncData)?;
        }
        keyspace.rotate_memtable()?;
        drop(no_commit);
        self.views.refresh();
        Ok(())
    }

    /// Writes a keyspace's memtables to tables. Unlike the engine's own wait, this one ends if its
    /// background thread has failed.
    pub fn flush(&self, keyspace: &Keyspace) -> Result<(), Halt> {
        self.start_flush(keyspace)?;
        let start = Instant::now();
        while keyspace.tree.sealed_memtable_count() > 0 {
            self.check_open()?;
            if start.elapsed() > FLUSH_WAIT {
                return Err(Halt::Behind);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Has the engine delete its sealed journals. It does so once every keyspace has a newer table.
    pub fn drop_sealed_journals(&self) -> Result<(), Halt> {
        if self.database.journal_count() == 1 {
            return Ok(());
        }
        self.touch(self.all())?;
        self.all().try_for_each(|keyspace| self.flush(keyspace))
    }

    /// Writes an entry that changes nothing, so that the next flush of each keyspace makes a table.
    pub fn touch<'a>(&self, keyspaces: impl Iterator<Item = &'a Keyspace>) -> Result<(), Halt> {
        self.remove_own(keyspaces.map(|keyspace| (keyspace, ABSENT)))
    }

    /// Stores a value outside any commit.
    pub fn insert_own(&self, space: Space, key: &[u8], value: &[u8]) -> Result<(), Halt> {
        let key = Slice::new(key);
        let _writing = self.gaps[index(space)].begin_write([&key].into_iter());
        self.write_own(|batch| batch.insert(&self.keyspaces[index(space)], key, value))
    }

    /// Removes keys outside any commit.
    pub fn remove_own<'a>(
        &self,
        keys: impl Iterator<Item = (&'a Keyspace, &'a [u8])>,
    ) -> Result<(), Halt> {
        self.write_own(|batch| keys.for_each(|(keyspace, key)| batch.remove(keyspace, key)))
    }

    /// Writes a small batch that is not a commit, if there is room to flush it.
    fn write_own(&self, fill: impl FnOnce(&mut OwnedWriteBatch)) -> Result<(), Halt> {
        let usage = self.usage();
        if !self.disk.prepare_flush(usage) {
            return Err(Halt::NoRoom(usage.unflushed));
        }
        // Synced, because the journal check takes a hole before a commit for lost data.
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        fill(&mut batch);
        let _writing = self.disk.writing();
        Ok(batch.commit()?)
    }

    /// A sequence number below that of every snapshot. Merges drop overwritten entries below it.
    pub fn watermark(&self) -> u64 {
        self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
    }

    /// Forgets the table lists that no snapshot reads. Until then they keep the input files of a
    /// merge on disk, and flushed memtables in memory.
    pub fn release_old_versions(&self) -> Result<(), Halt> {
        if self.all().any(|it| it.tree.version_free_list_len() > 0) {
            // The engine has no other call that advances the watermark.
            (0..SNAPSHOTS_PER_WATERMARK).for_each(|_| drop(self.database.snapshot()));
            // The watermark is one below the oldest snapshot. The engine keeps the last list from before this number,
            // which that snapshot reads, and all later ones.
            let oldest_snapshot = self.watermark() + 1;
            for keyspace in self.all() {
                let mut versions = keyspace.tree.get_version_history_lock();
                versions.maintenance(keyspace.path(), oldest_snapshot)?;
            }
        }
        self.views.refresh();
        Ok(())
    }
}
