//! One pass over a keyspace, in steps of bounded size.

use std::sync::Arc;

use fjall::Keyspace;
use lsm_tree::{Table, UserKey};

use super::garbage::{self, Scope};
use crate::compaction::{BOTTOM, TableSpan, Turn, bytes_of};
use crate::trees::{Halt, Trees};

/// Ordinary compactions that may come before level 0 is merged out of turn.
const COMPACTIONS_FIRST_MAX: usize = 16;
/// A finer estimate of a window would cost as much as rewriting it.
const PRECISION_MAX: u64 = 128;

pub struct Pass<'a> {
    trees: &'a Arc<Trees>,
    keyspace: &'a Keyspace,
    /// Tables are rewritten if one byte in this many is garbage.
    one_in: u64,
    /// The bytes that the steps have freed.
    pub freed: u64,
}

impl<'a> Pass<'a> {
    pub fn new(trees: &'a Arc<Trees>, keyspace: &'a Keyspace, one_in: u64) -> Self {
        Self { trees, keyspace, one_in, freed: 0 }
    }

    /// Drops the entries that newer ones have overwritten or removed.
    pub fn drop_overwritten(&mut self) -> Result<(), Halt> {
        // A flush only adds to level 0, so there must be room to merge that.
        let turn = Turn::take(self.trees, self.keyspace)?;
        let garbage = self.droppable(Scope::TablesAndMemtable, 0, |_| true)?;
        turn.check_room(turn.levels().bytes(0).saturating_sub(garbage))?;
        drop(turn);
        self.trees.flush(self.keyspace)?;
        // A limit of zero merges all of level 0. That also cleans the top level, which it is merged into.
        self.turn_with_small_level_0(|_| 0)?;
        (1..=BOTTOM).rev().try_for_each(|level| self.rewrite_level(level))
    }

    /// Drops the removals themselves, by merging them into the bottom level.
    pub fn drop_removals(&mut self) -> Result<(), Halt> {
        // Each table descends once through each level. Under writes, new ones keep coming.
        for _ in 0..(self.keyspace.table_count() + 1) * usize::from(BOTTOM) {
            let Some(freed) = Turn::take(self.trees, self.keyspace)?.sink()? else { break };
            self.count(freed);
        }
        // Tables that overlap nothing were moved there with their removals.
        self.rewrite_level(BOTTOM)
    }

    /// Visits a level in key order. A window that does not fit is left for the next pass, because the
    /// others may make room for it.
    fn rewrite_level(&mut self, level: u8) -> Result<(), Halt> {
        let (mut after, mut result) = (None, Ok(()));
        loop {
            // A rewrite holds flushes back while it merges level 0, so that is first cut down to half a step. Each
            // window gets a new turn, so that ordinary compaction can run in between.
            let turn = self.turn_with_small_level_0(|turn| turn.step_bytes() / 2)?;
            let Some(window) = self.next_window(&turn, level, after.as_ref())? else {
                return result;
            };
            if window.garbage > window.bytes / self.one_in {
                match turn.rewrite(&window) {
                    Ok(freed) => self.count(freed),
                    Err(no_room @ Halt::NoRoom(_)) => result = Err(no_room),
                    Err(halt) => return Err(halt),
                }
            }
            after = Some(window.last_key);
        }
    }

    /// The tables that follow a key: as many as one step may write, and at least one.
    fn next_window(
        &self,
        turn: &Turn<'_>,
        level: u8,
        after: Option<&UserKey>,
    ) -> Result<Option<TableSpan>, Halt> {
        let levels = turn.levels();
        // `Turn::rewrite` cannot rewrite the top level unless that is the bottom. Merging level 0 into it cleans it.
        if level < BOTTOM && level <= levels.top() {
            return Ok(None);
        }
        let mut tables: Vec<Table> = Vec::new();
        for table in levels.tables(level).filter(|it| Some(it.metadata.key_range.max()) > after) {
            if !tables.is_empty() && bytes_of(tables.iter().chain([table])) > turn.step_bytes() {
                break;
            }
            tables.push(table.clone());
        }
        let (Some(first), Some(last)) = (tables.first(), tables.last()) else { return Ok(None) };
        let garbage = self
            .droppable(Scope::Tables, level, |it| tables.iter().any(|own| own.id() == it.id()))?;
        Ok(Some(TableSpan {
            level,
            first_key: first.metadata.key_range.min().clone(),
            last_key: last.metadata.key_range.max().clone(),
            tables: tables.len(),
            bytes: bytes_of(&tables),
            garbage: garbage.min(bytes_of(&tables)),
        }))
    }

    /// Takes a turn, and merges level 0 if it has more bytes than `limit` allows.
    fn turn_with_small_level_0(&mut self, limit: fn(&Turn<'_>) -> u64) -> Result<Turn<'a>, Halt> {
        let mut compactions = 0;
        loop {
            let turn = Turn::take(self.trees, self.keyspace)?;
            if turn.levels().bytes(0) <= limit(&turn) {
                return Ok(turn);
            }
            // An overfull top level goes first, or merges into it would grow without bound.
            if compactions == COMPACTIONS_FIRST_MAX || !turn.compact_near_top()? {
                match turn.empty_level_0(self.droppable(Scope::Tables, 0, |_| true)?) {
                    Ok(freed) => self.count(freed),
                    // A window needs less room, and may make some.
                    Err(Halt::NoRoom(_)) => {}
                    Err(halt) => return Err(halt),
                }
                return Ok(turn);
            }
            compactions += 1;
        }
    }

    /// The bytes that a merge of some tables of a level can be relied on to drop. Above the bottom it
    /// keeps removals, which hide entries further down.
    fn droppable(
        &self,
        scope: Scope,
        level: u8,
        select: impl Fn(&Table) -> bool,
    ) -> Result<u64, Halt> {
        let one_in = self.one_in.min(PRECISION_MAX);
        let found = garbage::estimate(self.trees, self.keyspace, scope, one_in, |at, it| {
            at == level && select(it)
        })?;
        // An eighth is left for the sampling error, because a merge may start with room only for what it should keep.
        Ok(if level == BOTTOM { found.total() } else { found.overwritten } / 8 * 7)
    }

    fn count(&mut self, freed: u64) {
        self.freed += freed;
        let keyspace: &str = self.keyspace.name();
        tracing::debug!(keyspace, freed, "compacted to reclaim disk space");
    }
}
