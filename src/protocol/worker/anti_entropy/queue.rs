//! Exchanges that wait for a session, and which of them begins next.
//!
//! Rebuildings come before all else: until one is over there is a copy less. A lost partition is merged
//! from every other home, but from one at a time: the second is then compared with what the first has brought, and
//! sends only the rest. Asked together, each would send all. However a session ends, the next home has its turn.
//!
//! Lost partitions have their turns in a sweep, upwards and round again. So what fails again and again keeps
//! nothing else waiting, and an empty disk is filled in the order of its keys, which the store rewrites least.
//! Of other exchanges the first to come is the first to begin.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::Goal;
use crate::types::{NodeId, Partition};

/// What is to be done, and with whom.
type Exchange = (Goal, NodeId);

/// Bounded: each exchange is there once, waiting or under way.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Lost partitions that wait for the sweep, each with its homes in the order in which to ask them.
    lost: BTreeMap<Partition, Vec<NodeId>>,
    /// Where the sweep was last.
    swept: Option<Partition>,
    /// Rebuildings that the sweep has come to.
    rebuilds: VecDeque<Exchange>,
    others: VecDeque<Exchange>,
    /// Those that wait, and those that have begun and not ended.
    wanted: BTreeSet<Exchange>,
}

impl Queue {
    /// Adds an exchange; false if it waits already, or is under way.
    pub fn push(&mut self, goal: Goal, node: NodeId) -> bool {
        let is_new = self.wanted.insert((goal, node));
        if is_new {
            match goal {
                Goal::Rebuild(partition) => self.lost.entry(partition).or_default().push(node),
                Goal::Compare(_) | Goal::Transfer(_) => self.others.push_back((goal, node)),
            }
        }
        is_new
    }

    /// The exchange that is to begin, beside the goals that are under way.
    pub fn begin(&mut self, is_under_way: impl Fn(Goal) -> bool) -> Option<Exchange> {
        loop {
            if let Some(at) = self.rebuilds.iter().position(|(goal, _)| !is_under_way(*goal)) {
                return self.rebuilds.remove(at);
            }
            let Some((partition, homes)) = self.sweep_on() else { return self.others.pop_front() };
            self.rebuilds.extend(homes.into_iter().map(|home| (Goal::Rebuild(partition), home)));
        }
    }

    fn sweep_on(&mut self) -> Option<(Partition, Vec<NodeId>)> {
        let ahead = (self.swept.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let (&next, _) = self.lost.range(ahead).chain(&self.lost).next()?;
        self.swept = Some(next);
        self.lost.remove_entry(&next)
    }

    /// An exchange has ended, and may be asked for again.
    pub fn ended(&mut self, goal: Goal, node: NodeId) {
        self.wanted.remove(&(goal, node));
    }

    /// Forgets some goals, whether they wait or are under way.
    pub fn abandon(&mut self, which: impl Fn(Goal) -> bool) {
        let stays = |(goal, _): &Exchange| !which(*goal);
        self.lost.retain(|partition, _| !which(Goal::Rebuild(*partition)));
        self.rebuilds.retain(stays);
        self.others.retain(stays);
        self.wanted.retain(stays);
    }

    /// Whether an exchange with this goal waits or is under way.
    pub fn wants(&self, goal: Goal) -> bool {
        self.wanted.range((goal, NodeId(0))..=(goal, NodeId(u128::MAX))).next().is_some()
    }

    /// How many distinct exchanges wait or are under way.
    pub fn wanted(&self) -> usize {
        self.wanted.len()
    }

    pub fn waiting(&self) -> usize {
        self.lost.values().map(Vec::len).sum::<usize>() + self.rebuilds.len() + self.others.len()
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
    fn rebuildings_begin_first_and_from_one_home_at_a_time() {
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
    fn a_home_that_fails_is_asked_again_behind_the_others() {
        let mut queue = Queue::default();
        assert!(queue.push(FIRST, A) && queue.push(FIRST, B));
        assert_eq!(queue.begin(|_| false), Some((FIRST, A)));
        assert!(!queue.push(FIRST, A), "it is under way");
        queue.ended(FIRST, A);
        assert!(queue.push(FIRST, A));
        assert_eq!(queue.begin(|_| false), Some((FIRST, B)));
        assert!(queue.wants(FIRST) && !queue.wants(SECOND));
        queue.abandon(|goal| goal == FIRST);
        assert_eq!((queue.wanted(), queue.waiting()), (0, 0));
    }
}
