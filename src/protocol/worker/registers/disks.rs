//! What a worker knows of its own disk and those of its peers.
//!
//! It decides which replica should be the proposer, and lets a write to full disks fail with a known
//! outcome. Safety does not depend on it.

use coterie_base::{Mono, NodeId, SmallMap};

use super::round::{is_majority, is_quorum};
use crate::wire::DiskCondition;
use crate::worker::services::{Context, Env, Route};

/// For how long a disk counts as faulty after it has stalled or failed a read, in milliseconds.
const FAULTY_MS: u64 = 10_000;
/// For how long it counts as full after it has refused a commit. By then the driver has reported it.
const REFUSED_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub struct DiskConditions {
    refused_until: Mono,
    faulty_until: Mono,
    /// What each node's last vote said, unless its disk was good.
    reported: SmallMap<NodeId, DiskCondition>,
}

impl DiskConditions {
    pub fn own(&self, cx: &Context) -> DiskCondition {
        let now = cx.env.now.mono;
        if cx.store.is_full || now < self.refused_until {
            DiskCondition::Full
        } else if now < self.faulty_until || cx.store.is_stalled(&cx.env) {
            DiskCondition::Faulty
        } else {
            DiskCondition::Good
        }
    }

    pub fn of(&self, peer: NodeId) -> DiskCondition {
        self.reported.get(&peer).copied().unwrap_or(DiskCondition::Good)
    }

    /// The disk of a replica, which may be this node.
    pub fn of_replica(&self, node: NodeId, route: &Route, cx: &Context) -> DiskCondition {
        if node == route.view.me { self.own(cx) } else { self.of(node) }
    }

    /// Whether a quorum is expected to store a new value.
    pub fn have_room(&self, route: &Route, cx: &Context) -> bool {
        let has_room = |node| {
            node == route.view.me
                || (self.of(node) != DiskCondition::Full && cx.rpc.peers.should_send(node))
        };
        // Unless some disk is full, unreachable replicas must not make a write fail as if the disks were full.
        let is_any_full = route.others().flatten().any(|node| self.of(node) == DiskCondition::Full);
        self.own(cx) != DiskCondition::Full && (!is_any_full || is_quorum(route, has_room, &cx.env))
    }

    /// Whether so many disks are full that every quorum has one.
    pub fn block_quorum(&self, route: &Route, cx: &Context) -> bool {
        !is_majority(route, |node| self.of_replica(node, route, cx) != DiskCondition::Full, &cx.env)
    }

    pub fn on_refusal(&mut self, env: &Env) {
        self.refused_until = env.now.mono.after_millis(REFUSED_MS);
    }

    pub fn on_fault(&mut self, env: &Env) {
        self.faulty_until = env.now.mono.after_millis(FAULTY_MS);
    }

    pub fn on_report(&mut self, node: NodeId, disk: DiskCondition) {
        if disk == DiskCondition::Good {
            self.reported.remove(&node);
        } else {
            self.reported.insert(node, disk);
        }
    }
}
