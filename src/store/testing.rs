//! A store on a simulated small volume, for the tests of compaction and reclaiming.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::sync::lock;
use fjall::Keyspace;
use rand::rngs::ChaCha8Rng;
use rand::{Rng as _, SeedableRng as _};

use super::{Change, Durability, FjallStore, Space, Store as _, StoreError, StoreOptions};

pub const MIB: u64 = 1 << 20;
/// The smallest reserve, which makes tables of 1 MiB.
pub const MIN_FREE: u64 = 32 * MIB;
const PATIENCE: Duration = Duration::from_secs(120);

/// The size of each simulated volume, by the engine's directory.
static CAPACITIES: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

pub struct Volume {
    pub store: FjallStore,
    /// The size and the seed of each key's value.
    model: Mutex<BTreeMap<u32, (usize, u64)>>,
    directory: tempfile::TempDir,
}

impl Volume {
    pub fn new(capacity: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        lock(&CAPACITIES).insert(directory.path().into(), capacity);
        Self { store: open(directory.path()), model: Mutex::default(), directory }
    }

    /// Like [`Self::new`], with large values separated.
    pub fn separating(capacity: u64) -> Self {
        let volume = Self::new(capacity);
        super::values::create_keyspace(volume.store.trees()).unwrap();
        volume
    }

    pub fn reopen(self) -> Self {
        let Self { store, model, directory } = self;
        drop(store);
        Self { store: open(directory.path()), model, directory }
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn records(&self) -> &Keyspace {
        self.store.keyspace(Space::Records)
    }

    /// Changes the capacity so that this much is free, as another program would. Returns the capacity.
    pub fn leave_free(&self, bytes: u64) -> u64 {
        let capacity = allocated(self.path()) + bytes;
        lock(&CAPACITIES).insert(self.path().into(), capacity);
        capacity
    }

    /// Shrinks the ballast after a flush, so that it cannot free space later.
    pub fn trim_ballast(&self) {
        let (trees, start) = (self.store.trees(), Instant::now());
        // The engine counts a memtable for a moment after its flush.
        while trees.usage().unflushed > MIB {
            assert!(start.elapsed() < PATIENCE, "the memtables were not flushed");
            std::thread::sleep(Duration::from_millis(1));
        }
        trees.disk.fit_ballast(trees.usage());
    }

    /// The bytes of the records' files, listed or not.
    pub fn table_files(&self) -> u64 {
        allocated(&self.records().path().join("tables"))
    }

    /// The bytes of the blob files, listed or not.
    pub fn blob_bytes(&self) -> u64 {
        allocated(&self.store.trees().values().unwrap().path().join("blobs"))
    }

    /// Writes values that do not compress, in one batch.
    pub fn put(
        &self,
        numbers: impl Iterator<Item = u32>,
        bytes: usize,
        seed: u64,
    ) -> Result<(), StoreError> {
        self.commit(numbers.map(|number| (number, Some((bytes, seed)))).collect())
    }

    /// Writes the keys below `count` in batches of about 256 KiB, and flushes them.
    pub fn load(&self, count: u32, bytes: usize) {
        let numbers: Vec<u32> = (0..count).collect();
        for batch in numbers.chunks((256_usize << 10).div_ceil(bytes)) {
            self.put(batch.iter().copied(), bytes, 0).unwrap();
        }
        self.store.write_tables();
    }

    pub fn remove(&self, numbers: impl Iterator<Item = u32>) {
        self.commit(numbers.map(|number| (number, None)).collect()).unwrap();
    }

    fn commit(&self, writes: Vec<(u32, Option<(usize, u64)>)>) -> Result<(), StoreError> {
        let change = |&(number, it): &(u32, Option<_>)| Change {
            space: Space::Records,
            key: key(number),
            value: it.map(|it| value(number, it)),
        };
        let mut model = lock(&self.model);
        self.store.commit(&writes.iter().map(change).collect::<Vec<_>>(), Durability::Buffered)?;
        for (number, it) in writes {
            match it {
                Some(it) => model.insert(number, it),
                None => model.remove(&number),
            };
        }
        Ok(())
    }

    pub fn assert_reads(&self, number: u32) {
        let model = lock(&self.model);
        let expected = model.get(&number).map(|it| value(number, *it));
        assert!(self.store.get(Space::Records, &key(number)).unwrap() == expected, "key {number}");
    }

    /// Compares a scan, and point reads of the keys below `count`, with what was written.
    pub fn assert_intact(&self, count: u32) {
        (0..count).for_each(|number| self.assert_reads(number));
        let model = lock(&self.model);
        let expected: BTreeMap<_, _> =
            model.iter().map(|(at, it)| (key(*at), value(*at, *it))).collect();
        let found = self.store.scan(Space::Records, b"", b"", usize::MAX).unwrap().entries;
        assert!(found.into_iter().eq(expected), "a scan differs");
    }

    /// Lets the store work by itself until the claim holds.
    pub fn until(&self, claim: &str, holds: impl Fn() -> bool) {
        let start = Instant::now();
        while !holds() {
            assert!(start.elapsed() < PATIENCE, "not true in time: {claim}");
            self.store.tidy();
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The highest value of `measure` while `work` runs.
pub fn peak(measure: impl Fn() -> u64 + Sync, work: impl FnOnce()) -> u64 {
    struct Done<'a>(&'a AtomicBool);
    impl Drop for Done<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = measure();
            while !is_done.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(2));
                // Files change while they are added up, so a peak counts only if it is seen twice.
                peak = peak.max(measure().min(measure()));
            }
            peak
        });
        let done = Done(&is_done);
        work();
        drop(done);
        sampler.join().unwrap()
    })
}

fn open(directory: &Path) -> FjallStore {
    FjallStore::open(directory, &StoreOptions { cache_bytes: 4 << 20, min_free: MIN_FREE }).unwrap()
}

/// Consecutive numbers are far apart, like the keys of a hash ring.
pub fn key(number: u32) -> Bytes {
    format!("{:08x}", number.wrapping_mul(0x9e37_79b1)).into()
}

fn value(number: u32, (bytes, seed): (usize, u64)) -> Bytes {
    let mut value = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(seed << 32 | u64::from(number)).fill_bytes(&mut value);
    value.into()
}

/// Bytes that do not compress.
pub fn noise(number: u32, bytes: usize) -> Vec<u8> {
    value(number, (bytes, 0)).into()
}

/// The free space of a simulated volume.
pub fn free_bytes(directory: &Path) -> Option<u64> {
    let capacity = *lock(&CAPACITIES).get(directory)?;
    Some(capacity.saturating_sub(allocated(directory)))
}

pub use super::space::allocated;
