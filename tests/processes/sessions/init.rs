//! Creating a cluster.

use coterie::proto::StatusResponse;

use super::session::Session;
use crate::cluster::Cluster;
use crate::turn;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_created_once() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    (0..3).for_each(|node| cluster.place_mut(node).expect = 2);
    let mut session = Session::of(&cluster);
    for node in [0, 2] {
        cluster.spawn(node);
        cluster.until(node, "running", |_| true).await;
    }
    let is_connected = |it: &StatusResponse| {
        it.members.iter().any(|member| member.name == "node-0" && member.reachable)
    };
    cluster.until(2, "connected", is_connected).await;
    session.note("node-0 and node-1 are the initial members, and node-1 is not running");
    session.only(&cluster, 2);
    session.run("coterie init --pinned").await;
    session.only(&cluster, 0);
    session.run("coterie init --timeout 1s").await;
    session.run("coterie init --timeout 1s -o json").await;
    cluster.spawn(1);
    session.note("node-1 starts");
    session.run("coterie init 2>/dev/null").await;
    session.run("coterie init").await;
    session.run("coterie init -o json").await;
    session.is("init");
}
