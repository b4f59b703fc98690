//! How a killed node is detected.

use std::time::Instant;

use coterie::proto::MemberStatus;

use crate::cluster::Cluster;
use crate::common::{PATIENCE, wait_until};
use crate::load::Load;

const VICTIM: usize = 1;
const OTHERS: [usize; 2] = [0, 2];

async fn victim_seen_by(cluster: &Cluster, node: usize) -> MemberStatus {
    let members = cluster.answer(node).await.members;
    members.into_iter().find(|member| member.name == cluster.place(VICTIM).name).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: waits for gossip under load"]
async fn a_killed_node_is_unreachable_before_it_is_declared_down_and_fails_no_request() {
    let mut cluster = Cluster::start(3).await;
    // Without load, no request can time out, so only the broken connection tells.
    cluster.kill(VICTIM);
    for node in OTHERS {
        let is_unreachable = async || {
            let victim = victim_seen_by(&cluster, node).await;
            assert_ne!(victim.state, "down", "node-{node} waited for gossip");
            !victim.reachable
        };
        wait_until(PATIENCE, "it is still reachable", is_unreachable).await;
    }

    cluster.start_nodes([VICTIM]).await;
    let load = Load::warm(&cluster, "notice", 300).await;
    let killed = Instant::now();
    cluster.kill(VICTIM);
    for node in OTHERS {
        let is_down = async || victim_seen_by(&cluster, node).await.state == "down";
        wait_until(PATIENCE, "it is not declared down", is_down).await;
    }
    let history = load.stop_without_failure(killed).await;
    cluster.start_nodes([VICTIM]).await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}
