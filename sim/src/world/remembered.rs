//! D4: what a worker remembers of its disk is what the disk holds.
//!
//! Copies of recently used records stand for reads, and hash trees for whole partitions; a worker changes both as
//! commits are reported. Once all that is durable has been reported, nothing may lie between the two: not ahead,
//! where a power loss would make it a lie, and not behind, where a read or a comparison would tell of the past.
//! Nor does a worker go on under an actor whose writes it does not hold any more.
//! While a report is under way (see [`super::reports`]) no copy may be older than what a read has shown.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{Key, Partition};
use coterie_protocol::model::Sealed;
use coterie_protocol::model::register::RegisterKey;
use coterie_protocol::model::tree::Tree;
use coterie_protocol::step::Space;
use coterie_protocol::stored::partition_of;

use super::state::World;
use crate::model::describe;
use crate::model::disk::{Applied, Disk};
use crate::model::place::Place;
use crate::observer::violation::Check;

impl World {
    /// A read of a record was answered: no copy that is kept tells of the past.
    pub(crate) fn check_copy(&mut self, at: usize, stored_key: &Bytes) {
        let Some(place) = Place::of(Space::Records, stored_key) else { return };
        let node = &self.nodes[at];
        let Some(process) = node.process.as_ref().filter(|it| it.reports.are_told()) else {
            return;
        };
        let worker = &process.workers[place.partition.worker(self.config.workers)];
        let Some(copy) = worker.cached(place.partition, &place.key) else { return };
        if node.disk.read(Space::Records, stored_key).as_ref() != Some(&copy) {
            let what = format!(
                "the cache of node-{at} disagrees with its store about {}",
                describe::key(&place.key)
            );
            self.observer.violate(Check::D4, self.time, what);
        }
    }

    /// Commits were reported: copies and trees have followed.
    pub(crate) fn check_remembered(&mut self, at: usize, applied: &[Applied]) {
        let mut partitions = BTreeSet::new();
        for change in applied.iter().map(|applied| &applied.change) {
            if change.space == Space::Records {
                self.check_copy(at, &change.key);
                partitions.extend(Place::of(Space::Records, &change.key).map(|at| at.partition));
            } else if change.space == Space::Meta {
                // Every tree that a rescan has computed is saved.
                partitions.extend(partition_of(b"tree/", &change.key));
            }
        }
        for partition in partitions {
            self.check_tree(at, partition);
            self.check_actor_epoch(at, partition);
        }
    }

    /// Trees were recovered from the disk. They are checked as soon as all commits are reported.
    pub(crate) fn check_all_trees(&mut self, at: usize) {
        let Some(process) = &mut self.nodes[at].process else { return };
        process.reports.has_new_trees = !process.reports.are_told();
        if let Some(view) = process.view.clone().filter(|_| process.reports.are_told()) {
            view.all_partitions().for_each(|partition| self.check_tree(at, partition));
        }
    }

    /// Who gives a partition up does not hold what its actor wrote there.
    fn check_actor_epoch(&mut self, at: usize, partition: Partition) {
        let Some(process) = &self.nodes[at].process else { return };
        let worker = &process.workers[partition.worker(self.config.workers)];
        if worker.has_actor_epoch_elsewhere(partition) {
            let what = format!(
                "node-{at} keeps its actor epoch for {partition}, which it does not replicate"
            );
            self.observer.violate(Check::D4, self.time, what);
        }
    }

    fn check_tree(&mut self, at: usize, partition: Partition) {
        let node = &self.nodes[at];
        let Some(process) = &node.process else { return };
        let worker = &process.workers[partition.worker(self.config.workers)];
        let Some(tree) = worker.tree(partition) else { return };
        // A tree knows nothing of damage until somebody has met it; nor of what an old snapshot brings back.
        if node.is_rolled_back || self.observer.is_damaged(at, partition) {
            return;
        }
        if *tree != tree_of(partition, node.disk.partition(partition)) {
            let what =
                format!("the Merkle tree of {partition} on node-{at} does not match its data");
            self.observer.violate(Check::D4, self.time, what);
        }
        let mut records = node.disk.partition(partition).filter(|_| worker.has_names(partition));
        if let Some(key) = records.find_map(|(key, stored)| unlisted(&node.disk, key, stored)) {
            let what = format!("{key:?} is missing from the name index of node-{at}");
            self.observer.violate(Check::D4, self.time, what);
        }
    }
}

/// The key of a stored record, if it has a value and no entry in the name index.
fn unlisted(disk: &Disk, stored_key: &Bytes, stored: &Bytes) -> Option<Key> {
    let place = Place::of(Space::Records, stored_key)?;
    let registers = place.partition.holds_registers();
    let entry = [b"name/", &[u8::from(registers)][..], place.key.bytes()].concat();
    let is_name = !registers || RegisterKey::from_stored(place.key.clone()).is_some();
    let is_missing = is_name && disk.read(Space::Meta, &entry).is_none();
    (is_missing && place.open(stored)?.has_value()).then_some(place.key)
}

/// The tree of what is stored, as far as it is whole.
fn tree_of<'a>(
    partition: Partition,
    records: impl Iterator<Item = (&'a Bytes, &'a Bytes)>,
) -> Tree {
    let mut tree = Tree::default();
    for (key, stored) in records {
        let (key, sealed) = (Key::new(key.slice(2..)), Sealed::from_stored(stored.clone()));
        if let (Ok(key), Ok(sealed)) = (key, sealed)
            && sealed.verify(partition, &key).is_ok()
        {
            tree.change(&key, None, Some(sealed.hash()));
        }
    }
    tree
}
