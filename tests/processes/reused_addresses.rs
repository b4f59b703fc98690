//! A second cluster with the same names beside the first: a twin, or a restored copy.

use std::time::Duration;

use coterie::client::{Client, Options, ScanOptions, SetEntry};

use crate::cluster::Cluster;
use crate::common::scan_keys;
use crate::process::copy_directory;
use crate::turn;

fn patient() -> Options {
    Options { timeout: Duration::from_secs(20), ..Options::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_twin_cluster_at_the_address_of_a_dead_node_gets_no_write() {
    let mut ours = Cluster::start(3).await;
    let mut twin = Cluster::plan(None, 3).run().await;
    let connected = Client::connect([ours.address(0)], patient()).unwrap();
    let pinned = ours.client_of(2);
    for client in [&connected, &pinned] {
        assert_eq!(client.get("absent").await.unwrap(), None);
    }

    ours.kill(2);
    twin.kill(2);
    let (dead, moved) = (ours.place(2), twin.place_mut(2));
    (moved.client, moved.internal, moved.admin) = (dead.client, dead.internal, dead.admin);
    twin.start_nodes([2]).await;

    let fresh = Client::connect([ours.address(0)], patient()).unwrap();
    let of_all = ours.client(patient());
    for (number, client) in [connected, fresh, of_all].iter().enumerate() {
        for round in 0..10 {
            let entries = (0..10).map(|at| SetEntry::set(format!("{number}/{round}/{at}"), "v"));
            for written in client.set_many(entries).await {
                written.unwrap();
            }
            client.set(format!("{number}/{round}"), "v").await.unwrap();
        }
    }
    let refusal = pinned.set("refused", "v").await.unwrap_err();
    assert_eq!(refusal.reason(), "WRONG_CLUSTER", "{refusal}");
    assert_eq!(scan_keys(&ours.client_of(0), ScanOptions::default()).await.len(), 330);
    assert_eq!(scan_keys(&twin.client_of(0), ScanOptions::default()).await.len(), 0);
    ours.assert_running();
    twin.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: runs two clusters"]
async fn a_restore_drill_forms_its_own_cluster_while_an_original_is_stopped() {
    let mut original = Cluster::start_in(turn::shared().await, 3).await;
    original.client(patient()).set("k", "real").await.unwrap();
    // Peer addresses reach the disk within a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    original.kill_at_once(&[0, 1, 2]);
    let mut drill = Cluster::plan(None, 3);
    for node in 0..3 {
        copy_directory(&original.place(node).data, &drill.place(node).data);
        original.spawn(node);
    }
    original.wait_ready().await;
    original.kill(2);

    // The copy of the stopped node runs alone first.
    drill.spawn(2);
    tokio::time::sleep(Duration::from_secs(2)).await;
    drill.start_nodes([0, 1]).await;
    let restored = drill.client_of(2);
    assert_eq!(restored.get("k").await.unwrap().unwrap().value, "real");
    restored.set("k", "drill").await.unwrap();

    original.start_nodes([2]).await;
    for node in 0..3 {
        assert_eq!(original.client_of(node).get("k").await.unwrap().unwrap().value, "real");
        assert_eq!(original.answer(node).await.node_id, drill.answer(node).await.node_id);
    }
    original.assert_running();
    drill.assert_running();
}
