//! The options of the engine's keyspaces, and how an older directory gets them.
//!
//! The engine stores a keyspace's options when it creates it, in its own keyspace 0, and has no call
//! to change them. [`upgrade`] rewrites those entries while the engine is closed. Each table
//! describes its own layout, so old tables stay readable until compaction replaces them, and older
//! builds can read the new ones.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{CompressionType, Keyspace, KeyspaceCreateOptions};
use lsm_tree::coding::Encode as _;
use lsm_tree::{AbstractTree as _, Config, SequenceNumberCounter};

use super::engine::Space;

/// The size of a table of records. The journal's fsyncs wait behind the fsync of a table, so it is
/// half of the engine's default.
pub(super) const TABLE_BYTES: u64 = 32 << 20;
/// Flushed tables of records that are compacted together. The first sorted level has as many tables.
/// With more, data is rewritten less often, but each seek of a scan reads one block of each.
const LEVEL_ZERO_TABLES: u8 = 8;
/// When the engine flushes records by itself. The store does so earlier, as its budget demands.
const MEMTABLE_BYTES_MAX: u64 = 64 << 20;
/// Hints and metadata are few, but each batch writes its commit point.
const SMALL_MEMTABLE_BYTES: u64 = 4 << 20;
const SMALL_TABLE_BYTES: u64 = 16 << 20;

/// In the order of the store's keyspaces.
pub(super) const SPACES: [Space; 3] = [Space::Records, Space::Hints, Space::Meta];

/// The options of a new keyspace.
///
/// Records have partitioned indexes, and below level 0 partitioned filters. The partitions are
/// blocks of 4 KiB in the block cache, so memory does not grow with the data, and a miss reads
/// little. Every read probes all filters of level 0, and the engine pins those.
pub(super) fn options(space: Space) -> KeyspaceCreateOptions {
    let tables = |bytes| Leveled::default().with_table_target_size(bytes);
    let options = KeyspaceCreateOptions::default()
        .manual_journal_persist(true)
        .max_memtable_size(memtable_bytes(space))
        .compaction_strategy(Arc::new(tables(SMALL_TABLE_BYTES)));
    match space {
        Space::Records => options
            .compaction_strategy(Arc::new(tables(TABLE_BYTES).with_l0_threshold(LEVEL_ZERO_TABLES)))
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            .filter_block_partitioning_policy(PartitioningPolicy::new([false, true])),
        Space::Hints => options,
        // Tombstone GC keeps an entry for each record of its recent rounds.
        Space::Meta => {
            options.data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
        }
    }
}

/// Whether the keyspaces have the current options.
pub(super) fn is_current(keyspaces: &[Keyspace; 3]) -> bool {
    let mut pairs = keyspaces.iter().zip(SPACES);
    pairs.all(|(keyspace, space)| entries(&keyspace.config) == entries(&options(space)))
}

/// Gives the keyspaces with these IDs the current options. The engine must be closed.
///
/// The entries go into one new table, and take effect when the table list is replaced atomically.
/// After a crash before that, the engine deletes the table.
pub(super) fn upgrade(engine: &Path, ids: [u64; 3]) -> lsm_tree::Result<()> {
    let mut sorted = BTreeMap::new();
    for (id, space) in ids.into_iter().zip(SPACES) {
        let memtable =
            (b"max_memtable_size".to_vec(), memtable_bytes(space).to_le_bytes().to_vec());
        for (name, value) in entries(&options(space)).into_iter().chain([memtable]) {
            sorted.insert([&b"c"[..], &id.to_be_bytes()[..], &name[..]].concat(), value);
        }
    }
    let (next, visible) = (SequenceNumberCounter::default(), SequenceNumberCounter::default());
    let tree = Config::new(engine.join("keyspaces/0"), next.clone(), visible).open()?;
    next.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
    let mut table = tree.ingestion()?;
    sorted.into_iter().try_for_each(|(key, value)| table.write(key, value))?;
    table.finish()
}

/// The size beyond which the engine seals a memtable.
pub(super) fn memtable_bytes(space: Space) -> u64 {
    if space == Space::Records { MEMTABLE_BYTES_MAX } else { SMALL_MEMTABLE_BYTES }
}

/// The options that [`options`] sets and the engine exposes, by name and in the engine's encoding.
fn entries(options: &KeyspaceCreateOptions) -> Vec<(Vec<u8>, Vec<u8>)> {
    let flags =
        |policy: &PartitioningPolicy| -> Vec<u8> { policy.iter().copied().map(u8::from).collect() };
    let compressions = options.data_block_compression_policy.iter();
    let compressions = compressions.flat_map(CompressionType::encode_into_vec).collect();
    // A policy is its number of levels, and a byte for each.
    let policies = [
        ("data_block_compression_policy", compressions),
        ("filter_block_partitioning_policy", flags(&options.filter_block_partitioning_policy)),
        ("index_block_partitioning_policy", flags(&options.index_block_partitioning_policy)),
    ];
    let policies = policies.map(|(name, mut levels): (&str, Vec<u8>)| {
        levels.insert(0, u8::try_from(levels.len()).unwrap_or(u8::MAX));
        (name.as_bytes().to_vec(), levels)
    });
    let compaction = options.compaction_strategy.get_config().into_iter();
    compaction.map(|(name, value)| (name.to_vec(), value.to_vec())).chain(policies).collect()
}
