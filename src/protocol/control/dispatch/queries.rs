//! Read-only queries of the control core, for drivers and status reports.

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{ClusterId, Mono, NodeId, NodeName, Now, Wall};

use super::Control;
use crate::control::clocks::clock_skew_ms;
use crate::control::interface::ControlInput;
use crate::control::not_ready::{Cause, NotReady};
use crate::control::report::{GossipReport, MemberReport, Queued, Roster};
use crate::control::topology::report::{ChangeReport, change_report, why_not_in_ring};
use crate::control::upgrade::FeatureReport;
use crate::control::wire::messages::Hello;
use crate::ring::{Placement, View};
use crate::step::Conditions;

impl Control {
    /// When to step with `ControlInput::Tick` at the latest.
    #[must_use]
    pub fn next_timer(&self) -> Option<Mono> {
        self.env.timers().next().filter(|_| self.accepts(&ControlInput::Tick))
    }

    /// The first frame of a stream, in either direction. Each stream needs a new one.
    #[must_use]
    pub fn hello(&self, now: Now) -> Bytes {
        let hello = Hello {
            cluster_name: self.env.config.cluster_name.clone(),
            cluster: self.cluster(),
            record: self.env.own_record(),
            epoch: self.detector.swim().me().epoch,
            wall: now.wall,
            requirement: Some(self.upgrade.requirement()),
        };
        hello.encode()
    }

    /// The cluster, once it is known to be bootstrapped.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.env.cluster_id
    }

    /// The view that the workers last received. `None` before the bootstrap.
    #[must_use]
    pub fn view(&self) -> Option<&Arc<View>> {
        self.view.current()
    }

    /// The live placement versions, oldest first. Unlike the view, a waiting replacement has them.
    pub fn live_placements(&self) -> Vec<Arc<Placement>> {
        self.topology.live().to_vec()
    }

    /// The conditions that the workers last received.
    #[must_use]
    pub fn conditions(&self) -> Conditions {
        self.env.conditions()
    }

    /// Why this node cannot serve. `None` if it is ready.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        self.why_not_ready().map(|why| why.text)
    }

    /// Like [`Self::not_ready`], with the cause.
    pub fn why_not_ready(&self) -> Option<NotReady> {
        if self.env.conditions().draining {
            return Some(NotReady::other("the node is shutting down"));
        }
        let Self { env, peers, topology, .. } = self;
        let restarting = "the node has lost data and is restarting with a new node ID";
        self.bootstrap
            .exclusion(env)
            .or_else(|| self.why_level_blocks())
            .or_else(|| self.recovery.fencing.is_restarting().then(|| restarting.to_owned()))
            .map(NotReady::other)
            .or_else(|| self.why_not_admitted())
            .or_else(|| self.creation().why_no_cluster().map(NotReady::other))
            .or_else(|| why_not_in_ring(env, peers, topology).map(|it| Cause::RingChange.with(it)))
    }

    /// Whether this node is ready and reaches a majority of members. If all nodes restart at new addresses, each is
    /// ready long before it has found the others.
    pub fn is_settled(&self) -> bool {
        self.not_ready().is_none() && self.topology.reaches_majority(&self.peers)
    }

    pub fn reaches_all_members(&self) -> bool {
        let mut ring = self.topology.live().iter().flat_map(|version| &version.members);
        self.topology.cluster().is_some()
            && ring.all(|member| self.topology.is_reachable(&self.peers, &member.name))
    }

    /// When this disk got a new node ID, and the ID that it replaces.
    #[must_use]
    pub fn new_node_id(&self) -> Option<(Wall, NodeId)> {
        self.recovery.fencing.replaces()
    }

    /// The member whose removal may have been chosen. Nothing else can be decided until an operator
    /// forces the removal or all members answer.
    #[must_use]
    pub fn removal_to_command(&self) -> Option<&NodeName> {
        self.admissions.stuck_removal(&self.env, &self.topology)
    }

    /// Whether a lost disk cannot be replaced until the removal of this member is decided. The
    /// member's own vote may be needed, so an operator may remove it while it is running.
    #[must_use]
    pub fn is_in_the_way(&self, name: &NodeName) -> bool {
        self.admissions.acceptor().is_blocked_by(&self.topology, name)
    }

    pub fn clock_skew_ms(&self, now: Now) -> u64 {
        self.topology.cluster().map_or(0, |it| clock_skew_ms(&self.env, &self.peers, it, now))
    }

    /// The names of the peers whose gossip arrives although they are not connected.
    pub fn only_heard(&self, now: Now) -> Vec<String> {
        let heard = self.peers.iter().filter(|(_, peer)| peer.is_only_heard(now.mono));
        heard.map(|(_, peer)| peer.record.descriptor.name.to_string()).collect()
    }

    /// The address of a node of another cluster with the same name, if one was met recently.
    pub fn namesake(&self, now: Now) -> Option<std::net::SocketAddr> {
        self.env.strangers.namesake(now.mono)
    }

    /// The length of the membership log.
    pub fn membership_changes(&self) -> usize {
        self.topology.cluster().map_or(0, |cluster| cluster.admissions.len())
    }

    /// The node ID that the membership log gives a name.
    pub fn admitted_id(&self, name: &NodeName) -> Option<NodeId> {
        self.topology.cluster()?.ids.get(name).copied()
    }

    /// The cluster feature level, and why it has not risen.
    #[must_use]
    pub fn feature_report(&self) -> FeatureReport {
        self.upgrade.report(&self.env, &self.peers, self.topology.cluster())
    }

    /// The ring's live versions, and whom a change waits for.
    #[must_use]
    pub fn change_report(&self, now: Now) -> ChangeReport {
        change_report(&self.peers, &self.topology, self.planner.superseded(), now)
    }

    /// Every known node in order of name, including this one and initial members that it has never heard of.
    /// Nodes that have departed are left out.
    #[must_use]
    pub fn members(&self, now: Now) -> Vec<MemberReport> {
        self.roster().members(now)
    }

    /// The content of the gossip page.
    #[must_use]
    pub fn gossip_report(&self, now: Now) -> GossipReport {
        let (placement, roster) = (self.topology.newest(), self.roster());
        GossipReport {
            name: self.env.identity.name.to_string(),
            id: self.env.identity.id.to_string(),
            generation: self.env.identity.generation.0,
            boot: self.env.identity.boot.to_string(),
            cluster_name: self.env.config.cluster_name.clone(),
            cluster_id: self.cluster().map_or_default(|id| id.to_string()),
            placement_number: placement.map_or(0, |placement| placement.tag.number),
            placement_hash: placement
                .map_or_default(|placement| format!("{:016x}", placement.tag.hash)),
            founding: self.not_ready().unwrap_or_else(|| "founded".to_owned()),
            members: self.members(now),
            differences: roster.differences(now),
            change: self.change_report(now),
            trackers: roster.trackers(),
            admissions: roster.admissions(),
            traffic: self.env.traffic,
            queued: Queued {
                gossip_updates: self.detector.swim().backlog(),
                timers: self.env.timers().count(),
                notes: self.recovery.rollback.marks().waiting(),
            },
            strangers: self.env.strangers.report(now.mono),
            strangers_refused: self.env.strangers.count,
            confirmed: self.env.conditions().confirmed,
            clock_suspect: self.env.conditions().clock_suspect,
        }
    }

    fn roster(&self) -> Roster<'_> {
        let Self { env, peers, topology, detector, .. } = self;
        Roster {
            env,
            peers,
            topology,
            views: detector.views(),
            incarnation: detector.swim().incarnation,
        }
    }
}
