//! The state that submitters, the commit thread and the mark thread share.

use std::error::Error;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use coterie_base::metrics::{COUNTS, Histogram, LATENCIES};
use coterie_base::sync::lock;
use coterie_base::{CommitNumber, Stamp};

use super::engine::Change;
use super::mark::Mark;
use super::point::CommitPoint;

/// The mark follows this long after a commit, and is written at most this often. With the time
/// of the write itself it stays within 100 ms.
const MARK_AFTER: Duration = Duration::from_millis(50);
/// The source of *notes*: metadata that nobody waits for, such as the commit numbers of peers. A commit of only notes
/// does not advance [`super::Committer::announced`].
pub const NOTES: u32 = u32::MAX - 1;

/// Changes that are committed atomically.
#[derive(Clone, Debug)]
pub struct Submission {
    /// The submitter, which its completions name.
    pub source: u32,
    /// Rises within a source.
    pub id: u64,
    /// The changes, in order. The committer's own key in `Space::Meta` is not among them.
    pub changes: Vec<Change>,
    /// The highest timestamp that the source has issued.
    pub clock: Stamp,
}

/// The outcome of submissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completion {
    /// Every submission of `source` up to this ID is durable, except those that were refused.
    Done {
        /// The submitter.
        source: u32,
        /// The highest submission ID.
        through: u64,
    },
    /// The disk is too full, and nothing of this submission is stored. Later ones may succeed.
    Refused {
        /// The submitter.
        source: u32,
        /// The submission ID.
        id: u64,
    },
    /// Writing failed, for the reason given; what is on disk is unknown and the node must stop.
    /// Nothing is reported after this.
    Failed(String),
}

/// What the committer has done since its start.
#[derive(Debug)]
pub struct Meters {
    /// How long commits took, in microseconds.
    pub durations: Histogram,
    /// How many submissions went into one commit.
    pub sizes: Histogram,
    /// Commits that were refused.
    pub refused: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub queue: Mutex<Queue>,
    pub work: Condvar,
    /// Submissions queued or being committed.
    pub outstanding: AtomicUsize,
    pub synced: AtomicU64,
    /// At most `synced`.
    pub announced: AtomicU64,
    pub started: Instant,
    /// When the committer last made progress or left the idle state, in microseconds from `started`.
    pub progress: AtomicU64,
    pub mark: Mutex<MarkTask>,
    pub mark_work: Condvar,
    pub meters: Meters,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub submissions: Vec<Submission>,
    /// The committer waits for `work`.
    pub asleep: bool,
    pub phase: Phase,
    /// Why the mark could not be written.
    pub mark_failed: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Open,
    /// No more submissions; what is queued is committed.
    Stopping,
    Ended,
}

#[derive(Debug)]
pub(super) struct MarkTask {
    /// The last synced commit, to which the mark must be raised.
    due: CommitPoint,
    /// Since when the mark has been below `due`.
    pub behind_since: Option<Instant>,
    pub stop: bool,
}

impl Shared {
    pub fn new(start: CommitPoint) -> Self {
        Self {
            queue: Mutex::default(),
            work: Condvar::new(),
            outstanding: AtomicUsize::new(0),
            synced: AtomicU64::new(start.number.0),
            announced: AtomicU64::new(start.number.0),
            started: Instant::now(),
            progress: AtomicU64::new(0),
            mark: Mutex::new(MarkTask { due: start, behind_since: None, stop: false }),
            mark_work: Condvar::new(),
            meters: Meters {
                durations: Histogram::new(LATENCIES),
                sizes: Histogram::new(COUNTS),
                refused: AtomicU64::new(0),
            },
        }
    }

    pub fn progressed(&self) {
        let micros = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.progress.store(micros, Ordering::Relaxed);
    }

    pub fn begin_stop(&self) {
        let mut queue = lock(&self.queue);
        if queue.phase == Phase::Open {
            queue.phase = Phase::Stopping;
        }
        drop(queue);
        self.work.notify_one();
    }

    /// Sleeps until the commit thread has work, or for at most `limit`.
    pub fn wait(&self, limit: Option<Duration>) {
        let mut queue = lock(&self.queue);
        // Checked under the lock, or a wake-up that came after `Desk::next` would be lost.
        let nothing = queue.submissions.is_empty() && queue.mark_failed.is_none();
        if nothing && queue.phase == Phase::Open {
            queue.asleep = true;
            queue = match limit {
                None => self.work.wait(queue).unwrap_or_else(PoisonError::into_inner),
                Some(limit) => {
                    let woken = self.work.wait_timeout(queue, limit);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
            };
            queue.asleep = false;
        }
    }

    /// Publishes `point` as synced. Calling it before the fsync would let the mark, or a peer, get ahead of the disk,
    /// and a power loss would then look like a rollback.
    pub fn set_synced(&self, point: CommitPoint, but_notes: CommitNumber) {
        self.synced.store(point.number.0, Ordering::Release);
        self.announced.store(but_notes.0, Ordering::Release);
        let mut task = lock(&self.mark);
        task.due = point;
        // If the mark was already behind, its thread checks again without a notification.
        let was_current = task.behind_since.is_none();
        task.behind_since.get_or_insert_with(Instant::now);
        drop(task);
        if was_current {
            self.mark_work.notify_one();
        }
    }

    /// The body of the mark thread.
    pub fn keep_mark(&self, mut mark: Mark) {
        let mut task = lock(&self.mark);
        loop {
            let idle = |task: &mut MarkTask| task.due.number <= mark.at().number && !task.stop;
            task = self.mark_work.wait_while(task, idle).unwrap_or_else(PoisonError::into_inner);
            let woken = self.mark_work.wait_timeout_while(task, MARK_AFTER, |task| !task.stop);
            task = woken.unwrap_or_else(PoisonError::into_inner).0;
            // The lock is released before the fsync, because every synced commit takes it.
            let (point, stop) = (task.due, task.stop);
            drop(task);
            if point.number > mark.at().number
                && let Err(error) = mark.raise(point)
            {
                let text = format!("cannot write the commit marker {}", mark.path().display());
                let mut queue = lock(&self.queue);
                // This stops the node: a stale mark would no longer reveal lost writes.
                queue.mark_failed = Some(format!("{text}: {}", chain(&error)));
                drop(queue);
                self.work.notify_one();
                return;
            }
            if stop {
                return;
            }
            task = lock(&self.mark);
            let behind = task.due.number > mark.at().number;
            task.behind_since = behind.then(Instant::now);
        }
    }
}

/// An error and its causes, on one line.
pub(super) fn chain(error: &(dyn Error + 'static)) -> String {
    anyhow::Chain::new(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
