//! The threads that run scripts, as a feedback queue with two levels.
//!
//! A job starts in the *quick* lane, where each script gets a short slice of CPU time. If one needs
//! more, it starts over in the *slow* lane, whose threads have a lower priority. Later jobs of its key
//! go straight there, until one of them is quick again. Slow scripts therefore wait for each other, and
//! little else waits for them.
//!
//! Memory works the same way. A quick script gets little, and the slow lane runs only as many scripts at a
//! time as fit into its share of the budget.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coterie_base::MemoryPart;
use coterie_base::sync::lock;
use coterie_protocol::model::register::{Effort, Interpreter, Job};
use coterie_redis as redis;
use coterie_redis::cpu_time;

use crate::gossip::SystemClock;
use crate::pool::ThreadPool;
use crate::server::lifecycle::ending::Ending;

/// The jobs that share one hand-off to the quick lane and back.
const GROUP_MAX: usize = 32;
/// The slow keys that are remembered. A forgotten one costs one more slice.
const SLOW_KEYS_MAX: usize = 4096;
/// A slow script still gets a quarter of a busy CPU, so it ends before its watchdog fires.
const SLOW_NICE: i32 = 5;
/// A request can hold many scripts. Its key is slow if it takes this many slices, even if each script is quick.
const REQUEST_SLICES_MAX: u32 = 4;

pub(crate) struct ScriptPool {
    interpreter: Interpreter,
    clock: SystemClock,
    ending: Ending,
    quick: ThreadPool,
    slow: ThreadPool,
    slow_effort: Effort,
    memory_bytes: usize,
    /// The hashes of the keys whose last job was slow.
    slow_keys: Mutex<HashSet<u64>>,
}

impl ScriptPool {
    /// Each lane starts up to `threads` threads, on demand. The queues need no bound of their own: a
    /// job belongs to an admitted request, and takes no time after its start deadline.
    pub fn new(
        interpreter: Interpreter,
        threads: usize,
        memory_bytes: usize,
        clock: SystemClock,
        ending: Ending,
    ) -> Arc<Self> {
        let quick = ThreadPool::unbounded("quick-scripts", threads, 0);
        let script_bytes = memory_bytes.min(Effort::FULL_BYTES_MAX);
        let slow_threads = threads.min(memory_bytes / script_bytes);
        let slow = ThreadPool::unbounded("slow-scripts", slow_threads, SLOW_NICE);
        let (slow_effort, slow_keys) = (Effort::Full { script_bytes }, Mutex::default());
        Arc::new(Self {
            interpreter,
            clock,
            ending,
            quick,
            slow,
            slow_effort,
            memory_bytes,
            slow_keys,
        })
    }

    pub fn memory(&self) -> MemoryPart {
        MemoryPart::new("scripts", redis::script_bytes_held(), self.memory_bytes)
    }

    /// Runs the jobs, and passes each to `deliver` with its tag, in any order.
    pub fn submit<T: Send + 'static>(
        self: &Arc<Self>,
        jobs: Vec<(T, Box<Job>)>,
        deliver: impl Fn(Vec<(T, Box<Job>)>) + Clone + Send + 'static,
    ) {
        let mut jobs = jobs.into_iter();
        while jobs.len() > 0 {
            let mut group: Vec<_> = jobs.by_ref().take(GROUP_MAX).collect();
            let (pool, deliver) = (self.clone(), deliver.clone());
            self.quick.queue(move || {
                for (tag, job) in group.extract_if(.., |(_, job)| !pool.run_quickly(job)) {
                    let (shared, deliver) = (pool.clone(), deliver.clone());
                    pool.slow.queue(move || deliver(vec![(tag, shared.run_slowly(job))]));
                    pool.slow.wake();
                }
                deliver(group);
            });
        }
        self.quick.wake();
    }

    /// Returns false if the job must still run in the slow lane. A job that has finished, but took too long, only marks
    /// its key as slow.
    fn run_quickly(&self, job: &mut Job) -> bool {
        let key = key_hash(job);
        let is_known = key.is_some_and(|key| lock(&self.slow_keys).contains(&key));
        let since = cpu_time();
        let is_done = !is_known && self.run(job, Effort::Quick);
        if is_done
            && cpu_time().saturating_sub(since)
                < REQUEST_SLICES_MAX * slices(job).max(Effort::SLICE)
        {
            return true;
        }
        let mut slow_keys = lock(&self.slow_keys);
        if slow_keys.len() >= SLOW_KEYS_MAX {
            slow_keys.clear();
        }
        slow_keys.extend(key);
        is_done
    }

    fn run_slowly(&self, mut job: Box<Job>) -> Box<Job> {
        let since = cpu_time();
        self.run(&mut job, self.slow_effort);
        let is_quick = cpu_time().saturating_sub(since) < slices(&job);
        if let Some(key) = key_hash(&job).filter(|_| is_quick) {
            lock(&self.slow_keys).remove(&key);
        }
        job
    }

    /// Returns whether the job is done. After a panic the node stops, so the job is not run again.
    fn run(&self, job: &mut Job, effort: Effort) -> bool {
        let run = AssertUnwindSafe(|| job.run(self.interpreter, effort, || self.clock.mono()));
        catch_unwind(run).unwrap_or_else(|_| {
            self.ending.defect("a script has panicked");
            true
        })
    }
}

/// One slice for each request that has run.
fn slices(job: &Job) -> Duration {
    let ran = job.evaluation.results.iter().flatten().count();
    Effort::SLICE * u32::try_from(ran).unwrap_or(u32::MAX)
}

fn key_hash(job: &Job) -> Option<u64> {
    job.key.as_ref().map(|key| key.stored().hash())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use coterie_base::{Mono, Wall};
    use coterie_protocol::model::register::{Output, Program, Step, Time};

    use super::*;

    #[test]
    fn a_quick_script_does_not_wait_for_slow_ones() {
        static GATE: Mutex<()> = Mutex::new(());
        let interpreter = Interpreter {
            on_key: |code, _, _, effort| {
                if code == "slow" {
                    (effort == Effort::FULL).then(|| drop(lock(&GATE)))?;
                }
                Some(Output::new(Step::Keep, code.clone()))
            },
            ..Interpreter::default()
        };
        let pool =
            ScriptPool::new(interpreter, 1, 1 << 30, SystemClock::start(), Ending::default());
        let job = |code: &'static str| {
            let time = Time { earliest: Wall(0), latest: Wall(0) };
            (
                code,
                Job::keyless(Program { code: code.into(), writes: false }, time, Mono(u64::MAX))
                    .into(),
            )
        };
        let (gate, (done, ended)) = (lock(&GATE), channel());
        pool.submit(["slow", "slow", "quick"].map(job).into(), move |jobs| {
            jobs.iter()
                .for_each(|(tag, job)| done.send((*tag, job.evaluation.results.len())).unwrap());
        });
        let next = || ended.recv_timeout(Duration::from_secs(30)).unwrap();
        assert_eq!(next(), ("quick", 1));
        drop(gate);
        assert_eq!([next(), next()], [("slow", 1); 2]);
    }
}
