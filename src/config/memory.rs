//! The memory budget, and how it is divided.

use super::cgroup::memory_limit;

/// The smallest `memory.budget`.
pub(super) const BUDGET_MIN: u64 = 128 << 20;
/// The largest automatic budget. Other memory is not wasted: reads use the page cache too.
const AUTO_MAX: u64 = 512 << 20;
/// What does not scale: the binary, stacks, Merkle trees, connections and compaction buffers.
const FIXED_BYTES: u64 = 64 << 20;
/// Three memtables of the engine's largest size. Larger ones would slow down recovery.
const MEMTABLES_MAX: u64 = 192 << 20;
/// A queue must hold the writes that three nodes admit at a time. A long one only adds latency.
const QUEUE_MIN: u64 = 32 << 20;
const QUEUE_MAX: u64 = 64 << 20;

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
    /// The bound of the queue to the disk, and of each queue to a peer.
    pub(crate) queue: u64,
}

impl Memory {
    /// The budget in effect.
    pub(crate) fn bytes(&self) -> u64 {
        self.budget.unwrap_or_else(|| automatic(memory_limit()))
    }

    /// The memory that the process may use, if the budget exceeds it.
    pub(crate) fn exceeded_limit(&self) -> Option<u64> {
        memory_limit().filter(|limit| *limit < self.bytes())
    }

    /// Assigns nine fourteenths of what scales. The rest is for the allocator, which rounds sizes up
    /// by as much as a quarter, and for network buffers.
    pub(crate) fn shares(&self) -> Shares {
        let part = (self.bytes().max(BUDGET_MIN) - FIXED_BYTES) / 14;
        let (memtables, queue) = ((4 * part).min(MEMTABLES_MAX), (2 * part).min(QUEUE_MAX));
        let record_cache = (9 * part - memtables - queue) / 3;
        let (block_cache, queue) = (2 * record_cache, queue.max(QUEUE_MIN));
        Shares { memtables, block_cache, record_cache, queue }
    }
}

/// A cgroup is also charged for the page cache and for sockets, so a quarter is left to them.
fn automatic(limit: Option<u64>) -> u64 {
    limit.map_or(AUTO_MAX, |limit| (limit / 4 * 3).clamp(BUDGET_MIN, AUTO_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_automatic_budget_stays_below_the_limit() {
        let budget = |mebibytes: u64| automatic(Some(mebibytes << 20)) >> 20;
        assert_eq!([64, 256, 512, 1024, 65_536].map(budget), [128, 192, 384, 512, 512]);
        assert_eq!(automatic(None), 512 << 20);
    }

    #[test]
    fn the_shares_are_as_documented_and_leave_room_for_overhead() {
        for (budget, expected) in
            [(256_u64, [54, 27, 13, 32]), (512, [128, 64, 32, 64]), (2048, [192, 679, 339, 64])]
        {
            let shares = Memory { budget: Some(budget << 20) }.shares();
            let parts = [shares.memtables, shares.block_cache, shares.record_cache, shares.queue];
            assert_eq!(parts.map(|bytes| bytes >> 20), expected);
            assert!(parts.iter().sum::<u64>() / 4 * 5 + FIXED_BYTES < budget << 20);
        }
    }
}
