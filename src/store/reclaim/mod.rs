//! Returns the disk space of deleted and overwritten entries without waiting for further writes.
//!
//! Ordinary compaction drops garbage only as new data pushes the old down. One background thread
//! estimates the garbage, and makes a pass over a keyspace when that pays:
//!
//! ```text
//!  sample the tables ── enough garbage? ──▶ flush ──▶ rewrite a few tables ──▶ rewrite the next …
//!  writes are quiet ──▶ drop sealed journals ──▶ trim the ballast
//! ```
//!
//! Each step of a pass is a compaction whose result is kept, and ordinary compaction runs between steps.
//!
//! A *removal* is the engine's delete marker. A *turn* is the exclusive right to merge. The *ballast* is a file that
//! holds disk space back. *Blob files* hold the large records, and the *value index* points into them. A *window* is
//! the adjacent tables that one step rewrites. The *top* level is the first one below level 0 that has tables. The
//! *headroom* is the free space above the minimum at which values are refused.

mod active_journal;
mod activity;
mod garbage;
mod pass;
mod schedule;
#[cfg(test)]
mod tests;
mod values;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use self::activity::Activity;
use self::schedule::Schedule;
use super::background::Background;
use super::trees::Trees;

/// The handle of the background thread. Dropping it stops the thread.
pub(super) struct Reclaimer {
    thread: Background,
    unreclaimable: Arc<AtomicU64>,
}

impl Reclaimer {
    /// Starts the thread. It idles until it is woken.
    pub fn start(trees: &Arc<Trees>) -> io::Result<Self> {
        let unreclaimable = Arc::new(AtomicU64::new(0));
        let shared = Arc::clone(&unreclaimable);
        let thread = Background::start("reclaim", trees, move |trees, woken| {
            let (mut schedule, mut activity) = (Schedule::default(), Activity::new(trees));
            while woken.recv().is_ok() {
                schedule.step(trees, activity.load(trees));
                shared.store(schedule.unreclaimable_bytes(), Ordering::Relaxed);
                activity.skip_own_writes(trees);
            }
        })?;
        Ok(Self { thread, unreclaimable })
    }

    pub fn wake(&self) {
        self.thread.wake();
    }

    /// The estimated garbage that the last passes failed to reclaim.
    pub fn unreclaimable_bytes(&self) -> u64 {
        self.unreclaimable.load(Ordering::Relaxed)
    }
}
