//! Gets the state of the whole cluster through any one node.
//!
//! That node collects and judges. The CLI judges instead if the node is an older build, which sends
//! no counts of partitions, or if it could not query a connected peer. The CLI dials advertised
//! addresses only to get what such a node could not provide.

use std::collections::BTreeMap;

use tonic::Response;
use tonic::metadata::MetadataValue;

use super::nodes::ask_any;
use crate::client::{Client, Error};
use crate::health::capacity::wire;
use crate::health::{
    self, Availability, Commits, Counts, Health, Reply, Scope, SecurityNotes, UnderWay,
    ZoneTolerance,
};
use crate::proto::identity::{ANY_CLUSTER, EXPECTED_CLUSTER, FINGERPRINT};
use crate::proto::{
    self, CanRestartRequest, CanRestartResponse, ClusterHealth, ClusterHealthRequest, ClusterView,
    CollectRequest, MemberStatus, NodeView, RingResponse,
};

/// The current health of the cluster.
///
/// # Errors
/// If no node answers.
pub(super) async fn health(client: &Client) -> anyhow::Result<Health> {
    let ask = |client: Client, address: String| async move {
        let answer = client.ask_cluster(
            &address,
            ClusterHealthRequest::default(),
            async |mut it, mut request| {
                for key in [proto::ZONES, proto::REFUSALS] {
                    request.metadata_mut().insert_bin(key, MetadataValue::from_bytes(b"1"));
                }
                request
                    .metadata_mut()
                    .insert(EXPECTED_CLUSTER, MetadataValue::from_static(ANY_CLUSTER));
                wire::ask(request.metadata_mut(), None);
                it.health(request).await.map(Response::new)
            },
        );
        let answer = answer.await?;
        let metadata = answer.as_ref().map(Response::metadata);
        let cluster_fingerprint =
            metadata.and_then(|it| it.get(FINGERPRINT)?.to_str().ok()).map(String::from);
        let zones = metadata.and_then(|it| it.get_bin(proto::ZONES)?.to_bytes().ok());
        let refusals = metadata.and_then(|it| it.get_bin(proto::REFUSALS)?.to_bytes().ok());
        let redis_refusals =
            refusals.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let capacity = answer.as_ref().map(wire::capacity).unwrap_or_default();
        let (verdict, commits) = match answer.map(|it| with_counts(with_commits(it)).into_inner()) {
            Some(((verdict, commits), Some(counts)))
                if verdict.view.as_ref().is_some_and(is_complete) =>
            {
                let zones = match zones.and_then(|json| serde_json::from_slice(&json).ok()) {
                    Some(zones) => zones,
                    None => judge_zones(&client, &address, &verdict, counts).await,
                };
                let health = Health::new(verdict, Some(counts), &commits).with_capacity(capacity);
                return Ok(Health { cluster_fingerprint, zones, redis_refusals, ..health });
            }
            answer => answer.map(|(answer, _)| answer).unzip(),
        };
        let security = verdict.as_ref().map(SecurityNotes::of).unwrap_or_default();
        let view = verdict.and_then(|verdict| verdict.view);
        let view = complete(&client, &address, &CollectRequest::default(), view).await?;
        let ring = ring(&client, &address, &view).await?;
        let availability = Availability::with_ring(&view, ring.as_ref());
        let zones = ZoneTolerance::new(&view, &availability, &BTreeMap::new());
        let verdict = security.add_to(health::judge(view, &availability));
        let health = Health::new(verdict, availability.counts(), &commits.unwrap_or_default())
            .with_capacity(capacity);
        Ok(Health { cluster_fingerprint, zones, redis_refusals, ..health })
    };
    ask_any(client, ask).await
}

/// Adds to the verdict of an older build. That node also knows of full disks and older placement
/// versions, so a yes stands only if its `counts` can be reproduced here.
async fn judge_zones(
    client: &Client,
    address: &str,
    verdict: &ClusterHealth,
    counts: Counts,
) -> Option<ZoneTolerance> {
    let view = verdict.view.as_ref()?;
    let ring = client.ring(address).await.ok()?;
    let availability = Availability::with_ring(view, Some(&ring));
    let differs = availability.counts() != Some(counts) || UnderWay::in_view(view).is_some();
    let zones = ZoneTolerance::new(view, &availability, &BTreeMap::new())?;
    Some(zones.doubted_if(differs, "the node that answered runs an older build"))
}

/// How many partitions have registers that may lag. `None` if an older build answers.
///
/// # Errors
/// If no node answers.
pub(super) async fn lagging_partitions(client: &Client) -> anyhow::Result<Option<u32>> {
    let ask = |client: Client, address: String| async move {
        let request = ClusterHealthRequest::default();
        let answer = client.ask_cluster(&address, request, async |mut it, request| {
            it.health(request).await.map(|it| Response::new(number(&it, proto::LAGGING)))
        });
        answer.await.map(Option::flatten)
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
                it.can_restart(request).await.map(with_counts)
            });
            let view = match answer.await? {
                Some((verdict, Some(_))) if verdict.view.as_ref().is_some_and(is_complete) => {
                    return Ok(verdict);
                }
                answer => answer.and_then(|(verdict, _)| verdict.view),
            };
            let view = complete(&client, &address, &CollectRequest::replicas(), view).await?;
            let availability = Availability::with_ring(&view, view.ring.as_ref());
            Ok(health::can_restart(&name, view, &availability))
        }
    };
    ask_any(client, ask).await
}

/// Whether all nodes of a zone can be stopped now, and whether most members would remain.
///
/// # Errors
/// If no node answers.
pub(super) async fn can_restart_zone(
    client: &Client,
    zone: &str,
) -> anyhow::Result<(CanRestartResponse, bool)> {
    let ask = |client: Client, address: String| {
        let zone = zone.to_owned();
        async move {
            let (request, value) =
                (CanRestartRequest::default(), MetadataValue::from_bytes(zone.as_bytes()));
            let answer = client.ask_cluster(&address, request, |mut it, mut request| {
                request.metadata_mut().insert_bin(proto::ZONE, value);
                async move { it.can_restart(request).await.map(Response::new) }
            });
            let answer = answer.await?;
            let majority = answer.as_ref().and_then(|it| number(it, proto::KEEPS_MAJORITY));
            let mut verdict = answer.map(Response::into_inner).unwrap_or_default();
            if let Some(majority) = majority
                && verdict.view.as_ref().is_some_and(is_complete)
            {
                return Ok((verdict, majority == 1));
            }
            for node in verdict.view.iter().flat_map(|it| &it.nodes).filter(|it| it.is_unverified())
            {
                verdict.not_counted.remove(&node.member().name);
            }
            let view =
                complete(&client, &address, &CollectRequest::replicas(), verdict.view).await?;
            let mut availability = Availability::with_ring(&view, view.ring.as_ref());
            // An older build ignores the zone, but still reports the problems that only it can see.
            availability.exclude(verdict.not_counted);
            let verdict = health::can_stop(Scope::Zone(&zone), view, &availability);
            Ok((verdict, availability.keeps_majority(&zone)))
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

/// Adds the commits in a response's metadata to its message.
fn with_commits(response: Response<ClusterHealth>) -> Response<(ClusterHealth, Commits)> {
    let text = response.metadata().get(proto::COMMITS).and_then(|value| value.to_str().ok());
    let commits = text.zip(response.get_ref().view.as_ref());
    let commits = commits.map(|(text, view)| Commits::decode(text, view)).unwrap_or_default();
    response.map(|message| (message, commits))
}

/// Adds the counts in a response's metadata to its message.
fn with_counts<T>(response: Response<T>) -> Response<(T, Option<Counts>)> {
    let counts =
        number(&response, proto::UNDER_REPLICATED).zip(number(&response, proto::UNAVAILABLE));
    let counts =
        counts.map(|(under_replicated, unavailable)| Counts { under_replicated, unavailable });
    response.map(|message| (message, counts))
}

fn number<T>(response: &Response<T>, key: &str) -> Option<u32> {
    response.metadata().get(key)?.to_str().ok()?.parse().ok()
}

/// The ring of the node at `address`. If that node has none, a member's is used if it can be had.
async fn ring(
    client: &Client,
    address: &str,
    view: &ClusterView,
) -> Result<Option<RingResponse>, Error> {
    if view.asked().placement_number > 0 {
        return client.ring(address).await.map(Some);
    }
    let has_ring = |node: &&NodeView| {
        node.member().home && node.status().is_some_and(|status| status.placement_number > 0)
    };
    let Some(member) = view.nodes.iter().find(has_ring) else { return Ok(None) };
    Ok(client.ring(&member.member().client_address).await.ok())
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
