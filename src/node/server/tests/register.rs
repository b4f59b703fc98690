//! Scans and ballots of registers, through the gRPC services of real nodes.

use std::time::Duration;

use bytes::Bytes;
use coterie_client::{Client, Options};
use coterie_proto::BallotsRequest;
use coterie_protocol::model::register::{Operation, RegisterKey, RegisterState, Request, Write};
use coterie_protocol::model::{Consistency, ScanFilter, ScanQuery};
use coterie_protocol::wire::FeatureLevel;

use super::cluster::{all_settings, start_node, until};
use crate::ports;
use crate::ports::node::{ClusterState as _, DataPath as _};
use crate::server::handle::NodeHandle;

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_scan_makes_an_expiry_final_and_the_raised_ballot_outlives_the_register() {
    let directory = tempfile::tempdir().unwrap();
    let settings = all_settings(directory.path());
    let nodes = [0, 1, 2].map(|i| start_node(&settings[i]));
    let is_ready = |it: &NodeHandle| {
        it.not_ready().is_none()
            && it.view().is_some_and(|it| it.feature_level() == FeatureLevel::NEWEST)
    };
    until("ready", &nodes.each_ref().map(|node| &node.handle), is_ready).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (handle, served) = (nodes[0].handle.clone(), ports::Settings::of(&settings[0]));
    let server =
        tokio::spawn(ports::grpc::serve(listener, handle.clone(), served, std::future::pending()));
    let client =
        Client::connect([&address], Options { timeout: PATIENCE, ..Options::default() }).unwrap();

    let ballots =
        |raise, ballot| client.ballots(0, raise, BallotsRequest { first_partition: 0, ballot });
    assert_eq!(ballots(true, u32::MAX).await.unwrap_err().reason(), "INVALID_REQUEST");
    ballots(true, 1 << 30).await.unwrap();
    let key = RegisterKey::new(b"lock").unwrap();
    let partition = key.partition(settings[0].replication.partitions);
    let set = Write::Set { kind: 0, value: "me".into(), ttl_ms: Some(1), keep_ttl: false };
    let request = Request::new(key, Operation::Write(set, None));
    let token = handle.registers(vec![(request, None)], PATIENCE).await.remove(0).unwrap().version;
    assert!(token >> 32 > 1 << 30);

    let written = handle.expiry_time().0;
    until("expired", &[&handle], |it| it.expiry_time().0 > written + 200).await;
    let mut scan = client.registers().scan("");
    while let Some(page) = scan.next().await.unwrap() {
        assert!(page.is_empty(), "{page:?}");
    }
    let query = ScanQuery {
        partition,
        after: Bytes::new(),
        bytes_max: 1 << 16,
        consistency: Consistency::Quorum,
        partial: false,
        filter: ScanFilter::default(),
    };
    let (stored, _) = handle.scan(query, PATIENCE).await.unwrap();
    let lock = stored.entries.iter().find(|(key, _)| key.bytes().ends_with(b"lock")).unwrap();
    assert_eq!(RegisterState::of(&lock.1).value, None);
    assert!(u64::from(ballots(false, 0).await.unwrap().ballot) >= token >> 32);

    server.abort();
    for node in nodes {
        tokio::task::spawn_blocking(move || node.stop()).await.unwrap();
    }
}
