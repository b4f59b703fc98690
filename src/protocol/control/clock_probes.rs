//! Measures peers' clocks by a round trip, as in Cristian's algorithm.
//!
//! A probe is a liveness challenge, which every release echoes along with its wall clock. Its nonce
//! holds the time of sending. A delay therefore widens the resulting interval, and cannot make a
//! right clock look wrong.

use coterie_base::clock_rate::most_elapsed;
use coterie_base::{Boot, Mono, NodeId, Now, SmallMap, Wall};

use crate::model::ClockBase;

/// The least time between two probes of a peer.
const PROBE_EVERY_MS: u64 = 500;
/// The time between two rounds, for each peer in them. Rounds therefore cost at most ten probes a second.
const ROUND_PER_PEER_MS: u64 = 100;
/// Outside of rounds, one peer is probed in each [`PROBE_EVERY_MS`], after a burst of this many. Under
/// overload every message is late, also the probes, and each would cause another.
const BURST: u64 = 4;
/// An older reading is dropped, because the clock may have been stepped since.
const READING_LIFE_MS: u64 = 2_000;
/// No process runs this long: 34 years.
const UPTIME_MS_MAX: u64 = 1 << 40;

/// Bounds on a clock. Invariant: `low ≤ high`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    pub(crate) low: ClockBase,
    pub(crate) high: ClockBase,
}

/// A peer's answer to a probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) wall: Interval,
    /// Present if the peer knows it.
    pub(crate) cluster_time: Option<Interval>,
    pub(crate) trip_ms: u64,
    received: Mono,
}

#[derive(Default)]
pub(crate) struct Probes {
    readings: SmallMap<NodeId, Reading>,
    /// Answers to earlier probes are ignored.
    valid_from: Mono,
    next_round: Mono,
    /// When a full burst is allowed again. Each probe outside a round postpones it, as in a token bucket.
    rested: Mono,
    /// When each peer was last probed, and when it was last probed or answered.
    contacts: SmallMap<NodeId, (Mono, Mono)>,
}

impl Interval {
    pub(crate) fn at(clock: ClockBase) -> Self {
        Self { low: clock, high: clock }
    }

    pub(crate) fn width_ms(self) -> u64 {
        self.low.distance_ms(self.high)
    }

    /// Moves each end just far enough to lie within `bounds`.
    pub(crate) fn within(self, bounds: Self) -> Self {
        Self { low: bounds.nearest(self.low), high: bounds.nearest(self.high) }
    }

    pub(crate) fn distance_ms(self, clock: ClockBase) -> u64 {
        self.nearest(clock).distance_ms(clock)
    }

    /// Zero if the two overlap.
    pub(crate) fn gap_ms(self, other: Self) -> u64 {
        self.distance_ms(other.nearest(self.low))
    }

    fn nearest(self, clock: ClockBase) -> ClockBase {
        clock.clamp(self.low, self.high)
    }
}

impl Probes {
    pub(crate) fn reading(&self, id: NodeId, now: Mono) -> Option<Reading> {
        self.readings.get(&id).copied().filter(|it| it.is_fresh(now))
    }

    /// Forgets all readings, also those that are under way, and allows a probe at once.
    pub(crate) fn restart(&mut self, now: Mono) {
        *self = Self { valid_from: now, ..Self::default() };
    }

    /// Allows a round at once.
    pub(crate) fn hurry(&mut self) {
        self.next_round = Mono::default();
    }

    /// Starts a round of probes unless the last one was too recent. Returns the peers to probe.
    pub(crate) fn start_round(&mut self, mut peers: Vec<NodeId>, now: Mono) -> Option<Vec<NodeId>> {
        if now < self.next_round || peers.is_empty() {
            return None;
        }
        let pause_ms = PROBE_EVERY_MS.max(ROUND_PER_PEER_MS * peers.len() as u64);
        self.next_round = now.after_millis(pause_ms);
        self.readings.retain(|_, it| it.is_fresh(now));
        let is_recent = |(probed, _): &(Mono, Mono)| now < probed.after_millis(PROBE_EVERY_MS);
        peers.retain(|id| !self.contacts.get(id).is_some_and(is_recent));
        Some(peers)
    }

    /// Whether to probe the sender of a message that arrived `at` with a clock that seems behind. A
    /// message that belongs to the last probe of its sender causes none.
    pub(crate) fn start_check(&mut self, id: NodeId, at: Mono, now: Mono) -> bool {
        let is_news =
            self.contacts.get(&id).is_none_or(|(_, last)| at >= last.after_millis(PROBE_EVERY_MS));
        let is_due = is_news && self.rested < now.after_millis(BURST * PROBE_EVERY_MS);
        if is_due {
            self.rested = self.rested.max(now).after_millis(PROBE_EVERY_MS);
        }
        is_due
    }

    /// The nonce of a probe that the process `me` sends now.
    pub(crate) fn nonce(&mut self, me: Boot, to: NodeId, now: Mono) -> Boot {
        self.contacts.insert(to, (now, now));
        Boot(mask(me) ^ (now.0 / 1000))
    }

    pub(crate) fn on_answer(
        &mut self,
        from: NodeId,
        sent: Mono,
        now: Mono,
        wall: Wall,
        cluster_time: Option<Wall>,
    ) {
        // The nonce rounds `sent` down to a millisecond, so a valid probe can seem that much older than `valid_from`.
        if sent.after_millis(1) <= self.valid_from || sent > now {
            return;
        }
        self.contacts.entry(from).and_modify(|(_, last)| *last = now);
        let trip_ms = now.micros_since(sent) / 1000;
        // The peer read its clock during the round trip, so it now shows at least `wall`, and at most one trip more.
        // The extra millisecond allows for rounding.
        let bounds = |wall| {
            let low = ClockBase::of(Now { mono: now, wall });
            Interval { low, high: low.plus(most_elapsed(trip_ms) + 1) }
        };
        let (wall, cluster_time) = (bounds(wall), cluster_time.map(bounds));
        self.readings.insert(from, Reading { wall, cluster_time, trip_ms, received: now });
    }
}

impl Reading {
    /// The wall clock, if both ways took equally long.
    pub(crate) fn estimate(&self) -> ClockBase {
        self.wall.low.plus(self.trip_ms / 2)
    }

    fn is_fresh(&self, now: Mono) -> bool {
        now < self.received.after_millis(READING_LIFE_MS)
    }
}

/// When the process `prober` sent this nonce. `None` if the challenge is not a probe.
pub(crate) fn sent_at(prober: Boot, nonce: Boot) -> Option<Mono> {
    let ms = mask(prober) ^ nonce.0;
    (ms < UPTIME_MS_MAX).then(|| Mono(ms * 1000))
}

/// Sets a process's probes apart from its other challenges.
fn mask(prober: Boot) -> u64 {
    prober.0 ^ u64::from_le_bytes(*b"timeping")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_contains_a_fast_clock_that_a_slow_one_has_measured() {
        // The answer takes a second, in which this clock counts 900 ms and the peer's 1,100 ms.
        let (mut probes, now) = (Probes::default(), Mono(900_000));
        probes.on_answer(NodeId(1), Mono(0), now, Wall(5_000), None);
        let peer = ClockBase::of(Now { mono: now, wall: Wall(6_100) });
        assert_eq!(probes.reading(NodeId(1), now).unwrap().wall.distance_ms(peer), 0);
    }

    #[test]
    fn late_messages_from_every_peer_cause_two_probes_a_second() {
        let mut probes = Probes::default();
        let checks = |step: u64| {
            let now = Mono(0).after_millis(100 * step);
            (0..100).filter(|&id| probes.start_check(NodeId(id), now, now)).count()
        };
        assert_eq!((0..=100).map(checks).sum::<usize>(), 4 + 20);
    }
}
