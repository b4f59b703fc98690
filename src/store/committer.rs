//! The one committer of a node: group commit.
//!
//! The engine has one journal and one lock round it, so many small commits are slow and one large
//! commit costs hardly more than a small one. Whoever has something to store submits it and goes
//! on; one thread takes all that has queued up, makes it one batch, syncs once, and reports.
//!
//! ```text
//!  submit ─▶ queue ─▶ batch n = changes ‖ (n, clock) ─▶ store.commit ─▶ synced = n ─▶ complete
//!                                                                          └─(50 ms)─▶ mark = n
//! ```
//!
//! Invariants:
//!
//! - per source, batches take submissions in the order of the calls of `submit`, and completions
//!   come in that order;
//! - `Done` means as durable as was asked for; mark ≤ `synced()` ≤ newest commit;
//! - a refused batch has no number and leaves nothing behind;
//! - after `Failed` nothing is acknowledged any more, ever.
//!
//! Under load, the committer pauses briefly between batches, so that they grow. A node that is not
//! busy commits each write at once.
//!
//! With [`Durability::Buffered`] batches reach the kernel only; the committer then syncs every
//! second while there is something to sync, so that a power cut takes about a second at most.
//! A batch that holds a hint is synced all the same: a hint is the only copy that its target will
//! ever be given, and it counts toward W. So is what a node writes of itself in `Space::Meta`, but for notes, and
//! for marks that go with a record: others build on what a node has once said, whatever clients have chosen for
//! their values.
//! A second thread writes the mark: an fsync of its own that no acknowledgement waits for.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use super::desk::{Desk, Next};
use super::engine::{Durability, Store, assert_keys};
use super::mark::Mark;
use super::point::{CommitPoint, Secret};
use super::queue::{Completion, Meters, Phase, Shared, Submission};
use crate::base::sync::lock;
use crate::base::types::CommitNumber;

/// Whether the committer gets on, for health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beat {
    /// It has nothing to do.
    Idle,
    /// It has work (batches, or the mark, which comes up to 100 ms later), and last finished a
    /// step of it this long ago.
    Working(Duration),
    /// It has ended: stopped, or after a failure.
    Ended,
}

/// The handle of the committer; shared by all who submit.
#[derive(Debug)]
pub struct Committer {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Committer {
    /// Starts the committer behind `start`, the point that the store was recovered to (and that
    /// is durable), with the secret of its directory. `complete` is called once a batch, on the committer's thread;
    /// it must not block for long, nor call the committer.
    ///
    /// # Errors
    /// If the system gives no thread.
    pub fn start(
        store: Arc<dyn Store>,
        durability: Durability,
        mark: Mark,
        (start, secret): (CommitPoint, Secret),
        complete: impl FnMut(&[Completion]) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(start));
        let desk = Desk::new(Arc::clone(&shared), store, durability, (start, secret), complete);
        let committer = Self { shared: Arc::clone(&shared), threads: Mutex::default() };
        let marker = Arc::clone(&shared);
        let spawn = std::thread::Builder::new().name("mark".into());
        lock(&committer.threads).push(spawn.spawn(move || marker.keep_mark(mark))?);
        let spawn = std::thread::Builder::new().name("commit".into());
        lock(&committer.threads).push(spawn.spawn(move || commit_all(&shared, desk))?);
        Ok(committer)
    }

    /// Queues changes and sees to it that they are committed; never waits for the disk. After a
    /// failure or a stop they are dropped and never reported.
    ///
    /// # Panics
    /// If a key is empty or longer than 65,535 bytes.
    pub fn submit(&self, submission: Submission) {
        self.queue(submission);
        self.wake();
    }

    /// Queues changes like [`Committer::submit`], but does not wake the committer: whoever has
    /// more to queue wakes it once, for all, with [`Committer::wake`].
    ///
    /// # Panics
    /// If a key is empty or longer than 65,535 bytes.
    pub fn queue(&self, submission: Submission) {
        assert_keys(&submission.changes);
        let mut queue = lock(&self.shared.queue);
        if queue.phase != Phase::Open {
            return;
        }
        if self.shared.outstanding.fetch_add(1, Ordering::Relaxed) == 0 {
            self.shared.progressed();
        }
        queue.submissions.push(submission);
    }

    /// Wakes the committer if it sleeps while something is queued.
    pub fn wake(&self) {
        let mut queue = lock(&self.shared.queue);
        let wake = !queue.submissions.is_empty() && std::mem::take(&mut queue.asleep);
        drop(queue);
        if wake {
            self.shared.work.notify_one();
        }
    }

    /// The highest commit that a power cut leaves.
    #[must_use]
    pub fn synced(&self) -> CommitNumber {
        CommitNumber(self.shared.synced.load(Ordering::Acquire))
    }

    /// The highest commit that a power cut leaves and that holds anything but [`super::NOTES`]: what
    /// peers are told. Whoever is told a number notes it: if notes moved it, idle nodes would keep
    /// each other awake for ever.
    #[must_use]
    pub fn announced(&self) -> CommitNumber {
        CommitNumber(self.shared.announced.load(Ordering::Acquire))
    }

    /// Submissions that have not been reported yet.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.shared.outstanding.load(Ordering::Relaxed)
    }

    /// What it has done.
    #[must_use]
    pub fn meters(&self) -> &Meters {
        &self.shared.meters
    }

    /// Whether the committer gets on.
    #[must_use]
    pub fn beat(&self) -> Beat {
        if lock(&self.shared.queue).phase == Phase::Ended {
            return Beat::Ended;
        }
        let behind = lock(&self.shared.mark).behind_since.map(|since| since.elapsed());
        let working = (self.queued() > 0).then(|| {
            let last = Duration::from_micros(self.shared.progress.load(Ordering::Relaxed));
            self.shared.started.elapsed().saturating_sub(last)
        });
        behind.max(working).map_or(Beat::Idle, Beat::Working)
    }

    /// Commits what is queued, syncs, writes the mark, and ends both threads. Safe to call again.
    pub fn stop(&self) {
        self.shared.begin_stop();
        for thread in lock(&self.threads).drain(..) {
            // A thread that has panicked has already ended the committer: see `EndGuard`.
            let _ = thread.join();
        }
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        // Not waited for: the last handle may be dropped inside `complete`.
        self.shared.begin_stop();
    }
}

/// The body of the committer's thread.
fn commit_all(shared: &Arc<Shared>, mut desk: Desk) {
    let _guard = EndGuard(Arc::clone(shared));
    loop {
        let done = match desk.next() {
            Next::Batch => desk.commit_batch().map(std::thread::sleep),
            Next::Sync => desk.sync(),
            Next::Stop => {
                if let Err(reason) = desk.sync() {
                    desk.fail(reason);
                }
                return;
            }
            Next::Fail(reason) => Err(reason),
            Next::Wait(limit) => {
                shared.wait(limit);
                continue;
            }
        };
        if let Err(reason) = done {
            desk.fail(reason);
            return;
        }
    }
}

/// Ends the committer whatever way its thread ends, a panic included.
struct EndGuard(Arc<Shared>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        let mut queue = lock(&self.0.queue);
        queue.phase = Phase::Ended;
        queue.submissions = Vec::new();
        drop(queue);
        lock(&self.0.mark).stop = true;
        self.0.mark_work.notify_one();
    }
}

#[cfg(test)]
#[path = "committer_tests.rs"]
mod tests;
