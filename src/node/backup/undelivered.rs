//! Saves the writes that a returning node could not deliver, as an ordinary backup.

use std::collections::BTreeMap;
use std::path::Path;

use coterie_base::{Key, Partition, Wall};
use coterie_protocol::control::StoredCluster;
use coterie_protocol::model::Record;

use super::entry::BackupEntry;
use super::manifest::Incomplete;
use super::salvage::origin;
use super::writer::Writer;

/// A backup must be sorted, so its records wait in memory, beside the node's own budget.
pub(crate) const BYTES_MAX: usize = 32 << 20;
/// What a record takes in memory beyond its key and its encoding.
const OVERHEAD_BYTES: usize = 256;

const WARNING: &str = "this backup holds only the writes that a removed node could not deliver; \
                       the cluster may have deleted or overwritten their keys since";

/// The refused records, merged by key.
#[derive(Default)]
pub(crate) struct Undelivered {
    records: BTreeMap<(Partition, Key), Record>,
    bytes: usize,
    /// How many records were left out, because the others had filled the memory.
    omitted: u64,
}

impl Undelivered {
    pub(crate) fn add(&mut self, partition: Partition, key: Key, record: Record) {
        let (key_bytes, place) = (key.bytes().len(), (partition, key));
        if let Some(known) = self.records.get_mut(&place) {
            self.bytes = self.bytes.saturating_sub(known.encoded_len_max());
            *known = known.merge(&record);
            self.bytes += known.encoded_len_max();
        } else if self.bytes < BYTES_MAX {
            self.bytes += key_bytes + record.encoded_len_max() + OVERHEAD_BYTES;
            self.records.insert(place, record);
        } else {
            self.omitted += 1;
        }
    }

    pub(crate) fn omitted(&self) -> u64 {
        self.omitted
    }

    /// The keys that have a value at `now`, in the order of a backup, and the number of the other keys.
    /// A backup cannot express a delete.
    pub(crate) fn into_entries(self, now: Wall) -> (Vec<BackupEntry>, usize) {
        let keys = self.records.len();
        let entry = |((_, key), record)| BackupEntry::of_record(key, &record, now);
        let entries: Vec<BackupEntry> = self.records.into_iter().filter_map(entry).collect();
        let deleted = keys - entries.len();
        (entries, deleted)
    }
}

/// Durably writes a backup of `cluster` with these entries into the new directory `dir`.
pub(crate) fn write(
    dir: &Path,
    cluster: &StoredCluster,
    entries: &[BackupEntry],
) -> anyhow::Result<()> {
    let mut writer = Writer::create(dir, origin(Some(cluster), cluster.partitions))?;
    entries.iter().try_for_each(|entry| writer.add(entry))?;
    writer.warn(WARNING.to_owned());
    writer.finish(Incomplete::default()).map(drop)
}
