//! Runs many seeds on many threads, and shrinks those that fail.

use std::ops::Range;
use std::sync::Mutex;
use std::time::Instant;

use coterie_base::ColdSort as _;
use coterie_base::sync::lock;

use super::presets::run;
use super::report::summary::{FAILURES_MAX, Report, RunStats, Summary};
use super::report::totals::Totals;
use super::run::draw::RunConfig;
use super::shrink::shrink;

/// Runs one seed. If it fails, looks for a smaller run that fails in the same way.
pub(crate) fn run_and_shrink(seed: u64, options: &RunConfig) -> (Report, Totals) {
    let (mut report, totals) = run(seed, options);
    if !options.keep_going {
        report.shrunk = shrink(&report, options).map(Box::new);
    }
    (report, totals)
}

/// After each seed, `progress` gets the number of finished seeds and the failed ones. Stops after
/// [`FAILURES_MAX`] failures, unless it is to keep going.
pub(crate) fn run_seeds(
    seeds: Range<u64>,
    threads: usize,
    options: &RunConfig,
    progress: &(dyn Fn(u64, &[u64]) + Sync),
) -> (Summary, Totals) {
    let (begun, left) = (Instant::now(), Mutex::new(seeds));
    let found = Mutex::new((0, RunStats::default(), Vec::new(), Totals::default()));
    let next = || lock(&left).next();
    let work = || {
        while let Some(seed) = next() {
            let (report, more) = run_and_shrink(seed, options);
            let (done, stats, failures, totals) = &mut *lock(&found);
            *done += 1;
            stats.add(&report.stats);
            totals.add(more);
            failures.extend(Some(report).filter(|it| !it.violations.is_empty()));
            if failures.len() >= FAILURES_MAX && !options.keep_going {
                *lock(&left) = 0..0;
            }
            progress(*done, &failures.iter().map(|it| it.seed).collect::<Vec<_>>());
        }
    };
    std::thread::scope(|scope| (0..threads.max(1)).for_each(|_| _ = scope.spawn(work)));
    let (seeds, stats, mut failures, totals) = std::mem::take(&mut *lock(&found));
    failures.cold_sort_by_key(|report| report.seed);
    (Summary { seeds, stats, elapsed: begun.elapsed(), failures }, totals)
}

#[cfg(test)]
#[track_caller]
pub(super) fn assert_hold(seeds: Range<u64>, preset: super::Preset) -> Totals {
    let (summary, totals) = run_seeds(seeds, 2, &RunConfig::of(preset, None), &|_, _| {});
    assert!(summary.failures.is_empty(), "{preset:?}: {summary}");
    totals
}
