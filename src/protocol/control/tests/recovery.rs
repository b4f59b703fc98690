//! A replacement never fences the last copy, and a cluster whose disks were rolled back can resume.

use std::collections::BTreeSet;
use std::ops::Range;

use coterie_base::{NodeId, Partition, Wall};

use super::net::{Index, Snapshot, World, name};
use super::ring::{give, settles};
use crate::control::{AdminCommand, Consent, ControlInput, forget};

/// Long enough for several admissions.
pub(super) const ADMITTED_MS: u64 = 40_000;

pub(super) fn cluster(seed: u64, nodes: usize, replicas: u8) -> World {
    let mut world = World::cluster(seed, nodes);
    world.nodes.iter_mut().for_each(|node| node.config.replicas = replicas);
    world.start_all();
    world.reach(5_000, |w| w.all_bootstrapped() && w.all_alive());
    world.run_ms(3_000);
    world
}

/// The replicas of the first partition.
fn replicas(world: &World) -> Vec<Index> {
    world.view(0).newest().replicas(Partition(0)).iter().map(|it| usize::from(*it)).collect()
}

pub(super) fn is_admitted(world: &World, index: Index) -> bool {
    let node = &world.nodes[index];
    node.view.as_ref().is_some_and(|view| view.ids.get(&node.name) == Some(&node.id))
}

pub(super) fn all_serve(world: &World) -> bool {
    let mut running = (0..world.nodes.len()).filter(|it| world.nodes[*it].control.is_some());
    world.nodes.iter().all(|node| node.stopped.is_none())
        && running.all(|it| is_admitted(world, it) && world.nodes[it].conditions.confirmed)
}

#[track_caller]
pub(super) fn assert_waits(world: &World, index: Index, parts: &[&str]) {
    assert!(!is_admitted(world, index));
    let why = world.control(index).why_not_ready().unwrap().text;
    assert!(parts.iter().all(|part| why.contains(part)), "{why}");
}

fn keep(world: &World, index: Index) -> (NodeId, Snapshot) {
    (world.nodes[index].id, world.snapshot(index))
}

fn mount(world: &mut World, index: Index, (id, snapshot): (NodeId, Snapshot)) {
    world.kill(index);
    world.put_back(index, snapshot);
    world.nodes[index].id = id;
    world.start(index);
}

pub(super) fn restart_with(world: &mut World, index: Index, consent: Consent) {
    world.kill(index);
    world.nodes[index].consent = consent;
    world.start(index);
}

pub(super) fn accept_rollback() -> Consent {
    Consent { rollback: true, ..Consent::default() }
}

/// Snapshots these nodes a few seconds apart, and restores them together.
fn roll_back(world: &mut World, nodes: Range<Index>) {
    let mut snapshots = Vec::new();
    for index in nodes.clone() {
        snapshots.push(keep(world, index));
        (0..world.nodes.len()).for_each(|it| (0..20).for_each(|_| world.write(it)));
        world.run_ms(10_000);
    }
    nodes.clone().for_each(|index| world.kill(index));
    nodes.zip(snapshots).for_each(|(index, snapshot)| mount(world, index, snapshot));
}

#[test]
fn empty_directories_on_all_replicas_of_a_partition_fence_nothing() {
    for (nodes, factor) in [(3, 1), (5, 2), (7, 3)] {
        let mut world = cluster(1, nodes, factor);
        let replicas = replicas(&world);
        let volumes: Vec<_> = replicas.iter().map(|it| keep(&world, *it)).collect();
        let old: Vec<_> = replicas.iter().map(|it| world.replace_disk(*it)).collect();
        world.run_ms(20_000);
        for (&index, old) in replicas.iter().zip(&old) {
            let way_out = format!("recovery.accept_loss={old}");
            assert_waits(&world, index, &["is empty", "Mount the original volume", &way_out]);
            assert!(world.has_logged(index, &way_out));
        }
        replicas.iter().zip(volumes).for_each(|(it, volume)| mount(&mut world, *it, volume));
        world.reach(ADMITTED_MS, all_serve);
        assert!(world.view(0).fenced.is_empty());
    }
}

/// Simulator seed 22579: members ignore a replacement's requests until they have admitted it, so
/// its workers find them silent.
#[test]
fn a_replacement_that_was_sent_client_requests_is_still_admitted() {
    let mut world = cluster(1, 3, 3);
    world.replace_disk(2);
    world.run_ms(1_000);
    for _ in 0..ADMITTED_MS / 10 {
        if is_admitted(&world, 2) {
            return;
        }
        for peer in [0, 1] {
            let id = world.nodes[peer].id;
            world.step(2, ControlInput::Answering(id, false));
        }
        world.run_ms(10);
    }
    panic!("{:?}", world.control(2).not_ready());
}

#[test]
fn without_a_majority_an_empty_node_does_not_offer_to_accept_the_loss() {
    let mut world = cluster(7, 3, 2);
    world.replace_disk(1);
    world.replace_disk(2);
    world.run_ms(15_000);
    assert_waits(&world, 1, &["Mount the original volume", "Too few members", "coterie salvage"]);
}

#[test]
fn a_replica_that_is_down_or_still_needs_the_old_disk_is_no_copy() {
    let mut world = cluster(2, 5, 2);
    let [first, second] = replicas(&world).try_into().unwrap();
    world.kill(second);
    world.replace_disk(first);
    world.run_ms(15_000);
    assert_waits(&world, first, &[&format!("not rebuilt yet: node-{second}")]);
    world.start(second);
    world.reach(ADMITTED_MS, all_serve);

    world.replace_disk(second);
    let report = |world: &mut World, in_sync| {
        world.nodes[second].control.as_mut().unwrap().on_rebuild_reports(in_sync);
    };
    report(&mut world, BTreeSet::new());
    world.run_ms(15_000);
    assert_waits(&world, second, &[&format!("not rebuilt yet: node-{first}")]);
    assert!(world.control(second).needs_rebuild_reports());
    let rebuilt = world.nodes[first].id;
    report(&mut world, BTreeSet::from([rebuilt]));
    world.reach(ADMITTED_MS, all_serve);
}

#[test]
fn accepting_the_loss_of_one_disk_accepts_no_other_loss() {
    let mut world = cluster(3, 3, 1);
    let lost = vec![world.replace_disk(1)];
    restart_with(&mut world, 1, Consent { rollback: true, lost });
    world.reach(ADMITTED_MS, all_serve);
    world.replace_disk(1);
    world.run_ms(20_000);
    assert_waits(&world, 1, &["`--set recovery.accept_loss="]);
    give(
        &mut world,
        0,
        AdminCommand::Remove { name: name("node-1"), force: true, accept_loss: true },
    );
    world.reach(ADMITTED_MS, |w| w.view(0).newest().tag().number > 1);
    settles(&mut world, &[0, 1, 2]);
}

#[test]
fn an_old_copy_of_the_only_replica_waits_for_consent() {
    let mut world = cluster(4, 3, 1);
    roll_back(&mut world, 1..2);
    world.run_ms(20_000);
    assert_waits(&world, 1, &["was rolled back", "recovery.accept_rollback=true"]);
    restart_with(&mut world, 1, accept_rollback());
    world.reach(ADMITTED_MS, all_serve);
}

/// The store finds that the journal ends too early, and the node starts again.
fn lose_newest_writes(world: &mut World, index: Index) {
    world.kill(index);
    let (before, durable) = (world.nodes[index].id, world.durable(index));
    let changes = forget(&durable, true, before, NodeId(before.0 / 2), 64, Wall(1));
    world.nodes[index].disk.extend(changes.into_iter().map(|it| (it.key, it.value.unwrap())));
    world.start(index);
}

#[test]
fn a_disk_that_finds_its_own_loss_needs_consent_only_if_it_is_the_only_replica() {
    let mut world = cluster(5, 3, 2);
    lose_newest_writes(&mut world, 1);
    world.reach(ADMITTED_MS, all_serve);

    let mut world = cluster(5, 3, 1);
    let volume = keep(&world, 1);
    lose_newest_writes(&mut world, 1);
    world.run_ms(20_000);
    assert_waits(&world, 1, &["has lost writes", "recovery.accept_rollback=true"]);
    mount(&mut world, 1, volume);
    world.reach(ADMITTED_MS, all_serve);
    assert!(world.view(0).fenced.is_empty());

    lose_newest_writes(&mut world, 1);
    lose_newest_writes(&mut world, 1);
    restart_with(&mut world, 1, accept_rollback());
    world.reach(ADMITTED_MS, all_serve);
    // An empty directory does not become the member's disk by being damaged.
    world.replace_disk(1);
    world.run_ms(5_000);
    lose_newest_writes(&mut world, 1);
    world.run_ms(20_000);
    assert_waits(&world, 1, &["is empty"]);
}

#[test]
fn a_single_node_that_lost_writes_resumes_with_consent() {
    let mut world = cluster(6, 1, 1);
    lose_newest_writes(&mut world, 0);
    world.run_ms(10_000);
    assert_waits(&world, 0, &["recovery.accept_rollback=true"]);
    restart_with(&mut world, 0, accept_rollback());
    world.reach(ADMITTED_MS, all_serve);
}

#[test]
fn a_rolled_back_majority_resumes_however_the_nodes_are_restarted() {
    let cases = [(2, 2), (3, 3), (3, 2), (4, 2), (5, 5), (5, 3)];
    for (seed, (nodes, restored)) in (10..).zip(cases) {
        for pause_ms in [0, 2_000, 4_500, 15_000] {
            let mut world = cluster(seed + pause_ms, nodes, 3);
            roll_back(&mut world, 0..restored);
            world.run_ms(15_000);
            assert_waits(&world, 0, &["was rolled back", "every node", "accept_rollback=true"]);
            for index in 0..nodes {
                restart_with(
                    &mut world,
                    (index + usize::from(pause_ms > 3_000)) % nodes,
                    accept_rollback(),
                );
                world.run_ms(pause_ms);
            }
            let took = world.run_until(ADMITTED_MS, all_serve);
            let why: Vec<_> = (0..nodes).map(|it| world.control(it).not_ready()).collect();
            assert!(took.is_some(), "{restored} of {nodes}, {pause_ms} ms apart: {why:#?}");
            world.run_ms(5_000);
            assert!((0..nodes).all(|it| world.report(it).admissions == world.report(0).admissions));
        }
    }
}

/// If they were, a register read would store their old state above the other members' newer one.
#[test]
fn disks_that_were_rolled_back_together_are_not_confirmed_while_the_other_members_start() {
    for (nodes, restored) in [(3, 2), (5, 3)] {
        let mut world = cluster(26, nodes, 3);
        let snapshots: Vec<_> = (0..restored).map(|it| keep(&world, it)).collect();
        let old: Vec<_> = snapshots.iter().map(|(id, _)| *id).collect();
        (0..nodes).for_each(|it| (0..20).for_each(|_| world.write(it)));
        world.run_ms(10_000);
        (0..nodes).for_each(|it| world.kill(it));
        (0..restored).zip(snapshots).for_each(|(it, snapshot)| mount(&mut world, it, snapshot));
        let is_any_confirmed =
            |w: &World| w.nodes.iter().any(|it| old.contains(&it.id) && it.conditions.confirmed);
        assert_eq!(world.run_until(3_000, is_any_confirmed), None, "{restored} of {nodes}");
        (restored..nodes).for_each(|it| world.start(it));
        assert_eq!(world.run_until(15_000, is_any_confirmed), None, "{restored} of {nodes}");
        assert!(world.nodes.iter().all(|it| !old.contains(&it.id)), "a rollback went unnoticed");
    }
}

#[test]
fn a_restart_beside_a_member_that_kept_running_does_not_wait_for_one_that_is_down() {
    let mut world = cluster(27, 3, 3);
    (0..3).for_each(|it| world.write(it));
    world.kill_for(2, 10_000);
    world.kill(1);
    world.start(1);
    world.reach(2_000, |w| w.nodes[1].conditions.confirmed);
}

#[test]
fn a_recovery_survives_a_restart_of_all_nodes_after_each_admission() {
    for nodes in [3, 5] {
        let mut world = cluster(20, nodes, 3);
        roll_back(&mut world, 0..nodes);
        world.run_ms(10_000);
        let admissions = |w: &World| (0..nodes).map(|it| w.report(it).admissions.len()).max();
        for _ in 0..nodes {
            (0..nodes).for_each(|index| restart_with(&mut world, index, accept_rollback()));
            let before = admissions(&world);
            world.reach(ADMITTED_MS, |w| admissions(w) > before || all_serve(w));
        }
        world.reach(ADMITTED_MS, all_serve);
    }
}

#[test]
fn a_recovery_needs_no_member_that_is_gone_for_good() {
    let mut world = cluster(21, 5, 3);
    roll_back(&mut world, 0..5);
    world.run_ms(10_000);
    world.kill(4);
    (0..4).for_each(|index| restart_with(&mut world, index, accept_rollback()));
    world.reach(ADMITTED_MS, all_serve);
}

#[test]
fn with_the_setting_left_on_one_rollback_is_detected_and_needs_a_real_majority() {
    let mut world = cluster(22, 3, 3);
    roll_back(&mut world, 0..3);
    world.run_ms(10_000);
    (0..3).for_each(|index| restart_with(&mut world, index, accept_rollback()));
    world.reach(ADMITTED_MS, all_serve);
    let old = world.nodes[1].id;
    roll_back(&mut world, 1..2);
    world.kill(0);
    world.run_ms(30_000);
    assert_ne!(world.nodes[1].id, old);
    assert_waits(&world, 1, &["too few members are reachable"]);
    world.start(0);
    world.reach(ADMITTED_MS, all_serve);
    assert!(world.view(1).fenced.contains(&old));
}

#[test]
fn the_setting_serves_one_recovery_until_a_start_without_it() {
    let mut world = cluster(23, 3, 3);
    roll_back(&mut world, 0..3);
    world.run_ms(10_000);
    (0..3).for_each(|index| restart_with(&mut world, index, accept_rollback()));
    world.reach(ADMITTED_MS, all_serve);
    world.run_ms(10_000);
    let admissions = world.report(2).admissions;
    roll_back(&mut world, 0..1);
    world.replace_disk(1);
    world.run_ms(30_000);
    assert_waits(&world, 0, &["recovery.accept_rollback=true", "once without it"]);
    assert_eq!(world.report(2).admissions, admissions);
    for consent in [Consent::default(), accept_rollback()] {
        (0..3).for_each(|index| restart_with(&mut world, index, consent.clone()));
        world.run_ms(2_000);
    }
    world.reach(ADMITTED_MS, |w| is_admitted(w, 0));
}

#[test]
fn empty_directories_alone_are_no_reason_to_resume() {
    let mut world = cluster(24, 3, 3);
    world.replace_disk(1);
    world.replace_disk(2);
    (0..3).for_each(|index| restart_with(&mut world, index, accept_rollback()));
    world.run_ms(30_000);
    assert!(!world.nodes[0].conditions.confirmed);
}

#[test]
fn a_rolled_back_node_names_the_way_out_while_a_lost_member_is_down() {
    let mut world = cluster(25, 3, 3);
    roll_back(&mut world, 0..1);
    world.kill(2);
    world.run_ms(15_000);
    assert_waits(&world, 0, &["with an empty data directory", "recovery.accept_rollback=true"]);
    world.wipe(2);
    (0..3).for_each(|index| restart_with(&mut world, index, accept_rollback()));
    world.reach(ADMITTED_MS, |w| is_admitted(w, 0));
}
