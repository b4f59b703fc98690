//! Queries on what one node says about itself.

use std::sync::LazyLock;

use crate::base::collections::InsertAll as _;
use crate::base::types::NodeName;
use crate::proto::{
    MemberStatus, NodeReport, NotReadyCause, PeerObservations, ReplicaState, StatusResponse,
};
use crate::protocol::control;
use crate::protocol::wire::message::PlacementTag;

/// The commit of this build, or an empty text if it is unknown.
pub(crate) const OWN_COMMIT: &str = env!("COTERIE_BUILD_COMMIT");

impl NodeReport {
    pub(crate) fn peers(&self) -> &PeerObservations {
        static ABSENT: LazyLock<PeerObservations> = LazyLock::new(PeerObservations::default);
        self.peers.as_ref().unwrap_or(&ABSENT)
    }

    /// Whether the node is ready, or refuses only writes because its disk is full.
    pub(crate) fn is_up(&self) -> bool {
        self.status.as_ref().is_some_and(StatusResponse::is_up)
    }

    pub(crate) fn is_rebuilding(&self) -> bool {
        self.replica.as_ref().is_some_and(|it| !it.rebuilding.is_empty())
    }

    /// The host and port for Redis clients.
    pub(crate) fn redis_address(&self) -> Option<(String, u16)> {
        let ports = self.ports.as_ref().filter(|it| !it.redis_host.is_empty())?;
        Some((ports.redis_host.clone(), ports.redis_port.try_into().ok()?))
    }

    pub(crate) fn is_redis_closed(&self) -> bool {
        self.ports.as_ref().is_some_and(|it| it.is_redis_closed)
    }

    /// Whether the node needs no command to join. `None` unless it waits to join.
    pub(crate) fn joins_by_itself(&self) -> Option<bool> {
        self.membership.as_ref()?.joins_by_itself
    }

    /// What the control core decides joins and healing by.
    pub(crate) fn for_control(&self) -> control::NodeReport {
        // A node that is full, joining or leaving still serves its replicas.
        let is_moving = |it: &StatusResponse| it.not_ready_cause() == NotReadyCause::RingChange;
        let is_serving = self.is_up() || self.status.as_ref().is_some_and(is_moving);
        let replica = self.replica.as_ref();
        let silent = self.peers().silent.iter();
        let copied = replica.and_then(|it| it.copied);
        control::NodeReport {
            disk: self.disk.map(Into::into),
            is_in_sync: is_serving
                && replica.is_some_and(ReplicaState::is_sound)
                && !self.is_rebuilding(),
            silent: silent
                .filter_map(|it| Some((NodeName::new(&it.name).ok()?, it.silent_ms)))
                .insert_all(),
            copied: copied.map(|it| PlacementTag { number: it.number, hash: it.hash }),
            holds_join: self.returned.as_ref().is_some_and(|it| it.holds_join),
            joins_by_itself: self.joins_by_itself() == Some(true),
        }
    }
}

impl StatusResponse {
    /// See [`NodeReport::is_up`].
    pub(crate) fn is_up(&self) -> bool {
        self.ready || self.not_ready_cause() == NotReadyCause::DiskFull
    }

    /// Whether the node waits to be admitted in place of a member.
    #[doc(hidden)]
    pub fn is_replacement(&self) -> bool {
        self.not_ready_cause() == NotReadyCause::Replacing || self.needs_consent()
    }

    /// Whether it is a replacement that only a `[recovery]` setting lets in.
    pub(crate) fn needs_consent(&self) -> bool {
        use NotReadyCause::{NeedsLossConsent, NeedsRollbackConsent};
        matches!(self.not_ready_cause(), NeedsRollbackConsent | NeedsLossConsent)
    }

    /// Whether the node is not ready only because it is joining or leaving.
    pub(crate) fn waits_for_ring_change(&self) -> bool {
        let own = self.members.iter().find(|member| member.node_id == self.node_id);
        let is_relay = self.not_ready_cause() == NotReadyCause::RingChange;
        let is_moving = |own: &MemberStatus| !own.home || (own.relay && is_relay);
        !self.ready && !self.is_replacement() && own.is_some_and(is_moving)
    }
}

impl ReplicaState {
    /// Whether its disk is readable, and is known not to have been rolled back.
    pub(crate) fn is_sound(&self) -> bool {
        self.is_confirmed && !self.is_disk_unreadable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_is_in_sync_unlike_one_that_rebuilds_or_cannot_read() {
        let is_in_sync = |cause: NotReadyCause, replica: Option<ReplicaState>| {
            let (ready, not_ready_cause) = (cause == NotReadyCause::Unspecified, cause.into());
            let status = Some(StatusResponse { ready, not_ready_cause, ..Default::default() });
            NodeReport { status, replica, ..NodeReport::default() }.for_control().is_in_sync
        };
        let sound = || ReplicaState { is_confirmed: true, ..ReplicaState::default() };
        let ready = NotReadyCause::Unspecified;
        assert!(is_in_sync(ready, Some(sound())));
        let full = ReplicaState { is_disk_full: true, ..sound() };
        assert!(is_in_sync(NotReadyCause::DiskFull, Some(full)));
        assert!(!is_in_sync(NotReadyCause::Other, Some(sound())));
        assert!(!is_in_sync(ready, Some(ReplicaState { rebuilding: vec![7], ..sound() })));
        assert!(!is_in_sync(ready, Some(ReplicaState { is_disk_unreadable: true, ..sound() })));
        assert!(!is_in_sync(ready, None));
    }
}
