//! Turns the reports of a view into what availability is computed from: the placement, what each
//! member can serve, and which members it reaches.

use std::collections::BTreeSet;
use std::sync::Arc;

use coterie_base::text::count;
use coterie_base::{Partition, SmallSet};
use coterie_proto::{
    ClusterView, NodeReport, NodeView, NotReadyCause, PeerLag, ReplicaState, StatusResponse,
};
use coterie_protocol::ring::Placement;
use rustc_hash::FxHashSet;

use super::slow;

/// One placement version.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// `number:hash`.
    tag: String,
    members: Vec<String>,
    /// The zone of each member.
    zones: Vec<String>,
    factor: usize,
    /// For each partition, `factor` indexes into `members`.
    table: Vec<usize>,
}

/// A [`Layout`] whose indexes refer to [`Nodes::nodes`].
#[derive(Debug)]
pub(super) struct Version {
    pub(super) factor: usize,
    /// A number for the zone of each node, if it has one in this version.
    pub(super) zones: Vec<Option<usize>>,
    table: Vec<usize>,
}

/// The members of all live versions, sorted by name, and those versions.
pub(super) struct Nodes {
    pub(super) nodes: Vec<Node>,
    pub(super) versions: Vec<Version>,
}

/// What the judgment of a node rests on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Evidence {
    Report,
    /// It is connected, but could not be asked for a report.
    Connection,
    #[default]
    None,
}

/// A member of the ring. A replacement that has not been admitted is not the member.
#[derive(Debug, Default)]
pub struct Node {
    pub(super) name: String,
    /// From the newest version that has it. `coterie apply` can override what the node reports.
    pub(super) zone: String,
    /// Whether the writes of its clients must reach two zones.
    pub(super) needs_two_zones: Option<bool>,
    pub(super) evidence: Evidence,
    pub(super) coordinates: Coordinates,
    pub(super) serves: Serves,
    /// Whether it may take part in strict requests. It is assumed of a node that has not reported.
    pub(super) is_confirmed: bool,
    pub(super) rebuilding: Rebuilding,
    /// Why none of its replicas is known to be in sync, as the rest of a sentence about it.
    pub(super) problem: Option<String>,
    /// Whether a restart of another node can rely on what it serves. A full disk or a cut link
    /// does not rule that out: `serves` and `reaches` account for them.
    pub(super) is_dependable: bool,
    /// The hints that other nodes hold for it.
    pub(super) pending_hints: u64,
    /// What it says about the replicas on other nodes, each with its index.
    pub(super) replica_lag: Vec<(usize, PeerLag)>,
    /// The names of the nodes that find it slow. Empty if it does not count as slow.
    pub(super) slow_according_to: Vec<String>,
    /// Whether it reaches each of the nodes, itself included.
    pub(super) reaches: Vec<bool>,
    /// Whether other members have reported, and none of them reaches it.
    pub(super) is_isolated: bool,
    /// The version that it reads, and the versions that it writes to.
    pub(super) reads: usize,
    pub(super) writes: Vec<usize>,
}

/// Which client requests a node takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Coordinates {
    /// It is down or not ready.
    #[default]
    Nothing,
    /// It is joining or leaving, and refers strict requests to other nodes.
    Reads,
    Everything,
}

/// What a node does as a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Serves {
    #[default]
    Nothing,
    /// Its disk is full.
    Reads,
    Everything,
}

/// The partitions whose copies on a node may be incomplete.
#[derive(Debug, Default)]
pub(super) enum Rebuilding {
    #[default]
    Nothing,
    These(BTreeSet<Partition>),
    /// The node has reported only how many they are, so none of its copies counts.
    Unknown,
}

impl Layout {
    /// Those of the collecting node's `placements` that were live when it took its status. The placements are read
    /// later, so a ring change may have retired all of those. All `placements` are used then, because an empty result
    /// would be judged as a cluster that has not bootstrapped.
    pub(super) fn live(view: &ClusterView, placements: &[Arc<Placement>]) -> Vec<Self> {
        let live = view.asked().change.as_ref().map_or(&[][..], |change| &change.live);
        let was_live = |placement: &&Arc<Placement>| live.contains(&placement.tag.to_string());
        let is_outdated = !live.is_empty() && !placements.iter().any(|it| was_live(&it));
        placements.iter().filter(|it| is_outdated || was_live(it)).map(|it| Self::new(it)).collect()
    }

    pub(crate) fn new(placement: &Placement) -> Self {
        Self {
            tag: placement.tag.to_string(),
            members: placement.members.iter().map(|member| member.name.to_string()).collect(),
            zones: placement.members.iter().map(|member| member.zone.clone()).collect(),
            factor: placement.replicas.into(),
            table: placement.table.iter().map(|&member| member.into()).collect(),
        }
    }

    /// A version whose replicas a test has chosen.
    #[cfg(test)]
    pub(super) fn of_ring(ring: &coterie_proto::RingResponse) -> Self {
        let factor = ring.replicas as usize;
        let table: Vec<usize> = ring.homes.iter().map(|&member| member as usize).collect();
        Self {
            tag: format!("{}:{}", ring.number, ring.hash),
            members: ring.members.iter().map(|member| member.name.clone()).collect(),
            zones: ring.members.iter().map(|member| member.zone.clone()).collect(),
            factor,
            table,
        }
    }

    fn zone_of(&self, name: &str) -> Option<&String> {
        self.members.iter().position(|it| it == name).map(|at| &self.zones[at])
    }
}

impl Version {
    pub(super) fn partitions(&self) -> usize {
        self.table.len() / self.factor
    }

    pub(super) fn replicas(&self, partition: usize) -> &[usize] {
        self.table.chunks(self.factor).nth(partition).unwrap_or_default()
    }
}

impl Rebuilding {
    pub(super) fn has_keys(&self, partition: usize) -> bool {
        u16::try_from(partition).is_ok_and(|it| self.contains(Partition(it)))
    }

    pub(super) fn has_registers(&self, partition: usize) -> bool {
        u16::try_from(partition).is_ok_and(|it| self.contains(Partition(it).registers()))
    }

    fn contains(&self, partition: Partition) -> bool {
        match self {
            Self::Nothing => false,
            Self::These(partitions) => partitions.contains(&partition),
            Self::Unknown => true,
        }
    }

    fn new(status: &StatusResponse, state: Option<&ReplicaState>) -> Self {
        let is_rebuilding = !status.rebuilding.is_empty()
            || status.counters.unwrap_or_default().partitions_lost > 0
            || status.repair.as_ref().is_some_and(|repair| repair.rebuilding > 0);
        // The list in `state` is exact, even if it is empty. The status decides only if there is no such list.
        match state.map(|state| &state.rebuilding) {
            Some(these) if !these.is_empty() => Self::These(
                these.iter().filter_map(|&it| it.try_into().ok()).map(Partition).collect(),
            ),
            None if is_rebuilding => Self::Unknown,
            Some(_) | None => Self::Nothing,
        }
    }
}

impl Nodes {
    pub(super) fn new(view: &ClusterView, layouts: &[Layout]) -> Self {
        let names: SmallSet<&str> =
            layouts.iter().flat_map(|layout| &layout.members).map(String::as_str).collect();
        let names: Vec<&str> = names.into_iter().collect();
        let version = |layout: &Layout| {
            let position = |name: &String| names.partition_point(|it| *it < name.as_str());
            let positions: Vec<usize> = layout.members.iter().map(position).collect();
            let table = layout.table.iter().map(|&member| positions[member]).collect();
            let zones = names.iter().map(|name| {
                let zone = layout.zone_of(name).filter(|zone| !zone.is_empty())?;
                layout.zones.iter().position(|it| it == zone)
            });
            Version { factor: layout.factor, zones: zones.collect(), table }
        };
        let members: Vec<_> = names.iter().map(|name| view.ring_member(name)).collect();
        let reports = Reports { view, layouts, members: &members };
        let named = names.iter().zip(members.iter().copied());
        let node = |((name, member), reaches): ((&&str, _), _)| Node {
            reaches,
            ..reports.node(name, member)
        };
        Self {
            nodes: named.zip(links(&members)).map(node).collect(),
            versions: layouts.iter().map(version).collect(),
        }
    }
}

impl Node {
    pub(super) fn takes_requests(&self) -> bool {
        self.coordinates != Coordinates::Nothing
    }
}

struct Reports<'a> {
    view: &'a ClusterView,
    layouts: &'a [Layout],
    /// In the order of [`Nodes::nodes`]. `None` if the view has no node with the member's node ID.
    members: &'a [Option<&'a NodeView>],
}

impl Reports<'_> {
    fn node(&self, name: &str, member: Option<&NodeView>) -> Node {
        let own = member.and_then(NodeView::status);
        let (reads, writes) = self.versions_of(own.unwrap_or(self.view.asked()));
        let zone = self.layouts.iter().rev().find_map(|layout| layout.zone_of(name));
        let mut node = Node {
            name: name.to_owned(),
            zone: zone.cloned().unwrap_or_default(),
            needs_two_zones: member.and_then(needs_two_zones),
            evidence: match member {
                _ if own.is_some() => Evidence::Report,
                Some(member) if member.is_unverified() => Evidence::Connection,
                Some(_) | None => Evidence::None,
            },
            is_confirmed: true,
            pending_hints: self.pending_hints(name),
            is_isolated: member.is_some_and(|member| self.view.is_isolated(member.member())),
            reads,
            writes,
            ..Node::default()
        };
        match (member, member.and_then(|it| it.report.as_ref()).zip(own)) {
            (Some(_), Some((report, status))) => self.add_report(&mut node, report, status),
            (Some(member), None) => {
                node.problem = Some(format!("is not responding: {}", member.error));
                if self.is_running_unseen(member) {
                    (node.coordinates, node.serves) = (self.role(&node), Serves::Everything);
                }
            }
            (None, _) if self.view.nodes.iter().any(|other| other.member().name == name) => {
                node.problem = Some("has a new node ID that has not been admitted".to_owned());
            }
            (None, _) => node.problem = Some("is not responding: its address is unknown".into()),
        }
        node
    }

    fn add_report(&self, node: &mut Node, report: &NodeReport, status: &StatusResponse) {
        // A node always sends `state`, but the field is optional in the message. Without it, the node counts as
        // confirmed, and its status has to show a rebuild, a full disk or failed reads.
        let (asked, state) = (self.view.asked(), report.replica.as_ref());
        node.replica_lag = self.replica_lag(report);
        node.slow_according_to = self.slow_according_to(&status.node_id);
        node.is_confirmed = state.is_none_or(|state| state.is_confirmed);
        node.rebuilding = Rebuilding::new(status, state);
        // A node that is joining or leaving is not ready for clients, but still serves its replicas.
        let is_replica = status.is_up() || status.waits_for_ring_change();
        let is_full = state.is_some_and(|it| it.is_disk_full)
            || status.not_ready_cause() == NotReadyCause::DiskFull;
        let fails_reads = state.is_some_and(|it| it.is_disk_unreadable);
        node.coordinates = if status.is_up() { self.role(node) } else { Coordinates::Nothing };
        node.serves = match (is_replica && !fails_reads, is_full) {
            (true, false) => Serves::Everything,
            (true, true) => Serves::Reads,
            (false, _) => Serves::Nothing,
        };
        let failed_reads = status.counters.unwrap_or_default().store_reads_failed;
        // `fails_reads` means a failure within the last minute, so the node counts as not serving. The counter covers
        // its whole uptime, and cannot show that reads still fail. It is used only without `state`, and then only keeps
        // the node from counting as in sync.
        let is_unreadable = fails_reads || (state.is_none() && failed_reads > 0);
        let is_placed = shares_placement(asked, status);
        node.is_dependable = is_replica
            && !is_unreadable
            && is_placed
            && node.pending_hints == 0
            && node.slow_according_to.is_empty();
        node.problem = if !is_replica {
            Some(format!("is not ready: {}", status.not_ready_because))
        } else if is_full {
            Some("has a full disk".to_owned())
        } else if is_unreadable {
            Some("could not read its disk".to_owned())
        } else if !is_placed {
            let (theirs, ours) = (status.placement_number, asked.placement_number);
            Some(format!("has placement version {theirs}, but {} has version {ours}", asked.name))
        } else if node.is_isolated {
            Some("is not reachable from the other members".to_owned())
        } else {
            (node.pending_hints > 0).then(|| pending_hints(node.pending_hints))
        };
    }

    fn replica_lag(&self, report: &NodeReport) -> Vec<(usize, PeerLag)> {
        let position = |id: &str| {
            self.members.iter().position(|it| it.is_some_and(|it| it.member().node_id == id))
        };
        let lag = report.peers().lag.iter();
        lag.filter_map(|lag| Some((position(&lag.node_id)?, lag.clone()))).collect()
    }

    fn slow_according_to(&self, node_id: &str) -> Vec<String> {
        let members = self.members.iter().flatten();
        let reports = members.filter_map(|it| Some((it.member(), it.report.as_ref()?)));
        slow::witnesses(node_id, &reports.collect::<Vec<_>>())
    }

    /// Whether a node sent no report only because the collecting node has no way to ask it.
    fn is_running_unseen(&self, node: &NodeView) -> bool {
        let member = node.member();
        let is_behind_cut = !member.reachable
            && member.state == "alive"
            && self.view.observers(member).any(|(_, reaches)| reaches);
        node.is_unverified() || is_behind_cut
    }

    /// A node serves strict requests if it is in the newest version, and in the one that it reads or
    /// the next.
    fn role(&self, node: &Node) -> Coordinates {
        let is_member = |&version: &usize| self.layouts[version].members.contains(&node.name);
        let mut read = node.writes.iter().filter(|&&version| version >= node.reads).take(2);
        if node.writes.last().is_some_and(is_member) && read.any(is_member) {
            Coordinates::Everything
        } else {
            Coordinates::Reads
        }
    }

    /// The version that a node reads and those that it writes to, as far as their layouts are known.
    fn versions_of(&self, status: &StatusResponse) -> (usize, Vec<usize>) {
        let position = |tag: &String| self.layouts.iter().position(|layout| layout.tag == *tag);
        let live = status.change.iter().flat_map(|change| &change.live);
        let mut writes: Vec<usize> = live.filter_map(position).collect();
        if writes.is_empty() {
            writes.extend(0..self.layouts.len());
        }
        let reads = status.change.as_ref().and_then(|change| position(&change.reads));
        (reads.or(writes.first().copied()).unwrap_or(0), writes)
    }

    /// The hints that all nodes hold for `target`. A report has `hints` only on request, and else has the counters.
    fn pending_hints(&self, target: &str) -> u64 {
        let held = |(_, report): (_, &NodeReport)| {
            let targets = report.hints.as_ref().map_or(&report.peers().hints, |it| &it.targets);
            targets.iter().find(|it| it.target == target).map(|it| it.hints)
        };
        self.view.reports().filter_map(held).sum()
    }
}

/// Whether a node requires two zones for its writes, if that is known.
pub(super) fn needs_two_zones(node: &NodeView) -> Option<bool> {
    Some(node.report.as_ref()?.replica.as_ref()?.needs_two_zones)
}

/// Whether each node reaches each other. If it has not reported, the other end's view of the link is
/// used. A link between two nodes that have not reported is assumed to work.
fn links(members: &[Option<&NodeView>]) -> Vec<Vec<bool>> {
    let reached = members.iter().map(|&node| {
        let seen = node?.status()?.members.iter().filter(|it| it.reachable);
        Some(seen.map(|it| it.node_id.as_str()).collect())
    });
    let reached: Vec<Option<FxHashSet<&str>>> = reached.collect();
    let sees = |from: usize, to: usize| {
        Some(reached[from].as_ref()?.contains(members[to]?.member().node_id.as_str()))
    };
    let reaches = |from: usize, to: usize| {
        members[from].and(members[to]).is_some()
            && (from == to || sees(from, to).or_else(|| sees(to, from)).unwrap_or(true))
    };
    let all = 0..members.len();
    all.clone().map(|from| all.clone().map(|to| reaches(from, to)).collect()).collect()
}

/// What is said about the target of hints.
pub(super) fn pending_hints(hints: u64) -> String {
    format!("has {} pending on other nodes", count(hints, "hint"))
}

/// Whether two nodes use a common placement version. A new version reaches them at different times.
pub(super) fn shares_placement(a: &StatusResponse, b: &StatusResponse) -> bool {
    let live = a.change.as_ref().zip(b.change.as_ref());
    a.placement_hash == b.placement_hash
        || live.is_some_and(|(a, b)| a.live.iter().any(|version| b.live.contains(version)))
}
