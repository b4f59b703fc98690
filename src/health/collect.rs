//! Queries nodes concurrently, and accepts a report only from the node that was meant.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coterie_proto::{ClusterView, MemberStatus, NodeReport, NodeView, StatusResponse};
use futures_util::FutureExt as _;
use tokio::task::JoinSet;

use super::skew;

/// How long a node has to answer one call.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Bounds a collection. A query at a client address must connect first.
const COLLECT_WITHIN: Duration = Duration::from_secs(3);

/// The result of querying one node.
pub struct Reply {
    /// Whether it was queried at a client address.
    pub direct: bool,
    pub report: Result<NodeReport, String>,
}

/// Queries the nodes that `wanted` selects, and stores the results in `view`.
pub async fn collect<Call>(
    view: &mut ClusterView,
    wanted: impl Fn(&NodeView) -> bool,
    ask: impl Fn(MemberStatus) -> Call,
) where
    Call: Future<Output = Reply> + Send + 'static,
{
    let cluster_id = view.asked().cluster_id.clone();
    let mut calls = JoinSet::new();
    for (at, node) in view.nodes.iter_mut().enumerate() {
        if !wanted(node) {
            continue;
        }
        node.error = no_response(COLLECT_WITHIN);
        let call = tokio::time::timeout(COLLECT_WITHIN, ask(node.member().clone()));
        calls.spawn(async move { (at, now_ms(), call.await, now_ms()) }.boxed());
    }
    while let Some(ended) = calls.join_next().await {
        let Ok((at, sent_ms, Ok(reply), received_ms)) = ended else { continue };
        let node = &mut view.nodes[at];
        node.direct = reply.direct;
        match reply.report.and_then(|report| checked(node.member(), &cluster_id, report)) {
            Ok(report) => {
                if report.wall_ms > 0 {
                    node.clock_offset_ms = Some(skew::offset(sent_ms, report.wall_ms, received_ms));
                }
                (node.report, node.error) = (Some(report), String::new());
            }
            Err(error) => node.error = error,
        }
    }
}

/// Checks that `status` comes from `member` of the cluster `cluster_id`. Names prove nothing, and
/// two clusters can share a cluster ID, so the node ID must match.
///
/// # Errors
/// Who responded instead.
pub fn check_identity(
    member: &MemberStatus,
    cluster_id: &str,
    status: &StatusResponse,
) -> Result<(), String> {
    let (name, theirs) = (&status.name, status.cluster_id.as_str());
    // A node has no cluster ID until it has bootstrapped or joined.
    if !theirs.is_empty() && !cluster_id.is_empty() && theirs != cluster_id {
        return Err(format!("a node of another cluster ({theirs}) responded at its address"));
    }
    if status.node_id != member.node_id {
        let id: String = status.node_id.chars().take(8).collect();
        return Err(format!("a different node, {name} ({id}), responded at its address"));
    }
    Ok(())
}

/// The wall clock in Unix milliseconds.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn no_response(limit: Duration) -> String {
    format!("no response within {:.1} s", limit.as_secs_f64())
}

fn checked(member: &MemberStatus, cluster: &str, report: NodeReport) -> Result<NodeReport, String> {
    check_identity(member, cluster, report.status.as_ref().ok_or("its report has no status")?)?;
    // The other parts of the report that name a node must name the same one as its status.
    let is_mixed = report.hints.as_ref().is_some_and(|hints| hints.name != member.name)
        || report.inspect.as_ref().is_some_and(|found| found.node_id != member.node_id);
    if is_mixed {
        return Err("several nodes responded at its address".to_owned());
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use coterie_proto::HintsResponse;

    use super::*;

    fn report(cluster_id: &str, node_id: &str) -> NodeReport {
        let (cluster_id, node_id, name) = (cluster_id.into(), node_id.into(), "node-2".into());
        let status = StatusResponse { cluster_id, node_id, name, ..StatusResponse::default() };
        NodeReport { status: Some(status), ..NodeReport::default() }
    }

    #[test]
    fn a_report_counts_only_with_the_expected_cluster_id_and_node_id() {
        let (name, node_id) = ("node-2".into(), "n2".into());
        let member = MemberStatus { name, node_id, ..MemberStatus::default() };
        let check = |report| checked(&member, "c1", report);
        assert!(check(report("c1", "n2")).is_ok());
        assert!(check(report("", "n2")).is_ok(), "it has not joined yet");
        assert!(check(report("c1", "twin")).unwrap_err().contains("a different node"));
        assert!(check(report("c2", "n2")).unwrap_err().contains("another cluster"));
        assert!(check(NodeReport::default()).is_err());
        let hints = Some(HintsResponse { name: "node-1".into(), ..HintsResponse::default() });
        assert!(check(NodeReport { hints, ..report("c1", "n2") }).is_err());
    }
}
