//! Whether a storage read has failed recently.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use coterie_base::sync::lock;

/// A disk counts as unreadable for this long after a read has failed.
const UNREADABLE_FOR: Duration = Duration::from_secs(60);

/// How many storage reads have failed, and when that number was last seen to rise.
#[derive(Default)]
pub(crate) struct ReadFailures(Mutex<Option<(u64, Instant)>>);

impl ReadFailures {
    pub(crate) fn is_recent(&self, total: u64, now: Instant) -> bool {
        let mut last = lock(&self.0);
        if total > last.map_or(0, |(seen, _)| seen) {
            *last = Some((total, now));
        }
        last.is_some_and(|(_, at)| now.duration_since(at) < UNREADABLE_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_is_recent_for_a_minute() {
        let (failures, start) = (ReadFailures::default(), Instant::now());
        let at = |total, seconds| failures.is_recent(total, start + Duration::from_secs(seconds));
        assert_eq!(
            [at(0, 0), at(1, 1), at(1, 60), at(1, 61), at(2, 99)],
            [false, true, true, false, true]
        );
    }
}
