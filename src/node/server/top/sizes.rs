//! Finds the largest keys and groups that this node stores.
//!
//! Whatever the workers write or read, also for a scan or the scrub, suggests *candidates*. Their
//! estimates only decide what is measured first. A reported size is always read from the store.
//!
//! A *position* is a key as the store has it: the partition in two bytes, and then the key.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_base::{ColdSort as _, Key, Partition, Wall, item};
use coterie_health::top::keys;
use coterie_health::top::report::{LARGE_BYTES_MIN, ROWS_MAX};
use coterie_proto::LargeKey;
use coterie_protocol::model::Sealed;
use coterie_protocol::model::register::RegisterKey;
use coterie_protocol::ring::View;
use coterie_store::{Space, Store};
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::xxh3_64;

/// With the longest names, the candidates take 1 MiB and 0.5 MiB.
const KEYS_MAX: usize = 256;
const GROUPS_MAX: usize = 2_048;
/// One item in so many bytes is noted, and stands for all of them.
const ITEM_SAMPLE_BYTES: u64 = 4 << 10;
const PAGE_BYTES: usize = 256 << 10;

pub(crate) struct Sizes {
    /// By their keys in the store, which start with the partition.
    keys: Mutex<Candidates>,
    /// By what the keys of their items start with in the store.
    groups: Mutex<Candidates>,
    /// A record up to this size is no candidate, and takes no lock.
    floor: AtomicU64,
    /// The highest floor so far. Keys up to this size may have been missed.
    missed: AtomicU64,
    pub(super) measuring: Arc<Semaphore>,
}

#[derive(Default)]
struct Candidates(HashMap<Box<[u8]>, Candidate>);

#[derive(Default)]
struct Candidate {
    estimate: u64,
    /// Whether it was noted since the last measurement. Its commit may not be in the store yet.
    is_fresh: bool,
}

impl Sizes {
    pub(super) fn new() -> Self {
        let (keys, groups) = Default::default();
        let measuring = Arc::new(Semaphore::new(1));
        Self { keys, groups, floor: LARGE_BYTES_MIN.into(), missed: 0.into(), measuring }
    }

    /// Notes an entry of the store that is being written or was read.
    #[inline]
    pub(crate) fn note(&self, space: Space, position: &[u8], stored: Option<&Bytes>) {
        if let (Space::Records, Some(stored)) = (space, stored) {
            let bytes = stored.len() as u64;
            if may_be_register_item(position) {
                self.note_register(position, bytes);
            } else if position.len() > item::KEY_BYTES_MIN || bytes > self.floor.load(Relaxed) {
                self.note_record(position, bytes);
            }
        }
    }

    /// The largest candidates, and whether all that matter were measured by `until`.
    pub(super) fn measure(
        &self,
        store: &dyn Store,
        view: &View,
        now: Wall,
        until: Instant,
    ) -> (Vec<LargeKey>, bool) {
        let (mut rows, mut is_complete) = (Vec::new(), true);
        for (candidates, is_group) in [(&self.keys, false), (&self.groups, true)] {
            let (mut confirmed, ranked) = (0, lock(candidates).ranked());
            // The keys leave half of the time to the groups.
            let until = if is_group { until } else { halfway(until) };
            for (position, estimate) in ranked {
                // A row is confirmed if it has at least half of its estimate. With twice as many as a report shows,
                // the remaining candidates are unlikely to be among the largest.
                if confirmed == 2 * ROWS_MAX || Instant::now() >= until {
                    is_complete &= confirmed >= ROWS_MAX;
                    break;
                }
                let row = match split(&position) {
                    // It may still store a stale copy of a partition that has moved.
                    Some((partition, _)) if !view.is_replica(partition.ordinary()) => {
                        Some(LargeKey::default())
                    }
                    _ if is_group => measure_group(store, &position, now, halfway(until)),
                    _ => measure_key(store, &position, now),
                };
                is_complete &= row.is_some();
                let Some(row) = row else { continue };
                if !row.at_least {
                    lock(candidates).correct(&position, row.bytes, is_group);
                }
                if row.bytes >= LARGE_BYTES_MIN {
                    confirmed += usize::from(row.at_least || 2 * row.bytes >= estimate);
                    rows.push(row);
                }
            }
        }
        // The keys that raised the floor may be gone. Those below it then matter, but are unknown.
        // The floor is therefore reset, and the result is complete only if enough large keys remain to fill a report.
        let floor = self.floor.swap(LARGE_BYTES_MIN, Relaxed);
        let missed = self.missed.fetch_max(floor, Relaxed).max(floor);
        let remaining = rows.iter().filter(|row| row.items == 0 && 2 * row.bytes >= missed).count();
        is_complete &= missed == LARGE_BYTES_MIN || remaining >= ROWS_MAX;
        rows.cold_sort_by_key(|row| Reverse(row.bytes));
        (rows, is_complete)
    }

    fn note_register(&self, position: &[u8], bytes: u64) {
        let Some((_, [_, name @ ..])) = split(position) else { return };
        let (is_large, weight) = (bytes > self.floor.load(Relaxed), bytes + name.len() as u64);
        // A small item is sampled with the probability of its weight divided by `ITEM_SAMPLE_BYTES`.
        if !is_large && xxh3_64(name) % ITEM_SAMPLE_BYTES >= weight {
            return;
        }
        let Some(group) = keys::of_register_group(0, name) else {
            return self.note_record(position, bytes);
        };
        let prefix = &position[..position.len() - name.len() + group.name.len()];
        // A large item is always noted, so it stands only for itself.
        let weight = if is_large { weight } else { weight.max(ITEM_SAMPLE_BYTES) };
        lock(&self.groups).update(prefix, GROUPS_MAX, |estimate| estimate + weight);
    }

    fn note_record(&self, position: &[u8], bytes: u64) {
        let Some((partition, key)) = split(position) else { return };
        // The last word of an item's key is a hash. Another key fails one of the tests that follow.
        let hash = key.last_chunk().map_or(0, |word| u64::from_le_bytes(*word));
        let (is_large, weight) = (bytes > self.floor.load(Relaxed), bytes + key.len() as u64);
        let is_sampled = hash % ITEM_SAMPLE_BYTES < weight;
        let may_be_item = (is_large || is_sampled) && !partition.holds_registers();
        match may_be_item.then(|| item::group_prefix_len(key)).flatten() {
            Some(length) if is_sampled => {
                let prefix = &position[..position.len() - key.len() + length];
                let add = |estimate| estimate + weight.max(ITEM_SAMPLE_BYTES);
                lock(&self.groups).update(prefix, GROUPS_MAX, add);
            }
            None if is_large => {
                if let Some(floor) = lock(&self.keys).update(position, KEYS_MAX, |_| bytes) {
                    self.floor.store(floor.max(LARGE_BYTES_MIN), Relaxed);
                }
            }
            Some(_) | None => {}
        }
    }
}

impl Candidates {
    /// A full table drops its smaller half. Returns the smallest estimate that it has then kept.
    fn update(&mut self, at: &[u8], count_max: usize, new: impl Fn(u64) -> u64) -> Option<u64> {
        if let Some(known) = self.0.get_mut(at) {
            *known = Candidate { estimate: new(known.estimate), is_fresh: true };
            return None;
        }
        self.0.insert(at.into(), Candidate { estimate: new(0), is_fresh: true });
        (self.0.len() > count_max).then(|| {
            let mut all: Vec<_> = self.0.drain().collect();
            let last = all.select_nth_unstable_by_key(count_max / 2, |it| Reverse(it.1.estimate));
            let floor = last.1.1.estimate;
            self.0.extend(all.into_iter().take(count_max / 2 + 1));
            floor
        })
    }

    /// Replaces an estimate with the measured size, and drops a candidate that has become small. A fresh one is never
    /// dropped, and a fresh key keeps its estimate, because the store may lack its commit. A group's estimate also
    /// grows with overwrites and reads, so it is corrected even if it is fresh.
    fn correct(&mut self, at: &[u8], bytes: u64, is_group: bool) {
        let Some(known) = self.0.get_mut(at) else { return };
        let was_fresh = std::mem::take(&mut known.is_fresh);
        if !was_fresh && bytes < LARGE_BYTES_MIN {
            self.0.remove(at);
        } else if !was_fresh || is_group {
            known.estimate = bytes;
        }
    }

    fn ranked(&self) -> Vec<(Box<[u8]>, u64)> {
        let mut all: Vec<_> = self.0.iter().map(|(at, it)| (at.clone(), it.estimate)).collect();
        all.cold_sort_by_key(|it| Reverse(it.1));
        all
    }
}

/// `None` if the store cannot be read.
fn measure_key(store: &dyn Store, position: &[u8], now: Wall) -> Option<LargeKey> {
    let (partition, key) = split(position)?;
    let stored = store.get(Space::Records, position).ok()?;
    let is_register = partition.holds_registers();
    // A partition's promise and journal are records, but not registers.
    let is_internal = is_register && key[0] >= RegisterKey::DATABASES;
    let bytes = stored.filter(|_| !is_internal).and_then(|it| live_bytes(position, it, now));
    let key = Some(keys::of_stored(is_register, key));
    Some(LargeKey { key, bytes: bytes.unwrap_or(0), ..LargeKey::default() })
}

/// Reads at least one page. `None` if the store cannot be read.
fn measure_group(store: &dyn Store, prefix: &[u8], now: Wall, until: Instant) -> Option<LargeKey> {
    let (mut row, mut after) = (LargeKey::default(), Bytes::new());
    loop {
        let page = store.scan(Space::Records, prefix, &after, PAGE_BYTES).ok()?;
        let is_last = page.done || page.entries.is_empty();
        for (position, stored) in page.entries {
            let ((partition, key), bytes) = (split(&position)?, live_bytes(&position, stored, now));
            if partition.holds_registers() {
                let name = &key[1..];
                if let Some((group, bytes)) = keys::of_register_group(0, name).zip(bytes) {
                    keys::add_register_item(&mut row, group, name, bytes);
                }
            } else if let Some((item, bytes)) = item::item_of(key).zip(bytes) {
                keys::add_item(&mut row, item, bytes);
            }
            after = position;
        }
        if is_last || Instant::now() >= until {
            return Some(LargeKey { at_least: !is_last, ..row });
        }
    }
}

/// `None` if the record is deleted, expired or damaged.
fn live_bytes(position: &[u8], stored: Bytes, now: Wall) -> Option<u64> {
    let (partition, key) = split(position)?;
    let key = Key::new(key.to_vec()).ok()?;
    let record = Sealed::from_stored(stored).ok()?.open(partition, &key).ok()?;
    let values = record.visible(now).into_iter().filter_map(|it| it.value());
    values.map(|value| value.len() as u64).reduce(|a, b| a + b)
}

/// A cheap test that every item of a register group passes.
#[inline]
fn may_be_register_item(position: &[u8]) -> bool {
    split(position).is_some_and(|(partition, key)| {
        partition.holds_registers() && key[0] == 0 && key.contains(&b'{')
    })
}

fn split(position: &[u8]) -> Option<(Partition, &[u8])> {
    let (partition, key) = position.split_first_chunk().filter(|it| !it.1.is_empty())?;
    Some((Partition(u16::from_be_bytes(*partition)), key))
}

fn halfway(until: Instant) -> Instant {
    let now = Instant::now();
    now + until.saturating_duration_since(now) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(name: &str) -> Vec<u8> {
        [&Partition(3).registers().0.to_be_bytes()[..], b"\0", name.as_bytes()].concat()
    }

    #[test]
    fn small_items_make_their_register_group_a_candidate() {
        let sizes = Sizes::new();
        let [small, large] = [100, 5_000].map(|bytes| Bytes::from(vec![0_u8; bytes]));
        for number in 0..2_000 {
            sizes.note(Space::Records, &position(&format!("g{{g}}{number}")), Some(&small));
        }
        sizes.note(Space::Records, &position("g{g}large"), Some(&large));
        sizes.note(Space::Records, &position("{tag}large"), Some(&large));
        let names = |candidates: &Mutex<Candidates>| -> Vec<Vec<u8>> {
            lock(candidates).ranked().into_iter().map(|it| it.0.into_vec()).collect()
        };
        assert_eq!(names(&sizes.groups), [position("g{g}")]);
        assert_eq!(names(&sizes.keys), [position("{tag}large")]);
        let estimate = lock(&sizes.groups).ranked()[0].1;
        assert!((100_000..400_000).contains(&estimate), "{estimate}");
    }
}
