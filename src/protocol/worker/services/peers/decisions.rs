//! Every decision that depends on a node's health or distance. Times are in microseconds.

use coterie_base::{Mono, NodeId};
use smallvec::SmallVec;

use super::latency::Latency;
use super::{Health, Peer, Peers};
use crate::model::{Consistency, QuorumKind};
use crate::step::BUSY_REPORT_MICROS;
use crate::worker::services::env::Env;
use crate::worker::services::route::{Route, Target};

/// The replica timeouts for which requests wait for a peer whose stream has broken, and for one that is
/// silent or has never connected. They outlast a reconnect or a short pause.
const WAIT_AFTER_BREAK: u64 = 3;
const WAIT_AFTER_SILENCE: u64 = 12;
/// The replica timeouts for which a takeover waits for a peer that has fallen silent. It takes one or two
/// to notice the silence, so this outlasts a pause of a second, and replaces a frozen proposer within two.
const HANDOVER_AFTER_SILENCE: u64 = 3;

/// A link that never pauses postpones a timeout by at most this, because its full queue may have dropped
/// the message. In this time, 1 Mbit/s carries 75 MB, which is more than any record that a write may leave.
const POSTPONED_MAX: u64 = 600_000_000;

/// A worker with register requests pings this many distant peers at a time, which stand for all of them.
pub const DISTANT_WITNESSES: usize = 2;

/// Warming pays if one peer in this many is distant. Among many links, a few always seem so, because
/// their only round trips were delayed.
const PEERS_PER_DISTANT: usize = 16;

/// How to order peers of equal health. Ties keep their order.
#[derive(Clone, Copy, Debug)]
pub enum Prefer<'a> {
    /// Those in this node's zone, and then the fastest.
    OwnZone(&'a Route),
    Fastest,
    /// Those that are not distant.
    Near,
    Any,
}

/// Whom to use.
impl Peers {
    /// Whether to give a node new work, and to expect its answer.
    pub fn should_ask(&self, node: NodeId) -> bool {
        self.health(node) <= Health::Slow
    }

    /// Whether work that needs all of these nodes should start. `None` is an unknown ID.
    pub fn should_ask_all(&self, mut nodes: impl Iterator<Item = Option<NodeId>>) -> bool {
        nodes.all(|node| node.is_some_and(|node| self.should_ask(node)))
    }

    /// Those of `nodes` that should be asked, without this node.
    pub fn to_ask<T: Copy + Into<NodeId>>(
        &self,
        nodes: impl IntoIterator<Item = T>,
    ) -> impl Iterator<Item = T> {
        nodes.into_iter().filter(|&it| self.me != Some(it.into()) && self.should_ask(it.into()))
    }

    /// Whether to send a node what every replica gets. A silent one may still store it and answer.
    pub fn should_send(&self, node: NodeId) -> bool {
        self.health(node) <= Health::Silent
    }

    /// Whether a request that needs a node should wait for it, rather than fail at once.
    pub fn should_wait(&self, node: NodeId, env: &Env) -> bool {
        self.should_ask(node) || self.may_return(node, env)
    }

    /// Whether a node does not answer, but has stopped only recently.
    pub fn may_return(&self, node: NodeId, env: &Env) -> bool {
        let lost_at = self.by_id.get(&node).and_then(|peer| peer.lost_at);
        // A peer that was never reachable has no time of loss, so its wait counts from the start of this process.
        let (since, timeouts) = match (self.health(node), lost_at) {
            (Health::Healthy | Health::Slow, _) => return false,
            (Health::Disconnected, Some(at)) => (at, WAIT_AFTER_BREAK),
            _ => (lost_at.or(self.started).unwrap_or(env.now.mono), WAIT_AFTER_SILENCE),
        };
        let silence = env.now.mono.micros_since(since.max(self.last_heard(node)));
        silence < timeouts * env.config.tuning.replica_timeout
    }

    /// Whether this node began to serve so recently that its first connections may still be opening.
    pub fn has_just_started(&self, env: &Env) -> bool {
        let serving = env.now.mono.micros_since(self.serving_since);
        serving < WAIT_AFTER_SILENCE * env.config.tuning.replica_timeout
    }

    /// Whether some replica has not been connected since this node started.
    pub fn lacks_first_connection(&self, route: &Route) -> bool {
        let was_lost = |node| self.by_id.get(&node).is_some_and(|peer| peer.lost_at.is_some());
        route.others().flatten().any(|node| !self.should_send(node) && !was_lost(node))
    }

    /// Whether the replicas that are up, and the fallbacks if hints count, make W in every live version.
    pub fn can_reach_quorum(
        &self,
        route: &Route,
        consistency: Consistency,
        quorum: QuorumKind,
        is_up: impl Fn(&Target) -> bool,
    ) -> bool {
        route.needed(consistency, quorum.is_strict()).met(|place| {
            let replicas =
                route.targets.iter().filter(|it| it.versions.contains(place) && is_up(it));
            let hints =
                (quorum == QuorumKind::Sloppy).then(|| self.live_fallbacks(route, place).len());
            replicas.count() + hints.unwrap_or(0)
        })
    }

    /// Whether a takeover should wait for a peer, if a slow one has `grace` to finish its writes.
    pub fn should_await_handover(&self, node: NodeId, grace: u64, env: &Env) -> bool {
        self.should_ask(node)
            && self.slow_since(node).is_none_or(|at| env.now.mono.micros_since(at) < grace)
    }

    /// Whether a connected peer has only just fallen silent. A slow one does so again and again.
    pub fn may_be_paused(&self, node: NodeId, env: &Env) -> bool {
        let patience = HANDOVER_AFTER_SILENCE * env.config.tuning.replica_timeout;
        let lost_at = self.by_id.get(&node).and_then(|peer| peer.lost_at);
        let since = lost_at.map(|at| self.slow_since(node).map_or(at, |slow| slow.min(at)));
        self.health(node) == Health::Silent
            && since.is_some_and(|at| env.now.mono.micros_since(at) < patience)
    }

    /// Whether a write can count on a replica to store a copy.
    pub fn can_count_on(&self, target: &Target, env: &Env) -> bool {
        target.node.is_some_and(|node| {
            self.should_ask(node) || self.should_send(node) && self.may_return(node, env)
        })
    }

    /// Whether a node is the last choice for work that another could do.
    pub fn should_avoid(&self, node: NodeId) -> bool {
        self.slow_since(node).is_some()
    }

    /// Whether to start or continue a repair with a peer. The health of a fenced node is never updated.
    pub fn should_repair(&self, node: NodeId, env: &Env) -> bool {
        self.me != Some(node) && self.should_ask(node) && !env.is_unknown_peer(node)
    }

    /// Whether to limit optional traffic to a peer. To a slow node, every peer seems to flap.
    pub fn should_throttle(&self, node: NodeId) -> bool {
        self.slow.iter().any(|&(slow, _)| slow == node || self.me == Some(slow))
    }
}

/// In what order.
impl Peers {
    /// Those of `nodes` that should be asked, best first and slow ones last. This node is among them only
    /// as `local`. It precedes the peers of equal health, unless the flag says that its disk is stalled.
    pub fn order<T: Copy + Into<NodeId>>(
        &self,
        nodes: impl IntoIterator<Item = T>,
        local: Option<(T, bool)>,
        prefer: Prefer<'_>,
    ) -> SmallVec<T, 3> {
        let mut all: SmallVec<T, 3> = self.to_ask(nodes).collect();
        // Latencies are compared in steps of about a millisecond, so that peers within one step keep their order.
        let millis = |it: T| self.measure(it.into(), Latency::typical) / 1024;
        match prefer {
            Prefer::OwnZone(route) => {
                all.sort_by_key(|&it| (!route.in_own_zone.contains(&it.into()), millis(it)));
            }
            Prefer::Fastest => all.sort_by_key(|&it| millis(it)),
            Prefer::Near => all.sort_by_key(|&it| self.distance(it.into()) > 0),
            Prefer::Any => {}
        }
        if let Some((local, is_stalled)) = local {
            all.insert(if is_stalled { all.len() } else { 0 }, local);
        }
        // The sort is stable and comes last, so slowness outranks every other preference, also for this node.
        if !self.slow.is_empty() {
            all.sort_by_key(|&it| self.should_avoid(it.into()));
        }
        all
    }

    /// The first of the healthiest candidates, if it should be asked.
    pub fn best(&self, candidates: &[NodeId]) -> Option<NodeId> {
        self.to_ask(candidates.iter().copied()).min_by_key(|&node| self.should_avoid(node))
    }

    /// Whether work that `node` has not finished should move to one of the candidates.
    pub fn should_replace(&self, node: NodeId, candidates: &[NodeId], env: &Env) -> bool {
        let state = |node| (self.health(node), self.is_busy(node, env));
        self.to_ask(candidates.iter().copied()).any(|other| state(other) < state(node))
    }

    /// The reachable fallbacks in one live placement version, in preference order and with slow ones
    /// last. This node counts as reachable.
    pub fn live_fallbacks(&self, route: &Route, place: usize) -> Vec<NodeId> {
        let version = &route.view.live()[place];
        let members = version.fallbacks(route.partition);
        let nodes = members.into_iter().filter_map(|member| version.id(member));
        let mut live: Vec<NodeId> = nodes.filter(|&node| self.should_ask(node)).collect();
        live.sort_by_key(|&node| self.should_avoid(node));
        live
    }

    /// Orders the fallbacks for a target: slow ones last, those in the target's zone first, and then
    /// those in zones without a replica.
    pub fn fallback_rank(&self, node: NodeId, target: usize, route: &Route) -> (bool, bool, bool) {
        let zone = route.view.name_of(node).and_then(|name| route.zone_of(name));
        let shares_zone = |it: &Target| route.zone_of(&it.name) == zone;
        let has_replica = route.targets.iter().any(shares_zone);
        (self.should_avoid(node), !shares_zone(&route.targets[target]), has_replica)
    }
}

/// For how long.
impl Peers {
    /// Decides whether a wait for a peer goes on because the link is slow. The wait began at `since`, and the
    /// time in which the link was busy does not count toward its `timeout`. Returns when to ask again, or
    /// `None` if the timeout has passed all the same, or the link was not busy.
    pub fn postponed(&self, node: NodeId, since: Mono, timeout: u64, env: &Env) -> Option<Mono> {
        let now = env.now.mono;
        let busy = self.by_id.get(&node)?.busy.within(since, now).min(POSTPONED_MAX);
        let left = since.after_micros(timeout + busy).micros_since(now);
        (busy > 0 && left > 0).then(|| now.after_micros(left.max(BUSY_REPORT_MICROS)))
    }

    /// The peers whose links would [postpone](Self::postponed) such a wait, in no particular order.
    pub fn postponing(&self, since: Mono, timeout: u64, env: &Env) -> impl Iterator<Item = NodeId> {
        let nodes = self.by_id.keys().copied();
        nodes.filter(move |&node| self.postponed(node, since, timeout, env).is_some())
    }

    /// Whether an earlier message to or from a peer may still be on its way: the link was busy for over
    /// a third of the last five report intervals.
    pub fn is_busy(&self, node: NodeId, env: &Env) -> bool {
        let window = 5 * BUSY_REPORT_MICROS;
        let since = Mono(env.now.mono.0.saturating_sub(window));
        self.postponed(node, since, window * 2 / 3, env).is_some()
    }

    pub fn is_any_busy(&self, env: &Env) -> bool {
        self.by_id.keys().any(|&node| self.is_busy(node, env))
    }

    /// When to ask one more node, if these have not answered.
    pub fn hedge_delay(&self, awaited: impl Iterator<Item = NodeId>, env: &Env) -> u64 {
        let slowest = awaited.map(|node| self.measure(node, Latency::patience)).max();
        slowest.unwrap_or(0).max(env.config.tuning.hedge_min).min(env.config.tuning.replica_timeout)
    }

    /// How long to await an offer, which is a write that is sent together with its read. `None` unless all replicas are
    /// healthy and distant, because an offer saves nothing nearby. Their distance must also leave an eighth of
    /// `longest` as a margin for the answer.
    pub fn offer_wait(&self, route: &Route, longest: u64) -> Option<u64> {
        route.others().try_fold(0, |wait, node| {
            let node = node.filter(|&it| (1..longest * 7 / 8).contains(&self.distance(it)))?;
            let is_healthy = self.should_ask(node) && !self.should_throttle(node);
            is_healthy.then(|| longest.min(2 * self.measure(node, Latency::patience)).max(wait))
        })
    }

    /// See [`Latency::distance`].
    pub fn distance(&self, node: NodeId) -> u64 {
        self.measure(node, Latency::distance)
    }

    /// The distance of the farthest member that should be asked.
    pub fn farthest(&self, env: &Env) -> u64 {
        let members = env.view().into_iter().flat_map(|view| view.ids.values().copied());
        self.to_ask(members).map(|node| self.distance(node)).max().unwrap_or(0)
    }

    /// Whether round trips cost enough to open sessions and win ballots before they are needed.
    pub fn should_warm(&self) -> bool {
        let [distant, near] = self.count_distant_and_near();
        distant > 0 && distant * PEERS_PER_DISTANT >= distant + near
    }

    /// Whether most quorums need a distant peer.
    pub fn are_most_distant(&self) -> bool {
        let [distant, near] = self.count_distant_and_near();
        distant >= near
    }

    /// Whether to keep sessions with a peer open. An unknown distance is measured that way.
    pub fn should_warm_with(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|it| !it.latency.is_near())
    }

    /// Whether a link may have failed unnoticed within the last replica timeout. A quiet peer is in doubt, unless it is
    /// distant and enough other distant peers were heard. Only a few of those are pinged at a time, and they stand for
    /// all.
    pub fn may_be_cut_off(&self, node: NodeId, env: &Env) -> bool {
        let is_heard = |node| {
            env.now.mono.micros_since(self.last_heard(node)) < env.config.tuning.replica_timeout
        };
        let witnesses = self.by_id.keys().filter(|&&it| is_heard(it) && self.distance(it) > 0);
        !is_heard(node)
            && (self.distance(node) == 0
                || witnesses.take(DISTANT_WITNESSES).count() < DISTANT_WITNESSES)
    }

    /// The part of a round trip that is no sign of a fault, because the peer has always been that far away.
    pub fn baseline(&self, node: NodeId, env: &Env) -> Option<u64> {
        Some(self.by_id.get(&node)?.latency.baseline()?.min(env.config.tuning.replica_timeout))
    }

    /// Peers that were never measured are neither.
    fn count_distant_and_near(&self) -> [usize; 2] {
        let asked = self.by_id.iter().filter(|&(&node, _)| self.should_ask(node));
        asked.fold([0, 0], |[distant, near], (_, Peer { latency, .. })| {
            [distant + usize::from(latency.distance() > 0), near + usize::from(latency.is_near())]
        })
    }

    fn measure(&self, node: NodeId, statistic: impl Fn(&Latency) -> u64) -> u64 {
        self.by_id.get(&node).map_or(0, |peer| statistic(&peer.latency))
    }
}
