//! What reads return among values of every size, and which blocks they load.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_protocol::model::{Direction, RangeScan};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

#[cfg(target_os = "linux")]
use super::fjall::{FjallStore, Resources, StoreOptions};
use super::testing::{MIB, Volume, noise};
use super::{Change, Durability, Space, Store as _};

/// The test store's block cache has no room for one.
const LARGE: usize = 1_000_000;

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn write(volume: &Volume, number: u32, value: Option<Bytes>) {
    let change = Change { space: Space::Records, key: key(number), value };
    volume.store.commit(&[change], Durability::Buffered).unwrap();
}

/// A store whose tables have these values, and whose cache is empty.
fn stored(values: impl Iterator<Item = (u32, usize)>) -> Volume {
    let volume = Volume::new(10_000 * MIB);
    values.for_each(|(number, bytes)| write(&volume, number, Some(noise(number, bytes).into())));
    volume.store.write_tables();
    volume.reopen()
}

#[cfg(target_os = "linux")]
fn io_count(name: &str) -> usize {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.split_whitespace().skip_while(|it| *it != name).nth(1).unwrap().parse().unwrap()
}

/// How many large values' worth this thread reads from files.
#[cfg(target_os = "linux")]
fn loads(work: impl FnOnce()) -> usize {
    let before = io_count("rchar:");
    work();
    (io_count("rchar:") - before) / LARGE
}

/// Reads a range in pages of 256 KiB, and returns the number of its entries.
fn count(volume: &Volume, start: u32, end: u32, direction: Direction) -> usize {
    let keys = key(start)..key(end);
    let (mut scan, mut count) =
        (RangeScan { keys, direction, count_max: u32::MAX, bytes_max: 256 << 10 }, 0);
    loop {
        let page = volume.store.scan_range(Space::Records, &scan).unwrap();
        count += page.entries.len();
        match page.entries.last().filter(|_| !page.done) {
            Some((last, _)) => {
                scan.skip_through(&coterie_base::Key::new(last.clone()).unwrap());
            }
            None => return count,
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn small_reads_load_a_large_neighbour_only_once() {
    let is_small = |number: &u32| number % 100 != 99;
    let volume = stored((0..1_000).map(|it| (it, if is_small(&it) { 10 } else { LARGE })));
    let small = || (0..1_000).filter(is_small);
    let scans = |direction| {
        small().for_each(|at| assert_eq!(count(&volume, at, at + 1, direction), 1));
    };
    assert_eq!(loads(|| scans(Direction::Forward)), 10);
    assert_eq!(loads(|| scans(Direction::Backward)), 0);
    let get = |at| volume.store.get(Space::Records, &key(at)).unwrap().unwrap();
    assert_eq!(loads(|| small().for_each(|at| assert_eq!(get(at), noise(at, 10)))), 0);
    assert_eq!(loads(|| assert_eq!(count(&volume, 0, 1_000, Direction::Forward), 1_000)), 10);
    assert_eq!(loads(|| assert_eq!(get(599), noise(599, LARGE))), 1);
}

#[test]
#[cfg(target_os = "linux")]
fn a_scan_of_large_values_loads_each_once_and_a_gap_loads_none() {
    let volume = stored((0..20).map(|it| (10 * it, LARGE)));
    for direction in [Direction::Forward, Direction::Backward] {
        assert_eq!(loads(|| assert_eq!(count(&volume, 11, 19, direction), 0)), 0);
        assert_eq!(loads(|| assert_eq!(count(&volume, 0, 200, direction), 20)), 20);
    }
}

#[test]
fn reads_match_a_model_while_values_change_their_size() {
    const KEYS: u32 = 120;
    let (mut volume, mut model) = (Volume::new(1_000 * MIB), BTreeMap::new());
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    for step in 0..2_000 {
        // It makes flushes keep every version.
        let snapshot = volume.store.trees().database.snapshot();
        let number = rng.random_range(0..KEYS);
        for version in 0..rng.random_range(1..3) {
            // Some flushes have only large values. Those of zeros are small on disk.
            let value: Option<Bytes> =
                match rng.random_range(0..if step % 400 < 50 { 1 } else { 6 }) {
                    0 => Some(noise(step + version, 20_000).into()),
                    1 => Some(vec![0; 30_000 + step as usize].into()),
                    2 => None,
                    _ => Some(noise(step, rng.random_range(0..300)).into()),
                };
            write(&volume, number, value.clone());
            model.remove(&key(number));
            model.extend(value.map(|value| (key(number), value)));
        }
        if step % 50 == 49 {
            volume.store.write_tables();
        }
        drop(snapshot);
        if step % 700 == 699 {
            volume = volume.reopen();
        }
        let (start, direction) = (
            rng.random_range(0..KEYS),
            [Direction::Forward, Direction::Backward][step as usize % 2],
        );
        let keys = key(start)..key(start + rng.random_range(1..30));
        let scan =
            RangeScan { keys, direction, count_max: rng.random_range(1..20), bytes_max: u32::MAX };
        let all = model.range(scan.keys.clone()).map(|(key, value)| (key.clone(), value.clone()));
        let page = volume.store.scan_range(Space::Records, &scan).unwrap();
        assert!(page == scan.page_of(all), "step {step}");
        let found = volume.store.get(Space::Records, &key(start)).unwrap();
        assert!(found.as_ref() == model.get(&key(start)), "step {step}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn the_cache_grows_until_a_miss_reads_only_its_data_block() {
    const KEYS: u32 = 40_000;
    let long = |number: u32| Bytes::from(key(number.reverse_bits()).repeat(25));
    let reads_per_get = |cache_growth_max| {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { cache_bytes: 64 << 10, min_free: 0 };
        let resources = Resources { cache_growth_max, ..Resources::default() };
        let store =
            FjallStore::open_with(&directory.path().join("e"), &options, resources).unwrap();
        for number in 0..KEYS {
            let change = Change {
                space: Space::Records,
                key: long(number),
                value: Some(noise(number, 500).into()),
            };
            store.commit(&[change], Durability::Buffered).unwrap();
            if number % (KEYS / 4) == KEYS / 4 - 1 {
                store.write_tables();
            }
        }
        store.tidy();
        let get_all = || {
            (0..KEYS)
                .for_each(|at| assert!(store.get(Space::Records, &long(at)).unwrap().is_some()));
        };
        get_all();
        let before = io_count("syscr:");
        get_all();
        ((io_count("syscr:") - before) as f64 / f64::from(KEYS), store.cache_growth())
    };
    let ((fixed, none), (grown, growth)) = (reads_per_get(0), reads_per_get(64 * MIB));
    assert!(none == 0 && fixed > 1.5, "{fixed} reads");
    assert!((1..2 * MIB).contains(&growth) && grown < 1.05, "{grown} reads with {growth} bytes");
}
