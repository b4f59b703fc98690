//! Register catch-up. Registers have no hints, so a worker marks the partitions in which a peer's
//! copy may differ from its own, and compares them as soon as the peer answers.
//!
//! Marks are not stored, and a proposer's marks end with its process. Therefore, whenever a replica
//! starts, connects or becomes unreachable, all replicas of its partitions verify each other.
//!
//! Invariant: a comparison clears only the marks that were last set before it began.

use std::collections::{BTreeMap, BTreeSet};

use super::schedule::Schedule;
use super::trees::MerkleTrees;
use crate::protocol::feature::Capability;
use crate::protocol::worker::continuation::{Goal, Timer};
use crate::protocol::worker::services::{Context, Env};
use crate::types::{Mono, NodeId, Partition};

/// The interval at which passes over the marked lanes start, in milliseconds.
const PASS_EVERY_MS: u64 = 250;
/// One peer gets this part of the sessions. A slow peer must leave room for the others.
const SESSIONS_DIVISOR: usize = 4;
/// A node's pause between two sessions if either end is slow. Late votes keep renewing the marks, so at
/// full speed this node would read its registers without end.
const SLOW_PAUSE_MS: u64 = 5_000;
/// The longest pause between passes whose marks keep being renewed.
const BACKOFF_MS_MAX: u64 = 16_000;

/// A register partition that is not known to be in sync with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegisterLag {
    pub(crate) peer: NodeId,
    pub(crate) partition: Partition,
    /// Whether the peer has missed an Accept. Otherwise either copy may be behind, or neither.
    pub(crate) is_missed: bool,
}

/// Holds at most one mark for each partition and other replica.
#[derive(Debug, Default)]
pub struct CatchUp {
    peers: BTreeMap<NodeId, Peer>,
    is_armed: bool,
}

#[derive(Debug, Default)]
struct Peer {
    marks: BTreeMap<Partition, Mark>,
    /// The lanes that the current pass has not requested yet.
    pass: Vec<u16>,
    /// Whether the last session failed, as on a full disk. One session at a time then probes the peer.
    is_failing: bool,
    /// When a session with it last ended.
    last_session: Mono,
    /// When a session of this pass last succeeded, but found a mark set again.
    renewed: Option<Mono>,
    /// The pause after such a pass. It grows from zero until the peer is in sync or away.
    backoff_ms: u64,
}

#[derive(Debug, Default)]
struct Mark {
    is_missed: bool,
    /// Whether a comparison has begun since it was last set.
    is_claimed: bool,
}

impl CatchUp {
    /// A replica, possibly this one, has not stored a state.
    pub fn on_missed(&mut self, partition: Partition, node: NodeId, env: &mut Env) {
        if env.view().is_some_and(|view| view.me == node) {
            other_replicas(partition, env).for_each(|peer| self.mark(peer, partition, false));
        } else {
            self.mark(node, partition, true);
        }
        self.arm(env);
    }

    /// Verifies the partitions that `node` replicates with all their replicas. `None` is this node.
    pub fn verify(&mut self, node: Option<NodeId>, trees: &MerkleTrees, env: &mut Env) {
        for &partition in trees.partitions().iter().filter(|it| it.holds_registers()) {
            let peers = || other_replicas(partition, env);
            if needs_verifying(partition, trees, env)
                && node.is_none_or(|node| peers().any(|peer| peer == node))
            {
                peers().for_each(|peer| self.mark(peer, partition, false));
            }
        }
        self.arm(env);
    }

    pub fn lag(&self, trees: &MerkleTrees, env: &Env) -> Vec<RegisterLag> {
        let all = self.peers.iter().flat_map(|(&node, peer)| {
            peer.marks.iter().map(move |(&partition, mark)| mark.lag(node, partition))
        });
        all.filter(|lag| lag.applies(trees, env)).collect()
    }

    /// Starts a pass with each peer that has none. The timer stops if all marked peers are away.
    pub(super) fn on_timer(
        &mut self,
        trees: &MerkleTrees,
        schedule: &mut Schedule,
        cx: &mut Context,
    ) {
        self.is_armed = false;
        for (&node, peer) in &mut self.peers {
            if !cx.rpc.peers.should_send(node) {
                (peer.renewed, peer.backoff_ms) = (None, 0);
            } else if peer.is_pass_due(cx.env.now.mono) {
                peer.marks.retain(|&it, mark| mark.lag(node, it).applies(trees, &cx.env));
                peer.plan_pass(&mut cx.env);
            }
        }
        self.peers.retain(|&node, peer| !peer.marks.is_empty() && !cx.env.is_unknown_peer(node));
        for (&node, peer) in &mut self.peers {
            peer.request_sessions(node, schedule, cx);
        }
        if self.peers.keys().any(|&node| cx.rpc.peers.should_send(node)) {
            self.arm(&mut cx.env);
        }
    }

    /// A session begins. Returns those of its partitions that are marked.
    pub(super) fn claim(&mut self, node: NodeId, shared: &[Partition]) -> Vec<Partition> {
        let Some(peer) = self.peers.get_mut(&node) else { return Vec::new() };
        let claim = |partition: &Partition| {
            peer.marks.get_mut(partition)?.is_claimed = true;
            Some(*partition)
        };
        shared.iter().filter_map(claim).collect()
    }

    /// A session has ended. `claims` tells for each claimed partition whether it is in sync now.
    pub(super) fn on_session_ended(
        &mut self,
        node: NodeId,
        claims: &BTreeMap<Partition, bool>,
        schedule: &mut Schedule,
        cx: &mut Context,
    ) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        for (partition, &is_synced) in claims {
            if is_synced && peer.marks.get(partition).is_some_and(|mark| mark.is_claimed) {
                peer.marks.remove(partition);
            } else if is_synced && peer.marks.contains_key(partition) {
                peer.renewed = Some(cx.env.now.mono);
            }
        }
        peer.last_session = cx.env.now.mono;
        peer.is_failing = claims.values().any(|is_synced| !is_synced);
        if !peer.is_failing {
            peer.request_sessions(node, schedule, cx);
        }
    }

    fn mark(&mut self, node: NodeId, partition: Partition, is_missed: bool) {
        let mark = self.peers.entry(node).or_default().marks.entry(partition).or_default();
        *mark = Mark { is_missed: mark.is_missed || is_missed, is_claimed: false };
    }

    fn arm(&mut self, env: &mut Env) {
        if !self.peers.is_empty() && !std::mem::replace(&mut self.is_armed, true) {
            env.arm(env.now.mono.after_millis(PASS_EVERY_MS), Timer::CatchUp);
        }
    }
}

impl Peer {
    fn is_pass_due(&self, now: Mono) -> bool {
        self.pass.is_empty()
            && self.renewed.is_none_or(|at| now >= at.after_millis(self.backoff_ms))
    }

    /// The order is random, so that several replicas seldom send the same records at once.
    fn plan_pass(&mut self, env: &mut Env) {
        if self.renewed.take().is_some() {
            self.backoff_ms = (self.backoff_ms * 2).clamp(2 * PASS_EVERY_MS, BACKOFF_MS_MAX);
        }
        let lanes = self.marks.keys().map(|it| Partition(it.lane()).registers().0);
        self.pass.extend(lanes.collect::<BTreeSet<_>>());
        self.pass.sort_by_cached_key(|_| env.random());
    }

    fn request_sessions(&mut self, node: NodeId, schedule: &mut Schedule, cx: &mut Context) {
        let is_slow = cx.rpc.peers.should_throttle(node);
        let pause_ms = SLOW_PAUSE_MS * cx.env.config.workers as u64;
        if is_slow && cx.env.now.mono < self.last_session.after_millis(pause_ms) {
            return;
        }
        let share = schedule.width.sessions() / SESSIONS_DIVISOR;
        let limit = if self.is_failing || is_slow { 1 } else { share };
        while cx.env.conditions.confirmed
            && cx.rpc.peers.should_repair(node, &cx.env)
            && schedule.queue.catch_ups_with(node) < limit
            && let Some(lane) = self.pass.pop()
        {
            schedule.request(Goal::CatchUp(lane), node, cx);
        }
    }
}

impl Mark {
    fn lag(&self, peer: NodeId, partition: Partition) -> RegisterLag {
        RegisterLag { peer, partition, is_missed: self.is_missed }
    }
}

impl RegisterLag {
    fn applies(self, trees: &MerkleTrees, env: &Env) -> bool {
        other_replicas(self.partition, env).any(|peer| peer == self.peer)
            && (self.is_missed || needs_verifying(self.partition, trees, env))
    }
}

/// An empty copy leaves the comparison to the peers that hold data, so a cluster without registers
/// sends nothing. An older build would not start it.
fn needs_verifying(partition: Partition, trees: &MerkleTrees, env: &Env) -> bool {
    trees.may_have_records(partition) || !env.supports(Capability::SettledPartitions)
}

/// The peers that serve reads of a partition together with this node. Transfers fill any others, which
/// are verified when the ring change ends.
fn other_replicas(partition: Partition, env: &Env) -> impl Iterator<Item = NodeId> {
    let view = env.view().filter(|view| view.reads().is_home(partition));
    view.into_iter().flat_map(move |view| {
        let replicas = view.reads().homes(partition).iter();
        replicas.filter_map(|&member| view.reads().id(member)).filter(|&node| node != view.me)
    })
}
