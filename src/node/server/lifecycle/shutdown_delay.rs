//! Keeps a pod running after SIGTERM while a peer rebuilds.
//!
//! A rollout of parallel pods deletes the highest one even if a lower one is unready. Partitions
//! that both replicate would lose their read quorum, so readiness alone is not enough.

use std::time::{Duration, Instant};

use coterie_proto::{ClusterView, NodeView, NotReadyCause};

use crate::server::health::collector;
use crate::server::health::collector::LocalNode;

/// The grace period of manifests that do not state theirs.
const GRACE_DEFAULT: Duration = Duration::from_secs(3630);
/// The part of the grace period that the `preStop` hook and the shutdown itself need.
const RESERVED: Duration = Duration::from_secs(30);
/// Shorter than a pod's restart, so that the deletion of all pods is noticed.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Returns once the node may stop, or must stop to finish within the pod's `grace` period.
pub(crate) async fn wait(node: &impl LocalNode, grace: Option<Duration>) {
    let limit = grace.unwrap_or(GRACE_DEFAULT).saturating_sub(RESERVED);
    let (start, mut awaited) = (Instant::now(), None::<String>);
    loop {
        let view = collector::connected_view(node).await;
        let ring_size = node.placements().first().map_or(0, |it| it.members.len());
        let Some(peer) = rebuilding_peer(&view, ring_size, awaited.as_deref()) else { return };
        if start.elapsed() >= limit {
            return tracing::warn!("stopping although {peer} is still rebuilding");
        }
        if awaited.replace(peer.to_owned()).is_none() {
            let seconds = limit.as_secs();
            tracing::warn!("delaying the shutdown for up to {seconds} s, until {peer} is rebuilt");
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// The peer to wait for. The one that is `awaited` already may miss a report.
///
/// A rebuilding node never waits, so all nodes can stop together. Nor does any node while a member
/// is down or most disks are lost, because the rebuild may then never end.
fn rebuilding_peer<'a>(
    view: &'a ClusterView,
    ring_size: usize,
    awaited: Option<&str>,
) -> Option<&'a str> {
    let own = view.asked();
    let members = || own.members.iter().filter(|it| it.home);
    // A replacement has the name of a member before it is admitted.
    let is_up = |name: &str| own.members.iter().any(|it| it.reachable && it.name == name);
    let can_help = own.rebuilding.is_empty()
        && members().any(|it| it.node_id == own.node_id)
        && members().all(|it| is_up(&it.name))
        && 2 * members().filter(|it| it.reachable).count() > ring_size;
    let rebuilds = |peer: &NodeView| match peer.status() {
        Some(it) if peer.member().home && !it.rebuilding.is_empty() => true,
        Some(it) => it.not_ready_cause() == NotReadyCause::Replacing,
        None => peer.member().reachable && awaited == Some(peer.member().name.as_str()),
    };
    view.nodes.iter().find(|peer| can_help && rebuilds(peer)).map(|it| it.member().name.as_str())
}

#[cfg(test)]
mod tests {
    use coterie_proto::{MemberStatus, NodeReport, StatusResponse};

    use super::*;

    /// The view of the first node. Each is intact (i), rebuilding (r), down (d) or silent (s), or
    /// waits to replace a member (w).
    fn view(states: &str) -> ClusterView {
        let node = |(at, state): (usize, char)| {
            let (name, node_id) = (at.to_string(), at.to_string());
            let mut status = StatusResponse { node_id: node_id.clone(), ..Default::default() };
            match state {
                'r' => status.rebuilding.push_str("1 of 8 partitions"),
                'w' => status.set_not_ready_cause(NotReadyCause::Replacing),
                _ => {}
            }
            let (replica, reachable) = (state != 'w', state != 'd');
            let report = NodeReport { status: Some(status), ..Default::default() };
            NodeView {
                member: Some(MemberStatus {
                    name,
                    node_id,
                    reachable,
                    home: replica,
                    ..Default::default()
                }),
                report: (reachable && state != 's').then_some(report),
                ..Default::default()
            }
        };
        let nodes: Vec<NodeView> = states.char_indices().map(node).collect();
        let members = nodes.iter().map(|it| it.member().clone()).collect();
        let status = Some(StatusResponse { members, ..nodes[0].status().unwrap().clone() });
        ClusterView { status, nodes, ..Default::default() }
    }

    #[test]
    fn an_intact_member_waits_only_for_a_rebuild_that_can_end() {
        for states in ["ir", "iri", "irr", "iriii", "iwi"] {
            assert_eq!(rebuilding_peer(&view(states), states.len(), None), Some("1"), "{states}");
        }
        for states in ["i", "r", "iii", "rri", "idi", "ird", "isi", "iww"] {
            assert_eq!(rebuilding_peer(&view(states), states.len(), None), None, "{states}");
        }
        assert_eq!(rebuilding_peer(&view("isi"), 3, Some("1")), Some("1"));
        assert_eq!(rebuilding_peer(&view("idi"), 3, Some("1")), None);
    }
}
