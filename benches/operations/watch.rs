//! What nodes say of themselves.

use std::time::{Duration, Instant};

use coterie::proto::StatusResponse;

use crate::cluster::{Cluster, LOOK_EVERY, http_get};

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

/// The processor time that a node has used since it was started, in seconds.
pub async fn processor_seconds(cluster: &Cluster, node: usize) -> f64 {
    let (_, page) =
        http_get(cluster.place(node).admin, "/metrics").await.expect("no response from /metrics");
    let seconds = page.lines().find_map(|line| line.strip_prefix("process_cpu_seconds_total "));
    seconds.expect("CPU time is available only on Linux").parse().unwrap()
}
