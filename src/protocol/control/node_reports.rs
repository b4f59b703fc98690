//! The nodes' reports on their disks and their peers, on which healing and automatic joins decide. The driver
//! collects them only on demand, so a stable cluster sends nothing.

use std::collections::BTreeMap;

use coterie_base::{Mono, NodeId, NodeName, SmallMap};

use super::connections::peers::Peers;
use super::env::Env;
use crate::ring::capacity::DiskUse;
use crate::wire::PlacementTag;

/// Reports count for this long after their collection began. It may wait some seconds for a dead node.
const FRESH_MICROS: u64 = 10_000_000;
/// They are collected for this long after a component last asked: longer than between two ticks.
const WANTED_MICROS: u64 = 3_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    pub disk: Option<DiskUse>,
    /// Whether it is confirmed, serves, rebuilds nothing and can read its disk.
    pub is_in_sync: bool,
    /// The ring members that it cannot reach, and for how many milliseconds each has been silent.
    pub silent: BTreeMap<NodeName, u64>,
    /// The newest version, if its replicas have everything that this node must copy.
    pub copied: Option<PlacementTag>,
    /// Whether it must not join yet, because it still works on the data from before its removal.
    pub holds_join: bool,
    /// Whether it waits to join, and needs no command for that.
    pub joins_by_itself: bool,
}

/// The last collection.
#[derive(Default)]
pub(crate) struct NodeReports {
    by_node: SmallMap<NodeId, NodeReport>,
    began: Option<Mono>,
    asked: Option<Mono>,
    /// Whether the driver collects reports. Without that, the empty set counts as fresh, so that nothing waits for
    /// ever.
    has_collector: bool,
}

impl NodeReports {
    pub(crate) fn expect_collector(&mut self) {
        self.has_collector = true;
    }

    pub(crate) fn has_collector(&self) -> bool {
        self.has_collector
    }

    pub(crate) fn want(&mut self, now: Mono) {
        self.asked = Some(now);
    }

    pub(crate) fn are_wanted(&self, env: &Env) -> bool {
        self.asked.is_some_and(|at| env.is_within(at, WANTED_MICROS))
    }

    pub(crate) fn replace(&mut self, began: Mono, by_node: SmallMap<NodeId, NodeReport>) {
        if self.began.is_none_or(|last| last <= began) {
            (self.began, self.by_node) = (Some(began), by_node);
        }
    }

    /// The reports, if they are fresh and their collection began no earlier than `since`.
    pub(crate) fn since(&self, env: &Env, since: Mono) -> Option<&SmallMap<NodeId, NodeReport>> {
        let is_fresh = self.began.is_some_and(|at| at >= since && env.is_within(at, FRESH_MICROS));
        (is_fresh || !self.has_collector).then_some(&self.by_node)
    }

    /// The disks in the fresh reports.
    pub(crate) fn disks(&self, env: &Env, peers: &Peers) -> SmallMap<NodeName, DiskUse> {
        let name = |id: NodeId| match peers.get(id) {
            Some(peer) => Some(&peer.record.descriptor.name),
            None => (id == env.identity.id).then_some(&env.identity.name),
        };
        let reports = self.since(env, Mono::default()).into_iter().flatten();
        reports.filter_map(|(id, report)| Some((name(*id)?.clone(), report.disk?))).collect()
    }
}
