//! What the collecting node knows, in the terms of the control core.

use coterie_base::NodeName;
use coterie_proto::{
    ClusterView, HealingProgress, MembershipState, NodeReport, NodeView, NotReadyCause,
    StatusResponse,
};
use coterie_protocol::control::{Disks, Situation};
use coterie_protocol::ring::View;

use crate::from_core;

pub(crate) struct Known<'a> {
    pub view: &'a ClusterView,
    pub ring: &'a View,
    pub situation: Situation,
    /// The defaults, if no node reports them.
    pub healing: HealingProgress,
    pub membership: MembershipState,
}

impl<'a> Known<'a> {
    /// `ring` is that of the collecting node.
    pub(crate) fn new(view: &'a ClusterView, ring: &'a View) -> Self {
        let mut disks = Disks::new();
        for (node, own) in view.reports() {
            // If a ring member and another node share a name, the member counts.
            if let (Some(name), Some(disk)) = (name_of(node), own.disk)
                && (node.member().home || view.ring_member(name.as_str()).is_none())
            {
                disks.insert(name, from_core::disk_use(disk));
            }
        }
        let members = ring.members().into_iter().cloned();
        let (removed, mut down): (Vec<_>, Vec<_>) = members.partition(|name| ring.is_removed(name));
        // At this point `down` has all members that are not being removed. Only the unreachable ones stay.
        down.retain(|name| !is_reachable(view, ring, name));
        let live = ring.live().iter().map(|it| it.placement.clone()).collect();
        let situation = Situation {
            down,
            removed,
            ..Situation::new(live, ring.reads().placement.clone(), disks)
        };
        let own = view.own_report();
        let healing = own.and_then(|it| it.healing.clone()).unwrap_or_default();
        let membership = own.and_then(|it| it.membership.clone()).unwrap_or_default();
        Self { view, ring, situation, healing, membership }
    }

    /// The nodes that have answered.
    pub(super) fn reported(
        &self,
    ) -> impl Iterator<Item = (NodeName, &'a NodeView, &'a NodeReport)> {
        self.view.reports().filter_map(|(node, own)| Some((name_of(node)?, node, own)))
    }

    pub(super) fn is_reachable(&self, name: &NodeName) -> bool {
        is_reachable(self.view, self.ring, name)
    }

    /// Why the node that wants to replace this member's disk waits, if there is one.
    pub(super) fn replacement_of(&self, name: &NodeName) -> Option<NotReadyCause> {
        let mut named = self.view.statuses().filter(|it| it.name == name.as_str());
        named.find(|it| it.is_replacement()).map(StatusResponse::not_ready_cause)
    }
}

fn name_of(node: &NodeView) -> Option<NodeName> {
    NodeName::new(&node.member().name).ok()
}

/// Whether the collecting node reaches the node that has this name now.
fn is_reachable(view: &ClusterView, ring: &View, name: &NodeName) -> bool {
    let id = ring.ids.get(name).map(ToString::to_string);
    view.asked().members.iter().any(|it| it.reachable && Some(&it.node_id) == id.as_ref())
}
