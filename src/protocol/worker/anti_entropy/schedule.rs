//! Schedules anti-entropy: the periodic comparisons, a delayed one with each peer that returns, and retries.

use std::collections::BTreeSet;

use coterie_base::{LANES, NodeId, Partition};

use super::overlap::Overlap;
use super::queue::Queue;
use super::width::Width;
use crate::worker::continuation::{Goal, Signal, Timer};
use crate::worker::services::Context;

/// A returning peer gets `sync_interval / DELAY_DIVISOR` for hint replay before it is compared: 30
/// seconds by default. A failed comparison is retried after the same delay.
const DELAY_DIVISOR: u64 = 20;
/// After a cold start, all peers return at once. The comparisons are therefore spread over one more delay for each
/// multiple of this many members.
const MEMBERS_PER_DELAY: u64 = 25;

/// The exchanges that are due now or later.
#[derive(Debug, Default)]
pub struct Schedule {
    /// Exchanges that are due now, or running.
    pub queue: Queue,
    pub width: Width,
    /// Exchanges with a retry timer.
    retries: BTreeSet<(Goal, NodeId)>,
    /// Comparisons that left partitions to transfers. They run again after the next view.
    deferred: BTreeSet<(Goal, NodeId)>,
    /// Peers with a comparison timer.
    delayed: BTreeSet<NodeId>,
    /// Peers that had no room for what a rebuild pushed. This node leads the comparison, whatever their names.
    owed: BTreeSet<NodeId>,
}

impl Schedule {
    pub fn request(&mut self, goal: Goal, node: NodeId, cx: &mut Context) {
        if !cx.rpc.peers.should_repair(node, &cx.env) {
            self.skip(goal, node, cx);
        } else if self.queue.push(goal, node) {
            cx.env.signal(Signal::SessionWanted);
        }
    }

    /// An exchange is due, but its peer does not answer. A comparison with a connected peer is retried, because no
    /// reconnection will request it again. Rebuilds, transfers and catch-ups repeat their own requests.
    pub fn skip(&mut self, goal: Goal, node: NodeId, cx: &mut Context) {
        if matches!(goal, Goal::Compare(_)) && is_connected(node, cx) {
            self.retry_later(goal, node, cx);
        }
    }

    /// Requests the periodic comparison with every peer.
    pub fn on_interval(&mut self, cx: &mut Context) {
        let next = cx.env.now.mono.after_micros(cx.env.config.tuning.sync_interval);
        cx.env.arm(next, Timer::Compare);
        let Some(view) = cx.env.view().cloned() else { return };
        for &node in view.ids.values() {
            self.compare(node, false, cx);
        }
    }

    pub fn compare_soon(&mut self, node: NodeId, cx: &mut Context) {
        if self.delayed.insert(node) {
            let members = cx.env.view().map_or(0, |view| view.ids.len() as u64);
            let spread = delay(cx) * (members / MEMBERS_PER_DELAY);
            let wait = delay(cx) + if spread > 0 { cx.env.random() % spread } else { 0 };
            cx.env.arm(cx.env.now.mono.after_micros(wait), Timer::CompareWith(node));
        }
    }

    pub fn owe_comparison(&mut self, node: NodeId, cx: &mut Context) {
        self.owed.insert(node);
        self.compare_soon(node, cx);
    }

    /// Compares with a peer that has come back, once it answers and its hints have been replayed.
    pub fn on_peer_timer(&mut self, node: NodeId, has_hints: bool, cx: &mut Context) {
        self.delayed.remove(&node);
        if !is_connected(node, cx) {
            return;
        }
        // What is missing here may be on its way from a third replica. The periodic comparison does not
        // wait, so a link that is always busy cannot stop anti-entropy.
        if has_hints || !cx.rpc.peers.should_ask(node) || cx.rpc.peers.is_any_busy(&cx.env) {
            self.compare_soon(node, cx);
        } else {
            let is_owed = self.owed.remove(&node);
            self.compare(node, is_owed, cx);
        }
    }

    pub fn retry_later(&mut self, goal: Goal, node: NodeId, cx: &mut Context) {
        if self.retries.insert((goal, node)) {
            cx.env.arm(cx.env.now.mono.after_micros(delay(cx)), Timer::SyncRetry(goal, node));
        }
    }

    pub fn on_retry_timer(&mut self, goal: Goal, node: NodeId, cx: &mut Context) {
        if self.retries.remove(&(goal, node)) {
            self.request(goal, node, cx);
        }
    }

    pub fn defer(&mut self, goal: Goal, node: NodeId) {
        self.deferred.insert((goal, node));
    }

    pub fn retry_deferred(&mut self, cx: &mut Context) {
        for (goal, node) in std::mem::take(&mut self.deferred) {
            self.retry_later(goal, node, cx);
        }
    }

    pub fn cancel(&mut self, matches: impl Fn(Goal) -> bool) {
        self.queue.cancel(&matches);
        self.retries.retain(|(goal, _)| !matches(*goal));
    }

    /// Requests a comparison of every lane that is shared with `node`, if this node leads.
    fn compare(&mut self, node: NodeId, is_owed: bool, cx: &mut Context) {
        let Some(view) = cx.env.view().cloned() else { return };
        let leads = is_owed || view.name_of(node).is_some_and(|name| view.name < *name);
        if !leads || !is_connected(node, cx) {
            return;
        }
        let overlap = Overlap::new(&view, node);
        for lane in (0..LANES).chain((0..LANES).map(|lane| Partition(lane).registers().0)) {
            if cx.env.owns(Partition(lane)) && overlap.in_lane(lane).next().is_some() {
                self.request(Goal::Compare(lane), node, cx);
            }
        }
    }
}

fn is_connected(node: NodeId, cx: &Context) -> bool {
    cx.rpc.peers.should_send(node) && !cx.env.is_unknown_peer(node)
}

fn delay(cx: &Context) -> u64 {
    cx.env.config.tuning.sync_interval / DELAY_DIVISOR
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::services::Heard;
    use crate::worker::services::testing::node_id;

    #[test]
    fn a_returning_peer_is_compared_only_after_its_hints_are_replayed() {
        let (cx, mut schedule) = (&mut Context::for_test(3), Schedule::default());
        schedule.on_peer_timer(node_id(1), true, cx);
        assert_eq!(schedule.queue.waiting(), 0);
        schedule.on_peer_timer(node_id(1), false, cx);
        assert_eq!(schedule.queue.begin(|_| false), Some((Goal::Compare(0), node_id(1))));
    }

    #[test]
    fn a_comparison_with_a_silent_peer_is_retried_until_it_answers() {
        let (cx, mut schedule) = (&mut Context::for_test(3), Schedule::default());
        cx.rpc.peers.on_silence(node_id(1), &mut cx.env);
        schedule.request(Goal::Compare(0), node_id(1), cx);
        schedule.on_retry_timer(Goal::Compare(0), node_id(1), cx);
        assert_eq!(schedule.queue.waiting(), 0);
        cx.rpc.peers.on_heard(node_id(1), Heard::Message, &mut cx.env);
        schedule.on_retry_timer(Goal::Compare(0), node_id(1), cx);
        assert_eq!(schedule.queue.begin(|_| false), Some((Goal::Compare(0), node_id(1))));
    }
}
