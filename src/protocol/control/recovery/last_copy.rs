//! Keeps a replacement from fencing the last copy of a partition.
//!
//! Fencing is permanent, and an empty or old data directory may only mean that the wrong volume is
//! mounted. So a replacement proposes its admission only while each of its partitions has another
//! replica that is reachable and does not still need the old disk's data. `coterie remove` asks the
//! reachable members the same question.
//!
//! Only a replica that is itself a replacement can lack data in that way. Its control core does not
//! know how far its rebuild is, so the driver asks for its report ([`LastCopy::on_reports`]).

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use coterie_base::text::count;
use coterie_base::{Mono, NodeId, NodeName, Partition, SmallSet};

use super::consent::Consent;
use super::fencing::Origin;
use super::lost_majority::advice_without_majority;
use crate::control::cluster::{Cluster, Standing};
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::Level;
use crate::control::not_ready::{Cause, NotReady};
use crate::control::topology::state::Topology;
use crate::ring::Placement;

/// A shorter wait is not reported: every replacement waits until it has connected to its peers.
const REPORT_AFTER_MICROS: u64 = 2_500_000;

#[derive(Default)]
pub(crate) struct LastCopy {
    /// The peers that have reported that they need nothing from this node's predecessor. None if the
    /// driver collects no reports.
    in_sync: Option<BTreeSet<NodeId>>,
    waiting_since: Option<Mono>,
    reason: Option<NotReady>,
}

/// The partitions of one placement version that may have no other copy.
#[derive(Debug, Default)]
struct Exposure {
    partitions: u64,
    /// Their other replicas.
    replicas: SmallSet<NodeName>,
}

impl LastCopy {
    /// Takes the peers that need no data from this node's predecessor. After the first call, a peer
    /// that has replaced a disk counts as a copy only if it is listed.
    pub(crate) fn on_reports(&mut self, in_sync: BTreeSet<NodeId>) {
        self.in_sync = Some(in_sync);
    }

    /// Why this node does not ask for its name, and what an operator can do.
    pub(crate) fn reason(&self) -> Option<&NotReady> {
        self.reason.as_ref()
    }

    /// Returns whether this node must not ask for its name now.
    pub(crate) fn must_wait(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        origin: Origin,
        consent: &Consent,
    ) -> bool {
        let Some(reason) = self.risk(env, peers, topology, origin, consent) else {
            (self.waiting_since, self.reason) = (None, None);
            return false;
        };
        let since = *self.waiting_since.get_or_insert(env.now.mono);
        if !env.is_within(since, REPORT_AFTER_MICROS) && self.reason.as_ref() != Some(&reason) {
            env.log(Level::Warn, format!("not replacing {}: {}", env.identity.name, reason.text));
            self.reason = Some(reason);
        }
        true
    }

    fn risk(
        &self,
        env: &Env,
        peers: &Peers,
        topology: &Topology,
        origin: Origin,
        consent: &Consent,
    ) -> Option<NotReady> {
        let (cluster, me) = (topology.cluster()?, &env.identity.name);
        let Standing::Claimant(old) = topology.standing()? else { return None };
        // Consent is specific: accepting a rollback does not let an empty directory fence the old disk.
        let is_accepted = origin == Origin::RolledBack && consent.rollback;
        if is_accepted || consent.lost.contains(&old) {
            return None;
        }
        let has_copy = |name: &NodeName| {
            cluster.ids.get(name).is_some_and(|&id| {
                let is_in_sync = self.in_sync.as_ref().is_none_or(|all| all.contains(&id));
                peers.is_reachable(id) && (is_in_sync || !is_replacement(cluster, id))
            })
        };
        // Every live version counts, because the replicas of a newer one may not have the data yet.
        let mut exposures = topology.live().iter().map(|it| Exposure::of(it, me, has_copy));
        let exposure = exposures.find(|it| it.partitions > 0)?;
        let state = match origin {
            Origin::Empty => "is empty",
            Origin::Damaged => "is damaged or incomplete",
            Origin::RolledBack => "was rolled back or has lost writes",
        };
        let NotReady { cause, text: advice } = way_out(me, old, origin, peers, topology)?;
        Some(cause.with(format!(
            "its data directory {state}, and the old one may hold the only current copy of \
             {exposure}. Mount the original volume and restart {me}. {advice}"
        )))
    }
}

/// Whether this node's decision can depend on its peers' reports.
pub(crate) fn needs_reports(topology: &Topology) -> bool {
    matches!(topology.standing(), Some(Standing::Claimant(_)))
        && topology.cluster().is_some_and(|it| it.ids.values().any(|&id| is_replacement(it, id)))
}

/// What an operator can do if the original volume is gone.
fn way_out(
    me: &NodeName,
    old: NodeId,
    origin: Origin,
    peers: &Peers,
    topology: &Topology,
) -> Option<NotReady> {
    let cluster = topology.cluster()?;
    if cluster.ids.values().filter(|id| peers.is_reachable(**id)).count() < cluster.majority() {
        let (cause, advice) = advice_without_majority(origin);
        return Some(cause.with(format!(
            "Too few members are reachable to admit a replacement: start the others with their \
             existing data directories. {advice}If a majority of the disks is permanently lost, \
             save the remaining data with `coterie salvage`"
        )));
    }
    let kept = match origin {
        Origin::RolledBack => Some("keep this directory's data and lose the later writes"),
        Origin::Damaged => Some("recover what is still readable in this directory"),
        Origin::Empty => None,
    };
    if let Some(kept) = kept {
        return Some(Cause::NeedsRollbackConsent.with(format!(
            "If there is none, restart {me} with `--set recovery.accept_rollback=true` to {kept}"
        )));
    }
    Some(Cause::NeedsLossConsent.with(format!(
        "If the disk is permanently lost, restart {me} with `--set recovery.accept_loss={old}`"
    )))
}

/// Whether some partition of the member `name` has no other replica that `has_copy`.
pub fn may_be_last_copy(
    live: &[Arc<Placement>],
    name: &NodeName,
    has_copy: impl Fn(&NodeName) -> bool,
) -> bool {
    live.iter().any(|version| Exposure::of(version, name, &has_copy).partitions > 0)
}

fn is_replacement(cluster: &Cluster, id: NodeId) -> bool {
    cluster.fenced.values().any(|admission| admission.id == id)
}

impl Exposure {
    fn of(version: &Placement, me: &NodeName, has_copy: impl Fn(&NodeName) -> bool) -> Self {
        let mut exposure = Self::default();
        let Some(own) = version.member(me) else { return exposure };
        let copies: Vec<bool> = version.members.iter().map(|it| has_copy(&it.name)).collect();
        for partition in (0..version.partitions).map(Partition) {
            let replicas = version.replicas(partition);
            let others = || replicas.iter().filter(|it| **it != own).map(|it| usize::from(*it));
            if replicas.contains(&own) && !others().any(|at| copies[at]) {
                exposure.partitions += 1;
                exposure.replicas.extend(others().map(|at| version.members[at].name.clone()));
            }
        }
        exposure
    }
}

impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partitions = count(self.partitions, "partition");
        if self.replicas.is_empty() {
            return write!(f, "{partitions} (the replication factor is 1)");
        }
        let names = self.replicas.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
        write!(f, "{partitions} (the other replicas are down or not rebuilt yet: {names})")
    }
}
