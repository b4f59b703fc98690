//! Whether dead nodes that share no partition may still hold every copy of a write.
//!
//! While a partition's other replicas are down, one of them can reach a sloppy quorum with a hint on
//! another. A network partition has the same effect, but leaves no evidence with the survivors.

use coterie_proto::{ClusterView, MemberStatus, StatusResponse};
use coterie_protocol::ring::Placement;

/// Why the dead member `name` and those that are being removed may have taken writes alone. It does not check that any
/// member is being removed, so callers do that first.
pub fn risk(view: &ClusterView, ring: &Placement, name: &str) -> Option<String> {
    // A name that is already removed is no longer listed.
    view.asked().members.iter().find(|member| member.home && member.name == name)?;
    // A node that has never seen `name` started after it died, and one that does not answer proves nothing. The risk
    // exists if that holds for all other replicas of one of the partitions of `name`.
    let is_seen = |member: &MemberStatus| member.name == name && member.state != "unknown";
    let has_seen = |status: &&StatusResponse| status.members.iter().any(is_seen);
    let witnesses: Vec<&str> = view.statuses().filter(has_seen).map(|it| &*it.name).collect();
    // `is_shared` holds if `name` is one of a partition's replicas, and not the only one.
    ring.table.chunks(ring.replicas.max(1).into()).find_map(|replicas| {
        let names = replicas
            .iter()
            .filter_map(|&at| Some(ring.members.get(usize::from(at))?.name.as_str()));
        let others: Vec<&str> = names.filter(|other| *other != name).collect();
        let is_shared = (1..replicas.len()).contains(&others.len());
        (is_shared && !others.iter().any(|other| witnesses.contains(other))).then(|| {
            format!(
                "the replicas {} may have been down while {name} and a removed node took writes",
                others.join(", ")
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use coterie_base::NodeName;
    use coterie_proto::NodeReport;
    use coterie_protocol::ring::Member;

    use super::*;

    /// `c` is dead, and `a` and `b` report these states for it.
    fn is_risky(states: [&str; 2]) -> bool {
        let status = |name: &str, state: &str| {
            let member = |name: &str| MemberStatus {
                name: name.into(),
                node_id: name.into(),
                state: state.into(),
                home: true,
                ..MemberStatus::default()
            };
            let (name, node_id, members) =
                (name.into(), name.into(), ["a", "b", "c"].map(member).into());
            StatusResponse { name, node_id, members, ..StatusResponse::default() }
        };
        let mut view = ClusterView::pending(status("a", states[0]));
        for (node, state) in view.nodes.iter_mut().zip(states) {
            let status = Some(status(&node.member().name, state));
            node.report = Some(NodeReport { status, ..NodeReport::default() });
        }
        let member =
            |name| Member { name: NodeName::new(name).unwrap(), zone: String::new(), weight: 1 };
        risk(&view, &Placement::bootstrap(["a", "b", "c"].map(member).into(), 3, 1), "c").is_some()
    }

    #[test]
    fn a_second_removal_needs_a_replica_that_outlived_the_node() {
        assert!(is_risky(["unknown", "unknown"]));
        assert!(!is_risky(["unknown", "down"]));
    }
}
