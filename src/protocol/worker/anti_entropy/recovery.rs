//! Recovers the Merkle trees at startup: reads the saved trees, and replays the change log on them.
//!
//! A tree is dropped, and its partition rescanned, if a log entry is corrupt or builds on a commit
//! that may have been refused.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use coterie_base::Partition;

use super::checkpoint::OldStream;
use super::recent::RecentKeys;
use super::saved_tree::{Summary, TREE_PREFIX};
use crate::defect::SeededDefect;
use crate::step::Page;
use crate::stored::{ChangeLogEntry, LOG_PREFIX, Position, Slot, Stream};
use crate::worker::continuation::Reading;
use crate::worker::services::{Context, Env};

#[derive(Debug, Default)]
pub struct Recovery {
    /// Every partition with a saved tree or a later log entry, and its tree if that is valid so far.
    pub trees: BTreeMap<Partition, Option<(Summary, Position)>>,
    /// The partitions that must be saved before the old streams are deleted.
    pub unsaved: BTreeSet<Partition>,
    /// The streams of earlier processes that have some of this worker's lanes.
    pub streams: Vec<OldStream>,
    has_read_trees: bool,
    /// The last key that was read.
    cursor: Bytes,
    /// The last sequence number in the current stream, and the last one before it that is missing.
    sequence: u64,
    missing: u64,
}

impl Recovery {
    /// Reads the next page, or the last one again if it has failed.
    pub fn read(&self, cx: &mut Context) {
        let prefix = if self.has_read_trees { LOG_PREFIX } else { TREE_PREFIX };
        cx.store.scan_meta(prefix, self.cursor.clone(), Reading::SavedTrees, &mut cx.env);
    }

    /// Returns whether everything has been read. `own` is this worker's stream.
    pub fn on_page(&mut self, page: Page, own: Stream, recent: &mut RecentKeys, env: &Env) -> bool {
        let next = page.entries.last().filter(|_| !page.done).map(|(key, _)| key.clone());
        self.cursor = next.unwrap_or_default();
        if !self.has_read_trees {
            for (partition, saved) in env.entries(TREE_PREFIX, &page) {
                let saved = Summary::decode(saved).ok();
                self.trees.insert(partition, saved.filter(|it| it.1.generation < own.generation));
            }
            self.has_read_trees = self.cursor.is_empty();
            return false;
        }
        for (key, value) in page.entries {
            let Some((stream, slot)) = Stream::of_key(&key) else { continue };
            // A generation numbers a process, and streams sort by it. The changes of this process are already in
            // memory, so the replay ends at its first stream. The streams of other workers' lanes are skipped.
            if stream.generation >= own.generation {
                return true;
            } else if stream.lanes() & own.lanes() != 0 {
                self.on_slot(stream, slot, value, recent, env);
            } else if key == self.cursor {
                self.cursor = stream.end();
            }
        }
        self.cursor.is_empty()
    }

    fn on_slot(
        &mut self,
        stream: Stream,
        slot: Slot,
        value: Bytes,
        recent: &mut RecentKeys,
        env: &Env,
    ) {
        if self.streams.last().is_none_or(|last| last.stream != stream) {
            self.streams.push(OldStream { stream, receipts: 0 });
            (self.sequence, self.missing) = (0, 0);
        }
        match slot {
            Slot::Receipt(lanes) => {
                self.streams.last_mut().into_iter().for_each(|it| it.receipts |= lanes);
            }
            Slot::Entries(last) => match ChangeLogEntry::decode_all(value, last) {
                Ok(entries) => entries.iter().for_each(|it| self.replay(stream, it, recent, env)),
                Err(_) => {
                    // The corrupt entries could belong to any partition, so every tree saved before them is dropped.
                    for (partition, saved) in &mut self.trees {
                        if saved.take_if(|it| it.1 < stream.position(last)).is_some() {
                            self.unsaved.insert(*partition);
                        }
                    }
                }
            },
        }
    }

    fn replay(
        &mut self,
        stream: Stream,
        entry: &ChangeLogEntry,
        recent: &mut RecentKeys,
        env: &Env,
    ) {
        // A refused commit leaves a gap in the sequence numbers.
        if entry.sequence.saturating_sub(1) != self.sequence {
            self.missing = entry.sequence.saturating_sub(1);
        }
        self.sequence = entry.sequence;
        if !env.owns(entry.partition) {
            return;
        }
        // The log does not hold the key's previous hash. The recent keys only suggest what to compare, so `None` is
        // safe.
        recent.push(entry.partition, &entry.key, None, env.config.recent_keys_bytes_max);
        let saved = self.trees.entry(entry.partition).or_default();
        // The saved tree already counts this entry. A leaf is a sum, so adding it twice would corrupt the tree.
        if saved.as_ref().is_some_and(|it| it.1 >= stream.position(entry.sequence)) {
            return;
        }
        self.unsaved.insert(entry.partition);
        // A delta that builds on a refused commit is wrong. A gap before the saved position is harmless, because
        // a tree is not saved while such a commit is pending.
        let may_build_on_refused = |(_, position): &mut (Summary, Position)| {
            self.missing >= entry.sequence.saturating_sub(entry.unreported)
                && stream.position(self.missing) > *position
                && !env.has(SeededDefect::ReplayAfterRefusal)
        };
        saved.take_if(may_build_on_refused);
        if let Some((summary, _)) = saved.as_mut().filter(|_| !env.has(SeededDefect::StaleTree)) {
            summary.tree.add_delta(&entry.key, entry.delta);
        }
    }
}
