//! Named states of a cluster. `sim/src/verdict` checks random ones against the core.

use coterie_proto::{
    CanRestartResponse, Change, ClusterView, Counters, HintsResponse, MemberStatus, NodeReport,
    NotReadyCause, PeerLag, PeerObservations, ReplicaState, RingMember, RingResponse,
    StatusResponse, TargetHints, ZoneTolerance,
};

use super::judge::{Judgement, judge_layouts};
use super::replicas::Layout;
use super::{Availability, Health, PartitionState, Scope};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;

/// Four members. Partition 0 is on a, b and c, and partition 1 on b, c and d. Node a is asked.
struct Cluster {
    statuses: Vec<StatusResponse>,
    silent: Vec<usize>,
    /// Without their statuses.
    reports: Vec<NodeReport>,
    rings: Vec<RingResponse>,
}

fn ring(number: u32, replicas: u32, table: &[u32]) -> RingResponse {
    let member = |name: &str| RingMember { name: name.to_owned(), ..RingMember::default() };
    let (members, table) = (NAMES.map(member).to_vec(), table.to_vec());
    RingResponse {
        number,
        replicas,
        partitions: 2,
        members,
        homes: table,
        ..RingResponse::default()
    }
}

impl Cluster {
    fn new() -> Self {
        let member = |name: &str| MemberStatus {
            name: name.to_owned(),
            node_id: name.to_owned(),
            state: "alive".to_owned(),
            reachable: true,
            home: true,
            ..MemberStatus::default()
        };
        let status = |name: &str| StatusResponse {
            name: name.to_owned(),
            node_id: name.to_owned(),
            ready: true,
            placement_number: 1,
            members: NAMES.map(member).to_vec(),
            ..StatusResponse::default()
        };
        let rings = vec![ring(1, 3, &[0, 1, 2, 1, 2, 3])];
        Self {
            statuses: NAMES.map(status).to_vec(),
            silent: vec![],
            reports: vec![NodeReport::default(); 4],
            rings,
        }
    }

    fn with(mut self, node: usize, change: impl FnOnce(&mut StatusResponse)) -> Self {
        change(&mut self.statuses[node]);
        self
    }

    fn replica(&mut self, node: usize) -> &mut ReplicaState {
        let confirmed = ReplicaState { is_confirmed: true, ..ReplicaState::default() };
        self.reports[node].replica.get_or_insert(confirmed)
    }

    fn peers(&mut self, node: usize) -> &mut PeerObservations {
        self.reports[node].peers.get_or_insert_default()
    }

    fn state(mut self, node: usize, change: impl FnOnce(&mut ReplicaState)) -> Self {
        change(self.replica(node));
        self
    }

    fn lag(mut self, node: usize, peer: usize, missed: &[u32], unverified: &[u32]) -> Self {
        self.peers(node).lag.push(PeerLag {
            node_id: NAMES[peer].to_owned(),
            missed_registers: missed.to_vec(),
            unverified_registers: unverified.to_vec(),
            ..PeerLag::default()
        });
        self
    }

    /// The same about ordinary keys.
    fn key_lag(mut self, node: usize, peer: usize, missed: &[u32], unverified: &[u32]) -> Self {
        self.peers(node).lag.push(PeerLag {
            node_id: NAMES[peer].to_owned(),
            missed_keys: missed.to_vec(),
            unverified_keys: unverified.to_vec(),
            ..PeerLag::default()
        });
        self
    }

    fn finds_slow(mut self, node: usize, slow: usize) -> Self {
        self.peers(node).slow.push(NAMES[slow].to_owned());
        self
    }

    fn blind(self, from: usize, to: usize) -> Self {
        self.with(from, |status| status.members[to].reachable = false)
    }

    fn cut(self, one: usize, other: usize) -> Self {
        self.blind(one, other).blind(other, one)
    }

    fn isolate(self, node: usize) -> Self {
        (0..4).filter(|&other| other != node).fold(self, |cluster, other| cluster.cut(node, other))
    }

    fn silence(mut self, node: usize) -> Self {
        self.silent.push(node);
        self
    }

    fn kill(self, node: usize) -> Self {
        self.isolate(node).silence(node)
    }

    fn view(&self) -> ClusterView {
        let mut view = ClusterView::pending(self.statuses[A].clone());
        view.ring = self.rings.last().cloned();
        for (at, node) in view.nodes.iter_mut().enumerate() {
            let report =
                NodeReport { status: Some(self.statuses[at].clone()), ..self.reports[at].clone() };
            (node.report, node.error) = (Some(report), "refused".to_owned());
            node.report.take_if(|_| self.silent.contains(&at));
        }
        view
    }

    fn judgement(&self) -> Judgement {
        judge_layouts(self.view(), &self.rings.iter().map(Layout::of_ring).collect::<Vec<_>>())
    }

    fn availability(&self) -> Availability {
        self.judgement().availability
    }

    fn health(&self) -> Health {
        Health::new(&self.judgement().health)
    }

    /// The numbers of under-replicated and of unavailable partitions.
    fn counts(&self) -> (u32, u32) {
        self.availability().counts().map(|it| (it.under_replicated, it.unavailable)).unwrap()
    }

    fn restart(&self, name: &str) -> CanRestartResponse {
        self.judgement().can_stop(Scope::Node(name))
    }

    /// Gives each member the zone with one letter, and `min_zones = 2` to the first `enforcing`.
    fn zoned(mut self, zones: &str, enforcing: usize) -> Self {
        for (at, zone) in zones.char_indices() {
            self.rings[0].members[at].zone = zone.into();
            self.replica(at).needs_two_zones = at < enforcing;
        }
        self
    }

    fn zones(&self) -> Option<ZoneTolerance> {
        self.judgement().health.zones
    }

    /// The nodes that may be stopped.
    fn spared(&self) -> String {
        NAMES.into_iter().filter(|name| self.restart(name).can_restart).collect()
    }
}

#[test]
fn a_healthy_cluster_can_spare_any_member() {
    let cluster = Cluster::new();
    let line = "OK: 0 under-replicated and 0 unavailable partitions; all 4 nodes are healthy";
    assert_eq!(
        (super::headline(&cluster.judgement().health).as_str(), cluster.spared().as_str()),
        (line, "abcd")
    );
    let unknown = cluster.restart("e");
    assert!(!unknown.is_member && !unknown.can_restart);
}

#[test]
fn dead_nodes_affect_only_their_partitions() {
    let cluster = Cluster::new().kill(D);
    let availability = cluster.availability();
    let states = [PartitionState::FullyReplicated, PartitionState::UnderReplicated];
    assert_eq!((availability.states(), availability.missing(1)), (&states[..], vec!["d"]));
    assert_eq!((cluster.health().verdict.as_str(), cluster.spared().as_str()), ("degraded", "ad"));
    assert_eq!(cluster.restart("b").not_counted["d"], "is not responding: refused");

    let cluster = cluster.kill(C);
    let (health, headline) = (cluster.health(), super::headline(&cluster.judgement().health));
    let line = "UNAVAILABLE: 1 under-replicated and 1 unavailable partitions; down: c, d";
    assert_eq!((headline.as_str(), health.verdict.as_str()), (line, "unavailable"));
    assert_eq!(health.summary, "UNAVAILABLE: down: c, d");
}

#[test]
fn a_cut_link_forbids_stopping_the_node_that_bridges_it() {
    let cluster = Cluster::new().cut(B, C);
    assert_eq!((cluster.counts(), cluster.spared().as_str()), ((2, 0), "bc"));
    assert!(!cluster.health().can_lose_another);
    assert_eq!(cluster.restart("a").not_counted["b"], "is not reachable from c");
    assert_eq!(Cluster::new().blind(B, C).spared(), "bc", "one end has not noticed yet");
}

#[test]
fn a_live_node_without_a_quorum_is_an_outage_and_is_named() {
    let health = Cluster::new().isolate(D).health();
    assert_eq!(health.unavailable_partitions, Some(2));
    assert!(health.tolerance.starts_with("No: requests through d "), "{}", health.tolerance);
    assert_eq!(Cluster::new().isolate(D).spared(), "d");

    let health = Cluster::new().isolate(A).silence(B).silence(C).silence(D).health();
    assert_eq!(health.verdict, "unavailable");
    assert!(health.tolerance.contains("a answered, and it reaches no other member"));
}

#[test]
fn a_node_that_only_others_reach_serves_but_is_not_relied_on() {
    let cluster = Cluster::new().cut(A, B).silence(B);
    assert_eq!((cluster.counts(), cluster.spared().as_str()), ((2, 0), "b"));
}

#[test]
fn a_node_with_a_new_id_is_not_the_member() {
    let mut cluster = Cluster::new();
    for status in &mut cluster.statuses {
        status.members[B].home = false;
        status.members[C].home = false;
    }
    let health = cluster.health();
    assert_eq!((health.verdict.as_str(), cluster.counts()), ("unavailable", (0, 2)));
    assert_eq!(health.members[0].troubles, ["has the name of a member, but another node ID"]);
}

#[test]
fn only_the_copies_that_are_being_rebuilt_do_not_count() {
    let lost = Some(Counters { partitions_lost: 1, ..Counters::default() });
    let cluster = Cluster::new().kill(D).with(B, |status| status.counters = lost);
    assert_eq!(
        cluster.counts(),
        (1, 1),
        "a report without its replicas does not say which they are"
    );
    let cluster = cluster.state(B, |state| state.rebuilding = vec![0]);
    assert_eq!((cluster.counts(), cluster.spared().as_str()), ((2, 0), "d"));
    assert_eq!(cluster.restart("a").not_counted["b"], "is rebuilding 1 partition");
}

#[test]
fn full_and_unreadable_disks_do_not_count() {
    let refusing = Cluster::new().with(B, |status| {
        (status.ready, status.not_ready_cause) = (false, NotReadyCause::DiskFull.into());
    });
    let idle = Cluster::new().state(B, |state| state.is_disk_full = true);
    let unreadable = Cluster::new().state(B, |state| state.is_disk_unreadable = true);
    for cluster in [refusing, idle, unreadable] {
        assert_eq!((cluster.counts(), cluster.spared().as_str()), ((2, 0), "b"));
        assert!(!cluster.health().fine);
        assert_eq!(cluster.kill(D).counts(), (1, 1));
    }
}

#[test]
fn a_full_disk_still_answers_the_read_before_a_write() {
    // Only b can complete the read quorum, and only c the write quorum.
    let cluster = Cluster::new().state(B, |state| state.is_disk_full = true);
    assert_eq!(cluster.state(C, |state| state.rebuilding = vec![0, 1]).counts(), (2, 0));
}

#[test]
fn hints_are_a_warning_about_their_target_and_delay_health() {
    let held = Some(Counters { hints_held: 2, ..Counters::default() });
    let mut cluster = Cluster::new().with(D, |status| status.counters = held);
    let health = cluster.health();
    assert_eq!((health.fine, health.summary.as_str()), (false, "DEGRADED: hints are pending"));

    cluster.peers(D).hints =
        vec![TargetHints { target: "b".into(), hints: 2, ..Default::default() }];
    let health = cluster.health();
    assert_eq!(health.summary, "DEGRADED: warnings on b");
    assert_eq!(health.members[0].troubles, ["has 2 hints pending on other nodes"]);
    assert_eq!((health.can_lose_another, cluster.spared().as_str()), (true, "b"));

    let targets = vec![TargetHints { target: "b".to_owned(), hints: 1, ..Default::default() }];
    cluster.reports[D].hints = Some(HintsResponse { targets, ..Default::default() });
    assert_eq!(cluster.restart("").not_counted["b"], "has 1 hint pending on other nodes");
}

#[test]
fn a_replica_that_is_not_known_to_be_in_sync_is_not_relied_on() {
    let failed = Some(Counters { store_reads_failed: 1, ..Counters::default() });
    for cluster in [
        Cluster::new().with(B, |status| status.ready = false),
        Cluster::new().with(B, |status| status.rebuilding = "a disk".to_owned()),
        Cluster::new().with(B, |status| status.placement_hash = "another".to_owned()),
        Cluster::new().with(B, |status| status.counters = failed),
    ] {
        assert_eq!((cluster.restart("a").short_partitions, cluster.spared().as_str()), (1, "b"));
    }
}

#[test]
fn a_write_needs_a_quorum_in_every_live_version() {
    let mut cluster = Cluster::new();
    cluster.rings.push(ring(2, 3, &[0, 2, 3, 0, 2, 3]));
    let (live, reads) = (vec!["1:".to_owned(), "2:".to_owned()], "1:".to_owned());
    let change = Some(Change { live, reads, ..Change::default() });
    cluster.statuses.iter_mut().for_each(|status| status.change.clone_from(&change));
    assert_eq!((cluster.counts(), cluster.spared().as_str()), ((0, 0), ""));
    assert_eq!(cluster.restart("a").changing, "from version 1 to 2");
    assert_eq!(cluster.kill(C).kill(D).counts(), (0, 2));
}

#[test]
fn while_a_change_waits_for_a_dead_member_only_the_quorums_of_all_versions_forbid_a_restart() {
    let stalled = |old: &[u32], new: &[u32]| {
        let mut cluster = Cluster::new().kill(D);
        cluster.rings = vec![ring(1, 3, old), ring(2, 3, new)];
        let (live, reads) = (vec!["1:".to_owned(), "2:".to_owned()], "1:".to_owned());
        let waits = vec![coterie_proto::Wait { name: NAMES[D].to_owned(), ..Default::default() }];
        let change = Some(Change { live, reads, waits, ..Change::default() });
        cluster.statuses.iter_mut().for_each(|status| status.change.clone_from(&change));
        cluster
    };
    let (without_d, with_d) = ([0, 1, 2, 0, 1, 2], [0, 1, 2, 1, 2, 3]);
    assert_eq!(stalled(&without_d, &with_d).spared(), "ad");
    let mut cluster = stalled(&with_d, &without_d);
    assert_eq!(cluster.spared(), "ad");
    let mut running = stalled(&with_d, &without_d);
    running.statuses.iter_mut().flat_map(|it| &mut it.change).for_each(|it| it.waits.clear());
    assert_eq!(running.spared(), "", "the change does not wait for the dead member");
    // The collecting node may not know every live version.
    cluster.rings.remove(0);
    assert_eq!(cluster.spared(), "");
}

#[test]
fn while_n_grows_or_a_removed_node_is_in_a_version_less_can_be_lost() {
    let mut cluster = Cluster::new();
    cluster.rings.insert(0, ring(0, 1, &[0, 1]));
    assert!(!cluster.health().can_lose_another);
    cluster.rings[0] = ring(0, 3, &[0, 1, 2, 1, 2, 3]);
    cluster.rings[0].members[D].name = "removed".to_owned();
    assert_eq!((cluster.counts(), cluster.health().can_lose_another), ((1, 0), false));
}

#[test]
fn small_replication_factors_allow_no_restart() {
    let with = |ring| Cluster { rings: vec![ring], ..Cluster::new() };
    assert_eq!(with(ring(1, 2, &[0, 1, 2, 3])).restart("a").short_partitions, 1);
    let health = with(ring(1, 1, &[0, 1])).health();
    assert_eq!(health.tolerance, "No: each key has only one replica (N = 1).");
}

#[test]
fn the_cause_of_a_node_that_is_not_ready_decides_whatever_its_text_says() {
    for (cause, expected) in [
        (NotReadyCause::DiskFull, ((1, 1), true, false)),
        (NotReadyCause::RingChange, ((1, 0), false, false)),
        (NotReadyCause::NeedsLossConsent, ((1, 1), false, true)),
        (NotReadyCause::Other, ((1, 1), false, false)),
    ] {
        let text = "b is joining";
        let cluster = Cluster::new().kill(D).with(B, |status| {
            (status.ready, status.not_ready_because) = (false, text.to_owned());
            (status.not_ready_cause, status.members[B].relay) = (cause.into(), true);
        });
        let coordinates = cluster.availability().coordinators().any(|name| name == "b");
        let is_summary = cluster.health().summary.ends_with(text);
        assert_eq!((cluster.counts(), coordinates, is_summary), expected, "{cause:?}");
    }
}

#[test]
fn a_replica_that_may_lack_register_writes_is_not_in_sync() {
    let missed = Cluster::new().lag(B, A, &[0], &[]);
    assert_eq!((missed.counts(), missed.spared()), ((1, 0), "ad".into()));
    assert_eq!(missed.health().members[0].troubles, ["has missed register writes in 1 partition"]);
    let unverified = Cluster::new().lag(B, A, &[], &[0]);
    assert_eq!((unverified.counts(), unverified.spared()), ((1, 0), "abd".into()));
    assert_eq!(unverified.health().summary, "DEGRADED: replicas are comparing their registers");
}

#[test]
fn a_replica_that_may_lack_a_write_without_a_hint_is_not_in_sync() {
    let missed = Cluster::new().key_lag(B, A, &[0], &[]);
    let warning = "has missed writes in 1 partition, for which no hints were kept";
    assert_eq!((missed.counts(), missed.spared()), ((1, 0), "ad".into()));
    assert_eq!(missed.health().members[0].troubles, [warning]);
    assert_eq!(missed.restart("b").not_counted["a"], warning);
    assert_eq!(
        missed.availability().counts().unwrap().lagging_registers,
        0,
        "it counts only registers"
    );
    // Either may have the only copy of a write.
    let unverified = Cluster::new().key_lag(B, A, &[], &[0]);
    assert_eq!((unverified.counts(), unverified.spared()), ((1, 0), "d".into()));
    assert!(unverified.health().summary.starts_with("DEGRADED: replicas are comparing their data"));
}

#[test]
fn a_comparison_that_a_full_disk_holds_up_does_not_count_against_the_peer() {
    let cluster = Cluster::new().state(A, |it| it.is_disk_full = true);
    let cluster = cluster.lag(A, B, &[0], &[]).lag(C, A, &[], &[0]);
    assert_eq!(cluster.availability().missing(0), ["a"]);
    assert_eq!(cluster.spared(), "ad");
}

#[test]
fn a_slow_node_is_named_and_no_restart_relies_on_it() {
    let seen = || Cluster::new().finds_slow(B, A).finds_slow(C, A);
    for (cluster, witnesses) in [
        (seen(), "b, c"),
        (seen().finds_slow(A, B).finds_slow(A, C), "b, c"),
        (Cluster::new().finds_slow(A, A).finds_slow(A, B), "a"),
    ] {
        let health = cluster.health();
        assert_eq!(health.summary, "DEGRADED: warnings on a; slow: a");
        let warning = &health.members[0].troubles[0];
        assert!(warning.starts_with(&format!("is slow according to {witnesses}, so")), "{warning}");
        assert_eq!(cluster.restart("b").not_counted["a"], *warning);
        assert_eq!(cluster.spared(), "ad");
    }
}

#[test]
fn the_loss_of_a_zone_is_judged_for_partitions_and_for_membership() {
    assert!(Cluster::new().zones().is_none());
    let zoned = |zones| Cluster::new().zoned(zones, 0);
    let registers = vec![coterie_base::Partition(1).registers().0.into()];
    let rebuilding = zoned("wxyz").state(D, |it| it.rebuilding = registers);
    for (cluster, answer, spared) in [
        (zoned("wxyz"), "Yes", "wxyz"),
        (zoned("xyzx"), "No: without zone x, membership would", "yz"),
        (zoned("xxyz"), "No: without zone x, 1 partition and membership would", "yz"),
        (zoned("wxyz").kill(D), "No: without zone w, membership would", "z"),
        (rebuilding, "No: without zone x, 1 partition would", "wz"),
    ] {
        let (zones, all) = (cluster.zones().unwrap(), cluster.judgement());
        assert!(zones.availability.starts_with(answer), "{zones:?}");
        assert_eq!(zones.can_lose_zone, answer == "Yes");
        let stops = |zone: &&str| all.can_stop(Scope::Zone(zone)).can_restart;
        assert_eq!(["w", "x", "y", "z"].into_iter().filter(stops).collect::<String>(), spared);
    }
}

#[test]
fn min_zones_is_reported_for_every_node_and_limits_restarts() {
    let zoned = |zones, enforcing| Cluster::new().zoned(zones, enforcing);
    assert!(zoned("wxyz", 4).zones().unwrap().min_zones_enforced);
    assert!(!zoned("wxyz", 4).kill(D).zones().unwrap().min_zones_enforced);
    assert_eq!(zoned("wxyz", 3).zones().unwrap().not_enforcing, ["d"]);
    assert_eq!([0, 4].map(|enforcing| zoned("xxyx", enforcing).spared()), ["abcd", "abd"]);
    assert!(zoned("xxxx", 1).health().summary.contains("replication.min_zones"));
}
