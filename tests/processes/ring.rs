//! Changes of the ring under load, by the commands that operators type: nodes join by starting, leave by
//! one command, are given up when they are dead, and are restarted one after the other.

use std::time::{Duration, Instant};

use coterie::client::{Client, Options};
use coterie::proto::StatusResponse;

use crate::additions::Additions;
use crate::cluster::{Cluster, FULL_SIZE, Place, Threads, address, new_place, until_logged};
use crate::common::{assert_says, wait_until};
use crate::load::{Load, once_more_elsewhere};
use crate::process::{Said, Signal, coterie};

/// A change of a small ring is over within this.
const CHANGED_WITHIN: Duration = Duration::from_secs(60);
/// At the default rate, moving every partition beside a load takes over half a minute.
const FAST_TRANSFERS: &str = "[anti_entropy]\nbytes_per_second = \"48MiB\"\n";

/// A client that is told of the first three nodes, and learns of the others.
fn client(cluster: &Cluster, options: Options) -> Client {
    let addresses = (0..3).map(|node| cluster.address(node));
    Client::connect(addresses, options).unwrap()
}

/// Types a command, led to these nodes.
async fn type_at(cluster: &Cluster, nodes: &[usize], line: &str) -> Said {
    let addresses: Vec<String> = nodes.iter().map(|node| cluster.address(*node)).collect();
    let addresses = addresses.join(",");
    let words: Vec<&str> = line.split(' ').chain(["--addr", &addresses]).collect();
    let said = coterie(&words).await;
    println!("$ coterie {line}\n{}{}exit {:?}", said.out, said.err, said.code);
    said
}

fn members(status: &StatusResponse) -> Vec<&str> {
    let replicas = status.members.iter().filter(|member| member.home);
    replicas.map(|member| member.name.as_str()).collect()
}

/// Waits until one version is live, of so many members.
async fn changed(cluster: &mut Cluster, members_wanted: usize) {
    cluster
        .until(0, "changed", |status| {
            let live = status.change.as_ref().map_or(0, |change| change.live.len());
            live == 1 && members(status).len() == members_wanted
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: four ring changes under load take over a minute"]
async fn three_nodes_become_six_and_three_again_under_load_and_kills_and_nothing_is_lost() {
    let mut cluster =
        Cluster::start_part(3, 6, Threads::Mixed, &format!("{FAST_TRANSFERS}{FULL_SIZE}")).await;
    let load = Load::start(&client(&cluster, once_more_elsewhere()), "ring");
    load.progress(200).await;
    let began = Instant::now();
    (3..6).for_each(|node| cluster.spawn(node));
    cluster
        .until(1, "handing over", |status| {
            let left = status.change.as_ref().and_then(|change| change.left);
            left.is_some_and(|left| left.partitions > 0)
        })
        .await;
    cluster.kill(1);
    for node in [0, 2] {
        cluster.until(node, "waiting for node-1", |status| waits_for(status, "node-1")).await;
    }
    let said = type_at(&cluster, &[0, 2], "status").await;
    assert_eq!(said.code, Some(4), "the ring is changing, and a node is down");
    assert_says(&said.out, &["Ring change from version 1 to 2", "start node-1", "unreachable"]);
    cluster.spawn(1);
    changed(&mut cluster, 6).await;
    cluster.wait_ready().await;
    load.progress(200).await;
    // Any member takes the order, the one that leaves, too.
    for (node, at, killed) in [(5, 0, 1), (4, 1, 2), (3, 3, 1)] {
        type_at(&cluster, &[at], &format!("decommission node-{node}")).await.exits(0);
        cluster.kill(killed);
        let name = format!("node-{killed}");
        cluster.until(0, "known to wait for it", |status| waits_for(status, &name)).await;
        cluster.spawn(killed);
        has_left(&mut cluster, node).await;
        cluster.wait_ready().await;
    }
    changed(&mut cluster, 3).await;
    load.progress(200).await;
    let history = load.stop_without_failure(began).await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn surplus_nodes_leave_and_rejoin_on_commands_that_can_be_repeated() {
    let mut cluster = Cluster::start_part(5, 5, Threads::Mixed, "").await;
    let line = |name: &str| format!("decommission {name} --and-above --wait --timeout 120s");
    for (name, code) in [("node", 2), ("typo-3", 3), ("node-2", 1), ("node-3", 0), ("node-3", 0)] {
        type_at(&cluster, &[0], &line(name)).await.exits(code);
    }
    has_left(&mut cluster, 3).await;
    has_left(&mut cluster, 4).await;
    changed(&mut cluster, 3).await;
    assert_eq!(cluster.answer(0).await.placement_number, 2);

    // As Kubernetes restarts a container that has exited.
    cluster.spawn(3);
    until_logged(cluster.place(3), &["it was decommissioned"]).await;
    type_at(&cluster, &[0], &line("node-3")).await.exits(0);
    assert_eq!(cluster.answer(0).await.placement_number, 2);
    cluster.spawn(4);
    for _ in 0..2 {
        let rejoin = "apply --rejoin node-2,node-3,node-4 --wait --timeout 120s";
        type_at(&cluster, &[0], rejoin).await.exits(0);
    }
    changed(&mut cluster, 5).await;
    assert_eq!(cluster.answer(0).await.placement_number, 3);
}

/// Whether a change of the ring waits for a member that cannot be reached.
fn waits_for(status: &StatusResponse, name: &str) -> bool {
    let waits = status.change.as_ref().map(|change| change.waits.as_slice());
    waits.unwrap_or_default().iter().any(|wait| wait.name == name && !wait.reachable)
}

/// Has a node leave, and waits until its process has ended by itself.
async fn leaves(cluster: &mut Cluster, node: usize, at: usize) {
    let line = format!("decommission node-{node} --wait --timeout 60s");
    type_at(cluster, &[at], &line).await.exits(0);
    has_left(cluster, node).await;
}

/// Waits until the process of a node that leaves has ended by itself.
async fn has_left(cluster: &mut Cluster, node: usize) {
    let ended = cluster.process(node).end_within(CHANGED_WITHIN).await;
    let ended = ended.unwrap_or_else(|| panic!("node-{node} has not ended"));
    assert_eq!(ended.code(), Some(0), "node-{node} has left, and that is no failure");
    drop(cluster.take(node));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: four ring changes under load"]
async fn two_nodes_join_five_and_leave_again_under_forty_clients_and_no_addition_is_lost() {
    let mut cluster = Cluster::start_part(5, 7, Threads::Mixed, "").await;
    let clients = Additions::start(&client(&cluster, once_more_elsewhere()));
    clients.progress(100).await;
    (5..7).for_each(|node| cluster.spawn(node));
    changed(&mut cluster, 7).await;
    clients.progress(200).await;
    leaves(&mut cluster, 6, 0).await;
    leaves(&mut cluster, 5, 5).await;
    changed(&mut cluster, 5).await;
    clients.progress(200).await;
    let told = clients.stop().await;
    told.assert_no_failure();
    told.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: copies every partition twice under load"]
async fn three_copies_become_five_and_three_again_under_load_and_nothing_is_lost() {
    let mut cluster = Cluster::start_part(5, 5, Threads::Mixed, FAST_TRANSFERS).await;
    let load = Load::start(&client(&cluster, once_more_elsewhere()), "copies");
    load.progress(200).await;
    let began = Instant::now();
    for copies in [5, 3] {
        let line = format!("apply --replicas {copies} --wait --timeout 60s");
        type_at(&cluster, &[0, 1], &line).await.exits(0);
        changed(&mut cluster, 5).await;
        let said = type_at(&cluster, &[2], "locate copies/0/0 -o json").await;
        let located: serde_json::Value = serde_json::from_str(&said.out).unwrap();
        assert_eq!(located["homes"].as_array().map(Vec::len), Some(copies), "{located:#}");
        load.progress(200).await;
    }
    let history = load.stop_without_failure(began).await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: takes over 25 s"]
async fn a_dead_node_is_given_up_and_when_it_returns_it_joins_anew_without_its_old_disk() {
    let mut cluster = Cluster::start_part(4, 4, Threads::Mixed, "").await;
    let load = Load::start(&client(&cluster, once_more_elsewhere()), "removed");
    load.progress(150).await;
    let history = load.stop().await;
    let line = "remove node-3 --force";
    let said = type_at(&cluster, &[0, 1, 2], line).await;
    assert_eq!(said.code, Some(1), "it lives: {}", said.err);
    assert!(said.err.contains("coterie decommission node-3"), "{}", said.err);
    let old = cluster.answer(3).await.node_id;
    cluster.kill(3);
    let is_away =
        |status: &StatusResponse| status.members.iter().any(|m| m.name == "node-3" && !m.reachable);
    for node in 0..3 {
        cluster.until(node, "aware that node-3 is away", is_away).await;
    }
    let said = type_at(&cluster, &[0, 1, 2], "decommission node-3").await;
    assert_eq!(said.code, Some(1), "it cannot hand over: {}", said.err);
    let line = "remove node-3 --force --wait --timeout 60s";
    type_at(&cluster, &[0, 1, 2], line).await.exits(0);
    let said = type_at(&cluster, &[0, 1, 2], line).await;
    assert_eq!(said.code, Some(3), "it is no member any more: {}", said.err);
    history.assert_nothing_lost(&cluster).await;

    cluster.spawn(3);
    cluster
        .until(3, "back with another disk", |status| {
            status.ready && status.node_id != old && members(status).contains(&"node-3")
        })
        .await;
    changed(&mut cluster, 4).await;
    let parts = [&old, "of node-3 was removed from the cluster", "joins as a new member"];
    until_logged(cluster.place(3), &parts).await;
    cluster.wait_ready().await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: waits for a ring change with two nodes lost"]
async fn a_dead_node_for_which_a_lost_disk_waits_is_given_up_only_with_consent() {
    let mut cluster = Cluster::start_part(5, 5, Threads::Mixed, "").await;
    cluster.kill(4);
    cluster.kill(1);
    std::fs::remove_dir_all(&cluster.place(1).data).unwrap();
    cluster.spawn(1);
    cluster
        .until(1, "waiting for node-4 only", |status| {
            status.repair.as_ref().is_some_and(|repair| repair.waits_for == ["node-4"])
        })
        .await;
    let line = "remove node-4 --force";
    let said = type_at(&cluster, &[0, 2, 3], line).await.exits(1);
    assert_says(&said.err, &["node-1 is rebuilding and needs data from node-4", "--accept-loss"]);
    let line = format!("{line} --accept-loss --wait --timeout 60s");
    type_at(&cluster, &[0, 2, 3], &line).await.exits(0);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_restarted_one_after_the_other_when_they_may_be_and_nobody_is_refused() {
    let mut cluster = Cluster::start_part(3, 3, Threads::Mixed, "").await;
    let load = Load::start(&client(&cluster, once_more_elsewhere()), "rolling");
    let began = Instant::now();
    for node in 0..3 {
        let line = format!("can-restart node-{node}");
        wait_until(CHANGED_WITHIN, "it may never be restarted", async || {
            cluster.assert_running();
            type_at(&cluster, &[0, 1, 2], &line).await.code == Some(0)
        })
        .await;
        let mut process = cluster.take(node);
        process.signal(Signal::TERM).unwrap();
        let ended = process.end_within(CHANGED_WITHIN).await.expect("it ends when it is told to");
        assert_eq!(ended.code(), Some(0));
        let (other, line) = ((node + 1) % 3, format!("can-restart node-{}", (node + 2) % 3));
        let said = type_at(&cluster, &[other], &line).await;
        assert_eq!(said.code, Some(4), "without node-{node}: {}", said.out);
        cluster.spawn(node);
    }
    cluster.wait_ready().await;
    load.progress(100).await;
    let history = load.stop_without_failure(began).await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_comes_back_at_another_address_is_the_same_member() {
    let mut cluster = Cluster::start_part(3, 3, Threads::Mixed, "").await;
    cluster.client_of(1).set("key", "before").await.unwrap();
    let before = cluster.answer(1).await;
    cluster.kill(1);
    let Place { client, internal, admin, .. } = new_place(cluster.dir(), address(2), 1);
    let place = cluster.place_mut(1);
    (place.client, place.internal, place.admin) = (client, internal, admin);
    cluster.start_nodes([1]).await;
    let after = cluster.answer(1).await;
    assert_eq!((&after.node_id, after.placement_number), (&before.node_id, 1));
    // Without node-2 there is no quorum but with it.
    cluster.kill(2);
    let client = cluster.client_of(0);
    client.set("key", "after").await.unwrap();
    assert_eq!(client.get("key").await.unwrap().unwrap().value, "after");
    cluster.assert_running();
}
