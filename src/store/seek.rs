//! Tests many key prefixes against the engine's tables, without filling the block cache.
//!
//! A prefix scan seeks once in every partition and every run, and nearly always finds nothing. The
//! engine's iterators would cache each of those data blocks, and evict blocks that gets use. This
//! module reads the tables with the engine's block decoders instead:
//!
//! ```text
//!  run ─▶ table ─▶ index (cached) ─▶ the first block that ends at or after the prefix
//!                                      ├─ its last key has the prefix: occupied
//!                                      ├─ it has no other key: empty
//!                                      └─ else read its outline, or read it past the cache
//! ```
//!
//! An entry that is larger than a block ends its block. The index of a table of large values
//! therefore lists every key, and none of the values is read. A block's *outline* is a cached copy without its last
//! value.
//!
//! Runs are not merged, so a removed key counts until a compaction drops it.

use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::table::DataBlock;
use lsm_tree::{InternalValue, Memtable, Result, SeqNo, Table};

use super::blocks::{Blocks, Files, Keep, Reach, decoded};

/// The data block of a run that was read last, by its table and offset. It can span many partitions.
type LastBlock = Option<((u64, u64), DataBlock)>;

/// The prefixes under which any of these memtables and sorted runs has an entry.
pub(super) fn occupied(
    files: &Files,
    memtables: &[Arc<Memtable>],
    runs: &[Vec<Table>],
    prefixes: &[Bytes],
) -> Result<Vec<Bytes>> {
    let mut found = Vec::new();
    let mut blocks: Vec<LastBlock> = runs.iter().map(|_| None).collect();
    for prefix in prefixes {
        if memtables.iter().any(|it| memtable_has(it, prefix))
            || any_run_has(files, runs, &mut blocks, prefix)?
        {
            found.push(prefix.clone());
        }
    }
    Ok(found)
}

fn memtable_has(memtable: &Memtable, prefix: &[u8]) -> bool {
    // Versions of a key are sorted newest first, so this comes before all of them.
    let start = InternalValue::new_tombstone(prefix, SeqNo::MAX).key;
    let first = memtable.items.range(start..).next();
    first.is_some_and(|entry| entry.key().user_key.starts_with(prefix))
}

fn any_run_has(
    files: &Files,
    runs: &[Vec<Table>],
    blocks: &mut [LastBlock],
    prefix: &[u8],
) -> Result<bool> {
    for (run, last) in runs.iter().zip(blocks) {
        let at = run.partition_point(|table| table.metadata.key_range.max()[..] < *prefix);
        if let Some(table) = run.get(at)
            && table_has(Blocks { files, table, reach: Reach::DISK }, last, prefix)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn table_has(blocks: Blocks<'_>, last: &mut LastBlock, prefix: &[u8]) -> Result<bool> {
    let Some(listed) = blocks.find(prefix)? else { return Ok(false) };
    let last_key_matches = listed.last_key().starts_with(prefix);
    if last_key_matches || blocks.are_single_entries() {
        return Ok(last_key_matches);
    }
    let id = (blocks.table.id(), *listed.handle.offset());
    let block = match last.take() {
        Some((known, block)) if known == id => block,
        _ => blocks.entries(listed.handle, Keep::Nothing)?.block,
    };
    let (_, block) = last.insert((id, block));
    Ok(decoded(block, Some(prefix)).next().is_some_and(|entry| entry.key.starts_with(prefix)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use lsm_tree::config::PinningPolicy;
    use lsm_tree::{AbstractTree as _, AnyTree, Config, DescriptorTable, SequenceNumberCounter};

    use super::*;

    fn open(directory: &Path, partitioned_index: bool) -> AnyTree {
        Config::new(directory, SequenceNumberCounter::default(), SequenceNumberCounter::default())
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(64))))
            .index_block_partitioning_policy(PinningPolicy::all(partitioned_index))
            .open()
            .unwrap()
    }

    fn probe(any: &AnyTree, prefixes: &[Bytes]) -> Result<Vec<Bytes>> {
        let AnyTree::Standard(tree) = any else { unreachable!() };
        let version = tree.current_version();
        let runs = version.iter_levels().flat_map(|level| level.iter());
        let runs: Vec<Vec<Table>> = runs.map(|run| run.to_vec()).collect();
        let files = Files { tree: tree.clone(), cache: tree.config.cache.clone() };
        occupied(&files, &[tree.active_memtable()], &runs, prefixes)
    }

    fn key(number: u32) -> String {
        format!("key-{number:05}")
    }

    #[test]
    fn every_prefix_is_found_in_every_run_and_in_the_memtable() {
        for (partitioned_index, table_bytes) in [(false, 16 << 10), (true, 64 << 20)] {
            let directory = tempfile::tempdir().unwrap();
            let (tree, mut keys) = (open(directory.path(), partitioned_index), BTreeSet::new());
            // A compacted run, a table of small values, one of large ones, and a memtable.
            for (step, bytes) in [(13, 1_500), (37, 10), (501, 5_000), (997, 10)] {
                tree.flush_active_memtable(0).unwrap();
                if step == 37 {
                    tree.major_compact(table_bytes, 0).unwrap();
                }
                for key in (step..12_000).step_by(step as usize).map(key) {
                    tree.insert(&key, vec![7u8; bytes], u64::from(step));
                    keys.insert(key);
                }
            }
            let whole = (0..12_100).map(key);
            let shorter = (0..1_210).map(|tens| format!("key-{tens:04}"));
            let odd = ["a", "k", "key-000130", "z"].map(String::from);
            let prefixes: Vec<String> = whole.chain(shorter).chain(odd).collect();
            let has = |prefix: &&String| {
                keys.range((*prefix).clone()..).next().is_some_and(|key| key.starts_with(*prefix))
            };
            let bytes = |prefix: &String| Bytes::from(prefix.clone());
            let expected: Vec<Bytes> = prefixes.iter().filter(has).map(bytes).collect();
            let prefixes: Vec<Bytes> = prefixes.iter().map(bytes).collect();
            assert!(probe(&tree, &prefixes).unwrap() == expected, "{partitioned_index}");
        }
    }

    /// A table of 100 values of this size, and a prefix between each two of its keys.
    fn table_of(directory: &Path, bytes: usize) -> (AnyTree, Vec<Bytes>) {
        let tree = open(directory, true);
        for number in 0..100 {
            tree.insert(key(2 * number), vec![7u8; bytes], 1);
        }
        tree.flush_active_memtable(0).unwrap();
        (tree, (0..100).map(|number| key(2 * number + 1).into()).collect())
    }

    #[test]
    fn data_blocks_stay_out_of_the_cache() {
        let directory = tempfile::tempdir().unwrap();
        let (tree, absent) = table_of(directory.path(), 1_000);
        assert!(probe(&tree, &absent).unwrap().is_empty());
        assert!(tree.tree_config().cache.size() < 4_096);
    }

    #[test]
    fn a_corrupt_block_is_an_error_and_blocks_of_large_values_are_not_read() {
        for (bytes, is_read) in [(1_000, true), (5_000, false)] {
            let directory = tempfile::tempdir().unwrap();
            let (tree, absent) = table_of(directory.path(), bytes);
            let path = tree.current_version().iter_tables().next().unwrap().path.clone();
            let mut file = std::fs::read(&*path).unwrap();
            file[20_000] ^= 1;
            std::fs::write(&*path, file).unwrap();
            assert_eq!(probe(&tree, &absent).is_err(), is_read);
        }
    }
}
