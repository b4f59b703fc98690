//! Deletes the partitions of which this node is no longer a replica.
//!
//! Records, and then their entries of the due index, are deleted page by page, at the anti-entropy rate
//! unless the disk is short of space. Cleanup runs only while a single placement version is live and this node is
//! a member of it; by then all replicas have merged the records. A non-member deletes nothing: it is about to stop,
//! or the cluster knows its name under another node ID.
//!
//! The partition's dirty marker is deleted last, so a restart finds unfinished work. Until then this node confirms
//! no tombstone GC round of the partition. Leftover records are therefore never older than a closed round, and can
//! be kept if the partition returns.
//!
//! If a partition returns while a page is being deleted, the new version is acknowledged only
//! afterwards. Transfers to this node thus compare against a copy that no longer shrinks.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use coterie_base::Partition;

use crate::step::{Change, Page, ReadFailed, Space};
use crate::worker::anti_entropy::{MerkleTrees, PAGE_BYTES, duration, weight};
use crate::worker::continuation::{Reading, Timer, Waiter};
use crate::worker::services::{Context, Env, RETRY_MS, RecordId, due_index, stored_name};

const RETRY_MICROS: u64 = RETRY_MS * 1_000;

/// Partitions that still have data on this node and must be deleted.
#[derive(Debug, Default)]
pub struct Cleanup {
    pending: BTreeSet<Partition>,
    /// The view epoch in which `pending` is known to hold no partition that has returned.
    pruned_in: Option<u64>,
    /// The last partition that could not be read. Those after it are tried first.
    unreadable: Option<Partition>,
    active: Option<ActivePage>,
    /// Where the last page ended. Starting over would scan the storage engine's deletion markers again.
    cursor: Option<Cursor>,
    is_armed: bool,
}

/// A page that is being read or deleted.
#[derive(Debug)]
struct ActivePage {
    /// Its cost against the rate limit, in bytes.
    weight: u64,
    view_epoch: u64,
}

#[derive(Debug)]
struct Cursor {
    partition: Partition,
    /// In another view, the partition may have returned and been written.
    view_epoch: u64,
    space: Space,
    after: Bytes,
}

impl Cleanup {
    pub fn is_pending(&self, partition: Partition) -> bool {
        self.pending.contains(&partition)
    }

    pub fn pending_count(&self) -> usize {
        Partition::count_ordinary(&self.pending)
    }

    /// The view epoch in which work on the current page started.
    pub fn active_epoch(&self) -> Option<u64> {
        self.active.as_ref().map(|active| active.view_epoch)
    }

    /// Schedules the deletion of a partition.
    pub fn add(&mut self, partition: Partition, cx: &mut Context) {
        self.pending.insert(partition);
        self.pruned_in = None;
        self.schedule(RETRY_MICROS, &mut cx.env);
    }

    /// Reads the next page to delete.
    pub fn on_timer(&mut self, trees: &MerkleTrees, cx: &mut Context) {
        self.is_armed = false;
        let Some(view) = cx.env.view() else { return };
        let epoch = cx.env.view_epoch();
        if self.pruned_in.replace(epoch) != Some(epoch) {
            self.pending.retain(|partition| !view.is_replica(*partition));
        }
        // Saved trees must match the store until all of them are loaded.
        let may_delete = self.active.is_none()
            && trees.is_loaded()
            && !view.is_changing()
            && view.newest().my_member().is_some();
        let Some(partition) = may_delete.then(|| self.next_idle(cx)).flatten() else {
            return self.schedule(RETRY_MICROS, &mut cx.env);
        };
        self.active = Some(ActivePage { weight: 0, view_epoch: epoch });
        self.cursor.take_if(|it| (it.partition, it.view_epoch) != (partition, epoch));
        let (space, after) = (Space::Records, Bytes::new());
        self.cursor.get_or_insert(Cursor { partition, view_epoch: epoch, space, after }).read(cx);
    }

    /// Deletes the records of a page or, if it is empty, the partition's metadata.
    pub fn on_page(
        &mut self,
        partition: Partition,
        result: Result<Page, ReadFailed>,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        // The partition may have returned during the read. Deleting the page could then lose acknowledged writes.
        let Some(page) = result.ok().filter(|_| !cx.env.is_replica(partition)) else {
            self.active = None;
            self.unreadable = Some(partition);
            return self.schedule(RETRY_MICROS, &mut cx.env);
        };
        let Some(cursor) = &mut self.cursor else { return };
        let (mut bytes, records, space) = (0, page.entries.len(), cursor.space);
        cursor.after = page.entries.last().map_or_default(|(key, _)| key.clone());
        if records == 0 && space == Space::Records {
            cursor.space = Space::Meta;
            return cursor.read(cx);
        }
        // An empty page here is the end of the due index, so no data remains and this commit removes the dirty marker.
        let mut changes = trees.remove(partition, records == 0).to_vec();
        for (key, value) in page.entries {
            bytes += key.len() + value.len();
            if let Some(name) = stored_name(&key).filter(|_| space == Space::Records) {
                cx.store.cache.forget(&RecordId::own(partition, &name));
            }
            changes.push(Change { space, key, value: None });
        }
        if records == 0 {
            self.pending.remove(&partition);
            self.cursor = None;
        }
        if let Some(active) = &mut self.active {
            active.weight = weight(bytes, records);
        }
        cx.store.commit(changes, Waiter::Cleanup(partition), &mut cx.env);
    }

    /// The deletion of a page is durable, or was refused.
    pub fn on_commit(
        &mut self,
        partition: Partition,
        durable: bool,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        let weight = self.active.take().map_or(0, |active| active.weight);
        trees.on_removed(durable, &mut cx.env);
        if cx.env.is_replica(partition) {
            // The partition has returned, and may have been read before the page was deleted.
            cx.store.cache.clear();
            trees.invalidate(partition, cx);
        }
        if durable {
            // A full disk refuses writes until this space is free.
            let weight = if cx.store.is_low { 0 } else { weight };
            let pause = duration(weight, cx.env.config.tuning.sync_bytes_per_second);
            self.schedule(pause, &mut cx.env);
        } else {
            self.cursor = None;
            self.add(partition, cx);
        }
    }

    /// The next pending partition of which no record is being read or committed. Skips a partition while none of
    /// its replicas is connected, because this node may have the last copy.
    fn next_idle(&self, cx: &Context) -> Option<Partition> {
        let newest = cx.env.view()?.newest();
        let is_idle = |partition: &Partition| {
            let mut replicas = newest.replicas(*partition).iter().filter_map(|&at| newest.id(at));
            replicas.any(|replica| cx.rpc.peers.is_connected(replica))
                && !cx.store.in_use().any(|id| id.hint_for.is_none() && id.partition == *partition)
        };
        let after = self.unreadable.map_or(Bound::Unbounded, Bound::Excluded);
        self.pending.range((after, Bound::Unbounded)).chain(&self.pending).copied().find(is_idle)
    }

    fn schedule(&mut self, micros: u64, env: &mut Env) {
        if !self.is_armed && !self.pending.is_empty() {
            self.is_armed = true;
            env.arm(env.now.mono.after_micros(micros), Timer::Cleanup);
        }
    }
}

impl Cursor {
    fn read(&self, cx: &mut Context) {
        let prefix = match self.space {
            Space::Meta => due_index::prefix(self.partition),
            _ => Bytes::copy_from_slice(&self.partition.0.to_be_bytes()),
        };
        let (after, reading) = (self.after.clone(), Reading::Cleanup(self.partition));
        cx.store.scan(self.space, prefix, after, PAGE_BYTES as usize, reading, &mut cx.env);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_has_returned_is_not_deleted() {
        let (mut cleanup, mut cx) = (Cleanup::default(), Context::for_test(3));
        cleanup.add(Partition(0), &mut cx);
        let page = Page { entries: vec![("\0\0key".into(), "value".into())], done: true };
        cleanup.on_page(Partition(0), Ok(page), &mut MerkleTrees::new(&cx.env), &mut cx);
        cleanup.on_timer(&MerkleTrees::new(&cx.env), &mut cx);
        assert!(cx.env.take_effects().is_empty());
        assert!(!cleanup.is_pending(Partition(0)));
    }
}
