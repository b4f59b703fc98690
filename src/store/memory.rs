//! The engine in memory, for tests of the code above it. It counts the unsynced batches, and can
//! be made to fill up or to fail a write.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::engine::{Change, Durability, Page, Space, Store, StoreError, assert_keys};
use super::space::Demand;

/// A [`Store`] in memory whose disk can be made to fail.
#[derive(Debug, Default)]
pub struct MemoryStore {
    disk: Mutex<Disk>,
}

#[derive(Debug, Default)]
struct Disk {
    /// One for each space.
    maps: [BTreeMap<Bytes, Bytes>; 3],
    /// How many batches a power cut could take.
    unsynced: usize,
    full: bool,
    fail_next: bool,
    /// A write has failed: nothing is written any more until the next start.
    poisoned: bool,
    /// What was being written when that happened.
    in_doubt: Vec<Change>,
}

#[derive(Debug, thiserror::Error)]
#[error("injected fault: {0}")]
struct Injected(&'static str);

impl MemoryStore {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The process is killed and starts again: everything that was committed survives, synced or
    /// not; so does a batch whose write failed. Ends a poisoned state.
    pub fn crash_kill(&self) {
        let mut disk = self.disk();
        let in_doubt = std::mem::take(&mut disk.in_doubt);
        if !in_doubt.is_empty() {
            disk.apply(&in_doubt);
            disk.unsynced += 1;
        }
        disk.poisoned = false;
    }

    /// How many batches a power cut may take.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.disk().unsynced
    }

    /// Simulates a full disk, which accepts only removals and metadata.
    pub fn set_full(&self, full: bool) {
        self.disk().full = full;
    }

    /// The next commit or sync fails; after it every other does, until a crash.
    pub fn fail_next(&self) {
        self.disk().fail_next = true;
    }

    /// Ignores poisoning: a panic leaves the maps between two changes, which suffices for tests.
    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk {
    fn apply(&mut self, changes: &[Change]) {
        for Change { space, key, value } in changes {
            let map = &mut self.maps[*space as usize];
            match value {
                Some(value) => map.insert(key.clone(), value.clone()),
                None => map.remove(key),
            };
        }
    }

    /// Fails if a fault is injected. The outcome of `changes` is then unknown until the next start.
    fn writable(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        if self.poisoned {
            return Err(StoreError::Write(Box::new(Injected("poisoned by an earlier failure"))));
        }
        if std::mem::take(&mut self.fail_next) {
            self.poisoned = true;
            self.in_doubt = changes.to_vec();
            return Err(StoreError::Write(Box::new(Injected("a failed write"))));
        }
        Ok(())
    }
}

impl Store for MemoryStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.disk().maps[space.stored() as usize].get(key).cloned())
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: &[u8],
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        let disk = self.disk();
        let start = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let entries =
            disk.maps[space.stored() as usize].range::<[u8], _>((start, Bound::Unbounded));
        let mut page = Page::default();
        let mut bytes = 0;
        for (key, value) in entries.take_while(|(key, _)| key.starts_with(prefix)) {
            bytes += key.len() + value.len();
            if bytes > bytes_max && !page.entries.is_empty() {
                return Ok(page);
            }
            page.entries.push((key.clone(), value.clone()));
        }
        page.done = true;
        Ok(page)
    }

    fn commit(&self, changes: &[Change], durability: Durability) -> Result<(), StoreError> {
        assert_keys(changes);
        let mut disk = self.disk();
        if disk.full && Demand::of(changes) != Demand::Nothing {
            return Err(StoreError::Full { free: 0, needed: 1 });
        }
        disk.writable(changes)?;
        disk.apply(changes);
        match durability {
            // There is one journal, so a sync covers all earlier batches.
            Durability::Fsync => disk.unsynced = 0,
            Durability::Buffered => disk.unsynced += 1,
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let mut disk = self.disk();
        disk.writable(&[])?;
        disk.unsynced = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn set(key: &'static str, value: u8) -> Change {
        let value = Some(Bytes::copy_from_slice(&[value]));
        Change { space: Space::Records, key: Bytes::from_static(key.as_bytes()), value }
    }

    fn value(store: &MemoryStore, key: &str) -> Option<u8> {
        store.get(Space::Records, key.as_bytes()).unwrap().map(|value| value[0])
    }

    #[test]
    fn a_kill_keeps_everything_and_makes_none_of_it_durable() {
        let store = MemoryStore::new();
        store.commit(&[set("a", 1)], Durability::Buffered).unwrap();
        store.crash_kill();
        assert_eq!((value(&store, "a"), store.unsynced()), (Some(1), 1));
        store.sync().unwrap();
        assert_eq!(store.unsynced(), 0);
    }

    #[test]
    fn a_failed_write_blocks_commits_until_a_restart_and_is_visible_after_it() {
        let store = MemoryStore::new();
        store.fail_next();
        let failed = store.commit(&[set("a", 1)], Durability::Fsync);
        assert_matches!(failed, Err(StoreError::Write(_)));
        assert_eq!(value(&store, "a"), None, "seen although it was not committed");
        assert!(store.commit(&[set("b", 1)], Durability::Fsync).is_err());
        assert!(store.sync().is_err());
        store.crash_kill();
        assert_eq!((value(&store, "a"), value(&store, "b")), (Some(1), None));
        store.commit(&[set("b", 2)], Durability::Fsync).unwrap();
    }

    #[test]
    fn a_full_disk_refuses_and_changes_nothing() {
        let store = MemoryStore::new();
        store.commit(&[set("a", 2)], Durability::Fsync).unwrap();
        store.set_full(true);
        let refused = store.commit(&[set("a", 3)], Durability::Fsync);
        assert_matches!(refused, Err(StoreError::Full { .. }));
        assert_eq!(value(&store, "a"), Some(2));
    }
}
