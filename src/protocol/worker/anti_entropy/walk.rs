//! A session's walk through the keys of one partition, page by page, in the leaves that differ. It
//! starts with a [`Search`] if it can, and reads all keys only for the leaves that are left then.

use bytes::Bytes;
use coterie_base::{Key, Partition, RoundNumber};

use super::page::{Held, LocalPage, NeedsValues, PAGE_BYTES, Received};
use super::search::Search;
use crate::model::Sealed;
use crate::model::tree::{LeafSet, leaf_of};
use crate::wire::{SyncDifference, SyncRange};

/// The progress that each short answer must make on average. An answer that ends before the
/// requested range does is a full page on the peer. Two in a row cover more than a page of records,
/// which are either held here or sent, so an honest peer averages at least half a page.
const BYTES_PER_SHORT_PAGE: u64 = PAGE_BYTES as u64 / 4;
/// Further short answers that are tolerated, some megabytes' worth. The replicas may disagree about
/// large values that are being written, and about tombstones that are being collected.
const SHORT_PAGES_SLACK: u64 = 256;

/// The position in a partition, and the local side of the current page.
#[derive(Debug)]
pub struct Walk {
    /// While there is one, the pages are its candidates.
    pub search: Option<Search>,
    /// Whether the next page is read with its values, because the last one had records to push.
    pub needs_values: bool,
    partition: Partition,
    leaves: LeafSet,
    /// Every key up to this one is done. Empty at the start.
    after: Bytes,
    /// The last key of the page, or `None` if it reaches the end of the partition.
    end: Option<Key>,
    /// The local records of the page, in all leaves, in order.
    local: Vec<(Key, Held)>,
    /// The lowest GC round of the local copy while the page was read.
    round: RoundNumber,
    /// Answers that ended before the requested range did.
    short_pages: u64,
    /// Bytes of records that the answers have covered.
    covered: u64,
}

impl Walk {
    pub fn new(partition: Partition, leaves: LeafSet) -> Self {
        let (after, round) = (Bytes::new(), RoundNumber::default());
        Self {
            search: None,
            needs_values: false,
            partition,
            leaves,
            after,
            end: None,
            local: vec![],
            round,
            short_pages: 0,
            covered: 0,
        }
    }

    pub fn partition(&self) -> Partition {
        self.partition
    }

    pub fn round(&self) -> RoundNumber {
        self.round
    }

    pub fn leaves(&self) -> LeafSet {
        self.leaves
    }

    /// The bytes of the local side of the page.
    pub fn local_bytes(&self) -> usize {
        self.local.iter().map(held_bytes).sum()
    }

    /// Starts or restarts a page. Returns the key after which to read.
    pub fn start_page(&mut self, round: RoundNumber) -> Bytes {
        self.round = round;
        self.after.clone()
    }

    /// Keeps the local side of the page, and returns its description for the peer.
    pub fn describe(&mut self, page: LocalPage, round: RoundNumber) -> SyncRange {
        let intact = page.entries.into_iter().filter_map(|(key, sealed)| Some((key, sealed?)));
        // The page may predate a GC round that opened during the read, and hold its ghosts. The lower number applies.
        (self.local, self.end, self.round) = (intact.collect(), page.end, round.min(self.round));
        let inside = self.local.iter().filter(|(key, _)| self.leaves.contains(leaf_of(key)));
        SyncRange {
            round: self.round,
            leaves: self.leaves,
            after: self.after.clone(),
            end: self.end.clone(),
            held: inside.map(|(key, sealed)| (key.clone(), sealed.hash())).collect(),
        }
    }

    /// Counts an answer's progress, and checks that it advances within the requested range.
    pub fn check(&mut self, page: &SyncDifference) -> Result<(), &'static str> {
        let inside = |(key, _): &&(Key, Held)| page.end.as_ref().is_none_or(|end| key <= end);
        let local: usize = self.local.iter().take_while(inside).map(held_bytes).sum();
        self.covered += (local + bytes_of(&page.records)) as u64;
        self.short_pages += u64::from(page.end.is_some());
        if self.short_pages > SHORT_PAGES_SLACK + self.covered / BYTES_PER_SHORT_PAGE {
            return Err("its pages do not end");
        }
        match &page.end {
            Some(end) if *end.bytes() <= self.after => Err("a page that does not get ahead"),
            Some(end) if self.end.as_ref().is_some_and(|asked| end > asked) => {
                Err("a page beyond what was asked for")
            }
            _ => Ok(()),
        }
    }

    /// The records that the peer lacks, each merged with the peer's copy if it sent one, and the
    /// lowest GC round that they derive from. `theirs` is `page.records`, decoded.
    pub fn records_to_push(
        &self,
        page: &SyncDifference,
        theirs: &[Received],
    ) -> Result<(RoundNumber, Vec<(Key, Sealed)>), NeedsValues> {
        let (mut round, mut push) = (self.round, Vec::new());
        for key in page.wanted.iter().filter(|key| self.leaves.contains(leaf_of(key))) {
            let Ok(at) = self.local.binary_search_by(|(local, _)| local.cmp(key)) else { continue };
            let sent = page.records.binary_search_by(|(sent, _)| sent.cmp(key));
            // If the peer's copy already contains a large local record, nothing is pushed, and its values need not be
            // read.
            if let (Held::Outline(local), Ok(sent)) = (&self.local[at].1, sent)
                && theirs[sent].record.contains(&local.shape)
            {
                continue;
            }
            let local = self.local[at].1.whole()?;
            let Ok(sent) = sent else {
                push.push((key.clone(), local.clone()));
                continue;
            };
            let Ok(record) = local.open(self.partition, key) else { continue };
            let merged = record.merge(&theirs[sent].record).seal(self.partition, key);
            if merged != page.records[sent].1 {
                // The push now includes the peer's data, and a merge has the lowest GC round of its inputs.
                if merged != *local {
                    round = round.min(page.round);
                }
                push.push((key.clone(), merged));
            }
        }
        Ok((round, push))
    }

    /// Drops the local records, and shortens the page to `peer_end` if the peer stopped early.
    pub fn end_page(&mut self, peer_end: Option<Key>) {
        self.end = peer_end.or(self.end.take());
        self.local.clear();
    }

    /// Moves past a completed page. Returns false at the end of the partition.
    pub fn next_page(&mut self) -> bool {
        if let Some(search) = &mut self.search {
            self.leaves = search.on_exchanged(self.leaves);
            return !self.leaves.is_empty();
        }
        let Some(end) = self.end.take() else { return false };
        self.after = end.bytes().clone();
        true
    }
}

fn held_bytes((key, held): &(Key, Held)) -> usize {
    key.bytes().len() + held.bytes()
}

pub fn bytes_of<'a>(records: impl IntoIterator<Item = &'a (Key, Sealed)>) -> usize {
    records.into_iter().map(|(key, sealed)| key.bytes().len() + sealed.stored().len()).sum()
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, Stamp};

    use super::*;
    use crate::model::{Content, Record, Sibling, VersionVector};

    fn key(text: &'static str) -> Key {
        Key::new(text).unwrap()
    }

    #[test]
    fn an_answer_must_advance_within_the_requested_range() {
        let round = RoundNumber::default();
        let page = |end| SyncDifference { round, end, records: vec![], wanted: vec![] };
        let mut walk = Walk::new(Partition(0), LeafSet::ALL);
        (walk.after, walk.end) = ("b".into(), Some(key("d")));
        assert_eq!(walk.check(&page(None)), Ok(()));
        assert_eq!(walk.check(&page(Some(key("c")))), Ok(()));
        assert_eq!(walk.check(&page(Some(key("b")))), Err("a page that does not get ahead"));
        assert_eq!(walk.check(&page(Some(key("e")))), Err("a page beyond what was asked for"));
    }

    #[test]
    fn a_record_that_both_hold_is_pushed_merged_and_only_if_that_adds_to_it() {
        let partition = Partition(0);
        let of = |actor: u64| {
            let dot = Dot::new(Actor(actor), Stamp(5));
            let content = Content::Value("v".into());
            let sibling = Sibling { dot, content, expiry: None, request: None };
            Record::default().write(&VersionVector::default(), sibling)
        };
        let seal = |record: &Record| (key("k"), record.seal(partition, &key("k")));
        let both = of(1).merge(&of(2));
        for (own, theirs, pushed) in [
            (of(1), Some(of(2)), Some(both.clone())),
            (of(1), Some(both.clone()), None),
            (both.clone(), Some(of(2)), Some(both.clone())),
            (of(1), None, Some(of(1))),
        ] {
            let mut walk = Walk::new(partition, LeafSet::ALL);
            (walk.local, walk.round) =
                (vec![(key("k"), Held::Whole(seal(&own).1))], RoundNumber(1));
            let records: Vec<_> = theirs.iter().map(seal).collect();
            let (round, wanted) = (RoundNumber::default(), vec![key("k"), key("z")]);
            let page = SyncDifference { round, end: None, records, wanted };
            let received = |record| Received { key: key("k"), sealed: seal(&record).1, record };
            let opened: Vec<_> = theirs.into_iter().map(received).collect();
            let (round, push) = walk.records_to_push(&page, &opened).unwrap();
            let is_local = push.iter().all(|(_, sealed)| *sealed == seal(&own).1);
            assert_eq!(round, if is_local { walk.round } else { page.round });
            assert_eq!(push, pushed.iter().map(seal).collect::<Vec<_>>());
        }
    }
}
