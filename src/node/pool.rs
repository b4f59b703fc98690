//! A thread pool. Disk reads, scripts and health checks each have their own.
//!
//! At most one thread is being woken at a time, and a thread that takes a job wakes the next one if
//! more are queued. So slow reads spread over many threads, while a few threads work off quick ones
//! without a wake-up for each. Threads start on demand, and end when they have had nothing to do.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use coterie_base::sync::lock;
use tokio::sync::oneshot;

/// Two seconds of work for 32 threads and a disk that takes a millisecond. Peers keep sending to a
/// slow node, so there must be a bound.
const QUEUED_MAX: usize = 65_536;

/// An idle thread keeps the allocator's pages of its past jobs, and perhaps a script's virtual machine.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// It is boxed so that the code which runs it is compiled once. In a [`ThreadPool`], it must not panic.
pub(crate) type Job = Box<dyn FnOnce() + Send>;

/// A pool of threads that end when it is dropped.
pub(crate) struct ThreadPool(Arc<Shared>);

struct Shared {
    name: &'static str,
    nice: i32,
    queued_max: usize,
    threads_max: usize,
    idle_max: Duration,
    state: Mutex<PoolState>,
    work: Condvar,
}

#[derive(Default)]
struct PoolState {
    jobs: VecDeque<Job>,
    /// Jobs that were ever queued.
    total: u64,
    threads: usize,
    idle: usize,
    /// A thread was woken or started, and has not looked at the queue yet.
    is_waking: bool,
    is_closed: bool,
}

impl ThreadPool {
    pub fn for_reads(threads_max: usize) -> Self {
        Self::with("read", threads_max, 0, QUEUED_MAX)
    }

    /// A pool that refuses no job. On Linux, its threads lower their priority by `nice`.
    pub fn unbounded(name: &'static str, threads_max: usize, nice: i32) -> Self {
        Self::with(name, threads_max, nice, usize::MAX)
    }

    fn with(name: &'static str, threads_max: usize, nice: i32, queued_max: usize) -> Self {
        let (state, work) = Default::default();
        let idle_max = IDLE_MAX;
        Self(Arc::new(Shared { name, nice, queued_max, threads_max, idle_max, state, work }))
    }

    /// Queues a job, which may lie until [`Self::wake`]. Returns false if the queue is full.
    pub fn queue(&self, job: impl FnOnce() + Send + 'static) -> bool {
        let mut state = lock(&self.0.state);
        let has_room = state.jobs.len() < self.0.queued_max;
        if has_room {
            state.total += 1;
            state.jobs.push_back(Box::new(job));
        }
        has_room
    }

    /// Starts work on the queued jobs.
    pub fn wake(&self) {
        self.0.wake(lock(&self.0.state));
    }

    /// Runs `work` in an unbounded pool, unless the caller has left by then. A panic reaches the caller.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = oneshot::channel();
        self.queue(move || {
            if !sender.is_closed() {
                let _ = sender.send(catch_unwind(AssertUnwindSafe(work)));
            }
        });
        self.wake();
        result.await.expect("the pool refuses no job").unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// How many jobs were ever queued.
    pub fn total(&self) -> u64 {
        lock(&self.0.state).total
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.work.notify_all();
    }
}

impl Shared {
    fn wake(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) {
        let is_saturated = state.idle == 0 && state.threads == self.threads_max;
        if state.jobs.is_empty() || state.is_waking || is_saturated {
            return;
        }
        state.is_waking = true;
        if state.idle > 0 {
            drop(state);
            return self.work.notify_one();
        }
        state.threads += 1;
        drop(state);
        let shared = self.clone();
        if let Err(error) =
            std::thread::Builder::new().name(self.name.into()).spawn(move || shared.run())
        {
            // The running threads take the jobs, and the next wake-up tries again.
            let mut state = lock(&self.state);
            (state.threads, state.is_waking) = (state.threads - 1, false);
            if state.threads == 0 {
                tracing::error!(%error, pool = self.name, "cannot start a thread");
            }
        }
    }

    fn run(self: Arc<Self>) {
        // Elsewhere, the priority belongs to the process. A thread inherits it from the one that started it.
        if cfg!(target_os = "linux") && self.nice > 0 {
            let process = rustix::process::getpriority_process(Some(rustix::process::getpid()));
            let _ =
                process.and_then(|it| rustix::process::setpriority_process(None, it + self.nice));
        }
        let mut state = lock(&self.state);
        state.is_waking = false;
        while !state.is_closed {
            if let Some(job) = state.jobs.pop_front() {
                // This releases the lock, so the job runs without it.
                self.wake(state);
                job();
                state = lock(&self.state);
            } else {
                state.idle += 1;
                let waited = self.work.wait_timeout(state, self.idle_max);
                let waited = waited.unwrap_or_else(PoisonError::into_inner);
                state = waited.0;
                state.idle -= 1;
                state.is_waking = false;
                if waited.1.timed_out() && state.jobs.is_empty() {
                    state.threads -= 1;
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::mpsc::channel;

    use super::*;

    const THREADS_MAX: usize = 32;

    #[test]
    fn one_wake_up_spreads_waiting_jobs_over_all_threads() {
        let (pool, all) = (ThreadPool::for_reads(THREADS_MAX), Arc::new(Barrier::new(THREADS_MAX)));
        let (done, finished) = channel();
        // The second round finds the threads idle.
        for _ in 0..2 {
            for _ in 0..2 * THREADS_MAX {
                let (all, done) = (all.clone(), done.clone());
                assert!(pool.queue(move || {
                    all.wait();
                    done.send(()).unwrap();
                }));
            }
            pool.wake();
            for _ in 0..2 * THREADS_MAX {
                finished.recv_timeout(Duration::from_secs(30)).unwrap();
            }
        }
        assert_eq!(lock(&pool.0.state).threads, THREADS_MAX);
    }

    #[tokio::test]
    async fn the_calling_thread_serves_other_tasks_meanwhile() {
        let (pool, (sender, receiver)) = (ThreadPool::unbounded("test", 1, 0), channel());
        tokio::spawn(async move { sender.send(7) });
        assert_eq!(pool.run(move || receiver.recv_timeout(Duration::from_secs(30))).await, Ok(7));
    }

    #[tokio::test]
    async fn an_idle_thread_ends_and_the_next_job_starts_another() {
        let mut pool = ThreadPool::unbounded("test", 1, 0);
        Arc::get_mut(&mut pool.0).unwrap().idle_max = Duration::from_millis(1);
        let first = pool.run(|| std::thread::current().id()).await;
        let began = std::time::Instant::now();
        while lock(&pool.0.state).threads > 0 {
            assert!(began.elapsed() < Duration::from_secs(60), "the thread is still there");
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_ne!(pool.run(|| std::thread::current().id()).await, first);
    }

    #[test]
    fn the_queue_is_bounded() {
        let pool = ThreadPool::for_reads(THREADS_MAX);
        assert_eq!((0..=QUEUED_MAX).filter(|_| pool.queue(|| ())).count(), QUEUED_MAX);
    }
}
