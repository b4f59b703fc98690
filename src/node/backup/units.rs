//! Sorts the entries of a backup into what a restore writes together.
//!
//! The items of a register group follow each other. The other keys of a hash tag can be anywhere in their
//! partition, so they are collected until it ends. A unit that is too large for one transaction is not held in
//! memory, but read from the backup again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use coterie_base::Partition;
use coterie_base::item::printable;
use coterie_base::sync::lock;
use coterie_protocol::model::register::TurnLimit;
use tokio::sync::mpsc;

use super::entry::BackupEntry;
use super::manifest::{Incomplete, Manifest};
use super::reader::{self, BATCH_BYTES, BATCH_KEYS, Backup, Entries};
use super::selection::Selection;

/// The units of a batch are written concurrently.
const BATCH_UNITS: usize = 32;
/// The bytes of a partition's tagged keys that are held in memory. Beyond this, the units so far are passed on, so a
/// tag can be split into several.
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
    rest: Option<Rest>,
}

/// Where a unit goes on that is too large to hold in memory.
struct Rest {
    entries: Arc<Mutex<Entries>>,
    partition: Partition,
    /// Of the backup's ring.
    partitions: u16,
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
    /// The tags whose units have been passed on with a rest.
    large: BTreeSet<Bytes>,
    bytes: usize,
}

impl Work {
    /// The number of its entries that are in memory, and their bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        match self {
            Self::Single(entries) => (entries.len(), entries.iter().map(BackupEntry::bytes).sum()),
            Self::Units(units) => units
                .iter()
                .fold((0, 0), |(keys, bytes), it| (keys + it.head.len(), bytes + it.bytes)),
        }
    }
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

    pub(super) fn fits_transaction(&self) -> bool {
        self.head.len() <= TurnLimit::ITEMS_MAX && self.bytes <= TurnLimit::BYTES_MAX
    }

    /// Reads all its entries, in order.
    pub(super) fn batches(
        &self,
        selection: &Selection,
    ) -> anyhow::Result<mpsc::Receiver<anyhow::Result<Vec<BackupEntry>>>> {
        let (tag, is_group, selection) = (self.tag.clone(), self.is_group, selection.clone());
        let is_member = move |entry: &BackupEntry| {
            entry.tag().as_ref() == Some(&tag) && entry.register_item().is_some() == is_group
        };
        let mut rest = None;
        if let Some(&Rest { ref entries, partition, partitions }) = self.rest.as_ref() {
            let is_member = is_member.clone();
            // A group ends at the first other entry, whereas a tag can recur until its partition ends.
            let goes_on = move |it: &anyhow::Result<BackupEntry>| match it {
                Ok(entry) if is_group => is_member(entry),
                Ok(entry) => entry.partition(partitions) == partition,
                Err(_) => true,
            };
            rest = Some(lock(entries).fork()?.into_iter().take_while(goes_on));
        }
        let entries = self.head.clone().into_iter().map(Ok).chain(rest.into_iter().flatten());
        Ok(reader::batches(entries, move |it| is_member(it) && selection.contains(it)))
    }

    /// Takes the entry that `entries` has just returned, unless it has a rest.
    fn push(
        &mut self,
        entry: BackupEntry,
        entries: &Entries,
        partitions: u16,
    ) -> anyhow::Result<()> {
        if self.rest.is_none() {
            let partition = entry.partition(partitions);
            self.bytes += entry.bytes();
            self.head.push(entry);
            if !self.fits_transaction() {
                let entries = Arc::new(Mutex::new(entries.fork()?));
                self.rest = Some(Rest { entries, partition, partitions });
            }
        }
        Ok(())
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
                unit.push(entry, &entries, partitions)?;
            } else if let Some(tag) = entry.tag() {
                self.add_tagged(tag, entry, &entries, partitions)?;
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

    fn add_tagged(
        &mut self,
        tag: Bytes,
        entry: BackupEntry,
        entries: &Entries,
        partitions: u16,
    ) -> anyhow::Result<()> {
        let partition = Some(entry.partition(partitions));
        if self.tagged.partition != partition {
            self.end_tags();
            self.tagged = TaggedKeys { partition, ..TaggedKeys::default() };
        } else if self.tagged.bytes > TAGGED_BYTES_MAX {
            self.end_tags();
        }
        let TaggedKeys { by_tag, large, bytes, .. } = &mut self.tagged;
        // The unit of a large tag reads this entry from the backup itself.
        if large.contains(&tag) {
            return Ok(());
        }
        *bytes += entry.bytes();
        let unit = by_tag.entry(tag.clone()).or_insert_with(|| Unit::new(tag.clone(), false));
        unit.push(entry, entries, partitions)?;
        if unit.rest.is_some()
            && let Some(unit) = by_tag.remove(&tag)
        {
            *bytes -= unit.bytes;
            large.insert(tag);
            self.add_unit(unit);
        }
        Ok(())
    }

    fn end_tags(&mut self) {
        self.tagged.bytes = 0;
        for mut unit in take(&mut self.tagged.by_tag).into_values() {
            // A tag with one key needs no transaction.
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
