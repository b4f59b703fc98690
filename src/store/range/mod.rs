//! Range reads whose cost follows what they return.
//!
//! The engine's iterator steps over every old version of a key, and over every delete marker, until a
//! compaction drops them. This one reads a [view](super::view) instead:
//!
//! ```text
//!  memtable ─▶ newest versions ─┐
//!  run ──────▶ newest versions ─┼─▶ merge ─▶ drop delete markers ─▶ live entries
//!  run ──────▶ newest versions ─┘
//!              seeks past a key's old ones   jumps over the gaps that earlier reads found
//! ```
//!
//! A *run* is a sorted sequence of tables that do not overlap. A *gap* is a range of keys that has only delete markers.

mod bounds;
mod entry;
mod gaps;
mod merge;
mod table;
#[cfg(test)]
mod tests;
mod versions;

use coterie_protocol::model::Direction;
use lsm_tree::{Result, Slice};

pub(super) use self::bounds::Bounds;
pub(super) use self::entry::{RangeEntry, to_bytes};
pub(super) use self::gaps::{Gaps, Reading};
use self::merge::Merge;
pub(super) use self::versions::Source;

/// A jump seeks in every source, which costs about as much as stepping over this many markers.
const JUMP_AFTER: u32 = 8;
/// Fewer consecutive markers are not worth the memory of a gap.
const GAP_MARKERS_MIN: u32 = 32;

/// The live entries of a range, as of the sequence number of a [`Reading`].
pub(super) struct Live<'a> {
    sources: Vec<Source<'a>>,
    bounds: Bounds,
    direction: Direction,
    reading: Reading<'a>,
    merge: Merge<'a>,
}

/// Consecutive delete markers, in the order of reading.
struct Markers {
    first: Slice,
    last: Slice,
    count: u32,
}

impl<'a> Live<'a> {
    /// `sources` must hold every entry that the reading can see.
    pub fn new(
        sources: Vec<Source<'a>>,
        bounds: Bounds,
        direction: Direction,
        reading: Reading<'a>,
    ) -> Result<Self> {
        let merge = Merge::new(&sources, &bounds, direction, reading.seqno())?;
        Ok(Self { sources, bounds, direction, reading, merge })
    }

    fn next_live(&mut self) -> Result<Option<RangeEntry<'a>>> {
        let mut markers: Option<Markers> = None;
        let live = loop {
            let key = match self.merge.next()? {
                Some(entry) if entry.is_removed() => entry.key,
                live => break live,
            };
            let seen = markers.get_or_insert_with(|| Markers::at(&key));
            seen.last = key;
            seen.count += 1;
            if seen.count >= JUMP_AFTER
                && let Some(edge) = self.reading.far_edge(&seen.last, self.direction)
            {
                self.jump_to(edge)?;
            }
        };
        if let Some(Markers { first, last, .. }) = markers.filter(|it| it.count >= GAP_MARKERS_MIN)
        {
            self.reading.found_gap(&first, &last);
        }
        Ok(live)
    }

    fn jump_to(&mut self, key: Slice) -> Result<()> {
        self.bounds.skip_before(key, self.direction);
        self.merge = Merge::new(&self.sources, &self.bounds, self.direction, self.reading.seqno())?;
        Ok(())
    }
}

/// It must not be used after an error.
impl<'a> Iterator for Live<'a> {
    type Item = Result<RangeEntry<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_live().transpose()
    }
}

impl Markers {
    fn at(key: &Slice) -> Self {
        Self { first: key.clone(), last: key.clone(), count: 0 }
    }
}
