//! The totals of register runs.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::sim::report::checked::Totals;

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
    /// Settled partitions and reads without a check, in the processes that ran last.
    pub(crate) settled: u64,
    pub(crate) confirmed_reads: u64,
    /// How often each kind of fault took effect.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    /// By seed, the first violation.
    pub(crate) failures: BTreeMap<u64, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) trace: Vec<String>,
}

impl Totals for RegisterRuns {
    fn add(&mut self, other: Self) -> (u64, usize) {
        self.seeds += other.seeds;
        self.histories += other.histories;
        self.undecided += other.undecided;
        self.answered += other.answered;
        self.not_started += other.not_started;
        self.unknown += other.unknown;
        self.settled += other.settled;
        self.confirmed_reads += other.confirmed_reads;
        for (kind, count) in other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        self.failures.extend(other.failures);
        self.trace.extend(other.trace);
        (self.seeds, self.failures.len())
    }
}
