//! Runs register clients under the faults of an ordinary seed, and checks their histories.
//!
//! After the faults are healed, every register must be readable again and every call must end. The
//! observer checks its invariants throughout.

mod clients;
#[cfg(test)]
mod reads;
mod run;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod schedules;
#[cfg(test)]
mod script;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use serde::Serialize;

use super::model::trace::TraceMode;
use super::report::summary::FAILURES_MAX;
use crate::sync::lock;

/// The result of any number of runs.
#[derive(Debug, Default, Serialize)]
pub(crate) struct RegisterRuns {
    pub(crate) seeds: u64,
    /// One for each register of each run.
    pub(crate) histories: u64,
    pub(crate) undecided: u64,
    pub(crate) answered: u64,
    pub(crate) not_started: u64,
    pub(crate) unknown: u64,
    /// How often each kind of fault took effect.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    /// By seed, the first violation.
    pub(crate) failures: BTreeMap<u64, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) trace: Vec<String>,
}

/// Runs the seeds on several threads. `progress` gets the number of finished runs.
pub(crate) fn check_registers(
    seeds: Range<u64>,
    threads: usize,
    trace: TraceMode,
    progress: &(dyn Fn(u64) + Sync),
) -> RegisterRuns {
    let shared = Mutex::new((seeds, RegisterRuns::default()));
    let next = || {
        let (seeds, all) = &mut *lock(&shared);
        seeds.next().filter(|_| all.failures.len() < FAILURES_MAX)
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let one = run::run(seed, trace, None);
                    let all = &mut lock(&shared).1;
                    all.add(one);
                    progress(all.seeds);
                }
            });
        }
    });
    std::mem::take(&mut lock(&shared).1)
}

impl RegisterRuns {
    fn add(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.histories += other.histories;
        self.undecided += other.undecided;
        self.answered += other.answered;
        self.not_started += other.not_started;
        self.unknown += other.unknown;
        for (kind, count) in other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        self.failures.extend(other.failures);
        self.trace.extend(other.trace);
    }
}
