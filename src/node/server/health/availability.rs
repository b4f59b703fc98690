//! The partition counts that a scrape exports.
//!
//! A scrape must not wait for peers, so the node collects their reports in the background. If its own
//! links have changed since then, a scrape judges by those links alone.
//!
//! To *judge* is to compute the cluster's health from the reports. The *rest* is the pause between two collections.

use std::time::{Duration, Instant};

use coterie_health::judge;
use coterie_proto::{ClusterView, NodeReport};
use tokio_util::sync::CancellationToken;

use super::collector::{self, LocalNode};
use super::gauges::Gauges;
use crate::ports::grpc::operator::cluster::HEALTH_POOL;

/// The time between two collections while a partition is not fully replicated.
const REST_MIN: Duration = Duration::from_secs(1);
/// In a large cluster, each node then answers about ten of these calls a second.
const REST_PER_NODE: Duration = Duration::from_millis(100);
/// Every report lists every member. Each node then sends and judges about 250 such entries a second.
const REST_PER_ENTRY: Duration = Duration::from_millis(4);
/// Judging is slow if many links are down or the CPU is overloaded. The rest then lasts this many times
/// as long as the judging, up to [`SLOW_FACTOR_MAX`] times its usual length.
const REST_PER_JUDGING: u32 = 100;
const SLOW_FACTOR_MAX: u32 = 10;
/// Nodes that start together must not all collect together.
const SPREAD: std::ops::Range<f64> = 0.75..1.25;
/// While every partition is fully replicated, the rest is this many times longer.
const HEALTHY_FACTOR: u32 = 5;
/// Neither good health nor slow judging lengthens the rest beyond this, because alerts wait for the gauges. Only the
/// size of the cluster can.
const LENGTHENED_MAX: Duration = Duration::from_secs(120);

/// Collects until `end`.
pub(crate) async fn watch(node: impl LocalNode, end: CancellationToken) {
    let run = async {
        while node.placements().is_empty() {
            tokio::time::sleep(REST_MIN / 4).await;
        }
        let members = node.placements().last().map_or(0, |it| it.members.len());
        tokio::time::sleep(least_rest(members).mul_f64(rand::random())).await;
        loop {
            let view = collector::connected_view(&node).await;
            let (placements, began) = (node.placements(), Instant::now());
            let work = move || {
                let judgement = judge(view, &placements);
                (Gauges::new(&judgement), judgement)
            };
            let (gauges, judgement) = HEALTH_POOL.run(work).await;
            let counts = judgement.health.partitions;
            let is_healthy = counts.is_some_and(|it| it.under_replicated + it.unavailable == 0);
            let view = judgement.health.view();
            node.collector().gauges.set(view.asked(), gauges);
            let rest = rest(view.nodes.len(), is_healthy, began.elapsed());
            drop(judgement);
            tokio::time::sleep(rest.mul_f64(rand::random_range(SPREAD))).await;
        }
    };
    end.run_until_cancelled(run).await;
}

/// The rest that keeps a node's work the same in a cluster of any size.
fn least_rest(nodes: usize) -> Duration {
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    REST_PER_NODE.max(REST_PER_ENTRY * nodes) * nodes
}

fn rest(nodes: usize, is_healthy: bool, judging: Duration) -> Duration {
    let least = least_rest(nodes);
    let usual = least.max(REST_MIN) * if is_healthy { HEALTHY_FACTOR } else { 1 };
    let slowed = (judging * REST_PER_JUDGING).min(least * SLOW_FACTOR_MAX);
    usual.max(slowed).min(LENGTHENED_MAX).max(least)
}

/// The gauges of the node with this report. `None` before it knows the placement.
pub(crate) fn gauges(node: &impl LocalNode, report: &NodeReport) -> Option<Gauges> {
    let status = report.status.as_ref()?;
    if let Some(gauges) = node.collector().gauges.get(status) {
        return Some(gauges);
    }
    let mut view = ClusterView::pending(status.clone());
    for peer in &mut view.nodes {
        if peer.member().node_id == status.node_id {
            peer.report = Some(report.clone());
        } else {
            // A connected peer is then assumed to serve.
            peer.direct = true;
        }
    }
    Gauges::new(&judge(view, &node.placements()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_judging_lengthens_the_rest_up_to_a_bound() {
        let seconds = |nodes, millis| rest(nodes, false, Duration::from_millis(millis)).as_secs();
        assert_eq!([0, 1_000, 60_000].map(|millis| seconds(100, millis)), [40, 100, 120]);
        assert_eq!([seconds(3, 60_000), seconds(300, 60_000)], [3, 360]);
    }
}
