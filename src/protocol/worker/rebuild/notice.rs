//! Loss notices: a replica tells the coordinators that it has lost data before it rebuilds it.
//!
//! A request in flight may still count what the replica acknowledged before the loss. If the rebuild
//! read the other replicas before they stored that write, the request would then complete with one
//! copy too few. A coordinator that receives the notice therefore replicates such writes again.
//!
//! Once it has answered, each write that it acknowledged with the lost copy is durable on W-1 other
//! nodes. A rebuild counts only what it fetches after that.
//!
//! Any member can coordinate, but a rebuild must not depend on members that are down. The notice
//! needs every other replica, and of the remaining members only those that answer. It remembers who
//! has answered, so the members need not be reachable at the same time.

use std::collections::BTreeSet;

use coterie_base::{InsertAll as _, NodeId, SmallMap};

use crate::wire::{PeerMessage, SyncAsk};
use crate::worker::continuation::Purpose;
use crate::worker::services::{Context, Route};

/// Unanswered calls after which a member that is not a replica counts as unreachable.
const CALLS_MAX: u32 = 3;

/// The delivery of one loss notice.
#[derive(Debug, Default)]
pub struct LossNotice {
    answered: BTreeSet<NodeId>,
    /// How often each member was called.
    calls: SmallMap<NodeId, u32>,
    /// Calls that have not ended.
    pending: usize,
}

impl LossNotice {
    /// Calls the reachable members that have yet to answer. Returns false if there is none.
    pub fn send(
        &mut self,
        route: &Route,
        micros: u64,
        purpose: impl Fn() -> Purpose,
        cx: &mut Context,
    ) -> bool {
        for node in self.recipients(route, cx) {
            let message = |call| PeerMessage::Sync { call, ask: SyncAsk::loss_notice() };
            cx.rpc.call_within(
                node,
                micros,
                purpose(),
                route.partition,
                None,
                message,
                &mut cx.env,
            );
            *self.calls.entry(node).or_default() += 1;
            self.pending += 1;
        }
        self.pending > 0
    }

    /// A call was answered, or has failed. Returns whether it was the last one in flight.
    pub fn on_call_ended(&mut self, answered_by: Option<NodeId>) -> bool {
        self.answered.extend(answered_by);
        self.pending -= 1;
        self.pending == 0
    }

    pub fn has_reached_replicas(&self, route: &Route) -> bool {
        route.others().all(|node| node.is_some_and(|node| self.answered.contains(&node)))
    }

    pub fn is_delivered(&self, route: &Route, cx: &Context) -> bool {
        self.has_reached_replicas(route) && self.recipients(route, cx).is_empty()
    }

    /// The reachable nodes that have yet to answer. A replica is called without a limit, and any other member at most
    /// `CALLS_MAX` times.
    fn recipients(&self, route: &Route, cx: &Context) -> BTreeSet<NodeId> {
        let view = &route.view;
        let members = view.members().into_iter().filter_map(|name| view.ids.get(name).copied());
        members
            .filter(|node| self.calls.get(node).is_none_or(|&calls| calls < CALLS_MAX))
            .chain(route.others().flatten())
            .filter(|node| *node != view.me && !self.answered.contains(node))
            .filter(|&node| cx.rpc.peers.should_ask(node))
            .insert_all()
    }
}
