//! Keeps the *cluster time*, and publishes it in the view as an [`ExpiryClock`].
//!
//! The cluster time runs on the monotonic clock. It jumps only if a majority of the members' wall
//! clocks is ahead of it, or a majority is behind it, and then only as far as that holds. It thus
//! follows the median, and a minority cannot move it, even while other members are down.
//!
//! A starting node takes the cluster time from a peer or from a majority's clocks. If neither settles
//! it, the node publishes the range from the slowest clock to the fastest.
//!
//! Every hello and control message carries its sender's wall clock. Their delay is unknown, so they
//! can confirm the local clock but not overrule it. Only [`Probes`] can, and none are sent while all
//! clocks agree.

use std::collections::BTreeMap;

use super::clock_probes::{DRIFT_PARTS, Interval, Probes, Reading};
use super::cluster::Cluster;
use super::connections::peers::Peers;
use super::env::Env;
use super::interface::Level;
use super::wire::messages::ControlMessage;
use crate::protocol::expiry::{ClockBase, ExpiryClock, LocalClock, TOLERANCE_MS};
use crate::protocol::feature::FeatureLevel;
use crate::protocol::quorum::majority;
use crate::types::{Mono, NodeId, Now, Wall};

/// A smaller change than this does not justify a new view.
const JITTER_MS: u64 = 25;
/// How long a check of the local clock waits for answers.
const CHECK_MS: u64 = 1_000;
/// Two cluster times this close have only drifted apart.
const DRIFTED_MS_MAX: u64 = 1_000;
/// A single node has nobody to ask, so it follows a step that has lasted this long.
const BLIP_MS_MAX: u64 = 10_000;
/// The leases that an older build has granted outlast its upgrade or removal, but rarely by this much.
const LAG_KEPT_MS: u64 = 600_000;

/// What is worth a line in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Agrees,
    /// The local clock is further than `clock.max_skew` from the cluster time.
    Suspect,
    /// Clocks disagree, and nothing settles it.
    Disputed,
}

/// What is known about the members' clocks.
struct Members {
    count: usize,
    /// Whether the local clock counts toward a majority.
    includes_me: bool,
    /// The other members that were heard since startup.
    heard: Vec<Heard>,
}

struct Heard {
    id: NodeId,
    is_connected: bool,
    /// Older builds set expiry times by their own wall clock.
    is_older_build: bool,
    /// The clock in its last message, which is slow by that message's delay.
    clock: ClockBase,
}

pub(crate) struct Clocks {
    pub(crate) probes: Probes,
    skew_ms_max: u64,
    published: ExpiryClock,
    verdict: Verdict,
    /// The cluster time, once it is known.
    time: Option<ClockBase>,
    /// While the local clock shows the cluster time: when that last followed its drift.
    trusted: Option<Mono>,
    /// When a trusted clock was last stepped, or an unverified one was first contradicted.
    doubted: Option<Mono>,
    /// How many connected members differed from the local clock in the last comparison.
    dissenters: usize,
    wants_probe: bool,
    /// How far the clocks of older builds were behind when last known, and until when that counts.
    lags_ms: BTreeMap<NodeId, (u64, Mono)>,
}

impl Clocks {
    pub(crate) fn new(skew_ms_max: u64) -> Self {
        Self {
            probes: Probes::default(),
            skew_ms_max,
            published: ExpiryClock::Unverified,
            verdict: Verdict::Agrees,
            time: None,
            trusted: None,
            doubted: None,
            dissenters: 0,
            wants_probe: false,
            lags_ms: BTreeMap::new(),
        }
    }

    pub(crate) fn expiry_clock(&self) -> ExpiryClock {
        self.published
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.verdict == Verdict::Suspect
    }

    /// The cluster time, if this node is sure of it.
    pub(crate) fn cluster_time(&self, now: Now) -> Option<Wall> {
        self.time.filter(|_| !self.published.awaits_check(now)).map(|time| time.read(now))
    }

    /// Follows a trusted clock's drift, and notices its steps. It must run before each input.
    pub(crate) fn watch_local_clock(&mut self, now: Now) {
        let (Some(time), Some(since)) = (self.time, self.trusted) else { return };
        let (local, drift_ms) =
            (ClockBase::of(now), now.mono.micros_since(since) / 1000 / DRIFT_PARTS);
        let drifted = Interval::around(time, drift_ms);
        if drifted.distance_ms(local) > TOLERANCE_MS {
            (self.trusted, self.doubted) = (None, Some(now.mono));
            self.probes.restart(now.mono);
        } else if drift_ms > 0 {
            (self.time, self.trusted) = (Some(drifted.nearest(local)), Some(now.mono));
        }
    }

    /// Whether clocks must be compared again although no message has arrived.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        let ExpiryClock::Compared { earliest, .. } = self.published else { return false };
        let has_moved = earliest.distance_ms(ClockBase::of(now)) > JITTER_MS;
        has_moved || self.trusted.is_none() || self.wants_probe
    }

    /// Compares the clocks, sends due probes and logs a changed verdict. Returns the expiry clock if
    /// it has changed.
    pub(crate) fn update(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        cluster: &Cluster,
    ) -> Option<ExpiryClock> {
        let (members, now) = (Members::collect(env, peers, cluster), env.now);
        let clock = self.compare(now, &members);
        if self.wants_probe
            && members.connected().next().is_some()
            && let Some(nonce) = self.probes.start(env.identity.boot, now.mono)
        {
            self.wants_probe = false;
            for peer in members.connected() {
                peers.send(env, peer.id, ControlMessage::Challenge(nonce));
            }
        }
        self.log_verdict(env, clock);
        if clock.is_within(JITTER_MS, self.published) {
            return None;
        }
        self.published = clock;
        Some(clock)
    }

    fn log_verdict(&mut self, env: &mut Env, clock: ExpiryClock) {
        let ExpiryClock::Compared { local, earliest, latest, .. } = clock else { return };
        let lead_ms = i128::from(env.now.wall.0) - i128::from(earliest.read(env.now).0);
        let verdict =
            if local == LocalClock::Disputed || earliest.distance_ms(latest) > DRIFTED_MS_MAX {
                Verdict::Disputed
            } else if lead_ms.unsigned_abs() > self.skew_ms_max.into() {
                Verdict::Suspect
            } else {
                Verdict::Agrees
            };
        if local == LocalClock::Checking || verdict == self.verdict {
            return;
        }
        self.verdict = verdict;
        let line = match verdict {
            Verdict::Agrees => "this node's clock agrees with the other members again".to_owned(),
            Verdict::Suspect => format!(
                "this node's clock differs from a majority of members by more than clock.max_skew \
                 ({:+} s): it uses their time for expiry and forwards writes to other \
                 coordinators; check its time synchronization",
                lead_ms / 1000
            ),
            Verdict::Disputed => "the members' clocks differ, and no majority is known to agree: \
                 requests that depend on a TTL may fail; check time synchronization on all nodes"
                .to_owned(),
        };
        env.log(Level::Warn, line);
    }

    fn compare(&mut self, now: Now, members: &Members) -> ExpiryClock {
        let local = ClockBase::of(now);
        let answer = |peer: &Heard| self.probes.reading(peer.id, now.mono);
        let poll = Poll::new(local, members, members.connected().filter_map(answer).collect());
        // A corrected clock still differs while the poll has its old reading.
        let differs = |peer: &&Heard| {
            let probed_ms = answer(peer).map_or(0, |it| it.wall.distance_ms(local));
            peer.clock.distance_ms(local).max(probed_ms) > TOLERANCE_MS
        };
        let dissenters = members.connected().filter(differs).count();
        let near = members.connected().count() - dissenters;
        let is_backed = near + usize::from(members.includes_me) >= majority(members.count)
            || near > 0 && dissenters == 0;
        let known = self.time.or(is_backed.then_some(local)).or_else(|| poll.first_time(local));
        match known {
            Some(time) => self.adjust(now, time, members, &poll),
            None if members.heard.is_empty() => return ExpiryClock::Unverified,
            None => _ = self.doubted.get_or_insert(now.mono),
        }
        let has_new_dissent = dissenters > std::mem::replace(&mut self.dissenters, dissenters);
        if has_new_dissent && self.time.is_none() {
            self.probes.restart(now.mono);
        }
        let is_unsure = self.trusted.is_none() || dissenters > 0 && !is_backed;
        self.wants_probe = is_unsure || has_new_dissent || self.wants_probe && dissenters > 0;

        let time = self.time.filter(|_| self.trusted.is_none()).unwrap_or(local);
        let rivals = match self.time {
            // A step forward may be the end of a suspension, which must not shorten new TTLs.
            Some(_) if members.is_alone() && local > time => vec![local],
            Some(_) => poll.rival_times(time),
            None => {
                // Only a probe bounds a peer's clock from above.
                let highs = poll.readings.iter().map(|it| it.wall.high);
                members.heard.iter().map(|peer| peer.clock).chain(highs).collect()
            }
        };
        let earliest = rivals.iter().copied().fold(time, Ord::min);
        let latest = rivals.iter().copied().fold(time, Ord::max);
        let is_checked = self.time.is_some() && (poll.is_complete || poll.median().is_some());
        let local = if self.trusted.is_some() && rivals.is_empty() {
            LocalClock::Trusted
        } else if !is_checked && self.was_doubted_within(CHECK_MS, now) {
            LocalClock::Checking
        } else if !members.is_alone() && earliest.distance_ms(latest) > TOLERANCE_MS {
            LocalClock::Disputed
        } else {
            LocalClock::Ignored
        };
        ExpiryClock::Compared {
            local,
            earliest,
            latest,
            lag_ms: self.lag_ms(now.mono, time, members),
        }
    }

    /// Moves the cluster time as far as the poll demands, and decides whether the local clock shows it.
    fn adjust(&mut self, now: Now, mut time: ClockBase, members: &Members, poll: &Poll) {
        // A time that is only now adopted has not drifted.
        if self.time.is_some() && self.trusted.is_none() {
            time = poll.without_drift(time);
        }
        if !(members.is_alone() && self.was_doubted_within(BLIP_MS_MAX, now)) {
            time = poll.median().map_or(time, |median| median.nearest(time));
        }
        // Trust is harder to gain than to keep, so that it does not flap.
        let limit_ms = if self.trusted.is_some() { TOLERANCE_MS } else { TOLERANCE_MS / 2 };
        let is_right = time.distance_ms(ClockBase::of(now)) <= limit_ms;
        self.trusted = is_right.then(|| self.trusted.unwrap_or(now.mono));
        self.time = Some(time);
    }

    /// The margin for expiry times that older builds have set.
    fn lag_ms(&mut self, now: Mono, time: ClockBase, members: &Members) -> u64 {
        for peer in members.heard.iter().filter(|peer| peer.is_older_build) {
            let lag_ms = peer.clock.min(time).distance_ms(time);
            self.lags_ms.insert(peer.id, (lag_ms, now.after_millis(LAG_KEPT_MS)));
        }
        self.lags_ms.retain(|_, (_, until)| now < *until);
        let highest = self.lags_ms.values().map(|(ms, _)| *ms).max().unwrap_or(0);
        highest.saturating_add(TOLERANCE_MS).min(self.skew_ms_max)
    }

    fn was_doubted_within(&self, ms: u64, now: Now) -> bool {
        self.doubted.is_some_and(|since| now.mono < since.after_millis(ms))
    }
}

/// The recent answers to probes.
struct Poll {
    readings: Vec<Reading>,
    /// The wall clocks of the members that answered, and of this one.
    clocks: Vec<Interval>,
    majority: usize,
    /// Whether every connected member has answered.
    is_complete: bool,
}

impl Poll {
    fn new(local: ClockBase, members: &Members, readings: Vec<Reading>) -> Self {
        let own = members.includes_me.then(|| Interval::around(local, 0));
        Self {
            clocks: own.into_iter().chain(readings.iter().map(|it| it.wall)).collect(),
            majority: majority(members.count),
            is_complete: readings.len() == members.connected().count(),
            readings,
        }
    }

    /// Bounds on the median clock, whatever the missing clocks show. It takes a majority's clocks.
    fn median(&self) -> Option<Interval> {
        let spare = self.clocks.len().checked_sub(self.majority)?;
        let (mut lows, mut highs): (Vec<_>, Vec<_>) =
            self.clocks.iter().map(|it| (it.low, it.high)).unzip();
        lows.sort_unstable();
        highs.sort_unstable();
        Some(Interval { low: lows[spare], high: highs[self.majority - 1] })
    }

    /// Whether the clocks that may be the median differ by more than delays explain.
    fn is_split(&self) -> bool {
        let is_at_median = |clock: &Interval| {
            let below = self.clocks.iter().filter(|it| it.low <= clock.high.plus(TOLERANCE_MS));
            let above = self.clocks.iter().filter(|it| it.high >= clock.low.minus(TOLERANCE_MS));
            below.count().min(above.count()) >= self.majority
        };
        !self.clocks.iter().any(is_at_median)
    }

    /// The cluster time for a node that has none yet.
    fn first_time(&self, local: ClockBase) -> Option<ClockBase> {
        let told = self.readings.iter().filter_map(|it| it.cluster_time);
        let is_narrow = |it: &Interval| it.low.distance_ms(it.high) <= DRIFTED_MS_MAX;
        let median = self.median().filter(|_| !self.is_split());
        let bounds = median.into_iter().chain(told).filter(is_narrow);
        let best = bounds.min_by_key(|it| it.low.distance_ms(it.high))?;
        Some(if best.distance_ms(local) <= JITTER_MS { local } else { best.middle() })
    }

    /// Aligns a time that runs on the monotonic clock with the peer's clock that it has drifted from.
    fn without_drift(&self, time: ClockBase) -> ClockBase {
        let clocks = self.readings.iter().map(|it| it.cluster_time.unwrap_or(it.wall));
        let nearest = clocks.map(|it| it.nearest(time)).min_by_key(|it| it.distance_ms(time));
        nearest.filter(|it| it.distance_ms(time) <= DRIFTED_MS_MAX).unwrap_or(time)
    }

    /// Peers' cluster times that differ from `time` and that no majority rules out. They arise if
    /// both clocks of a host stand still, as in a paused virtual machine.
    fn rival_times(&self, time: ClockBase) -> Vec<ClockBase> {
        let median = self.median().filter(|_| self.is_complete);
        let is_possible = |it| median.is_some_and(|median| median.distance_ms(it) <= TOLERANCE_MS);
        let told = self.readings.iter().filter_map(|it| Some(it.cluster_time?.nearest(time)));
        told.filter(|&it| it.distance_ms(time) > DRIFTED_MS_MAX && is_possible(it)).collect()
    }
}

impl Members {
    fn collect(env: &Env, peers: &Peers, cluster: &Cluster) -> Self {
        let heard = |&id: &NodeId| {
            let peer = peers.get(id)?;
            let clock = peer.clock.map(|it| ClockBase::of(Now { mono: it.at, wall: it.wall }))?;
            let is_older_build =
                peer.features.announced.is_some_and(|it| it.supported < FeatureLevel::RESILIENCE);
            Some(Heard { id, is_connected: peer.is_connected(), is_older_build, clock })
        };
        let heard = cluster.ids.values().filter_map(heard).collect();
        Self { count: cluster.ids.len(), includes_me: cluster.is_voter(env.identity.id), heard }
    }

    fn is_alone(&self) -> bool {
        self.count == 1 && self.includes_me
    }

    fn connected(&self) -> impl Iterator<Item = &Heard> {
        self.heard.iter().filter(|peer| peer.is_connected)
    }
}

/// How far this node's clock is from the farthest clock in the majority that is nearest to it, in
/// milliseconds. If no majority was heard, it is the distance from the farthest known clock.
pub(crate) fn clock_skew_ms(env: &Env, peers: &Peers, cluster: &Cluster, now: Now) -> u64 {
    let members = Members::collect(env, peers, cluster);
    let others = members.heard.iter().map(|peer| peer.clock.distance_ms(ClockBase::of(now)));
    let mut distances: Vec<u64> = others.chain(members.includes_me.then_some(0)).collect();
    distances.sort_unstable();
    distances.into_iter().take(majority(members.count)).next_back().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 100_000_000;

    struct Node {
        clocks: Clocks,
        members: usize,
        /// For how long answers are under way.
        delay_ms: u64,
        /// Whether peers give their wall clock as the cluster time.
        are_peers_sure: bool,
    }

    impl Node {
        fn starting(members: usize) -> Self {
            Self { clocks: Clocks::new(60_000), members, delay_ms: 0, are_peers_sure: false }
        }

        fn running(members: usize) -> Self {
            let mut node = Self::starting(members);
            node.range(0, 0, &vec![0; members - 1]);
            node
        }

        /// The range of times at `second`. It and all clocks are in seconds ahead of the true time.
        fn range(&mut self, second: u64, local: i64, peers: &[i64]) -> (i64, i64) {
            let at = |ms: u64, ahead: i64| Now {
                mono: Mono(ms * 1000),
                wall: Wall((START_MS + ms).saturating_add_signed(ahead * 1000)),
            };
            let now = at(second * 1000, local);
            self.clocks.watch_local_clock(now);
            let answer = |(id, &ahead)| {
                let Now { mono: sent, wall } = at(second * 1000 - self.delay_ms, ahead);
                let (id, clock) = (NodeId(id), ClockBase::of(Now { wall, ..now }));
                let time = self.are_peers_sure.then_some(wall);
                self.clocks.probes.on_answer(id, sent, now.mono, wall, time);
                Heard { id, is_connected: true, is_older_build: false, clock }
            };
            let heard = (0..).zip(peers).map(answer).collect();
            let members = Members { count: self.members, includes_me: true, heard };
            let clock = self.clocks.compare(now, &members);
            let offset = |wall: Wall| {
                ((wall.0 + 500) / 1000).cast_signed() - (START_MS / 1000 + second).cast_signed()
            };
            (offset(clock.earliest(now)), offset(clock.expiry(now, 0)))
        }
    }

    #[test]
    fn a_starting_node_takes_the_median_or_else_believes_every_clock() {
        let range = |peers: &[i64], members| Node::starting(members).range(0, 0, peers);
        assert_eq!(range(&[], 1), (0, 0));
        assert_eq!(range(&[-90, 0], 3), (0, 0));
        assert_eq!(range(&[-90, 200], 3), (0, 0));
        assert_eq!(range(&[2, 2], 3), (2, 2));
        assert_eq!(range(&[-90], 2), (-90, 0));
        assert_eq!(range(&[90], 3), (0, 90));
        assert_eq!(range(&[0, 90, 90], 4), (0, 90));
    }

    #[test]
    fn the_time_is_unknown_only_if_members_disagree_without_a_majority() {
        let is_unknown = |count, peers_ms: &[u64]| {
            let mut clocks = Clocks::new(60_000);
            let compare = |ms: u64| {
                let now = Now { mono: Mono(ms * 1000), wall: Wall(START_MS + ms) };
                let mut heard = Vec::new();
                for (id, &ahead) in (0..).map(NodeId).zip(peers_ms) {
                    let clock = ClockBase::of(now).plus(ahead);
                    clocks.probes.on_answer(id, now.mono, now.mono, clock.read(now), None);
                    heard.push(Heard { id, is_connected: true, is_older_build: false, clock });
                }
                clocks.compare(now, &Members { count, includes_me: true, heard })
            };
            [0, 2 * CHECK_MS].map(compare)[1].is_unknown()
        };
        assert!(is_unknown(3, &[400]) && is_unknown(3, &[90_000]));
        assert!(!is_unknown(1, &[]) && !is_unknown(3, &[50]) && !is_unknown(3, &[400, 800]));
    }

    #[test]
    fn a_starting_node_does_not_adopt_a_clock_that_has_been_corrected_since_its_probe() {
        let at = |ms: u64| Now { mono: Mono(ms * 1000), wall: Wall(START_MS + ms) };
        let (id, right) = (NodeId(1), ClockBase::of(at(0)));
        for wrong in [right.plus(700), right.minus(700)] {
            let mut clocks = Clocks::new(60_000);
            let hear = |(ms, clock, is_answer): (u64, ClockBase, bool)| {
                let now = at(ms);
                if is_answer {
                    clocks.probes.on_answer(id, now.mono, now.mono, clock.read(now), None);
                }
                let heard = vec![Heard { id, is_connected: true, is_older_build: false, clock }];
                clocks.compare(now, &Members { count: 3, includes_me: true, heard })
            };
            let messages = [
                (0, wrong, false),
                (1_500, wrong, true),
                (1_600, right, false),
                (2_000, right, true),
            ];
            let [_, _, between, last] = messages.map(hear);
            let now = at(2_000);
            let range = |clock: ExpiryClock| clock.earliest(now)..=clock.expiry(now, 0);
            assert!(range(between).contains(&now.wall), "{between:?}");
            assert_eq!(range(last), now.wall..=now.wall);
        }
    }

    #[test]
    fn a_starting_node_does_not_adopt_a_wrong_clock_that_answers_first() {
        let now = Now { mono: Mono(0), wall: Wall(START_MS) };
        let right = ClockBase::of(now);
        let peer =
            |id, clock| Heard { id: NodeId(id), is_connected: true, is_older_build: false, clock };
        for wrong in [right.plus(700), right.minus(700)] {
            let mut clocks = Clocks::new(60_000);
            clocks.probes.on_answer(NodeId(1), now.mono, now.mono, wrong.read(now), None);
            let heard = vec![peer(1, wrong), peer(2, right)];
            let members = Members { count: 3, includes_me: true, heard };
            for _ in 0..2 {
                let clock = clocks.compare(now, &members);
                assert_eq!((clock.earliest(now), clock.expiry(now, 0)), (now.wall, now.wall));
            }
        }
    }

    #[test]
    fn only_a_majority_moves_the_time() {
        for step in [-9_000, -2, 2, 9_000] {
            let range = |local, peers: &[i64]| Node::running(3).range(1, local, peers);
            assert_eq!([range(step, &[]), range(step, &[0]), range(0, &[step])], [(0, 0); 3]);
            // After a suspension, all clocks are ahead of the monotonic one.
            assert_eq!([range(step, &[step]), range(0, &[step, step])], [(step, step); 2]);
        }
    }

    #[test]
    fn messages_that_were_delayed_by_a_pause_do_not_change_a_ttl() {
        let mut node = Node { delay_ms: 120_000, ..Node::running(3) };
        assert_eq!(node.range(121, 0, &[0, 0]), (0, 0));
    }

    #[test]
    fn two_cluster_times_may_both_be_right_until_a_majority_decides() {
        let mut node = Node { are_peers_sure: true, ..Node::running(3) };
        assert_eq!([node.range(1, 0, &[90]), node.range(2, 0, &[90, 0])], [(0, 90), (0, 0)]);
    }

    #[test]
    fn a_single_node_expires_nothing_in_a_blip_and_follows_a_lasting_step() {
        let mut node = Node::running(1);
        let clocks = [(1, 90), (4, 90), (5, 0), (20, 90), (30, 90)];
        assert_eq!(
            clocks.map(|(at, local)| node.range(at, local, &[])),
            [(0, 90), (0, 90), (0, 0), (0, 90), (90, 90)]
        );
    }

    #[test]
    fn peers_are_asked_for_their_clocks_until_they_agree() {
        let mut node = Node::running(3);
        for (second, peers) in (1..).zip([[0, 0], [-120, -120], [-120, 120], [0, 0]]) {
            node.range(second, 0, &peers);
            assert_eq!(node.clocks.wants_probe, peers != [0, 0], "{peers:?}");
        }
    }
}
