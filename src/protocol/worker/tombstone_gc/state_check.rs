//! The state check: a replica that has learned its GC state hears from every member before it opens
//! a round, and before a ring change that moves the partition ends.
//!
//! The round that was open when the replica learned its state may close without it, and the replica
//! accepts that round's ghosts until it hears so. Opening a round would give them a number that
//! every member accepts. After a ring change, the former replicas that know the cut may be gone.
//!
//! The check has no timer. The driver repeats its request, and the rebalancer its question.

use std::collections::{BTreeMap, BTreeSet};

use coterie_base::{NodeId, Partition};

use super::members::other_members;
use crate::defect::SeededDefect;
use crate::model::rounds::Rounds;
use crate::worker::services::Context;

/// For each unchecked partition, the members whose reports the replica has acted on.
#[derive(Debug, Default)]
pub struct StateChecks(BTreeMap<Partition, BTreeSet<NodeId>>);

impl StateChecks {
    /// Counts a member's report. One that does not know the state counts too.
    pub fn on_report(&mut self, from: NodeId, partition: Partition, cx: &Context) {
        if is_due(partition, cx) {
            self.0.entry(partition).or_default().insert(from);
        }
    }

    /// Ends the check if every member has reported. The partition must not be busy.
    pub fn try_finish(&mut self, partition: Partition, cx: &mut Context) {
        if is_due(partition, cx) && self.missing(partition, cx).is_empty() {
            self.0.remove(&partition);
            cx.gc.set(partition, Rounds { is_checked: true, ..cx.gc.state(partition) });
        }
    }

    /// Whether the replica may open a round. If not, asks the members that have yet to report. The
    /// partition must not be busy.
    pub fn may_open(&mut self, partition: Partition, cx: &mut Context) -> bool {
        self.try_finish(partition, cx);
        if !is_due(partition, cx) {
            return true;
        }
        for member in self.missing(partition, cx).into_iter().flatten() {
            cx.ask_for_gc_state(member, vec![partition]);
        }
        false
    }

    /// Forgets the reports, which may date from an earlier membership of this node.
    pub fn on_members_changed(&mut self) {
        self.0.clear();
    }

    /// `None` stands for a member whose ID is unknown.
    fn missing(&self, partition: Partition, cx: &Context) -> Vec<Option<NodeId>> {
        let Some(view) = cx.env.view() else { return vec![None] };
        let has_reported = |id: NodeId| self.0.get(&partition).is_some_and(|it| it.contains(&id));
        other_members(view).filter(|id| !id.is_some_and(has_reported)).collect()
    }
}

fn is_due(partition: Partition, cx: &Context) -> bool {
    cx.gc.get(partition).is_some_and(Rounds::is_unchecked)
        && cx.has_learned_gc_state(partition)
        && cx.env.is_replica(partition)
        && !cx.env.has(SeededDefect::SkipStateCheck)
}
