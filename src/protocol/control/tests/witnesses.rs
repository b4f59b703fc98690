//! A restarted node needs a witness or consent, and a rollback that is found late stays reported.

use coterie_base::CommitNumber;

use super::net::{Index, World, name};
use super::recovery::{ADMITTED_MS, accept_rollback, all_serve, cluster, restart_with};
use crate::control::ControlInput;
use crate::control::recovery::witnesses::WITNESSES_KEY;

/// Less than any wait for a member that is down.
const AT_ONCE_MS: u64 = 2_000;

fn is_confirmed(world: &World, index: Index) -> bool {
    world.nodes[index].conditions.confirmed
}

fn restart(world: &mut World, nodes: &[Index]) {
    nodes.iter().for_each(|it| world.kill(*it));
    nodes.iter().for_each(|it| world.start(*it));
}

/// Three nodes, of which node 2 has been down for a while.
fn without_node_2(seed: u64) -> World {
    let mut world = cluster(seed, 3, 3);
    (0..3).for_each(|it| world.write(it));
    world.kill_for(2, 10_000);
    world
}

/// Node 0 loses commits that only node 1 has heard of. It starts beside node 2, and node 1 stays down.
fn roll_back_unwitnessed(world: &mut World) {
    let snapshot = world.snapshot(0);
    (0..20).for_each(|_| world.write(0));
    world.run_ms(10_000);
    (0..2).for_each(|it| world.kill(it));
    world.put_back(0, snapshot);
    world.start(0);
    world.start(2);
}

#[track_caller]
fn assert_waits_for_node_1(world: &mut World) {
    assert_eq!(world.run_until(30_000, |w| is_confirmed(w, 0)), None);
    assert_eq!(world.control(0).awaited_witnesses(), [name("node-1")]);
}

#[test]
fn a_peer_that_was_away_confirms_no_disk_however_often_they_restart() {
    let mut world = without_node_2(1);
    let old = world.nodes[0].id;
    roll_back_unwitnessed(&mut world);
    for nodes in [&[0][..], &[0, 2], &[]] {
        assert_waits_for_node_1(&mut world);
        restart(&mut world, nodes);
    }
    world.start(1);
    world.reach(ADMITTED_MS, |w| w.nodes[0].id != old && all_serve(w));
    assert_eq!(world.control(0).late_rollback(), None, "it has served nothing");
}

#[test]
fn a_peer_that_shuts_down_exposes_an_earlier_copy_of_an_idle_disk() {
    let mut world = cluster(11, 3, 3);
    world.run_ms(10_000);
    let (old, snapshot) = (world.nodes[0].id, world.snapshot(0));
    world.step(2, ControlInput::Draining);
    world.run_ms(250);
    world.kill_for(2, 10_000);
    (0..20).for_each(|_| world.write(0));
    (0..2).for_each(|it| world.kill(it));
    world.put_back(0, snapshot);
    [0, 2].into_iter().for_each(|it| world.start(it));
    world.reach(AT_ONCE_MS, |w| w.nodes[0].id != old);
    world.run_ms(5_000);
    // The old node ID was node 1's only witness.
    world.start(1);
    world.reach(ADMITTED_MS, all_serve);
    assert_eq!(world.control(0).late_rollback(), None, "it has served nothing");
}

#[test]
fn a_witness_that_returns_empty_confirms_nothing() {
    let mut world = without_node_2(13);
    roll_back_unwitnessed(&mut world);
    world.wipe(1);
    world.start(1);
    assert_waits_for_node_1(&mut world);
    restart(&mut world, &[0]);
    assert_waits_for_node_1(&mut world);
    world.step(0, ControlInput::AcceptRollback);
    world.reach(ADMITTED_MS, all_serve);
}

#[test]
fn a_majority_of_five_without_a_witness_confirms_nothing() {
    let mut world = cluster(2, 5, 3);
    world.kill(3);
    world.kill_for(4, 10_000);
    (0..3).for_each(|it| world.kill(it));
    [0, 3, 4].into_iter().for_each(|it| world.start(it));
    assert_eq!(world.run_until(30_000, |w| is_confirmed(w, 0)), None);
    assert_eq!(world.control(0).awaited_witnesses(), [name("node-1"), name("node-2")]);
    world.start(1);
    world.reach(10_000, all_serve);
}

#[test]
fn the_survivors_restart_without_waiting_for_a_member_that_is_down() {
    let mut world = without_node_2(3);
    for nodes in [&[0][..], &[1], &[0], &[0, 1]] {
        restart(&mut world, nodes);
        world.reach(AT_ONCE_MS, all_serve);
    }
    // The one that is left alone keeps its witness.
    world.kill_for(1, 30_000);
    restart(&mut world, &[0, 1]);
    world.reach(AT_ONCE_MS, all_serve);
}

#[test]
fn a_member_that_has_returned_is_a_witness_again() {
    let mut world = without_node_2(4);
    world.kill_for(1, 10_000);
    world.start(2);
    world.reach(10_000, all_serve);
    world.run_ms(2_000);
    restart(&mut world, &[0]);
    world.reach(AT_ONCE_MS, all_serve);
}

#[test]
fn any_majority_serves_after_all_nodes_have_failed_within_a_moment() {
    for (nodes, back) in [(1, 1), (2, 2), (3, 2), (5, 3)] {
        let mut world = cluster(5, nodes, 1);
        (0..nodes).for_each(|it| world.kill_for(it, 100));
        (0..back).for_each(|it| world.start(it));
        world.reach(10_000, all_serve);
    }
}

#[test]
fn consent_ends_one_wait_and_no_later_one() {
    let mut world = without_node_2(6);
    world.step(0, ControlInput::AcceptRollback);
    roll_back_unwitnessed(&mut world);
    world.step(0, ControlInput::AcceptRollback);
    assert_waits_for_node_1(&mut world);
    world.step(0, ControlInput::AcceptRollback);
    world.reach(AT_ONCE_MS, all_serve);
    assert!(world.control(0).awaited_witnesses().is_empty());
}

#[test]
fn the_setting_ends_the_wait_until_it_has_expired() {
    let mut world = without_node_2(7);
    world.kill(1);
    restart_with(&mut world, 0, accept_rollback());
    world.start(2);
    world.reach(10_000, all_serve);
    world.start(1);
    world.run_ms(10_000);
    world.kill_for(2, 10_000);
    roll_back_unwitnessed(&mut world);
    assert_waits_for_node_1(&mut world);
}

#[test]
fn a_rollback_that_is_found_late_is_reported_until_it_is_accepted() {
    let mut world = without_node_2(8);
    let old = world.nodes[0].id;
    roll_back_unwitnessed(&mut world);
    assert_waits_for_node_1(&mut world);
    world.step(0, ControlInput::AcceptRollback);
    world.run_ms(2_000);
    world.start(1);
    world.reach(ADMITTED_MS, |w| w.nodes[0].id != old && all_serve(w));
    restart(&mut world, &[0, 1, 2]);
    world.reach(10_000, all_serve);
    assert!(world.control(0).late_rollback().is_some());
    world.step(0, ControlInput::AcceptRollback);
    world.run_ms(1_000);
    restart(&mut world, &[0]);
    assert_eq!(world.control(0).late_rollback(), None);
}

#[test]
fn a_rollback_across_restarts_is_late_although_the_process_that_served_has_ended() {
    let mut world = without_node_2(12);
    let (old, snapshot) = (world.nodes[0].id, world.snapshot(0));
    for _ in 0..4 {
        restart(&mut world, &[0]);
        world.run_ms(5_000);
    }
    (0..2).for_each(|it| world.kill(it));
    world.put_back(0, snapshot);
    [0, 2].into_iter().for_each(|it| world.start(it));
    assert_waits_for_node_1(&mut world);
    world.step(0, ControlInput::AcceptRollback);
    world.run_ms(3_000);
    world.kill(2);
    restart(&mut world, &[0]);
    world.start(1);
    world.reach(10_000, |w| w.nodes[0].id != old);
    world.start(2);
    world.reach(ADMITTED_MS, all_serve);
    assert!(world.control(0).late_rollback().is_some());
}

#[test]
fn a_reused_generation_is_no_late_rollback() {
    for starts in [1, 2] {
        let mut world = cluster(14, 3, 3);
        for _ in 0..2 {
            restart(&mut world, &[0]);
            world.run_ms(5_000);
        }
        let old = world.nodes[0].id;
        world.kill(0);
        world.nodes[0].generation -= starts;
        world.start(0);
        world.reach(ADMITTED_MS, |w| w.nodes[0].id != old && all_serve(w));
        assert_eq!(world.control(0).late_rollback(), None, "{starts}");
    }
}

#[test]
fn a_directory_of_release_0_1_5_needs_no_witness() {
    let mut world = without_node_2(9);
    let outdated = world.nodes[0].disk[WITNESSES_KEY].clone();
    restart(&mut world, &[0]);
    world.run_ms(3_000);
    (0..2).for_each(|it| world.kill(it));
    let snapshots = [0, 2].map(|it| (it, world.snapshot(it)));
    // That release stores no witnesses, and after a downgrade it leaves the old ones behind.
    for stored in [None, Some(outdated)] {
        world.nodes[0].disk.remove(WITNESSES_KEY);
        world.nodes[0].disk.extend(stored.map(|it| (WITNESSES_KEY.into(), it)));
        [0, 2].into_iter().for_each(|it| world.start(it));
        world.reach(10_000, all_serve);
        for (index, snapshot) in snapshots.clone() {
            world.kill(index);
            world.put_back(index, snapshot);
        }
    }
}

#[test]
fn a_mark_survives_a_failure_right_after_its_peer_has_failed() {
    let mut world = without_node_2(10);
    let (old, snapshot) = (world.nodes[0].id, world.snapshot(0));
    // The first commit is stored at once, and the second would wait for the next batch.
    for commits in [0, 20] {
        (0..commits).for_each(|_| world.write(0));
        let number = CommitNumber(world.nodes[0].announced);
        world.step(1, ControlInput::Synced(old, number));
        world.step(1, ControlInput::Tick);
    }
    world.kill_for(0, 100);
    world.put_back(0, snapshot);
    restart(&mut world, &[0, 1]);
    world.reach(10_000, |w| w.nodes[0].id != old);
}
