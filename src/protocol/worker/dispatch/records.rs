//! Runs tasks on records, and reports commits to the components that they concern.
//!
//! A task runs on a *loaded* record, which is the stored one with all its pending commits. A *waiter* is told when a
//! commit is durable or was refused. Tombstone GC removes the records of a *cut*, and a *ghost* is a write that such a
//! record had superseded. The *due index* lists records by when GC or expiry has work for them. An *actor epoch* is the
//! time in which this node writes a partition under one actor ID.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::Worker;
use crate::defect::SeededDefect;
use crate::model::Record;
use crate::step::{Change, CommitId, ReadFailed};
use crate::wire::{OfferAnswer, Refusal, WriteAnswer};
use crate::worker::anti_entropy::AntiEntropy;
use crate::worker::continuation::{
    CacheVersion, Durable, HintChange, Incoming, RecordId, Task, Waiter,
};
use crate::worker::interface::WorkerEvent;
use crate::worker::replica::merge::Staged;
use crate::worker::replica::{merge, offer, reply};
use crate::worker::services::{Commit, Opened, due_index, mark_record_lost, name_index};
use crate::worker::tombstone_gc;
use crate::worker::tombstone_gc::QuarantineOutcome;

impl Worker {
    pub(super) fn start_task(&mut self, id: &RecordId, task: Task) {
        let needs_values = self.needs_values(&task);
        self.open_task(id, task, needs_values);
    }

    pub(super) fn open_task(&mut self, id: &RecordId, task: Task, needs_values: bool) {
        let put = if let Task::Write(op, _) = task { Some(op) } else { None };
        match self.cx.store.open(id, task, needs_values, &mut self.cx.env) {
            Opened::Ready(task) => self.run_task(id, task),
            Opened::Cached(stored, task) => self.load_and_run(id, stored, [task]),
            Opened::Queued => {
                if let Some(op) = put {
                    self.coordinator.on_record_queued(op, &mut self.cx);
                }
            }
        }
    }

    pub(super) fn on_record_read(
        &mut self,
        id: &RecordId,
        version: CacheVersion,
        read: Result<Option<Bytes>, ReadFailed>,
    ) {
        let Some(tasks) = self.cx.store.take_waiting(id) else { return };
        // Other reads of ordinary keys fill the cache, but registers are only ever read for a vote.
        if matches!(tasks.first(), Some(Task::Vote(_))) {
            self.cx.store.cache_read(id, &read, version, &self.cx.env);
        }
        match read {
            Ok(stored) => self.load_and_run(id, stored, tasks),
            Err(ReadFailed) => tasks.into_iter().for_each(|task| self.fail_task(id, task)),
        }
    }

    pub(super) fn on_committed(&mut self, through: CommitId) {
        while let Some(commit) = self.cx.store.pop_durable(through, &self.cx.env) {
            // A write reaches the Merkle tree only now, so that peers never compare with data that a crash can lose.
            if let (Some(id), Some(change)) = (&commit.record, commit.tree) {
                self.trees.on_committed(id, change, &self.cx);
                if let Some(stored) =
                    commit.stored.as_ref().filter(|_| id.partition.holds_registers())
                {
                    self.registers.on_stored(id, stored, &self.cx);
                }
                if commit.waiters.first().is_some_and(Waiter::is_hint_delivery) {
                    self.anti_entropy.catch_up.on_hint_merged(id.partition, &mut self.cx.env);
                }
            }
            self.notify_all(commit, true);
        }
    }

    /// Nothing of a refused commit is stored. The actor epoch ends, because this node may no longer
    /// hold all that its actor wrote.
    pub(super) fn on_refused(&mut self, id: CommitId) {
        let cx = &mut self.cx;
        let Some(commit) = cx.store.take_refused(id) else { return };
        if let Some(id) = &commit.record {
            if !cx.env.has(SeededDefect::KeepActorAfterRefusal) {
                cx.epochs.end(id.partition, "a commit was refused", &mut cx.env);
            }
            self.hints.on_change_refused(id, commit.hint, cx);
            if let Some(change) = commit.tree {
                // The record is still loaded only if a later commit of it is pending, which builds on the refused one.
                self.trees.on_refused(id.partition, change, cx.store.record(id).is_some());
                self.anti_entropy.catch_up.on_refused(id.partition, &mut cx.env);
            }
        }
        self.notify_all(commit, false);
    }

    fn load_and_run(
        &mut self,
        id: &RecordId,
        stored: Option<Bytes>,
        tasks: impl IntoIterator<Item = Task>,
    ) {
        let mut tasks = tasks.into_iter().peekable();
        if let Some(outline) = stored.as_ref().and_then(|stored| id.outline(stored))
            && let Some(first) = tasks.next()
        {
            // An outline serves one task. The others start again, because they may need the values or the first's
            // result.
            self.run_on_outline(id, outline, first);
            return tasks.for_each(|task| self.start_task(id, task));
        }
        let decoded =
            if let Some(Task::Write(_, it)) = tasks.peek_mut() { it.take() } else { None };
        if !self.cx.store.load(id, stored, decoded) {
            self.delete_damaged(id);
        }
        for task in tasks {
            self.run_task(id, task);
        }
        self.cx.store.unload_if_durable(id);
    }

    /// Deletes a record that fails its checksum. No commit of it is pending, so nothing newer is lost.
    fn delete_damaged(&mut self, id: &RecordId) {
        let cx = &mut self.cx;
        let mut changes = vec![Change { space: id.space(), key: id.store_key(), value: None }];
        if let Some(target) = &id.hint_for {
            if let Some(&node) = cx.env.view().and_then(|view| view.ids.get(target)) {
                self.anti_entropy.catch_up.on_missed(id.partition, node, &mut cx.env);
            }
            cx.env.stats.records_lost += 1;
            cx.env.event(WorkerEvent::RecordLost(id.partition, id.key.clone()));
            // Its original size is unknown, so its bytes count until a replay finds no hints.
            let hint = HintChange { before: Some(0), after: None };
            self.hints.on_uncertain_change(id, hint, cx);
            let commit = Commit { record: Some(id.clone()), hint, ..Commit::default() };
            return cx.store.commit_record(commit, changes, &mut cx.env);
        }
        cx.note_record_lost(id);
        // Without the marker in the same commit, a restart would treat the key as absent.
        changes.push(mark_record_lost(id.partition, &id.key));
        // The hash with which the tree counted the record is unknown.
        self.trees.invalidate(id.partition, cx);
        let tree = Some(self.trees.on_write(id, (None, None), &mut changes, cx));
        let commit = Commit { record: Some(id.clone()), tree, ..Commit::default() };
        cx.store.commit_record(commit, changes, &mut cx.env);
    }

    pub(super) fn run_task(&mut self, id: &RecordId, task: Task) {
        let cx = &mut self.cx;
        let Some(record) = cx.store.record(id) else { return };
        let write = match task {
            Task::Write(op, _) => self.coordinator.apply_write(op, &record, cx),
            Task::Consult(op) => return self.coordinator.on_local_hint(op, &record, cx),
            Task::Merge(_, waiter) if merge::skips_promise(id, cx) => {
                return self.notify(waiter, Some(id), true);
            }
            Task::Merge(incoming, waiter) => return self.merge(id, &record, incoming, waiter),
            Task::Offer(offered) => {
                let Some((new, waiter)) = offer::on_loaded(*offered, id.partition, &record, cx)
                else {
                    return;
                };
                return self.merge(id, &record, new, waiter);
            }
            Task::DropHint(hash) => {
                // A hint that has changed since it was sent holds a write that its target has not acknowledged.
                let unchanged = record.seal(id.partition, &id.key).hash() == hash;
                let delete = (unchanged || cx.env.has(SeededDefect::DeleteChangedHint))
                    && !record.is_empty();
                cx.env.stats.hints_replayed += u64::from(delete);
                delete.then(|| (Record::default().into(), Waiter::None))
            }
            Task::Look { look, at, hash } => {
                let ghosts = tombstone_gc::inspect(id, &record, hash, cx)
                    .filter(|_| !self.registers.need_record(id, &record));
                return self.gc.on_looked(look, at, ghosts, cx);
            }
            Task::Cut(hash) => self.gc.cut(id, &record, hash, cx),
            Task::Free => {
                let freed = self.gc.expired.free(id, &record, &mut cx.env);
                return self.merge(id, &record, freed.into(), Waiter::Freed);
            }
            Task::Refile(listed) => return self.gc.expired.refile(id, &record, listed, cx),
            Task::Bury(ghosts) => {
                let waiter = Waiter::Gc(id.partition, Box::new(Durable::Buried));
                Some((ghosts.dropped_from(&record).into(), waiter))
            }
            Task::Vote(asked) => {
                let Some((new, waiter)) = self.registers.on_loaded(id, &record, asked, cx) else {
                    return;
                };
                return self.merge(id, &record, new, waiter);
            }
            // Writing the record unchanged holds the answer until its queued commits are durable.
            Task::Serve(asked) => Some(((*record).clone().into(), Waiter::Serve(asked, record))),
        };
        if let Some((new, waiter)) = write {
            self.write(id, new, waiter);
        }
    }

    fn fail_task(&mut self, id: &RecordId, task: Task) {
        let cx = &mut self.cx;
        match task {
            Task::Write(op, _) => self.coordinator.on_record_unreadable(op, cx),
            Task::Consult(op) => self.coordinator.on_local_hint(op, &Record::default(), cx),
            Task::Merge(_, waiter) => self.notify(waiter, Some(id), false),
            Task::Offer(it) => {
                offer::answer(it.sender, id.partition, it.write.call, OfferAnswer::Declined, cx);
            }
            Task::DropHint(_) => {}
            Task::Look { look, at, .. } => self.gc.on_looked(look, at, None, cx),
            Task::Cut(_) => self.gc.on_commit(id.partition, Durable::Cut, false, cx),
            Task::Free => self.notify(Waiter::Freed, Some(id), false),
            Task::Refile(_) => self.notify(Waiter::Refiled(id.partition), None, false),
            Task::Bury(_) => self.gc.on_commit(id.partition, Durable::Buried, false, cx),
            Task::Vote(asked) => self.registers.on_unreadable(&asked, cx),
            Task::Serve(asked) => AntiEntropy::on_served_key(*asked, Err(ReadFailed), cx),
        }
    }

    fn merge(&mut self, id: &RecordId, held: &Arc<Record>, incoming: Incoming, waiter: Waiter) {
        let cx = &mut self.cx;
        let Some(merged) = merge::merged(id, held, incoming, cx) else {
            return match waiter {
                // The coordinator must not blame the store.
                Waiter::Replicate { op, ask } => self.coordinator.on_replicate_failed(op, ask, cx),
                waiter => self.notify(waiter, Some(id), false),
            };
        };
        if id.hint_for.is_some() && !self.hints.admit(id, held, &merged, cx) {
            let full = WriteAnswer::Refused(Refusal::HintsFull);
            return match waiter {
                Waiter::Replicate { op, ask } => self.coordinator.on_hints_full(op, ask, cx),
                Waiter::Peer(peer) => cx.env.emit(peer.answer(id.partition, full)),
                waiter => self.notify(waiter, Some(id), false),
            };
        }
        self.write(id, merged, waiter);
    }

    /// Replaces a loaded record, and notifies `waiter` when the new value is durable.
    pub(super) fn write(&mut self, id: &RecordId, new: Incoming, waiter: Waiter) {
        let cx = &mut self.cx;
        // `stage` replaces the loaded record, so the old record's times in the due index are taken first.
        let (record, old_due) = (new.record.clone(), tombstone_gc::indexed_times(id, cx));
        let (update, waiter) = match merge::stage(id, new, waiter, cx) {
            Staged::Durable(waiter) => return self.notify(waiter, Some(id), true),
            Staged::Pending => return,
            Staged::Changed(update, waiter) => (update, waiter),
        };
        self.hints.on_change(id, update.hint, matches!(waiter, Waiter::Freed), cx);
        let new_due = tombstone_gc::indexed_times(id, cx);
        self.gc.expired.note(id, &record, &new_due, &mut cx.env);
        if id.partition.holds_registers() {
            self.registers.on_record_changed(id, &record, cx);
        }
        let value = update.stored.clone();
        // The index entries and the tree's change log share the record's commit, so a crash cannot separate them.
        let mut changes = Vec::with_capacity(3 + 2 * old_due.len());
        changes.push(Change { space: id.space(), key: id.store_key(), value });
        // This commit is not issued yet, so this says whether the old record, with its index entries, is durable.
        let is_durable = cx.store.is_durable(id);
        due_index::on_write(id, &old_due, &new_due, is_durable, &mut changes);
        changes.extend(name_index::on_write(id, (&update.old, &record), is_durable, &cx.env));
        let tree = id.hint_for.is_none().then(|| {
            cx.epochs.offers.on_stored(id.partition, &id.key, record.seen());
            self.gc.on_record_changed(id.partition, &record, &cx.env);
            self.trees.on_write(id, (update.hash_before, update.hash_after), &mut changes, cx)
        });
        let waiters = if cx.env.has(SeededDefect::AckBeforeFsync) {
            self.notify(waiter, Some(id), true);
            SmallVec::from([Waiter::None])
        } else {
            SmallVec::from([waiter])
        };
        let (record, stored, hint) = (Some(id.clone()), update.stored, update.hint);
        let commit = Commit { record, stored, waiters, hint, tree };
        self.cx.store.commit_record(commit, changes, &mut self.cx.env);
    }

    fn notify_all(&mut self, commit: Commit, durable: bool) {
        for waiter in commit.waiters {
            self.notify(waiter, commit.record.as_ref(), durable);
            self.deliver_signals();
        }
    }

    /// Resumes a waiter. Most waiters report the record as stored to someone who relies on it, so `losses` notes that:
    /// if a lost record is damaged again afterwards, that is a new loss. The excluded waiters acknowledge no write.
    fn notify(&mut self, waiter: Waiter, id: Option<&RecordId>, durable: bool) {
        let cx = &mut self.cx;
        if durable
            && !matches!(
                waiter,
                Waiter::None
                    | Waiter::Freed
                    | Waiter::RecordRebuilt(_)
                    | Waiter::Serve(..)
                    | Waiter::Refusal(_)
            )
            && let Some(id) = id.filter(|id| id.hint_for.is_none())
        {
            cx.losses.note_acknowledged(id.partition, &id.key);
        }
        match (waiter, id) {
            (Waiter::Replicate { op, ask }, _) => {
                self.coordinator.on_local_commit(op, ask, durable, cx);
            }
            (Waiter::HintHolder(peer), Some(id)) if durable => {
                merge::acknowledge_after_fsync(peer, id.partition, cx);
            }
            (Waiter::Peer(peer) | Waiter::HintHolder(peer), Some(id)) => {
                merge::acknowledge(peer, id.partition, durable, cx);
            }
            (Waiter::Refusal(it), Some(id)) if durable => reply(it.0, id.partition, it.1, cx),
            (Waiter::Synced(partition, peer), _) => {
                merge::acknowledge(peer, partition, durable, cx);
            }
            (Waiter::RecordRebuilt(fetch), Some(id)) => {
                self.rebuild.records.on_merged(fetch, id, durable, cx);
            }
            (Waiter::PartitionRebuilt(partition), _) => {
                self.rebuild.partitions.on_unmarked(partition, durable, cx);
            }
            (Waiter::Deferred(partition, to, call), _) => {
                AntiEntropy::on_deferral_stored(partition, to, call, durable, cx);
            }
            (Waiter::Batch(batch), _) => self.anti_entropy.on_merged(batch, durable, cx),
            (Waiter::Cleanup(partition), _) => {
                self.rebalance.cleanup.on_commit(partition, durable, &mut self.trees, cx);
            }
            (Waiter::Delivered(delivery), _) => self.hints.on_merged(delivery, durable, cx),
            (Waiter::Gc(partition, step), _) => self.gc.on_commit(partition, *step, durable, cx),
            (Waiter::GcShared(steps), _) => {
                steps.into_iter().for_each(|(it, step)| self.gc.on_commit(it, step, durable, cx));
            }
            (Waiter::Quarantine(job), _) => {
                let outcome = QuarantineOutcome::Committed { is_durable: durable };
                self.gc.resume_quarantine(job, outcome, cx);
            }
            (Waiter::Freed, Some(id)) => {
                let range = (id.partition, id.hint_for.clone());
                self.gc.expired.on_task_ended(range, durable, &mut cx.env);
            }
            (Waiter::Refiled(partition), _) => {
                self.gc.expired.on_task_ended((partition, None), durable, &mut cx.env);
            }
            (Waiter::Indexed(partition, first), _) => {
                first.into_iter().for_each(|it| self.gc.on_indexed(partition, it, &mut cx.env));
                self.trees.on_indexed(partition, durable, cx);
            }
            (Waiter::Restamps, _) => self.undo_restamps(),
            (Waiter::Checkpoint, _) => self.trees.on_checkpoint_commit(durable, cx),
            (Waiter::Vote(asked), Some(id)) => self.registers.on_commit(id, asked, durable, cx),
            (Waiter::Serve(asked, record), _) => {
                let RecordId { partition, key, .. } = &asked.id;
                let stored =
                    (!record.is_empty()).then(|| record.seal(*partition, key).stored().clone());
                AntiEntropy::on_served_key(*asked, durable.then_some(stored).ok_or(ReadFailed), cx);
            }
            (Waiter::None | Waiter::Refusal(_), _)
            | (
                Waiter::Peer(_)
                | Waiter::HintHolder(_)
                | Waiter::RecordRebuilt(_)
                | Waiter::Freed
                | Waiter::Vote(_),
                None,
            ) => {}
        }
    }
}
