//! The service that reports on the whole cluster, and this node's part in such a report.

use std::sync::LazyLock;
use std::time::Duration;

use coterie_health as health;
use coterie_health::{Judgement, Scope, capacity};
use coterie_proto as proto;
use coterie_proto::admin_server::Admin;
use coterie_proto::cluster_server::Cluster;
use coterie_proto::upgrade_server::Upgrade;
use coterie_proto::{ClusterView, CollectRequest, NodeReport};
use tonic::{Code, Request, Response, Status};

use super::admin::{self, AdminService};
use super::discovery;
use super::upgrade::UpgradeService;
use crate::pool::ThreadPool;
use crate::ports::admission::access::{Grant, Rule};
use crate::ports::error;
use crate::ports::node::NodeApi;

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
    async fn view(&self, request: CollectRequest) -> Result<ClusterView, Status> {
        if !request.key.is_empty() {
            admin::key(request.key.clone())?;
        }
        // The ring is read first, so that a version made during the call shows as a change.
        let mut ring = None;
        if request.ring {
            let admin = AdminService(self.0.clone());
            ring = Some(admin.ring(Request::new(proto::RingRequest {})).await?.into_inner());
        }
        Ok(ClusterView { ring, ..self.0.cluster_view(request, None).await })
    }
}

#[tonic::async_trait]
impl<B: NodeApi> Cluster for ClusterService<B> {
    async fn health(
        &self,
        request: Request<proto::ClusterHealthRequest>,
    ) -> Result<Response<proto::ClusterHealth>, Status> {
        let max_age = Duration::from_millis(request.get_ref().max_age_ms.into()).min(AGE_MAX);
        Ok(Response::new(judged(&self.0, max_age).await.health))
    }

    async fn can_restart(
        &self,
        request: Request<proto::CanRestartRequest>,
    ) -> Result<Response<proto::CanRestartResponse>, Status> {
        let proto::CanRestartRequest { name, zone } = request.into_inner();
        if !name.is_empty() && !zone.is_empty() {
            return Err(Status::invalid_argument("give a node's name or a zone, but not both"));
        }
        let view = self.view(CollectRequest::replicas()).await?;
        let placements = self.0.placements();
        let answer = HEALTH_POOL.run(move || {
            let judgement = health::judge(view, &placements);
            let scope = if zone.is_empty() { Scope::Node(&name) } else { Scope::Zone(&zone) };
            let mut answer = judgement.can_stop(scope);
            answer.view = judgement.health.view;
            answer
        });
        Ok(Response::new(answer.await))
    }

    async fn outlook(
        &self,
        request: Request<proto::OutlookRequest>,
    ) -> Result<Response<proto::OutlookResponse>, Status> {
        let request = request.into_inner();
        if request.change.is_some() != request.removal.is_empty() {
            return Err(Status::invalid_argument("give a ring change or a removal, but not both"));
        }
        let view = self.0.cluster_view(CollectRequest::default(), Some(Duration::ZERO)).await;
        let ring = self.0.view().ok_or_else(|| {
            let message = "this node has not bootstrapped or joined a cluster yet: a new cluster \
                           waits for `coterie init`";
            error::not_begun("NOT_READY", Code::Unavailable, message)
        })?;
        let outlook = HEALTH_POOL.run(move || capacity::outlook(&request, &view, &ring));
        Ok(Response::new(outlook.await.unwrap_or_default()))
    }

    async fn accept_rollback(
        &self,
        request: Request<proto::AcceptRollbackRequest>,
    ) -> Result<Response<proto::AcceptRollbackResponse>, Status> {
        Grant::of(&request).describe(request.get_ref());
        let accepted = self.0.accept_rollback().await.map_err(|why| {
            error::not_begun("NOT_READY", Code::Unavailable, format!("{why}: repeat the command"))
        })?;
        Ok(Response::new(proto::AcceptRollbackResponse { accepted }))
    }

    async fn report(
        &self,
        request: Request<CollectRequest>,
    ) -> Result<Response<NodeReport>, Status> {
        if !request.get_ref().key.is_empty() {
            Grant::of(&request).read(&request.get_ref().key)?;
        }
        report(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn collect(
        &self,
        request: Request<CollectRequest>,
    ) -> Result<Response<ClusterView>, Status> {
        let (grant, request) = (Grant::of(&request), request.into_inner());
        if !request.key.is_empty() {
            grant.read(&request.key)?;
        }
        // The copies of one key need only the read role on it. The view is then reduced to those copies below.
        if request.key.is_empty() || request.ring || request.hints {
            grant.require(Rule::Monitor)?;
        }
        let view = self.view(request).await?;
        Ok(Response::new(if grant.may_monitor() { view } else { discovery::view(view) }))
    }
}

/// The verdict with its capacity, on a view whose collection started up to `max_age` ago.
pub(crate) async fn judged(backend: &impl NodeApi, max_age: Duration) -> Judgement {
    let view = backend.cluster_view(CollectRequest::default(), Some(max_age)).await;
    let (placements, ring) = (backend.placements(), backend.view());
    let judge = move || {
        let capacity = capacity::assess(&view, ring.as_deref());
        let mut judgement = health::judge(view, &placements);
        judgement.health.capacity = Some(capacity);
        judgement.health.cluster_fingerprint =
            ring.and_then(|ring| ring.fingerprint_text()).unwrap_or_default();
        judgement
    };
    HEALTH_POOL.run(judge).await
}

/// This node's report. The caller must check the roles: the requests that it makes here carry no `Grant`, so the
/// services allow them everything.
///
/// # Errors
/// If a requested part could not be read.
pub(crate) async fn report<B: NodeApi>(
    backend: &B,
    request: CollectRequest,
) -> Result<NodeReport, Status> {
    let (admin, upgrade) = (AdminService(backend.clone()), UpgradeService(backend.clone()));
    let (mut hints, mut inspect) = (None, None);
    if request.hints {
        let mut request = Request::new(proto::HintsRequest {});
        request.set_timeout(COUNT_FOR);
        hints = Some(admin.hints(request).await?.into_inner());
    }
    if !request.key.is_empty() {
        let request = Request::new(proto::InspectRequest { key: request.key });
        inspect = Some(admin.inspect(request).await?.into_inner());
    }
    let hidden = inspect.as_ref().map_or_default(|found| found.hidden.clone());
    let features = upgrade.feature_level(Request::new(proto::FeatureLevelRequest {})).await?;
    Ok(NodeReport {
        features: Some(features.into_inner()),
        hints,
        inspect,
        hidden,
        ..backend.report()
    })
}
