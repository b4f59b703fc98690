//! An unmounted volume and a restore of every machine, each resolved by following `coterie status`.

use std::time::Duration;

use anyhow::ensure;
use coterie::client::{Consistency, WriteOptions};

use crate::cluster::{Cluster, until_logged};
use crate::common::{eventually, unwrapped};
use crate::process::{Signal, copy_directory, coterie};

/// Waits until the headline of `status` has all of `parts`.
async fn summary_with(cluster: &Cluster, node: usize, parts: &[&str]) {
    eventually(Duration::from_secs(60), async || {
        let said = coterie(&["status", "--addr", &cluster.address(node)]).await;
        let line = unwrapped(said.out.split("\nCan the cluster").next().unwrap_or_default());
        ensure!(parts.iter().all(|part| line.contains(part)), "expected {parts:?}: {said:?}");
        Ok(())
    })
    .await;
}

async fn write_keys(cluster: &Cluster, prefix: &str) {
    let all = WriteOptions { consistency: Some(Consistency::All), ..WriteOptions::default() };
    // Through every node, so that each hears of the others' commits.
    let clients = [0, 1, 2].map(|node| cluster.client_of(node));
    for (number, client) in (0..30).zip(clients.iter().cycle()) {
        client.set_with(format!("{prefix}{number}"), "v", &all).await.unwrap();
    }
}

async fn count_keys(cluster: &Cluster) -> usize {
    coterie(&["scan", "--keys", "--addr", &cluster.address(0)]).await.exits(0).out.lines().count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: a ring change and three restarts"]
async fn a_start_on_an_unmounted_volume_does_not_fence_the_only_copy() {
    let mut cluster = Cluster::start_with(3, "partitions = 64\n").await;
    let address = cluster.address(0);
    coterie(&["apply", "--replicas", "1", "--wait", "--addr", &address]).await.exits(0);
    write_keys(&cluster, "k").await;
    let old = cluster.answer(1).await.node_id;
    let (data, volume) = (cluster.place(1).data.clone(), cluster.dir().join("volume"));
    cluster.kill(1);
    std::fs::rename(&data, &volume).unwrap();
    cluster.spawn(1);
    let way_out = format!("recovery.accept_loss={old}");
    let parts = ["UNAVAILABLE", "node-1", "Mount the original volume", &way_out];
    summary_with(&cluster, 0, &parts).await;
    until_logged(cluster.place(1), &[&way_out]).await;

    cluster.kill(1);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&volume, &data).unwrap();
    cluster.start_nodes([1]).await;
    assert_eq!(count_keys(&cluster).await, 30);

    cluster.kill(1);
    std::fs::remove_dir_all(&data).unwrap();
    cluster.place_mut(1).more = format!("partitions = 64\n[recovery]\naccept_loss = [\"{old}\"]\n");
    cluster.spawn(1);
    summary_with(&cluster, 0, &["OK"]).await;
    assert!((1..30).contains(&count_keys(&cluster).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: restarts a cluster twice"]
async fn a_cluster_restored_from_snapshots_of_different_times_resumes_with_consent() {
    let mut cluster = Cluster::start_with(3, "partitions = 64\n").await;
    let snapshots = [0, 1, 2].map(|node| cluster.dir().join(format!("snapshot-{node}")));
    for (node, snapshot) in snapshots.iter().enumerate() {
        write_keys(&cluster, &format!("before-{node}-")).await;
        if node == 2 {
            // Peers store each other's commit numbers within a second.
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        cluster.signal(node, Signal::STOP);
        copy_directory(&cluster.place(node).data, snapshot);
        cluster.signal(node, Signal::CONT);
    }
    cluster.kill_at_once(&[0, 1, 2]);
    for (node, snapshot) in snapshots.iter().enumerate() {
        std::fs::remove_dir_all(&cluster.place(node).data).unwrap();
        std::fs::rename(snapshot, &cluster.place(node).data).unwrap();
        cluster.spawn(node);
    }
    // Until the restarted nodes have connected, each knows only of itself.
    let both = "rolled back or empty: node-0, node-1";
    let parts = ["UNAVAILABLE", both, "was rolled back", "recovery.accept_rollback=true"];
    summary_with(&cluster, 2, &parts).await;

    for node in 0..3 {
        cluster.kill(node);
        cluster.place_mut(node).more.push_str("[recovery]\naccept_rollback = true\n");
        cluster.spawn(node);
    }
    summary_with(&cluster, 2, &["OK"]).await;
    assert_eq!(count_keys(&cluster).await, 90);
    write_keys(&cluster, "after-").await;
}
