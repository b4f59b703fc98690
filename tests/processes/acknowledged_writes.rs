//! A write without a context replaces earlier acknowledged writes, through any node, and a late
//! attempt of an earlier request does not undo it.

use std::time::Duration;

use bytes::Bytes;
use coterie::client::{Client, Consistency, ReadOptions, SetEntry, WriteOptions};
use coterie::proto::SetRequest;
use coterie::proto::kv_client::KvClient;
use tonic::Code;

use crate::cluster::{Cluster, Threads};
use crate::common::wait_until;
use crate::metrics::Scrape;
use crate::process::Signal;

/// Keys that a node misses. With a replay window of 1, their hints take seconds to replay.
const MISSED_KEYS: usize = 2_000;
/// How many of them are deleted or overwritten as soon as the node is back.
const CHANGED_KEYS: usize = 40;
/// Time for a request to reach the socket of a paused node.
const DELIVERY: Duration = Duration::from_millis(200);
/// The limit for each wait.
const WITHIN: Duration = Duration::from_secs(30);
/// The response metadata of a write that could not read a majority of replicas first.
const UNCHECKED: &str = "coterie-unchecked";

/// All live values of a key, on any replica.
async fn values(client: &Client, key: &str) -> Vec<Bytes> {
    let consistency = Some(Consistency::All);
    let options = ReadOptions { consistency, all_siblings: true, ..ReadOptions::default() };
    let read = client.get_with(key.to_owned(), &options).await.unwrap();
    read.all.into_iter().map(|sibling| sibling.value).collect()
}

/// Deletes the key, or overwrites it with "new". Returns the values that it must have afterwards.
async fn change(client: &Client, key: &str, delete: bool) -> Vec<&'static str> {
    if delete {
        client.delete(key.to_owned()).await.unwrap();
        vec![]
    } else {
        client.set(key.to_owned(), "new").await.unwrap();
        vec!["new"]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_through_a_node_that_missed_the_previous_write_replaces_it() {
    let mut cluster = Cluster::start_with(3, "[hints]\nreplay_window = 1\n").await;
    cluster.kill(2);
    let key = |number: usize| format!("key/{number}");
    let client = cluster.client_of(0);
    for first in (0..MISSED_KEYS).step_by(250) {
        let entries = (first..first + 250).map(|number| SetEntry::set(key(number), "old"));
        for written in client.set_many(entries).await {
            written.unwrap();
        }
    }
    cluster.start_nodes([2]).await;

    let (returned, mut expected, mut missed) = (cluster.client_of(2), Vec::new(), 0);
    for number in 0..CHANGED_KEYS {
        // Unlike a read, an inspection does not trigger read repair.
        let held = returned.inspect(&cluster.address(2), key(number)).await.unwrap();
        missed += usize::from(held.own.is_none_or(|own| own.siblings.is_empty()));
        expected.push(change(&returned, &key(number), number % 2 == 0).await);
    }
    assert!(missed > 0, "hinted handoff was too fast: node-2 already had every key");

    cluster.wait_without_hints().await;
    for (number, expected) in expected.iter().enumerate() {
        assert_eq!(&values(&client, &key(number)).await, expected, "{}", key(number));
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_first_attempt_does_not_undo_a_later_write() {
    let mut cluster = Cluster::start_on(Threads::Mixed, 3).await;
    let clients = [0, 1, 2].map(|node| cluster.client_of(node));
    let cases = [(true, false), (false, false), (true, true), (false, true)];
    for (number, (delete, strict)) in (0..).zip(cases) {
        let key = format!("key/{number}");
        // Node 0 has one thread and node 1 has several.
        let (paused, other) = if delete == strict { (0, 1) } else { (1, 0) };
        cluster.signal(paused, Signal::STOP);
        let first = SetRequest {
            key: key.clone().into(),
            value: "old".into(),
            request_id: vec![number; 16].into(),
            strict,
            ..SetRequest::default()
        };
        let late = tokio::spawn(send(cluster.address(paused), first));
        tokio::time::sleep(DELIVERY).await;

        let (request_id, strict) = (Some([number; 16]), Some(strict));
        let retry = WriteOptions { request_id, strict, ..WriteOptions::default() };
        clients[other].set_with(key.clone(), "old", &retry).await.unwrap();
        let expected = change(&clients[2], &key, delete).await;

        cluster.signal(paused, Signal::CONT);
        late.await.unwrap();
        cluster.wait_ready().await;
        cluster.wait_without_hints().await;
        assert_eq!(values(&clients[2], &key).await, expected, "delete: {delete}, {strict:?}");
    }
    cluster.assert_running();
}

/// Sends a Set once, with the generated client. It must succeed. Returns its `UNCHECKED` metadata.
async fn send(address: String, request: SetRequest) -> Option<String> {
    let call = async {
        let mut client = KvClient::connect(format!("http://{address}")).await.unwrap();
        client.set(request).await.unwrap()
    };
    let response = tokio::time::timeout(WITHIN, call).await.expect("no response to a Set");
    response.metadata().get(UNCHECKED).map(|value| value.to_str().unwrap().to_owned())
}

/// `coterie_writes_unchecked_total`, summed over the running nodes.
async fn unchecked_writes(cluster: &Cluster) -> f64 {
    let mut total = 0.0;
    for node in cluster.running() {
        total += Scrape::of(cluster, node).await.value("coterie_writes_unchecked_total");
    }
    total
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_only_a_sloppy_write_succeeds_and_it_is_unchecked() {
    let mut cluster = Cluster::start(5).await;
    let located = cluster.client_of(0).locate(&cluster.address(0), "key").await.unwrap();
    let number = |name: &str| name.strip_prefix("node-").unwrap().parse::<usize>().unwrap();
    let replicas: Vec<usize> = located.homes.iter().map(|replica| number(&replica.name)).collect();
    // One node coordinates the write itself, and the other forwards it.
    let entry_nodes = [replicas[0], number(&located.fallbacks[0].name)];
    let set = || SetRequest {
        key: "key".into(),
        value: "value".into(),
        sloppy: true,
        ..SetRequest::default()
    };

    for node in entry_nodes {
        assert_eq!(send(cluster.address(node), set()).await, None, "through node-{node}");
    }
    assert!(unchecked_writes(&cluster).await < 0.5);

    cluster.kill_at_once(&replicas[1..]);
    for node in entry_nodes {
        // Until then, a node may forward the write to a dead replica.
        let has_noticed = async || {
            cluster.answer(node).await.members.iter().filter(|m| !m.reachable).count() >= 2
        };
        wait_until(WITHIN, &format!("node-{node} does not notice the failures"), has_noticed).await;
        let mut client =
            KvClient::connect(format!("http://{}", cluster.address(node))).await.unwrap();
        let refusal = client.set(SetRequest { sloppy: false, ..set() }).await.unwrap_err();
        assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
        assert!(refusal.message().contains("sloppy"), "{refusal}");
        let unchecked = send(cluster.address(node), set()).await;
        assert_eq!(unchecked.as_deref(), Some("true"), "through node-{node}");
    }
    let counted = unchecked_writes(&cluster).await;
    assert!((counted - 2.0).abs() < 0.5, "{counted} unchecked writes were counted");
    cluster.assert_running();
}
