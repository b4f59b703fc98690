//! Reads whole partitions: to compute a Merkle tree that was not saved, to build the due index and the name
//! index, and to scrub. Every rescan does the first two. Only the scrub loads large values.
//!
//! A partition is read in pages while it is being written. A page may show a key before or after
//! an outstanding commit, but a tree counts only reported commits. Each key that is written between
//! a page's request and its result is therefore tracked, and its reported hash overrides the page.
//!
//! A scrub verifies every record and compares the tree with the store. Damaged records are rebuilt
//! from the other replicas, and a tree that disagrees is replaced.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use coterie_base::{Key, Mono, Partition, RecordHash, Wall};

use super::page::{Held, LocalPage};
use super::rate_limit::duration;
use super::saved_tree::{Indexed, Summary};
use crate::model::is_listed;
use crate::model::tree::Tree;
use crate::step::{Page, ReadFailed, Space};
use crate::worker::continuation::{Reading, RecordId, Signal, Timer, TreeChange, Waiter};
use crate::worker::services::{Context, Env, RETRY_MS, due_index, name_index};

/// Bytes that are read at a time: a few milliseconds of disk time.
const PAGE_BYTES: u32 = 256 << 10;
/// The most that one page counts toward the rate limit.
const WEIGHT_MAX: usize = 64 << 20;
/// The delay before a partition is read again, if the disk had no room for its index entries.
const INDEX_RETRY_MS: u64 = 10_000;

/// Why a partition is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RescanReason {
    /// Its tree is not known, or cannot be trusted.
    Unknown,
    /// It has records from before an index.
    Index,
    Scrub,
}

/// The partitions to read, one at a time.
#[derive(Debug, Default)]
pub struct Rescans {
    /// At most one entry for each partition.
    queue: VecDeque<(Partition, RescanReason)>,
    queued: BTreeSet<Partition>,
    active: Option<Scan>,
    /// Partitions whose last rescan failed.
    unreadable: BTreeSet<Partition>,
    commit: Option<IndexCommit>,
    is_index_armed: bool,
    /// The earliest due index entry that was skipped on a full disk since the last retry.
    skipped: Option<Wall>,
}

/// A pending commit to the indexes.
#[derive(Debug, Default)]
pub struct IndexCommit {
    /// Whether the next page waits for it.
    pub is_awaited: bool,
    /// Whether it has the last names of a partition whose rescan has completed.
    pub completes_names: bool,
}

/// A rescan that has reached the end of its partition.
#[derive(Debug)]
pub struct Completed {
    pub partition: Partition,
    pub summary: Summary,
    /// How long the rate limit delays the next rescan, in microseconds.
    pub pause: u64,
}

#[derive(Debug)]
struct Scan {
    partition: Partition,
    reason: RescanReason,
    /// The tree of all keys up to `cursor`.
    tree: Tree,
    /// The last key that was read. Empty at the start.
    cursor: Bytes,
    /// The reported hash of each key that was written since the page was requested.
    written: BTreeMap<Key, Option<RecordHash>>,
    /// The indexes that have got the entries of all keys up to `cursor`.
    indexed: Indexed,
}

impl Rescans {
    /// The partition that is being read.
    pub fn active(&self) -> Option<Partition> {
        self.active.as_ref().map(|scan| scan.partition)
    }

    /// Whether a partition is being read, or is queued.
    pub fn is_due(&self, partition: Partition) -> bool {
        self.active() == Some(partition) || self.queued.contains(&partition)
    }

    /// Whether the last rescan of a partition failed. It is retried, but nothing may wait for it.
    pub fn is_unreadable(&self, partition: Partition) -> bool {
        self.unreadable.contains(&partition)
    }

    pub fn request(&mut self, partition: Partition, reason: RescanReason, cx: &mut Context) {
        // A scrub in progress is not queued again, however long it takes.
        if reason != RescanReason::Unknown && self.is_due(partition) {
            return;
        }
        if !self.queued.insert(partition) {
            self.queue.retain(|&(queued, _)| queued != partition);
        }
        match reason {
            // An unknown tree blocks comparisons, so it goes first.
            RescanReason::Unknown => self.queue.push_front((partition, reason)),
            RescanReason::Index | RescanReason::Scrub => self.queue.push_back((partition, reason)),
        }
        if self.active.is_none() {
            self.start_next_at(cx.env.now.mono, cx);
        }
    }

    /// Activates the first queued rescan, and arms the timer for its first page.
    pub fn start_next_at(&mut self, at: Mono, cx: &mut Context) {
        if self.activate_next() {
            cx.env.arm(at, Timer::Rescan);
        }
    }

    /// Activates the first queued rescan. Returns false if there is none.
    pub fn activate_next(&mut self) -> bool {
        let Some((partition, reason)) = self.queue.pop_front() else { return false };
        // From now on the partition can be queued again.
        self.queued.remove(&partition);
        let (tree, cursor, written) = (Tree::default(), Bytes::new(), BTreeMap::new());
        let indexed = Indexed::All;
        self.active = Some(Scan { partition, reason, tree, cursor, written, indexed });
        true
    }

    /// Requests the next page. `has_commits` tells whether the partition has outstanding commits.
    pub fn read_page(&mut self, has_commits: bool, cx: &mut Context) {
        if let Some(commit) = &mut self.commit {
            commit.is_awaited = true;
            return;
        }
        let Some(scan) = &mut self.active else { return };
        scan.written.clear();
        if has_commits {
            for (key, before) in cx.store.pending_bases(scan.partition) {
                scan.written.entry(key).or_insert(before);
            }
        }
        let reading = Reading::Rescan(scan.partition);
        let source = (Space::of_records(scan.reason == RescanReason::Scrub), scan.partition);
        cx.store.scan_records(source, &scan.cursor, PAGE_BYTES, reading, &mut cx.env);
    }

    /// Takes in a page. After the last one, the caller must start the next rescan.
    pub fn on_page(
        &mut self,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        cx: &mut Context,
    ) -> Option<Completed> {
        let Ok(page) = result else {
            // An unreadable block must not hold up the other partitions.
            self.unreadable.insert(partition);
            if let Some(scan) = self.active.take()
                && self.queued.insert(partition)
            {
                self.queue.push_back((partition, scan.reason));
            }
            self.start_next_at(cx.env.now.mono.after_millis(RETRY_MS), cx);
            return None;
        };
        let weights = page.entries.iter().map(|(key, it)| key.len() + Space::Outlines.weight(it));
        // A damaged record can claim any weight.
        let bytes = weights.sum::<usize>().min(WEIGHT_MAX);
        let page = LocalPage::verify(partition, page, cx);
        let scan = self.active.as_mut()?;
        self.commit = scan.index(&page, &mut self.skipped, cx).then(IndexCommit::default);
        let rate = match scan.reason {
            // Catch-up waits for this tree.
            RescanReason::Unknown if partition.holds_registers() => {
                cx.env.config.tuning.rebuild_bytes_per_second
            }
            RescanReason::Unknown | RescanReason::Index => {
                cx.env.config.tuning.sync_bytes_per_second
            }
            RescanReason::Scrub => {
                cx.env.stats.records_scrubbed += page.entries.len() as u64;
                cx.env.config.tuning.scrub_bytes_per_second
            }
        };
        let pause = duration(bytes as u64, rate);
        if scan.absorb(page) {
            cx.env.arm(cx.env.now.mono.after_micros(pause), Timer::Rescan);
            return None;
        }
        let Scan { partition, reason, tree, mut indexed, .. } = self.active.take()?;
        // The name index counts as complete only once its last commit is durable. Otherwise a scan could miss keys.
        if let Some(commit) = self.commit.as_mut().filter(|_| indexed == Indexed::All) {
            (indexed, commit.completes_names) = (Indexed::Due, true);
        }
        self.unreadable.remove(&partition);
        let mut scrubbed = Wall(0);
        if reason == RescanReason::Scrub {
            scrubbed = cx.env.now.wall;
            cx.env.signal(Signal::Scrubbed(partition));
        }
        Some(Completed { partition, summary: Summary { tree, scrubbed, indexed }, pause })
    }

    /// The commit to the indexes has ended.
    pub fn on_indexed(&mut self, partition: Partition, durable: bool) -> IndexCommit {
        if !durable && let Some(scan) = self.scan_of(partition) {
            scan.indexed = Indexed::Nothing;
        }
        self.commit.take().unwrap_or_default()
    }

    /// Schedules another attempt to index the partitions that lack index entries.
    pub fn retry_index(&mut self, env: &mut Env) {
        if !std::mem::replace(&mut self.is_index_armed, true) {
            env.arm(env.now.mono.after_millis(INDEX_RETRY_MS), Timer::Index);
        }
    }

    /// Returns whether reading those partitions again can add entries now. A full disk takes only entries that are due,
    /// so the retry waits for the earliest one that was skipped.
    pub fn on_index_timer(&mut self, cx: &mut Context) -> bool {
        self.is_index_armed = false;
        let must_wait = cx.store.is_full && self.skipped.is_some_and(|it| it > cx.env.now.wall);
        if must_wait {
            self.retry_index(&mut cx.env);
        } else {
            self.skipped = None;
        }
        !must_wait
    }

    /// A commit was issued for a key whose hash was `before`.
    pub fn on_write(&mut self, partition: Partition, key: &Key, before: Option<RecordHash>) {
        if let Some(scan) = self.scan_of(partition) {
            scan.written.entry(key.clone()).or_insert(before);
        }
    }

    pub fn on_committed(&mut self, partition: Partition, key: &Key, change: TreeChange) {
        let Some(scan) = self.scan_of(partition) else { return };
        scan.written.insert(key.clone(), change.after);
        // No later page covers a key that the scan has passed, so its change is applied here.
        if key.bytes() <= &scan.cursor {
            scan.tree.change(key, change.before, change.after);
        }
    }

    fn scan_of(&mut self, partition: Partition) -> Option<&mut Scan> {
        self.active.as_mut().filter(|scan| scan.partition == partition)
    }
}

impl Scan {
    /// Adds the records of a page to the indexes. Returns whether that takes a commit.
    fn index(&mut self, page: &LocalPage, skipped: &mut Option<Wall>, cx: &mut Context) -> bool {
        let (mut changes, mut first) = (Vec::new(), None);
        let wanted = Indexed::wanted(cx);
        self.indexed = self.indexed.min(wanted);
        for (key, held) in &page.entries {
            // A damaged record gets its entries when it is rebuilt.
            let Some(record) = held.as_ref().map(Held::shape) else { continue };
            if wanted == Indexed::All && is_listed(self.partition, key, &record) {
                changes.push(name_index::entry(self.partition, key));
            }
            let times = due_index::due_times(&record, &cx.env);
            let Some(&time) = times.iter().min() else { continue };
            // A full disk gets only the entries that lead to free space.
            if cx.store.is_full && time > cx.env.now.wall {
                self.indexed = Indexed::Nothing;
                *skipped = Some(skipped.map_or(time, |it| it.min(time)));
                continue;
            }
            first = Some(first.map_or(time, |it: Wall| it.min(time)));
            changes.extend(due_index::file(&RecordId::own(self.partition, key), &times));
        }
        let has_changes = !changes.is_empty();
        if has_changes {
            cx.store.commit(changes, Waiter::Indexed(self.partition, first), &mut cx.env);
        }
        has_changes
    }

    /// Adds a page to the tree, and moves the cursor. Returns whether another page follows.
    fn absorb(&mut self, page: LocalPage) -> bool {
        let LocalPage { entries, end } = page;
        let hashes = entries.into_iter().map(|(key, held)| (key, held.map(|it| it.hash())));
        let mut hashes: BTreeMap<Key, Option<RecordHash>> = hashes.collect();
        for (key, hash) in std::mem::take(&mut self.written) {
            if key.bytes() > &self.cursor && end.as_ref().is_none_or(|end| key <= *end) {
                hashes.insert(key, hash);
            }
        }
        for (key, hash) in hashes {
            self.tree.change(&key, None, hash);
        }
        let Some(end) = end else { return false };
        self.cursor = end.bytes().clone();
        true
    }
}
