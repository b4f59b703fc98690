//! Measures peers' clocks by a round trip, as in Cristian's algorithm.
//!
//! A probe is a liveness challenge, which every release echoes along with its wall clock. Its nonce
//! holds the time of sending. A delay therefore widens the resulting interval, and cannot make a
//! right clock look wrong.

use std::collections::BTreeMap;

use crate::protocol::expiry::ClockBase;
use crate::types::{Boot, Mono, NodeId, Now, Wall};

/// A monotonic clock gains or loses at most one part in this many.
const DRIFT_PARTS: u64 = 50;
/// The least time between two probes of a peer.
const PROBE_EVERY_MS: u64 = 500;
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
    /// From feature level 4, if the peer knows it.
    pub(crate) cluster_time: Option<Interval>,
    received: Mono,
}

#[derive(Default)]
pub(crate) struct Probes {
    readings: BTreeMap<NodeId, Reading>,
    /// Answers to earlier probes are ignored.
    valid_from: Mono,
    next: Mono,
}

impl Interval {
    pub(crate) fn at(clock: ClockBase) -> Self {
        Self { low: clock, high: clock }
    }

    pub(crate) fn width_ms(self) -> u64 {
        self.low.distance_ms(self.high)
    }

    pub(crate) fn middle(self) -> ClockBase {
        self.low.plus(self.width_ms() / 2)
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
        *self = Self { readings: BTreeMap::new(), valid_from: now, next: now };
    }

    /// Allows a probe at once.
    pub(crate) fn hurry(&mut self) {
        self.next = Mono::default();
    }

    /// The nonce of a probe by the process `me`, unless the last one was too recent.
    pub(crate) fn start(&mut self, me: Boot, now: Mono) -> Option<Boot> {
        if now < self.next {
            return None;
        }
        self.next = now.after_millis(PROBE_EVERY_MS);
        self.readings.retain(|_, it| it.is_fresh(now));
        Some(Boot(mask(me) ^ (now.0 / 1000)))
    }

    pub(crate) fn on_answer(
        &mut self,
        from: NodeId,
        sent: Mono,
        now: Mono,
        wall: Wall,
        cluster_time: Option<Wall>,
    ) {
        if sent.after_millis(1) <= self.valid_from || sent > now {
            return;
        }
        let trip_ms = now.micros_since(sent) / 1000;
        let bounds = |wall| {
            let low = ClockBase::of(Now { mono: now, wall });
            Interval { low, high: low.plus(trip_ms + trip_ms / DRIFT_PARTS + 1) }
        };
        let (wall, cluster_time) = (bounds(wall), cluster_time.map(bounds));
        self.readings.insert(from, Reading { wall, cluster_time, received: now });
    }
}

impl Reading {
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
