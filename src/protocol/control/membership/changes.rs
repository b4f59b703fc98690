//! The state and steps that admin commands, joins and healing share. Each admits or removes names, and then plans
//! a placement version.

use coterie_base::{Mono, NodeName};

use crate::control::admission::proposer::Admissions;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::node_reports::NodeReports;
use crate::control::topology::planner::Planner;
use crate::control::topology::situation::Situation;
use crate::control::topology::state::Topology;
use crate::control::wire::note::Seat;
use crate::ring::{Change, LIVE_MAX};

pub(crate) struct ChangeContext<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) peers: &'a Peers,
    pub(crate) topology: &'a Topology,
    pub(crate) admissions: &'a mut Admissions,
    pub(crate) planner: &'a mut Planner,
    pub(crate) reports: &'a mut NodeReports,
}

impl ChangeContext<'_> {
    /// The ring, with the disks in the fresh reports.
    pub(crate) fn situation(&self) -> Option<Situation> {
        self.topology.situation(self.peers, self.reports.disks(self.env, self.peers))
    }

    /// Whether a change may start, with `spare` more versions left for later.
    pub(crate) fn allows(&self, situation: &Situation, change: &Change, spare: usize) -> bool {
        // A plan in a stable ring is about to be finished or planned again, and a new one would overwrite it.
        (situation.is_changing() || !self.planner.has_plan()) && situation.allows(change, spare)
    }

    /// Creates a version without the members that are removed or out. Returns whether that takes
    /// precedence over other changes.
    pub(crate) fn drop_removed(&mut self) -> bool {
        let Some((cluster, newest)) = self.topology.cluster().zip(self.topology.newest()) else {
            return false;
        };
        let names = newest.members.iter().map(|member| &member.name);
        let is_gone =
            |name: &&NodeName| cluster.removed.contains(*name) || cluster.absences.is_out(name);
        let gone: Vec<_> = names.filter(is_gone).cloned().collect();
        // With no room for another version, the removal waits for a retirement, but still keeps its precedence.
        if gone.is_empty() || self.topology.live().len() == LIVE_MAX {
            return !gone.is_empty();
        }
        let Some(situation) = self.situation() else { return false };
        if situation.has_joining_member() && self.reports.since(self.env, Mono::default()).is_none()
        {
            // The version depends on the disks.
            self.reports.want(self.env.now.mono);
            return true;
        }
        let Some(version) = situation.without(&gone) else { return false };
        self.planner.apply_removal(self.env, newest, version);
        true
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
