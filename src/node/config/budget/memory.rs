//! The memory budget, and how it is divided.

use crate::config::cgroup::Available;
use crate::config::sections::Storage;

/// The smallest `memory.budget`.
pub(in crate::config) const BUDGET_MIN: u64 = 128 << 20;
/// The automatic budget on a system that does not report its memory.
const AUTO_UNKNOWN: u64 = 512 << 20;
/// What does not scale: the binary, the threads that every node has, Merkle trees and compaction
/// buffers.
const PROGRAM_BYTES: u64 = 32 << 20;
/// The memtables are sized from the part of the budget above this.
const UNCACHED_BYTES: u64 = 64 << 20;
/// Three memtables of the engine's largest size. Larger ones would slow down recovery.
const MEMTABLES_MAX: u64 = 192 << 20;
/// The longest useful queue to the disk or to one peer. A longer one only adds latency.
const QUEUE_MAX: u64 = 64 << 20;
/// With many workers, the commit queue may grow until each has this much.
const WORKER_QUEUE_BYTES: u64 = 16 << 20;
/// The smallest queue for each of 64 workers, which is the most that a node runs.
const COMMIT_QUEUE_MAX: u64 = 512 << 20;
/// A mebibyte for each member of the largest cluster.
const PEERS_MAX: u64 = 1 << 30;
/// Enough for 256 request threads.
const THREADS_MAX: u64 = 512 << 20;
/// Filters and indexes take about 3 MiB for a million keys, so this serves a billion before it has to grow.
const BLOCK_CACHE_MAX: u64 = 4 << 30;
/// Over twenty million changes of short keys.
const RECENT_KEYS_MAX: u64 = 1 << 30;
/// The least that stays unassigned, for memory that the allocator has not returned yet.
const SPARE_MIN: u64 = 8 << 20;
/// Client writes in progress. A slow disk commits those of three nodes in about two seconds.
const WRITE_WINDOW_MAX: u64 = 8 << 20;

/// How much memory a node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Bytes of resident memory; none: derived from the memory that the process may use.
    pub budget: Option<u64>,
    /// `memory.nodes`.
    pub(in crate::config) nodes: u16,
    /// The nodes that the addresses show to be on this machine. It applies if `nodes` is 0.
    pub(in crate::config) local_nodes: u16,
}

/// The parts of a budget, in bytes as their users count them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    pub(crate) memtables: u64,
    pub(crate) block_cache: u64,
    pub(crate) record_cache: u64,
    /// The lists of recently changed keys, from which replicas catch up.
    pub(crate) recent_keys: u64,
    /// The queue to the disk, for all workers together.
    pub(super) commit_queue: u64,
    /// The queues and buffers of all peer connections together.
    pub peers: u64,
    /// The stacks and allocator pages of the threads that [`super::Threads`] counts.
    pub(super) threads: u64,
    /// What the Redis scripts that need much memory may allocate together. Few nodes run any, so nothing is set
    /// aside for them.
    pub(crate) scripts: usize,
}

impl Memory {
    /// The budget in effect.
    pub fn bytes(&self) -> u64 {
        self.bytes_within(Available::here())
    }

    /// The shares when the caches are `"auto"`.
    pub(in crate::config) fn shares(&self) -> Shares {
        Shares::of(self.bytes())
    }

    pub(super) fn bytes_within(&self, available: Available) -> u64 {
        let automatic = match available {
            Available::Machine(bytes) => bytes / 4,
            // A cgroup is also charged for the page cache and for sockets.
            Available::Cgroup(bytes) => bytes / 4 * 3,
            Available::Unknown => AUTO_UNKNOWN,
        };
        let nodes = if self.nodes == 0 { self.local_nodes.max(1) } else { self.nodes };
        let budget = self.budget.unwrap_or(automatic / u64::from(nodes));
        budget.min(available.bytes().unwrap_or(u64::MAX)).max(BUDGET_MIN)
    }
}

impl Shares {
    /// The record cache gets whatever the other parts leave.
    pub(super) fn of(budget: u64) -> Self {
        let sixteenth = budget / 16;
        let others = Self {
            memtables: ((budget - UNCACHED_BYTES) / 14 * 4).min(MEMTABLES_MAX),
            block_cache: sixteenth.min(BLOCK_CACHE_MAX),
            record_cache: 0,
            recent_keys: ((budget - UNCACHED_BYTES) / 32).min(RECENT_KEYS_MAX),
            commit_queue: (2 * sixteenth).min(QUEUE_MAX).max(sixteenth).min(COMMIT_QUEUE_MAX),
            // One stalled peer can take two thirds of it.
            peers: (3 * sixteenth).min(QUEUE_MAX / 2 * 3).max(sixteenth).min(PEERS_MAX),
            threads: sixteenth.min(THREADS_MAX),
            scripts: usize::try_from(budget / 8).unwrap_or(usize::MAX),
        };
        let spare = (budget / 64).max(SPARE_MIN);
        Self { record_cache: budget - others.total() - spare, ..others }
    }

    /// Applies the configured cache sizes and the threads' actual need. Both may exceed their
    /// shares, and the caches shrink as far as the total exceeds `limit`.
    pub(super) fn adjusted(self, storage: &Storage, threads: u64, limit: Option<u64>) -> Self {
        let others = Self { block_cache: 0, record_cache: 0, threads, ..self };
        let room = limit.unwrap_or(u64::MAX).saturating_sub(others.total());
        // Without its filters and indexes in memory, a node is too slow to be of use.
        let room = room.max(resident(self.block_cache) + self.record_cache);
        let (cache, mut record_cache) = (storage.cache, storage.record_cache);
        if record_cache == self.record_cache {
            // An automatic record cache makes way for a configured block cache.
            let both = resident(self.block_cache) + record_cache;
            record_cache =
                both.saturating_sub(resident(cache)).clamp(record_cache / 8, record_cache);
        }
        // This is `resident` of the block cache, in a type that cannot overflow. Both caches shrink by one factor.
        let wanted = (u128::from(cache) * 5).div_ceil(4) + u128::from(record_cache);
        let room = u128::from(room);
        let fit = |bytes: u64| {
            u64::try_from(u128::from(bytes) * room / wanted.max(room)).unwrap_or(bytes)
        };
        Self { block_cache: fit(cache), record_cache: fit(record_cache), ..others }
    }

    /// The resident memory when every part is full. The record cache counts its own overhead.
    pub(super) fn total(&self) -> u64 {
        let engine = resident(self.memtables) + resident(self.block_cache);
        let workers = self.record_cache + self.recent_keys + self.commit_queue;
        PROGRAM_BYTES + engine + workers + self.peers + self.threads
    }

    /// What the block cache may take from the record cache, when filters and indexes outgrow it. The rest is for
    /// the hottest records. If the size of either is configured, both keep theirs.
    pub(crate) fn block_cache_growth_max(&self, memory: &Memory) -> u64 {
        let auto = memory.shares();
        let is_auto =
            (self.block_cache, self.record_cache) == (auto.block_cache, auto.record_cache);
        if is_auto { self.record_cache / 5 * 3 } else { 0 }
    }

    /// The size of the record cache once the block cache has grown by so many bytes.
    pub(crate) fn record_cache_after(&self, growth: u64) -> u64 {
        self.record_cache.saturating_sub(resident(growth))
    }

    /// The part of the commit queue that each of `workers` may fill.
    pub(crate) fn commit_queue_each(&self, workers: usize) -> u64 {
        let workers = workers as u64;
        self.commit_queue.min(QUEUE_MAX.max(workers * WORKER_QUEUE_BYTES)) / workers
    }

    /// The most that is queued for one peer.
    pub(crate) fn peer_queue(&self) -> u64 {
        self.peers.min(QUEUE_MAX)
    }

    /// The memory for the requests and responses of clients. It overlaps the two queues, which hold the
    /// copies of their writes. It always has room to receive, copy and read the largest record.
    pub(crate) fn request_pool(&self, record_bytes: usize) -> usize {
        let bytes = (self.commit_queue + self.peers) * 4 / 5;
        usize::try_from(bytes).unwrap_or(usize::MAX).max(4 * record_bytes)
    }

    /// The client writes that a node runs at a time. A commit queue must hold those of three nodes.
    pub(crate) fn write_window(&self) -> u64 {
        (self.commit_queue / 4).min(WRITE_WINDOW_MAX)
    }
}

/// The memory that `bytes` of the engine's entries take. The allocator rounds them up by as much as
/// a quarter.
fn resident(bytes: u64) -> u64 {
    bytes.saturating_add(bytes.div_ceil(4))
}
