//! The time left for a call that has several steps, such as pages.

use std::time::{Duration, Instant};

/// Decides how long each page may take, and when the call returns a page token instead.
pub(super) struct PageBudget {
    began: Instant,
    timeout: Duration,
}

impl PageBudget {
    pub(super) fn start(timeout: Duration) -> Self {
        Self { began: Instant::now(), timeout }
    }

    pub(super) fn left(&self) -> Duration {
        self.timeout.saturating_sub(self.began.elapsed())
    }

    /// Whether no more pages should start. A late one might fail, and waste those before it.
    pub(super) fn is_spent(&self) -> bool {
        self.began.elapsed() > self.timeout / 4
    }
}
