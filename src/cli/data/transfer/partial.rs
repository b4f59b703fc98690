//! `export --allow-partial`: the report of what could not be read.

use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use coterie_client::Gaps;
use coterie_node::backup::ranges;
use serde::Serialize;

use crate::support::term;

/// How much of the ring a finished export covers.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    pub complete: bool,
    partitions: u32,
    /// Read from fewer replicas than the consistency level asks for, or only in part.
    incomplete_partitions: Vec<u16>,
    missing_partitions: Vec<u16>,
}

impl Report {
    /// A partition whose ordinary keys were read, but not all of its registers, is incomplete.
    pub fn of([keys, registers]: &[Arc<Mutex<Gaps>>; 2]) -> Self {
        let (Gaps { partitions, mut incomplete, missing }, registers) =
            (lock(keys).clone(), lock(registers));
        let of_registers = registers.incomplete.union(&registers.missing);
        incomplete.extend(of_registers.filter(|it| !missing.contains(it)));
        let number = |partition: &u32| u16::try_from(*partition).ok();
        Self {
            complete: incomplete.is_empty() && missing.is_empty(),
            partitions,
            incomplete_partitions: incomplete.iter().filter_map(number).collect(),
            missing_partitions: missing.iter().filter_map(number).collect(),
        }
    }

    /// Prints a warning for each kind of gap.
    pub fn warn(&self) {
        let too_few = "read from too few replicas, so writes and deletes may be missing";
        for (numbers, state, meaning) in [
            (&self.incomplete_partitions, "incomplete", too_few),
            (&self.missing_partitions, "missing", "no replica could be read"),
        ] {
            if !numbers.is_empty() {
                term::note(format_args!(
                    "warning: {state}: {} of {} ({meaning}): {}",
                    term::grouped(numbers.len() as u64),
                    term::count(self.partitions.into(), "partition"),
                    ranges(numbers, term::is_watched().then_some("the output of -o json")),
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_in_the_registers_makes_a_partition_incomplete() {
        let keys = Gaps { partitions: 8, incomplete: [1].into(), missing: [2].into() };
        let registers = Gaps { partitions: 8, incomplete: [3].into(), missing: [2, 4].into() };
        let report = Report::of(&[keys, registers].map(|gaps| Arc::new(gaps.into())));
        assert_eq!(report.incomplete_partitions, [1, 3, 4]);
        assert_eq!(report.missing_partitions, [2]);
    }
}
