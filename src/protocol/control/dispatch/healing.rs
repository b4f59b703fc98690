//! The control core's interface for healing and disk space: settings, node reports and status.
//!
//! Healing takes a dead member *out* of the placement, and removes it later. Its *policy* is an entry of the membership
//! log with the delay, and the end of an operator's *hold*, which suspends healing.

use std::collections::BTreeMap;

use coterie_base::{Mono, NodeId, NodeName, Now, SmallMap, Wall};

use super::Control;
use crate::control::absences::{Absences, Departure};
use crate::control::cluster::Cluster;
use crate::control::healing::healer::silent_members;
use crate::control::healing::policy::{PolicyChange, PolicyRefused};
use crate::control::healing::status::{HealingStatus, Removal};
use crate::control::membership::report::MembershipReport;
use crate::control::node_reports::NodeReport;
use crate::control::topology::report::joins_by_itself;
use crate::control::wire::note::Policy;
use crate::defect::SeededDefect;

impl Control {
    /// Takes `membership.heal_after`, where zero is off. Call it before the first step. The caller
    /// must then answer [`Self::needs_node_reports`].
    pub fn configure_healing(&mut self, after_ms: u64) {
        self.membership.healer.policy.configure(after_ms);
        self.membership.reports.expect_collector();
    }

    /// Shortens the pause of tombstone GC after a removal, for a simulation.
    pub fn set_gc_pause(&mut self, length_ms: u64) {
        self.membership.healer.gc_pause_ms = length_ms;
    }

    /// Whether the driver should keep calling [`Self::on_node_reports`].
    pub fn needs_node_reports(&self) -> bool {
        self.membership.reports.are_wanted(&self.env)
    }

    /// Takes the reports of this node and of all peers that have answered since `began`.
    pub fn on_node_reports(&mut self, began: Mono, reports: SmallMap<NodeId, NodeReport>) {
        self.membership.reports.replace(began, reports);
    }

    /// The ring members that this node cannot reach, and for how many milliseconds each has been silent.
    pub fn silent_members(&self, now: Now) -> BTreeMap<NodeName, u64> {
        silent_members(&self.env, now.mono, &self.peers, &self.topology)
    }

    pub fn policy(&self) -> Policy {
        let agreed = self.topology.cluster().and_then(|it| it.absences.policy());
        agreed.or(self.membership.healer.policy.first()).unwrap_or_default()
    }

    pub fn healing_status(&self, now: Now) -> HealingStatus {
        let (policy, time) = (self.policy(), self.clocks.cluster_time(now).unwrap_or(now.wall));
        let absences = self.topology.cluster().map(|cluster| &cluster.absences);
        let pause = absences.map(|it| it.gc_pause(self.membership.healer.gc_pause_ms));
        let removal = |(name, at): (&NodeName, Wall)| Removal {
            name: name.to_string(),
            ago_ms: time.0.saturating_sub(at.0),
        };
        HealingStatus {
            after_ms: policy.after_ms,
            hold_ms: policy.hold_until.0.saturating_sub(time.0),
            activity: self.membership.healer.activity().cloned(),
            waiting_joins: self.membership.coordinator.joins.waiting(),
            removed: absences.into_iter().flat_map(Absences::unaccepted).map(removal).collect(),
            gc_pause_ms: pause.map_or(0, |pause| pause.end.0.saturating_sub(time.0)),
        }
    }

    pub fn membership_report(&self) -> Option<MembershipReport> {
        let Cluster { absences, ids, .. } = self.topology.cluster()?;
        let blocking = self.removal_to_command();
        Some(MembershipReport {
            voters: ids.len(),
            has_majority: self.topology.reaches_majority(&self.peers),
            baseline: absences.baseline(),
            out: absences.out().map(ToString::to_string).collect(),
            joins_by_itself: joins_by_itself(&self.env, &self.peers, &self.topology),
            blocking_removal: blocking.map(|name| (name.to_string(), self.is_in_the_way(name))),
        })
    }

    /// The number of the last log entry with a policy, which may equal the one before.
    pub fn policy_entry(&self) -> u64 {
        self.topology.cluster().map_or(0, |cluster| cluster.absences.policy_entry())
    }

    /// The steps in which to pass a change to [`Self::request_policy`].
    pub fn policy_steps(&self, change: PolicyChange) -> Vec<PolicyChange> {
        // Without a majority, the known policy may be out of date, and the request is refused.
        let cluster =
            self.topology.cluster().filter(|_| self.topology.reaches_majority(&self.peers));
        change.entries(cluster.and_then(|it| it.absences.policy()))
    }

    /// Starts to propose a policy, and returns it. [`Self::policy`] shows when it is in effect.
    pub fn request_policy(
        &mut self,
        now: Now,
        change: PolicyChange,
    ) -> Result<Policy, PolicyRefused> {
        if !self.topology.is_voter() {
            return Err(PolicyRefused::NotConfirmed);
        }
        if !self.topology.reaches_majority(&self.peers) {
            return Err(PolicyRefused::NoMajority);
        }
        if !self.env.conditions().confirmed {
            return Err(PolicyRefused::NotConfirmed);
        }
        let (current, time) = (self.policy(), self.clocks.cluster_time(now));
        if time.is_none() && change.hold_ms.is_some_and(|ms| ms > 0) {
            return Err(PolicyRefused::NoClusterTime);
        }
        Ok(self.membership.healer.policy.request(
            now.mono,
            time.unwrap_or(now.wall),
            current,
            change,
        ))
    }

    /// Whether healing has taken a name out, so that it joins again by itself.
    pub fn is_invited(&self, name: &NodeName) -> bool {
        self.topology.cluster().is_some_and(|cluster| cluster.absences.is_invited(name))
    }

    /// How a node ID left the cluster, if this node's log shows its removal.
    pub fn departure_of(&self, old: NodeId) -> Option<Departure> {
        self.topology.cluster()?.fenced.get(&old).filter(|it| it.removes()).map(Departure::of)
    }

    /// Whether the disk of the removed node ID `old` may have the last copy of some data, even if all
    /// members are in sync.
    pub fn may_need_data_of(&self, old: NodeId) -> bool {
        !self.env.defects.has(SeededDefect::DeleteEngineAfterLoss)
            && self.topology.cluster().is_none_or(|cluster| cluster.has_replaced_id_since(old))
    }
}
