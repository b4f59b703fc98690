//! How long a large request takes to reach a node.
//!
//! A write must arrive before its deadline, but a call waits for the deadline of an attempt that has no answer.
//! A slow link therefore needs long deadlines, and a fast one gains from short ones.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The slowest sender that nodes wait for.
const NANOS_PER_BYTE_MAX: u64 = 16_000;
/// The time of a smaller request says little about the link's bandwidth.
const MEASURED_BYTES_MIN: usize = 32 * 1024;
/// A request may be this much slower than the last one.
const MARGIN: u64 = 4;

/// The time per byte that the next large request to a node is allowed, in nanoseconds.
#[derive(Debug)]
pub(super) struct Sending(AtomicU64);

impl Default for Sending {
    fn default() -> Self {
        Self(AtomicU64::new(NANOS_PER_BYTE_MAX))
    }
}

impl Sending {
    /// Learns from a request that the node has answered.
    pub(super) fn note(&self, bytes: usize, took: Duration) {
        if bytes >= MEASURED_BYTES_MIN {
            let per_byte = u64::try_from(took.as_nanos() / bytes as u128).unwrap_or(u64::MAX);
            self.0
                .store(per_byte.saturating_mul(MARGIN).min(NANOS_PER_BYTE_MAX), Ordering::Relaxed);
        }
    }

    pub(super) fn allowance(&self, bytes: usize) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed).saturating_mul(bytes as u64))
    }
}

/// The allowance on the slowest link.
pub(super) fn sending_max(bytes: usize) -> Duration {
    Sending::default().allowance(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_follows_the_last_large_request() {
        let (sending, megabyte) = (Sending::default(), 1_000_000);
        assert_eq!(sending.allowance(megabyte), Duration::from_secs(16));
        sending.note(megabyte, Duration::from_millis(20));
        sending.note(100, Duration::from_secs(1));
        assert_eq!(sending.allowance(megabyte), Duration::from_millis(80));
        sending.note(megabyte, Duration::from_secs(9));
        assert_eq!(sending.allowance(megabyte), Duration::from_secs(16));
    }
}
