//! Returns the disk space of deleted and overwritten entries without waiting for further writes.
//!
//! The engine compacts, deletes replaced tables and drops journals only as a side effect of writes.
//! One background thread does the same when writes are too few:
//!
//! ```text
//!  sample the tables ── enough garbage? ──▶ flush ──▶ merge all tables ──▶ delete the old ones
//!                                                          └─ aborted for writers, or for space
//!  writes are quiet ──▶ flush ──▶ drop sealed journals ──▶ replace an oversized active journal
//! ```
//!
//! Invariants: no read returns anything else than it would have; a crash at any point is a crash
//! during an ordinary flush or compaction.

mod activity;
mod compaction;
mod garbage;
mod journals;
mod schedule;
#[cfg(test)]
mod tests;
mod trees;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use fjall::{Database, Keyspace};

use self::activity::Activity;
pub(super) use self::compaction::filters;
use self::schedule::Schedule;
use self::trees::Trees;

/// How long closing waits for the thread. A compaction that finds only garbage cannot be aborted.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// The handle of the background thread. Dropping it stops the thread.
pub(super) struct Reclaimer {
    trees: Arc<Trees>,
    wake: Option<SyncSender<()>>,
    thread: JoinHandle<()>,
}

impl Reclaimer {
    /// Starts the thread, with the priority of the calling one. It idles until it is woken.
    pub fn start(
        database: &Database,
        keyspaces: &[Keyspace; 3],
        directory: &Path,
        min_free: u64,
        table_bytes: u64,
    ) -> io::Result<Self> {
        let trees = Arc::new(Trees::new(database, keyspaces, directory, min_free));
        let (wake, woken) = sync_channel(0);
        let shared = Arc::clone(&trees);
        let thread = std::thread::Builder::new().name("reclaim".into());
        let thread = thread.spawn(move || run(&shared, table_bytes, &woken))?;
        Ok(Self { trees, wake: Some(wake), thread })
    }

    /// Has the thread look for work, unless it is working. Never waits.
    pub fn wake(&self) {
        if let Some(wake) = &self.wake {
            let _ = wake.try_send(());
        }
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.trees.stop();
        self.wake = None;
        let start = Instant::now();
        while !self.thread.is_finished() && start.elapsed() < STOP_WAIT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn run(trees: &Arc<Trees>, table_bytes: u64, woken: &Receiver<()>) {
    let mut schedule = Schedule::new(Arc::clone(trees), table_bytes);
    let mut activity = Activity::new(trees);
    while woken.recv().is_ok() {
        schedule.step(activity.load(trees));
        activity.skip_own_writes(trees);
    }
}
