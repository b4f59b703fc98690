//! How components report damaged data, and ask whether a local copy may be read.

use coterie_base::{Key, Partition};

use super::context::Context;
use super::losses::mark_record_lost;
use crate::defect::SeededDefect;
use crate::model::Record;
use crate::step::ReadFailed;
use crate::stored::lost::LossMarker;
use crate::worker::continuation::{RecordId, Signal, Task, Waiter};
use crate::worker::interface::WorkerEvent;

impl Context {
    /// Whether the local copy of a key may be incomplete.
    pub fn is_rebuilding(&self, partition: Partition, key: &Key) -> bool {
        let incomplete = self.losses.is_lost(partition)
            || self.losses.is_record_lost(partition, key)
            || self.gc.is_late(partition);
        incomplete && !self.env.has(SeededDefect::CountRebuilding)
    }

    /// Whether the local copy of any key in a partition may be incomplete.
    pub fn is_any_rebuilding(&self, partition: Partition) -> bool {
        self.losses.is_lost(partition)
            || self.gc.is_late(partition)
            || self.losses.is_any_record_lost(partition)
    }

    /// The partitions with a copy that may be incomplete. Some may be repeated.
    pub fn rebuilding(&self) -> impl Iterator<Item = Partition> {
        let with_lost_records = self.losses.records().into_iter().map(|(partition, _)| partition);
        self.losses.partitions().into_iter().chain(self.gc.late()).chain(with_lost_records)
    }

    /// Fails a read of a record that was lost while it ran. The damaged copy may have been deleted,
    /// and must not count as absent.
    pub fn unless_lost<T>(
        &self,
        id: &RecordId,
        read: Result<T, ReadFailed>,
    ) -> Result<T, ReadFailed> {
        let is_lost = id.hint_for.is_none() && self.is_rebuilding(id.partition, &id.key);
        if is_lost { Err(ReadFailed) } else { read }
    }

    /// Reports a stored record or hint that failed its checksum.
    pub fn record_lost(&mut self, id: &RecordId) {
        if id.hint_for.is_some() {
            // An empty merge rereads the hint, and tells the damaged copy from a pending write.
            self.store.submit(id.clone(), Task::Merge(Record::default().into(), Waiter::None));
        } else if self.note_record_lost(id) {
            let marker = mark_record_lost(id.partition, &id.key);
            self.store.commit(vec![marker], Waiter::None, &mut self.env);
        }
    }

    /// Excludes a record from reads and requests its rebuild. Returns whether the loss is new, in
    /// which case the caller must commit its marker.
    pub fn note_record_lost(&mut self, id: &RecordId) -> bool {
        let (partition, key) = (id.partition, &id.key);
        self.store.cache.forget(id);
        self.store.prefetch.forget(&id.store_key());
        if !self.losses.add_record(partition, key) {
            return false;
        }
        self.env.stats.records_lost += 1;
        self.env.signal(Signal::RecordLost(partition, key.clone()));
        self.env.event(WorkerEvent::RecordLost(partition, key.clone()));
        if !self.env.has(SeededDefect::KeepActorAfterLoss) {
            // The record may have held this actor's writes. Its next dot would supersede them unseen on the other
            // replicas.
            self.epochs.end(partition, "a record is damaged", &mut self.env);
        }
        true
    }

    /// Reports a partition that was lost while the node ran, and is durably marked.
    pub fn partition_lost(&mut self, partition: Partition) {
        // Start over: the loss may include data that an earlier rebuild merged.
        self.losses.clear_partition(partition);
        self.losses.note_lost(partition);
        self.epochs.end(partition, "the partition was lost", &mut self.env);
        self.store.cache.clear();
        self.store.prefetch.clear();
        self.env.signal(Signal::PartitionLost(partition));
    }

    /// Marks a partition as lost because its records cannot be stored. What is stored stays valid.
    pub fn defer_partition(&mut self, partition: Partition, waiter: Waiter) {
        // Start over: a replica that has been merged may have received those records since.
        self.losses.clear_partition(partition);
        self.losses.note_lost(partition);
        self.store.commit(vec![LossMarker::Lost.set(partition)], waiter, &mut self.env);
        self.env.signal(Signal::PartitionDeferred(partition));
    }
}
