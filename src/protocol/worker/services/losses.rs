//! The partitions and records that this node has lost and not yet rebuilt.
//!
//! Lost data accepts writes, but a read of it does not count toward R. Each loss also has a durable
//! marker in [`Space::Meta`], so that it survives a restart.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{Key, NodeId, Partition};

use crate::step::{Change, Space};

/// The marker of a lost record has the key `prefix ‖ partition ‖ key`.
pub const LOST_RECORD_PREFIX: &[u8] = b"rebuilding/";

/// Everything that is lost on this worker.
#[derive(Debug, Default)]
pub struct Losses {
    partitions: BTreeMap<Partition, LostPartition>,
    /// How many ordinary partitions among them have lost their registers too.
    pairs: usize,
    /// Partitions whose GC state was lost, and that were not rebuilt because this node was not a
    /// replica of them.
    forgotten_rounds: BTreeSet<Partition>,
    /// Each lost record, and whether a write of it was acknowledged since the loss.
    records: BTreeMap<(Partition, Key), bool>,
}

#[derive(Debug, Default)]
struct LostPartition {
    /// The replicas that have been merged since the rebuild last started over.
    merged: BTreeSet<NodeId>,
    /// Whether any replica has been merged since the loss.
    is_refilled: bool,
}

/// The same partition of the other key space.
fn twin(partition: Partition) -> Partition {
    if partition.holds_registers() { partition.ordinary() } else { partition.registers() }
}

impl Losses {
    pub fn is_lost(&self, partition: Partition) -> bool {
        self.partitions.contains_key(&partition)
    }

    /// The lost partitions, in order.
    pub fn partitions(&self) -> Vec<Partition> {
        self.partitions.keys().copied().collect()
    }

    /// Adds a partition that is durably marked as lost. The next rebuild pass picks it up.
    pub fn note_lost(&mut self, partition: Partition) {
        if !self.is_lost(partition) {
            self.partitions.insert(partition, LostPartition::default());
            self.pairs += usize::from(self.is_lost(twin(partition)));
        }
    }

    /// Removes a partition. Returns whether it was lost.
    pub fn clear_partition(&mut self, partition: Partition) -> bool {
        let was_lost = self.partitions.remove(&partition).is_some();
        if was_lost {
            self.pairs -= usize::from(self.is_lost(twin(partition)));
        }
        was_lost
    }

    /// The number of lost partitions. One that has lost both key spaces counts once.
    pub fn count(&self) -> usize {
        self.partitions.len() - self.pairs
    }

    /// The replicas that have been merged into a partition, if it is lost.
    pub fn merged(&self, partition: Partition) -> Option<&BTreeSet<NodeId>> {
        self.partitions.get(&partition).map(|lost| &lost.merged)
    }

    /// Whether a replica has been merged into a lost partition, even if that no longer counts.
    pub fn is_refilled(&self, partition: Partition) -> bool {
        self.partitions.get(&partition).is_some_and(|lost| lost.is_refilled)
    }

    /// Whether an ordinary partition is lost and has yet to be fetched. Comparing it would make every
    /// other replica send it too.
    pub fn awaits_refill(&self, partition: Partition) -> bool {
        !partition.holds_registers() && self.is_lost(partition) && !self.is_refilled(partition)
    }

    /// Notes that a replica has been merged into a partition. Returns false if it is not lost.
    pub fn note_merged(&mut self, partition: Partition, node: NodeId) -> bool {
        let Some(lost) = self.partitions.get_mut(&partition) else { return false };
        lost.merged.insert(node);
        lost.is_refilled = true;
        true
    }

    /// Forgets which replicas have been merged into a lost partition.
    pub fn forget_merged(&mut self, partition: Partition) {
        self.partitions.entry(partition).and_modify(|lost| lost.merged.clear());
    }

    /// Whether the GC state of a partition was lost, and the partition was not rebuilt here since.
    pub fn has_forgotten_rounds(&self, partition: Partition) -> bool {
        self.forgotten_rounds.contains(&partition)
    }

    pub fn note_forgotten_rounds(&mut self, partition: Partition) {
        self.forgotten_rounds.insert(partition);
    }

    pub fn clear_forgotten_rounds(&mut self, partition: Partition) {
        self.forgotten_rounds.remove(&partition);
    }

    pub fn is_record_lost(&self, partition: Partition, key: &Key) -> bool {
        !self.records.is_empty() && self.records.contains_key(&(partition, key.clone()))
    }

    pub fn is_any_record_lost(&self, partition: Partition) -> bool {
        let next = self.records.range((partition, Key::first())..).next();
        next.is_some_and(|((lost, _), _)| *lost == partition)
    }

    /// The lost records, in order.
    pub fn records(&self) -> Vec<(Partition, Key)> {
        self.records.keys().cloned().collect()
    }

    /// Adds a record. Returns whether the loss is new. A damaged copy can be seen many times, so a
    /// record is lost again only if a write of it was acknowledged in between.
    pub fn add_record(&mut self, partition: Partition, key: &Key) -> bool {
        // This resets the record's flag. The old flag is the result, and a record without one is a new loss.
        self.records.insert((partition, key.clone()), false).unwrap_or(true)
    }

    /// Notes that a write of a record is acknowledged.
    pub fn note_acknowledged(&mut self, partition: Partition, key: &Key) {
        if !self.records.is_empty() {
            self.records.entry((partition, key.clone())).and_modify(|it| *it = true);
        }
    }

    /// Removes a record. Returns whether it was lost.
    pub fn clear_record(&mut self, partition: Partition, key: &Key) -> bool {
        self.records.remove(&(partition, key.clone())).is_some()
    }
}

/// The key of a lost record's marker.
pub fn lost_record_marker(partition: Partition, key: &Key) -> Bytes {
    let mut out = BytesMut::with_capacity(LOST_RECORD_PREFIX.len() + 2 + key.bytes().len());
    out.put_slice(LOST_RECORD_PREFIX);
    out.put_u16(partition.0);
    out.put_slice(key.bytes());
    out.freeze()
}

/// The inverse of [`lost_record_marker`].
pub fn parse_lost_record_marker(marker: &Bytes) -> Option<(Partition, Key)> {
    let rest = marker.strip_prefix(LOST_RECORD_PREFIX)?;
    let partition = Partition(u16::from_be_bytes([*rest.first()?, *rest.get(1)?]));
    let key = Key::new(marker.slice(LOST_RECORD_PREFIX.len() + 2..)).ok()?;
    Some((partition, key))
}

/// The change that marks a record as lost.
pub fn mark_record_lost(partition: Partition, key: &Key) -> Change {
    let (key, value) = (lost_record_marker(partition, key), Some(Bytes::from_static(&[1])));
    Change { space: Space::Meta, key, value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_counts_once_whichever_of_its_key_spaces_are_lost() {
        let (mut losses, first, second) = (Losses::default(), Partition(1), Partition(2));
        for partition in [first, first, first.registers(), second.registers()] {
            losses.note_lost(partition);
        }
        assert_eq!(losses.count(), 2);
        for partition in [first, second] {
            losses.clear_partition(partition);
        }
        assert_eq!(losses.count(), 2);
        losses.clear_partition(first.registers());
        assert_eq!(losses.count(), 1);
    }
}
