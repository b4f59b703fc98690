//! Runs the seeds of a check that reports which cases it has covered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use serde::Serialize;

use super::summary::FAILURES_MAX;
use crate::sync::lock;

/// The result of any number of runs.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Checked {
    pub(crate) seeds: u64,
    /// How many runs covered each case.
    pub(crate) covered: BTreeMap<&'static str, u64>,
    /// By seed, what went wrong.
    pub(crate) failures: BTreeMap<u64, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) trace: Vec<String>,
}

/// Results that add up over runs.
pub(crate) trait Totals: Default + Send {
    /// Returns how many runs have finished so far, and how many of them have failed.
    fn add(&mut self, other: Self) -> (u64, usize);
}

/// Runs the seeds on several threads. `progress` gets the number of finished runs.
pub(crate) fn check_seeds<T: Totals>(
    seeds: Range<u64>,
    threads: usize,
    check: &(dyn Fn(u64) -> T + Sync),
    progress: &(dyn Fn(u64) + Sync),
) -> T {
    let shared = Mutex::new((seeds, T::default()));
    let next = || lock(&shared).0.next();
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let one = check(seed);
                    let (seeds, all) = &mut *lock(&shared);
                    let (finished, failed) = all.add(one);
                    if failed >= FAILURES_MAX {
                        seeds.start = seeds.end;
                    }
                    progress(finished);
                }
            });
        }
    });
    std::mem::take(&mut lock(&shared).1)
}

impl Totals for Checked {
    fn add(&mut self, other: Self) -> (u64, usize) {
        self.seeds += other.seeds;
        for (case, runs) in other.covered {
            *self.covered.entry(case).or_default() += runs;
        }
        self.failures.extend(other.failures);
        self.trace.extend(other.trace);
        (self.seeds, self.failures.len())
    }
}

impl Checked {
    pub(crate) fn cover(&mut self, case: &'static str) {
        self.covered.insert(case, 1);
    }
}
