//! How many bytes a bulk transfer may have in flight, and when it gives up.
//!
//! The window follows the response time: each request moves it toward the size that would have been
//! answered in [`AIM`]. That keeps the queue of a slow link or disk well below any timeout. Beyond
//! [`NEAR`], it grows only to cover distance, as in TCP Vegas. A timeout or an overload halves it.

use std::time::Duration;

use tokio::time::Instant;

/// What a key counts beside its bytes. A node's work and its limits go by keys too.
pub(super) const KEY_BYTES: usize = 2 << 10;
/// The first window. Slow responses alone never take it below this, because distance delays them too.
const START: usize = 256 << 10;
/// This keeps a nearby cluster busy. More would only delay the requests of applications.
const NEAR: usize = 4 << 20;
/// Enough for 100 MB/s over a round trip of 300 ms.
const MAX: usize = 32 << 20;
/// Half of the default timeout of an attempt.
const AIM: Duration = Duration::from_millis(750);
/// Beyond [`NEAR`], the aim is this multiple of the fastest response. A write takes up to three times
/// the round trips of a read.
const DISTANCE_FACTOR: u32 = 4;
/// At a size that has failed before, the window grows by this part per round trip instead of doubling.
const CAUTION: usize = 16;

/// Why a request is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Setback {
    /// The cluster has refused it.
    Overload,
    /// It or its response did not arrive in time.
    Timeout,
    /// Nodes are missing, and a smaller window would not help.
    Outage,
}

#[derive(Debug)]
pub(super) struct Window {
    patience: Duration,
    bytes: usize,
    in_flight: usize,
    /// The size after the last halving.
    /// From that size on, it grows more slowly: see `CAUTION`.
    cautious_from: usize,
    /// How often it was halved. Requests that fail together halve it once.
    halvings: u64,
    /// The shortest response time of a request that succeeded, which stands for the distance.
    fastest: Duration,
    latest: Duration,
    progressed: Option<Instant>,
    /// The first setback since the last progress.
    stalled_since: Option<Instant>,
    /// It then holds nothing back, so that the waiting requests fail together, not one after another.
    has_given_up: bool,
}

/// The part of the window that one request holds.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) keys: usize,
    bytes: usize,
    halvings: u64,
    began: Instant,
}

impl Window {
    pub(super) fn new(patience: Duration) -> Self {
        Self {
            patience,
            bytes: START,
            in_flight: 0,
            cautious_from: MAX,
            halvings: 0,
            fastest: Duration::MAX,
            latest: Duration::ZERO,
            progressed: None,
            stalled_since: None,
            has_given_up: false,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The least time that an attempt needs on this link and cluster.
    pub(super) fn attempt_timeout(&self) -> Duration {
        2 * self.latest
    }

    /// Takes the first of some keys for a request, if there is room. A request has at most half of the
    /// window, so that one travels while another is served. A larger key goes alone.
    pub(super) fn take(
        &mut self,
        sizes: impl Iterator<Item = usize>,
        now: Instant,
    ) -> Option<Share> {
        let limit = if self.has_given_up { usize::MAX } else { self.bytes };
        let mut share = Share { keys: 0, bytes: 0, halvings: self.halvings, began: now };
        for size in sizes {
            if share.keys > 0 && share.bytes + size > limit / 2 {
                break;
            }
            (share.keys, share.bytes) = (share.keys + 1, share.bytes + size);
        }
        if self.in_flight > 0 && self.in_flight + share.bytes > limit {
            return None;
        }
        self.in_flight += share.bytes;
        Some(share)
    }

    pub(super) fn release(&mut self, share: &Share) {
        self.in_flight -= share.bytes;
    }

    pub(super) fn on_progress(&mut self, now: Instant) {
        (self.progressed, self.stalled_since, self.has_given_up) = (Some(now), None, false);
    }

    /// Takes in how long a request took. One without a size says nothing about the path of the data.
    pub(super) fn on_response(&mut self, share: &Share, has_succeeded: bool, now: Instant) {
        if has_succeeded {
            self.on_progress(now);
        }
        if share.bytes == 0 {
            return;
        }
        let took = (now - share.began).max(Duration::from_micros(1));
        self.latest = took;
        if has_succeeded {
            self.fastest = self.fastest.min(took);
        }
        let divisor = if self.bytes < self.cautious_from { 1 } else { CAUTION };
        if self.bytes < START {
            // The response time may be all distance, so only another setback stops its recovery.
            self.bytes += if has_succeeded { share.bytes / divisor } else { 0 };
            return;
        }
        let (aim, floor) = if self.bytes > NEAR {
            (self.fastest.saturating_mul(DISTANCE_FACTOR).min(AIM), NEAR)
        } else {
            (AIM, START)
        };
        // This is the size that would have been answered within the aim. It is at most twice the request's, so the
        // window at most doubles in a round trip.
        let fitting = share.bytes as u128 * aim.min(2 * took).as_micros() / took.as_micros();
        let fitting = usize::try_from(fitting).unwrap_or(MAX);
        if fitting < share.bytes {
            self.bytes = self.bytes.saturating_sub(share.bytes - fitting).max(floor);
        } else if has_succeeded {
            self.bytes = MAX.min(self.bytes + (fitting - share.bytes) / divisor);
        }
    }

    /// Returns how long nothing has succeeded, or `None` if that has used up the patience.
    pub(super) fn on_setback(
        &mut self,
        share: &Share,
        setback: Setback,
        now: Instant,
    ) -> Option<Duration> {
        // This equals `share.began` if nothing has succeeded since the request was sent.
        let quiet_since = self.progressed.map_or(share.began, |it| it.max(share.began));
        match setback {
            // Nothing tells how much is too much, so it starts again from one key, as TCP does.
            Setback::Timeout if quiet_since == share.began => self.bytes = 0,
            Setback::Timeout | Setback::Overload if share.halvings == self.halvings => {
                // A window that was not full says nothing about the load, so the bytes in flight are halved instead.
                self.bytes = self.bytes.min(self.in_flight) / 2;
                (self.cautious_from, self.halvings) = (self.bytes, self.halvings + 1);
            }
            Setback::Timeout | Setback::Overload | Setback::Outage => {}
        }
        // A smaller window gets the whole patience to show whether it helps.
        let since = if setback == Setback::Outage { quiet_since } else { now };
        let stalled = now - *self.stalled_since.get_or_insert(since);
        self.has_given_up |= stalled >= self.patience;
        (stalled < self.patience).then_some(stalled)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::iter::repeat_n;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(15);

    fn take(window: &mut Window, now: Instant) -> Option<Share> {
        window.take(repeat_n(4 << 10, 128), now)
    }

    /// Keeps the window full on a link. Returns its last size, and the slowest response.
    fn settle(nanos_per_byte: u64, round_trip_ms: u64) -> (usize, Duration) {
        let (mut window, mut now) = (Window::new(PATIENCE), Instant::now());
        let (mut sent, mut busy_until, mut slowest) = (VecDeque::new(), now, Duration::ZERO);
        for _ in 0..2000 {
            while let Some(share) = take(&mut window, now) {
                let sending = Duration::from_nanos(nanos_per_byte * share.bytes as u64);
                busy_until = busy_until.max(now) + sending;
                sent.push_back((share, busy_until + Duration::from_millis(round_trip_ms)));
            }
            let (share, answered) = sent.pop_front().unwrap();
            (now, slowest) = (answered, slowest.max(answered - share.began));
            window.on_response(&share, true, now);
            window.release(&share);
        }
        (window.bytes, slowest)
    }

    #[test]
    fn a_slow_link_is_kept_busy_with_a_queue_below_the_timeout() {
        let (bytes, slowest) = settle(1600, 20);
        assert!(bytes >= START && slowest < 2 * AIM, "{bytes} bytes, {slowest:?}");
    }

    #[test]
    fn only_distance_opens_the_window_beyond_what_a_nearby_cluster_needs() {
        let [near, distant] = [1, 200].map(|round_trip_ms| settle(10, round_trip_ms).0);
        assert!((NEAR..NEAR + (1 << 20)).contains(&near), "{near}");
        assert!(distant > 4 * NEAR, "{distant}");
    }

    #[test]
    fn timeouts_halve_the_window_once_while_other_requests_succeed() {
        let (mut window, began) = (Window::new(PATIENCE), Instant::now());
        let shares = [(); 2].map(|()| take(&mut window, began).unwrap());
        window.on_progress(began + AIM);
        for share in &shares {
            window.on_setback(share, Setback::Timeout, began + 2 * AIM).unwrap();
        }
        assert_eq!(window.bytes, START / 2);
    }

    #[test]
    fn a_single_key_is_tried_before_giving_up_and_then_nothing_is_held_back() {
        let (mut window, mut now) = (Window::new(PATIENCE), Instant::now());
        let rounds = [(); 3].map(|()| {
            let share = take(&mut window, now).unwrap();
            now += PATIENCE;
            let goes_on = window.on_setback(&share, Setback::Timeout, now).is_some();
            window.release(&share);
            (share.keys, goes_on)
        });
        assert_eq!(rounds, [(32, true), (1, false), (128, false)]);
    }

    #[test]
    fn the_window_recovers_from_a_timeout_although_every_response_is_slow() {
        let (mut window, mut now) = (Window::new(PATIENCE), Instant::now());
        let share = take(&mut window, now).unwrap();
        window.on_setback(&share, Setback::Timeout, now + AIM).unwrap();
        window.release(&share);
        for _ in 0..20 {
            let share = take(&mut window, now).unwrap();
            now += 2 * AIM;
            window.on_response(&share, true, now);
            window.release(&share);
        }
        assert_eq!(window.bytes, START);
    }

    #[test]
    fn an_outage_counts_from_the_last_progress_and_leaves_the_window_alone() {
        let (mut window, began) = (Window::new(PATIENCE), Instant::now());
        let share = take(&mut window, began).unwrap();
        window.on_progress(began + AIM);
        assert!(window.on_setback(&share, Setback::Outage, began + PATIENCE).is_some());
        assert!(window.on_setback(&share, Setback::Outage, began + PATIENCE + AIM).is_none());
        assert_eq!(window.bytes, START);
    }
}
