//! Tracks which hints a ring change still waits for. Its transfer needs one full replay pass for each target.

use coterie_base::{NodeName, SmallSet};

/// Identifies a transfer within the worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferId(u64);

/// The hints' part of the current transfer.
#[derive(Debug, Default)]
pub struct HintTransfer {
    last: TransferId,
    /// Targets for which a full pass, started during the transfer, reached all replicas. `None`
    /// while no transfer runs.
    done: Option<SmallSet<NodeName>>,
    /// Targets whose hints an early copy sends to the reachable replicas.
    early: SmallSet<NodeName>,
}

impl HintTransfer {
    pub fn begin(&mut self) {
        self.last.0 += 1;
        self.done = Some(SmallSet::new());
    }

    pub fn end(&mut self) {
        self.done = None;
    }

    pub fn restart(&mut self) {
        if let Some(done) = &mut self.done {
            done.clear();
        }
    }

    pub fn current(&self) -> Option<TransferId> {
        self.done.as_ref().map(|_| self.last)
    }

    /// Whether the transfer waits for a pass over the hints for `target`.
    pub fn waits_for(&self, target: &NodeName) -> bool {
        self.done.as_ref().is_some_and(|done| !done.contains(target))
    }

    pub fn set_early(&mut self, targets: SmallSet<NodeName>) {
        self.early = targets;
    }

    /// Whether a pass over the hints for `target` must run, even if it is unreachable.
    pub fn needs_pass(&self, target: &NodeName) -> bool {
        self.waits_for(target) || self.early.contains(target)
    }

    /// Records that a pass that started during transfer `id` has reached all replicas.
    pub fn complete(&mut self, id: TransferId, target: &NodeName) {
        // A pass of an earlier transfer may have left out the replicas of the newer placement version.
        if let Some(done) = self.done.as_mut().filter(|_| id == self.last) {
            done.insert(target.clone());
        }
    }
}
