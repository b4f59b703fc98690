//! Time, randomness, configuration, the view of the cluster, and the output of the current step.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Boot, Key, Mono, NodeId, Now, Partition, Stamp, TraceContext, Wall};
use rand::rngs::ChaCha8Rng;
use rand::{Rng, SeedableRng};
use rustc_hash::FxHashMap;

use super::hashing::Seeded;
use super::route::Route;
use crate::defect::{Defects, SeededDefect};
use crate::model::register::RegisterKey;
use crate::model::{Clock, ClockFault, ExpiryClock, PeerTime, TimeRange};
use crate::ring::View;
use crate::ring::zones::MinZones;
use crate::step::{Conditions, Page, Stats, Tuning};
use crate::stored::partition_of;
use crate::timers::Timers;
use crate::wire::{FeatureLevel, PeerMessage, RegisterMessage};
use crate::worker::continuation::{Signal, Timer};
use crate::worker::interface::{WorkerEffect, WorkerEvent};

/// The delay before retrying work that was refused, unanswered or unreadable, in milliseconds.
pub const RETRY_MS: u64 = 1_000;

/// The configuration of a worker.
#[derive(Clone, Debug)]
pub struct WorkerOptions {
    /// Which of the node's workers it is.
    pub index: usize,
    /// How many there are: a power of two, at most [`coterie_base::LANES`].
    pub workers: usize,
    pub tuning: Tuning,
    /// The memory for recently changed keys. With zero, this worker leads no search among them.
    pub recent_keys_bytes_max: usize,
    pub boot: Boot,
    /// The clock's last value in the newest commit that was recovered.
    pub clock: Stamp,
    /// Whether an earlier process has committed anything to this directory.
    pub is_restart: bool,
    pub seed: u64,
    pub defects: Defects,
}

/// The inputs and outputs of a step that all components share.
#[derive(Debug)]
pub struct Env {
    /// The time of the current step.
    pub now: Now,
    pub config: WorkerOptions,
    /// The setting for the writes of this node's own clients; none if it follows from the placement.
    pub min_zones: Option<MinZones>,
    /// `replication.sloppy`, for the requests of this node's own clients.
    pub sloppy: bool,
    pub clock: Clock,
    pub stats: Stats,
    pub conditions: Conditions,
    pub timers: Timers<Timer>,
    rng: ChaCha8Rng,
    hasher: Seeded,
    /// The two ends of the time ranges in recent answers of peers. They reveal that this node's clock is behind.
    peer_earliest: PeerTime,
    peer_latest: PeerTime,
    view: Option<Arc<View>>,
    view_epoch: u64,
    /// Routes computed from the current view.
    routes: FxHashMap<Partition, Arc<Route>>,
    effects: Vec<WorkerEffect>,
    signals: VecDeque<Signal>,
}

impl WorkerOptions {
    /// A stamp that is higher in each process on this directory, because every commit carries it or a later one.
    pub fn generation(&self) -> Stamp {
        self.clock.next().unwrap_or(self.clock)
    }
}

impl Env {
    pub fn new(config: WorkerOptions) -> Self {
        let last = if config.defects.has(SeededDefect::ClockBelowLast) {
            Stamp::default()
        } else {
            config.generation()
        };
        let mut rng = ChaCha8Rng::seed_from_u64(config.seed);
        Self {
            now: Now { mono: Mono::default(), wall: Wall(0) },
            clock: Clock::starting_above(last, config.tuning.skew_ms_max),
            min_zones: None,
            sloppy: false,
            stats: Stats::default(),
            conditions: Conditions::default(),
            timers: Timers::default(),
            hasher: Seeded::new(rng.next_u64()),
            rng,
            peer_earliest: PeerTime::default(),
            peer_latest: PeerTime::default(),
            view: None,
            view_epoch: 0,
            routes: FxHashMap::default(),
            effects: Vec::new(),
            signals: VecDeque::new(),
            config,
        }
    }

    pub fn random(&mut self) -> u64 {
        self.rng.next_u64()
    }

    /// The hasher for maps whose keys clients choose.
    pub fn hasher(&self) -> Seeded {
        self.hasher
    }

    /// Whether this defect is injected. Always false in a release.
    #[inline]
    pub fn has(&self, defect: SeededDefect) -> bool {
        self.config.defects.has(defect)
    }

    /// The view of the cluster, or `None` until startup has finished.
    pub fn view(&self) -> Option<&Arc<View>> {
        self.view.as_ref()
    }

    /// Whether every member can read the formats of a feature level.
    pub fn has_level(&self, level: FeatureLevel) -> bool {
        self.view().is_some_and(|view| view.feature_level() >= level)
    }

    /// The number of views taken so far. Routes and calls carry it, so that rebalancing can wait
    /// for the work that began under an older view.
    pub fn view_epoch(&self) -> u64 {
        self.view_epoch
    }

    pub fn set_view(&mut self, view: Arc<View>) {
        self.view = Some(view);
        self.view_epoch += 1;
        self.routes.clear();
    }

    /// The replicas of a partition, or `None` before the cluster has bootstrapped.
    pub fn route(&mut self, partition: Partition) -> Option<Arc<Route>> {
        if let Some(route) = self.routes.get(&partition) {
            return Some(route.clone());
        }
        let view = self.view.clone().filter(|view| view.has_partition(partition))?;
        let only_newest = self.has(SeededDefect::SkipOlderVersion);
        let route = Arc::new(Route::new(view, partition, self.view_epoch, only_newest));
        self.routes.insert(partition, route.clone());
        Some(route)
    }

    /// Whether a partition belongs to this worker, among the workers of the node.
    pub fn owns(&self, partition: Partition) -> bool {
        partition.worker(self.config.workers) == self.config.index
    }

    /// Whether this node is a replica of a partition in any live placement version.
    pub fn is_replica(&self, partition: Partition) -> bool {
        self.view().is_some_and(|view| view.has_partition(partition) && view.is_replica(partition))
    }

    pub fn key_belongs_to(&self, partition: Partition, key: &Key) -> bool {
        self.view().is_some_and(|view| {
            if partition.holds_registers() {
                RegisterKey::belongs_to(key, partition, view.partitions())
            } else {
                key.partition(view.partitions()) == partition
            }
        })
    }

    /// Whether a node ID was replaced, or never belonged to a known name.
    pub fn is_unknown_peer(&self, node: NodeId) -> bool {
        self.view().is_some_and(|view| view.name_of(node).is_none())
    }

    /// The source of time for expiry. It gives a range of times. A majority has confirmed the earliest, so only that
    /// expires a value. A new TTL counts from the latest.
    pub fn expiry_clock(&self) -> &ExpiryClock {
        if self.has(SeededDefect::TrustLocalClock) {
            return &ExpiryClock::Local;
        }
        // Without a view, nothing expires. A wrong local clock would otherwise free live values.
        self.view().map_or(&ExpiryClock::Unverified, |view| view.expiry_clock())
    }

    /// The time from which a new TTL counts: the latest that it can be.
    pub fn ttl_start(&self) -> Wall {
        let clock = self.expiry_clock();
        // The last timestamp survives a restart, so it exposes a clock that was set back meanwhile.
        let is_unconfirmed = clock.fault() == Some(ClockFault::Unconfirmed);
        let stored = if is_unconfirmed { self.clock.last().wall() } else { Wall(0) };
        clock.latest(self.now).max(stored).max(self.peer_latest.read(self.now))
    }

    /// The time for an answer to a coordinator, or `None` until startup has finished.
    pub fn time_for_peer(&self) -> Option<TimeRange> {
        self.view().map(|_| self.expiry_clock().range(self.now))
    }

    /// Notes the time in a replica's answer.
    pub fn on_peer_time(&mut self, time: Option<TimeRange>) {
        if let Some(time) = time.filter(|_| !self.has(SeededDefect::IgnorePeerTime)) {
            let own = Now { wall: self.expiry_clock().earliest(self.now), ..self.now };
            self.peer_earliest.on_answer(time.earliest, own);
            // No majority has confirmed a peer's latest time. Ignore it beyond `clock.max_skew`, or one wrong clock
            // could lengthen every TTL without limit.
            let passed = time.earliest.max(own.wall).0;
            let is_plausible =
                time.latest.0.saturating_sub(passed) <= self.config.tuning.skew_ms_max;
            self.peer_latest.on_answer(if is_plausible { time.latest } else { time.earliest }, own);
        }
    }

    /// The latest time that this node or a recent answer knows to have passed.
    pub fn passed_time(&self) -> Wall {
        self.expiry_clock().earliest(self.now).max(self.peer_earliest.read(self.now))
    }

    /// Whether the time is too uncertain for a new TTL. A key's only replica waits for no majority.
    pub fn refuses_ttls(&self, route: &Route) -> bool {
        let fault = self.expiry_clock().fault();
        fault.is_some_and(|it| it != ClockFault::Unconfirmed || route.slots.len() > 1)
    }

    /// This worker's entries in a page of per-partition metadata under `prefix`.
    pub fn entries(&self, prefix: &[u8], page: &Page) -> Vec<(Partition, Bytes)> {
        let parse =
            |(key, value): &(Bytes, Bytes)| Some((partition_of(prefix, key)?, value.clone()));
        let all = page.entries.iter().filter_map(parse);
        all.filter(|(partition, _)| self.owns(*partition)).collect()
    }

    pub fn arm(&mut self, at: Mono, timer: Timer) {
        self.timers.set(at, timer);
    }

    /// Arms a timer [`RETRY_MS`] from now.
    pub fn retry(&mut self, timer: Timer) {
        self.arm(self.now.mono.after_millis(RETRY_MS), timer);
    }

    pub fn emit(&mut self, effect: WorkerEffect) {
        self.effects.push(effect);
    }

    pub fn event(&mut self, event: WorkerEvent) {
        self.emit(WorkerEffect::Event(event));
    }

    pub fn send(
        &mut self,
        to: NodeId,
        partition: Partition,
        trace: Option<TraceContext>,
        message: PeerMessage,
    ) {
        self.emit(WorkerEffect::Send { to, trace, partition, message });
    }

    /// Sends a register message. One to this node is delivered within the step.
    pub fn send_register(
        &mut self,
        to: NodeId,
        partition: Partition,
        trace: Option<TraceContext>,
        message: RegisterMessage,
    ) {
        if self.view().is_some_and(|view| view.me == to) {
            self.signal(Signal::Register(partition, trace, message));
        } else {
            self.send(to, partition, trace, PeerMessage::Register(message));
        }
    }

    /// Exchanges the effect buffer with the driver's, at the start and the end of a step.
    pub fn swap_effects(&mut self, out: &mut Vec<WorkerEffect>) {
        std::mem::swap(&mut self.effects, out);
    }

    #[cfg(test)]
    pub fn take_effects(&mut self) -> Vec<WorkerEffect> {
        std::mem::take(&mut self.effects)
    }

    pub fn signal(&mut self, signal: Signal) {
        self.signals.push_back(signal);
    }

    pub fn next_signal(&mut self) -> Option<Signal> {
        self.signals.pop_front()
    }
}
