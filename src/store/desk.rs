//! The work of the commit thread. For each batch, it takes submissions from the backlog, appends the commit point,
//! commits, publishes the synced number, and then reports completions.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_base::{CommitNumber, Partition, SmallMap};
use coterie_protocol::stored::Concatenation;

use super::engine::{Change, Durability, Space, Store, StoreError};
use super::point::{BatchPoint, COMMIT_KEY, CommitPoint, Secret};
use super::queue::{Completion, NOTES, Phase, Shared, Submission, chain};
use super::space::{Demand, change_bytes};

/// Bytes of keys and values after which a batch takes no more submissions: about as much as a disk writes in the time
/// of two or three syncs. A submission is never split.
pub(super) const BATCH_BYTES_MAX: usize = 8 << 20;
/// Submissions after which a batch takes no more: the wake-ups at its end are one loop.
pub(super) const BATCH_SUBMISSIONS_MAX: usize = 8192;
/// With buffered durability, a power loss can lose the acknowledged writes of this period.
pub(super) const SYNC_EVERY: Duration = Duration::from_secs(1);

/// After a batch of this many submissions, the committer pauses before the next. Fewer mean that the
/// node is not busy, and more already share the cost of a sync well.
const PAUSE_AFTER: Range<usize> = 8..256;
/// A larger batch takes its time for its bytes, not for the sync.
const PAUSE_BYTES_MAX: usize = 256 << 10;
/// The pause is as long as the batch took, and at most this.
const PAUSE_MAX: Duration = Duration::from_millis(2);

/// What the commit thread does next.
pub(super) enum Next {
    Batch,
    Sync,
    Stop,
    Fail(String),
    /// Sleep, for at most this long.
    Wait(Option<Duration>),
}

/// Receives the completions of each batch.
type Report = Box<dyn FnMut(&[Completion]) + Send>;

/// A submission in the current batch.
struct Member {
    source: u32,
    id: u64,
    /// How many of the batch's changes are its own.
    length: usize,
    /// Its entry in the change log of the Merkle trees. The batch joins such entries into fewer changes, so this copy
    /// is needed to restore the submission if the batch is split.
    logged: Option<Change>,
}

/// The state of the commit thread.
pub(super) struct Desk {
    shared: Arc<Shared>,
    store: Arc<dyn Store>,
    durability: Durability,
    complete: Report,
    backlog: VecDeque<Submission>,
    /// The newest commit; its clock includes those of refused batches.
    last: CommitPoint,
    secret: Secret,
    /// The newest commit that holds anything but *notes*, which are metadata that nobody waits for. Peers are told this
    /// number and store it as a note, so counting notes would keep idle nodes committing.
    last_but_notes: CommitNumber,
    /// When the oldest buffered commit since the last sync was made.
    unsynced_since: Option<Instant>,
    /// The current batch, and the submissions in it.
    changes: Vec<Change>,
    members: Vec<Member>,
    /// Whether the batch needs an fsync even with buffered durability.
    must_sync: bool,
    /// Whether the disk has refused the last batch that adds data. A batch then holds submissions of one [`Demand`], so
    /// that deletes and metadata, which a full disk still accepts, are not refused together with values.
    is_full: bool,
}

impl std::fmt::Debug for Desk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Desk").field("last", &self.last).finish_non_exhaustive()
    }
}

impl Desk {
    /// Continues after `start`, the store's last commit.
    pub fn new(
        shared: Arc<Shared>,
        store: Arc<dyn Store>,
        durability: Durability,
        (start, secret): (CommitPoint, Secret),
        complete: impl FnMut(&[Completion]) + Send + 'static,
    ) -> Self {
        Self {
            shared,
            store,
            durability,
            complete: Box::new(complete),
            backlog: VecDeque::new(),
            last: start,
            secret,
            last_but_notes: start.number,
            unsynced_since: None,
            changes: Vec::new(),
            members: Vec::new(),
            must_sync: false,
            is_full: false,
        }
    }

    pub fn next(&mut self) -> Next {
        let mut queue = lock(&self.shared.queue);
        if let Some(reason) = queue.mark_failed.take() {
            return Next::Fail(reason);
        }
        // A due sync comes before new batches, or constant load would postpone it forever.
        let sync_in = self.unsynced_since.map(|t| SYNC_EVERY.saturating_sub(t.elapsed()));
        if sync_in == Some(Duration::ZERO) {
            return Next::Sync;
        }
        self.backlog.extend(std::mem::take(&mut queue.submissions));
        if !self.backlog.is_empty() {
            return Next::Batch;
        }
        if queue.phase == Phase::Stopping { Next::Stop } else { Next::Wait(sync_in) }
    }

    /// Commits as much of the backlog as one batch takes, and reports it. Returns how long to let the
    /// next batch grow.
    pub fn commit_batch(&mut self) -> Result<Duration, String> {
        self.fill_batch();
        // The point commits atomically with the changes. After a restart, its number reveals lost commits, and its
        // clock keeps timestamps from being reused.
        let number = CommitNumber(self.last.number.0 + 1);
        let point = CommitPoint { number, clock: self.last.clock };
        let synced = CommitNumber(self.shared.synced.load(Ordering::Relaxed));
        self.changes.push(Change {
            space: Space::Meta,
            key: Bytes::from_static(COMMIT_KEY),
            value: Some(BatchPoint { point, synced }.encode(self.secret)),
        });
        let began = Instant::now();
        let committed = self.store.commit(&self.changes, self.batch_durability());
        let took = began.elapsed();
        self.shared.meters.durations.record_time(took);
        self.shared.meters.sizes.record(self.members.len() as u64);
        let completions = match committed {
            Ok(()) => {
                // Only a stored batch consumes a number, so commit numbers have no gaps.
                self.last = point;
                // Only stored values prove that there is room again. A full disk accepts the other demands too.
                self.is_full = self.is_full && Demand::of(&self.changes) != Demand::Growth;
                // An empty submission only measures the disk.
                if self.members.iter().any(|member| member.source != NOTES && member.length > 0) {
                    self.last_but_notes = number;
                }
                // With buffered durability, even a batch that was fsynced is published only by the next `sync`. That is
                // safe, because the synced number is a lower bound.
                match self.durability {
                    Durability::Fsync => self.shared.set_synced(point, self.last_but_notes),
                    Durability::Buffered => {
                        self.unsynced_since.get_or_insert_with(Instant::now);
                    }
                }
                self.done()
            }
            // Nothing was changed, so the submissions that need less room get their own chance.
            Err(StoreError::Full { .. }) if !self.is_full && self.members.len() > 1 => {
                self.is_full = true;
                self.split_batch();
                return Ok(Duration::ZERO);
            }
            Err(StoreError::Full { .. }) => {
                self.is_full = true;
                self.shared.meters.refused.fetch_add(1, Ordering::Relaxed);
                let refused =
                    |&Member { source, id, .. }: &Member| Completion::Refused { source, id };
                self.members.iter().map(refused).collect()
            }
            // Never retried: the state on disk is unknown, so nothing may be acknowledged after it.
            Err(error @ (StoreError::Read(_) | StoreError::Write(_))) => return Err(chain(&error)),
        };
        (self.complete)(&completions);
        self.shared.outstanding.fetch_sub(self.members.len(), Ordering::Relaxed);
        self.shared.progressed();
        let bytes = self.changes.iter().map(change_bytes).sum();
        Ok(pause_after(self.members.len(), bytes, took))
    }

    fn batch_durability(&self) -> Durability {
        if self.must_sync { Durability::Fsync } else { self.durability }
    }

    /// Moves submissions from the backlog into the batch, up to its bounds.
    fn fill_batch(&mut self) {
        self.changes.clear();
        self.members.clear();
        self.must_sync = false;
        let (mut bytes, mut log) = (0, Concatenation::default());
        let demand = |next: &Submission| Demand::of(&next.changes);
        let only_demand = self.backlog.front().filter(|_| self.is_full).map(demand);
        while bytes < BATCH_BYTES_MAX && self.members.len() < BATCH_SUBMISSIONS_MAX {
            // Stop rather than skip ahead: `Done` covers every earlier submission of its source.
            if only_demand.is_some() && self.backlog.front().map(demand) != only_demand {
                break;
            }
            let Some(submission) = self.backlog.pop_front() else { break };
            bytes += weight(&submission);
            self.must_sync |= must_sync(&submission);
            let Submission { source, id, mut changes, clock } = submission;
            // A submission's entry in the change log of the Merkle trees is its last change. The entries of the whole
            // batch are joined, and stored after the other changes.
            let logged = changes.pop_if(|change| Concatenation::accepts(change));
            logged.iter().for_each(|change| log.add(change));
            self.members.push(Member { source, id, length: changes.len(), logged });
            self.changes.extend(changes);
            self.last.clock = self.last.clock.max(clock);
        }
        self.changes.extend(log.into_changes());
    }

    /// Returns the submissions of a refused batch to the front of the backlog.
    fn split_batch(&mut self) {
        self.changes.truncate(self.members.iter().map(|member| member.length).sum());
        // Last first, so that each source's submissions keep their order.
        for Member { source, id, length, logged } in self.members.drain(..).rev() {
            let mut changes = self.changes.split_off(self.changes.len() - length);
            changes.extend(logged);
            self.backlog.push_front(Submission { source, id, changes, clock: self.last.clock });
        }
    }

    /// One `Done` for each source in the batch, with its highest ID.
    fn done(&self) -> Vec<Completion> {
        let mut through = SmallMap::new();
        for Member { source, id, .. } in &self.members {
            let highest = through.entry(*source).or_insert(*id);
            *highest = (*highest).max(*id);
        }
        let done = |(source, through)| Completion::Done { source, through };
        through.into_iter().map(done).collect()
    }

    /// Syncs the buffered commits.
    pub fn sync(&mut self) -> Result<(), String> {
        if self.unsynced_since.is_some() {
            self.store.sync().map_err(|error| chain(&error))?;
            self.unsynced_since = None;
            self.shared.set_synced(self.last, self.last_but_notes);
            self.shared.progressed();
        }
        Ok(())
    }

    pub fn fail(&mut self, reason: String) {
        // Close the queue first, so that nothing is accepted once the failure is reported.
        lock(&self.shared.queue).phase = Phase::Ended;
        (self.complete)(&[Completion::Failed(reason)]);
    }
}

/// A sync costs as much CPU time as several small writes. Under load, a short pause lets the clients of
/// one batch send their next writes in time for the following one, which then has more to share it.
pub(super) fn pause_after(submissions: usize, bytes: usize, took: Duration) -> Duration {
    let is_worthwhile = PAUSE_AFTER.contains(&submissions) && bytes < PAUSE_BYTES_MAX;
    if is_worthwhile { took.min(PAUSE_MAX) } else { Duration::ZERO }
}

/// Whether a submission needs an fsync even with buffered durability. A hint counts toward W and may be the only copy
/// that its target gets. Other nodes rely on register votes and on announced metadata.
fn must_sync(submission: &Submission) -> bool {
    let has = |space| submission.changes.iter().any(|change| change.space == space);
    let hints = submission.changes.iter().filter(|change| change.space == Space::Hints);
    // Metadata that comes with records is their bookkeeping, and is as durable as they are. Notes need no sync.
    let is_node_state = submission.source != NOTES && !has(Space::Records) && has(Space::Meta);
    let is_register = |change: &Change| {
        let partition = change.key.first_chunk().map(|it| Partition(u16::from_be_bytes(*it)));
        change.space == Space::Records && partition.is_some_and(Partition::holds_registers)
    };
    is_node_state
        || submission.changes.iter().any(is_register)
        || hints.into_iter().any(|change| change.value.is_some())
}

/// The approximate size of a submission in a batch.
fn weight(submission: &Submission) -> usize {
    submission.changes.iter().map(change_bytes).sum()
}
