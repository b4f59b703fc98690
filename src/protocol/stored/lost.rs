//! The durable marker of a partition that this node has lost and must rebuild.
//!
//! Its key in [`Space::Meta`] is `lost/` and the partition, big-endian, and its value is a [`LossMarker`]. A lost
//! partition accepts writes, but its answers do not count toward R. An emptied or rolled-back directory marks all
//! partitions in one batch, before it uses its node ID. A marker is removed once all other replicas have been merged.
//!
//! An ordinary partition's marker also covers its register partition. If that is still lost when the marker is removed,
//! the same commit gives it a marker of its own.

use bytes::Bytes;
use coterie_base::{Partition, RoundNumber};

use super::meta::partition_key;
use crate::step::{Change, Space};

/// What the keys begin with.
pub const LOST_PREFIX: &[u8] = b"lost/";
/// The same for register partitions. Builds without registers never read these keys.
pub const LOST_REGISTERS_PREFIX: &[u8] = b"lost-registers/";

/// The key that marks a partition.
#[must_use]
pub fn lost_marker(partition: Partition) -> Bytes {
    let prefix = if partition.holds_registers() { LOST_REGISTERS_PREFIX } else { LOST_PREFIX };
    partition_key(prefix, partition)
}

/// What is wrong with the copy of a marked partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossMarker {
    /// It is to be rebuilt.
    Lost,
    /// It is being quarantined because it missed this GC round, and is rebuilt afterwards.
    Moving(RoundNumber),
    /// The node stopped being a replica before the rebuild, so no data is missing. Only its GC state is unknown.
    Elsewhere,
}

impl LossMarker {
    /// The change that stores this marker.
    #[must_use]
    pub fn set(self, partition: Partition) -> Change {
        let value = match self {
            Self::Lost => Bytes::from_static(&[1]),
            Self::Moving(number) => Bytes::copy_from_slice(&number.0.to_be_bytes()),
            Self::Elsewhere => Bytes::from_static(&[2]),
        };
        Change { space: Space::Meta, key: lost_marker(partition), value: Some(value) }
    }

    /// Whether the value of a mark says that something is missing.
    #[must_use]
    pub fn is_loss(value: &[u8]) -> bool {
        Self::read(value) != Self::Elsewhere
    }

    /// Decodes a marker. An unknown value counts as `Lost`, because a needless rebuild is safe.
    #[must_use]
    pub fn read(value: &[u8]) -> Self {
        match (value, value.try_into().map(u64::from_be_bytes)) {
            (_, Ok(number)) => Self::Moving(RoundNumber(number)),
            ([2], _) => Self::Elsewhere,
            _ => Self::Lost,
        }
    }
}

/// Marks every partition of the ring as lost.
pub(crate) fn mark_all(partitions: u16) -> impl Iterator<Item = Change> {
    (0..partitions).map(|partition| LossMarker::Lost.set(Partition(partition)))
}

/// Removes the mark of a partition.
pub(crate) fn unmark(partition: Partition) -> Change {
    Change { space: Space::Meta, key: lost_marker(partition), value: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::meta::partition_of;

    #[test]
    fn a_marker_names_its_partition_and_other_keys_are_not_markers() {
        for partition in [0, 1, 255, 256, 16_383].map(Partition) {
            assert_eq!(partition_of(LOST_PREFIX, &lost_marker(partition)), Some(partition));
        }
        for other in [&b"lost/"[..], b"lost/1", b"lost/123", b"rebuilding/\0\x01"] {
            assert_eq!(partition_of(LOST_PREFIX, other), None);
        }
        assert_eq!(mark_all(4096).count(), 4096);
        for mark in [LossMarker::Lost, LossMarker::Moving(RoundNumber(7)), LossMarker::Elsewhere] {
            assert_eq!(LossMarker::read(&mark.set(Partition(1)).value.unwrap()), mark);
        }
    }
}
