//! Scans through the gRPC service of real nodes, which have different numbers of workers.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds as _;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::Key;
use coterie_client::{Client, KeyOrder, Options, ScanOptions, registers};
use coterie_protocol::model::{Consistency, Direction, NameQuery, ProbeQuery, RangeScan};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use super::cluster::{all_settings, start_node, until};
use crate::ports;
use crate::ports::node::{ClusterState as _, DataPath as _};
use crate::server::handle::NodeHandle;

/// Enough for two probes.
const PARTITIONS: u16 = 2048;
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a test against the node with two workers, once the name indexes cover every partition.
async fn with_cluster(test: impl AsyncFnOnce(&Client, &NodeHandle)) {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = all_settings(directory.path());
    for (settings, threads) in settings.iter_mut().zip([2, 1, 4]) {
        (settings.replication.partitions, settings.runtime.threads) = (PARTITIONS, threads);
        settings.timeouts.request = PATIENCE;
    }
    let nodes = [0, 1, 2].map(|i| start_node(&settings[i]));
    let is_ready = |handle: &NodeHandle| {
        handle.not_ready().is_none() && handle.status().members.iter().all(|it| it.reachable)
    };
    until("ready", &nodes.each_ref().map(|node| &node.handle), is_ready).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (handle, served) = (nodes[0].handle.clone(), ports::Settings::of(&settings[0]));
    let server =
        tokio::spawn(ports::grpc::serve(listener, handle.clone(), served, std::future::pending()));
    let covered = async {
        let keys = Bytes::from("a")..Bytes::from("b");
        let scan = RangeScan { keys, direction: Direction::Forward, count_max: 1, bytes_max: 1 };
        for registers in [false, true] {
            let query = NameQuery { registers, scan: scan.clone(), consistency: Consistency::All };
            while handle.names(query.clone(), PATIENCE).await.covered.iter().count()
                < PARTITIONS.into()
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    tokio::time::timeout(PATIENCE, covered).await.expect("the indexes cover every partition");
    let options = Options { timeout: PATIENCE, ..Options::default() };
    test(&Client::connect([&address], options).unwrap(), &handle).await;
    server.abort();
    for node in nodes {
        tokio::task::spawn_blocking(move || node.stop()).await.unwrap();
    }
}

/// The keys of a scan with the sizes of their values, and its last page token.
async fn scan(client: &Client, options: ScanOptions) -> (Vec<(Bytes, usize)>, Bytes) {
    let (mut scan, mut found) = (client.scan(options), vec![]);
    while let Some(page) = scan.next().await.unwrap() {
        found.extend(page.entries.into_iter().map(|entry| (entry.key, entry.value.len())));
    }
    (found, scan.page_token().clone())
}

async fn register_keys(mut scan: registers::Scan) -> Vec<Bytes> {
    let mut found = vec![];
    while let Some(page) = scan.next().await.unwrap() {
        found.extend(page.into_iter().map(|entry| entry.key));
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn an_unsorted_scan_finds_its_keys_in_the_order_of_their_partitions() {
    with_cluster(async |client, handle| {
        let mut keys: Vec<Key> = (0..10).map(|i| Key::new(format!("b/{i}")).unwrap()).collect();
        keys.sort_by_key(|key| (key.partition(PARTITIONS), key.clone()));
        for name in keys.iter().map(|key| key.bytes().clone()).chain(["a/1".into(), "b0".into()]) {
            client.set(name, vec![7u8; 2_000]).await.unwrap();
        }
        client.delete(keys.remove(4).bytes().clone()).await.unwrap();

        let (partitions, consistency) = (0..PARTITIONS, Consistency::Quorum);
        let query = ProbeQuery { partitions, prefix: "b/".into(), consistency };
        let empty = handle.empty_partitions(query, PATIENCE).await;
        assert!(empty.len() >= usize::from(PARTITIONS) - 10, "{}", empty.len());

        for (keys_only, value_bytes) in [(false, 2_000), (true, 0)] {
            let options =
                ScanOptions { prefix: "b/".into(), keys_only, unsorted: true, ..<_>::default() };
            let expected: Vec<_> =
                keys.iter().map(|it| (it.bytes().clone(), value_bytes)).collect();
            assert_eq!(scan(client, options).await.0, expected);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn pages_in_key_order_match_a_model_for_any_bounds_direction_and_limit() {
    with_cluster(async |client, _| {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let name = |rng: &mut ChaCha8Rng| Bytes::from(format!("k/{}", rng.random_range(0..150)));
        let mut model = BTreeMap::new();
        for _ in 0..200 {
            // A few values fill a wave.
            let (key, bytes) = (name(&mut rng), if rng.random_ratio(1, 12) { 400_000 } else { 9 });
            if rng.random_ratio(1, 4) {
                client.delete(key.clone()).await.unwrap();
                model.remove(&key);
            } else {
                client.set(key.clone(), vec![7; bytes]).await.unwrap();
                model.insert(key, bytes);
            }
        }
        let all = ScanOptions { prefix: "k/".into(), ..ScanOptions::default() };
        assert_eq!(scan(client, all.clone()).await.0, Vec::from_iter(model.clone()));
        for _ in 0..24 {
            let [low, high]: [Bound<Bytes>; 2] = [(); 2].map(|()| match rng.random_range(0..4) {
                0 => Included(name(&mut rng)),
                1 => Excluded(name(&mut rng)),
                _ => Unbounded,
            });
            let split = |bound: &Bound<Bytes>| match bound.clone() {
                Included(key) => (Some(key), None),
                Excluded(key) => (None, Some(key)),
                Unbounded => (None, None),
            };
            let ((gte, gt), (lte, lt), reverse) = (split(&low), split(&high), rng.random());
            let key_order = Some(KeyOrder { gte, gt, lte, lt, reverse, groups: false });
            let mut options =
                ScanOptions { key_order, limit: rng.random_range(1..40), ..all.clone() };
            let bounds = (low, high);
            let mut expected = Vec::from_iter(model.clone());
            expected.retain(|(key, _)| bounds.contains(key));
            if reverse {
                expected.reverse();
            }
            let mut expected = expected.chunks(options.limit as usize);
            loop {
                let (page, token) = scan(client, options.clone()).await;
                assert_eq!(page, expected.next().unwrap_or_default(), "{options:?}");
                if token.is_empty() {
                    break;
                }
                options.page_token = token;
            }
            assert_eq!(expected.next(), None);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn each_group_with_a_live_item_is_listed_once_in_both_key_spaces() {
    with_cluster(async |client, _| {
        let registers = client.registers();
        client.set("g/plain", "").await.unwrap();
        registers.set("g/plain", "").await.unwrap();
        for (name, deleted) in [("g/c", 0), ("g/a", 2), ("g/empty", 3), ("g/b", 1)] {
            let (group, register_group) = (client.group(name), registers.group(name));
            for sort in ["0", "1", "2"] {
                group.set(sort, "").await.unwrap();
                register_group.set(sort, "").await.unwrap();
            }
            for sort in ["0", "1", "2"].into_iter().take(deleted) {
                group.delete(sort).await.unwrap();
                register_group.delete(sort).await.unwrap();
            }
        }
        let (ascending, after_a) =
            (KeyOrder { groups: true, ..<_>::default() }, Some("g/a".into()));
        for (order, expected) in [
            (ascending.clone(), &[("g/a", "2"), ("g/b", "1"), ("g/c", "0")][..]),
            (KeyOrder { reverse: true, gt: after_a, ..ascending }, &[("g/c", "2"), ("g/b", "2")]),
        ] {
            let key_order = Some(order.clone());
            let options = ScanOptions { prefix: "g/".into(), key_order, ..<_>::default() };
            let keys: Vec<_> = scan(client, options).await.0.into_iter().map(|it| it.0).collect();
            let item = |(group, sort): &(&str, &str)| {
                coterie_base::item::encode(group.as_bytes(), sort.as_bytes())
                    .unwrap()
                    .bytes()
                    .clone()
            };
            assert_eq!(keys, Vec::from_iter(expected.iter().map(item)));
            let names = expected.iter().map(|(group, sort)| format!("{group}{{{group}}}{sort}"));
            let found = register_keys(registers.scan("g/").in_key_order(order)).await;
            assert_eq!(found, Vec::from_iter(names));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn registers_with_a_hash_tag_come_last_unless_key_order_is_asked_for() {
    with_cluster(async |client, _| {
        let (registers, sorted) = (client.registers(), ["r/1", "r/2{t}", "r/3", "r/4{t}", "r/5"]);
        for name in sorted.into_iter().chain(["r", "r0"]) {
            registers.set(name, "").await.unwrap();
        }
        let by_default = ["r/1", "r/3", "r/5", "r/2{t}", "r/4{t}"];
        assert_eq!(register_keys(registers.scan("r/")).await, by_default);
        assert_eq!(register_keys(registers.scan("r/").limit(9).allow_torn()).await, sorted);
        assert_eq!(register_keys(registers.scan("r/").limit(1)).await, ["r/1"]);
        let error = registers.scan("r/").limit(9).next().await.unwrap_err();
        assert!(error.message().contains("could show half of a transaction"), "{error}");
    })
    .await;
}
