//! Accounts for the memory that connections hold, so that many of them cannot exhaust the node's.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A connection may always hold this much, so that others cannot stall it.
pub(super) const OWN_BYTES: usize = 256 << 10;

/// Memory that all connections share.
pub(super) struct Pool {
    used: AtomicUsize,
    pub(super) limit: usize,
}

/// What one connection holds of a pool.
pub(super) struct Share<'a> {
    pool: &'a Pool,
    bytes: usize,
}

impl Pool {
    pub(super) fn new(limit: usize) -> Self {
        Self { used: AtomicUsize::new(0), limit }
    }

    /// Optional buffering stops at half of the pool, which leaves the rest for large commands.
    pub(super) fn is_half_free(&self) -> bool {
        self.used.load(Ordering::Relaxed) < self.limit / 2
    }

    pub(super) fn share(&self) -> Share<'_> {
        Share { pool: self, bytes: 0 }
    }
}

impl Share<'_> {
    /// Notes what the connection holds now. Returns false if it must not take more.
    pub(super) fn hold(&mut self, bytes: usize) -> bool {
        let (bytes, used) = (bytes.saturating_sub(OWN_BYTES), &self.pool.used);
        if bytes != self.bytes {
            used.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
        bytes == 0 || used.load(Ordering::Relaxed) <= self.pool.limit
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.hold(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_pool_stops_only_large_holders_and_only_while_it_is_full() {
        let pool = Pool::new(10);
        let (mut first, mut second) = (pool.share(), pool.share());
        assert!(first.hold(OWN_BYTES + 10));
        assert!(!second.hold(OWN_BYTES + 1) && second.hold(OWN_BYTES));
        drop(first);
        assert!(second.hold(OWN_BYTES + 10));
    }
}
