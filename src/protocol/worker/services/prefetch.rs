//! Records that were read because a write of them is about to arrive.
//!
//! A Set reads its key on a majority of replicas, and each of them needs the stored record again a
//! moment later to merge the write. The record cache cannot bridge that gap: it holds neither absent
//! keys nor large records. An entry here serves one write.
//!
//! Invariant: an entry is what the store holds. Its owner starts one only while no commit of the
//! key is pending, and removes it when one is issued, also while the read is still in flight.

use std::collections::HashMap;

use bytes::Bytes;
use coterie_base::{MemoryPart, Mono};
use rustc_hash::FxHashMap;

use super::env::Env;
use super::hashing::Seeded;
use crate::step::{ReadFailed, Token};

/// The entries may take this fraction of the bytes that may wait for the disk.
const SHARE_OF_BACKLOG: usize = 8;
/// The overhead of an entry.
const ENTRY_BYTES: usize = 192;
/// Replica timeouts for which an entry is valid. If no write came by then, none will, and the entry
/// must not hide later damage on disk from a repair.
const LIFETIME_TIMEOUTS: u64 = 4;

/// The results of reads that precede a write, by store key.
#[derive(Debug)]
pub struct Prefetch {
    entries: HashMap<Bytes, PrefetchEntry, Seeded>,
    /// The reads in flight.
    keys: FxHashMap<Token, Bytes>,
    /// The weight of the entries that have been read.
    bytes: usize,
}

#[derive(Debug)]
enum PrefetchEntry {
    Reading(Token),
    Read { record: Prefetched, expires: Mono },
}

/// The stored bytes of a record; `None` if it is absent.
#[derive(Debug)]
pub struct Prefetched(pub Option<Bytes>);

fn bytes_max(env: &Env) -> usize {
    env.config.tuning.commit_bytes_max / SHARE_OF_BACKLOG
}

impl Prefetch {
    pub fn new(hashing: Seeded) -> Self {
        Self { entries: HashMap::with_hasher(hashing), keys: FxHashMap::default(), bytes: 0 }
    }

    /// A read of `key` has been issued.
    pub fn start(&mut self, key: Bytes, token: Token) {
        self.forget(&key);
        self.keys.insert(token, key.clone());
        self.entries.insert(key, PrefetchEntry::Reading(token));
    }

    /// Keeps the result of a read, if it was started here and its key has not changed since.
    pub fn on_read(&mut self, token: Token, result: &Result<Option<Bytes>, ReadFailed>, env: &Env) {
        let Some(key) = self.keys.remove(&token) else { return };
        // A commit or a newer read has replaced the entry. A write that built on this result could lose that commit.
        if !matches!(self.entries.get(&key), Some(PrefetchEntry::Reading(newest)) if *newest == token)
        {
            return;
        }
        let Ok(stored) = result else { return self.forget(&key) };
        let (record, tuning) = (Prefetched(stored.clone()), &env.config.tuning);
        // This also removes the entries whose write never came.
        if self.bytes > bytes_max(env) {
            self.clear();
        }
        self.bytes += record.weight(&key);
        let expires = env.now.mono.after_micros(LIFETIME_TIMEOUTS * tuning.replica_timeout);
        self.entries.insert(key, PrefetchEntry::Read { record, expires });
    }

    pub fn memory(&self, env: &Env) -> MemoryPart {
        MemoryPart::new("prefetched_records", self.bytes, bytes_max(env))
    }

    /// Removes the entry of `key`, and returns its record if that is known.
    pub fn take(&mut self, key: &[u8], now: Mono) -> Option<Prefetched> {
        let PrefetchEntry::Read { record, expires } = self.remove(key)? else { return None };
        (now < expires).then_some(record)
    }

    pub fn forget(&mut self, key: &[u8]) {
        self.remove(key);
    }

    pub fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    fn remove(&mut self, key: &[u8]) -> Option<PrefetchEntry> {
        if self.entries.is_empty() {
            return None;
        }
        let entry = self.entries.remove(key)?;
        if let PrefetchEntry::Read { record, .. } = &entry {
            self.bytes -= record.weight(key);
        }
        Some(entry)
    }
}

impl Prefetched {
    fn weight(&self, key: &[u8]) -> usize {
        ENTRY_BYTES + key.len() + self.0.as_ref().map_or(0, Bytes::len)
    }
}
