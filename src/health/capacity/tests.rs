use std::sync::Arc;

use coterie_base::{Boot, ClusterId, NodeId, NodeName};
use coterie_proto::{
    HealingActivity, Left, MemberStatus, MembershipState, NewWeight, NodeReport, OutlookRequest,
    OutlookResponse, Repair, ReplicaState, RingChange, SilentMember, StatusResponse, WayOut,
};
use coterie_protocol::ring::{Change, Member, Placement};
use coterie_protocol::wire::FeatureLevel;

use super::*;
use crate::console::ConsoleState;
use crate::from_core::disk_use;
use crate::{Health, judge};

const GIB: u64 = 1 << 30;

/// Nodes that each hold 60 GiB.
struct Cluster {
    view: ClusterView,
    read: Placement,
    /// The versions that follow the one that is read.
    later: Vec<Placement>,
}

fn name(at: usize) -> NodeName {
    NodeName::new(&format!("node-{at}")).unwrap()
}

fn id(at: usize) -> NodeId {
    NodeId(at as u128 + 1)
}

fn weight(at: usize, weight: u32) -> OutlookRequest {
    let weights = vec![NewWeight { name: name(at).to_string(), weight }];
    RingChange { weights, ..RingChange::default() }.into()
}

impl Cluster {
    fn new(size: usize, zones: usize, free_gib: u64) -> Self {
        let member = |at| Member { name: name(at), zone: (at % zones).to_string(), weight: 100 };
        let read = Placement::bootstrap((0..size).map(member).collect(), 3, 256);
        let listed = |at| MemberStatus {
            name: name(at).to_string(),
            node_id: id(at).to_string(),
            home: true,
            reachable: true,
            ..MemberStatus::default()
        };
        let members = (0..size).map(listed).collect();
        let asked = StatusResponse { members, node_id: id(0).to_string(), ..Default::default() };
        let mut view = ClusterView::pending(asked);
        for node in &mut view.nodes {
            let MemberStatus { node_id, name, .. } = node.member().clone();
            let repair = Some(Repair { partitions: 1, ..Repair::default() });
            let status = Some(StatusResponse {
                node_id,
                name,
                repair,
                ready: true,
                ..StatusResponse::default()
            });
            let replica = Some(ReplicaState { is_confirmed: true, ..ReplicaState::default() });
            node.report = Some(NodeReport { status, replica, ..NodeReport::default() });
        }
        let mut this = Self { view, read, later: Vec::new() };
        this.own(0).membership = Some(MembershipState {
            voters: narrow(size),
            has_majority: true,
            baseline: narrow(size),
            ..Default::default()
        });
        (0..size).for_each(|at| this.set_free(at, free_gib));
        this
    }

    fn own(&mut self, at: usize) -> &mut NodeReport {
        self.view.nodes[at].report.as_mut().unwrap()
    }

    fn set_free(&mut self, at: usize, gib: u64) {
        let data = 60 * GIB;
        self.own(at).disk = Some(DiskUsage {
            used: data,
            free: gib * GIB,
            tables: data,
            data,
            min_free: GIB,
            file_system: None,
        });
    }

    fn kill(&mut self, at: usize) {
        self.view.nodes[at].report = None;
        self.view.nodes[at].member.as_mut().unwrap().reachable = false;
        self.view.status.as_mut().unwrap().members[at].reachable = false;
        for report in self.view.nodes.iter_mut().flat_map(|it| &mut it.report) {
            let silent = SilentMember { name: name(at).to_string(), silent_ms: 5_000 };
            report.peers.get_or_insert_default().silent.push(silent);
        }
    }

    fn heal(&mut self, hold_ms: u64) {
        let activity =
            HealingActivity { state: "waiting".into(), guard: String::new(), text: "why".into() };
        let healing = HealingProgress { after_ms: 1, hold_ms, ..HealingProgress::default() };
        self.own(1).healing = Some(HealingProgress { activity: Some(activity), ..healing.clone() });
        self.own(0).healing = Some(healing);
    }

    fn ring(&self) -> View {
        let live: Vec<_> =
            [&self.read].into_iter().chain(&self.later).cloned().map(Arc::new).collect();
        let ids = (0..self.view.nodes.len()).map(|at| (name(at), id(at))).collect();
        View::new(id(0), name(0), Boot(0), ClusterId(0), live[0].clone(), ids)
            .with_live(&live, self.read.tag, None)
            .at_feature_level(FeatureLevel::NEWEST)
    }

    fn acts(&self, problem: Problem) -> Vec<Act> {
        let advice = self.capacity().advice_on(problem).cloned().unwrap_or_default();
        advice.ways_out.iter().map(WayOut::act).collect()
    }

    fn capacity(&self) -> Capacity {
        assess(&self.view, Some(&self.ring()))
    }

    fn outlook(&self, proposal: &OutlookRequest) -> OutlookResponse {
        outlook(proposal, &self.view, &self.ring()).unwrap()
    }

    fn refusing(&self, proposal: &OutlookRequest) -> Vec<String> {
        let disks = self.outlook(proposal).disks.into_iter();
        disks.filter(|it| it.refusal.is_some()).map(|it| it.name).collect()
    }
}

#[test]
fn a_change_is_refused_only_for_a_reporting_node_that_it_would_fill() {
    let mut cluster = Cluster::new(4, 1, 1000);
    cluster.set_free(3, 0);
    assert_eq!(cluster.refusing(&weight(3, 200)), ["node-3"]);
    assert!(cluster.refusing(&weight(3, 10)).is_empty(), "that relieves it");
    cluster.kill(3);
    assert!(cluster.refusing(&weight(3, 200)).is_empty());
    assert_eq!(cluster.outlook(&weight(3, 200)).unchecked, ["node-3"]);
}

#[test]
fn a_dead_member_does_not_hold_up_the_removal_of_another() {
    let mut cluster = Cluster::new(6, 1, 1000);
    cluster.kill(4);
    cluster.kill(5);
    let removal = OutlookRequest { change: None, removal: "node-5".to_owned() };
    assert_eq!(cluster.outlook(&removal).unchecked, [""; 0]);
}

#[test]
fn a_stalled_change_names_its_receiver_and_can_be_reduced() {
    let mut cluster = Cluster::new(6, 1, 1000);
    let change = Change { reweighed: vec![(name(3), 150)], ..Change::default() };
    cluster.later.push(cluster.read.next(&change).unwrap());
    cluster.set_free(2, 0);
    assert_eq!(remedy(&cluster.capacity(), "sync", true), None, "node-2 only sends");
    cluster.set_free(3, 0);
    let remedy = remedy(&cluster.capacity(), "sync", true).unwrap();
    assert!(remedy.contains("disk space on node-3: add "), "{remedy}");
    assert!(cluster.refusing(&weight(3, 120)).is_empty());
    assert_eq!(cluster.refusing(&weight(3, 200)), ["node-3"]);

    assert!(cluster.capacity().allows_further_change());
    assert_eq!(cluster.acts(Problem::DiskSpace), [Act::AddNodes, Act::FreeSpace]);

    for weight in [160, 170] {
        let change = Change { reweighed: vec![(name(3), weight)], ..Change::default() };
        cluster.later.push(cluster.later.last().unwrap().next(&change).unwrap());
    }
    assert!(!cluster.capacity().allows_further_change());
    assert_eq!(cluster.acts(Problem::DiskSpace), [Act::FreeSpace], "no version is left");
}

#[test]
fn a_change_that_would_fill_a_disk_gets_the_ways_to_make_room() {
    let cluster = Cluster::new(4, 1, 10);
    let leave = RingChange { leaves: vec!["node-3".into()], ..RingChange::default() };
    let ways = cluster.outlook(&leave.into()).advice.unwrap().ways_out;
    assert_eq!(ways.iter().map(WayOut::act).collect::<Vec<_>>(), [Act::AddNodes, Act::FreeSpace]);
}

#[test]
fn a_member_that_healing_has_removed_is_named() {
    let mut cluster = Cluster::new(3, 1, 1000);
    let removal = RemovedMember { name: "node-3".into(), ago_ms: 7_200_000 };
    cluster.own(0).healing = Some(HealingProgress { removed: vec![removal], ..Default::default() });
    let note = "Healing: node-3 was removed 2h ago, because it was down.";
    assert_eq!(disk_and_healing_notes(&cluster.capacity()), [note]);
    assert_eq!(cluster.acts(Problem::Healed), [Act::Start, Act::Resume]);
}

#[test]
fn only_a_delivered_engine_is_to_be_deleted() {
    let directory = |path: &str, is_deletable| QuarantinedDirectory {
        path: path.into(),
        bytes: GIB,
        is_deletable,
    };
    let quarantined = vec![directory("damaged", false), directory("delivered", true)];
    let returned = ReturnedData { quarantined, ..ReturnedData::default() };
    let notes = returned_notes("node-0", &returned);
    assert!(notes[0].contains("damaged (1.00 GiB). Keep it") && !notes[0].contains("delete"));
    assert!(notes[1].contains("in delivered (1.00 GiB). The node deletes it once"));
}

#[test]
fn a_removal_is_not_advised_if_it_would_be_refused_or_healing_makes_it_needless() {
    let mut cluster = Cluster::new(4, 1, 1000);
    cluster.kill(3);
    assert_eq!(instead_of_removal(&cluster.capacity(), "node-3"), None);
    assert_eq!(
        cluster.acts(Problem::Down),
        [Act::Start, Act::Replace, Act::EnableHealing, Act::Remove]
    );
    cluster.heal(0);
    assert!(instead_of_removal(&cluster.capacity(), "node-3").unwrap().contains("automatically"));
    assert_eq!(disk_and_healing_notes(&cluster.capacity()), ["Healing: why."]);
    cluster.heal(1_000);
    assert_eq!(instead_of_removal(&cluster.capacity(), "node-3"), None);
    assert_eq!(cluster.acts(Problem::Down), [Act::Start, Act::Replace, Act::Resume, Act::Remove]);

    cluster.set_free(0, 10);
    let removal = OutlookRequest { change: None, removal: "node-3".into() };
    assert_eq!(cluster.refusing(&removal), ["node-0"]);
    assert!(instead_of_removal(&cluster.capacity(), "node-3").unwrap().contains("add a node"));
    assert_eq!(
        cluster.acts(Problem::Down),
        [Act::Start, Act::Replace, Act::AddNodes, Act::FreeSpace]
    );
    cluster.later.push(cluster.read.without(vec![name(3)]).unwrap());
    assert!(cluster.refusing(&removal).is_empty(), "the copy has begun");
    cluster.set_free(0, 1);
    assert_eq!(cluster.refusing(&removal), ["node-0"], "the copy has paused");
    assert!(instead_of_removal(&cluster.capacity(), "node-3").unwrap().contains("fill a disk"));
}

#[test]
fn headroom_depends_on_zones_and_needs_somewhere_to_copy() {
    let warns = |size, zones, free| {
        let mut cluster = Cluster::new(size, zones, free);
        let disk = cluster.own(0).disk.unwrap();
        let is_short = needed_after_loss(&cluster.read, &name(0), disk_use(disk)) > disk.free;
        assert_eq!(cluster.capacity().headroom_warning.is_some(), is_short);
        is_short
    };
    assert!(warns(4, 1, 10) && !warns(4, 1, 1000));
    assert!(!warns(3, 1, 0));
    let mut cluster = Cluster::new(4, 1, 1000);
    let disk = cluster.own(0).disk.unwrap();
    cluster.set_free(0, disk.data / GIB / 2);
    assert!(cluster.capacity().headroom_warning.is_some(), "a third fits, but not with the margin");
    assert!(warns(6, 3, 55) && !warns(6, 1, 55), "the other node of a zone takes everything");
}

#[test]
fn every_guard_of_the_ring_is_announced_beforehand() {
    let note = |size, zones, baseline| {
        let mut cluster = Cluster::new(size, zones, 1000);
        cluster.heal(0);
        cluster.own(0).membership.as_mut().unwrap().baseline = baseline;
        (cluster.capacity().healing_note.unwrap_or_default(), cluster.acts(Problem::Exposed))
    };
    assert_eq!(note(4, 1, 4), (String::new(), Vec::new()));
    for ((text, acts), reason, expected) in [
        (note(3, 1, 3), "too few members would remain for 3 copies", &[Act::AddNodes][..]),
        (note(4, 3, 4), "last member in zone \"1\"", &[Act::AddNodes]),
        (note(6, 1, 8), "a quarter of its 8 members", &[Act::AddNodes, Act::Resume]),
    ] {
        assert!(text.ends_with(reason), "{text}");
        assert_eq!(acts, expected);
    }
}

#[test]
fn a_full_cluster_of_a_hundred_nodes_is_told_how_to_replace_a_dead_one() {
    let mut cluster = Cluster::new(100, 3, 0);
    cluster.kill(7);
    assert_eq!(
        cluster.acts(Problem::Down),
        [Act::Start, Act::Replace, Act::AddNodes, Act::FreeSpace]
    );
}

#[test]
fn a_large_cluster_tries_few_losses() {
    let cluster = Cluster::new(100, 3, 4000);
    let tried = losses::worst_losses(&cluster.read);
    assert_eq!(tried.len(), 8);
    assert!(["0", "1", "2"].iter().all(|zone| tried.iter().any(|it| it.zone == *zone)));
}

#[test]
fn the_console_counts_down_with_status_while_a_dead_member_is_replaced() {
    let mut cluster = Cluster::new(4, 1, 1000);
    cluster.kill(3);
    cluster.later.push(cluster.read.without(vec![name(3)]).unwrap());
    let ring = cluster.ring();
    let live: Vec<String> = ring.live().iter().map(|it| it.placement.tag.to_string()).collect();
    // The dead member never acknowledges the change.
    let change = |partitions| coterie_proto::Change {
        live: live.clone(),
        all_acked: live[0].clone(),
        left: Some(Left { partitions, ..Left::default() }),
        ..Default::default()
    };
    cluster.view.status.as_mut().unwrap().change = Some(change(0));
    for left in [90, 7] {
        cluster.own(1).status.as_mut().unwrap().change = Some(change(left));
        let judgement = judge(cluster.view.clone(), &[]);
        let status = serde_json::json!(Health::new(&judgement.health));
        let console = serde_json::json!(ConsoleState::new(&judgement, &[], Some(&ring), &[]));
        assert_eq!(status["change"]["partitions_left"], left);
        assert_eq!(console["ring"]["change"]["transfers_left"], left);
    }
}
