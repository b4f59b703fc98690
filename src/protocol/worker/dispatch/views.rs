//! Applies a new view of the cluster (members and placement versions) to the components.
//!
//! A version's *tag* is its number and its hash. A node ID is *fenced* if it was replaced or force-removed, so that its
//! acknowledgements no longer count.

use std::sync::Arc;

use coterie_base::{NodeId, NodeName};

use super::Worker;
use crate::defect::SeededDefect;
use crate::ring::{Version, View};
use crate::step::Reach;
use crate::worker::rebalance::{InFlight, Movers, Rebalance};

impl Worker {
    pub(super) fn on_view(&mut self, view: Arc<View>) {
        // The first view begins startup, whose first step counts the hints. Until startup ends, only the newest view is
        // kept.
        let Some(before) = self.cx.env.view().cloned() else {
            if self.first_view.replace(view).is_none() {
                self.hints.start_count(&mut self.cx);
            }
            return;
        };
        let tags = |view: &View| view.live().iter().map(Version::tag).collect::<Vec<_>>();
        // A version that names this node can arrive before the node knows that the name is its own.
        let moved = tags(&before) != tags(&view) || before.has_my_name() != view.has_my_name();
        self.cx.env.set_view(view.clone());
        let is_gone = |(name, id): &(&NodeName, &NodeId)| view.ids.get(*name) != Some(id);
        let gone: Vec<_> = before.ids.iter().filter(is_gone).collect();
        let fenced = gone.iter().filter(|(name, id)| is_fenced(&view, name, **id));
        let fenced: Vec<NodeId> = fenced.map(|(_, id)| **id).collect();
        // First of all: any later call can complete a write, which must not count a fenced node toward W.
        self.coordinator.note_view(&fenced, &self.cx.env);
        if moved {
            // Before any request resumes: a node that gains or loses a partition may lack what its actor wrote.
            Rebalance::end_moved_epochs(&before, &view, &mut self.cx);
            self.update_trees();
        }
        self.registers.on_view(&mut self.cx);
        self.coordinator.on_nodes_fenced(&fenced, &mut self.cx);
        for (name, id) in gone {
            self.on_node_gone(name, *id, fenced.contains(id));
        }
        self.update_rebalance();
        let cx = &mut self.cx;
        self.coordinator.on_view_applied(cx);
        if moved {
            self.gc.on_members_changed(&view, cx);
            self.hints.schedule_all(cx);
            let Self { rebuild, anti_entropy, trees, .. } = self;
            if cx.env.has(SeededDefect::RebuildSurvivesView) {
                return rebuild.partitions.start_all(anti_entropy, trees, cx);
            }
            // Rebuilds start over, because a record may have moved from a replica that they have yet to merge to one
            // that they have merged already.
            rebuild.partitions.restart_all(anti_entropy, trees, cx);
        }
    }

    pub(super) fn update_trees(&mut self) {
        let cleanup = &self.rebalance.cleanup;
        self.trees.on_placement_changed(|partition| cleanup.is_pending(partition), &mut self.cx);
        self.anti_entropy.catch_up.verify(None, &self.trees, &mut self.cx.env);
    }

    pub(super) fn update_rebalance(&mut self) {
        let Self { cx, coordinator, anti_entropy, trees, hints, registers, .. } = self;
        self.rebalance.on_view(
            &InFlight { coordinator, registers },
            Movers { anti_entropy, trees, hints },
            cx,
        );
    }

    /// A name now belongs to another node ID, or to none.
    fn on_node_gone(&mut self, name: &NodeName, old: NodeId, is_fenced: bool) {
        // Its recorded reachability stays: a name can become a member's before this node learns
        // that the same node ID holds it.
        self.on_unreachable(old, Reach::Away);
        if is_fenced {
            self.hints.restart_transfer();
            self.anti_entropy.catch_up.on_node_id_lost(&self.trees, &mut self.cx.env);
            self.gc.on_node_id_replaced(&mut self.cx);
        }
        self.hints.on_target_replaced(name, &mut self.cx);
    }
}

/// Whether the acknowledgements of a node ID that has lost its name no longer count. That is so if
/// it was replaced or force-removed, because its successor is rebuilt from the other replicas. A
/// decommissioned member has handed over all that it acknowledged.
fn is_fenced(view: &View, name: &NodeName, old: NodeId) -> bool {
    view.ids.contains_key(name) || view.fenced.contains(&old)
}
