//! A client that scans partitions, page by page, while others write.
//!
//! Each page is judged when it leaves its node (**S**):
//!
//! - its keys are of the partition, in order, and behind those of the page before;
//! - it shows no value that nobody has tried to write;
//! - it knows every write that ended before the page was asked for, was acknowledged, and of
//!   which so many replicas have testified that any R replicas have one of them among them. Hints are
//!   left out of that sum: only replicas answer a scan. What a replica held durably it holds for ever
//!   (D1), or knows that it has lost it and does not answer.
//!
//! With a prefix, the last rule covers the keys that have it. It also applies to every partition that
//! a prefix probe calls empty.

use bytes::Bytes;
use coterie_base::{Key, Partition, item};
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::{
    Action, Agreement, Consistency, Failure, NameQuery, ProbeQuery, Put, RangeQuery, RangeScan,
    Record, ScanFilter, ScanQuery, Sibling,
};
use coterie_protocol::step::{MergedPage, Ticket};
use coterie_protocol::worker::WorkerInput;
use rand::RngExt;

use super::state::World;
use crate::model::clock::Time;
use crate::model::describe;
use crate::model::event::Event;
use crate::model::history::{OpRecord, ScanRecord};
use crate::model::trace::clock_face;
use crate::observer::violation::Check;

/// How far the client is from a node, in microseconds.
const WAY: Time = 150;
/// A page may take this long.
const TIMEOUT: Time = 1_000_000;
/// Bytes of a page, so that partitions have one or several.
const PAGE_BYTES: [u32; 3] = [1, 300, 1 << 20];

impl World {
    /// The client asks some node for the first page of a key's partition, probes for its prefix, lists
    /// that, or begins a query.
    pub(crate) fn scan_some(&mut self, key: &Key) {
        let consistency = match self.rng.random_range(0..4) {
            0 => Consistency::One,
            1 => Consistency::All,
            _ => Consistency::Quorum,
        };
        let prefix = key.bytes().slice(..self.rng.random_range(0..=key.bytes().len()));
        let scan = ScanRecord {
            node: 0,
            partition: key.partition(self.config.partitions),
            after: Bytes::new(),
            bytes_max: PAGE_BYTES[self.rng.random_range(0..PAGE_BYTES.len())],
            is_probe: !prefix.is_empty() && self.rng.random_ratio(1, 3),
            filter: ScanFilter {
                prefix,
                omit_values_above: self.rng.random_ratio(1, 3).then_some(0),
            },
            listing: None,
            query: None,
            turn: None,
            group: None,
            consistency,
            invoked: 0,
            answered: false,
        };
        if item::decode(key.bytes()).is_some() && self.rng.random_ratio(1, 2)
            || self.rng.random_ratio(1, 4)
        {
            let (query, filter) = (Some(self.draw_query(key)), ScanFilter::default());
            return self.ask_page(ScanRecord { query, filter, is_probe: false, ..scan });
        }
        let listing = (scan.is_probe && self.rng.random()).then(|| self.draw_listing(&scan));
        self.ask_page(ScanRecord { listing, ..scan });
    }

    /// Sends a request to a random node.
    pub(super) fn ask_page(&mut self, scan: ScanRecord) {
        let node = self.rng.random_range(0..self.config.nodes);
        self.send_page_request(ScanRecord { node, ..scan }, 0);
    }

    pub(super) fn send_page_request(&mut self, scan: ScanRecord, delay: Time) {
        self.history.scans.push(ScanRecord { invoked: self.time, answered: false, ..scan });
        self.schedule(WAY + delay, Event::Page { scan: self.history.scans.len() - 1 });
    }

    pub(crate) fn page_is_asked_for(&mut self, scan: usize) {
        let ScanRecord {
            node,
            partition,
            after,
            bytes_max,
            filter,
            is_probe,
            listing,
            query,
            turn,
            consistency,
            ..
        } = self.history.scans[scan].clone();
        if self.nodes[node].process.is_none() {
            // Connection refused: this walk ends here.
            if let Some(turn) = turn {
                self.schedule(WAY, Event::Planned(turn));
            }
            return;
        }
        self.trace.event(self.time, node, b'p', &partition.0.to_le_bytes());
        let deadline = self.nodes[node].clock.now(self.time).mono.after_micros(TIMEOUT);
        let ticket = Ticket(scan as u64);
        let input = if let Some(scan) = listing {
            let query = Box::new(NameQuery { registers: false, scan, consistency });
            self.trace.say(self.time, Some(node), || format!("← scanner: {query:?}"));
            WorkerInput::List { ticket, query, deadline }
        } else if is_probe {
            let (partitions, prefix) = (0..self.config.partitions, filter.prefix);
            let query = ProbeQuery { partitions, prefix, consistency };
            self.trace.say(self.time, Some(node), || format!("← scanner: {query:?}"));
            WorkerInput::PrefixProbe { ticket, query, deadline }
        } else if let Some(scan) = query.as_ref().and_then(|run| run.query.next_page()) {
            // A node shortens the page to the request's allowance in the same way.
            let scan = RangeScan { bytes_max: scan.bytes_max.min(bytes_max), ..scan.clone() };
            let query =
                RangeQuery { partition, scan, consistency, allowance: Allowance::UNLIMITED };
            self.trace.say(self.time, Some(node), || format!("← scanner: {query:?}"));
            WorkerInput::RangePage { ticket, query: Box::new(query), deadline }
        } else {
            let query =
                ScanQuery { partition, after, bytes_max, consistency, partial: false, filter };
            self.trace.say(self.time, Some(node), || format!("← scanner: {query:?}"));
            WorkerInput::ScanPage { ticket, query, deadline }
        };
        self.feed(node, partition.worker(self.config.workers), input);
        self.settle(node);
    }

    /// A worker has answered: the page is judged, and the walk goes on behind it.
    pub(crate) fn page_leaves(
        &mut self,
        node: usize,
        ticket: Ticket,
        page: Result<(MergedPage, Agreement), Failure>,
    ) {
        let Some(scan) = self.mark_answered(node, ticket) else { return };
        let line = || match &page {
            Ok((page, _)) => {
                format!("→ scanner: {} keys, next {:?}", page.entries.len(), page.next)
            }
            Err(failure) => format!("→ scanner: {:?}", failure.reason),
        };
        self.trace.say(self.time, Some(node), line);
        if let Some(turn) = scan.turn {
            self.history.pages.extend(page.ok().map(|(page, _)| (turn, page)));
            return self.schedule(WAY, Event::Planned(turn));
        }
        let Ok((page, agreement)) = page else { return };
        if let Some(group) = scan.group {
            return self.advance_group_scan(node, group, page, agreement);
        }
        if let Some(run) = scan.query.clone() {
            if let query @ Some(_) = self.advance_query(&scan, run, page) {
                self.ask_page(ScanRecord { query, ..scan });
            }
            return;
        }
        let inside = |key: &Key| {
            *key.bytes() > scan.after && page.next.as_ref().is_none_or(|next| key <= next)
        };
        for what in self.faults_within(&scan, &page, inside) {
            self.observer.violate(Check::S, self.time, what);
        }
        if let Some(next) = page.next {
            self.ask_page(ScanRecord { after: next.bytes().clone(), ..scan });
        }
    }

    /// A worker has answered a probe. Each partition that it calls empty is judged as an empty page.
    pub(crate) fn probe_leaves(&mut self, node: usize, ticket: Ticket, empty: &[Partition]) {
        let Some(scan) = self.mark_answered(node, ticket) else { return };
        self.trace.say(self.time, Some(node), || format!("→ scanner: {} empty", empty.len()));
        let is_skipped =
            |op: &&OpRecord| empty.contains(&op.key().partition(self.config.partitions));
        let skipped = self.history.ops.iter().filter(is_skipped);
        let page = MergedPage::default();
        let missed: Vec<String> = skipped.filter_map(|op| self.missed(&scan, &page, op)).collect();
        for what in missed {
            self.observer.violate(Check::S, self.time, format!("after a prefix probe, {what}"));
        }
    }

    /// The request that an answer belongs to, unless it has been answered or is another node's.
    pub(super) fn mark_answered(&mut self, node: usize, ticket: Ticket) -> Option<ScanRecord> {
        let scan = usize::try_from(ticket.0).ok();
        let asked = scan.and_then(|scan| self.history.scans.get_mut(scan));
        let Some(asked) = asked.filter(|asked| asked.node == node && !asked.answered) else {
            self.observer.foreign_answer(self.time, node, ticket);
            return None;
        };
        asked.answered = true;
        Some(asked.clone())
    }

    /// What is wrong with a page that covers the keys `inside`.
    pub(super) fn faults_within(
        &self,
        scan: &ScanRecord,
        page: &MergedPage,
        inside: impl Fn(&Key) -> bool,
    ) -> Vec<String> {
        let mut found = Vec::new();
        let in_order = page.entries.is_sorted_by(|a, b| a.0 < b.0);
        let in_place = |key: &Key| key.partition(self.config.partitions) == scan.partition;
        if !in_order || !page.entries.iter().all(|(key, _)| inside(key) && in_place(key)) {
            let keys: Vec<_> = page.entries.iter().map(|entry| describe::key(&entry.0)).collect();
            found.push(format!("a page of {} after {:?} has {keys:?}", scan.partition, scan.after));
        }
        for (key, record) in &page.entries {
            found.extend(self.unwritten(scan, key, record));
        }
        for op in self.history.ops.iter().filter(|op| inside(op.key()) && in_place(op.key())) {
            found.extend(self.missed(scan, page, op));
        }
        found
    }

    /// A value that a page shows and nobody has tried to write.
    fn unwritten(&self, scan: &ScanRecord, key: &Key, record: &Record) -> Option<String> {
        let allows_stand_ins = scan.filter.omit_values_above.is_some();
        let attempted = |value: &Bytes| {
            let is_it = |op: &OpRecord| match &op.op.action {
                Action::Put(Put { value: Some(written), request, .. }) => {
                    written == value
                        || allows_stand_ins && Record::stand_in(*request, written) == *value
                }
                Action::Put(_) | Action::Get => false,
            };
            self.history.ops.iter().any(|op| op.key() == key && is_it(op))
        };
        let mut values = record.siblings().iter().filter_map(Sibling::value);
        let value = values.find(|value| !attempted(value))?;
        Some(format!(
            "a scan returned {} as {value:?}, which was never written",
            describe::key(key)
        ))
    }

    /// An acknowledged write that a page should know and does not.
    pub(super) fn missed(
        &self,
        scan: &ScanRecord,
        page: &MergedPage,
        op: &OpRecord,
    ) -> Option<String> {
        let receipt = op.receipt().filter(|_| op.key().bytes().starts_with(&scan.filter.prefix))?;
        let asked = |n| scan.consistency.of(n);
        let overlap = self.observer.is_among(&receipt.homes, op.key(), asked);
        if !overlap || op.ended.is_none_or(|ended| ended >= scan.invoked) {
            return None;
        }
        let shown = page.entries.binary_search_by(|entry| entry.0.cmp(op.key())).ok();
        let record = shown.map(|at| &page.entries[at].1);
        let known = record.is_some_and(|record| record.seen().covers(receipt.dot));
        let rolled_back =
            self.observer.may_scan_old_copy(&op.op, scan.consistency, scan.invoked, self.time);
        if known || rolled_back || self.observer.collected.covers(op.key(), receipt.dot) {
            return None;
        }
        Some(format!(
            "a scan at {:?}, started at {}, returned {} as {} and missed {}, which was \
             acknowledged by {:?}",
            scan.consistency,
            clock_face(scan.invoked).trim_start(),
            describe::key(op.key()),
            record.map_or("absent".into(), describe::record),
            describe::dot(receipt.dot),
            receipt.homes
        ))
    }
}
