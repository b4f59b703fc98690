//! One node's recent response times, and whether they make it a suspect.

use std::collections::VecDeque;

use coterie_base::Mono;

const SECOND: u64 = 1_000_000;
/// For how long a sample counts.
const WINDOW: u64 = 8 * SECOND;
/// Late samples must be this many and this far apart, so that a single stall does not make a node slow.
const LATE_MIN: usize = 3;
const SPAN_MIN: u64 = 3 * SECOND;
/// The share of late samples that begins a suspicion, and the lower one that keeps it.
const BEGIN_PERCENT: usize = 15;
const KEEP_PERCENT: usize = 8;
/// A sample of this many times the limit counts twice. A lossy link causes few samples, but long ones.
const SEVERE_FACTOR: u64 = 4;
/// A suspicion outlasts its evidence. That time doubles with each relapse, because a node may be fast
/// only while it has no work.
const HOLD_MIN: u64 = 4 * SECOND;
const HOLD_MAX: u64 = 128 * SECOND;
/// A suspicion that begins this soon after the last is a relapse.
const RELAPSE_WITHIN: u64 = 60 * SECOND;

#[derive(Debug, Default)]
pub struct History {
    /// In microseconds, oldest first.
    samples: VecDeque<(Mono, u64)>,
    suspect_until: Mono,
    hold: u64,
}

impl History {
    pub fn add(&mut self, now: Mono, micros: u64) {
        self.samples.push_back((now, micros));
    }

    pub fn forget_old(&mut self, now: Mono) {
        self.samples.retain(|(at, _)| now.micros_since(*at) < WINDOW);
    }

    /// Whether the samples cover the window, which they do not just after a restart.
    pub fn is_full(&self, now: Mono) -> bool {
        self.samples.front().is_some_and(|(at, _)| now.micros_since(*at) >= WINDOW - SECOND)
    }

    /// About the 90th percentile, if there is a sample.
    pub fn tail(&self) -> Option<u64> {
        let mut times: Vec<u64> = self.samples.iter().map(|(_, micros)| *micros).collect();
        let rank = times.len().checked_sub(1)? - times.len() / 12;
        Some(*times.select_nth_unstable(rank).1)
    }

    /// The longest time among the fastest `count` consecutive samples, if there are that many.
    pub fn at_best(&self, count: usize) -> Option<u64> {
        let peak = |end: usize| self.samples.range(end - count..end).map(|it| it.1).max();
        (count..=self.samples.len()).filter_map(peak).min()
    }

    /// Returns whether the node is a suspect, if samples above `limit` are late.
    pub fn judge(&mut self, limit: u64, now: Mono) -> bool {
        let late = || self.samples.iter().filter(|(_, micros)| *micros > limit);
        let severe = late().filter(|(_, micros)| micros / SEVERE_FACTOR > limit).count();
        let percent = 100 * (late().count() + severe) / self.samples.len().max(1);
        let ends = late().next().zip(late().next_back());
        let span = ends.map_or(0, |(first, last)| last.0.micros_since(first.0));
        if now < self.suspect_until {
            if percent >= KEEP_PERCENT {
                self.suspect_until = now.after_micros(self.hold);
            }
        } else if percent >= BEGIN_PERCENT && late().count() >= LATE_MIN && span >= SPAN_MIN {
            let is_relapse = now.micros_since(self.suspect_until) < RELAPSE_WITHIN;
            self.hold =
                if is_relapse { (2 * self.hold).clamp(HOLD_MIN, HOLD_MAX) } else { HOLD_MIN };
            self.suspect_until = now.after_micros(self.hold);
        }
        now < self.suspect_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which the judgement changes, if the samples of some seconds are late.
    fn changes(is_late: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut history, mut changes) = (History::default(), Vec::new());
        for quarter in 0..2_400 {
            let (now, second) = (Mono(quarter * SECOND / 4), quarter / 4);
            history.add(now, if is_late(second) { SECOND } else { 1_000 });
            history.forget_old(now);
            if history.judge(25_000, now) == changes.len().is_multiple_of(2) {
                changes.push(second);
            }
        }
        changes
    }

    #[test]
    fn a_lasting_fault_is_suspected_until_it_has_been_over_for_a_while() {
        assert_eq!(changes(|second| (10..50).contains(&second)), [13, 61]);
    }

    #[test]
    fn single_stalls_raise_no_suspicion() {
        assert_eq!(changes(|second| second % 20 < 3), [0; 0]);
    }

    #[test]
    fn a_fault_that_keeps_returning_ends_in_one_lasting_suspicion() {
        assert_eq!(changes(|second| second % 25 < 5), [3, 16, 28, 45, 53]);
    }
}
