//! The reports of simulated nodes, and the views that each node would collect from them.
//!
//! The cores provide the facts, and the API's own conversions build the messages. Only the calls
//! between nodes and the measurement of free disk space are modelled here.

use std::sync::Arc;

use coterie_health::{Judgement, from_core, judge};
use coterie_proto::{ClusterView, NodeReport, ReplicaState, StatusResponse};
use coterie_protocol::control::NotReady;
use coterie_protocol::ring::Placement;
use coterie_protocol::worker::Worker;

use crate::world::state::World;

/// What one running node reports.
#[derive(Clone)]
pub(crate) struct Report {
    pub(crate) node: usize,
    pub(crate) status: StatusResponse,
    /// Its report without the status.
    pub(crate) rest: NodeReport,
    pub(crate) placements: Vec<Arc<Placement>>,
}

/// The reports of all running nodes.
pub(crate) struct Reports(pub(crate) Vec<Report>);

/// Which peers a node can query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only those that it is connected to, as in a secured cluster.
    Connected,
    /// Also the others, at their client addresses.
    Direct,
}

/// What one node has collected and computed.
pub(crate) struct Collected {
    pub(crate) access: Access,
    pub(crate) judgement: Judgement,
    /// Whether the node knows the placement versions that the ready nodes use.
    pub(crate) knows_ring: bool,
    /// Whether it also has everything that the members could have told it.
    pub(crate) is_complete: bool,
    /// The partitions in which a replica has missed a register write.
    pub(crate) missed: Vec<usize>,
}

impl Report {
    fn of(world: &World, at: usize) -> Option<Self> {
        let node = &world.nodes[at];
        let process = node.process.as_ref()?;
        let (control, now) = (&process.brain.mind()?.control, node.clock.now(world.time));
        let newest = process.view.as_ref().map(|view| &view.newest().placement);
        let is_loading = || !process.workers.iter().all(Worker::serves);
        let not_ready =
            control.why_not_ready().or_else(|| is_loading().then(|| NotReady::other("loading")));
        let status = StatusResponse {
            node_id: node.id.to_string(),
            name: node.name.to_string(),
            placement_number: newest.map_or(0, |it| it.tag.number),
            placement_hash: newest.map_or_default(|it| format!("{:016x}", it.tag.hash)),
            members: control.members(now).into_iter().map(from_core::member_status).collect(),
            counters: Some(from_core::counters(&node.stats())),
            change: Some(from_core::change(control.change_report(now))),
            ..from_core::readiness(not_ready)
        };
        let rebuilding = process.workers.iter().flat_map(Worker::incomplete_partitions);
        let replica = ReplicaState {
            rebuilding: rebuilding.map(|partition| partition.0.into()).collect(),
            is_confirmed: control.conditions().confirmed,
            is_disk_full: node.disk.full,
            ..ReplicaState::default()
        };
        let hints = process.workers.iter().flat_map(Worker::hint_usage);
        let hints = hints.map(|(target, count, bytes)| (target.clone(), count, bytes)).collect();
        let peers = Some(from_core::observations(hints, world.replica_lag(at)));
        let rest = NodeReport { replica: Some(replica), peers, ..NodeReport::default() };
        Some(Self { node: at, status, rest, placements: control.live_placements() })
    }

    /// Everything that affects requests, except the link to the node `ignored`.
    fn essence(&self, ignored: &str) -> impl PartialEq {
        let links = self.status.members.iter().filter(|it| it.reachable && it.name != ignored);
        let links: Vec<_> = links.map(|it| (it.node_id.clone(), it.home)).collect();
        let versions = self.status.change.clone().map(|change| (change.live, change.reads));
        (self.node, self.status.ready, links, versions, self.rest.replica.clone())
    }
}

impl Reports {
    pub(crate) fn of(world: &World) -> Self {
        Self((0..world.config.nodes).filter_map(|at| Report::of(world, at)).collect())
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.is_same_without(other, "")
    }

    /// Whether the two states differ only in the node `name`.
    pub(crate) fn is_same_without(&self, other: &Self, name: &str) -> bool {
        let others = |it: &&Report| it.status.name != name;
        let (ours, theirs) = (self.0.iter().filter(others), other.0.iter().filter(others));
        ours.map(|it| it.essence(name)).eq(theirs.map(|it| it.essence(name)))
    }

    /// The view of every node that knows a placement, with each kind of access.
    pub(crate) fn views(&self, accesses: [Access; 2], falsify: fn(&mut Report)) -> Vec<Collected> {
        let mut told = Self(self.0.clone());
        told.0.iter_mut().for_each(falsify);
        let asked = told.0.iter().filter(|it| !it.placements.is_empty());
        asked.flat_map(|asked| accesses.map(|access| told.collect(asked, access))).collect()
    }

    pub(crate) fn collect(&self, asked: &Report, access: Access) -> Collected {
        let mut view = ClusterView::pending(asked.status.clone());
        let newest = asked.placements.last();
        view.ring = newest.map(|it| from_core::ring(asked.status.name.clone(), it));
        for node in &mut view.nodes {
            let (id, is_connected) = (node.member().node_id.clone(), node.member().reachable);
            node.direct = !is_connected && access == Access::Direct;
            let peer = self.0.iter().find(|it| it.status.node_id == id);
            if let Some(peer) = peer.filter(|_| is_connected || node.direct) {
                let status = Some(peer.status.clone());
                node.report = Some(NodeReport { status, ..peer.rest.clone() });
            }
        }
        let is_heard = |peer: &Report| {
            let node = view.ring_member(&peer.status.name);
            let node = node.filter(|it| it.member().node_id == peer.status.node_id);
            node.is_some_and(|it| it.report.is_some())
        };
        let is_member = |peer: &&Report| {
            peer.status.members.iter().any(|it| it.home && it.node_id == peer.status.node_id)
        };
        let mut ready = self.0.iter().filter(|it| it.status.ready);
        let knows_ring =
            ready.all(|it| it.placements.iter().all(|it| asked.placements.contains(it)));
        let lag = view.nodes.iter().filter_map(|it| it.report.as_ref()?.peers.as_ref());
        let missed = lag
            .flat_map(|it| &it.lag)
            .flat_map(|it| it.missed_registers.iter().chain(&it.missed_keys));
        Collected {
            access,
            missed: missed.map(|&it| it as usize).collect(),
            is_complete: knows_ring && self.0.iter().filter(is_member).all(is_heard),
            knows_ring,
            judgement: judge(view, &asked.placements),
        }
    }
}
