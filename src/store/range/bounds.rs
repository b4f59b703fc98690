//! The part of a range of keys that is still to be read.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use coterie_protocol::model::Direction;
use lsm_tree::Slice;

#[derive(Clone, Debug)]
pub struct Bounds {
    pub start: Bound<Slice>,
    pub end: Bound<Slice>,
}

impl Bounds {
    pub fn new(start: Bound<&[u8]>, end: Bound<&[u8]>) -> Self {
        // No key is empty, and the engine takes no empty bound.
        let start = if matches!(start, Included([]) | Excluded([])) { Unbounded } else { start };
        Self { start: start.map(Slice::new), end: end.map(Slice::new) }
    }

    pub fn only(key: &Slice) -> Self {
        Self { start: Included(key.clone()), end: Included(key.clone()) }
    }

    /// Whether the start lies beyond the end.
    pub fn is_empty(&self) -> bool {
        match (&self.start, &self.end) {
            (Unbounded, _) | (_, Unbounded) => false,
            (Included(start), Included(end)) => start > end,
            (Included(start) | Excluded(start), Included(end) | Excluded(end)) => start >= end,
        }
    }

    /// The key of the start, whether it is included or not.
    pub fn start_key(&self) -> Option<&[u8]> {
        match &self.start {
            Included(key) | Excluded(key) => Some(key),
            Unbounded => None,
        }
    }

    pub fn starts_after(&self, key: &[u8]) -> bool {
        !RangeBounds::<[u8]>::contains(&(self.start.as_ref().map(Slice::as_slice), Unbounded), key)
    }

    pub fn ends_before(&self, key: &[u8]) -> bool {
        !RangeBounds::<[u8]>::contains(&(Unbounded, self.end.as_ref().map(Slice::as_slice)), key)
    }

    /// Drops the keys that are read before `key`.
    pub fn skip_before(&mut self, key: Slice, direction: Direction) {
        *self.near_end(direction) = Included(key);
    }

    /// Drops those and `key` itself.
    pub fn skip_through(&mut self, key: Slice, direction: Direction) {
        *self.near_end(direction) = Excluded(key);
    }

    fn near_end(&mut self, direction: Direction) -> &mut Bound<Slice> {
        match direction {
            Direction::Forward => &mut self.start,
            Direction::Backward => &mut self.end,
        }
    }
}

impl RangeBounds<Slice> for Bounds {
    fn start_bound(&self) -> Bound<&Slice> {
        self.start.as_ref()
    }

    fn end_bound(&self) -> Bound<&Slice> {
        self.end.as_ref()
    }
}
