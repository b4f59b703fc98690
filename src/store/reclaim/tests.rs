use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fjall::config::PartitioningPolicy;
use fjall::{AbstractTree as _, CompressionType, Database, Keyspace, KeyspaceCreateOptions};
use rand::rngs::ChaCha8Rng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};

use super::activity::Load;
use super::compaction::{compact, filters};
use super::garbage::estimate;
use super::schedule::Schedule;
use super::trees::{Halt, Trees};
use crate::store::journal;
use crate::store::point::Secret;

const MIB: u64 = 1 << 20;

fn open(directory: &Path) -> Arc<Trees> {
    let database = Database::builder(directory)
        .journal_compression(CompressionType::None)
        .with_compaction_filter_factories(filters())
        .open()
        .unwrap();
    // The two keyspaces with test data differ in the layout of their indexes.
    let keyspaces = ["records", "hints", "meta"].map(|name| {
        let partitioned = PartitioningPolicy::all(name == "records");
        let options = KeyspaceCreateOptions::default().max_memtable_size(16 * MIB);
        database.keyspace(name, || options.index_block_partitioning_policy(partitioned)).unwrap()
    });
    Arc::new(Trees::new(&database, &keyspaces, directory, 0))
}

/// Writes values that do not compress, under keys that are not in order.
fn put(keyspace: &Keyspace, numbers: Range<u32>, bytes: usize) {
    let (mut rng, mut value) = (ChaCha8Rng::seed_from_u64(1), vec![0; bytes]);
    for number in numbers {
        rng.fill_bytes(&mut value);
        keyspace.insert(key(number), &value[..]).unwrap();
    }
}

fn remove(keyspace: &Keyspace, numbers: Range<u32>) {
    numbers.for_each(|number| keyspace.remove(key(number)).unwrap());
}

fn key(number: u32) -> String {
    format!("{:08x}", number.wrapping_mul(0x9e37_79b1))
}

/// The bytes that a directory takes on disk.
fn allocated(path: &Path) -> u64 {
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => {
            journal::entries(path).unwrap().iter().map(|path| allocated(path)).sum()
        }
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    }
}

fn shrinks_to(trees: &Arc<Trees>, bytes: u64) -> bool {
    let (mut schedule, start) = (Schedule::new(Arc::clone(trees), MIB), Instant::now());
    while allocated(trees.directory()) > bytes && start.elapsed() < Duration::from_secs(120) {
        schedule.step(Load::Quiet);
        std::thread::sleep(Duration::from_millis(20));
    }
    allocated(trees.directory()) <= bytes
}

#[test]
fn tables_and_journals_shrink_after_a_restart_without_further_writes() {
    let directory = tempfile::tempdir().unwrap();
    let trees = open(directory.path());
    for keyspace in &trees.keyspaces[..2] {
        put(keyspace, 0..100, 100_000);
        trees.flush().unwrap();
        remove(keyspace, 2..100);
    }
    drop(trees);
    let trees = open(directory.path());
    assert!(allocated(directory.path()) > 30 * MIB);
    assert!(shrinks_to(&trees, 2 * MIB), "{} bytes are left", allocated(directory.path()));
    drop(trees);
    assert!(journal::check(directory.path(), Secret::default()).unwrap().is_none());
    let trees = open(directory.path());
    assert_eq!(trees.keyspaces.each_ref().map(|it| it.len().unwrap()), [2, 2, 0]);
}

#[test]
fn a_journal_is_not_padded_where_files_are_not_sparse() {
    use std::os::unix::fs::FileExt as _;

    let directory = tempfile::tempdir().unwrap();
    let trees = open(directory.path());
    let journals = || journal::journals(directory.path()).unwrap();
    let before = journals();
    let file = std::fs::File::options().write(true).open(&before[0]).unwrap();
    file.write_all_at(&vec![0; 64 << 20], 0).unwrap();
    Schedule::new(Arc::clone(&trees), MIB).step(Load::Quiet);
    assert_eq!(journals(), before);
}

#[test]
fn garbage_is_weighed_by_bytes_and_includes_overwritten_values() {
    let directory = tempfile::tempdir().unwrap();
    let trees = open(directory.path());
    for keyspace in &trees.keyspaces[..2] {
        let percent = || estimate(keyspace).map(|it| it.garbage * 100 / it.total).unwrap();
        put(keyspace, 0..10_000, 100);
        put(keyspace, 10_000..10_020, 150_000);
        trees.flush().unwrap();
        assert_eq!(percent(), 0);
        put(keyspace, 10_000..10_020, 1);
        assert!((60..85).contains(&percent()), "{} %", percent());
        remove(keyspace, 0..10_000);
        assert!(percent() > 95, "{} %", percent());
    }
}

#[test]
fn live_data_is_not_rewritten_for_a_little_garbage() {
    let directory = tempfile::tempdir().unwrap();
    let trees = open(directory.path());
    let [records, ..] = &trees.keyspaces;
    put(records, 0..10_000, 1_000);
    trees.flush().unwrap();
    remove(records, 0..600);
    let next_table = records.tree.next_table_id();
    Schedule::new(Arc::clone(&trees), MIB).step(Load::Quiet);
    assert_eq!(records.tree.next_table_id(), next_table);
    remove(records, 600..3_000);
    Schedule::new(Arc::clone(&trees), MIB).step(Load::Busy);
    assert_eq!(records.tree.next_table_id(), next_table);
    Schedule::new(Arc::clone(&trees), MIB).step(Load::Quiet);
    assert!(allocated(records.path()) < 8 * MIB);
    assert_eq!(records.len().unwrap(), 7_000);
}

#[test]
fn a_compaction_that_runs_out_of_space_leaves_the_tables_as_they_were() {
    let directory = tempfile::tempdir().unwrap();
    let trees = open(directory.path());
    let [records, ..] = &trees.keyspaces;
    put(records, 0..100, 1_000);
    trees.flush().unwrap();
    let files = || journal::entries(&records.path().join("tables")).unwrap();
    let before = files();
    assert!(matches!(compact(&trees, records, MIB, u64::MAX), Err(Halt::NoRoom)));
    assert_eq!(files(), before);
    compact(&trees, records, MIB, 0).unwrap();
    assert_eq!(records.len().unwrap(), 100);
}

#[test]
fn aborted_and_finished_compactions_beside_flushes_change_no_entry() {
    let directory = tempfile::tempdir().unwrap();
    let trees = open(directory.path());
    let [records, ..] = &trees.keyspaces;
    let write = || {
        let (mut rng, mut model) = (ChaCha8Rng::seed_from_u64(2), BTreeMap::new());
        for step in 0..6_000_u32 {
            let key = key(rng.random_range(0..500));
            if rng.random_ratio(1, 3) {
                records.remove(&key).unwrap();
                model.remove(key.as_bytes());
            } else {
                records.insert(&key, step.to_le_bytes()).unwrap();
                model.insert(key.into_bytes(), step.to_le_bytes().to_vec());
            }
            if step % 100 == 0 {
                records.rotate_memtable_and_wait().unwrap();
            }
        }
        model
    };
    let (model, aborts) = std::thread::scope(|scope| {
        let (writer, mut aborts) = (scope.spawn(write), 0);
        for floor in [u64::MAX, u64::MAX, u64::MAX, 0].into_iter().cycle() {
            match compact(&trees, records, MIB, floor) {
                Err(Halt::NoRoom | Halt::Writers) => aborts += 1,
                result => result.unwrap(),
            }
            trees.release_old_versions().unwrap();
            if writer.is_finished() {
                break;
            }
        }
        (writer.join().unwrap(), aborts)
    });
    assert!(aborts > 0);
    let contents = |trees: &Trees| -> BTreeMap<Vec<u8>, Vec<u8>> {
        let entries = trees.keyspaces[0].iter().map(|entry| entry.into_inner().unwrap());
        entries.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    };
    assert_eq!(contents(&trees), model);
    drop(trees);
    assert_eq!(contents(&open(directory.path())), model);
}
