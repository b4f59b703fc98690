//! Keeps the components idle until the data directory is at the oldest feature level.

use std::net::SocketAddr;

use super::Control;
use crate::control::level_floor::LevelFloor;

impl Control {
    /// A directory that no older build has used for a cluster has nothing to go back to.
    pub(super) fn start_below_floor(&mut self) {
        if self.env.cluster_id.is_some() || self.recovery.past.has_older_format() {
            LevelFloor::arm(&mut self.env);
        } else {
            self.upgrade.raise_to_floor(&mut self.env);
        }
    }

    pub(super) fn on_floor_timer(&mut self) {
        let is_deaf = self.discovery.is_resolving(&self.env);
        if self.upgrade.floor.on_tick(&mut self.env, is_deaf) {
            self.upgrade.raise_to_floor(&mut self.env);
        }
    }

    /// No peer could connect so far, so the wait must not count as their silence.
    pub(super) fn on_floor_reached(&mut self) {
        self.env.started_at = self.env.now.mono;
        self.start_components();
    }

    pub(super) fn on_older_node(&mut self, address: SocketAddr) {
        let known = self.peers.at(address).into_iter().find_map(|id| self.peers.get(id));
        let name = known.map_or("the node", |peer| peer.record.descriptor.name.as_str());
        let who = format!("{name} at {address}");
        let is_raised = !self.upgrade.is_below_floor();
        self.upgrade.floor.on_older_node(&mut self.env, who, is_raised);
    }

    /// Why this node cannot serve because of its own feature level, or that of its peers.
    pub(super) fn why_level_blocks(&self) -> Option<String> {
        let Self { env, upgrade, .. } = self;
        if upgrade.is_below_floor() {
            return Some(upgrade.floor.explain_wait(env));
        }
        // A node that reaches a majority is not the one with the wrong build.
        let conflict = upgrade.conflict(env).or_else(|| upgrade.floor.conflict(env));
        conflict.filter(|_| !self.topology.reaches_majority(&self.peers))
    }
}
