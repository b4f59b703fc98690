//! Estimates how many bytes of a keyspace's tables no read can return.
//!
//! The estimate picks evenly spaced bytes of the tables, and checks whether the last entry of the
//! block that holds each is still the newest value of its key. A block ends with the entry that
//! fills it, so entries are picked in proportion to their size. The estimate needs no counters and
//! therefore survives a restart.

use std::fs::File;

use fjall::{AbstractTree as _, Keyspace, SeqNo};
use lsm_tree::Table;
use lsm_tree::table::{Block, BlockHandle, IndexBlock};

/// If this many samples are all live, a sixth or more is garbage with a probability below 1 %.
const FIRST_SAMPLES: u64 = 32;
/// Samples for a standard error of about three percentage points.
const SAMPLES: u64 = 256;

/// The size of a keyspace's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub total: u64,
    /// The estimated part that was overwritten or removed, including the removals themselves.
    pub garbage: u64,
}

pub fn estimate(keyspace: &Keyspace) -> lsm_tree::Result<Usage> {
    let tables: Vec<Table> = keyspace.tree.current_version().iter_tables().cloned().collect();
    let first = sample(keyspace, &tables, FIRST_SAMPLES)?;
    if first.garbage == 0 { Ok(first) } else { sample(keyspace, &tables, SAMPLES) }
}

fn sample(keyspace: &Keyspace, tables: &[Table], samples: u64) -> lsm_tree::Result<Usage> {
    let total: u64 = tables.iter().map(|table| table.metadata.file_size).sum();
    let stride = (total / samples).max(1);
    // The samples lie in the middle of each stride.
    let samples_before = |offset: u64| (offset + stride / 2) / stride;
    let (mut start, mut garbage) = (0, 0);
    for table in tables {
        let end = start + table.metadata.file_size;
        if samples_before(end) > samples_before(start) {
            for index in data_indexes(table)? {
                for block in index.iter() {
                    let from = start + *block.offset;
                    let hits = samples_before(from + u64::from(block.size)) - samples_before(from);
                    // Keys in an index share no prefix.
                    let key = &index.as_slice()[block.end_key.0..block.end_key.1];
                    if hits > 0 && !is_newest(keyspace, key, block.seqno + table.global_seqno())? {
                        garbage += hits * stride;
                    }
                }
            }
        }
        start = end;
    }
    Ok(Usage { total, garbage: garbage.min(total) })
}

fn is_newest(keyspace: &Keyspace, key: &[u8], seqno: SeqNo) -> lsm_tree::Result<bool> {
    let newest = keyspace.tree.get_internal_entry(key, SeqNo::MAX)?;
    Ok(newest.is_some_and(|entry| entry.key.seqno == seqno))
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
