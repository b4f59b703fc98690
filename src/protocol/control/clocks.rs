//! Keeps the *cluster time*, and publishes it in the view as an [`ExpiryClock`]. docs/internals/clocks.md gives
//! the reason for each rule.
//!
//! The time is a range that runs on the monotonic clock. It is unknown until a majority of the members
//! has answered this process, and changes only while a majority answers. It then moves just far enough
//! to lie within the bounds of their median clock.
//!
//! Every hello and control message carries its sender's wall clock. Their delay is unknown, so they
//! can confirm the local clock but not overrule it. Only [`Probes`] can, and none are sent while all
//! clocks agree. A clock that seems behind may only have been delayed, so just its owner is probed. All
//! members are probed once a clock provably differs.
//!
//! Clocks are compared as a `ClockBase`: their reading when the local monotonic clock was zero. It stays constant until
//! that clock is stepped, so readings of different ages are comparable.
//!
//! Two clocks *agree* if they are within the tolerance, `TOLERANCE_MS`. A *dissenter* is a member whose clock provably
//! differs from the local one.

use std::collections::BTreeSet;

use coterie_base::{ColdSort as _, Mono, NodeId, Now, Wall};

use super::clock_probes::{Interval, Probes, Reading};
use super::cluster::Cluster;
use super::connections::peers::Peers;
use super::env::Env;
use super::interface::Level;
use super::wire::messages::ControlMessage;
use crate::defect::SeededDefect;
use crate::model::{ClockBase, ClockFault, Comparison, ExpiryClock, TOLERANCE_MS, majority};

/// A smaller change than this does not justify a new view.
const JITTER_MS: u64 = 25;
/// How long requests wait for the answers to a probe.
const CHECK_MS: u64 = 1_000;
/// Drift and delays explain a difference of this size, so it refuses no request.
const ORDINARY_MS_MAX: u64 = 1_000;
/// A single node has nobody to ask, so it follows a step that has lasted this long.
const BLIP_MS_MAX: u64 = 10_000;

/// The state of the local clock. Each change is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClockVerdict {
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
    /// The clock in its last message, which is slow by that message's delay.
    clock: ClockBase,
}

/// How a member's clock compares with the local one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stance {
    Agrees,
    Differs,
    /// A delay could explain the difference.
    Unclear,
}

/// The current comparison with the clocks of the connected members.
struct Poll {
    stances: Vec<(NodeId, Stance)>,
    /// Whether a majority agrees with the local clock.
    backs_local: bool,
    /// Bounds on the median clock, whatever the missing clocks show. It takes a majority's answers.
    median: Option<Interval>,
    /// The latest cluster time among the answers.
    told: Option<Interval>,
    /// Whether every connected member has answered.
    is_complete: bool,
}

pub(crate) struct Clocks {
    pub(crate) probes: Probes,
    skew_ms_max: u64,
    published: ExpiryClock,
    verdict: ClockVerdict,
    /// The time that a majority has confirmed.
    time: Option<Interval>,
    /// A later time that no majority has confirmed or ruled out. It only lengthens new TTLs.
    ahead: Option<ClockBase>,
    /// Whether an even number of members have all answered. No further answer can break their tie.
    may_be_tied: bool,
    /// Whether the earliest end of `time` comes from a running member, and the latest from the local clock.
    is_inherited: bool,
    /// When the time was called into question, until the members have answered.
    doubted: Option<Mono>,
    /// The members whose clocks differed when that was last clear.
    dissenters: BTreeSet<NodeId>,
    /// The other members whose stance is unclear.
    unclear: Vec<NodeId>,
    wants_probe: bool,
}

impl Clocks {
    pub(crate) fn new(skew_ms_max: u64) -> Self {
        Self {
            probes: Probes::default(),
            skew_ms_max,
            published: ExpiryClock::Unverified,
            verdict: ClockVerdict::Agrees,
            time: None,
            ahead: None,
            may_be_tied: false,
            is_inherited: false,
            doubted: None,
            dissenters: BTreeSet::new(),
            unclear: Vec::new(),
            wants_probe: false,
        }
    }

    pub(crate) fn expiry_clock(&self) -> ExpiryClock {
        self.published
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.verdict == ClockVerdict::Suspect
    }

    /// The cluster time, if this node is sure of it or has inherited it.
    pub(crate) fn cluster_time(&self, now: Now) -> Option<Wall> {
        let Comparison { earliest, latest, .. } = *self.published.comparison()?;
        let is_known = self.is_inherited || earliest.distance_ms(latest) <= TOLERANCE_MS;
        (is_known && !self.published.awaits_check(now)).then(|| self.published.earliest(now))
    }

    /// Notices a step of the local clock. It must run before each input.
    pub(crate) fn watch_local_clock(&mut self, now: Now) {
        if self.published.comparison().is_some_and(|it| it.is_stepped(now)) {
            self.doubted = Some(now.mono);
            self.probes.restart(now.mono);
        }
    }

    /// Whether clocks must be compared again although no message has arrived.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        self.published.comparison().is_some_and(|it| {
            let is_local = |end: ClockBase| end.distance_ms(ClockBase::of(now)) <= JITTER_MS;
            self.wants_probe || it.is_checking || !is_local(it.earliest) || !is_local(it.latest)
        })
    }

    /// Compares the clocks, sends due probes and logs a changed verdict. Returns the expiry clock if
    /// it has changed.
    pub(crate) fn update(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        cluster: &Cluster,
    ) -> Option<ExpiryClock> {
        let (mut members, before) = (Members::collect(env, peers, cluster), self.published);
        if env.defects.has(SeededDefect::MinorityConfirmsTime) {
            members.count = members.count.min(members.heard.len() + 2);
        }
        let clock = self.compare(env.now, &members);
        self.probe(env, peers, &members);
        self.log_verdict(env);
        (clock != before).then_some(clock)
    }

    fn probe(&mut self, env: &mut Env, peers: &Peers, members: &Members) {
        let (now, all) = (env.now.mono, || members.connected().map(|peer| peer.id).collect());
        let round = self.wants_probe.then(|| self.probes.start_round(all(), now)).flatten();
        self.wants_probe &= round.is_none();
        let is_due = |id: &NodeId| {
            let clock = peers.get(*id).and_then(|it| it.clock);
            clock.is_some_and(|it| self.probes.start_check(*id, it.at, now))
        };
        for id in round.unwrap_or_else(|| self.unclear.iter().copied().filter(is_due).collect()) {
            let nonce = self.probes.nonce(env.identity.boot, id, now);
            peers.send(env, id, ControlMessage::Challenge(nonce));
        }
    }

    /// Updates the dissenters. Returns whether there is a new one.
    fn note_stances(&mut self, poll: &Poll, members: &Members) -> bool {
        self.dissenters.retain(|id| members.heard.iter().any(|peer| peer.id == *id));
        self.unclear.clear();
        let mut has_new = false;
        for &(id, stance) in &poll.stances {
            match stance {
                Stance::Agrees => _ = self.dissenters.remove(&id),
                Stance::Differs => has_new |= self.dissenters.insert(id),
                Stance::Unclear if self.dissenters.contains(&id) => {}
                Stance::Unclear => self.unclear.push(id),
            }
        }
        has_new
    }

    fn compare(&mut self, now: Now, members: &Members) -> ExpiryClock {
        let local = ClockBase::of(now);
        let poll = Poll::new(now, members, &self.probes);
        // A single node's step may still be undone. Until it has lasted, it must not move the time and expire values.
        let is_blip = members.is_alone() && self.was_doubted_within(BLIP_MS_MAX, now);
        // Half the tolerance, so that a clock at its edge is not taken and dropped in turn.
        if poll.backs_local && self.time.is_none_or(|it| it.distance_ms(local) <= TOLERANCE_MS / 2)
        {
            self.time = Some(Interval::at(local));
        } else if !is_blip {
            self.confirm(&poll, local);
        }
        // Once the range is narrow again, it no longer matters where its ends came from.
        self.is_inherited &= self.time.is_some_and(|it| it.width_ms() > TOLERANCE_MS);
        // A step forward may be the end of a suspension, which must not shorten new TTLs.
        let ahead = if is_blip { Some(local) } else { poll.told.map(|it| it.low).or(self.ahead) };
        // The later time is cut to what a majority's clocks allow, and dropped once the confirmed time has reached it.
        self.ahead = ahead
            .map(|ahead| poll.median.map_or(ahead, |median| ahead.min(median.high)))
            .filter(|&ahead| self.time.is_none_or(|it| ahead > it.high.plus(TOLERANCE_MS)));
        let are_all_connected =
            members.connected().count() + usize::from(members.includes_me) == members.count;
        self.may_be_tied = members.count.is_multiple_of(2)
            && (self.may_be_tied || (are_all_connected && poll.is_complete));

        let Some(range) = self.range(local, members) else { return self.published };
        let has_new_dissent = self.note_stances(&poll, members);
        if has_new_dissent && self.time.is_none() {
            self.probes.hurry();
        }
        let has_dissent = members.connected().any(|peer| self.dissenters.contains(&peer.id));
        // Rounds of probes continue while the time differs from the local clock. A new dissenter causes one round, and
        // further ones only while no majority backs the local clock.
        self.wants_probe = range != Interval::at(local)
            || (has_dissent && (has_new_dissent || self.wants_probe || !poll.backs_local));
        self.publish(now, range, members, &poll)
    }

    /// Moves the time within the bounds of the median clock, if a majority has answered.
    fn confirm(&mut self, poll: &Poll, local: ClockBase) {
        // A minority never moves the time: its fast clocks would expire values early, and repair would spread the loss.
        let Some(median) = poll.median else { return };
        // A running node keeps its time while that fits the bounds. Otherwise it starts over from the bounds.
        let kept = self.time.filter(|it| it.gap_ms(median) <= TOLERANCE_MS);
        self.is_inherited &= kept.is_some();
        let mut time = kept.unwrap_or(median);
        // Where the wall clocks leave a choice, a node that cannot rely on its own goes by its peers.
        let is_local = [time.low, time.high].iter().all(|it| it.distance_ms(local) <= TOLERANCE_MS);
        if let Some(told) = poll.told.filter(|it| !is_local && it.gap_ms(time) <= ORDINARY_MS_MAX) {
            let own = local.min(time.high);
            time = time.within(told);
            // The peer may have been paused, so it rules out only a clock beyond `clock.max_skew`.
            if own > time.high && local <= time.low.plus(self.skew_ms_max) {
                (time.high, self.is_inherited) = (own, true);
            }
        }
        // This comes after the peer's time, which must not lead outside the bounds that a majority has confirmed.
        time = time.within(median);
        // After most clocks have stepped back, the bounds alone leave the time a round trip ahead.
        if poll.backs_local {
            time.low = time.low.min(local.plus(TOLERANCE_MS).max(median.low));
        }
        self.time = Some(time);
    }

    /// The times that may be right. `None` until a member has been heard.
    fn range(&self, local: ClockBase, members: &Members) -> Option<Interval> {
        let Interval { low, high } = self.time.or_else(|| {
            let fastest = members.heard.iter().map(|peer| peer.clock).max()?;
            // No majority has answered, so there is no earliest time, and no value is freed as expired.
            Some(Interval { low: ClockBase::NEVER, high: fastest.max(local) })
        })?;
        let round = |end: ClockBase| if end.distance_ms(local) <= JITTER_MS { local } else { end };
        Some(Interval { low: round(low), high: round(self.ahead.map_or(high, |it| it.max(high))) })
    }

    fn publish(
        &mut self,
        now: Now,
        range: Interval,
        members: &Members,
        poll: &Poll,
    ) -> ExpiryClock {
        // In both cases either end may be right, so a wide range refuses no request. It only lengthens TTLs.
        let is_tie = self.may_be_tied || self.is_inherited;
        let width_ms_max = if is_tie { self.skew_ms_max } else { ORDINARY_MS_MAX };
        let fault = match self.time {
            None => Some(ClockFault::Unconfirmed),
            Some(_) if range.width_ms() <= width_ms_max => None,
            Some(_) if members.is_alone() => Some(ClockFault::Stepped),
            // Slow answers have left the range wide, but no clock is known to differ.
            Some(_) if self.dissenters.is_empty() && self.ahead.is_none() => {
                Some(ClockFault::Unconfirmed)
            }
            Some(_) => Some(ClockFault::Disputed),
        };
        let before = self.published.comparison().copied();
        let is_answered = poll.is_complete || poll.median.is_some();
        // A new fault makes requests wait for `CHECK_MS` before they fail, because answers may still clear it.
        if fault.is_some() && before.is_none_or(|it| it.fault != fault) {
            self.doubted = Some(now.mono);
        } else if fault.is_none() && (is_answered || poll.backs_local) && !members.is_alone() {
            self.doubted = None;
        }
        let clock = Comparison {
            earliest: range.low,
            latest: range.high,
            local: Some(ClockBase::of(now)).filter(|it| [range.low, range.high].contains(it)),
            fault,
            is_checking: !members.is_alone() && self.was_doubted_within(CHECK_MS, now),
        };
        if !before.is_some_and(|it| it.is_within(JITTER_MS, &clock)) {
            self.published = ExpiryClock::Compared(clock);
        }
        self.published
    }

    fn log_verdict(&mut self, env: &mut Env) {
        let Some(clock) = self.published.comparison().filter(|it| !it.is_checking) else { return };
        let lead_ms = i128::from(env.now.wall.0) - i128::from(clock.earliest.read(env.now).0);
        let verdict = match clock.fault {
            Some(ClockFault::Unconfirmed) => return,
            Some(ClockFault::Disputed | ClockFault::Stepped) => ClockVerdict::Disputed,
            None if lead_ms.unsigned_abs() > self.skew_ms_max.into() => ClockVerdict::Suspect,
            None => ClockVerdict::Agrees,
        };
        if verdict == std::mem::replace(&mut self.verdict, verdict) {
            return;
        }
        let line = match verdict {
            ClockVerdict::Agrees => {
                "this node's clock agrees with the other members again".to_owned()
            }
            ClockVerdict::Suspect => format!(
                "this node's clock differs from a majority of members by more than clock.max_skew \
                 ({:+} s): it uses their time for expiry and forwards writes to other \
                 coordinators; check its time synchronization",
                lead_ms / 1000
            ),
            ClockVerdict::Disputed => {
                "the members' clocks differ, and no majority is known to agree: \
                 requests that depend on a TTL may fail; check time synchronization on all nodes"
                    .to_owned()
            }
        };
        env.log(Level::Warn, line);
    }

    fn was_doubted_within(&self, ms: u64, now: Now) -> bool {
        self.doubted.is_some_and(|since| now.mono < since.after_millis(ms))
    }
}

impl Poll {
    fn new(now: Now, members: &Members, probes: &Probes) -> Self {
        let (local, majority) = (ClockBase::of(now), majority(members.count));
        let answers = || members.connected().map(|peer| (peer, probes.reading(peer.id, now.mono)));
        let stances: Vec<_> =
            answers().map(|(peer, answer)| (peer.id, peer.stance(local, answer))).collect();
        let agreeing = stances.iter().filter(|(_, stance)| *stance == Stance::Agrees).count();
        let own = members.includes_me.then(|| Interval::at(local));
        let clocks = answers().filter_map(|(_, answer)| Some(answer?.wall)).chain(own);
        let told = answers().filter_map(|(_, answer)| answer?.cluster_time);
        Self {
            stances,
            backs_local: agreeing + usize::from(members.includes_me) >= majority,
            median: median(clocks, majority),
            told: told.max_by_key(|it| it.low),
            is_complete: answers().all(|(_, answer)| answer.is_some()),
        }
    }
}

impl Heard {
    /// A delay makes a clock look slow, and never fast.
    fn stance(&self, local: ClockBase, answer: Option<Reading>) -> Stance {
        let is_ahead = self.clock > local.plus(TOLERANCE_MS);
        if self.agrees(local, answer) {
            Stance::Agrees
        } else if is_ahead || answer.is_some_and(|it| it.wall.distance_ms(local) > TOLERANCE_MS) {
            Stance::Differs
        } else {
            Stance::Unclear
        }
    }

    /// A probe corrects for the delay, but a later message may show that the clock has been stepped.
    fn agrees(&self, local: ClockBase, answer: Option<Reading>) -> bool {
        let trip_ms = answer.map_or(0, |it| it.trip_ms);
        let last = Interval { low: self.clock, high: self.clock.plus(trip_ms) };
        trip_ms <= ORDINARY_MS_MAX
            && last.distance_ms(local) <= TOLERANCE_MS
            && answer.is_none_or(|it| it.estimate().distance_ms(local) <= TOLERANCE_MS)
    }
}

impl Members {
    fn collect(env: &Env, peers: &Peers, cluster: &Cluster) -> Self {
        let heard = |&id: &NodeId| {
            let peer = peers.get(id)?;
            let clock = peer.clock.map(|it| ClockBase::of(Now { mono: it.at, wall: it.wall }))?;
            Some(Heard { id, is_connected: peer.is_connected(), clock })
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
    distances.cold_sort();
    distances.into_iter().take(majority(members.count)).next_back().unwrap_or(0)
}

/// From the latest time that a majority's clocks have passed, to the earliest that a majority's have not.
fn median(clocks: impl Iterator<Item = Interval>, majority: usize) -> Option<Interval> {
    let (mut lows, mut highs): (Vec<_>, Vec<_>) = clocks.map(|it| (it.low, it.high)).unzip();
    let spare = lows.len().checked_sub(majority)?;
    lows.cold_sort();
    highs.cold_sort();
    Some(Interval { low: lows[spare], high: highs[majority - 1] })
}

#[cfg(test)]
mod tests;
