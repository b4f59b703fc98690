//! Point reads, the memtable budget and the layout upgrade, on the real engine.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Database, KeyspaceCreateOptions};

use super::blocks::PageCache;
use super::{Change, Durability, FjallStore, Resources, Space, Store as _, StoreOptions, layout};

const WAIT: Duration = Duration::from_secs(30);

/// Expected values. `None` is a deleted key.
type Model = BTreeMap<Bytes, Option<Bytes>>;

fn open(directory: &Path) -> FjallStore {
    FjallStore::open(directory, &StoreOptions { cache_bytes: 16 << 20, min_free: 0 }).unwrap()
}

fn open_with_memtables(directory: &Path, memtable_bytes: u64) -> FjallStore {
    let options = StoreOptions { cache_bytes: 16 << 20, min_free: 0 };
    let resources = Resources { memtable_bytes, ..Resources::default() };
    FjallStore::open_with(directory, &options, resources).unwrap()
}

fn key(number: usize) -> Bytes {
    format!("a-key-that-is-long-enough-to-fill-an-index-{number:06}").into()
}

fn put(store: &FjallStore, key: Bytes, value: Bytes) {
    let change = Change { space: Space::Records, key, value: Some(value) };
    store.commit(&[change], Durability::Buffered).unwrap();
}

/// Writes every `step`th of 10,000 keys. A fifth of the writes are deletes.
fn write(store: &FjallStore, step: usize, model: &mut Model) {
    let change = |number: usize| {
        let value = format!("{step} {number:0100}").into();
        let value = (!(number + step).is_multiple_of(5)).then_some(value);
        Change { space: Space::Records, key: key(number), value }
    };
    let changes: Vec<Change> = (0..10_000).step_by(step).map(change).collect();
    store.commit(&changes, Durability::Buffered).unwrap();
    model.extend(changes.into_iter().map(|change| (change.key, change.value)));
}

fn try_get(store: &FjallStore, key: &[u8]) -> Result<Option<Bytes>, &'static str> {
    store.try_get(Space::Records, key).map(Result::unwrap).ok_or("would wait")
}

fn assert_holds(store: &FjallStore, model: &Model) {
    // Until recovered memtables are flushed, all reads go to the engine.
    until("the view is complete", || {
        store.tidy();
        try_get(store, b"\xff").is_ok()
    });
    for (key, value) in model {
        assert_eq!(&store.get(Space::Records, key).unwrap(), value, "{key:?}");
        assert_eq!(try_get(store, key).as_ref(), Ok(value), "{key:?}");
        assert_eq!(store.get(Space::Records, &[&key[..], &b"-"[..]].concat()).unwrap(), None);
    }
    let live = model.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
    let scan = |first| {
        let first = key(first);
        store.scan(Space::Records, &first[..first.len() - 1], b"", usize::MAX).unwrap().entries
    };
    assert!(live.eq((0..10_000).step_by(10).flat_map(scan)), "prefix scans differ");
}

fn until(claim: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < WAIT, "not true in time: {claim}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// For each table of records, whether its index and its filter are partitioned.
fn partitioning(store: &FjallStore) -> Vec<(bool, bool)> {
    let version = store.keyspace(Space::Records).tree.current_version();
    let regions = version.iter_tables().map(|table| table.regions);
    regions.map(|regions| (regions.index.is_some(), regions.filter_tli.is_some())).collect()
}

#[test]
fn reads_find_the_newest_version_in_memtables_and_every_kind_of_table() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (open(directory.path()), Model::new());
    write(&store, 1, &mut model);
    store.write_tables();
    store.keyspace(Space::Records).major_compact().unwrap();
    for step in [2, 3] {
        write(&store, step, &mut model);
        store.write_tables();
    }
    write(&store, 7, &mut model);
    assert_eq!(partitioning(&store), [(true, false), (true, false), (true, true)]);
    assert_holds(&store, &model);
    drop(store);
    assert_holds(&open(directory.path()), &model);
}

#[test]
fn a_read_is_declined_until_its_block_is_cached() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (open(directory.path()), Model::new());
    write(&store, 1, &mut model);
    store.write_tables();
    store.delay_reads(Duration::from_millis(20));
    assert!(try_get(&store, &key(1)).is_err());
    let start = Instant::now();
    assert_eq!(store.get(Space::Records, &key(1)).unwrap(), model[&key(1)]);
    assert!(start.elapsed() >= Duration::from_millis(20));
    assert_eq!(try_get(&store, &key(1)), Ok(model[&key(1)].clone()));
    assert!(try_get(&store, &key(5000)).is_err());
    assert_eq!(try_get(&store, &key(5000)[..48]), Ok(None), "the filter answers");
}

#[test]
fn a_block_in_the_page_cache_is_read_at_once_if_the_file_system_allows_it() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut model) = (open(directory.path()), Model::new());
    write(&store, 1, &mut model);
    store.write_tables();
    // This opens the table.
    store.get(Space::Records, &key(1)).unwrap();
    let version = std::fs::File::open(directory.path().join("version")).unwrap();
    let read = std::io::Read::read(&mut PageCache { file: &version, offset: 0 }, &mut [0]);
    let expected = read.ok().map(|_| model[&key(5000)].clone());
    assert_eq!(try_get(&store, &key(5000)).ok(), expected);
}

#[test]
fn only_large_data_blocks_are_copied_from_the_page_cache_into_the_block_cache() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    for (number, bytes) in [(1, 5 << 10), (2, 5 << 10), (3, 64 << 10)] {
        put(&store, key(number), vec![7; bytes].into());
    }
    store.write_tables();
    // This opens the table, and caches its index.
    store.get(Space::Records, &key(1)).unwrap();
    let has_page_cache = [2, 3].map(|number| try_get(&store, &key(number)).is_ok()) == [true; 2];
    // From here on, only the block cache answers at once.
    store.delay_reads(Duration::ZERO);
    let is_cached = [1, 2, 3].map(|number| try_get(&store, &key(number)).is_ok());
    assert_eq!(is_cached, [true, false, has_page_cache]);
}

#[test]
fn reads_do_not_wait_for_the_lock_that_compactions_hold_while_they_sync() {
    let directory = tempfile::tempdir().unwrap();
    let store = &open(directory.path());
    put(store, key(1), "flushed".into());
    store.write_tables();
    let (answer, answered) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let _held = store.keyspace(Space::Records).tree.get_version_history_lock();
        scope.spawn(move || {
            let cold = store.get(Space::Records, &key(1)).unwrap();
            answer.send((cold, try_get(store, &key(1)), store.space().unwrap().tables > 0))
        });
        let value = Some(Bytes::from("flushed"));
        assert_eq!(answered.recv_timeout(WAIT), Ok((value.clone(), Ok(value), true)));
    });
}

#[test]
fn a_memtable_that_the_view_has_not_seen_is_not_overlooked() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let records = store.keyspace(Space::Records);
    put(&store, key(1), "old".into());
    // Sealing through the tree starts no flush.
    records.tree.rotate_memtable().unwrap();
    records.insert(&key(1)[..], "new").unwrap();
    records.tree.rotate_memtable().unwrap();
    for _ in 0..2 {
        assert!(try_get(&store, &key(1)).is_err());
        assert_eq!(store.get(Space::Records, &key(1)).unwrap(), Some("new".into()));
        store.tidy();
    }
}

#[test]
fn reads_never_go_back_while_memtables_are_flushed_and_compacted() {
    const WRITES: u64 = 400;
    let directory = tempfile::tempdir().unwrap();
    let (store, committed) = (open_with_memtables(directory.path(), 8 << 10), AtomicU64::new(0));
    put(&store, key(1), "0".into());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 1..=WRITES {
                put(&store, key(1), number.to_string().into());
                committed.store(number, Ordering::SeqCst);
                put(&store, key(2), vec![0; 100].into());
            }
        });
        let mut seen = 0;
        while !writer.is_finished() {
            let least = seen.max(committed.load(Ordering::SeqCst));
            let value = try_get(&store, &key(1)).or_else(|_| store.get(Space::Records, &key(1)));
            seen = std::str::from_utf8(&value.unwrap().unwrap()).unwrap().parse().unwrap();
            assert!(seen >= least, "read {seen} after {least}");
            std::thread::yield_now();
        }
    });
    assert!(store.keyspace(Space::Records).tree.active_memtable().id > 20, "too few flushes");
}

#[test]
fn memtables_follow_their_budget_and_are_freed() {
    const BUDGET: u64 = 3 << 20;
    let directory = tempfile::tempdir().unwrap();
    let store = open_with_memtables(directory.path(), BUDGET);
    let mut memtables = Vec::new();
    for number in 0..200 {
        let active = store.keyspace(Space::Records).tree.active_memtable();
        assert!(active.size() < BUDGET / 3);
        memtables.push(Arc::downgrade(&active));
        drop(active);
        put(&store, key(number), vec![7; 64 << 10].into());
    }
    until("the first memtable is freed", || {
        put(&store, key(0), vec![7; 64 << 10].into());
        memtables[0].strong_count() == 0
    });
}

/// Creates an engine as the first release did.
fn create_old(directory: &Path) -> Model {
    let database = Database::builder(directory).open().unwrap();
    let options = || {
        KeyspaceCreateOptions::default()
            .max_memtable_size(16 << 20)
            .compaction_strategy(Arc::new(Leveled::default().with_table_target_size(16 << 20)))
            .manual_journal_persist(true)
    };
    let keyspaces = super::layout::KEYSPACES.map(|name| database.keyspace(name, options).unwrap());
    assert!(!layout::is_current(&keyspaces));
    let records = &keyspaces[0];
    let mut model = Model::new();
    for number in 0..10_000 {
        records.insert(&key(number)[..], "old").unwrap();
        model.insert(key(number), Some("old".into()));
        if number == 9_000 {
            records.rotate_memtable_and_wait().unwrap();
        }
    }
    model
}

#[test]
fn an_old_engine_keeps_its_data_and_gains_the_layout_as_its_tables_are_rewritten() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = create_old(directory.path());
    let store = open(directory.path());
    assert!(layout::is_current(&layout::SPACES.map(|space| store.keyspace(space).clone())));
    write(&store, 3, &mut model);
    store.write_tables();
    assert_eq!(partitioning(&store), [(true, false), (false, false)]);
    assert_holds(&store, &model);
    store.keyspace(Space::Records).major_compact().unwrap();
    assert_eq!(partitioning(&store), [(true, true)]);
    assert_holds(&store, &model);
}

#[test]
fn an_interrupted_upgrade_is_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let model = create_old(directory.path());
    let current = directory.path().join("keyspaces/0/current");
    let before = std::fs::read(&current).unwrap();
    layout::upgrade(directory.path()).unwrap();
    assert_ne!(std::fs::read(&current).unwrap(), before);
    // The last step is undone.
    std::fs::write(&current, before).unwrap();
    assert!(super::manifest::check(directory.path(), &[0, 1, 2, 3]).unwrap().is_none());
    let store = open(directory.path());
    assert!(layout::is_current(&layout::SPACES.map(|space| store.keyspace(space).clone())));
    assert_holds(&store, &model);
    drop(store);
    assert!(super::manifest::check(directory.path(), &[0, 1, 2, 3]).unwrap().is_none());
}
