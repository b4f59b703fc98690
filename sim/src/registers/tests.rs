use coterie_protocol::defect::SeededDefect;

use crate::Preset;
use crate::batch::assert_hold;
use crate::defects::assert_caught;

#[test]
#[ignore = "soak: 40 long simulation runs"]
fn histories_are_linearizable_under_random_faults() {
    let runs = assert_hold(0..40, Preset::Registers).registers;
    assert!(runs["undecided"] * 100 <= runs["histories"], "{runs:?}");
    assert!(runs["unknown"] > 0 && runs["answered"] > runs["not_started"], "{runs:?}");
    assert!(runs["places"] > 400 && runs["transactions_and_queries"] > 400, "{runs:?}");
    assert!(runs["multi_reads"] > 40, "{runs:?}");
    // Only warming settles more partitions than there are registers.
    assert!(runs["settled"] > runs["histories"] && runs["confirmed_reads"] > 40, "{runs:?}");
}

#[test]
fn random_runs_catch_a_proposer_that_trusts_its_old_copy() {
    assert_caught(0..300, 5, Preset::Registers, SeededDefect::TrustColdCopy, "no order explains");
}

#[test]
fn random_runs_catch_a_request_that_passes_a_place() {
    assert_caught(0..300, 0, Preset::Registers, SeededDefect::PlaceIgnored, "out of order");
}

#[test]
fn random_runs_catch_a_set_that_passes_a_turn() {
    assert_caught(0..300, 38, Preset::Registers, SeededDefect::SetPassesTurn, "no order explains");
}

#[test]
fn mixed_runs_catch_a_write_that_runs_twice() {
    assert_caught(0..300, 0, Preset::Mixed, SeededDefect::ResendUnknown, "no order explains");
}

#[test]
fn random_runs_catch_an_mget_that_reads_key_by_key() {
    assert_caught(0..300, 0, Preset::Registers, SeededDefect::ReadKeyByKey, "out of order");
}
