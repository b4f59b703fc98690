//! Sorts the entries of a backup into what a restore writes together.
//!
//! The items of a register group follow each other. The other keys of a hash tag can be anywhere in their
//! partition, so they are collected until it ends.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::entry::BackupEntry;
use super::manifest::{Incomplete, Manifest};
use super::reader::{self, BATCH_BYTES, BATCH_KEYS, Backup, Entries};
use super::selection::Selection;
use crate::base::item::printable;
use crate::base::sync::lock;
use crate::base::types::Partition;
use crate::protocol::model::register::Snapshot;

/// The units of a batch are written concurrently.
const BATCH_UNITS: usize = 32;
/// The tagged keys of a partition that are held in memory.
const TAGGED_BYTES_MAX: usize = 64 << 20;

pub(super) enum Work {
    /// Entries that are independent of each other.
    Single(Vec<BackupEntry>),
    Units(Vec<Unit>),
}

/// The selected items of a register group, or the other keys of a hash tag.
pub(super) struct Unit {
    pub(super) tag: Bytes,
    pub(super) is_group: bool,
    /// Whether it is a group of which the backup may lack items.
    pub(super) is_partial: bool,
    /// All of its entries, unless it has a `rest`.
    pub(super) head: Vec<BackupEntry>,
    bytes: usize,
    /// Where a group goes on that is too large to hold in memory.
    rest: Option<Arc<Mutex<Entries>>>,
}

/// Holds each kind of work until it makes a batch.
struct Sorter {
    sender: mpsc::Sender<anyhow::Result<Work>>,
    singles: SingleBatch,
    units: UnitBatch,
    /// The register group that the latest entry belongs to.
    group: Option<Unit>,
    tagged: TaggedKeys,
}

#[derive(Default)]
struct SingleBatch {
    entries: Vec<BackupEntry>,
    bytes: usize,
}

#[derive(Default)]
struct UnitBatch {
    units: Vec<Unit>,
    bytes: usize,
}

/// The keys with a hash tag that one partition has shown so far.
#[derive(Default)]
struct TaggedKeys {
    partition: Option<Partition>,
    by_tag: BTreeMap<Bytes, Unit>,
    bytes: usize,
}

impl Unit {
    fn new(tag: Bytes, is_group: bool) -> Self {
        Self { tag, is_group, is_partial: false, head: Vec::new(), bytes: 0, rest: None }
    }

    pub(super) fn label(&self) -> String {
        let noun = if self.is_group { "register group" } else { "hash tag" };
        let caveat = if self.is_partial { ", which the backup may have only in part" } else { "" };
        format!("{noun} `{}`{caveat}", printable(&self.tag))
    }

    pub(super) fn fits_snapshot(&self) -> bool {
        self.head.len() <= Snapshot::RECORDS_MAX && self.bytes <= Snapshot::BYTES_MAX
    }

    /// Reads all its entries, in order.
    pub(super) fn batches(
        &self,
        selection: &Selection,
    ) -> anyhow::Result<mpsc::Receiver<anyhow::Result<Vec<BackupEntry>>>> {
        let (tag, selection) = (self.tag.clone(), selection.clone());
        let is_inside = move |it: &anyhow::Result<BackupEntry>| {
            it.as_ref().map_or(true, |it| it.register_item().is_some_and(|it| it.group == tag))
        };
        let rest = self.rest.as_ref().map(|it| lock(it).fork()).transpose()?;
        let rest = rest.into_iter().flat_map(Entries::into_iter).take_while(is_inside);
        let entries = self.head.clone().into_iter().map(Ok).chain(rest);
        Ok(reader::batches(entries, move |it| selection.contains(it)))
    }

    fn push(&mut self, entry: BackupEntry) {
        self.bytes += entry.bytes();
        self.head.push(entry);
    }
}

/// Reads the wanted entries on a blocking thread, which ends with the receiver.
pub(super) fn read(
    backup: &Backup,
    is_wanted: impl Fn(&BackupEntry) -> bool + Send + 'static,
) -> mpsc::Receiver<anyhow::Result<Work>> {
    let (sender, receiver) = mpsc::channel(2);
    let (entries, manifest) = (backup.reader(), backup.manifest().clone());
    tokio::task::spawn_blocking(move || {
        let mut sorter = Sorter::new(sender);
        if let Err(error) = sorter.run(entries, &manifest, is_wanted) {
            _ = sorter.sender.blocking_send(Err(error));
        }
    });
    receiver
}

impl Sorter {
    fn new(sender: mpsc::Sender<anyhow::Result<Work>>) -> Self {
        Self {
            sender,
            singles: SingleBatch::default(),
            units: UnitBatch::default(),
            group: None,
            tagged: TaggedKeys::default(),
        }
    }

    fn run(
        &mut self,
        mut entries: Entries,
        manifest: &Manifest,
        is_wanted: impl Fn(&BackupEntry) -> bool,
    ) -> anyhow::Result<()> {
        let (partitions, Incomplete { minority, missing }) =
            (manifest.source.partitions, &manifest.incomplete);
        while let Some(entry) = entries.read_next()?.filter(|_| !self.sender.is_closed()) {
            if !is_wanted(&entry) {
                continue;
            }
            let group = entry.register_item().map(|it| it.group);
            if let Some(ended) = self.group.take_if(|it| Some(&it.tag) != group.as_ref()) {
                self.add_unit(ended);
            }
            if let Some(group) = group {
                let unit = self.group.get_or_insert_with(|| {
                    let partition = entry.partition(partitions).ordinary().0;
                    let is_partial = minority.contains(&partition) || missing.contains(&partition);
                    Unit { is_partial, ..Unit::new(group, true) }
                });
                if unit.rest.is_none() {
                    unit.push(entry);
                    if !unit.fits_snapshot() {
                        unit.rest = Some(Arc::new(Mutex::new(entries.fork()?)));
                    }
                }
            } else if let Some(tag) = entry.tag() {
                let partition = entry.partition(partitions);
                if !self.tagged.has_room_for(partition) {
                    self.end_tags();
                }
                self.tagged.push(partition, tag, entry);
            } else {
                self.add_single(entry);
            }
        }
        self.group.take().into_iter().for_each(|unit| self.add_unit(unit));
        self.end_tags();
        self.send_singles();
        self.send_units();
        Ok(())
    }

    fn end_tags(&mut self) {
        for mut unit in take(&mut self.tagged).by_tag.into_values() {
            match unit.head.len() {
                1 => self.add_single(unit.head.remove(0)),
                _ => self.add_unit(unit),
            }
        }
    }

    fn add_single(&mut self, entry: BackupEntry) {
        let batch = &mut self.singles;
        batch.bytes += entry.bytes();
        batch.entries.push(entry);
        if batch.entries.len() >= BATCH_KEYS || batch.bytes >= BATCH_BYTES {
            self.send_singles();
        }
    }

    fn add_unit(&mut self, unit: Unit) {
        let batch = &mut self.units;
        batch.bytes += unit.bytes;
        batch.units.push(unit);
        if batch.units.len() >= BATCH_UNITS || batch.bytes >= BATCH_BYTES {
            self.send_units();
        }
    }

    fn send_singles(&mut self) {
        _ = self.sender.blocking_send(Ok(Work::Single(take(&mut self.singles).entries)));
    }

    fn send_units(&mut self) {
        _ = self.sender.blocking_send(Ok(Work::Units(take(&mut self.units).units)));
    }
}

impl TaggedKeys {
    fn has_room_for(&self, partition: Partition) -> bool {
        self.partition == Some(partition) && self.bytes <= TAGGED_BYTES_MAX
    }

    fn push(&mut self, partition: Partition, tag: Bytes, entry: BackupEntry) {
        self.partition = Some(partition);
        self.bytes += entry.bytes();
        self.by_tag.entry(tag.clone()).or_insert_with(|| Unit::new(tag, false)).push(entry);
    }
}
