use std::collections::BTreeMap;

use super::run::run;
use super::*;
use crate::protocol::defect::SeededDefect;

#[test]
fn histories_are_linearizable_under_random_faults() {
    let runs = check_registers(0..40, 2, TraceMode::Hash, &|_| ());
    assert_eq!(runs.failures, BTreeMap::new());
    assert!(runs.undecided * 100 <= runs.histories, "{runs:?}");
    assert!(runs.unknown > 0 && runs.answered > runs.not_started, "{runs:?}");
    // Only warming settles more partitions than there are registers.
    assert!(runs.settled > runs.histories && runs.confirmed_reads > 40, "{runs:?}");
}

#[test]
fn random_runs_catch_a_proposer_that_trusts_its_old_copy() {
    let defect = Some(SeededDefect::TrustColdCopy);
    let failures =
        (0..40).flat_map(|seed| run(seed, TraceMode::Hash, defect).failures.into_values());
    assert!(failures.into_iter().any(|what| what.starts_with("no order explains")));
}
