//! Keeps recovery from replaying writes that were already flushed.
//!
//! The engine loads every journal entry that is newer than a keyspace's tables into memory. A merge
//! that drops the newest entries, as after hints were delivered, makes the tables look older. A
//! *checkpoint* is a new table that restores their age.

use fjall::AbstractTree as _;

use super::trees::Trees;

/// For each keyspace, the last seen sequence numbers: the highest in its tables, and of all.
#[derive(Default)]
pub(super) struct Checkpoints([(Option<u64>, Option<u64>); 4]);

impl Checkpoints {
    /// Starts a checkpoint of each keyspace whose sequence numbers have fallen since the last call.
    pub fn maintain(&mut self, trees: &Trees) {
        for (keyspace, seen) in trees.all().zip(&mut self.0) {
            let tree = &keyspace.tree;
            let now = (tree.get_highest_persisted_seqno(), tree.get_highest_seqno());
            // The second number includes the memtables. It reveals entries that were both flushed and dropped since the
            // last call, which the first never showed.
            if now.0 < seen.0 || now.1 < seen.1 {
                // A write without effect gets a new sequence number, and the flush puts that into a table.
                let touched = trees.touch(std::iter::once(keyspace));
                if let Err(reason) = touched.and_then(|()| trees.start_flush(keyspace)) {
                    tracing::debug!(%reason, "postponed a checkpoint");
                    continue;
                }
            }
            *seen = now;
        }
    }
}
