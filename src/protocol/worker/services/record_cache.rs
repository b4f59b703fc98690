//! A cache of recently used records.
//!
//! A worker is the only writer of its partitions, so it knows what a read would return.
//!
//! Invariants:
//! - An entry is what the key's newest commit stored. It changes before any waiter is told, so a
//!   read never returns less than was acknowledged, or anything that is not durable.
//! - The store shows a commit before it is reported. While a key has such a commit, it is not
//!   cached. Otherwise one read could return the newer record and the next one the older.
//! - The result of a read is cached only if nothing changed since the read was issued.
//!
//! Damage on disk goes unnoticed while a good copy is cached, so a scrub must read the disk.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};
use coterie_base::{Key, MemoryPart, Partition, RecordHash};

use super::cache_log::CacheLog;
use super::hashing::Seeded;
use crate::model::Outline;
use crate::model::register::Ballot;
use crate::worker::continuation::{CacheVersion, RecordId, stored_hash};

/// A larger record is not cached: copying it costs more than finding it.
const RECORD_BYTES_MAX: usize = 16 << 10;
/// The larger records whose size is remembered. The table then takes about 300 KiB.
const SIZES_MAX: usize = 14_000;
/// Small records are copied out into shared buffers of this size, and then need no allocation.
const COPIES_BYTES: usize = 4 << 10;

/// Stored records by key. Hints are not cached.
#[derive(Debug)]
pub struct RecordCache {
    log: CacheLog,
    copies: BytesMut,
    /// The sizes of records that were too large, by a hash of their ID.
    sizes: HashMap<u64, usize, Seeded>,
    /// Counts commits and invalidations.
    changes: u64,
}

impl RecordCache {
    /// A capacity of zero disables the cache.
    pub fn new(bytes_max: usize, hashing: Seeded) -> Self {
        Self {
            log: CacheLog::new(bytes_max, hashing),
            copies: BytesMut::new(),
            sizes: HashMap::with_hasher(hashing),
            changes: 0,
        }
    }

    pub fn get(&mut self, id: &RecordId) -> Option<Bytes> {
        self.get_settled(id).map(|(stored, _)| stored)
    }

    /// The record, and the last ballot in which it was [settled](Self::note_settled), or zero.
    pub fn get_settled(&mut self, id: &RecordId) -> Option<(Bytes, Ballot)> {
        let entry = self.log.get(id.partition, id.key.bytes())?;
        let stored = entry.value();
        if self.copies.capacity() < stored.len() && !self.copies.try_reclaim(stored.len()) {
            self.copies = BytesMut::with_capacity(stored.len().max(COPIES_BYTES));
        }
        self.copies.extend_from_slice(stored);
        Some((self.copies.split().freeze(), Ballot(entry.mark())))
    }

    /// Like [`Self::get`], without an effect on what is evicted.
    pub fn peek(&self, id: &RecordId) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(self.log.peek(id.partition, id.key.bytes())?.value()))
    }

    /// The last known size of a record that is too large to cache, or zero. It lets an oversized request
    /// be refused without a read. A wrong size costs only that read, or a second attempt.
    pub fn size_hint(&self, partition: Partition, key: &Key) -> usize {
        if self.sizes.is_empty() {
            return 0;
        }
        self.sizes.get(&size_key(partition, key)).copied().unwrap_or(0)
    }

    /// The hash of a cached record.
    pub fn hash(&mut self, id: &RecordId) -> Option<RecordHash> {
        stored_hash(self.log.get(id.partition, id.key.bytes())?.value())
    }

    /// Notes that `stored` is a register's final state in this ballot, so that the proposer need not read it from the
    /// other replicas again. The note lasts as long as the cache holds these bytes.
    pub fn note_settled(&mut self, id: &RecordId, stored: &[u8], ballot: Ballot) {
        let entry = self.log.get(id.partition, id.key.bytes());
        if let Some(mut entry) = entry.filter(|entry| entry.value() == stored) {
            entry.set_mark(ballot.0);
        }
    }

    /// The version to pass to [`Self::keep_read`] for a read that is issued now.
    pub fn version(&self) -> CacheVersion {
        CacheVersion(self.changes)
    }

    /// Caches the result of a read that was issued at `version`, unless it is an outline.
    pub fn keep_read(&mut self, id: &RecordId, stored: &Bytes, version: CacheVersion) {
        let (partition, key) = (id.partition, id.key.bytes());
        let outlined = Outline::record_bytes(stored);
        self.note_size(id, outlined.unwrap_or(stored.len()));
        if version == self.version() && outlined.is_none() {
            self.insert(id, stored);
        } else if self.log.peek(partition, key).is_some_and(|held| held.value() != stored) {
            // Either may be newer: the read may show a commit that is not reported yet.
            self.log.remove(partition, key);
        }
    }

    /// Caches what a durable commit stored.
    pub fn keep_committed(&mut self, id: &RecordId, stored: &Bytes) {
        self.changes += 1;
        self.note_size(id, stored.len());
        self.insert(id, stored);
    }

    pub fn forget(&mut self, id: &RecordId) {
        self.changes += 1;
        self.note_size(id, 0);
        self.log.remove(id.partition, id.key.bytes());
    }

    /// See [`CacheLog::shrink_toward`].
    pub fn shrink_toward(&mut self, bytes_max: usize) {
        self.log.shrink_toward(bytes_max);
    }

    pub fn memory(&self) -> MemoryPart {
        MemoryPart::new("record_cache", self.log.size(), self.log.size_max())
    }

    pub fn clear(&mut self) {
        self.changes += 1;
        self.log.clear();
    }

    fn note_size(&mut self, id: &RecordId, bytes: usize) {
        if bytes > RECORD_BYTES_MAX {
            if self.sizes.len() >= SIZES_MAX {
                self.sizes.clear();
            }
            self.sizes.insert(size_key(id.partition, &id.key), bytes);
        } else if !self.sizes.is_empty() {
            self.sizes.remove(&size_key(id.partition, &id.key));
        }
    }

    fn insert(&mut self, id: &RecordId, stored: &[u8]) {
        if stored.len() > RECORD_BYTES_MAX {
            self.log.remove(id.partition, id.key.bytes());
        } else {
            self.log.insert(id.partition, id.key.bytes(), stored);
        }
    }
}

fn size_key(partition: Partition, key: &Key) -> u64 {
    key.hash() ^ u64::from(partition.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> RecordId {
        RecordId::own(Partition(0), &Key::new(name).unwrap())
    }

    fn cache(bytes_max: usize) -> RecordCache {
        RecordCache::new(bytes_max, Seeded::new(7))
    }

    #[test]
    fn a_late_answer_to_a_read_does_not_hide_a_newer_commit() {
        let mut cache = cache(1 << 20);
        let version = cache.version();
        cache.keep_committed(&key("k"), &Bytes::from_static(b"new"));
        cache.keep_read(&key("k"), &Bytes::from_static(b"old"), version);
        assert_eq!(cache.get(&key("k")), None, "which of the two is newer is not known");
        let version = cache.version();
        cache.forget(&key("k"));
        cache.keep_read(&key("k"), &Bytes::from_static(b"old"), version);
        assert_eq!(cache.get(&key("k")), None);
    }

    #[test]
    fn a_record_that_outgrows_the_limit_is_not_held_in_its_old_form() {
        let mut cache = cache(1 << 20);
        cache.keep_committed(&key("k"), &Bytes::from_static(b"small"));
        cache.keep_committed(&key("k"), &Bytes::from(vec![0; RECORD_BYTES_MAX + 1]));
        assert_eq!(cache.get(&key("k")), None);
    }

    #[test]
    fn a_record_that_does_not_fit_at_all_is_not_held_in_its_old_form() {
        let mut cache = cache(600);
        cache.keep_committed(&key("k"), &Bytes::from_static(b"small"));
        cache.keep_committed(&key("k"), &Bytes::from(vec![0; 10_000]));
        assert_eq!(cache.get(&key("k")), None);
    }

    #[test]
    fn it_stays_within_its_bytes() {
        let mut cache = cache(64 << 10);
        for n in 0..10_000_u32 {
            let key = Key::new(Bytes::copy_from_slice(&n.to_be_bytes())).unwrap();
            cache.keep_committed(&RecordId::own(Partition(0), &key), &Bytes::from(vec![0; 200]));
        }
        let weight = cache.log.size();
        assert!(weight > 32 << 10 && weight <= 64 << 10, "{weight}");
    }

    #[test]
    fn a_register_is_settled_only_while_it_has_the_bytes_that_were_compared() {
        let (mut cache, id) = (cache(1 << 20), key("k"));
        cache.keep_committed(&id, &Bytes::from_static(b"old"));
        cache.note_settled(&id, b"new", Ballot(4));
        assert_eq!(cache.get_settled(&id), Some(("old".into(), Ballot(0))));
        cache.note_settled(&id, b"old", Ballot(5));
        assert_eq!(cache.get_settled(&id), Some(("old".into(), Ballot(5))));
        cache.keep_committed(&id, &Bytes::from_static(b"new"));
        assert_eq!(cache.get_settled(&id), Some(("new".into(), Ballot(0))));
    }

    #[test]
    fn a_register_is_not_the_ordinary_key_with_the_same_bytes() {
        let mut cache = cache(1 << 20);
        cache.keep_committed(&key("k"), &Bytes::from_static(b"v"));
        assert_eq!(cache.get(&RecordId { partition: Partition(0).registers(), ..key("k") }), None);
        assert_eq!(cache.get(&key("k")).unwrap(), "v");
    }

    #[test]
    fn without_room_it_keeps_nothing() {
        let mut cache = cache(0);
        cache.keep_committed(&key("k"), &Bytes::from_static(b"v"));
        assert_eq!(cache.get(&key("k")), None);
    }

    #[test]
    fn an_entry_keeps_no_larger_buffer_alive() {
        let mut cache = cache(1 << 20);
        let buffer = Bytes::from(vec![7; 4096]);
        cache.keep_committed(&key("k"), &buffer.slice(..10));
        drop(cache.get(&key("k")));
        assert!(buffer.is_unique(), "a slice of the buffer is kept");
    }
}
