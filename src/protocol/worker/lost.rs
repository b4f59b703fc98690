//! Rebuilding what this disk lost: whole partitions.
//!
//! A partition that is marked lost takes writes, but no answer of it counts toward R until
//! everything that any other home holds of it has been merged and is durable here. The homes are
//! those of all live placement versions, with the disks that they have now: a disk that was fenced is none of
//! them, and one that took its place has to be asked anew.
//!
//! The first home is asked for everything. With the others hash trees are compared, if both are known: a tree
//! covers every commit that was reported, and so all that its home has acknowledged. The own one was read
//! from the store after the loss.
//!
//! Another home may be rebuilding, too. It tells what it holds all the same, and each is done when
//! it has merged all others: neither waits for the other to be whole. That is enough: a write
//! was acknowledged by W homes, so that after the loss of up to W-1 disks some home that was
//! asked held it when it was asked.

use std::collections::{BTreeMap, BTreeSet};

use super::anti_entropy::Goal;
use super::cells::Waiter;
use super::timers::Timer;
use super::{RETRY_MS, Worker};
use crate::protocol::lost::{LOST_PREFIX, Mark, unmark};
use crate::protocol::step::{Effect, Event, Page};
use crate::protocol::worker::signals::Signal;
use crate::types::{NodeId, NodeName, Now, Partition};

/// The partitions that are not whole here, each with the disks that were merged since.
#[derive(Debug, Default)]
pub(super) struct Lost {
    partitions: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// Partitions of which this disk has forgotten where their rounds are, and was no home when it was rebuilt.
    elsewhere: BTreeSet<Partition>,
    /// Partitions that are whole, and whose marks are being removed.
    unmarking: usize,
    is_armed: bool,
}

impl Lost {
    pub fn count(&self) -> usize {
        self.partitions.len()
    }

    /// Whether where the rounds of a partition are was forgotten, and it was not rebuilt here since.
    pub fn has_forgotten_rounds(&self, partition: Partition) -> bool {
        self.elsewhere.contains(&partition)
    }

    /// Whether all that some other home holds of a lost partition has been merged.
    pub fn has_merged_any(&self, partition: Partition) -> bool {
        self.partitions.get(&partition).is_some_and(|merged| !merged.is_empty())
    }

    pub fn partitions(&self) -> Vec<Partition> {
        self.partitions.keys().copied().collect()
    }
}

impl Worker {
    /// Whether this node's copy of a partition is not whole.
    pub(super) fn is_lost(&self, partition: Partition) -> bool {
        !self.lost.partitions.is_empty() && self.lost.partitions.contains_key(&partition)
    }

    /// Learns which partitions are not whole.
    pub(super) fn find_lost_partitions(&mut self, page: &Page) {
        for (partition, mark) in self.marks_in(LOST_PREFIX, page) {
            match Mark::read(&mark) {
                Mark::Elsewhere => _ = self.lost.elsewhere.insert(partition),
                Mark::Lost => self.note_lost(partition),
                Mark::Moving(number) => {
                    self.note_lost(partition);
                    self.collect.was_late(partition, number);
                }
            }
        }
    }

    /// A partition is not whole, and is durably marked: it is rebuilt when that is next looked at.
    pub(super) fn note_lost(&mut self, partition: Partition) {
        self.lost.partitions.entry(partition).or_default();
    }

    /// A partition was lost in mid-run, and is durably marked.
    pub(super) fn partition_lost(&mut self, partition: Partition, out: &mut Vec<Effect>) {
        // What was merged before the loss may be among what was lost.
        self.lost.partitions.insert(partition, BTreeSet::new());
        self.end_tenure(partition, "the partition was lost", out);
        self.recent.forget_all();
        self.signals.push_back(Signal::PartitionLost(partition));
    }

    /// The time to try again has come.
    pub(super) fn lost_due(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.lost.is_armed = false;
        self.rebuild_lost(now, out);
    }

    /// Asks every home that has not been merged yet, as far as it can be reached.
    pub(super) fn rebuild_lost(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.view.is_none() {
            return;
        }
        for partition in self.lost.partitions() {
            self.rebuild_partition(partition, out);
        }
        if !self.lost.partitions.is_empty() && !self.lost.is_armed {
            self.lost.is_armed = true;
            self.arm(now.mono.after_millis(RETRY_MS), Timer::Lost);
        }
    }

    /// Asks the homes of a lost partition that have not been merged yet. Nothing is taken in before the rounds of
    /// the partition are known, nor while its copy is set aside.
    pub(super) fn rebuild_partition(&mut self, partition: Partition, out: &mut Vec<Effect>) {
        if self.collect.is_late(partition) {
            return;
        }
        match self.unmerged(partition) {
            Some(nodes) if nodes.is_empty() => self.partition_rebuilt(partition, out),
            Some(_) if self.is_untold(partition) => {}
            Some(nodes) => {
                for node in nodes.into_iter().flatten() {
                    self.sync_with(Goal::Rebuild(partition), node);
                }
            }
            None => self.lost_elsewhere(partition, out),
        }
    }

    /// Partitions that wait for their rebuilding: none on a disk that is no member's.
    pub(super) fn partitions_rebuilding(&self) -> u64 {
        let rebuilds = self.view.as_ref().is_none_or(|view| view.is_member());
        if rebuilds { self.lost.count() as u64 } else { 0 }
    }

    /// Of a partition that has no home here, nothing can be missing. A disk that is no member's may yet take
    /// the place of one that is, of which it does not know what that was home of.
    fn lost_elsewhere(&mut self, partition: Partition, out: &mut Vec<Effect>) {
        let is_member = self.view.as_ref().is_some_and(|view| view.is_member());
        if is_member && self.route(partition).is_some() && self.end_rebuilding(partition) {
            let has_past = self.view.as_ref().is_some_and(|view| view.has_past);
            let change = if has_past {
                self.lost.elsewhere.insert(partition);
                Mark::Elsewhere.set(partition)
            } else {
                unmark(partition)
            };
            self.commit_changes_for(vec![change], Waiter::Whole(partition), out);
        }
    }

    /// The other homes of a lost partition that have not been merged, where their disk is known;
    /// none if this node is no home of it.
    fn unmerged(&mut self, partition: Partition) -> Option<Vec<Option<NodeId>>> {
        let route = self.route(partition)?;
        let merged = self.lost.partitions.get(&partition).filter(|_| route.own_target.is_some())?;
        let nodes = route.others();
        Some(nodes.filter(|node| node.is_none_or(|node| !merged.contains(&node))).collect())
    }

    /// All that a home held of a lost partition has been merged, and is durable.
    pub(super) fn lost_merged(
        &mut self,
        partition: Partition,
        node: NodeId,
        out: &mut Vec<Effect>,
    ) {
        // While it is set aside, what was merged goes with it.
        if self.collect.is_late(partition) {
            return;
        }
        let Some(merged) = self.lost.partitions.get_mut(&partition) else { return };
        merged.insert(node);
        if self.unmerged(partition).is_some_and(|left| left.is_empty()) {
            self.partition_rebuilt(partition, out);
        }
    }

    /// Nothing more is fetched for a lost partition, and its mark is to be removed; false if it is not lost.
    fn end_rebuilding(&mut self, partition: Partition) -> bool {
        let was_lost = self.lost.partitions.remove(&partition).is_some();
        if was_lost {
            self.abandon_rebuilds(partition);
            self.lost.unmarking += 1;
        }
        was_lost
    }

    fn partition_rebuilt(&mut self, partition: Partition, out: &mut Vec<Effect>) {
        if self.end_rebuilding(partition) {
            self.lost.elsewhere.remove(&partition);
            let changes = vec![unmark(partition), self.unsaved_mark(partition)];
            self.commit_changes_for(changes, Waiter::Whole(partition), out);
        }
    }

    /// The mark of a rebuilt partition is gone.
    pub(super) fn partition_whole(&mut self, partition: Partition, out: &mut Vec<Effect>) {
        self.stats.partitions_rebuilt += 1;
        self.lost.unmarking -= 1;
        let left = self.lost.count() + self.lost.unmarking;
        out.push(Effect::Event(Event::PartitionRebuilt(partition, left)));
    }

    /// The mark could not be removed: the partition is rebuilt again, and by then there may be room.
    pub(super) fn partition_not_whole(&mut self, now: Now, partition: Partition) {
        self.lost.unmarking -= 1;
        self.note_lost(partition);
        if !self.lost.is_armed {
            self.lost.is_armed = true;
            self.arm(now.mono.after_millis(RETRY_MS), Timer::Lost);
        }
    }

    /// The homes that a lost partition still waits for.
    pub(super) fn waits_for(&mut self, partition: Partition) -> Vec<NodeName> {
        let Some(route) = self.route(partition) else { return vec![] };
        let Some(merged) = self.lost.partitions.get(&partition) else { return vec![] };
        let unmerged = |node: Option<NodeId>| node.is_none_or(|node| !merged.contains(&node));
        let targets = route.targets.iter().enumerate();
        let others = targets.filter(|(at, it)| Some(*at) != route.own_target && !it.removed);
        others.filter(|(_, it)| unmerged(it.node)).map(|(_, it)| it.name.clone()).collect()
    }
}
