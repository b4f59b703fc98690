//! Disk space in `status`, `plan` and the commands that change the ring. A huge `storage.min_free`
//! makes a node's disk count as full.

use anyhow::{anyhow, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::common::{PATIENCE, assert_says, eventually};
use crate::process::{Said, coterie};

async fn run(cluster: &Cluster, line: &str) -> Said {
    let address = cluster.address(0);
    coterie(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>()).await
}

async fn status_until(cluster: &Cluster, holds: impl Fn(&Value) -> bool) {
    eventually(PATIENCE, async || {
        let said = run(cluster, "status -o json").await;
        let status = serde_json::from_str(&said.out).unwrap_or_default();
        if holds(&status) { Ok(()) } else { Err(anyhow!("{said:?}")) }
    })
    .await;
}

/// Four nodes with some data, of which node-2 is full.
async fn with_a_full_node() -> Cluster {
    let mut cluster = Cluster::start_with(4, "partitions = 64\n").await;
    let value = "v".repeat(10_000);
    for key in 0..20 {
        run(&cluster, &format!("set k{key} {value} --consistency all")).await.exits(0);
    }
    cluster.kill(2);
    cluster.place_mut(2).more.push_str("[storage]\nmin_free = \"1000TiB\"\n");
    cluster.start_nodes([2]).await;
    status_until(&cluster, |status| status["headroom_warning"].is_string()).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_would_fill_a_disk_is_refused_and_one_that_relieves_it_is_not() {
    let cluster = with_a_full_node().await;
    let plan = run(&cluster, "plan --leave node-3 -o json").await.exits(0).out;
    let plan: Value = serde_json::from_str(&plan).unwrap();
    assert_eq!(plan["disks"][2]["name"], "node-2");
    assert_eq!(plan["disks"][2]["fits"], false);
    for line in ["decommission node-3", "apply --weight node-2=200"] {
        let said = run(&cluster, line).await.exits(1).err;
        assert_says(&said, &["would fill a disk", "node-2", "--ignore-disk-space"]);
    }
    assert!(cluster.metric(2, "coterie_store_headroom_needed_bytes").await.unwrap() > 1e15);
    eventually(PATIENCE, async || {
        let said = run(&cluster, "apply --weight node-2=10").await;
        ensure!(said.code == Some(0), "{said:?}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_fill_a_disk_needs_the_flag_and_status_says_so() {
    let mut cluster = with_a_full_node().await;
    cluster.kill(3);
    status_until(&cluster, |status| status["refused_removals"]["node-3"].is_string()).await;
    let said = run(&cluster, "status").await.exits(4).out;
    assert_says(
        &said,
        &["a removal of node-3 would be refused", "- add a node", "on node-2, or enlarge"],
    );
    let remove = "remove node-3 --force --accept-loss";
    assert_says(&run(&cluster, remove).await.exits(1).err, &["would fill a disk", "node-2"]);
    eventually(PATIENCE, async || {
        let said = run(&cluster, &format!("{remove} --ignore-disk-space")).await;
        ensure!(said.code == Some(0), "{said:?}");
        Ok(())
    })
    .await;
}
