//! Disks that are lost: emptied, or put back as they were long ago. The node comes back in its place,
//! as another disk, and is rebuilt from the others while the load goes on.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, FULL_SIZE, Threads, until_logged};
use crate::impostors::stops;
use crate::load::{History, Load};
use crate::process::copy_directory;

/// Kills a node under load, and starts it with an empty directory. Its old directory is at `kept`.
async fn wiped_under_load(cluster: &mut Cluster, node: usize, kept: &Path) -> History {
    let load = Load::warm(cluster, "wiped", 200).await;
    let old = cluster.answer(node).await.node_id;
    let began = Instant::now();
    cluster.kill(node);
    std::fs::rename(&cluster.place(node).data, kept).unwrap();
    cluster.spawn(node);
    let ready = cluster.wait_ready().await;
    println!("in its place after {ready:.1?}");
    load.progress(200).await;
    let new = cluster.answer(node).await.node_id;
    assert_ne!(old, new, "the id of the lost disk was used again");
    cluster.until_rebuilt(node).await;
    load.progress(100).await;
    let history = load.stop_without_failure(began).await;
    history.assert_on_disk(cluster, node, began).await;
    until_logged(cluster.place(node), &["it will replace the old ID", &old, "is fenced"]).await;
    history
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: takes over 25 s"]
async fn a_wiped_node_of_three_comes_back_in_its_place_and_its_old_directory_is_refused() {
    let mut cluster = Cluster::start_with(3, FULL_SIZE).await;
    let kept = cluster.dir().join("kept");
    let history = wiped_under_load(&mut cluster, 1, &kept).await;
    history.assert_converged(&mut cluster).await;

    cluster.kill(1);
    let place = cluster.place(1).clone();
    let mut old = place.clone();
    old.data = kept;
    std::fs::write(&old.log, "").unwrap();
    stops(
        &mut old.spawn().unwrap(),
        &old,
        &["node-1", "is permanently fenced", "move its data directory away"],
    )
    .await;
    cluster.assert_running();
    cluster.start_nodes([1]).await;
    history.assert_converged(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_node_of_five_comes_back_in_its_place_under_load() {
    let mut cluster = Cluster::start_on(Threads::Mixed, 5).await;
    let kept = cluster.dir().join("kept");
    let history = wiped_under_load(&mut cluster, 3, &kept).await;
    history.assert_converged(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: takes over 25 s"]
async fn a_restored_snapshot_is_not_served_as_the_disk_that_it_was_and_loses_nothing() {
    let mut cluster = Cluster::start_with(3, FULL_SIZE).await;
    let load = Load::warm(&cluster, "restored", 100).await;
    let old = cluster.answer(1).await.node_id;
    cluster.kill(1);
    let snapshot = cluster.dir().join("snapshot");
    copy_directory(&cluster.place(1).data, &snapshot);
    cluster.start_nodes([1]).await;
    load.progress(200).await;
    // What it has synced by now, others have made a note of.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let began = Instant::now();
    cluster.kill(1);
    std::fs::remove_dir_all(&cluster.place(1).data).unwrap();
    copy_directory(&snapshot, &cluster.place(1).data);
    cluster.spawn(1);
    cluster.until(1, "ready with a new ID", |status| status.ready && status.node_id != old).await;
    cluster.wait_ready().await;
    load.progress(100).await;
    cluster.until_rebuilt(1).await;
    let history = load.stop_without_failure(began).await;
    history.assert_on_disk(&cluster, 1, began).await;
    until_logged(cluster.place(1), &["has lost acknowledged writes"]).await;
    history.assert_converged(&mut cluster).await;
}
