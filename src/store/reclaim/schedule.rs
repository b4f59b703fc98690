//! Decides when reclaiming is worth its cost.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fjall::{AbstractTree as _, Keyspace};
use lsm_tree::Table;

use super::activity::Load;
use super::compaction::compact;
use super::garbage::{self, Usage};
use super::journals;
use super::trees::{Halt, Trees};

/// Under load the engine's own compactions remove most garbage. A full one then rewrites at most
/// one byte for each that it frees.
const BUSY: Policy = Policy { one_in: 2, bytes_min: 64 << 20, rest_factor: 100 };
/// Otherwise it rewrites at most five, which also frees what a fourth node takes over from three.
const QUIET: Policy = Policy { one_in: 6, bytes_min: 256 << 10, rest_factor: 20 };
/// The least time between two estimates of a keyspace.
const REST_MIN: Duration = Duration::from_secs(2);
/// The pause after work that should not be repeated soon. It doubles each time.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

struct Policy {
    /// A compaction needs one byte in this many to be garbage,
    one_in: u64,
    /// and at least this many.
    bytes_min: u64,
    /// The pause after an estimate, as a multiple of its duration.
    rest_factor: u32,
}

pub struct Schedule {
    trees: Arc<Trees>,
    table_bytes: u64,
    load: Load,
    keyspaces: [Progress; 3],
    padding: Pause,
    /// The inputs of the last step's compactions. Whoever drops a table last deletes its file, and
    /// that should be neither a commit nor the holder of a lock that reads take.
    replaced: Vec<Table>,
}

#[derive(Default)]
struct Progress {
    pause: Pause,
    /// The table list and the newest write at which a compaction was last found not to pay.
    settled: Option<(u64, Option<u64>)>,
}

#[derive(Default)]
struct Pause {
    until: Option<Instant>,
    backoff: Duration,
}

impl Schedule {
    pub fn new(trees: Arc<Trees>, table_bytes: u64) -> Self {
        let (keyspaces, padding, replaced) = Default::default();
        Self { trees, table_bytes, load: Load::Busy, keyspaces, padding, replaced }
    }

    /// Does whatever is due.
    pub fn step(&mut self, load: Load) {
        self.replaced.clear();
        if (self.load, load) == (Load::Busy, Load::Quiet) {
            self.keyspaces.fill_with(Progress::default);
        }
        self.load = load;
        let trees = Arc::clone(&self.trees);
        for (at, keyspace) in trees.keyspaces.iter().enumerate() {
            if self.keyspaces[at].pause.is_over()
                && let Err(halt) = self.compact_if_it_pays(at, keyspace)
            {
                self.keyspaces[at].pause.back_off();
                let keyspace: &str = keyspace.name();
                match halt {
                    Halt::Writers | Halt::Closing => {
                        tracing::debug!(keyspace, reason = %halt, "postponed a compaction");
                    }
                    Halt::NoRoom | Halt::Engine(_) | Halt::Tree(_) | Halt::Io(_) => {
                        tracing::warn!(keyspace, reason = %halt, "cannot reclaim disk space");
                    }
                }
            }
        }
        if load == Load::Quiet {
            let results = [self.drop_journals(), trees.release_old_versions()];
            for reason in results.into_iter().filter_map(Result::err) {
                tracing::debug!(%reason, "postponed deleting obsolete files");
            }
        }
    }

    fn compact_if_it_pays(&mut self, at: usize, keyspace: &Keyspace) -> Result<(), Halt> {
        let policy = if self.load == Load::Quiet { QUIET } else { BUSY };
        let (progress, tree) = (&mut self.keyspaces[at], &keyspace.tree);
        let state = Some((tree.current_version().id(), tree.get_highest_memtable_seqno()));
        if progress.settled == state || keyspace.disk_space() < policy.bytes_min {
            return Ok(());
        }
        let start = Instant::now();
        let Usage { total, garbage } = garbage::estimate(keyspace)?;
        progress.pause.rest(REST_MIN + start.elapsed() * policy.rest_factor);
        if garbage < policy.bytes_min.max(total / policy.one_in) {
            progress.settled = state;
            return Ok(());
        }
        self.trees.flush()?;
        let floor = self.trees.claim(total - garbage)?;
        let before = keyspace.disk_space();
        self.replaced.extend(tree.current_version().iter_tables().cloned());
        compact(&self.trees, keyspace, self.table_bytes, floor)?;
        let name: &str = keyspace.name();
        let after = keyspace.disk_space();
        tracing::debug!(keyspace = name, before, after, "compacted to reclaim disk space");
        if before.saturating_sub(after) < garbage / 4 {
            // A snapshot still reads the garbage.
            progress.pause.back_off();
        } else {
            progress.pause = Pause::default();
        }
        self.trees.release_old_versions()
    }

    fn drop_journals(&mut self) -> Result<(), Halt> {
        let trees = &*self.trees;
        let may_pad = self.padding.is_over() && journals::is_oversized(trees)?;
        if may_pad || trees.database.journal_count() > 1 {
            trees.flush()?;
        }
        // The flush may have shown that the journal's contents are live.
        if may_pad && journals::is_oversized(trees)? {
            let replaced = journals::replace_active(trees);
            self.padding.back_off();
            replaced?;
        }
        Ok(())
    }
}

impl Pause {
    fn is_over(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() >= until)
    }

    fn rest(&mut self, duration: Duration) {
        self.until = Some(Instant::now() + duration);
    }

    fn back_off(&mut self) {
        self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.rest(self.backoff);
    }
}
