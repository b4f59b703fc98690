//! What a user without the monitor role learns about the cluster: enough to reach its nodes.

use coterie_proto::{
    ClusterView, MemberStatus, NodeReport, NodeView, RingMember, RingResponse, StatusResponse,
};

/// Keeps what a client needs to discover the nodes and to recognize its cluster.
pub(super) fn status(full: StatusResponse) -> StatusResponse {
    let StatusResponse { node_id, name, cluster_id, placement_hash, members, .. } = full;
    let members = members.into_iter().map(member).collect();
    StatusResponse {
        node_id,
        name,
        cluster_id,
        placement_hash,
        members,
        ..StatusResponse::default()
    }
}

/// Keeps what a client needs to find the replicas of a key, and the nodes in its zone.
pub(super) fn ring(full: RingResponse) -> RingResponse {
    let member = |RingMember { name, zone, .. }| RingMember { name, zone, ..RingMember::default() };
    RingResponse { members: full.members.into_iter().map(member).collect(), ..full }
}

/// Keeps what `explain` needs: each node's copy of the key.
pub(super) fn view(full: ClusterView) -> ClusterView {
    let report = |NodeReport { inspect, hidden, .. }| NodeReport {
        inspect,
        hidden,
        ..NodeReport::default()
    };
    let nodes = full.nodes.into_iter().map(|node| NodeView {
        member: node.member.map(member),
        report: node.report.map(report),
        error: node.error,
        ..NodeView::default()
    });
    ClusterView {
        status: full.status.map(status),
        nodes: nodes.collect(),
        ..ClusterView::default()
    }
}

fn member(full: MemberStatus) -> MemberStatus {
    let MemberStatus { name, node_id, client_address, home: replica, relay, reachable, .. } = full;
    MemberStatus {
        name,
        node_id,
        client_address,
        home: replica,
        relay,
        reachable,
        ..MemberStatus::default()
    }
}
