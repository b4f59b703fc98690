use tonic::Response;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::*;
use crate::health::vitals::Disk;
use crate::proto::{
    ClusterHealth, MemberStatus, NewWeight, NodeReport, RingChange, StatusResponse,
};
use crate::protocol::capacity::sends_to_all;
use crate::protocol::control::{Activity, HealingState};
use crate::protocol::placement::{Change, Member, Placement};

const GIB: u64 = 1 << 30;

/// Nodes that each hold 60 GiB.
struct Cluster {
    view: ClusterView,
    vitals: BTreeMap<String, Vitals>,
    read: Placement,
    newest: Placement,
    spare_versions: Option<usize>,
}

fn name(at: usize) -> NodeName {
    NodeName::new(&format!("node-{at}")).unwrap()
}

fn weight(at: usize, weight: u32) -> Proposal {
    let weights = vec![NewWeight { name: name(at).to_string(), weight }];
    Proposal::Change(RingChange { weights, ..RingChange::default() })
}

impl Cluster {
    fn new(size: usize, zones: usize, free_gib: u64) -> Self {
        let member = |at| Member { name: name(at), zone: (at % zones).to_string(), weight: 100 };
        let read = Placement::found((0..size).map(member).collect(), 3, 256);
        let listed = |at| MemberStatus {
            name: name(at).to_string(),
            node_id: name(at).to_string(),
            home: true,
            reachable: true,
            ..MemberStatus::default()
        };
        let members = (0..size).map(listed).collect();
        let mut view = ClusterView::pending(StatusResponse { members, ..Default::default() });
        for node in &mut view.nodes {
            let node_id = node.member().node_id.clone();
            let status = Some(StatusResponse { node_id, ..StatusResponse::default() });
            node.report = Some(NodeReport { status, ..NodeReport::default() });
        }
        let mut this = Self {
            view,
            vitals: BTreeMap::new(),
            newest: read.clone(),
            read,
            spare_versions: Some(2),
        };
        (0..size).for_each(|at| this.set_free(at, free_gib));
        this
    }

    fn own(&mut self, at: usize) -> &mut Vitals {
        self.vitals.entry(name(at).to_string()).or_default()
    }

    fn set_free(&mut self, at: usize, gib: u64) {
        let data = 60 * GIB;
        self.own(at).disk = Some(Disk {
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
    }

    fn heal(&mut self, state: HealingState) {
        let activity = Activity { state, guard: String::new(), text: "why".into() };
        self.own(0).healing = Some(HealingStatus { after_ms: 1, ..HealingStatus::default() });
        self.own(1).healing =
            Some(HealingStatus { after_ms: 1, activity: Some(activity), ..Default::default() });
    }

    /// The response that the CLI gets.
    fn ask(&self, proposal: Option<&Proposal>) -> Response<ClusterHealth> {
        let mut request = MetadataMap::new();
        wire::ask(&mut request, proposal);
        let view = Some(self.view.clone());
        let mut response = Response::new(ClusterHealth { view, ..ClusterHealth::default() });
        let live = Some(Live {
            read: &self.read,
            newest: &self.newest,
            sends_to_all: sends_to_all([&self.read, &self.newest].into_iter()),
            spare_versions: self.spare_versions,
        });
        for (key, value) in wire::values(&request, &self.view, live, &self.vitals) {
            response.metadata_mut().insert_bin(key, MetadataValue::from_bytes(&value));
        }
        response
    }

    fn capacity(&self) -> Capacity {
        wire::capacity(&self.ask(None))
    }

    fn refusing(&self, proposal: &Proposal) -> Vec<String> {
        let outlooks = wire::outlooks(&self.ask(Some(proposal)));
        outlooks.iter().filter(|it| it.is_refused).map(|it| it.forecast.name.to_string()).collect()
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
    assert_eq!(wire::capacity(&cluster.ask(Some(&weight(3, 200)))).unchecked(), ["node-3"]);
    assert!(cluster.capacity().unchecked().is_empty());
}

#[test]
fn a_stalled_change_names_its_receiver_and_can_be_reduced() {
    let mut cluster = Cluster::new(6, 1, 1000);
    let change = Change { reweighed: vec![(name(3), 150)], ..Change::default() };
    cluster.newest = cluster.read.next(&change).unwrap();
    cluster.set_free(2, 0);
    assert_eq!(cluster.capacity().remedy("node-0", "sync", true), None, "node-2 only sends");
    cluster.set_free(3, 0);
    let remedy = cluster.capacity().remedy("node-0", "sync", true).unwrap();
    assert!(remedy.contains("disk space on node-3: free space"), "{remedy}");
    assert!(cluster.refusing(&weight(3, 120)).is_empty());
    assert_eq!(cluster.refusing(&weight(3, 200)), ["node-3"]);

    for (spare, is_allowed, end) in [
        (Some(2), true, "lower its weight"),
        (Some(1), true, "`coterie apply --join`"),
        (Some(0), false, "free space or enlarge the volume"),
        (None, false, "feature level 6"),
    ] {
        cluster.spare_versions = spare;
        assert_eq!(cluster.capacity().allows_further_change(), is_allowed);
        assert!(cluster.capacity().stall().unwrap().ends_with(end), "{spare:?}");
    }
}

#[test]
fn a_member_that_healing_has_removed_is_named_with_the_pause_of_gc() {
    let mut cluster = Cluster::new(3, 1, 1000);
    let removal = Removal { name: "node-3".into(), ago_ms: 7_200_000 };
    cluster.own(0).healing = Some(HealingStatus {
        removed: vec![removal],
        gc_pause_ms: 36_000_000,
        ..Default::default()
    });
    let note = "Healing: node-3 was removed 2h ago, because it was down. Tombstone GC waits for it \
                for another 10h. Start it, or run `coterie heal --resume` to accept that it is gone.";
    assert_eq!(cluster.capacity().notes(), [note]);
}

#[test]
fn only_a_delivered_engine_is_to_be_deleted() {
    let quarantined = vec![("damaged".to_owned(), GIB), ("delivered".to_owned(), GIB)];
    let returned =
        Returned { quarantined, deletable: vec!["delivered".into()], ..Returned::default() };
    let notes = returned_notes("node-0", &returned);
    assert!(notes[0].contains("damaged (1.00 GiB). Keep it") && !notes[0].contains("delete"));
    assert!(notes[1].contains("in delivered (1.00 GiB). The node deletes it once"));
}

#[test]
fn a_removal_is_not_advised_if_it_would_be_refused_or_healing_makes_it_needless() {
    let mut cluster = Cluster::new(4, 1, 1000);
    cluster.kill(3);
    assert_eq!(cluster.capacity().instead_of_removal("node-3"), None);
    cluster.heal(HealingState::Waiting);
    assert!(cluster.capacity().instead_of_removal("node-3").unwrap().contains("automatically"));
    assert_eq!(cluster.capacity().notes(), ["Healing: why."]);
    cluster.heal(HealingState::Blocked);
    assert_eq!(cluster.capacity().instead_of_removal("node-3"), None);

    cluster.set_free(0, 10);
    let removal = Proposal::Removal("node-3".into());
    assert_eq!(cluster.refusing(&removal), ["node-0"]);
    assert!(cluster.capacity().instead_of_removal("node-3").unwrap().contains("add a node"));
    cluster.newest = cluster.read.without(vec![name(3)]).unwrap();
    assert!(cluster.refusing(&removal).is_empty(), "the copy has begun");
    cluster.set_free(0, 1);
    assert_eq!(cluster.refusing(&removal), ["node-0"], "the copy has paused");
    assert!(cluster.capacity().instead_of_removal("node-3").unwrap().contains("fill a disk"));
}

#[test]
fn headroom_depends_on_zones_and_needs_somewhere_to_copy() {
    let warns = |size, zones, free| {
        let cluster = Cluster::new(size, zones, free);
        let disk = cluster.vitals["node-0"].disk.unwrap().usage();
        let is_short = needed_after_loss(&cluster.read, &name(0), disk) > disk.free;
        assert_eq!(cluster.capacity().headroom_warning.is_some(), is_short);
        is_short
    };
    assert!(warns(4, 1, 10) && !warns(4, 1, 1000));
    assert!(!warns(3, 1, 0));
    let mut cluster = Cluster::new(4, 1, 1000);
    let disk = cluster.vitals["node-0"].disk.unwrap();
    cluster.set_free(0, disk.data / GIB / 2);
    assert!(cluster.capacity().headroom_warning.is_some(), "a third fits, but not with the margin");
    assert!(warns(6, 3, 55) && !warns(6, 1, 55), "the other node of a zone takes everything");
}

#[test]
fn a_large_cluster_tries_few_losses_and_fits_into_metadata() {
    let mut cluster = Cluster::new(100, 3, 4000);
    let tried = losses::worst_losses(&cluster.read);
    assert_eq!(tried.len(), 8);
    assert!(["0", "1", "2"].iter().all(|zone| tried.iter().any(|it| it.zone == *zone)));
    for at in 0..100 {
        let quarantined = vec![("/var/lib/coterie/forgotten-1".to_owned(), GIB)];
        let refused_path = (at == 99).then(|| "/refused".to_owned());
        cluster.own(at).returned =
            Some(Returned { refused_path, quarantined, ..Returned::default() });
    }
    assert!(cluster.capacity().disk("node-99").is_some());
    assert!(cluster.capacity().notes().concat().contains("restore /refused --missing-only"));
    let headers = cluster.ask(None).metadata().clone().into_headers();
    assert!(headers.values().map(|it| it.as_bytes().len()).sum::<usize>() < 8 << 10);
}
