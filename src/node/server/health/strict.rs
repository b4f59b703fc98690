//! Strict readiness: a node that is cut off or rebuilding should get no clients, and should count
//! as disrupted.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use coterie_base::NodeId;
use coterie_base::sync::lock;
use coterie_proto::{MemberStatus, NodeReport};
use tokio::sync::Notify;

/// Longer than a reconnect, so that a brief network fault does not empty a load balancer.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

/// Times how long a node has been cut off.
#[derive(Default)]
pub(crate) struct CutOff {
    period: Mutex<Option<Period>>,
    /// Asks the client ports to close their connections.
    pub(crate) disconnect: Arc<Notify>,
}

struct Period {
    ends: Instant,
    /// Whether the node has been cut off for less than one full period.
    is_first: bool,
}

impl CutOff {
    /// Returns true after every [`CUT_OFF_AFTER`] without a break. Clients are disconnected each
    /// time, because some reconnect before the load balancer has dropped the node.
    pub(crate) fn observe(&self, is_cut_off: bool, now: Instant) -> bool {
        let mut period = lock(&self.period);
        let has_ended = is_cut_off && period.as_ref().is_some_and(|it| now >= it.ends);
        if !is_cut_off {
            *period = None;
        } else if has_ended || period.is_none() {
            *period = Some(Period { ends: now + CUT_OFF_AFTER, is_first: !has_ended });
        }
        has_ended
    }

    pub(crate) fn has_lasted(&self) -> bool {
        lock(&self.period).as_ref().is_some_and(|it| !it.is_first)
    }
}

/// Whether `me` reaches another member that is not known to be rebuilding.
pub(crate) fn has_intact_peer(
    me: NodeId,
    members: &[MemberStatus],
    reports: &[(NodeId, NodeReport)],
) -> bool {
    members
        .iter()
        .filter(|it| it.home && it.reachable)
        .filter_map(|it| it.node_id.parse::<NodeId>().ok())
        .any(|peer| peer != me && !reports.iter().any(|(id, it)| *id == peer && it.is_rebuilding()))
}

#[cfg(test)]
mod tests {
    use coterie_proto::ReplicaState;

    use super::*;

    #[test]
    fn only_an_unbroken_cut_counts_and_it_disconnects_clients_repeatedly() {
        let (start, cut_off) = (Instant::now(), CutOff::default());
        for second in 0..20 {
            let now = start + Duration::from_secs(second);
            let disconnects = cut_off.observe(second != 4 && second < 18, now);
            assert_eq!(disconnects, second == 10 || second == 15, "{second}");
            assert_eq!(cut_off.has_lasted(), (10..18).contains(&second), "{second}");
        }
    }

    #[test]
    fn a_peer_is_intact_unless_it_is_down_or_reports_a_rebuild() {
        let members = [1, 2, 3].map(|id| MemberStatus {
            node_id: NodeId(id).to_string(),
            home: true,
            reachable: id != 3,
            ..MemberStatus::default()
        });
        let replica = Some(ReplicaState { rebuilding: vec![7], ..ReplicaState::default() });
        let reports = [(NodeId(2), NodeReport { replica, ..NodeReport::default() })];
        assert!(has_intact_peer(NodeId(1), &members, &[]));
        assert!(!has_intact_peer(NodeId(1), &members, &reports));
        assert!(!has_intact_peer(NodeId(1), &members[..1], &[]));
    }
}
