//! What the store does around each commit: it waits for space before, and starts flushes after.

use std::time::Duration;

use fjall::AbstractTree as _;

use super::background::Background;
use super::compaction::{self, Pace};
use super::engine::{Change, Space, StoreError};
use super::space::Reserve;
use super::trees::{Halt, Trees};
use super::{layout, memtables};

/// The polling interval of a commit that waits for compaction.
const STOPPED_POLL: Duration = Duration::from_millis(5);

/// Waits until there is space for the changes, on the disk and in level 0, or refuses them.
///
/// Fails with [`StoreError::Write`] only if compaction has stopped for good.
pub(super) fn admit(
    trees: &Trees,
    compactor: &Background,
    changes: &[Change],
) -> Result<Reserve, StoreError> {
    loop {
        if compactor.has_ended() || trees.failure.get().is_some() {
            let reason = trees.failure.get().map_or("its thread has panicked", String::as_str);
            return Err(StoreError::Write(format!("compaction has failed: {reason}").into()));
        }
        let usage = trees.usage();
        let admitted = trees.disk.admit(changes, usage)?;
        // A commit waits in two cases: level 0 is too large (`Stop`), or the running merge needs the disk space
        // (`must_wait`). The decision is then made again, because it may have become a refusal.
        match compaction::pace(trees, admitted.disk, changes)? {
            Pace::Full if !admitted.must_wait => {}
            Pace::DelayPerKib(delay) if !admitted.must_wait => {
                std::thread::sleep(delay * u32::try_from(admitted.bytes >> 10).unwrap_or(u32::MAX));
            }
            Pace::Full | Pace::DelayPerKib(_) | Pace::Stop => {
                compactor.wake();
                std::thread::sleep(STOPPED_POLL);
                continue;
            }
        }
        trees.disk.spend(admitted, usage);
        return Ok(admitted.disk.reserve);
    }
}

/// Starts a flush of each memtable that is full. The memtables of records and separated values share `memtable_bytes`.
pub(super) fn flush_if_full(
    trees: &Trees,
    compactor: &Background,
    reserve: Reserve,
    memtable_bytes: u64,
) -> Result<(), fjall::Error> {
    // The refresh updates the total size of the memtables, which the shared budget below is compared with.
    trees.views.refresh();
    // The fourth keyspace holds the separated values, and has the limits of the records.
    for (space, keyspace) in layout::SPACES.into_iter().chain([Space::Records]).zip(trees.all()) {
        let active = keyspace.tree.active_memtable().size();
        // The store seals memtables itself. With the engine's own limit, every commit would queue a request to seal
        // until the engine's thread is free. A memtable is full at its space's limit, at the size that the disk has
        // room to compact, or when the shared memory budget is used up.
        let is_full = active >= layout::memtable_bytes(space).min(reserve.memtable_bytes())
            || (space == Space::Records
                && memtables::is_full(active, trees.views.memtable_bytes(), memtable_bytes));
        if is_full {
            // If it is declined, the next commit asks again.
            if let Err(Halt::Engine(error)) = trees.start_flush(keyspace) {
                return Err(error);
            }
            compactor.wake();
        }
    }
    Ok(())
}
