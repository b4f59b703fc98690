//! Directories from below the oldest feature level. The test network checks that no view is below it.

use super::builds::{BELOW_FLOOR, Build, stored_steps};
use super::net::{Hold, Index, World, address, name};
use super::upgrades::{assert_connected, assert_reaches, cluster_of, join, levels, restart_as};
use crate::control::upgrade::FEATURE_KEY;
use crate::control::wire::messages::Hello;
use crate::control::{AdminCommand, AdminCommandId, ConnId, ControlInput, SeedKind, Site};
use crate::wire::FeatureLevel;

const OLDEST: u16 = FeatureLevel::OLDEST.0;
const OLDER: &str = "runs below feature level 8";
const UNDO: &str = "you can start the old binary on it again";

fn is_raised(world: &World, index: Index) -> bool {
    stored_steps(&world.nodes[index].disk).is_some_and(|it| it.prepared > BELOW_FLOOR)
}

/// Stops all nodes, and starts these on this build.
fn upgrade_stopped(world: &mut World, nodes: &[Index]) {
    (0..world.nodes.len()).for_each(|index| world.kill(index));
    nodes.iter().for_each(|&index| restart_as(world, index, Build::Current));
}

#[test]
fn a_rolling_upgrade_from_an_older_release_stalls_says_why_and_can_be_undone() {
    for is_at_level_zero in [false, true] {
        let mut world = cluster_of(1, &[Build::Older; 3]);
        world.kill(0);
        if is_at_level_zero {
            world.nodes[0].disk.remove(FEATURE_KEY);
        }
        let before = world.durable(0);
        restart_as(&mut world, 0, Build::Current);
        world.run_ms(60_000);
        assert_eq!(world.durable(0), before, "the stalled node has stored something");
        assert!(world.nodes[0].view.is_none() && world.nodes[0].streams.is_empty());
        let why = world.control(0).not_ready().unwrap();
        assert!(
            ["node-", OLDER, UNDO, "stop all nodes"].iter().all(|it| why.contains(it)),
            "{why}"
        );
        assert_eq!(world.nodes[0].log.iter().filter(|line| line.contains(UNDO)).count(), 1);
        assert!((1..3).all(|index| world.control(index).is_settled()));

        restart_as(&mut world, 0, Build::Older);
        world.run_ms(6_000);
        assert_eq!(levels(&world), [BELOW_FLOOR.0; 3]);
        assert_connected(&world);
    }
}

#[test]
fn stalled_nodes_go_on_once_the_last_older_node_has_stopped() {
    let mut world = cluster_of(2, &[Build::Older; 3]);
    (0..2).for_each(|index| restart_as(&mut world, index, Build::Current));
    world.run_ms(30_000);
    world.kill_for(2, 2_500);
    assert!(!is_raised(&world, 0) && !is_raised(&world, 1));
    world.reach(2_000, |w| (0..2).all(|index| w.control(index).is_settled()));
    assert_eq!(levels(&world), [OLDEST; 2]);
}

/// Hints name a member and a partition. Contexts and page tokens are sealed with the cluster ID.
#[test]
fn all_nodes_raise_their_directories_at_once_and_stay_the_same_cluster() {
    let names = |world: &World| {
        let view = world.view(0);
        (view.cluster, view.ids.clone(), view.newest().tag())
    };
    for count in [1, 3, 5] {
        let mut world = cluster_of(3, &vec![Build::Older; count]);
        let before = names(&world);
        upgrade_stopped(&mut world, &(0..count).collect::<Vec<_>>());
        world.run_ms(2_900);
        assert!((0..count).all(|index| !is_raised(&world, index)));
        assert!(world.control(0).not_ready().unwrap().starts_with("raising the data directory"));
        world.reach(2_000, |w| w.nodes.iter().all(|node| node.conditions.confirmed));
        assert_eq!((levels(&world), names(&world)), (vec![OLDEST; count], before));
        assert!((0..count).all(|index| world.report(index).strangers.is_empty()));
    }
}

#[test]
fn a_ring_change_with_a_dead_member_ends_after_the_upgrade() {
    let mut world = cluster_of(4, &[Build::Older; 4]);
    world.nodes[0].holds = Hold::Syncs;
    world.kill_for(3, 10_000);
    let command = AdminCommand::Remove { name: name("node-3"), force: true, accept_loss: false };
    world.step(0, ControlInput::AdminCommand(AdminCommandId(1), command));
    world.reach(10_000, |w| (0..3).all(|index| w.view(index).is_changing()));
    upgrade_stopped(&mut world, &[0, 1, 2]);
    assert_reaches(&mut world, &[OLDEST; 3]);
    assert!(world.view(0).is_changing());
    world.release(0);
    world.reach(30_000, |w| (0..3).all(|index| !w.view(index).is_changing()));
    assert_eq!(world.view(0).newest().placement.members.len(), 3);
}

#[test]
fn a_member_that_missed_the_upgrade_is_refused_until_it_is_upgraded() {
    let mut world = cluster_of(5, &[Build::Older; 3]);
    upgrade_stopped(&mut world, &[0, 1]);
    assert_reaches(&mut world, &[OLDEST; 2]);
    world.start(2);
    world.run_ms(10_000);
    assert!(world.nodes[2].streams.is_empty());
    assert!((0..2).all(|index| world.control(index).is_settled()));
    assert!(world.has_logged(0, "node-2 at 127.0.0.1:7421 runs below"), "{:?}", world.nodes[0].log);
    restart_as(&mut world, 2, Build::Current);
    assert_reaches(&mut world, &[OLDEST; 3]);
}

#[test]
fn a_node_that_was_cut_off_during_its_wait_is_not_ready_once_it_meets_the_older_nodes() {
    let mut world = cluster_of(6, &[Build::Older; 3]);
    (1..3).for_each(|other| world.cut(0, other));
    restart_as(&mut world, 0, Build::Current);
    world.reach(5_000, |w| is_raised(w, 0));
    world.heal();
    world.run_ms(5_000);
    let why = world.control(0).not_ready().unwrap();
    assert!(why.contains(OLDER) && !why.contains(UNDO), "{why}");
    assert!(world.nodes[0].streams.is_empty() && !world.nodes[0].conditions.confirmed);
    (1..3).for_each(|index| restart_as(&mut world, index, Build::Current));
    assert_reaches(&mut world, &[OLDEST; 3]);
}

#[test]
fn a_pause_a_shutdown_and_unresolved_seeds_do_not_count_as_silence() {
    let alone = || {
        let mut world = cluster_of(7, &[Build::Older; 3]);
        upgrade_stopped(&mut world, &[0]);
        world
    };
    let mut world = alone();
    world.nodes[0].paused = true;
    world.run_ms(10_000);
    world.nodes[0].paused = false;
    assert_eq!(world.run_until(2_500, |w| is_raised(w, 0)), None);

    let mut world = alone();
    world.step(0, ControlInput::Draining);
    assert_eq!(world.run_until(10_000, |w| is_raised(w, 0)), None);

    let mut world = alone();
    world.nodes[0].control.as_mut().unwrap().describe_start(SeedKind::Dns, Site::default(), false);
    world.step(0, ControlInput::Seeds(Vec::new()));
    assert_eq!(world.run_until(12_000, |w| is_raised(w, 0)), None);
    world.reach(2_000, |w| is_raised(w, 0));
}

#[test]
fn the_wait_does_not_count_as_the_absence_of_other_members() {
    let mut world = cluster_of(8, &[Build::Older; 3]);
    restart_as(&mut world, 0, Build::Current);
    world.run_ms(60_000);
    (1..3).for_each(|index| world.kill(index));
    assert_reaches(&mut world, &[OLDEST]);
    let silent = world.control(0).silent_members(world.clock(0));
    assert_eq!(silent.into_values().collect::<Vec<_>>(), [0, 0]);
}

/// The texts are those of the releases. A node that rejects a caller sends it no hello.
#[test]
fn every_older_release_is_recognized_by_its_hello_or_its_rejection() {
    let signs = [
        None,
        Some("stranger: its hello cannot be read: format version 4 is not known to this build"),
        Some("later: this node is not at that feature level"),
        Some(
            "stranger: node 000102030405060708090a0b0c0d0e0f requires feature level 2 and message \
             format 8: upgrade the rejected node to the build that the cluster runs",
        ),
    ];
    for sign in signs {
        let mut world = cluster_of(9, &[Build::Older; 3]);
        let hello = Hello::decode(world.control(1).hello(world.clock(1))).unwrap();
        let hello = Hello { requirement: None, ..hello }.encode();
        upgrade_stopped(&mut world, &[0]);
        for conn in (1_000_000..1_000_010).map(ConnId) {
            if let Some(rejection) = sign {
                world.step(0, ControlInput::Dialled(conn, address(1)));
                world.step(0, ControlInput::Rejected(conn, rejection.to_owned()));
            } else {
                world.step(0, ControlInput::Hello(conn, address(1), hello.clone()));
            }
            world.run_ms(1_000);
        }
        assert!(!is_raised(&world, 0), "{sign:?}");
        assert!(world.control(0).not_ready().unwrap().contains(UNDO), "{sign:?}");
    }
}

#[test]
fn an_older_node_of_another_cluster_does_not_stall_the_upgrade() {
    let mut world = cluster_of(10, &[Build::Older; 3]);
    upgrade_stopped(&mut world, &[0, 1, 2]);
    let stranger = world.add("stranger", "other", &[name("stranger")], &[address(0)]);
    restart_as(&mut world, stranger, Build::Older);
    world.reach(4_000, |w| (0..3).all(|index| is_raised(w, index)));
}

#[test]
fn the_previous_release_follows_the_first_upgraded_node_even_if_it_is_held() {
    let mut world = cluster_of(11, &[Build::PreviousHeld; 3]);
    assert_eq!(levels(&world), [BELOW_FLOOR.0; 3]);
    restart_as(&mut world, 0, Build::Current);
    assert_reaches(&mut world, &[OLDEST; 3]);
    world.run_ms(2_000);
    assert_connected(&world);
    assert!(!world.has_logged(0, OLDER));
}

#[test]
fn a_new_node_that_meets_an_older_cluster_says_why_it_cannot_join_and_raises_no_member() {
    for build in [Build::Older, Build::PreviousHeld] {
        let mut world = cluster_of(12, &[build; 3]);
        let joiner = join(&mut world, Build::Current);
        world.run_ms(10_000);
        assert!(world.control(joiner).not_ready().unwrap().contains(OLDER));
        assert!(world.has_logged(joiner, OLDER));
        assert!((0..3).all(|index| !is_raised(&world, index)));
    }
}

#[test]
fn a_directory_with_a_quarantined_engine_waits_only_if_it_has_an_older_format() {
    for has_older_format in [true, false] {
        let mut world = cluster_of(13, &[Build::Older; 3]);
        world.kill(0);
        world.wipe(0);
        world.nodes[0].has_past = true;
        world.nodes[0].traces.has_older_format = has_older_format;
        restart_as(&mut world, 0, Build::Current);
        world.run_ms(if has_older_format { 30_000 } else { 100 });
        assert_eq!(is_raised(&world, 0), !has_older_format);
    }
}

#[test]
fn entries_from_before_the_upgrade_are_raised_again_when_they_come_back() {
    let mut world = cluster_of(14, &[Build::Older; 3]);
    let snapshot = world.snapshot(2);
    upgrade_stopped(&mut world, &[0, 1, 2]);
    assert_reaches(&mut world, &[OLDEST; 3]);
    world.kill(2);
    world.put_back(2, snapshot);
    world.start(2);
    assert!(world.nodes[2].view.is_none());
    assert_reaches(&mut world, &[OLDEST; 3]);
}
