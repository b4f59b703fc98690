//! A client that sends each key to one of its replicas. Every fake has four members and N = 3.

use std::time::Duration;

use bytes::Bytes;
use coterie::client::{Client, ClientBuilder, Options, SetEntry};
use coterie::proto::{MemberStatus, StatusResponse};
use coterie_base::Key;
use coterie_node::ports::Settings;
use coterie_node::ports::node::ClusterState as _;

use crate::common::wait_until;
use crate::fake::{Fake, PARTITIONS, Server, not_reached, settings};

type Node = (Fake, Server);

const WITHIN: Duration = Duration::from_secs(20);
const KEY: &str = "key";

/// Four nodes that report the members as `edit` leaves them.
async fn cluster(edit: impl Fn(&mut [MemberStatus])) -> Vec<Node> {
    let mut nodes = Vec::new();
    for _ in 0..4 {
        let fake = Fake::default();
        let server = fake.serve_with(Settings { in_flight_max: 10_000, ..settings() }).await;
        nodes.push((fake, server));
    }
    let member = |(at, (_, server)): (usize, &Node)| MemberStatus {
        name: format!("node-{at}"),
        node_id: format!("id-{at}"),
        client_address: server.address.clone(),
        home: true,
        ..MemberStatus::default()
    };
    let mut members: Vec<MemberStatus> = nodes.iter().enumerate().map(member).collect();
    edit(&mut members);
    for (at, (fake, _)) in nodes.iter().enumerate() {
        let placement_hash = format!("{:016x}", fake.view().unwrap().newest().tag().hash);
        fake.state().status = Some(StatusResponse {
            name: format!("node-{at}"),
            node_id: format!("id-{at}"),
            cluster_id: "cluster".to_owned(),
            placement_hash,
            members: members.clone(),
            ..StatusResponse::default()
        });
    }
    nodes
}

fn replicas(key: impl Into<Bytes>) -> Vec<usize> {
    let partition = Key::new(key).unwrap().partition(PARTITIONS);
    let view = Fake::default().view().unwrap();
    view.newest().replicas(partition).iter().map(|&member| member.into()).collect()
}

/// The node that is no replica of [`KEY`].
fn outsider() -> usize {
    (0..4).find(|node| !replicas(KEY).contains(node)).unwrap()
}

/// Reads [`KEY`] repeatedly, and returns how many of the reads each node served.
async fn reads(client: &Client, nodes: &[Node], count: usize) -> Vec<usize> {
    for (fake, _) in nodes {
        fake.state().asked.clear();
    }
    for _ in 0..count {
        client.get(KEY).await.unwrap();
    }
    nodes.iter().map(|(fake, _)| fake.state().asked.len()).collect()
}

/// A default client that was given only the outsider's address, once it has learned the ring.
async fn routed_client(nodes: &[Node]) -> Client {
    let client = Client::connect([&nodes[outsider()].1.address], Options::default()).unwrap();
    let is_routed = async || reads(&client, nodes, 8).await[outsider()] == 0;
    wait_until(WITHIN, "the ring is not used", is_routed).await;
    client
}

#[tokio::test]
async fn requests_for_a_key_are_spread_over_its_replicas() {
    let nodes = cluster(|_| ()).await;
    let client = routed_client(&nodes).await;
    let served = reads(&client, &nodes, 300).await;
    assert!(replicas(KEY).into_iter().all(|replica| served[replica] > 50), "{served:?}");
    for _ in 0..8 {
        client.set(KEY, "value").await.unwrap();
        client.delete(KEY).await.unwrap();
        client.get_many([KEY]).await.remove(0).unwrap();
    }
    assert!(nodes[outsider()].0.state().asked.is_empty());
}

#[tokio::test]
async fn without_the_ring_all_nodes_take_turns() {
    let nodes = cluster(|_| ()).await;
    let pinned = Options { pinned: true, ..Options::default() };
    for builder in [Client::builder().ring_aware(false), ClientBuilder::default().options(pinned)] {
        let client = builder.connect(nodes.iter().map(|(_, server)| &server.address)).unwrap();
        reads(&client, &nodes, 100).await;
        assert_eq!(reads(&client, &nodes, 40).await, [10; 4]);
    }
}

#[tokio::test]
async fn replicas_that_are_joining_or_unreachable_get_no_requests() {
    let [joining, unreachable, other] = replicas(KEY)[..] else { panic!("N is 3") };
    let nodes = cluster(|members| {
        members[joining].relay = true;
        members[unreachable].client_address = "0.0.0.0:0".to_owned();
    })
    .await;
    let client = routed_client(&nodes).await;
    assert_eq!(reads(&client, &nodes, 30).await[other], 30);
}

#[tokio::test]
async fn a_failed_write_is_retried_on_any_node_with_its_request_id() {
    let nodes = cluster(|_| ()).await;
    let client = routed_client(&nodes).await;
    for replica in replicas(KEY) {
        nodes[replica].0.state().fails_with = Some(not_reached(true));
    }
    client.set(KEY, "value").await.unwrap();
    let ids: Vec<_> = nodes.iter().flat_map(|(fake, _)| fake.request_ids()).collect();
    assert!(ids.len() > 1 && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[tokio::test]
async fn no_request_fails_while_the_replicas_stop_one_by_one() {
    let nodes = cluster(|_| ()).await;
    let client = routed_client(&nodes).await;
    let mut nodes: Vec<Option<Node>> = nodes.into_iter().map(Some).collect();
    for replica in replicas(KEY) {
        let (_, Server { ended, stop, .. }) = nodes[replica].take().unwrap();
        drop(stop);
        ended.await.unwrap();
        for _ in 0..20 {
            client.set(KEY, "value").await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_large_batch_is_split_by_replica_and_a_small_one_is_not() {
    let nodes = cluster(|_| ()).await;
    let client = routed_client(&nodes).await;
    let keys = |count| (0..count).map(|i| format!("key-{i}"));
    let written = client.set_many(keys(600).map(|key| SetEntry::set(key, "value"))).await;
    assert!(written.iter().all(Result::is_ok));
    for (at, (fake, _)) in nodes.iter().enumerate() {
        let stored: Vec<Bytes> = fake.state().records.keys().cloned().collect();
        assert!(stored.into_iter().all(|key| replicas(key).contains(&at)), "node {at}");
        keys(600).for_each(|key| fake.put(&key, &key));
        fake.state().batches.clear();
    }

    client.set_many(keys(20).map(|key| SetEntry::set(key.clone(), key))).await;
    let batches: Vec<usize> = nodes.iter().flat_map(|it| it.0.state().batches.clone()).collect();
    assert_eq!(batches, [20]);

    let read = client.get_many(keys(600)).await;
    let values: Vec<Bytes> = read.into_iter().map(|got| got.unwrap().unwrap().value).collect();
    assert_eq!(values, keys(600).collect::<Vec<_>>(), "results keep the order of the keys");
}

#[tokio::test]
async fn a_client_prefers_its_zone_unless_that_is_cut_off() {
    for (local, pinned) in [(replicas(KEY)[0], false), (outsider(), true)] {
        let nodes = cluster(|_| ()).await;
        let builder = Client::builder().options(Options { pinned, ..Options::default() });
        let addresses = nodes.iter().map(|(_, server)| &server.address);
        let client = builder.zone(format!("zone-node-{local}")).connect(addresses).unwrap();
        for is_cut in [false, true, false] {
            {
                let mut state = nodes[local].0.state();
                state.fails_with = is_cut.then(|| not_reached(false));
                for (at, member) in state.status.as_mut().unwrap().members.iter_mut().enumerate() {
                    member.reachable = at == local || !is_cut;
                }
            }
            let share = if is_cut { 0 } else { 30 };
            let has_share = async || reads(&client, &nodes, 30).await[local] == share;
            wait_until(WITHIN, &format!("pinned: {pinned}, cut off: {is_cut}"), has_share).await;
        }
    }
}
