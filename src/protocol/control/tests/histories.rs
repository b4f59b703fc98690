//! Nodes that return to a cluster which has grown or shrunk since they last saw it.

use super::net::{Index, World, address, name};
use super::ring::{CHANGE_MS, settles};
use super::settled;
use crate::stored::lost::LOST_PREFIX;

/// Kills a member, and has node 0 remove it.
fn remove(world: &mut World, node: Index, rest: &[Index]) {
    world.kill_for(node, 10_000);
    super::ring::command_removal(world, 0, node);
    settles(world, rest);
}

/// Starts new nodes until there are so many.
fn grow(world: &mut World, nodes: usize) {
    for node in world.nodes.len()..nodes {
        world.add_node(&format!("node-{node}"), &[address(0)]);
        world.start(node);
    }
}

#[test]
fn a_removed_node_rejoins_although_it_knows_no_majority_of_the_members() {
    let mut world = settled(1, 4);
    remove(&mut world, 3, &[0, 1, 2]);
    grow(&mut world, 7);
    settles(&mut world, &[0, 1, 2, 4, 5, 6]);
    world.start(3);
    world.reach(5_000, |world| !world.nodes[3].came_back.is_empty());
    settles(&mut world, &[0, 1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_replaced_node_id_stops_although_it_knows_no_majority_of_the_members() {
    let mut world = settled(2, 3);
    let snapshot = world.snapshot(2);
    let old = world.replace_disk(2);
    world.reach(CHANGE_MS, |world| world.view(0).ids[&name("node-2")] != old);
    grow(&mut world, 7);
    settles(&mut world, &[0, 1, 2, 3, 4, 5, 6]);
    world.kill(2);
    world.put_back(2, snapshot);
    world.nodes[2].id = old;
    world.start(2);
    world.reach(5_000, |world| world.nodes[2].stopped.is_some());
}

#[test]
fn an_initial_member_that_rejoins_has_no_lost_partitions() {
    for is_wiped in [false, true] {
        let mut world = settled(3, 4);
        remove(&mut world, 3, &[0, 1, 2]);
        if is_wiped {
            world.wipe(3);
        }
        let has_rejoined = |world: &World| is_wiped || !world.nodes[3].came_back.is_empty();
        world.start(3);
        world.reach(CHANGE_MS, |world| has_rejoined(world) && world.nodes[3].view.is_some());
        assert!(!world.nodes[3].disk.keys().any(|key| key.starts_with(LOST_PREFIX)));
        assert!(!world.view(3).is_replacement);
        settles(&mut world, &[0, 1, 2, 3]);
    }
}

#[test]
fn the_disk_of_a_removed_node_is_needed_once_another_is_lost() {
    for is_replaced in [false, true] {
        let mut world = settled(5, 5);
        let old = [3, 4].map(|node| world.nodes[node].id);
        remove(&mut world, 4, &[0, 1, 2, 3]);
        grow(&mut world, 6);
        settles(&mut world, &[0, 1, 2, 3, 5]);
        assert!(!world.control(0).may_need_data_of(old[1]));
        if is_replaced {
            world.replace_disk(3);
            world.reach(CHANGE_MS, |world| world.view(0).ids[&name("node-3")] != old[0]);
        } else {
            remove(&mut world, 3, &[0, 1, 2, 5]);
        }
        assert_eq!(old.map(|id| world.control(0).may_need_data_of(id)), [false, true]);
    }
}

/// Node 0 has bootstrapped alone, although its seeds name the two that have joined since.
pub(super) fn grown_from_one() -> World {
    let mut world = World::cluster(4, 1);
    world.nodes[0].seeds = (0..3).map(address).collect();
    world.start(0);
    world.reach(2_000, World::all_bootstrapped);
    grow(&mut world, 3);
    settles(&mut world, &[0, 1, 2]);
    world.run_ms(10_000);
    world
}

#[test]
fn the_only_initial_member_is_replaced_like_any_other() {
    for pause_ms in [0, 10_000] {
        let mut world = grown_from_one();
        world.kill_for(0, pause_ms);
        world.replace_disk(0);
        world.reach(CHANGE_MS, |world| world.nodes[0].view.is_some());
        assert_eq!(world.view(0).fingerprint(), world.view(1).fingerprint());
    }
}

#[test]
fn two_clusters_that_meet_both_report_it_until_one_is_gone() {
    let mut world = grown_from_one();
    world.nodes[0].seeds = vec![address(0)];
    // The operator runs `coterie init` on an empty disk while all other members are down.
    (1..3).for_each(|node| world.kill(node));
    world.nodes[0].gets_init = true;
    world.replace_disk(0);
    world.reach(2_000, World::all_bootstrapped);
    (1..3).for_each(|node| world.start(node));
    let reports = |world: &World, node| world.control(node).namesake(world.clock(node)).is_some();
    world.run_ms(60_000);
    assert!((0..3).all(|node| reports(&world, node)));
    world.kill(0);
    world.reach(31_000, |world| !reports(world, 1) && !reports(world, 2));
}
