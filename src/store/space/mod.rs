//! Budgets the disk space of commits, flushes and compactions, so that none of them fills the disk.
//!
//! Below the minimum of free space, values are refused. Deletes are how users make room, so they are accepted for as
//! long as their garbage can still be reclaimed. Removals and the node's own metadata are always accepted: without
//! them, no new node could join and take over data.
//!
//! The *ballast* is a file that holds space back. It counts as available to everything but values. It is released a
//! piece at a time, right before the write that needs it, because whatever filled the disk may still be writing.
//!
//! A *delete* stores a tombstone, which is a record and takes space. A *removal* drops a key from the engine. A *quota*
//! is a limit that the file system does not report as free space, and that shows only when a write fails.

mod ballast;
mod free;
mod quota;
mod reserve;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
pub(super) use coterie_protocol::worker::Demand;

use self::ballast::Ballast;
pub(super) use self::ballast::{release_for_startup, remove_ballast};
use self::free::free_bytes;
use self::quota::Quota;
#[cfg(test)]
pub use self::quota::allocated;
pub(super) use self::quota::is_full;
pub(super) use self::reserve::{Reserve, Usage};
use super::engine::{Change, StoreError};

/// How often a full disk is logged again.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// What a write takes beyond its contents: partial blocks, indexes and a table list.
const OVERHEAD_BYTES: u64 = 256 << 10;
/// What a change takes beyond its key and value.
const CHANGE_BYTES: usize = 32;
/// The ballast grows in steps of this size, and keeps at least one for deletes and for startup.
const BALLAST_STEP: u64 = 4 << 20;

/// A commit that there is space for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admitted {
    pub disk: Reading,
    pub bytes: u64,
    /// Whether the running merge needs that space until it ends.
    pub must_wait: bool,
}

/// The space of the file system that holds the engine.
pub(super) struct Disk {
    directory: PathBuf,
    /// `storage.min_free`.
    min_free: u64,
    /// The last [`Reserve`], for readers that must not wait.
    reserved: AtomicU64,
    /// The free space, as the file system reports it, below which values were last refused.
    needed: AtomicU64,
    /// The last room under the quota, or `u64::MAX` if none is known.
    quota_room: AtomicU64,
    /// Shared by writers of the journal. A test of the quota excludes them.
    journal: RwLock<()>,
    state: Mutex<SpaceState>,
}

struct SpaceState {
    ballast: Ballast,
    quota: Option<Quota>,
    merge: Option<Merge>,
    /// The free space that a compaction needs and does not have, or zero.
    wanted: u64,
    /// When the disk was last logged as full, while it is.
    logged: Option<Instant>,
}

/// The running merge.
#[derive(Clone, Copy)]
struct Merge {
    bytes: u64,
    /// The free space at its start, less what was committed since.
    free: u64,
}

/// The space of the running merge, until it is dropped.
pub(super) struct Claim<'a>(&'a Disk);

/// The disk at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// Free space, not counting the output of the running merge.
    pub free: u64,
    /// Values are refused below this.
    pub min_free: u64,
    pub reserve: Reserve,
    /// The most that a merge may write. It leaves room for a flush, and an eighth for deletes.
    pub merge_room: u64,
    /// Whether compaction waits for space.
    pub is_blocked: bool,
    /// `free` and the ballast.
    available: u64,
    /// What the file system reports.
    free_now: u64,
}

impl Disk {
    pub fn new(directory: &Path, min_free: u64) -> Self {
        let (ballast, quota) = (Ballast::open(directory), Quota::recall(directory));
        let state = SpaceState { ballast, quota, merge: None, wanted: 0, logged: None }.into();
        let (reserved, needed, quota_room) = (0.into(), min_free.into(), u64::MAX.into());
        Self {
            directory: directory.into(),
            min_free,
            reserved,
            needed,
            quota_room,
            journal: RwLock::default(),
            state,
        }
    }

    /// The free space of the file system, or the room under a quota. It does not wait for a commit.
    pub fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.directory).map(|free| free.min(self.quota_room.load(Ordering::Relaxed)))
    }

    /// Call it when a write has failed for lack of space, before its output is deleted.
    pub fn on_write_refused(&self) {
        if let Some(quota) = Quota::discover(&self.directory) {
            let mut state = lock(&self.state);
            // The quota is used up, so some ballast is released to make room for the file that records it.
            state.make_room(0, quota::STEP);
            quota.remember(&self.directory);
            state.quota = Some(quota);
        }
    }

    /// Hold it while writing to the journal.
    pub fn writing(&self) -> RwLockReadGuard<'_, ()> {
        self.journal.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tests whether a quota has been raised. That can take the last byte, so nothing else may write meanwhile.
    pub fn retest_quota(&self, usage: Usage, is_flushing: impl Fn() -> bool) {
        if !lock(&self.state).quota.as_ref().is_some_and(Quota::is_due) {
            return;
        }
        let _no_commit = self.journal.write();
        let mut state = lock(&self.state);
        if state.merge.is_none() && !is_flushing() {
            let Reading { free, min_free, .. } = self.reading(&mut state, usage);
            // The quota is forgotten once this much more can be allocated, which is well clear of refusing values.
            let plenty = 4 * min_free.max(quota::STEP);
            state.quota.take_if(|quota| !quota.retest(&self.directory, free, plenty));
            // This publishes the new limit to the readers that do not take the lock.
            self.reading(&mut state, usage);
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn reserved_bytes(&self) -> u64 {
        self.reserved.load(Ordering::Relaxed)
    }

    /// The free space below which values are refused. It does not wait for a commit.
    pub fn needed_bytes(&self) -> u64 {
        self.needed.load(Ordering::Relaxed)
    }

    /// Whether a value would be refused now. It does not wait for a commit.
    pub fn is_full(&self) -> bool {
        self.free_bytes().is_some_and(|free| free < self.needed_bytes())
    }

    pub fn read(&self, usage: Usage) -> Reading {
        self.reading(&mut lock(&self.state), usage)
    }

    /// Decides whether there is space for the changes, in the journal and then in a table.
    pub fn admit(&self, changes: &[Change], usage: Usage) -> Result<Admitted, StoreError> {
        let mut state = lock(&self.state);
        let disk = self.reading(&mut state, usage);
        self.log(&mut state, disk, usage);
        let bytes = changes.iter().map(change_bytes).sum::<usize>() as u64;
        // Twice the size: the changes are written to the journal, and again when they are flushed.
        let fits = disk.available >= usage.reclaim_bytes() + 2 * bytes + OVERHEAD_BYTES;
        if !fits || disk.free < disk.min_free {
            // `Nothing` is removals and metadata, `Reserve` is mainly tombstones, and `Growth` is values.
            match Demand::of(changes) {
                Demand::Nothing => {}
                Demand::Reserve if fits => {}
                Demand::Reserve | Demand::Growth => return Err(disk.refusal()),
            }
        }
        // The commit waits if it, the memtables and the running merge's whole claim do not fit together. The merge
        // frees its input when it ends, so waiting helps.
        let must_wait =
            state.merge.is_some_and(|it| disk.available < it.bytes + usage.unflushed + 2 * bytes);
        Ok(Admitted { disk, bytes, must_wait })
    }

    /// Accounts for a commit that is about to be written.
    pub fn spend(&self, Admitted { disk, bytes, .. }: Admitted, usage: Usage) {
        let mut state = lock(&self.state);
        if let Some(merge) = &mut state.merge {
            merge.free = merge.free.saturating_sub(2 * bytes);
        }
        if let Some(quota) = &mut state.quota {
            quota.spend(bytes);
        }
        state.make_room(disk.free_now, bytes);
        state.grow_ballast(disk, Usage { unflushed: usage.unflushed + bytes, ..usage });
    }

    /// Releases as much ballast as a flush needs. Returns whether there is room for the flush.
    pub fn prepare_flush(&self, usage: Usage) -> bool {
        let mut state = lock(&self.state);
        let disk = self.reading(&mut state, usage);
        let bytes = usage.unflushed + state.merge.map_or(0, |merge| merge.bytes);
        let fits = disk.available >= bytes + OVERHEAD_BYTES;
        if fits {
            state.make_room(disk.free, bytes);
        }
        fits
    }

    /// Sets as much of `bytes` aside for a merge as there is room for. Only one may run at a time.
    pub fn claim(&self, bytes: RangeInclusive<u64>, usage: Usage) -> Option<Claim<'_>> {
        let mut state = lock(&self.state);
        let disk = self.reading(&mut state, usage);
        (*bytes.start() <= disk.merge_room).then(|| {
            let bytes = disk.merge_room.min(*bytes.end());
            let released = state.make_room(disk.free, bytes);
            state.merge = Some(Merge { bytes, free: disk.free + released });
            Claim(self)
        })
    }

    /// Refuses values from now on, until there is room for a merge of this size. Zero ends that.
    pub fn want(&self, bytes: u64, usage: Usage) {
        // This inverts the formula of `merge_room`, with a margin.
        let wanted =
            if bytes == 0 { 0 } else { bytes / 7 * 8 + usage.unflushed + 2 * OVERHEAD_BYTES };
        lock(&self.state).wanted = wanted;
    }

    /// Brings the ballast to the size that the data calls for. Commits only let it grow.
    pub fn fit_ballast(&self, usage: Usage) {
        let mut state = lock(&self.state);
        if state.ballast.bytes() > ballast_bytes(usage) {
            state.ballast.resize(ballast_bytes(usage));
        }
        let disk = self.reading(&mut state, usage);
        state.grow_ballast(disk, usage);
    }

    /// Measures the disk, and updates the atomics for the readers that must not wait.
    fn reading(&self, state: &mut SpaceState, usage: Usage) -> Reading {
        let (directory, ballast) = (&self.directory, state.ballast.bytes());
        let room = state.quota.as_mut().map(|it| it.room(directory, usage.tables, ballast));
        self.quota_room.store(room.unwrap_or(u64::MAX), Ordering::Relaxed);
        // If the file system does not answer, the write itself will report a full disk. The cap keeps the sums below
        // from overflowing.
        let free_now = self.free_bytes().unwrap_or(u64::MAX).min(u64::MAX / 2);
        // A merge frees its input when it ends, so what it has written so far, up to its claim, still counts as free.
        let free = state.merge.map_or(free_now, |it| it.free.clamp(free_now, free_now + it.bytes));
        let (available, min_free) = (free + state.ballast.bytes(), usage.min_free(self.min_free));
        let reserve = Reserve::new(available, min_free);
        self.reserved.store(reserve.bytes(), Ordering::Relaxed);
        let min_free = min_free.max(state.wanted);
        self.needed.store(min_free.saturating_sub(free - free_now), Ordering::Relaxed);
        Reading {
            free,
            min_free,
            reserve,
            merge_room: available.saturating_sub(usage.unflushed + OVERHEAD_BYTES) / 8 * 7,
            is_blocked: state.wanted > 0,
            available,
            free_now,
        }
    }

    fn log(&self, state: &mut SpaceState, disk: Reading, usage: Usage) {
        let (directory, Reading { free, min_free, .. }) = (self.directory.display(), disk);
        if free >= min_free {
            // Near the minimum, space comes and goes many times a second.
            if state.logged.take_if(|_| free - min_free >= min_free / 16).is_some() {
                tracing::info!(%directory, free, "the disk has room again; writes are accepted");
            }
        } else if state.logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            state.logged = Some(Instant::now());
            let deletes_accepted = disk.available > usage.reclaim_bytes() + OVERHEAD_BYTES;
            let limit = if min_free > self.min_free {
                "what compaction needs, which is more than storage.min_free"
            } else {
                "storage.min_free"
            };
            tracing::error!(
                %directory, free, min_free, deletes_accepted,
                "the disk is full: free space is below {limit}, so writes are refused"
            );
        }
    }
}

impl SpaceState {
    /// The ballast takes at most half of the available space, and none from a merge.
    fn grow_ballast(&mut self, disk: Reading, usage: Usage) {
        let bytes = ballast_bytes(usage).min(disk.available / 2 / BALLAST_STEP * BALLAST_STEP);
        let leaves_the_flush = disk.available >= bytes + 2 * usage.unflushed + OVERHEAD_BYTES;
        if bytes > self.ballast.bytes() && leaves_the_flush && self.merge.is_none() {
            self.ballast.resize(bytes);
        }
    }

    /// Releases ballast until `bytes` can be written. Returns how much it released.
    fn make_room(&mut self, free: u64, bytes: u64) -> u64 {
        let before = self.ballast.bytes();
        let missing = (bytes + OVERHEAD_BYTES).saturating_sub(free).min(before);
        if missing > 0 {
            self.ballast.resize(before - missing);
        }
        before - self.ballast.bytes()
    }
}

impl Reading {
    pub fn refusal(self) -> StoreError {
        StoreError::Full { free: self.free, needed: self.min_free }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).merge = None;
    }
}

/// About as many bytes as a change takes in a batch.
pub(super) fn change_bytes(change: &Change) -> usize {
    CHANGE_BYTES + change.key.len() + change.value.as_ref().map_or(0, bytes::Bytes::len)
}

/// Enough to flush the memtables, accept some deletes and reclaim their garbage.
fn ballast_bytes(usage: Usage) -> u64 {
    (usage.reclaim_bytes() / BALLAST_STEP + 2) * BALLAST_STEP
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use coterie_base::{Actor, Dot, Key, Partition, Stamp, Wall};
    use coterie_protocol::model::{Content, Record, Sibling, VersionVector};
    use coterie_protocol::step::Space;

    use super::*;

    /// A change that stores concurrent siblings, oldest first.
    fn stores(space: Space, contents: &[Content]) -> Change {
        let mut record = Record::default();
        for (number, content) in (1..).zip(contents) {
            let dot = Dot::new(Actor(9 - number), Stamp(number));
            let sibling = Sibling { dot, content: content.clone(), expiry: None, request: None };
            record = record.write(&VersionVector::default(), sibling);
        }
        let sealed = record.seal(Partition(0), &Key::new("k").unwrap());
        Change { space, key: "k".into(), value: Some(sealed.stored().clone()) }
    }

    #[test]
    fn a_disk_is_full_while_compaction_needs_more_than_the_configured_minimum() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::new(directory.path(), 1);
        for (wanted, is_full) in [(0, false), (u64::MAX / 4, true), (0, false)] {
            disk.want(wanted, Usage::default());
            disk.read(Usage::default());
            assert_eq!(disk.is_full(), is_full);
        }
    }

    #[test]
    fn a_disk_below_the_minimum_accepts_deletes_and_refuses_values() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::new(directory.path(), u64::MAX);
        let admit = |changes: &[Change]| disk.admit(changes, Usage::default());
        let (value, tombstone) = (Content::Value(Bytes::from_static(b"v")), Content::Tombstone);
        for kind in [Space::Records, Space::Hints] {
            let admits = |contents: &[Content]| admit(&[stores(kind, contents)]).is_ok();
            assert!(admits(std::slice::from_ref(&tombstone)));
            assert!(admits(&[value.clone(), tombstone.clone()]), "it deletes one sibling");
            assert!(!admits(std::slice::from_ref(&value)));
            assert!(!admits(&[tombstone.clone(), value.clone()]));
        }
        let both = [stores(Space::Records, &[tombstone]), stores(Space::Records, &[value])];
        assert!(admit(&both).is_err());
    }

    #[test]
    fn freeing_a_value_beside_a_newer_one_needs_no_more_room_than_a_delete() {
        let write = |record: Record, number| {
            let (dot, content) =
                (Dot::new(Actor(1), Stamp(number)), Content::Value(vec![0; 99].into()));
            let sibling = Sibling { dot, content, expiry: Some(Wall(number)), request: None };
            record.write(&VersionVector::default(), sibling)
        };
        let record = (1..=2).fold(Record::default(), write);
        let demand = |cutoff| Demand::of_record(&record.free_expired(Wall(cutoff)));
        assert_eq!([0, 1, 2].map(demand), [Demand::Growth, Demand::Reserve, Demand::Reserve]);

        let (dot, content) =
            (Dot::new(Actor(1), Stamp(3)), Content::Value(vec![0; 1 << 20].into()));
        let large = Sibling { dot, content, expiry: None, request: None };
        let put = record.free_expired(Wall(2)).write(&VersionVector::default(), large);
        assert_eq!(Demand::of_record(&put), Demand::Growth);
    }

    #[test]
    fn deletes_leave_room_for_the_flush_and_removals_are_always_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::new(directory.path(), 0);
        let usage = Usage { unflushed: 1 << 60, ..Usage::default() };
        assert!(disk.admit(&[stores(Space::Records, &[Content::Tombstone])], usage).is_err());
        let moved = Change { space: Space::Meta, key: "aside/k".into(), value: Some("v".into()) };
        assert!(disk.admit(&[moved], usage).is_err());
        let removal = Change { space: Space::Records, key: "k".into(), value: None };
        assert!(disk.admit(&[removal], usage).is_ok());
        assert!(!disk.prepare_flush(usage) && disk.claim(1..=1, usage).is_none());
    }

    #[test]
    fn values_are_refused_while_a_compaction_waits_for_space() {
        let directory = tempfile::tempdir().unwrap();
        let (disk, usage) = (Disk::new(directory.path(), 0), Usage::default());
        let value = [stores(Space::Records, &[Content::Value("v".into())])];
        disk.want(1 << 60, usage);
        assert!(disk.admit(&value, usage).is_err());
        disk.want(0, usage);
        assert!(disk.admit(&value, usage).is_ok());
    }
}
