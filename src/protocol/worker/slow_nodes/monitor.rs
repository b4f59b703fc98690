//! Measures the response times of a few peers while the cluster has clients or a slow node.
//!
//! In each interval, the monitor samples its own disk, judges the watched nodes, chooses whom to watch next, pings
//! them, and derives the slow nodes from the reports of all members.
//!
//! The pings also carry a signal that has nothing to do with slow nodes, because their gossip already reaches the data
//! path of every member. A worker that has register requests and a distant peer *announces* that. Each monitor then
//! emits `RegistersInUse`, and its workers take over their register partitions in advance (see `registers/warming.rs`).

use std::mem;

use coterie_base::{Boot, ColdSort as _, Mono, NodeId, Partition, SmallMap};

use super::history::History;
use super::reports::Reports;
use super::verdict::slow_nodes;
use super::watch_list::WatchList;
use crate::ring::View;
use crate::wire::{Gossip, Heartbeat, PeerMessage, Pong};
use crate::worker::continuation::{Timer, Waiter};
use crate::worker::interface::{Activity, WorkerEffect};
use crate::worker::services::{Context, Env, Peers};

/// The time between two samples.
pub const INTERVAL_MS: u64 = 250;
/// For how long a node measures after its last client request, and after it has heard of a busy member.
const BUSY_MS: u64 = 30_000;
const AWAKE_MS: u64 = 3_000;
/// A disk without commits for this long gets an empty one, so that no client has to discover a fault.
const PROBE_MS: u64 = 1_000;
/// The least time between two samples whose round trips overlap.
const OVERLAP_MS: u64 = 500;
/// A response is late if it takes this many times as long as those of the other nodes.
const LATE_FACTOR: u64 = 4;
/// It must also take the replica timeout divided by this. Scheduling alone causes smaller differences.
const LATE_DIVISOR: u64 = 10;
/// A node is steadily late if even its best second is late against the others' best three seconds. The
/// lengths differ by more than [`PROBE_MS`], so a fault of all nodes does not single out the first to notice.
const STEADY_SAMPLES: usize = 4;
const CALM_SAMPLES: usize = 12;

#[derive(Debug, Default)]
pub struct Monitor {
    /// This node is among them.
    members: SmallMap<NodeId, Member>,
    watched: WatchList,
    reports: Reports,
    /// Rises while any member has clients or sees a slow node. A monitor that hears a higher count stays awake.
    activity_count: u64,
    /// Rises with each announcement. Only a higher count emits `RegistersInUse`, so repeated gossip has no effect.
    announcements: u64,
    /// What the workers have reported in this interval.
    activity: Activity,
    /// The longest wait for the disk in the last interval.
    disk_micros: u64,
    probe_due: Mono,
    busy_until: Mono,
    /// `None` while the timer is not armed.
    awake_until: Option<Mono>,
    suspects: Vec<NodeId>,
    slow: Vec<NodeId>,
}

#[derive(Debug, Default)]
struct Member {
    /// The process that last answered. The samples of an earlier process are dropped.
    boot: Option<Boot>,
    history: History,
    /// When its oldest unanswered ping was sent. A pause of any length therefore makes one sample.
    pinged: Option<Mono>,
    /// By how much its last round trip exceeded its baseline.
    delay: Option<u64>,
    /// Whether its recent responses were late, even if too few for a suspicion.
    is_late: bool,
}

impl Monitor {
    pub fn on_activity(&mut self, activity: Activity, env: &mut Env) {
        if activity.has_clients {
            self.busy_until = env.now.mono.after_millis(BUSY_MS);
            self.wake(env);
        }
        // An idle monitor sends no pings, so the announcement spreads only if it wakes the monitors on its way.
        if activity.announces_registers {
            self.activity_count = self.activity_count.saturating_add(1);
            self.wake(env);
            self.on_announcement(self.announcements.saturating_add(1), env);
        }
        if self.awake_until.is_some() {
            self.activity.commit_micros = self.activity.commit_micros.max(activity.commit_micros);
            self.activity.read_micros = self.activity.read_micros.max(activity.read_micros);
        }
    }

    pub fn on_message(&mut self, from: NodeId, message: Heartbeat, cx: &mut Context) {
        let env = &mut cx.env;
        match message {
            _ if env.view().is_none() => {}
            Heartbeat::Ping { sent, is_busy, gossip } => {
                if is_busy {
                    self.wake(env);
                }
                gossip.into_iter().for_each(|gossip| self.on_gossip(*gossip, env));
                let (boot, suspects, gossip) =
                    (env.config.boot, self.suspects.clone(), Some(Box::new(self.gossip(env))));
                let pong =
                    Pong { echo: sent, boot, disk_micros: self.disk_micros, suspects, gossip };
                send(from, Heartbeat::Pong(pong), env);
            }
            Heartbeat::Pong(mut pong) => {
                // Pings measure the distance for scans, whose own calls include a wait for the disk.
                if pong.echo <= env.now.mono {
                    cx.rpc.peers.on_round_trip(from, pong.echo, env.now.mono);
                }
                pong.gossip.take().into_iter().for_each(|gossip| self.on_gossip(*gossip, env));
                if let Some(member) = self.members.get_mut(&from) {
                    member.on_pong(from, &pong, &mut cx.rpc.peers, env);
                }
            }
        }
    }

    pub fn on_timer(&mut self, cx: &mut Context) {
        let Some(view) = cx.env.view().cloned() else { return };
        let now = cx.env.now.mono;
        let is_busy = now < self.busy_until || !self.slow.is_empty();
        // The monitor goes to sleep and withdraws its suspects. The timer is not armed again until `wake`.
        if self.awake_until.take_if(|until| !is_busy && *until <= now).is_some() {
            self.members.values_mut().for_each(|member| member.pinged = None);
            self.suspects.clear();
            return self.reports.set(view.me, &[], cx.env.now);
        }
        cx.env.arm(now.after_millis(INTERVAL_MS), Timer::Monitor);
        self.activity_count = self.activity_count.saturating_add(is_busy.into());
        self.measure_self(view.me, cx);
        self.judge(view.me, &cx.rpc.peers, &cx.env);
        self.choose_watched(&view, &cx.rpc.peers, &cx.env);
        let ping = Heartbeat::Ping {
            sent: now,
            is_busy,
            gossip: Some(Box::new(self.gossip(&mut cx.env))),
        };
        for &node in self.watched.nodes() {
            self.members.entry(node).or_default().ping(node, &ping, cx);
        }
        let mut slow = slow_nodes(self.reports.suspicions(now).collect(), view.ids.len());
        if include_all_replicas(&slow, &view) {
            slow.clear();
        }
        // A node that this one cannot send to is down rather than slow, and requests already avoid it.
        slow.retain(|&node| cx.rpc.peers.should_send(node));
        if slow != self.slow {
            self.slow.clone_from(&slow);
            cx.env.emit(WorkerEffect::SlowNodes(slow));
        }
    }

    fn gossip(&self, env: &mut Env) -> Gossip {
        let reports = self.reports.to_spread(env.now.mono, || env.random());
        let (activity, announcements) = (self.activity_count, self.announcements);
        Gossip { activity, announcements, reports }
    }

    fn on_gossip(&mut self, gossip: Gossip, env: &mut Env) {
        if gossip.activity > self.activity_count {
            self.activity_count = gossip.activity;
            self.wake(env);
        }
        self.on_announcement(gossip.announcements, env);
        for report in gossip.reports.into_iter().filter(|it| !env.is_unknown_peer(it.by)) {
            self.reports.learn(report, env.now.mono);
        }
    }

    fn on_announcement(&mut self, count: u64, env: &mut Env) {
        if count > self.announcements {
            self.announcements = count;
            env.emit(WorkerEffect::RegistersInUse);
        }
    }

    /// A visited peer stays watched while this node suspects it or may come to. Any peer that suspects this node is
    /// visited next, because a single bad link counts only if both ends report it.
    fn choose_watched(&mut self, view: &View, peers: &Peers, env: &Env) {
        let is_open = |node: &NodeId| {
            let is_awaited = |it: &Member| it.pinged.is_some() || it.is_late;
            let may_be_slow = self.members.get(node).is_some_and(is_awaited)
                && peers.should_ask(*node)
                && !self.slow.contains(node);
            may_be_slow || self.suspects.contains(node)
        };
        let accusers = self.reports.suspicions(env.now.mono).filter(|it| it.of == view.me);
        let wanted = self.watched.visited().filter(is_open).chain(accusers.map(|it| it.by));
        self.watched.advance(wanted.collect(), view, peers);
        self.members.retain(|id, member| {
            member.pinged.take_if(|_| !self.watched.nodes().contains(id));
            view.name_of(*id).is_some()
        });
    }

    fn wake(&mut self, env: &mut Env) {
        if self.awake_until.replace(env.now.mono.after_millis(AWAKE_MS)).is_none() {
            env.arm(env.now.mono, Timer::Monitor);
        }
    }

    /// This node's response time is what its nearest peer would measure.
    fn measure_self(&mut self, me: NodeId, cx: &mut Context) {
        let Activity { commit_micros, read_micros, .. } = mem::take(&mut self.activity);
        let now = cx.env.now.mono;
        self.disk_micros = read_micros.max(commit_micros.unwrap_or(0));
        match commit_micros {
            // A late commit is followed up at once.
            Some(micros) if micros > late_min(&cx.env) => self.probe_due = now,
            Some(_) => self.probe_due = now.after_millis(PROBE_MS),
            None if now < self.probe_due => {}
            None => {
                self.probe_due = now.after_millis(PROBE_MS);
                cx.store.commit(Vec::new(), Waiter::None, &mut cx.env);
            }
        }
        let reachable = cx.rpc.peers.to_ask(self.watched.nodes().iter().copied());
        let nearest =
            reachable.filter_map(|node| self.members.get(&node)?.delay).min().unwrap_or(0);
        self.members.entry(me).or_default().history.add(now, nearest + self.disk_micros);
    }

    /// Judges this node and each watched one against the median of the others, and reports the suspects.
    fn judge(&mut self, me: NodeId, peers: &Peers, env: &Env) {
        let now = env.now.mono;
        let is_judged = |node: NodeId| node == me || self.watched.nodes().contains(&node);
        let all = self.members.iter_mut().map(|(node, member)| (*node, member));
        let mut judged: Vec<_> = all.filter(|(node, _)| is_judged(*node)).collect();
        judged.iter_mut().for_each(|(_, member)| member.history.forget_old(now));
        let tails = rank(&judged, History::tail);
        let calm =
            rank(&judged, |history| history.at_best(CALM_SAMPLES).or_else(|| history.tail()));
        let mut distances: Vec<u64> =
            judged.iter().filter_map(|it| peers.baseline(it.0, env)).collect();
        distances.cold_sort();
        let detour = distances.get(distances.len() / 2).copied().unwrap_or(0);
        self.suspects.clear();
        for (node, member) in judged {
            // Long links vary more, and avoiding a node must save more time than the trip to another costs.
            let margin = peers.baseline(node, env).unwrap_or(0).max(detour);
            let limit = |times| {
                median_without(node, times).saturating_mul(LATE_FACTOR).max(late_min(env) + margin)
            };
            // A brief stall raises the others' tails for a whole window, and must not excuse a steady fault.
            let is_steady = member.history.is_full(now)
                && member.history.at_best(STEADY_SAMPLES) > Some(limit(&calm));
            let limit = limit(if is_steady { &calm } else { &tails });
            member.is_late = member.history.tail() > Some(limit);
            if member.history.judge(limit, now) {
                self.suspects.push(node);
            }
        }
        self.reports.forget_old(now);
        self.reports.set(me, &self.suspects, env.now);
    }
}

impl Member {
    fn ping(&mut self, node: NodeId, ping: &Heartbeat, cx: &mut Context) {
        let now = cx.env.now.mono;
        if !cx.rpc.peers.should_send(node) {
            self.pinged = None;
            return;
        }
        // With little traffic, no request may be there to notice that the peer is frozen.
        let waited = now.micros_since(*self.pinged.get_or_insert(now));
        if waited >= 2 * cx.env.config.tuning.replica_timeout {
            cx.rpc.peers.check_alive(node, &mut cx.env);
        }
        send(node, ping.clone(), &mut cx.env);
    }

    fn on_pong(&mut self, node: NodeId, pong: &Pong, peers: &mut Peers, env: &Env) {
        let now = env.now.mono;
        let since = match self.pinged {
            Some(since) if (since..=now).contains(&pong.echo) => since,
            // On a very slow link, many pings are under way. After a pause, their answers come all at once.
            Some(since) if pong.echo < since && now >= since.after_millis(OVERLAP_MS) => pong.echo,
            Some(_) | None => return,
        };
        self.pinged = None;
        let (micros, has_restarted) = (now.micros_since(since), self.boot != Some(pong.boot));
        peers.latency_mut(node).on_ping(micros, has_restarted);
        if has_restarted {
            *self = Self { boot: Some(pong.boot), ..Self::default() };
        }
        let delay = micros - peers.baseline(node, env).unwrap_or(0);
        self.delay = Some(delay);
        self.history.add(now, delay.saturating_add(pong.disk_micros));
    }
}

/// A statistic of each member that has it, in ascending order.
fn rank(
    members: &[(NodeId, &mut Member)],
    statistic: impl Fn(&History) -> Option<u64>,
) -> Vec<(u64, NodeId)> {
    let times = members.iter().filter_map(|(id, it)| Some((statistic(&it.history)?, *id)));
    let mut times: Vec<_> = times.collect();
    times.cold_sort();
    times
}

fn median_without(node: NodeId, ranked: &[(u64, NodeId)]) -> u64 {
    let others = || ranked.iter().filter(|(_, other)| *other != node);
    others().nth(others().count() / 2).map_or(u64::MAX, |(time, _)| *time)
}

fn late_min(env: &Env) -> u64 {
    env.config.tuning.replica_timeout / LATE_DIVISOR
}

/// Whether `nodes` include all replicas of some partition. A hot key can cause that, and avoiding them cannot help.
fn include_all_replicas(nodes: &[NodeId], view: &View) -> bool {
    let version = view.reads();
    let is_listed = |&member: &u16| version.id(member).is_some_and(|id| nodes.contains(&id));
    nodes.len() >= usize::from(version.placement.replicas).max(2)
        && (0..view.partitions()).any(|it| version.replicas(Partition(it)).iter().all(is_listed))
}

/// The first partition belongs to the first worker on every node.
fn send(to: NodeId, message: Heartbeat, env: &mut Env) {
    env.send(to, Partition(0), None, PeerMessage::Heartbeat(message));
}
