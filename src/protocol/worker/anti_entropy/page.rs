//! Pages of records in anti-entropy: verifies their checksums, and finds how a local page differs from a peer's.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_base::{Key, NodeId, Partition, RecordHash, RoundNumber};

use crate::model::tree::leaf_of;
use crate::model::{Outline, Record, Sealed};
use crate::step::Page;
use crate::wire::{SyncDifference, SyncRange};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, RecordId, stored_name};

/// The most bytes that are read for a page. Only what differs is sent. A worker merges a page in
/// one step, which delays requests by about a millisecond unless the values are small.
pub const PAGE_BYTES: u32 = 64 << 10;

/// A page of the local store whose checksums have been checked.
#[derive(Debug)]
pub struct LocalPage {
    /// The keys in order, each with its record unless that is damaged.
    pub entries: Vec<(Key, Option<Held>)>,
    /// The last key, or `None` if the page reaches the end of the partition.
    pub end: Option<Key>,
}

/// What has been read of a local record.
#[derive(Clone, Debug)]
pub enum Held {
    Whole(Sealed),
    Outline(Box<Outline>),
}

/// A page must be read again with its values, because one of them has to be sent.
#[derive(Debug, PartialEq, Eq)]
pub struct NeedsValues;

/// A verified record from a peer.
#[derive(Debug)]
pub struct Received {
    pub key: Key,
    pub record: Record,
    /// The encoding as received. It is stored unchanged unless the local copy adds to it.
    pub sealed: Sealed,
}

impl Held {
    fn verify(partition: Partition, key: &Key, stored: Bytes) -> Option<Self> {
        if let Some(outline) = Outline::open(partition, key, &stored) {
            return Some(Self::Outline(Box::new(outline)));
        }
        let sealed = Sealed::from_stored(stored).ok()?;
        sealed.verify(partition, key).is_ok().then_some(Self::Whole(sealed))
    }

    pub fn hash(&self) -> RecordHash {
        match self {
            Self::Whole(sealed) => sealed.hash(),
            Self::Outline(outline) => outline.hash,
        }
    }

    /// The length of the whole record.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Whole(sealed) => sealed.stored().len(),
            Self::Outline(outline) => outline.bytes,
        }
    }

    /// A record that has the same entries in the indexes.
    pub fn shape(&self) -> Record {
        match self {
            Self::Whole(sealed) => sealed.unverified(),
            Self::Outline(outline) => outline.shape.clone(),
        }
    }

    pub fn whole(&self) -> Result<&Sealed, NeedsValues> {
        match self {
            Self::Whole(sealed) => Ok(sealed),
            Self::Outline(_) => Err(NeedsValues),
        }
    }
}

impl LocalPage {
    /// Checks every record of a page, and reports the damaged ones as lost.
    pub fn verify(partition: Partition, page: Page, cx: &mut Context) -> Self {
        let mut entries = Vec::with_capacity(page.entries.len());
        for (stored_key, stored) in page.entries {
            // This node cannot have written an invalid key, so there is nothing to rebuild.
            let Some(key) = stored_name(&stored_key) else { continue };
            let intact = Held::verify(partition, &key, stored);
            if intact.is_none() {
                cx.record_lost(&RecordId::own(partition, &key));
            }
            entries.push((key, intact));
        }
        Self::new(entries, page.done)
    }

    /// Like `verify`, for a page that was read from a list of keys. Also returns the hash of every key that was read.
    pub fn verify_listed(
        partition: Partition,
        mut page: Page,
        cx: &mut Context,
    ) -> (Self, Vec<(Key, Option<RecordHash>)>) {
        let keys: Vec<Key> = page.entries.iter().filter_map(|(key, _)| stored_name(key)).collect();
        let end = keys.last().filter(|_| !page.done).cloned();
        // An empty value stands for a listed key without a record. `verify` would report it as damaged.
        page.entries.retain(|(_, stored)| !stored.is_empty());
        let Self { entries, .. } = Self::verify(partition, page, cx);
        let hash = |key: Key| {
            let at = entries.binary_search_by(|(held, _)| held.cmp(&key)).ok();
            (key, at.and_then(|at| entries[at].1.as_ref()).map(Held::hash))
        };
        let held = keys.into_iter().map(hash).collect();
        (Self { entries, end }, held)
    }

    /// How this page differs from what a peer holds of a range.
    pub fn difference(
        &self,
        round: RoundNumber,
        range: &SyncRange,
    ) -> Result<SyncDifference, NeedsValues> {
        // Only keys that both pages cover are compared. Beyond the shorter page, a key would wrongly look absent.
        let end = self.end.clone().filter(|last| range.end.as_ref().is_none_or(|end| last < end));
        let inside = |key: &Key| {
            end.iter().chain(&range.end).all(|end| key <= end)
                && range.leaves.contains(leaf_of(key))
        };
        let theirs = range.held.iter().filter(|(key, _)| inside(key));
        let mut theirs: BTreeMap<&Key, RecordHash> =
            theirs.map(|(key, hash)| (key, *hash)).collect();
        let (mut records, mut wanted) = (Vec::new(), Vec::new());
        for (key, held) in self.entries.iter().filter(|(key, _)| inside(key)) {
            // A corrupt record is never sent. It counts as absent, so the peer's copy is requested.
            let Some(held) = held else { continue };
            let hash = theirs.remove(key);
            if hash.is_none_or(|hash| hash != held.hash()) {
                records.push((key.clone(), held.whole()?.clone()));
                wanted.extend(hash.map(|_| key.clone()));
            }
        }
        wanted.extend(theirs.into_keys().cloned());
        wanted.sort_unstable();
        Ok(SyncDifference { round, end, records, wanted })
    }

    fn new(entries: Vec<(Key, Option<Held>)>, is_last: bool) -> Self {
        let end = entries.last().filter(|_| !is_last).map(|(key, _)| key.clone());
        Self { entries, end }
    }
}

/// Decodes a peer's records. Fails if any of them is invalid.
pub fn open_records(
    partition: Partition,
    records: &[(Key, Sealed)],
    cx: &Context,
) -> Result<Vec<Received>, &'static str> {
    let open = |(key, sealed): &(Key, Sealed)| match sealed.open(partition, key) {
        Ok(record) if cx.env.key_belongs_to(partition, key) => {
            Ok(Received { key: key.clone(), record, sealed: sealed.clone() })
        }
        _ => Err("a record is damaged, or of another partition"),
    };
    records.iter().map(open).collect()
}

/// Reports a peer that violated the protocol.
pub fn reject(node: NodeId, why: &'static str, cx: &mut Context) {
    cx.env.stats.syncs_refused += 1;
    cx.rpc.peers.warn_once(node, why, WorkerEvent::SyncRefused, &mut cx.env);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::tree::LeafSet;

    fn key(number: u8) -> Key {
        Key::new(format!("{number:03}")).unwrap()
    }

    /// A distinct encoding for each version. These tests never decode it.
    fn sealed(version: u8) -> Held {
        Held::Whole(Sealed::from_stored(vec![0, 0, 0, 0, version].into()).unwrap())
    }

    fn stored(held: &BTreeMap<u8, u8>) -> Vec<(Key, Option<Held>)> {
        held.iter().map(|(&number, &version)| (key(number), Some(sealed(version)))).collect()
    }

    proptest! {
        /// Two replicas with different page sizes walk a partition. Each key that differs is found
        /// once, on the sides that need it, and no other key is.
        #[test]
        fn a_paged_walk_finds_each_difference_once(
            ours in prop::collection::btree_map(0..60u8, 0..3u8, 0..40),
            theirs in prop::collection::btree_map(0..60u8, 0..3u8, 0..40),
            own_page in 1..9usize, their_page in 1..9usize, leaves in any::<u64>(),
        ) {
            let leaves = LeafSet(leaves);
            let (own, other) = (stored(&ours), stored(&theirs));
            let behind = |all: &[(Key, Option<Held>)], after: &Option<Key>, most: usize| {
                let left: Vec<_> =
                    all.iter().filter(|(key, _)| after.as_ref().is_none_or(|a| key > a)).cloned().collect();
                let page: Vec<_> = left.iter().take(most).cloned().collect();
                (page, left.len() <= most)
            };
            let (mut after, mut fetched, mut wanted) = (None, vec![], vec![]);
            loop {
                let (page, done) = behind(&own, &after, own_page);
                let end = page.last().map(|(key, _)| key.clone()).filter(|_| !done);
                let inside = page.iter().filter(|(key, _)| leaves.contains(leaf_of(key)));
                let held = inside.map(|(key, s)| (key.clone(), s.as_ref().unwrap().hash())).collect();
                let from = after.as_ref().map_or_default(|key: &Key| key.bytes().clone());
                let round = RoundNumber(1);
                let range = SyncRange { round, leaves, after: from, end: end.clone(), held };
                let (page, done) = behind(&other, &after, their_page);
                let found = LocalPage::new(page, done).difference(round, &range).unwrap();
                fetched.extend(found.records.into_iter().map(|(key, _)| key));
                wanted.extend(found.wanted);
                match found.end.or(end) {
                    Some(end) => {
                        prop_assert!(after.as_ref().is_none_or(|after| *after < end));
                        after = Some(end);
                    }
                    None => break,
                }
            }
            let differs = |number: &u8| {
                ours.get(number) != theirs.get(number) && leaves.contains(leaf_of(&key(*number)))
            };
            let expected = |side: &BTreeMap<u8, u8>| -> Vec<Key> {
                side.keys().filter(|number| differs(number)).map(|&number| key(number)).collect()
            };
            prop_assert_eq!(fetched, expected(&theirs));
            prop_assert_eq!(wanted, expected(&ours));
        }
    }
}
