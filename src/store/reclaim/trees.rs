//! The engine's keyspaces, and the operations on them that the reclaimer's steps share.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fjall::{AbstractTree as _, Database, Keyspace, PersistMode, Slice};

use crate::store::free_space::FreeSpace;

/// A key that no keyspace holds. Removing it takes a sequence number and changes nothing.
const ABSENT: &[u8] = &[0];
/// The engine recomputes its snapshot watermark whenever this many snapshots have been closed.
const SNAPSHOTS_PER_WATERMARK: usize = 10_000;
/// Space for a journal entry and a few table lists.
const OVERHEAD_BYTES: u64 = 256 << 10;
/// A flush that takes longer has failed, or the disk has no time to spare.
const FLUSH_WAIT: Duration = Duration::from_secs(30);

/// Why a step was given up. The stored data is unchanged, and the step can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum Halt {
    #[error("the disk has too little free space")]
    NoRoom,
    #[error("the storage engine is needed for writes")]
    Writers,
    #[error("the store is closing")]
    Closing,
    #[error(transparent)]
    Engine(#[from] fjall::Error),
    #[error(transparent)]
    Tree(#[from] lsm_tree::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub struct Trees {
    pub database: Database,
    /// Records, hints and metadata.
    pub keyspaces: [Keyspace; 3],
    disk: FreeSpace,
    min_free: u64,
    is_stopped: AtomicBool,
}

impl Trees {
    pub fn new(
        database: &Database,
        keyspaces: &[Keyspace; 3],
        directory: &Path,
        min_free: u64,
    ) -> Self {
        Self {
            database: database.clone(),
            keyspaces: keyspaces.clone(),
            disk: FreeSpace::new(directory, min_free),
            min_free,
            is_stopped: AtomicBool::new(false),
        }
    }

    pub fn directory(&self) -> &Path {
        self.disk.directory()
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub fn check_open(&self) -> Result<(), Halt> {
        if self.is_stopped.load(Ordering::Relaxed) { Err(Halt::Closing) } else { Ok(()) }
    }

    pub fn free_bytes(&self) -> u64 {
        self.disk.ask().unwrap_or(u64::MAX)
    }

    /// Checks that `bytes` may be written. Returns the free space that must remain meanwhile.
    pub fn claim(&self, bytes: u64) -> Result<u64, Halt> {
        floor(self.free_bytes(), self.min_free, bytes).ok_or(Halt::NoRoom)
    }

    /// Removes absent keys, durably: the journal check takes a hole before a commit for lost data.
    pub fn remove_absent<'a>(
        &self,
        keys: impl IntoIterator<Item = (&'a Keyspace, Slice)>,
    ) -> Result<(), Halt> {
        self.check_open()?;
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        keys.into_iter().for_each(|(keyspace, key)| batch.remove(keyspace, key));
        Ok(batch.commit()?)
    }

    /// Writes all memtables to tables. Every keyspace gets a table, because the engine drops a
    /// journal only when each has one that is newer.
    pub fn flush(&self) -> Result<(), Halt> {
        // Like the engine's own flushes, this one may use the reserve.
        let bytes = self.keyspaces.iter().map(|it| it.tree.active_memtable().size()).sum();
        floor(self.free_bytes(), 0, bytes).ok_or(Halt::NoRoom)?;
        self.remove_absent(self.keyspaces.iter().map(|it| (it, Slice::new(ABSENT))))?;
        for keyspace in &self.keyspaces {
            keyspace.rotate_memtable()?;
            self.wait_for_flush(keyspace)?;
        }
        Ok(())
    }

    /// Unlike the engine's own wait, this one ends if its background threads have failed.
    pub fn wait_for_flush(&self, keyspace: &Keyspace) -> Result<(), Halt> {
        let start = Instant::now();
        while keyspace.tree.sealed_memtable_count() > 0 {
            self.check_open()?;
            if start.elapsed() > FLUSH_WAIT {
                return Err(Halt::Writers);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// The sequence number below which no snapshot reads, brought up to date.
    pub fn watermark(&self) -> u64 {
        // The engine has no call for this but a flush, which would leave another old version.
        (0..SNAPSHOTS_PER_WATERMARK).for_each(|_| drop(self.database.snapshot()));
        self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
    }

    /// Forgets the versions of the table lists that no snapshot reads. Until then they keep the
    /// input files of the last compaction on disk.
    pub fn release_old_versions(&self) -> Result<(), Halt> {
        if self.keyspaces.iter().all(|it| it.tree.version_free_list_len() == 0) {
            return Ok(());
        }
        // The watermark passes the newest version only after one more write.
        self.claim(0)?;
        let [.., meta] = &self.keyspaces;
        self.remove_absent([(meta, Slice::new(ABSENT))])?;
        let watermark = self.watermark();
        for keyspace in &self.keyspaces {
            keyspace.tree.get_version_history_lock().maintenance(keyspace.path(), watermark)?;
        }
        Ok(())
    }
}

/// The free space to leave while writing `bytes`, or `None` if they do not fit. That is normally
/// `min_free`, so that no write is refused. A disk that is nearly full must be able to recover, so
/// half of what is free can always be used.
fn floor(free: u64, min_free: u64, bytes: u64) -> Option<u64> {
    let floor = min_free.clamp(free / 8, free / 2);
    (bytes.saturating_add(OVERHEAD_BYTES) <= free - floor).then_some(floor)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn reclaiming_never_takes_the_last_free_space() {
        assert_eq!(floor(1_000 * MIB, 256 * MIB, 700 * MIB), Some(256 * MIB));
        assert_eq!(floor(1_000 * MIB, 256 * MIB, 750 * MIB), None);
        assert_eq!(floor(40 * MIB, 256 * MIB, MIB), Some(20 * MIB));
        assert_eq!(floor(800 * MIB, 0, 750 * MIB), None);
        assert_eq!(floor(0, 0, 0), None);
    }
}
