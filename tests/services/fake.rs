//! A node that lives in memory and does what a test tells it to.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie::client::{Client, Options};
use coterie::proto::kv_client::KvClient;
use coterie::proto::{
    ClusterView, CollectRequest, InspectRegisterResponse, MemberStatus, NodeReport, StatusResponse,
};
use coterie_base::metrics::Page;
use coterie_base::{
    Actor, Boot, ClusterId, Dot, Key, Mono, NodeId, NodeName, Now, Partition, RequestId, Stamp,
    TraceContext, Wall,
};
use coterie_health::top::merge::Reports;
use coterie_health::top::slow_log::SlowLog;
use coterie_health::top::traffic::Traffic;
use coterie_node::ports;
use coterie_node::ports::calls::Calls;
use coterie_node::ports::held_hints::{HintsHeld, TargetHints};
use coterie_node::ports::node::{
    Administration, ClusterState, DataPath, NodeApi, PolicyFailure, Readiness, Scanned, Trace,
};
use coterie_node::ports::{Pool, Settings};
use coterie_node::security::Security;
use coterie_node::telemetry::Traces;
use coterie_protocol::control::{
    AdminCommand, Agreed, FeatureReport, PolicyChange, PolicyRefused, Refusal,
};
use coterie_protocol::model::register::{
    Claim, Place, Program, RegisterError, RegisterKey, RegisterResult, Reservation, Time,
};
use coterie_protocol::model::{
    Action, Agreement, Clocks, Consistency, Content, Failure, Listing, NameQuery, Op, Outcome,
    ProbeQuery, RangeScan, ReadOutcome, Reason, Receipt, Record, ScanQuery, Sibling, VersionVector,
    VisibleSibling, register,
};
use coterie_protocol::ring::{Member, Placement, View};
use coterie_protocol::step::{MergedPage, ReadFailed};
use coterie_protocol::worker::inspect::{Inspection, StoredCopy};
use futures_util::stream::{self, Stream, StreamExt as _};
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::common::{PATIENCE, wait_until};
use crate::ports::free_address;

pub const CLUSTER: ClusterId = ClusterId(7);
pub const PARTITIONS: u16 = 16;
/// A delay or a timeout that no test outlasts.
pub const FOREVER: Duration = Duration::from_secs(3_600);

/// A shared node: clones see the same.
#[derive(Clone, Default)]
pub struct Fake {
    state: Arc<Mutex<State>>,
    /// Where the spans of requests go.
    pub traces: Traces,
    calls: Arc<Calls>,
    /// A test can set it before the node serves.
    pub pool: Arc<OnceLock<Arc<Pool>>>,
    top: Arc<Top>,
    released: CancellationToken,
}

/// Where the services record keys and slow requests.
struct Top {
    traffic: Traffic,
    slow: Arc<SlowLog>,
}

impl Default for Top {
    fn default() -> Self {
        Self { traffic: Traffic::new(Instant::now()), slow: Arc::<SlowLog>::default() }
    }
}

#[derive(Default)]
pub struct State {
    pub records: BTreeMap<Bytes, Record>,
    /// What each op ends with, if not by being done.
    pub fails_with: Option<Failure>,
    /// What the next op of a key ends with.
    pub fail_once: BTreeMap<Bytes, Failure>,
    /// How many ops each batch had.
    pub batches: Vec<usize>,
    /// Ops wait for this long.
    pub delay: Duration,
    /// Ops of these keys wait for this long instead.
    pub slow_keys: BTreeMap<Bytes, Duration>,
    /// How many ops have begun.
    pub begun: usize,
    /// What was asked, in order.
    pub asked: Vec<(Op, Duration, Option<TraceContext>)>,
    /// Whether the cluster is not bootstrapped.
    pub unbootstrapped: bool,
    pub not_ready: Option<String>,
    pub stuck: Option<String>,
    /// What it says of itself and the cluster, if not what every fake says.
    pub status: Option<StatusResponse>,
    /// Nodes of one cluster share it.
    pub fingerprint: u128,
    /// Its view of the ring, if not that of four members.
    pub ring: Option<Arc<View>>,
    /// What it collects, if more than its own status.
    pub cluster_view: Option<ClusterView>,
    pub scans: usize,
    /// Whether the store cannot be read.
    pub unreadable: bool,
    /// The admin commands that were given, in order.
    pub admin_commands: Vec<AdminCommand>,
    /// What the next order ends with; none: it is never answered.
    pub command_ends: Option<Result<Agreed, Refusal>>,
    /// Scans of partitions from this one on fail.
    pub scans_fail_from: Option<u16>,
    stamp: u64,
}

/// A running server; it stops when dropped.
pub struct Server {
    pub address: String,
    pub ended: tokio::task::JoinHandle<()>,
    pub stop: oneshot::Sender<()>,
}

impl Server {
    /// Spawns `serve` with a listener and its shutdown signal.
    pub async fn start<F: Future<Output = ()> + Send + 'static>(
        address: SocketAddr,
        serve: impl FnOnce(TcpListener, oneshot::Receiver<()>) -> F,
    ) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (stop, stopped) = oneshot::channel();
        Self { address, ended: tokio::spawn(serve(listener, stopped)), stop }
    }
}

pub fn settings() -> Settings {
    Settings {
        value_bytes_max: 1000,
        request_timeout: Duration::from_secs(5),
        in_flight_max: 100,
        scan_patience: Duration::from_secs(60),
        connections_max: 100,
        sample_ratio: 0.0,
        slow_request: FOREVER,
        grace: Duration::from_millis(200),
    }
}

impl Fake {
    pub async fn serve(&self) -> Server {
        self.serve_with(settings()).await
    }

    pub async fn serve_with(&self, settings: Settings) -> Server {
        self.serve_at(free_address(), settings).await
    }

    pub async fn serve_at(&self, address: SocketAddr, settings: Settings) -> Server {
        let node = self.clone();
        Server::start(address, |listener, stopped| async move {
            ports::grpc::serve(listener, node, settings, async { stopped.await.unwrap_or(()) })
                .await;
        })
        .await
    }

    /// A server, and a generated client that is connected to it.
    pub async fn serve_kv(&self) -> (Server, KvClient<Channel>) {
        let server = self.serve().await;
        let kv = kv(&server).await;
        (server, kv)
    }

    /// A server, and a client of it with default options.
    pub async fn serve_client(&self) -> (Server, Client) {
        let server = self.serve().await;
        let client = Client::connect([&server.address], Options::default()).unwrap();
        (server, client)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Ends the delays of all operations, including later ones.
    pub fn release(&self) {
        self.released.cancel();
    }

    /// Makes operations fail, and scans of partitions from `first` on.
    pub fn fail_scans(&self, first: u16, failure: Failure) {
        let mut state = self.state();
        (state.scans_fail_from, state.fails_with) = (Some(first), Some(failure));
    }

    pub fn failing(failure: Failure) -> Self {
        let fake = Self::default();
        fake.state().fails_with = Some(failure);
        fake
    }

    pub fn put(&self, key: &str, value: &str) {
        let op = Op::set(Key::new(key.to_owned()).unwrap(), value.to_owned().into(), QUORUM);
        self.state().apply(&op);
    }

    /// Adds a value that its writer had not seen the others for.
    pub fn put_sibling(&self, key: &str, value: &str) {
        let mut state = self.state();
        state.stamp += 1;
        let sibling = Sibling {
            dot: Dot::new(Actor(100 + state.stamp), Stamp(state.stamp << 16)),
            content: Content::Value(value.to_owned().into()),
            expiry: None,
            request: None,
        };
        let record = state.records.entry(key.to_owned().into()).or_default();
        *record = record.write(&VersionVector::default(), sibling);
    }

    pub fn request_ids(&self) -> Vec<RequestId> {
        let state = self.state();
        let id = |op: &Op| match &op.action {
            Action::Put(put) => put.request,
            Action::Get => None,
        };
        state.asked.iter().filter_map(|asked| id(&asked.0)).collect()
    }
}

pub const QUORUM: Consistency = Consistency::Quorum;

impl State {
    fn apply(&mut self, op: &Op) -> Outcome {
        let record = self.records.get(op.key.bytes()).cloned().unwrap_or_default();
        let Action::Put(put) = &op.action else { return read(&record) };
        self.stamp += 1;
        let dot = Dot::new(Actor(1), Stamp(self.stamp << 16));
        let content = put.value.clone().map_or(Content::Tombstone, Content::Value);
        let expiry = put.ttl_ms.map(|ttl| Wall(wall() + ttl));
        let base = put.context.clone().unwrap_or_else(|| record.context());
        let record = record.write(&base, Sibling { dot, content, expiry, request: put.request });
        let seen = record.context();
        self.records.insert(op.key.bytes().clone(), record);
        let replicas = vec![NodeName::new("node-0").unwrap(), NodeName::new("node-1").unwrap()];
        let hints = vec![];
        Outcome::Written(Receipt {
            dot,
            seen,
            partial: false,
            homes: replicas,
            hints,
            placement: 1,
            unchecked: false,
        })
    }
}

fn read(record: &Record) -> Outcome {
    let visible = record.visible(Wall(wall())).into_iter().map(|sibling| VisibleSibling {
        value: sibling.value().unwrap().clone(),
        dot: sibling.dot,
        expiry: sibling.expiry,
    });
    let (visible, seen) = (visible.collect(), record.context());
    Outcome::Read(ReadOutcome { visible, seen, conflict: record.conflict(Wall(wall())) })
}

fn wall() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    u64::try_from(since.as_millis()).unwrap()
}

impl Fake {
    async fn run(&self, op: Op, timeout: Duration, trace: Trace) -> Outcome {
        let delay = {
            let mut state = self.state();
            state.begun += 1;
            state.slow_keys.get(op.key.bytes()).copied().unwrap_or(state.delay)
        };
        if delay.is_zero() {
            // A timer would cost each key of a batch a tick, and a large batch its attempt timeout.
            tokio::task::yield_now().await;
        } else {
            self.released.run_until_cancelled(tokio::time::sleep(delay)).await;
        }
        let mut state = self.state();
        state.asked.push((op.clone(), timeout, trace));
        let once = state.fail_once.remove(op.key.bytes());
        match once.or_else(|| state.fails_with.clone()) {
            Some(failure) => Outcome::Failed(failure),
            None => state.apply(&op),
        }
    }

    async fn run_many(&self, ops: Vec<Op>, timeout: Duration, trace: Trace) -> Vec<Outcome> {
        self.state().batches.push(ops.len());
        let mut outcomes = Vec::new();
        for op in ops {
            outcomes.push(self.run(op, timeout, trace).await);
        }
        outcomes
    }
}

/// The fake node has ordinary keys only.
const NO_REGISTERS: RegisterError = RegisterError::NotStarted(register::Refusal::NotBootstrapped);

impl DataPath for Fake {
    async fn get(&self, op: Op, timeout: Duration, trace: Trace) -> Outcome {
        self.run(op, timeout, trace).await
    }

    fn get_each(
        &self,
        ops: Vec<Op>,
        timeout: Duration,
        trace: Trace,
    ) -> impl Stream<Item = (usize, Outcome)> {
        let all = stream::once(self.run_many(ops, timeout, trace));
        all.flat_map(|outcomes| stream::iter(outcomes.into_iter().enumerate()))
    }

    async fn put(&self, op: Op, timeout: Duration, trace: Trace) -> Outcome {
        self.run(op, timeout, trace).await
    }

    async fn put_many(&self, ops: Vec<Op>, timeout: Duration, trace: Trace) -> Vec<Outcome> {
        self.run_many(ops, timeout, trace).await
    }

    async fn registers(
        &self,
        requests: Vec<(register::Request, Trace)>,
        _: Duration,
    ) -> Vec<RegisterResult> {
        vec![Err(NO_REGISTERS); requests.len()]
    }

    async fn reserve(&self, claims: &[Claim]) -> Vec<Reservation> {
        vec![Reservation::NoProposer; claims.len()]
    }

    fn release(&self, _: Vec<Place>) {}

    async fn run_keyless(&self, _: Program, _: Time, _: Duration) -> Option<Bytes> {
        None
    }

    /// Pages of two entries, so that most partitions have several.
    async fn scan(&self, query: ScanQuery, _: Duration) -> Scanned {
        let ScanQuery { partition, after, .. } = query;
        let mut state = self.state();
        state.scans += 1;
        if state.scans_fail_from.is_some_and(|from| partition.0 >= from) {
            return Err(state.fails_with.clone().unwrap());
        }
        let records = state.records.iter().map(|(k, r)| (Key::new(k.clone()).unwrap(), r.clone()));
        let inside = records.filter(|(key, _)| key.partition(PARTITIONS) == partition);
        let mut behind = inside.filter(|(key, _)| *key.bytes() > after).peekable();
        let entries: Vec<_> = behind.by_ref().take(2).collect();
        let more = behind.peek().is_some();
        let next = entries.last().filter(|_| more).map(|(key, _)| key.clone());
        Ok((MergedPage { entries, next }, Agreement::Divergent))
    }

    async fn range(
        &self,
        partition: Partition,
        scan: RangeScan,
        _: Consistency,
        _: Duration,
    ) -> Result<MergedPage, Failure> {
        let state = self.state();
        let key = |bytes: &Bytes| Key::new(bytes.clone()).unwrap();
        let keys = state.records.keys().filter(|it| key(it).partition(PARTITIONS) == partition);
        let inside = keys.filter(|it| scan.keys.contains(*it)).map(|it| (it.clone(), Bytes::new()));
        let page = scan.page_of(inside);
        let entries: Vec<_> =
            page.entries.iter().map(|it| (key(&it.0), state.records[&it.0].clone())).collect();
        let next = entries.last().filter(|_| !page.done).map(|(key, _)| key.clone());
        Ok(MergedPage { entries, next })
    }

    /// It has no index.
    async fn names(&self, _: NameQuery, _: Duration) -> Listing {
        Listing::default()
    }

    async fn empty_partitions(&self, _: ProbeQuery, _: Duration) -> Vec<Partition> {
        Vec::new()
    }

    fn pool(&self) -> &Arc<Pool> {
        self.pool.get_or_init(|| Pool::new(1 << 30, 0))
    }

    fn traffic(&self) -> &Traffic {
        &self.top.traffic
    }

    fn slow_log(&self) -> &Arc<SlowLog> {
        &self.top.slow
    }
}

impl ClusterState for Fake {
    fn cluster(&self) -> Option<(ClusterId, u16)> {
        let unbootstrapped = self.state().unbootstrapped;
        (!unbootstrapped).then_some((CLUSTER, PARTITIONS))
    }

    fn view(&self) -> Option<Arc<View>> {
        if let Some(ring) = self.state().ring.clone() {
            return Some(ring);
        }
        let (cluster, partitions) = self.cluster()?;
        let name = |name: &str| NodeName::new(name).unwrap();
        let zone = |name: &str| format!("zone-{name}");
        let member = |text| Member { name: name(text), zone: zone(text), weight: 1 };
        let members = ["node-0", "node-1", "node-2", "node-3"].map(member);
        let placement = Placement::bootstrap(members.into(), 3, partitions);
        let ids = BTreeMap::from([(name("node-0"), NodeId(1))]);
        let view = View::new(NodeId(1), name("node-0"), Boot(1), cluster, Arc::new(placement), ids);
        Some(Arc::new(view.with_fingerprint(self.state().fingerprint)))
    }

    fn status(&self) -> StatusResponse {
        if let Some(status) = self.state().status.clone() {
            return status;
        }
        let not_ready = self.state().not_ready.clone();
        let member = MemberStatus { name: "node-1".to_owned(), ..MemberStatus::default() };
        StatusResponse {
            name: "node-0".to_owned(),
            replicas: 3,
            ready: not_ready.is_none(),
            not_ready_because: not_ready.unwrap_or_default(),
            members: vec![member],
            ..StatusResponse::default()
        }
    }

    fn placements(&self) -> Vec<Arc<Placement>> {
        self.view().iter().map(|view| view.newest().placement.clone()).collect()
    }

    fn expiry_time(&self) -> Wall {
        Wall(wall())
    }

    fn clocks(&self) -> Clocks {
        let wall = wall();
        Clocks::of(self.view().as_deref(), Now { mono: Mono(wall * 1000), wall: Wall(wall) })
    }

    fn cluster_time(&self) -> Wall {
        Wall(wall())
    }

    fn distance_micros(&self) -> u64 {
        0
    }

    fn features(&self) -> FeatureReport {
        FeatureReport::default()
    }

    fn report(&self) -> NodeReport {
        NodeReport { status: Some(self.status()), ..NodeReport::default() }
    }

    fn last_reports(&self) -> BTreeMap<String, NodeReport> {
        BTreeMap::new()
    }
}

impl Readiness for Fake {
    fn not_ready(&self) -> Option<String> {
        self.state().not_ready.clone()
    }

    fn wait_for_witness(&self) -> Option<String> {
        None
    }

    fn stuck(&self) -> Option<String> {
        self.state().stuck.clone()
    }

    fn not_serving(&self) -> Option<String> {
        self.not_ready()
    }

    fn disruption(&self) -> Option<String> {
        None
    }

    fn is_loading(&self) -> bool {
        false
    }

    fn reaches_majority(&self) -> bool {
        true
    }

    fn disconnect_signal(&self) -> Option<Arc<Notify>> {
        None
    }
}

impl Administration for Fake {
    /// The record is its own copy; what is under `damaged` is damaged, and kept for node-1 whole.
    async fn inspect(&self, view: Arc<View>, key: Key) -> Result<Inspection, ReadFailed> {
        let state = self.state();
        if state.unreadable {
            return Err(ReadFailed);
        }
        let partition = key.partition(view.partitions());
        let whole =
            |record: &Record| StoredCopy::Whole(record.seal(partition, &key), record.clone());
        let stored = state.records.get(key.bytes()).map_or(StoredCopy::Absent, whole);
        let damaged = key.bytes() == "damaged";
        let hints =
            if damaged { vec![(NodeName::new("node-1").unwrap(), stored.clone())] } else { vec![] };
        let own = if damaged { StoredCopy::Damaged } else { stored };
        let replica = view.newest().replicas(partition).contains(&0);
        Ok(Inspection { partition, home: replica, rebuilding: damaged, own, hints })
    }

    async fn hints(&self, _: Duration) -> Result<HintsHeld, ReadFailed> {
        if self.state().unreadable {
            return Err(ReadFailed);
        }
        let target = NodeName::new("node-1").unwrap();
        let oldest_write = Some(Wall(1_700_000_000_000));
        let held = TargetHints { target, hints: 3, bytes: 210, damaged: 1, oldest_write };
        Ok(HintsHeld { targets: vec![held], complete: false })
    }

    async fn admin_command(&self, command: AdminCommand) -> Result<Agreed, Refusal> {
        let ends = {
            let mut state = self.state();
            state.admin_commands.push(command);
            state.command_ends.clone()
        };
        match ends {
            Some(ends) => ends,
            None => std::future::pending().await,
        }
    }

    fn gossip(&self) -> serde_json::Value {
        serde_json::json!({
            "node": "node-0",
            "differences": [],
            "members": [{"name": "node-1", "state": "alive"}],
        })
    }

    async fn inspect_register(
        &self,
        _: RegisterKey,
    ) -> Result<InspectRegisterResponse, RegisterError> {
        Err(NO_REGISTERS)
    }

    async fn change_policy(&self, _: PolicyChange) -> Result<(), PolicyFailure> {
        Err(PolicyFailure::Refused(PolicyRefused::NotConfirmed))
    }

    async fn accept_rollback(&self) -> Result<Vec<coterie::proto::AcceptedRollback>, String> {
        Ok(Vec::new())
    }

    async fn cluster_view(&self, _: CollectRequest, _: Option<Duration>) -> ClusterView {
        let view = self.state().cluster_view.clone();
        view.unwrap_or_else(|| ClusterView { status: Some(self.status()), ..Default::default() })
    }

    async fn top(&self) -> Arc<Reports> {
        Arc::default()
    }
}

impl NodeApi for Fake {
    fn security(&self) -> Option<Security> {
        None
    }

    fn calls(&self) -> Arc<Calls> {
        self.calls.clone()
    }

    fn traces(&self) -> Traces {
        self.traces.clone()
    }

    fn metrics(&self) -> Page {
        let mut page = Page::default();
        self.calls.write(&mut page);
        page
    }
}

pub async fn kv(server: &Server) -> KvClient<Channel> {
    KvClient::connect(format!("http://{}", server.address)).await.unwrap()
}

pub async fn channel(server: &Server) -> Channel {
    Channel::from_shared(format!("http://{}", server.address)).unwrap().connect().await.unwrap()
}

pub fn not_reached(maybe_applied: bool) -> Failure {
    let names = |names: &[&str]| names.iter().map(|name| NodeName::new(name).unwrap()).collect();
    Failure {
        reason: Reason::QuorumNotReached,
        needed: 2,
        reached: names(&["node-0"]),
        missing: names(&["node-1", "node-2"]),
        maybe_applied,
        sloppy_would_work: false,
        zone_shortage: None,
    }
}

pub async fn until_begun(node: &Fake, requests: usize) {
    let begun = async || node.state().begun >= requests;
    wait_until(PATIENCE, &format!("{requests} requests have not begun"), begun).await;
}

/// Independent nodes, each with a running server.
pub async fn serve_many(count: usize) -> Vec<(Fake, Server)> {
    let mut nodes = Vec::new();
    for _ in 0..count {
        let fake = Fake::default();
        let server = fake.serve().await;
        nodes.push((fake, server));
    }
    nodes
}
