//! The Merkle trees of one worker's partitions, kept in memory and equal to what is durable.
//!
//! ```text
//!   write ──▶ commit {record, log entry} ──▶ reported: the leaf changes
//!   checkpoint ──▶ commit {trees, remove markers} ──▶ delete the log entries that they cover
//!   start ──▶ load the trees that have no marker, replay the log, and rescan the other partitions
//! ```
//!
//! A change that is not logged carries a *dirty marker* instead.
//!
//! Invariants:
//!
//! - A known tree equals what all reported commits have left in the partition.
//! - Without a durable dirty marker, a partition matches its saved tree plus the later log entries.
//!   The first unlogged commit after a save carries the marker. It may be refused, so every later one
//!   does too until one is reported. A tree is not saved while such a commit is outstanding.
//! - A tree that is not known yet holds only the changes since startup. Loading adds the recovered
//!   tree to it, and a rescan replaces it.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use coterie_base::{ColdSort as _, Key, MemoryPart, NodeId, Partition, RecordHash, Wall};
use rustc_hash::FxHashMap;

use super::checkpoint::{ChangeLog, Save};
use super::recent::RecentKeys;
use super::recovery::Recovery;
use super::rescan::{Completed, RescanReason, Rescans};
use super::saved_tree::{DIRTY_PREFIX, Indexed, Summary, delete_saved, dirty_marker};
use crate::defect::SeededDefect;
use crate::model::PartitionSet;
use crate::model::tree::{Tree, delta};
use crate::step::{Change, Page, ReadFailed};
use crate::stored::Position;
use crate::wire::{Cursor, PeerMessage, SyncAsk};
use crate::worker::continuation::{RecordId, Signal, Timer, TreeChange, Waiter};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, Env};

/// How many times, at least, each scrub interval checks whether a scrub is due.
const SCRUB_CHECKS: u64 = 32;

/// The trees of all partitions that one worker replicates, and the rescans that verify them.
#[derive(Debug)]
pub struct MerkleTrees {
    /// The partitions that this worker replicates, in order.
    partitions: Vec<Partition>,
    entries: FxHashMap<Partition, TreeEntry>,
    log: ChangeLog,
    recent: RecentKeys,
    /// Partitions that had a dirty marker at startup, or got one before the trees were loaded.
    dirty_at_start: BTreeSet<Partition>,
    /// `None` once the saved trees are loaded.
    recovery: Option<Recovery>,
    rescans: Rescans,
    /// [`Self::with_names`] for both key spaces. Whatever may change [`Self::has_names`] clears it.
    named: OnceCell<[PartitionSet; 2]>,
}

/// The state of one partition.
#[derive(Debug, Default)]
struct TreeEntry {
    summary: Summary,
    is_known: bool,
    /// When each other replica was last seen to hold the same data.
    agreed: Vec<(NodeId, Wall)>,
    /// Record commits that are not reported yet. Removing the partition resets the count.
    outstanding: u32,
    /// The last commit whose log entry may be missing or wrong. The tree is not saved until that commit is reported.
    unlogged: u64,
    has_dirty_marker: bool,
}

impl MerkleTrees {
    pub fn new(env: &Env) -> Self {
        Self {
            partitions: Vec::new(),
            entries: FxHashMap::default(),
            log: ChangeLog::new(env),
            recent: RecentKeys::default(),
            dirty_at_start: BTreeSet::new(),
            recovery: Some(Recovery::default()),
            rescans: Rescans::default(),
            named: OnceCell::new(),
        }
    }

    /// The partitions that this worker replicates, in order.
    pub fn partitions(&self) -> &[Partition] {
        &self.partitions
    }

    pub fn known(&self, partition: Partition) -> Option<&Tree> {
        self.entries.get(&partition).filter(|entry| entry.is_known).map(|it| &it.summary.tree)
    }

    /// Whether the name index has all keys of a partition.
    pub fn has_names(&self, partition: Partition) -> bool {
        self.entries.get(&partition).is_some_and(|entry| entry.summary.indexed == Indexed::All)
    }

    /// The partitions in the key space of `lane` whose keys are all in the name index.
    pub fn with_names(&self, lane: Partition) -> &PartitionSet {
        let of = |registers| {
            let partitions = self.partitions.iter().copied();
            partitions
                .filter(|it| it.holds_registers() == registers && self.has_names(*it))
                .collect()
        };
        let named = self.named.get_or_init(|| [false, true].map(of));
        debug_assert_eq!(*named, [false, true].map(of));
        &named[usize::from(lane.holds_registers())]
    }

    pub fn recent(&self) -> &RecentKeys {
        &self.recent
    }

    pub fn memory(&self, env: &Env) -> [MemoryPart; 2] {
        let trees = self.entries.values().map(|entry| entry.summary.tree.leaf_bytes());
        let trees_max = self.partitions.len() * Tree::LEAF_BYTES_MAX;
        [
            MemoryPart::new("merkle_trees", trees.sum::<usize>(), trees_max),
            MemoryPart::new("recent_keys", self.recent.bytes(), env.config.recent_keys_bytes_max),
        ]
    }

    /// A known tree, and the cursor of the first change that it does not count.
    pub fn snapshot(&self, partition: Partition) -> Option<(&Tree, Cursor)> {
        Some((self.known(partition)?, self.recent.end(partition)))
    }

    /// The hash that each key of `held` had in a tree snapshot. `held` was just read, and must be sorted by key.
    pub fn counted(
        &self,
        (partition, snapshot): (Partition, Cursor),
        mut held: Vec<(Key, Option<RecordHash>)>,
        cx: &Context,
    ) -> Vec<Option<RecordHash>> {
        // A read may show a commit that is not reported yet.
        for (key, before) in cx.store.pending_bases(partition).into_iter().rev() {
            if let Ok(at) = held.binary_search_by(|(held, _)| held.cmp(&key)) {
                held[at].1 = before;
            }
        }
        self.recent.rewind(partition, snapshot, &mut held);
        held.into_iter().map(|(_, hash)| hash).collect()
    }

    /// The number of partitions that have an unknown tree in either key space.
    pub fn unknown_count(&self) -> usize {
        let unknown = self.partitions.iter().filter(|partition| self.known(**partition).is_none());
        unknown.map(|partition| partition.ordinary()).collect::<BTreeSet<_>>().len()
    }

    /// Whether all saved trees have been read.
    pub fn is_loaded(&self) -> bool {
        self.recovery.is_none()
    }

    /// Whether a partition is known to be empty, with no commit outstanding.
    pub fn is_empty(&self, partition: Partition) -> bool {
        self.known(partition).is_some_and(|tree| tree.root() == Tree::default().root())
            && !self.has_outstanding(partition)
    }

    /// Unlike [`Self::is_empty`], this needs no rescan of a partition that was never written.
    pub fn may_have_records(&self, partition: Partition) -> bool {
        !self.is_loaded() || (self.entries.contains_key(&partition) && !self.is_empty(partition))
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
        // Equal roots settle registers, and the tree does not count an outstanding commit that may hold a newer state.
        let is_at_rest =
            !self.has_outstanding(partition) || cx.env.has(SeededDefect::RootIgnoresQueue);
        let tree = self.known(partition)?;
        (is_at_rest && !self.rescans.is_unreadable(partition)).then(|| tree.root())
    }

    /// When every record of a partition was last verified.
    pub fn scrubbed_at(&self, partition: Partition) -> Option<Wall> {
        self.entries.get(&partition).map(|entry| entry.summary.scrubbed).filter(|at| *at != Wall(0))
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

    /// A loaded record is about to be committed. Appends its log entry or the dirty marker to `changes`.
    pub fn on_write(
        &mut self,
        id: &RecordId,
        (before, after): (Option<RecordHash>, Option<RecordHash>),
        changes: &mut Vec<Change>,
        cx: &mut Context,
    ) -> TreeChange {
        let sequence = self.log.issue(id.partition, &mut cx.env);
        let entry = self.entries.entry(id.partition).or_default();
        if cx.env.has(SeededDefect::TreeBeforeCommit) {
            entry.summary.tree.change(&id.key, before, after);
        }
        entry.outstanding += 1;
        // A commit with neither hash deletes a corrupt record. The tree counts an unknown hash for that record,
        // so no log entry can describe the change.
        let is_logged = (before, after) != (None, None);
        // The commit carries the dirty marker unless an earlier one is known to have stored it.
        let marks = !is_logged && !entry.has_dirty_marker;
        if is_logged {
            changes.push(self.log.append(id, delta(&id.key, before, after), cx));
        } else {
            entry.unlogged = sequence;
            changes.extend(marks.then(|| dirty_marker(id.partition, true)));
        }
        self.rescans.on_write(id.partition, &id.key, before);
        TreeChange { before, after, marks, sequence }
    }

    pub fn on_committed(&mut self, id: &RecordId, change: TreeChange, cx: &Context) {
        self.log.on_reported(change.sequence);
        let entry = self.entry(id.partition);
        entry.outstanding = entry.outstanding.saturating_sub(1);
        entry.has_dirty_marker |= change.marks;
        if !cx.env.has(SeededDefect::TreeBeforeCommit) {
            entry.summary.tree.change(&id.key, change.before, change.after);
        }
        let bytes_max = cx.env.config.recent_keys_bytes_max;
        self.recent.push(id.partition, &id.key, change.before, bytes_max);
        self.rescans.on_committed(id.partition, &id.key, change);
    }

    /// `has_successor` tells whether a pending commit builds on the refused one.
    pub fn on_refused(&mut self, partition: Partition, change: TreeChange, has_successor: bool) {
        self.log.on_reported(change.sequence);
        let entry = self.entries.entry(partition).or_default();
        entry.outstanding = entry.outstanding.saturating_sub(1);
        // The successor's log entry is relative to a record that was never stored, so a replay of it would be wrong.
        if has_successor {
            entry.unlogged = self.log.issued();
        }
    }

    /// Withdraws a tree that may not match the store, until a rescan has recomputed it.
    pub fn invalidate(&mut self, partition: Partition, cx: &mut Context) {
        self.forget(partition, &mut cx.env);
        self.rescan(partition, RescanReason::Unknown, cx);
    }

    /// Withdraws a tree without recomputing it.
    pub fn forget(&mut self, partition: Partition, env: &mut Env) {
        self.named.take();
        let entry = self.entry(partition);
        (entry.summary.tree, entry.is_known) = (Tree::default(), false);
        // Listings rely on a complete name index, so a rescan must confirm it again. The due index only suggests keys.
        entry.summary.indexed = entry.summary.indexed.min(Indexed::Due);
        self.distrust_saved(partition, env);
    }

    /// Returns a change, which the caller must commit, that invalidates the saved tree.
    pub fn mark_dirty(&mut self, partition: Partition, env: &mut Env) -> Change {
        self.distrust_saved(partition, env);
        dirty_marker(partition, true)
    }

    /// Keeps a partition's saved tree from being loaded, and has the next checkpoint replace it.
    fn distrust_saved(&mut self, partition: Partition, env: &mut Env) {
        if !self.is_loaded() {
            self.dirty_at_start.insert(partition);
        }
        self.log.note_unsaved(partition, env);
    }

    /// Drops the tree of a partition whose data is being deleted. Returns the changes that do so on
    /// disk. They keep a dirty marker until `is_last` says that no data remains. The caller must report
    /// their commit to [`Self::on_removed`].
    pub fn remove(&mut self, partition: Partition, is_last: bool) -> [Change; 2] {
        self.named.take();
        self.entries.remove(&partition);
        self.log.begin_removal(partition);
        self.dirty_at_start.remove(&partition);
        [delete_saved(partition), dirty_marker(partition, !is_last)]
    }

    pub fn on_removed(&mut self, durable: bool, env: &mut Env) {
        self.log.on_saved(durable, env);
    }

    /// Updates the set of replicated partitions, at startup and when the placement changes.
    /// `awaits_cleanup` tells whether a partition still has data from an earlier placement. A partition that may have
    /// data and is no longer replicated here is *orphaned*, which schedules its deletion.
    pub fn on_placement_changed(
        &mut self,
        awaits_cleanup: impl Fn(Partition) -> bool,
        cx: &mut Context,
    ) {
        let Some(view) = cx.env.view() else { return };
        self.named.take();
        let all = view.all_partitions();
        let replicated = all.filter(|&it| cx.env.owns(it) && view.is_replica(it)).collect();
        let before = std::mem::replace(&mut self.partitions, replicated);
        let seen = self.entries.keys().chain(&self.dirty_at_start).copied();
        let mut orphaned: Vec<Partition> = seen.filter(|it| !view.is_replica(*it)).collect();
        orphaned.cold_sort();
        for partition in orphaned {
            cx.env.signal(Signal::Orphaned(partition));
        }
        if !self.is_loaded() {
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
                let indexed = Indexed::possible(&cx.env);
                self.install(partition, Summary { indexed, ..Summary::default() }, cx);
            }
        }
        self.rescan_incomplete(cx);
    }

    /// Loads a page of dirty markers at startup.
    pub fn load_dirty_markers(&mut self, page: &Page, cx: &Context) {
        for (partition, _) in cx.env.entries(DIRTY_PREFIX, page) {
            self.dirty_at_start.insert(partition);
            self.entry(partition).has_dirty_marker = true;
        }
    }

    /// Starts or continues reading the saved trees and the change log.
    pub fn load(&self, cx: &mut Context) {
        self.recovery.iter().for_each(|recovery| recovery.read(cx));
    }

    pub fn on_saved_page(&mut self, result: Result<Page, ReadFailed>, cx: &mut Context) {
        let Ok(page) = result else { return cx.env.retry(Timer::LoadTrees) };
        let (own, recent) = (self.log.stream(), &mut self.recent);
        let Some(recovery) = self.recovery.take_if(|it| it.on_page(page, own, recent, &cx.env))
        else {
            return self.load(cx);
        };
        self.named.take();
        for (partition, recovered) in recovery.trees {
            if !self.replicates(partition) {
                cx.env.signal(Signal::Orphaned(partition));
                continue;
            }
            // A wrong tree could equal a peer's and hide missing records. An unknown one only costs a rescan.
            let is_stale = self.dirty_at_start.contains(&partition)
                || self.rescans.is_due(partition)
                || cx.losses.is_lost(partition);
            let entry = self.entry(partition);
            if let Some((mut summary, _)) = recovered.filter(|_| !is_stale && !entry.is_known) {
                // The worker has served during the load, so the changes since startup are added.
                summary.tree.absorb(&entry.summary.tree);
                (entry.summary, entry.is_known) = (summary, true);
            }
        }
        self.log.on_recovered(recovery.streams, recovery.unsaved, &mut cx.env);
        self.rescan_incomplete(cx);
    }

    pub fn on_save_timer(&mut self, cx: &mut Context) {
        if self.log.on_timer(self.is_loaded(), &mut cx.env) {
            self.advance_checkpoint(cx);
        }
    }

    pub fn on_checkpoint_commit(&mut self, durable: bool, cx: &mut Context) {
        self.log.on_commit(durable, &mut cx.env);
        self.advance_checkpoint(cx);
    }

    pub fn on_log_page(&mut self, result: Result<Page, ReadFailed>, cx: &mut Context) {
        self.log.on_page(result, cx);
    }

    fn advance_checkpoint(&mut self, cx: &mut Context) {
        let reported = self.log.reported();
        let save = |partition| match self.entries.get_mut(&partition).filter(|it| it.is_known) {
            Some(entry) => entry.save(partition, reported),
            // The log is about to be trimmed, after which the old saved tree must not be loaded.
            None => Save::Now { changes: vec![dirty_marker(partition, true)], has_pending: false },
        };
        self.log.advance(save, cx);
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
        let Completed { partition, summary, pause } = completed;
        // The result is out of date if the partition was queued again, or is being quarantined.
        let is_current = !self.rescans.is_due(partition) && !cx.gc.is_late(partition);
        if is_current && self.install(partition, summary, cx) {
            // The tree in memory was wrong, so a restart must not recover it from the saved tree and the log.
            cx.env.stats.trees_rebuilt += 1;
            cx.store.commit(vec![dirty_marker(partition, true)], Waiter::None, &mut cx.env);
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

    /// A rescan's entries of the indexes are durable, or were refused.
    pub fn on_indexed(&mut self, partition: Partition, durable: bool, cx: &mut Context) {
        self.named.take();
        let commit = self.rescans.on_indexed(partition, durable);
        let has_names = commit.completes_names && !self.rescans.is_due(partition);
        // The name index counts as complete only if no further rescan is due. After a refusal, the partition is read
        // again.
        if let Some(entry) = self.entries.get_mut(&partition) {
            if !durable {
                entry.summary.indexed = Indexed::Nothing;
                self.log.note_unsaved(partition, &mut cx.env);
                self.rescans.retry_index(&mut cx.env);
            } else if has_names && entry.is_known {
                entry.summary.indexed = Indexed::All;
                self.log.note_unsaved(partition, &mut cx.env);
            }
        }
        if commit.is_awaited {
            self.on_rescan_timer(cx);
        }
    }

    pub fn on_index_timer(&mut self, cx: &mut Context) {
        if self.rescans.on_index_timer(cx) {
            self.complete_index(cx);
        }
    }

    /// Reads the known partitions that an index does not cover. The others are read anyway.
    pub fn complete_index(&mut self, cx: &mut Context) {
        self.named.take();
        let (possible, wanted) = (Indexed::possible(&cx.env), Indexed::wanted(cx));
        for &partition in &self.partitions {
            let is_empty = self.is_empty(partition);
            let entry = self.entries.get_mut(&partition);
            match entry.filter(|it| it.is_known && it.summary.indexed < possible) {
                Some(entry) if is_empty => {
                    entry.summary.indexed = possible;
                    self.log.note_unsaved(partition, &mut cx.env);
                }
                Some(entry) if entry.summary.indexed < wanted => {
                    self.rescans.request(partition, RescanReason::Index, cx);
                }
                _ => {}
            }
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
            Some((
                now.wall.0.checked_sub(entry.summary.scrubbed.0).unwrap_or(u64::MAX),
                Reverse(partition),
            ))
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

    /// Queues every unknown tree. A running rescan starts over, because cleanup may have deleted what it has read.
    fn rescan_incomplete(&mut self, cx: &mut Context) {
        for &partition in &self.partitions {
            if self.known(partition).is_none() {
                self.rescans.request(partition, RescanReason::Unknown, cx);
            }
        }
        self.complete_index(cx);
    }

    /// Adopts a tree that matches the store. Returns whether it contradicts a known tree.
    fn install(&mut self, partition: Partition, mut summary: Summary, cx: &mut Context) -> bool {
        self.named.take();
        if !self.replicates(partition) {
            // The partition has moved away since the rescan was queued, and may have left data.
            cx.env.signal(Signal::Orphaned(partition));
            return false;
        }
        let entry = self.entry(partition);
        let differs = entry.is_known && entry.summary.tree != summary.tree;
        if summary.scrubbed == Wall(0) {
            summary.scrubbed = entry.summary.scrubbed;
        }
        summary.indexed = summary.indexed.max(entry.summary.indexed);
        let lacks_index = summary.indexed < Indexed::wanted(cx);
        (entry.summary, entry.is_known) = (summary, true);
        if lacks_index {
            self.rescans.retry_index(&mut cx.env);
        }
        self.log.note_unsaved(partition, &mut cx.env);
        differs
    }

    fn replicates(&self, partition: Partition) -> bool {
        self.partitions.binary_search(&partition).is_ok()
    }

    fn has_outstanding(&self, partition: Partition) -> bool {
        self.entries.get(&partition).is_some_and(|entry| entry.outstanding > 0)
    }

    fn entry(&mut self, partition: Partition) -> &mut TreeEntry {
        self.entries.entry(partition).or_default()
    }
}

impl TreeEntry {
    fn save(&mut self, partition: Partition, reported: Position) -> Save {
        if self.unlogged > reported.sequence {
            return Save::Later;
        }
        self.has_dirty_marker = false;
        let saved = self.summary.save(partition, reported);
        let changes = vec![saved, dirty_marker(partition, false)];
        Save::Now { changes, has_pending: self.outstanding > 0 }
    }
}

/// Reports that a tree was wrong. A proposer takes equal roots as proof that replicas hold the same registers, and any
/// replica may have relied on the wrong root, so each gets a loss notice. No answer is awaited, because a proposer also
/// compares again after a reconnect.
fn report_correction(partition: Partition, cx: &mut Context) {
    cx.env.signal(Signal::TreeCorrected(partition));
    let Some(route) = cx.env.route(partition).filter(|_| partition.holds_registers()) else {
        return;
    };
    for node in route.others().flatten() {
        let notice =
            PeerMessage::Sync { call: cx.rpc.next_call(&cx.env), ask: SyncAsk::loss_notice() };
        cx.env.send(node, partition, None, notice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unlogged_commit_carries_the_dirty_marker_until_one_is_durable() {
        let cx = &mut Context::for_test(1);
        let (mut trees, mut changes) = (MerkleTrees::new(&cx.env), vec![]);
        let id = RecordId::own(Partition(3), &Key::new("k").unwrap());
        let first = trees.on_write(&id, (None, None), &mut changes, cx);
        trees.on_refused(id.partition, first, false);
        let second = trees.on_write(&id, (None, None), &mut changes, cx);
        assert!(first.marks && second.marks);
        trees.on_committed(&id, second, cx);
        assert!(!trees.on_write(&id, (None, None), &mut changes, cx).marks);
        assert_eq!(changes.len(), 2);
    }

    #[test]
    fn a_gained_partition_is_rescanned_only_if_it_may_have_data() {
        let cx = &mut Context::for_test(1);
        let mut trees = MerkleTrees::new(&cx.env);
        while !trees.is_loaded() {
            trees.on_saved_page(Ok(Page { entries: vec![], done: true }), cx);
        }
        trees.on_placement_changed(|partition| partition == Partition(7), cx);
        assert_eq!(trees.unknown_count(), 1);
        assert!(trees.is_pending(Partition(7)) && trees.is_empty(Partition(8)));
    }
}
