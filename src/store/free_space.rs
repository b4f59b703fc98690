//! Enforces `storage.min_free`, so that a disk never fills up in the middle of a batch.
//!
//! Below the minimum, new values are refused. Deletes are how users make room, so they may use
//! most of that reserve. Removals and the node's own metadata are always accepted: without them,
//! no node could join to bring relief.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::engine::{Change, Space, StoreError};
use crate::protocol::record::Sealed;
use crate::sync::lock;

/// How often the file system is asked for its free space.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// How often a full disk is logged again.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// Deletes leave a quarter of the reserve free, or this much: enough for a flush and a compaction.
const FLOOR_BYTES_MAX: u64 = 64 << 20;

/// How much room a set of changes needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Demand {
    /// Removals and metadata.
    Nothing,
    /// Tombstones.
    Reserve,
    /// Values.
    Growth,
}

impl Demand {
    pub fn of(changes: &[Change]) -> Self {
        let of_one = |change: &Change| match &change.value {
            Some(value) if change.space != Space::Meta => {
                let is_delete = Sealed::from_stored(value.clone()).is_ok_and(|it| it.is_delete());
                if is_delete { Self::Reserve } else { Self::Growth }
            }
            _ => Self::Nothing,
        };
        changes.iter().map(of_one).max().unwrap_or(Self::Nothing)
    }
}

/// The free space of the file system that holds a directory.
pub(super) struct FreeSpace {
    directory: PathBuf,
    min: u64,
    last: Mutex<Reading>,
}

#[derive(Default)]
struct Reading {
    at: Option<Instant>,
    free: u64,
    /// When the disk was last logged as full, while it is.
    logged: Option<Instant>,
}

impl FreeSpace {
    pub fn new(directory: &Path, min: u64) -> Self {
        Self { directory: directory.into(), min, last: Mutex::default() }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Free bytes, if the file system reports them.
    pub fn ask(&self) -> Option<u64> {
        let found = rustix::fs::statvfs(&self.directory).ok()?;
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Refuses changes for which too little space is free.
    pub fn admit(&self, changes: &[Change]) -> Result<(), StoreError> {
        if self.min == 0 {
            return Ok(());
        }
        let free = self.poll();
        if free >= self.min || free >= needed(Demand::of(changes), self.min) {
            Ok(())
        } else {
            Err(StoreError::Full { free, needed: self.min })
        }
    }

    fn poll(&self) -> u64 {
        let mut last = lock(&self.last);
        if last.at.is_some_and(|at| at.elapsed() < POLL_EVERY) {
            return last.free;
        }
        // If the file system does not answer, the write itself will report a full disk.
        let free = self.ask().unwrap_or(u64::MAX);
        (last.at, last.free) = (Some(Instant::now()), free);
        let (directory, min_free) = (self.directory.display(), self.min);
        if free >= min_free {
            if last.logged.take().is_some() {
                tracing::info!(%directory, free, "the disk has room again; writes are accepted");
            }
        } else if last.logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            last.logged = Some(Instant::now());
            let deletes_accepted = free >= needed(Demand::Reserve, min_free);
            tracing::error!(
                %directory, free, min_free, deletes_accepted,
                "the disk is full: free space is below storage.min_free, so writes are refused"
            );
        }
        free
    }
}

/// The free bytes that a demand requires.
fn needed(demand: Demand, min_free: u64) -> u64 {
    match demand {
        Demand::Nothing => 0,
        Demand::Reserve => (min_free / 4).min(FLOOR_BYTES_MAX),
        Demand::Growth => min_free,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::protocol::record::{Content, Record, Sibling, VersionVector};
    use crate::types::{Actor, Dot, Key, Partition, Stamp};

    /// A change that stores concurrent siblings, oldest first.
    fn stores(space: Space, contents: &[Content]) -> Change {
        let mut record = Record::default();
        for (number, content) in (1..).zip(contents) {
            let dot = Dot::new(Actor(9 - number), Stamp(number));
            let sibling = Sibling { dot, content: content.clone(), expiry: None, request: None };
            record = record.write(&VersionVector::default(), sibling);
        }
        let sealed = record.seal(Partition(0), &Key::new("k").unwrap());
        Change { space, key: "k".into(), value: Some(sealed.stored().clone()) }
    }

    #[test]
    fn a_disk_below_the_minimum_accepts_deletes_and_refuses_values() {
        let directory = tempfile::tempdir().unwrap();
        let space = FreeSpace::new(directory.path(), u64::MAX);
        let (value, tombstone) = (Content::Value(Bytes::from_static(b"v")), Content::Tombstone);
        for kind in [Space::Records, Space::Hints] {
            let admits = |contents: &[Content]| space.admit(&[stores(kind, contents)]).is_ok();
            assert!(admits(std::slice::from_ref(&tombstone)));
            assert!(admits(&[value.clone(), tombstone.clone()]), "it deletes one sibling");
            assert!(!admits(std::slice::from_ref(&value)));
            assert!(!admits(&[tombstone.clone(), value.clone()]));
        }
        let both = [stores(Space::Records, &[tombstone]), stores(Space::Records, &[value])];
        assert!(space.admit(&both).is_err());
    }

    #[test]
    fn deletes_leave_part_of_the_reserve_free() {
        assert_eq!(needed(Demand::Reserve, 256 << 20), 64 << 20);
        assert_eq!(needed(Demand::Reserve, 10 << 30), 64 << 20);
        assert_eq!(needed(Demand::Reserve, 8 << 20), 2 << 20);
    }
}
