//! Measures how long the reader of a stream waits for the rest of a message.
//!
//! Only the reader sees that bytes are still arriving: the writer's kernel, or a proxy, accepts megabytes at
//! once. It therefore tells both its own node and the peer, whose timeouts then leave that time out.

use std::time::Duration;

use coterie_protocol::step::BUSY_REPORT_MICROS;
use tokio::time::Instant;

const REPORT: Duration = Duration::from_micros(BUSY_REPORT_MICROS);

/// The waits that have not been reported yet: when the first began, and their sum.
#[derive(Debug, Default)]
pub(super) struct BusyTime(Option<(Instant, Duration)>);

impl BusyTime {
    /// More of a message has arrived after a wait from `since` to `now`. Returns the microseconds to report, if
    /// that is due.
    pub(super) fn add(&mut self, since: Instant, now: Instant) -> Option<u32> {
        // On a fast link, short waits would otherwise add up to a report now and then.
        let recent = self.0.take().filter(|(first, _)| since - *first < 3 * REPORT);
        let (first, earlier) = recent.unwrap_or((since, Duration::ZERO));
        let sum = earlier + (now - since);
        self.0 = (sum < REPORT).then_some((first, sum));
        (sum >= REPORT).then(|| u32::try_from(sum.as_micros()).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_waits_that_are_close_together_add_up() {
        let reports = |every: u32| {
            let (mut busy, start, wait) = (BusyTime::default(), Instant::now(), REPORT / 10);
            let waits = (0..100).map(|number| start + wait * every * number);
            waits.filter_map(|since| busy.add(since, since + wait)).count()
        };
        assert_eq!([1, 2, 10].map(reports), [10, 10, 0]);
    }
}
