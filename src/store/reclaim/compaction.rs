//! A full compaction that gives way to writers, to a filling disk and to shutdown.
//!
//! The engine accepts no custom compaction strategy, and only its full compaction is sure to bring
//! every removal together with what it removes. That one excludes all other compactions, so it
//! would stall writers if it ran for long. A compaction filter is the only way to abort it. The
//! filter here keeps every entry, and fails when the compaction has to end.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use fjall::{AbstractTree as _, Keyspace};
use lsm_tree::Table;

use super::trees::{Halt, Trees};
use crate::store::journal::entries;

/// Runs in level 0 at which the engine's own compactions must go on. It slows writers down at 20.
const LEVEL_0_RUNS_MAX: usize = 12;
/// Bytes written between two checks.
const CHECK_BYTES: usize = 1 << 20;

thread_local! {
    /// The filter for the compaction that this thread is about to run.
    static NEXT: Cell<Option<Brake>> = const { Cell::new(None) };
}

type Factories = Arc<dyn Fn(&str) -> Option<Arc<dyn Factory>> + Send + Sync>;

/// The filters that the engine must be opened with.
pub fn filters() -> Factories {
    Arc::new(|_: &str| Some(Arc::new(Filters) as Arc<dyn Factory>))
}

/// Merges all tables of a keyspace, unless the free space falls below `floor`.
pub fn compact(
    trees: &Arc<Trees>,
    keyspace: &Keyspace,
    table_bytes: u64,
    floor: u64,
) -> Result<(), Halt> {
    let (halt, halted) = channel();
    let watermark = trees.watermark();
    NEXT.set(Some(Brake {
        trees: Arc::clone(trees),
        keyspace: keyspace.clone(),
        floor,
        halt,
        unchecked_bytes: CHECK_BYTES,
        first_table: 0,
        has_output: false,
    }));
    let result = keyspace.tree.major_compact(table_bytes, watermark);
    NEXT.set(None);
    result.map_err(|error| halted.try_recv().unwrap_or(Halt::Tree(error)))
}

struct Filters;

impl Factory for Filters {
    fn name(&self) -> &'static str {
        "reclaim"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        let Some(mut brake) = NEXT.take() else { return Box::new(KeepAll) };
        brake.first_table = brake.keyspace.tree.next_table_id();
        Box::new(brake)
    }
}

/// The filter of the engine's own compactions.
struct KeepAll;

impl CompactionFilter for KeepAll {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        Ok(Verdict::Keep)
    }
}

/// The engine makes and drops this filter while it excludes all other compactions of the keyspace.
struct Brake {
    trees: Arc<Trees>,
    keyspace: Keyspace,
    floor: u64,
    halt: Sender<Halt>,
    unchecked_bytes: usize,
    /// No table of this compaction has a lower ID.
    first_table: u64,
    /// Whether the merge has begun and not finished.
    has_output: bool,
}

impl Brake {
    fn check(&self) -> Result<(), Halt> {
        self.trees.check_open()?;
        // The engine's threads queue up behind this compaction, so other keyspaces wait too.
        if self.trees.keyspaces.iter().any(|it| it.tree.l0_run_count() >= LEVEL_0_RUNS_MAX) {
            return Err(Halt::Writers);
        }
        if self.trees.free_bytes() < self.floor { Err(Halt::NoRoom) } else { Ok(()) }
    }

    /// Deletes the tables of an aborted compaction, which the engine would keep until a restart.
    /// On a nearly full disk that would use up the reserve.
    ///
    /// No other file is deleted. Only flushes and compactions make tables while the engine
    /// is open. No other compaction has run since `first_table` was read, so every other table
    /// from that ID on comes from a flush and has not been replaced. A flush holds the flush lock
    /// from before it takes an ID until its tables are listed.
    fn delete_output(&self) -> io::Result<()> {
        let tree = &self.keyspace.tree;
        let _no_flush = tree.get_flush_lock();
        let listed: BTreeSet<u64> = tree.current_version().iter_tables().map(Table::id).collect();
        for path in entries(&self.keyspace.path().join("tables"))? {
            let id = path.file_name().and_then(|name| name.to_str()?.parse::<u64>().ok());
            if id.is_some_and(|id| id >= self.first_table && !listed.contains(&id)) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

impl CompactionFilter for Brake {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        self.has_output = true;
        self.unchecked_bytes += item.key().len() + item.value()?.len();
        if self.unchecked_bytes >= CHECK_BYTES {
            self.unchecked_bytes = 0;
            if let Err(halt) = self.check() {
                let _ = self.halt.send(halt);
                return Err(io::Error::other("the compaction was aborted").into());
            }
        }
        Ok(Verdict::Keep)
    }

    fn finish(mut self: Box<Self>) {
        self.has_output = false;
    }
}

impl Drop for Brake {
    fn drop(&mut self) {
        if self.has_output
            && !std::thread::panicking()
            && let Err(error) = self.delete_output()
        {
            tracing::warn!(%error, "failed to delete the output of an aborted compaction");
        }
    }
}
