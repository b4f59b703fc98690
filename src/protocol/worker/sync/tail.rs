//! The usual p99 of requests, from windows of a quarter of a second that each have too few to tell one.
//!
//! Each window counts as much, however many requests it had: an import leaves no mark for long. And of the p99s that come
//! of this the median is taken: one stall of a disk just before a transfer must not become the measure for all of it.

use std::collections::VecDeque;

/// How long requests took, of the last windows: a histogram whose classes are an eighth of a power of two wide.
#[derive(Debug)]
pub(super) struct Tail {
    /// Requests of this window, by class.
    window: [u32; Self::CLASSES],
    /// The share of each class, in parts of [`Self::WHOLE`]: a moving mean over windows.
    shares: [u32; Self::CLASSES],
    /// What their p99 was after each of the last [`Self::KEPT`] windows, in microseconds.
    p99s: VecDeque<u64>,
}

impl Default for Tail {
    fn default() -> Self {
        Self { window: [0; Self::CLASSES], shares: [0; Self::CLASSES], p99s: VecDeque::new() }
    }
}

impl Tail {
    /// From 64 microseconds to 4 seconds.
    const CLASSES: usize = 128;
    const WHOLE: u64 = 1 << 24;
    /// A window is this part of the mean: after nine seconds one weighs less than one percent.
    const PART: u64 = 8;
    /// More than twice the 19 windows for which a single one can make the p99.
    const KEPT: usize = 48;

    /// A request of this window took so many microseconds.
    pub fn took(&mut self, micros: u64) {
        let micros = micros.max(64);
        let power = micros.ilog2();
        let eighth = micros >> (power - 3) & 7;
        let class = usize::try_from(u64::from(power - 6) * 8 + eighth).unwrap_or(Self::CLASSES);
        self.window[class.min(Self::CLASSES - 1)] += 1;
    }

    /// The longest time of a class, in microseconds.
    fn end_of(class: usize) -> u64 {
        let (power, eighth) = (class / 8 + 6, class as u64 % 8);
        (9 + eighth) << (power - 3)
    }

    /// Takes the window into the mean, and says what all but one request in a hundred usually take.
    pub fn close_window(&mut self) -> u64 {
        let count: u64 = self.window.iter().copied().map(u64::from).sum();
        let window = std::mem::replace(&mut self.window, [0; Self::CLASSES]);
        for (share, requests) in self.shares.iter_mut().zip(window) {
            let now = u64::from(requests) * Self::WHOLE / count.max(1);
            let next = (u64::from(*share) * (Self::PART - 1) + now) / Self::PART;
            *share = u32::try_from(next).unwrap_or(u32::MAX);
        }
        self.p99s.push_front(self.p99());
        self.p99s.truncate(Self::KEPT);
        let mut p99s: Vec<u64> = self.p99s.iter().copied().collect();
        *p99s.select_nth_unstable(self.p99s.len() / 2).1
    }

    fn p99(&self) -> u64 {
        let whole: u64 = self.shares.iter().copied().map(u64::from).sum();
        let mut above = 0;
        let p99 = (0..Self::CLASSES).rev().find(|&class| {
            above += u64::from(self.shares[class]);
            above * 100 > whole
        });
        p99.map_or(0, Self::end_of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_p99_is_that_of_the_requests_and_a_flood_of_slow_ones_leaves_no_mark() {
        let mut tail = Tail::default();
        let mut window = |count: u64, most: u64| {
            (0..count).for_each(|n| tail.took(n * 7_919 % most));
            tail.close_window()
        };
        // Even from 0 to 100 ms: the p99 is 99 ms.
        let flooded = (0..50).map(|_| window(20_000, 100_000)).last().unwrap();
        assert!((99_000..=111_000).contains(&flooded), "{flooded}");
        let later = (0..80).map(|_| window(50, 1_000)).last().unwrap();
        assert!((980..=1_120).contains(&later), "{later}");
    }

    #[test]
    fn one_stall_is_never_usual() {
        let mut tail = Tail::default();
        for window in 0..120 {
            (0..50).for_each(|_| tail.took(if window == 60 { 200_000 } else { 1_000 }));
            assert_eq!(tail.close_window(), 1_024, "after window {window}");
        }
    }

    #[test]
    fn every_time_lies_in_its_class() {
        for micros in (64..5_000).chain([65_535, 65_536, 1_000_000, 4_000_000]) {
            let mut tail = Tail::default();
            tail.took(micros);
            let end = tail.close_window();
            assert!(micros < end && end <= micros + micros / 8 + 1, "{micros} {end}");
        }
    }
}
