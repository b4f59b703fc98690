//! The durable mark of a partition whose copy on this disk is not whole.
//!
//! A key of [`Space::Meta`], `lost/` and the partition, big-endian. While it is there the node takes
//! writes of the partition, but no answer of it counts toward R. It is written for all partitions, in one batch, before the node ID of an emptied or rolled-back directory is used, and removed
//! once everything that the partition's other replicas hold has been merged.
//!
//! The mark of an ordinary partition also stands for its register partition. That gets a mark of its own in the commit
//! that removes the first, unless it has been rebuilt by then.
//!
//! Its value is a [`Mark`]; one of them says that the partition lacks nothing, and stays.

use bytes::Bytes;

use super::meta::partition_key;
use crate::base::types::{Partition, RoundNumber};
use crate::protocol::step::{Change, Space};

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
pub enum Mark {
    /// It is to be rebuilt.
    Lost,
    /// The same, once what is there has been moved out of the way: for a round of collection that it never confirmed.
    Moving(RoundNumber),
    /// Nothing: when it was to be rebuilt, the node was no longer a replica of it. But where its rounds are was forgotten.
    Elsewhere,
}

impl Mark {
    /// Leaves the mark.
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

    /// Reads the value of a mark; one that is none says that the partition is lost.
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
    (0..partitions).map(|partition| Mark::Lost.set(Partition(partition)))
}

/// Removes the mark of a partition.
pub(crate) fn unmark(partition: Partition) -> Change {
    Change { space: Space::Meta, key: lost_marker(partition), value: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::stored::meta::partition_of;

    #[test]
    fn a_marker_names_its_partition_and_other_keys_are_none() {
        for partition in [0, 1, 255, 256, 16_383].map(Partition) {
            assert_eq!(partition_of(LOST_PREFIX, &lost_marker(partition)), Some(partition));
        }
        for other in [&b"lost/"[..], b"lost/1", b"lost/123", b"rebuilding/\0\x01"] {
            assert_eq!(partition_of(LOST_PREFIX, other), None);
        }
        assert_eq!(mark_all(4096).count(), 4096);
        for mark in [Mark::Lost, Mark::Moving(RoundNumber(7)), Mark::Elsewhere] {
            assert_eq!(Mark::read(&mark.set(Partition(1)).value.unwrap()), mark);
        }
    }
}
