//! `apply --rejoin`: finds the nodes that need a command to join after a `StatefulSet` has grown again. A new node
//! joins by itself, but one that starts on the volume of a decommissioned node does not.

use coterie_proto::{ClusterView, MemberStatus, NewZone, RingChange};

/// The node of this name, if it is ready to join and does so only on command.
pub(super) fn awaiting_command<'a>(view: &'a ClusterView, name: &str) -> Option<&'a MemberStatus> {
    let (node, report) = view.reports().find(|(node, _)| node.member().name == name)?;
    // A returned node holds its join back while it frees the space of its old data.
    let is_held = report.returned.as_ref().is_some_and(|it| it.holds_join);
    (report.joins_by_itself() == Some(false) && !is_held).then(|| node.member())
}

/// The change after which all `names` are members. It is empty if they already are.
///
/// # Errors
/// What to wait for first. A command would compete with an automatic join.
pub(super) fn change(view: &ClusterView, names: &[String]) -> Result<RingChange, String> {
    if view.asked().change.as_ref().is_some_and(|it| it.live.len() > 1) {
        return Err("another ring change is in progress".to_owned());
    }
    let members = view.ring.as_ref().map_or_default(|ring| ring.members.as_slice());
    let has_zones = members.iter().any(|member| !member.zone.is_empty());
    let mut change = RingChange::default();
    for name in names.iter().filter(|&name| members.iter().all(|member| member.name != *name)) {
        let Some(node) = awaiting_command(view, name) else {
            return Err(format!("{name} is not running, is starting, or will join by itself"));
        };
        change.joins.push(name.clone());
        if !has_zones {
            // The first member with a zone would get a replica of every partition.
            change.zones.push(NewZone { name: name.clone(), zone: String::new() });
        } else if !node.zone.is_empty() {
            // The node may have been the only member in its zone, and a zone without members is otherwise rejected as a
            // typo.
            change.new_zones.push(node.zone.clone());
        }
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use coterie_proto::{
        MembershipState, NodeReport, NodeView, RingMember, RingResponse, StatusResponse,
    };

    use super::*;

    /// The member `a` in `zone`, the decommissioned `b`, and the new `c`. Both are in the zone `west`.
    fn view(zone: &str) -> ClusterView {
        let node = |(name, by_itself): (&str, bool)| {
            let member =
                MemberStatus { name: name.into(), zone: "west".into(), ..Default::default() };
            let membership =
                MembershipState { joins_by_itself: Some(by_itself), ..Default::default() };
            let report = NodeReport { membership: Some(membership), ..Default::default() };
            NodeView { member: Some(member), report: Some(report), ..Default::default() }
        };
        let members =
            vec![RingMember { name: "a".into(), zone: zone.into(), ..Default::default() }];
        ClusterView {
            status: Some(StatusResponse::default()),
            ring: Some(RingResponse { members, ..Default::default() }),
            nodes: [("b", false), ("c", true)].map(node).into(),
            ..Default::default()
        }
    }

    #[test]
    fn only_nodes_that_need_a_command_are_added_and_a_ring_without_zones_gets_none() {
        let of = |zone, names: [&str; 2]| change(&view(zone), &names.map(str::to_owned));
        assert_eq!(of("", ["a", "a"]), Ok(RingChange::default()));
        for other in ["c", "absent"] {
            assert!(of("", ["b", other]).unwrap_err().starts_with(other));
        }
        let joins = RingChange { joins: vec!["b".into()], ..RingChange::default() };
        let zones = vec![NewZone { name: "b".into(), zone: String::new() }];
        assert_eq!(of("", ["a", "b"]), Ok(RingChange { zones, ..joins.clone() }));
        let new_zones = vec!["west".into()];
        assert_eq!(of("east", ["a", "b"]), Ok(RingChange { new_zones, ..joins }));
    }
}
