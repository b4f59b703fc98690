//! Runs many seeds on many threads, and shrinks those that fail.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use super::draw::RunConfig;
use super::runner::run_judged;
use super::shrink;
use crate::sim::report::summary::{FAILURES_MAX, Report, RunStats, Summary};
use crate::sim::workload::sequential::Judged;

/// Runs one seed to its verdict; if it fails, looks for a smaller run that fails in the same way.
pub(crate) fn examine_judged(seed: u64, options: &RunConfig) -> (Report, Judged) {
    let (mut report, judged) = run_judged(seed, options);
    if !report.violations.is_empty() {
        report.shrunk = shrink::shrink(&report, options).map(Box::new);
    }
    (report, judged)
}

/// Runs `count` seeds from `first` on, on so many threads. `progress` is told of each how
/// many seeds are done by now, and which have failed. Stops after [`FAILURES_MAX`] failures.
/// `each` sees every report.
pub(crate) fn run_many_judged(
    first: u64,
    count: u64,
    threads: usize,
    options: &RunConfig,
    progress: &(dyn Fn(u64, &[u64]) + Sync),
    each: &(dyn Fn(&Report) + Sync),
) -> (Summary, Judged) {
    let begun = Instant::now();
    let (next, done) = (AtomicU64::new(first), AtomicU64::new(0));
    let stop = AtomicBool::new(false);
    let found = Mutex::new((RunStats::default(), Vec::new(), Judged::default()));
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first.saturating_add(count) {
                        break;
                    }
                    let (report, judged) = examine_judged(seed, options);
                    each(&report);
                    let Ok(mut found) = found.lock() else { break };
                    found.0.add(&report.stats);
                    found.2.add(&judged);
                    if !report.violations.is_empty() {
                        found.1.push(report);
                    }
                    let failed: Vec<u64> = found.1.iter().map(|report| report.seed).collect();
                    if failed.len() >= FAILURES_MAX {
                        stop.store(true, Ordering::Relaxed);
                    }
                    drop(found);
                    progress(done.fetch_add(1, Ordering::Relaxed) + 1, &failed);
                }
            });
        }
    });
    let (stats, mut failures, judged) = found.into_inner().unwrap_or_default();
    failures.sort_by_key(|report| report.seed);
    (Summary { seeds: done.into_inner(), stats, elapsed: begun.elapsed(), failures }, judged)
}
