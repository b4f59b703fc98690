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

use crate::store::compaction::bytes_of;

/// If this many times `n` samples are all live, one byte in `n` is garbage with a probability below 1 %.
const FIRST_SAMPLES: u64 = 5;
/// Times `n`, for a standard error of about a sixth of that share.
const SAMPLES: u64 = 32;

/// The bytes of some tables that were overwritten or removed, including the removals themselves. The
/// precision suits a comparison with one byte in `one_in`.
pub fn estimate(keyspace: &Keyspace, tables: &[Table], one_in: u64) -> lsm_tree::Result<u64> {
    estimate_by(tables, one_in, |key, seqno| {
        let newest = keyspace.tree.get_internal_entry(key, SeqNo::MAX)?;
        Ok(newest.is_none_or(|entry| entry.key.seqno != seqno))
    })
}

/// Like [`estimate`], for the entries whose key and sequence number `is_garbage` accepts.
pub fn estimate_by(
    tables: &[Table],
    one_in: u64,
    is_garbage: impl Fn(&[u8], SeqNo) -> lsm_tree::Result<bool>,
) -> lsm_tree::Result<u64> {
    let one_in = one_in.max(8);
    match sample(tables, FIRST_SAMPLES * one_in, &is_garbage)? {
        0 => Ok(0),
        _ => sample(tables, SAMPLES * one_in, &is_garbage),
    }
}

fn sample(
    tables: &[Table],
    samples: u64,
    is_garbage: &impl Fn(&[u8], SeqNo) -> lsm_tree::Result<bool>,
) -> lsm_tree::Result<u64> {
    let total = bytes_of(tables);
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
                    if hits > 0 && is_garbage(key, block.seqno + table.global_seqno())? {
                        garbage += hits * stride;
                    }
                }
            }
        }
        start = end;
    }
    Ok(garbage.min(total))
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
