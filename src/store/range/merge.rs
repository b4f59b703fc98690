//! Merges the sources of a keyspace into the newest version of each key.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use coterie_protocol::model::Direction;
use lsm_tree::{Result, SeqNo};

use super::bounds::Bounds;
use super::entry::RangeEntry;
use super::versions::{Newest, Source};

pub struct Merge<'a> {
    sources: Vec<Newest<'a>>,
    /// The next entry of each source that has one.
    heads: BinaryHeap<Head<'a>>,
}

/// The greatest is the next in the direction, and the newest of its key.
struct Head<'a> {
    entry: RangeEntry<'a>,
    source: usize,
    direction: Direction,
}

impl<'a> Merge<'a> {
    pub fn new(
        sources: &[Source<'a>],
        bounds: &Bounds,
        direction: Direction,
        seqno: SeqNo,
    ) -> Result<Self> {
        let open = |source: &Source<'a>| Newest::new(*source, bounds.clone(), direction, seqno);
        let mut sources: Vec<_> = sources.iter().map(open).collect();
        let mut heads = BinaryHeap::with_capacity(sources.len());
        for (source, entries) in sources.iter_mut().enumerate() {
            heads.extend(entries.next()?.map(|entry| Head { entry, source, direction }));
        }
        Ok(Self { sources, heads })
    }

    pub fn next(&mut self) -> Result<Option<RangeEntry<'a>>> {
        let Some(newest) = self.pop()? else { return Ok(None) };
        while self.heads.peek().is_some_and(|it| it.entry.key == newest.key) {
            self.pop()?;
        }
        Ok(Some(newest))
    }

    fn pop(&mut self) -> Result<Option<RangeEntry<'a>>> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(None) };
        Ok(Some(match self.sources[head.source].next()? {
            Some(next) => std::mem::replace(&mut head.entry, next),
            None => PeekMut::pop(head).entry,
        }))
    }
}

impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let (own, other) = (&self.entry, &other.entry);
        self.direction.order(&other.key, &own.key).then(own.seqno.cmp(&other.seqno))
    }
}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}
