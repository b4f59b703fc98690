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
pub(super) mod schedules;
#[cfg(test)]
mod script;
mod summary;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod warming;

use std::ops::Range;

use self::summary::RegisterRuns;
use super::model::trace::TraceMode;
use super::report::checked::check_seeds;

/// Runs the seeds on several threads. `progress` gets the number of finished runs.
pub(crate) fn check_registers(
    seeds: Range<u64>,
    threads: usize,
    trace: TraceMode,
    progress: &(dyn Fn(u64) + Sync),
) -> RegisterRuns {
    check_seeds(seeds, threads, &|seed| run::run(seed, trace, None), progress)
}
