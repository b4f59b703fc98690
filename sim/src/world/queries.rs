//! A client that queries a group, or a range of a partition, while others write.
//!
//! It runs the product's [`Query`], and sends each page to a random node. Every step is checked (**S**):
//!
//! - the records that the query examines are in order, and lie in the part of the range that it passes;
//! - they know every write to that part that a scan's page would have to know;
//! - a response has at most its limit, and if it has fewer, the range has ended.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use coterie_base::{Key, Partition, item};
use coterie_protocol::model::{Consistency, Direction, Query, ScanFilter, just_after};
use coterie_protocol::step::MergedPage;
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::state::World;
use crate::model::clock::Time;
use crate::model::describe;
use crate::model::history::{QueryRecord, ScanRecord};
use crate::observer::violation::Check;

/// A query that follows a write covers up to this many keys behind the written one, and ahead of it.
const KEYS_BEHIND_MAX: usize = 1;
const KEYS_AHEAD: usize = 6;

impl World {
    /// Queries the neighbours of a key that `op` has just written, through a replica that did not
    /// acknowledge it.
    ///
    /// A short read needs a replica that lacks adjacent keys, and a page that ends between them. Hinted
    /// handoff closes such a gap before most queries at random times see it.
    pub(crate) fn query_after_write(&mut self, op: usize, keys: &BTreeSet<Key>) {
        let op = &self.history.ops[op];
        let (key, Some(receipt)) = (op.key(), op.receipt()) else { return };
        let partition = key.partition(self.config.partitions);
        let replicas = self.observer.replicas(partition).into_iter();
        let lagging = replicas.filter(|name| !receipt.homes.contains(name));
        let Some(node) = lagging.choose(&mut self.rng).map(|name| self.names[&name]) else {
            return;
        };
        let behind = self.rng.random_range(0..=KEYS_BEHIND_MAX);
        let (direction, below, above) = if self.rng.random() {
            (Direction::Forward, behind, KEYS_AHEAD)
        } else {
            (Direction::Backward, KEYS_AHEAD, behind)
        };
        let first = keys.range(..=key).rev().take(below + 1).last().unwrap_or(key);
        let last = keys.range(key..).take(above + 1).last().unwrap_or(key);
        let query =
            Some(self.draw_limit(first.bytes().clone()..just_after(last.bytes()), direction));
        // Each page has one record.
        let scan = ScanRecord { bytes_max: 1, query, ..page_request(node, partition) };
        self.send_page_request(scan, 0);
    }

    /// Asks `node` for the next page of a forward query, after `delay`. The answer schedules `turn`.
    pub(crate) fn await_page(
        &mut self,
        turn: usize,
        node: usize,
        partition: Partition,
        query: &Query,
        consistency: Consistency,
        delay: Time,
    ) {
        let query = Some(QueryRecord {
            query: query.clone(),
            direction: Direction::Forward,
            limit: u32::MAX,
            found: 0,
        });
        let turn = Some(turn);
        let scan = ScanRecord { query, turn, consistency, ..page_request(node, partition) };
        self.send_page_request(scan, delay);
    }

    /// The page that has scheduled `turn`, unless its request failed.
    pub(crate) fn take_page(&mut self, turn: usize) -> Option<MergedPage> {
        self.history.pages.remove(&turn)
    }

    /// A query of the group of `key`, or of its partition if it is no item. It may start or end at the key.
    pub(super) fn draw_query(&mut self, key: &Key) -> QueryRecord {
        let mut keys = match item::decode(key.bytes()) {
            Some(name) => item::keys_with_prefix(&name.group, b""),
            None => Bytes::from_static(b"a")..Bytes::from_static(b"z"),
        };
        match self.rng.random_range(0..6) {
            0 => keys.start = key.bytes().clone(),
            1 => keys.end = just_after(key.bytes()),
            _ => {}
        }
        let direction = if self.rng.random() { Direction::Forward } else { Direction::Backward };
        self.draw_limit(keys, direction)
    }

    fn draw_limit(&mut self, keys: Range<Bytes>, direction: Direction) -> QueryRecord {
        let limit = [1, 2, 3, 10, u32::MAX][self.rng.random_range(0..5)];
        QueryRecord { query: Query::new(keys, direction, limit), direction, limit, found: 0 }
    }

    /// Gives a page to its query. Returns the query, or the one for the next response, if pages remain.
    pub(super) fn advance_query(
        &mut self,
        scan: &ScanRecord,
        mut run: QueryRecord,
        page: MergedPage,
    ) -> Option<QueryRecord> {
        let (before, mut examined) = (run.query.rest()?, MergedPage::default());
        run.query.on_page(page, |key, record| {
            let is_live = record.siblings().iter().any(|it| it.value().is_some());
            run.found += u32::from(is_live);
            examined.entries.push((key, record));
            is_live
        });
        let (rest, is_complete) = (run.query.rest(), run.query.next_page().is_none());
        if run.direction == Direction::Backward {
            examined.entries.reverse();
        }
        let is_passed = |key: &Key| {
            before.contains(key.bytes())
                && !rest.as_ref().is_some_and(|rest| rest.contains(key.bytes()))
        };
        let mut faults = self.faults_within(scan, &examined, is_passed);
        if run.found > run.limit || is_complete && run.found < run.limit && rest.is_some() {
            let keys: Vec<_> = examined.entries.iter().map(|it| describe::key(&it.0)).collect();
            faults.push(format!(
                "it found {} of {} items, ending with {keys:?}",
                run.found, run.limit
            ));
        }
        for what in faults {
            self.observer.violate(
                Check::S,
                self.time,
                format!("in a {:?} query, {what}", run.direction),
            );
        }
        if is_complete {
            run =
                QueryRecord { query: Query::new(rest?, run.direction, run.limit), found: 0, ..run };
        }
        Some(run)
    }
}

/// A request at QUORUM for a whole partition.
pub(super) fn page_request(node: usize, partition: Partition) -> ScanRecord {
    ScanRecord {
        node,
        partition,
        after: Bytes::new(),
        bytes_max: u32::MAX,
        filter: ScanFilter::default(),
        is_probe: false,
        listing: None,
        query: None,
        turn: None,
        group: None,
        consistency: Consistency::Quorum,
        invoked: 0,
        answered: false,
    }
}
