//! Runs the seeds of a check that reports which cases it has covered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use serde::Serialize;

use super::summary::FAILURES_MAX;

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

/// Runs the seeds on several threads. `progress` gets the number of finished runs.
pub(crate) fn check_seeds(
    seeds: Range<u64>,
    threads: usize,
    check: &(dyn Fn(u64) -> Checked + Sync),
    progress: &(dyn Fn(u64) + Sync),
) -> Checked {
    let shared = Mutex::new((seeds, Checked::default()));
    let next = || {
        let (seeds, all) = &mut *crate::sync::lock(&shared);
        seeds.next().filter(|_| all.failures.len() < FAILURES_MAX)
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let one = check(seed);
                    let all = &mut crate::sync::lock(&shared).1;
                    all.add(one);
                    progress(all.seeds);
                }
            });
        }
    });
    std::mem::take(&mut crate::sync::lock(&shared).1)
}

impl Checked {
    fn add(&mut self, other: Self) {
        self.seeds += other.seeds;
        for (case, runs) in other.covered {
            *self.covered.entry(case).or_default() += runs;
        }
        self.failures.extend(other.failures);
        self.trace.extend(other.trace);
    }

    pub(crate) fn cover(&mut self, case: &'static str) {
        self.covered.insert(case, 1);
    }
}
