//! The released [`Backend`], and its conversion to the traits that the servers use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _};
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};

use super::backend::{HintsHeld, MemberStatus, NodeStatus};
use super::calls::Calls;
use super::full_reply::FullReply;
use super::node::{Administration, ClusterState, DataPath, NodeApi, Readiness, Scanned, Trace};
use super::{Settings, serve_node};
use crate::health::vitals::Vitals;
use crate::metrics::Page;
use crate::proto::{ClusterView, CollectRequest, InspectRegisterResponse};
use crate::protocol::allowance::Allowance;
use crate::protocol::control::{Agreed, FeatureReport, Order, Refusal};
use crate::protocol::op::{Failure, Op, Outcome, Reason};
use crate::protocol::placement::{Placement, View};
use crate::protocol::query::RangeQuery;
use crate::protocol::quorum::Consistency;
use crate::protocol::register::{self, RegisterError, RegisterResult};
use crate::protocol::scan::Agreement;
use crate::protocol::scan::{Direction, ProbeQuery, RangeScan, ScanQuery};
use crate::protocol::step::{MergedPage, ReadFailed};
use crate::protocol::worker::inspect::Inspection;
use crate::security::Security;
use crate::telemetry::Traces;
use crate::types::{ClusterId, Key, Partition, TraceContext, Wall};

/// Serves until `shutdown` completes; then no new calls are taken, and those under way may end
/// within [`Settings::grace`].
///
/// # Errors
/// None at present: a failed connection does not stop the server.
pub async fn serve<B: Backend>(
    listener: TcpListener,
    backend: B,
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    serve_node(listener, Adapter(backend), settings, shutdown).await;
    Ok(())
}

/// A node, as its services see it. Cheap to clone.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Runs one request to its end; always ends soon after `timeout`.
    fn run(
        &self,
        op: Op,
        timeout: Duration,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Outcome> + Send;

    /// Runs requests together, each to its own end; the outcomes are in their order.
    fn run_many(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Vec<Outcome>> + Send;

    /// Like [`Backend::run_many`], but yields each outcome with its position as soon as it is known.
    /// By default that is when all have ended.
    #[doc(hidden)]
    fn run_each(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Option<TraceContext>,
    ) -> impl Stream<Item = (usize, Outcome)> + Send {
        let all = stream::once(self.run_many(ops, timeout, trace));
        all.flat_map(|outcomes| stream::iter(outcomes.into_iter().enumerate()))
    }

    /// Like [`Backend::run`] for a write, and also says whether it was unchecked.
    fn write(
        &self,
        op: Op,
        timeout: Duration,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Reply> + Send {
        async move { self.run(op, timeout, trace).await.into() }
    }

    /// Like [`Backend::run_many`] for writes, and also says which were unchecked.
    fn write_many(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Vec<Reply>> + Send {
        async move { self.run_many(ops, timeout, trace).await.into_iter().map(Reply::from).collect() }
    }

    /// Like [`Backend::write`], and also says whether it failed for lack of zones.
    #[doc(hidden)]
    fn put(
        &self,
        op: Op,
        timeout: Duration,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = FullReply> + Send {
        async move { self.write(op, timeout, trace).await.into_full() }
    }

    /// The same for [`Backend::write_many`].
    #[doc(hidden)]
    fn put_many(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Vec<FullReply>> + Send {
        async move {
            self.write_many(ops, timeout, trace).await.into_iter().map(Reply::into_full).collect()
        }
    }

    /// Runs operations on registers together, and returns their results in order. By default, the
    /// cluster has no registers.
    #[doc(hidden)]
    fn registers(
        &self,
        requests: Vec<(register::Request, Option<TraceContext>)>,
        _timeout: Duration,
    ) -> impl Future<Output = Vec<RegisterResult>> + Send {
        let refused = Err(RegisterError::NotStarted(register::Refusal::UpgradeRequired));
        std::future::ready(vec![refused; requests.len()])
    }

    /// Runs a program that has no key, and returns its output. `None` if it was not started in time.
    #[doc(hidden)]
    fn run_keyless(
        &self,
        _program: register::Program,
        _time: register::Time,
        _timeout: Duration,
    ) -> impl Future<Output = Option<Bytes>> + Send {
        std::future::ready(None)
    }

    /// Whether this node reaches a majority of the replicas for more partitions than the nodes that
    /// it does not reach. By default, it counts members instead.
    #[doc(hidden)]
    fn reaches_majority(&self) -> bool {
        let status = self.status();
        MemberStatus::is_majority_reached(&status.members, &status.node_id)
    }

    /// Asks every replica of a register what it stores. By default, the cluster has no registers.
    #[doc(hidden)]
    fn inspect_register(
        &self,
        _key: register::RegisterKey,
    ) -> impl Future<Output = Result<InspectRegisterResponse, RegisterError>> + Send {
        async { Err(RegisterError::NotStarted(register::Refusal::UpgradeRequired)) }
    }

    /// One page of a partition, merged from R homes.
    fn scan(
        &self,
        partition: Partition,
        after: Bytes,
        bytes_max: u32,
        consistency: Consistency,
        timeout: Duration,
    ) -> impl Future<Output = Result<MergedPage, Failure>> + Send;

    /// Like [`Backend::scan`], but settles for the replicas that answer, and also says whether they
    /// were R. By default it does not settle for fewer.
    fn scan_partial(
        &self,
        partition: Partition,
        after: Bytes,
        bytes_max: u32,
        consistency: Consistency,
        timeout: Duration,
    ) -> impl Future<Output = Result<(MergedPage, bool), Failure>> + Send {
        async move { Ok((self.scan(partition, after, bytes_max, consistency, timeout).await?, true)) }
    }

    /// Like [`Backend::scan`] or [`Backend::scan_partial`], and may leave out what the query's filter
    /// excludes. By default it leaves out nothing.
    fn scan_filtered(
        &self,
        query: ScanQuery,
        timeout: Duration,
    ) -> impl Future<Output = Result<(MergedPage, bool), Failure>> + Send {
        let ScanQuery { partition, after, bytes_max, consistency, partial, .. } = query;
        async move {
            if partial {
                return self.scan_partial(partition, after, bytes_max, consistency, timeout).await;
            }
            Ok((self.scan(partition, after, bytes_max, consistency, timeout).await?, true))
        }
    }

    /// Partitions in which R replicas hold no record with the query's prefix. The list may be
    /// incomplete, and by default it is empty.
    fn empty_partitions(
        &self,
        _query: ProbeQuery,
        _timeout: Duration,
    ) -> impl Future<Output = Vec<Partition>> + Send {
        async { Vec::new() }
    }

    /// The round trip to the farthest reachable member, or zero if all are near.
    #[doc(hidden)]
    fn distance_micros(&self) -> u64 {
        0
    }

    /// The bytes that scans may read ahead. `None` unless all replicas serve bounded pages.
    #[doc(hidden)]
    fn scan_pool(&self) -> Option<Arc<Semaphore>> {
        None
    }

    /// The cluster and its number of partitions, once this node knows that it is founded.
    fn cluster(&self) -> Option<(ClusterId, u16)>;

    /// Who owns what, once this node knows that the cluster is founded.
    fn view(&self) -> Option<Arc<View>>;

    /// The live placement versions, oldest first. A node knows them even while it waits to replace
    /// a member. By default they are those of [`Backend::view`].
    fn placements(&self) -> Vec<Arc<Placement>> {
        let view = self.view();
        view.iter().flat_map(|view| view.live()).map(|it| it.placement.clone()).collect()
    }

    /// The time by which values count as expired. By default it is the system's wall clock.
    fn expiry_time(&self) -> Wall {
        Wall(crate::health::now_ms())
    }

    /// The best estimate of the cluster time. By default it is the system's wall clock.
    #[doc(hidden)]
    fn cluster_time(&self) -> Wall {
        Wall(crate::health::now_ms())
    }

    /// What this node's own disk holds of a key, as `view` places it. Nobody else is asked.
    fn inspect(
        &self,
        view: Arc<View>,
        key: Key,
    ) -> impl Future<Output = Result<Inspection, ReadFailed>> + Send;

    /// What this node's own disk keeps for others; counting ends soon after `limit`.
    fn hints(&self, limit: Duration) -> impl Future<Output = Result<HintsHeld, ReadFailed>> + Send;

    /// Gives an operator's order to this node; ends once it is agreed on, or refused.
    fn order(&self, order: Order) -> impl Future<Output = Result<Agreed, Refusal>> + Send;

    /// How this node sees itself and the cluster.
    fn status(&self) -> NodeStatus;

    /// Collects a report from every node, without the ring. With `max_age`, callers share a view
    /// whose collection started at most that long before the call; `request` must then be the
    /// default. Returns `None` if the backend has no peers to query.
    fn cluster_view(
        &self,
        _request: CollectRequest,
        _max_age: Option<Duration>,
    ) -> impl Future<Output = Option<ClusterView>> + Send {
        async { None }
    }

    /// The IDs of the nodes that are known to run with `security.mode = "permissive"`.
    fn permissive_nodes(&self) -> Vec<String> {
        Vec::new()
    }

    /// By node ID, the vitals of this node and those that came with its peers' last reports.
    #[doc(hidden)]
    fn vitals(&self) -> BTreeMap<String, Vitals> {
        BTreeMap::new()
    }

    /// The cluster feature level, and why it has not risen.
    fn features(&self) -> FeatureReport {
        FeatureReport::default()
    }

    /// Why the node cannot serve now; none if it can. Asked often, by probes.
    fn not_ready(&self) -> Option<String>;

    /// Why a load balancer should not use the node. Unlike for [`Backend::not_ready`], a full disk is
    /// no reason, but not having reached a majority since the start is one.
    fn not_serving(&self) -> Option<String> {
        self.not_ready()
    }

    /// Why a serving node fails strict readiness: it is cut off, or rebuilding.
    #[doc(hidden)]
    fn disruption(&self) -> Option<String> {
        None
    }

    /// Notified whenever clients should reconnect, so that a load balancer gives them another node.
    #[doc(hidden)]
    fn disconnect_signal(&self) -> Option<Arc<Notify>> {
        None
    }

    /// Everything that the gossip shows: the body of `/debug/gossip`.
    fn gossip(&self) -> serde_json::Value;

    /// Whether the node's loops turn: none, or what stands still.
    fn stuck(&self) -> Option<String>;

    /// Where the calls of clients are counted.
    fn calls(&self) -> Arc<Calls>;

    /// The TLS settings and access rules that the services apply; by default none.
    #[doc(hidden)]
    fn security(&self) -> Option<Security> {
        None
    }

    /// Where the spans of requests go; by default nowhere.
    fn traces(&self) -> Traces {
        Traces::default()
    }

    /// Everything that the node counts: the body of `/metrics`.
    fn metrics(&self) -> Page;
}

/// How a request ended, with what gRPC reports in the response metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply {
    /// The outcome.
    pub outcome: Outcome,
    /// Whether a write without a context was acknowledged although it did not read, or was not
    /// stored by, a majority of its replicas.
    pub unchecked: bool,
}

impl Reply {
    pub(crate) fn of(it: FullReply) -> Self {
        Self { outcome: it.outcome, unchecked: it.unchecked }
    }

    fn into_full(self) -> FullReply {
        FullReply { unchecked: self.unchecked, ..FullReply::from(self.outcome) }
    }
}

impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, unchecked: false }
    }
}

/// Defines the methods that a private trait shares with [`Backend`], as calls of `$to::method`.
macro_rules! forward {
    (ClusterState to $to:ident) => { forward! { $to:
        cluster() -> Option<(ClusterId, u16)>;
        view() -> Option<Arc<View>>;
        placements() -> Vec<Arc<Placement>>;
        expiry_time() -> Wall;
        cluster_time() -> Wall;
        distance_micros() -> u64;
        status() -> NodeStatus;
        features() -> FeatureReport;
        vitals() -> BTreeMap<String, Vitals>;
    }};
    (DataPath to $to:ident) => { forward! { $to:
        put(op: Op, timeout: Duration, trace: Trace) -> impl Future<Output = FullReply> + Send;
        put_many(ops: Vec<Op>, timeout: Duration, trace: Trace)
            -> impl Future<Output = Vec<FullReply>> + Send;
        registers(requests: Vec<(register::Request, Trace)>, timeout: Duration)
            -> impl Future<Output = Vec<RegisterResult>> + Send;
        run_keyless(program: register::Program, time: register::Time, timeout: Duration)
            -> impl Future<Output = Option<Bytes>> + Send;
        empty_partitions(query: ProbeQuery, timeout: Duration)
            -> impl Future<Output = Vec<Partition>> + Send;
        scan_pool() -> Option<Arc<Semaphore>>;
    }};
    (Readiness to $to:ident) => { forward! { $to:
        not_ready() -> Option<String>;
        not_serving() -> Option<String>;
        disruption() -> Option<String>;
        stuck() -> Option<String>;
        reaches_majority() -> bool;
        disconnect_signal() -> Option<Arc<Notify>>;
    }};
    (Administration to $to:ident) => { forward! { $to:
        inspect(view: Arc<View>, key: Key)
            -> impl Future<Output = Result<Inspection, ReadFailed>> + Send;
        inspect_register(key: register::RegisterKey)
            -> impl Future<Output = Result<InspectRegisterResponse, RegisterError>> + Send;
        hints(limit: Duration) -> impl Future<Output = Result<HintsHeld, ReadFailed>> + Send;
        order(order: Order) -> impl Future<Output = Result<Agreed, Refusal>> + Send;
        cluster_view(request: CollectRequest, max_age: Option<Duration>)
            -> impl Future<Output = Option<ClusterView>> + Send;
        permissive_nodes() -> Vec<String>;
        gossip() -> serde_json::Value;
    }};
    (NodeApi to $to:ident) => { forward! { $to:
        security() -> Option<Security>;
        calls() -> Arc<Calls>;
        traces() -> Traces;
        metrics() -> Page;
    }};
    ($to:ident: $($method:ident($($name:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $method(&self, $($name: $type),*) -> $result { $to::$method(self, $($name),*) })*
    };
}
pub(crate) use forward;

/// Lets the servers run on an application's [`Backend`].
#[derive(Clone)]
pub(crate) struct Adapter<B>(pub(crate) B);

impl<B> std::ops::Deref for Adapter<B> {
    type Target = B;

    fn deref(&self) -> &B {
        &self.0
    }
}

impl<B: Backend> ClusterState for Adapter<B> {
    forward!(ClusterState to B);
}

impl<B: Backend> DataPath for Adapter<B> {
    forward!(DataPath to B);

    fn get(&self, op: Op, timeout: Duration, trace: Trace) -> impl Future<Output = Outcome> {
        self.0.run(op, timeout, trace)
    }

    fn get_each(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Trace,
    ) -> impl Stream<Item = (usize, Outcome)> {
        self.0.run_each(ops, timeout, trace)
    }

    async fn scan(&self, query: ScanQuery, timeout: Duration) -> Scanned {
        let (page, is_complete) = self.0.scan_filtered(query, timeout).await?;
        // A released backend does not tell whether the replicas agree.
        Ok((page, if is_complete { Agreement::Divergent } else { Agreement::Incomplete }))
    }

    async fn range(
        &self,
        partition: Partition,
        scan: RangeScan,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<MergedPage, Failure> {
        // A released backend reads only forward.
        if scan.direction == Direction::Backward {
            return Err(Failure::before(Reason::NotFounded));
        }
        let query = RangeQuery { partition, scan, consistency, allowance: Allowance::UNLIMITED };
        Ok(self.0.scan_filtered(query.as_scan(), timeout).await?.0)
    }
}

impl<B: Backend> Readiness for Adapter<B> {
    forward!(Readiness to B);
}

impl<B: Backend> Administration for Adapter<B> {
    forward!(Administration to B);
}

impl<B: Backend> NodeApi for Adapter<B> {
    forward!(NodeApi to B);
}
