//! [`Worker`] owns the components and routes inputs to them. It keeps no protocol state itself.
//!
//! One step reads the cluster time, runs the input unless the clock gate holds it, runs the inputs that the gate
//! releases, and fires the timers that are due. After each input or timer, the worker delivers all signals and starts
//! all queued tasks.
//!
//! A *signal* is an event from one component to another, and a *task* is work on one record, which waits until the
//! record is in memory. The *view* holds the members and the live placement versions. The *cluster time* is the wall
//! clock as the members have agreed on it. An *outline* is a large record without its values. A *lane* is a fixed group
//! of partitions that one worker owns.

mod clock_gate;
mod messages;
mod outlines;
mod queries;
mod records;
mod scans;
mod sessions;
mod startup;
mod views;

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Mono, Now};

use self::clock_gate::ClockGate;
use super::anti_entropy::{AntiEntropy, MerkleTrees};
use super::continuation::{Goal, Reading, Sender, Signal, Timer};
use super::coordinator::{Coordinator, Forwarder, Origin};
use super::hinted_handoff::HintedHandoff;
use super::interface::{WorkerEffect, WorkerInput};
use super::late_delivery::LateDelivery;
use super::rebalance::{InFlight, Movers, Pushed, Rebalance};
use super::rebuild::Rebuild;
use super::registers::Registers;
use super::replica::{self, Replica};
use super::services::{Context, WorkerOptions};
use super::slow_nodes::SlowNodes;
use super::tombstone_gc::{self, QuarantineOutcome, TombstoneGc};
use crate::defect::SeededDefect;
use crate::model::register::Interpreter;
use crate::ring::View;
use crate::ring::zones::MinZones;
use crate::step::{Page, Reach, ReadFailed, Token};
use crate::wire::PlacementTag;

/// The data path for some of a node's partitions.
#[derive(Debug)]
pub struct Worker {
    pub(super) cx: Context,
    pub(super) coordinator: Coordinator,
    pub(super) forwarder: Forwarder,
    pub(super) replica: Replica,
    pub(super) hints: HintedHandoff,
    pub(super) trees: MerkleTrees,
    pub(super) anti_entropy: AntiEntropy,
    pub(super) rebuild: Rebuild,
    pub(super) rebalance: Rebalance,
    pub(super) gc: TombstoneGc,
    pub(super) registers: Registers,
    late: LateDelivery,
    slow_nodes: SlowNodes,
    clock_gate: ClockGate,
    /// The newest view, until startup has finished.
    first_view: Option<Arc<View>>,
}

impl Worker {
    /// Creates a worker. It serves once it has been given a view and has read its metadata.
    pub fn new(config: WorkerOptions) -> Self {
        let cx = Context::new(config);
        Self {
            coordinator: Coordinator::new(&cx.env),
            forwarder: Forwarder::default(),
            replica: Replica::default(),
            hints: HintedHandoff::default(),
            trees: MerkleTrees::new(&cx.env),
            anti_entropy: AntiEntropy::default(),
            rebuild: Rebuild::default(),
            rebalance: Rebalance::default(),
            gc: TombstoneGc::default(),
            registers: Registers::default(),
            late: LateDelivery::default(),
            slow_nodes: SlowNodes::default(),
            clock_gate: ClockGate::default(),
            first_view: None,
            cx,
        }
    }

    /// Handles one input, and appends its effects to `out` in order.
    pub fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>) {
        self.read_clock(now);
        self.cx.env.swap_effects(out);
        let is_request = matches!(
            input,
            WorkerInput::Client { .. }
                | WorkerInput::Register { .. }
                | WorkerInput::ScanPage { .. }
                | WorkerInput::RangePage { .. }
        );
        if is_request {
            self.anti_entropy.on_foreground(&self.cx);
        }
        self.cx.rpc.peers.note_start(now.mono);
        // A late timer shows that this node is short of CPU, which must not be mistaken for the distance of its peers.
        if let Some(due) = self.cx.env.timers.next().filter(|due| *due < now.mono) {
            self.cx.rpc.peers.own_delay.on_timer(due, now.mono);
        }
        if self.clock_gate.delays(&input, now.mono) {
            self.clock_gate.hold(input);
        } else {
            self.run(input, now);
        }
        while let Some(input) = self.clock_gate.release(now.mono) {
            self.run(input, now);
        }
        while let Some(timer) = self.cx.env.timers.pop(now.mono) {
            self.on_timer(timer);
            self.settle();
        }
        if self.registers.shutdown.is_due(&self.cx) && self.in_flight() == 0 {
            self.registers.on_drained(&mut self.cx);
        }
        self.slow_nodes.after_step(is_request, &mut self.cx);
        self.cx.env.swap_effects(out);
    }

    fn run(&mut self, input: WorkerInput, now: Now) {
        let view_epoch = self.cx.env.view_epoch();
        self.on_input(input);
        self.settle();
        // The cluster time comes with the view, so the rest of the step must use the new one.
        if self.cx.env.view_epoch() != view_epoch {
            self.read_clock(now);
        }
    }

    /// The components see only the cluster time, so a clock that a majority has ruled out never stamps a write.
    fn read_clock(&mut self, now: Now) {
        let (clock, has_view) = (self.cx.env.expiry_clock(), self.cx.env.view().is_some());
        let is_raw = self.cx.env.has(SeededDefect::FreeByLocalClock);
        self.clock_gate.update(has_view.then_some(clock), now);
        self.cx.env.now = if is_raw { now } else { clock.correct(now) };
    }

    /// Sets the interpreter for the scripts that this worker runs as a proposer.
    #[must_use]
    pub fn with_interpreter(mut self, interpreter: Interpreter) -> Self {
        self.registers.set_interpreter(interpreter);
        self
    }

    /// Sets `replication.min_zones`. Without a value, it follows from the placement.
    #[must_use]
    pub fn with_min_zones(mut self, min_zones: Option<MinZones>) -> Self {
        self.cx.env.min_zones = min_zones;
        self
    }

    /// Sets `replication.sloppy`.
    #[must_use]
    pub fn with_sloppy(mut self, sloppy: bool) -> Self {
        self.cx.env.sloppy = sloppy;
        self
    }

    /// When the next timer is due. A late tick is harmless, but a lost one is not.
    #[must_use]
    pub fn next_timer(&self) -> Option<Mono> {
        self.cx.env.timers.next().into_iter().chain(self.clock_gate.next_timer()).min()
    }

    /// The newest placement version, once its replicas have everything that this worker must copy.
    pub fn copied_version(&self) -> Option<PlacementTag> {
        let newest = self.cx.env.view()?.newest().tag();
        self.rebalance.has_copied(newest).then_some(newest)
    }

    /// Delivers signals, starts tasks and fails hung reads until none is left.
    pub(super) fn settle(&mut self) {
        loop {
            self.deliver_signals();
            if let Some((id, task)) = self.cx.store.next_task() {
                self.start_task(&id, task);
            } else if let Some(reading) = self.cx.store.next_failed_read(&self.cx.env) {
                match reading.record() {
                    Some(_) => self.resume_read(reading, Err(ReadFailed)),
                    None => self.resume_scan(reading, Err(ReadFailed)),
                }
            } else {
                return;
            }
        }
    }

    fn on_input(&mut self, input: WorkerInput) {
        let Self { cx, coordinator, forwarder, .. } = self;
        match input {
            WorkerInput::Client { ticket, op, allowance, deadline, trace } => {
                let origin = Origin::Client(ticket, allowance);
                forwarder.on_request(origin, op, deadline, trace, coordinator, cx);
            }
            WorkerInput::Register { ticket, request, deadline, trace } => {
                self.registers.on_request(ticket, request, deadline, trace, cx);
            }
            WorkerInput::ScanPage { ticket, query, deadline } => {
                coordinator.scan(ticket, query, None, deadline, forwarder.in_flight(), cx);
            }
            WorkerInput::RangePage { ticket, query, deadline } => {
                coordinator.scan_range(ticket, *query, deadline, forwarder.in_flight(), cx);
            }
            WorkerInput::PrefixProbe { ticket, query, deadline } => {
                coordinator.probes.start(ticket, query, deadline, cx);
            }
            WorkerInput::List { ticket, query, deadline } => self.list(ticket, &query, deadline),
            WorkerInput::Message(sender, partition, message) => {
                self.on_message(sender, partition, message);
            }
            WorkerInput::Reserve(ticket, claims) => self.registers.on_claims(ticket, claims, cx),
            WorkerInput::Release(place) => Registers::on_release(place, cx),
            WorkerInput::Published(publication) => self.registers.on_published(*publication, cx),
            WorkerInput::Ran(id, job) => self.registers.on_ran(id, *job, cx),
            // The old connection may have lost writes, and the peer may have restarted.
            WorkerInput::Connected(node) => {
                self.registers.on_connected(node);
                self.anti_entropy.catch_up.on_connected(&cx.env);
                self.anti_entropy.catch_up.verify(Some(node), &self.trees, &mut cx.env);
            }
            WorkerInput::ReadDone(token, result) => self.on_read(token, result),
            WorkerInput::Scanned(token, result) => self.on_page(token, result),
            WorkerInput::Committed(through) => {
                cx.store.commit_watch.on_report(through, cx.env.now.mono);
                self.on_committed(through);
            }
            WorkerInput::Refused(id) => {
                cx.store.commit_watch.on_report(id, cx.env.now.mono);
                self.on_refused(id);
            }
            WorkerInput::DiskFull(is_full) => cx.store.is_full = is_full,
            WorkerInput::DiskLow(is_low) => {
                // Rescans put off building the name index while the disk is low on space.
                if std::mem::replace(&mut cx.store.is_low, is_low) && !is_low {
                    self.trees.complete_index(cx);
                }
            }
            WorkerInput::ShrinkCache(bytes) => cx.store.cache.shrink_toward(bytes),
            WorkerInput::Late(ticket, write) => self.late.start(ticket, *write, cx),
            WorkerInput::Reachability(node, reach) => self.on_reachability(node, reach),
            WorkerInput::LinkBusy(node, micros) => self.on_link_busy(node, micros),
            WorkerInput::View(view) => self.on_view(view),
            WorkerInput::Conditions(conditions) => {
                let before = std::mem::replace(&mut cx.env.conditions, conditions);
                let drains = conditions.draining && !before.draining;
                self.registers.on_conditions(drains, cx);
                if drains {
                    self.forwarder.on_drain(&mut cx.env);
                }
            }
            WorkerInput::Activity(activity) => {
                self.slow_nodes.monitor.on_activity(activity, &mut cx.env);
            }
            WorkerInput::SlowNodes(nodes) => cx.rpc.peers.set_slow(nodes, &cx.env),
            WorkerInput::RegistersInUse => self.registers.on_in_use(cx),
            WorkerInput::Tick => {}
        }
    }

    fn on_read(&mut self, token: Token, result: Result<Option<Bytes>, ReadFailed>) {
        let cx = &mut self.cx;
        let reading = cx.store.finish_read(token, &cx.env);
        // A record in a newer format is unreadable, not damaged: nothing may replace it.
        let result = match (reading.as_ref().and_then(Reading::record), &result) {
            (Some(id), Ok(Some(stored))) if id.holds_newer_format(stored) => Err(ReadFailed),
            _ => result,
        };
        cx.env.stats.store_reads_failed += u64::from(result.is_err());
        cx.store.prefetch.on_read(token, &result, &cx.env);
        if let Some(reading) = reading {
            self.resume_read(reading, result);
        }
    }

    fn resume_read(&mut self, reading: Reading, result: Result<Option<Bytes>, ReadFailed>) {
        let cx = &mut self.cx;
        match reading {
            Reading::Record(id, version) => self.on_record_read(&id, version, result),
            Reading::QuorumRead { op, ask, id, version } => {
                cx.store.cache_read(&id, &result, version, &cx.env);
                self.coordinator.on_local_read(op, ask, &id, result, cx);
            }
            Reading::Replica(read) => Replica::on_record_read(read, result, cx),
            Reading::SyncKey(request) => AntiEntropy::on_served_key(request, result, cx),
            Reading::PastCut(request) => tombstone_gc::on_past_cut_read(request, result, cx),
            Reading::Listed(list, at) => {
                if let Some((reading, page)) =
                    cx.store.on_listed_read((list, at), result, &mut cx.env)
                {
                    self.resume_scan(reading, page);
                }
            }
            _ => {}
        }
    }

    fn on_page(&mut self, token: Token, result: Result<Page, ReadFailed>) {
        self.cx.env.stats.store_reads_failed += u64::from(result.is_err());
        if let Some(reading) = self.cx.store.finish_read(token, &self.cx.env) {
            self.resume_scan(reading, result);
        }
    }

    fn resume_scan(&mut self, reading: Reading, result: Result<Page, ReadFailed>) {
        let Self { cx, trees, anti_entropy, .. } = self;
        match reading {
            Reading::LocalScan { op } => self.coordinator.on_local_scan(op, result, cx),
            Reading::ReplicaScan(scan) => replica::scan::on_page_read(&scan, result, cx),
            Reading::LocalProbe { op, ask } => {
                self.coordinator.probes.on_local_read(op, ask, result, cx);
            }
            Reading::ReplicaProbe(probe) => replica::scan::on_probe_read(*probe, result, cx),
            Reading::Names(read) => self.on_names_read(&read, result),
            Reading::Listing(asked) => self.registers.on_listed(&asked, result, cx),
            Reading::CountHints => self.on_hint_count_page(result),
            Reading::Replay(target) => self.hints.on_replay_page(&target, result, cx),
            Reading::Startup(stage) => self.on_startup_page(stage, result),
            Reading::Restamps => self.on_restamps_page(result),
            Reading::SavedTrees => trees.on_saved_page(result, cx),
            Reading::ChangeLog => trees.on_log_page(result, cx),
            Reading::Rescan(partition) => trees.on_rescan_page(partition, result, cx),
            Reading::SyncLocal(session) => anti_entropy.on_local_page(session, result, trees, cx),
            Reading::SyncPage(request) => anti_entropy.on_served_page(request, result, trees, cx),
            Reading::Sweep(read) => self.gc.on_sweep_read(read, result, cx),
            Reading::GcHintTargets => {
                self.with_gc(|gc, data, cx| gc.on_hint_target_page(result, data, cx));
            }
            Reading::GcDrain(partition) => {
                self.with_gc(|gc, data, cx| gc.on_drain_page(partition, result, data, cx));
            }
            Reading::Quarantine(job) => {
                self.gc.resume_quarantine(job, QuarantineOutcome::Read(result), cx);
            }
            Reading::Cleanup(partition) => {
                self.rebalance.cleanup.on_page(partition, result, trees, cx);
            }
            Reading::Record(..)
            | Reading::QuorumRead { .. }
            | Reading::Replica(_)
            | Reading::SyncKey(_)
            | Reading::Listed(..)
            | Reading::PastCut(_) => {}
        }
    }

    fn on_timer(&mut self, timer: Timer) {
        let Self { cx, coordinator, hints, trees, anti_entropy, rebuild, .. } = self;
        match timer {
            Timer::Request(op) => coordinator.on_timer(op, cx),
            Timer::PrefixProbe(op) => coordinator.probes.finish(op, &mut cx.env),
            Timer::LocalProbe(op, ask) => coordinator.probes.on_late(op, ask, cx),
            Timer::List(op) => coordinator.listings.finish(op, &mut cx.env),
            Timer::ReplicaLate(op, ask) => coordinator.on_replicate_late(op, ask, cx),
            Timer::RetryReplica(op, ask) => coordinator.retry_replica(op, ask, cx),
            Timer::Overdue(op, ask) => coordinator.on_replicate_overdue(op, ask, cx),
            Timer::Recheck(op, ask) => coordinator.recheck_replica(op, ask, cx),
            Timer::ResendRead(op, ask) => coordinator.resend_read(op, ask, cx),
            Timer::Forward(op) => self.forwarder.on_timer(op, coordinator, cx),
            Timer::Backlog(op) => self.forwarder.on_backlog_timer(op, coordinator, cx),
            Timer::ForwardSession(node, lane) => self.on_session_timeout(node, lane),
            Timer::Call(call) => self.on_call_timeout(call),
            Timer::Probe(node) => cx.rpc.peers.probe(node, &mut cx.env),
            Timer::Activity => self.slow_nodes.report(cx),
            Timer::Monitor => self.slow_nodes.monitor.on_timer(cx),
            Timer::Startup => hints.start_count(cx),
            Timer::Replay(target) => hints.on_replay_timer(&target, cx),
            Timer::SaveTrees => trees.on_save_timer(cx),
            Timer::LoadTrees => trees.load(cx),
            Timer::Index => trees.on_index_timer(cx),
            Timer::Rescan => trees.on_rescan_timer(cx),
            Timer::Scrub => trees.on_scrub_timer(cx),
            Timer::CatchUp => {
                anti_entropy.on_catch_up_timer(|node, cx| hints.has_hints_for(node, cx), trees, cx);
            }
            Timer::Compare => anti_entropy.on_compare_timer(cx),
            Timer::CompareWith(node) => {
                anti_entropy.on_peer_timer(node, hints.has_hints_for(node, cx), cx);
            }
            Timer::SyncRetry(goal, node) => anti_entropy.on_retry_timer(goal, node, cx),
            Timer::Sync(session) => anti_entropy.on_session_timer(session, cx),
            Timer::RebuildRecord(partition, key) => {
                rebuild.records.on_retry_timer(partition, &key, cx);
            }
            Timer::RebuildPartitions => rebuild.partitions.on_timer(anti_entropy, trees, cx),
            Timer::Rebalance => {
                let requests = InFlight { coordinator, registers: &self.registers };
                self.rebalance.on_timer(&requests, Movers { anti_entropy, trees, hints }, cx);
            }
            Timer::Cleanup => self.rebalance.cleanup.on_timer(trees, cx),
            Timer::Expired => self.gc.expired.on_timer(hints.usage().count > 0, cx),
            Timer::GcSweep => self.gc.on_sweep_timer(cx),
            Timer::GcStateQuery => self.gc.on_query_timer(cx),
            Timer::GcSharedCommit => self.gc.on_shared_commit_timer(cx),
            Timer::Quarantine(job) => self.gc.resume_quarantine(job, QuarantineOutcome::Timer, cx),
            Timer::GcHintTargets => self.gc.on_hint_target_timer(cx),
            Timer::GcBatch(it) => self.with_gc(|gc, data, cx| gc.on_batch_timer(it, data, cx)),
            Timer::GcRound(partition) => {
                self.with_gc(|gc, data, cx| gc.on_round_timer(partition, data, cx));
            }
            Timer::Register(timer) => self.registers.on_timer(timer, cx),
            Timer::RenewSessions => {
                self.forwarder.renew_sessions(cx);
                self.registers.renew_sessions(cx);
            }
        }
    }

    fn deliver_signals(&mut self) {
        while let Some(signal) = self.cx.env.next_signal() {
            self.on_signal(signal);
        }
    }

    fn on_signal(&mut self, signal: Signal) {
        let Self { cx, hints, trees, anti_entropy, rebuild, rebalance, .. } = self;
        match signal {
            Signal::WriteDeclined => self.forwarder.on_declined(&mut self.coordinator, cx),
            Signal::HintDropped(partition, node) | Signal::AcceptMissed(partition, node) => {
                anti_entropy.catch_up.on_missed(partition, node, &mut cx.env);
            }
            Signal::RecordLost(partition, key) => {
                // Running requests must stop counting the lost copy toward their quorums.
                self.coordinator.on_local_loss(partition, cx);
                self.registers.on_local_loss(partition, cx);
                rebalance.on_data_lost(partition, anti_entropy);
                rebuild.records.start(partition, &key, cx);
            }
            Signal::PartitionLost(partition) => {
                self.coordinator.on_local_loss(partition, cx);
                self.registers.on_local_loss(partition, cx);
                rebuild.partitions.on_lost(partition, anti_entropy);
                rebalance.on_data_lost(partition, anti_entropy);
                trees.invalidate(partition, cx);
                rebuild.partitions.start_all(anti_entropy, trees, cx);
            }
            Signal::PartitionDeferred(it) => rebuild.partitions.on_deferred(it, anti_entropy, cx),
            Signal::Orphaned(partition) => rebalance.cleanup.add(partition, cx),
            Signal::SessionWanted => anti_entropy.start_sessions(trees, cx),
            Signal::Synced(Goal::Rebuild(partition), node) => {
                rebuild.partitions.on_replica_merged(partition, node, anti_entropy, trees, cx);
            }
            Signal::Synced(Goal::Transfer(partition), node) => {
                let movers = Movers { anti_entropy, trees, hints };
                rebalance.on_pushed(partition, node, Pushed::Stored, movers, cx);
            }
            Signal::PushDeferred(partition, node) => {
                let movers = Movers { anti_entropy, trees, hints };
                rebalance.on_pushed(partition, node, Pushed::Deferred, movers, cx);
            }
            Signal::Synced(Goal::Compare(_) | Goal::CatchUp(_), _) => {}
            Signal::GcMessage(partition, message) => {
                self.with_gc(|gc, data, cx| gc.on_own_message(partition, message, data, cx));
            }
            Signal::GcAsk(entry) => self.gc.relay.ask(*entry, cx),
            Signal::GcStateKnown(partition) => {
                if cx.losses.is_lost(partition) {
                    rebuild.partitions.start(partition, anti_entropy, trees, cx);
                }
            }
            Signal::GcRoundMissed(partition, round) => {
                self.coordinator.lower_gc_round(partition, round);
                self.registers.on_local_loss(partition, cx);
            }
            Signal::Quarantined(partition) => {
                trees.forget(partition, &mut cx.env);
                self.registers.on_local_loss(partition, cx);
            }
            Signal::Register(partition, trace, message) => {
                let Some(view) = cx.env.view() else { return };
                let (from, placement) = (view.me, view.newest().tag());
                let sender =
                    Sender { from, placement, confirmed: cx.env.conditions.confirmed, trace };
                self.registers.on_message(sender, partition, message, cx);
            }
            Signal::RootWanted(asked) => {
                self.registers.on_root(&asked, trees.root_at_rest(asked.partition, cx), cx);
            }
            // A proposer may have relied on the wrong Merkle root, so it discards its votes as it does after a loss.
            Signal::TreeCorrected(partition) => self.registers.on_replica_loss(partition, cx),
            Signal::Scrubbed(partition) => self.gc.on_scrubbed(partition, &mut cx.env),
            Signal::TimedOut(node) => self.count_timeout(node),
            Signal::Silent(node) => {
                if cx.rpc.peers.on_silence(node, &mut cx.env) {
                    self.on_unreachable(node, Reach::Silent);
                }
            }
        }
    }
}
