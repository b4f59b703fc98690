//! Reads a range of one table, block by block.
//!
//! The engine's own iterator loads every block that the range touches. A scan seeks in each of 4,096 partitions,
//! so it would load a large value again for each partition that its block spans. A large value always ends its block,
//! so this one reads the block's *outline*: a cached copy without that last value.

use lsm_tree::table::BlockHandle;
use lsm_tree::{Result, Slice, ValueType};

use super::bounds::Bounds;
use super::entry::{RangeEntry, Value};
use crate::blocks::{Blocks, Decoded, Entries, Keep, Listed, SMALL_BLOCK_BYTES, decoded, listed};

/// The entries within the bounds. A block is read when either end of the iterator reaches it.
pub fn entries<'a>(
    blocks: Blocks<'a>,
    bounds: &Bounds,
) -> impl DoubleEndedIterator<Item = Result<RangeEntry<'a>>> + use<'a> {
    let regions = &blocks.table.regions;
    let indexes = match regions.index {
        Some(_) => listed_within(blocks, regions.tli, bounds).map(handles),
        None => Ok(vec![regions.tli]),
    };
    let (of_indexes, of_data) = (bounds.clone(), bounds.clone());
    each(indexes)
        .flat_map(move |index| each(index.and_then(|it| listed_within(blocks, it, &of_indexes))))
        .flat_map(move |block| each(block.and_then(|it| entries_within(blocks, &it, &of_data))))
}

/// The blocks of an index that can have a key within the bounds.
fn listed_within(blocks: Blocks<'_>, index: BlockHandle, bounds: &Bounds) -> Result<Vec<Listed>> {
    let (index, mut found) = (blocks.index(index)?, Vec::new());
    for block in listed(&index, bounds.start_key()).filter(|it| !bounds.starts_after(it.last_key()))
    {
        let is_last = bounds.ends_before(block.last_key());
        found.push(block);
        if is_last {
            break;
        }
    }
    Ok(found)
}

fn entries_within<'a>(
    blocks: Blocks<'a>,
    block: &Listed,
    bounds: &Bounds,
) -> Result<Vec<RangeEntry<'a>>> {
    // The engine stores the sequence numbers of an ingested table relative to this offset.
    let (handle, added_seqno) = (block.handle, blocks.table.global_seqno());
    // The index has the key and the sequence number of each block's last entry, which here is its only one. The index
    // does not say whether that is a delete marker, but a marker has no value, so its block cannot be this large.
    // `listed_within` has already applied the start bound.
    if blocks.are_single_entries()
        && handle.size() as usize > SMALL_BLOCK_BYTES + block.last_key().len()
    {
        let (key, seqno) = (Slice::new(block.last_key()), block.last_seqno + added_seqno);
        let entry = RangeEntry { key, seqno, value: Value::LastOf(blocks, handle) };
        return Ok(Vec::from_iter((!bounds.ends_before(&entry.key)).then_some(entry)));
    }
    // `Keep::All` caches a large block too, not only its outline. The large value may belong to a later page or
    // partition of the scan, which can then load it from the cache instead of the disk.
    let Entries { block: data, is_outline } = blocks.entries(handle, Keep::All)?;
    let entry = |Decoded { key, seqno, kind, value }| {
        let value = if kind != ValueType::Value {
            Value::Removed
        } else if is_outline && seqno == block.last_seqno && *key == *block.last_key() {
            Value::LastOf(blocks, handle)
        } else {
            Value::Within(data.as_slice().clone(), value)
        };
        RangeEntry { key, seqno: seqno + added_seqno, value }
    };
    let within = decoded(&data, bounds.start_key())
        .skip_while(|it| bounds.starts_after(&it.key))
        .take_while(|it| !bounds.ends_before(&it.key));
    Ok(within.map(entry).collect())
}

fn handles(blocks: Vec<Listed>) -> Vec<BlockHandle> {
    blocks.iter().map(|it| it.handle).collect()
}

/// The items, or the error in their place.
fn each<T>(items: Result<Vec<T>>) -> impl DoubleEndedIterator<Item = Result<T>> {
    let (items, error) = items.map_or_else(|error| (Vec::new(), Some(error)), |it| (it, None));
    items.into_iter().map(Ok).chain(error.map(Err))
}
