//! The time check: a write with a TTL is applied only after a peer has answered it.
//!
//! The answer carries the peer's time, so a coordinator whose machine was paused counts the TTL from
//! the right time. Most writes get that answer from their majority read. The others ask here.

use coterie_base::NodeId;

use super::write::ClientWrite;
use crate::model::Failure;
use crate::wire::{PeerMessage, ReadRequest};
use crate::worker::continuation::{OpId, Purpose};
use crate::worker::services::{Context, Route};

/// A write that needs no peer's acknowledgement must not wait for a peer's time either.
pub fn is_needed(write: &ClientWrite, route: &Route) -> bool {
    write.put.ttl_ms.is_some()
        && route.needed(write.consistency, write.quorum.is_strict()).most() > 1
}

/// Asks the other replicas for a digest. If they are down or late, it also asks as many other members,
/// whose refusals carry the time too. Returns false if nobody can be asked.
pub fn ask(op: OpId, write: &ClientWrite, route: &Route, is_late: bool, cx: &mut Context) -> bool {
    let peers = &cx.rpc.peers;
    let mut nodes: Vec<NodeId> =
        route.others().flatten().filter(|&it| peers.should_send(it)).collect();
    if is_late || peers.best(&nodes).is_none() {
        let members = peers.to_ask(route.view.ids.values().copied());
        let others = members.filter(|&it| !route.others().any(|replica| replica == Some(it)));
        nodes.extend(others.take(route.targets.len()));
    }
    let micros = write.deadline.micros_since(cx.env.now.mono);
    for &node in &nodes {
        let (key, purpose) = (write.key.clone(), Purpose::TimeCheck { op });
        let message = |call| {
            PeerMessage::Read(ReadRequest { as_digest: true, ..ReadRequest::new(call, key) })
        };
        cx.rpc.call_within(
            node,
            micros,
            purpose,
            route.partition,
            write.trace,
            message,
            &mut cx.env,
        );
    }
    !nodes.is_empty()
}

/// The error of a write that no peer has answered.
pub fn failure(write: &ClientWrite, route: &Route) -> Failure {
    write.missed_quorum(route, |target| target.node == Some(route.view.me))
}
