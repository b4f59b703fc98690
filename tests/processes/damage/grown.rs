//! Damage to a member that is not an initial one, and so cannot keep the others from bootstrapping.

use super::kill_running;
use crate::cluster::{Cluster, Threads, until_logged};
use crate::process::coterie;

const WARNING: &str = "another cluster";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_member_stays_out_of_the_cluster_that_init_creates_on_emptied_disks() {
    let mut cluster = Cluster::start_part(3, 4, Threads::One, "").await;
    cluster.start_nodes([3]).await;
    kill_running(&mut cluster);
    (0..3).for_each(|node| std::fs::remove_dir_all(&cluster.place(node).data).unwrap());
    std::fs::remove_file(cluster.place(3).data.join("engine/version")).unwrap();

    (0..3).for_each(|node| cluster.spawn(node));
    coterie(&["init", "--addr", &cluster.address(0)]).await.exits(0);
    cluster.spawn(3);
    cluster.until(3, "refusing to join", |status| status.not_ready_because.contains(WARNING)).await;
    until_logged(cluster.place(0), &[WARNING]).await;
    assert!(cluster.answer(3).await.cluster_id.is_empty(), "it has joined");
}
