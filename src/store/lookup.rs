//! A point read of sorted runs that can decline to wait for the disk.
//!
//! The engine's own lookup always waits. This one takes the same steps:
//!
//! ```text
//!  [filter index ─▶] filter ─▶ [top-level index ─▶] index ─▶ data block, or its outline
//! ```
//!
//! The steps in brackets apply to partitioned filters and indexes.

use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{InternalValue, Result, SeqNo, Table};

use super::blocks::{Blocks, Files, Keep, Reach};

/// The search for one key in the tables of a tree.
pub(super) struct Lookup<'a> {
    files: &'a Files,
    key: &'a [u8],
    hash: u64,
    reach: Reach,
}

impl<'a> Lookup<'a> {
    pub fn new(files: &'a Files, key: &'a [u8], reach: Reach) -> Self {
        Self { files, key, hash: Filter::get_hash(key), reach }
    }

    /// The newest version of the key in sorted runs, which go from newest to oldest. It may be a tombstone.
    pub fn in_runs(&self, runs: &[Vec<Table>]) -> Result<Option<InternalValue>> {
        runs.iter().find_map(|run| self.in_run(run).transpose()).transpose()
    }

    fn in_run(&self, run: &[Table]) -> Result<Option<InternalValue>> {
        let at = run.partition_point(|table| &table.metadata.key_range.max()[..] < self.key);
        match run.get(at) {
            Some(table) if table.metadata.key_range.contains_key(self.key) => self.in_table(table),
            _ => Ok(None),
        }
    }

    fn in_table(&self, table: &Table) -> Result<Option<InternalValue>> {
        let blocks = Blocks { files: self.files, table, reach: self.reach };
        if !self.passes_filter(blocks)? {
            return Ok(None);
        }
        // A key's newest version comes first, so it is in the first block that can hold the key.
        let Some(listed) = blocks.find(self.key)? else { return Ok(None) };
        // An outline lacks the value of the block's last entry, so it serves only the other keys. If the block has no
        // other entry, the index already proves that the key is absent.
        let block = if listed.last_key() == self.key {
            blocks.data(listed.handle, Keep::All)?
        } else if blocks.are_single_entries() {
            return Ok(None);
        } else {
            blocks.entries(listed.handle, Keep::Small)?.block
        };
        Ok(block.point_read(self.key, SeqNo::MAX))
    }

    fn passes_filter(&self, blocks: Blocks<'_>) -> Result<bool> {
        let table = blocks.table;
        if let Some(filter) = &table.pinned_filter_block {
            return filter.maybe_contains_hash(self.hash);
        }
        let filter = match table.regions.filter_tli {
            Some(index) => blocks.follow(index, self.key)?.map(|filter| filter.handle),
            None => table.regions.filter,
        };
        filter.map_or(Ok(true), |filter| blocks.filter(filter)?.maybe_contains_hash(self.hash))
    }
}
