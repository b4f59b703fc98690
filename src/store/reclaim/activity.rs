//! Tells from the growth of the memtables whether the store is being written to.

use std::time::{Duration, Instant};

use fjall::AbstractTree as _;

use crate::trees::Trees;

/// Bytes a second that count as quiet: a few hundred small writes.
const QUIET_RATE: u128 = 64 << 10;
/// How long writes must stay below that rate. A pause between two bursts is shorter.
const QUIET_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    Busy,
    Quiet,
}

pub struct Activity {
    /// The ID and size of each active memtable at `seen`.
    memtables: Vec<(u64, u64)>,
    seen: Instant,
    /// Time for which writes were measured below the rate, without a break.
    quiet_for: Duration,
}

impl Activity {
    pub fn new(trees: &Trees) -> Self {
        Self { memtables: memtables(trees), seen: Instant::now(), quiet_for: Duration::ZERO }
    }

    pub fn load(&mut self, trees: &Trees) -> Load {
        let elapsed = self.seen.elapsed();
        let allowed = QUIET_RATE * elapsed.as_millis() / 1_000;
        // A new memtable counts as busy, because the growth of the one that it replaced is unknown.
        let is_busy = memtables(trees).into_iter().zip(&self.memtables).any(|(now, before)| {
            now.0 != before.0 || u128::from(now.1.saturating_sub(before.1)) > allowed
        });
        self.quiet_for = if is_busy { Duration::ZERO } else { self.quiet_for + elapsed };
        if self.quiet_for < QUIET_AFTER { Load::Busy } else { Load::Quiet }
    }

    /// Measures from now on, so that the reclaimer's own writes and flushes do not count.
    pub fn skip_own_writes(&mut self, trees: &Trees) {
        (self.memtables, self.seen) = (memtables(trees), Instant::now());
    }
}

fn memtables(trees: &Trees) -> Vec<(u64, u64)> {
    let memtables = trees.all().map(|keyspace| keyspace.tree.active_memtable());
    memtables.map(|memtable| (memtable.id(), memtable.size())).collect()
}
