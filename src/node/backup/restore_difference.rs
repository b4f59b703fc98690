//! Compares a register group, or the keys of a hash tag, with what the cluster holds of it.

use std::iter::Peekable;

use bytes::Bytes;
use coterie_base::register_item;
use coterie_protocol::model::register::Kind;
use futures_util::future::try_join_all;
use tokio::sync::mpsc;

use super::entry::BackupEntry;
use super::restore_registers::WRITES_IN_FLIGHT;
use super::restore_target::Restore;
use super::units::Unit;

/// How the cluster differs from a unit. All but `newer` count saved entries.
#[derive(Debug, Default)]
pub(super) struct Difference {
    pub(super) saved: u64,
    pub(super) expired: u64,
    pub(super) missing: u64,
    /// They have another value in the cluster.
    pub(super) changed: u64,
    /// Items of a group that only the cluster has. The newer keys of a hash tag cannot be found.
    newer: u64,
}

/// The entries of a unit, in order.
struct Saved {
    batches: mpsc::Receiver<anyhow::Result<Vec<BackupEntry>>>,
    batch: Peekable<std::vec::IntoIter<BackupEntry>>,
}

impl Difference {
    /// Whether the cluster has anything but saved entries.
    pub(super) fn has_changes(&self) -> bool {
        self.changed + self.newer > 0
    }

    /// Counts a saved entry, given the type and the value that the cluster has. Returns whether it is missing.
    fn add(&mut self, entry: &BackupEntry, present: Option<(&str, &Bytes)>, now_ms: u64) -> bool {
        let is_changed =
            present.is_some_and(|it| it != (entry.kind.name(), &entry.values[0].bytes));
        // An expired entry would not be restored, so another value in its place counts as a newer item.
        let is_live = entry.values[0].is_live(now_ms);
        self.saved += 1;
        if is_live {
            self.missing += u64::from(present.is_none());
            self.changed += u64::from(is_changed);
        } else {
            self.expired += 1;
            self.newer += u64::from(is_changed && entry.register_item().is_some());
        }
        is_live && present.is_none()
    }
}

impl Saved {
    fn of(restore: &Restore, unit: &Unit) -> anyhow::Result<Self> {
        let batches = unit.batches(&restore.selection)?;
        Ok(Self { batches, batch: Vec::new().into_iter().peekable() })
    }

    async fn next_if(
        &mut self,
        is_wanted: impl FnOnce(&BackupEntry) -> bool,
    ) -> anyhow::Result<Option<BackupEntry>> {
        if self.batch.peek().is_none()
            && let Some(batch) = self.batches.recv().await
        {
            self.batch = batch?.into_iter().peekable();
        }
        Ok(self.batch.next_if(is_wanted))
    }
}

/// Of a group, it compares only the items with these sort prefixes.
pub(super) async fn find(
    restore: &Restore,
    unit: &Unit,
    prefixes: &[Bytes],
) -> anyhow::Result<Difference> {
    visit(restore, unit, prefixes, |_| ()).await
}

/// The same, and `on_missing` gets each live entry that the cluster lacks.
pub(super) async fn visit(
    restore: &Restore,
    unit: &Unit,
    prefixes: &[Bytes],
    mut on_missing: impl FnMut(&BackupEntry),
) -> anyhow::Result<Difference> {
    let (mut found, mut unsaved) = (Difference::default(), 0);
    let mut add = |entry: &BackupEntry, present: Option<(&str, &Bytes)>| {
        if found.add(entry, present, restore.now_ms()) {
            on_missing(entry);
        }
    };
    if !unit.is_group {
        let mut batches = unit.batches(&restore.selection)?;
        while let Some(batch) = batches.recv().await {
            for chunk in batch?.chunks(WRITES_IN_FLIGHT) {
                let reads: Vec<_> = chunk.iter().map(|entry| read(restore, entry)).collect();
                for (entry, present) in chunk.iter().zip(try_join_all(reads).await?) {
                    add(entry, present.as_ref().map(|(kind, value)| (*kind, value)));
                }
            }
        }
        return Ok(found);
    }
    // The scan and the backup both ascend by name, so one pass over each compares them.
    let mut saved = Saved::of(restore, unit)?;
    for prefix in prefixes {
        let prefix = register_item::encode(&unit.tag, prefix)?;
        let mut scan =
            restore.client.registers().scan(prefix).unsorted().stored_values().allow_torn();
        while let Some(page) = scan.next().await? {
            for item in page {
                let mut is_saved = false;
                while let Some(entry) = saved.next_if(|it| it.name() <= &item.key[..]).await? {
                    is_saved = entry.name() == item.key;
                    add(&entry, is_saved.then_some((item.type_name, &item.value)));
                }
                unsaved += u64::from(!is_saved);
            }
        }
    }
    while let Some(entry) = saved.next_if(|_| true).await? {
        add(&entry, None);
    }
    found.newer += unsaved;
    Ok(found)
}

/// Deletes the items with these sort prefixes that the backup lacks, and returns their number.
pub(super) async fn delete_others(
    restore: &Restore,
    unit: &Unit,
    prefixes: &[Bytes],
) -> anyhow::Result<u64> {
    let (registers, mut saved, mut deleted) =
        (restore.client.registers(), Saved::of(restore, unit)?, 0);
    for prefix in prefixes {
        let mut scan =
            registers.scan(register_item::encode(&unit.tag, prefix)?).keys_only().allow_torn();
        while let Some(page) = scan.next().await? {
            let mut others = Vec::new();
            for item in page {
                let mut is_saved = false;
                while let Some(entry) = saved.next_if(|it| it.name() <= &item.key[..]).await? {
                    is_saved =
                        entry.name() == item.key && entry.values[0].is_live(restore.now_ms());
                }
                others.extend((!is_saved).then_some(item.key));
            }
            deleted += others.len() as u64;
            for chunk in others.chunks(WRITES_IN_FLIGHT).filter(|_| !restore.dry_run) {
                // The deletes require no version, and `true` lets them into the group although it is closed.
                let deletes: Vec<_> =
                    chunk.iter().map(|key| registers.unload(key, None, true)).collect();
                try_join_all(deletes).await?;
            }
        }
    }
    Ok(deleted)
}

/// The type and the value that the cluster has for a register.
async fn read(
    restore: &Restore,
    entry: &BackupEntry,
) -> anyhow::Result<Option<(&'static str, Bytes)>> {
    let (registers, name) = (restore.client.registers(), Bytes::copy_from_slice(entry.name()));
    let dump = Box::pin(registers.dump(entry.database(), &name)).await?;
    let kind = Kind::from_wire(dump.r#type).map_or("unknown", Kind::name);
    // Version 0 means that the register does not exist.
    Ok(dump.state.filter(|state| state.version != 0).map(|state| (kind, state.value)))
}
