//! Range reads through the store: what they return, and how many entries they step over.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use coterie_protocol::model::{Direction, RangeScan};
use fjall::AbstractTree as _;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::testing::{MIB, Volume};
use crate::{Change, Durability, Space, Store as _};

const DIRECTIONS: [Direction; 2] = [Direction::Forward, Direction::Backward];

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

pub fn count_step() {
    STEPS.set(STEPS.get() + 1);
}

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn write(volume: &Volume, writes: impl IntoIterator<Item = (u32, Option<u32>)>) {
    let change = |(at, value): (u32, Option<u32>)| Change {
        space: Space::Records,
        key: key(at),
        value: value.map(key),
    };
    let changes: Vec<Change> = writes.into_iter().map(change).collect();
    volume.store.commit(&changes, Durability::Buffered).unwrap();
}

fn scan(start: u32, end: u32, direction: Direction, count_max: u32) -> RangeScan {
    RangeScan { keys: key(start)..key(end), direction, count_max, bytes_max: u32::MAX }
}

/// The entries of a page, and the number of steps that it took.
fn read(volume: &Volume, direction: Direction, count: u32) -> (Vec<(Bytes, Bytes)>, u64) {
    STEPS.set(0);
    let page = volume.store.scan_range(Space::Records, &scan(0, u32::MAX, direction, count));
    (page.unwrap().entries, STEPS.get())
}

#[test]
fn old_versions_are_not_stepped_over_in_a_memtable_or_in_a_table() {
    let volume = Volume::new(1_000 * MIB);
    // It makes the flush keep every version.
    let _snapshot = volume.store.trees().database.snapshot();
    let _no_compaction = volume.store.trees().take_turn();
    for round in 1..=2_000 {
        write(&volume, (250..270).map(|at| (at, Some(round))));
    }
    for is_flushed in [false, true] {
        if is_flushed {
            volume.store.write_tables();
            assert_eq!(volume.records().tree.approximate_len(), 40_000);
        }
        for direction in DIRECTIONS {
            let (entries, steps) = read(&volume, direction, 100);
            assert!(entries.len() == 20 && entries.iter().all(|it| it.1 == key(2_000)));
            assert!((20..=200).contains(&steps), "{steps} steps");
        }
    }
}

#[test]
fn only_the_first_read_of_a_used_queue_steps_over_its_delete_markers() {
    for direction in DIRECTIONS {
        let volume = Volume::new(1_000 * MIB);
        let _no_compaction = volume.store.trees().take_turn();
        let item = |at: u32| if direction == Direction::Forward { at } else { 100_000 - at };
        write(&volume, (0..30_000).map(|at| (item(at), Some(0))));
        volume.store.write_tables();
        write(&volume, (0..20_000).map(|at| (item(at), None)));
        assert!(read(&volume, direction, 5).1 > 40_000);
        for head in (20_000..25_000).step_by(5) {
            let (entries, steps) = read(&volume, direction, 5);
            assert_eq!(entries[0].0, key(item(head)));
            assert!(steps < 120, "{steps} steps at item {head}");
            write(&volume, (head..head + 5).map(|at| (item(at), None)));
        }
        // A delayed write lands among the markers.
        write(&volume, [(item(10_000), Some(1))]);
        let (entries, steps) = read(&volume, direction, 1);
        assert!(entries == [(key(item(10_000)), key(1))] && steps < 150, "{steps} steps");
    }
}

#[test]
fn a_range_may_start_at_the_empty_key() {
    let volume = Volume::new(1_000 * MIB);
    write(&volume, [(1, Some(2))]);
    let scan = RangeScan { keys: Bytes::new()..key(9), ..scan(0, 0, Direction::Forward, 9) };
    assert_eq!(volume.store.scan_range(Space::Records, &scan).unwrap().entries, [(key(1), key(2))]);
}

#[test]
fn pages_match_a_model_through_overwrites_removals_flushes_and_restarts() {
    const KEYS: u32 = 1_500;
    let (mut volume, mut model) = (Volume::new(1_000 * MIB), BTreeMap::new());
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    for step in 0..1_500 {
        let first = rng.random_range(0..KEYS);
        let (count, repeats, value) = match rng.random_range(0..6) {
            0 => (rng.random_range(1..200), 1, Some(step)),
            1 | 2 => (rng.random_range(1..400), 1, None),
            3 => (3, rng.random_range(5..15), rng.random_ratio(3, 4).then_some(step)),
            _ => (1, 1, Some(step)),
        };
        for older in (0..repeats).rev() {
            write(&volume, (first..first + count).map(|at| (at, value.map(|it| it + older))));
        }
        for at in first..first + count {
            match value {
                Some(value) => model.insert(key(at), key(value)),
                None => model.remove(&key(at)),
            };
        }
        match step % 500 {
            100 | 150 | 200 | 400 => volume.store.write_tables(),
            499 => volume = volume.reopen(),
            _ => {}
        }
        let (start, direction) = (rng.random_range(0..KEYS), DIRECTIONS[step as usize % 2]);
        let end = start + rng.random_range(0..KEYS);
        let scan = scan(start, end, direction, rng.random_range(1..100));
        let all = model.range(scan.keys.clone()).map(|(key, value)| (key.clone(), value.clone()));
        let page = volume.store.scan_range(Space::Records, &scan).unwrap();
        assert_eq!(page, scan.page_of(all), "step {step}");
    }
}

#[test]
#[ignore = "soak: 20,000 commits beside two busy readers"]
fn a_concurrent_read_sees_each_batch_atomically_and_misses_none() {
    let volume = Volume::new(1_000 * MIB);
    write(&volume, (0..2_000).map(|at| (at, (at == 0).then_some(0))));
    let (committed, is_done) = (AtomicU32::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for direction in DIRECTIONS {
            let (volume, committed, is_done) = (&volume, &committed, &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::SeqCst) {
                    let at_least = key(committed.load(Ordering::SeqCst));
                    let (entries, _) = read(volume, direction, 10);
                    assert!(entries.len() == 1 && entries[0].1 >= at_least, "{entries:?}");
                }
            });
        }
        // The only value moves through the markers.
        let place = |round: u32| round * 77 % 2_000;
        for round in 1..20_000 {
            write(&volume, [(place(round - 1), None), (place(round), Some(round))]);
            committed.store(round, Ordering::SeqCst);
        }
        is_done.store(true, Ordering::SeqCst);
    });
}
