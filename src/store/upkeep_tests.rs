//! Flushes, probes and journals of the engine on disk.

use std::sync::Arc;

use super::*;

#[test]
fn a_memtable_is_freed_by_tidying_and_not_under_the_lock_that_reads_take() {
    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
    let store = FjallStore::open(&directory.path().join("engine"), &options).unwrap();
    let records = store.keyspace(Space::Records);
    let write_a_table = || {
        let memtable = Arc::downgrade(&records.tree.active_memtable());
        records.insert("k", "v").unwrap();
        records.rotate_memtable_and_wait().unwrap();
        memtable
    };
    // A compaction would refresh the view.
    let no_compaction = store.trees.take_turn();
    let (seen, unseen) = (write_a_table(), write_a_table());
    // The view and the store each have a handle.
    let is_done = || unseen.strong_count() == 0 && seen.strong_count() <= 2;
    (0..100).take_while(|_| !is_done()).for_each(|_| drop(write_a_table()));
    assert_eq!((seen.strong_count(), unseen.strong_count()), (2, 0));
    drop(no_compaction);
    for _ in (0..3000).take_while(|_| seen.strong_count() > 0) {
        store.tidy();
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(seen.strong_count(), 0);
}

#[test]
fn the_commit_that_fills_a_small_memtable_seals_it() {
    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
    let store = FjallStore::open(&directory.path().join("engine"), &options).unwrap();
    for space in [Space::Hints, Space::Meta] {
        let change = Change { space, key: "k".into(), value: Some(vec![7; 5 << 20].into()) };
        store.commit(&[change], Durability::Buffered).unwrap();
        assert_eq!(store.keyspace(space).tree.active_memtable().size(), 0);
    }
}

#[test]
fn occupied_prefixes_are_those_that_the_engine_finds_and_perhaps_removed_ones() {
    use rand::{RngExt, SeedableRng};

    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
    let open = || FjallStore::open(&directory.path().join("engine"), &options).unwrap();
    let (mut store, mut rng) = (open(), rand::rngs::ChaCha8Rng::seed_from_u64(1));
    let prefixes: Vec<Bytes> = (0..1_000).map(|it| format!("{it:03}").into()).collect();
    let mut touched = FxHashSet::default();
    for step in 0..40 {
        let value = Bytes::from(vec![7; [10, 1_000, 5_000][step / 4 % 3]]);
        let mut change = || {
            let key = Bytes::from(format!("{:03}/", rng.random_range(0..1_000)));
            touched.insert(key.slice(..3));
            let value = (step < 12 || rng.random_ratio(3, 4)).then(|| value.clone());
            Change { space: Space::Records, key, value }
        };
        let changes: Vec<Change> = (0..25).map(|_| change()).collect();
        store.commit(&changes, Durability::Buffered).unwrap();
        match step % 10 {
            1 | 3 => store.write_tables(),
            // The flush runs beside the next probe.
            5 => _ = store.keyspace(Space::Records).rotate_memtable().unwrap(),
            7 => store.keyspace(Space::Records).major_compact().unwrap(),
            9 => {
                drop(store);
                store = open();
            }
            _ => {}
        }
        let found = store.occupied(Space::Records, &prefixes).unwrap();
        let live = scan_each(&store, Space::Records, &prefixes).unwrap();
        assert!(live.iter().all(|it| found.binary_search(it).is_ok()), "step {step}");
        assert!(found.iter().all(|it| touched.contains(it)), "step {step}");
    }
}

#[test]
fn a_restart_does_not_load_what_was_deleted_and_compacted() {
    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
    let open = || FjallStore::open(&directory.path().join("engine"), &options).unwrap();
    let store = open();
    for value in [Some("of a write".into()), None] {
        let change = Change { space: Space::Hints, key: "hint".into(), value };
        store.commit(&[change], Durability::Buffered).unwrap();
    }
    store.tidy();
    store.write_tables();
    store.keyspace(Space::Hints).major_compact().unwrap();
    store.tidy();
    store.trees.flush(store.keyspace(Space::Hints)).unwrap();
    drop(store);
    assert_eq!(open().trees.usage().unflushed, 0);
}

/// A keyspace without tables would make the engine keep every journal, until the disk is full.
#[test]
fn old_journals_are_deleted_even_if_the_hints_have_no_table() {
    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
    let store = FjallStore::open(&directory.path().join("engine"), &options).unwrap();
    let commit = |space, key: String, value: Option<Bytes>| {
        let change = Change { space, key: key.into(), value };
        store.commit(&[change], Durability::Buffered).unwrap();
    };
    commit(Space::Hints, "hint".into(), Some("of a write".into()));
    commit(Space::Hints, "hint".into(), None);
    store.write_tables();
    let hints = store.keyspace(Space::Hints);
    hints.major_compact().unwrap();
    assert_eq!(hints.tree.get_highest_persisted_seqno(), None, "there is a table of hints");
    let value = Bytes::from(vec![7; 1 << 20]);
    let mut least = usize::MAX;
    for number in 0..700 {
        commit(Space::Records, format!("{number:03}"), Some(value.clone()));
        store.tidy();
        if number >= 500 {
            least = least.min(store.trees.database.journal_count());
        }
    }
    assert!(least <= JOURNALS_MAX, "{least} journals are kept");
}
