//! When the link to one peer was busy, as the transport has reported it.
//!
//! A link is *busy* while its receiver waits for the rest of a message. Streams are ordered, so a request or its
//! answer may be that message, or be queued behind it. Such time says nothing about whether either was lost.

use std::collections::VecDeque;

use coterie_base::Mono;

use crate::step::BUSY_REPORT_MICROS;

/// The periods that are remembered. A wait that outlasts this many pauses of the link can end.
const PERIODS_MAX: usize = 64;
/// A shorter pause between two reports is jitter. In microseconds.
const JITTER: u64 = BUSY_REPORT_MICROS / 2;
/// The last period lasts until now while its next report may be on its way.
const FRESH: u64 = 2 * BUSY_REPORT_MICROS + JITTER;

/// The start and end of each recent period. They are in order, and do not overlap.
#[derive(Debug, Default)]
pub(super) struct BusyPeriods(VecDeque<(Mono, Mono)>);

impl BusyPeriods {
    /// The link was busy for the last `micros`, in either direction.
    pub(super) fn add(&mut self, micros: u64, now: Mono) {
        let mut start = Mono(now.0.saturating_sub(micros));
        while let Some((earlier, _)) = self.0.pop_back_if(|it| start.micros_since(it.1) <= JITTER) {
            start = start.min(earlier);
        }
        if self.0.len() == PERIODS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((start, now));
    }

    /// For how many microseconds the link was busy between `since` and `now`.
    pub(super) fn within(&self, since: Mono, now: Mono) -> u64 {
        let Some(&(_, last)) = self.0.back() else { return 0 };
        let unreported = (now.micros_since(last) < FRESH).then_some((last, now));
        let periods = self.0.iter().copied().chain(unreported);
        periods.map(|(start, end)| end.micros_since(start.max(since))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono(0).after_millis(millis)
    }

    #[test]
    fn both_directions_count_once_and_pauses_do_not_count() {
        let mut periods = BusyPeriods::default();
        for (millis, end) in [(100, 1_100), (100, 1_110), (100, 1_230), (500, 3_000)] {
            periods.add(millis * 1_000, at(end));
        }
        let busy = |since, now| periods.within(at(since), at(now)) / 1_000;
        assert_eq!([busy(0, 9_000), busy(1_200, 9_000), busy(3_000, 9_000)], [730, 530, 0]);
        assert_eq!(busy(3_000, 3_150), 150, "the next report may be on its way");
    }

    #[test]
    fn a_long_transfer_is_one_period_and_old_periods_are_forgotten() {
        let (mut steady, mut bursts) = (BusyPeriods::default(), BusyPeriods::default());
        for number in 1..=1_000 {
            steady.add(100_000, at(number * 100));
            bursts.add(100_000, at(number * 1_000));
        }
        assert_eq!((steady.0.len(), bursts.0.len()), (1, PERIODS_MAX));
        assert_eq!(steady.within(at(0), at(200_000)), 100_000_000);
    }
}
