//! Rolling upgrades: how the members agree to raise the cluster feature level.
//!
//! A node announces the highest level that it offers. It then takes three steps. Each step is
//! durable before it is announced, and needs the previous step from the running process of every
//! member:
//!
//! ```text
//!   offered ──▶ prepared ───────────▶ committed ─────────────▶ active
//!               older builds cannot   older builds are         workers write
//!               open the directory    refused at the hello     the new formats
//! ```
//!
//! *Safety.* A level is active only after every member has committed to it. A committed node keeps
//! streams only to committed nodes and to prepared members. So new formats reach no older build,
//! and no directory that an older build can open. This also covers a node that receives a new
//! record before it learns that the level is active.
//!
//! *Rollback.* No node commits before every member has prepared. So a member that offers a level
//! and is rolled back before it prepares is never locked out.
//!
//! *Late arrivals.* A committed node states its level in its hello and in its rejections. A joining
//! node or a replacement disk commits when it reads that, and connects again.
//!
//! *Bootstrap.* Initial members have no data to roll back. They skip the prepare step, and they
//! create the cluster only after the level is active.
//!
//! The first release logs a warning for every unknown message. So a node first sends [`PROBE`],
//! which that release ignores, and announces only to peers that understand it.

mod handshake;
mod report;
#[path = "wire/features.rs"]
mod wire;

use std::collections::BTreeMap;

pub use self::report::FeatureReport;
pub(super) use self::wire::{Announcement, Requirement, Steps};
use super::founding::whole;
use super::peers::Peer;
use super::settle::put;
use super::state::{Control, ControlError, Pending};
use super::wire::ControlMessage;
use super::{Level, rejection::RejectionCode};
use crate::protocol::feature::FeatureLevel;
use crate::protocol::message;
use crate::protocol::step::{Change, Space};
use crate::types::{Boot, Mono, NodeId, NodeName};

/// Where a node stores its [`Steps`]. The key is absent until the node prepares a level.
pub(super) const FEATURE_KEY: &[u8] = b"control/feature";
/// Asks a peer for its announcement. It travels as the answer to a challenge that nobody made.
pub(super) const PROBE: Boot = Boot(u64::from_le_bytes(*b"features"));

/// The feature level that the data directory must be marked with before `changes` are stored.
pub(crate) fn level_to_store(changes: &[Change]) -> Option<FeatureLevel> {
    let is_steps = |change: &&Change| change.space == Space::Meta && change.key == FEATURE_KEY;
    let value = changes.iter().rfind(is_steps)?.value.as_ref()?;
    whole(value, Steps::decode).map(|steps| steps.prepared)
}

/// This node's part in raising the feature level.
pub(super) struct Upgrade {
    /// The highest level that this build can read and write.
    pub(super) supported: FeatureLevel,
    /// The format version of this build's message envelopes.
    pub(super) envelope: u8,
    /// `upgrade.max_feature_level`.
    limit: Option<FeatureLevel>,
    durable: Steps,
    /// `durable`, plus the steps that are being written.
    requested: Steps,
    /// Why this build cannot work with its cluster, and when that was last seen.
    conflict: Option<(String, Mono)>,
    /// When each process was first rejected for its feature level.
    rejected: BTreeMap<Boot, Mono>,
}

/// What the running process of a peer has said about feature levels.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerFeatures {
    /// It has sent a probe or an announcement, so it understands announcements.
    listens: bool,
    announced: Option<Announcement>,
    /// It knew no cluster when it announced.
    is_bootstrapping: bool,
}

impl Default for Upgrade {
    fn default() -> Self {
        Self {
            supported: FeatureLevel::NEWEST,
            envelope: message::FORMAT,
            limit: None,
            durable: Steps::NONE,
            requested: Steps::NONE,
            conflict: None,
            rejected: BTreeMap::new(),
        }
    }
}

impl Upgrade {
    /// Restores the steps that this disk has taken.
    pub(super) fn restore(&mut self, steps: Steps) -> Result<(), ControlError> {
        if steps.prepared > self.supported {
            return Err(ControlError::Config(format!(
                "the data directory is at feature level {}, but this build supports only levels up \
                 to {}: run a newer build",
                steps.prepared, self.supported
            )));
        }
        (self.durable, self.requested) = (steps, steps);
        Ok(())
    }

    /// The level whose formats the workers may write.
    pub(super) fn level(&self) -> FeatureLevel {
        self.durable.active
    }

    fn offered(&self) -> FeatureLevel {
        self.limit.map_or(self.supported, |limit| limit.min(self.supported))
    }

    fn announcement(&self) -> Announcement {
        Announcement { supported: self.supported, offered: self.offered(), steps: self.durable }
    }
}

impl Control {
    /// Stops this node from agreeing to a level above `limit`. Call it before the first step.
    /// The node still follows a cluster that is already above the limit.
    pub(crate) fn limit_feature_level(&mut self, limit: FeatureLevel) {
        self.upgrade.limit = Some(limit);
    }

    /// Starts the exchange of announcements on a new stream.
    pub(super) fn greet_features(&mut self, peer: NodeId) {
        if self.upgrade.durable.committed > FeatureLevel::BASE {
            self.announce_features(peer);
        } else {
            self.say(peer, ControlMessage::Alive(PROBE));
        }
    }

    /// Asks a peer again while the level can still rise, in case an announcement was lost.
    pub(super) fn probe_features(&mut self, peer: NodeId) {
        if self.upgrade.level() < self.upgrade.supported {
            self.say(peer, ControlMessage::Alive(PROBE));
        }
    }

    /// Sends this node's announcement to a peer that understands it, now and after every step.
    pub(super) fn announce_features(&mut self, to: NodeId) {
        let Some(peer) = self.peers.get_mut(to) else { return };
        peer.features.listens = true;
        self.say(to, ControlMessage::Features(self.upgrade.announcement()));
    }

    pub(super) fn features_announced(
        &mut self,
        from: NodeId,
        announcement: Announcement,
        is_bootstrapping: bool,
    ) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        let PeerFeatures { listens, announced, .. } = peer.features;
        // Two streams can reorder messages, and steps are never taken back.
        let steps = announcement.steps.join(announced.map_or(Steps::NONE, |known| known.steps));
        let announced = Some(Announcement { steps, ..announcement });
        peer.features = PeerFeatures { listens, announced, is_bootstrapping };
        if !listens {
            self.announce_features(from);
        }
        if self.speaks_for_cluster(from) && steps.active <= self.upgrade.supported {
            self.take_steps(Steps::activated(steps.active));
        }
    }

    /// Takes the next step if every member has taken the previous one.
    pub(super) fn raise_feature_level(&mut self) {
        if self.upgrade.requested.active == self.upgrade.supported {
            return;
        }
        let is_bootstrapping = self.founding.cluster().is_none();
        if is_bootstrapping && !self.founding.is_founder(&self.identity.name) {
            return;
        }
        let (mut offered, mut slowest) = (self.upgrade.offered(), self.upgrade.durable);
        for (_, peer) in self.other_members() {
            let Some(features) = peer.map(|peer| peer.features) else { return };
            let Some(theirs) = features.announced else { return };
            // An empty disk in an existing cluster does not know all the members yet.
            if is_bootstrapping && !features.is_bootstrapping {
                return;
            }
            (offered, slowest) = (offered.min(theirs.offered), slowest.meet(theirs.steps));
        }
        let committed = if is_bootstrapping { offered } else { offered.min(slowest.prepared) };
        let next = Steps { prepared: offered, committed, active: FeatureLevel::BASE };
        self.take_steps(next.join(Steps::activated(slowest.committed)));
    }

    /// Whether the initial members must activate a level before they create the cluster.
    pub(super) fn bootstrap_awaits_level(&self) -> bool {
        let level = self.upgrade.level();
        let can_rise = |peer: &Peer| match peer.features.announced {
            Some(theirs) => theirs.offered > level,
            // A newer build answers the probe before it answers anything else.
            None => !peer.recalled,
        };
        self.founding.cluster().is_none()
            && self.upgrade.offered() > level
            && self.founding.unheard().is_empty()
            && self.other_members().all(|(_, peer)| peer.is_none_or(can_rise))
    }

    /// The steps are durable, and the directory format was raised before them.
    pub(super) fn steps_durable(&mut self, steps: Steps) {
        let before = std::mem::replace(&mut self.upgrade.durable, steps);
        if steps.committed > before.committed {
            self.disconnect_unprepared();
        }
        for id in self.peers.live() {
            if self.peers.get(id).is_some_and(|peer| peer.features.listens) {
                self.announce_features(id);
            }
        }
        if steps.active > before.active {
            let line = format!(
                "the cluster feature level is now {}; builds that do not support it can no longer \
                 run in this cluster",
                steps.active
            );
            self.log(Level::Info, line);
            self.warn_of_ignored_limit();
            self.refresh_view();
        }
    }

    /// Tells the operator if `upgrade.max_feature_level` comes too late.
    pub(super) fn warn_of_ignored_limit(&mut self) {
        let level = self.upgrade.level();
        if let Some(limit) = self.upgrade.limit.filter(|limit| *limit < level) {
            let line = format!(
                "upgrade.max_feature_level = {limit} has no effect: the cluster is already at \
                 feature level {level}, and the level never falls"
            );
            self.log(Level::Warn, line);
        }
    }

    fn take_steps(&mut self, steps: Steps) {
        let steps = steps.join(self.upgrade.requested);
        if steps != self.upgrade.requested {
            self.upgrade.requested = steps;
            let mut value = Vec::new();
            steps.encode(&mut value);
            self.write(vec![put(FEATURE_KEY, value)], Pending::Features(steps));
        }
    }

    /// Closes the streams that a committed node must not keep. Their peers connect again, and then
    /// commit or are refused.
    fn disconnect_unprepared(&mut self) {
        let level = self.upgrade.durable.committed;
        let is_bootstrapping = self.founding.cluster().is_none();
        let members = self.other_members().filter_map(|(_, peer)| peer);
        let members: Vec<NodeId> = members.map(|peer| peer.record.descriptor.id).collect();
        for id in self.peers.live() {
            let features = self.peers.get(id).map(|peer| peer.features).unwrap_or_default();
            let steps = features.announced.map_or(Steps::NONE, |theirs| theirs.steps);
            let is_next = steps.prepared >= level || is_bootstrapping && features.is_bootstrapping;
            if steps.committed < level && !(is_next && members.contains(&id)) {
                let why = format!("reconnect at feature level {level}");
                self.part(id, &RejectionCode::Later.with(why));
            }
        }
    }

    /// Every member but this node, with its process if that is connected. Before the bootstrap,
    /// these are the initial members.
    fn other_members(&self) -> impl Iterator<Item = (&NodeName, Option<&Peer>)> {
        let cluster = self.founding.cluster();
        let members = cluster.into_iter().flat_map(|cluster| &cluster.ids);
        let members = members
            .filter(|(_, id)| **id != self.identity.id)
            .map(|(name, id)| (name, self.peers.get(*id).filter(|peer| peer.is_live())));
        let founders = if cluster.is_some() { &[][..] } else { &self.config.founders[..] };
        let founders = founders.iter().filter(|name| **name != self.identity.name).map(|name| {
            (name, self.peers.named(name).map(|(_, peer)| peer).find(|peer| peer.is_live()))
        });
        members.chain(founders)
    }

    /// Whether this node takes a peer's word for the cluster's level. A stray node from another
    /// cluster of the same name must not end this cluster's rollback window.
    fn speaks_for_cluster(&self, id: NodeId) -> bool {
        self.founding.cluster().is_none_or(|cluster| cluster.ids.values().any(|it| *it == id))
    }
}
