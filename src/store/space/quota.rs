//! A limit that the file system does not report as free space, such as a btrfs or user quota.
//!
//! It shows only when a write fails. The engine's size at that time then counts as the limit, until an
//! allocation proves that there is more room. A note in the engine's directory keeps it across restarts.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};

use super::free::free_bytes;
use crate::paths::BALLAST;

/// Holds the limit in bytes, as text. It may be missing or damaged.
const NOTE: &str = "quota";
/// Exists only while an allocation is tried.
const PROBE: &str = "quota-probe";
/// The smallest test allocation. A failed write indicates a quota only if the file system reports this much free.
pub(super) const STEP: u64 = 4 << 20;
/// The engine's files are measured again after this long, or when its tables have changed.
const MEASURE_EVERY: Duration = Duration::from_millis(100);
/// The pause between two tests doubles while they find no room, because others may share the quota.
const RETEST_MIN: Duration = Duration::from_secs(5);
const RETEST_MAX: Duration = Duration::from_secs(60);

pub(super) struct Quota {
    limit: u64,
    /// The engine's size without the ballast, and what was committed since it was measured.
    used: u64,
    /// When that was, and the size of the tables then.
    measured: Option<(Instant, u64)>,
    tested: Instant,
    pause: Duration,
}

impl Quota {
    /// The limit that an earlier process has met.
    pub fn recall(engine: &Path) -> Option<Self> {
        std::fs::read_to_string(engine.join(NOTE)).ok()?.trim().parse().ok().map(Self::new)
    }

    /// Call it when a write has failed for lack of space. `None` if the file system shows that itself.
    pub fn discover(engine: &Path) -> Option<Self> {
        free_bytes(engine).filter(|free| *free >= STEP)?;
        let limit = allocated(engine);
        tracing::warn!(
            directory = %engine.display(), limit,
            "a write failed although the file system reports free space, so the present size counts as a quota",
        );
        Some(Self::new(limit))
    }

    fn new(limit: u64) -> Self {
        Self { limit, used: 0, measured: None, tested: Instant::now(), pause: RETEST_MIN }
    }

    /// Without the note, the next process meets the limit by itself.
    pub fn remember(&self, engine: &Path) {
        let _ = std::fs::write(engine.join(NOTE), self.limit.to_string());
    }

    /// The bytes left beside a ballast of this size.
    pub fn room(&mut self, engine: &Path, tables: u64, ballast: u64) -> u64 {
        if self
            .measured
            .is_none_or(|(at, before)| at.elapsed() >= MEASURE_EVERY || before != tables)
        {
            self.used = allocated(engine).saturating_sub(allocated(&engine.join(BALLAST)));
            self.measured = Some((Instant::now(), tables));
        }
        self.limit.saturating_sub(self.used + ballast)
    }

    pub fn spend(&mut self, bytes: u64) {
        self.used += bytes;
    }

    pub fn is_due(&self) -> bool {
        self.tested.elapsed() >= self.pause
    }

    /// Raises the limit by what can be allocated beyond `room`. Returns false if the quota is to be forgotten:
    /// `plenty` more fits, or the file system cannot allocate in advance, so that nothing would ever end it.
    pub fn retest(&mut self, engine: &Path, room: u64, plenty: u64) -> bool {
        (self.tested, self.pause) = (Instant::now(), RETEST_MAX.min(2 * self.pause));
        // A test allocates all of `room` and more. It is skipped if that is a large amount and over half of the file
        // system's free space, which other programs may need.
        if room > plenty && free_bytes(engine).is_none_or(|free| free / 2 < room) {
            return true;
        }
        let mut gained = 0;
        while gained < plenty {
            match allocate(engine, room + (2 * gained).max(STEP)) {
                Ok(()) => gained = (2 * gained).max(STEP),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => gained = plenty,
                Err(_) => break,
            }
        }
        if gained >= plenty {
            tracing::info!(directory = %engine.display(), "the quota is no longer in reach");
            let _ = std::fs::remove_file(engine.join(NOTE));
        } else if gained > 0 {
            (self.limit, self.pause) = (self.limit + gained, RETEST_MIN);
            self.remember(engine);
        }
        gained < plenty
    }
}

/// Allocates so many bytes, and frees them again.
pub(super) fn allocate(engine: &Path, bytes: u64) -> io::Result<()> {
    let path = engine.join(PROBE);
    let probe = File::create(&path)?;
    // The space is freed when the file is closed, even if the process dies.
    std::fs::remove_file(path)?;
    Ok(fallocate(&probe, FallocateFlags::empty(), 0, bytes)?)
}

pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The bytes that a file or directory takes on disk.
pub fn allocated(path: &Path) -> u64 {
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => std::fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| allocated(&it.path()))
            .sum(),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_outlives_the_process_and_ends_once_there_is_room_beyond_it() {
        let engine = tempfile::tempdir().unwrap();
        let engine = engine.path();
        std::fs::write(engine.join("table"), vec![1; 1 << 20]).unwrap();
        Quota::discover(engine).unwrap().remember(engine);

        let mut quota = Quota::recall(engine).unwrap();
        assert_eq!(quota.room(engine, 1, 0), 0);
        std::fs::remove_file(engine.join("table")).unwrap();
        assert!(quota.room(engine, 0, 0) > 1_000_000);

        assert!(!quota.is_due());
        assert!(!quota.retest(engine, 0, STEP));
        assert_eq!(std::fs::read_dir(engine).unwrap().count(), 0);
    }
}
