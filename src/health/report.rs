//! What the control core needs of a node's report.

use coterie_base::{InsertAll as _, NodeName};
use coterie_proto::{NodeReport, NotReadyCause, ReplicaState, StatusResponse};
use coterie_protocol::control;
use coterie_protocol::wire::PlacementTag;

use super::from_core::disk_use;

/// What the control core decides joins and healing by.
pub fn for_control(report: &NodeReport) -> control::NodeReport {
    // A node that is full, joining or leaving still serves its replicas.
    let is_moving = |it: &StatusResponse| it.not_ready_cause() == NotReadyCause::RingChange;
    let is_serving = report.is_up() || report.status.as_ref().is_some_and(is_moving);
    let replica = report.replica.as_ref();
    let silent = report.peers().silent.iter();
    let copied = replica.and_then(|it| it.copied);
    control::NodeReport {
        disk: report.disk.map(disk_use),
        is_in_sync: is_serving
            && replica.is_some_and(ReplicaState::is_sound)
            && !report.is_rebuilding(),
        silent: silent
            .filter_map(|it| Some((NodeName::new(&it.name).ok()?, it.silent_ms)))
            .insert_all(),
        copied: copied.map(|it| PlacementTag { number: it.number, hash: it.hash }),
        holds_join: report.returned.as_ref().is_some_and(|it| it.holds_join),
        joins_by_itself: report.joins_by_itself() == Some(true),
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
            for_control(&NodeReport { status, replica, ..NodeReport::default() }).is_in_sync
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
