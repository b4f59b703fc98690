//! Gets the state of the whole cluster through any one node.
//!
//! That node collects and judges. The CLI dials advertised addresses in two cases, both caused by
//! older builds: the node has no `Cluster` service, or it could not query a connected peer.

use super::nodes::ask_any;
use crate::client::{Client, Error};
use crate::health::{self, Reply, SecurityNotes};
use crate::proto::{
    CanRestartRequest, CanRestartResponse, ClusterHealth, ClusterHealthRequest, ClusterView,
    CollectRequest, MemberStatus, NodeView,
};

/// The current health of the cluster.
///
/// # Errors
/// If no node answers.
pub(super) async fn health(client: &Client) -> anyhow::Result<ClusterHealth> {
    let ask = |client: Client, address: String| async move {
        let answer = client.ask_cluster(
            &address,
            ClusterHealthRequest::default(),
            async |mut it, request| it.health(request).await,
        );
        let verdict = answer.await?;
        let security = verdict.as_ref().map(SecurityNotes::of).unwrap_or_default();
        let view = match verdict {
            Some(verdict) if verdict.view.as_ref().is_some_and(is_complete) => return Ok(verdict),
            verdict => verdict.and_then(|verdict| verdict.view),
        };
        let view = complete(&client, &address, &CollectRequest::default(), view).await;
        view.map(|view| security.add_to(health::judge(view)))
    };
    ask_any(client, ask).await
}

/// Whether the node `name` can be stopped now.
///
/// # Errors
/// If no node answers.
pub(super) async fn can_restart(client: &Client, name: &str) -> anyhow::Result<CanRestartResponse> {
    let ask = |client: Client, address: String| {
        let name = name.to_owned();
        async move {
            let request = CanRestartRequest { name: name.clone() };
            let answer = client.ask_cluster(&address, request, async |mut it, request| {
                it.can_restart(request).await
            });
            let view = match answer.await? {
                Some(verdict) if verdict.view.as_ref().is_some_and(is_complete) => {
                    return Ok(verdict);
                }
                verdict => verdict.and_then(|verdict| verdict.view),
            };
            let view = complete(&client, &address, &CollectRequest::replicas(), view).await?;
            Ok(health::can_restart(&name, view))
        }
    };
    ask_any(client, ask).await
}

/// The report of every node.
///
/// # Errors
/// If no node answers.
pub(super) async fn collect(
    client: &Client,
    request: CollectRequest,
) -> anyhow::Result<ClusterView> {
    ask_any(client, |client, address| collect_at(client, address, request.clone())).await
}

/// The report of every node, through the node at `address`.
///
/// # Errors
/// If that node does not answer.
pub(super) async fn collect_at(
    client: Client,
    address: String,
    request: CollectRequest,
) -> Result<ClusterView, Error> {
    let view = client
        .ask_cluster(&address, request.clone(), async |mut it, request| it.collect(request).await);
    let view = view.await?;
    complete(&client, &address, &request, view).await
}

fn is_complete(view: &ClusterView) -> bool {
    !view.nodes.iter().any(NodeView::is_unverified)
}

/// Queries the nodes that the node at `address` could not: all of them if it returned no view.
async fn complete(
    client: &Client,
    address: &str,
    request: &CollectRequest,
    view: Option<ClusterView>,
) -> Result<ClusterView, Error> {
    let query_all = view.is_none();
    let mut view = match view {
        Some(view) => view,
        None => {
            let ring = if request.ring { Some(client.ring(address).await?) } else { None };
            ClusterView { ring, ..ClusterView::pending(client.status(address).await?) }
        }
    };
    let asked = view.asked().node_id.clone();
    let ask = |address: &str, member: &MemberStatus| {
        let (client, request) = (client.clone(), request.clone());
        let (address, node_id) = (address.to_owned(), member.node_id.clone());
        async move {
            Reply { direct: true, report: client.node_report(&address, &node_id, &request).await }
        }
    };
    if query_all {
        // Its advertised address may be unreachable from here. It is still tried below, in case
        // `address` is a load balancer that has moved on to another node.
        let is_asked = |node: &NodeView| node.member().node_id == asked;
        health::collect(&mut view, is_asked, |member| ask(address, &member)).await;
    }
    let wanted = |node: &NodeView| node.is_unverified() || (query_all && node.report.is_none());
    health::collect(&mut view, wanted, |member| ask(&member.client_address, &member)).await;
    Ok(view)
}
