//! Scans, backups and ballots on real nodes whose proposer died with a transaction half applied.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::Key;
use coterie_client::{Client, Consistency, FullPage, FullScan, Options, ScanOptions};
use coterie_proto::BallotsRequest;
use coterie_protocol::model::Record;
use coterie_protocol::model::register::{Ballot, Journal, RegisterKey, RegisterState, Value};
use coterie_protocol::wire::FeatureLevel;
use coterie_store as store;
use coterie_store::{Change, Durability, Space, Store as _, StoreOptions};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use super::cluster::{all_settings, start_node, until};
use crate::backup::online::back_up;
use crate::backup::{Backup, Method, Source, Writer};
use crate::config::Config;
use crate::ports;
use crate::ports::node::ClusterState as _;
use crate::server::handle::NodeHandle;
use crate::server::lifecycle::start::Node;

const PATIENCE: Duration = Duration::from_secs(60);
/// Enough for a full scan to probe for journals.
const PARTITIONS: u16 = 256;
/// The ballot of the dead proposer, and a higher one that a failed takeover has had promised.
const PROPOSER: Ballot = Ballot(1 << 30);
const PROMISED: Ballot = Ballot((1 << 30) + 5);
/// The journal of the first is read before any probe, and those of the others after one.
const GROUPS: [&str; 3] = ["b", "a", "large"];
/// The values that only the journal of `large` has. With them it takes 8 MiB.
const LARGE_VALUES: usize = 8;

type Contents = BTreeMap<Bytes, Bytes>;

struct Cluster {
    nodes: Vec<Node>,
    client: Client,
    server: JoinHandle<()>,
    directory: TempDir,
}

fn key(group: &str, sort: &str) -> RegisterKey {
    RegisterKey::new(format!("{group}{{{group}}}{sort}").as_bytes()).unwrap()
}

fn state(sequence: u32, bytes: Option<Bytes>) -> RegisterState {
    let value = bytes.map(|bytes| Value { kind: Value::PLAIN, bytes, expiry: None, margin_ms: 0 });
    RegisterState { stamp: PROPOSER.stamp(sequence), changed: PROPOSER.stamp(sequence), value }
}

fn transaction(group: &str) -> Vec<(RegisterKey, RegisterState)> {
    let set = |sort| (key(group, sort), state(2, Some("new".into())));
    let mut entries = ["applied", "created", "updated"].map(set).to_vec();
    entries.push((key(group, "deleted"), state(2, None)));
    if group == "large" {
        let value = state(2, Some(vec![7; 1 << 20].into()));
        entries.extend((0..LARGE_VALUES).map(|it| (key(group, &it.to_string()), value.clone())));
    }
    entries
}

fn after_transactions(groups: &[&str]) -> Contents {
    let entries = groups.iter().flat_map(|group| transaction(group));
    entries.filter_map(|(key, state)| Some((key.name(), state.value?.bytes))).collect()
}

fn half_applied(group: &str) -> Vec<Change> {
    let partition = key(group, "").partition(PARTITIONS);
    let put = |key: &Key, record: Record| Change {
        space: Space::Records,
        key: [&partition.0.to_be_bytes()[..], key.bytes()].concat().into(),
        value: Some(record.seal(partition, key).stored().clone()),
    };
    let item = |sort, sequence, value: &'static str| {
        put(key(group, sort).stored(), state(sequence, Some(value.into())).to_record())
    };
    let journal =
        Journal { entries: transaction(group), ..Journal::default() }.to_commit(PROPOSER.stamp(3));
    vec![
        item("applied", 2, "new"),
        item("deleted", 1, "old"),
        item("updated", 1, "old"),
        put(RegisterKey::journal().stored(), journal),
        put(&RegisterKey::promise(), PROMISED.promise()),
    ]
}

async fn start_nodes(settings: &[Config]) -> Vec<Node> {
    let nodes: Vec<_> = settings.iter().map(start_node).collect();
    let is_ready = |it: &NodeHandle| {
        it.not_ready().is_none()
            && it.view().is_some_and(|it| it.feature_level() == FeatureLevel::NEWEST)
    };
    until("ready", &nodes.iter().map(|node| &node.handle).collect::<Vec<_>>(), is_ready).await;
    nodes
}

async fn stop_nodes(nodes: Vec<Node>) {
    let stopping = nodes.into_iter().map(|node| tokio::task::spawn_blocking(move || node.stop()));
    futures_util::future::try_join_all(stopping).await.unwrap();
}

/// The last tasks of a stopped node hold the lock of its engine until they are dropped.
async fn commit_to_stopped(Config { node, .. }: &Config, changes: &[Change]) {
    let (options, began) = (StoreOptions { cache_bytes: 1 << 20, min_free: 0 }, Instant::now());
    loop {
        match store::open(&node.data, &node.name, &options) {
            Ok(opened) => return opened.store.commit(changes, Durability::Fsync).unwrap(),
            Err(error) => assert!(began.elapsed() < PATIENCE, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

impl Cluster {
    /// Each replica has a half-applied transaction in each of the [`GROUPS`], and no partition has a proposer.
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = all_settings(directory.path());
        for node in &mut settings {
            node.replication.partitions = PARTITIONS;
        }
        stop_nodes(start_nodes(&settings).await).await;
        let changes = GROUPS.map(half_applied).concat();
        for node in &settings {
            commit_to_stopped(node, &changes).await;
        }
        let nodes = start_nodes(&settings).await;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let served = ports::Settings::of(&settings[0]);
        let serving =
            ports::grpc::serve(listener, nodes[0].handle.clone(), served, std::future::pending());
        let server = tokio::spawn(serving);
        let options = Options { timeout: PATIENCE, ..Options::default() };
        Self { nodes, client: Client::connect([&address], options).unwrap(), server, directory }
    }

    fn scan(&self, prefix: &'static str, consistency: Consistency) -> FullScan {
        let consistency = Some(consistency);
        let options = ScanOptions { prefix: prefix.into(), consistency, ..ScanOptions::default() };
        FullScan::new(&self.client, options)
    }

    async fn stop(self) {
        self.server.abort();
        stop_nodes(self.nodes).await;
    }
}

async fn contents(mut scan: FullScan) -> Contents {
    let mut contents = Contents::new();
    while let Some(page) = scan.next().await.unwrap() {
        if let FullPage::Registers(page) = page {
            contents.extend(page.entries.into_iter().map(|entry| (entry.key, entry.value)));
        }
    }
    contents
}

/// Compares without printing large values.
#[track_caller]
fn assert_same(found: &Contents, expected: &Contents) {
    assert_eq!(found.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
    for (name, value) in found {
        assert!(*value == expected[name], "{name:?} has another value");
    }
}

fn assert_half_applied(found: &Contents, groups: &[&str]) {
    let halves = [("applied", "new"), ("deleted", "old"), ("updated", "old")];
    let of_group = |group: &&str| halves.map(|(sort, it)| (key(group, sort).name(), it.into()));
    assert_same(found, &groups.iter().flat_map(of_group).collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_backup_has_the_cluster_complete_its_half_applied_transactions() {
    let partitions = GROUPS.map(|group| key(group, "").partition(PARTITIONS).ordinary().0);
    assert!(partitions[0] < 64 && partitions[1] > 100, "{partitions:?}");
    let cluster = Cluster::start().await;
    assert_half_applied(&contents(cluster.scan("", Consistency::One)).await, &GROUPS);

    let mut request = BallotsRequest::default();
    for _ in 0..2 {
        let done = cluster.client.ballots(0, false, request).await.unwrap();
        request = BallotsRequest { first_partition: done.next_partition, ballot: done.ballot };
    }
    assert_eq!(request.ballot, PROMISED.0, "a journal hides the promise that follows it");

    let path = cluster.directory.path().join("backup");
    let source = Source {
        method: Method::Salvage,
        cluster_name: String::new(),
        cluster_id: String::new(),
        partitions: PARTITIONS,
        node_ids: vec![],
        cluster_fingerprint: None,
        all_node_ids: None,
    };
    let writer = Writer::create(&path, source).unwrap();
    back_up(&cluster.client, PATIENCE, writer, |_, _| {}).await.unwrap();
    let backup = Backup::open(&path).unwrap();
    let saved = backup.entries().map(Result::unwrap);
    let saved = saved.map(|it| (it.name().to_vec().into(), it.values[0].bytes.clone()));
    assert_same(&saved.collect(), &after_transactions(&GROUPS));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_scan_of_a_prefix_completes_its_transactions_and_a_partial_scan_needs_no_majority() {
    let mut cluster = Cluster::start().await;
    let found = contents(cluster.scan("a", Consistency::Quorum)).await;
    assert_same(&found, &after_transactions(&["a"]));
    let group = FullScan::of_group(&cluster.client, b"b", ScanOptions::default());
    assert_same(&contents(group).await, &after_transactions(&["b"]));

    stop_nodes(cluster.nodes.split_off(1)).await;
    let mut scan = cluster.scan("large", Consistency::Quorum);
    let [_, gaps] = scan.allow_partial();
    assert_half_applied(&contents(scan).await, &["large"]);
    assert_eq!(gaps.lock().unwrap().incomplete.len(), usize::from(PARTITIONS));
    cluster.stop().await;
}
