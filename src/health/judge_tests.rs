use coterie_proto::{
    Change, ClusterHealth, ClusterView, Counters, Left, MemberStatus, NodeReport, NotReadyCause,
    Repair, RingMember, RingResponse, SecurityState, StatusResponse, Wait,
};

use super::replicas::Layout;
use super::{Grade, Health};

/// The view of the first node, if only these nodes answer.
fn view(answers: &[StatusResponse]) -> ClusterView {
    let mut view = ClusterView::pending(answers[0].clone());
    for node in &mut view.nodes {
        let status = answers.iter().find(|it| it.node_id == node.member().node_id).cloned();
        node.report = status.map(|it| NodeReport { status: Some(it), ..NodeReport::default() });
    }
    view
}

fn judge(answers: &[StatusResponse]) -> Health {
    Health::new(&verdict(view(answers)))
}

/// Judges a cluster with one partition, which the first N members replicate.
fn verdict(view: ClusterView) -> ClusterHealth {
    let StatusResponse { members, replicas, placement_number, .. } = view.asked().clone();
    let member = |it: MemberStatus| RingMember { name: it.name, ..RingMember::default() };
    let members = members.into_iter().filter(|it| it.home).map(member).collect();
    let table = (0..replicas).collect();
    let ring =
        RingResponse { replicas, partitions: 1, members, homes: table, ..RingResponse::default() };
    let layout = (placement_number > 0).then(|| Layout::of_ring(&ring));
    super::judge::judge_layouts(view, layout.as_slice()).health
}

fn member(name: &str) -> MemberStatus {
    MemberStatus {
        name: name.to_owned(),
        node_id: name.to_owned(),
        state: "alive".to_owned(),
        reachable: true,
        client_address: name.to_owned(),
        home: true,
        ..MemberStatus::default()
    }
}

fn cluster() -> Vec<StatusResponse> {
    let names = ["node-0", "node-1", "node-2"];
    let status = |name: &&str| StatusResponse {
        name: (*name).to_owned(),
        node_id: (*name).to_owned(),
        ready: true,
        placement_number: 1,
        replicas: 3,
        members: names.iter().map(|name| member(name)).collect(),
        counters: Some(Counters::default()),
        ..StatusResponse::default()
    };
    names.iter().map(status).collect()
}

#[test]
fn who_rebuilds_its_copies_counts_as_out() {
    let mut cluster = cluster();
    cluster[2].repair = Some(Repair { partitions: 64, rebuilding: 3, ..Repair::default() });
    assert!(!judge(&cluster).can_lose_another);
}

#[test]
fn a_corrupt_record_that_was_found_before_a_restart_is_a_warning_until_it_is_rebuilt() {
    let mut view = view(&cluster());
    let replica = coterie_proto::ReplicaState {
        rebuilding: vec![0],
        is_confirmed: true,
        ..Default::default()
    };
    view.nodes[2].report.as_mut().unwrap().replica = Some(replica);
    let health = verdict(view);
    let warnings = health.nodes.iter().find(|it| it.name == "node-2").unwrap().warnings.join("; ");
    assert!(warnings.contains("has corrupt or outdated records in 1 partition"), "{warnings}");
    assert!(!Health::new(&health).can_lose_another);
}

#[test]
fn a_whole_cluster_is_fine_and_can_lose_a_node() {
    let health = judge(&cluster());
    assert!(health.fine && health.can_lose_another, "{health:?}");
    assert!(health.summary.starts_with("OK"));
    let json = serde_json::to_value(&health).unwrap();
    assert_eq!(json["members"][0]["says"]["ready"], true);
    assert_eq!(json["members"][0]["grade"], "fine");
}

#[test]
fn a_silent_node_is_down_comes_first_and_no_other_can_be_lost() {
    let mut cluster = cluster();
    for status in &mut cluster {
        status.members[2].reachable = false;
    }
    let health = judge(&cluster[..2]);
    assert!(!health.fine && !health.can_lose_another);
    assert_eq!(health.members[0].name, "node-2");
    assert_eq!(health.members[0].grade, Grade::Down);
    assert_eq!(health.members[0].troubles.len(), 3, "{:?}", health.members[0].troubles);
    assert!(health.summary.contains("node-2"));
}

#[test]
fn a_replacement_that_needs_an_operator_is_the_summary_whichever_node_is_asked() {
    let why = "waiting to replace node-2 (node ID 1): set recovery.accept_loss";
    let mut cluster = cluster();
    let new = MemberStatus { node_id: "new".to_owned(), home: false, ..member("node-2") };
    for status in &mut cluster {
        status.members[2].reachable = false;
        status.members.push(new.clone());
    }
    cluster[2].node_id = new.node_id;
    cluster[2].cluster_id = "known".to_owned();
    (cluster[2].ready, cluster[2].placement_number) = (false, 0);
    cluster[2].not_ready_because = why.to_owned();
    cluster[2].set_not_ready_cause(NotReadyCause::NeedsLossConsent);
    for _ in 0..cluster.len() {
        let health = judge(&cluster);
        assert!(!health.fine);
        assert_eq!(health.summary, format!("DEGRADED: a node is {why}"));
        cluster.rotate_left(1);
    }
}

#[test]
fn only_a_node_that_has_started_and_does_not_wait_for_a_member_can_stand_in_for_it() {
    let mut cluster = cluster();
    let repairs = [(64, "node-8"), (64, "node-9"), (0, "node-8")];
    for (at, (partitions, waits_for)) in repairs.into_iter().enumerate() {
        let waits_for = vec![waits_for.to_owned()];
        cluster[at].node_id = format!("{at:032x}");
        cluster[0].members[at].node_id = format!("{at:032x}");
        cluster[at].repair = Some(Repair { partitions, waits_for, ..Repair::default() });
    }
    let in_sync = super::in_sync_without(&view(&cluster), "node-9");
    assert_eq!(in_sync, [coterie_base::NodeId(0)].into());
}

/// The health of a cluster whose second node reports this change.
fn with_node_1(change: impl FnOnce(&mut StatusResponse)) -> Health {
    let mut cluster = cluster();
    change(&mut cluster[1]);
    judge(&cluster)
}

fn counting(counters: Counters) -> Health {
    with_node_1(|status| status.counters = Some(counters))
}

#[test]
fn a_disk_that_could_not_be_read_is_degraded_and_says_what_to_do() {
    let health = counting(Counters { store_reads_failed: 2, ..Counters::default() });
    assert!(!health.fine && health.can_lose_another);
    let said = &health.members[0].troubles[0];
    assert!(said.contains("could not read its disk 2 times"), "{said}");
    assert!(said.contains("empty data directory"), "{said}");
}

#[test]
fn hints_and_unreadiness_are_degraded() {
    let health = counting(Counters { hints_held: 7, ..Counters::default() });
    assert!(!health.fine && health.can_lose_another);
    assert_eq!(health.members[0].grade, Grade::Fine, "the holder is not at fault");

    let waits_for = vec!["node-0".to_owned(), "node-2".to_owned()];
    let repair = Repair { partitions: 64, rebuilding: 12, waits_for, ..Repair::default() };
    let health = with_node_1(|status| status.repair = Some(repair));
    let told = "is rebuilding 12 of 64 partitions, waiting for node-0, node-2";
    assert_eq!(health.members[0].troubles, [told]);

    let health = with_node_1(|status| status.ready = false);
    assert!(!health.fine && !health.can_lose_another);
}

#[test]
fn a_link_that_only_one_node_sees_broken_is_told() {
    let health = with_node_1(|status| status.members[2].reachable = false);
    assert!(!health.fine);
    assert_eq!(health.members[0].troubles, ["node-1 cannot reach it"]);
}

#[test]
fn before_the_bootstrap_nothing_is_fine() {
    let mut cluster = cluster();
    cluster[0].placement_number = 0;
    let health = judge(&cluster);
    assert!(!health.fine && health.summary.starts_with("NOT BOOTSTRAPPED"));
}

#[test]
fn a_change_under_way_is_not_fine_and_tells_who_holds_it_up() {
    let mut cluster = cluster();
    for status in &mut cluster {
        let left = Some(Left { partitions: 7, ..Left::default() });
        let live = vec!["1:0a".to_owned(), "2:0b".to_owned()];
        let wait = |name: &str, reachable| Wait {
            name: name.to_owned(),
            stage: "sync".to_owned(),
            since_ms: 90_000,
            reachable,
            remedy: "start it".to_owned(),
            ..Wait::default()
        };
        let waits = vec![wait("node-1", true), wait("node-2", false)];
        status.change = Some(Change { live, waits, left, ..Change::default() });
    }
    let health = judge(&cluster);
    assert!(!health.fine && health.can_lose_another, "{health:?}");
    assert!(health.summary.starts_with("CHANGING"), "{}", health.summary);
    assert!(health.summary.ends_with("from version 1 to 2"), "{}", health.summary);
    let change = health.change.unwrap();
    assert_eq!(change.left(), "21 partitions to transfer");
    let away: Vec<String> = change.away().collect();
    assert_eq!(away, ["node-2 (sync for 90s, unreachable): start it"]);
}

#[test]
fn who_is_no_member_and_does_not_live_is_not_missed() {
    let mut cluster = cluster();
    let mut stranger = member("node-9");
    (stranger.home, stranger.state, stranger.reachable) = (false, "down".to_owned(), false);
    cluster[0].members.push(stranger);
    let health = judge(&cluster);
    assert!(health.fine && health.members.len() == 3, "{health:?}");
    // It is about to join: it is looked at, and nothing that is stored depends on it.
    cluster[0].members[3].state = "alive".to_owned();
    let health = judge(&cluster);
    assert!(!health.fine && health.can_lose_another, "{health:?}");
}

#[test]
fn a_lost_disk_is_told_once() {
    let mut cluster = cluster();
    cluster[1].rebuilding = "12 partitions are being rebuilt".to_owned();
    cluster[1].repair = Some(Repair { rebuilding: 12, ..Repair::default() });
    let health = judge(&cluster);
    assert_eq!(health.members[0].troubles, ["12 partitions are being rebuilt"]);
}

#[test]
fn five_replicas_tolerate_two_failures() {
    let mut cluster = cluster();
    for name in ["node-3", "node-4"] {
        let (name, node_id) = (name.to_owned(), name.to_owned());
        cluster.iter_mut().for_each(|status| status.members.push(member(&name)));
        cluster.push(StatusResponse { name, node_id, ..cluster[0].clone() });
    }
    cluster[0].replicas = 5;
    assert!(judge(&cluster).tolerance.starts_with("Yes: 2 more nodes"));
    assert!(judge(&cluster[..4]).tolerance.starts_with("Yes: one more node"));
    assert!(judge(&cluster[..3]).tolerance.starts_with("No: if another node fails"));
}

/// Three members and `node-3`, which is not ready for `reason`.
fn with_newcomer(in_ring: bool, reason: &str) -> Vec<StatusResponse> {
    let mut cluster = cluster();
    let (name, node_id, not_ready_because) = ("node-3".into(), "node-3".into(), reason.into());
    let first = cluster[0].clone();
    cluster.push(StatusResponse { name, node_id, ready: false, not_ready_because, ..first });
    cluster[3].set_not_ready_cause(NotReadyCause::RingChange);
    for status in &mut cluster {
        status.members.push(MemberStatus { home: in_ring, relay: true, ..member("node-3") });
        let live = ["1:0a", "2:0b"].map(str::to_owned)[..=usize::from(in_ring)].to_vec();
        status.change = Some(Change { live, ..Change::default() });
    }
    cluster
}

#[test]
fn no_stage_of_a_normal_join_is_degraded() {
    let mut waiting = with_newcomer(false, "node-3 is not a member yet");
    waiting[1].members[3].reachable = false;
    waiting[3].members[2].reachable = false;
    let mut joining = with_newcomer(true, "node-3 is joining");
    joining[1].placement_hash = "older".to_owned();
    joining[1].change = waiting[1].change.clone();
    for cluster in [waiting, joining] {
        let health = judge(&cluster);
        assert!(health.summary.starts_with("CHANGING"), "{health:?}");
        assert!(!health.fine && health.can_lose_another, "{health:?}");
        assert_eq!(health.members[3].note, cluster[3].not_ready_because);
    }
}

#[test]
fn hints_are_no_warning_during_a_ring_change_and_shortly_after_it() {
    let summary = |mut cluster: Vec<StatusResponse>, since_change_ms| {
        cluster[1].counters = Some(Counters { hints_held: 1, ..Counters::default() });
        let view = ClusterView { since_change_ms, ..view(&cluster) };
        let health = verdict(view);
        assert!(!health.healthy);
        health.summary
    };
    assert!(summary(with_newcomer(true, "node-3 is joining"), None).starts_with("CHANGING"));
    assert!(summary(cluster(), Some(500)).starts_with("CHANGING"));
    assert!(summary(cluster(), Some(60_000)).starts_with("DEGRADED"));
}

#[test]
fn a_joining_node_that_fails_is_degraded() {
    let mut cluster = with_newcomer(true, "the node has failed");
    cluster[3].set_not_ready_cause(NotReadyCause::Other);
    assert_eq!(judge(&cluster).summary, "DEGRADED: warnings on node-3");
    assert_eq!(judge(&cluster[..3]).summary, "DEGRADED: down: node-3");
}

#[test]
fn a_connected_node_that_cannot_be_queried_is_neither_down_nor_counted() {
    let cluster = cluster();
    let mut view = view(&cluster[..1]);
    view.nodes.iter_mut().for_each(|node| node.direct = true);
    let health = verdict(view);
    assert_eq!(health.summary, "DEGRADED: warnings on node-1, node-2");
    assert_eq!(health.tolerance, "Unknown: could not query node-1, node-2.");
    assert!(!health.can_lose_another);
}

#[test]
fn a_node_that_answers_but_that_no_member_reaches_counts_as_out() {
    let mut cluster = cluster();
    cluster[..2].iter_mut().for_each(|status| status.members[2].reachable = false);
    assert!(!judge(&cluster).can_lose_another);
}

#[test]
fn the_wrong_clock_is_named_whichever_node_is_asked() {
    let cluster = cluster();
    let judged = |offsets: [i64; 3]| {
        let mut view = view(&cluster);
        view.max_skew_ms = 60_000;
        for (node, offset) in view.nodes.iter_mut().zip(offsets) {
            node.clock_offset_ms = Some(offset);
        }
        verdict(view)
    };
    assert!(judged([0, 60_000, -60_000]).healthy);
    let named = judged([0, 900, -2_000]).nodes.into_iter().map(|node| node.warnings.len());
    assert_eq!(named.collect::<Vec<_>>(), [0, 0, 1]);
    assert_eq!(judged([0, 0, -60_001]).summary, "DEGRADED: warnings on node-2");
    let health = judged([0, -7_200_000, -7_200_000]);
    assert_eq!(health.summary, "DEGRADED: warnings on node-0");
    assert_eq!(health.nodes[0].clock_skew_ms, Some(7_200_000));
    let warning = "its clock is 2h ahead of the cluster's (clock.max_skew is 60s)";
    assert_eq!(health.nodes[0].warnings, [warning]);
}

#[test]
fn permissive_nodes_are_flagged_and_the_cluster_stays_healthy() {
    let ids = ["node-0".to_owned(), "node-2".to_owned()];
    let mut view = view(&cluster());
    for (at, report) in view.nodes.iter_mut().flat_map(|it| &mut it.report).enumerate() {
        report.security = Some(SecurityState { is_permissive: at != 1, ..Default::default() });
    }
    let health = Health::new(&verdict(view));
    let summary = "OK: all 3 nodes are healthy; security is PERMISSIVE on node-0, node-2";
    assert_eq!((health.fine, health.summary.as_str()), (true, summary));
    assert_eq!(health.permissive, ids);
}

#[test]
fn a_name_or_a_zone_is_not_mistaken_for_a_security_warning() {
    for text in ["security is not a member yet", "its zone \"a; security is off; b\""] {
        let health = judge(&with_newcomer(false, text));
        assert_eq!(health.members[3].note, text);
        assert_eq!(health.security_warnings, []);
    }
}
