//! What the checkers have covered, in one run or in many.

use std::collections::BTreeMap;

use crate::sim::workload::sequential::Judged;

pub(crate) type Counters = BTreeMap<&'static str, u64>;

#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) sequential: Judged,
    /// The calls and histories of registers.
    pub(crate) registers: Counters,
    /// Reads that were checked against a TTL in true time.
    pub(crate) ttl_reads: u64,
    /// Of one run only: `RunStats` has the sum.
    pub(crate) overwritten: u64,
    /// The cases of a preset.
    pub(crate) covered: Counters,
    /// The trace hash of each seed.
    pub(crate) hashes: BTreeMap<u64, u64>,
}

impl Totals {
    pub(crate) fn cover(&mut self, case: &'static str) {
        self.covered.insert(case, 1);
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.sequential.add(&other.sequential);
        self.ttl_reads += other.ttl_reads;
        self.hashes.extend(other.hashes);
        for (sums, more) in
            [(&mut self.registers, other.registers), (&mut self.covered, other.covered)]
        {
            more.into_iter().for_each(|(name, count)| *sums.entry(name).or_default() += count);
        }
    }
}
