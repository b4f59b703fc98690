//! The partition counts that a scrape exports.
//!
//! A scrape must not wait for peers, so the node collects their reports in the background. If its own
//! links have changed since then, a scrape judges by those links alone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use super::collector::{self, LocalNode};
use super::gauges::Gauges;
use crate::api::operator::cluster::HEALTH_POOL;
use crate::health::{Availability, Counts};
use crate::proto::{ClusterView, NodeReport, StatusResponse};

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

/// Collects until `end`.
pub(crate) async fn watch(node: impl LocalNode, end: CancellationToken) {
    let run = async {
        while node.placements().is_empty() {
            tokio::time::sleep(REST_MIN / 4).await;
        }
        let members = node.placements().last().map_or(0, |it| it.members.len());
        tokio::time::sleep(rest(members, Duration::ZERO).mul_f64(rand::random())).await;
        loop {
            let view = collector::connected_view(&node).await;
            let (placements, vitals, began) = (node.placements(), node.vitals(), Instant::now());
            let judge = move || {
                let availability = Availability::with_placements(&view, &placements, &vitals);
                (Gauges::new(&view, &availability, &vitals), view)
            };
            let (gauges, view) = HEALTH_POOL.run(judge).await;
            let is_healthy = gauges.as_ref().is_some_and(|it| it.cluster == Counts::default());
            node.collector().gauges.set(view.asked(), gauges);
            let usual = rest(view.nodes.len(), Duration::ZERO).max(REST_MIN);
            let usual = if is_healthy { usual * HEALTHY_FACTOR } else { usual };
            let rest = usual.max(rest(view.nodes.len(), began.elapsed()));
            tokio::time::sleep(rest.mul_f64(rand::random_range(SPREAD))).await;
        }
    };
    end.run_until_cancelled(run).await;
}

/// The rest that keeps a node's work the same in a cluster of any size, and reduces it under overload.
fn rest(nodes: usize, judging: Duration) -> Duration {
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    let usual = REST_PER_NODE.max(REST_PER_ENTRY * nodes) * nodes;
    (judging * REST_PER_JUDGING).clamp(usual, usual * SLOW_FACTOR_MAX)
}

/// The gauges of the node with this status. `None` before it knows the placement.
pub(crate) fn gauges(node: &impl LocalNode, status: StatusResponse) -> Option<Gauges> {
    if let Some(gauges) = node.collector().gauges.get(&status) {
        return Some(gauges);
    }
    let mut view = ClusterView::pending(status.clone());
    let vitals = BTreeMap::from([(status.node_id.clone(), node.own_vitals())]);
    for peer in &mut view.nodes {
        if peer.member().node_id == status.node_id {
            peer.report =
                Some(NodeReport { status: Some(status.clone()), ..NodeReport::default() });
        } else {
            // A connected peer is then assumed to serve.
            peer.direct = true;
        }
    }
    Gauges::new(&view, &Availability::with_placements(&view, &node.placements(), &vitals), &vitals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_judging_lengthens_the_rest_up_to_a_bound() {
        let seconds = |nodes, millis| rest(nodes, Duration::from_millis(millis)).as_secs();
        assert_eq!([0, 1_000, 60_000].map(|millis| seconds(100, millis)), [40, 100, 400]);
        assert_eq!(seconds(3, 60_000), 3);
    }
}
