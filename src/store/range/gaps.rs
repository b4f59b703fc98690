//! Remembers the ranges in which a read found only delete markers.
//!
//! No seek can skip markers, because each has its own key, and a compaction drops them only at the
//! bottom level. So the first read steps over them and records a *gap*, and later reads jump.
//!
//! Invariant: no key within a gap has a value, or is being given one. A write splits the gap around
//! its key before it reaches the engine. A new gap is split around the keys that were written while
//! its read was running.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeBounds as _;
use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use coterie_base::{ColdSort as _, MemoryPart, SmallMap};
use coterie_protocol::model::Direction;
use lsm_tree::{SeqNo, Slice};

use super::bounds::Bounds;

/// The memory for the gaps of a keyspace: about 7,000 with short keys. A forgotten one is found again.
const BYTES_MAX: usize = 1 << 20;
/// What a gap takes beside its two keys.
const OVERHEAD_BYTES: usize = 96;

/// The gaps of one keyspace.
#[derive(Default)]
pub struct Gaps(Mutex<GapsState>);

#[derive(Default)]
struct GapsState {
    /// Each read keeps the map as it was at its sequence number.
    map: Arc<GapMap>,
    /// The number of writes in progress, and their keys.
    writers: usize,
    writing: Vec<Slice>,
    /// The reads in progress, by ID.
    readers: SmallMap<u64, Reader>,
    next_reader: u64,
}

struct Reader {
    bounds: Bounds,
    /// The keys within the bounds whose new values it may not see.
    written: Vec<Slice>,
}

/// Disjoint ranges, which exclude both of their edges.
#[derive(Clone, Default)]
struct GapMap {
    by_start: BTreeMap<Slice, Gap>,
    bytes: usize,
}

#[derive(Clone)]
struct Gap {
    end: Slice,
    /// The ID of the read that last extended it.
    found_by: u64,
}

/// A write in progress. Drop it once the write is visible or has failed.
pub struct Writing<'a>(&'a Gaps);

/// A read in progress. Dropping it records the gaps that it has found.
pub struct Reading<'a> {
    gaps: &'a Gaps,
    id: u64,
    seqno: SeqNo,
    /// `None` only while it is dropped.
    known: Option<Arc<GapMap>>,
    found: Vec<(Slice, Slice)>,
}

impl Gaps {
    pub fn memory(&self) -> MemoryPart {
        MemoryPart::new("deleted_ranges", lock(&self.0).map.bytes, BYTES_MAX)
    }

    /// Must precede every write that gives values to keys.
    pub fn begin_write<'k>(&self, keys: impl Iterator<Item = &'k Slice>) -> Writing<'_> {
        let mut state = lock(&self.0);
        state.writers += 1;
        for key in keys {
            state.split_at(key);
            for reader in state.readers.values_mut().filter(|it| it.bounds.contains(key)) {
                reader.written.push(key.clone());
            }
            state.writing.push(key.clone());
        }
        state.evict();
        Writing(self)
    }

    /// `visible` returns the sequence number below which all finished writes lie.
    pub fn begin_read(&self, bounds: &Bounds, visible: impl FnOnce() -> SeqNo) -> Reading<'_> {
        let mut state = lock(&self.0);
        let id = state.next_reader;
        state.next_reader += 1;
        let written = state.writing.iter().filter(|key| bounds.contains(*key)).cloned().collect();
        state.readers.insert(id, Reader { bounds: bounds.clone(), written });
        let known = Some(Arc::clone(&state.map));
        // Chosen under the lock, so that each write is either visible to this read or listed in `written`.
        Reading { gaps: self, id, seqno: visible(), known, found: Vec::new() }
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.0);
        state.writers -= 1;
        if state.writers == 0 {
            state.writing.clear();
        }
    }
}

impl Reading<'_> {
    /// It sees the entries below this sequence number.
    pub fn seqno(&self) -> SeqNo {
        self.seqno
    }

    /// The next key after `key` that may have a value, if `key` lies in a gap.
    pub fn far_edge(&self, key: &Slice, direction: Direction) -> Option<Slice> {
        let (start, gap) = self.known.as_ref()?.around(key)?;
        Some(match direction {
            Direction::Forward => gap.end.clone(),
            Direction::Backward => start.clone(),
        })
    }

    /// Notes that no key between these two has a value.
    pub fn found_gap(&mut self, one: &Slice, other: &Slice) {
        // Copied, because a key of a table keeps its whole block in memory.
        self.found.push((Slice::new(one.min(other)), Slice::new(one.max(other))));
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        // Otherwise a change would have to copy the map.
        self.known = None;
        let mut state = lock(&self.gaps.0);
        let reader = state.readers.remove(&self.id);
        let Some(reader) = reader.filter(|_| !self.found.is_empty()) else { return };
        for (start, end) in self.found.drain(..) {
            Arc::make_mut(&mut state.map).unite(start, Gap { end, found_by: self.id });
        }
        // The read may have missed these values, and a gap over one would hide it from later reads.
        reader.written.iter().for_each(|key| state.split_at(key));
        state.evict();
    }
}

impl GapsState {
    fn split_at(&mut self, key: &Slice) {
        let Some((start, gap)) = self.map.around(key) else { return };
        let (start, gap) = (start.clone(), gap.clone());
        let map = Arc::make_mut(&mut self.map);
        map.remove(&start);
        map.insert(start, Gap { end: key.clone(), ..gap });
        map.insert(key.clone(), gap);
    }

    /// Forgets the older half of the gaps if they take too much memory.
    fn evict(&mut self) {
        while self.map.bytes > BYTES_MAX {
            let map = Arc::make_mut(&mut self.map);
            let ages = map.by_start.iter().map(|(start, gap)| (gap.found_by, start.clone()));
            let mut ages: Vec<_> = ages.collect();
            ages.cold_sort();
            ages[..ages.len().div_ceil(2)].iter().for_each(|(_, start)| map.remove(start));
        }
    }
}

impl GapMap {
    /// The gap that contains a key.
    fn around(&self, key: &Slice) -> Option<(&Slice, &Gap)> {
        self.last_before(key).filter(|(_, gap)| gap.end > *key)
    }

    fn last_before(&self, key: &Slice) -> Option<(&Slice, &Gap)> {
        self.by_start.range::<Slice, _>((Unbounded, Excluded(key))).next_back()
    }

    /// Adds a gap, and joins it with those that it overlaps.
    fn unite(&mut self, mut start: Slice, mut gap: Gap) {
        while let Some((other_start, other)) = self.last_before(&gap.end)
            && other.end > start
        {
            let other_start = other_start.clone();
            gap.end = gap.end.max(other.end.clone());
            self.remove(&other_start);
            start = start.min(other_start);
        }
        self.insert(start, gap);
    }

    fn insert(&mut self, start: Slice, gap: Gap) {
        self.bytes += bytes_of(&start, &gap);
        self.by_start.insert(start, gap);
    }

    fn remove(&mut self, start: &Slice) {
        self.bytes -= self.by_start.remove(start).map_or(0, |gap| bytes_of(start, &gap));
    }
}

fn bytes_of(start: &Slice, gap: &Gap) -> usize {
    start.len() + gap.end.len() + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin_read(gaps: &Gaps) -> Reading<'_> {
        gaps.begin_read(&Bounds::new(Unbounded, Unbounded), || 0)
    }

    fn jump(reading: &Reading<'_>, from: &str) -> Option<Slice> {
        reading.far_edge(&from.into(), Direction::Forward)
    }

    #[test]
    fn a_new_gap_leaves_out_the_keys_of_every_write_that_its_read_may_have_missed() {
        let gaps = Gaps::default();
        let earlier = gaps.begin_write([Slice::from("c")].iter());
        let mut reading = begin_read(&gaps);
        drop(earlier);
        drop(gaps.begin_write([Slice::from("f")].iter()));
        reading.found_gap(&"z".into(), &"a".into());
        drop(reading);
        drop(gaps.begin_write([Slice::from("k")].iter()));
        let reading = begin_read(&gaps);
        let edges = ["b", "d", "g", "m"].map(|from| jump(&reading, from));
        assert_eq!(edges, ["c", "f", "k", "z"].map(|it| Some(it.into())));
        assert_eq!(["a", "c", "z"].map(|from| jump(&reading, from)), [None, None, None]);
    }

    #[test]
    fn a_read_does_not_use_a_gap_that_was_found_after_it_began() {
        let gaps = Gaps::default();
        let earlier = begin_read(&gaps);
        begin_read(&gaps).found_gap(&"a".into(), &"z".into());
        assert_eq!(jump(&earlier, "b"), None);
    }

    #[test]
    fn overlapping_gaps_join_and_the_oldest_are_forgotten() {
        let gaps = Gaps::default();
        for (start, end) in [("b", "d"), ("f", "h"), ("h", "k"), ("c", "g")] {
            begin_read(&gaps).found_gap(&start.into(), &end.into());
        }
        assert_eq!(jump(&begin_read(&gaps), "bb"), Some("h".into()));
        for number in 0..20_000 {
            let [start, end] = ["a", "z"].map(|edge| Slice::from(format!("q{number}/{edge}")));
            begin_read(&gaps).found_gap(&start, &end);
        }
        let reading = begin_read(&gaps);
        assert!(jump(&reading, "bb").is_none() && jump(&reading, "q19999/b").is_some());
        assert!(lock(&gaps.0).map.bytes <= BYTES_MAX);
    }
}
