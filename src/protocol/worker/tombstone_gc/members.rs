//! Which members take part in a tombstone GC round, in particular during a ring change.
//!
//! The members of a round are those of all live ring versions. While several versions are live, the
//! only round that may start is an empty one that brings all members to the same number. A round
//! that was open when a version arrived is opened again by every member. A node that joined in the
//! meantime has learned that number and refuses it, so the next round is opened instead.
//!
//! No member opens or drains a round for a driver that lacks a version. So if a round closes
//! without a node that has joined, all other members drained it before any of them had heard of
//! that node.

use coterie_base::{NodeId, NodeName, Partition};

use crate::ring::View;
use crate::wire::{PlacementTag, RoundMessage};
use crate::worker::services::Context;

/// The members of every round. A force-removed node is not one, because its node ID is fenced.
pub fn round_members(view: &View) -> impl Iterator<Item = &NodeName> {
    view.members().into_iter().filter(|name| !view.is_removed(name))
}

/// The IDs of the other round members; `None` for one whose ID is unknown.
pub fn other_members(view: &View) -> impl Iterator<Item = Option<NodeId>> {
    round_members(view).filter(|name| **name != view.name).map(|name| view.ids.get(name).copied())
}

/// Whether every member is reachable. Otherwise a new round would only wait.
pub fn all_reachable(cx: &Context) -> bool {
    cx.env.view().is_some_and(|view| cx.rpc.peers.should_ask_all(other_members(view)))
}

pub fn unreachable_members(cx: &Context) -> Vec<NodeName> {
    let Some(view) = cx.env.view() else { return Vec::new() };
    let is_reachable = |name| view.ids.get(name).is_some_and(|&id| cx.rpc.peers.should_ask(id));
    round_members(view).filter(|&name| !is_reachable(name)).cloned().collect()
}

pub fn is_driver(partition: Partition, cx: &Context) -> bool {
    cx.env.view().is_some_and(|view| cx.gc_driver(partition) == Some(view.me))
}

/// Whether a request must be ignored because its sender may know other ring versions. The whole tag
/// is compared, since a rival version has the same number.
pub fn crosses_versions(theirs: PlacementTag, message: &RoundMessage, cx: &Context) -> bool {
    matches!(
        message,
        RoundMessage::Open { .. } | RoundMessage::Drain { .. } | RoundMessage::Where(_)
    ) && cx.env.view().is_some_and(|view| theirs != view.newest().tag())
}
