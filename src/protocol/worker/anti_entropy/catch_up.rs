//! Catch-up of writes that have no hint: those of registers, and those whose hint was refused or lost.
//! A worker marks the partitions in which a peer's copy may differ from its own, and compares them as
//! soon as the peer answers.
//!
//! Marks are not stored, and a coordinator can die between its reply and its hints. Therefore, whenever
//! a replica starts, connects or becomes unreachable, all replicas of its partitions verify each other.
//! Ordinary keys have hints too, so their verification waits for those, and ignores a mere silence.
//!
//! Invariant: a comparison clears only the marks that were last set before it began.
//!
//! A session *claims* the marks of its lane when it begins. Setting a mark again takes that claim back, which *renews*
//! the mark. A *pass* requests one session for each lane that has marks for a peer.

use std::collections::BTreeMap;

use coterie_base::{Mono, NodeId, Partition, SmallMap, SmallSet};

use super::referrals::Referrals;
use super::schedule::Schedule;
use super::trees::MerkleTrees;
use crate::step::Reach;
use crate::worker::continuation::{Goal, Timer};
use crate::worker::services::{Context, Env};

/// The interval at which passes over the marked lanes start, in milliseconds.
const PASS_EVERY_MS: u64 = 250;
/// One peer gets this part of the sessions. A slow peer must leave room for the others.
const SESSIONS_DIVISOR: usize = 4;
/// A node's pause between two sessions if either end is slow. Late votes keep renewing the marks, so at
/// full speed this node would read its registers without end.
const SLOW_PAUSE_MS: u64 = 5_000;
/// The longest pause between passes whose marks keep being renewed.
const BACKOFF_MS_MAX: u64 = 16_000;
/// A hint replay to this worker counts as running for this long after a hint has changed a record.
const REPLAY_GAP_MS: u64 = 250;
/// The same over a slow link, besides the time in which that is busy. A comparison costs much more there,
/// so this outlasts the pause between two passes of a replay. In microseconds.
const SLOW_REPLAY_GAP: u64 = 2_000_000;
/// A peer has no hints if another message arrives first, this long after it has connected. Its link is then
/// busy with other traffic.
const FIRST_HINT_MS: u64 = 30_000;

/// A partition of either key space that is not known to be in sync with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLag {
    pub peer: NodeId,
    pub partition: Partition,
    /// Whether the peer has missed a write. Otherwise either copy may be behind, or neither.
    pub is_missed: bool,
}

/// Holds at most one mark for each partition and other replica.
#[derive(Debug, Default)]
pub struct CatchUp {
    pub referrals: Referrals,
    /// Each key space has its own passes, so that a long repair of one does not delay the other.
    peers: SmallMap<(NodeId, KeySpace), Peer>,
    is_armed: bool,
    scope: Scope,
    /// Until when hints count as arriving.
    replay_ends: Mono,
    /// When a hint last changed a record, or a peer that may have hints connected.
    replay_seen: Mono,
    /// From when a peer's other messages end the wait for its first hint. `None` once a hint has arrived.
    first_hint_due: Option<Mono>,
}

/// Which partitions a worker verifies. An empty copy leaves the comparison to the peers that hold data, so
/// a new cluster sends nothing. After a fault or a restart, an empty copy of ordinary keys leads too.
#[derive(Debug, Default)]
struct Scope {
    /// Whether this process has lost a peer or a write.
    has_had_fault: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KeySpace {
    Registers,
    Ordinary,
}

#[derive(Debug, Default)]
struct Peer {
    marks: BTreeMap<Partition, LagMark>,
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
struct LagMark {
    is_missed: bool,
    /// Whether a comparison has begun since it was last set.
    is_claimed: bool,
}

/// What sets marks.
impl CatchUp {
    /// A replica, possibly this one, has not stored a write, and no hint waits for it.
    pub fn on_missed(&mut self, partition: Partition, node: NodeId, env: &mut Env) {
        let Some(view) = env.view() else { return };
        if view.me == node {
            return self.on_lost_write(partition, env);
        }
        if partition.holds_registers() || view.reads().is_replica(partition) {
            self.mark(node, partition, true);
        } else {
            self.referrals.add(partition, node, env);
        }
        self.arm(env);
    }

    /// The store has refused a record. Its coordinator may fail before it reports that.
    pub fn on_refused(&mut self, partition: Partition, env: &mut Env) {
        if !partition.holds_registers() {
            self.on_lost_write(partition, env);
        }
    }

    /// A hint has changed a local record. The hints of that write for other replicas may be lost.
    pub fn on_hint_merged(&mut self, partition: Partition, env: &mut Env) {
        self.replay_ends = env.now.mono.after_millis(REPLAY_GAP_MS);
        (self.replay_seen, self.first_hint_due) = (env.now.mono, None);
        self.mark_all(partition, env);
        self.arm(env);
    }

    pub fn on_connected(&mut self, env: &Env) {
        self.replay_seen = env.now.mono;
        self.first_hint_due = Some(env.now.mono.after_millis(FIRST_HINT_MS));
    }

    /// Whether hints of a lane may be arriving over a slow link. A comparison would make every replica
    /// send the same records beside them.
    pub(super) fn awaits_slow_replay(&self, lane: Partition, cx: &Context) -> bool {
        // The last hint's own time on the link shows that the link is slow.
        let since = Mono(self.replay_seen.0.saturating_sub(REPLAY_GAP_MS * 1_000));
        let peers = &cx.rpc.peers;
        // A large hint can take minutes. Streams are ordered, so no other message arrives meanwhile.
        let may_have_hints =
            |node| self.first_hint_due.is_none_or(|due| peers.last_message(node) < due);
        !lane.holds_registers()
            && peers.postponing(since, SLOW_REPLAY_GAP, &cx.env).any(may_have_hints)
    }

    /// From a node that is not a replica, a loss notice is a [referral](Referrals). Only ordinary keys have those.
    pub fn on_loss_notice(&mut self, from: NodeId, partition: Partition, env: &mut Env) {
        if !partition.holds_registers() && other_replicas(partition, env).all(|it| it != from) {
            self.on_lost_write(partition, env);
        }
    }

    /// Verifies the partitions that `node` replicates with all their replicas. `None` is this node.
    pub fn verify(&mut self, node: Option<NodeId>, trees: &MerkleTrees, env: &mut Env) {
        self.verify_in(KeySpace::Registers, node, trees, env);
        self.verify_in(KeySpace::Ordinary, node, trees, env);
    }

    pub fn on_reachability(
        &mut self,
        node: NodeId,
        (before, now): (Reach, Reach),
        trees: &MerkleTrees,
        cx: &mut Context,
    ) {
        // A slow peer often falls silent for a moment. It keeps its marks, and is reported anyway.
        if !cx.rpc.peers.should_throttle(node) || [before, now].contains(&Reach::Away) {
            self.verify_in(KeySpace::Registers, Some(node), trees, &mut cx.env);
        }
        // Hints cover ordinary keys during a silence, so those are verified only when the peer goes away or returns.
        if (before == Reach::Away) != (now == Reach::Away) {
            self.scope.has_had_fault |= now == Reach::Away;
            self.verify_in(KeySpace::Ordinary, Some(node), trees, &mut cx.env);
        }
    }

    /// A member's node ID was replaced or removed. It may have held hints of any partition.
    pub fn on_node_id_lost(&mut self, trees: &MerkleTrees, env: &mut Env) {
        self.verify_in(KeySpace::Ordinary, None, trees, env);
    }

    fn verify_in(
        &mut self,
        space: KeySpace,
        node: Option<NodeId>,
        trees: &MerkleTrees,
        env: &mut Env,
    ) {
        for &partition in trees.partitions().iter().filter(|it| KeySpace::of(**it) == space) {
            if self.scope.includes(partition, trees, env)
                && node.is_none_or(|node| other_replicas(partition, env).any(|it| it == node))
            {
                self.mark_all(partition, env);
            }
        }
        self.arm(env);
    }

    /// This replica may lack a write.
    fn on_lost_write(&mut self, partition: Partition, env: &mut Env) {
        self.scope.has_had_fault = true;
        self.mark_all(partition, env);
        self.arm(env);
    }

    fn mark_all(&mut self, partition: Partition, env: &Env) {
        other_replicas(partition, env).for_each(|peer| self.mark(peer, partition, false));
    }

    fn mark(&mut self, node: NodeId, partition: Partition, is_missed: bool) {
        let peer = self.peers.entry((node, KeySpace::of(partition))).or_default();
        let mark = peer.marks.entry(partition).or_default();
        *mark = LagMark { is_missed: mark.is_missed || is_missed, is_claimed: false };
    }

    fn arm(&mut self, env: &mut Env) {
        let has_work = !self.peers.is_empty() || !self.referrals.is_empty();
        if has_work && !std::mem::replace(&mut self.is_armed, true) {
            env.arm(env.now.mono.after_millis(PASS_EVERY_MS), Timer::CatchUp);
        }
    }
}

/// What reports and clears them.
impl CatchUp {
    pub fn lag(&self, trees: &MerkleTrees, env: &Env) -> Vec<ReplicaLag> {
        let marked = self.peers.iter().flat_map(|(&(node, _), peer)| {
            peer.marks.iter().map(move |(&partition, mark)| mark.lag(node, partition))
        });
        let referred = self.referrals.missed();
        let referred =
            referred.map(|(peer, partition)| ReplicaLag { peer, partition, is_missed: true });
        marked.filter(|lag| self.scope.keeps(*lag, trees, env)).chain(referred).collect()
    }

    /// Starts a pass with each peer that has none. The timer stops if all marked peers are away.
    pub(super) fn on_timer(
        &mut self,
        has_hints: impl Fn(NodeId, &Context) -> bool,
        trees: &MerkleTrees,
        schedule: &mut Schedule,
        cx: &mut Context,
    ) {
        self.is_armed = false;
        // `Partition(0)` stands for any ordinary lane, because only the key space of the argument matters.
        let is_receiving =
            cx.env.now.mono < self.replay_ends || self.awaits_slow_replay(Partition(0), cx);
        for (&(node, space), peer) in &mut self.peers {
            if !cx.rpc.peers.should_send(node) {
                (peer.renewed, peer.backoff_ms) = (None, 0);
            } else if peer.is_pass_due(cx.env.now.mono) {
                peer.marks.retain(|&it, mark| self.scope.keeps(mark.lag(node, it), trees, &cx.env));
                peer.plan_pass(&mut cx.env);
            }
            // Hints close most gaps, and cost less than a comparison.
            let is_replaying = is_receiving || has_hints(node, cx);
            // A full disk could not store what it fetches. Either way, only writes that the peer has missed are urgent.
            if space == KeySpace::Ordinary && (is_replaying || cx.store.is_full) {
                peer.limit_pass_to_missed();
            }
        }
        self.peers
            .retain(|&(node, _), peer| !peer.marks.is_empty() && !cx.env.is_unknown_peer(node));
        for (&(node, _), peer) in &mut self.peers {
            peer.request_sessions(node, schedule, cx);
        }
        let has_referrals = self.referrals.send(cx);
        if has_referrals || self.peers.keys().any(|&(node, _)| cx.rpc.peers.should_send(node)) {
            self.arm(&mut cx.env);
        }
    }

    /// A session begins. Returns those of its partitions that are marked.
    pub(super) fn claim(&mut self, node: NodeId, shared: &[Partition]) -> Vec<Partition> {
        let claim = |partition: &Partition| {
            let peer = self.peers.get_mut(&(node, KeySpace::of(*partition)))?;
            peer.marks.get_mut(partition)?.is_claimed = true;
            Some(*partition)
        };
        shared.iter().filter_map(claim).collect()
    }

    /// A session has ended. `claims` tells for each claimed partition whether it is in sync now.
    pub(super) fn on_session_ended(
        &mut self,
        node: NodeId,
        lane: u16,
        claims: &BTreeMap<Partition, bool>,
        schedule: &mut Schedule,
        cx: &mut Context,
    ) {
        let Some(peer) = self.peers.get_mut(&(node, KeySpace::of(Partition(lane)))) else { return };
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
}

impl KeySpace {
    fn of(partition: Partition) -> Self {
        if partition.holds_registers() { Self::Registers } else { Self::Ordinary }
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
        let lanes = self.marks.keys().copied().map(lane_of);
        self.pass.extend(lanes.collect::<SmallSet<_>>());
        self.pass.sort_by_cached_key(|_| env.random());
    }

    fn limit_pass_to_missed(&mut self) {
        let missed = self.marks.iter().filter(|(_, mark)| mark.is_missed);
        let lanes: SmallSet<u16> = missed.map(|(partition, _)| lane_of(*partition)).collect();
        self.pass.retain(|lane| lanes.contains(lane));
    }

    fn request_sessions(&mut self, node: NodeId, schedule: &mut Schedule, cx: &mut Context) {
        let is_slow = cx.rpc.peers.should_throttle(node);
        let pause_ms = SLOW_PAUSE_MS * cx.env.config.workers as u64;
        if is_slow && cx.env.now.mono < self.last_session.after_millis(pause_ms) {
            return;
        }
        let share = schedule.width.sessions() / SESSIONS_DIVISOR;
        let limit = if self.is_failing || is_slow { 1 } else { share };
        // `confirmed` says that a majority of the members has found that this node's disk was not rolled back.
        while cx.env.conditions.confirmed
            && cx.rpc.peers.should_repair(node, &cx.env)
            && let Some(lane) =
                self.pass.pop_if(|lane| schedule.queue.catch_ups_with(node, *lane) < limit)
        {
            schedule.request(Goal::CatchUp(lane), node, cx);
        }
    }
}

impl LagMark {
    fn lag(&self, peer: NodeId, partition: Partition) -> ReplicaLag {
        ReplicaLag { peer, partition, is_missed: self.is_missed }
    }
}

impl Scope {
    fn includes(&self, partition: Partition, trees: &MerkleTrees, env: &Env) -> bool {
        let must_lead =
            !partition.holds_registers() && (self.has_had_fault || env.config.is_restart);
        must_lead || trees.may_have_records(partition)
    }

    /// Whether a mark still calls for a comparison.
    fn keeps(&self, lag: ReplicaLag, trees: &MerkleTrees, env: &Env) -> bool {
        other_replicas(lag.partition, env).any(|peer| peer == lag.peer)
            && (lag.is_missed || self.includes(lag.partition, trees, env))
    }
}

/// The first partition of a partition's lane, in its key space.
fn lane_of(partition: Partition) -> u16 {
    let first = Partition(partition.lane());
    if partition.holds_registers() { first.registers().0 } else { first.0 }
}

/// The peers that serve reads of a partition together with this node. Transfers fill any others, which
/// are verified when the ring change ends.
fn other_replicas(partition: Partition, env: &Env) -> impl Iterator<Item = NodeId> {
    let view = env.view().filter(|view| view.reads().is_replica(partition));
    view.into_iter().flat_map(move |view| {
        let replicas = view.reads().replicas(partition).iter();
        replicas.filter_map(|&member| view.reads().id(member)).filter(|&node| node != view.me)
    })
}
