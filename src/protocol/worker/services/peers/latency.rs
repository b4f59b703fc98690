//! The round-trip times to one peer, in microseconds.

use coterie_base::Mono;

/// A peer is distant if no round trip is shorter than this.
const DISTANT_MIN: u64 = 10_000;
/// The distance is taken over two windows of this many milliseconds. They outlast a burst of load,
/// whose queues would pass for distance.
const WINDOW_MS: u64 = 120_000;
/// A round trip waits for the CPU when each of its two messages is sent and received.
const DELAYS_PER_TRIP: u64 = 4;
const SECOND: u64 = 1_000_000;

/// How late this worker's timers have been. It halves every second.
#[derive(Debug, Default)]
pub struct OwnDelay {
    longest: u64,
    at: Mono,
}

#[derive(Debug, Default)]
pub struct Latency {
    mean: u64,
    deviation: u64,
    /// The shortest round trip in the last two windows that had any, the newer one first.
    shortest: [Option<u64>; 2],
    window_ends: Mono,
    shortest_ping: Option<u64>,
}

impl OwnDelay {
    pub fn on_timer(&mut self, due: Mono, now: Mono) {
        let late = now.micros_since(due).min(SECOND);
        if late > self.current(now) {
            *self = Self { longest: late, at: now };
        }
    }

    /// Whether a round trip may be long only because this node's CPU is overloaded.
    pub(super) fn explains(&self, micros: u64, now: Mono) -> bool {
        (DISTANT_MIN..DELAYS_PER_TRIP * self.current(now)).contains(&micros)
    }

    fn current(&self, now: Mono) -> u64 {
        self.longest >> (now.micros_since(self.at) / SECOND).min(u64::from(u64::BITS) - 1)
    }
}

impl Latency {
    /// The shortest recent round trip to a distant peer, and zero for any other. Unlike the mean, it
    /// does not grow with load.
    pub fn distance(&self) -> u64 {
        self.shortest.into_iter().flatten().min().filter(|&it| it >= DISTANT_MIN).unwrap_or(0)
    }

    /// Whether the peer was measured, and is not distant.
    pub(super) fn is_near(&self) -> bool {
        self.shortest[0].is_some() && self.distance() == 0
    }

    /// The shortest ping since either node started. It has no window, or a link that has become slow
    /// would soon pass for a long one.
    pub(super) fn baseline(&self) -> Option<u64> {
        self.shortest_ping
    }

    pub(super) fn typical(&self) -> u64 {
        self.mean.max(self.distance())
    }

    /// The time within which almost every answer arrives.
    pub(super) fn patience(&self) -> u64 {
        // The mean starts at zero, and on a steady link the deviation leaves no margin.
        (self.mean + 4 * self.deviation).max(self.distance() * 9 / 8)
    }

    /// Records how long a request has waited for its answer.
    pub fn on_wait(&mut self, micros: u64) {
        // The weights are those of TCP's round-trip estimator (RFC 6298), as is the factor 4 in `patience`.
        self.deviation = (self.deviation * 3 + self.mean.abs_diff(micros)) / 4;
        self.mean = (self.mean * 7 + micros) / 8;
    }

    /// Records a completed round trip as a bound on the distance.
    pub(super) fn on_round_trip(&mut self, sent: Mono, now: Mono) {
        if now >= self.window_ends {
            self.shortest = [None, self.shortest[0]];
            self.window_ends = now.after_millis(WINDOW_MS);
        }
        let micros = now.micros_since(sent);
        self.shortest[0] = Some(self.shortest[0].map_or(micros, |least| least.min(micros)));
    }

    /// Only pings set the baseline. Another answer may belong to an earlier request, and seem too fast.
    pub fn on_ping(&mut self, micros: u64, has_restarted: bool) {
        let least = self.shortest_ping.filter(|_| !has_restarted);
        self.shortest_ping = Some(least.map_or(micros, |least| least.min(micros)));
    }
}
