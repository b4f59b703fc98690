//! Addresses that pass to other nodes. All clusters here have the same cluster ID.

use std::time::Duration;

use coterie::client::{Client, ErrorKind, Options, ScanOptions, SetEntry};
use coterie::proto::admin_client::AdminClient;
use coterie::proto::{MemberStatus, SetRequest, StatusRequest, StatusResponse};
use tonic::{Code, Request};
use tonic_types::StatusExt;

use crate::common::{PATIENCE, wait_until};
use crate::fake::{Fake, Server, kv, serve_many, settings};
use crate::ports::until_spawned;

type Node = (Fake, Server);

/// Nodes with the IDs `{prefix}0`, `{prefix}1` and so on.
async fn cluster(prefix: &str, count: usize) -> Vec<Node> {
    let nodes = serve_many(count).await;
    let ids: Vec<String> = (0..count).map(|at| format!("{prefix}{at}")).collect();
    introduce(&nodes, &ids);
    nodes
}

fn introduce(nodes: &[Node], ids: &[String]) {
    let member = |((_, server), id): (&Node, &String)| MemberStatus {
        node_id: id.clone(),
        client_address: server.address.clone(),
        home: true,
        ..MemberStatus::default()
    };
    for ((fake, _), id) in nodes.iter().zip(ids) {
        fake.state().status = Some(StatusResponse {
            node_id: id.clone(),
            cluster_id: "same".to_owned(),
            members: nodes.iter().zip(ids).map(member).collect(),
            ..StatusResponse::default()
        });
    }
}

/// Stops a node, and serves a node of another cluster at its address.
async fn hand_over((_, server): Node) -> Node {
    let Server { address, ended, stop } = server;
    drop(stop);
    ended.await.unwrap();
    until_spawned().await;
    let fake = Fake::default();
    fake.state().fingerprint = 1;
    let server = fake.serve_at(address.parse().unwrap(), settings()).await;
    let node = [(fake, server)];
    introduce(&node, &["twin".to_owned()]);
    let [node] = node;
    node
}

fn requests((fake, _): &Node) -> usize {
    let state = fake.state();
    state.asked.len() + state.batches.len() + state.scans
}

/// Writes until the node has served a request. No write may fail.
async fn write_until_used(client: &Client, node: &Node) {
    let before = requests(node);
    wait_until(PATIENCE, "the node is not used", async || {
        client.set("k", "v").await.unwrap();
        requests(node) > before
    })
    .await;
}

fn expecting<M>(id: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("coterie-expected-node", id.parse().unwrap());
    request
}

#[tokio::test]
async fn a_call_for_another_node_is_refused_before_it_starts() {
    let nodes = cluster("n", 1).await;
    let set = SetRequest { key: "k".into(), ..SetRequest::default() };
    let mut kv = kv(&nodes[0].1).await;
    let refusal = kv.set(expecting("n1", set.clone())).await.unwrap_err();
    let info = refusal.get_details_error_info().unwrap();
    assert_eq!((refusal.code(), &*info.reason), (Code::Unavailable, "WRONG_NODE"));
    assert_eq!((&*info.metadata["outcome"], &*info.metadata["retry"]), ("known", "safe"));
    assert_eq!(requests(&nodes[0]), 0);
    kv.set(expecting("n0", set)).await.unwrap();

    let mut admin = AdminClient::connect(format!("http://{}", nodes[0].1.address)).await.unwrap();
    assert!(admin.status(expecting("n1", StatusRequest {})).await.is_err());
    admin.status(expecting("n0", StatusRequest {})).await.unwrap();
}

#[tokio::test]
async fn a_learned_address_that_passes_to_a_twin_gets_no_request() {
    let mut nodes = cluster("n", 2).await;
    let client = Client::connect([&nodes[0].1.address], Options::default()).unwrap();
    write_until_used(&client, &nodes[1]).await;
    let twin = hand_over(nodes.remove(1)).await;
    for _ in 0..30 {
        client.set("k", "v").await.unwrap();
        client.set_many([SetEntry::set("k", "v")]).await.remove(0).unwrap();
        client.scan(ScanOptions::default()).next().await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(requests(&twin), 0);
}

#[tokio::test]
async fn a_given_address_that_passes_to_a_twin_is_an_error() {
    let mut nodes = cluster("n", 2).await;
    let client = Client::connect([&nodes[0].1.address], Options::default()).unwrap();
    write_until_used(&client, &nodes[1]).await;
    let twin = hand_over(nodes.remove(0)).await;
    for _ in 0..10 {
        client.set("k", "v").await.unwrap();
    }
    let other_twin = hand_over(nodes.remove(0)).await;
    let error = client.set("k", "v").await.unwrap_err();
    assert!(error.message().contains("different cluster"), "{error}");
    assert_eq!(requests(&twin) + requests(&other_twin), 0);
}

#[tokio::test]
async fn a_member_with_a_new_node_id_is_used_again_and_no_request_fails() {
    let nodes = cluster("n", 2).await;
    let client = Client::connect([&nodes[0].1.address], Options::default()).unwrap();
    write_until_used(&client, &nodes[1]).await;
    introduce(&nodes, &["n0".to_owned(), "wiped".to_owned()]);
    write_until_used(&client, &nodes[1]).await;
}

#[tokio::test]
async fn of_the_given_addresses_those_of_the_larger_cluster_are_used() {
    let mut nodes = cluster("n", 3).await;
    let twin = hand_over(nodes.remove(2)).await;
    let given = [&twin, &nodes[0], &nodes[1]].map(|(_, server)| server.address.clone());
    let client = Client::connect(given, Options::default()).unwrap();
    for _ in 0..10 {
        client.set("k", "v").await.unwrap();
    }
    assert_eq!(requests(&twin), 0);
}

#[tokio::test]
async fn given_addresses_that_are_split_evenly_between_clusters_are_an_error() {
    let (one, other) = (cluster("a", 1).await, cluster("b", 1).await);
    other[0].0.state().fingerprint = 1;
    let given = [&one[0].1.address, &other[0].1.address];
    let client = Client::connect(given, Options::default()).unwrap();
    let error = client.set("k", "v").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert_eq!(requests(&one[0]) + requests(&other[0]), 0);
}
