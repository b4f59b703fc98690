use std::ops::Range;

use super::*;
use crate::Preset;
use crate::batch::assert_hold;
use crate::run::script::play;

const SEEDS: Range<u64> = 0..48;

#[test]
fn the_verdict_agrees_with_quorum_reads_and_strict_writes() {
    let checked = assert_hold(SEEDS, Preset::Verdict);
    for case in [
        "a dead node",
        "a cut link",
        "a one-way cut",
        "a waiting replacement",
        "a rebuild",
        "a full disk",
        "a ring change",
        "status is DEGRADED",
        "status is UNAVAILABLE",
        "can-restart says yes",
        "can-restart says no",
    ] {
        assert!(checked.covered.contains_key(case), "no run has {case}: {:#?}", checked.covered);
    }
}

fn assert_agrees(seeds: &[u64]) {
    for &seed in seeds {
        assert_hold(seed..seed + 1, Preset::Verdict);
    }
}

#[test]
fn a_replica_with_a_full_disk_counts_toward_read_quorums_during_a_restart() {
    assert_agrees(&[423, 3513]);
}

#[test]
fn the_only_live_member_serves_its_own_partitions_during_a_restart() {
    assert_agrees(&[809, 3501]);
}

#[test]
fn a_replica_that_rebuilds_only_registers_counts_only_for_ordinary_keys() {
    assert_agrees(&[3565, 3782]);
}

/// The first disagreement if every report is changed by `falsify`.
fn disagreement(falsify: fn(&mut Report)) -> String {
    let options = RunConfig::of(Preset::Verdict, None);
    let run =
        |seed| play(seed, &options, || Verdicts { falsify, ..Verdicts::draw(seed, &options) });
    let found = SEEDS.into_iter().find_map(|seed| run(seed).0.violations.pop());
    found.expect("the check has noticed nothing").what
}

#[test]
fn a_verdict_that_ignores_cut_links_is_caught() {
    let found = disagreement(|report| {
        report.status.members.iter_mut().for_each(|member| member.reachable = true);
    });
    assert!(found.contains("fail"), "{found}");
}

#[test]
fn a_verdict_that_counts_rebuilding_replicas_is_caught() {
    let found = disagreement(|report| {
        report.rest.replica.iter_mut().for_each(|state| state.rebuilding.clear());
    });
    assert!(found.contains("fail"), "{found}");
}

#[test]
fn a_verdict_that_is_too_pessimistic_is_caught() {
    let found = disagreement(|report| {
        report.rest.replica.iter_mut().for_each(|state| state.rebuilding.push(0));
    });
    assert!(found.contains("every request succeeded"), "{found}");
}
