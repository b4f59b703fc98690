//! Holds a ring change until the local replicas of moving partitions know whether a tombstone GC
//! round has closed without them. Afterwards, the nodes that know its cut may be gone.
//!
//! This module only asks. Tombstone GC counts the replies in its state check, and catches up.
//!
//! A *newcomer* started with an empty disk, and *learns* the GC state from a peer. That state is *unchecked* until
//! every member has reported its own (see `tombstone_gc/state_check.rs`).

use std::collections::BTreeSet;

use coterie_base::{Mono, NodeId, Partition, SmallMap};

use crate::defect::SeededDefect;
use crate::model::rounds::Rounds;
use crate::ring::View;
use crate::wire::RoundMessage;
use crate::worker::services::{Context, RETRY_MS};

/// Every member is asked each time, so the pause between queries doubles up to this.
const PAUSE_MS_MAX: u64 = 16 * RETRY_MS;

#[derive(Debug, Default)]
pub struct GcCheck {
    /// When the members may be asked again.
    due: Option<Mono>,
    pause_ms: u64,
}

impl GcCheck {
    /// Asks the members if that is due. Returns the number of partitions that remain.
    pub fn poll(&mut self, cx: &mut Context) -> u64 {
        let Some(view) = cx.env.view().cloned() else { return 0 };
        if cx.env.has(SeededDefect::SkipStateCheck) {
            return 0;
        }
        let mut remaining = BTreeSet::new();
        let mut lanes: SmallMap<u16, Vec<Partition>> = SmallMap::new();
        for partition in view.all_partitions() {
            if !cx.env.owns(partition) || !view.is_replica(partition) || view.is_unmoved(partition)
            {
                continue;
            }
            let is_unchecked = cx.has_learned_gc_state(partition)
                && cx.gc.get(partition).is_some_and(Rounds::is_unchecked);
            // A newcomer that has no state yet holds the change too, but sends its own queries. A late copy is not
            // asked about either, because it is already catching up.
            if is_unchecked || (cx.is_gc_newcomer(partition) && cx.lacks_gc_state(partition)) {
                remaining.insert(partition);
            }
            if is_unchecked && !cx.gc.is_late(partition) {
                lanes.entry(partition.lane()).or_default().push(partition);
            }
        }
        if lanes.is_empty() {
            *self = Self::default();
        } else if self.due.is_none_or(|due| cx.env.now.mono >= due)
            && let Some(members) = members_if_reachable(&view, cx)
        {
            self.pause_ms = (2 * self.pause_ms).clamp(RETRY_MS, PAUSE_MS_MAX);
            self.due = Some(cx.env.now.mono.after_millis(self.pause_ms));
            for (_, partitions) in lanes {
                for &member in &members {
                    cx.send_gc(member, partitions[0], RoundMessage::Where(partitions.clone()));
                }
            }
        }
        Partition::count_ordinary(&remaining) as u64
    }
}

/// No check can end while a member is away. This node is included, so that it gets a reply even if
/// it is the only member left.
fn members_if_reachable(view: &View, cx: &Context) -> Option<Vec<NodeId>> {
    let mut members = Vec::new();
    for name in view.members().into_iter().filter(|name| !view.is_removed(name)) {
        let id = *view.ids.get(name)?;
        if id != view.me && !cx.rpc.peers.should_ask(id) {
            return None;
        }
        members.push(id);
    }
    Some(members)
}
