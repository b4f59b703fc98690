//! Explains the difference between two Merkle trees by recently changed keys, without reading the
//! other records.
//!
//! Both replicas take a snapshot of their tree, and list their changes before it, newest first. They
//! exchange the listed records that differ, and report the hash that each snapshot counts for them.
//! A leaf is a sum, so the leader can replace its own hash of such a key by the peer's.
//!
//! Invariant: a leaf that has become equal differed only in keys that were exchanged. The trees prove
//! this, whatever the lists say. A write in flight is among the newest changes, so it costs one read.

use coterie_base::{Key, Partition, RecordHash, RoundNumber};
use rustc_hash::FxHashSet;
use xxhash_rust::xxh3::xxh3_64;

use super::recent::RecentKeys;
use crate::model::tree::{LeafSet, Tree, leaf_of};
use crate::wire::{Cursor, KeyList, SearchAsk};

/// The keys that each side lists at a time, at most. A cold disk must read both lists within a call.
const LISTED_MAX: u16 = 128;
/// A search gives way to a walk after this many keys. That bounds its memory, whatever the peer sends.
const EFFORT_MAX: usize = 1 << 19;
/// How many keys each request for a list adds toward `EFFORT_MAX`, so that empty lists end a search too.
const LISTING_EFFORT: usize = 32;

/// The leader's state for one partition.
#[derive(Debug)]
pub struct Search {
    ours: Side,
    theirs: Side,
    /// The keys to list next. It starts at the fewest that can explain the difference, and doubles.
    count: u16,
    /// Hashes of the keys that were listed so far.
    listed: FxHashSet<u64>,
    listings: usize,
    /// The listed keys that are not exchanged yet, in order.
    candidates: Vec<Key>,
}

#[derive(Debug)]
struct Side {
    tree: Tree,
    snapshot: Cursor,
    /// The changes before this one have not been listed.
    next: Cursor,
    /// The hashes that the snapshot counts for the first candidates.
    counted: Vec<Option<RecordHash>>,
}

impl Search {
    /// Returns `None` if a tree is empty, because a walk then reads only what differs.
    pub fn new(ours: (&Tree, Cursor), theirs: (Tree, Cursor)) -> Option<Self> {
        let side = |tree, snapshot| Side { tree, snapshot, next: snapshot, counted: Vec::new() };
        let differing = ours.0.differing(&theirs.0).0.count_ones();
        (ours.0.root() != 0 && theirs.0.root() != 0).then(|| Self {
            ours: side(ours.0.clone(), ours.1),
            theirs: side(theirs.0, theirs.1),
            count: differing.try_into().unwrap_or(LISTED_MAX),
            listed: FxHashSet::default(),
            listings: 0,
            candidates: Vec::new(),
        })
    }

    pub fn candidates(&self) -> &[Key] {
        &self.candidates
    }

    pub fn snapshot(&self) -> Cursor {
        self.ours.snapshot
    }

    /// The number of candidates in the peer's last answer.
    pub fn answered(&self) -> usize {
        self.theirs.counted.len()
    }

    /// Whether both lists are used up, or the search has become too long.
    pub fn is_exhausted(&self) -> bool {
        let is_at_end = self.ours.next.max(self.theirs.next) == Cursor::default();
        self.candidates.is_empty()
            && (is_at_end || self.listed.len() + self.listings * LISTING_EFFORT >= EFFORT_MAX)
    }

    pub fn ask_keys(&self, leaves: LeafSet) -> SearchAsk {
        SearchAsk::Keys { leaves, before: self.theirs.next, count: self.count }
    }

    /// Makes candidates of the peer's next keys and of as many local ones.
    pub fn on_keys(
        &mut self,
        (mut keys, next): (Vec<Key>, Cursor),
        (partition, leaves): (Partition, LeafSet),
        recent: &RecentKeys,
    ) -> Result<(), &'static str> {
        if next != Cursor::default() && next >= self.theirs.next {
            return Err("a list of changes that does not advance");
        }
        let own = recent.keys(partition, leaves, self.ours.next, self.count);
        keys.extend(own.0);
        (self.ours.next, self.theirs.next) = (own.1, next);
        keys.retain(|key| {
            leaves.contains(leaf_of(key)) && self.listed.insert(xxh3_64(key.bytes()))
        });
        keys.sort_unstable();
        self.candidates = keys;
        self.listings += 1;
        self.count = self.count.saturating_mul(2).min(LISTED_MAX);
        Ok(())
    }

    /// The first candidates were read here. `held` has their hashes now, and `counted` in the snapshot.
    pub fn ask_records(
        &mut self,
        held: Vec<(Key, Option<RecordHash>)>,
        counted: Vec<Option<RecordHash>>,
        round: RoundNumber,
    ) -> SearchAsk {
        self.ours.counted = counted;
        SearchAsk::Records(Box::new(KeyList { round, snapshot: self.theirs.snapshot, held }))
    }

    /// Keeps the peer's hashes. `end` is the last key that it has compared, unless that was all of them.
    pub fn on_records(
        &mut self,
        counted: Vec<Option<RecordHash>>,
        end: Option<&Key>,
    ) -> Result<(), &'static str> {
        let asked = &self.candidates[..self.ours.counted.len()];
        let last = counted.len().checked_sub(1).and_then(|last| asked.get(last));
        // Hashes are matched to keys by position, so the answer must cover exactly a prefix of the requested keys.
        if last.is_none() || last != end.or(asked.last()) {
            return Err("an answer about other keys");
        }
        self.theirs.counted = counted;
        Ok(())
    }

    /// The answered keys are durable on both sides. Returns those of `leaves` that still differ.
    pub fn on_exchanged(&mut self, leaves: LeafSet) -> LeafSet {
        let hashes = self.ours.counted.iter().zip(&self.theirs.counted);
        for (key, (&ours, &theirs)) in self.candidates.drain(..hashes.len()).zip(hashes) {
            self.ours.tree.change(&key, ours, theirs);
        }
        let leaves = LeafSet(leaves.0 & self.ours.tree.differing(&self.theirs.tree).0);
        self.candidates.retain(|key| leaves.contains(leaf_of(key)));
        leaves
    }
}
