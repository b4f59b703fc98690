//! The rate limit for anti-entropy, transfers and rebuilds.
//!
//! Each step of a session is charged afterwards, and the session pauses until the rate covers all charges so far.
//! Only real work is charged, so empty partitions cost nothing, and the rate is reached with pages of
//! any size. The burst is one page for each session.
//!
//! Small records and partitions cost lookups, round trips and fsyncs but few bytes, so they can take
//! all CPU time within the rate. That *overhead* is limited too. It is fixed for each record and
//! partition, so a transfer finishes under any load.

use coterie_base::Mono;

use crate::worker::continuation::Goal;
use crate::worker::services::Env;

/// The overhead of a record, in bytes.
const RECORD_BYTES_MIN: u64 = 1 << 10;
/// A node is busy for this long after a request. Each worker sees only its share of the requests.
const BUSY_MS: u64 = 100;
/// The lowest rate, for the node, at which overhead is charged. A lower configured rate slows only the actual bytes.
const OVERHEAD_RATE_MIN: u64 = 16 << 20;

/// A step of a session.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// Comparing the leaves of a partition.
    Leaves { differ: bool },
    /// The bytes that were read or exchanged, whichever are more, and the records handled one by one.
    Page { bytes: usize, records: usize },
}

/// When each rate allows the next step.
#[derive(Debug, Default)]
pub struct RateLimit {
    /// Rebuilds and catch-ups share their own rate, and do not wait for anything else.
    free_at: [Mono; 2],
    busy_until: Mono,
}

/// The bytes that some records count as.
pub fn weight(bytes: usize, records: usize) -> u64 {
    (bytes as u64).max(RECORD_BYTES_MIN.saturating_mul(records as u64))
}

/// How long some bytes take at a rate, in microseconds.
pub fn duration(bytes: u64, bytes_per_second: u64) -> u64 {
    bytes.saturating_mul(1_000_000) / bytes_per_second.max(1)
}

impl RateLimit {
    pub fn on_foreground(&mut self, env: &Env) {
        self.busy_until = env.now.mono.after_millis(BUSY_MS * env.config.workers as u64);
    }

    /// Charges a step that began at `began`. Returns when its session may go on.
    pub fn charge(&mut self, goal: Goal, work: Work, began: Mono, env: &Env) -> Mono {
        let is_urgent = matches!(goal, Goal::Rebuild(_) | Goal::CatchUp(_));
        let tuning = &env.config.tuning;
        let rate =
            if is_urgent { tuning.rebuild_bytes_per_second } else { tuning.sync_bytes_per_second };
        // Only a transfer pays for each partition. While the node serves requests it pays much more, so that it yields
        // the CPU: at 16 MiB/s, about 8 ms if the leaves differ, and 0.5 ms if they are equal.
        let (bytes, overhead) = match work {
            Work::Page { bytes, records } => (bytes as u64, weight(0, records)),
            Work::Leaves { .. } if !matches!(goal, Goal::Transfer(_)) => (0, 0),
            // Thousands of partitions in a row may be equal, because another replica sent them.
            Work::Leaves { .. } if env.now.mono >= self.busy_until => (0, RECORD_BYTES_MIN),
            Work::Leaves { differ } => (0, if differ { 137 << 10 } else { 9 << 10 }),
        };
        let overhead_rate = rate.max(OVERHEAD_RATE_MIN / env.config.workers as u64);
        let micros = duration(bytes, rate).max(duration(overhead, overhead_rate));
        if micros == 0 {
            return env.now.mono;
        }
        let free_at = &mut self.free_at[usize::from(is_urgent)];
        *free_at = began.max(*free_at).after_micros(micros);
        *free_at
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::Partition;

    use super::*;
    use crate::worker::services::Context;

    const TRANSFER: Goal = Goal::Transfer(Partition(1));
    const REBUILD: Goal = Goal::Rebuild(Partition(1));

    #[test]
    fn sessions_share_the_rate_limit_and_pause_for_the_bytes_that_they_have_used() {
        let (mut limit, mut env) = (RateLimit::default(), Context::for_test(1).env);
        env.config.tuning.sync_bytes_per_second = 1_000_000;
        env.now.mono = Mono(5_000);
        let mut page = |goal, bytes, began| {
            limit.charge(goal, Work::Page { bytes, records: 0 }, Mono(began), &env).0
        };
        assert_eq!([2_000, 0, 500].map(|it| page(TRANSFER, it, 4_000)), [6_000, 5_000, 6_500]);
        assert!(page(REBUILD, 2_000, 4_000) < 5_000, "a rebuild has its own rate");
        assert_eq!(page(TRANSFER, 2_000, 90_000), 92_000, "no credit builds up");
    }

    #[test]
    fn overhead_costs_no_more_than_at_the_default_rate_and_only_transfers_yield_to_requests() {
        let (walk, records) = (Work::Leaves { differ: true }, Work::Page { bytes: 1, records: 16 });
        for (goal, work, quiet_ms, rate, micros) in [
            (TRANSFER, walk, 0, 16 << 20, 8_361),
            (TRANSFER, walk, 0, 1 << 20, 8_361),
            (TRANSFER, walk, 0, 32 << 20, 4_180),
            (TRANSFER, walk, BUSY_MS, 16 << 20, 61),
            (REBUILD, walk, 0, 16 << 20, 0),
            (TRANSFER, records, 0, 16 << 20, 976),
            (TRANSFER, records, 0, 1 << 20, 976),
        ] {
            let (mut limit, mut env) = (RateLimit::default(), Context::for_test(1).env);
            env.config.tuning.sync_bytes_per_second = rate;
            limit.on_foreground(&env);
            env.now.mono = env.now.mono.after_millis(quiet_ms);
            let delay = limit.charge(goal, work, env.now.mono, &env).micros_since(env.now.mono);
            assert_eq!(delay, micros, "{goal:?} at {rate} B/s, {quiet_ms} ms after a request");
        }
    }
}
