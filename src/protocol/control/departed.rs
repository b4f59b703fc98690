//! Which nodes have left the cluster, and therefore every report.
//!
//! The admissions keep a removed or replaced node ID fenced for ever. Its addresses are forgotten.

use super::state::Control;
use super::wire::MemberState;
use crate::types::NodeId;

impl Control {
    /// Whether a node ID was decommissioned, removed or replaced.
    pub(super) fn is_fenced(&self, id: NodeId) -> bool {
        self.founding.cluster().is_some_and(|cluster| cluster.fenced.contains_key(&id))
    }

    /// Whether another node is fenced, or stopped without ever becoming a member. The latter happens
    /// when a supervisor restarts a decommissioned node just before it is scaled down.
    pub(super) fn has_departed(&self, id: NodeId) -> bool {
        let Some(cluster) = self.founding.cluster() else { return false };
        let is_member = cluster.ids.values().any(|member| *member == id);
        let is_running = self.peers.get(id).is_some_and(|peer| {
            peer.is_live() || peer.sight.is_some_and(|seen| seen.state == MemberState::Alive)
        });
        id != self.identity.id && (self.is_fenced(id) || !(is_member || is_running))
    }
}
