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
//! - Entries are copies, so that none keeps a network buffer or an engine block alive.
//!
//! Damage on disk goes unnoticed while a good copy is cached, so a scrub must read the disk.

use bytes::Bytes;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use quick_cache::{Equivalent, OptionsBuilder, Weighter};

use super::hashing::Seeded;
use crate::protocol::worker::continuation::{CacheVersion, RecordId};
use crate::types::Partition;

/// A larger record is not cached: copying it costs more than finding it.
const RECORD_BYTES_MAX: usize = 16 << 10;
/// The overhead of an entry.
const ENTRY_BYTES: u64 = 128;
/// The typical weight of an entry, from which the expected number follows.
const EXPECTED_BYTES: u64 = 512;

/// The partition tells a register from an ordinary key with the same bytes.
type CacheKey = (Partition, Bytes);

/// A borrowed [`CacheKey`], with the same hash.
#[derive(Hash)]
struct Lookup<'a>(Partition, &'a Bytes);

impl<'a> Lookup<'a> {
    fn of(id: &'a RecordId) -> Self {
        Self(id.partition, id.key.bytes())
    }
}

impl Equivalent<CacheKey> for Lookup<'_> {
    fn equivalent(&self, (partition, key): &CacheKey) -> bool {
        self.0 == *partition && self.1 == key
    }
}

/// Stored records by key. Hints are not cached.
#[derive(Debug)]
pub struct RecordCache {
    /// `None` if the cache is disabled.
    copies: Option<Cache<CacheKey, Bytes, Weight, Seeded>>,
    /// Counts commits and invalidations.
    changes: u64,
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<CacheKey, Bytes> for Weight {
    fn weight(&self, (_, key): &CacheKey, stored: &Bytes) -> u64 {
        ENTRY_BYTES + key.len() as u64 + stored.len() as u64
    }
}

impl RecordCache {
    /// A capacity of zero disables the cache.
    pub fn new(bytes_max: usize, hashing: Seeded) -> Self {
        let options = OptionsBuilder::new()
            .estimated_items_capacity(bytes_max / usize::try_from(EXPECTED_BYTES).unwrap_or(1))
            .weight_capacity(bytes_max as u64)
            .build();
        let options = options.ok().filter(|_| bytes_max > 0);
        let copies = options.map(|options| {
            Cache::with_options(options, Weight, hashing, DefaultLifecycle::default())
        });
        Self { copies, changes: 0 }
    }

    pub fn get(&self, id: &RecordId) -> Option<Bytes> {
        self.copies.as_ref()?.get(&Lookup::of(id)).cloned()
    }

    /// The version to pass to [`Self::keep_read`] for a read that is issued now.
    pub fn version(&self) -> CacheVersion {
        CacheVersion(self.changes)
    }

    /// Caches the result of a read that was issued at `version`.
    pub fn keep_read(&mut self, id: &RecordId, stored: &Bytes, version: CacheVersion) {
        if version == self.version() {
            self.insert(id, stored);
        } else if let Some(copies) = &mut self.copies
            && copies.get(&Lookup::of(id)).is_some_and(|held| held != stored)
        {
            // Either may be newer: the read may show a commit that is not reported yet.
            copies.remove(&Lookup::of(id));
        }
    }

    /// Caches what a durable commit stored.
    pub fn keep_committed(&mut self, id: &RecordId, stored: &Bytes) {
        self.changes += 1;
        self.insert(id, stored);
    }

    pub fn forget(&mut self, id: &RecordId) {
        self.changes += 1;
        if let Some(copies) = &mut self.copies {
            copies.remove(&Lookup::of(id));
        }
    }

    pub fn clear(&mut self) {
        self.changes += 1;
        if let Some(copies) = &mut self.copies {
            copies.clear();
        }
    }

    fn insert(&mut self, id: &RecordId, stored: &Bytes) {
        let Some(copies) = &mut self.copies else { return };
        if stored.len() > RECORD_BYTES_MAX {
            copies.remove(&Lookup::of(id));
            return;
        }
        let copy = Bytes::copy_from_slice(stored);
        // A larger record needs a full insert, which may evict others.
        if let Some(mut held) = copies.get_mut(&Lookup::of(id))
            && copy.len() <= held.len()
        {
            *held = copy;
            return;
        }
        copies.insert((id.partition, Bytes::copy_from_slice(id.key.bytes())), copy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Key;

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
        let weight = cache.copies.as_ref().unwrap().weight();
        assert!(weight > 32 << 10 && weight <= 64 << 10, "{weight}");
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
