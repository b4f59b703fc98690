//! Reads the newest version of each key from one memtable or sorted run.

use std::iter::Peekable;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use coterie_protocol::model::Direction;
use lsm_tree::{InternalValue, Memtable, Result, SeqNo, Slice, Table};

use super::bounds::Bounds;
use super::entry::RangeEntry;
use super::table;
use crate::blocks::{Blocks, Files, Reach};

/// Stepping over this many versions of a key costs about as much as seeking past the rest.
const SEEK_AFTER: usize = 8;

type Entries<'a> = Box<dyn Iterator<Item = Result<RangeEntry<'a>>> + 'a>;

/// Entries in order of key, and for each key from newest to oldest.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Memtable(&'a Memtable),
    Run(&'a Files, &'a [Table]),
}

/// The newest version of each key that was written before a sequence number. It may be a delete marker.
pub struct Newest<'a> {
    source: Source<'a>,
    bounds: Bounds,
    direction: Direction,
    seqno: SeqNo,
    entries: Peekable<Entries<'a>>,
}

impl<'a> Newest<'a> {
    pub fn new(source: Source<'a>, bounds: Bounds, direction: Direction, seqno: SeqNo) -> Self {
        let entries = source.entries(&bounds, direction).peekable();
        Self { source, bounds, direction, seqno, entries }
    }

    pub fn next(&mut self) -> Result<Option<RangeEntry<'a>>> {
        while let Some(first) = self.entries.next().transpose()? {
            if let Some(newest) = self.newest_of_key(first)? {
                return Ok(Some(newest));
            }
        }
        Ok(None)
    }

    /// Moves past the other versions of an entry's key, and returns the newest visible one of all.
    fn newest_of_key(&mut self, first: RangeEntry<'a>) -> Result<Option<RangeEntry<'a>>> {
        let seqno = self.seqno;
        let visible_seqno = |entry: &RangeEntry<'_>| Some(entry.seqno).filter(|own| *own < seqno);
        let mut newest = first;
        for _ in 0..SEEK_AFTER {
            // An error may hide a newer version, so it is taken too.
            let is_other_key = |it: &RangeEntry<'_>| it.key != newest.key;
            let Some(version) = self.entries.next_if(|it| !it.as_ref().is_ok_and(is_other_key))
            else {
                return Ok(visible_seqno(&newest).map(|_| newest));
            };
            newest = std::cmp::max_by_key(newest, version?, visible_seqno);
        }
        // The key has many versions, so the iterator seeks past them. A backward read meets the oldest first, and may
        // not have seen the newest yet. That one is therefore looked up separately, forward.
        let key = newest.key;
        self.bounds.skip_through(key.clone(), self.direction);
        self.entries = self.source.entries(&self.bounds, self.direction).peekable();
        let mut versions = self.source.entries(&Bounds::only(&key), Direction::Forward);
        versions.find(|it| !it.as_ref().is_ok_and(|own| visible_seqno(own).is_none())).transpose()
    }
}

impl<'a> Source<'a> {
    fn entries(self, bounds: &Bounds, direction: Direction) -> Entries<'a> {
        if bounds.is_empty() {
            return Box::new(std::iter::empty());
        }
        match self {
            Self::Memtable(memtable) => directed(memtable_entries(memtable, bounds), direction),
            Self::Run(files, tables) => {
                directed(run_entries(files, tables, bounds.clone()), direction)
            }
        }
    }
}

fn memtable_entries<'a>(
    memtable: &'a Memtable,
    bounds: &Bounds,
) -> impl DoubleEndedIterator<Item = Result<RangeEntry<'a>>> + use<'a> {
    // `outer` is the end of a key's versions that faces away from the range.
    let internal = |bound: &Bound<Slice>, outer: SeqNo, inner: SeqNo| match bound {
        Included(key) => Included(InternalValue::new_tombstone(key.clone(), outer).key),
        Excluded(key) => Excluded(InternalValue::new_tombstone(key.clone(), inner).key),
        Unbounded => Unbounded,
    };
    let range = (internal(&bounds.start, SeqNo::MAX, 0), internal(&bounds.end, 0, SeqNo::MAX));
    let entries = memtable.items.range(range);
    entries.map(|it| Ok(InternalValue { key: it.key().clone(), value: it.value().clone() }.into()))
}

fn run_entries<'a>(
    files: &'a Files,
    tables: &'a [Table],
    bounds: Bounds,
) -> impl DoubleEndedIterator<Item = Result<RangeEntry<'a>>> {
    let first = tables.partition_point(|it| bounds.starts_after(it.metadata.key_range.max()));
    let count =
        tables[first..].partition_point(|it| !bounds.ends_before(it.metadata.key_range.min()));
    tables[first..][..count]
        .iter()
        .flat_map(move |table| table::entries(Blocks { files, table, reach: Reach::DISK }, &bounds))
}

fn directed<'a>(
    entries: impl DoubleEndedIterator<Item = Result<RangeEntry<'a>>> + 'a,
    direction: Direction,
) -> Entries<'a> {
    #[cfg(test)]
    let entries = entries.inspect(|_| super::tests::count_step());
    match direction {
        Direction::Forward => Box::new(entries),
        Direction::Backward => Box::new(entries.rev()),
    }
}
