//! A scan request: one page of a partition from each of R replicas, merged by key.
//!
//! A replica with a corrupt copy does not count, and another is asked. An unconfirmed replica may be an old snapshot,
//! so it counts only once every replica has answered. The page of a query is a range, in either direction, and is
//! hedged like a Get.
//!
//! A *partial* scan asks only reachable replicas, and settles for fewer than R. Before it does, it adds
//! what is readable of a local copy that could not count, because that may be the last one.

use std::sync::Arc;

use coterie_base::{ColdSort as _, Key, Mono, NodeId, Partition, RoundNumber};

use super::page_merge::{Corrupt, ReplicaPage, common_end, is_well_formed, merge_pages};
use super::timing::{RequestTimer, Status};
use crate::allowance::Oversized;
use crate::defect::SeededDefect;
use crate::model::{
    Agreement, Consistency, Direction, Failure, RangeQuery, Reason, Record, ScanQuery, bound_of,
    oversized,
};
use crate::step::{MergedPage, Page, ReadFailed, Space, Ticket};
use crate::wire::{PeerMessage, RangeRequest, ScanAnswer, ScanRequest};
use crate::worker::continuation::{OpId, Purpose, Reading, RecordId, Sender};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::{Context, Env, Prefer, Route, page_as_stored};

/// Names a malformed page in the warning about its sender.
const SCAN_PAGE: &str = "a page of a scan";
/// The keys that one page of a range repairs. Each costs a Get.
const REPAIRS_MAX: usize = 32;

/// A scan of one page in progress.
#[derive(Debug)]
pub struct PageScan {
    op: OpId,
    ticket: Ticket,
    query: ScanQuery,
    /// If set, replicas are asked for this instead of what `query` selects.
    range: Option<RangeQuery>,
    /// The keys of the range's merged page on which the replicas differ.
    stale: Vec<Key>,
    /// Whether the pages of the last merge differed.
    is_divergent: bool,
    route: Arc<Route>,
    timer: RequestTimer,
    /// When the local page is late.
    local_due: Mono,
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
    /// Replicas whose pages are merged, but do not count toward R.
    unconfirmed: Vec<NodeId>,
    /// Whether the local copy has been asked although it does not count toward R.
    is_last_resort: bool,
    /// Set once a replica has declined the page, because a record exceeds the size that the request allows. Asking
    /// another replica could hide that record.
    declined: Option<Oversized>,
}

impl PageScan {
    /// A scan that has asked nobody yet: see [`Self::advance`].
    pub fn new(
        op: OpId,
        ticket: Ticket,
        route: Arc<Route>,
        query: ScanQuery,
        range: Option<RangeQuery>,
        deadline: Mono,
        cx: &mut Context,
    ) -> Self {
        if range.is_some() {
            cx.rpc.peers.on_read();
        }
        let peers = &cx.rpc.peers;
        let counts = route.own.is_some() && !cx.is_any_rebuilding(route.partition);
        let local = counts.then(|| (route.view.me, cx.store.is_stalled_for_scans(&cx.env)));
        let mut candidates = peers.order(route.replicas(), local, Prefer::Near).into_vec();
        // Replicas that have only just stopped answering come last, because they may return before the deadline.
        candidates
            .extend(route.replicas().filter(|&it| !query.partial && peers.may_return(it, &cx.env)));
        let replicas =
            if cx.env.has(SeededDefect::ScanFirstReplica) { 1 } else { route.slots.len() };
        Self {
            op,
            ticket,
            timer: RequestTimer::start(op, u64::MAX, deadline, &mut cx.env),
            local_due: deadline,
            needed: query.consistency.of(replicas),
            round: cx.gc.own_round(route.partition),
            query,
            range,
            stale: vec![],
            is_divergent: false,
            route,
            candidates,
            outstanding: vec![],
            late: vec![],
            pages: vec![],
            unconfirmed: vec![],
            is_last_resort: false,
            declined: None,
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
        if let Some(size) = self.declined {
            return self.decline(size, &mut cx.env);
        }
        // A last-resort page must not complete the quorum. Such a scan ends in `give_up`, which marks it as incomplete.
        while self.counted() >= self.needed && !self.is_last_resort {
            match self.merge(&cx.env) {
                Ok(page) if self.query.partial => return self.reply(Ok(page), &mut cx.env),
                Ok(page) => return self.reply(check_expiry(page, &cx.env), &mut cx.env),
                Err(corrupt) => self.discard(corrupt, cx),
            }
        }
        while self.counted() + self.outstanding.len() < self.needed && !self.candidates.is_empty() {
            self.ask_next(cx);
        }
        if self.outstanding.is_empty() && self.late.is_empty() && !self.ask_last_resort(cx) {
            return self.give_up(cx);
        }
        self.timer.reset(self.next_due(cx), &mut cx.env);
        Status::Running
    }

    /// The pages that count toward R. Once every replica has answered, unconfirmed ones count too, because no node can
    /// know more.
    fn counted(&self) -> usize {
        if self.pages.len() == self.route.slots.len() {
            return self.pages.len();
        }
        self.pages.iter().filter(|page| !self.unconfirmed.contains(&page.from)).count()
    }

    fn add_page(&mut self, page: ReplicaPage, is_confirmed: bool, env: &Env) {
        // `replication.sloppy` applies only to ordinary keys, so it never makes an unconfirmed copy of registers count.
        let is_sloppy = env.sloppy && !self.route.partition.holds_registers();
        // These scans do not promise to show every acknowledged write, so they count an unconfirmed copy.
        let takes_any =
            self.query.partial || self.query.consistency == Consistency::One || is_sloppy;
        if !is_confirmed && !takes_any {
            self.unconfirmed.push(page.from);
        }
        self.pages.push(page);
    }

    fn can_hedge(&self) -> bool {
        self.range.is_some() && !self.candidates.is_empty()
    }

    fn awaits_local_page(&self) -> bool {
        self.outstanding.contains(&self.route.view.me)
    }

    fn next_due(&self, cx: &Context) -> Mono {
        let due = if self.awaits_local_page() { self.local_due } else { self.deadline() };
        if !self.can_hedge() {
            return due;
        }
        let delay = cx.rpc.peers.hedge_delay(self.outstanding.iter().copied(), &cx.env);
        due.min(cx.env.now.mono.after_micros(delay))
    }

    pub fn on_local_page(&mut self, result: Result<Page, ReadFailed>, cx: &Context) {
        let (from, partition) = (self.route.view.me, self.route.partition);
        self.stop_awaiting(from);
        // A corrupt record may have been deleted during the read, and must not count as absent.
        if cx.is_any_rebuilding(partition) && !self.is_last_resort {
            return;
        }
        let Some((mut entries, done)) = result.ok().and_then(page_as_stored) else { return };
        let allowance = self.range.as_ref().map(|range| range.allowance.0);
        if let Some(size) = oversized(&entries, allowance.or(bound_of(self.query.bytes_max))) {
            return self.on_oversized(size);
        }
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
        self.add_page(ReplicaPage { entries, done, from }, cx.env.conditions.confirmed, &cx.env);
    }

    pub fn on_reply(&mut self, sender: Sender, answer: ScanAnswer, cx: &mut Context) {
        let Sender { from, confirmed, .. } = sender;
        self.stop_awaiting(from);
        match answer {
            // A page from before a drained GC round may hold values whose tombstones are gone.
            ScanAnswer::Page { round, .. } if cx.is_below_drained(self.route.partition, round) => {}
            ScanAnswer::Page { entries, done, round }
                if is_well_formed(&entries, done, self.direction()) =>
            {
                self.lower_round(round);
                self.add_page(ReplicaPage { entries, done, from }, confirmed, &cx.env);
            }
            ScanAnswer::Page { .. } => cx.rpc.peers.reject_record(from, SCAN_PAGE, &mut cx.env),
            ScanAnswer::NotMine => {}
        }
    }

    pub fn on_oversized(&mut self, size: Oversized) {
        self.declined = Some(size);
    }

    /// The keys to repair, once it has replied.
    pub fn into_stale(self) -> (Partition, Vec<Key>) {
        (self.route.partition, self.stale)
    }

    pub fn on_late(&mut self, node: NodeId) {
        self.stop_awaiting(node);
        self.late.push(node);
    }

    pub fn stop_awaiting(&mut self, node: NodeId) {
        self.outstanding.retain(|&other| other != node);
        self.late.retain(|&other| other != node);
    }

    /// It is time to hedge, the local page is late, or the deadline has passed.
    pub fn on_timer(&mut self, cx: &mut Context) -> Status {
        if self.timer.has_expired(&cx.env) {
            return self.give_up(cx);
        }
        if self.awaits_local_page() && cx.env.now.mono >= self.local_due {
            self.on_late(self.route.view.me);
        } else if self.can_hedge() && cx.rpc.peers.may_hedge() {
            cx.env.stats.hedges += 1;
            self.ask_next(cx);
        }
        self.advance(cx)
    }

    /// The deadline has passed, or nobody is left to ask.
    fn give_up(&mut self, cx: &mut Context) -> Status {
        while self.query.partial && !self.pages.is_empty() {
            match self.merge(&cx.env) {
                Ok(page) => {
                    self.timer.cancel(&mut cx.env);
                    let page = (page, Agreement::Incomplete);
                    cx.env.emit(WorkerEffect::ScanReply(self.ticket, Ok(page)));
                    return Status::Done;
                }
                Err(corrupt) => self.discard(corrupt, cx),
            }
        }
        self.fail(&mut cx.env)
    }

    fn direction(&self) -> Direction {
        self.range.as_ref().map_or(Direction::Forward, |range| range.scan.direction)
    }

    fn merge(&mut self, env: &Env) -> Result<MergedPage, Corrupt> {
        let (direction, is_range) = (self.direction(), self.range.is_some());
        let (defect, opposite) = match direction {
            Direction::Forward => (SeededDefect::ShortReadForward, Direction::Backward),
            Direction::Backward => (SeededDefect::ShortReadBackward, Direction::Forward),
        };
        let end =
            common_end(&self.pages, if is_range && env.has(defect) { opposite } else { direction });
        self.stale.clear();
        self.is_divergent = false;
        let note = |key: &Key| {
            self.is_divergent = true;
            if is_range && self.stale.len() < REPAIRS_MAX {
                self.stale.push(key.clone());
            }
        };
        let mut page = merge_pages(self.route.partition, &self.pages, direction, end, note)?;
        // Peers have sent fingerprints in place of large values. Write history must recognise those, or other siblings
        // would be visible than with the values.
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

    /// Ends a scan whose page is too large. The caller repeats a query once it has room, and rereads a scan's page
    /// later.
    fn decline(&self, size: Oversized, env: &mut Env) -> Status {
        if self.range.is_none() {
            return self.fail(env);
        }
        self.timer.cancel(env);
        env.emit(WorkerEffect::Oversized(self.ticket, size));
        Status::Done
    }

    fn fail(&self, env: &mut Env) -> Status {
        let is_unconfirmed = self.pages.len() >= self.needed && self.counted() < self.needed;
        let mut failure = Failure::before(if is_unconfirmed {
            Reason::NotConfirmed
        } else {
            Reason::QuorumNotReached
        });
        failure.needed = u32::try_from(self.needed).unwrap_or(u32::MAX);
        let names = self.route.view.reads().replica_names(self.route.partition);
        for (name, (_, node)) in names.zip(&self.route.slots) {
            let answered = self
                .pages
                .iter()
                .any(|page| Some(page.from) == *node && !self.unconfirmed.contains(&page.from));
            let list = if answered { &mut failure.reached } else { &mut failure.missing };
            list.push(name.clone());
        }
        failure.reached.cold_sort();
        failure.missing.cold_sort();
        self.reply(Err(failure), env)
    }

    fn ask_next(&mut self, cx: &mut Context) {
        let node = self.candidates.remove(0);
        self.outstanding.push(node);
        let (op, ScanQuery { partition, after, bytes_max, filter, .. }) =
            (self.op, self.query.clone());
        if node == self.route.view.me {
            self.local_due = cx.env.now.mono.after_micros(cx.env.config.tuning.replica_timeout);
            let reading = Reading::LocalScan { op };
            if let Some(range) = &self.range {
                return cx.store.scan_range(partition, &range.scan, reading, &mut cx.env);
            }
            cx.store.scan_prefix(
                (Space::Records, partition),
                &filter.prefix,
                &after,
                bound_of(bytes_max).unwrap_or(bytes_max),
                reading,
                &mut cx.env,
            );
        } else {
            let message = |call| {
                if let Some(RangeQuery { scan, allowance, .. }) = self.range.clone() {
                    PeerMessage::Range(Box::new(RangeRequest { call, scan, allowance }))
                } else {
                    PeerMessage::Scan(ScanRequest { call, after, bytes_max, filter })
                }
            };
            cx.rpc.call(node, Purpose::Scan { op }, partition, None, message, &mut cx.env);
        }
    }

    /// Drops the page that holds an undecodable copy, and reports the cause.
    fn discard(&mut self, corrupt: Corrupt, cx: &mut Context) {
        let ReplicaPage { from, entries, .. } = self.pages.swap_remove(corrupt.page);
        let id = RecordId::own(self.route.partition, &corrupt.key);
        // A record in a newer format is intact, so it must neither start a rebuild nor count against the peer.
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
        // The caller uses the agreement to decide whether a page of registers shows one instant. Pages of ordinary keys
        // make no such promise.
        let is_divergent = self.is_divergent && self.route.partition.holds_registers();
        let agreement = if is_divergent { Agreement::Divergent } else { Agreement::Unanimous };
        env.emit(WorkerEffect::ScanReply(self.ticket, result.map(|page| (page, agreement))));
        Status::Done
    }
}

/// Fails the scan if it is unknown whether a value has expired.
fn check_expiry(page: MergedPage, env: &Env) -> Result<MergedPage, Failure> {
    let clock = env.expiry_clock();
    let in_doubt = page.entries.iter().any(|(_, record)| clock.cannot_judge(env.now, record));
    if in_doubt { Err(Failure::before(Reason::NotConfirmed)) } else { Ok(page) }
}
