//! Leveled compaction within the disk's free space.
//!
//! The engine's own compactions cannot be vetoed, and one that fills the disk stops it for good. The store therefore
//! sets options under which the engine only flushes, and runs the engine's strategies itself. It asks each for its
//! choice first, and claims the space for the output.
//!
//! ```text
//!  level 0     flushed tables, which overlap
//!  …           empty
//!  top         the first sorted level: eight tables
//!  …           each ten times the one above
//!  level 6     the bottom, where removals are dropped
//! ```
//!
//! Invariants: one merge runs at a time. No step changes what a read returns, so a crash between any
//! two leaves a tree that every release can open.
//!
//! The *reserve* is the disk space that flushes and merges may use, and it sets the size of a table. A *turn* is the
//! exclusive right to merge, which this thread shares with the one that reclaims garbage. A *removal* is the engine's
//! delete marker. A *run* is a sorted sequence of tables that do not overlap. Large records are *separated values* in
//! *blob files*, and the *value index* is the keyspace of pointers to them. The *ballast* is a file that holds disk
//! space back.

mod backlog;
mod filter;
mod levels;
mod relocate;
mod rewrite;
mod strategies;
#[cfg(test)]
mod tests;
mod turn;

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use fjall::{AbstractTree as _, Keyspace};

pub(super) use self::backlog::{Backlog, Pace, give_way, pace};
pub(super) use self::filter::{Moved, filters, newest};
pub(super) use self::levels::{BOTTOM, Levels, bytes_of};
pub(super) use self::rewrite::TableSpan;
use self::strategies::LEVEL_0_TABLES;
pub(super) use self::turn::Turn;
use super::trees::{Halt, Trees};

/// How often the thread looks for work while a flush runs, and otherwise.
const FLUSHING_POLL: Duration = Duration::from_millis(10);
const IDLE_POLL: Duration = Duration::from_secs(1);

/// The body of the `compact` thread. It ends early only if the engine has failed.
pub(super) fn run(trees: &Arc<Trees>, woken: &Receiver<()>) {
    loop {
        let is_flushing = trees.all().any(|it| it.tree.sealed_memtable_count() > 0);
        let (mut has_worked, mut wanted) = (false, 0);
        for keyspace in trees.all() {
            match step(trees, keyspace) {
                Ok(worked) => has_worked |= worked,
                Err(Halt::NoRoom(bytes)) => wanted = wanted.max(bytes),
                Err(Halt::NoLevel | Halt::Behind) => {}
                Err(Halt::Closing) => return,
                Err(error @ (Halt::Engine(_) | Halt::Tree(_) | Halt::Io(_))) => {
                    trees.failure.get_or_init(|| error.to_string());
                    return;
                }
            }
        }
        // While a level 0 is stuck for lack of space, values are refused until its merge fits. Zero lifts that.
        trees.disk.want(wanted, trees.usage());
        let pause = if is_flushing { FLUSHING_POLL } else { IDLE_POLL };
        if !has_worked && woken.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

/// Runs the most urgent compaction of a keyspace that fits. Returns whether there was one.
///
/// Fails with [`Halt::NoRoom`] only if level 0 is stuck. A deeper level can stay over its size.
fn step(trees: &Arc<Trees>, keyspace: &Keyspace) -> Result<bool, Halt> {
    let turn = Turn::take(trees, keyspace)?;
    let backlog = Backlog::of(keyspace, turn.reserve());
    let is_due = backlog.tables() >= u64::from(LEVEL_0_TABLES);
    // While commits wait, only what relieves level 0 is worth their time.
    let is_urgent = backlog.pace() == Pace::Stop || (is_due && turn.is_top_oversized());
    let leveled = strategies::leveled(&turn.levels(), turn.table_bytes());
    if !is_urgent && turn.run_if_it_fits(leveled)? {
        return Ok(true);
    }
    // The ordinary choice was skipped, was nothing, or did not fit. The fallbacks consider ever fewer levels: level 0
    // and the top one, and then level 0 alone.
    if turn.compact_near_top()? {
        return Ok(true);
    }
    if is_due {
        turn.empty_level_0(0)?;
    }
    Ok(is_due)
}
