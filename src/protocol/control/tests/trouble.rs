//! Claims about disks, processes and clocks that are not what they should be.

use std::assert_matches;

use coterie_base::{Boot, NodeId};

use super::net::{World, address, name};
use super::{BOOTSTRAP_MS, bootstrapped, settled};
use crate::control::connections::peers::Challenge;
use crate::control::{ConnId, ControlError, ControlInput, MemberState};

#[test]
fn a_process_on_a_copied_directory_is_refused_and_stops_and_the_first_lives_on() {
    for seed in 10..15 {
        let mut world = settled(seed, 3);
        let copy = world.add_node("node-1", &[address(0), address(2)]);
        let (id, snapshot) = (world.nodes[1].id, world.snapshot(1));
        world.put_back(copy, snapshot);
        world.nodes[copy].id = id;
        world.start(copy);
        world.run_ms(6_000);
        let stopped = world.nodes[copy].stopped.clone().expect("the copy stops");
        assert!(stopped.contains("another running process has the node ID"), "{stopped}");
        assert_eq!(world.nodes[1].stopped, None);
        world.nodes.pop();
        world.run_ms(15_000);
        assert!(world.all_alive(), "{:?}", world.states());
    }
}

/// Seed 25353: node 1 had answered that it lived, when another had asked for its place. Its machine died, its streams
/// stood still, and it was told to stop when it was started again.
#[test]
fn an_answer_from_before_a_crash_does_not_make_the_restart_look_like_a_copy() {
    for seed in 60..65 {
        let mut world = bootstrapped(seed, 3);
        world.run_ms(5_000);
        let id = world.nodes[1].id;
        world.power_off(1);
        for other in [0, 2] {
            let control = world.nodes[other].control.as_mut().unwrap();
            let peer = control.peers.get(id).filter(|peer| peer.is_connected()).unwrap();
            let since = peer.last_message.unwrap();
            control.peers.set_challenge(id, Some(Challenge { since, by: Boot(7), answered: true }));
        }
        world.start(1);
        world.run_ms(8_000);
        assert_eq!(world.nodes[1].stopped, None);
        for other in [0, 2] {
            let control = world.control(other);
            let boot = world.control(1).env.identity.boot;
            let peer = control.peers.get(id).filter(|peer| peer.is_connected()).unwrap();
            assert_eq!(peer.record.boot, boot, "it has its place in the others' eyes again");
        }
    }
}

#[test]
fn an_old_copy_that_dials_its_original_stops_and_the_original_keeps_running() {
    for seed in 40..45 {
        let mut world = settled(seed, 3);
        let (id, snapshot) = (world.nodes[1].id, world.snapshot(1));
        for _ in 0..3 {
            world.kill(1);
            world.start(1);
            world.run_ms(2_000);
        }
        let copy = world.add_node("node-1", &[address(0), address(1), address(2)]);
        world.put_back(copy, snapshot);
        world.nodes[copy].id = id;
        // The original calls the copy, too, as nodes do that find each other by one DNS name.
        let seeds = vec![address(0), address(2), address(copy)];
        world.step(1, ControlInput::Seeds(seeds));
        world.start(copy);
        world.run_ms(6_000);
        assert!(world.nodes[copy].stopped.is_some(), "the copy stops");
        assert_eq!(world.nodes[1].stopped, None);
    }
}

#[test]
fn a_node_from_another_cluster_of_the_same_names_stops_and_no_other_node_does() {
    for seed in 50..55 {
        let elsewhere = settled(seed + 100, 3);
        let mut world = settled(seed, 3);
        world.kill(1);
        let (node, brought) = (&mut world.nodes[1], &elsewhere.nodes[1]);
        let own = (node.id, node.generation, node.disk.clone(), node.commits);
        (node.id, node.generation) = (brought.id, brought.generation);
        (node.disk, node.commits) = (brought.disk.clone(), brought.commits);
        world.start(1);
        world.run_ms(5_000);
        let stopped = world.nodes[1].stopped.clone().expect("it does not belong here");
        assert!(stopped.contains("node-1 has node ID"), "{stopped}");
        assert_eq!((&world.nodes[0].stopped, &world.nodes[2].stopped), (&None, &None));
        let node = &mut world.nodes[1];
        (node.id, node.generation, node.disk, node.commits) = own;
        world.start(1);
        world.reach(10_000, World::all_alive);
    }
}

#[test]
fn a_rejection_on_an_inbound_stream_never_stops_a_node() {
    let mut world = bootstrapped(60, 3);
    for reason in ["other-disk: go away", "duplicate-id: go away"] {
        for conn in 1_000_000..1_000_010 {
            world.step(0, ControlInput::Rejected(ConnId(conn), reason.to_owned()));
        }
    }
    assert_eq!(world.nodes[0].stopped, None);
    assert!(world.report(0).strangers_refused >= 20);
}

#[test]
fn an_undecodable_hello_is_logged_once_with_its_source_address() {
    let mut world = bootstrapped(61, 3);
    for conn in 1..10 {
        let (conn, junk) = (ConnId(1_000_000 + conn), bytes::Bytes::from_static(b"junk"));
        world.step(0, ControlInput::Hello(conn, address(7), junk));
    }
    let source = format!("a peer at {}", address(7).ip());
    let strangers = world.report(0).strangers;
    let seen = strangers.iter().find(|stranger| stranger.source == source).unwrap();
    assert_eq!(seen.count, 9);
    let told = format!("refused {source}: cannot decode its hello");
    let lines = world.nodes[0].log.iter().filter(|line| line.starts_with(&told));
    assert_eq!(lines.count(), 1);
}

#[test]
fn a_node_back_after_a_power_loss_that_nobody_noticed_is_let_in_again() {
    let mut world = settled(16, 3);
    world.power_off(1);
    world.start(1);
    // The others still have its old streams: the old process is asked, and says nothing.
    world.reach(6_000, |w| w.report(0).members[1].generation == 2);
    assert_eq!(world.nodes[1].stopped, None);
    world.reach(10_000, World::all_alive);
}

#[test]
fn ordinary_restarts_are_never_taken_for_a_rollback() {
    let mut world = bootstrapped(21, 3);
    for _ in 0..5 {
        (0..50).for_each(|_| world.write(1));
        world.run_ms(3_000);
        world.kill(1);
        world.start(1);
        world.run_ms(3_000);
        assert_eq!(world.nodes[1].stopped, None);
        assert!(world.nodes[1].conditions.confirmed);
    }
}

#[test]
fn a_directory_of_another_name_or_cluster_is_refused_at_the_start() {
    let mut world = bootstrapped(22, 3);
    world.run_ms(1_000);
    world.kill(1);
    let config = world.nodes[1].config.clone();
    world.nodes[1].config.cluster_name = "other".to_owned();
    world.start(1);
    assert_matches!(world.nodes[1].error, Some(ControlError::OtherCluster(_)));
    world.nodes[1].config = config;
    world.nodes[1].name = name("node-9");
    world.start(1);
    assert_matches!(world.nodes[1].error, Some(ControlError::OtherNode { .. }));
    world.nodes[1].name = name("node-1");
    let key = bytes::Bytes::from_static(b"control/founded");
    world.nodes[1].disk.insert(key, bytes::Bytes::from_static(b"rubbish"));
    world.start(1);
    assert_matches!(world.nodes[1].error, Some(ControlError::Damaged(_)));
}

#[test]
fn a_node_that_stood_still_accuses_nobody_and_comes_back() {
    let mut world = settled(23, 5);
    world.nodes[2].paused = true;
    world.reach(12_000, |w| {
        w.states().iter().all(|&(o, m, s)| o == 2 || m != 2 || s == MemberState::Down)
    });
    world.nodes[2].paused = false;
    for _ in 0..40 {
        world.run_ms(200);
        let states = world.states();
        let accused = states.iter().find(|(_, m, s)| *m != 2 && *s != MemberState::Alive);
        assert_eq!(accused, None);
    }
    world.reach(6_000, World::all_alive);
    assert!(world.report(2).traffic.stood_still_ms > 5_000);
}

#[test]
fn a_frozen_machine_becomes_unreachable_though_its_streams_stand() {
    let mut world = settled(24, 3);
    let id = world.nodes[1].id;
    world.nodes[1].paused = true;
    let gone = |w: &World| !w.nodes[0].reachable[&id] && !w.nodes[2].reachable[&id];
    world.reach(15_000, gone);
    world.nodes[1].paused = false;
    world.reach(5_000, |w| w.nodes[0].reachable[&id] && w.nodes[2].reachable[&id]);
}

#[test]
fn a_node_that_workers_find_silent_is_unreachable_until_it_answers() {
    let mut world = bootstrapped(25, 3);
    let id = world.nodes[1].id;
    world.step(0, ControlInput::Answering(id, false));
    assert!(!world.nodes[0].reachable[&id]);
    world.step(0, ControlInput::Answering(id, true));
    assert!(world.nodes[0].reachable[&id]);
    world.step(0, ControlInput::Answering(NodeId(77), false));
}

#[test]
fn a_clock_far_from_a_majority_is_suspect_and_the_majority_is_not() {
    let mut world = World::cluster(26, 3);
    world.nodes[1].wall_offset_ms = -100_000;
    world.start_all();
    world.run_ms(10_000);
    let suspect: Vec<bool> = world.nodes.iter().map(|node| node.conditions.clock_suspect).collect();
    assert_eq!(suspect, [false, true, false]);
    world.nodes[1].wall_offset_ms = 0;
    world.run_ms(10_000);
    assert!(!world.nodes[1].conditions.clock_suspect);
}

#[test]
fn a_partition_shows_as_a_difference_of_views() {
    let mut world = settled(27, 4);
    world.cut(0, 1);
    // Gossip goes round the cut: nobody is dead, but two nodes cannot reach each other.
    world.run_ms(20_000);
    assert!(world.all_alive(), "{:?}", world.states());
    let differences = world.report(2).differences;
    let named: Vec<&str> = differences.iter().map(|d| d.member.as_str()).collect();
    assert_eq!(named, {
        let mut both = vec![(world.nodes[0].id, "node-0"), (world.nodes[1].id, "node-1")];
        both.sort();
        both.into_iter().map(|(_, name)| name).collect::<Vec<_>>()
    });
    let says = &differences[0].says;
    assert_eq!(says.len(), 3, "everybody but itself: {says:?}");
    assert_eq!(says.iter().filter(|s| !s.reachable).count(), 1);
    assert!(says.iter().all(|s| s.age_ms < 20_000));
    world.heal();
    world.run_ms(10_000);
    assert_eq!(world.report(2).differences, []);
}

#[test]
fn a_draining_node_announces_its_shutdown() {
    let mut world = bootstrapped(28, 3);
    world.run_ms(2_000);
    world.step(1, ControlInput::Draining);
    assert!(world.nodes[1].conditions.draining);
    let not_ready = world.control(1).not_ready();
    assert_eq!(not_ready.as_deref(), Some("the node is shutting down"));
    let gone =
        |w: &World| w.states().iter().all(|&(o, m, s)| o == 1 || m != 1 || s == MemberState::Down);
    world.reach(2_000, gone);
    world.run_ms(5_000);
    world.kill(1);
    world.start(1);
    world.reach(BOOTSTRAP_MS, World::all_alive);
}

#[test]
fn what_a_forgetful_process_announces_before_it_is_judged_washes_no_evidence_away() {
    let mut world = settled(29, 3);
    let snapshot = world.snapshot(1);
    (0..50).for_each(|_| world.write(1));
    world.run_ms(10_000);
    let (id, number) = (world.nodes[1].id, world.nodes[1].announced);
    world.kill(1);
    world.cut(1, 2);
    world.run_ms(1_000);
    world.put_back(1, snapshot);
    world.start(1);
    world.reach(1_000, |w| w.nodes[0].streams.contains_key(&id));
    // The stream breaks before the judgement arrives, and after an announcement did.
    world.cut(0, 1);
    world.step(0, ControlInput::Synced(id, coterie_base::CommitNumber(number + 1)));
    world.run_ms(2_000);
    assert_eq!(world.nodes[1].stopped, None, "nobody has told it yet");
    world.cuts.remove(&(0, 1));
    world.run_ms(2_000);
    assert_eq!(world.nodes[1].came_back.len(), 1);
}

#[test]
fn a_copy_that_ran_behind_a_partition_is_detected_and_only_one_node_keeps_the_name() {
    let mut world = settled(31, 3);
    world.cut(1, 2);
    let copy = world.add_node("node-1", &[address(2)]);
    let (id, snapshot) = (world.nodes[1].id, world.snapshot(1));
    world.put_back(copy, snapshot);
    world.nodes[copy].id = id;
    world.cut(0, copy);
    world.cut(1, copy);
    world.start(copy);
    world.run_ms(5_000);
    assert_eq!(world.nodes[copy].stopped, None, "node 2 has not seen the original");
    world.heal();
    world.run_ms(40_000);
    // What the copy acknowledged under this id, the original does not hold, nor the other way round:
    // whoever learns so is rebuilt under a new node ID, and one of the two has the place in the end.
    let rolled_back =
        |i: &usize| world.nodes[*i].came_back.iter().any(|why| why.contains("has lost"));
    assert!([1, copy].iter().any(rolled_back), "nobody found out");
    let serves = |index: usize| {
        let node = &world.nodes[index];
        node.control.is_some() && node.view.as_ref().is_some_and(|v| v.ids[&node.name] == node.id)
    };
    assert_eq!([1, copy].iter().filter(|i| serves(**i)).count(), 1);
    assert!([1, copy].iter().any(|i| world.nodes[*i].stopped.is_some()), "both go on");
}

#[test]
fn a_node_that_comes_back_at_another_address_is_found_there_and_keeps_its_place() {
    // At once, and after it was declared dead.
    for away_ms in [0, 20_000] {
        let mut world = settled(310, 3);
        let before = world.nodes[0].view.clone().unwrap();
        world.kill(1);
        world.run_ms(away_ms);
        let moved = address(9);
        world.nodes[1].config.internal = moved;
        world.start(1);
        let is_there = |w: &World| {
            let found = w.report(0).members.into_iter().find(|member| member.name == "node-1");
            let found = found.is_some_and(|m| m.internal_address == moved.to_string() && m.home);
            found && w.all_alive()
        };
        assert!(world.run_until(BOOTSTRAP_MS, is_there).is_some(), "{:?}", world.report(0));
        assert_eq!(world.control(1).not_ready(), None);
        let after = world.nodes[0].view.clone().unwrap();
        assert_eq!((&after.ids, after.newest().tag()), (&before.ids, before.newest().tag()));
        // Nobody takes it for a second process of its name.
        world.run_ms(20_000);
        assert!(is_there(&world) && world.nodes[1].stopped.is_none());
    }
}
