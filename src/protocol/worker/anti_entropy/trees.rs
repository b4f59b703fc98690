//! The Merkle trees of one worker's partitions, kept in memory and equal to what is durable.
//!
//! ```text
//!   write ──▶ commit {record, dirty marker} ──▶ reported: the leaf changes
//!                         idle for a while  ──▶ commit {tree, remove marker}
//!   start ──▶ load the trees that have no marker, and rescan the other partitions
//! ```
//!
//! Invariants:
//!
//! - A known tree equals what all reported commits have left in the partition.
//! - A partition without a durable dirty marker matches its saved tree. The first commit after a
//!   save carries the marker. It may be refused, so every later one does too until one is
//!   reported. A tree is saved only while no commit is outstanding.
//! - A tree that is not known yet holds only the changes since startup. Loading adds the saved
//!   tree to it, and a rescan replaces it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use rustc_hash::FxHashMap;

use super::rescan::{Completed, RescanReason, Rescans};
use crate::protocol::codec::{Checked, DecodeError, Reader, checked};
use crate::protocol::defect::SeededDefect;
use crate::protocol::feature::FeatureLevel;
use crate::protocol::message::{PeerMessage, SyncAsk};
use crate::protocol::meta::partition_key;
use crate::protocol::step::{Change, Page, ReadFailed, Space};
use crate::protocol::tree::Tree;
use crate::protocol::worker::continuation::{Reading, RecordId, Signal, Timer, TreeChange, Waiter};
use crate::protocol::worker::interface::WorkerEvent;
use crate::protocol::worker::services::Context;
use crate::types::{NodeId, Partition, RecordHash, Wall};

/// Keys in [`Space::Meta`] are `prefix ‖ partition (2 bytes, big-endian)`.
const TREE_PREFIX: &[u8] = b"tree/";
pub const DIRTY_PREFIX: &[u8] = b"dirty/";
/// The format version of a saved tree.
const FORMAT: u8 = 1;
/// Trees in one commit: a quarter of a megabyte.
const TREES_PER_COMMIT: usize = 256;
/// A tree is saved after `sync_interval / IDLE_DIVISOR` without a write: a minute by default.
const IDLE_DIVISOR: u64 = 10;
/// How many times, at least, each scrub interval checks whether a scrub is due.
const SCRUB_CHECKS: u64 = 32;

/// The trees of all partitions that one worker replicates, and the rescans that verify them.
#[derive(Debug, Default)]
pub struct MerkleTrees {
    /// The partitions that this worker replicates, in order.
    partitions: Vec<Partition>,
    entries: FxHashMap<Partition, Entry>,
    /// Trees that differ from their saved form.
    unsaved: BTreeSet<Partition>,
    is_save_armed: bool,
    /// Partitions that had a dirty marker at startup.
    dirty_at_start: BTreeSet<Partition>,
    is_loaded: bool,
    rescans: Rescans,
}

/// The state of one partition.
#[derive(Debug, Default)]
struct Entry {
    tree: Tree,
    is_known: bool,
    /// When every record was last verified. Zero means never.
    scrubbed: Wall,
    /// When each other replica was last seen to hold the same data.
    agreed: Vec<(NodeId, Wall)>,
    /// Record commits that are not reported yet. Removing the partition resets the count.
    outstanding: u32,
    has_dirty_marker: bool,
    /// Whether it was written since the last save timer.
    is_active: bool,
}

impl MerkleTrees {
    /// The partitions that this worker replicates, in order.
    pub fn partitions(&self) -> &[Partition] {
        &self.partitions
    }

    pub fn known(&self, partition: Partition) -> Option<&Tree> {
        self.entries.get(&partition).filter(|entry| entry.is_known).map(|entry| &entry.tree)
    }

    /// The arcs of the ring that have an unknown tree in either key space.
    pub fn unknown_count(&self) -> usize {
        let unknown = self.partitions.iter().filter(|partition| self.known(**partition).is_none());
        unknown.map(|partition| partition.ordinary()).collect::<BTreeSet<_>>().len()
    }

    /// Whether all saved trees have been read.
    pub fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Whether a partition is known to be empty, with no commit outstanding.
    pub fn is_empty(&self, partition: Partition) -> bool {
        self.known(partition).is_some_and(|tree| tree.root() == Tree::default().root())
            && !self.has_outstanding(partition)
    }

    /// Unlike [`Self::is_empty`], this needs no rescan of a partition that was never written.
    pub fn may_have_records(&self, partition: Partition) -> bool {
        !self.is_loaded || self.entries.contains_key(&partition) && !self.is_empty(partition)
    }

    /// Whether a tree is unknown, and a rescan can be expected to supply it.
    pub fn is_pending(&self, partition: Partition) -> bool {
        self.known(partition).is_none()
            && self.rescans.is_due(partition)
            && !self.rescans.is_unreadable(partition)
    }

    pub fn is_rescan_due(&self, partition: Partition) -> bool {
        self.rescans.is_due(partition)
    }

    /// The roots of those `partitions` that are readable, or `None` if one of them is not known.
    pub fn roots(&self, partitions: &[Partition]) -> Option<Vec<(Partition, u128)>> {
        let root = |&partition: &Partition| Some((partition, self.known(partition)?.root()));
        partitions.iter().filter(|it| !self.rescans.is_unreadable(**it)).map(root).collect()
    }

    /// The root of a readable partition that has no commit outstanding.
    pub fn root_at_rest(&self, partition: Partition, cx: &Context) -> Option<u128> {
        let is_at_rest =
            !self.has_outstanding(partition) || cx.env.has(SeededDefect::RootIgnoresQueue);
        let tree = self.known(partition)?;
        (is_at_rest && !self.rescans.is_unreadable(partition)).then(|| tree.root())
    }

    /// When every record of a partition was last verified.
    pub fn scrubbed_at(&self, partition: Partition) -> Option<Wall> {
        self.entries.get(&partition).map(|entry| entry.scrubbed).filter(|at| *at != Wall(0))
    }

    /// When `node` was last seen to hold the same data in a partition.
    pub fn agreed_at(&self, partition: Partition, node: NodeId) -> Option<Wall> {
        let agreed = &self.entries.get(&partition)?.agreed;
        agreed.iter().find(|(other, _)| *other == node).map(|(_, at)| *at)
    }

    pub fn note_agreed(&mut self, node: NodeId, partitions: &[Partition], now: Wall) {
        for &partition in partitions.iter().filter(|it| !self.rescans.is_unreadable(**it)) {
            let agreed = &mut self.entries.entry(partition).or_default().agreed;
            agreed.retain(|(other, _)| *other != node);
            agreed.push((node, now));
        }
    }

    /// A record is about to be committed. Adds the dirty marker to `changes` if it is needed.
    pub fn on_write(
        &mut self,
        id: &RecordId,
        before: Option<RecordHash>,
        after: Option<RecordHash>,
        changes: &mut Vec<Change>,
        cx: &mut Context,
    ) -> TreeChange {
        let entry = self.entry(id.partition);
        if cx.env.has(SeededDefect::TreeBeforeCommit) {
            entry.tree.change(&id.key, before, after);
        }
        entry.outstanding += 1;
        entry.is_active = true;
        let marks = !entry.has_dirty_marker;
        if marks {
            changes.push(dirty_marker(id.partition, true));
            self.save_later(id.partition, cx);
        }
        self.rescans.on_write(id.partition, &id.key, before);
        TreeChange { before, after, marks }
    }

    pub fn on_committed(&mut self, id: &RecordId, change: TreeChange, cx: &Context) {
        let entry = self.entry(id.partition);
        entry.outstanding = entry.outstanding.saturating_sub(1);
        entry.has_dirty_marker |= change.marks;
        if !cx.env.has(SeededDefect::TreeBeforeCommit) {
            entry.tree.change(&id.key, change.before, change.after);
        }
        self.rescans.on_committed(id.partition, &id.key, change);
    }

    pub fn on_refused(&mut self, partition: Partition) {
        let entry = self.entry(partition);
        entry.outstanding = entry.outstanding.saturating_sub(1);
    }

    /// Withdraws a tree that may not match the store, until a rescan has recomputed it.
    pub fn invalidate(&mut self, partition: Partition, cx: &mut Context) {
        self.forget(partition);
        self.rescan(partition, RescanReason::Unknown, cx);
    }

    /// Withdraws a tree without recomputing it.
    pub fn forget(&mut self, partition: Partition) {
        let entry = self.entry(partition);
        (entry.tree, entry.is_known) = (Tree::default(), false);
    }

    /// Returns a change, which the caller must commit, that invalidates the saved tree.
    pub fn mark_dirty(&mut self, partition: Partition) -> Change {
        self.entry(partition).has_dirty_marker = true;
        dirty_marker(partition, true)
    }

    /// Drops the tree of a partition whose data is being deleted. Returns the changes that do so on
    /// disk. They keep a dirty marker until `is_last` says that no data remains.
    pub fn remove(&mut self, partition: Partition, is_last: bool) -> [Change; 2] {
        self.entries.remove(&partition);
        self.unsaved.remove(&partition);
        self.dirty_at_start.remove(&partition);
        [saved_tree(partition, None), dirty_marker(partition, !is_last)]
    }

    /// Updates the set of replicated partitions, at startup and when the placement changes.
    /// `awaits_cleanup` tells whether a partition still has data from an earlier placement.
    pub fn on_placement_changed(
        &mut self,
        awaits_cleanup: impl Fn(Partition) -> bool,
        cx: &mut Context,
    ) {
        let Some(view) = cx.env.view() else { return };
        let all = view.all_partitions();
        let replicated = all.filter(|&it| cx.env.owns(it) && view.is_home(it)).collect();
        let before = std::mem::replace(&mut self.partitions, replicated);
        let seen = self.entries.keys().chain(&self.dirty_at_start).copied();
        let mut orphaned: Vec<Partition> = seen.filter(|it| !view.is_home(*it)).collect();
        orphaned.sort_unstable();
        for partition in orphaned {
            cx.env.signal(Signal::Orphaned(partition));
        }
        if !self.is_loaded {
            // Any of the partitions may yet turn out to have a saved tree.
            return;
        }
        // A new partition that this node never had data of is empty. Do not read thousands of them.
        for partition in self.partitions.clone() {
            let may_have_data = before.binary_search(&partition).is_ok()
                || self.entries.contains_key(&partition)
                || self.dirty_at_start.contains(&partition)
                || awaits_cleanup(partition)
                || self.rescans.is_due(partition)
                || cx.losses.is_lost(partition)
                || cx.gc.is_late(partition);
            if !may_have_data {
                self.install(partition, Tree::default(), None, cx);
            }
        }
        self.rescan_unknown(cx);
    }

    /// Loads a page of dirty markers at startup.
    pub fn load_dirty_markers(&mut self, page: &Page, cx: &Context) {
        for (partition, _) in cx.env.entries(DIRTY_PREFIX, page) {
            self.dirty_at_start.insert(partition);
            self.entry(partition).has_dirty_marker = true;
        }
    }

    /// Starts, or restarts, reading the saved trees.
    pub fn load(cx: &mut Context) {
        cx.store.scan_meta(TREE_PREFIX, Bytes::new(), Reading::SavedTrees, &mut cx.env);
    }

    pub fn on_saved_page(&mut self, result: Result<Page, ReadFailed>, cx: &mut Context) {
        let Ok(page) = result else { return cx.env.retry(Timer::LoadTrees) };
        for (partition, saved) in cx.env.entries(TREE_PREFIX, &page) {
            let is_stale = self.dirty_at_start.contains(&partition)
                || self.rescans.is_due(partition)
                || cx.losses.is_lost(partition);
            if !self.replicates(partition) {
                cx.env.signal(Signal::Orphaned(partition));
            } else if !is_stale && let Ok((scrubbed, tree)) = Entry::decode(saved) {
                let entry = self.entry(partition);
                entry.scrubbed = scrubbed;
                if !entry.is_known {
                    entry.tree.absorb(&tree);
                    entry.is_known = true;
                }
            }
        }
        if !cx.store.continue_meta_scan(TREE_PREFIX, &page, Reading::SavedTrees, &mut cx.env) {
            self.is_loaded = true;
            self.rescan_unknown(cx);
        }
    }

    /// Saves the trees of idle partitions.
    pub fn on_save_timer(&mut self, cx: &mut Context) {
        self.is_save_armed = false;
        let mut idle = Vec::new();
        for &partition in &self.unsaved {
            let Some(entry) = self.entries.get_mut(&partition) else { continue };
            let was_active = std::mem::take(&mut entry.is_active);
            if entry.is_known && entry.outstanding == 0 && !was_active {
                entry.has_dirty_marker = false;
                idle.push((partition, entry.encode()));
            }
        }
        for chunk in idle.chunks(TREES_PER_COMMIT) {
            let mut changes = Vec::with_capacity(2 * chunk.len());
            for (partition, encoded) in chunk {
                self.unsaved.remove(partition);
                changes.push(saved_tree(*partition, Some(encoded.clone())));
                changes.push(dirty_marker(*partition, false));
            }
            cx.store.commit(changes, Waiter::None, &mut cx.env);
        }
        if let Some(&partition) = self.unsaved.first() {
            self.save_later(partition, cx);
        }
    }

    /// Queues a partition to be read from the store.
    pub fn rescan(&mut self, partition: Partition, reason: RescanReason, cx: &mut Context) {
        self.rescans.request(partition, reason, cx);
    }

    pub fn on_rescan_timer(&mut self, cx: &mut Context) {
        let has_commits = self.rescans.active().is_some_and(|it| self.has_outstanding(it));
        self.rescans.read_page(has_commits, cx);
    }

    pub fn on_rescan_page(
        &mut self,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        cx: &mut Context,
    ) {
        let Some(completed) = self.rescans.on_page(partition, result, cx) else { return };
        let Completed { partition, reason, tree, pause } = completed;
        let scrubbed = (reason == RescanReason::Scrub).then_some(cx.env.now.wall);
        // The result is out of date if the partition was queued again, or is being quarantined.
        let is_current = !self.rescans.is_due(partition) && !cx.gc.is_late(partition);
        if is_current && self.install(partition, tree, scrubbed, cx) {
            cx.env.stats.trees_rebuilt += 1;
            report_correction(partition, cx);
            cx.env.event(WorkerEvent::TreeRebuilt(partition));
        }
        if pause > 0 {
            self.rescans.start_next_at(cx.env.now.mono.after_micros(pause), cx);
        } else if self.rescans.activate_next() {
            // A timer takes at least a millisecond, and a new disk has thousands of empty partitions.
            self.on_rescan_timer(cx);
        }
    }

    pub fn start_scrubbing(&self, cx: &mut Context) {
        cx.env.arm(cx.env.now.mono.after_micros(self.scrub_gap(cx)), Timer::Scrub);
    }

    /// Scrubs the least recently scrubbed partition if it is due. The timer may fire before then,
    /// because unverified trees can become known, and the wall clock can be set.
    pub fn on_scrub_timer(&mut self, cx: &mut Context) {
        let (now, interval_ms) = (cx.env.now, cx.env.config.tuning.scrub_interval / 1_000);
        let age_ms = |&partition: &Partition| {
            let entry = self.entries.get(&partition).filter(|entry| entry.is_known)?;
            // A time in the future came from a wrong clock.
            Some((now.wall.0.checked_sub(entry.scrubbed.0).unwrap_or(u64::MAX), Reverse(partition)))
        };
        let readable = self.partitions.iter().filter(|it| !self.rescans.is_unreadable(**it));
        let oldest = readable.filter_map(age_ms).max();
        let due_in_ms = oldest.map_or(interval_ms, |(age, _)| interval_ms.saturating_sub(age));
        let wait = due_in_ms.min(interval_ms / SCRUB_CHECKS).saturating_mul(1_000);
        cx.env.arm(now.mono.after_micros(wait.max(self.scrub_gap(cx))), Timer::Scrub);
        if let Some((_, Reverse(partition))) = oldest.filter(|_| due_in_ms == 0) {
            self.rescan(partition, RescanReason::Scrub, cx);
        }
    }

    /// The least time between two scrubs, in microseconds. It is half the average time between two
    /// partitions falling due, so that none stays overdue for long.
    fn scrub_gap(&self, cx: &Context) -> u64 {
        let partitions = self.partitions.len().max(1) as u64;
        (cx.env.config.tuning.scrub_interval / partitions / 2).max(1_000)
    }

    fn rescan_unknown(&mut self, cx: &mut Context) {
        for &partition in &self.partitions {
            if self.known(partition).is_none() {
                self.rescans.request(partition, RescanReason::Unknown, cx);
            }
        }
    }

    /// Adopts a tree that matches the store. Returns whether it contradicts a known tree.
    fn install(
        &mut self,
        partition: Partition,
        tree: Tree,
        scrubbed: Option<Wall>,
        cx: &mut Context,
    ) -> bool {
        if !self.replicates(partition) {
            // The partition has moved away since the rescan was queued, and may have left data.
            cx.env.signal(Signal::Orphaned(partition));
            return false;
        }
        let entry = self.entry(partition);
        let differs = entry.is_known && entry.tree != tree;
        (entry.tree, entry.is_known) = (tree, true);
        entry.scrubbed = scrubbed.unwrap_or(entry.scrubbed);
        self.save_later(partition, cx);
        differs
    }

    fn save_later(&mut self, partition: Partition, cx: &mut Context) {
        self.unsaved.insert(partition);
        if !self.is_save_armed {
            self.is_save_armed = true;
            let idle = cx.env.config.tuning.sync_interval / IDLE_DIVISOR;
            cx.env.arm(cx.env.now.mono.after_micros(idle), Timer::SaveTrees);
        }
    }

    fn replicates(&self, partition: Partition) -> bool {
        self.partitions.binary_search(&partition).is_ok()
    }

    fn has_outstanding(&self, partition: Partition) -> bool {
        self.entries.get(&partition).is_some_and(|entry| entry.outstanding > 0)
    }

    fn entry(&mut self, partition: Partition) -> &mut Entry {
        self.entries.entry(partition).or_default()
    }
}

impl Entry {
    /// The saved form: format version, scrub time, tree, and a checksum over all three.
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(FORMAT);
        out.put_u64_le(self.scrubbed.0);
        self.tree.encode(&mut out);
        out.put_crc();
        out.freeze()
    }

    fn decode(bytes: Bytes) -> Result<(Wall, Tree), DecodeError> {
        let mut reader = Reader::new(checked(bytes)?);
        match reader.u8()? {
            FORMAT => {}
            other => return Err(DecodeError::Version(other)),
        }
        let saved = (Wall(reader.u64()?), Tree::decode(&mut reader)?);
        reader.end()?;
        Ok(saved)
    }
}

/// Any replica may have settled a register partition on the wrong root. No answer is awaited, because
/// a proposer also compares again after a reconnect.
fn report_correction(partition: Partition, cx: &mut Context) {
    cx.env.signal(Signal::TreeCorrected(partition));
    let settles = partition.holds_registers() && cx.env.has_level(FeatureLevel::RESILIENCE);
    let Some(route) = cx.env.route(partition).filter(|_| settles) else { return };
    for node in route.others().flatten() {
        let notice = PeerMessage::Sync(cx.rpc.next_call(&cx.env), SyncAsk::loss_notice());
        cx.env.send(node, partition, None, notice);
    }
}

fn saved_tree(partition: Partition, value: Option<Bytes>) -> Change {
    Change { space: Space::Meta, key: partition_key(TREE_PREFIX, partition), value }
}

/// Sets or removes the marker that says that a partition may differ from its saved tree.
fn dirty_marker(partition: Partition, is_set: bool) -> Change {
    let value = is_set.then(|| Bytes::from_static(&[1]));
    Change { space: Space::Meta, key: partition_key(DIRTY_PREFIX, partition), value }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Key;

    #[test]
    fn every_commit_carries_the_dirty_marker_until_one_is_durable() {
        let (cx, mut trees) = (&mut Context::for_test(1), MerkleTrees::default());
        let (id, mut changes) = (RecordId::own(Partition(3), &Key::new("k").unwrap()), vec![]);
        assert!(trees.on_write(&id, None, None, &mut changes, cx).marks);
        trees.on_refused(id.partition);
        let second = trees.on_write(&id, None, None, &mut changes, cx);
        assert!(second.marks);
        trees.on_committed(&id, second, cx);
        assert!(!trees.on_write(&id, None, None, &mut changes, cx).marks);
        assert_eq!(changes.len(), 2);
    }

    #[test]
    fn a_gained_partition_is_rescanned_only_if_it_may_have_data() {
        let (cx, mut trees) = (&mut Context::for_test(1), MerkleTrees::default());
        trees.on_saved_page(Ok(Page { entries: vec![], done: true }), cx);
        trees.on_placement_changed(|partition| partition == Partition(7), cx);
        assert_eq!(trees.unknown_count(), 1);
        assert!(trees.is_pending(Partition(7)) && trees.is_empty(Partition(8)));
    }
}
