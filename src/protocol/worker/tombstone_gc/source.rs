//! Reads pages of candidates for the GC sweep and the expiry sweep: records through the due index, and hints by a scan.
//!
//! ```text
//!   read ──▶ a page of the index ──▶ the records of its due entries ──▶ Found
//!     └────▶ a page of hints ─────────────────────────────────────────▶ Found
//! ```

use bytes::Bytes;
use coterie_base::{NodeName, Partition, RecordHash, Wall};

use super::stored::data_prefix;
use crate::model::{Record, stored_hash};
use crate::step::{Page, Space};
use crate::worker::continuation::{DuePage, Reading, RecordId, SweepRead, SweepStage, Sweeper};
use crate::worker::services::due_index::DueTimes;
use crate::worker::services::{Context, due_index};

/// Bytes of records read at a time.
pub const PAGE_BYTES: u32 = 256 << 10;
/// Bytes of the index read at a time. After a start, each partition costs this much.
const INDEX_PAGE_BYTES: usize = 4 << 10;

/// A partition's records, or its hints for one target.
pub type Range = (Partition, Option<NodeName>);

/// One page of a sweep.
#[derive(Debug, Default)]
pub struct Found {
    pub items: Vec<Item>,
    /// The cursor of the next page, unless this is the last.
    pub next: Option<Bytes>,
    /// The time of the first entry of the index that is not due yet.
    pub later: Option<Wall>,
}

#[derive(Debug)]
pub struct Item {
    pub id: RecordId,
    /// The record or its outline. Empty if the index lists a record that is gone.
    pub stored: Bytes,
    /// The time under which the index lists it.
    pub listed: Option<Wall>,
    /// Where a sweep continues after it.
    pub cursor: Bytes,
}

/// Reads the page after a cursor. Entries of the index are due up to the time `cutoff`.
pub fn read(sweeper: Sweeper, range: &Range, after: &Bytes, cutoff: Wall, cx: &mut Context) {
    let (partition, target) = (range.0, range.1.as_ref());
    let (space, prefix, bytes, stage) = if target.is_some() {
        (Space::Hints, data_prefix(partition, target), PAGE_BYTES as usize, SweepStage::Hints)
    } else {
        (Space::Meta, due_index::prefix(partition), INDEX_PAGE_BYTES, SweepStage::Index(cutoff))
    };
    let reading = Reading::Sweep(SweepRead { sweeper, partition, stage });
    cx.store.scan(space, prefix, after.clone(), bytes, reading, &mut cx.env);
}

/// Returns the sweep's page, unless its records have yet to be read.
pub fn on_page(read: SweepRead, page: Page, cx: &mut Context) -> Option<Found> {
    let SweepRead { sweeper, partition, stage } = read;
    let next = page.entries.last().filter(|_| !page.done).map(|(key, _)| key.clone());
    match stage {
        SweepStage::Hints => {
            let item = |(cursor, stored): (Bytes, Bytes)| {
                let id = RecordId::from_hint_key(&cursor)?;
                Some(Item { id, stored, listed: None, cursor })
            };
            let items = page.entries.into_iter().filter_map(item).collect();
            Some(Found { items, next, later: None })
        }
        SweepStage::Index(cutoff) => {
            let parse =
                |(entry, _): (Bytes, _)| due_index::parse(&entry).map(|it| (it.0, it.1, entry));
            let mut entries: Vec<_> = page.entries.into_iter().filter_map(parse).collect();
            let due = entries.partition_point(|(time, ..)| *time <= cutoff);
            let later = entries.drain(due..).next().map(|(time, ..)| time);
            let next = next.filter(|_| later.is_none());
            if entries.is_empty() {
                return Some(Found { items: Vec::new(), next, later });
            }
            let keys: Vec<_> = entries.iter().map(|(_, key, _)| key.clone()).collect();
            let stage = SweepStage::Records(Box::new(DuePage { entries, next, later }));
            let reading = Reading::Sweep(SweepRead { sweeper, partition, stage });
            // On a full disk, a value is freed only if its live siblings are small, so the values are read too.
            let space = Space::of_records(cx.store.is_full && sweeper == Sweeper::Expiry);
            cx.store.read_keys((space, partition), &keys, PAGE_BYTES, reading, &mut cx.env);
            None
        }
        SweepStage::Records(due) => {
            let item = |((time, key, cursor), (_, stored))| Item {
                id: RecordId::own(partition, &key),
                stored,
                listed: Some(time),
                cursor,
            };
            let items: Vec<_> = due.entries.into_iter().zip(page.entries).map(item).collect();
            let next = if page.done { due.next } else { items.last().map(|it| it.cursor.clone()) };
            Some(Found { items, next, later: due.later })
        }
    }
}

/// The times under which the due index must list a loaded record.
pub fn indexed_times(id: &RecordId, cx: &Context) -> DueTimes {
    let record = id.hint_for.is_none().then(|| cx.store.record(id)).flatten();
    record.map_or_default(|record| due_index::due_times(&record, &cx.env))
}

impl Item {
    pub fn bytes(&self) -> u64 {
        (self.id.key.bytes().len() + self.record_bytes()) as u64
    }

    pub fn record_bytes(&self) -> usize {
        self.id.source(false).weight(&self.stored)
    }

    /// The record, without its values if only its outline was read, and its hash. `None` if it is gone or corrupt.
    pub fn open(&self) -> Option<(Record, RecordHash)> {
        match self.id.outline(&self.stored) {
            Some(outline) => Some((outline.shape, outline.hash)),
            None => self.id.open(self.stored.clone()).ok().zip(stored_hash(&self.stored)),
        }
    }
}
