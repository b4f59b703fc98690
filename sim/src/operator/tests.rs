use coterie_proto::Act;
use coterie_protocol::defect::SeededDefect;

use crate::Preset;
use crate::batch::assert_hold;
use crate::defects::assert_caught;

#[test]
fn every_kind_of_advice_is_followed_and_leads_out() {
    let mut missed: Vec<Act> = (1..).map_while(|number| Act::try_from(number).ok()).collect();
    for first in (0..400).step_by(10) {
        let totals = assert_hold(first..first + 10, Preset::Operator);
        missed.retain(|act| !totals.covered.contains_key(act.as_str_name()));
        if missed.is_empty() {
            return;
        }
    }
    panic!("no seed has followed {missed:?}");
}

#[test]
fn a_former_replica_keeps_its_copy_while_all_replicas_are_down() {
    assert_hold(3208..3209, Preset::Operator);
}

#[test]
fn the_peers_that_reject_a_removed_node_are_not_its_majority() {
    assert_hold(201_030..201_031, Preset::Operator);
}

#[test]
fn a_replacement_that_is_not_admitted_does_not_end_the_absence_of_its_member() {
    assert_hold(305_344..305_345, Preset::Operator);
}

#[test]
fn a_returning_node_is_not_blamed_for_a_disk_that_a_probe_has_filled() {
    assert_hold(311_351..311_352, Preset::Operator);
}

#[test]
fn larger_nodes_relieve_a_full_member_that_has_one_partition() {
    assert_hold(325_232..325_233, Preset::Operator);
}

#[test]
fn a_removal_is_not_refused_while_healing_stores_a_version() {
    assert_hold(326_526..326_527, Preset::Operator);
}

#[test]
fn no_vote_is_advised_while_a_node_waits_for_a_witness() {
    for seed in [339_043, 339_253, 339_328] {
        assert_hold(seed..seed + 1, Preset::Operator);
    }
}

#[test]
fn a_peer_that_has_missed_its_suspicion_does_not_stay_suspect() {
    assert_hold(340_201..340_202, Preset::Operator);
}

#[test]
fn a_strict_write_succeeds_although_its_first_answers_had_no_stream() {
    assert_hold(343_102..343_103, Preset::Operator);
}

#[test]
fn nobody_is_told_to_wait_for_a_node_that_has_room_only_beside_a_manual_one() {
    assert_hold(607_042..607_043, Preset::Operator);
}

#[test]
fn an_operator_frees_space_once_the_hosts_run_out() {
    assert_hold(606_969..606_970, Preset::Operator);
}

#[test]
fn a_defect_of_each_rule_is_caught() {
    for (defect, recorded, text) in [
        (SeededDefect::BootstrapWithoutInit, 20, "serves a second cluster"),
        (SeededDefect::RemovalNeedsMajority, 22, "serves a cluster that it is not in"),
        (SeededDefect::RejoinWithMarkers, 2, "has returned, a register call"),
        (SeededDefect::DeleteEngineAfterLoss, 15, "deletes the last copy"),
        (SeededDefect::JoinsWaitForDeadMember, 24, "the operator is stuck"),
        (SeededDefect::DelayRunsWhileBlocked, 1, "of its delay"),
    ] {
        assert_caught(0..1_000, recorded, Preset::Operator, defect, text);
    }
}
