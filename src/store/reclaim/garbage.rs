//! Estimates how many bytes of a keyspace's tables no read can return.
//!
//! The estimate picks evenly spaced bytes of the tables, and checks whether the last entry of the
//! block that holds each is still the newest value of its key. A block ends with the entry that
//! fills it, so entries are picked in proportion to their size. The estimate needs no counters and
//! therefore survives a restart.

use std::fs::File;

use fjall::{AbstractTree as _, Keyspace, SeqNo};
use lsm_tree::table::{Block, BlockHandle, IndexBlock};
use lsm_tree::{Memtable, Table};

use crate::blocks::{Files, SMALL_BLOCK_BYTES};
use crate::compaction::{BOTTOM, Levels, bytes_of, newest};
use crate::trees::Trees;

/// If this many times `n` samples are all live, one byte in `n` is garbage with a probability below 1 %.
const FIRST_SAMPLES: u64 = 5;
/// Times `n`, for a standard error of about a sixth of that share.
const SAMPLES: u64 = 32;

/// Estimated bytes of some tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Garbage {
    /// Entries that a newer one has overwritten or removed.
    pub overwritten: u64,
    /// The removals themselves.
    pub removals: u64,
}

/// Where newer entries are looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All that a merge sees.
    Tables,
    /// What a merge would see after a flush.
    TablesAndMemtable,
}

impl Garbage {
    pub fn total(self) -> u64 {
        self.overwritten + self.removals
    }
}

/// Estimates the garbage in the tables that `select` accepts, given each one's level. The precision
/// suits a comparison with one byte in `one_in`.
pub fn estimate(
    trees: &Trees,
    keyspace: &Keyspace,
    scope: Scope,
    one_in: u64,
    select: impl Fn(u8, &Table) -> bool,
) -> lsm_tree::Result<Garbage> {
    let memtable = (scope == Scope::TablesAndMemtable).then(|| keyspace.tree.active_memtable());
    let levels = Levels::of(keyspace);
    let runs =
        (0..=BOTTOM).flat_map(|level| levels.runs(level).iter().map(move |run| (level, run)));
    let mut tables = Vec::new();
    for (at, (level, run)) in runs.enumerate() {
        tables.extend(run.iter().filter(|table| select(level, table)).map(|table| (at, table)));
    }
    let runs = levels.runs_above(BOTTOM + 1);
    let files = trees.views.files(keyspace);
    let sampler = Sampler { files, memtable: memtable.as_deref(), runs: &runs, tables };
    // A small sample settles the common case of no garbage. Even a coarse comparison samples as for one byte in eight.
    let first = sampler.sample(FIRST_SAMPLES * one_in.max(8))?;
    if first.total() == 0 { Ok(first) } else { sampler.sample(SAMPLES * one_in.max(8)) }
}

struct Sampler<'a> {
    files: Files,
    memtable: Option<&'a Memtable>,
    /// From newest to oldest.
    runs: &'a [Vec<Table>],
    /// The tables to sample, each with the position of its run.
    tables: Vec<(usize, &'a Table)>,
}

impl Sampler<'_> {
    fn sample(&self, samples: u64) -> lsm_tree::Result<Garbage> {
        let stride = (bytes_of(self.tables.iter().map(|(_, table)| *table)) / samples).max(1);
        // The samples lie in the middle of each stride.
        let samples_before = |offset: u64| (offset + stride / 2) / stride;
        let (mut start, mut garbage) = (0, Garbage::default());
        for &(run, table) in &self.tables {
            let end = start + table.metadata.file_size;
            let is_sampled = samples_before(end) > samples_before(start);
            for index in if is_sampled { data_indexes(table)? } else { Vec::new() } {
                let mut key_before = None;
                for block in index.iter() {
                    let from = start + *block.offset;
                    let hits = samples_before(from + u64::from(block.size)) - samples_before(from);
                    // Keys in an index share no prefix.
                    let key = &index.as_slice()[block.end_key.0..block.end_key.1];
                    // Versions are sorted newest first, so a block that ends with the same key as the one before ends
                    // with an older version.
                    let is_older_version = key_before.replace(key) == Some(key);
                    if hits == 0 {
                        continue;
                    }
                    if is_older_version || self.is_hidden(run, key)? {
                        garbage.overwritten += hits * stride;
                    // A larger block ends with a large value, so it need not be read to rule out a removal.
                    } else if block.size as usize <= SMALL_BLOCK_BYTES
                        && let Some(entry) = newest(&self.files, &self.runs[run..=run], key)?
                    {
                        // The index has the sequence number of the sampled entry. Any other is a newer one in this run.
                        if entry.key.seqno != block.seqno {
                            garbage.overwritten += hits * stride;
                        } else if entry.is_tombstone() {
                            garbage.removals += hits * stride;
                        }
                    }
                }
            }
            start = end;
        }
        Ok(garbage)
    }

    /// Whether anything newer than a run has the key. For most keys, the filters answer that.
    fn is_hidden(&self, run: usize, key: &[u8]) -> lsm_tree::Result<bool> {
        Ok(self.memtable.is_some_and(|memtable| memtable.get(key, SeqNo::MAX).is_some())
            || newest(&self.files, &self.runs[..run], key)?.is_some())
    }
}

/// The index blocks that list a table's data blocks.
fn data_indexes(table: &Table) -> lsm_tree::Result<Vec<IndexBlock>> {
    let (file, compression) = (File::open(&*table.path)?, table.metadata.index_block_compression);
    let read = |handle| Block::from_file(&file, handle, compression).map(IndexBlock::new);
    let top = read(table.regions.tli)?;
    if table.regions.index.is_none() {
        return Ok(vec![top]);
    }
    let partitions = top.iter().map(|it| BlockHandle::new(it.offset, it.size));
    partitions.map(read).collect()
}
