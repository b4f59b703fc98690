//! Why the nodes of a view are not ready. The rest of `health` only displays their texts.

use std::collections::BTreeMap;

use super::vitals::Vitals;
use crate::collections::SmallMap;
use crate::proto::{ClusterView, MemberStatus, StatusResponse};
use crate::protocol::control::Cause;

/// The cause of each node that is not ready, by node ID.
#[derive(Debug, Default)]
pub(super) struct Causes(SmallMap<String, Cause>);

impl Causes {
    /// Takes each cause from the node's vitals, or else from the text in its status.
    pub(super) fn new(view: &ClusterView, vitals: &BTreeMap<String, Vitals>) -> Self {
        let entry = |status: &StatusResponse| {
            let text = &status.not_ready_because;
            let stated = vitals.get(&status.node_id).and_then(|it| it.not_ready.as_ref());
            // Vitals and statuses are read at different times, so they may describe different states.
            let stated = stated.filter(|it| it.text == *text && it.cause != Cause::Unknown);
            let cause = stated.map_or_else(|| Cause::parse(&status.name, text), |it| it.cause);
            (status.node_id.clone(), cause)
        };
        let statuses = std::iter::once(view.asked()).chain(view.statuses());
        Self(statuses.filter(|status| !status.ready).map(entry).collect())
    }

    /// `None` if the node is ready.
    pub(super) fn of(&self, status: &StatusResponse) -> Option<Cause> {
        self.0.get(&status.node_id).copied().filter(|_| !status.ready)
    }

    /// Whether a node waits to be admitted in place of a member's disk.
    pub(super) fn is_replacement(&self, status: &StatusResponse) -> bool {
        self.of(status).is_some_and(Cause::is_replacement)
    }

    /// Whether a node is not ready only because it is joining or leaving.
    pub(super) fn waits_for_ring_change(&self, status: &StatusResponse) -> bool {
        let Some(cause) = self.of(status) else { return false };
        let own = status.members.iter().find(|member| member.node_id == status.node_id);
        let is_moving = |own: &MemberStatus| !own.home || (own.relay && cause == Cause::RingChange);
        !cause.is_replacement() && own.is_some_and(is_moving)
    }
}
