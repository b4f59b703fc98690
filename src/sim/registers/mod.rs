//! Runs register clients under the faults of an ordinary seed, and checks their histories.
//!
//! After the faults are healed, every register must be readable again and every call must end. The
//! observer checks its invariants throughout.

#[cfg(test)]
mod catch_up;
mod clients;
#[cfg(test)]
mod fairness;
#[cfg(test)]
mod reads;
mod run;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod schedules;
#[cfg(test)]
mod script;
mod summary;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Mutex;

use self::summary::RegisterRuns;
use super::model::trace::TraceMode;
use super::report::summary::FAILURES_MAX;
use crate::sync::lock;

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
