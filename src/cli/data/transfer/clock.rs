//! The time by which an import judges expiry.

use std::time::Instant;

use crate::support::term;

/// One reading of the cluster's time, advanced by the monotonic clock. The default reads the local wall clock
/// instead, for a dry run, which has no cluster.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    reading_ms: u64,
    received: Instant,
}

impl Clock {
    pub fn starting_at(reading_ms: u64) -> Self {
        Self { reading_ms, received: Instant::now() }
    }

    /// In Unix milliseconds.
    pub fn now_ms(self) -> u64 {
        let elapsed_ms = u64::try_from(self.received.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.reading_ms.saturating_add(elapsed_ms)
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::starting_at(term::now_ms())
    }
}
