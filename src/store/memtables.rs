//! Freeing the engine's memtables where no request waits for it.
//!
//! The engine lets go of a memtable that has gone to disk under the lock which every read and write of its keyspace
//! takes. A memtable is freed entry by entry: 25 to 50 ms for 16 MiB of small records, in which a node would answer
//! nobody. Replicas fill theirs with the same writes, so they would all stop together, and no quorum would hide it.
//!
//! Hence a second handle of each is kept here. The engine's is then not the last, and costs nothing to drop.

use std::sync::Arc;

/// The engine does not export the type of its memtables.
pub(super) type Memtable = Arc<dyn Send + Sync>;

/// Memtables that the engine had in use at the last look.
#[derive(Default)]
pub(super) struct Memtables(Vec<Memtable>);

impl Memtables {
    /// Keeps a memtable from being freed by anybody else.
    pub fn hold(&mut self, memtable: Memtable) {
        if !self.0.iter().any(|held| Arc::ptr_eq(held, &memtable)) {
            self.0.push(memtable);
        }
    }

    /// Those that nobody else has any more: dropping them frees them.
    pub fn take_unused(&mut self) -> Vec<Memtable> {
        self.0.extract_if(.., |held| Arc::strong_count(held) == 1).collect()
    }
}
