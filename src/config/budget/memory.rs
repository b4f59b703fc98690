//! The memory budget, and how it is divided.

use crate::config::Storage;
use crate::config::cgroup::memory_limit;

/// The smallest `memory.budget`.
pub(in crate::config) const BUDGET_MIN: u64 = 128 << 20;
/// The largest automatic budget. Other memory is not wasted: reads use the page cache too.
const AUTO_MAX: u64 = 512 << 20;
/// What does not scale: the binary, the threads that every node has, Merkle trees and compaction
/// buffers.
const PROGRAM_BYTES: u64 = 32 << 20;
/// The memtables and caches are sized from the part of the budget above this.
const UNCACHED_BYTES: u64 = 64 << 20;
/// Three memtables of the engine's largest size. Larger ones would slow down recovery.
const MEMTABLES_MAX: u64 = 192 << 20;
/// The longest useful queue to the disk or to one peer. A longer one only adds latency.
const QUEUE_MAX: u64 = 64 << 20;
/// With many workers, the commit queue may grow until each has this much.
const WORKER_QUEUE_BYTES: u64 = 16 << 20;
/// Client writes in progress. A slow disk commits those of three nodes in about two seconds.
const WRITE_WINDOW_MAX: u64 = 8 << 20;

/// How much memory a node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Memory {
    /// Bytes of resident memory; none: derived from the limit of the process.
    pub budget: Option<u64>,
}

/// The parts of a budget, in bytes as their users count them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    pub(crate) memtables: u64,
    pub(crate) block_cache: u64,
    pub(crate) record_cache: u64,
    /// The queue to the disk, for all workers together.
    pub(super) commit_queue: u64,
    /// The queues and buffers of all peer connections together.
    pub(crate) peers: u64,
    /// The stacks and allocator pages of the threads that [`super::Threads`] counts.
    pub(super) threads: u64,
}

impl Memory {
    /// The budget in effect.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_within(memory_limit())
    }

    /// The shares when the caches are `"auto"`.
    pub(in crate::config) fn shares(&self) -> Shares {
        Shares::of(self.bytes())
    }

    pub(super) fn bytes_within(&self, limit: Option<u64>) -> u64 {
        let limit = limit.unwrap_or(u64::MAX);
        // A cgroup is also charged for the page cache and for sockets, so a quarter is left to them.
        let automatic = (limit / 4 * 3).min(AUTO_MAX);
        self.budget.unwrap_or(automatic).min(limit).max(BUDGET_MIN)
    }
}

impl Shares {
    pub(super) fn of(budget: u64) -> Self {
        let (part, sixteenth) = ((budget - UNCACHED_BYTES) / 14, budget / 16);
        let memtables = (4 * part).min(MEMTABLES_MAX);
        // The caches get what the memtables and the queue have no use for in a large budget.
        let record_cache = (9 * part - memtables - (2 * part).min(QUEUE_MAX)) / 3;
        Self {
            memtables,
            block_cache: 2 * record_cache,
            record_cache,
            commit_queue: (2 * sixteenth).min(QUEUE_MAX).max(sixteenth),
            // One stalled peer can take two thirds of it.
            peers: (3 * sixteenth).min(QUEUE_MAX / 2 * 3).max(sixteenth),
            threads: sixteenth,
        }
    }

    /// Applies the configured cache sizes and the threads' actual need. Both may exceed their
    /// shares, and the caches shrink as far as the total exceeds `limit`.
    pub(super) fn adjusted(self, storage: &Storage, threads: u64, limit: Option<u64>) -> Self {
        let others = Self { block_cache: 0, record_cache: 0, threads, ..self };
        let room = limit.unwrap_or(u64::MAX).saturating_sub(others.total()) / 5 * 4;
        // Without its filters and indexes in memory, a node is too slow to be of use.
        let room = u128::from(room.max(self.block_cache + self.record_cache));
        let wanted = u128::from(storage.cache) + u128::from(storage.record_cache);
        let fit = |bytes: u64| {
            u64::try_from(u128::from(bytes) * room / wanted.max(room)).unwrap_or(bytes)
        };
        Self { block_cache: fit(storage.cache), record_cache: fit(storage.record_cache), ..others }
    }

    /// The resident memory when every part is full. The allocator rounds the entries of memtables
    /// and caches up by as much as a quarter.
    pub(super) fn total(&self) -> u64 {
        let entries = self.memtables + self.block_cache + self.record_cache;
        PROGRAM_BYTES + entries + entries / 4 + self.commit_queue + self.peers + self.threads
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

    /// The client writes that a node runs at a time. A commit queue must hold those of three nodes.
    pub(crate) fn write_window(&self) -> u64 {
        (self.commit_queue / 4).min(WRITE_WINDOW_MAX)
    }
}
