//! Gets a healing policy into the membership log: an operator's, or the first one of a new cluster.

use coterie_base::{Mono, Wall};

use crate::control::cluster::Cluster;
use crate::control::env::Env;
use crate::control::wire::admission::Admission;
use crate::control::wire::encoding::put;
use crate::control::wire::note::{Note, Policy};
use crate::step::Change;

/// Present on the initial members of a cluster that was bootstrapped at a level with healing. An older
/// cluster was promised that a member can return after any time, so it never heals until it is told to.
pub(crate) const HEALS_KEY: &[u8] = b"control/heals";
/// An operator's change times out after this long, like any admin command.
const TIMEOUT_MICROS: u64 = 20_000_000;

/// An operator's change to the healing policy. A field that is `None` keeps its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PolicyChange {
    pub after_ms: Option<u64>,
    /// The length of a hold that starts now. Zero ends a hold.
    pub hold_ms: Option<u64>,
}

impl PolicyChange {
    /// The log entries to propose, in order. An entry that keeps the delay and has no hold is a *resume*, which also
    /// accepts the removals so far. A requested resume therefore gets an entry of its own after a new delay, and an
    /// unchanged delay gets none, because it could pass for a resume.
    pub fn entries(self, current: Option<Policy>) -> Vec<Self> {
        let after_ms = self.after_ms.filter(|ms| current.is_none_or(|it| it.after_ms != *ms));
        let entries = match self.hold_ms {
            Some(0) => [Self { after_ms, hold_ms: None }, Self { after_ms: None, ..self }],
            _ => [Self { after_ms, ..self }, Self::default()],
        };
        entries.into_iter().filter(|it| *it != Self::default()).collect()
    }
}

/// Why a node does not propose a policy. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyRefused {
    #[error(
        "the policy cannot change, because this node reaches no majority of the members: start \
         the members that are down"
    )]
    NoMajority,
    #[error("this node is not a confirmed member: send the command to one that is ready")]
    NotConfirmed,
    #[error("a hold needs the cluster time, which this node does not know yet: try again")]
    NoClusterTime,
}

#[derive(Default)]
pub(crate) struct PolicyRequests {
    /// `membership.heal_after`.
    configured_ms: u64,
    is_new_cluster: bool,
    requested: Option<(Policy, Mono)>,
}

impl PolicyRequests {
    pub(crate) fn configure(&mut self, after_ms: u64) {
        self.configured_ms = after_ms;
    }

    pub(crate) fn restore_new_cluster(&mut self) {
        self.is_new_cluster = true;
    }

    /// What must be stored together with the bootstrap record of `cluster`.
    pub(crate) fn on_bootstrap(&mut self, env: &Env, cluster: &Cluster) -> Option<Change> {
        self.is_new_cluster = self.configured_ms > 0 && cluster.is_voter(env.identity.id);
        self.is_new_cluster.then(|| put(HEALS_KEY, |out| out.push(1)))
    }

    /// Returns the policy that this node will propose. `time` is the cluster time.
    pub(crate) fn request(
        &mut self,
        now: Mono,
        time: Wall,
        current: Policy,
        change: PolicyChange,
    ) -> Policy {
        let end = |ms: u64| if ms == 0 { Wall(0) } else { Wall(time.0.saturating_add(ms)) };
        let policy = Policy {
            after_ms: change.after_ms.unwrap_or(current.after_ms),
            hold_until: change.hold_ms.map_or(current.hold_until, end),
        };
        self.requested = Some((policy, now));
        policy
    }

    pub(crate) fn on_admitted(&mut self, admission: &Admission) {
        self.requested.take_if(|(policy, _)| admission.note == Some(Note::Policy(*policy)));
    }

    /// The policy of a new cluster, until its log has one.
    pub(crate) fn first(&self) -> Option<Policy> {
        self.is_new_cluster.then_some(Policy { after_ms: self.configured_ms, hold_until: Wall(0) })
    }

    /// The policy that this node should propose now.
    pub(crate) fn wanted(
        &mut self,
        env: &Env,
        cluster: &Cluster,
        is_coordinator: bool,
    ) -> Option<Policy> {
        self.requested.take_if(|(_, since)| !env.is_within(*since, TIMEOUT_MICROS));
        let first = self.first().filter(|_| is_coordinator && cluster.absences.policy().is_none());
        self.requested.map(|(policy, _)| policy).or(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_resume_proposes_an_entry_that_reads_as_one() {
        let change = |after_ms, hold_ms| PolicyChange { after_ms, hold_ms };
        let current = Some(Policy { after_ms: 10, hold_until: Wall(0) });
        assert_eq!(change(Some(10), None).entries(current), []);
        assert_eq!(change(Some(0), None).entries(None), [change(Some(0), None)]);
        assert_eq!(change(Some(20), Some(5)).entries(current), [change(Some(20), Some(5))]);
        let in_two_steps = [change(Some(20), None), change(None, Some(0))];
        assert_eq!(change(Some(20), Some(0)).entries(current), in_two_steps);
    }
}
