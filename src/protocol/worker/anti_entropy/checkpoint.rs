//! Writes a worker's change log, and keeps it short. A *checkpoint* saves the changed trees, and then
//! deletes the entries that they cover.
//!
//! Invariant: an entry is deleted only after a later tree or a dirty marker of its partition is durable.
//!
//! The log says how each commit has changed a Merkle tree, so that a restart need not read the records. Each worker of
//! each process writes its own *stream*, and a *generation* numbers the process. A *dirty marker* invalidates a saved
//! tree.
//!
//! The number of workers can change between processes, so several workers may need one old stream. Each leaves a
//! *receipt* in it for its own lanes, and the last one deletes the stream.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use coterie_base::{ColdSort as _, Mono, Partition};
use rustc_hash::FxHashMap;

use crate::step::{Change, Page, ReadFailed, Space};
use crate::stored::{ChangeLogEntry, Position, Slot, Stream};
use crate::worker::continuation::{Reading, RecordId, Timer, Waiter};
use crate::worker::services::{Context, Env};

/// A checkpoint starts every `sync_interval / INTERVAL_DIVISOR`: a minute by default.
const INTERVAL_DIVISOR: u64 = 10;
/// It starts sooner if the log has this many bytes for each changed tree. That is four times the
/// tree's size, so saving adds little to the writes, and a restart reads little more than the trees.
const LOG_BYTES_PER_TREE: usize = 4 << 10;
/// A log of this size is never worth an early checkpoint.
const LOG_BYTES_MIN: usize = 256 << 10;
/// Trees in one commit: a quarter of a megabyte.
const TREES_PER_COMMIT: usize = 256;
/// The log is deleted in about this many commits, so trimming outruns any rate of writes.
const TRIM_COMMITS: usize = 8;
/// The bytes of the log that one of them deletes.
const TRIM_BYTES_MIN: usize = 64 << 10;
const TRIM_BYTES_MAX: usize = 16 << 20;

/// The log of an earlier process.
#[derive(Clone, Copy, Debug)]
pub struct OldStream {
    pub stream: Stream,
    /// The lanes that are known not to need it.
    pub receipts: u64,
}

/// What a checkpoint does with a changed partition.
pub enum Save {
    Later,
    /// Commits these changes. They cover the log up to the last reported commit.
    Now {
        changes: Vec<Change>,
        has_pending: bool,
    },
}

#[derive(Debug)]
pub struct ChangeLog {
    stream: Stream,
    /// The sequence numbers of the last commit that was issued, and of the last that was reported.
    issued: u64,
    reported: u64,
    buffer: BytesMut,
    /// Bytes logged since the last checkpoint began.
    bytes: usize,
    trim_bytes: usize,
    /// The changed partitions, each with the position after which it needs the log.
    unsaved: FxHashMap<Partition, Position>,
    /// The same for each unreported commit that replaces saved trees, in order.
    saving: VecDeque<Vec<(Partition, Position)>>,
    old_streams: VecDeque<OldStream>,
    /// The last key that was deleted, so that no scan reads the storage engine's deletion markers again.
    trimmed: Bytes,
    /// Whether the own stream may have stored entries.
    has_entries: bool,
    state: CheckpointState,
}

#[derive(Debug)]
enum CheckpointState {
    Idle,
    Scheduled(Mono),
    /// The partitions that are left, the next one last.
    Saving(Vec<Partition>),
    Reading,
    /// Keys up to this one are being deleted. `None` if that finishes an old stream.
    Deleting(Option<Bytes>),
}

impl ChangeLog {
    pub fn new(env: &Env) -> Self {
        let byte = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
        let (workers, worker) = (byte(env.config.workers), byte(env.config.index));
        Self {
            stream: Stream { generation: env.config.generation().0, workers, worker },
            issued: 0,
            reported: 0,
            buffer: BytesMut::new(),
            bytes: 0,
            trim_bytes: TRIM_BYTES_MIN,
            unsaved: FxHashMap::default(),
            saving: VecDeque::new(),
            old_streams: VecDeque::new(),
            trimmed: Bytes::new(),
            has_entries: false,
            state: CheckpointState::Idle,
        }
    }

    pub fn stream(&self) -> Stream {
        self.stream
    }

    pub fn issued(&self) -> u64 {
        self.issued
    }

    /// The position of the last reported commit.
    pub fn reported(&self) -> Position {
        self.stream.position(self.reported)
    }

    /// Numbers a commit of a record.
    pub fn issue(&mut self, partition: Partition, env: &mut Env) -> u64 {
        self.note_unsaved(partition, env);
        self.issued += 1;
        self.issued
    }

    /// The log entry of the commit that was just issued.
    pub fn append(&mut self, id: &RecordId, delta: u128, cx: &mut Context) -> Change {
        let (partition, sequence, key) = (id.partition, self.issued, id.key.clone());
        // If the record has a pending commit, this delta builds on it. The entry then counts the unreported commits
        // before it, so that recovery can distrust it if one of those was refused.
        let unreported = if cx.store.is_durable(id) { 0 } else { sequence - 1 - self.reported };
        let entry = ChangeLogEntry { partition, sequence, unreported, key, delta };
        let change = self.stream.append(&entry, &mut self.buffer);
        self.bytes += change.value.as_ref().map_or(0, Bytes::len);
        self.has_entries = true;
        if self.bytes > LOG_BYTES_MIN.max(self.unsaved.len() * LOG_BYTES_PER_TREE)
            && matches!(self.state, CheckpointState::Scheduled(at) if at > cx.env.now.mono)
        {
            self.schedule_at(cx.env.now.mono, &mut cx.env);
        }
        change
    }

    /// A commit of a record is durable, or was refused.
    pub fn on_reported(&mut self, sequence: u64) {
        self.reported = sequence;
    }

    /// Includes a partition in the next checkpoint.
    pub fn note_unsaved(&mut self, partition: Partition, env: &mut Env) {
        self.need(partition, self.reported());
        self.schedule(env);
    }

    /// Takes over the logs of earlier processes, which `unsaved` still need.
    pub fn on_recovered(
        &mut self,
        streams: Vec<OldStream>,
        unsaved: impl IntoIterator<Item = Partition>,
        env: &mut Env,
    ) {
        self.old_streams = streams.into();
        unsaved.into_iter().for_each(|partition| self.need(partition, Position::default()));
        self.schedule(env);
    }

    /// The caller is about to commit the deletion of a saved tree, and will call [`Self::on_saved`].
    pub fn begin_removal(&mut self, partition: Partition) {
        self.saving.push_back(self.unsaved.remove_entry(&partition).into_iter().collect());
    }

    /// The oldest commit that replaces saved trees has ended.
    pub fn on_saved(&mut self, durable: bool, env: &mut Env) {
        for (partition, position) in self.saving.pop_front().into_iter().flatten() {
            if !durable {
                self.need(partition, position);
            }
        }
        self.schedule(env);
    }

    /// Starts a checkpoint if one is due. Returns whether the caller must [advance](Self::advance) it.
    pub fn on_timer(&mut self, may_start: bool, env: &mut Env) -> bool {
        if !matches!(self.state, CheckpointState::Scheduled(at) if at <= env.now.mono) {
            return false;
        }
        let logged = std::mem::take(&mut self.bytes);
        self.trim_bytes = (logged / TRIM_COMMITS).clamp(TRIM_BYTES_MIN, TRIM_BYTES_MAX);
        if !may_start {
            self.finish(env);
            return false;
        }
        let mut left: Vec<Partition> = self.unsaved.keys().copied().collect();
        left.cold_sort_by(|a, b| b.cmp(a));
        self.state = CheckpointState::Saving(left);
        true
    }

    /// A commit of the checkpoint has ended. The caller must advance it.
    pub fn on_commit(&mut self, durable: bool, env: &mut Env) {
        match std::mem::replace(&mut self.state, CheckpointState::Reading) {
            CheckpointState::Deleting(_) if !durable => self.finish(env),
            CheckpointState::Deleting(Some(last)) => self.trimmed = last,
            CheckpointState::Deleting(None) => _ = self.old_streams.pop_front(),
            state => {
                self.state = state;
                self.on_saved(durable, env);
            }
        }
    }

    /// Saves the next trees, or reads the next entries to delete.
    pub fn advance(&mut self, mut save: impl FnMut(Partition) -> Save, cx: &mut Context) {
        let (mut all, mut saving, reported) = (Vec::new(), Vec::new(), self.reported());
        while saving.len() < TREES_PER_COMMIT
            && let CheckpointState::Saving(left) = &mut self.state
        {
            let Some(partition) = left.pop() else { break };
            if let Some(&position) = self.unsaved.get(&partition)
                && let Save::Now { changes, has_pending } = save(partition)
            {
                all.extend(changes);
                saving.push((partition, position));
                self.unsaved.remove(&partition);
                // The saved tree does not count pending commits, so their log entries must stay.
                self.unsaved.extend(has_pending.then_some((partition, reported)));
            }
        }
        if !saving.is_empty() {
            self.saving.push_back(saving);
            cx.store.commit(all, Waiter::Checkpoint, &mut cx.env);
        } else if matches!(self.state, CheckpointState::Saving(_) | CheckpointState::Reading) {
            self.trim(cx);
        }
    }

    /// Deletes the entries of a page that no partition needs.
    pub fn on_page(&mut self, result: Result<Page, ReadFailed>, cx: &mut Context) {
        let Ok(Page { entries, done }) = result else { return self.finish(&mut cx.env) };
        let (covered, count) = (self.covered(), entries.len());
        let is_covered = |key: &Bytes| match Stream::of_key(key) {
            Some((stream, Slot::Entries(last))) => stream.position(last) <= covered,
            Some((_, Slot::Receipt(_))) | None => true,
        };
        let keys = entries.into_iter().map(|(key, _)| key).take_while(is_covered);
        let changes: Vec<_> =
            keys.map(|key| Change { space: Space::Meta, key, value: None }).collect();
        let is_last = done && changes.len() == count;
        if self.old_streams.is_empty() && changes.is_empty() {
            // Nothing can be deleted now. Entries remain if the page had some that are needed, or if later commits may
            // have added some.
            self.has_entries = !is_last || covered.sequence < self.issued;
            return self.finish(&mut cx.env);
        }
        // The last page of an old stream stores `None`, so that `on_commit` moves on to the next stream.
        let last = changes.last().map(|change| change.key.clone());
        self.state =
            CheckpointState::Deleting(last.filter(|_| !is_last || self.old_streams.is_empty()));
        cx.store.commit(changes, Waiter::Checkpoint, &mut cx.env);
    }

    fn trim(&mut self, cx: &mut Context) {
        let (own, old) = (self.stream, self.old_streams.front().copied());
        // While a partition still needs an earlier process's log, nothing is deleted.
        if self.covered().generation < own.generation || (old.is_none() && !self.has_entries) {
            return self.finish(&mut cx.env);
        }
        // Another worker may still need this stream for its lanes. This one only leaves a receipt for its own.
        if let Some(OldStream { stream, receipts }) = old
            && stream.lanes() & !(receipts | own.lanes()) != 0
        {
            self.state = CheckpointState::Deleting(None);
            let receipt = stream.receipt(own.lanes());
            return cx.store.commit(vec![receipt], Waiter::Checkpoint, &mut cx.env);
        }
        self.state = CheckpointState::Reading;
        let (prefix, after) = (old.map_or(own, |it| it.stream).prefix(), self.trimmed.clone());
        cx.store.scan(Space::Meta, prefix, after, self.trim_bytes, Reading::ChangeLog, &mut cx.env);
    }

    /// The position up to which no partition needs the log.
    fn covered(&self) -> Position {
        // A tree that is being saved still needs the log, because the store may refuse its commit.
        let saving = self.saving.iter().flatten().map(|(_, position)| position);
        self.unsaved.values().chain(saving).copied().fold(self.reported(), Position::min)
    }

    fn need(&mut self, partition: Partition, after: Position) {
        let position = self.unsaved.entry(partition).or_insert(after);
        *position = after.min(*position);
    }

    fn finish(&mut self, env: &mut Env) {
        self.state = CheckpointState::Idle;
        self.schedule(env);
    }

    fn schedule(&mut self, env: &mut Env) {
        if matches!(self.state, CheckpointState::Idle)
            && (!self.unsaved.is_empty() || self.has_entries || !self.old_streams.is_empty())
        {
            let interval = env.config.tuning.sync_interval / INTERVAL_DIVISOR;
            self.schedule_at(env.now.mono.after_micros(interval), env);
        }
    }

    fn schedule_at(&mut self, at: Mono, env: &mut Env) {
        self.state = CheckpointState::Scheduled(at);
        env.arm(at, Timer::SaveTrees);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::worker::WorkerEffect;

    #[test]
    fn a_shared_change_log_is_deleted_only_after_the_other_worker_has_left_its_receipt() {
        let stream = Stream { generation: 0, workers: 1, worker: 0 };
        let first_effect = |receipts| {
            let cx = &mut Context::for_test(1);
            cx.env.config.workers = 2;
            let mut log = ChangeLog::new(&cx.env);
            log.on_recovered(vec![OldStream { stream, receipts }], [], &mut cx.env);
            cx.env.now.mono = cx.env.timers.next().unwrap();
            assert!(log.on_timer(true, &mut cx.env));
            log.advance(|_| Save::Later, cx);
            cx.env.take_effects().remove(0)
        };
        let (own, other) = (0x5555_5555_5555_5555, 0xaaaa_aaaa_aaaa_aaaa);
        let is_receipt = |changes: &[Change]| changes == [stream.receipt(own)];
        assert_matches!(first_effect(0), WorkerEffect::Commit { changes, .. } if is_receipt(&changes)
        );
        assert_matches!(first_effect(other), WorkerEffect::Scan { .. });
    }
}
