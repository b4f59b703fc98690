//! Group commit: one thread performs all commits of a node.
//!
//! The engine has one journal under one lock, so a large commit costs little more than a small one. Callers submit
//! changes without waiting. The commit thread joins all queued submissions into one batch, syncs once, and reports.
//!
//! ```text
//!  submit ─▶ queue ─▶ batch n = changes ‖ (n, clock) ─▶ store.commit ─▶ synced = n ─▶ complete
//!                                                                          └─(50 ms)─▶ mark = n
//! ```
//!
//! Invariants:
//!
//! - the submissions of one source are committed and reported in the order of submission;
//! - `Done` means that the configured durability is reached; mark ≤ `synced()` ≤ newest commit;
//! - a refused batch has no number and leaves nothing behind;
//! - after `Failed`, nothing is acknowledged.
//!
//! Under load, the committer pauses briefly between batches, so that they grow. A node that is not
//! busy commits each write at once.
//!
//! With [`Durability::Buffered`], batches reach only the kernel and are synced once a second, which bounds what a power
//! loss takes. A batch with a register, a hint or the node's own metadata is still synced at once.
//!
//! A second thread writes the high-water mark, so that no acknowledgement waits for its fsync.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use coterie_base::CommitNumber;
use coterie_base::sync::lock;

use super::desk::{Desk, Next};
use super::engine::{Durability, Store, assert_keys};
use super::mark::Mark;
use super::point::{CommitPoint, Secret};
use super::queue::{Completion, Meters, Phase, Shared, Submission};

/// Whether the committer is making progress, for health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beat {
    /// It has nothing to do.
    Idle,
    /// It has batches or the high-water mark to write, and last made progress this long ago.
    Working(Duration),
    /// It has ended: stopped, or after a failure.
    Ended,
}

/// The handle of the committer, shared by all sources.
#[derive(Debug)]
pub struct Committer {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Committer {
    /// Starts the committer after `start`, the store's last commit, which must be durable. `complete` is called once
    /// for each batch, on the commit thread. It must not block for long, nor call the committer.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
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

    /// Queues changes and wakes the committer. It never waits for the disk. After a failure or a stop, the changes are
    /// dropped and never reported.
    ///
    /// # Panics
    /// If a key is empty or longer than 65,535 bytes.
    pub fn submit(&self, submission: Submission) {
        self.queue(submission);
        self.wake();
    }

    /// Like [`Committer::submit`], but the caller must call [`Committer::wake`] after its last submission.
    ///
    /// # Panics
    /// If a key is empty or longer than 65,535 bytes.
    pub fn queue(&self, submission: Submission) {
        assert_keys(&submission.changes);
        let mut queue = lock(&self.shared.queue);
        if queue.phase != Phase::Open {
            return;
        }
        // Restart the progress timer, or a health check would count the preceding idle time as a stall.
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

    /// The highest commit that is known to survive a power loss.
    #[must_use]
    pub fn synced(&self) -> CommitNumber {
        CommitNumber(self.shared.synced.load(Ordering::Acquire))
    }

    /// The commit number to announce to peers: the highest synced one with changes other than [`super::NOTES`]. A peer
    /// stores each announced number as a note, so if notes counted, idle nodes would keep each other committing.
    #[must_use]
    pub fn announced(&self) -> CommitNumber {
        CommitNumber(self.shared.announced.load(Ordering::Acquire))
    }

    /// Submissions that have not been reported yet.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.shared.outstanding.load(Ordering::Relaxed)
    }

    /// The committer's metrics.
    #[must_use]
    pub fn meters(&self) -> &Meters {
        &self.shared.meters
    }

    /// Whether the committer is making progress.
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
        // Joining could deadlock: the last handle may be dropped inside `complete`, on the commit thread.
        self.shared.begin_stop();
    }
}

/// The body of the commit thread.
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

/// Marks the committer as ended and stops the mark thread when the commit thread exits, even by a panic.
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
