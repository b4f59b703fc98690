//! The rate limit for anti-entropy, transfers and rebuilds.
//!
//! A page reserves its share of the rate before it starts, as if it were full, and returns what it
//! did not use. Pages therefore start evenly, however many sessions wait.
//!
//! Small partitions cost round trips, scans and fsyncs but few bytes, so their transfer can take all
//! CPU time within the rate. While the worker serves requests, that [`Overhead`] counts too. It is
//! fixed for each partition, so a transfer finishes under any load.

use super::page::PAGE_BYTES;
use crate::protocol::step::Tuning;
use crate::protocol::worker::continuation::Goal;
use crate::protocol::worker::services::Env;
use crate::types::Mono;

/// What a record counts as at least, because a smaller one costs more in overhead than in bytes.
const RECORD_BYTES_MIN: u64 = 1 << 10;
/// A node is busy for this long after a request. Each worker sees only its share of the requests.
const BUSY_MS: u64 = 100;
/// Overhead takes no longer than at this rate for the node, because a lower one already spreads the work.
const OVERHEAD_RATE_MIN: u64 = 16 << 20;

/// A step of a transfer that costs the same for a partition of any size.
#[derive(Clone, Copy, Debug)]
pub enum Overhead {
    /// Comparing leaves with one replica.
    Leaves,
    /// Starting to send to a replica that differs.
    Walk,
}

/// When the next page may start.
#[derive(Debug, Default)]
pub struct RateLimit {
    /// Rebuilds and catch-ups share their own rate, and do not wait for anything else.
    free_at: [Mono; 2],
    busy_until: Mono,
}

/// The time that a page has reserved, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reservation(u64);

/// The bytes that some records count as.
pub fn weight(bytes: usize, records: usize) -> u64 {
    (bytes as u64).max(RECORD_BYTES_MIN.saturating_mul(records as u64))
}

/// How long some bytes take at a rate, in microseconds.
pub fn duration(bytes: u64, bytes_per_second: u64) -> u64 {
    bytes.saturating_mul(1_000_000) / bytes_per_second.max(1)
}

fn cost(tuning: &Tuning, goal: Goal, bytes: u64) -> u64 {
    match goal {
        Goal::Compare(_) | Goal::Transfer(_) => duration(bytes, tuning.sync_bytes_per_second),
        Goal::Rebuild(_) | Goal::CatchUp(_) => duration(bytes, tuning.rebuild_bytes_per_second),
    }
}

impl RateLimit {
    pub fn on_foreground(&mut self, env: &Env) {
        self.busy_until = env.now.mono.after_millis(BUSY_MS * env.config.workers as u64);
    }

    /// Delays the next steps if this one is a transfer's and competes with requests.
    pub fn charge(&mut self, goal: Goal, overhead: Overhead, env: &Env) {
        if matches!(goal, Goal::Transfer(_)) && env.now.mono < self.busy_until {
            let bytes = match overhead {
                Overhead::Leaves => 8 << 10,
                Overhead::Walk => 128 << 10,
            };
            let least = OVERHEAD_RATE_MIN / env.config.workers as u64;
            let rate = env.config.tuning.sync_bytes_per_second.max(least);
            self.take(env.now.mono, goal, duration(bytes, rate));
        }
    }

    /// Reserves time to compare the leaves of a partition, and returns when that may start.
    pub fn reserve_leaves(&mut self, now: Mono, tuning: &Tuning, goal: Goal) -> Mono {
        self.take(now, goal, cost(tuning, goal, RECORD_BYTES_MIN))
    }

    /// Reserves time for a full page, and returns when it may start.
    pub fn reserve_page(&mut self, now: Mono, tuning: &Tuning, goal: Goal) -> (Mono, Reservation) {
        let micros = cost(tuning, goal, PAGE_BYTES.into());
        (self.take(now, goal, micros), Reservation(micros))
    }

    /// Replaces a page's reservation with the cost of its real [`weight`].
    pub fn settle(
        &mut self,
        now: Mono,
        tuning: &Tuning,
        goal: Goal,
        reservation: Reservation,
        weight: u64,
    ) {
        let needed = cost(tuning, goal, weight);
        self.release(goal, reservation);
        let free_at = self.free_at(goal);
        *free_at =
            if needed > reservation.0 { now.max(*free_at) } else { *free_at }.after_micros(needed);
    }

    /// Returns the reservation of a page that was not sent.
    pub fn release(&mut self, goal: Goal, reservation: Reservation) {
        let free_at = self.free_at(goal);
        *free_at = Mono(free_at.0.saturating_sub(reservation.0));
    }

    fn take(&mut self, now: Mono, goal: Goal, micros: u64) -> Mono {
        let free_at = self.free_at(goal);
        let start = now.max(*free_at);
        *free_at = start.after_micros(micros);
        start
    }

    fn free_at(&mut self, goal: Goal) -> &mut Mono {
        &mut self.free_at[usize::from(matches!(goal, Goal::Rebuild(_) | Goal::CatchUp(_)))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::worker::services::Context;
    use crate::types::Partition;

    const GOAL: Goal = Goal::Transfer(Partition(1));
    const PAGE: u64 = PAGE_BYTES as u64;

    #[test]
    fn pages_start_evenly_and_return_what_they_do_not_use() {
        // One page a millisecond.
        let tuning = Tuning { sync_bytes_per_second: PAGE * 1_000, ..Tuning::default() };
        let (mut limit, now) = (RateLimit::default(), Mono(5_000));
        let pages: Vec<_> = (0..4).map(|_| limit.reserve_page(now, &tuning, GOAL)).collect();
        let starts: Vec<u64> = pages.iter().map(|(start, _)| start.0).collect();
        assert_eq!(starts, [5_000, 6_000, 7_000, 8_000]);
        limit.settle(now, &tuning, GOAL, pages[0].1, 0);
        limit.settle(now, &tuning, GOAL, pages[1].1, PAGE / 2);
        limit.settle(now, &tuning, GOAL, pages[2].1, PAGE);
        assert_eq!(limit.reserve_page(now, &tuning, GOAL).0, Mono(7_500));
        limit.settle(now, &tuning, GOAL, pages[3].1, 10 * PAGE);
        assert_eq!(
            limit.reserve_page(now, &tuning, GOAL).0,
            Mono(17_500),
            "a large record costs more"
        );
        assert_eq!(limit.reserve_page(now, &tuning, Goal::Rebuild(Partition(1))).0, now);
        assert_eq!(
            limit.reserve_page(Mono(90_000), &tuning, GOAL).0,
            Mono(90_000),
            "no credit builds up"
        );
    }

    #[test]
    fn only_transfers_pay_overhead_and_only_soon_after_a_request() {
        for (goal, quiet_ms, rate, micros) in [
            (GOAL, 0, 16 << 20, 7_812),
            (GOAL, 0, 1 << 20, 7_812),
            (GOAL, 0, 32 << 20, 3_906),
            (GOAL, BUSY_MS, 16 << 20, 0),
            (Goal::Rebuild(Partition(1)), 0, 16 << 20, 0),
        ] {
            let (mut limit, mut env) = (RateLimit::default(), Context::for_test(1).env);
            env.config.tuning.sync_bytes_per_second = rate;
            limit.on_foreground(&env);
            env.now.mono = env.now.mono.after_millis(quiet_ms);
            limit.charge(goal, Overhead::Walk, &env);
            let delay = limit.free_at(goal).micros_since(env.now.mono);
            assert_eq!(delay, micros, "{goal:?} at {rate} B/s, {quiet_ms} ms after a request");
        }
    }

    #[test]
    fn a_small_record_counts_as_more_than_its_bytes() {
        assert_eq!(weight(200, 1), 1 << 10);
        assert_eq!(weight(5_000, 2), 5_000);
        assert_eq!(weight(0, 0), 0);
    }
}
