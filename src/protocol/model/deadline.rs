//! Deadlines that a client sets on a node's clock.
//!
//! A timeout counts from a request's arrival, so a delayed attempt can start long after its retry has succeeded.
//! A client prevents that without a synchronised clock. It adds to a recent [`NodeTime`] from the node, and sends
//! the sum as the deadline of an attempt.
//!
//! The process that issued the reading judges by its monotonic clock. Every process also judges by the cluster
//! time, because a proxy may deliver the attempt to another node, or after a restart. Doubt about the cluster time
//! postpones a deadline, as it does an expiry: a reading uses the latest time, and the earliest time judges.

use coterie_base::{Boot, Mono, Now, Wall};

use super::expiry::ExpiryClock;
use crate::ring::View;

/// A time on the monotonic clock of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTime {
    pub process: Boot,
    /// The cluster time at which that clock showed zero.
    pub origin: Wall,
    pub elapsed_ms: u64,
}

/// What a node's clocks show at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// `None` until the node has a view.
    process: Option<Boot>,
    pub mono: Mono,
    /// The range of the cluster time. Until that is confirmed, both ends are the node's best guess.
    earliest: Wall,
    pub latest: Wall,
    pub is_confirmed: bool,
}

impl Clocks {
    pub fn of(view: Option<&View>, now: Now) -> Self {
        let clock = view.map_or(&ExpiryClock::Unverified, View::expiry_clock);
        let (latest, is_confirmed) = (clock.latest(now), clock.is_confirmed());
        let earliest = if is_confirmed { clock.earliest(now) } else { latest };
        Self { process: view.map(|it| it.boot), mono: now.mono, earliest, latest, is_confirmed }
    }

    /// The reading for a client.
    pub fn reading(&self) -> NodeTime {
        let elapsed_ms = self.mono.0 / 1000;
        let origin = Wall(self.latest.0.saturating_sub(elapsed_ms));
        NodeTime { process: self.process.unwrap_or(Boot(0)), origin, elapsed_ms }
    }

    /// When a client's deadline passes on this node's monotonic clock. If it has passed, that is now.
    pub fn translate(&self, deadline: NodeTime) -> Mono {
        let due = deadline.origin.0.saturating_add(deadline.elapsed_ms);
        let mut left_ms = due.saturating_sub(self.earliest.0);
        // A cluster time that steps back, or is in doubt, must not extend the process's own deadlines.
        if self.process == Some(deadline.process) {
            left_ms = left_ms.min(deadline.elapsed_ms.saturating_sub(self.mono.0.div_ceil(1000)));
        }
        self.mono.after_millis(left_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WALL_MS: u64 = 1_800_000_000_000;

    fn clocks(process: u64, mono_ms: u64, wall_ms: u64) -> Clocks {
        let (mono, wall) = (Mono(mono_ms * 1000), Wall(wall_ms));
        let process = Some(Boot(process));
        Clocks { process, mono, earliest: wall, latest: wall, is_confirmed: true }
    }

    /// The milliseconds that are left of a deadline which process 1 issued for one second.
    fn left_ms(issuer: Clocks, judge: Clocks) -> u64 {
        let reading = issuer.reading();
        let deadline = NodeTime { elapsed_ms: reading.elapsed_ms + 1000, ..reading };
        judge.translate(deadline).micros_since(judge.mono) / 1000
    }

    #[test]
    fn a_deadline_passes_on_every_process() {
        let issuer = clocks(1, 5_000, WALL_MS);
        for (process, mono_ms) in [(1, 5_000), (2, 7), (2, 900_000)] {
            let after = |ms| left_ms(issuer, clocks(process, mono_ms + ms, WALL_MS + ms));
            assert_eq!([0, 400, 1000, 9000].map(after), [1000, 600, 0, 0]);
        }
    }

    #[test]
    fn a_deadline_passes_while_the_monotonic_clock_stands_still() {
        assert_eq!(left_ms(clocks(1, 5_000, WALL_MS), clocks(1, 5_000, WALL_MS + 1000)), 0);
    }

    #[test]
    fn a_cluster_time_that_steps_back_does_not_extend_a_deadline_of_this_process() {
        assert_eq!(left_ms(clocks(1, 5_000, WALL_MS), clocks(1, 6_000, WALL_MS - 60_000)), 0);
    }

    #[test]
    fn doubt_about_the_time_refuses_no_write() {
        let unsure =
            |process| Clocks { earliest: Wall(WALL_MS), ..clocks(process, 9, WALL_MS + 30_000) };
        assert_eq!(left_ms(unsure(1), unsure(1)), 1000);
        assert_eq!(left_ms(unsure(1), unsure(2)), 31_000);
    }

    #[test]
    fn a_deadline_beyond_every_clock_does_not_overflow() {
        let deadline = NodeTime { process: Boot(2), origin: Wall(u64::MAX), elapsed_ms: u64::MAX };
        assert_eq!(clocks(1, 5_000, WALL_MS).translate(deadline), Mono(u64::MAX));
    }
}
