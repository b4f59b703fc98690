//! The table of the gets, puts and scans that this node coordinates.
//!
//! [`Coordinator`] starts a request, routes each event to it, and removes it when it has ended. Read repair starts at
//! that point. Ring changes and tombstone GC wait for older requests, so they query the table too.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{ColdSort as _, Key, Mono, NodeId, Partition, RoundNumber, TraceContext};
use rustc_hash::FxHashMap;

use super::get::GetRequest;
use super::listing::Listings;
use super::origin::Origin;
use super::probe::Probes;
use super::put::PutRequest;
use super::quorum_read::QuorumRead;
use super::read_repair::ReadRepair;
use super::replication::Replication;
use super::scan::PageScan;
use super::timing::Status;
use super::write::ClientWrite;
use crate::allowance::Oversized;
use crate::defect::SeededDefect;
use crate::model::{Digest, Failure, Op, Outcome, RangeQuery, Reason, Record, ScanQuery};
use crate::step::{Page, ReadFailed, Ticket};
use crate::wire::{OfferAnswer, PlacementTag, ReadAnswer, ScanAnswer, SyncAnswer, WriteAnswer};
use crate::worker::continuation::{Incoming, OpId, RecordId, Sender, Signal, Waiter};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::{Context, Env, Route, Seeded};

/// Queries repair only while a worker has fewer requests than this, so they add nothing to an overload.
const REPAIR_BELOW_IN_FLIGHT: usize = 128;

/// Coordinates gets, puts and scans. An event for a request that has ended is ignored.
#[derive(Debug)]
pub struct Coordinator {
    requests: FxHashMap<OpId, Request>,
    last_op: u64,
    /// The number of puts in progress for each key. Read repair skips these keys, because their
    /// records are already on the way to the replicas.
    putting: HashMap<Key, u32, Seeded>,
    /// The number of puts in progress, including those that have replied and still replicate.
    puts: usize,
    /// Writes that were given up before they were applied, until the forwarder takes them.
    declined: Vec<(Origin, ClientWrite)>,
    read_repair: ReadRepair,
    pub probes: Probes,
    pub listings: Listings,
}

#[derive(Debug)]
enum Request {
    Get(Box<GetRequest>),
    Put(Box<PutRequest>),
    Scan(Box<PageScan>),
}

/// Starting requests.
impl Coordinator {
    pub fn new(env: &Env) -> Self {
        Self {
            requests: FxHashMap::default(),
            last_op: 0,
            putting: HashMap::with_hasher(env.hasher()),
            puts: 0,
            declined: vec![],
            read_repair: ReadRepair::default(),
            probes: Probes::default(),
            listings: Listings::default(),
        }
    }

    /// Why requests are refused now, or `None`. `forwarded` writes count toward the in-flight limit.
    pub(super) fn refusal(&self, forwarded: usize, env: &Env) -> Option<Reason> {
        if env.conditions.draining {
            return Some(Reason::ShuttingDown);
        }
        let is_full = self.in_flight() + forwarded >= env.config.tuning.in_flight_max;
        is_full.then_some(Reason::Overloaded)
    }

    /// Whether no more puts may start now. A put lives until its slowest replica answers, so puts
    /// may take only half of the in-flight limit: one stalled disk must not get requests refused.
    pub(super) fn is_backlogged(&self, cx: &Context) -> bool {
        cx.store.is_backlogged(&cx.env)
            || self.puts >= cx.env.config.tuning.in_flight_max.div_ceil(2)
    }

    pub(super) fn get(
        &mut self,
        origin: Origin,
        route: Arc<Route>,
        request: Op,
        deadline: Mono,
        trace: Option<TraceContext>,
        cx: &mut Context,
    ) {
        if origin.refuse_above(cx.store.cache.size_hint(route.partition, &request.key), &mut cx.env)
        {
            return;
        }
        let op = self.next_op();
        let mut get = Box::new(GetRequest::start(op, origin, route, request, deadline, trace, cx));
        let status = get.check_quorum(cx);
        self.insert(op, Request::Get(get), status, cx);
    }

    pub(super) fn put(&mut self, origin: Origin, write: ClientWrite, cx: &mut Context) {
        let partition = partition_of(&write.key, &cx.env);
        let Some(route) = cx.env.route(partition) else {
            return origin.reject(Reason::NotBootstrapped, &mut cx.env);
        };
        // Until it knows the partition's GC state, this node cannot tell which records would resurrect deleted values.
        if cx.lacks_gc_state(partition) {
            cx.ask_members_for_gc_state(partition);
            return origin.reject(Reason::RoundsUnknown, &mut cx.env);
        }
        if let Some(failure) = write.zone_refusal(&route, cx) {
            return origin.reply(Outcome::Failed(failure), &mut cx.env);
        }
        if write.lacks_replicas(&route, cx) {
            return origin.reply(Outcome::Failed(write.replica_refusal(&route, cx)), &mut cx.env);
        }
        if origin.refuse_above(cx.store.cache.size_hint(partition, &write.key), &mut cx.env) {
            return;
        }
        let op = self.next_op();
        *self.putting.entry(write.key.clone()).or_default() += 1;
        self.puts += 1;
        let (put, status) = PutRequest::start(op, origin, route, write, cx);
        self.insert(op, Request::Put(Box::new(put)), status, cx);
    }

    pub(super) fn take_declined(&mut self) -> Vec<(Origin, ClientWrite)> {
        std::mem::take(&mut self.declined)
    }

    /// Starts a scan. `forwarded` is the number of writes in flight to other coordinators.
    pub fn scan(
        &mut self,
        ticket: Ticket,
        query: ScanQuery,
        range: Option<RangeQuery>,
        deadline: Mono,
        forwarded: usize,
        cx: &mut Context,
    ) {
        let reason = match (cx.env.route(query.partition), self.refusal(forwarded, &cx.env)) {
            (Some(route), None) => {
                let op = self.next_op();
                let mut scan =
                    Box::new(PageScan::new(op, ticket, route, query, range, deadline, cx));
                let status = scan.advance(cx);
                return self.insert(op, Request::Scan(scan), status, cx);
            }
            (Some(_), Some(reason)) | (None, Some(reason @ Reason::ShuttingDown)) => reason,
            (None, _) => Reason::NotBootstrapped,
        };
        cx.env.emit(WorkerEffect::ScanReply(ticket, Err(Failure::before(reason))));
    }

    /// Starts the page of a query.
    pub fn scan_range(
        &mut self,
        ticket: Ticket,
        query: RangeQuery,
        deadline: Mono,
        forwarded: usize,
        cx: &mut Context,
    ) {
        self.scan(ticket, query.as_scan(), Some(query), deadline, forwarded, cx);
    }

    /// Reads keys on which a query's replicas differed from all replicas, which then repairs them.
    fn repair_keys(&mut self, (partition, keys): (Partition, Vec<Key>), cx: &mut Context) {
        for key in keys {
            let is_due =
                self.in_flight() < REPAIR_BELOW_IN_FLIGHT && !self.putting.contains_key(&key);
            let Some(route) = cx.env.route(partition).filter(|_| is_due) else { continue };
            let op = self.next_op();
            let mut get = Box::new(GetRequest::for_repair(op, route, key, cx));
            let status = get.check_quorum(cx);
            self.insert(op, Request::Get(get), status, cx);
        }
    }

    pub fn on_timer(&mut self, op: OpId, cx: &mut Context) {
        self.update(op, cx, |request, cx| match request {
            Request::Get(get) => get.on_timer(cx),
            Request::Put(put) => put.on_timer(cx),
            Request::Scan(scan) => scan.on_timer(cx),
        });
    }
}

/// Events of quorum reads.
impl Coordinator {
    pub fn on_local_read(
        &mut self,
        op: OpId,
        ask: usize,
        id: &RecordId,
        result: Result<Option<Bytes>, ReadFailed>,
        cx: &mut Context,
    ) {
        if let Ok(Some(stored)) = &result {
            self.check_size(op, stored.len(), cx);
        }
        self.update_read(op, cx, |read, cx| read.on_local_read(ask, id, result, cx));
    }

    /// A replica has a record of this size, which may exceed the request's allowance.
    fn check_size(&mut self, op: OpId, bytes: usize, cx: &mut Context) {
        self.update(op, cx, |request, cx| match request {
            Request::Get(get) => get.check_size(bytes, &mut cx.env),
            Request::Put(put) => put.check_size(bytes, &mut cx.env),
            Request::Scan(_) => Status::Running,
        });
    }

    pub fn on_read_reply(
        &mut self,
        op: OpId,
        ask: usize,
        sender: Sender,
        round: RoundNumber,
        answer: ReadAnswer,
        cx: &mut Context,
    ) {
        self.update_read(op, cx, |read, cx| read.on_reply(ask, sender, round, answer, cx));
    }

    pub fn on_read_late(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        if let Some(read) = self.read_mut(op)
            && read.on_late(ask)
        {
            read.schedule_resend(ask, &mut cx.env);
            self.update(op, cx, Request::on_read_progress);
        }
    }

    pub fn on_read_oversized(&mut self, op: OpId, ask: usize, size: Oversized, cx: &mut Context) {
        self.check_size(op, size.bytes(), cx);
        self.update_read(op, cx, |read, _| read.on_oversized(ask, size));
    }

    pub fn on_read_failed(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_read(op, cx, |read, _| read.on_failed(ask));
    }

    pub fn resend_read(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_read(op, cx, |read, cx| read.resend(ask, cx));
    }

    pub fn recheck_replica(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_read(op, cx, |read, cx| read.recheck(ask, cx));
    }

    pub fn on_read_repair_done(&mut self, node: NodeId, key: &Key) {
        self.read_repair.finish(node, key);
    }
}

/// Events of puts and of replication.
impl Coordinator {
    /// A local hint that a put waits for has been read.
    pub fn on_local_hint(&mut self, op: OpId, hint: &Record, cx: &mut Context) {
        self.update_put(op, cx, |put, cx| put.on_local_hint(hint, cx));
    }

    /// Applies a put to the `local` copy and sends the result to the other replicas. The caller must
    /// write what is returned to the local copy before any other task runs on it.
    #[must_use]
    pub fn apply_write(
        &mut self,
        op: OpId,
        local: &Record,
        cx: &mut Context,
    ) -> Option<(Incoming, Waiter)> {
        let Request::Put(put) = self.requests.get_mut(&op)? else { return None };
        let (status, local_write) = put.on_local_record(local, cx);
        self.remove_if_ended(op, status, cx);
        local_write
    }

    /// Whether a put can [overwrite](Self::overwrite) a local copy of which it has only the digest.
    pub fn takes_outline(&self, op: OpId) -> bool {
        matches!(self.requests.get(&op), Some(Request::Put(put)) if put.takes_outline())
    }

    /// Like [`Self::apply_write`].
    #[must_use]
    pub fn overwrite(
        &mut self,
        op: OpId,
        local: &Digest,
        cx: &mut Context,
    ) -> Option<(Incoming, Waiter)> {
        let Request::Put(put) = self.requests.get_mut(&op)? else { return None };
        put.on_local_outline(local);
        self.apply_write(op, &Record::default(), cx)
    }

    /// The local copy that a put waits for is being read from the disk.
    pub fn on_record_queued(&mut self, op: OpId, cx: &mut Context) {
        if let Some(Request::Put(put)) = self.requests.get_mut(&op) {
            put.start_disk_timer(&mut cx.env);
        }
    }

    /// Another replica was asked to read the key of a put whose local copy is late.
    pub fn on_disk_probe_reply(&mut self, op: OpId, answer: &SyncAnswer, cx: &mut Context) {
        // A replica with another placement version answers without reading, and may be faster too.
        if !matches!(answer, SyncAnswer::NotNow) {
            self.update_put(op, cx, |put, cx| put.on_faster_disk(cx));
        }
    }

    pub fn on_time_checked(&mut self, op: OpId, cx: &mut Context) {
        self.update_put(op, cx, PutRequest::on_time_checked);
    }

    /// The local copy that a put waits for could not be read.
    pub fn on_record_unreadable(&mut self, op: OpId, cx: &mut Context) {
        self.update_put(op, cx, PutRequest::on_record_unreadable);
    }

    /// Once the write is replicating, a peer that does not match its offer is sent the record as an ordinary write.
    pub fn on_offer_reply(&mut self, op: OpId, ask: usize, answer: &OfferAnswer, cx: &mut Context) {
        if !answer.is_match() {
            self.retry_replica(op, ask, cx);
        }
        self.update_offer(op, ask, answer, cx);
    }

    pub fn on_replicate_reply(
        &mut self,
        op: OpId,
        ask: usize,
        theirs: PlacementTag,
        answer: WriteAnswer,
        cx: &mut Context,
    ) {
        if cx.env.has(SeededDefect::DeleteHintOnAnyAck)
            && let WriteAnswer::Stored(hash) = answer
            && let Some(Request::Put(put)) = self.requests.get_mut(&op)
            && let Some(replication) = put.replication_mut()
        {
            replication.drop_local_hints(ask, hash, cx);
        }
        // A peer answers an offer twice: with a match, and after its commit. The second may arrive first.
        let is_stored = matches!(answer, WriteAnswer::Stored(_));
        let implied = if is_stored { OfferAnswer::Matched } else { OfferAnswer::Declined };
        // The offer goes first, because a match starts the replication that must count this acknowledgement.
        self.update_offer(op, ask, &implied, cx);
        self.update_replication(op, cx, |it, cx| it.on_reply(ask, theirs, answer, cx));
    }

    pub fn on_local_commit(&mut self, op: OpId, ask: usize, durable: bool, cx: &mut Context) {
        self.update_replication(op, cx, |it, cx| it.on_local_commit(ask, durable, cx));
    }

    /// This node has no space for the hint that it was to store.
    pub fn on_hints_full(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_replication(op, cx, |it, cx| it.on_hints_full(ask, cx));
    }

    /// The call may belong to an offer or to replication, and only the write's current stage reacts. For an offer, a
    /// call that is late or has failed counts as declined.
    pub fn on_replicate_late(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_replication(op, cx, |it, cx| it.on_late(ask, cx));
        self.update_offer(op, ask, &OfferAnswer::Declined, cx);
    }

    pub fn on_replicate_overdue(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_replication(op, cx, |it, cx| it.on_overdue(ask, cx));
    }

    pub fn on_replicate_failed(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_replication(op, cx, |it, cx| it.on_failed(ask, cx));
        self.update_offer(op, ask, &OfferAnswer::Declined, cx);
    }

    pub fn retry_replica(&mut self, op: OpId, ask: usize, cx: &mut Context) {
        self.update_replication(op, cx, |it, cx| it.retry(ask, cx));
    }
}

/// Events of scans.
impl Coordinator {
    pub fn on_local_scan(&mut self, op: OpId, result: Result<Page, ReadFailed>, cx: &mut Context) {
        self.update_scan(op, cx, |scan, cx| scan.on_local_page(result, cx));
    }

    pub fn on_scan_reply(
        &mut self,
        op: OpId,
        sender: Sender,
        answer: ScanAnswer,
        cx: &mut Context,
    ) {
        self.update_scan(op, cx, |scan, cx| scan.on_reply(sender, answer, cx));
    }

    pub fn on_scan_oversized(&mut self, op: OpId, size: Oversized, cx: &mut Context) {
        self.update_scan(op, cx, |scan, _| scan.on_oversized(size));
    }

    pub fn on_scan_late(&mut self, op: OpId, node: NodeId, cx: &mut Context) {
        self.update_scan(op, cx, |scan, _| scan.on_late(node));
    }

    pub fn on_scan_failed(&mut self, op: OpId, node: NodeId, cx: &mut Context) {
        self.update_scan(op, cx, |scan, _| scan.stop_awaiting(node));
    }
}

/// Events that concern every request.
impl Coordinator {
    /// The first step of a view change, which has no effects: notes the versions that have retired,
    /// and withdraws the acknowledgements of `fenced` nodes before anything can rely on them.
    pub fn note_view(&mut self, fenced: &[NodeId], env: &Env) {
        let replications = self.requests.values_mut().filter_map(Request::replication_mut);
        replications.for_each(|replication| replication.note_view(fenced, env));
    }

    /// The second step: asks other nodes in place of those that were replaced or force-removed.
    pub fn on_nodes_fenced(&mut self, fenced: &[NodeId], cx: &mut Context) {
        let ops = self.sorted_ops();
        for &op in &ops {
            if self.read_mut(op).is_some_and(|read| read.discard(fenced)) {
                self.update(op, cx, Request::on_read_progress);
            }
        }
        for op in ops {
            if self.replication_mut(op).is_some_and(|it| it.replace_fenced(fenced, cx)) {
                self.update(op, cx, Request::on_write_progress);
            }
        }
    }

    /// The last step: a write may have its quorum now that versions have retired, and replicas that
    /// refused a record because this node was behind are asked again.
    pub fn on_view_applied(&mut self, cx: &mut Context) {
        for op in self.sorted_ops() {
            if self.replication_mut(op).is_some_and(|it| it.acks().has_retired_versions()) {
                self.update(op, cx, Request::on_write_progress);
            }
        }
        for (op, ask) in self.take_behind(|_| true) {
            self.retry_replica(op, ask, cx);
        }
    }

    /// Gives up the records that were to be sent to `node` after the next view change.
    pub fn on_peer_away(&mut self, node: NodeId, cx: &mut Context) {
        for (op, ask) in self.take_behind(|asked| asked == node) {
            self.on_replicate_failed(op, ask, cx);
        }
    }

    /// A replica has lost data of a partition. Requests that have not replied no longer rely on what
    /// it stored.
    pub fn on_replica_loss(&mut self, node: NodeId, partition: Partition, cx: &mut Context) {
        let requests = self.requests.iter().filter(|(_, it)| it.route().partition == partition);
        let mut ops: Vec<OpId> = requests.map(|(op, _)| *op).collect();
        ops.cold_sort();
        for op in ops {
            match self.requests.get_mut(&op) {
                Some(Request::Get(get)) => get.on_replica_loss(node, cx),
                Some(Request::Put(put)) => put.on_replica_loss(node, cx),
                Some(Request::Scan(_)) | None => {}
            }
        }
    }

    /// The same for this node's own copy.
    pub fn on_local_loss(&mut self, partition: Partition, cx: &mut Context) {
        if let Some(me) = cx.env.view().map(|view| view.me) {
            self.on_replica_loss(me, partition, cx);
        }
    }

    /// Treats what the partition's requests hold as dating from GC round `round` at the latest.
    pub fn lower_gc_round(&mut self, partition: Partition, round: RoundNumber) {
        for request in self.requests.values_mut().filter(|it| it.route().partition == partition) {
            match request {
                Request::Get(get) => get.lower_round(round),
                Request::Put(put) => put.lower_round(round),
                Request::Scan(scan) => scan.lower_round(round),
            }
        }
    }
}

/// What other components need to know about the requests in flight.
impl Coordinator {
    pub fn in_flight(&self) -> usize {
        self.requests.len()
    }

    pub fn deadline(&self, op: OpId) -> Option<Mono> {
        self.requests.get(&op).map(|request| match request {
            Request::Get(get) => get.deadline(),
            Request::Put(put) => put.deadline(),
            Request::Scan(scan) => scan.deadline(),
        })
    }

    /// Whether any request may hold a record of the partition from before a GC round. The round must wait for it, or
    /// the request could write collected values back.
    pub fn holds_record_before(&self, partition: Partition, round: RoundNumber) -> bool {
        let mut requests = self.requests.values().filter(|it| it.route().partition == partition);
        requests.any(|request| match request {
            Request::Get(get) => get.read().round() < round,
            Request::Put(put) => put.round() < round,
            Request::Scan(scan) => scan.round() < round,
        })
    }

    /// The view epoch of each request that may write, in no particular order. This node must not acknowledge a
    /// placement version while a write ignores it, because the transfers could miss that write.
    pub fn write_epochs(&self) -> impl Iterator<Item = u64> {
        let writes = self.requests.values().filter(|request| match request {
            Request::Get(get) => get.is_strict(),
            Request::Put(_) => true,
            Request::Scan(_) => false,
        });
        writes.map(|request| request.route().epoch)
    }

    /// The placement version of each request that may still read, in no particular order. It must stay live meanwhile,
    /// so that its replicas receive every write.
    pub fn read_placements(&self) -> impl Iterator<Item = PlacementTag> {
        let reads = self.requests.values().filter(|request| match request {
            Request::Get(get) => !get.has_replied(),
            Request::Put(put) => !put.is_applied(),
            Request::Scan(_) => true,
        });
        let others = self.probes.placements().chain(self.listings.placements());
        reads.map(|request| request.route().view.reads().tag()).chain(others)
    }
}

impl Coordinator {
    fn next_op(&mut self) -> OpId {
        self.last_op += 1;
        OpId(self.last_op)
    }

    fn sorted_ops(&self) -> Vec<OpId> {
        let mut ops: Vec<OpId> = self.requests.keys().copied().collect();
        // The order of the hash map must not reach the effects, or a run could not be reproduced.
        ops.cold_sort();
        ops
    }

    fn read_mut(&mut self, op: OpId) -> Option<&mut QuorumRead> {
        self.requests.get_mut(&op)?.read_mut()
    }

    fn replication_mut(&mut self, op: OpId) -> Option<&mut Replication> {
        self.requests.get_mut(&op)?.replication_mut()
    }

    fn take_behind(&mut self, include: impl Fn(NodeId) -> bool) -> Vec<(OpId, usize)> {
        let mut behind = vec![];
        for (&op, request) in &mut self.requests {
            let asks = request.replication_mut().map(|it| it.take_behind(&include));
            behind.extend(asks.into_iter().flatten().map(|ask| (op, ask)));
        }
        behind.cold_sort();
        behind
    }

    fn update_read(
        &mut self,
        op: OpId,
        cx: &mut Context,
        event: impl FnOnce(&mut QuorumRead, &mut Context),
    ) {
        self.update(op, cx, |request, cx| {
            let Some(read) = request.read_mut() else { return Status::Running };
            event(read, cx);
            request.on_read_progress(cx)
        });
    }

    fn update_replication(
        &mut self,
        op: OpId,
        cx: &mut Context,
        event: impl FnOnce(&mut Replication, &mut Context),
    ) {
        self.update(op, cx, |request, cx| {
            let Some(replication) = request.replication_mut() else { return Status::Running };
            event(replication, cx);
            request.on_write_progress(cx)
        });
    }

    fn update_offer(&mut self, op: OpId, ask: usize, answer: &OfferAnswer, cx: &mut Context) {
        self.update_put(op, cx, |put, cx| put.on_offer_reply(ask, answer, cx));
    }

    fn update_put(
        &mut self,
        op: OpId,
        cx: &mut Context,
        event: impl FnOnce(&mut PutRequest, &mut Context) -> Status,
    ) {
        self.update(op, cx, |request, cx| {
            if let Request::Put(put) = request { event(put, cx) } else { Status::Running }
        });
    }

    fn update_scan(
        &mut self,
        op: OpId,
        cx: &mut Context,
        event: impl FnOnce(&mut PageScan, &mut Context),
    ) {
        self.update(op, cx, |request, cx| {
            let Request::Scan(scan) = request else { return Status::Running };
            event(scan, cx);
            scan.advance(cx)
        });
    }

    fn update(
        &mut self,
        op: OpId,
        cx: &mut Context,
        event: impl FnOnce(&mut Request, &mut Context) -> Status,
    ) {
        if let Some(request) = self.requests.get_mut(&op) {
            let status = event(request, cx);
            self.remove_if_ended(op, status, cx);
        }
    }

    fn insert(&mut self, op: OpId, request: Request, status: Status, cx: &mut Context) {
        self.requests.insert(op, request);
        self.remove_if_ended(op, status, cx);
    }

    fn remove_if_ended(&mut self, op: OpId, status: Status, cx: &mut Context) {
        if status == Status::Running {
            return;
        }
        match self.requests.remove(&op) {
            Some(Request::Get(get))
                if !get.read().is_unanimous() && !self.putting.contains_key(get.read().key()) =>
            {
                self.read_repair.repair(get.read(), cx);
            }
            Some(Request::Put(mut put)) if status == Status::NeedsValues => {
                let op = self.next_op();
                let status = put.restart(op, cx);
                self.insert(op, Request::Put(put), status, cx);
            }
            Some(Request::Put(mut put)) => {
                put.close_offer(cx);
                if let Some(replication) = put.replication_mut() {
                    replication.report_missed(&mut cx.env);
                }
                self.puts -= 1;
                if let Some((key, count @ 2..)) = self.putting.remove_entry(put.key()) {
                    self.putting.insert(key, count - 1);
                }
                if status == Status::Declined {
                    self.declined.extend(put.decline(&mut cx.env));
                    cx.env.signal(Signal::WriteDeclined);
                }
            }
            Some(Request::Scan(scan)) => self.repair_keys(scan.into_stale(), cx),
            Some(Request::Get(_)) | None => {}
        }
    }
}

impl Request {
    fn route(&self) -> &Route {
        match self {
            Self::Get(get) => get.read().route(),
            Self::Put(put) => put.route(),
            Self::Scan(scan) => scan.route(),
        }
    }

    fn read_mut(&mut self) -> Option<&mut QuorumRead> {
        match self {
            Self::Get(get) => Some(get.read_mut()),
            Self::Put(put) => put.read_mut(),
            Self::Scan(_) => None,
        }
    }

    fn replication_mut(&mut self) -> Option<&mut Replication> {
        match self {
            Self::Get(get) => get.replication_mut(),
            Self::Put(put) => put.replication_mut(),
            Self::Scan(_) => None,
        }
    }

    fn on_read_progress(&mut self, cx: &mut Context) -> Status {
        match self {
            Self::Get(get) => get.on_read_progress(cx),
            Self::Put(put) => put.on_read_progress(cx),
            Self::Scan(_) => Status::Running,
        }
    }

    fn on_write_progress(&mut self, cx: &mut Context) -> Status {
        if let Some(replication) = self.replication_mut() {
            replication.seek_second_zone(cx);
        }
        match self {
            Self::Get(get) => get.on_write_progress(&mut cx.env),
            Self::Put(put) => {
                put.verify_copies(cx);
                put.on_write_progress(&mut cx.env)
            }
            Self::Scan(_) => Status::Running,
        }
    }
}

fn partition_of(key: &Key, env: &Env) -> Partition {
    key.partition(env.view().map_or(1, |view| view.partitions()))
}
