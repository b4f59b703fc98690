//! The health of each peer, and the decisions that depend on it.
//!
//! This file keeps the state, from the control core's reports, timeouts and the slow-node verdict.
//! Components cannot read it. They ask for one of the `decisions`, which `docs/internals/membership.md` lists.
//! Health never changes who owns a partition.

mod busy;
mod decisions;
mod latency;

use coterie_base::{Mono, NodeId, Partition, SmallSet};
use rustc_hash::FxHashMap;

use self::busy::BusyPeriods;
pub use self::decisions::{DISTANT_WITNESSES, Prefer};
use self::latency::{Latency, OwnDelay};
use super::env::Env;
use crate::defect::SeededDefect;
use crate::step::Reach;
use crate::wire::{OpenSession, PeerMessage};
use crate::worker::continuation::{Signal, Timer};
use crate::worker::interface::{WorkerEffect, WorkerEvent};

/// Consecutive timeouts after which a peer is silent.
const TIMEOUTS_MAX: u32 = 3;
/// The interval between probes of a silent peer, in milliseconds.
const PROBE_MS: u64 = 500;
/// More silent peers than this share as many probes, because overload can silence all of them.
const PROBED_MAX: u64 = 4;
/// On average, one read in this many may be hedged: 2%.
const READS_PER_HEDGE: u32 = 50;
/// Hedged reads that may come in one burst.
const HEDGE_BURST: u32 = 100;
/// Distinct warnings that are logged: enough for several about every peer of a cluster.
const WARNINGS_MAX: usize = 1024;

/// The reachability and latency of all peers.
#[derive(Debug, Default)]
pub struct Peers {
    pub own_delay: OwnDelay,
    /// This node, once it serves.
    me: Option<NodeId>,
    serving_since: Mono,
    by_id: FxHashMap<NodeId, Peer>,
    /// The nodes that respond much more slowly than the others, and since when. This node may be one.
    slow: Vec<(NodeId, Mono)>,
    /// A time by which this process was running.
    started: Option<Mono>,
    /// Reads that must pass before the hedge budget is full again.
    hedge_debt: u32,
    warned: SmallSet<(NodeId, &'static str)>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The control core's last report.
    reported: Reach,
    silent: bool,
    probe_armed: bool,
    timeouts: u32,
    last_heard: Mono,
    last_message: Mono,
    /// When it was last found unreachable after it had been reachable.
    lost_at: Option<Mono>,
    /// When it was pinged, unless it has been heard since.
    pinged: Option<Mono>,
    latency: Latency,
    busy: BusyPeriods,
}

/// A sign that a peer is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    Message,
    /// Only part of a message has crossed its link.
    BusyLink,
}

/// The state of a node, from best to worst. This node is healthy or slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Healthy,
    /// It answers, but much later than the others.
    Slow,
    /// It is connected, but several calls in a row have timed out. It is probed until it answers.
    Silent,
    Disconnected,
}

impl Peers {
    #[inline]
    fn health(&self, node: NodeId) -> Health {
        let reach = || self.by_id.get(&node).map_or(Reach::Away, Peer::reach);
        match if self.me == Some(node) { Reach::Answers } else { reach() } {
            Reach::Answers if self.slow_since(node).is_some() => Health::Slow,
            Reach::Answers => Health::Healthy,
            Reach::Silent => Health::Silent,
            Reach::Away => Health::Disconnected,
        }
    }

    pub fn start_serving(&mut self, me: NodeId, now: Mono) {
        self.me = Some(me);
        self.serving_since = now;
    }

    /// When this worker last received a complete message from the peer.
    pub fn last_message(&self, node: NodeId) -> Mono {
        self.by_id.get(&node).map_or_default(|peer| peer.last_message)
    }

    /// When this worker last had any sign of life from the peer.
    pub fn last_heard(&self, node: NodeId) -> Mono {
        self.by_id.get(&node).map_or_else(Mono::default, |peer| peer.last_heard)
    }

    pub fn note_start(&mut self, now: Mono) {
        self.started.get_or_insert(now);
    }

    /// A time for which this process has been running at least, in microseconds.
    pub fn uptime(&self, now: Mono) -> u64 {
        now.micros_since(self.started.unwrap_or(now))
    }

    /// The verdict outlasts a silence, because a slow node often falls silent for a moment.
    fn slow_since(&self, node: NodeId) -> Option<Mono> {
        self.slow.iter().find(|(slow, _)| *slow == node).map(|(_, since)| *since)
    }

    pub fn set_slow(&mut self, nodes: Vec<NodeId>, env: &Env) {
        if !env.has(SeededDefect::SlowNodeKeepsWork) {
            let since = |node| (node, self.slow_since(node).unwrap_or(env.now.mono));
            self.slow = nodes.into_iter().map(since).collect();
        }
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.health(node) != Health::Disconnected
    }

    /// Records the control core's report, and returns the previous one.
    pub fn set_reach(&mut self, node: NodeId, reach: Reach, now: Mono) -> Reach {
        let peer = self.by_id.entry(node).or_default();
        if reach.answers() {
            peer.silent = false;
            peer.timeouts = 0;
            peer.pinged = None;
        } else {
            peer.note_loss(now);
        }
        std::mem::replace(&mut peer.reported, reach)
    }

    pub fn latency_mut(&mut self, node: NodeId) -> &mut Latency {
        &mut self.by_id.entry(node).or_default().latency
    }

    /// Records a completed round trip as a bound on the peer's distance.
    pub fn on_round_trip(&mut self, node: NodeId, sent: Mono, now: Mono) {
        let micros = now.micros_since(sent);
        // A round trip that this node's own CPU delay explains must not make a near peer seem distant. It still counts
        // if it lowers the distance.
        if !self.own_delay.explains(micros, now) || micros < self.distance(node) {
            self.latency_mut(node).on_round_trip(sent, now);
        }
    }

    /// Adds one read to the hedge budget.
    pub fn on_read(&mut self) {
        self.hedge_debt = self.hedge_debt.saturating_sub(1);
    }

    /// Takes one hedge from the budget, if there is one.
    pub fn may_hedge(&mut self) -> bool {
        let allowed = self.hedge_debt + READS_PER_HEDGE <= READS_PER_HEDGE * HEDGE_BURST;
        if allowed {
            self.hedge_debt += READS_PER_HEDGE;
        }
        allowed
    }

    /// Records a sign of life from a peer. Returns whether that ended its silence.
    pub fn on_heard(&mut self, node: NodeId, heard: Heard, env: &mut Env) -> bool {
        let Some(peer) = self.by_id.get_mut(&node) else { return false };
        if heard == Heard::Message {
            peer.last_message = env.now.mono;
        }
        (peer.timeouts, peer.pinged, peer.last_heard) = (0, None, env.now.mono);
        let was_silent = std::mem::take(&mut peer.silent);
        if was_silent {
            env.emit(WorkerEffect::Reachable(node, true));
        }
        was_silent
    }

    /// Records that the link to a peer was busy for the last `micros`.
    pub fn on_link_busy(&mut self, node: NodeId, micros: u64, env: &Env) {
        if !env.has(SeededDefect::BusyLinkIgnored) {
            self.by_id.entry(node).or_default().busy.add(micros, env.now.mono);
        }
    }

    /// Records a timeout. Returns whether that made the peer silent.
    pub fn on_timeout(&mut self, node: NodeId, env: &mut Env) -> bool {
        // Timeouts are expected of a slow peer or link, and each late answer would end the silence again.
        if self.slow_since(node).is_some() || self.is_busy(node, env) {
            return false;
        }
        let peer = self.by_id.entry(node).or_default();
        peer.timeouts = peer.timeouts.saturating_add(1);
        peer.timeouts >= TIMEOUTS_MAX && self.on_silence(node, env)
    }

    /// Tells a frozen peer from a busy one while a reply takes long: the first call pings it, and a later
    /// one finds it silent if it has not answered.
    pub fn check_alive(&mut self, node: NodeId, env: &mut Env) {
        let (now, timeout) = (env.now.mono, env.config.tuning.replica_timeout);
        let peer = self.by_id.entry(node).or_default();
        match peer.pinged {
            Some(at) if now.micros_since(at) >= timeout => env.signal(Signal::Silent(node)),
            None if now.micros_since(peer.last_heard) >= timeout / 2 => {
                peer.pinged = Some(now);
                ping(node, env);
            }
            Some(_) | None => {}
        }
    }

    /// Marks a peer as silent. Returns false if it already was.
    pub fn on_silence(&mut self, node: NodeId, env: &mut Env) -> bool {
        let peer = self.by_id.entry(node).or_default();
        peer.note_loss(env.now.mono);
        if std::mem::replace(&mut peer.silent, true) {
            return false;
        }
        env.emit(WorkerEffect::Reachable(node, false));
        self.schedule_probe(node, env);
        true
    }

    pub fn schedule_probe(&mut self, node: NodeId, env: &mut Env) {
        let peer = self.by_id.entry(node).or_default();
        if !std::mem::replace(&mut peer.probe_armed, true) {
            let probed = self.by_id.values().filter(|it| it.probe_armed).count() as u64;
            let pause_ms = PROBE_MS.max(PROBE_MS * probed / PROBED_MAX);
            env.arm(env.now.mono.after_millis(pause_ms), Timer::Probe(node));
        }
    }

    /// Sends a silent peer a request, so that its answer ends the silence.
    ///
    /// A peer that only the control core calls silent is probed too. The worker that reported it
    /// may have heard from it since, and then nobody else would withdraw the report.
    pub fn probe(&mut self, node: NodeId, env: &mut Env) {
        let Some(peer) = self.by_id.get_mut(&node) else { return };
        peer.probe_armed = false;
        peer.silent |= peer.reported == Reach::Silent;
        // The control core reports when a disconnected peer returns.
        if !peer.silent || peer.reported == Reach::Away {
            return;
        }
        self.schedule_probe(node, env);
        ping(node, env);
    }

    /// Counts and logs a record from a peer that is damaged or is not the one requested.
    pub fn reject_record(&mut self, node: NodeId, what: &'static str, env: &mut Env) {
        env.stats.records_refused += 1;
        self.warn_once(node, what, WorkerEvent::RecordRefused, env);
    }

    /// Logs a problem with a peer the first time that it occurs.
    pub fn warn_once(
        &mut self,
        node: NodeId,
        what: &'static str,
        event: fn(NodeId, &'static str) -> WorkerEvent,
        env: &mut Env,
    ) {
        if self.warned.len() < WARNINGS_MAX && self.warned.insert((node, what)) {
            env.event(event(node, what));
        }
    }
}

impl Peer {
    fn reach(&self) -> Reach {
        if self.silent && self.reported.answers() { Reach::Silent } else { self.reported }
    }

    fn note_loss(&mut self, now: Mono) {
        if self.reach().answers() {
            self.lost_at = Some(now);
        }
    }
}

/// Sends a peer a request that it answers at once. A request for a session serves as the ping, because it needs no disk
/// and leaves an open session as it is.
pub fn ping(node: NodeId, env: &mut Env) {
    let message = PeerMessage::OpenSession(OpenSession { boot: env.config.boot });
    #[expect(clippy::cast_possible_truncation, reason = "a worker's index is below LANES")]
    let partition = Partition(env.config.index as u16);
    env.send(node, partition, None, message);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::services::Context;
    use crate::worker::services::testing::node_id;

    #[test]
    fn a_round_trip_that_overload_explains_is_no_distance() {
        let (mut peers, at) = (Peers::default(), |ms| Mono(0).after_millis(ms));
        peers.own_delay.on_timer(at(0), at(100));
        peers.on_round_trip(NodeId(1), at(0), at(200));
        assert_eq!(peers.distance(NodeId(1)), 0);
        peers.on_round_trip(NodeId(1), at(5_000), at(5_200));
        assert_eq!(peers.distance(NodeId(1)), 200_000);
        peers.own_delay.on_timer(at(6_000), at(6_100));
        peers.on_round_trip(NodeId(1), at(6_100), at(6_115));
        assert_eq!(peers.distance(NodeId(1)), 15_000, "it still bounds a known distance");
    }

    #[test]
    fn a_few_late_answers_do_not_warm_a_large_cluster() {
        let peers = &mut Context::for_test(100).rpc.peers;
        let mut measure = |nodes: std::ops::Range<usize>, micros| {
            nodes.for_each(|node| peers.on_round_trip(node_id(node), Mono(0), Mono(micros)));
            peers.should_warm()
        };
        assert_eq!([measure(1..60, 500), measure(60..63, 20_000)], [false, false]);
        assert!(measure(63..100, 20_000));
    }

    #[test]
    fn many_silent_peers_get_as_many_probes_as_a_few() {
        let Context { env, rpc, .. } = &mut Context::for_test(100);
        (1..100).for_each(|node| _ = rpc.peers.on_silence(node_id(node), env));
        let (mut probes, end) = (0, env.now.mono.after_millis(60_000));
        while let Some(due) = env.timers.next().filter(|due| *due < end) {
            env.now.mono = due;
            let Some(Timer::Probe(node)) = env.timers.pop(due) else { unreachable!() };
            rpc.peers.probe(node, env);
            probes += 1;
        }
        assert!((7 * 60..=9 * 60).contains(&probes), "{probes}");
    }

    #[test]
    fn hedges_are_bounded_to_a_burst_and_two_percent() {
        let mut peers = Peers::default();
        let burst = (0..1000).filter(|_| peers.may_hedge()).count();
        assert_eq!(burst, 100);
        let mut later = 0;
        for _ in 0..10_000 {
            peers.on_read();
            later += u32::from(peers.may_hedge());
        }
        assert_eq!(later, 200);
    }
}
