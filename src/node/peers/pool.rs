//! The memory that all peer connections share.
//!
//! A connection may queue up to twice as much as is still free (a dynamic threshold, as in network
//! switches). One stalled peer can take two thirds of the pool, and several leave room for the others.
//! A queue accepts a message while it is below its bound, so it can exceed that by one message.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use coterie_base::MemoryPart;

/// A connection may always queue this much, so that control messages pass when the pool is full.
const QUEUE_BYTES_MIN: usize = 32 << 10;
/// What every connection takes: that much, its read buffer and TLS records.
const CONNECTION_BYTES: usize = 256 << 10;
/// A write buffer that grew beyond this in a burst is not kept.
const KEPT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Pool {
    bytes: usize,
    /// The bound of one connection's queue.
    queue_bytes_max: usize,
    queued: AtomicUsize,
    connections: AtomicUsize,
}

/// One connection's use of the pool. Dropping it returns everything.
#[derive(Debug)]
pub(super) struct Account {
    pool: Arc<Pool>,
    /// Bytes that wait behind the batch that is being written.
    queued: AtomicUsize,
}

impl Pool {
    pub(super) fn new(bytes: usize, queue_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes, queue_bytes_max, queued: 0.into(), connections: 0.into() })
    }

    pub(super) fn open(self: &Arc<Self>) -> Account {
        self.connections.fetch_add(1, Relaxed);
        Account { pool: self.clone(), queued: 0.into() }
    }

    /// The queued bytes, and the buffers that each connection always has.
    pub(super) fn memory(&self) -> MemoryPart {
        let buffers = self.connections.load(Relaxed) * CONNECTION_BYTES;
        MemoryPart::new("peer_connections", buffers + self.queued.load(Relaxed), self.bytes)
    }
}

impl Account {
    /// The queue's present bound, if the queue has reached it.
    pub(super) fn reached_bound(&self) -> Option<usize> {
        let (pool, queued) = (&self.pool, self.queued.load(Relaxed));
        if queued < QUEUE_BYTES_MIN.min(pool.queue_bytes_max) {
            return None;
        }
        let buffers = pool.connections.load(Relaxed) * (CONNECTION_BYTES + 2 * self.kept_bytes());
        // A cluster that is too large for the budget must still be able to replicate.
        let for_queues = pool.bytes - buffers.min(pool.bytes / 4 * 3);
        let free = for_queues.saturating_sub(pool.queued.load(Relaxed));
        let bound = free.saturating_mul(2).max(QUEUE_BYTES_MIN).min(pool.queue_bytes_max);
        (queued >= bound).then_some(bound)
    }

    /// The capacity that each of the connection's two write buffers may keep while it is empty.
    pub(super) fn kept_bytes(&self) -> usize {
        (self.pool.bytes / 16 / self.pool.connections.load(Relaxed)).min(KEPT_BYTES_MAX)
    }

    pub(super) fn add(&self, bytes: usize) {
        self.queued.fetch_add(bytes, Relaxed);
        self.pool.queued.fetch_add(bytes, Relaxed);
    }

    pub(super) fn remove(&self, bytes: usize) {
        self.queued.fetch_sub(bytes, Relaxed);
        self.pool.queued.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.remove(self.queued.load(Relaxed));
        self.pool.connections.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Queues messages until one is refused, and returns the bytes.
    fn fill(account: &Account) -> usize {
        while account.reached_bound().is_none() {
            account.add(4 << 10);
        }
        account.queued.load(Relaxed)
    }

    #[test]
    fn stalled_peers_fit_the_pool_in_clusters_of_up_to_one_node_per_mebibyte() {
        for mib in [24, 48, 96, 512] {
            for nodes in [2, 3, 5, 12, 24, 48, 96, 512].into_iter().filter(|nodes| *nodes <= mib) {
                let pool = Pool::new(mib * MIB, 64 * MIB);
                let accounts: Vec<_> = (0..2 * (nodes - 1)).map(|_| pool.open()).collect();
                let buffers =
                    |it: &Account| CONNECTION_BYTES - QUEUE_BYTES_MIN + 2 * it.kept_bytes();
                let used: usize = accounts.iter().map(|it| fill(it) + buffers(it)).sum();
                assert!(used <= mib * MIB, "{nodes} nodes use {used} bytes of {mib} MiB");
            }
        }
    }

    #[test]
    fn a_stalled_peer_leaves_room_for_the_others_and_returns_its_share() {
        let pool = Pool::new(96 * MIB, 64 * MIB);
        let [stalled, healthy] = [pool.open(), pool.open()];
        assert!(fill(&stalled) > 56 * MIB);
        assert!(fill(&healthy) > 16 * MIB);
        drop(stalled);
        assert!(fill(&healthy) > 56 * MIB);
        healthy.remove(8 * MIB);
        assert_eq!(healthy.reached_bound(), None);
    }
}
