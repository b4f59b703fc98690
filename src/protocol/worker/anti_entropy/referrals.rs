//! Starts a catch-up when a replica has missed a write in a partition that this node does not replicate.
//!
//! This node has no copy to compare. It sends each replica a loss notice, which makes them compare the partition.

use std::collections::BTreeMap;

use coterie_base::{NodeId, Partition};

use crate::wire::{PeerMessage, SyncAsk};
use crate::worker::continuation::Purpose;
use crate::worker::services::{Context, Env};

/// Notices that are sent at a time.
const NOTICES_MAX: usize = 256;

/// The notices that have not been answered: at most one for each partition and replica.
#[derive(Debug, Default)]
pub struct Referrals(BTreeMap<(NodeId, Partition), Referral>);

#[derive(Debug, Default)]
struct Referral {
    /// Whether this replica is one that has missed a write.
    is_missed: bool,
    is_in_flight: bool,
    /// Whether a write was missed since the notice was sent.
    is_renewed: bool,
}

impl Referrals {
    /// The replica `node` has missed a write.
    pub fn add(&mut self, partition: Partition, node: NodeId, env: &mut Env) {
        let Some(route) = env.route(partition) else { return };
        for replica in route.others().flatten() {
            let referral = self.0.entry((replica, partition)).or_default();
            referral.is_missed |= replica == node;
            referral.is_renewed = true;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The replicas that have missed a write, and do not know it yet.
    pub fn missed(&self) -> impl Iterator<Item = (NodeId, Partition)> {
        self.0.iter().filter(|(_, referral)| referral.is_missed).map(|(of, _)| *of)
    }

    /// Notifies the reachable replicas. Returns whether any notice is left for a connected one.
    pub fn send(&mut self, cx: &mut Context) -> bool {
        self.0.retain(|(node, _), _| !cx.env.is_unknown_peer(*node));
        let mut room = NOTICES_MAX - self.0.values().filter(|it| it.is_in_flight).count();
        for (&(node, partition), referral) in &mut self.0 {
            if room > 0 && !referral.is_in_flight && cx.rpc.peers.should_ask(node) {
                room -= 1;
                referral.is_in_flight = true;
                referral.is_renewed = false;
                let notice = |call| PeerMessage::Sync { call, ask: SyncAsk::loss_notice() };
                let purpose = Purpose::Referral(partition);
                cx.rpc.call(node, purpose, partition, None, notice, &mut cx.env);
            }
        }
        self.0.keys().any(|(node, _)| cx.rpc.peers.should_send(*node))
    }

    pub fn on_call_ended(&mut self, node: NodeId, partition: Partition, is_answered: bool) {
        let Some(referral) = self.0.get_mut(&(node, partition)) else { return };
        referral.is_in_flight = false;
        // The comparison that this notice starts may not cover a write that was missed after it was sent.
        if is_answered && !referral.is_renewed {
            self.0.remove(&(node, partition));
        }
    }
}
