//! A rolled-back disk whose only witness is down: the wait, the consent, and a late finding.

use std::time::Duration;

use anyhow::ensure;

use crate::cluster::{Cluster, http_get};
use crate::common::{PATIENCE, assert_says, eventually, unwrapped};
use crate::process::{Said, Signal, copy_directory, coterie};

const ADVICE: &str = "coterie accept-rollback";
/// Nodes drop a witness after a second, and store each other's commit numbers within one.
const STORED_WITHIN: Duration = Duration::from_secs(3);

async fn via(cluster: &Cluster, node: usize, words: &[&str]) -> Said {
    coterie(&[words, &["--pinned", "--addr", &cluster.address(node)]].concat()).await
}

async fn increment(cluster: &Cluster, node: usize) -> Said {
    via(cluster, node, &["register", "increment", "orders", "--timeout", "2s"]).await
}

async fn until_counter_is(cluster: &Cluster, node: usize, sum: &str) {
    let read = eventually(PATIENCE, async || {
        let said = via(cluster, node, &["register", "get", "orders"]).await;
        ensure!(said.code == Some(0), "{said:?}");
        Ok(said.out)
    });
    assert_eq!(read.await.trim(), sum);
}

async fn until_status_says(cluster: &Cluster, node: usize, parts: &[&str]) {
    eventually(PATIENCE, async || {
        let said = unwrapped(&via(cluster, node, &["status"]).await.out);
        ensure!(parts.iter().all(|part| said.contains(part)), "expected {parts:?}: {said}");
        Ok(())
    })
    .await;
}

/// Stops node 2, and takes a snapshot of node 0 with the counter at 1. Once the counter is 3, the power
/// fails. Returns when node 0 runs on its snapshot beside node 2, and waits for node 1.
async fn roll_back_unwitnessed() -> Cluster {
    let mut cluster = Cluster::start_with(3, "partitions = 64\n").await;
    increment(&cluster, 0).await.exits(0);
    cluster.kill(2);
    tokio::time::sleep(STORED_WITHIN).await;
    let (data, snapshot) = (cluster.place(0).data.clone(), cluster.dir().join("snapshot"));
    cluster.signal(0, Signal::STOP);
    copy_directory(&data, &snapshot);
    cluster.signal(0, Signal::CONT);
    for _ in 0..2 {
        via(&cluster, 0, &["register", "increment", "orders"]).await.exits(0);
    }
    tokio::time::sleep(STORED_WITHIN).await;
    cluster.kill_at_once(&[0, 1]);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&snapshot, &data).unwrap();
    cluster.spawn(0);
    cluster.spawn(2);
    until_status_says(&cluster, 2, &["waits for a witness", "start node-1", ADVICE]).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: restarts a cluster and rebuilds a node"]
async fn registers_wait_for_the_witness_of_a_rolled_back_disk() {
    let mut cluster = roll_back_unwitnessed().await;
    let (code, body) = http_get(cluster.place(0).admin, "/readyz").await.unwrap();
    assert_eq!(code, 503);
    assert_says(&body, &["witness", "node-1", ADVICE]);
    assert!(cluster.metric(0, "coterie_waiting_for_witness").await.unwrap() > 0.0);
    for node in [0, 2] {
        eventually(PATIENCE, async || {
            let said = increment(&cluster, node).await.exits(4);
            ensure!(unwrapped(&said.err).contains(ADVICE), "{said:?}");
            Ok(())
        })
        .await;
    }

    cluster.spawn(1);
    via(&cluster, 2, &["status", "--exit-when-healthy", "--timeout", "90s"]).await.exits(0);
    until_counter_is(&cluster, 0, "3").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: restarts a cluster and rebuilds a node"]
async fn consent_ends_the_wait_and_a_late_finding_stays_until_it_is_accepted() {
    let mut cluster = roll_back_unwitnessed().await;
    let accepted = via(&cluster, 2, &["accept-rollback"]).await.exits(0);
    assert_says(&accepted.out, &["node-0 no longer waits for node-1"]);
    until_counter_is(&cluster, 2, "1").await;

    cluster.spawn(1);
    let found = ["DEGRADED", "served from a rolled-back data directory", ADVICE];
    until_status_says(&cluster, 2, &found).await;
    cluster.until_rebuilt(0).await;
    cluster.restart(0).await;
    until_status_says(&cluster, 2, &found).await;
    assert!(cluster.metric(0, "coterie_rollback_unaccepted").await.unwrap() > 0.0);

    assert_says(&via(&cluster, 1, &["accept-rollback"]).await.exits(0).out, &["Accepted: node-0"]);
    via(&cluster, 2, &["status", "--exit-when-healthy", "--timeout", "90s"]).await.exits(0);
    assert!(cluster.metric(0, "coterie_rollback_unaccepted").await.unwrap() < 1.0);
}
