//! Moves separated values out of blob files that are mostly garbage, so that the engine deletes those.
//!
//! The engine's own relocation is turned off: it rewrites all stale files in one merge, whatever the
//! free space, and fails at a corrupt value even if that is garbage. Instead, the compaction filter
//! writes the chosen values again. The engine counts the pointers that a merge drops, and its next
//! merge deletes each file that has none left.

use std::sync::Arc;

use lsm_tree::compaction::PullDown;

use super::filter::Moved;
use super::levels::{BOTTOM, bytes_of};
use super::turn::{Plan, Turn};
use crate::trees::Halt;

impl Turn<'_> {
    /// The size of the keyspace's tables. A relocation needs that much room, besides the values.
    pub fn index_bytes(&self) -> u64 {
        let levels = self.levels();
        (0..=BOTTOM).map(|level| levels.bytes(level)).sum()
    }

    /// Merges the whole value index, and writes the values `moved` to new files, where they take `bytes`.
    /// Returns the bytes that it freed.
    pub fn relocate(&self, moved: Vec<Moved>, bytes: u64) -> Result<u64, Halt> {
        // `major_compact` would do this at once, but no keyspace is flushed while it runs.
        // The deepest level goes first, so that no level passes an older one on its way to the bottom.
        for level in (1..BOTTOM).rev() {
            if !self.levels().is_empty(level) {
                self.run(self.pull_to_bottom(level))?;
            }
        }
        let plan = self.pull_to_bottom(0);
        let freed = self.run(Plan { bytes: plan.bytes + bytes, moved, ..plan })?;
        // The merge above has dropped the old pointers. Only one more merge deletes the files that they pointed into.
        Ok((freed + self.run(self.pull_to_bottom(0))?).saturating_sub(bytes))
    }

    /// The levels between the two must be empty. It is a merge even if there are no tables.
    fn pull_to_bottom(&self, level: u8) -> Plan {
        let levels = self.levels();
        let input: Vec<_> = levels.tables(level).chain(levels.tables(BOTTOM)).cloned().collect();
        let bytes = bytes_of(&input);
        Plan::new(Arc::new(PullDown(level, BOTTOM)), input, bytes)
    }
}
