//! Tests this node's links before an operator stops a node.
//!
//! An idle stream sends nothing, so a link can have failed long before either end notices. The report
//! for `can-restart` therefore counts only the peers that were heard recently or answer a probe.

use coterie_proto::{CollectRequest, NodeReport};

use super::peer_calls::PeerCalls;
use crate::gossip::Outlet;
use crate::ports::grpc::operator::cluster;
use crate::ports::node::NodeApi;

/// This node's report.
pub(super) async fn report(
    node: &impl NodeApi,
    calls: &PeerCalls,
    outlet: &impl Outlet,
    request: CollectRequest,
) -> Result<NodeReport, String> {
    let reason = |status: tonic::Status| status.message().to_owned();
    // This request identifies `can-restart`. No other caller waits for the probes.
    if request != CollectRequest::replicas() {
        return cluster::report(node, request).await.map_err(reason);
    }
    let reachable = node.status().members.into_iter().filter(|member| member.reachable);
    let peers: Vec<_> = reachable.filter_map(|member| member.node_id.parse().ok()).collect();
    let check = calls.silent(|peer, probe| outlet.send(peer, probe), &peers);
    let (report, silent) = tokio::join!(cluster::report(node, request), check);
    let mut report = report.map_err(reason)?;
    for member in report.status.iter_mut().flat_map(|status| &mut status.members) {
        member.reachable &= !member.node_id.parse().is_ok_and(|id| silent.contains(&id));
    }
    Ok(report)
}
