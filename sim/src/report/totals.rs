//! What the checkers have covered, in one run or in many.

use std::collections::BTreeMap;

use coterie_base::SmallMap;
use coterie_protocol::wire::FeatureLevel;
use serde::Serialize;

use crate::workload::sequential::Judged;

pub(crate) type Counters = SmallMap<&'static str, u64>;

/// The runs that were at one feature level when their faults began.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct LevelRuns {
    pub(crate) runs: u64,
    /// Those whose level rose before the faults were healed.
    pub(crate) rose: u64,
}

pub(crate) type Levels = SmallMap<u16, LevelRuns>;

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
    pub(crate) levels: Levels,
    /// The trace hash of each seed.
    pub(crate) hashes: BTreeMap<u64, u64>,
}

impl Totals {
    pub(crate) fn cover(&mut self, case: &'static str) {
        self.covered.insert(case, 1);
    }

    /// Counts a run by its levels before and after the faults. Without a running node, a level is unknown.
    pub(crate) fn count_level(
        &mut self,
        before: Option<FeatureLevel>,
        after: Option<FeatureLevel>,
    ) {
        if let Some(level) = before {
            self.levels.insert(level.0, LevelRuns { runs: 1, rose: (after > before).into() });
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.sequential.add(&other.sequential);
        self.ttl_reads += other.ttl_reads;
        self.hashes.extend(other.hashes);
        for (level, more) in other.levels {
            let sum = self.levels.entry(level).or_default();
            sum.runs += more.runs;
            sum.rose += more.rose;
        }
        for (sums, more) in
            [(&mut self.registers, other.registers), (&mut self.covered, other.covered)]
        {
            more.into_iter().for_each(|(name, count)| *sums.entry(name).or_default() += count);
        }
    }
}
