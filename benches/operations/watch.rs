//! What nodes say of themselves.

use std::process::Command;
use std::time::{Duration, Instant};

use coterie::proto::StatusResponse;
use futures_util::future::join_all;

use crate::cluster::{Cluster, LOOK_EVERY};

/// The CPU time of a node since it started. Only Linux has it.
pub const CPU_SECONDS: &str = "process_cpu_seconds_total";
/// Nothing that is measured here takes as long, even at the least pace of transfers.
const PATIENCE: Duration = Duration::from_secs(1_200);

/// Waits until a node says so; how long that took.
pub async fn until(
    cluster: &Cluster,
    node: usize,
    holds: impl Fn(&StatusResponse) -> bool,
) -> Duration {
    let began = Instant::now();
    loop {
        let status = cluster.status(node).await;
        if status.as_ref().is_some_and(&holds) {
            return began.elapsed();
        }
        assert!(began.elapsed() < PATIENCE, "node-{node} still reports {status:#?}");
        // Asking is work for the node, too: the time is known to a twentieth.
        tokio::time::sleep(LOOK_EVERY.max(began.elapsed() / 20)).await;
    }
}

/// Whether `coterie status` of a node's own build finds the cluster healthy within `limit`.
pub fn is_healthy_within(cluster: &Cluster, node: usize, limit: Duration) -> bool {
    let mut status = Command::new(&cluster.place(node).program);
    status.args(["status", "--exit-when-healthy", "--addr", &cluster.address(node)]);
    let output = status.arg(format!("--timeout={}s", limit.as_secs().max(1))).output().unwrap();
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stdout);
        eprintln!("  {:.300}", said.lines().next().unwrap_or("no node answers"));
    }
    output.status.success()
}

pub fn until_healthy(cluster: &Cluster, node: usize) {
    assert!(is_healthy_within(cluster, node, PATIENCE), "the cluster is not healthy");
}

/// The sum of a series over all nodes.
pub async fn total(cluster: &Cluster, series: &str) -> f64 {
    let values = join_all((0..cluster.size()).map(|node| cluster.metric(node, series))).await;
    values.into_iter().map(Result::unwrap).sum()
}
