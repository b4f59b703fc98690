//! C9: what a node keeps stays within its limits, and is nothing once there is nothing to do.

use coterie_protocol::step::{Space, Stats};
use coterie_protocol::worker::Worker;

use crate::observer::violation::Check;
use crate::world::state::World;

/// The most that a node may have.
struct Limits {
    ops: u64,
    hints: u64,
    hint_bytes: u64,
}

impl Limits {
    /// What a node has too much of: what, how much, and its limit.
    fn exceeded_by(
        &self,
        stats: &Stats,
        queues: impl IntoIterator<Item = (&'static str, usize, usize)>,
    ) -> Vec<(&'static str, u64, u64)> {
        let all = [
            ("operations in flight", stats.in_flight, self.ops),
            ("hints", stats.hints_held, self.hints),
            ("bytes of hints", stats.hint_bytes, self.hint_bytes),
        ];
        let queues = queues.into_iter().map(|(what, is, limit)| (what, is as u64, limit as u64));
        all.into_iter().chain(queues).filter(|(_, is, limit)| is > limit).collect()
    }
}

impl World {
    /// Hints, queues and ops under way are within their limits.
    pub(crate) fn check_bounds(&mut self, keys: usize) {
        let tuning = &self.config.tuning;
        let workers = self.config.workers as u64;
        // Each key space admits its own requests.
        let spaces = if self.history.registers.is_empty() { 1 } else { 2 };
        // What is fetched because it was found damaged is not asked for by anybody: no limit of
        // requests holds for it, only the number of keys.
        let limits = Limits {
            ops: (tuning.in_flight_max as u64) * workers * spaces + keys as u64,
            hints: keys as u64 * (self.config.nodes as u64 - 1),
            hint_bytes: tuning.hint_bytes_max.saturating_mul(workers),
        };
        let mut found = Vec::new();
        for node in self.nodes.iter().filter(|node| node.process.is_some()) {
            let workers = node.process.iter().flat_map(|process| &process.workers);
            let queues = workers.flat_map(Worker::queues);
            for (what, is, limit) in limits.exceeded_by(&node.stats(), queues) {
                found.push(format!("{} has {is} {what}, but the limit is {limit}", node.name));
            }
        }
        for what in found {
            self.observer.violate(Check::C9, self.time, what);
        }
    }

    /// Whether no op is under way and no hint is counted on any node.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.nodes.iter().all(|node| {
            let stats = node.stats();
            stats.in_flight == 0 && stats.hints_held == 0
        })
    }

    /// What is left once every client has its answer and every hint is delivered.
    pub(crate) fn check_rest(&mut self) {
        let mut found = Vec::new();
        let nodes = self.nodes.iter().enumerate().filter(|(at, _)| !self.observer.is_gone(*at));
        for (_, node) in nodes {
            let (stats, stored) = (node.stats(), node.disk.len(Space::Hints) as u64);
            if stats.in_flight > 0 {
                found.push(format!("{} never finished {} operations", node.name, stats.in_flight));
            }
            if stats.hints_held != stored {
                let counted = stats.hints_held;
                found.push(format!("{} counts {counted} hints but stores {stored}", node.name));
            }
        }
        for what in found {
            self.observer.violate(Check::C9, self.time, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_keeps_more_than_it_may_is_found_out() {
        let limits = Limits { ops: 3, hints: 4, hint_bytes: 5 };
        let within = Stats { in_flight: 3, hints_held: 4, hint_bytes: 5, ..Stats::default() };
        assert_eq!(limits.exceeded_by(&within, [("sessions", 2, 2)]), []);
        assert_eq!(limits.exceeded_by(&within, [("sessions", 3, 2)]), [("sessions", 3, 2)]);
        let above = Stats { in_flight: 4, hints_held: 5, hint_bytes: 6, ..Stats::default() };
        let found = [("operations in flight", 4, 3), ("hints", 5, 4), ("bytes of hints", 6, 5)];
        assert_eq!(limits.exceeded_by(&above, []), found);
    }
}
