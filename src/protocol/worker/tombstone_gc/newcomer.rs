//! Newcomers: nodes that started empty, because they joined the cluster or replaced another node ID.
//!
//! Rounds have closed without a newcomer, and another may be about to. Catch-up works only while
//! the replicas remember those rounds' cuts. So a newcomer coordinates no write and stores no
//! record or hint of a partition until it has learned the GC state from a member
//! ([`Context::lacks_gc_state`]). It asks the replicas as soon as it reaches them, and any node
//! that sends it data. A member that lacks the state itself says so. If every member does, the
//! newcomer starts from round zero.
//!
//! The state includes the open round, and the newcomer's own writes belong to that round. If the
//! round closes without it, it need not catch up unless it has merged data from an earlier one.
//! It finds out in the [state check](super::state_check) at the latest.
//!
//! A rolled-back node also asks first, for the partitions that it did not replicate when it was
//! rebuilt. If one of them must be quarantined, that happens before it receives anything new.

use std::collections::{BTreeMap, BTreeSet};

use coterie_base::{Mono, NodeId, Partition, SmallMap};

use super::members::other_members;
use crate::wire::RoundMessage;
use crate::worker::continuation::{Signal, Timer};
use crate::worker::services::{Context, RETRY_MS};

/// A newcomer's queries for the GC state.
#[derive(Debug, Default)]
pub struct StateQueries {
    /// For each partition, the members that replied that they do not know its state.
    unaware: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// When to ask again. A timer that fires earlier is stale.
    due: Option<Mono>,
}

impl StateQueries {
    /// Asks for the state of every replicated partition that lacks it, until all have it. Asks all
    /// reachable replicas, or `only` one; if none is reachable, every member.
    pub fn ask(&mut self, only: Option<NodeId>, cx: &mut Context) {
        let Some(view) = cx.env.view().cloned() else { return };
        let owned = view.all_partitions().filter(|&it| cx.env.owns(it));
        let unknown: Vec<_> =
            owned.filter(|&it| view.is_replica(it) && cx.lacks_gc_state(it)).collect();
        // A joining node asks about thousands of partitions, so each lane shares one message.
        let mut queries: SmallMap<(NodeId, u16), Vec<Partition>> = SmallMap::new();
        let is_alone = other_members(&view).next().is_none();
        for &partition in &unknown {
            if is_alone {
                // This node is the only member, so it answers itself that no member knows the state.
                cx.send_gc(view.me, partition, RoundMessage::There(vec![(partition, None)]));
                continue;
            }
            let mut asked: Vec<_> = cx.rpc.peers.to_ask(view.other_replicas(partition)).collect();
            if asked.is_empty() {
                let members = view.members().into_iter();
                asked = members.filter_map(|name| view.ids.get(name).copied()).collect();
            } else {
                asked.retain(|&id| only.is_none_or(|only| only == id));
            }
            for to in asked {
                queries.entry((to, partition.lane())).or_default().push(partition);
            }
        }
        for ((to, _), partitions) in queries {
            cx.ask_for_gc_state(to, partitions);
        }
        if !unknown.is_empty() {
            self.retry_later(cx);
        }
    }

    /// Asks again. A member that did not know the state may have learned it since.
    pub fn on_timer(&mut self, cx: &mut Context) {
        if self.due.take_if(|due| cx.env.now.mono >= *due).is_some() {
            self.unaware.clear();
            self.ask(None, cx);
        }
    }

    /// A member does not know the state. Asks all members once no replica can answer, and returns
    /// true once no member knows.
    pub fn on_unknown(&mut self, from: NodeId, partition: Partition, cx: &mut Context) -> bool {
        let Some(route) = cx.env.route(partition) else { return false };
        // The member may learn the state later, so its reply counts only until the timer fires.
        self.retry_later(cx);
        let unaware = self.unaware.entry(partition).or_default();
        if !unaware.insert(from) {
            return false;
        }
        // Starting from round zero is safe only if no member at all knows of a round. An unreachable one might.
        if other_members(&route.view).all(|id| id.is_some_and(|id| unaware.contains(&id))) {
            return true;
        }
        let cannot_answer = |id| unaware.contains(&id) || !cx.rpc.peers.should_ask(id);
        if route.others().all(|id| id.is_some_and(cannot_answer)) {
            cx.ask_members_for_gc_state(partition);
        }
        false
    }

    /// The learned state is durable, so the partition accepts records from now on.
    pub fn on_learned(&mut self, partition: Partition, cx: &mut Context) {
        self.unaware.remove(&partition);
        cx.env.signal(Signal::GcStateKnown(partition));
    }

    fn retry_later(&mut self, cx: &mut Context) {
        let due = cx.env.now.mono.after_millis(RETRY_MS);
        if self.due.is_none_or(|armed| due < armed) {
            self.due = Some(due);
            cx.env.arm(due, Timer::GcStateQuery);
        }
    }
}
