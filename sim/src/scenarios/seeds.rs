//! Tests that run seeds, including those that once exposed a bug.

use crate::batch::run_seeds;
use crate::{FaultKind, Preset, RunConfig, Story, presets};

#[test]
fn one_seed_gives_one_trace() {
    for seed in 0..5 {
        let [first, second] = [(); 2].map(|()| presets::run(seed, &RunConfig::default()).0);
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.stats, second.stats, "seed {seed}");
    }
}

/// The removal of a dead member had been requested, and two had voted for it; then its node came back with an empty disk, and
/// could not have its place, for a third vote may have been lost with the old one. It said what to do, to nobody.
#[test]
fn an_operator_who_does_as_he_is_told_ends_what_waits_for_him() {
    assert_passes(None, 20_917);
}

/// Three had voted for the removal of a dead member, and the disk of a fourth was lost with its vote; then the member came
/// back. Nobody votes against one that lives, and nothing else could be voted for: the lost disk was never replaced.
#[test]
fn a_removal_that_may_have_been_decided_ends_though_its_node_has_come_back() {
    assert_passes(None, 8_813);
}

#[test]
fn a_sloppy_read_without_a_quorum_may_miss_a_write() {
    assert_mixed_passes(21_000_983);
    assert_mixed_passes(23_000_420);
}

#[test]
fn a_timestamp_that_is_ahead_does_not_make_an_attempt_late() {
    assert_mixed_passes(23_001_361);
    assert_mixed_passes(23_001_447);
}

/// A client read a delete on one side of a split, and wrote with that context on the other.
#[test]
fn a_context_keeps_a_delete_in_force_where_the_delete_has_not_arrived() {
    assert_mixed_passes(2_000_327);
}

/// The first attempt of an update stayed on an isolated node, which then took a write with the context of the delete.
#[test]
fn a_context_keeps_the_stray_attempt_of_a_deleted_update_hidden() {
    [423, 775].into_iter().for_each(assert_mixed_passes);
}

#[test]
fn a_tombstone_counts_as_collected_if_its_removal_survives_a_power_loss() {
    assert_mixed_passes(371);
}

/// The checker looks ahead, so it blamed a call from before the rollback, which no node could know of.
#[test]
fn a_history_is_judged_only_up_to_an_excused_rollback() {
    assert_mixed_passes(5_003_235);
}

/// Healing removed the only node with a write at ONE, and the value expired before that node returned.
#[test]
fn a_late_write_that_has_expired_is_not_lost() {
    assert_mixed_passes(6_002_702);
}

/// The retry's majority had neither its first attempt nor the write that replaced it.
#[test]
fn a_strict_retry_is_ordered_before_the_write_that_replaced_it() {
    assert_mixed_passes(309);
}

/// A write with a context, on a node that is not a replica, read twice. A late answer to the
/// first read was taken for one to the second.
#[test]
fn a_write_reads_its_replicas_only_once() {
    assert_passes(None, 214);
}

/// An isolated node took the first attempt of a write, and then a late attempt of an older one.
/// The two requests listed each other, and the older one won by its timestamp.
#[test]
fn a_late_attempt_on_an_isolated_node_undoes_no_checked_write() {
    for seed in [1_006_602, 1_009_381, 1_014_221, 1_016_937, 1_017_301] {
        assert_passes(None, seed);
    }
}

/// Two isolated nodes each took an attempt of one write. The second attempt cast doubt on the
/// history of the first, and an orphan that it listed became visible again.
#[test]
fn attempts_on_two_isolated_nodes_revive_no_older_value() {
    assert_passes(None, 300_712);
}

/// The checker ran the delete of a range first, because the range was empty when the call began.
#[test]
fn the_delete_of_a_range_can_wait_for_later_writes() {
    assert_passes(None, 272);
}

#[test]
fn a_node_whose_clock_is_ahead_and_disputed_still_notices_its_pause() {
    assert_mixed_passes(4_002_261);
}

#[test]
fn a_replica_that_has_just_started_exposes_a_paused_coordinator() {
    assert_mixed_passes(8_007_631);
}

#[test]
fn nodes_that_restart_beside_a_paused_member_shorten_no_ttl() {
    assert_mixed_passes(5_001_071);
}

#[test]
fn a_search_that_reads_an_unreported_commit_leaves_no_older_copy_cached() {
    assert_mixed_passes(7_002_065);
}

#[test]
fn a_leaver_whose_hint_needs_full_replicas_does_not_block_their_relief() {
    assert_mixed_passes(9_100_191);
}

#[test]
fn a_member_that_missed_the_return_of_a_removed_name_waits_for_that_node() {
    assert_mixed_passes(9_103_461);
}

#[test]
fn a_retry_is_unchecked_if_its_attempts_leave_in_doubt_what_they_replaced() {
    assert_mixed_passes(9_204_255);
}

#[test]
fn a_join_ends_although_the_hints_for_a_full_replica_exceed_its_backlog() {
    assert_mixed_passes(9_401_153);
}

#[test]
fn an_acknowledged_offer_may_be_replaced_by_another_attempt_of_its_request() {
    assert_mixed_passes(9_403_249);
}

#[test]
fn healing_may_wait_while_a_rolled_back_member_needs_the_dead_one() {
    assert_mixed_passes(9_204_153);
}

#[test]
fn a_final_read_may_see_a_value_expire_within_the_tolerance_after_a_slew() {
    assert_mixed_passes(9_205_479);
}

/// One node read version 2 and the others version 1. Version 3 gave a partition back to a full node.
#[test]
fn a_change_that_waits_for_a_full_former_replica_ends_once_that_has_room() {
    assert_mixed_passes(191);
}

#[test]
fn a_leaving_member_may_be_fenced_once_a_later_write_is_on_a_majority_of_the_new_replicas() {
    assert_mixed_passes(9_206_149);
}

#[test]
fn a_join_relieves_full_replicas_that_refuse_the_hints_of_a_node_whose_own_join_was_undone() {
    assert_mixed_passes(9_508_447);
}

#[test]
fn a_rival_version_that_only_the_fenced_member_holds_needs_no_copies() {
    assert_mixed_passes(9_520_651);
}

/// Enough seeds for every kind of fault to take effect. `coterie-sim` runs the rest.
const SOAK_SEEDS: u64 = 300;

#[test]
#[ignore = "soak: 300 simulation runs"]
fn seeds_lose_nothing_and_every_kind_of_fault_takes_effect() {
    let summary = run_seeds(1..SOAK_SEEDS + 1, 2, &RunConfig::default(), &|_, _| {}).0;
    assert!(summary.failures.is_empty(), "{summary}");
    let faults = &summary.stats.faults;
    let idle = FaultKind::ALL.into_iter().filter(|kind| faults.of(*kind) == 0);
    let idle: Vec<FaultKind> = idle.collect();
    assert!(idle.is_empty(), "{idle:?} took no effect in {SOAK_SEEDS} seeds: {summary}");
}

/// Few enough for every run of CI.
const SEEDS: u64 = 12;

#[test]
#[ignore = "soak: 12 long simulation runs"]
fn two_nodes_join_and_leave_under_forty_clients_and_no_addition_is_lost() {
    let options = RunConfig { story: Some(Story::Riak1754), ..RunConfig::default() };
    let summary = run_seeds(0..SEEDS, 2, &options, &|_, _| {}).0;
    assert!(summary.failures.is_empty(), "{summary}");
    let faults = &summary.stats.faults;
    let (joins, leaves) = (faults.of(FaultKind::Join), faults.of(FaultKind::Leave));
    assert!(joins >= 2 * SEEDS && leaves >= 2 * SEEDS, "{joins} joins, {leaves} leaves");
    assert!(summary.stats.acknowledged > 300 * SEEDS, "{summary}");
}

/// A node that had left came back empty, and read the first version; another had not heard yet that it had left.
#[test]
fn a_new_disk_is_not_held_to_what_its_predecessor_has_read() {
    assert_passes(Some(Story::RingChanges), 12_156);
}

/// Each exchange that had waited for it was begun all the same, and timed out four times.
#[test]
fn a_rebuilding_does_not_wait_for_a_replica_that_has_left() {
    assert_passes(Some(Story::RingChanges), 17_248);
}

/// The world's operator drew a node that waited to join, each time, and was refused.
#[test]
fn a_removal_that_is_waited_for_is_requested_from_a_member() {
    assert_passes(Some(Story::RingChanges), 888);
}

/// A last read met replicas that had collected a record and one that had not yet, and repaired some of them.
#[test]
fn a_dead_record_that_a_read_brings_back_is_left_to_comparisons() {
    assert_passes(Some(Story::RingChanges), 16_063);
}

/// A node stored version 3 as its oldest, and before that was durable, retired version 1 in favour of 2.
#[test]
fn a_retirement_does_not_name_a_version_that_a_pending_write_deletes() {
    assert_passes(None, 40_143);
}

/// A new hint took the space of a delivered one, whose deletion the disk then refused.
#[test]
fn hints_stay_within_their_limit_when_a_deletion_is_refused() {
    assert_passes(None, 100_435);
}

/// A node kept old readings of three wrong clocks, and returned expired values after their repair.
#[test]
fn values_expire_on_time_once_disputed_clocks_are_repaired() {
    assert_passes(None, 74_243);
}

/// The observer kept the view of the only node that had read a version, after a power cut made it forget that.
#[test]
fn healing_is_judged_by_the_newest_version_after_a_node_forgets_what_it_read() {
    assert_passes(None, 74_000_400);
}

/// Two members had voted to take out a node that then returned, and a third vote was lost in a rollback.
#[test]
fn an_undecided_healing_step_does_not_block_a_replacement() {
    let report = presets::run(72_002_474, &RunConfig::of(Preset::Registers, None)).0;
    assert!(report.violations.is_empty(), "with --registers, {report}");
}

/// The full replica had begun to read the next version. A sender with a new node ID had not.
#[test]
fn a_full_replica_defers_again_for_a_sender_that_reads_an_older_version() {
    assert_mixed_passes(5_002_490);
}

/// Several clocks were ahead at once, so one replica freed a value that the proposer still served.
#[test]
fn a_scan_that_meets_a_freed_value_is_judged_like_one_that_meets_an_expiry() {
    assert_mixed_passes(9_000_126);
}

/// The proposer's clock jumped ahead between two pages of a query, and its replica freed the next item.
#[test]
fn a_snapshot_does_not_omit_a_value_that_was_freed_after_its_instant() {
    assert_mixed_passes(12_002_761);
}

#[test]
#[ignore = "soak: 48 simulation runs"]
fn rings_change_under_all_other_faults_and_nothing_is_lost() {
    let options = RunConfig { story: Some(Story::RingChanges), ..RunConfig::default() };
    let summary = run_seeds(0..4 * SEEDS, 2, &options, &|_, _| {}).0;
    assert!(summary.failures.is_empty(), "{summary}");
    for kind in [FaultKind::Join, FaultKind::Leave, FaultKind::Midway] {
        assert!(summary.stats.faults.of(kind) >= SEEDS / 2, "too few of {kind:?}: {summary}");
    }
}

#[track_caller]
fn assert_passes(story: Option<Story>, seed: u64) {
    let report = presets::run(seed, &RunConfig { story, ..RunConfig::of(Preset::Keys, None) }).0;
    assert!(report.violations.is_empty(), "with --keys, {report}");
}

#[track_caller]
fn assert_mixed_passes(seed: u64) {
    assert_eq!(presets::run(seed, &RunConfig::default()).0.violations, [], "seed {seed}");
}
