//! The options of the engine's keyspaces, and how an older directory gets them.
//!
//! The engine stores a keyspace's options when it creates it, in its own keyspace 0, and has no call
//! to change them. [`upgrade`] rewrites those entries while the engine is closed. Each table
//! describes its own layout, so old tables stay readable until compaction replaces them, and older
//! builds can read the new ones.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use coterie_base::SmallMap;
use fjall::compaction::Leveled;
use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{CompressionType, Keyspace, KeyspaceCreateOptions, KvSeparationOptions};
use lsm_tree::coding::Encode as _;
use lsm_tree::{AbstractTree as _, Config, Guard as _, SeqNo, SequenceNumberCounter};

use super::engine::Space;
use super::paths::{NAMES_ID, keyspace_directory};

/// With these options the engine never merges tables by itself: no level reaches its size, and the
/// store stops flushing before level 0 has so many tables. At 30 the engine would block commits, so
/// a release that keeps the options still makes progress.
const ENGINE_LEVEL_0_TABLES: u8 = 29;
const ENGINE_TABLE_BYTES: u64 = 1 << 40;
/// When the engine flushes by itself. The store does so earlier, as its budgets demand.
const MEMTABLE_BYTES_MAX: u64 = 64 << 20;
/// Hints and metadata are few, but each batch writes its commit point.
const SMALL_MEMTABLE_BYTES: u64 = 4 << 20;
const SMALL_TABLE_BYTES: u64 = 8 << 20;
/// A flush adds only a few KiB to the value index, so its top level must be smaller still. With less than this,
/// the engine would not merge into the tables of 64 MB that a relocation writes.
const VALUE_INDEX_TABLE_BYTES: u64 = 2 << 20;
/// Like the largest table. Reclaiming needs room for the live values of one file.
const BLOB_FILE_BYTES: u64 = 32 << 20;

/// In the order of the store's keyspaces.
pub(super) const SPACES: [Space; 3] = [Space::Records, Space::Hints, Space::Meta];
/// The name of each space's keyspace.
pub(super) const KEYSPACES: [&str; 3] = ["records", "hints", "meta"];
/// The name of the keyspace of [separated values](super::values), which is created for the first one.
pub(super) const VALUES: &str = "values";

/// The position of a space in [`SPACES`] and [`KEYSPACES`].
pub(super) fn index(space: Space) -> usize {
    match space {
        Space::Records | Space::Outlines => 0,
        Space::Hints => 1,
        Space::Meta => 2,
    }
}

/// The options of a new keyspace.
///
/// Records have partitioned indexes, and below level 0 partitioned filters. The partitions are
/// blocks of 4 KiB in the block cache, so memory does not grow with the data, and a miss reads
/// little. Every read probes all filters of level 0, and the engine pins those.
///
/// Every sorted level is compressed, so that the output of a merge is no larger than its input.
pub(super) fn options(space: Space) -> KeyspaceCreateOptions {
    let strategy = Leveled::default()
        .with_l0_threshold(ENGINE_LEVEL_0_TABLES)
        .with_table_target_size(ENGINE_TABLE_BYTES);
    let compression = CompressionPolicy::new([CompressionType::None, CompressionType::Lz4]);
    let options = KeyspaceCreateOptions::default()
        .manual_journal_persist(true)
        .max_memtable_size(MEMTABLE_BYTES_MAX)
        .data_block_compression_policy(compression)
        .compaction_strategy(Arc::new(strategy));
    match space {
        Space::Records | Space::Outlines => options
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            .filter_block_partitioning_policy(PartitioningPolicy::new([false, true])),
        Space::Hints => options,
        // Metadata is compressed in level 0 too. It can be large, because tombstone GC keeps an entry for each record
        // of its recent rounds.
        Space::Meta => {
            options.data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
        }
    }
}

/// The options of the values' keyspace. The engine separates all of its values, and never moves one by itself.
pub(super) fn values_options() -> KeyspaceCreateOptions {
    let separation = KvSeparationOptions::default()
        .compression(CompressionType::Lz4)
        .file_target_size(BLOB_FILE_BYTES)
        .separation_threshold(1)
        .age_cutoff(0.0);
    options(Space::Records).with_kv_separation(Some(separation))
}

pub(super) fn is_values(keyspace: &Keyspace) -> bool {
    &**keyspace.name() == VALUES
}

/// Whether the keyspaces have the current options.
pub(super) fn is_current(keyspaces: &[Keyspace; 3]) -> bool {
    let mut pairs = keyspaces.iter().zip(SPACES);
    pairs.all(|(keyspace, space)| entries(&keyspace.config) == entries(&options(space)))
}

/// Gives the keyspaces the current options, unless they have them or the engine is open. Call it before opening the
/// engine, which would at once begin to compact by the old options.
///
/// The entries go into one new table, and take effect when the table list is replaced atomically.
/// After a crash before that, the engine deletes the table.
pub(super) fn upgrade(engine: &Path) -> lsm_tree::Result<()> {
    let directory = keyspace_directory(engine, NAMES_ID);
    // The lock is held until the end, so that no engine opens while its options change.
    let lock = File::open(engine.join("lock"));
    if !directory.join("current").exists() || !lock.as_ref().is_ok_and(|it| it.try_lock().is_ok()) {
        return Ok(());
    }
    let (next, visible) = (SequenceNumberCounter::default(), SequenceNumberCounter::default());
    let tree = Config::new(directory, next.clone(), visible).open()?;
    let mut changed = SmallMap::new();
    // `n ‖ ID` has a keyspace's name, and `c ‖ ID ‖ name` one of its options.
    for entry in tree.prefix(b"n", SeqNo::MAX, None) {
        let (key, keyspace) = entry.into_inner()?;
        let is_named = |space: &Space| keyspace == KEYSPACES[index(*space)].as_bytes();
        let Some(space) = SPACES.into_iter().find(is_named) else { continue };
        let memtable = (b"max_memtable_size".to_vec(), MEMTABLE_BYTES_MAX.to_le_bytes().to_vec());
        for (name, value) in entries(&options(space)).into_iter().chain([memtable]) {
            let option = [b"c", &key[1..], &name].concat();
            if tree.get(&option, SeqNo::MAX)?.as_deref() != Some(&value) {
                changed.insert(option, value);
            }
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    // The new entries need a higher sequence number than those that they replace.
    next.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
    let mut table = tree.ingestion()?;
    changed.into_iter().try_for_each(|(key, value)| table.write(key, value))?;
    table.finish()
}

/// The largest table that compaction writes. Hints and metadata are flushed in small tables, which
/// should not be merged into a large top level each time.
pub(super) fn table_bytes_max(keyspace: &Keyspace) -> u64 {
    if &**keyspace.name() == KEYSPACES[index(Space::Records)] {
        u64::MAX
    } else if is_values(keyspace) {
        VALUE_INDEX_TABLE_BYTES
    } else {
        SMALL_TABLE_BYTES
    }
}

/// The size at which the store seals a memtable, at the latest.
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
