//! Compares this node's wall clock with those of the other members, and publishes the resulting
//! [`ExpiryClock`] in the view.
//!
//! Every hello and control message carries its sender's wall clock. The last reading of each member
//! is kept, so a node that loses contact keeps its correction. Clocks agree if they are within
//! `clock.max_skew` of each other.
//!
//! | Readings | Time for expiry |
//! |---|---|
//! | A majority of members agrees with the local clock | The local clock |
//! | A majority agrees on another time, and a new reading confirms it | That majority's median |
//! | No majority agrees | The range from the slowest clock to the fastest |
//! | None since startup | Unknown |
//!
//! A correction needs a new reading, because old ones mislead in two ways. All clocks may have been
//! stepped together, and a delayed message makes its sender's clock look slow. Until then, the range
//! from the slowest clock to the fastest applies.
//!
//! While any verdict but agreement stands, the node keeps asking for new readings. Routine messages
//! reach it from a few peers at a time, and would leave the verdict in force long after a repair.

use super::cluster::Cluster;
use super::connections::peers::{PeerClock, Peers};
use super::env::Env;
use super::interface::Level;
use crate::protocol::expiry::{ClockBase, ExpiryClock};
use crate::protocol::quorum::majority;
use crate::types::{Mono, Now};

/// Readings vary with network delay. A smaller change than this does not justify a new view.
const JITTER_MS: u64 = 100;
/// Time for the messages that queued up during a pause or a partition to drain.
const BACKLOG_MS: u64 = 1_000;
/// How often peers are asked for their clocks while clocks disagree. Each probe is one small
/// message to every peer, and its answer.
const PROBE_EVERY_MS: u64 = 500;

/// The outcome of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Nothing speaks against the local clock.
    Agrees,
    /// A majority agrees on another time.
    Suspect,
    /// Clocks disagree, and no majority settles it.
    Disputed,
}

/// The latest readings of the other members' clocks.
struct Readings {
    peers: Vec<PeerClock>,
    members: usize,
    /// Whether the local clock counts toward a majority.
    is_member: bool,
}

/// What this node has concluded about its clock.
pub(crate) struct Clocks {
    skew_ms_max: u64,
    published: ExpiryClock,
    verdict: Verdict,
    /// Since when a majority has contradicted the local clock, counted from its last step.
    contradicted: Option<Mono>,
    /// When to ask peers for new readings, while clocks disagree.
    probe_due: Option<Mono>,
}

impl Clocks {
    pub(crate) fn new(skew_ms_max: u64) -> Self {
        let (published, verdict) = (ExpiryClock::Unverified, Verdict::Agrees);
        Self { skew_ms_max, published, verdict, contradicted: None, probe_due: None }
    }

    pub(crate) fn expiry_clock(&self) -> ExpiryClock {
        self.published
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.verdict == Verdict::Suspect
    }

    /// Whether clocks must be compared again although no new reading has arrived.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        self.published.has_stepped(now) || self.probe_due.is_some_and(|due| due <= now.mono)
    }

    /// Compares the clocks and logs a changed verdict. Returns the expiry clock if it has changed.
    pub(crate) fn update(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        cluster: &Cluster,
    ) -> Option<ExpiryClock> {
        let (readings, before) = (Readings::collect(env, peers, cluster), self.verdict);
        let clock = self.compare(env.now, &readings);
        if self.verdict != before {
            env.log(Level::Warn, self.describe(readings.skew_ms(env.now)));
        }
        if clock.is_within(JITTER_MS, self.published) {
            return None;
        }
        self.published = clock;
        Some(clock)
    }

    /// Returns whether to ask the peers for new readings now, and schedules the next probe.
    pub(crate) fn take_probe(&mut self, now: Mono) -> bool {
        let is_due = self.probe_due.is_some_and(|due| due <= now);
        if is_due {
            self.probe_due = Some(now.after_millis(PROBE_EVERY_MS));
        }
        is_due
    }

    fn describe(&self, skew_ms: i64) -> String {
        match self.verdict {
            Verdict::Agrees => "this node's clock agrees with the other members again".to_owned(),
            Verdict::Suspect => format!(
                "this node's clock differs from a majority of members by more than clock.max_skew \
                 ({:+} s): it uses their time for expiry and forwards writes to other \
                 coordinators; check its time synchronization",
                skew_ms / 1000
            ),
            Verdict::Disputed => "the members' clocks differ by more than clock.max_skew, and no \
                 majority is known to agree: values expire by the slowest clock; check time \
                 synchronization on all nodes"
                .to_owned(),
        }
    }

    fn compare(&mut self, now: Now, readings: &Readings) -> ExpiryClock {
        let (skew_ms_max, members) = (self.skew_ms_max, readings.members);
        let ahead = |peer: &PeerClock| peer.ahead_ms(now.mono, now.wall);
        let all = || readings.peers.iter().map(ahead);
        let near = all().filter(|ms| ms.unsigned_abs() <= skew_ms_max).count();
        let is_backed = near + usize::from(readings.is_member) >= majority(members);
        let agreed = majority_ahead_ms(all(), members, skew_ms_max);
        self.verdict = if is_backed || near == readings.peers.len() {
            Verdict::Agrees
        } else if agreed.is_some() {
            Verdict::Suspect
        } else {
            Verdict::Disputed
        };

        let since = self.contradicted.filter(|_| !self.published.has_stepped(now));
        let since = since.unwrap_or(now.mono);
        self.contradicted = self.is_suspect().then_some(since);
        let correction = agreed.filter(|&ms| {
            let after = since.after_millis(if ms < 0 { BACKLOG_MS } else { 0 });
            let confirms = |peer: &PeerClock| ahead(peer).abs_diff(ms) <= skew_ms_max;
            readings.peers.iter().any(|peer| peer.at >= after && confirms(peer))
        });
        let disagrees = self.verdict != Verdict::Agrees;
        self.probe_due = disagrees.then(|| self.probe_due.unwrap_or(now.mono));

        let (earliest, latest) = match (self.verdict, correction) {
            _ if readings.peers.is_empty() && !is_backed => return ExpiryClock::Unverified,
            (Verdict::Agrees, _) => (0, 0),
            (_, Some(ms)) => (ms, ms),
            (_, None) => (all().fold(0, i64::min), all().fold(0, i64::max)),
        };
        let local = ClockBase::of(now);
        let (earliest, latest) = (local.ahead_by(earliest), local.ahead_by(latest));
        let has_all = readings.peers.len() + usize::from(readings.is_member) >= members;
        let lag_ms = if has_all { all().fold(0, i64::min).unsigned_abs() } else { skew_ms_max };
        ExpiryClock::Compared {
            local,
            earliest,
            latest,
            skew_ms_max,
            lag_ms: lag_ms.min(skew_ms_max),
        }
    }
}

/// How far this node's clock is from the nearest majority of members, in milliseconds.
pub(crate) fn clock_skew_ms(env: &Env, peers: &Peers, cluster: &Cluster, now: Now) -> u64 {
    Readings::collect(env, peers, cluster).skew_ms(now).unsigned_abs()
}

impl Readings {
    fn collect(env: &Env, peers: &Peers, cluster: &Cluster) -> Self {
        let peers = cluster.ids.values().filter_map(|id| peers.get(*id)?.clock).collect();
        Self { peers, members: cluster.ids.len(), is_member: cluster.is_voter(env.identity.id) }
    }

    /// The local clock's lead over the farthest clock in the majority that is nearest to it. Without
    /// readings of a majority, it is the lead over the farthest known clock.
    fn skew_ms(&self, now: Now) -> i64 {
        let peers = self.peers.iter().map(|peer| peer.ahead_ms(now.mono, now.wall));
        let mut ahead: Vec<i64> = peers.chain(self.is_member.then_some(0)).collect();
        ahead.sort_by_key(|ms| ms.unsigned_abs());
        ahead.truncate(majority(self.members));
        ahead.last().map_or(0, |ms| ms.saturating_neg())
    }
}

/// The median of a majority of `members` whose clocks are within `max` of each other, and further
/// than `max` from ours. `ahead` has one item for each member that was heard.
fn majority_ahead_ms(ahead: impl Iterator<Item = i64>, members: usize, max: u64) -> Option<i64> {
    let mut far: Vec<i64> = ahead.filter(|ms| ms.unsigned_abs() > max).collect();
    far.sort_unstable();
    let size = majority(members);
    let agreeing = far.windows(size).find(|clocks| clocks[size - 1].abs_diff(clocks[0]) <= max)?;
    Some(agreeing[size / 2])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Wall;

    #[test]
    fn a_clock_is_suspect_if_an_agreeing_majority_is_far_from_it() {
        let is_suspect = |ahead: &[i64], members| {
            majority_ahead_ms(ahead.iter().copied(), members, 60_000).is_some()
        };
        assert!(is_suspect(&[70_000, 71_000], 3));
        assert!(!is_suspect(&[70_000], 3), "one of three is no majority");
        assert!(!is_suspect(&[70_000, -70_000], 3), "they do not agree");
        assert!(!is_suspect(&[59_000, 70_000], 3), "one is near");
        assert!(is_suspect(&[-90_000, -90_100, 0, -90_200], 5));
        assert!(!is_suspect(&[i64::MIN, i64::MAX], 2));
        assert!(!is_suspect(&[], 0));
    }

    const START_MS: u64 = 100_000_000;

    fn at(ms: u64) -> Now {
        Now { mono: Mono(0).after_millis(ms), wall: Wall(START_MS + ms) }
    }

    /// The range of times, relative to the local clock, after readings that arrive at `ms`.
    fn range(clocks: &mut Clocks, ms: u64, ahead: &[i64], members: usize) -> (i64, i64) {
        let now = at(ms);
        let reading = |&ms: &i64| PeerClock {
            wall: Wall(now.wall.0.saturating_add_signed(ms)),
            at: now.mono,
        };
        let peers = ahead.iter().map(reading).collect();
        let clock = clocks.compare(now, &Readings { peers, members, is_member: true });
        let offset = |wall: Wall| wall.0.cast_signed() - now.wall.0.cast_signed();
        (offset(clock.earliest(now)), offset(clock.expiry(now, 0)))
    }

    #[test]
    fn without_an_agreeing_majority_every_clock_may_be_right() {
        let range = |ahead: &[i64], members| range(&mut Clocks::new(60_000), 0, ahead, members);
        assert_eq!(range(&[], 1), (0, 0));
        assert_eq!(range(&[-90_000, 5], 3), (0, 0));
        assert_eq!(range(&[-90_000], 2), (-90_000, 0));
        assert_eq!(range(&[90_000], 3), (0, 90_000));
        assert_eq!(range(&[-90_000, 200_000], 3), (-90_000, 200_000));
        assert_eq!(range(&[0, 90_000, 90_000], 4), (0, 90_000));
    }

    #[test]
    fn messages_that_were_delayed_by_a_pause_do_not_shorten_a_ttl() {
        let mut clocks = Clocks::new(60_000);
        assert_eq!(range(&mut clocks, 0, &[-120_000, -120_000], 3), (-120_000, 0));
        assert_eq!(range(&mut clocks, 50, &[-110_000, -110_000], 3), (-110_000, 0));
        assert_eq!(range(&mut clocks, 100, &[0, 0], 3), (0, 0));
    }

    #[test]
    fn a_majority_that_confirms_its_time_overrules_the_local_clock() {
        let mut clocks = Clocks::new(60_000);
        range(&mut clocks, 0, &[-120_000, -120_000], 3);
        assert_eq!(range(&mut clocks, BACKLOG_MS, &[-120_000, -120_000], 3), (-120_000, -120_000));
    }

    #[test]
    fn peers_are_asked_for_their_clocks_until_they_agree() {
        for ahead in [[-120_000, -120_000], [-120_000, 120_000]] {
            let mut clocks = Clocks::new(60_000);
            for ms in [0, BACKLOG_MS, 2 * BACKLOG_MS] {
                range(&mut clocks, ms, &ahead, 3);
                assert!(clocks.take_probe(at(ms).mono), "{ahead:?} at {ms}");
                assert!(!clocks.is_due(at(ms)));
            }
            range(&mut clocks, 3 * BACKLOG_MS, &[0, 0], 3);
            assert!(!clocks.is_due(at(3 * BACKLOG_MS)));
        }
    }

    #[test]
    fn a_step_of_our_own_clock_shows_at_once() {
        let clock = PeerClock { wall: Wall(1_000_000), at: Mono(0) };
        let later = Mono(0).after_millis(500);
        assert_eq!(clock.ahead_ms(later, Wall(1_000_500)), 0);
        assert_eq!(clock.ahead_ms(later, Wall(900_500)), 100_000);
        assert!(clock.ahead_ms(Mono(u64::MAX), Wall(u64::MAX)) <= 0);
    }
}
