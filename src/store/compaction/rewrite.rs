//! Merges that only reclaiming asks for.
//!
//! A few removals can make any amount of data garbage, and merging them down would rewrite all of it at
//! once. The tables that hold the garbage are therefore rewritten where they are, a *window* of adjacent tables at a
//! time, and a filter drops what a higher level has overwritten or removed.
//!
//! The engine has no such merge. Its strategy does merge a small table with those below that contain
//! it, so the window to rewrite gets a *marker* above it, in a level that is emptied for the purpose:
//!
//! ```text
//!  level 4   ├────────────┤├───────────┤          moved up from level 5
//!  level 5             ├┄┄┄┄┄┄┄┤                  the marker
//!  level 6   ├───┤├───┤├──┤├───┤├───┤├───┤
//!                      └window─┘
//! ```
//!
//! The marker copies the newest entries of the window's first and last key. It thus changes no read,
//! neither in level 0, where every new table begins, nor directly above the window.

use std::sync::Arc;

use fjall::AbstractTree as _;
use lsm_tree::compaction::PullDown;
use lsm_tree::{InternalValue, UserKey};

use super::filter::newest;
use super::levels::{BOTTOM, TOP_LEVEL_MIN};
use super::strategies::{self, LEVEL_0_TABLES};
use super::turn::{Plan, Turn};
use crate::layout;
use crate::trees::Halt;

/// The strategy may first move a new flush out of level 0.
const ATTEMPTS: usize = 4;
/// The strategy looks at ever longer windows, and stops at the first of more than this many output tables.
const WINDOW_TABLES_MAX: u64 = 50;

/// Adjacent tables of a sorted level.
pub struct TableSpan {
    pub level: u8,
    pub first_key: UserKey,
    pub last_key: UserKey,
    pub tables: usize,
    pub bytes: u64,
    /// What rewriting them is expected to drop.
    pub garbage: u64,
}

impl Turn<'_> {
    /// The most that one step of reclaiming should write.
    pub fn step_bytes(&self) -> u64 {
        (u64::from(LEVEL_0_TABLES) * self.table_bytes()).min(self.room() / 2)
    }

    /// Rewrites a window of the bottom level, or of one below the top. Returns the bytes that it freed.
    ///
    /// Flushes wait while level 0 is merged, so it should be small.
    pub fn rewrite(&self, window: &TableSpan) -> Result<u64, Halt> {
        assert!(!layout::is_values(self.keyspace), "a marker must not copy a pointer to a value");
        let marker_bytes =
            self.marker(window)?.iter().map(|entry| entry.value.len() as u64).sum::<u64>();
        // The marker is written twice: as a table of its own, and into the output of the window's merge.
        self.check_room(window.bytes - window.garbage + 2 * marker_bytes)?;
        // Placing the marker may merge level 0. That merge deletes its input before the window's merge starts, so each
        // must fit, but not their sum. Both are checked before any level has moved.
        self.check_room(self.levels().bytes(0))?;
        let above = window.level - 1;
        self.place_marker(window, above)?;
        let largest = self.levels().tables(window.level).map(|it| it.metadata.file_size).max();
        let longest = largest.unwrap_or(0) * window.tables as u64;
        // The output tables must be large enough that the strategy does not give up before it reaches the whole window.
        let table_bytes = self.table_bytes().max(longest.div_ceil(WINDOW_TABLES_MAX));
        let mut freed = 0;
        for _ in 0..ATTEMPTS {
            let levels = self.levels();
            // The window's merge consumes the marker, so an empty level means that the rewrite is done.
            if levels.is_empty(above) {
                break;
            }
            let strategy = strategies::push_down(above, levels.top(), table_bytes);
            // At any time, the engine may move a flushed table to the top level. If that is the
            // marker's level, the table could become input, and the filter would find it newer than itself.
            let newer = if levels.top() < above { levels.runs_above(above) } else { Vec::new() };
            drop(levels);
            let plan = strategy.and_then(|strategy| self.plan(strategy)).ok_or(Halt::NoLevel)?;
            freed += self.run(Plan { garbage: window.garbage, newer, ..plan })?;
        }
        Ok(freed)
    }

    /// Empties `level` by moving it and the sorted levels above it up by one, and puts the window's marker there.
    ///
    /// An error undoes nothing, because no step changes what a read returns. The next turn closes the gaps between the
    /// levels, and `sink` merges the extra ones. The flush lock is kept in the turn, so after an error it is released
    /// when the caller drops the turn, at the latest.
    pub(super) fn place_marker(&self, window: &TableSpan, level: u8) -> Result<(), Halt> {
        let top = self.levels().top();
        if top < TOP_LEVEL_MIN {
            return Err(Halt::NoLevel);
        }
        (top..=level).try_for_each(|at| self.move_level(at, at - 1))?;
        // The engine moves only whole levels, so level 0 steps aside while the marker passes through it. The former top
        // level is now at `top - 1`, and `aside` is the empty level above that.
        let aside = top - 2;
        // Until level 0 is back, a flush could add a table that moves with the marker, below older data.
        self.no_flush.set(Some(self.keyspace.tree.get_flush_lock()));
        let runs = self.levels().runs(0).len();
        // A sorted level holds one run, so several runs must be merged on the way.
        match runs {
            0 => {}
            1 => self.move_level(0, aside)?,
            _ => _ = self.run(self.plan(Arc::new(PullDown(0, aside))).ok_or(Halt::Behind)?)?,
        }
        // Any table that is still here would move down with the marker.
        if !self.levels().is_empty(0) {
            return Err(Halt::Behind);
        }
        // The marker may pass the levels in between: if one of them has its keys, the newest entry is still found
        // first.
        self.add_to_level_0(self.marker(window)?)?;
        self.move_level(0, level)?;
        if runs > 0 {
            self.move_level(aside, 0)?;
        }
        self.no_flush.set(None);
        Ok(())
    }

    /// The newest entries of the window's first and last key, in any level.
    fn marker(&self, window: &TableSpan) -> Result<Vec<InternalValue>, Halt> {
        let runs = self.levels().runs_above(BOTTOM + 1);
        let files = self.trees.views.files(self.keyspace);
        let mut keys = vec![&window.first_key, &window.last_key];
        keys.dedup();
        let entries = keys.into_iter().filter_map(|key| newest(&files, &runs, key).transpose());
        Ok(entries.collect::<Result<_, _>>()?)
    }

    /// Merges some tables into the next level, as deep down as possible. Removals are dropped only at
    /// the bottom. Returns the bytes that it freed, or `None` if no merge is small enough.
    pub fn sink(&self) -> Result<Option<u64>, Halt> {
        let (levels, limit) = (self.levels(), 2 * self.step_bytes());
        let with_next = |level| levels.bytes(level) + levels.bytes(level + 1);
        let top = levels.top();
        // An older release, or a crash while a marker was placed, can leave too many levels. The top one is then merged
        // whole whenever the disk has room, even beyond the step's limit, because no rewrite works until it is gone.
        // Otherwise the level above the bottom is merged whole if that is within the limit.
        let whole_level = match top {
            ..TOP_LEVEL_MIN if with_next(top) <= self.room() => Some(top),
            ..BOTTOM if with_next(BOTTOM - 1) <= limit => Some(BOTTOM - 1),
            _ => None,
        };
        drop(levels);
        if let Some(level) = whole_level {
            let plan = self.plan(Arc::new(PullDown(level, level + 1)));
            return plan.map(|plan| self.run(plan)).transpose();
        }
        let strategies =
            (top..BOTTOM).rev().filter_map(|at| strategies::push_down(at, top, self.table_bytes()));
        let plan = strategies.filter_map(|it| self.plan(it)).find(|plan| plan.bytes <= limit);
        plan.map(|plan| self.run(plan)).transpose()
    }
}
