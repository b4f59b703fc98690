//! Asks every node for its busiest and largest keys and its slow requests, once for each caller.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coterie_health::top::merge::Reports;
use coterie_health::top::report::NodeTop;
use coterie_proto::{LargeKey, MemberStatus};
use futures_util::future::join_all;
use tokio::sync::Semaphore;

use crate::ports::cache::Cache;
use crate::server::health::collector::LocalNode;

/// How long a node reads its store for one report.
const MEASURE_FOR: Duration = Duration::from_millis(800);
/// After this, it reports without sizes, so that a disk that hangs does not hide the slow requests.
const MEASURE_WITHIN: Duration = Duration::from_millis(1_300);
const DISTANCE_CHECK_EVERY: Duration = Duration::from_secs(1);

/// Keeps the threshold of slow requests in step with the network, for as long as the node runs.
pub(crate) async fn follow_distance(node: &impl LocalNode) {
    loop {
        node.recorder().slow.set_distance(node.distance_micros());
        tokio::time::sleep(DISTANCE_CHECK_EVERY).await;
    }
}

/// Implements `Administration::top`. Concurrent callers share a collection that starts after they called.
pub(crate) async fn all(node: &impl LocalNode, shared: &Cache<Arc<Reports>>) -> Arc<Reports> {
    let fresh = async {
        let members = node.status().members;
        let answers = members.iter().map(async |it| (it.name.clone(), ask(node, it).await));
        Arc::new(join_all(answers).await)
    };
    shared.get(Duration::ZERO, fresh).await
}

/// This node's report.
pub(crate) async fn own(node: &impl LocalNode) -> NodeTop {
    let measured = tokio::time::timeout(MEASURE_WITHIN, measure(node)).await;
    let (largest, is_measured) = measured.ok().flatten().unwrap_or_default();
    let (recorder, now) = (node.recorder(), Instant::now());
    let (slow, served) = recorder.slow.recent(now, &node.status().name);
    let slow_threshold_micros = recorder.slow.threshold_micros();
    let traffic = recorder.traffic.report(now);
    NodeTop { largest, is_measured, slow, served, slow_threshold_micros, ..traffic }
        .cut(node.view().map_or(1, |view| view.members().len()))
}

async fn ask(node: &impl LocalNode, member: &MemberStatus) -> Result<NodeTop, String> {
    match member.node_id.parse() {
        Ok(id) if node.id() == id => Ok(own(node).await),
        Ok(id) if member.reachable => node.collector().calls.call_top(node.outlet(), id).await,
        _ => Err("not connected".to_owned()),
    }
}

async fn measure(node: &impl LocalNode) -> Option<(Vec<LargeKey>, bool)> {
    let Some(view) = node.view() else { return Some((Vec::new(), true)) };
    let (recorder, store, now) = (node.recorder(), node.store(), node.expiry_time());
    let until = Instant::now() + MEASURE_FOR;
    // The thread keeps the permit, so a disk that hangs blocks only one.
    let permit = Semaphore::acquire_owned(recorder.sizes.measuring.clone()).await.ok()?;
    let measured = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        recorder.sizes.measure(&*store, &view, now, until)
    });
    measured.await.ok()
}
