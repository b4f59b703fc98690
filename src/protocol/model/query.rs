//! Reads a range of one partition in order, until it has enough live records.
//!
//! Replicas send their records as they are, tombstones included. A merged page ends where the shortest
//! unfinished page ends, and the limit applies only after that merge. If replicas filtered, one that had
//! missed a delete would fill its page with dead items, and hide the live ones behind them.
//!
//! The first page has as many records as are wanted. If that is not enough, the pages grow. A query ends
//! early once it has read [`BYTES_MAX`], so a run of tombstones costs each response a bounded amount.

use std::ops::Range;

use bytes::Bytes;
use coterie_base::{Key, Partition, item};

use super::quorum::Consistency;
use super::record::Record;
use super::scan::{Direction, RangeScan, ScanFilter, ScanQuery, just_before};
use crate::allowance::Allowance;
use crate::step::MergedPage;

/// The records that one response covers, unless the first alone is larger. With all siblings, a response
/// has each value at most twice, which is well below the 4 MiB that gRPC clients accept by default.
const BYTES_MAX: usize = 1 << 20;
/// The first page is small, because a large limit says little about the size of the range.
const FIRST_PAGE_BYTES: u32 = 64 << 10;
const PAGE_BYTES_MAX: u32 = 256 << 10;
const PAGE_GROWTH: u32 = 4;

/// The reading of one response.
#[derive(Clone, Debug)]
pub struct Query {
    /// The next page. Its keys are those that have not been examined yet.
    page: RangeScan,
    /// How many more records are wanted.
    wanted: u32,
    examined_bytes: usize,
    is_full: bool,
}

/// A request for one page of a range of a partition. It repairs stale replicas.
#[derive(Clone, Debug)]
pub struct RangeQuery {
    pub partition: Partition,
    pub scan: RangeScan,
    pub consistency: Consistency,
    pub allowance: Allowance,
}

impl RangeQuery {
    /// The nearest scan of the whole partition. Its page is read forward, and
    /// can have keys on either side of the range.
    pub fn as_scan(&self) -> ScanQuery {
        let Self { partition, consistency, ref scan, .. } = *self;
        let filter = ScanFilter { prefix: scan.prefix(), omit_values_above: None };
        // Items before the range could otherwise fill every response.
        let (after, bytes_max) =
            (just_before(&scan.keys.start, item::KEY_BYTES_MAX), scan.bytes_max);
        ScanQuery { partition, after, bytes_max, consistency, partial: false, filter }
    }
}

impl Query {
    /// A query for at most `limit` records, which is at least 1.
    pub fn new(keys: Range<Bytes>, direction: Direction, limit: u32) -> Self {
        let page = RangeScan { keys, direction, count_max: limit, bytes_max: FIRST_PAGE_BYTES };
        Self { page, wanted: limit, examined_bytes: 0, is_full: false }
    }

    /// The page to read next. `None` once the response is complete.
    pub fn next_page(&self) -> Option<&RangeScan> {
        (!self.is_full && !self.page.keys.is_empty()).then_some(&self.page)
    }

    /// Passes the records of that page to `take` in order, as far as the response has room. `take`
    /// returns whether a record counts toward the limit.
    pub fn on_page(&mut self, page: MergedPage, mut take: impl FnMut(Key, Record) -> bool) {
        for (key, record) in page.entries {
            let bytes = key.bytes().len() + record.encoded_len_max();
            let has_room = self.examined_bytes == 0 || self.examined_bytes + bytes <= BYTES_MAX;
            if self.wanted == 0 || !has_room {
                self.is_full = true;
                return self.page.skip_before(&key);
            }
            self.examined_bytes += bytes;
            self.wanted -= u32::from(take(key, record));
        }
        match page.next {
            Some(last) => self.page.skip_through(&last),
            None => self.page.keys = Range::default(),
        }
        self.is_full = self.wanted == 0 || self.examined_bytes >= BYTES_MAX;
        self.page.count_max = self.page.count_max.saturating_mul(PAGE_GROWTH);
        self.page.bytes_max = (self.page.bytes_max * PAGE_GROWTH).min(PAGE_BYTES_MAX);
    }

    /// The keys that remain for a later response, if there are any.
    pub fn rest(&self) -> Option<Range<Bytes>> {
        Some(self.page.keys.clone()).filter(|it| !it.is_empty())
    }
}

/// The keys that are in both ranges.
pub fn intersection(a: &Range<Bytes>, b: &Range<Bytes>) -> Range<Bytes> {
    (&a.start).max(&b.start).clone()..(&a.end).min(&b.end).clone()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u32) -> Key {
        Key::new(number.to_be_bytes().to_vec()).unwrap()
    }

    fn keys(numbers: Range<u32>) -> Range<Bytes> {
        key(numbers.start).bytes().clone()..key(numbers.end).bytes().clone()
    }

    /// One response from a partition with the keys below `count`: its live keys, and its pages.
    fn respond(query: &mut Query, count: u32, is_live: impl Fn(u32) -> bool) -> (Vec<u32>, usize) {
        let (mut found, mut pages) = (Vec::new(), 0);
        while let Some(scan) = query.next_page() {
            let stored = (0..count).map(|it| (key(it).bytes().clone(), Bytes::new()));
            let page = scan.page_of(stored.filter(|(key, _)| scan.keys.contains(key)));
            let entries =
                page.entries.into_iter().map(|it| (Key::new(it.0).unwrap(), Record::default()));
            let entries: Vec<_> = entries.collect();
            let next = entries.last().filter(|_| !page.done).map(|it| it.0.clone());
            query.on_page(MergedPage { entries, next }, |key, _| {
                let number = u32::from_be_bytes(key.bytes()[..].try_into().unwrap());
                found.extend(is_live(number).then_some(number));
                is_live(number)
            });
            pages += 1;
        }
        (found, pages)
    }

    #[test]
    fn the_nearest_scan_starts_after_every_item_before_the_range() {
        let keys = item::keys_with_prefix(b"g", b"b");
        let scan = Query::new(keys, Direction::Forward, 1).page;
        let (partition, consistency) = (Partition(0), Consistency::One);
        let query = RangeQuery { partition, scan, consistency, allowance: Allowance::UNLIMITED };
        let last = item::encode(b"g", &[&b"a"[..], &[0xff; 217]].concat()).unwrap();
        assert!((last.bytes()..&query.scan.keys.start).contains(&&query.as_scan().after));
    }

    #[test]
    fn live_records_take_one_page() {
        let mut query = Query::new(keys(0..1000), Direction::Backward, 3);
        assert_eq!(respond(&mut query, 1000, |_| true), (vec![999, 998, 997], 1));
        assert_eq!(query.rest(), Some(keys(0..997)));
    }

    #[test]
    fn a_long_run_of_tombstones_ends_a_response_without_items() {
        let mut query = Query::new(keys(0..300_000), Direction::Forward, 20);
        let (found, pages) = respond(&mut query, 300_000, |number| number == 299_999);
        assert!(found.is_empty() && pages <= 12, "{pages} pages");
        assert!(query.rest().is_some_and(|rest| rest.start > key(1000).bytes()));
    }

    proptest! {
        #[test]
        fn responses_add_up_to_the_live_keys_of_the_range(
            live in proptest::collection::vec(any::<bool>(), 40),
            (start, end) in (0..45_u32, 0..45_u32), limit in 1..6_u32, is_forward: bool,
        ) {
            let direction = if is_forward { Direction::Forward } else { Direction::Backward };
            let (mut rest, mut all) = (Some(keys(start..end)), Vec::new());
            while let Some(range) = rest {
                let mut query = Query::new(range, direction, limit);
                let (found, _) = respond(&mut query, 40, |number| live[number as usize]);
                rest = query.rest();
                prop_assert!(found.len() == limit as usize || found.len() < limit as usize && rest.is_none());
                all.extend(found);
            }
            if !is_forward {
                all.reverse();
            }
            prop_assert_eq!(all, (start..end.min(40)).filter(|&it| live[it as usize]).collect::<Vec<_>>());
        }
    }
}
