//! The state of every partition: can each live node reach a quorum of its in-sync replicas?
//!
//! `status`, `can-restart`, the metrics and the console are all derived from this. It follows the
//! request path of the core:
//!
//! - The node that a client calls coordinates a read. It needs a majority of the replicas in the
//!   placement version that it reads, and a replica that is being rebuilt does not count.
//! - A replica that is in sync coordinates a strict write, so other nodes forward it. That replica
//!   reads a majority, and then writes to a majority in every live placement version.
//! - A register needs a majority of replicas that both accept writes and are not rebuilding registers.
//!   Links are not considered for that, because its requests can be relayed.
//!   If the called node requires it, those replicas must also be in two zones.
//!
//! Hints are ignored. A sloppy request may still succeed.
//! `coterie-sim --verdict` compares this model with the core.

use coterie_base::{ColdSort as _, SmallMap};
use coterie_proto::{ClusterView, PartitionCounts};
use coterie_protocol::model::majority;
use rustc_hash::FxHashMap;
use serde::Serialize;

use super::from_core::narrow;
use super::lag::{KeySpace, Lag};
use super::replicas::{Coordinates, Evidence, Layout, Node, Nodes, Serves, Version};

/// The state of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionState {
    /// Every replica is in sync, and reaches the others.
    FullyReplicated,
    /// A replica is missing, but every live node reaches a quorum.
    UnderReplicated,
    /// Quorum reads or strict writes fail through at least one live node.
    Unavailable,
}

/// The availability of every partition. It has no partitions if the placement is unknown.
#[derive(Debug, Default)]
pub struct Availability {
    nodes: Vec<Node>,
    versions: Vec<Version>,
    /// See [`alike_coordinators`].
    alike: Vec<Vec<usize>>,
    states: Vec<PartitionState>,
    /// The smallest spare of any partition: how many more replicas answer than a quorum needs.
    spare: isize,
    /// Which replicas may lack writes for which no hint exists.
    lag: Lag,
}

/// Which replicas count toward a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standard {
    /// Those that serve requests. A node that only others can reach is assumed to.
    Serving,
    /// Those that have reported that they serve requests.
    Reported,
    /// Those that are known to be in sync, over links that both ends report as working.
    InSync,
}

/// The quorums of one partition, without the stopped nodes.
#[derive(Clone, Copy)]
struct Quorums<'a> {
    cluster: &'a Availability,
    partition: usize,
    standard: Standard,
    stopped: &'a [usize],
}

impl Availability {
    /// `layouts` are the live placement versions, oldest first.
    pub(super) fn new(view: &ClusterView, layouts: &[Layout]) -> Self {
        let Nodes { nodes, versions } = Nodes::new(view, layouts);
        let (lag, alike) = (Lag::new(&nodes), alike_coordinators(&nodes));
        let mut this = Self { nodes, versions, alike, lag, ..Self::default() };
        let spares: Vec<isize> = this.quorums(Standard::Serving, &[]).map(Quorums::spare).collect();
        let state = |(partition, &spare): (usize, &isize)| {
            if spare < 0 {
                PartitionState::Unavailable
            } else if this.missing(partition).is_empty() {
                PartitionState::FullyReplicated
            } else {
                PartitionState::UnderReplicated
            }
        };
        this.states = spares.iter().enumerate().map(state).collect();
        this.spare = spares.into_iter().min().unwrap_or(0);
        this
    }

    /// The state of each partition, in order.
    pub fn states(&self) -> &[PartitionState] {
        &self.states
    }

    /// `None` if the placement is unknown, as before bootstrap.
    pub fn counts(&self) -> Option<PartitionCounts> {
        let count = |state| narrow(self.states.iter().filter(|it| **it == state).count());
        (!self.states.is_empty()).then(|| PartitionCounts {
            under_replicated: count(PartitionState::UnderReplicated),
            unavailable: count(PartitionState::Unavailable),
            lagging_registers: narrow(self.lag.partitions(KeySpace::Registers)),
        })
    }

    /// The names of a partition's replicas, in any live version, that are not known to be in sync or
    /// that another of its replicas cannot reach. They are sorted.
    pub fn missing(&self, partition: usize) -> Vec<&str> {
        let replicas = self.versions.iter().flat_map(|version| version.replicas(partition));
        let mut replicas: Vec<usize> = replicas.copied().collect();
        replicas.cold_sort();
        replicas.dedup();
        // A connected node that could not be asked counts as in sync, unless hints for it show otherwise.
        let is_in_sync = |at: usize| {
            let node = &self.nodes[at];
            let is_assumed = node.evidence == Evidence::Connection && node.pending_hints == 0;
            let is_rebuilding =
                node.rebuilding.has_keys(partition) || node.rebuilding.has_registers(partition);
            (node.problem.is_none() || is_assumed)
                && !is_rebuilding
                && !self.lag.is_behind(&self.nodes, at, partition, &[])
        };
        // A node that no member reaches is itself the missing one, so its failure to reach the others is ignored.
        let is_cut_off = |at: usize| {
            let mut others = replicas.iter().map(|&other| &self.nodes[other]);
            others.any(|other| other.takes_requests() && !other.reaches[at] && !other.is_isolated)
        };
        let missing = replicas.iter().filter(|&&at| !is_in_sync(at) || is_cut_off(at));
        missing.map(|&at| self.nodes[at].name.as_str()).collect()
    }

    /// The partitions for which quorum reads or strict writes may fail through the member `name`.
    pub fn unavailable_through(&self, name: &str) -> Vec<usize> {
        let Some(node) = self.position(name) else { return Vec::new() };
        let short = self.quorums(Standard::Serving, &[]).filter(|it| it.spare_through(node) < 0);
        short.map(|it| it.partition).collect()
    }

    /// The nodes that take client requests.
    pub fn coordinators(&self) -> impl Iterator<Item = &str> {
        self.nodes.iter().filter(|node| node.takes_requests()).map(|node| node.name.as_str())
    }

    /// The partitions that would lack a quorum of in-sync replicas if the node `name` stopped.
    pub fn short_without(&self, name: &str) -> Vec<usize> {
        self.short_without_all(self.position(name).as_slice())
    }

    /// The same for several nodes.
    pub(super) fn short_without_all(&self, stopped: &[usize]) -> Vec<usize> {
        let short = self.quorums(Standard::InSync, stopped).filter(|it| it.spare() < 0);
        short.map(|it| it.partition).collect()
    }

    /// How many partitions would be unavailable if the `lost` nodes failed.
    pub(super) fn unavailable_without(&self, lost: &[usize]) -> u32 {
        // Every node runs this in the background, so healthy partitions take shortcuts. With one live version, a fully
        // replicated partition stays available if it loses no replica. It has no rebuild either, so all such partitions
        // with the same replicas have the same answer.
        let mut by_replicas = FxHashMap::default();
        let unavailable = self.quorums(Standard::Serving, lost).filter(|it| {
            if self.versions.len() > 1
                || self.states[it.partition] != PartitionState::FullyReplicated
            {
                return it.spare() < 0;
            }
            let replicas = self.versions[0].replicas(it.partition);
            replicas.iter().any(|at| lost.contains(at))
                && *by_replicas.entry(replicas).or_insert_with(|| it.spare() < 0)
        });
        narrow(unavailable.count())
    }

    /// Whether some node would still reach a majority of the members without a zone.
    pub(crate) fn keeps_majority(&self, zone: &str) -> bool {
        let remains = |node: &Node| {
            node.zone != zone && (node.takes_requests() || node.serves != Serves::Nothing)
        };
        self.nodes.iter().filter(|node| remains(node)).any(|node| {
            let others = self.nodes.iter().zip(&node.reaches);
            others.filter(|&(it, &reached)| reached && remains(it)).count()
                >= majority(self.nodes.len())
        })
    }

    pub(super) fn positions(&self, select: impl Fn(&Node) -> bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&at| select(&self.nodes[at])).collect()
    }

    /// What the replicas still have to compare, as the rest of a sentence about them.
    pub(super) fn comparison(&self) -> Option<&'static str> {
        if self.lag.partitions(KeySpace::Ordinary) > 0 {
            Some("are comparing their data, because one may have missed writes")
        } else {
            (self.lag.partitions(KeySpace::Registers) > 0)
                .then_some("are comparing their registers")
        }
    }

    /// The warning for a member that has missed writes.
    pub(super) fn missed_writes(&self, name: &str) -> Option<String> {
        self.lag.warning(self.position(name)?)
    }

    /// Whether a restart of `stopped` must wait for a comparison of the node `at`.
    pub(super) fn is_behind(&self, at: usize, stopped: &[usize]) -> bool {
        self.quorums(Standard::InSync, stopped).any(|it| it.is_behind(at))
    }

    /// How many nodes of any choice can fail before a partition becomes unavailable.
    pub(super) fn spare_nodes(&self) -> usize {
        usize::try_from(self.spare).unwrap_or(0)
    }

    /// The same, if the nodes that sent no report do not serve.
    pub(super) fn verified_spare_nodes(&self) -> usize {
        if self.unverified().next().is_none() {
            return self.spare_nodes();
        }
        let spare = self.quorums(Standard::Reported, &[]).map(Quorums::spare).min();
        spare.and_then(|spare| usize::try_from(spare).ok()).unwrap_or(0)
    }

    /// The nodes that are assumed to serve, although they sent no report.
    pub(super) fn unverified(&self) -> impl Iterator<Item = &str> {
        let assumed =
            self.nodes.iter().filter(|it| it.takes_requests() && it.evidence != Evidence::Report);
        assumed.map(|node| node.name.as_str())
    }

    /// Whether any member is known to require two zones for its writes.
    pub(super) fn needs_two_zones(&self) -> bool {
        self.nodes.iter().any(|node| node.needs_two_zones == Some(true))
    }

    /// The smallest replication factor of any live version.
    pub(super) fn replication_factor(&self) -> usize {
        self.versions.iter().map(|version| version.factor).min().unwrap_or(0)
    }

    /// The number of live versions whose placement is known.
    pub(super) fn versions(&self) -> usize {
        self.versions.len()
    }

    /// The members of all live versions, sorted by name.
    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(super) fn node(&self, name: &str) -> Option<&Node> {
        self.position(name).map(|at| &self.nodes[at])
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == name)
    }

    fn quorums<'a>(
        &'a self,
        standard: Standard,
        stopped: &'a [usize],
    ) -> impl Iterator<Item = Quorums<'a>> {
        let partitions = self.versions.iter().map(Version::partitions).min().unwrap_or(0);
        (0..partitions).map(move |partition| Quorums {
            cluster: self,
            partition,
            standard,
            stopped,
        })
    }
}

/// A *spare* is how many more replicas answer than a quorum needs. It is negative if too few do.
impl Quorums<'_> {
    /// The smallest spare of any live node. Of the other nodes than the replicas, one stands for all
    /// that are alike.
    fn spare(self) -> isize {
        let Availability { versions, alike, .. } = self.cluster;
        let replicas = versions.iter().flat_map(|it| it.replicas(self.partition));
        let is_live = |at: &&usize| !self.stopped.contains(at) && self.node(**at).takes_requests();
        let is_other = |at: &&usize| is_live(at) && replicas.clone().all(|it| it != *at);
        let others = alike.iter().filter_map(|group| group.iter().find(is_other));
        let live = replicas.clone().filter(is_live).chain(others);
        live.map(|&at| self.spare_through(at)).min().unwrap_or(-1)
    }

    /// The spare of quorum reads and strict writes that clients send to one node.
    fn spare_through(self, at: usize) -> isize {
        let node = self.node(at);
        let read = self.read_spare(at);
        // A node that is joining or leaving refers strict requests to other nodes, so only its reads count.
        if node.coordinates != Coordinates::Everything {
            return read;
        }
        // An unconfirmed node takes no part in strict requests, so strict writes through it fail.
        if !node.is_confirmed {
            return -1;
        }
        let read =
            node.writes.iter().map(|&it| self.register_spare(it, node)).fold(read, isize::min);
        let replicas = self.cluster.versions[node.reads].replicas(self.partition);
        if replicas.contains(&at) && self.is_readable(node) {
            return read.min(self.write_spare(at));
        }
        // The write goes to the fastest replica that accepts it, which may be any of them.
        let accepts = |&&other: &&usize| {
            let replica = self.node(other);
            self.answers(at, other)
                && self.is_readable(replica)
                && replica.is_confirmed
                && replica.coordinates == Coordinates::Everything
        };
        // If no replica accepts it, the spare of the called node's own links stands in.
        let forwarded = replicas.iter().filter(accepts).map(|&other| self.write_spare(other)).min();
        read.min(forwarded.unwrap_or_else(|| self.write_spare(at)))
    }

    /// An unconfirmed replica counts for a read only if every replica answers.
    fn read_spare(self, at: usize) -> isize {
        let version = self.node(at).reads;
        let confirmed = self.spare_in(version, at, |it| self.is_readable(it) && it.is_confirmed);
        let answers = |&to: &usize| self.answers(at, to) && self.is_readable(self.node(to));
        let replicas = self.cluster.versions[version].replicas(self.partition);
        if confirmed < 0 && replicas.iter().all(answers) { 0 } else { confirmed }
    }

    /// The spare of a strict write that the node `at` coordinates itself.
    fn write_spare(self, at: usize) -> isize {
        let node = self.node(at);
        let read = self.spare_in(node.reads, at, |it| self.is_readable(it) && it.is_confirmed);
        let write = |&version| self.spare_in(version, at, |it| it.serves == Serves::Everything);
        node.writes.iter().map(write).fold(read, isize::min)
    }

    /// Any replica can be the proposer, so this does not depend on the links of the `called` node.
    fn register_spare(self, version: usize, called: &Node) -> isize {
        let votes = |at: usize, replica: &Node| {
            self.answers(at, at)
                && replica.serves == Serves::Everything
                && !replica.rebuilding.has_registers(self.partition)
        };
        let spare = self.spare_of(version, votes);
        if called.needs_two_zones != Some(true) {
            return spare;
        }
        // One replica must remain outside of each zone.
        let version = &self.cluster.versions[version];
        let voters =
            version.replicas(self.partition).iter().filter(|&&at| votes(at, self.node(at)));
        let zones = voters.filter_map(|&at| version.zones[at]);
        let outside = zones.clone().map(|zone| zones.clone().filter(|&it| it != zone).count());
        spare.min(outside.min().unwrap_or(0).cast_signed() - 1)
    }

    fn spare_in(self, version: usize, from: usize, serves: impl Fn(&Node) -> bool) -> isize {
        self.spare_of(version, |to, replica| self.answers(from, to) && serves(replica))
    }

    /// By how many the replicas that count exceed a majority.
    fn spare_of(self, version: usize, counts: impl Fn(usize, &Node) -> bool) -> isize {
        let replicas = self.cluster.versions[version].replicas(self.partition);
        let counted = replicas.iter().filter(|&&at| counts(at, self.node(at)));
        counted.count().cast_signed() - majority(replicas.len()).cast_signed()
    }

    fn answers(self, from: usize, to: usize) -> bool {
        let replica = self.node(to);
        let counts = match self.standard {
            Standard::Serving => true,
            Standard::Reported => replica.evidence == Evidence::Report,
            Standard::InSync => {
                replica.is_dependable && replica.reaches[from] && !self.is_behind(to)
            }
        };
        counts && !self.stopped.contains(&to) && self.node(from).reaches[to]
    }

    /// Lag matters only if a stopped node holds one of the copies.
    fn is_behind(self, at: usize) -> bool {
        let Availability { lag, nodes, versions, .. } = self.cluster;
        let mut replicas = versions.iter().flat_map(|it| it.replicas(self.partition));
        replicas.any(|it| self.stopped.contains(it))
            && lag.is_behind(nodes, at, self.partition, self.stopped)
    }

    fn is_readable(self, replica: &Node) -> bool {
        replica.serves != Serves::Nothing && !replica.rebuilding.has_keys(self.partition)
    }

    fn node(&self, at: usize) -> &Node {
        &self.cluster.nodes[at]
    }
}

/// Groups the nodes that take requests by everything that [`Quorums::spare_through`] reads of a node
/// that is not a replica. A cluster has few groups unless many links are cut.
fn alike_coordinators(nodes: &[Node]) -> Vec<Vec<usize>> {
    let mut groups: SmallMap<_, Vec<usize>> = SmallMap::new();
    for (at, node) in nodes.iter().enumerate().filter(|(_, node)| node.takes_requests()) {
        let reached_by: Vec<bool> = nodes.iter().map(|other| other.reaches[at]).collect();
        let is_strict = node.coordinates == Coordinates::Everything;
        let role = (is_strict, node.is_confirmed, node.needs_two_zones, node.reads, &node.writes);
        groups.entry((role, &node.reaches, reached_by)).or_default().push(at);
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use coterie_base::NodeName;
    use coterie_proto::{Change, MemberStatus, NodeReport, ReplicaState, StatusResponse};
    use coterie_protocol::ring::{Member, Placement};
    use rand::rngs::ChaCha8Rng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// A cluster in three zones during a ring change. Each link and each node has a fault with this chance.
    fn cluster(size: usize, chance: f64, seed: u64) -> Availability {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut is_faulty = || random.random_bool(chance);
        let members = (0..size).map(|at| Member {
            name: NodeName::new(&format!("node-{at}")).unwrap(),
            zone: (at % 3).to_string(),
            weight: 1,
        });
        let members: Vec<Member> = members.collect();
        let placements = [1, 0].map(|first| Placement::bootstrap(members[first..].to_vec(), 3, 32));
        let tags = placements.each_ref().map(|it| it.tag.to_string());
        let (mut statuses, mut states) = (Vec::new(), Vec::new());
        for name in members.iter().map(|it| it.name.to_string()) {
            let seen = members.iter().map(|it| MemberStatus {
                name: it.name.to_string(),
                node_id: it.name.to_string(),
                home: true,
                reachable: !is_faulty(),
                ..MemberStatus::default()
            });
            let members = seen.collect();
            let live = tags[..2 - usize::from(is_faulty())].to_vec();
            let reads = live[usize::from(is_faulty()) % live.len()].clone();
            let (is_confirmed, needs_two_zones) = (!is_faulty(), is_faulty());
            states.push(ReplicaState { is_confirmed, needs_two_zones, ..Default::default() });
            let change = Some(Change { live, reads, ..Change::default() });
            let (node_id, ready) = (name.clone(), !is_faulty());
            statuses.push(StatusResponse {
                name,
                node_id,
                ready,
                members,
                change,
                ..Default::default()
            });
        }
        let mut view = ClusterView::pending(statuses[0].clone());
        for ((node, status), state) in view.nodes.iter_mut().zip(statuses).zip(states) {
            let replica = Some(state);
            node.report =
                Some(NodeReport { status: Some(status), replica, ..NodeReport::default() });
        }
        Availability::new(&view, &placements.each_ref().map(Layout::new))
    }

    #[test]
    fn a_partition_has_the_smallest_spare_of_all_live_nodes() {
        for seed in 0..200 {
            let cluster = cluster(9, 0.04, seed);
            for standard in [Standard::Serving, Standard::InSync] {
                for it in cluster.quorums(standard, &[]).chain(cluster.quorums(standard, &[0, 3])) {
                    let live = cluster.positions(Node::takes_requests).into_iter();
                    let live = live.filter(|at| !it.stopped.contains(at));
                    let smallest = live.map(|at| it.spare_through(at)).min().unwrap_or(-1);
                    assert_eq!(it.spare(), smallest, "seed {seed}, partition {}", it.partition);
                }
            }
        }
    }

    #[test]
    fn a_hundred_healthy_nodes_are_judged_as_one() {
        assert_eq!(cluster(100, 0.0, 0).alike.len(), 1);
    }
}
