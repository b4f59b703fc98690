//! The service that reports on the whole cluster, and this node's part in such a report.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::admin::{self, AdminService};
use super::discovery;
use super::upgrade::UpgradeService;
use crate::api::admission::access::{Grant, Rule};
use crate::api::node::NodeApi;
use crate::health::capacity::wire;
use crate::health::vitals::{Vitals, refusals_in};
use crate::health::{self, Availability, Commits, Scope, ZoneTolerance};
use crate::proto::admin_server::Admin;
use crate::proto::cluster_server::Cluster;
use crate::proto::upgrade_server::Upgrade;
use crate::proto::{self, ClusterView, CollectRequest, NodeReport};
use crate::sync::pool::ThreadPool;

/// The oldest view that a caller can accept.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Counting hints stops early enough for the report to reach the collecting node in time.
const COUNT_FOR: Duration = Duration::from_millis(1500);

/// Judging every partition on a request thread would delay clients. Hung disk reads can fill both the
/// pool for reads and the runtime's blocking pool. Each caller has at most one job here.
pub(crate) static HEALTH_POOL: LazyLock<ThreadPool> =
    LazyLock::new(|| ThreadPool::unbounded("health", 1, 0));

pub(crate) struct ClusterService<B>(pub(crate) B);

impl<B: NodeApi> ClusterService<B> {
    async fn view(
        &self,
        request: CollectRequest,
        max_age: Option<Duration>,
    ) -> Result<ClusterView, Status> {
        if !request.key.is_empty() {
            admin::key(request.key.clone())?;
        }
        // The ring is read first, so that a version made during the call shows as a change.
        let mut ring = None;
        if request.ring {
            let admin = AdminService(self.0.clone());
            ring = Some(admin.ring(Request::new(proto::RingRequest {})).await?.into_inner());
        }
        let view = self.0.cluster_view(request, max_age).await;
        let view = view.ok_or_else(|| Status::unimplemented("this node cannot query its peers"))?;
        Ok(ClusterView { ring, ..view })
    }
}

#[tonic::async_trait]
impl<B: NodeApi> Cluster for ClusterService<B> {
    async fn health(
        &self,
        request: Request<proto::ClusterHealthRequest>,
    ) -> Result<Response<proto::ClusterHealth>, Status> {
        let max_age = Duration::from_millis(request.get_ref().max_age_ms.into()).min(AGE_MAX);
        let view = self.view(CollectRequest::default(), Some(max_age)).await?;
        let vitals = self.0.vitals();
        let commits = Commits::of(&vitals).encode(&view);
        let refusals = refusals_in(&view, &vitals);
        let (verdict, availability, zones) = verdict(&self.0, view, vitals.clone()).await;
        let mut response = with_counts(verdict, &availability);
        if request.metadata().get_bin(proto::ZONES).is_some()
            && let Ok(json) = serde_json::to_vec(&zones)
        {
            response.metadata_mut().insert_bin(proto::ZONES, MetadataValue::from_bytes(&json));
        }
        if request.metadata().get_bin(proto::REFUSALS).is_some()
            && let Ok(json) = serde_json::to_vec(&refusals)
        {
            response.metadata_mut().insert_bin(proto::REFUSALS, MetadataValue::from_bytes(&json));
        }
        response.metadata_mut().insert(proto::LAGGING, availability.lagging_partitions().into());
        if let Ok(commits) = commits.parse() {
            response.metadata_mut().insert(proto::COMMITS, commits);
        }
        let ring = self.0.view();
        let answer = move || wire::answer(request.metadata(), response, ring.as_deref(), &vitals);
        Ok(HEALTH_POOL.run(answer).await)
    }

    async fn can_restart(
        &self,
        request: Request<proto::CanRestartRequest>,
    ) -> Result<Response<proto::CanRestartResponse>, Status> {
        let zone = request.metadata().get_bin(proto::ZONE).map(|value| {
            let text = value.to_bytes().ok().and_then(|it| String::from_utf8(it.to_vec()).ok());
            text.filter(|_| request.get_ref().name.is_empty())
                .ok_or("give a node's name or a zone in UTF-8, but not both")
        });
        let zone = zone.transpose().map_err(Status::invalid_argument)?;
        let view = self.view(CollectRequest::replicas(), None).await?;
        let (placements, vitals) = (self.0.placements(), self.0.vitals());
        let answer = HEALTH_POOL.run(move || {
            let availability = Availability::with_placements(&view, &placements, &vitals);
            let scope = zone.as_deref().map_or(Scope::Node(&request.get_ref().name), Scope::Zone);
            let mut response =
                with_counts(health::can_stop(scope, view, &availability), &availability);
            if let Some(zone) = &zone {
                let keeps = u32::from(availability.keeps_majority(zone));
                response.metadata_mut().insert(proto::KEEPS_MAJORITY, keeps.into());
            }
            response
        });
        Ok(answer.await)
    }

    async fn collect(
        &self,
        request: Request<CollectRequest>,
    ) -> Result<Response<ClusterView>, Status> {
        let (grant, request) = (Grant::of(&request), request.into_inner());
        if !request.key.is_empty() {
            grant.read(&request.key)?;
        }
        if request.key.is_empty() || request.ring || request.hints {
            grant.require(Rule::Monitor)?;
        }
        let view = self.view(request, None).await?;
        Ok(Response::new(if grant.may_monitor() { view } else { discovery::view(view) }))
    }
}

/// Judges a view that this node has collected, and adds the security warnings.
pub(crate) async fn verdict(
    backend: &impl NodeApi,
    view: ClusterView,
    vitals: BTreeMap<String, Vitals>,
) -> (proto::ClusterHealth, Availability, Option<ZoneTolerance>) {
    let (placements, permissive) = (backend.placements(), backend.permissive_nodes());
    let security = health::SecurityNotes::new(&view.nodes, &permissive, &vitals, health::now_ms());
    let judge = move || {
        let availability = Availability::with_placements(&view, &placements, &vitals);
        let zones = ZoneTolerance::new(&view, &availability, &vitals);
        (security.add_to(health::judge(view, &availability)), availability, zones)
    };
    HEALTH_POOL.run(judge).await
}

fn with_counts<T>(message: T, availability: &Availability) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(counts) = availability.counts() {
        response.metadata_mut().insert(proto::UNDER_REPLICATED, counts.under_replicated.into());
        response.metadata_mut().insert(proto::UNAVAILABLE, counts.unavailable.into());
    }
    response
}

/// This node's status, as the `Admin` service returns it.
pub(crate) fn status(backend: &impl NodeApi) -> proto::StatusResponse {
    admin::status_of(backend)
}

/// This node's report.
///
/// # Errors
/// Why a requested part could not be read.
pub(crate) async fn report<B: NodeApi>(
    backend: &B,
    request: CollectRequest,
) -> Result<NodeReport, String> {
    let reason = |status: Status| status.message().to_owned();
    let (admin, upgrade) = (AdminService(backend.clone()), UpgradeService(backend.clone()));
    let mut report = NodeReport { wall_ms: health::now_ms(), ..NodeReport::default() };
    if request.hints {
        let mut request = Request::new(proto::HintsRequest {});
        request.set_timeout(COUNT_FOR);
        report.hints = Some(admin.hints(request).await.map_err(reason)?.into_inner());
    }
    if !request.key.is_empty() {
        let request = Request::new(proto::InspectRequest { key: request.key });
        let found = admin.inspect(request).await.map_err(reason)?;
        let hidden = found.metadata().get_all("coterie-hidden");
        report.hidden = hidden.iter().filter_map(|at| at.to_str().ok()?.parse().ok()).collect();
        report.inspect = Some(found.into_inner());
    }
    let features = upgrade.feature_level(Request::new(proto::FeatureLevelRequest {})).await;
    report.features = Some(features.map_err(reason)?.into_inner());
    report.status = Some(status(backend));
    Ok(report)
}
