//! Why tombstone GC is paused, and until when. A pause does not change the verdict.

use coterie_base::text::{coarse, some_of};
use coterie_base::{SmallMap, SmallSet};
use coterie_proto::gc_pause::Reason;
use coterie_proto::{ClusterHealth, ClusterView, GcPause};
use serde_json::{Map, Value, json};

use super::json::{enum_name, without_empty};

/// One pause for each reason that any node reports.
pub(super) fn merge(view: &ClusterView) -> Vec<GcPause> {
    let mut reasons = SmallMap::<i32, (SmallSet<String>, Option<u64>)>::new();
    for (node, report) in view.reports() {
        for pause in &report.gc_pauses {
            let (nodes, until_ms) = reasons.entry(pause.reason).or_default();
            nodes.extend(pause.nodes.iter().cloned());
            nodes.extend((pause.reason() == Reason::Disabled).then(|| node.member().name.clone()));
            *until_ms = pause.until_ms.max(*until_ms);
        }
    }
    let pause = |(reason, (nodes, until_ms)): (i32, (SmallSet<String>, _))| GcPause {
        reason,
        nodes: nodes.into_iter().collect(),
        until_ms,
    };
    reasons.into_iter().map(pause).collect()
}

/// A sentence for each pause.
pub(super) fn notes(health: &ClusterHealth) -> impl Iterator<Item = String> {
    // The pause ends by the clocks of the nodes, which the CLI's need not match.
    let now_ms = health.view().reports().map(|(_, report)| report.wall_ms).max().unwrap_or(0);
    health.gc_pauses.iter().map(move |pause| {
        let nodes = some_of(&pause.nodes, ", ");
        let left = coarse(pause.until_ms.unwrap_or(0).saturating_sub(now_ms));
        let verb = if pause.nodes.len() == 1 { "is" } else { "are" };
        match pause.reason() {
            Reason::Disabled => {
                format!("Tombstone GC is disabled on {nodes} (collection.interval).")
            }
            Reason::Unreachable => {
                format!("Tombstone GC is paused until {nodes} {verb} reachable or removed.")
            }
            Reason::Healing => format!(
                "Tombstone GC is paused for another {left}, or until the removed nodes return."
            ),
            Reason::RingChange => "Tombstone GC is paused until the ring change ends.".to_owned(),
            Reason::Unspecified => "Tombstone GC is paused.".to_owned(),
        }
    })
}

/// A pause in the documented JSON of `status`.
pub(super) fn document(pause: &GcPause) -> Map<String, Value> {
    let reason = enum_name(pause.reason().as_str_name(), "REASON_");
    without_empty(json!({ "reason": reason, "nodes": pause.nodes, "until_ms": pause.until_ms }))
}

#[cfg(test)]
mod tests {
    use coterie_base::{NodeName, Wall};
    use coterie_proto::{MemberStatus, NodeReport, StatusResponse};
    use coterie_protocol::worker;

    use super::*;
    use crate::{Health, capacity, from_core, judge};

    #[test]
    fn status_names_each_reason_once_with_its_end() {
        let member = |name: &str| MemberStatus {
            name: name.into(),
            node_id: name.into(),
            ..MemberStatus::default()
        };
        let members = ["a", "b"].map(member).into();
        let mut view = ClusterView::pending(StatusResponse { members, ..Default::default() });
        let unreachable = |name| worker::GcPause::Unreachable(vec![NodeName::new(name).unwrap()]);
        let healing = || worker::GcPause::Healing { until: Wall(37_000_000) };
        let reported = [
            [unreachable("d"), healing(), worker::GcPause::RingChange],
            [worker::GcPause::Disabled, unreachable("c"), healing()],
        ];
        for (node, pauses) in view.nodes.iter_mut().zip(reported) {
            let (wall_ms, gc_pauses) = (1_000_000, pauses.map(from_core::gc_pause).into());
            node.report = Some(NodeReport { wall_ms, gc_pauses, ..NodeReport::default() });
        }
        let health = judge(view, &[]).health;
        let notes = [
            "Tombstone GC is disabled on b (collection.interval).",
            "Tombstone GC is paused until c, d are reachable or removed.",
            "Tombstone GC is paused for another 10h, or until the removed nodes return.",
            "Tombstone GC is paused until the ring change ends.",
        ];
        assert_eq!(capacity::notes(&health), notes);
        let pauses = json!([
            {"reason": "disabled", "nodes": ["b"]},
            {"reason": "unreachable", "nodes": ["c", "d"]},
            {"reason": "healing", "until_ms": 37_000_000},
            {"reason": "ring_change"},
        ]);
        assert_eq!(json!(Health::new(&health))["gc_pauses"], pauses);
    }
}
