//! What tombstone GC asks other components about the requests, hints and leftover records that may hold ghosts.

use coterie_base::{NodeName, Partition, RoundNumber, SmallSet};

use crate::worker::services::Context;

/// A read-only view of the places, other than the local replica, that may hold a copy of a record.
pub trait LocalData {
    /// Whether a running request or record rebuild holds, or may receive, data from before `round`.
    fn holds_older(&self, partition: Partition, round: RoundNumber) -> bool;

    /// Whether hints of the partition may be in memory for replay.
    fn is_replaying(&self, partition: Partition) -> bool;

    /// The nodes for which hints may be stored.
    fn hint_targets(&self) -> SmallSet<NodeName>;

    /// Whether records may remain of a partition that this node no longer replicates.
    fn has_leftovers(&self, partition: Partition) -> bool;
}

/// The hint targets and all members, for scans that must not rely on the hint counters.
pub fn possible_hint_targets(data: &impl LocalData, cx: &Context) -> SmallSet<NodeName> {
    let mut targets = data.hint_targets();
    targets.extend(cx.env.view().into_iter().flat_map(|view| view.members()).cloned());
    targets
}

/// A node with no requests, hints or leftovers.
#[cfg(test)]
pub struct Idle;

#[cfg(test)]
impl LocalData for Idle {
    fn holds_older(&self, _: Partition, _: RoundNumber) -> bool {
        false
    }

    fn is_replaying(&self, _: Partition) -> bool {
        false
    }

    fn hint_targets(&self) -> SmallSet<NodeName> {
        SmallSet::new()
    }

    fn has_leftovers(&self, _: Partition) -> bool {
        false
    }
}
