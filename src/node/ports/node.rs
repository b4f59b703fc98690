//! What the gRPC, admin and Redis servers need of a node. Implementations are cheap to clone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::metrics::Page;
use coterie_base::{ClusterId, Key, Partition, TraceContext, Wall};
use coterie_health::top::merge::Reports;
use coterie_health::top::slow_log::SlowLog;
use coterie_health::top::traffic::Traffic;
use coterie_proto::{
    AcceptedRollback, ClusterView, CollectRequest, InspectRegisterResponse, NodeReport,
    StatusResponse,
};
use coterie_protocol::control::{
    AdminCommand, Agreed, FeatureReport, PolicyChange, PolicyRefused, Refusal,
};
use coterie_protocol::model::register::{RegisterError, RegisterResult};
use coterie_protocol::model::{
    Agreement, Clocks, Consistency, Failure, Listing, NameQuery, Op, Outcome, ProbeQuery,
    RangeScan, ScanQuery, register,
};
use coterie_protocol::ring::{Placement, View};
use coterie_protocol::step::{MergedPage, ReadFailed};
use coterie_protocol::worker::inspect::Inspection;
use futures_util::Stream;
use tokio::sync::Notify;

use super::admission::memory::Pool;
use super::calls::Calls;
use super::held_hints::HintsHeld;
use crate::security::Security;
use crate::telemetry::Traces;

pub type Trace = Option<TraceContext>;
/// A page of a partition, and how the replicas have served it.
pub type Scanned = Result<(MergedPage, Agreement), Failure>;

/// Why a change of the healing policy has not taken effect.
#[derive(Debug)]
pub enum PolicyFailure {
    /// Nothing has changed.
    Refused(PolicyRefused),
    /// The cluster has not agreed in time, but still may.
    Undecided,
}

/// What a node knows about the cluster without asking a peer.
pub trait ClusterState: Clone + Send + Sync + 'static {
    /// The cluster's ID and number of partitions, after the bootstrap.
    fn cluster(&self) -> Option<(ClusterId, u16)>;
    fn view(&self) -> Option<Arc<View>>;
    /// The live versions, oldest first. A replacement node knows them before it has a view.
    fn placements(&self) -> Vec<Arc<Placement>>;
    /// The time by which values count as expired.
    fn expiry_time(&self) -> Wall;
    /// The clocks that judge a client's deadline.
    fn clocks(&self) -> Clocks;
    /// The best estimate of the cluster time.
    fn cluster_time(&self) -> Wall;
    /// The round trip to the farthest reachable member, or zero if all are near.
    fn distance_micros(&self) -> u64;
    fn status(&self) -> StatusResponse;
    fn features(&self) -> FeatureReport;
    /// This node's report, without the parts that read its store.
    fn report(&self) -> NodeReport;
    /// By node ID, this node's report and the readiness, replicas and ports in its peers' last ones.
    fn last_reports(&self) -> BTreeMap<String, NodeReport>;
}

/// Reads and writes. Each call ends soon after its timeout.
pub trait DataPath: ClusterState {
    fn get(&self, op: Op, timeout: Duration, trace: Trace) -> impl Future<Output = Outcome> + Send;
    /// Yields each outcome with its position as soon as it is known.
    fn get_each(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Trace,
    ) -> impl Stream<Item = (usize, Outcome)> + Send;
    fn put(&self, op: Op, timeout: Duration, trace: Trace) -> impl Future<Output = Outcome> + Send;
    fn put_many(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Trace,
    ) -> impl Future<Output = Vec<Outcome>> + Send;
    fn registers(
        &self,
        requests: Vec<(register::Request, Trace)>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<RegisterResult>> + Send;
    /// Claims a *place* in the queue of each register, and returns the answers in order. Later requests for the
    /// register wait until one request fills the place, or it is released or dropped.
    fn reserve(
        &self,
        claims: &[register::Claim],
    ) -> impl Future<Output = Vec<register::Reservation>> + Send;
    /// Gives up places that no request will fill.
    fn release(&self, places: Vec<register::Place>);
    /// Returns the program's output, or `None` if it was not started in time.
    fn run_keyless(
        &self,
        program: register::Program,
        time: register::Time,
        timeout: Duration,
    ) -> impl Future<Output = Option<Bytes>> + Send;
    fn scan(&self, query: ScanQuery, timeout: Duration) -> impl Future<Output = Scanned> + Send;
    /// A page of a range, merged from R replicas. It can have keys on either side of the range.
    fn range(
        &self,
        partition: Partition,
        scan: RangeScan,
        consistency: Consistency,
        timeout: Duration,
    ) -> impl Future<Output = Result<MergedPage, Failure>> + Send;
    /// Some of the partitions in which R replicas hold no record with the query's prefix.
    fn empty_partitions(
        &self,
        query: ProbeQuery,
        timeout: Duration,
    ) -> impl Future<Output = Vec<Partition>> + Send;
    /// The first names of a range, in the partitions for which R replicas have a complete index.
    fn names(&self, query: NameQuery, timeout: Duration) -> impl Future<Output = Listing> + Send;
    /// The memory for clients. The methods above wait for it, and charge their results to the calling task.
    fn pool(&self) -> &Arc<Pool>;
    /// Where requests are counted by key. The methods above count the reads and writes of ordinary keys.
    /// Their callers count queries and registers, of which one request can take several calls, or share one.
    fn traffic(&self) -> &Traffic;
    /// Where the ports record their slow requests.
    fn slow_log(&self) -> &Arc<SlowLog>;
}

/// Whether clients should use a node. Probes ask often.
pub trait Readiness: Clone + Send + Sync + 'static {
    /// Why the node cannot serve every kind of request.
    fn not_ready(&self) -> Option<String>;
    /// Whether it refuses data requests because it has no placement yet, or is still reading its disk.
    fn is_loading(&self) -> bool;
    /// Says that this node or a peer waits for a *witness*, and how to end that. A witness is a member that was
    /// connected to the node when it stopped, and so can tell whether its disk is an old copy.
    fn wait_for_witness(&self) -> Option<String>;
    /// Why a load balancer should avoid it. A full disk is no reason.
    fn not_serving(&self) -> Option<String>;
    /// Why a serving node fails strict readiness: it is cut off, or rebuilding.
    fn disruption(&self) -> Option<String>;
    /// Which of its loops makes no progress.
    fn stuck(&self) -> Option<String>;
    /// Whether it has a majority for more partitions than the nodes that it does not reach.
    fn reaches_majority(&self) -> bool;
    /// Notified when clients should reconnect, so that a load balancer gives them another node.
    fn disconnect_signal(&self) -> Option<Arc<Notify>>;
}

/// What operators ask of a node.
pub trait Administration: ClusterState {
    /// Reads only this node's disk.
    fn inspect(
        &self,
        view: Arc<View>,
        key: Key,
    ) -> impl Future<Output = Result<Inspection, ReadFailed>> + Send;
    /// Asks every replica.
    fn inspect_register(
        &self,
        key: register::RegisterKey,
    ) -> impl Future<Output = Result<InspectRegisterResponse, RegisterError>> + Send;
    fn hints(&self, limit: Duration) -> impl Future<Output = Result<HintsHeld, ReadFailed>> + Send;
    fn admin_command(
        &self,
        command: AdminCommand,
    ) -> impl Future<Output = Result<Agreed, Refusal>> + Send;
    /// Returns once the cluster has agreed to the change of its healing policy.
    fn change_policy(
        &self,
        change: PolicyChange,
    ) -> impl Future<Output = Result<(), PolicyFailure>> + Send;
    /// Lets every connected node that waits for a witness serve without one, or says which did not answer.
    fn accept_rollback(&self)
    -> impl Future<Output = Result<Vec<AcceptedRollback>, String>> + Send;
    /// Collects every node's report. With `max_age`, callers of the default request share one.
    fn cluster_view(
        &self,
        request: CollectRequest,
        max_age: Option<Duration>,
    ) -> impl Future<Output = ClusterView> + Send;
    /// Asks every node about its keys and requests. The reports name keys that the caller may not read.
    fn top(&self) -> impl Future<Output = Arc<Reports>> + Send;
    fn gossip(&self) -> serde_json::Value;
}

/// A whole node, with the security and telemetry that its servers share.
pub trait NodeApi: DataPath + Readiness + Administration {
    fn security(&self) -> Option<Security>;
    fn calls(&self) -> Arc<Calls>;
    fn traces(&self) -> Traces;
    fn metrics(&self) -> Page;
}
