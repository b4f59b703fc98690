//! Only `coterie init` creates a cluster, once.

use std::assert_matches;

use super::builds::{Build, stored_steps};
use super::histories::grown_from_one;
use super::net::{Index, World, address};
use super::ring::CHANGE_MS;
use super::{BOOTSTRAP_MS, settled};
use crate::control::{AdminCommand, AdminCommandId, ControlInput, Refusal};
use crate::wire::FeatureLevel;

/// Long enough for every wait of the core to end.
const LONG_MS: u64 = 60_000;

fn begin(world: &mut World, node: Index) -> AdminCommandId {
    let id = AdminCommandId(world.now);
    world.step(node, ControlInput::AdminCommand(id, AdminCommand::Init));
    id
}

/// Whether the attempt has created the cluster.
fn answer(world: &mut World, node: Index, id: AdminCommandId) -> Result<bool, Refusal> {
    world.reach(3_000, |world| world.nodes[node].answers.contains_key(&id));
    world.nodes[node].answers.remove(&id).unwrap().map(|agreed| agreed.placement.is_some())
}

pub(super) fn attempt(world: &mut World, node: Index) -> Result<bool, Refusal> {
    let id = begin(world, node);
    answer(world, node, id)
}

/// Stopped initial members without an operator.
fn unattended(seed: u64, count: usize) -> World {
    let mut world = World::cluster(seed, count);
    world.nodes.iter_mut().for_each(|node| node.gets_init = false);
    world
}

fn assert_no_cluster(world: &mut World) {
    world.run_ms(LONG_MS);
    assert!(world.nodes.iter().all(|node| node.view.is_none()));
}

#[test]
fn empty_nodes_wait_for_init_and_one_at_any_node_is_enough() {
    for (count, asked) in [(1, 0), (3, 0), (3, 2), (5, 3)] {
        let mut world = unattended(1, count);
        world.start_all();
        assert_no_cluster(&mut world);
        for node in 0..count {
            assert!(world.control(node).not_ready().unwrap().contains("`coterie init`"));
            let level = stored_steps(&world.nodes[node].disk).unwrap().prepared;
            assert_eq!(level, FeatureLevel::OLDEST, "it could not join a cluster at that level");
        }
        assert_eq!(attempt(&mut world, asked), Ok(true));
        for node in 0..count {
            assert_eq!(world.view(node).feature_level(), FeatureLevel::NEWEST);
            assert_eq!(attempt(&mut world, node), Ok(false));
        }
    }
}

#[test]
fn attempts_at_several_nodes_create_one_cluster() {
    for seed in 0..20 {
        let mut world = unattended(seed, 3);
        world.start_all();
        let first = begin(&mut world, 0);
        world.run_ms(seed);
        let second = begin(&mut world, 2);
        let created = [answer(&mut world, 0, first), answer(&mut world, 2, second)];
        assert!(created.map(Result::unwrap).contains(&true));
        world.reach(BOOTSTRAP_MS, World::all_bootstrapped);
        assert!((1..3).all(|node| world.view(node).fingerprint() == world.view(0).fingerprint()));
    }
}

#[test]
fn a_failed_attempt_names_what_is_missing_and_creates_nothing_later() {
    let mut world = unattended(2, 3);
    (0..2).for_each(|node| world.start(node));
    let waits = Refusal::InitWaits("waiting for initial members node-2".to_owned());
    assert_eq!(attempt(&mut world, 0), Err(waits));
    world.start(2);
    assert_no_cluster(&mut world);

    // This time, the last promise arrives after the attempt.
    world.nodes[2].paused = true;
    assert_matches!(attempt(&mut world, 0), Err(Refusal::InitWaits(_)));
    world.nodes[2].paused = false;
    assert_no_cluster(&mut world);
    (0..3).for_each(|node| world.kill(node));
    world.start_all();
    assert_no_cluster(&mut world);
    assert_eq!(attempt(&mut world, 1), Ok(true));
}

#[test]
fn a_cluster_whose_disks_are_all_emptied_stays_down() {
    let mut world = settled(3, 3);
    (0..3).for_each(|node| world.kill(node));
    (0..3).for_each(|node| _ = world.replace_disk(node));
    assert_no_cluster(&mut world);
}

#[test]
fn the_only_initial_member_waits_on_an_empty_disk_until_the_others_are_back() {
    for seeds in [Vec::new(), (0..3).map(address).collect()] {
        let mut world = grown_from_one();
        world.nodes[0].seeds = seeds;
        (1..3).for_each(|node| world.kill(node));
        world.replace_disk(0);
        world.run_ms(LONG_MS);
        assert_eq!(world.control(0).cluster(), None);
        (1..3).for_each(|node| world.start(node));
        world.reach(CHANGE_MS, |world| world.nodes[0].view.is_some());
        assert_eq!(world.view(0).fingerprint(), world.view(1).fingerprint());
    }
}

#[test]
fn members_that_call_an_empty_node_do_not_warn_of_its_level() {
    let mut world = settled(7, 3);
    world.nodes[0].seeds.clear();
    world.replace_disk(0);
    world.reach(CHANGE_MS, |world| world.nodes[0].view.is_some());
    assert!(!(1..3).any(|node| world.has_logged(node, "it rejected this node")));
}

#[test]
fn init_is_refused_if_a_seed_or_a_caller_knows_the_cluster() {
    for seeds in [Vec::new(), vec![address(1)], vec![address(9)]] {
        let mut world = grown_from_one();
        world.nodes[0].seeds = seeds.clone();
        world.replace_disk(0);
        if !seeds.contains(&address(1)) {
            // The command gives the members this long to call.
            let has_heard = |why: String| why.contains("to join") || why.contains("to replace");
            world.reach(3_000, |world| world.control(0).not_ready().is_some_and(has_heard));
        }
        let answer = attempt(&mut world, 0);
        assert_matches!(answer, Err(Refusal::ClusterExists(_)), "{seeds:?}: {answer:?}");
    }
}

#[test]
fn another_node_names_an_initial_member_and_then_joins() {
    let mut world = unattended(4, 3);
    let extra = world.add_node("extra", &[address(1)]);
    world.start_all();
    let address = world.nodes[1].config.client.clone();
    assert_eq!(attempt(&mut world, extra), Err(Refusal::NotInitialMember(address)));
    assert_eq!(attempt(&mut world, 1), Ok(true));
    assert_eq!(attempt(&mut world, extra), Ok(false));
}

#[test]
fn one_automatic_initial_member_needs_no_init() {
    let mut world = unattended(5, 3);
    world.nodes[1].config.automatic_bootstrap = true;
    world.start_all();
    world.reach(BOOTSTRAP_MS, World::all_bootstrapped);
}

#[test]
fn an_initial_member_of_the_previous_release_keeps_the_new_cluster_at_its_level() {
    let mut world = unattended(6, 3);
    world.nodes[2].build = Build::Previous;
    world.start_all();
    assert_no_cluster(&mut world);
    assert!(attempt(&mut world, 0).is_ok());
    world.reach(BOOTSTRAP_MS, World::all_bootstrapped);
    assert_eq!(world.view(0).feature_level(), FeatureLevel::OLDEST);
}
