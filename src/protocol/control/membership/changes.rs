//! What a membership change needs: it admits or removes names, and then plans a placement version.

use crate::protocol::capacity::{low_receivers, sends_to_all};
use crate::protocol::control::admission::proposer::Admissions;
use crate::protocol::control::connections::peers::Peers;
use crate::protocol::control::env::Env;
use crate::protocol::control::node_reports::NodeReports;
use crate::protocol::control::topology::planner::Planner;
use crate::protocol::control::topology::state::Topology;
use crate::protocol::control::wire::note::Seat;
use crate::protocol::feature::Capability;
use crate::protocol::placement::LIVE_MAX;
use crate::types::NodeName;

pub(crate) struct ChangeContext<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) peers: &'a Peers,
    pub(crate) topology: &'a Topology,
    pub(crate) admissions: &'a mut Admissions,
    pub(crate) planner: &'a mut Planner,
    pub(crate) reports: &'a mut NodeReports,
}

impl ChangeContext<'_> {
    /// Whether another version may be planned, with `spare` more left for later. Changes run one at a
    /// time, unless the running one may never end because a node has no room for it.
    pub(crate) fn may_change_ring(&self, spare: usize) -> bool {
        let Some((reads, newest)) = self.topology.read_version().zip(self.topology.newest()) else {
            return false;
        };
        if !self.topology.is_changing() {
            return !self.planner.has_plan();
        }
        let disks = self.reports.disks(self.env, self.peers);
        let sends_to_all = sends_to_all(self.topology.live().iter().map(AsRef::as_ref));
        self.env.supports(Capability::DeferredCopies)
            && self.topology.live().len() + spare < LIVE_MAX
            && low_receivers(reads, newest, sends_to_all, &disks).next().is_some()
    }

    /// What a member gets back if it returns after its removal. `None` if it is leaving anyway.
    pub(crate) fn seat_of(&self, name: &NodeName) -> Option<Seat> {
        let (cluster, newest) = self.topology.cluster().zip(self.topology.newest())?;
        if cluster.absences.is_out(name) {
            return cluster.absences.seat(name).cloned();
        }
        let member = &newest.members[usize::from(newest.member(name)?)];
        let peer = cluster.ids.get(name).and_then(|id| self.peers.get(*id));
        Some(Seat::new(member, peer.map(|peer| peer.record.descriptor.to_member()).as_ref()))
    }
}
