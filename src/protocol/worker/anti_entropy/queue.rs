//! The exchanges that wait for a session, and the order in which they start.
//!
//! Rebuilds come first, because the cluster is a copy short until they end. A lost partition is
//! merged from one replica at a time, so that the second sends only what the first did not. However
//! a session ends, the next replica gets its turn.
//!
//! Lost partitions are taken in a cyclic, ascending sweep. One that keeps failing therefore blocks
//! no other, and an empty disk is filled in key order, which minimises compaction. Catch-ups are
//! next, and all other exchanges start in arrival order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use coterie_base::{LANES, NodeId, Partition};

use crate::worker::continuation::Goal;

/// A goal and a peer.
type Exchange = (Goal, NodeId);

/// Holds each exchange at most once, waiting or running, which bounds its size.
#[derive(Debug, Default)]
pub struct Queue {
    /// Lost partitions that wait for the sweep, each with its replicas in the order to ask them.
    lost: BTreeMap<Partition, Vec<NodeId>>,
    /// The last partition that the sweep took.
    swept: Option<Partition>,
    /// Rebuilds that the sweep has reached.
    rebuilds: VecDeque<Exchange>,
    catch_ups: VecDeque<Exchange>,
    others: VecDeque<Exchange>,
    /// Every exchange that is waiting or running.
    wanted: BTreeSet<Exchange>,
}

impl Queue {
    /// Adds an exchange. Returns false if it is already waiting or running.
    pub fn push(&mut self, goal: Goal, node: NodeId) -> bool {
        let is_new = self.wanted.insert((goal, node));
        if is_new {
            match goal {
                Goal::Rebuild(partition) => self.lost.entry(partition).or_default().push(node),
                Goal::CatchUp(_) => self.catch_ups.push_back((goal, node)),
                Goal::Compare(_) | Goal::Transfer(_) => self.others.push_back((goal, node)),
            }
        }
        is_new
    }

    /// Takes the next exchange to start. Skips a rebuild whose goal already has a session.
    pub fn begin(&mut self, is_running: impl Fn(Goal) -> bool) -> Option<Exchange> {
        loop {
            if let Some(at) = self.rebuilds.iter().position(|(goal, _)| !is_running(*goal)) {
                return self.rebuilds.remove(at);
            }
            let Some((partition, nodes)) = self.sweep() else {
                return self.begin_other();
            };
            self.rebuilds.extend(nodes.into_iter().map(|node| (Goal::Rebuild(partition), node)));
        }
    }

    /// Takes the next exchange that is not a rebuild.
    pub fn begin_other(&mut self) -> Option<Exchange> {
        self.catch_ups.pop_front().or_else(|| self.others.pop_front())
    }

    fn sweep(&mut self) -> Option<(Partition, Vec<NodeId>)> {
        let ahead = (self.swept.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let (&next, _) = self.lost.range(ahead).chain(&self.lost).next()?;
        self.swept = Some(next);
        self.lost.remove_entry(&next)
    }

    /// Allows an exchange that has ended to be requested again.
    pub fn ended(&mut self, goal: Goal, node: NodeId) {
        self.wanted.remove(&(goal, node));
    }

    /// Removes the matching goals, whether they are waiting or running.
    pub fn cancel(&mut self, matches: impl Fn(Goal) -> bool) {
        let stays = |(goal, _): &Exchange| !matches(*goal);
        self.lost.retain(|partition, _| !matches(Goal::Rebuild(*partition)));
        self.rebuilds.retain(stays);
        self.catch_ups.retain(stays);
        self.others.retain(stays);
        self.wanted.retain(stays);
    }

    /// Whether an exchange with this goal is waiting or running.
    pub fn wants(&self, goal: Goal) -> bool {
        self.wanted.range((goal, NodeId(0))..=(goal, NodeId(u128::MAX))).next().is_some()
    }

    /// The number of catch-ups with a peer that are waiting or running, in the key space of `lane`.
    pub fn catch_ups_with(&self, node: NodeId, lane: u16) -> usize {
        let first = if Partition(lane).holds_registers() { Partition(0).registers().0 } else { 0 };
        let lanes = (Goal::CatchUp(first), NodeId(0))..(Goal::CatchUp(first + LANES), NodeId(0));
        self.wanted.range(lanes).filter(|(_, peer)| *peer == node).count()
    }

    /// The number of distinct exchanges that are waiting or running.
    pub fn wanted(&self) -> usize {
        self.wanted.len()
    }

    pub fn waiting(&self) -> usize {
        let lost: usize = self.lost.values().map(Vec::len).sum();
        lost + self.catch_ups.len() + self.rebuilds.len() + self.others.len()
    }

    pub fn transfers_waiting(&self) -> usize {
        self.others.iter().filter(|(goal, _)| matches!(goal, Goal::Transfer(_))).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Goal = Goal::Rebuild(Partition(1));
    const SECOND: Goal = Goal::Rebuild(Partition(2));
    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    #[test]
    fn rebuilds_start_first_and_from_one_replica_at_a_time() {
        let mut queue = Queue::default();
        for (goal, node) in [(Goal::Compare(0), A), (FIRST, A), (FIRST, B), (SECOND, B)] {
            assert!(queue.push(goal, node));
        }
        assert_eq!(queue.begin(|_| false), Some((FIRST, A)));
        assert_eq!(queue.begin(|goal| goal == FIRST), Some((SECOND, B)));
        assert_eq!(queue.begin(|_| true), Some((Goal::Compare(0), A)));
        assert_eq!(queue.begin(|_| true), None);
        assert_eq!(queue.begin(|goal| goal == SECOND), Some((FIRST, B)));
    }

    #[test]
    fn partitions_are_swept_upwards_and_one_that_failed_waits_for_the_next_sweep() {
        let mut queue = Queue::default();
        assert!(queue.push(SECOND, A) && queue.push(FIRST, A));
        assert_eq!(queue.begin(|_| false), Some((FIRST, A)));
        queue.ended(FIRST, A);
        assert!(queue.push(FIRST, A));
        assert_eq!(queue.begin(|_| false), Some((SECOND, A)));
        assert_eq!(queue.begin(|_| false), Some((FIRST, A)));
    }

    #[test]
    fn a_replica_that_fails_is_asked_again_after_the_others() {
        let mut queue = Queue::default();
        assert!(queue.push(FIRST, A) && queue.push(FIRST, B));
        assert_eq!(queue.begin(|_| false), Some((FIRST, A)));
        assert!(!queue.push(FIRST, A), "it is running");
        queue.ended(FIRST, A);
        assert!(queue.push(FIRST, A));
        assert_eq!(queue.begin(|_| false), Some((FIRST, B)));
        assert!(queue.wants(FIRST) && !queue.wants(SECOND));
        queue.cancel(|goal| goal == FIRST);
        assert_eq!((queue.wanted(), queue.waiting()), (0, 0));
    }
}
