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
//! needs every other replica, and of the remaining members only the reachable ones.

use crate::protocol::message::{DataMessage, SyncAsk};
use crate::protocol::worker::continuation::Purpose;
use crate::protocol::worker::services::{Context, Route};

/// Sends a loss notice for the route's partition. Returns the number of calls, all of which must be
/// answered within `micros`, or `None` if nothing was sent because a replica is unreachable.
pub fn send_loss_notice(
    route: &Route,
    micros: u64,
    purpose: impl Fn() -> Purpose,
    cx: &mut Context,
) -> Option<usize> {
    let (view, peers) = (&route.view, &cx.rpc.peers);
    if !route.others().all(|node| node.is_some_and(|node| peers.is_reachable(node))) {
        return None;
    }
    let members = view.members().into_iter().filter_map(|name| view.ids.get(name).copied());
    let members: Vec<_> = members.filter(|&it| it != view.me && peers.is_reachable(it)).collect();
    for &node in &members {
        let message = |call| DataMessage::Sync(call, SyncAsk::loss_notice());
        cx.rpc.call_within(node, micros, purpose(), route.partition, None, message, &mut cx.env);
    }
    Some(members.len())
}
