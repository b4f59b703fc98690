//! A client that learns of the other nodes.

use std::time::Duration;

use coterie::client::{Client, Options};
use coterie::proto::{MemberStatus, StatusResponse};

use crate::common::wait_until;
use crate::fake::{Fake, Server, serve_many};

/// Nodes of one cluster that know of each other.
async fn cluster(name: &str, count: usize) -> Vec<(Fake, Server)> {
    let nodes = serve_many(count).await;
    let addresses: Vec<String> = nodes.iter().map(|node| node.1.address.clone()).collect();
    tell(&nodes, name, &addresses);
    nodes
}

/// Makes each node say that the members are at these addresses.
fn tell(nodes: &[(Fake, Server)], cluster: &str, addresses: &[String]) {
    let member = |address: &String| MemberStatus {
        node_id: format!("id of {address}"),
        client_address: address.clone(),
        ..MemberStatus::default()
    };
    for (fake, server) in nodes {
        fake.state().status = Some(StatusResponse {
            node_id: format!("id of {}", server.address),
            cluster_id: cluster.to_owned(),
            members: addresses.iter().map(member).collect(),
            ..StatusResponse::default()
        });
    }
}

fn client(address: &str, options: Options) -> Client {
    Client::connect([address], options).unwrap()
}

/// Below the 30 s after which a client refreshes its list of nodes anyway.
const WITHIN: Duration = Duration::from_secs(25);

/// Reads until `holds`. No read may fail.
async fn read_until(client: &Client, failure: &str, holds: impl Fn() -> bool) {
    let attempt = async || {
        client.get("k").await.unwrap();
        holds()
    };
    wait_until(WITHIN, failure, attempt).await;
}

fn asked(node: &(Fake, Server)) -> bool {
    !node.0.state().asked.is_empty()
}

#[tokio::test]
async fn a_client_that_was_given_one_address_uses_all_nodes_and_survives_the_first() {
    let mut nodes = cluster("one", 3).await;
    let client = client(&nodes[0].1.address, Options::default());
    read_until(&client, "the others are not used", || nodes.iter().all(asked)).await;
    assert_eq!(client.addresses().len(), 3);
    drop(nodes.remove(0));
    for _ in 0..50 {
        client.set("k", "v").await.unwrap();
    }
}

/// Makes each node say whether the last one only relays requests.
fn tell_relay(nodes: &[(Fake, Server)], relay: bool) {
    for (fake, _) in nodes {
        let mut state = fake.state();
        state.status.as_mut().unwrap().members.last_mut().unwrap().relay = relay;
    }
}

/// Three nodes, of which the last is joining, and a client that has learned of all.
async fn one_joining() -> (Vec<(Fake, Server)>, Client) {
    let nodes = cluster("one", 3).await;
    tell_relay(&nodes, true);
    let client = client(&nodes[0].1.address, Options::default());
    client.get("k").await.unwrap();
    wait_until(WITHIN, "the others are not known", async || client.addresses().len() == 3).await;
    nodes[0].0.state().asked.clear();
    (nodes, client)
}

#[tokio::test]
async fn a_node_that_would_only_relay_is_asked_when_no_other_answers() {
    let (mut nodes, client) = one_joining().await;
    for _ in 0..60 {
        client.get("k").await.unwrap();
    }
    let turns = nodes.iter().map(|node| node.0.state().asked.len());
    assert_eq!(turns.collect::<Vec<_>>(), [30, 30, 0]);
    nodes.drain(..2);
    wait_until(WITHIN, "the last is not used", async || {
        client.get("k").await.is_ok() && asked(&nodes[0])
    })
    .await;
}

#[tokio::test]
async fn a_node_that_has_joined_has_its_turns() {
    let (mut nodes, client) = one_joining().await;
    tell_relay(&nodes, false);
    // The client looks around sooner after a failure.
    drop(nodes.remove(1));
    wait_until(WITHIN, "it is not used", async || {
        client.get("k").await.is_ok() && asked(&nodes[1])
    })
    .await;
}

#[tokio::test]
async fn a_pinned_client_stays_with_what_it_was_given() {
    let nodes = cluster("one", 2).await;
    let client = client(&nodes[0].1.address, Options { pinned: true, ..Options::default() });
    for _ in 0..50 {
        client.get("k").await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    client.get("k").await.unwrap();
    assert!(!asked(&nodes[1]));
    assert_eq!(client.addresses(), [nodes[0].1.address.clone()]);
}

#[tokio::test]
async fn a_member_that_cannot_be_reached_or_is_of_another_cluster_is_not_used() {
    let nodes = cluster("one", 2).await;
    let foreign = cluster("another", 1).await;
    foreign[0].0.state().fingerprint = 1;
    let gone = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gone = gone.local_addr().unwrap().to_string();
    let mut addresses: Vec<String> = nodes.iter().map(|node| node.1.address.clone()).collect();
    addresses.extend([gone, foreign[0].1.address.clone(), "0.0.0.0:7400".to_owned()]);
    tell(&nodes, "one", &addresses);
    let client = client(&nodes[0].1.address, Options::default());
    read_until(&client, "the other is not used", || asked(&nodes[1])).await;
    assert_eq!(client.addresses(), addresses[..2]);
    assert!(!asked(&foreign[0]));
}

#[tokio::test]
async fn a_node_that_the_caller_knows_by_another_name_is_not_counted_twice() {
    let nodes = cluster("one", 2).await;
    let port = nodes[0].1.address.rsplit_once(':').unwrap().1;
    let client = client(&format!("localhost:{port}"), Options::default());
    read_until(&client, "the other is not used", || asked(&nodes[1])).await;
    assert_eq!(client.addresses(), [format!("localhost:{port}"), nodes[1].1.address.clone()]);
}

#[tokio::test]
async fn who_is_a_member_no_longer_is_forgotten_soon_after_a_failure() {
    let mut nodes = cluster("one", 3).await;
    let client = client(&nodes[0].1.address, Options::default());
    read_until(&client, "the others are not known", || client.addresses().len() == 3).await;
    let left: Vec<String> = nodes[..2].iter().map(|node| node.1.address.clone()).collect();
    tell(&nodes, "one", &left);
    drop(nodes.pop());
    read_until(&client, "it is not forgotten", || client.addresses() == left).await;
}
