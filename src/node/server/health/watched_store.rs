//! Tracks the reads that wait for the disk, so that one which hangs is noticed.
//!
//! A read is stalled while its thread completes no read system call. A long scan of a slow disk is
//! therefore not stalled, and a read that hangs is stalled however many others complete. Where the
//! kernel does not count those calls, a read is stalled for as long as it runs.
//!
//! `try_get` never waits for the disk, and the committer reports its own stalls, so neither is tracked here.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_base::{MemoryPart, SmallMap};
use coterie_protocol::model::RangeScan;
use coterie_store::{
    Change, DiskReserve, DiskSpace, Durability, FjallStore, Page, Space, Store, StoreError,
};

thread_local! {
    /// The file with this thread's I/O counters.
    static COUNTERS: Option<Arc<Path>> = counters_file().map(Arc::from);
}

/// A store whose reads are tracked.
pub(crate) struct WatchedStore<S = FjallStore> {
    store: Arc<S>,
    reads: Mutex<Reads>,
}

#[derive(Default)]
struct Reads {
    last_id: u64,
    /// At most one for each thread.
    running: SmallMap<u64, Read>,
}

struct Read {
    counters: Option<Arc<Path>>,
    /// The thread's read calls at the last check, if there was one.
    calls: Option<u64>,
    stalled: Duration,
}

/// Ends a read, even if it panics.
struct Running<'a>(&'a Mutex<Reads>, u64);

impl WatchedStore {
    pub(crate) fn cache_growth(&self) -> u64 {
        self.store.cache_growth()
    }

    pub(crate) fn memory(&self) -> Vec<MemoryPart> {
        self.store.memory()
    }
}

impl<S: Store> WatchedStore<S> {
    pub(crate) fn new(store: Arc<S>) -> Arc<Self> {
        Arc::new(Self { store, reads: Mutex::default() })
    }

    /// The longest stall of a running read. Call it once every `period`: it counts calls instead of
    /// time, so a process that was paused finds no stall.
    pub(crate) fn check(&self, period: Duration) -> Duration {
        let file = |(id, read): (&u64, &Read)| (*id, read.counters.clone());
        let files: Vec<_> = lock(&self.reads).running.iter().map(file).collect();
        let mut longest = Duration::ZERO;
        for (id, file) in files {
            let calls = file.and_then(|file| read_calls(&file)).unwrap_or(0);
            if let Some(read) = lock(&self.reads).running.get_mut(&id) {
                let is_stalled = read.calls.replace(calls) == Some(calls);
                read.stalled = if is_stalled { read.stalled + period } else { Duration::ZERO };
                longest = longest.max(read.stalled);
            }
        }
        longest
    }

    fn begin(&self) -> Running<'_> {
        let counters = COUNTERS.with(Clone::clone);
        let mut reads = lock(&self.reads);
        reads.last_id += 1;
        let id = reads.last_id;
        reads.running.insert(id, Read { counters, calls: None, stalled: Duration::ZERO });
        Running(&self.reads, id)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        lock(self.0).running.remove(&self.1);
    }
}

#[deny(clippy::missing_trait_methods, reason = "a wrapper must forward every method")]
impl<S: Store> Store for WatchedStore<S> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let _running = self.begin();
        self.store.get(space, key)
    }

    fn try_get(&self, space: Space, key: &[u8]) -> Option<Result<Option<Bytes>, StoreError>> {
        self.store.try_get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: &[u8],
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        let _running = self.begin();
        self.store.scan(space, prefix, after, bytes_max)
    }

    fn scan_range(&self, space: Space, scan: &RangeScan) -> Result<Page, StoreError> {
        let _running = self.begin();
        self.store.scan_range(space, scan)
    }

    fn occupied(&self, space: Space, prefixes: &[Bytes]) -> Result<Vec<Bytes>, StoreError> {
        let _running = self.begin();
        self.store.occupied(space, prefixes)
    }

    fn commit(&self, changes: &[Change], durability: Durability) -> Result<(), StoreError> {
        self.store.commit(changes, durability)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }

    fn tidy(&self) {
        self.store.tidy();
    }

    fn space(&self) -> Option<DiskSpace> {
        self.store.space()
    }

    fn reserve(&self) -> Option<DiskReserve> {
        self.store.reserve()
    }
}

fn counters_file() -> Option<PathBuf> {
    Some(Path::new("/proc").join(std::fs::read_link("/proc/thread-self").ok()?).join("io"))
}

fn read_calls(counters: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(counters).ok()?;
    text.lines().find_map(|line| line.strip_prefix("syscr: "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Each read of the key `disk` waits for [`Self::step`], reads a file, and waits again.
    struct Stepped(Barrier);

    impl Stepped {
        fn step(&self) {
            self.0.wait();
        }

        fn read(&self, key: &[u8]) {
            if key == b"disk" {
                (0..2).for_each(|_| self.step());
                std::fs::read("/dev/null").unwrap();
                (0..2).for_each(|_| self.step());
            }
        }
    }

    impl Store for Stepped {
        fn get(&self, _: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.read(key);
            Ok(None)
        }

        fn scan(&self, _: Space, prefix: &[u8], _: &[u8], _: usize) -> Result<Page, StoreError> {
            self.read(prefix);
            Ok(Page::default())
        }

        fn commit(&self, _: &[Change], _: Durability) -> Result<(), StoreError> {
            Ok(())
        }

        fn sync(&self) -> Result<(), StoreError> {
            Ok(())
        }
    }

    #[test]
    fn a_read_is_stalled_until_its_own_thread_makes_progress() {
        let reads: [fn(&dyn Store, &'static [u8]); 3] = [
            |store, key| drop(store.get(Space::Records, key)),
            |store, key| drop(store.scan(Space::Records, key, b"", 1)),
            |store, key| drop(store.occupied(Space::Records, &[key.into()])),
        ];
        let counts_calls = counters_file().and_then(|file| read_calls(&file)).is_some();
        for read in reads {
            let disk = Arc::new(Stepped(Barrier::new(2)));
            let store = WatchedStore::new(disk.clone());
            let stalls = std::thread::scope(|scope| {
                let check = || {
                    read(&*store, b"cached");
                    store.check(SECOND).as_secs()
                };
                scope.spawn(|| read(&*store, b"disk"));
                disk.step();
                let before = [check(), check(), check()];
                (0..2).for_each(|_| disk.step());
                let after = [check(), check()];
                disk.step();
                (before, after)
            });
            assert_eq!(stalls, ([0, 1, 2], if counts_calls { [0, 1] } else { [3, 4] }));
            assert_eq!(store.check(SECOND), Duration::ZERO);
        }
    }
}
