//! Collects the cluster view on a running node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coterie_base::NodeId;
use coterie_base::sync::lock;
use coterie_client::security::Mode;
use coterie_client::{Client, Options};
use coterie_health as health;
use coterie_health::{ANSWER_WITHIN, RecentRefusals, Reply};
use coterie_proto::{ClusterView, CollectRequest, MemberStatus, NodeReport, NodeView};
use coterie_protocol::model::TOLERANCE_MS;
use coterie_store::Store;
use tokio::sync::Semaphore;

use super::gauges::LastGauges;
use super::links;
use super::peer_calls::PeerCalls;
use super::read_failures::ReadFailures;
use crate::config::Config;
use crate::config::budget::Files;
use crate::gossip::Outlet;
use crate::peers::Peers;
use crate::ports::cache::Cache;
use crate::ports::node::NodeApi;
use crate::server::returning::progress::DeliveryProgress;
use crate::server::telemetry::membership_log::Timeline;
use crate::server::top::recorder::Recorder;

/// The node that a collector runs on.
pub(crate) trait LocalNode: NodeApi {
    fn id(&self) -> NodeId;
    fn collector(&self) -> &Collector;
    fn outlet(&self) -> &impl Outlet;
    fn store(&self) -> Arc<dyn Store>;
    fn recorder(&self) -> Arc<Recorder>;
    /// Gives an operator's consent to this node's control core.
    fn accept_own_rollback(&self);
}

/// What a node needs to collect views, and the recent events that its own report shows, such as failed reads.
pub(crate) struct Collector {
    pub(crate) calls: PeerCalls,
    pub(crate) timeline: Timeline,
    pub(crate) gauges: LastGauges,
    pub(crate) read_failures: ReadFailures,
    pub(crate) refusals: Arc<RecentRefusals>,
    pub(crate) returned: DeliveryProgress,
    mode: Mode,
    cache: Cache<ClusterView>,
    ring: std::sync::Mutex<RingChange>,
    max_skew_ms: u64,
    /// One permit for each connection that this node may open to a client port.
    queries: Semaphore,
}

/// The last ring change that this process has seen.
#[derive(Clone, Copy)]
enum RingChange {
    Never,
    InProgress,
    Ended(Instant),
}

impl Collector {
    pub(crate) fn new(settings: &Config, files: &Files, peers: &Peers) -> Self {
        let mode = peers.sessions().map_or(Mode::Off, |sessions| sessions.security().mode());
        let max_skew_ms = settings.control().skew_ms_max;
        Self {
            calls: PeerCalls::new(),
            timeline: Timeline::new(&settings.node.name),
            gauges: LastGauges::default(),
            read_failures: ReadFailures::default(),
            refusals: Arc::default(),
            returned: DeliveryProgress::new(&settings.node.data),
            mode,
            cache: Cache::default(),
            ring: RingChange::Never.into(),
            max_skew_ms,
            queries: Semaphore::new(files.queries),
        }
    }

    /// Records whether the ring is changing, whenever the workers get a new view.
    pub(crate) fn note_ring(&self, is_changing: bool) {
        let mut ring = lock(&self.ring);
        if is_changing {
            *ring = RingChange::InProgress;
        } else if matches!(*ring, RingChange::InProgress) {
            *ring = RingChange::Ended(Instant::now());
        }
    }

    fn forget_departed(&self, view: &ClusterView) {
        self.calls.keep_reports(|id| {
            view.nodes.iter().any(|it| it.member().node_id.parse().is_ok_and(|listed| id == listed))
        });
    }

    fn since_change_ms(&self) -> Option<u64> {
        match *lock(&self.ring) {
            RingChange::Never => None,
            RingChange::InProgress => Some(0),
            RingChange::Ended(at) => u64::try_from(at.elapsed().as_millis()).ok(),
        }
    }
}

/// Implements `Administration::cluster_view`.
pub(crate) async fn view(
    node: &impl LocalNode,
    request: CollectRequest,
    max_age: Option<Duration>,
) -> ClusterView {
    let fresh = collect(node, request);
    match max_age {
        Some(max_age) => node.collector().cache.get(max_age, fresh).await,
        None => fresh.await,
    }
}

/// A view for which no connection is opened: only the connected peers are queried.
pub(crate) async fn connected_view(node: &impl LocalNode) -> ClusterView {
    let mut view = ClusterView::pending(node.status());
    let wanted = |peer: &NodeView| peer.member().reachable;
    let query = |member| ask(node.clone(), member, CollectRequest::default());
    health::collect(&mut view, wanted, query).await;
    node.collector().forget_departed(&view);
    view
}

async fn collect(node: &impl LocalNode, request: CollectRequest) -> ClusterView {
    let mut view = ClusterView::pending(node.status());
    view.max_skew_ms = node.collector().max_skew_ms;
    health::collect(&mut view, |_| true, |member| ask(node.clone(), member, request.clone())).await;
    node.collector().forget_departed(&view);
    view.since_change_ms = node.collector().since_change_ms();
    // The offsets are measured against the local clock. If that is wrong, they are shifted to the cluster's time.
    // Otherwise it could pass for the median, which of two clocks is the one with the smaller offset.
    let lead_ms = health::now_ms().cast_signed().saturating_sub_unsigned(node.cluster_time().0);
    if lead_ms.unsigned_abs() > TOLERANCE_MS {
        for offset in view.nodes.iter_mut().filter_map(|peer| peer.clock_offset_ms.as_mut()) {
            *offset = offset.saturating_add(lead_ms);
        }
    }
    view
}

async fn ask(node: impl LocalNode, member: MemberStatus, request: CollectRequest) -> Reply {
    let Collector { calls, mode, queries, .. } = node.collector();
    match member.node_id.parse() {
        Ok(id) if node.id() == id => Reply {
            direct: false,
            report: links::report(&node, calls, node.outlet(), request).await,
        },
        Ok(id) if member.reachable => {
            Reply { direct: false, report: calls.call(node.outlet(), id, request).await }
        }
        // A member without a stream is asked on its client port. That call is plaintext, so a secured node skips it.
        _ if *mode == Mode::Off => {
            let _permit = queries.acquire().await;
            let report = ask_directly(&member.client_address, request).await;
            Reply { direct: true, report }
        }
        _ => Reply { direct: false, report: Err("it is not connected".to_owned()) },
    }
}

async fn ask_directly(address: &str, request: CollectRequest) -> Result<NodeReport, String> {
    let options = Options { timeout: ANSWER_WITHIN, pinned: true, ..Options::default() };
    let client = Client::connect([address.to_owned()], options);
    let client = client.map_err(|_| "its address is unknown".to_owned())?;
    client.report(address, request).await.map_err(|error| error.message().to_owned())
}
