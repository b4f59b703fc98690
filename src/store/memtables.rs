//! Accounts for the engine's memtables, and keeps the engine from freeing them.
//!
//! The engine drops a flushed memtable under the lock that every commit takes, and freeing one entry
//! by entry takes tens of milliseconds. Replicas fill theirs with the same writes, so they would all
//! stall together. With a second handle here, the engine's is never the last.
//!
//! The handles also show how much memory is in use. A memtable outlives its flush: until the next
//! one is sealed, and until the end of every compaction that began before.

use std::sync::Arc;

use lsm_tree::Memtable;

/// The memtables that have not been freed.
#[derive(Default)]
pub(super) struct Memtables(Vec<Arc<Memtable>>);

impl Memtables {
    /// Keeps a memtable from being freed by anybody else.
    pub fn hold(&mut self, memtable: &Arc<Memtable>) {
        if !self.0.iter().any(|held| Arc::ptr_eq(held, memtable)) {
            self.0.push(memtable.clone());
        }
    }

    /// Those that nobody else has any more: dropping them frees them.
    pub fn take_unused(&mut self) -> Vec<Arc<Memtable>> {
        self.0.extract_if(.., |held| Arc::strong_count(held) == 1).collect()
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|held| held.size()).sum()
    }
}

/// Whether to seal the active memtable. `all` includes its bytes.
///
/// Usually three memtables exist. If more are retained, the new ones are smaller. Waiting for memory
/// instead would stall writes for as long as a compaction takes.
pub(super) fn is_full(active: u64, all: u64, budget: u64) -> bool {
    let room = budget.saturating_sub(all.saturating_sub(active));
    // A third of the budget leaves room for the usual three. A sixteenth keeps tables from becoming tiny, at the price
    // of exceeding the budget.
    active >= room.clamp(budget / 16, budget / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memtable_gets_a_third_of_the_budget_or_what_the_others_leave() {
        let limit = |others| (0..=96).find(|active| is_full(*active, active + others, 96));
        assert_eq!([0, 64, 80, 96, 500].map(limit), [32, 32, 16, 6, 6].map(Some));
    }
}
