//! How many threads a node runs.
//!
//! These threads exist on every node, and count as part of the program:
//!
//! | Threads | Work |
//! |---|---|
//! | `main`, `log`, `gossip`, `directory` | Startup, logs, the control core, the check of the data directory |
//! | The engine's flusher, `commit`, `mark`, `compact`, `reclaim`, `disposal` | The store |
//! | `security`, `parent`, 2 for DNS | Only if they are needed |
//! | [`Threads::ADMIN`], [`Threads::ADMIN_BLOCKING`] | The admin port |

use coterie_base::LANES;

use super::machine::Machine;
use super::memory::Shares;

/// On up to this many CPUs, one thread serves requests. The committer, gossip and the engine keep
/// the others busy, and a multi-threaded runtime costs more than it gains.
const CPUS_FOR_ONE: usize = 2;
/// A few scans keep any disk busy, and more would only hold more pages in memory.
const SCANNERS_MAX: usize = 8;
/// The smallest commit queue of a worker: several values of the default size limit.
const WORKER_QUEUE_MIN: u64 = 8 << 20;

/// Estimates of the stack and the allocator pages that a thread keeps resident.
const REQUEST_THREAD_BYTES: u64 = 1 << 20;
const READER_BYTES: u64 = 128 << 10;
const SCANNER_BYTES: u64 = 512 << 10;

/// The sizes of the thread pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threads {
    /// Threads that serve requests.
    pub requests: usize,
    /// The workers that those threads share: a power of two.
    pub workers: usize,
    /// Threads for point reads that wait for the disk.
    pub(crate) readers: usize,
    /// Threads for scans.
    pub(crate) scanners: usize,
}

impl Threads {
    /// Enough for 32,000 reads a second from a disk that takes a millisecond.
    pub(crate) const READERS_MAX: usize = 32;
    /// Threads that serve the admin port. With two, a slow page does not delay a probe.
    pub(crate) const ADMIN: usize = 2;
    /// Threads on which the admin port, the store's upkeep and exporters wait for the disk or DNS.
    pub(crate) const ADMIN_BLOCKING: usize = 4;

    /// `configured` is `runtime.threads`. Request threads get half of the threads' memory, and each
    /// pool a quarter. A thread that reads from disk also holds a file open.
    pub(super) fn of(configured: usize, machine: Machine, shares: &Shares) -> Self {
        let count = |bytes: u64, each: u64| usize::try_from(bytes / each).unwrap_or(usize::MAX);
        let requests = match configured {
            0 if machine.cpus <= CPUS_FOR_ONE => 1,
            0 => machine.cpus.min(count(shares.threads / 2, REQUEST_THREAD_BYTES)),
            configured => configured,
        };
        // Each worker needs a commit queue and a lane, which is a group of partitions. That bounds their number, which
        // is rounded down to a power of two.
        let queues = count(shares.commit_queue, WORKER_QUEUE_MIN).min(usize::from(LANES));
        let readers = count(shares.threads / 4, READER_BYTES).min(machine.open_files / 32);
        let scanners = count(shares.threads / 4, SCANNER_BYTES).min(machine.open_files / 64);
        Self {
            requests,
            workers: requests.next_power_of_two().min(1 << queues.ilog2()),
            readers: readers.clamp(1, Self::READERS_MAX),
            scanners: scanners.clamp(1, SCANNERS_MAX),
        }
    }

    /// The memory that these threads take.
    pub(super) fn bytes(&self) -> u64 {
        self.requests as u64 * REQUEST_THREAD_BYTES
            + self.readers as u64 * READER_BYTES
            + self.scanners as u64 * SCANNER_BYTES
    }
}
