//! Which peers answer, and how fast.
//!
//! A peer is unreachable when its stream is broken (the control core reports that) or when several
//! calls in a row have timed out (detected here). Such a *silent* peer is probed until it answers.
//! Reachability and speed decide who is asked first. They never change who owns a partition.

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;

use super::env::Env;
use super::route::{Route, Target};
use crate::protocol::defect::SeededDefect;
use crate::protocol::message::{OpenSession, PeerMessage};
use crate::protocol::step::Reach;
use crate::protocol::worker::continuation::{Signal, Timer};
use crate::protocol::worker::interface::{WorkerEffect, WorkerEvent};
use crate::types::{Mono, NodeId, Partition};

/// Consecutive timeouts after which a peer is silent.
const TIMEOUTS_MAX: u32 = 3;
/// The replica timeouts after which a peer is down if its stream has broken, and if it is silent or has
/// never connected. Requests outlast a reconnect or a short pause.
const DOWN_AFTER_BREAK: u64 = 3;
const DOWN_AFTER_SILENCE: u64 = 12;
/// The interval between probes of a silent peer, in milliseconds.
const PROBE_MS: u64 = 500;
/// On average, one read in this many may be hedged: 2%.
const READS_PER_HEDGE: u32 = 50;
/// Hedged reads that may come in one burst.
const HEDGE_BURST: u32 = 100;
/// A peer is distant if no round trip is shorter than this, in microseconds.
const DISTANT_MIN: u64 = 10_000;
/// The shortest round trip is taken over two windows of this many milliseconds.
const DISTANCE_WINDOW_MS: u64 = 10_000;
/// Distinct warnings that are logged: enough for several about every peer of a cluster.
const WARNINGS_MAX: usize = 1024;

/// The reachability and latency of all peers.
#[derive(Debug, Default)]
pub struct Peers {
    by_id: FxHashMap<NodeId, Peer>,
    /// The nodes that respond much more slowly than the others, and since when. This node may be one.
    slow: Vec<(NodeId, Mono)>,
    /// A time by which this process was running.
    started: Option<Mono>,
    /// Reads that must pass before the hedge budget is full again.
    hedge_debt: u32,
    warned: BTreeSet<(NodeId, &'static str)>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The control core's last report.
    reported: Reach,
    silent: bool,
    probe_armed: bool,
    timeouts: u32,
    last_heard: Mono,
    /// When it was last found unreachable after it had been reachable.
    lost_at: Option<Mono>,
    /// When it was pinged, unless it has been heard since.
    pinged: Option<Mono>,
    /// The mean and mean deviation of the round-trip time, in microseconds.
    mean: u64,
    deviation: u64,
    /// The shortest round trip in the last two windows that had any, the newer one first.
    shortest: [Option<u64>; 2],
    window_ends: Mono,
}

impl Peers {
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|peer| peer.reported.answers() && !peer.silent)
    }

    /// Whether there is no stream to the peer.
    pub fn is_away(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_none_or(|peer| peer.reported == Reach::Away)
    }

    /// When this worker last received a message from the peer.
    pub fn last_heard(&self, node: NodeId) -> Mono {
        self.by_id.get(&node).map_or_else(Mono::default, |peer| peer.last_heard)
    }

    /// Whether a peer has been unreachable for so long that no request should wait for it. This node never is.
    pub fn is_down(&self, node: NodeId, env: &Env) -> bool {
        if self.is_reachable(node) || env.view().is_some_and(|view| view.me == node) {
            return false;
        }
        let (since, timeouts) = match self.by_id.get(&node).and_then(|peer| peer.lost_at) {
            Some(at) if self.is_away(node) => (at, DOWN_AFTER_BREAK),
            lost_at => (lost_at.or(self.started).unwrap_or(env.now.mono), DOWN_AFTER_SILENCE),
        };
        let silence = env.now.mono.micros_since(since.max(self.last_heard(node)));
        silence >= timeouts * env.config.tuning.replica_timeout
    }

    pub fn note_start(&mut self, now: Mono) {
        self.started.get_or_insert(now);
    }

    /// A time for which this process has been running at least, in microseconds.
    pub fn uptime(&self, now: Mono) -> u64 {
        now.micros_since(self.started.unwrap_or(now))
    }

    pub fn is_slow(&self, node: NodeId) -> bool {
        self.slow_since(node).is_some()
    }

    pub fn slow_since(&self, node: NodeId) -> Option<Mono> {
        self.slow.iter().find(|(slow, _)| *slow == node).map(|(_, since)| *since)
    }

    /// Whether a peer or this node is slow. To a node on a lossy link, every peer seems to flap.
    pub fn is_either_slow(&self, node: NodeId, env: &Env) -> bool {
        self.is_slow(node) || env.view().is_some_and(|view| self.is_slow(view.me))
    }

    pub fn set_slow(&mut self, nodes: Vec<NodeId>, env: &Env) {
        if !env.has(SeededDefect::SlowNodeKeepsWork) {
            let since = |node| (node, self.slow_since(node).unwrap_or(env.now.mono));
            self.slow = nodes.into_iter().map(since).collect();
        }
    }

    /// Orders peers by how soon they answer: by their mean round trip in milliseconds, and slow ones last.
    pub fn speed_rank(&self, node: NodeId) -> (bool, u64) {
        let micros = self.by_id.get(&node).map_or(0, |peer| peer.mean.max(peer.distance()));
        (self.is_slow(node), micros / 1024)
    }

    /// Orders replicas: slow ones last, those in this node's zone first, and then by speed.
    pub fn replica_rank(&self, node: NodeId, route: &Route) -> (bool, bool, u64) {
        let (is_slow, millis) = self.speed_rank(node);
        (is_slow, !route.in_own_zone.contains(&node), millis)
    }

    /// The shortest recent round trip to a distant peer in microseconds, and zero for any other.
    /// Unlike the mean, it does not grow with load.
    pub fn distance(&self, node: NodeId) -> u64 {
        self.by_id.get(&node).map_or(0, Peer::distance)
    }

    pub fn is_distant(&self, node: NodeId) -> bool {
        self.distance(node) > 0
    }

    /// Whether any reachable peer is distant.
    pub fn has_distant(&self) -> bool {
        self.by_id.iter().any(|(&node, peer)| peer.distance() > 0 && self.is_reachable(node))
    }

    /// The time within which almost every answer of a peer arrives, in microseconds.
    pub fn patience(&self, node: NodeId) -> u64 {
        // The mean starts at zero, and on a steady link the deviation leaves no margin.
        let of = |peer: &Peer| (peer.mean + 4 * peer.deviation).max(peer.distance() * 9 / 8);
        self.by_id.get(&node).map_or(0, of)
    }

    /// The other replicas of a partition that are reachable.
    pub fn live_replicas(&self, route: &Route) -> impl Iterator<Item = NodeId> {
        let replicas = route.slots.iter().filter_map(|slot| slot.1);
        replicas.filter(|&node| node != route.view.me && self.is_reachable(node))
    }

    /// The reachable fallbacks in one live placement version, in preference order and with slow ones
    /// last. This node counts as reachable.
    pub fn live_fallbacks(&self, route: &Route, place: usize) -> Vec<NodeId> {
        let version = &route.view.live()[place];
        let members = version.fallbacks(route.partition);
        let nodes = members.into_iter().filter_map(|member| version.id(member));
        let mut live: Vec<NodeId> =
            nodes.filter(|&node| node == route.view.me || self.is_reachable(node)).collect();
        live.sort_by_key(|&node| self.is_slow(node));
        live
    }

    /// Orders the fallbacks for a target: slow ones last, those in the target's zone first, and then
    /// those in zones without a replica.
    pub fn fallback_rank(&self, node: NodeId, target: usize, route: &Route) -> (bool, bool, bool) {
        let zone = route.view.name_of(node).and_then(|name| route.zone_of(name));
        let shares_zone = |it: &Target| route.zone_of(&it.name) == zone;
        let has_replica = route.targets.iter().any(shares_zone);
        (self.is_slow(node), !shares_zone(&route.targets[target]), has_replica)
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

    /// Records a round-trip time.
    pub fn observe(&mut self, node: NodeId, micros: u64) {
        let peer = self.by_id.entry(node).or_default();
        let error = peer.mean.abs_diff(micros);
        peer.mean = (peer.mean * 7 + micros) / 8;
        peer.deviation = (peer.deviation * 3 + error) / 4;
    }

    /// Records a completed round trip as a bound on the peer's distance.
    pub fn observe_distance(&mut self, node: NodeId, sent: Mono, now: Mono) {
        let (peer, micros) = (self.by_id.entry(node).or_default(), now.micros_since(sent));
        if now >= peer.window_ends {
            peer.shortest = [None, peer.shortest[0]];
            peer.window_ends = now.after_millis(DISTANCE_WINDOW_MS);
        }
        peer.shortest[0] = Some(peer.shortest[0].map_or(micros, |least| least.min(micros)));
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

    /// Records a message from a peer. Returns whether that ended its silence.
    pub fn on_message(&mut self, node: NodeId, env: &mut Env) -> bool {
        let Some(peer) = self.by_id.get_mut(&node) else { return false };
        (peer.timeouts, peer.pinged, peer.last_heard) = (0, None, env.now.mono);
        let was_silent = std::mem::take(&mut peer.silent);
        if was_silent {
            env.emit(WorkerEffect::Reachable(node, true));
        }
        was_silent
    }

    /// Records a timeout. Returns whether that made the peer silent.
    pub fn on_timeout(&mut self, node: NodeId, env: &mut Env) -> bool {
        // Timeouts are expected of a slow peer, and each of its late answers would end the silence again.
        if self.is_slow(node) {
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
            env.arm(env.now.mono.after_millis(PROBE_MS), Timer::Probe(node));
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
    fn distance(&self) -> u64 {
        self.shortest.into_iter().flatten().min().filter(|&it| it >= DISTANT_MIN).unwrap_or(0)
    }

    fn note_loss(&mut self, now: Mono) {
        if self.reported.answers() && !self.silent {
            self.lost_at = Some(now);
        }
    }
}

/// Sends a peer a request that it answers at once.
pub fn ping(node: NodeId, env: &mut Env) {
    let message = PeerMessage::OpenSession(OpenSession { boot: env.config.boot });
    #[expect(clippy::cast_possible_truncation, reason = "a worker's index is below LANES")]
    let partition = Partition(env.config.index as u16);
    env.send(node, partition, None, message);
}

#[cfg(test)]
mod tests {
    use super::*;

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
