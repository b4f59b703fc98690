//! What a scan asks of the data path: pages of one partition, and prefix probes of many.
//!
//! Keys are hashed, so any partition may hold keys with a given prefix. A *prefix probe* finds the
//! partitions that hold none, and the scan reads pages only from the others.

use std::ops::Range;

use bytes::Bytes;

use super::quorum::Consistency;
use super::record::Sealed;
use crate::types::{Key, Partition};

/// Added to `bytes_max` for a *bounded* page, from feature level 4. Other pages have at least one record
/// of any size, but a replica declines a bounded page if a record is larger than the page.
pub(crate) const BOUNDED: u32 = 0xb000_0000;

/// What replicas may leave out of a page. Below feature level 2 they leave out nothing, so the
/// receiver of a page must apply the filter too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanFilter {
    /// Only keys that start with this are wanted.
    pub prefix: Bytes,
    /// If set, values are not wanted, and larger records than this travel without them. The values
    /// in such a page mean nothing.
    pub omit_values_above: Option<u32>,
}

/// A request for one page of a partition.
#[derive(Clone, Debug)]
#[non_exhaustive]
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
#[non_exhaustive]
pub struct ProbeQuery {
    /// The partitions to probe.
    pub partitions: Range<u16>,
    /// The prefix of the keys.
    pub prefix: Bytes,
    /// R.
    pub consistency: Consistency,
}

/// The size of a page, if it is bounded.
pub(crate) fn bound_of(bytes_max: u32) -> Option<u32> {
    bytes_max.checked_sub(BOUNDED).filter(|bytes| *bytes < (1 << 24))
}

pub(crate) fn exceeds(entries: &[(Key, Sealed)], bound: Option<u32>) -> bool {
    bound.is_some_and(|bytes| entries.iter().any(|(_, it)| it.stored().len() > bytes as usize))
}
