//! Chooses the few peers that a monitor pings.
//!
//! A node always watches its [`SUCCESSORS`] in the order of node IDs, so each node has as many watchers.
//! It also *visits* the other peers, one at a time. The visits give every link a baseline, find single bad
//! links, and carry gossip across the ring.

use coterie_base::{ColdSort as _, NodeId};

use crate::ring::View;
use crate::worker::services::Peers;

/// A verdict needs reports from two watchers, and a third may itself be slow.
const SUCCESSORS: usize = 3;
/// One visit can last while the other goes on to the next peer.
const VISITS_MAX: usize = 2;

#[derive(Debug, Default)]
pub struct WatchList {
    /// The successors, and then the visited peers.
    nodes: Vec<NodeId>,
    /// The last peer that was visited in its turn.
    turn: Option<NodeId>,
}

impl WatchList {
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    pub fn visited(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().skip(SUCCESSORS).copied()
    }

    /// Visits the first of `wanted` that are not successors, and the peer whose turn it is if there is room.
    pub fn advance(&mut self, wanted: Vec<NodeId>, view: &View, peers: &Peers) {
        let offset = |node: &NodeId| node.0.wrapping_sub(view.me.0);
        let is_peer = |&node: &NodeId| node != view.me && peers.should_send(node);
        self.nodes.clear();
        self.nodes.extend(view.ids.values().copied().filter(is_peer));
        self.nodes.cold_sort_by_key(offset);
        let mut others = self.nodes.split_off(SUCCESSORS.min(self.nodes.len()));
        let has_room = |nodes: &[NodeId]| nodes.len() < SUCCESSORS + VISITS_MAX;
        for node in wanted {
            if let Some(at) = others.iter().position(|it| *it == node && has_room(&self.nodes)) {
                self.nodes.push(others.remove(at));
            }
        }
        if has_room(&self.nodes) {
            let last = self.turn.as_ref().map(offset);
            self.turn =
                others.iter().find(|it| Some(offset(it)) > last).or(others.first()).copied();
            self.nodes.extend(self.turn);
        }
    }
}
