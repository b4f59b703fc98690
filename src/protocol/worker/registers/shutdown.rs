//! Decides when a node that shuts down may stop answering its peers.
//!
//! A peer forwards writes until it has read that its sessions are closed, and a forwarded write that gets
//! no reply has an unknown outcome. So once the worker has closed its sessions and answered its last
//! request, it pings every connected peer. A stream keeps the order of its messages, so the answer shows
//! that the peer has read all of that, and that it will forward nothing more, for registers or for
//! ordinary keys.

use coterie_base::{LANES, Mono, NodeId, Partition, SmallSet};

use crate::wire::{Lanes, Sessions};
use crate::worker::services::{Context, OutboundSessions};

#[derive(Debug, Default)]
pub struct Shutdown {
    /// When the pings were sent.
    pinged: Option<Mono>,
    /// The peers that have not answered.
    awaited: SmallSet<NodeId>,
}

impl Shutdown {
    /// Whether the node shuts down, and the pings have yet to be sent.
    pub fn is_due(&self, cx: &Context) -> bool {
        cx.env.conditions.draining && self.pinged.is_none()
    }

    /// A renewal of sessions serves as the ping. Its answer has the time of its request, and it goes on
    /// to each of the peer's workers that shares a lane with this one.
    pub fn ping(&mut self, sessions: &mut OutboundSessions, cx: &mut Context) {
        self.pinged = Some(cx.env.now.mono);
        let Some(view) = cx.env.view().cloned() else { return };
        let is_own =
            |&lane: &u16| cx.env.owns(Partition(lane)) && view.has_partition(Partition(lane));
        let lanes: Lanes = (0..LANES).filter(is_own).collect();
        if lanes.iter().next().is_none() {
            return;
        }
        for &node in view.ids.values().filter(|&&it| it != view.me && cx.rpc.peers.is_connected(it))
        {
            sessions.renew_lanes(node, lanes, &mut cx.env);
            self.awaited.insert(node);
        }
    }

    pub fn on_answer(&mut self, from: NodeId, answer: &Sessions) {
        if self.pinged.is_some_and(|at| answer.echo >= at) && answer.rest.iter().next().is_none() {
            self.awaited.remove(&from);
        }
    }

    /// A peer forwards nothing to a node that it is not connected to.
    pub fn on_disconnected(&mut self, node: NodeId) {
        self.awaited.remove(&node);
    }

    /// Whether a peer may still forward a write, or may not have read a reply.
    pub fn awaits_peers(&self, cx: &Context) -> bool {
        self.is_due(cx) || self.awaited.iter().any(|&node| !cx.env.is_unknown_peer(node))
    }
}
