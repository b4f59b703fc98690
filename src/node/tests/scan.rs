//! Prefix scans through the gRPC service of real nodes.

use std::time::Duration;

use super::cluster::{all_settings, start_node, until};
use crate::base::types::Key;
use crate::client::{Client, Options, ScanOptions};
use crate::node::handle::NodeHandle;
use crate::ports;
use crate::ports::node::{ClusterState as _, DataPath as _};
use crate::protocol::model::quorum::Consistency;
use crate::protocol::model::scan::ProbeQuery;

/// Enough for two probes.
const PARTITIONS: u16 = 2048;
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_prefix_scan_finds_its_keys_in_order_between_nodes_with_different_thread_counts() {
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
    let options = Options { timeout: PATIENCE, ..Options::default() };
    let client = Client::connect([&address], options).unwrap();

    let mut keys: Vec<Key> = (0..10).map(|i| Key::new(format!("b/{i}")).unwrap()).collect();
    keys.sort_by_key(|key| (key.partition(PARTITIONS), key.clone()));
    for name in keys.iter().map(|key| key.bytes().clone()).chain(["a/1".into(), "b0".into()]) {
        client.set(name, vec![7u8; 2_000]).await.unwrap();
    }
    let deleted = keys.remove(4);
    client.delete(deleted.bytes().clone()).await.unwrap();

    let (partitions, consistency) = (0..PARTITIONS, Consistency::Quorum);
    let query = ProbeQuery { partitions, prefix: "b/".into(), consistency };
    let empty = handle.empty_partitions(query, PATIENCE).await;
    assert!(empty.len() >= usize::from(PARTITIONS) - 10, "{}", empty.len());

    for (keys_only, value_bytes) in [(false, 2_000), (true, 0)] {
        let options = ScanOptions { prefix: "b/".into(), keys_only, ..ScanOptions::default() };
        let (mut scan, mut found) = (client.scan(options), vec![]);
        while let Some(page) = scan.next().await.unwrap() {
            found.extend(page.entries.into_iter().map(|entry| (entry.key, entry.value.len())));
        }
        let expected: Vec<_> = keys.iter().map(|key| (key.bytes().clone(), value_bytes)).collect();
        assert_eq!(found, expected);
    }
    server.abort();
    for node in nodes {
        tokio::task::spawn_blocking(move || node.stop()).await.unwrap();
    }
}
