//! Access to the store: reads, commits, and the records that are being changed.
//!
//! A record that is being changed stays in memory, as the stored record merged with every pending change. Writes build
//! on that value. Otherwise a second write of the key would overwrite a pending one. Acknowledgements wait for the
//! commit.
//!
//! ```text
//!            a task is submitted      the read returns       all commits are reported
//!   (absent) ──────────────────▶ Reading ───────────▶ Loaded ────────────────────────▶ (absent)
//!                             tasks queue up      tasks run at once
//! ```
//!
//! Invariants:
//! - While a record is `Reading`, no commit of it is pending, so the read misses no change.
//! - Between steps, a `Loaded` record has a pending commit and contains what is stored.
//! - An [outline](Outline) is loaded for one task only, and no update keeps any of its values.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Key, MemoryPart, NodeName, Partition, RecordHash};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use super::commit_watch::CommitWatch;
use super::env::Env;
use super::hashing::Seeded;
use super::key_reads::KeyReads;
use super::name_index;
use super::prefetch::{Prefetch, Prefetched};
use super::read_watch::ReadWatch;
use super::record_cache::RecordCache;
use crate::defect::SeededDefect;
use crate::model::register::Ballot;
use crate::model::{Outline, RangeScan, Record, Sealed};
use crate::step::{Change, CommitId, Page, ReadFailed, Space, Token};
use crate::wire::Question;
use crate::worker::continuation::{
    CacheVersion, Decoded, HintChange, Incoming, Reading, RecordId, Task, TreeChange, Waiter,
    stored_hash,
};
use crate::worker::interface::WorkerEffect;

/// The largest page of records, whatever size a peer asks for.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Bytes of metadata that are read at a time.
const META_PAGE_BYTES: usize = 256 << 10;
/// About what a pending commit and its loaded record take in memory, besides the encoding.
const COMMIT_OVERHEAD_BYTES: usize = 1 << 10;
/// Replica timeouts after which an unanswered read means that the store is stalled. It is as long as
/// a write waits for a silent peer.
const STALLED_TIMEOUTS: u64 = 3;

/// The reads and commits in flight.
#[derive(Debug)]
pub struct Storage {
    pub cache: RecordCache,
    pub prefetch: Prefetch,
    pub commit_watch: CommitWatch,
    /// Whether the driver has reported a full disk.
    pub is_full: bool,
    /// Whether it is full or nearly so.
    pub is_low: bool,
    /// The newest commit that changes records without loading them.
    last_bypass: CommitId,
    records: HashMap<RecordId, ActiveRecord, Seeded>,
    /// Tasks that the dispatcher has yet to start.
    tasks: VecDeque<(RecordId, Task)>,
    /// In the order of their IDs.
    commits: VecDeque<(CommitId, Commit)>,
    /// Bytes of the records in `commits`.
    commit_bytes: usize,
    /// Bytes of hints that `commits` will free.
    hint_bytes_freeing: u64,
    /// Bytes of the peers' writes that wait for a read.
    waiting_bytes: usize,
    last_commit: CommitId,
    reads: FxHashMap<Token, Reading>,
    /// Each by the token of its first read.
    key_reads: FxHashMap<u64, KeyReads>,
    point_reads: ReadWatch,
    scans: ReadWatch,
    last_token: Token,
}

#[derive(Debug)]
enum ActiveRecord {
    Reading(Vec<Task>),
    Loaded(Loaded),
}

#[derive(Debug)]
struct Loaded {
    record: Arc<Record>,
    /// For the Merkle tree. `None` for an absent record or a hint.
    hash: Option<RecordHash>,
    /// Whether `record` is the shape of an outline.
    is_outline: bool,
    pending_commits: u32,
    last_commit: CommitId,
}

/// What must happen before a task can run.
pub enum Opened {
    /// Nothing: the record is loaded.
    Ready(Task),
    /// These bytes must be [loaded](Storage::load). `None` is an absent record.
    Cached(Option<Bytes>, Task),
    /// A read must return. The task is queued behind it.
    Queued,
}

/// A change of a loaded record that is about to be committed.
pub struct Update {
    pub old: Arc<Record>,
    /// The new encoding, or `None` to delete the record.
    pub stored: Option<Bytes>,
    pub hint: HintChange,
    pub hash_before: Option<RecordHash>,
    pub hash_after: Option<RecordHash>,
}

/// A commit in flight.
#[derive(Debug, Default)]
pub struct Commit {
    /// The record that it changes, if any.
    pub record: Option<RecordId>,
    /// What it stores there.
    pub stored: Option<Bytes>,
    pub waiters: SmallVec<Waiter, 1>,
    /// To be undone if the commit is refused.
    pub hint: HintChange,
    /// To be applied to the Merkle tree once the commit is durable.
    pub tree: Option<TreeChange>,
}

impl Commit {
    /// Its share of the backlog. Background work limits how many commits it has in flight, so only
    /// those of requests count with their overhead.
    fn bytes(&self) -> usize {
        let overhead = match self.waiters.first() {
            Some(Waiter::Peer(_) | Waiter::Replicate { .. } | Waiter::Vote(_)) => {
                COMMIT_OVERHEAD_BYTES
            }
            _ => 0,
        };
        overhead + self.stored.as_ref().map_or(0, Bytes::len)
    }
}

/// Peers do not wait for a slow replica, so their writes would pile up behind its reads.
fn peer_write_bytes(task: &Task) -> usize {
    match task {
        Task::Merge(Incoming { sealed: Some(sealed), .. }, Waiter::Peer(_)) => {
            COMMIT_OVERHEAD_BYTES + sealed.stored().len()
        }
        Task::Offer(it) => COMMIT_OVERHEAD_BYTES + it.write.record.stored().len(),
        Task::Vote(asked) => match &asked.question {
            Question::Accept { state, .. } => COMMIT_OVERHEAD_BYTES + state.stored().len(),
            _ => 0,
        },
        _ => 0,
    }
}

// Reads.
impl Storage {
    pub fn new(env: &Env) -> Self {
        Self {
            cache: RecordCache::new(env.config.tuning.recent_bytes_max, env.hasher()),
            prefetch: Prefetch::new(env.hasher()),
            commit_watch: CommitWatch::default(),
            is_full: false,
            is_low: false,
            last_bypass: CommitId::default(),
            records: HashMap::with_hasher(env.hasher()),
            tasks: VecDeque::new(),
            commits: VecDeque::new(),
            commit_bytes: 0,
            hint_bytes_freeing: 0,
            waiting_bytes: 0,
            last_commit: CommitId::default(),
            reads: FxHashMap::default(),
            key_reads: FxHashMap::default(),
            point_reads: ReadWatch::default(),
            scans: ReadWatch::default(),
            last_token: Token(0),
        }
    }

    pub fn read(&mut self, space: Space, key: Bytes, reading: Reading, env: &mut Env) {
        self.issue(reading, |token| WorkerEffect::Read { token, space, key }, env);
    }

    /// Reads what is stored of a record. Pending changes may be missing from the result.
    pub fn read_record(&mut self, id: &RecordId, reading: Reading, env: &mut Env) {
        self.read(id.space(), id.store_key(), reading, env);
    }

    /// Reads the record that `reading` names. If a write of it follows, the result is kept for that.
    pub fn read_for_request(
        &mut self,
        space: Space,
        reading: Reading,
        write_follows: bool,
        env: &mut Env,
    ) {
        let Some(id) = reading.record() else { unreachable!("not a record: {reading:?}") };
        let key = id.store_key();
        // The read could miss a pending commit, and the write would then build on a stale record.
        let prefetches = write_follows && id.hint_for.is_none() && !self.may_be_changing(id);
        let prefetched = prefetches.then(|| key.clone());
        let token = self.issue(reading, |token| WorkerEffect::Read { token, space, key }, env);
        if let Some(key) = prefetched {
            self.prefetch.start(key, token);
        }
    }

    /// The cached record and its [settled ballot](RecordCache::note_settled), unless it is being
    /// read or committed.
    pub fn cached_at_rest(&mut self, id: &RecordId) -> Option<(Bytes, Ballot)> {
        if self.may_be_changing(id) { None } else { self.cache.get_settled(id) }
    }

    /// Whether a commit of the record may be pending. A commit that bypasses the loaded records is not tracked by key,
    /// so every record counts as changing while one is pending.
    fn may_be_changing(&self, id: &RecordId) -> bool {
        self.records.contains_key(id)
            || self.commits.front().is_some_and(|(oldest, _)| *oldest <= self.last_bypass)
    }

    pub fn scan(
        &mut self,
        space: Space,
        prefix: Bytes,
        after: Bytes,
        bytes_max: usize,
        reading: Reading,
        env: &mut Env,
    ) {
        self.issue(
            reading,
            |token| WorkerEffect::Scan { token, space, prefix, after, bytes_max },
            env,
        );
    }

    /// Reads a page of a partition's records or outlines, after a client's key or from the start.
    pub fn scan_records(
        &mut self,
        source: (Space, Partition),
        after: &Bytes,
        bytes_max: u32,
        reading: Reading,
        env: &mut Env,
    ) {
        self.scan_prefix(source, &[], after, bytes_max, reading, env);
    }

    /// Like [`Self::scan_records`], for the keys that start with `prefix`.
    pub fn scan_prefix(
        &mut self,
        (space, partition): (Space, Partition),
        prefix: &[u8],
        after: &[u8],
        bytes_max: u32,
        reading: Reading,
        env: &mut Env,
    ) {
        let after = if after.is_empty() { Bytes::new() } else { position(partition, after) };
        let bytes_max = (bytes_max as usize).min(PAGE_BYTES_MAX);
        self.scan(space, position(partition, prefix), after, bytes_max, reading, env);
    }

    /// Reads a page of a range of a partition's records.
    pub fn scan_range(
        &mut self,
        partition: Partition,
        scan: &RangeScan,
        reading: Reading,
        env: &mut Env,
    ) {
        let keys = position(partition, &scan.keys.start)..position(partition, &scan.keys.end);
        self.read_range(Space::Records, RangeScan { keys, ..*scan }, reading, env);
    }

    /// Reads a page of a range of the name index.
    pub fn scan_names(
        &mut self,
        registers: bool,
        scan: &RangeScan,
        reading: Reading,
        env: &mut Env,
    ) {
        self.read_range(Space::Meta, name_index::range(registers, scan), reading, env);
    }

    fn read_range(&mut self, space: Space, scan: RangeScan, reading: Reading, env: &mut Env) {
        let bytes_max = scan.bytes_max.min(u32::try_from(PAGE_BYTES_MAX).unwrap_or(u32::MAX));
        let scan = Box::new(RangeScan { bytes_max, ..scan });
        self.issue(reading, |token| WorkerEffect::ScanRange(token, space, scan), env);
    }

    /// Reads the records of at least one key, as a page with an entry for each of the first keys. The
    /// entry of an absent record is empty.
    pub fn read_keys(
        &mut self,
        (space, partition): (Space, Partition),
        keys: &[Key],
        bytes_max: u32,
        reading: Reading,
        env: &mut Env,
    ) {
        let keys = keys.iter().map(|key| position(partition, key.bytes()));
        let reads = KeyReads::new(space, keys, bytes_max as usize, reading);
        self.read_wave(self.last_token.0 + 1, reads, env);
    }

    /// Takes in one read of [`Self::read_keys`]. After the last, returns the page and who waits for it.
    pub fn on_listed_read(
        &mut self,
        (list, at): (u64, usize),
        result: Result<Option<Bytes>, ReadFailed>,
        env: &mut Env,
    ) -> Option<(Reading, Result<Page, ReadFailed>)> {
        let mut reads = self.key_reads.remove(&list)?;
        if let Some(id) = RecordId::from_record_key(reads.key(at)) {
            self.on_uncached_read(&id);
        }
        reads.on_read(at, result);
        self.read_wave(list, reads, env).map(KeyReads::finish)
    }

    /// A read that bypassed the cache may show a commit that the cached copy still lacks.
    pub fn on_uncached_read(&mut self, id: &RecordId) {
        if self.loaded(id).is_some() {
            self.cache.forget(id);
        }
    }

    /// Returns the list if nothing is left to read.
    fn read_wave(&mut self, list: u64, mut reads: KeyReads, env: &mut Env) -> Option<KeyReads> {
        for (at, key) in reads.next_wave() {
            self.read(reads.space, key, Reading::Listed(list, at), env);
        }
        // The list is not in the map at this point, so `insert` returns `None`.
        if reads.is_waiting() { self.key_reads.insert(list, reads) } else { Some(reads) }
    }

    /// Finds the partitions that may have a record whose key starts with `prefix`.
    pub fn seek(
        &mut self,
        partitions: &[Partition],
        prefix: &[u8],
        reading: Reading,
        env: &mut Env,
    ) {
        let prefixes = partitions.iter().map(|&partition| position(partition, prefix)).collect();
        self.issue(reading, |token| WorkerEffect::Seek { token, prefixes }, env);
    }

    /// Reads a page of the metadata under `prefix`.
    pub fn scan_meta(
        &mut self,
        prefix: &'static [u8],
        after: Bytes,
        reading: Reading,
        env: &mut Env,
    ) {
        self.scan(Space::Meta, Bytes::from_static(prefix), after, META_PAGE_BYTES, reading, env);
    }

    /// Reads the page of metadata after `page`. Returns false if `page` was the last.
    pub fn continue_meta_scan(
        &mut self,
        prefix: &'static [u8],
        page: &Page,
        reading: Reading,
        env: &mut Env,
    ) -> bool {
        let last = page.entries.last().filter(|_| !page.done);
        last.map(|(key, _)| self.scan_meta(prefix, key.clone(), reading, env)).is_some()
    }

    /// Ends a read or a scan, and returns who waits for it.
    pub fn finish_read(&mut self, token: Token, env: &Env) -> Option<Reading> {
        self.point_reads.on_answer(token, env.now.mono);
        self.scans.on_answer(token, env.now.mono);
        self.reads.remove(&token)
    }

    /// Ends a read that has hung or was refused: see [`ReadWatch`]. A later answer is ignored.
    pub fn next_failed_read(&mut self, env: &Env) -> Option<Reading> {
        let record = |token| self.reads.get(&token)?.record().cloned();
        let token = self.point_reads.next_failed(env, record);
        let token = token.or_else(|| self.scans.next_failed(env, |_| None))?;
        self.prefetch.on_read(token, &Err(ReadFailed), env);
        self.reads.remove(&token)
    }

    /// Whether a point read has waited for so long that requests should prefer other replicas.
    pub fn is_stalled(&self, env: &Env) -> bool {
        self.longest_read_wait(env) >= STALLED_TIMEOUTS * env.config.tuning.replica_timeout
    }

    /// Whether point reads are stalled, or scans are late.
    pub fn is_stalled_for_scans(&self, env: &Env) -> bool {
        let limit = STALLED_TIMEOUTS * env.config.tuning.replica_timeout;
        self.scans.longest_wait(env.now.mono) >= limit || self.is_stalled(env)
    }

    /// For how many microseconds the oldest unanswered point read has waited.
    pub fn longest_read_wait(&self, env: &Env) -> u64 {
        self.point_reads.longest_wait(env.now.mono)
    }

    /// The longest wait for a point read since the last call, in microseconds.
    pub fn take_read_peak(&mut self, env: &Env) -> u64 {
        self.point_reads.take_peak(env.now.mono)
    }

    /// Whether a commit or a point read waits for the disk.
    pub fn is_waiting(&self) -> bool {
        !self.commits.is_empty() || !self.point_reads.is_idle()
    }

    /// Ignores the results of the reads that match.
    pub fn cancel_reads(&mut self, matches: impl Fn(&Reading) -> bool) {
        self.reads.retain(|_, reading| !matches(reading));
    }

    /// Caches the result of a read that was issued at `version`, unless it is a hint.
    pub fn cache_read(
        &mut self,
        id: &RecordId,
        result: &Result<Option<Bytes>, ReadFailed>,
        version: CacheVersion,
        env: &Env,
    ) {
        let (None, Ok(Some(stored))) = (&id.hint_for, result) else { return };
        let version =
            if env.has(SeededDefect::KeepLateRead) { self.cache.version() } else { version };
        self.cache.keep_read(id, stored, version);
    }

    fn issue(
        &mut self,
        reading: Reading,
        effect: impl FnOnce(Token) -> WorkerEffect,
        env: &mut Env,
    ) -> Token {
        self.last_token.0 += 1;
        let token = self.last_token;
        // A read that its watch refuses never reaches the store. It is still registered, so that `next_failed_read` can
        // fail it.
        let is_admitted = match reading.record() {
            Some(id) => self.point_reads.admit(token, Some(id), env.now.mono),
            None => !reading.is_request_scan() || self.scans.admit(token, None, env.now.mono),
        };
        if is_admitted {
            env.emit(effect(token));
        }
        self.reads.insert(token, reading);
        token
    }
}

/// The position of a client's key or prefix in [`Space::Records`].
fn position(partition: Partition, key: &[u8]) -> Bytes {
    [&partition.0.to_be_bytes()[..], key].concat().into()
}

// Tasks on records.
impl Storage {
    /// Queues a task. The dispatcher runs it once the record is loaded.
    pub fn submit(&mut self, id: RecordId, task: Task) {
        self.tasks.push_back((id, task));
    }

    pub fn next_task(&mut self) -> Option<(RecordId, Task)> {
        self.tasks.pop_front()
    }

    /// The records that are being read or committed, or have a queued task.
    pub fn in_use(&self) -> impl Iterator<Item = &RecordId> {
        self.records.keys().chain(self.tasks.iter().map(|(id, _)| id))
    }

    /// Finds the record for a task, and reads it if it is not in memory.
    pub fn open(&mut self, id: &RecordId, task: Task, needs_values: bool, env: &mut Env) -> Opened {
        let bytes = peer_write_bytes(&task);
        match self.records.get_mut(id) {
            // The loaded record comes first: neither the cache nor the store need have its pending changes.
            Some(ActiveRecord::Loaded(_)) => return Opened::Ready(task),
            Some(ActiveRecord::Reading(waiting)) => waiting.push(task),
            None => {
                if id.hint_for.is_none()
                    && let Some(stored) = self.cache.get(id)
                {
                    return Opened::Cached(Some(stored), task);
                }
                let (space, key) = (id.source(needs_values), id.store_key());
                if id.hint_for.is_none()
                    && let Some(Prefetched(stored)) = self.prefetch.take(&key, env.now.mono)
                {
                    return Opened::Cached(stored, task);
                }
                self.records.insert(id.clone(), ActiveRecord::Reading(vec![task]));
                self.read(space, key, Reading::Record(id.clone(), self.cache.version()), env);
            }
        }
        self.waiting_bytes += bytes;
        Opened::Queued
    }

    /// Ends the read of a record, and returns the tasks that waited for it.
    pub fn take_waiting(&mut self, id: &RecordId) -> Option<Vec<Task>> {
        let Some(ActiveRecord::Reading(waiting)) = self.records.get_mut(id) else { return None };
        let waiting = std::mem::take(waiting);
        self.waiting_bytes -= waiting.iter().map(peer_write_bytes).sum::<usize>();
        self.records.remove(id);
        Some(waiting)
    }

    /// Loads a record from its stored bytes. A damaged one loads as empty, and returns false.
    /// `known` saves the decoding if it has the same hash.
    pub fn load(&mut self, id: &RecordId, stored: Option<Bytes>, known: Option<Decoded>) -> bool {
        let hash = stored.as_ref().filter(|_| id.hint_for.is_none());
        let hash = hash.and_then(|stored| stored_hash(stored));
        let record = match (known.filter(|known| Some(known.hash) == hash), stored) {
            (Some(known), _) => Ok(known.record),
            (None, Some(stored)) => id.open(stored).map(Arc::new),
            (None, None) => Ok(Arc::default()),
        };
        let is_intact = record.is_ok();
        let (record, hash) = (record.unwrap_or_default(), hash.filter(|_| is_intact));
        self.insert_loaded(id, record, hash, false);
        is_intact
    }

    /// Loads an outline for one task. [`Self::unload_if_durable`] must follow it.
    pub fn load_outline(&mut self, id: &RecordId, outline: Outline) {
        self.insert_loaded(id, Arc::new(outline.shape), Some(outline.hash), true);
    }

    fn insert_loaded(
        &mut self,
        id: &RecordId,
        record: Arc<Record>,
        hash: Option<RecordHash>,
        is_outline: bool,
    ) {
        let loaded =
            Loaded { record, hash, is_outline, pending_commits: 0, last_commit: CommitId(0) };
        self.records.insert(id.clone(), ActiveRecord::Loaded(loaded));
    }

    /// The hash of a loaded record, unless it is absent or a hint.
    pub fn hash(&self, id: &RecordId) -> Option<RecordHash> {
        self.loaded(id)?.hash
    }

    pub fn record(&self, id: &RecordId) -> Option<Arc<Record>> {
        self.loaded(id).map(|loaded| loaded.record.clone())
    }

    /// Whether a record is loaded and has no pending commit.
    pub fn is_durable(&self, id: &RecordId) -> bool {
        self.loaded(id).is_some_and(|loaded| loaded.pending_commits == 0)
    }

    /// Unloads a record that its tasks did not change.
    pub fn unload_if_durable(&mut self, id: &RecordId) {
        if self.is_durable(id) {
            self.records.remove(id);
        }
    }

    /// Replaces a loaded record in memory. Returns `None` if it already has that value. Otherwise
    /// the caller must [commit](Self::commit_record) the update.
    pub fn update(&mut self, id: &RecordId, new: Incoming) -> Option<Update> {
        let Some(ActiveRecord::Loaded(loaded)) = self.records.get_mut(id) else {
            unreachable!("a record is loaded before it is changed: {id:?}");
        };
        if loaded.record == new.record {
            return None;
        }
        // An outline has fingerprints in place of values. Committing one would destroy the value.
        let was_outline = std::mem::take(&mut loaded.is_outline);
        assert!(
            !(was_outline && new.record.shares_value_with(&loaded.record)),
            "a write keeps a value that was not loaded: {id:?}"
        );
        let is_hint = id.hint_for.is_some();
        let seal = |record: &Record| record.seal(id.partition, &id.key);
        let size = |sealed: &Sealed| sealed.stored().len() as u64;
        let old = std::mem::replace(&mut loaded.record, new.record);
        let before = (is_hint && !old.is_empty()).then(|| size(&seal(&old)));
        let record = &loaded.record;
        let sealed = (!record.is_empty()).then(|| new.sealed.unwrap_or_else(|| seal(record)));
        let hash_after = sealed.as_ref().filter(|_| !is_hint).map(Sealed::hash);
        Some(Update {
            hint: HintChange { before, after: sealed.as_ref().map(size) },
            stored: sealed.map(|sealed| sealed.stored().clone()),
            hash_before: std::mem::replace(&mut loaded.hash, hash_after),
            hash_after,
            old,
        })
    }

    /// Adds a waiter to the newest pending commit of a loaded record. A write that changes nothing waits for that
    /// commit, because the record that it matched is not durable yet.
    pub fn add_waiter(&mut self, id: &RecordId, waiter: Waiter) {
        if let Some(at) = self.loaded(id).and_then(|loaded| self.position(loaded.last_commit)) {
            // A first waiter can change the commit's share of the backlog.
            let commit = &mut self.commits[at].1;
            self.commit_bytes -= commit.bytes();
            commit.waiters.push(waiter);
            self.commit_bytes += commit.bytes();
        }
    }

    fn loaded(&self, id: &RecordId) -> Option<&Loaded> {
        match self.records.get(id)? {
            ActiveRecord::Loaded(loaded) => Some(loaded),
            ActiveRecord::Reading(_) => None,
        }
    }
}

// Commits.
impl Storage {
    /// Commits changes atomically, bypassing the loaded records. They must not create a record.
    pub fn commit(&mut self, mut changes: Vec<Change>, waiter: Waiter, env: &mut Env) {
        let unlisted: Vec<Change> = changes.iter().filter_map(name_index::on_removal).collect();
        changes.extend(unlisted);
        self.commit_record(
            Commit { waiters: SmallVec::from([waiter]), ..Commit::default() },
            changes,
            env,
        );
    }

    /// Sets or deletes one metadata entry. Nobody waits for it.
    pub fn put_meta(&mut self, key: Bytes, value: Option<Bytes>, env: &mut Env) {
        self.commit(vec![Change { space: Space::Meta, key, value }], Waiter::None, env);
    }

    /// Commits changes atomically. The commit's record stays loaded until the commit is reported.
    pub fn commit_record(&mut self, commit: Commit, changes: Vec<Change>, env: &mut Env) {
        self.last_commit.0 += 1;
        let id = self.last_commit;
        let entry = commit.record.as_ref().and_then(|record| self.records.get_mut(record));
        if let Some(ActiveRecord::Loaded(loaded)) = entry {
            loaded.pending_commits += 1;
            loaded.last_commit = id;
        }
        // A prefetched copy is stale from now on, even if its read has yet to return.
        for change in changes.iter().filter(|change| change.space == Space::Records) {
            self.prefetch.forget(&change.key);
            if commit.record.is_none() {
                self.last_bypass = id;
            }
        }
        self.commit_bytes += commit.bytes();
        self.hint_bytes_freeing += commit.hint.bytes_freed();
        self.commits.push_back((id, commit));
        self.commit_watch.on_commit(id, env.now.mono);
        // Every commit stores the clock, so that a restarted node starts above the stamps that it has stored.
        env.emit(WorkerEffect::Commit { id, changes, clock: env.clock.last() });
    }

    /// Whether the disk is so far behind that no more writes may be accepted.
    pub fn is_backlogged(&self, env: &Env) -> bool {
        self.commit_bytes + self.waiting_bytes >= env.config.tuning.commit_bytes_max
    }

    pub fn memory(&self, env: &Env) -> [MemoryPart; 3] {
        let queued = self.commit_bytes + self.waiting_bytes;
        let queue = MemoryPart::new("commit_queue", queued, env.config.tuning.commit_bytes_max);
        [queue, self.cache.memory(), self.prefetch.memory(env)]
    }

    /// Bytes of hints that pending commits will free, unless the store refuses them.
    pub fn hint_bytes_freeing(&self) -> u64 {
        self.hint_bytes_freeing
    }

    /// The target and size of each hint whose newest pending commit deletes it.
    pub fn hints_being_deleted(&self) -> impl Iterator<Item = (&NodeName, u64)> {
        self.commits.iter().filter_map(|(id, commit)| {
            let HintChange { before: Some(bytes), after: None } = commit.hint else { return None };
            let record = commit.record.as_ref()?;
            let is_newest = self.loaded(record)?.last_commit == *id;
            is_newest.then_some((record.hint_for.as_ref()?, bytes))
        })
    }

    /// The key and previous hash of each pending commit of a partition's records, in order.
    pub fn pending_bases(&self, partition: Partition) -> Vec<(Key, Option<RecordHash>)> {
        let base = |(_, commit): &(CommitId, Commit)| {
            let id = commit.record.as_ref().filter(|id| id.partition == partition)?;
            Some((id.key.clone(), commit.tree?.before))
        };
        self.commits.iter().filter_map(base).collect()
    }

    /// Ends the oldest commit, if it is among those that are durable `through` the given one.
    pub fn pop_durable(&mut self, through: CommitId, env: &Env) -> Option<Commit> {
        self.commits.front().filter(|(id, _)| *id <= through)?;
        let (_, commit) = self.commits.pop_front()?;
        let has_later = self.release(&commit);
        self.cache_commit(&commit, has_later, env);
        Some(commit)
    }

    /// Ends a commit that the store refused. If another commit of its record is pending, that one takes over the
    /// previous hash and hint size, because it now changes what was stored before the refused one.
    pub fn take_refused(&mut self, id: CommitId) -> Option<Commit> {
        let (_, mut refused) = self.commits.remove(self.position(id)?)?;
        if self.release(&refused)
            && let Some((_, next)) =
                self.commits.iter_mut().find(|(_, next)| next.record == refused.record)
        {
            if let (Some(next), Some(change)) = (&mut next.tree, refused.tree) {
                next.before = change.before;
            }
            self.hint_bytes_freeing -= next.hint.bytes_freed();
            next.hint.before = std::mem::take(&mut refused.hint).before;
            self.hint_bytes_freeing += next.hint.bytes_freed();
        }
        Some(refused)
    }

    fn position(&self, commit: CommitId) -> Option<usize> {
        self.commits.binary_search_by_key(&commit, |(id, _)| *id).ok()
    }

    /// Returns whether a later commit of its record is pending.
    fn release(&mut self, commit: &Commit) -> bool {
        self.commit_bytes -= commit.bytes();
        self.hint_bytes_freeing -= commit.hint.bytes_freed();
        let Some(id) = &commit.record else { return false };
        let Some(ActiveRecord::Loaded(loaded)) = self.records.get_mut(id) else { return false };
        loaded.pending_commits -= 1;
        let has_later = loaded.pending_commits > 0;
        if !has_later {
            self.records.remove(id);
        }
        has_later
    }

    /// Updates the cache before the waiters of a durable commit are told. While a later commit of
    /// the key is pending, the store may already show it, so the key is not cached.
    fn cache_commit(&mut self, commit: &Commit, has_later: bool, env: &Env) {
        let Some(id) = commit.record.as_ref().filter(|id| id.hint_for.is_none()) else { return };
        if has_later && env.has(SeededDefect::LagRecent) {
            return;
        }
        // Records from background work would evict those that clients use.
        let is_bulk = matches!(commit.waiters[..], [Waiter::Batch(_) | Waiter::Freed]);
        match &commit.stored {
            Some(stored) if !is_bulk && !has_later => self.cache.keep_committed(id, stored),
            _ => self.cache.forget(id),
        }
    }
}
