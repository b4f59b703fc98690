//! Frees the active journal of a full disk.
//!
//! The engine seals a journal only at a flush, and only once it has reached a fixed size. A node that
//! refuses values never gets there, so it would keep a journal whose writes are all in tables. Filling
//! the rest of the journal gets it sealed, and then it is deleted like any other.

use std::os::unix::fs::MetadataExt as _;

use crate::compaction::{Backlog, Pace};
use crate::journal::journals;
use crate::space::Reading;
use crate::trees::{Halt, Trees};

/// The size above which the engine seals a journal.
const SEALED_AT: u64 = 64_000_000;
/// The filler removes this key, which no metadata has. That leaves almost nothing in a table.
const FILLER_KEY: [u8; 1 << 10] = [0; 1 << 10];
/// The filler is flushed in steps of this size, so that it takes little memory.
const STEP_BYTES: u64 = 4 << 20;

/// Seals the active journal if that would make room for values, and if it frees more than it writes.
pub fn seal_if_it_pays(trees: &Trees, disk: Reading) -> Result<(), Halt> {
    let active = || journals(trees.disk.directory()).ok()?.pop();
    let Some(journal) = active() else { return Ok(()) };
    // The file is sparse, so its length says nothing.
    let bytes = journal.path.metadata()?.blocks() * 512;
    let missing = SEALED_AT.saturating_sub(bytes);
    // Three conditions must hold. The filler, which can overshoot by two steps, fits beside the flushes with a step to
    // spare. It is no larger than what the journal holds now. Deleting the journal lifts the free space at least a step
    // above the minimum, so that values are accepted again.
    let fits = disk.free >= missing + 3 * STEP_BYTES + trees.usage().unflushed;
    if !fits || missing > bytes || disk.free + bytes < disk.min_free + STEP_BYTES {
        return Ok(());
    }
    // The filler takes the place of a merge, so that the two do not count on the same free space.
    let _turn = trees.take_turn();
    let room = missing + 2 * STEP_BYTES;
    let _claim = trees.disk.claim(room..=room, trees.usage()).ok_or(Halt::NoRoom(room))?;
    // The engine keeps a sealed journal until these have flushed what it holds.
    let [records, hints, metadata] = &trees.keyspaces;
    [records, hints].into_iter().chain(trees.values()).try_for_each(|it| trees.flush(it))?;
    for _ in 0..=missing / STEP_BYTES + 1 {
        // More tables would delay commits. The next call continues after a merge.
        if Backlog::of(metadata, disk.reserve).pace() != Pace::Full {
            break;
        }
        let steps = (0..STEP_BYTES).step_by(FILLER_KEY.len());
        trees.remove_own(steps.map(|_| (metadata, &FILLER_KEY[..])))?;
        trees.flush(metadata)?;
        if active().is_none_or(|it| it.id != journal.id) {
            break;
        }
    }
    Ok(())
}
