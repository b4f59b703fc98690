//! Compares the data in a cluster with a backup.
//!
//! The scan and the backup both ascend by ranges of the key hash, and then of
//! the register's slot, whatever their numbers of partitions. The comparison therefore holds hashes
//! of about one partition at a time.

use std::collections::BTreeSet;

use anyhow::Context as _;
use coterie_base::Partition;
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::entry::{BackupEntry, Value};
use super::online::Pages;
use super::reader::Backup;
use super::restore_marker::Marker;
use super::restore_target::Restore;

/// What a cluster holds before a restore.
pub enum Holds {
    /// Nothing that is selected. It may hold other parts of the backup.
    Nothing,
    /// Only data of the backup, and some of that is selected.
    Selected,
    /// This key or register, with a value that the backup lacks.
    Other(BackupEntry),
}

/// The part of a backup around the position of a scan.
struct BackupCursor {
    batches: mpsc::Receiver<anyhow::Result<Vec<BackupEntry>>>,
    backup_partitions: u16,
    cluster_partitions: u16,
    /// The backup's partition of the last entry that was read.
    reached: Option<Partition>,
    /// The cluster's partition and the fingerprint of each value.
    values: BTreeSet<(Partition, u64)>,
}

/// `progress` receives the partitions that are done.
pub async fn compare(
    restore: &Restore,
    cluster_partitions: u16,
    backup: &Backup,
    mut progress: impl FnMut(u32),
) -> anyhow::Result<Holds> {
    let mut scan = Pages::new(&restore.client, restore.patience, &[]);
    let (mut window, mut holds) = (BackupCursor::new(backup, cluster_partitions), Holds::Nothing);
    while let Some(page) = scan.next().await.context("cannot check that the cluster is empty")? {
        let page = page?;
        for entry in page.entries.into_iter().filter(|entry| !Marker::is_one(entry)) {
            if !window.contains(&entry).await? {
                return Ok(Holds::Other(entry));
            } else if restore.selection.contains(&entry) {
                holds = Holds::Selected;
            }
        }
        progress(page.partitions_done);
    }
    Ok(holds)
}

impl BackupCursor {
    fn new(backup: &Backup, cluster_partitions: u16) -> Self {
        Self {
            batches: backup.batches(|_| true),
            backup_partitions: backup.manifest().source.partitions,
            cluster_partitions,
            reached: None,
            values: BTreeSet::new(),
        }
    }

    /// Whether the backup has every value of `entry`. Entries must come in the cluster's order.
    async fn contains(&mut self, entry: &BackupEntry) -> anyhow::Result<bool> {
        let partition = entry.partition(self.cluster_partitions);
        // The backup is read past the entry's partition, because the key can be anywhere within it.
        while self.reached <= Some(entry.partition(self.backup_partitions))
            && let Some(batch) = self.batches.recv().await
        {
            for stored in batch? {
                self.reached = Some(stored.partition(self.backup_partitions));
                let place = stored.partition(self.cluster_partitions);
                self.values
                    .extend(stored.values.iter().map(|it| (place, fingerprint(&stored, it))));
            }
            self.values = self.values.split_off(&(partition, 0));
        }
        let is_known = |value| self.values.contains(&(partition, fingerprint(entry, value)));
        Ok(entry.values.iter().all(is_known))
    }
}

/// Covers the type and whether the value expires, but not when: a restore shifts the expiry slightly.
fn fingerprint(entry: &BackupEntry, value: &Value) -> u64 {
    let about = (entry.kind as u64) << 1 | u64::from(value.expires_ms.is_some());
    xxh3_64_with_seed(&value.bytes, entry.key.hash()) ^ about
}

#[cfg(test)]
mod tests {
    use coterie_protocol::model::register::Kind;

    use super::*;
    use crate::backup::format_tests::{PARTITIONS, entries, registers, write};

    #[tokio::test]
    async fn a_backup_is_recognized_with_any_number_of_partitions() {
        let dir = tempfile::tempdir().unwrap();
        let mut entries = [entries(5_000, 10), registers(2_000)].concat();
        write(dir.path(), &entries);
        let backup = Backup::open(dir.path()).unwrap();
        for partitions in [1, 7, PARTITIONS, 4_096] {
            entries.sort_by_key(|entry| (entry.partition(partitions), entry.key.clone()));
            let (mut window, mut held_max) = (BackupCursor::new(&backup, partitions), 0);
            for entry in entries.iter().step_by(3) {
                assert!(window.contains(entry).await.unwrap(), "{entry:?} of {partitions}");
                let mut changed = entry.clone();
                changed.values.push(Value::new("other".into(), 0));
                assert!(!window.contains(&changed).await.unwrap());
                let retyped =
                    BackupEntry { kind: Kind::ALL[(entry.kind as usize + 1) % 5], ..entry.clone() };
                assert!(!window.contains(&retyped).await.unwrap());
                held_max = held_max.max(window.values.len());
            }
            assert!(partitions < PARTITIONS || held_max < 1_000, "{held_max}");
        }
    }
}
