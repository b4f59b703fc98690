//! Decides whether a node can be stopped without any partition losing its quorum.

use std::collections::BTreeMap;

use super::under_way::UnderWay;
use crate::proto::{CanRestartResponse, ClusterView, NodeView, RingResponse};
use crate::text::count;

/// Judges a view that includes the ring and the hints.
pub(crate) fn can_restart(name: &str, view: ClusterView) -> CanRestartResponse {
    let ring = view.ring.clone().unwrap_or_default();
    let mut not_counted = not_in_sync(&view);
    not_counted.remove(name);
    let counts = |home: &u32| {
        let member = ring.members.get(*home as usize);
        member.is_some_and(|home| home.name != name && !not_counted.contains_key(&home.name))
    };
    let majority = ring.replicas as usize / 2 + 1;
    let homes = ring.homes.chunks(ring.replicas.max(1) as usize);
    let short = homes.filter(|homes| homes.iter().filter(|home| counts(home)).count() < majority);
    let short = u32::try_from(short.count()).unwrap_or(u32::MAX);
    let known = ring.homes.len() == ring.partitions as usize * ring.replicas as usize;
    let is_member = ring.members.iter().any(|member| member.name == name);
    let changing = UnderWay::in_view(&view);
    CanRestartResponse {
        can_restart: is_member && known && ring.partitions > 0 && short == 0 && changing.is_none(),
        is_member,
        changing: changing.map(|change| change.way()).unwrap_or_default(),
        short_partitions: short,
        not_counted: not_counted.into_iter().collect(),
        view: Some(view),
    }
}

/// The members whose replicas are not known to be in sync, each with the reason.
pub(crate) fn not_in_sync(view: &ClusterView) -> BTreeMap<String, String> {
    let Some(ring) = &view.ring else { return BTreeMap::new() };
    let pending_hints = |name: &str| {
        let reports = view.nodes.iter().filter_map(|node| node.report.as_ref()?.hints.as_ref());
        let targets = reports.flat_map(|hints| &hints.targets).filter(|held| held.target == name);
        let hints: u64 = targets.map(|held| held.hints).sum();
        (hints > 0).then(|| format!("has {} pending on other nodes", count(hints, "hint")))
    };
    let why = |name: &str| {
        let Some(node) = view.ring_member(name) else {
            return Some("is not responding: its address is unknown".to_owned());
        };
        let isolated = || "is not reachable from the other members".to_owned();
        why_not(ring, node)
            .or_else(|| view.is_isolated(node.member()).then(isolated))
            .or_else(|| pending_hints(name))
    };
    ring.members.iter().filter_map(|it| Some((it.name.clone(), why(&it.name)?))).collect()
}

/// Why a member's own report does not show its replicas to be in sync.
fn why_not(ring: &RingResponse, node: &NodeView) -> Option<String> {
    let Some(status) = node.status() else {
        return Some(format!("is not responding: {}", node.error));
    };
    let lost = status.counters.unwrap_or_default().partitions_lost;
    if !status.ready {
        Some(format!("is not ready: {}", status.not_ready_because))
    } else if !status.rebuilding.is_empty() {
        Some(format!("is rebuilding: {}", status.rebuilding))
    } else if lost > 0 {
        Some(format!("is rebuilding {}", count(lost, "partition")))
    } else if status.placement_hash != ring.hash {
        let (theirs, ours) = (status.placement_number, ring.number);
        Some(format!("has placement version {theirs}, but {} has version {ours}", ring.name))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        Change, Counters, HintsResponse, MemberStatus, NodeReport, RingMember, StatusResponse,
        TargetHints,
    };

    /// Four members; two partitions, of a, b, c and of b, c, d.
    fn ring() -> RingResponse {
        let member = |name: &str| RingMember { name: name.to_owned(), ..RingMember::default() };
        RingResponse {
            name: "a".to_owned(),
            number: 1,
            hash: "h".to_owned(),
            replicas: 3,
            partitions: 2,
            members: ["a", "b", "c", "d"].map(member).to_vec(),
            homes: vec![0, 1, 2, 1, 2, 3],
        }
    }

    fn well() -> StatusResponse {
        let placement_hash = "h".to_owned();
        StatusResponse { ready: true, placement_hash, ..StatusResponse::default() }
    }

    fn view(changed: &[(&str, Result<StatusResponse, String>)]) -> ClusterView {
        let node = |name: &str| {
            let change = changed.iter().find(|(who, _)| *who == name);
            let said = change.map_or_else(|| Ok(well()), |(_, said)| said.clone());
            let member = MemberStatus { name: name.to_owned(), home: true, ..Default::default() };
            let report = |status| NodeReport { status: Some(status), ..NodeReport::default() };
            let (error, report) = (said.clone().err().unwrap_or_default(), said.ok().map(report));
            NodeView { member: Some(member), report, error, ..NodeView::default() }
        };
        let nodes = ["a", "b", "c", "d"].map(node).into();
        ClusterView { ring: Some(ring()), nodes, ..ClusterView::default() }
    }

    fn judged(
        name: &str,
        changed: &[(&str, Result<StatusResponse, String>)],
    ) -> CanRestartResponse {
        can_restart(name, view(changed))
    }

    #[test]
    fn a_copy_that_waits_for_hints_is_not_whole() {
        let held = |target: &str, hints| TargetHints {
            target: target.to_owned(),
            hints,
            ..Default::default()
        };
        let hints =
            HintsResponse { targets: vec![held("b", 2), held("c", 0)], ..Default::default() };
        let mut view = view(&[]);
        view.nodes[3].report.as_mut().unwrap().hints = Some(hints);
        let verdict = can_restart("a", view.clone());
        assert_eq!((verdict.can_restart, verdict.short_partitions), (false, 1));
        assert_eq!(verdict.not_counted["b"], "has 2 hints pending on other nodes");
        assert!(can_restart("b", view).can_restart, "what it lacks itself is not asked");
    }

    #[test]
    fn an_unknown_name_is_not_allowed_to_restart() {
        let verdict = judged("e", &[]);
        assert!(!verdict.is_member && !verdict.can_restart);
    }

    #[test]
    fn a_node_that_no_member_reaches_does_not_count() {
        let members = vec![MemberStatus { name: "b".to_owned(), ..MemberStatus::default() }];
        let verdict = judged("a", &[("c", Ok(StatusResponse { members, ..well() }))]);
        assert!(!verdict.can_restart);
        assert_eq!(verdict.not_counted["b"], "is not reachable from the other members");
    }

    #[test]
    fn a_node_may_go_if_every_range_keeps_a_majority() {
        for name in ["a", "b", "c", "d"] {
            let verdict = judged(name, &[]);
            assert!(verdict.can_restart && verdict.not_counted.is_empty(), "{verdict:?}");
        }
        let away = || Err("refused".to_owned());
        assert!(judged("a", &[("a", away())]).can_restart, "one that is away may stay away");
        assert!(judged("a", &[("d", away())]).can_restart, "they share no range");
        let verdict = judged("b", &[("d", away())]);
        assert_eq!((verdict.can_restart, verdict.short_partitions), (false, 1));
        assert_eq!(verdict.not_counted["d"], "is not responding: refused");
        assert_eq!(judged("b", &[("c", away())]).short_partitions, 2);
    }

    #[test]
    fn a_copy_that_is_not_known_to_be_whole_does_not_count() {
        let lost = Counters { partitions_lost: 1, ..Counters::default() };
        for status in [
            StatusResponse { ready: false, ..well() },
            StatusResponse { rebuilding: "a disk".to_owned(), ..well() },
            StatusResponse { counters: Some(lost), ..well() },
            StatusResponse { placement_hash: "another".to_owned(), ..well() },
        ] {
            let verdict = judged("a", &[("b", Ok(status))]);
            assert_eq!((verdict.can_restart, verdict.short_partitions), (false, 1), "{verdict:?}");
        }
    }

    #[test]
    fn nobody_may_go_while_the_ring_changes() {
        let live = vec!["1:0a".to_owned(), "2:0b".to_owned()];
        let change = Some(Change { live, ..Change::default() });
        let verdict = judged("a", &[("b", Ok(StatusResponse { change, ..well() }))]);
        assert_eq!((verdict.can_restart, verdict.short_partitions), (false, 0));
        assert_eq!(verdict.changing, "from version 1 to 2");
    }

    #[test]
    fn two_replicas_or_one_have_no_majority_without_one_of_them() {
        let mut ring = ring();
        (ring.replicas, ring.homes) = (2, vec![0, 1, 2, 3]);
        let judged = |name: &str, ring: &RingResponse| {
            can_restart(name, ClusterView { ring: Some(ring.clone()), ..view(&[]) })
        };
        assert_eq!(judged("a", &ring).short_partitions, 1);
        ring.homes.pop();
        assert!(!judged("d", &ring).can_restart, "a table that is cut short proves nothing");
    }
}
