//! The memory of the record cache: a log of entries in equal segments, and a hash index.
//!
//! ```text
//!   entry   key length (2) ‖ value length (2) ‖ partition (2) ‖ used (1) ‖ mark (4) ‖ key ‖ value
//! ```
//!
//! Records change their size as they are overwritten. With an allocation for each, the allocator would
//! keep half-empty pages of every size, and the process would outgrow its budget.
//!
//! Space is reclaimed from the oldest segment. If the log is full, only entries that were read since
//! they were appended get a second chance. If it merely holds much garbage, all live entries move.

use std::collections::VecDeque;
use std::hash::BuildHasher as _;
use std::ops::Range;

use coterie_base::Partition;
use rustc_hash::FxHashMap;

use super::hashing::Seeded;

const HEADER_BYTES: usize = 11;
const USED: usize = 6;
const MARK: Range<usize> = 7..11;
/// Reclaiming a segment of this size takes about a tenth of a millisecond.
const SEGMENT_BYTES_MAX: usize = 256 << 10;
/// The most that an entry usually takes in the index, whose tables are at least a quarter full.
const INDEX_BYTES: usize = 48;
/// The index has a table for so many bytes of the log, so that growing one is only a short pause.
const TABLE_SHARE_BYTES: usize = 8 << 20;
/// Freeing this much takes a few milliseconds.
const SHRINK_BYTES_MAX: usize = 16 * SEGMENT_BYTES_MAX;
/// Segments that are compacted for each new one. It bounds both the pause and the garbage.
const COMPACTIONS_MAX: usize = 4;

/// A map of bounded size from a partition and a key to a value. It may drop any entry.
#[derive(Debug)]
pub struct CacheLog {
    bytes_max: usize,
    segment_bytes: usize,
    hasher: Seeded,
    /// Keys with equal hashes displace each other.
    index: Vec<FxHashMap<u32, Position>>,
    segments: VecDeque<Vec<u8>>,
    /// The number of the oldest segment.
    oldest: u32,
    /// The bytes of the entries that the index points to.
    live_bytes: usize,
    entries: usize,
    /// The index does not shrink by itself, so this many entries count toward the size.
    most_entries: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    segment: u32,
    offset: u32,
}

/// A table of the index, and a key in it.
type Slot = (usize, u32);

/// The bytes of one entry.
pub struct CacheEntry<B>(B);

impl CacheLog {
    pub fn new(bytes_max: usize, hasher: Seeded) -> Self {
        Self {
            bytes_max,
            segment_bytes: (bytes_max / 2).min(SEGMENT_BYTES_MAX),
            hasher,
            index: vec![FxHashMap::default(); (bytes_max / TABLE_SHARE_BYTES).next_power_of_two()],
            segments: VecDeque::new(),
            oldest: 0,
            live_bytes: 0,
            entries: 0,
            most_entries: 0,
        }
    }

    /// Finds an entry without counting that as a use.
    pub fn peek(&self, partition: Partition, key: &[u8]) -> Option<CacheEntry<&[u8]>> {
        let (table, hash) = self.slot(partition, key);
        let entry = self.at(*self.index[table].get(&hash)?);
        // The index holds only hashes, so the entry may belong to another key.
        (entry.key() == (partition, key)).then_some(entry)
    }

    pub fn get(&mut self, partition: Partition, key: &[u8]) -> Option<CacheEntry<&mut [u8]>> {
        let (table, hash) = self.slot(partition, key);
        let Position { segment, offset } = *self.index[table].get(&hash)?;
        let segment = &mut self.segments[segment.wrapping_sub(self.oldest) as usize];
        let entry = CacheEntry(&mut segment[offset as usize..]);
        if entry.key() != (partition, key) {
            return None;
        }
        entry.0[USED] = 1;
        Some(entry)
    }

    /// Replaces the key's entry with an unmarked one, or with none if the value is too large.
    pub fn insert(&mut self, partition: Partition, key: &[u8], value: &[u8]) {
        if let Some(mut entry) =
            self.get(partition, key).filter(|it| it.value().len() == value.len())
        {
            let range = entry.value_range();
            entry.0[range].copy_from_slice(value);
            return entry.set_mark(0);
        }
        // Remove first: if the new value does not fit, the old one must not be served.
        self.remove(partition, key);
        let size = HEADER_BYTES + key.len() + value.len();
        let (Ok(key_bytes), Ok(value_bytes), true) =
            (u16::try_from(key.len()), u16::try_from(value.len()), size <= self.segment_bytes)
        else {
            return;
        };
        let mut header = [0; HEADER_BYTES];
        header[..USED].copy_from_slice(
            [key_bytes, value_bytes, partition.0].map(u16::to_le_bytes).as_flattened(),
        );
        let segments = self.segments.len();
        self.append(self.slot(partition, key), &[&header, key, value]);
        if self.segments.len() > segments {
            self.compact();
        }
        self.evict();
        self.most_entries = self.most_entries.max(self.entries);
    }

    pub fn remove(&mut self, partition: Partition, key: &[u8]) {
        self.unlink(self.slot(partition, key));
    }

    /// Lowers its limit toward `bytes_max`, by no more than it can free in a short pause. The index follows,
    /// one table in each call.
    pub fn shrink_toward(&mut self, bytes_max: usize) {
        let lowest = self.size().saturating_sub(SHRINK_BYTES_MAX);
        self.bytes_max = self.bytes_max.min(bytes_max.max(lowest));
        self.evict();
        if let Some(table) = self.index.iter_mut().find(|it| it.capacity() > 4 * (it.len() + 1)) {
            table.shrink_to_fit();
        }
        self.most_entries = self.entries;
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max, self.hasher);
    }

    /// The memory that it holds.
    pub fn size(&self) -> usize {
        self.segments.len() * self.segment_bytes + self.most_entries.max(self.entries) * INDEX_BYTES
    }

    pub fn size_max(&self) -> usize {
        self.bytes_max
    }

    fn slot(&self, partition: Partition, key: &[u8]) -> Slot {
        let hash = self.hasher.hash_one((partition, key));
        #[expect(clippy::cast_possible_truncation, reason = "each takes half of the hash")]
        ((hash >> 32) as usize & (self.index.len() - 1), hash as u32)
    }

    fn at(&self, Position { segment, offset }: Position) -> CacheEntry<&[u8]> {
        CacheEntry(&self.segments[segment.wrapping_sub(self.oldest) as usize][offset as usize..])
    }

    fn unlink(&mut self, (table, hash): Slot) {
        if let Some(position) = self.index[table].remove(&hash) {
            self.live_bytes -= self.at(position).size();
            self.entries -= 1;
        }
    }

    /// The slot must be empty.
    fn append(&mut self, (table, hash): Slot, parts: &[&[u8]]) {
        let size: usize = parts.iter().map(|part| part.len()).sum();
        if self.segments.back().is_none_or(|last| last.len() + size > self.segment_bytes) {
            self.segments.push_back(Vec::with_capacity(self.segment_bytes));
        }
        let last = self.segments.len() - 1;
        let bytes = &mut self.segments[last];
        #[expect(clippy::cast_possible_truncation, reason = "segments are few and small")]
        let (segment, offset) = (self.oldest.wrapping_add(last as u32), bytes.len() as u32);
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.index[table].insert(hash, Position { segment, offset });
        self.live_bytes += size;
        self.entries += 1;
    }

    fn evict(&mut self) {
        while self.size() > self.bytes_max && !self.segments.is_empty() {
            self.reclaim_oldest(true);
        }
    }

    /// Keeps the log from growing to its limit when its live entries are few.
    fn compact(&mut self) {
        for _ in 0..COMPACTIONS_MAX {
            let filled = self.segments.len().saturating_sub(2) * self.segment_bytes;
            if filled > self.live_bytes + self.live_bytes / 2 {
                self.reclaim_oldest(false);
            }
        }
    }

    /// Frees the oldest segment. An eviction keeps at most half of it, so that it makes progress.
    fn reclaim_oldest(&mut self, is_eviction: bool) {
        let Some(mut bytes) = self.segments.pop_front() else { return };
        let (segment, mut offset, mut room) = (self.oldest, 0, bytes.len() / 2);
        self.oldest = self.oldest.wrapping_add(1);
        while (offset as usize) < bytes.len() {
            let entry = CacheEntry(&mut bytes[offset as usize..]);
            let (size, (partition, key)) = (entry.size(), entry.key());
            let slot @ (table, hash) = self.slot(partition, key);
            if self.index[table].get(&hash) == Some(&Position { segment, offset }) {
                self.index[table].remove(&hash);
                self.live_bytes -= size;
                self.entries -= 1;
                if !is_eviction {
                    self.append(slot, &[&entry.0[..size]]);
                } else if std::mem::take(&mut entry.0[USED]) != 0 && size <= room {
                    room -= size;
                    self.append(slot, &[&entry.0[..size]]);
                }
            }
            offset += u32::try_from(size).expect("an entry fits a segment");
        }
    }
}

impl<B: AsRef<[u8]>> CacheEntry<B> {
    pub fn value(&self) -> &[u8] {
        &self.0.as_ref()[self.value_range()]
    }

    /// A number that its user has attached. Zero for a new value.
    pub fn mark(&self) -> u32 {
        u32::from_le_bytes(self.0.as_ref()[MARK].try_into().expect("it has four bytes"))
    }

    fn key(&self) -> (Partition, &[u8]) {
        (Partition(self.field(2)), &self.0.as_ref()[HEADER_BYTES..self.value_range().start])
    }

    fn size(&self) -> usize {
        self.value_range().end
    }

    fn value_range(&self) -> Range<usize> {
        let start = HEADER_BYTES + usize::from(self.field(0));
        start..start + usize::from(self.field(1))
    }

    fn field(&self, number: usize) -> u16 {
        let bytes = self.0.as_ref();
        u16::from_le_bytes([bytes[2 * number], bytes[2 * number + 1]])
    }
}

impl CacheEntry<&mut [u8]> {
    pub fn set_mark(&mut self, mark: u32) {
        self.0[MARK].copy_from_slice(&mark.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::ChaCha8Rng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const PARTITION: Partition = Partition(3);

    fn held(log: &CacheLog, keys: Range<u32>) -> usize {
        keys.filter(|key| log.peek(PARTITION, &key.to_le_bytes()).is_some()).count()
    }

    #[test]
    fn it_returns_the_last_value_or_none_and_stays_within_its_size() {
        for bytes_max in [0, 250, 4 << 10, 64 << 10, 2 << 20] {
            let (mut log, mut model) = (CacheLog::new(bytes_max, Seeded::new(7)), BTreeMap::new());
            let (mut rng, mut hits) = (ChaCha8Rng::seed_from_u64(1), 0);
            for step in 1..30_000_u32 {
                let place = (Partition(rng.random_range(0..2)), [rng.random::<u8>()]);
                let (partition, key) = (place.0, &place.1[..]);
                match rng.random_range(0..8) {
                    0 => {
                        log.remove(partition, key);
                        model.remove(&place);
                    }
                    1..4 => {
                        let value = step.to_le_bytes().repeat(rng.random_range(0..6) * 20);
                        log.insert(partition, key, &value);
                        model.insert(place, (value, 0));
                    }
                    _ => {
                        let Some(mut entry) = log.get(partition, key) else { continue };
                        let (value, mark) = model.get_mut(&place).expect("it was removed");
                        assert_eq!((entry.value(), entry.mark()), (&value[..], *mark));
                        entry.set_mark(step);
                        (*mark, hits) = (step, hits + 1);
                    }
                }
                assert!(log.size() <= bytes_max, "{} of {bytes_max}", log.size());
            }
            assert_eq!(hits > 0, bytes_max > 0);
        }
    }

    #[test]
    fn small_records_fill_most_of_it() {
        let mut log = CacheLog::new(8 << 20, Seeded::new(7));
        (0..100_000_u32).for_each(|key| log.insert(PARTITION, &key.to_le_bytes(), &[7; 185]));
        assert!(held(&log, 0..100_000) * 185 > 5 << 20, "{}", held(&log, 0..100_000));
    }

    #[test]
    fn it_shrinks_in_steps_and_can_then_use_all_that_is_left() {
        let mut log = CacheLog::new(16 << 20, Seeded::new(7));
        (0..200_000_u32).for_each(|key| log.insert(PARTITION, &key.to_le_bytes(), &[7; 60]));
        let sizes = [(); 4].map(|()| {
            log.shrink_toward(4 << 20);
            log.size()
        });
        assert!(sizes[0] > 8 << 20 && sizes[3] <= 4 << 20, "{sizes:?}");
        (0..30_000_u32).for_each(|key| log.insert(PARTITION, &key.to_le_bytes(), &[7; 60]));
        assert_eq!(held(&log, 0..30_000), 30_000);
    }

    #[test]
    fn keys_that_are_read_outlast_a_stream_of_new_ones() {
        let mut log = CacheLog::new(2 << 20, Seeded::new(7));
        for key in 0..50_000_u32 {
            log.insert(PARTITION, &key.to_le_bytes(), &[7; 200]);
            log.get(PARTITION, &(key % 100).to_le_bytes());
        }
        assert_eq!((held(&log, 0..100), held(&log, 100..30_000)), (100, 0));
    }

    #[test]
    fn overwrites_of_changing_size_neither_grow_it_nor_evict() {
        let mut log = CacheLog::new(1 << 30, Seeded::new(7));
        (0..10_000_u32).for_each(|key| log.insert(PARTITION, &key.to_le_bytes(), &[7; 200]));
        (0..200_000).for_each(|n| log.insert(PARTITION, b"hot", &[7; 300][n % 100..]));
        assert!(log.size() < 6 << 20, "{}", log.size());
        assert_eq!(held(&log, 0..10_000), 10_000);
    }
}
