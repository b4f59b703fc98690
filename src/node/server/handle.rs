//! A running node, as its services see it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::metrics::{Page, process};
use coterie_base::sync::lock;
use coterie_base::{ClusterId, InsertAll as _, Key, Mono, NodeId, Now, Partition, Wall};
use coterie_health::top::merge;
use coterie_health::top::slow_log::SlowLog;
use coterie_health::top::traffic::Traffic;
use coterie_health::{awaits_witness, from_core};
use coterie_proto::{
    AcceptedRollback, ClusterView, CollectRequest, InspectRegisterResponse, MemberStatus,
    NodeReport, StatusResponse,
};
use coterie_protocol::control::{
    AdminCommand, Agreed, Control, ControlInput, FeatureReport, NotReady, PolicyChange, Refusal,
};
use coterie_protocol::model::register::{RegisterError, RegisterResult};
use coterie_protocol::model::{
    Clocks, Consistency, Failure, Listing, NameQuery, Op, Outcome, ProbeQuery, RangeScan,
    ScanQuery, register,
};
use coterie_protocol::ring::{Placement, View};
use coterie_protocol::step::{MergedPage, ReadFailed};
use coterie_protocol::worker::inspect::Inspection;
use coterie_store::{Beat, Store};
use futures_util::stream::{self, FuturesUnordered, Stream, StreamExt as _};
use serde_json::json;
use tokio::sync::Notify;

use super::health::collector::{self, Collector, LocalNode};
use super::health::disk_watch::{self, DiskWatch, STUCK_AFTER};
use super::health::majority::{MajorityLatch, QuorumCache, missing_members, no_majority};
use super::health::strict::{CutOff, has_intact_peer};
use super::health::watched_store::WatchedStore;
use super::health::{availability, healing, node_reports, own_report, rollback};
use super::host::Host;
use super::lifecycle::wires::{Completions, Switchboard};
use super::requests::window::Backpressure;
use super::requests::{Requests, inspect, inspect_register, micros};
use super::telemetry::capacity;
use super::telemetry::metrics::{self, Meters, OldestHint};
use super::top::collect;
use super::top::recorder::Recorder;
use crate::config::budget::Budget;
use crate::config::{Config, Seed};
use crate::gossip::Outlet;
use crate::ports::Pool;
use crate::ports::cache::Cache;
use crate::ports::calls::Calls;
use crate::ports::held_hints::HintsHeld;
use crate::ports::node::{
    Administration, ClusterState, DataPath, NodeApi, PolicyFailure, Readiness, Scanned, Trace,
};
use crate::security::Security;
use crate::telemetry::Traces;

/// The node is not ready for this long after the store has refused a commit for lack of space.
const REFUSED_FOR: Duration = Duration::from_secs(10);
/// Below this size, the tables do not show what a partition holds, because as much may be only in the journal.
const TABLE_BYTES_TELLING: u64 = 128 << 20;

/// When each loop turned last, in microseconds of the node's clock.
pub(super) struct Beats {
    pub(super) data: Arc<AtomicU64>,
    pub(super) gossip: Arc<AtomicU64>,
}

struct Shared {
    settings: Config,
    security: Option<Security>,
    node: Arc<Switchboard>,
    completions: Arc<Completions>,
    beats: Beats,
    meters: Meters,
    /// For whoever looks at what is stored: only ever read.
    store: Arc<WatchedStore>,
    disk: Mutex<DiskWatch>,
    /// Hints are counted by one at a time: it reads all of them.
    counting: tokio::sync::Mutex<()>,
    window: Backpressure,
    top: Cache<Arc<merge::Reports>>,
    majority: MajorityLatch,
    quorums: QuorumCache,
    cut_off: CutOff,
}

/// A running node. Cheap to clone; outlives the node, and then says that it has stopped.
#[derive(Clone)]
pub struct NodeHandle(Arc<Shared>);

impl NodeHandle {
    pub(super) fn new(
        settings: Config,
        security: Option<Security>,
        node: Arc<Switchboard>,
        completions: Arc<Completions>,
        beats: Beats,
        store: Arc<WatchedStore>,
        window: Backpressure,
    ) -> Self {
        let (meters, disk, counting, majority) = Default::default();
        Self(Arc::new(Shared {
            top: Cache::default(),
            settings,
            security,
            node,
            completions,
            beats,
            meters,
            store,
            disk,
            counting,
            window,
            majority,
            quorums: QuorumCache::default(),
            cut_off: CutOff::default(),
        }))
    }

    /// Requests under way.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.0.node.host.stats().in_flight
    }

    /// Runs the store's upkeep, and tells the workers what follows from it: whether the disk is full or low, and how
    /// much memory the block cache has taken from their record caches. It may wait for the disk.
    pub(super) fn tidy_store(&self) {
        self.0.store.tidy();
        let is_full = self.0.store.reserve().is_some_and(|it| it.is_full);
        self.0.node.host.set_disk_space(is_full, is_full || self.is_disk_low());
        if let growth @ 1.. = self.0.store.cache_growth() {
            let bytes = Budget::of(&self.0.settings).memory.record_cache_after(growth);
            self.0.node.host.shrink_record_cache(bytes);
        }
    }

    pub(super) fn is_disk_low(&self) -> bool {
        own_report::disk(&*self.0.store, &self.0.settings.node.data)
            .is_some_and(|it| from_core::disk_use(it).is_low())
    }

    pub(super) fn settings(&self) -> &Config {
        &self.0.settings
    }

    pub(super) fn switchboard(&self) -> &Switchboard {
        &self.0.node
    }

    /// Checks whether the disk hangs, and returns why the node must stop, if it must. Call it once
    /// every [`disk_watch::CHECK_EVERY`].
    pub(super) fn check_disk(&self) -> Option<&'static str> {
        let read = self.0.store.check(disk_watch::CHECK_EVERY);
        let committer = self.0.node.committer.beat();
        lock(&self.0.disk).check(committer, read)
    }

    /// Whether it keeps anything for others.
    pub(super) fn holds_hints(&self) -> bool {
        self.0.node.host.stats().hints_held > 0
    }

    /// Where the age of the oldest hint is noted.
    pub(super) fn oldest_hint(&self) -> &OldestHint {
        &self.0.meters.oldest_hint
    }

    /// Why the node cannot serve every kind of request now.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        self.why_not_ready().map(|why| why.text)
    }

    fn why_not_ready(&self) -> Option<NotReady> {
        let shared = &*self.0;
        let refused = shared.completions.refused();
        let is_full = refused.is_some_and(|at| age(shared.node.clock.mono(), at) < REFUSED_FOR);
        let full = || is_full.then(NotReady::disk_full);
        self.obstacle().or_else(full)
    }

    /// Says so if this node waits for a *witness*: a member that can confirm that its disk was not rolled back. Such a
    /// node still coordinates requests and stores writes, so only probes call it not ready.
    fn own_wait_for_witness(&self) -> Option<String> {
        let witnesses = from_core::awaited_witnesses(&self.core());
        (!witnesses.is_empty()).then(|| format!("this node {}", awaits_witness(&witnesses)))
    }

    pub(super) fn has_reached_majority(&self) -> bool {
        self.0.majority.update(&self.core())
    }

    /// Times how long the node has been cut off, and signals the ports to disconnect their clients while that lasts.
    pub(super) fn check_cut_off(&self) {
        let is_cut = !self.reaches_all_members()
            && self.0.quorums.is_cut_off(&self.placements(), &self.members());
        if self.0.cut_off.observe(is_cut, Instant::now()) {
            self.0.cut_off.disconnect.notify_waiters();
        }
    }

    pub(super) fn is_on_kubernetes(&self) -> bool {
        self.0.settings.on_kubernetes
    }

    pub(super) fn pod_grace(&self) -> Option<Duration> {
        self.0.settings.pod_grace
    }

    pub(super) fn reaches_all_members(&self) -> bool {
        self.core().reaches_all_members()
    }

    pub(super) fn members(&self) -> Vec<MemberStatus> {
        let members = self.core().members(self.0.node.clock.now());
        members.into_iter().map(from_core::member_status).collect()
    }

    pub(super) fn seeds(&self) -> &[Seed] {
        &self.0.settings.bootstrap.seeds
    }

    /// Why the node cannot even serve reads and deletes.
    fn obstacle(&self) -> Option<NotReady> {
        let shared = &*self.0;
        if let Some(reason) = shared.node.ending.reason() {
            return Some(NotReady::other(format!("the node has failed: {reason}")));
        }
        if let Some(hang) = lock(&shared.disk).hang() {
            return Some(NotReady::other(hang));
        }
        // This waits for the workers' locks. Doing that while the control core is locked would delay gossip.
        let serves = shared.node.host.is_serving();
        let core = self.core();
        let not_ready = core.why_not_ready();
        let waits = core.cluster().is_some() && !serves;
        not_ready.or_else(|| {
            waits.then(|| NotReady::other("the node is loading its partition state from disk"))
        })
    }

    pub(super) fn host(&self) -> &Host {
        &self.0.node.host
    }

    fn requests(&self, timeout: Duration) -> Requests<'_> {
        let start = Instant::now();
        // An `Instant` cannot hold every duration.
        let deadline = start + timeout.min(Duration::from_secs(u32::MAX.into()));
        Requests { host: &self.0.node.host, window: &self.0.window, deadline, start }
    }

    pub(super) fn core(&self) -> MutexGuard<'_, Control> {
        // A core that panicked stops the node; reports may still look at it.
        lock(&self.0.node.core)
    }
}

impl LocalNode for NodeHandle {
    fn id(&self) -> NodeId {
        self.0.node.me
    }

    fn collector(&self) -> &Collector {
        &self.0.node.collector
    }

    fn outlet(&self) -> &impl Outlet {
        &*self.0.node
    }

    fn store(&self) -> Arc<dyn Store> {
        self.0.store.clone()
    }

    fn recorder(&self) -> Arc<Recorder> {
        self.host().recorder().clone()
    }

    fn accept_own_rollback(&self) {
        self.0.node.mailbox.input(ControlInput::AcceptRollback);
    }
}

impl ClusterState for NodeHandle {
    fn cluster(&self) -> Option<(ClusterId, u16)> {
        self.0.node.host.view().map(|view| (view.cluster, view.partitions()))
    }

    fn view(&self) -> Option<Arc<View>> {
        self.0.node.host.view()
    }

    fn placements(&self) -> Vec<Arc<Placement>> {
        self.core().live_placements()
    }

    fn expiry_time(&self) -> Wall {
        let now = self.0.node.clock.now();
        self.view().map_or(Wall(0), |view| view.expiry_clock().earliest(now))
    }

    fn clocks(&self) -> Clocks {
        Clocks::of(self.view().as_deref(), self.0.node.clock.now())
    }

    fn cluster_time(&self) -> Wall {
        let now = self.0.node.clock.now();
        self.view().map_or(now, |view| view.expiry_clock().correct(now)).wall
    }

    fn distance_micros(&self) -> u64 {
        self.0.node.host.distance_micros()
    }

    fn status(&self) -> StatusResponse {
        let shared = &*self.0;
        let (not_ready, view, mut stats) =
            (self.why_not_ready(), shared.node.host.view(), shared.node.host.stats());
        let now = shared.node.clock.now();
        let (members, new_id, change) = {
            let core = self.core();
            (core.members(now), core.new_node_id(), core.change_report(now))
        };
        let members: Vec<_> = members.into_iter().map(from_core::member_status).collect();
        let repair = shared.node.host.repair_report();
        shared.meters.calls.add_uncounted_traffic(&mut stats);
        let lost = stats.partitions_rebuilding;
        let rebuilding = rebuilding(lost, repair.partitions, new_id, &members, now);
        let placement = view.as_ref().map(|view| &view.newest().placement);
        let tables = shared.store.space().map_or(0, |space| space.tables);
        StatusResponse {
            node_id: shared.node.me.to_string(),
            name: shared.settings.node.name.to_string(),
            cluster_id: view.as_ref().map_or_default(|view| view.cluster.to_string()),
            cluster_name: shared.settings.cluster.name.clone(),
            placement_number: placement.map_or(0, |placement| placement.tag.number),
            placement_hash: placement.map_or_else(String::new, |p| format!("{:016x}", p.tag.hash)),
            replicas: placement.map_or(0, |placement| placement.replicas.into()),
            partitions: placement.map_or(0, |placement| placement.partitions.into()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            rebuilding: rebuilding.unwrap_or_default(),
            durability: shared.settings.storage.durability.name().into(),
            members,
            counters: Some(from_core::counters(&stats)),
            partition_bytes: partition_bytes(tables, repair.partitions),
            sync_bytes_per_second: shared.settings.anti_entropy.bytes_per_second,
            repair: Some(from_core::repair(&repair)),
            change: Some(from_core::change(change)),
            synced_commit: shared.node.committer.synced().0,
            uptime_ms: shared.node.clock.uptime_ms(),
            ..from_core::readiness(not_ready)
        }
    }

    fn features(&self) -> FeatureReport {
        self.core().feature_report()
    }

    fn report(&self) -> NodeReport {
        let Shared { node, meters, store, settings, security, .. } = &*self.0;
        NodeReport {
            status: Some(self.status()),
            security: security.as_ref().map(Security::posture),
            ..own_report::read(node, &meters.calls, &**store, settings)
        }
    }

    fn last_reports(&self) -> BTreeMap<String, NodeReport> {
        let peers = self.collector().calls.last_reports().into_iter();
        let all = peers.chain([(self.id(), self.report())]);
        all.map(|(id, report)| (id.to_string(), report)).insert_all()
    }
}

impl DataPath for NodeHandle {
    async fn get(&self, op: Op, timeout: Duration, trace: Trace) -> Outcome {
        self.requests(timeout).one(op, trace).await
    }

    fn get_each(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Trace,
    ) -> impl Stream<Item = (usize, Outcome)> + Send {
        let begun = stream::once(self.requests(timeout).begin(ops, trace));
        begun.flat_map(move |replies| {
            let outcomes = replies.into_iter().enumerate().map(|(at, reply)| async move {
                let outcome = reply.await;
                self.0.meters.calls.count_keys_read(std::iter::once(&outcome));
                (at, outcome)
            });
            outcomes.collect::<FuturesUnordered<_>>()
        })
    }

    async fn put(&self, op: Op, timeout: Duration, trace: Trace) -> Outcome {
        self.requests(timeout).one(op, trace).await
    }

    async fn put_many(&self, ops: Vec<Op>, timeout: Duration, trace: Trace) -> Vec<Outcome> {
        let outcomes = self.requests(timeout).many(ops, trace).await;
        self.0.meters.calls.count_keys_written(outcomes.iter());
        outcomes
    }

    async fn registers(
        &self,
        requests: Vec<(register::Request, Trace)>,
        timeout: Duration,
    ) -> Vec<RegisterResult> {
        self.requests(timeout).registers(requests).await
    }

    async fn reserve(&self, claims: &[register::Claim]) -> Vec<register::Reservation> {
        // A request that waits for room would keep its place empty.
        if !self.0.window.has_room() {
            return vec![register::Reservation::Busy; claims.len()];
        }
        self.0.node.host.reserve(claims).await
    }

    fn release(&self, places: Vec<register::Place>) {
        self.0.node.host.release(places);
    }

    async fn run_keyless(
        &self,
        program: register::Program,
        time: register::Time,
        timeout: Duration,
    ) -> Option<Bytes> {
        self.requests(timeout).keyless(program, time).await
    }

    async fn scan(&self, query: ScanQuery, timeout: Duration) -> Scanned {
        self.requests(timeout).page(query).await
    }

    async fn range(
        &self,
        partition: Partition,
        scan: RangeScan,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<MergedPage, Failure> {
        self.requests(timeout).range(partition, scan, consistency).await
    }

    async fn empty_partitions(&self, query: ProbeQuery, timeout: Duration) -> Vec<Partition> {
        self.0.node.host.probe(query, micros(timeout)).await
    }

    async fn names(&self, query: NameQuery, timeout: Duration) -> Listing {
        self.0.node.host.list(query, micros(timeout)).await
    }

    fn traffic(&self) -> &Traffic {
        &self.host().recorder().traffic
    }

    fn slow_log(&self) -> &Arc<SlowLog> {
        &self.host().recorder().slow
    }

    fn pool(&self) -> &Arc<Pool> {
        self.0.window.pool()
    }
}

impl Readiness for NodeHandle {
    fn not_ready(&self) -> Option<String> {
        NodeHandle::not_ready(self).or_else(|| self.own_wait_for_witness())
    }

    fn wait_for_witness(&self) -> Option<String> {
        self.own_wait_for_witness().or_else(|| rollback::waiting_peer(self))
    }

    fn not_serving(&self) -> Option<String> {
        let alone = || {
            (!self.has_reached_majority()).then(|| no_majority(&self.placements(), &self.members()))
        };
        self.obstacle().map(|why| why.text).or_else(alone)
    }

    fn disruption(&self) -> Option<String> {
        let StatusResponse { members, rebuilding, .. } = self.status();
        let rebuilding = Some(rebuilding).filter(|it| !it.is_empty());
        // Being cut off counts only once it has lasted. Until then, only a rebuild is reported.
        if !self.0.quorums.is_cut_off(&self.placements(), &members) {
            // If all members rebuild, they still accept writes, and clients have no better choice.
            let reports = || self.collector().calls.last_reports();
            rebuilding.filter(|_| has_intact_peer(self.id(), &members, &reports()))
        } else if self.0.cut_off.has_lasted() {
            let missing = missing_members(&self.placements(), &members);
            Some(format!("the node is cut off from {}", missing.join(", ")))
        } else {
            rebuilding
        }
    }

    fn stuck(&self) -> Option<String> {
        let shared = &*self.0;
        let now = shared.node.clock.mono();
        let loops = [("data path", &shared.beats.data), ("gossip thread", &shared.beats.gossip)];
        for (name, beat) in loops {
            let still = age(now, Mono(beat.load(Ordering::Relaxed)));
            if still > STUCK_AFTER {
                return Some(format!("the {name} has made no progress for {} s", still.as_secs()));
            }
        }
        match shared.node.committer.beat() {
            Beat::Working(still) if still > STUCK_AFTER => {
                Some(format!("the committer has made no progress for {} s", still.as_secs()))
            }
            Beat::Ended => Some("the committer has stopped".into()),
            Beat::Idle | Beat::Working(_) => lock(&shared.disk).hang(),
        }
    }

    fn is_loading(&self) -> bool {
        self.host().view().is_none() || !self.host().is_serving()
    }

    fn reaches_majority(&self) -> bool {
        let reports = || self.collector().calls.last_reports();
        self.0.quorums.has_most(&self.placements(), self.members(), reports)
    }

    fn disconnect_signal(&self) -> Option<Arc<Notify>> {
        self.is_on_kubernetes().then(|| self.0.cut_off.disconnect.clone())
    }
}

impl Administration for NodeHandle {
    async fn inspect(&self, view: Arc<View>, key: Key) -> Result<Inspection, ReadFailed> {
        inspect::key(self.0.store.clone(), view, key).await
    }

    async fn inspect_register(
        &self,
        key: register::RegisterKey,
    ) -> Result<InspectRegisterResponse, RegisterError> {
        inspect_register::collect(self, key).await
    }

    async fn hints(&self, limit: Duration) -> Result<HintsHeld, ReadFailed> {
        let _one = self.0.counting.lock().await;
        inspect::hints(self.0.store.clone(), limit).await
    }

    async fn admin_command(&self, command: AdminCommand) -> Result<Agreed, Refusal> {
        // If the running change waits for a full disk, another may start before it ends.
        if self.view().is_some_and(|view| view.is_changing()) {
            node_reports::refresh(self, &self.0.node).await;
        }
        self.0.node.admin_commands.give(command, &self.0.node.mailbox).await
    }

    async fn change_policy(&self, change: PolicyChange) -> Result<(), PolicyFailure> {
        healing::change_policy(&self.0.node, change).await
    }

    async fn accept_rollback(&self) -> Result<Vec<AcceptedRollback>, String> {
        rollback::accept(self).await
    }

    async fn cluster_view(
        &self,
        request: CollectRequest,
        max_age: Option<Duration>,
    ) -> ClusterView {
        collector::view(self, request, max_age).await
    }

    async fn top(&self) -> Arc<merge::Reports> {
        collect::all(self, &self.0.top).await
    }

    fn gossip(&self) -> serde_json::Value {
        let report = self.core().gossip_report(self.0.node.clock.now());
        let mut report = json!(report);
        report["datagrams"] = json!(self.0.node.mailbox.report());
        report["streams"] = json!(self.0.node.peers.report());
        report
    }
}

impl NodeApi for NodeHandle {
    fn security(&self) -> Option<Security> {
        self.0.security.clone()
    }

    fn calls(&self) -> Arc<Calls> {
        self.0.meters.calls.clone()
    }

    fn traces(&self) -> Traces {
        self.0.node.host.traces()
    }

    fn metrics(&self) -> Page {
        let (node, meters) = (&self.0.node, &self.0.meters);
        let (report, mut page) = (self.report(), Page::default());
        let status = report.status.clone().unwrap_or_default();
        metrics::node(&status, self.stuck().is_some(), &mut page);
        metrics::cluster(&status, self.view().as_deref(), &mut page);
        if let Some(gauges) = availability::gauges(self, &report) {
            metrics::availability(gauges, &mut page);
        }
        let help = "Cluster feature level whose formats this node writes.";
        page.gauge("coterie_feature_level", help, u32::from(self.features().level));
        meters.calls.write(&mut page);
        metrics::workers(&node.host.stats(), &mut page);
        let help = "Writes without a context that were acknowledged although they did not read, or \
                    were not stored by, a majority of their replicas.";
        page.counter("coterie_writes_unchecked_total", help, node.host.unchecked_writes());
        node.host.slow_nodes().write_metrics(node.host.view().as_deref(), &mut page);
        metrics::registers(node.host.register_stats(), &mut page);
        metrics::repair(&node.host.repair_report(), &mut page);
        metrics::hint_age(meters.oldest_hint.age(node.clock.now().wall), &mut page);
        let skew_ms = self.core().clock_skew_ms(node.clock.now());
        metrics::clock_skew(skew_ms, self.0.settings.clock.max_skew, &mut page);
        let change = self.core().change_report(node.clock.now());
        metrics::change(&change, &mut page);
        metrics::committer(&node.committer, &mut page);
        metrics::store(&*self.0.store, &mut page);
        let help = "Point reads that were not cached, and ran on a reader thread.";
        page.counter("coterie_store_reads_deferred_total", help, node.host.deferred_reads());
        let help = "The memory budget in effect (memory.budget), in bytes.";
        page.gauge("coterie_memory_budget_bytes", help, self.0.settings.memory.bytes());
        let parts = [self.0.store.memory(), node.host.memory(), vec![node.peers.memory()]];
        metrics::memory(parts.concat(), &mut page);
        self.pool().write_metrics(&mut page);
        metrics::streams(&node.peers.report(), &mut page);
        metrics::datagrams(&node.mailbox.report(), node.mailbox.stalls(), &mut page);
        if let Some(sessions) = node.peers.sessions() {
            sessions.write_metrics(&mut page);
        }
        metrics::members(&status.members, &status.node_id, &mut page);
        metrics::rollback(report.replica.as_ref(), &mut page);
        capacity::write(&report, self.view().as_deref(), &mut page);
        let changes = self.core().membership_changes();
        capacity::membership(changes, &mut page);
        metrics::security(self.0.security.as_ref(), &mut page);
        process(&mut page);
        page
    }
}

/// What a partition holds, on average; 0 if that cannot be told.
fn partition_bytes(tables: u64, partitions: u64) -> u64 {
    if tables < TABLE_BYTES_TELLING { 0 } else { tables.checked_div(partitions).unwrap_or(0) }
}

/// Describes the rebuild of `lost` partitions, if there are any. `new_id` has the time at which this node got a new
/// node ID, and the ID that it had before.
fn rebuilding(
    lost: u64,
    partitions: u64,
    new_id: Option<(Wall, NodeId)>,
    members: &[MemberStatus],
    now: Now,
) -> Option<String> {
    if lost == 0 {
        return None;
    }
    // A partition that has just moved away may still count as lost, so `lost` can exceed `partitions`.
    let all = partitions.max(lost);
    let mut sentence = format!(
        "{lost} of {all} partitions are being rebuilt and do not count toward read quorums"
    );
    if let Some((since, old)) = new_id {
        let seconds = now.wall.0.saturating_sub(since.0) / 1000;
        sentence = format!("{sentence}; started {seconds} s ago; the old node ID {old} is fenced");
    }
    let absent = members.iter().filter(|member| member.home && !member.reachable);
    let absent: Vec<&str> = absent.map(|member| member.name.as_str()).collect();
    if !absent.is_empty() {
        sentence = format!("{sentence}; waiting for {} to start", absent.join(", "));
    }
    Some(sentence)
}

fn age(now: Mono, then: Mono) -> Duration {
    Duration::from_micros(now.micros_since(then))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_partition_holds_is_told_once_the_tables_hold_more_than_the_journal_may() {
        assert_eq!(partition_bytes(1 << 30, 4096), 1 << 18);
        assert_eq!(partition_bytes(1 << 30, 0), 0, "it is home to none");
        assert_eq!(partition_bytes(100 << 20, 4096), 0);
    }
}
