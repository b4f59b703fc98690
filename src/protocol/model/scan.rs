//! The requests that a scan sends to a worker: pages of one partition, and prefix probes of many.
//!
//! Keys are hashed, so any partition may hold keys with a given prefix. A *prefix probe* finds the
//! partitions that hold none, and the scan reads pages only from the others. A query knows its partition,
//! and reads a range of it in either direction.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use coterie_base::{KEY_BYTES_MAX, Key, Partition};

use super::quorum::Consistency;
use super::record::Sealed;
use crate::allowance::Oversized;
use crate::step::Page;

/// Added to `bytes_max` for a *bounded* page. Other pages have at least one record
/// of any size, but a replica declines a bounded page if a record is larger than the page.
pub const BOUNDED: u32 = 0xb000_0000;

/// What replicas may leave out of a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanFilter {
    /// Only keys that start with this are wanted.
    pub prefix: Bytes,
    /// If set, values are not wanted, and larger records than this travel without them. The values
    /// in such a page mean nothing.
    pub omit_values_above: Option<u32>,
}

/// A request for one page of a partition.
#[derive(Clone, Debug)]
pub struct ScanQuery {
    /// The partition.
    pub partition: Partition,
    /// The page starts after this key. Empty means the start of the partition.
    pub after: Bytes,
    /// About how many bytes of records each replica reads.
    pub bytes_max: u32,
    /// R.
    pub consistency: Consistency,
    /// Whether fewer than R replicas will do.
    pub partial: bool,
    /// What the page need not contain.
    pub filter: ScanFilter,
}

/// A request for the partitions in which R replicas hold no record with a prefix.
#[derive(Clone, Debug)]
pub struct ProbeQuery {
    /// The partitions to probe.
    pub partitions: Range<u16>,
    /// The prefix of the keys.
    pub prefix: Bytes,
    /// R.
    pub consistency: Consistency,
}

/// How the replicas have served a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// R replicas have returned the same registers. Pages of ordinary keys are not compared.
    Unanimous,
    Divergent,
    /// Fewer than R replicas have answered.
    Incomplete,
}

impl Agreement {
    pub fn is_complete(self) -> bool {
        self != Self::Incomplete
    }
}

/// The order in which keys are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending.
    Forward,
    /// Descending.
    Backward,
}

/// One page of a range of keys. It has at least one entry, if the range has any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeScan {
    /// The range.
    pub keys: Range<Bytes>,
    /// At which end the page starts.
    pub direction: Direction,
    /// The most entries.
    pub count_max: u32,
    /// The most bytes of keys and values.
    pub bytes_max: u32,
}

impl Direction {
    /// Compares two keys by the order in which they are read.
    pub fn order<K: Ord>(self, a: &K, b: &K) -> Ordering {
        match self {
            Self::Forward => a.cmp(b),
            Self::Backward => b.cmp(a),
        }
    }
}

impl RangeScan {
    /// The page, given all entries of the range in ascending order.
    pub fn page_of(&self, entries: impl DoubleEndedIterator<Item = (Bytes, Bytes)>) -> Page {
        let entries = entries.map(Ok::<_, !>);
        let (count_max, bytes_max) = (self.count_max as usize, self.bytes_max as usize);
        let Ok(page) = match self.direction {
            Direction::Forward => Page::fill(entries, count_max, bytes_max),
            Direction::Backward => Page::fill(entries.rev(), count_max, bytes_max),
        };
        page
    }

    /// Drops the keys that are read before `key`.
    pub fn skip_before(&mut self, key: &Key) {
        match self.direction {
            Direction::Forward => self.keys.start = key.bytes().clone(),
            Direction::Backward => self.keys.end = just_after(key.bytes()),
        }
    }

    /// Drops those and `key` itself.
    pub fn skip_through(&mut self, key: &Key) {
        match self.direction {
            Direction::Forward => self.keys.start = just_after(key.bytes()),
            Direction::Backward => self.keys.end = key.bytes().clone(),
        }
    }

    /// The key, if the range has room for only one.
    pub fn only_key(&self) -> Option<&Bytes> {
        let Range { start, end } = &self.keys;
        (end.split_last() == Some((&0, start))).then_some(start)
    }

    /// What all keys of the range start with.
    pub fn prefix(&self) -> Bytes {
        let Range { start, end } = &self.keys;
        start.slice(..start.iter().zip(end).take_while(|(a, b)| a == b).count())
    }
}

/// A position before every key with `prefix`, and after all smaller keys that are at most `margin` longer.
pub fn just_before(prefix: &[u8], margin: usize) -> Bytes {
    let mut position = prefix.to_vec();
    if let Some(smaller) = position.pop().and_then(|last| last.checked_sub(1)) {
        position.push(smaller);
        position.resize((position.len() + margin).min(KEY_BYTES_MAX), 0xff);
    }
    position.into()
}

/// All keys that start with `prefix`.
pub fn with_prefix(prefix: &Bytes) -> Range<Bytes> {
    let end = match prefix.iter().rposition(|byte| *byte != u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![u8::MAX; KEY_BYTES_MAX + 1],
    };
    prefix.clone()..end.into()
}

pub fn just_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The size of a page, if it is bounded.
pub fn bound_of(bytes_max: u32) -> Option<u32> {
    bytes_max.checked_sub(BOUNDED).filter(|bytes| *bytes < (1 << 24))
}

/// The size of a page, if one of its records exceeds the bound.
pub(crate) fn oversized(entries: &[(Key, Sealed)], bound: Option<u32>) -> Option<Oversized> {
    let (bound, sizes) = (bound? as usize, entries.iter().map(|(_, it)| it.stored().len()));
    let total = || Oversized(u32::try_from(sizes.clone().sum::<usize>()).unwrap_or(u32::MAX));
    sizes.clone().any(|bytes| bytes > bound).then(total)
}
