//! A scan request: one page of a partition from each of R replicas, merged by key.
//!
//! The merged page ends where the shortest unfinished page ends, so every key in it reflects R
//! replicas. Copies are compared in their stored form, and only one of equal copies is decoded. A
//! replica with a corrupt copy does not count, and another is asked.
//!
//! A *partial* scan asks only reachable replicas, and settles for fewer than R. Before it does, it adds
//! what is readable of a local copy that could not count, because that may be the last one.

use std::sync::Arc;

use super::timing::{RequestTimer, Status};
use crate::protocol::defect::SeededDefect;
use crate::protocol::feature::FeatureLevel;
use crate::protocol::message::{PeerMessage, ScanAnswer, ScanRequest};
use crate::protocol::op::{Failure, Reason};
use crate::protocol::record::{Record, Sealed};
use crate::protocol::scan::{ScanFilter, ScanQuery, bound_of, exceeds};
use crate::protocol::step::{MergedPage, Page, ReadFailed, Ticket};
use crate::protocol::worker::continuation::{OpId, Purpose, Reading, RecordId};
use crate::protocol::worker::interface::WorkerEffect;
use crate::protocol::worker::services::{Context, Env, Prefer, Route, page_as_stored};
use crate::types::{Key, Mono, NodeId, Partition, RoundNumber};

/// Names a malformed page in the warning about its sender.
const SCAN_PAGE: &str = "a page of a scan";

/// A scan of one page in progress.
#[derive(Debug)]
pub struct PageScan {
    op: OpId,
    ticket: Ticket,
    query: ScanQuery,
    route: Arc<Route>,
    timer: RequestTimer,
    needed: usize,
    /// The lowest GC round of any page.
    round: RoundNumber,
    /// Replicas that have not been asked yet.
    candidates: Vec<NodeId>,
    /// Replicas whose page is awaited.
    outstanding: Vec<NodeId>,
    /// Replicas that have timed out. Another is asked as well, and their pages still count.
    late: Vec<NodeId>,
    pages: Vec<ReplicaPage>,
    /// Whether the local copy has been asked although it does not count toward R.
    is_last_resort: bool,
    /// Whether a replica has declined a bounded page. Asking another could hide the record that is too large.
    is_declined: bool,
}

#[derive(Debug)]
struct ReplicaPage {
    /// Sorted by key, without duplicates.
    entries: Vec<(Key, Sealed)>,
    done: bool,
    from: NodeId,
}

/// A copy that cannot be decoded.
#[derive(Debug, PartialEq, Eq)]
struct Corrupt {
    page: usize,
    key: Key,
}

impl PageScan {
    /// A scan that has asked nobody yet: see [`Self::advance`].
    pub fn new(
        op: OpId,
        ticket: Ticket,
        route: Arc<Route>,
        mut query: ScanQuery,
        deadline: Mono,
        cx: &mut Context,
    ) -> Self {
        if route.view.feature_level() < FeatureLevel::LARGE_DATA {
            query.filter = ScanFilter::default();
        }
        let peers = &cx.rpc.peers;
        let counts = route.own.is_some() && !cx.is_any_rebuilding(route.partition);
        let local = counts.then(|| (route.view.me, cx.store.is_stalled_for_scans(&cx.env)));
        let mut candidates = peers.order(route.replicas(), local, Prefer::Near).into_vec();
        candidates
            .extend(route.replicas().filter(|&it| !query.partial && peers.may_return(it, &cx.env)));
        let replicas = if cx.env.has(SeededDefect::ScanFirstHome) { 1 } else { route.slots.len() };
        Self {
            op,
            ticket,
            timer: RequestTimer::start(op, u64::MAX, deadline, &mut cx.env),
            needed: query.consistency.of(replicas),
            round: cx.gc.own_round(route.partition),
            query,
            route,
            candidates,
            outstanding: vec![],
            late: vec![],
            pages: vec![],
            is_last_resort: false,
            is_declined: false,
        }
    }

    pub fn route(&self) -> &Route {
        &self.route
    }

    pub fn deadline(&self) -> Mono {
        self.timer.deadline()
    }

    pub fn round(&self) -> RoundNumber {
        self.round
    }

    pub fn lower_round(&mut self, round: RoundNumber) {
        self.round = self.round.min(round);
    }

    /// Asks as many replicas as are needed. Replies once enough have answered, or none is left.
    pub fn advance(&mut self, cx: &mut Context) -> Status {
        if self.is_declined {
            return self.fail(&mut cx.env);
        }
        while self.pages.len() >= self.needed && !self.is_last_resort {
            match self.merge() {
                Ok(page) if self.query.partial => return self.reply(Ok(page), &mut cx.env),
                Ok(page) => return self.reply(check_expiry(page, &cx.env), &mut cx.env),
                Err(corrupt) => self.discard(corrupt, cx),
            }
        }
        while self.pages.len() + self.outstanding.len() < self.needed && !self.candidates.is_empty()
        {
            self.ask_next(cx);
        }
        if self.outstanding.is_empty() && self.late.is_empty() && !self.ask_last_resort(cx) {
            return self.give_up(cx);
        }
        Status::Running
    }

    pub fn on_local_page(&mut self, result: Result<Page, ReadFailed>) {
        let from = self.route.view.me;
        self.stop_awaiting(from);
        let Some((mut entries, done)) = result.ok().and_then(page_as_stored) else { return };
        if exceeds(&entries, bound_of(self.query.bytes_max)) {
            return self.on_oversized();
        }
        let partition = self.route.partition;
        if self.is_last_resort {
            if entries.is_empty() {
                return;
            }
            // A corrupt record keeps its key, so that the page still ends where it did.
            for (key, copy) in &mut entries {
                if copy.open(partition, key).is_err() {
                    *copy = Record::default().seal(partition, key);
                }
            }
        } else if self.query.partial
            && entries.iter().any(|(key, copy)| copy.verify(partition, key).is_err())
        {
            // Other replicas go first. The rest of this page remains the last resort.
            return;
        }
        self.pages.push(ReplicaPage { entries, done, from });
    }

    pub fn on_reply(&mut self, from: NodeId, answer: ScanAnswer, cx: &mut Context) {
        self.stop_awaiting(from);
        match answer {
            ScanAnswer::Page { round, .. } if cx.is_below_drained(self.route.partition, round) => {}
            ScanAnswer::Page { entries, done, round } if is_well_formed(&entries, done) => {
                self.lower_round(round);
                self.pages.push(ReplicaPage { entries, done, from });
            }
            ScanAnswer::Page { .. } => cx.rpc.peers.reject_record(from, SCAN_PAGE, &mut cx.env),
            ScanAnswer::NotMine => {}
        }
    }

    pub fn on_oversized(&mut self) {
        self.is_declined = true;
    }

    pub fn on_late(&mut self, node: NodeId) {
        self.stop_awaiting(node);
        self.late.push(node);
    }

    pub fn stop_awaiting(&mut self, node: NodeId) {
        self.outstanding.retain(|&other| other != node);
        self.late.retain(|&other| other != node);
    }

    /// The local page is late, as a peer's would be, or the deadline has passed.
    pub fn on_timer(&mut self, cx: &mut Context) -> Status {
        if self.timer.has_expired(&cx.env) {
            return self.give_up(cx);
        }
        self.timer.reset(self.deadline(), &mut cx.env);
        if self.outstanding.contains(&self.route.view.me) {
            self.on_late(self.route.view.me);
        }
        self.advance(cx)
    }

    /// The deadline has passed, or nobody is left to ask.
    fn give_up(&mut self, cx: &mut Context) -> Status {
        while self.query.partial && !self.pages.is_empty() {
            match self.merge() {
                Ok(page) => {
                    self.timer.cancel(&mut cx.env);
                    cx.env.emit(WorkerEffect::IncompletePage(self.ticket, page));
                    return Status::Done;
                }
                Err(corrupt) => self.discard(corrupt, cx),
            }
        }
        self.fail(&mut cx.env)
    }

    fn merge(&self) -> Result<MergedPage, Corrupt> {
        let mut page = merge_pages(self.route.partition, &self.pages)?;
        if self.query.filter.omit_values_above.is_some() {
            for (_, record) in &mut page.entries {
                record.resolve_stand_ins();
            }
        }
        Ok(page)
    }

    /// Starts to read the local copy, if this is a partial scan that lacks it. Returns whether it did.
    fn ask_last_resort(&mut self, cx: &mut Context) -> bool {
        let (me, partition) = (self.route.view.me, self.route.partition);
        // A copy that missed a GC round may hold deleted values, so any other copy is better.
        let is_useful = cx.env.is_replica(partition)
            && self.pages.iter().all(|page| page.from != me)
            && (self.pages.is_empty() || !cx.gc.is_late(partition));
        if !self.query.partial || self.is_last_resort || !is_useful {
            return false;
        }
        self.is_last_resort = true;
        self.candidates.push(me);
        self.ask_next(cx);
        true
    }

    fn fail(&self, env: &mut Env) -> Status {
        let mut failure = Failure::before(Reason::QuorumNotReached);
        failure.needed = u32::try_from(self.needed).unwrap_or(u32::MAX);
        let names = self.route.view.reads().home_names(self.route.partition);
        for (name, (_, node)) in names.zip(&self.route.slots) {
            let answered = self.pages.iter().any(|page| Some(page.from) == *node);
            let list = if answered { &mut failure.reached } else { &mut failure.missing };
            list.push(name.clone());
        }
        failure.reached.sort();
        failure.missing.sort();
        self.reply(Err(failure), env)
    }

    fn ask_next(&mut self, cx: &mut Context) {
        let node = self.candidates.remove(0);
        self.outstanding.push(node);
        let (op, ScanQuery { partition, after, bytes_max, filter, .. }) =
            (self.op, self.query.clone());
        if node == self.route.view.me {
            let due = cx.env.now.mono.after_micros(cx.env.config.tuning.replica_timeout);
            self.timer.reset(due, &mut cx.env);
            let reading = Reading::LocalScan { op };
            cx.store.scan_prefix(
                partition,
                &filter.prefix,
                &after,
                bound_of(bytes_max).unwrap_or(bytes_max),
                reading,
                &mut cx.env,
            );
        } else {
            let message = |call| {
                let request = ScanRequest { call, after, bytes_max };
                if filter == ScanFilter::default() {
                    PeerMessage::Scan(request)
                } else {
                    PeerMessage::FilteredScan(request, filter)
                }
            };
            cx.rpc.call(node, Purpose::Scan { op }, partition, None, message, &mut cx.env);
        }
    }

    /// Drops the page that holds an undecodable copy, and reports the cause.
    fn discard(&mut self, corrupt: Corrupt, cx: &mut Context) {
        let ReplicaPage { from, entries, .. } = self.pages.swap_remove(corrupt.page);
        let id = RecordId::own(self.route.partition, &corrupt.key);
        if entries.iter().any(|(key, copy)| *key == id.key && id.holds_newer_format(copy.stored()))
        {
            cx.env.stats.store_reads_failed += 1;
        } else if from == self.route.view.me {
            cx.record_lost(&id);
        } else {
            cx.rpc.peers.reject_record(from, SCAN_PAGE, &mut cx.env);
        }
    }

    fn reply(&self, result: Result<MergedPage, Failure>, env: &mut Env) -> Status {
        self.timer.cancel(env);
        env.emit(WorkerEffect::ScanReply(self.ticket, result));
        Status::Done
    }
}

/// Fails the scan if it is unknown whether a value has expired.
fn check_expiry(page: MergedPage, env: &Env) -> Result<MergedPage, Failure> {
    let clock = env.expiry_clock();
    let in_doubt = page.entries.iter().any(|(_, record)| clock.cannot_judge(env.now, record));
    if in_doubt { Err(Failure::before(Reason::NotConfirmed)) } else { Ok(page) }
}

/// Whether a peer's page is sorted, and is not empty unless it is the last.
fn is_well_formed(entries: &[(Key, Sealed)], done: bool) -> bool {
    entries.is_sorted_by(|a, b| a.0 < b.0) && (done || !entries.is_empty())
}

/// Merges the pages up to the last key that all of them cover.
fn merge_pages(partition: Partition, pages: &[ReplicaPage]) -> Result<MergedPage, Corrupt> {
    let unfinished = pages.iter().filter(|page| !page.done);
    let end = unfinished.filter_map(|page| page.entries.last()).map(|last| &last.0).min();
    let longest = pages.iter().map(|page| page.entries.len()).max().unwrap_or(0);
    let mut merged = Vec::with_capacity(longest);
    let mut rest: Vec<&[(Key, Sealed)]> = pages.iter().map(|page| &page.entries[..]).collect();
    while let Some(key) = rest.iter().filter_map(|rest| rest.first()).map(|first| &first.0).min() {
        if end.is_some_and(|end| key > end) {
            break;
        }
        merged.push((key.clone(), merge_copies(partition, key, &mut rest)?));
    }
    Ok(MergedPage { entries: merged, next: end.cloned() })
}

/// Takes the copies of `key` from the fronts of `rest`, and merges them.
fn merge_copies<'a>(
    partition: Partition,
    key: &Key,
    rest: &mut [&'a [(Key, Sealed)]],
) -> Result<Record, Corrupt> {
    let mut merged: Option<(Record, &'a Sealed)> = None;
    for (page, rest) in rest.iter_mut().enumerate() {
        let Some(((_, copy), tail)) = rest.split_first().filter(|(first, _)| first.0 == *key)
        else {
            continue;
        };
        *rest = tail;
        let open = || copy.open(partition, key).map_err(|_| Corrupt { page, key: key.clone() });
        merged = Some(match merged {
            None => (open()?, copy),
            Some((record, first)) if first == copy => (record, first),
            Some((record, first)) => (record.merge(&open()?), first),
        });
    }
    Ok(merged.map(|(record, _)| record).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::protocol::record::{Content, Sibling, VersionVector};
    use crate::types::{Actor, Dot, Stamp};

    const PARTITION: Partition = Partition(3);

    fn key(text: &'static str) -> Key {
        Key::new(text).unwrap()
    }

    fn record(actor: u64, stamp: u64) -> Record {
        let sibling = Sibling {
            dot: Dot::new(Actor(actor), Stamp(stamp)),
            content: Content::Value(Bytes::new()),
            expiry: None,
            request: None,
        };
        Record::default().write(&VersionVector::default(), sibling)
    }

    fn part(keys: &[&'static str], done: bool) -> ReplicaPage {
        let seal = |text| {
            let key = key(text);
            let sealed = record(1, 7).seal(PARTITION, &key);
            (key, sealed)
        };
        ReplicaPage { entries: keys.iter().map(|text| seal(text)).collect(), done, from: NodeId(1) }
    }

    fn merged(parts: &[ReplicaPage]) -> MergedPage {
        merge_pages(PARTITION, parts).unwrap()
    }

    #[test]
    fn a_merged_page_ends_with_the_shortest_unfinished_page() {
        let page = merged(&[part(&["a", "c"], false), part(&["a", "b", "d"], true)]);
        let keys: Vec<&[u8]> = page.entries.iter().map(|entry| &entry.0.bytes()[..]).collect();
        assert_eq!(keys, [b"a", b"b", b"c"]);
        assert_eq!(page.next, Some(key("c")));
    }

    #[test]
    fn the_last_page_has_no_next() {
        let page = merged(&[part(&["a"], true), part(&[], true)]);
        assert_eq!((page.entries.len(), page.next), (1, None));
    }

    #[test]
    fn copies_that_differ_are_merged_and_equal_ones_are_unchanged() {
        let mut other = part(&["a", "b"], true);
        other.entries[1].1 = record(2, 9).seal(PARTITION, &key("b"));
        let page = merged(&[part(&["a", "b"], true), other, part(&["b"], true)]);
        let both = record(1, 7).merge(&record(2, 9));
        assert_eq!(page.entries, [(key("a"), record(1, 7)), (key("b"), both)]);
    }

    #[test]
    fn a_corrupt_copy_is_traced_to_its_page() {
        for damaged in 0..3 {
            let mut parts = [&["a", "b"][..], &["b"], &["b", "c"]].map(|keys| part(keys, true));
            let entry = parts[damaged].entries.iter_mut().find(|entry| entry.0 == key("b"));
            let entry = entry.unwrap();
            let mut bytes = entry.1.stored().to_vec();
            *bytes.last_mut().unwrap() ^= 1;
            entry.1 = Sealed::from_stored(bytes.into()).unwrap();
            let found = merge_pages(PARTITION, &parts).unwrap_err();
            assert_eq!(found, Corrupt { page: damaged, key: key("b") });
        }
    }

    #[test]
    fn a_malformed_page_is_rejected() {
        let is_well_formed = |part: ReplicaPage| is_well_formed(&part.entries, part.done);
        assert!(is_well_formed(part(&["a", "b"], false)) && is_well_formed(part(&[], true)));
        assert!(!is_well_formed(part(&["b", "a"], true)), "out of order");
        assert!(!is_well_formed(part(&["a", "a"], true)), "a key twice");
        assert!(!is_well_formed(part(&[], false)), "the scan would never advance");
    }
}
