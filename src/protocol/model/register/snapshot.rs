//! Snapshots: reads of any size that show one instant, while writers go on.
//!
//! A snapshot is a stamp that the proposer has taken between two writes. A register that was last changed under a
//! lower stamp still has its state of that instant. Before the proposer changes one, it *keeps* that state for as
//! long as the reader has not passed the register.
//!
//! ```text
//!   state at the instant = the kept one, if there is one
//!                          none,         if the present one is newer: the register has been created since
//!                          the present one otherwise
//! ```
//!
//! A proposer can forget what it has kept, and its successor knows nothing of it. The next request then makes it
//! keep states from a later stamp on, which leaves a *gap*. A page is still right if none of its registers has
//! changed in the gap. Deleted ones show that by their tombstones, unless GC has run.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{BufMut as _, Bytes};
use coterie_base::{Key, RoundNumber, Stamp, Wall};

use super::journal::{ClosedUnit, Journal};
use super::key::RegisterKey;
use super::state::RegisterState;
use crate::codec::{DecodeError, Reader, Write};
use crate::model::record::Record;

/// The size of each page after the first. Loading it blocks writers for a few milliseconds.
const LATER_PAGE_ITEMS: u32 = 1_000;
static ABSENT: RegisterState = RegisterState { stamp: Stamp(0), changed: Stamp(0), value: None };

/// All that any proposer needs to continue a snapshot. The default is older than every write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotId {
    pub stamp: Stamp,
    /// The partition's GC round at that instant.
    pub round: RoundNumber,
    /// Values that had expired by then are left out.
    pub time: Wall,
}

/// The part of a query that asks for a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// `None` opens one, unless the first page is also the last.
    pub id: Option<SnapshotId>,
    /// The stored keys that the reader may still ask for. The proposer keeps no other state.
    pub keys: Range<Bytes>,
    /// The page ends after this many items. Writers wait while it is read.
    pub page_items: u32,
}

/// The earlier states of the registers that have changed since a stamp, by their stored keys.
#[derive(Debug)]
pub struct Kept {
    /// It is above the snapshot's stamp if there is a gap.
    pub since: Stamp,
    pub states: BTreeMap<Bytes, RegisterState>,
}

/// What a proposer has kept in a range. A scan reads the range from the replicas first, and then asks for this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptPage {
    pub id: SnapshotId,
    pub since: Stamp,
    /// Whether GC may have removed a tombstone from the gap.
    pub(crate) has_collected: bool,
    /// Whether any transaction has written in the partition.
    pub(crate) has_transactions: bool,
    /// The kept states, and the units that were closed for a restore when the snapshot began.
    pub kept: Journal,
    /// Whether the range has further kept states.
    pub has_more: bool,
}

/// A page of a scan, as it was at the snapshot's instant.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rewound {
    pub entries: Vec<(Key, Record)>,
    /// The registers whose state at that instant is unknown or half restored, if others can depend on it.
    pub doubtful: Vec<RegisterKey>,
}

impl Hold {
    /// The first page is as large as possible, because a range that it covers needs no snapshot. The others are small.
    pub fn new(id: Option<SnapshotId>, keys: Range<Bytes>) -> Self {
        Self { id, keys, page_items: if id.is_some() { LATER_PAGE_ITEMS } else { u32::MAX } }
    }
}

impl SnapshotId {
    pub fn encode(&self, out: &mut impl Write) {
        [self.stamp.0, self.round.0, self.time.0].into_iter().for_each(|it| out.varint(it));
    }

    pub fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (stamp, round) = (Stamp(r.varint()?), RoundNumber(r.varint()?));
        Ok(Self { stamp, round, time: Wall(r.varint()?) })
    }
}

impl Kept {
    /// The state that a register had when the proposer began to keep them.
    pub(crate) fn state_of<'a>(
        &'a self,
        key: &RegisterKey,
        present: &'a RegisterState,
    ) -> &'a RegisterState {
        let unkept = if present.changed > self.since { &ABSENT } else { present };
        self.states.get(key.stored().bytes()).unwrap_or(unkept)
    }
}

impl KeptPage {
    /// The last key that it covers, unless it reaches the end of its range.
    pub fn last(&self) -> Option<&Bytes> {
        self.kept.entries.last().filter(|_| self.has_more).map(|it| it.0.stored().bytes())
    }

    pub fn has_gap(&self) -> bool {
        self.since != self.id.stamp
    }

    /// Takes the `present` records of the range that it covers, with their tombstones. `before` is the key that
    /// precedes the range, if any.
    pub fn rewind(&self, before: Option<RegisterKey>, present: Vec<(Key, Record)>) -> Rewound {
        let is_older = |it: &(Key, Record)| RegisterState::of(&it.1).changed <= self.since;
        let mut entries: Vec<_> = present.into_iter().filter(is_older).collect();
        if !self.kept.entries.is_empty() {
            let kept = self.kept.entries.iter();
            let mut all: Vec<_> =
                kept.map(|it| (it.0.stored().clone(), it.1.to_record())).collect();
            // The sort is stable, so a kept state precedes the present one.
            all.append(&mut entries);
            all.sort_by(|a, b| a.0.cmp(&b.0));
            all.dedup_by(|a, b| a.0 == b.0);
            entries = all;
        }
        if !self.has_gap() && self.kept.closed.is_empty() {
            return Rewound { entries, doubtful: Vec::new() };
        }
        // A register may have changed in the gap if it is newer than the snapshot, or if GC has run. That matters only
        // if others can depend on it: through a transaction in the partition, or through a shared hash tag.
        let is_doubtful = |(key, changed): &(RegisterKey, Stamp)| {
            let may_have_changed = self.has_collected || *changed > self.id.stamp;
            (may_have_changed && (self.has_transactions || key.tag().is_some()))
                || ClosedUnit::any_has(&self.kept.closed, key)
        };
        let changes = entries.iter().filter_map(|(key, record)| {
            Some((RegisterKey::from_stored(key.clone())?, RegisterState::of(record).changed))
        });
        // GC may have removed the last tombstone of the unit that `before` belongs to, so that unit is doubtful too.
        let before = before.filter(|_| self.has_collected).map(|key| (key, Stamp::default()));
        let doubtful =
            before.into_iter().chain(changes).filter(is_doubtful).map(|it| it.0).collect();
        Rewound { entries, doubtful }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.id.encode(&mut out);
        out.put_u64_le(self.since.0);
        for flag in [self.has_collected, self.has_transactions, self.has_more] {
            out.bool(flag);
        }
        self.kept.write(&mut out);
        out.into()
    }

    pub fn decode(value: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(value);
        Ok(Self {
            id: SnapshotId::decode(&mut r)?,
            since: Stamp(r.u64()?),
            has_collected: r.bool()?,
            has_transactions: r.bool()?,
            has_more: r.bool()?,
            kept: Journal::read(r)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::register::Value;

    fn key(name: &str) -> RegisterKey {
        RegisterKey::new(name.as_bytes()).unwrap()
    }

    fn state(changed: u64) -> RegisterState {
        let value = Value { kind: Value::PLAIN, bytes: "v".into(), expiry: None, margin_ms: 0 };
        RegisterState { stamp: Stamp(changed), changed: Stamp(changed), value: Some(value) }
    }

    /// Of a snapshot with the stamp 10.
    fn page(since: u64, kept: &[(&str, u64)]) -> KeptPage {
        let entries = kept.iter().map(|it| (key(it.0), state(it.1))).collect();
        KeptPage {
            id: SnapshotId { stamp: Stamp(10), round: RoundNumber(300), time: Wall(5) },
            since: Stamp(since),
            has_collected: false,
            has_transactions: false,
            kept: Journal { entries, ..Journal::default() },
            has_more: false,
        }
    }

    /// The versions that are shown, and the doubtful registers.
    fn rewind(page: &KeptPage, present: &[(&str, u64)]) -> (Vec<u64>, Vec<RegisterKey>) {
        let page = KeptPage::decode(page.encode()).unwrap();
        let present =
            present.iter().map(|it| (key(it.0).stored().clone(), state(it.1).to_record()));
        let Rewound { entries, doubtful } = page.rewind(Some(key("{t}")), present.collect());
        (entries.iter().map(|it| RegisterState::of(&it.1).version()).collect(), doubtful)
    }

    #[test]
    fn kept_pages_are_encoded_as_in_b6b42fbb() {
        let mut closed = KeptPage { has_more: true, ..page(20, &[("{t}b", 12)]) };
        closed.kept.closed.push(ClosedUnit { unit: key("g{g}"), owner: 7 });
        crate::wire::assert_same_bytes(
            include_str!("../../../../tests/fixtures/b6b42fbb/wire/kept-pages.hex"),
            &[
                KeptPage { has_collected: true, ..page(10, &[]) },
                KeptPage { has_transactions: true, ..page(10, &[("{t}a", 2), ("{t}b", 3)]) },
                closed,
            ],
            KeptPage::encode,
            |bytes| KeptPage::decode(bytes).unwrap(),
        );
    }

    #[test]
    fn rewinding_restores_replaced_and_collected_registers_and_drops_new_ones() {
        let page = page(10, &[("{t}b", 2), ("{t}c", 3), ("{t}e", 5)]);
        let present = [("{t}a", 1), ("{t}b", 11), ("{t}d", 12), ("{t}e", 4)];
        assert_eq!(rewind(&page, &present), (vec![1, 2, 3, 5], vec![]));
    }

    #[test]
    fn a_change_in_the_gap_is_doubtful_if_a_tag_or_a_transaction_ties_it_to_others() {
        let mut page = page(20, &[("{t}b", 12), ("{t}c", 3)]);
        let present = [("plain", 13), ("{t}a", 1), ("{t}b", 21), ("{t}c", 22), ("{t}d", 14)];
        assert_eq!(rewind(&page, &present).1, ["{t}b", "{t}d"].map(key));
        page.has_transactions = true;
        assert_eq!(rewind(&page, &present).1, ["plain", "{t}b", "{t}d"].map(key));
    }

    #[test]
    fn after_gc_in_the_gap_even_an_empty_page_is_doubtful() {
        let page = KeptPage { has_collected: true, ..page(20, &[]) };
        assert_eq!(rewind(&page, &[]).1, [key("{t}")]);
    }

    #[test]
    fn the_items_of_a_half_restored_group_are_doubtful() {
        let mut page = page(10, &[]);
        page.kept.closed.push(ClosedUnit { unit: key("g{g}"), owner: 0 });
        assert_eq!(rewind(&page, &[("g{g}a", 1), ("h{h}a", 1), ("{g}a", 1)]).1, [key("g{g}a")]);
    }
}
