//! Rolling upgrades. The test network checks every view against all disks and streams: see
//! `World::check_feature_level`.

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::builds::{Build, stored_steps};
use super::net::{Index, Node, World, address, name};
use crate::control::{AdminCommand, AdminCommandId};
use crate::wire::FeatureLevel;

/// Long enough for any step that can be taken.
const SETTLE_MS: u64 = 15_000;
/// The highest feature levels of this build, and of the next.
const OLD: u16 = FeatureLevel::NEWEST.0;
const NEW: u16 = OLD + 1;

pub fn cluster_of(seed: u64, builds: &[Build]) -> World {
    let mut world = World::cluster(seed, builds.len());
    world.nodes.iter_mut().zip(builds).for_each(|(node, build)| node.build = *build);
    world.start_all();
    world.reach(5_000, |w| w.all_bootstrapped() && w.all_alive());
    world.run_ms(2_000);
    world
}

pub fn restart_as(world: &mut World, index: Index, build: Build) {
    world.kill(index);
    world.nodes[index].build = build;
    world.start(index);
}

/// Three nodes of this build, two of which have been upgraded.
fn two_upgraded(seed: u64) -> World {
    let mut world = cluster_of(seed, &[Build::Current; 3]);
    for index in 0..2 {
        restart_as(&mut world, index, Build::Next);
        world.run_ms(2_000);
    }
    world
}

pub fn join(world: &mut World, build: Build) -> Index {
    let joiner = world.add_node("extra", &[address(0), address(1)]);
    world.nodes[joiner].build = build;
    world.start(joiner);
    joiner
}

/// The level of the view of each running node.
pub fn levels(world: &World) -> Vec<u16> {
    let running = world.nodes.iter().filter(|node| node.control.is_some());
    running.filter_map(|node| node.view.as_ref()).map(|view| view.feature_level().0).collect()
}

pub fn assert_reaches(world: &mut World, expected: &[u16]) {
    world.run_until(SETTLE_MS, |w| levels(w) == expected);
    assert_eq!(levels(world), expected);
}

pub fn assert_connected(world: &World) {
    for node in &world.nodes {
        let others = world.nodes.iter().filter(|other| other.id != node.id);
        for other in others {
            assert_eq!(node.reachable.get(&other.id), Some(&true), "{}→{}", node.name, other.name);
        }
    }
}

/// Whether only the next build can open the node's directory.
fn is_raised(node: &Node) -> bool {
    stored_steps(&node.disk).is_some_and(|steps| steps.prepared.0 > OLD)
}

fn can_roll_back(world: &World) -> bool {
    !world.nodes.iter().any(is_raised)
}

#[test]
fn a_new_cluster_has_the_newest_level_in_its_first_view() {
    for (seed, count) in (0..20).zip([1, 2, 3, 5].into_iter().cycle()) {
        let mut world = World::cluster(seed, count);
        world.nodes.iter_mut().for_each(|node| node.build = Build::Next);
        world.nodes[0].persist_delay = 1_000 + seed * 20_000;
        world.start_all();
        let at_old_level = world.run_until(5_000, |w| levels(w).contains(&OLD));
        assert_eq!(at_old_level, None, "seed {seed}");
        assert_eq!(levels(&world), vec![NEW; count]);
        assert!((0..count).all(|index| world.report(index).strangers.is_empty()));
    }
}

#[test]
fn a_new_cluster_with_an_old_or_held_member_starts_at_the_old_level() {
    for build in [Build::Current, Build::Held] {
        let world = cluster_of(1, &[Build::Next, build, Build::Next]);
        assert_eq!(levels(&world), [OLD; 3]);
        assert!(can_roll_back(&world));
    }
}

#[test]
fn the_level_rises_after_the_last_upgrade_and_survives_restarts() {
    let mut world = two_upgraded(2);
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [OLD; 3]);
    assert!(can_roll_back(&world));
    assert!(!world.has_logged(2, "refused"), "{:?}", world.nodes[2].log);
    let blockers = world.control(0).feature_report().blockers;
    assert_eq!(blockers, [format!("node-2 runs a build that supports only level {OLD}")]);

    restart_as(&mut world, 2, Build::Next);
    for is_up in [false, true] {
        world.reach(1_000, |w| w.nodes[0].reachable[&w.nodes[2].id] == is_up);
    }
    let loses_a_peer = |w: &World| w.nodes[0].reachable.values().any(|up| !up);
    assert_eq!(world.run_until(2_000, loses_a_peer), None, "the rise interrupts no member");
    assert_eq!(levels(&world), [NEW; 3]);
    assert!(world.control(0).feature_report().blockers.is_empty());

    (0..3).for_each(|index| world.kill(index));
    world.start(1);
    assert_eq!(levels(&world), [NEW], "the first view, with every other node down");
    restart_as(&mut world, 0, Build::Current);
    assert!(world.nodes[0].error.is_some(), "the old build opened a raised directory");
}

#[test]
fn the_level_follows_the_oldest_build_through_two_upgrades() {
    let mut world = cluster_of(20, &[Build::AfterNext, Build::AfterNext, Build::Current]);
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [NEW; 3]);
    assert_connected(&world);
    let blockers = world.control(0).feature_report().blockers;
    assert_eq!(blockers, [format!("node-2 runs a build that supports only level {NEW}")]);
    let prepared = |index: Index| stored_steps(&world.nodes[index].disk).unwrap().prepared.0;
    assert_eq!([0, 1, 2].map(prepared), [NEW; 3], "the next build can still open them");
    restart_as(&mut world, 2, Build::AfterNext);
    assert_reaches(&mut world, &[NEW + 1; 3]);
    world.run_ms(2_000);
    assert_connected(&world);
}

/// Hints name a member and a partition. Contexts and page tokens are sealed with the cluster ID.
#[test]
fn hints_contexts_and_page_tokens_from_before_the_upgrade_name_the_same_things_after_it() {
    let names = |world: &World| {
        let view = world.view(0);
        (view.cluster, view.ids.clone(), view.newest().tag())
    };
    let mut world = cluster_of(19, &[Build::Current; 3]);
    let before = names(&world);
    (0..3).for_each(|index| restart_as(&mut world, index, Build::Next));
    assert_reaches(&mut world, &[NEW; 3]);
    assert_eq!(names(&world), before);
}

#[test]
fn one_held_node_keeps_rollback_open_for_all() {
    let mut world = two_upgraded(3);
    restart_as(&mut world, 2, Build::Held);
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [OLD; 3]);
    assert!(can_roll_back(&world));
    for index in 0..3 {
        let blockers = world.control(index).feature_report().blockers;
        assert_eq!(blockers, [format!("node-2 has upgrade.max_feature_level = {OLD}")]);
    }
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);

    restart_as(&mut world, 2, Build::Held);
    world.run_ms(2_000);
    assert_eq!(levels(&world), [NEW; 3], "the level never falls");
    assert!(world.has_logged(2, &format!("upgrade.max_feature_level = {OLD} has no effect")));
    assert_connected(&world);
}

#[test]
fn a_node_announces_and_then_rolls_back_before_the_level_rises() {
    let mut world = two_upgraded(4);
    restart_as(&mut world, 0, Build::Current);
    world.run_ms(2_000);
    restart_as(&mut world, 2, Build::Next);
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [OLD; 3]);
    assert!(can_roll_back(&world), "the announcement of an earlier process counted");
    assert_connected(&world);
}

#[test]
fn the_last_node_announces_and_rolls_back_after_the_others_have_prepared() {
    let mut world = two_upgraded(5);
    world.nodes[2].persist_delay = 60_000_000;
    restart_as(&mut world, 2, Build::Next);
    world.reach(2_000, |w| w.nodes[..2].iter().all(is_raised));
    world.nodes[2].persist_delay = 2_000;
    restart_as(&mut world, 2, Build::Current);
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [OLD; 3]);
    assert_connected(&world);
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);
}

#[test]
fn a_member_that_is_down_throughout_holds_the_level_until_it_returns_upgraded() {
    let mut world = cluster_of(6, &[Build::Current; 3]);
    world.kill(2);
    (0..2).for_each(|index| restart_as(&mut world, index, Build::Next));
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [OLD; 2]);
    assert_eq!(world.control(1).feature_report().blockers, ["node-2 is not connected"]);
    world.start(2);
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [OLD; 3]);
    assert_connected(&world);
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);
}

#[test]
fn a_member_that_is_down_throughout_stops_holding_the_level_once_it_is_removed() {
    let mut world = cluster_of(7, &[Build::Current; 4]);
    world.kill(3);
    (0..3).for_each(|index| restart_as(&mut world, index, Build::Next));
    world.run_ms(SETTLE_MS);
    assert_eq!(levels(&world), [OLD; 3]);
    let command = AdminCommand::Remove { name: name("node-3"), force: true, accept_loss: false };
    world.step(0, crate::control::ControlInput::AdminCommand(AdminCommandId(1), command));
    assert_reaches(&mut world, &[NEW; 3]);
}

#[test]
fn an_old_build_that_joins_afterwards_is_refused_and_both_sides_log_why() {
    let mut world = cluster_of(8, &[Build::Next; 3]);
    let joiner = join(&mut world, Build::Current);
    world.run_ms(SETTLE_MS);
    assert!(world.control(joiner).not_ready().is_some());
    assert!(world.nodes[joiner].view.is_none());
    for index in [joiner, 0] {
        assert!(world.has_logged(index, &format!("feature level {NEW}")), "node {index}");
    }
    assert_eq!(world.report(0).members.len(), 3);
    restart_as(&mut world, joiner, Build::Next);
    assert_reaches(&mut world, &[NEW; 4]);
}

#[test]
fn an_old_build_that_replaces_a_disk_afterwards_is_refused() {
    let mut world = cluster_of(9, &[Build::Next; 3]);
    world.kill(2);
    world.wipe(2);
    restart_as(&mut world, 2, Build::Current);
    world.run_ms(SETTLE_MS);
    assert!(world.control(2).not_ready().is_some());
    assert!(world.has_logged(2, &format!("feature level {NEW}")), "{:?}", world.nodes[2].log);
    assert!(world.report(0).admissions.is_empty());
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);
}

#[test]
fn an_old_build_that_waits_to_join_is_disconnected_by_the_rise() {
    let mut world = cluster_of(10, &[Build::Held, Build::Next, Build::Next]);
    (0..3).for_each(|index| world.nodes[index].config.auto_join = false);
    restart_as(&mut world, 0, Build::Held);
    let joiner = join(&mut world, Build::Current);
    world.run_ms(5_000);
    assert_connected(&world);
    restart_as(&mut world, 0, Build::Next);
    assert_reaches(&mut world, &[NEW, NEW, NEW, OLD]);
    world.run_ms(5_000);
    assert!(world.nodes[joiner].reachable.values().all(|up| !up));
}

#[test]
fn a_joiner_raises_its_directory_before_it_gets_a_stream() {
    for build in [Build::Next, Build::Held] {
        let mut world = cluster_of(11, &[Build::Next; 3]);
        let joiner = join(&mut world, build);
        world.nodes[joiner].persist_delay = 1_000_000;
        let id = world.nodes[joiner].id;
        world.reach(SETTLE_MS, |w| w.nodes.iter().any(|node| node.streams.contains_key(&id)));
        assert!(is_raised(&world.nodes[joiner]));
        assert_eq!(world.run_until(SETTLE_MS, |w| levels(w).contains(&OLD)), None);
        assert_eq!(levels(&world), [NEW; 4]);
        assert!(world.report(0).strangers.is_empty(), "a normal join is no cause for a warning");
    }
}

#[test]
fn a_node_that_hears_new_formats_before_the_level_has_already_raised_its_directory() {
    let mut world = two_upgraded(12);
    world.nodes[2].persist_delay = 1_000_000;
    restart_as(&mut world, 2, Build::Next);
    world.reach(SETTLE_MS, |w| levels(w).contains(&NEW));
    assert_eq!(levels(&world)[2], OLD, "the slow node has yet to store the level");
    restart_as(&mut world, 2, Build::Current);
    assert!(world.nodes[2].error.is_some(), "the old build opened its directory");
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);
}

#[test]
fn a_disk_restored_from_before_the_upgrade_is_raised_before_it_gets_a_stream() {
    let mut world = two_upgraded(13);
    let snapshot = world.snapshot(2);
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);
    world.kill(2);
    world.put_back(2, snapshot);
    restart_as(&mut world, 2, Build::Current);
    world.run_ms(5_000);
    assert!(world.nodes[2].reachable.values().all(|up| !up));
    restart_as(&mut world, 2, Build::Next);
    assert_reaches(&mut world, &[NEW; 3]);
}

#[test]
fn an_empty_disk_does_not_raise_the_level_past_a_member_that_it_has_not_met() {
    let mut world = cluster_of(14, &[Build::Current; 3]);
    let joiner = join(&mut world, Build::Current);
    world.reach(30_000, |w| w.control(joiner).not_ready().is_none());
    (0..3).for_each(|index| restart_as(&mut world, index, Build::Next));
    world.run_ms(2_000);
    world.replace_disk(1);
    world.run_ms(30_000);
    assert_eq!(levels(&world), [OLD; 4]);
    assert!(can_roll_back(&world));
}

#[test]
fn a_node_of_another_cluster_of_the_same_name_does_not_end_the_rollback_window() {
    let elsewhere = cluster_of(15, &[Build::Next; 3]);
    let mut world = cluster_of(16, &[Build::Held; 3]);
    world.kill(2);
    world.put_back(2, elsewhere.snapshot(2));
    world.nodes[2].id = elsewhere.nodes[2].id;
    restart_as(&mut world, 2, Build::Next);
    world.run_ms(SETTLE_MS);
    assert!(!world.nodes[..2].iter().any(is_raised));
}

#[test]
fn a_build_below_the_level_of_its_cluster_is_not_ready_and_says_why() {
    let mut world = cluster_of(17, &[Build::Next; 3]);
    assert_eq!(levels(&world), [NEW; 3]);
    let joiner = join(&mut world, Build::Current);
    world.run_ms(SETTLE_MS);
    let why = &format!(
        "the cluster is at feature level {NEW}, but this build supports only levels up to {OLD}"
    );
    assert!(world.control(joiner).not_ready().unwrap().contains(why));
    assert_eq!(world.nodes[joiner].log.iter().filter(|line| line.contains(why)).count(), 1);
    assert!(!is_raised(&world.nodes[joiner]));

    restart_as(&mut world, 2, Build::Current);
    let error = world.nodes[2].error.as_ref().unwrap().to_string();
    assert!(error.contains(&format!("the data directory is at feature level {NEW}")), "{error}");
}

#[test]
fn a_member_with_another_envelope_format_is_not_ready_and_the_others_are() {
    let mut world = cluster_of(18, &[Build::Current; 3]);
    restart_as(&mut world, 2, Build::OtherEnvelope);
    world.run_ms(SETTLE_MS);
    assert!(world.control(2).not_ready().unwrap().contains("uses message format"));
    assert!(world.has_logged(2, "incompatible build"));
    assert!((0..2).all(|index| world.control(index).not_ready().is_none()));
    assert!(world.nodes[2].reachable.values().all(|up| !up));
}

#[test]
fn upgrades_rollbacks_and_cuts_in_any_order_end_at_the_newest_level() {
    for seed in 0..40 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut world = two_upgraded(seed);
        for _ in 0..20 {
            let index = rng.random_range(0..3);
            world.nodes[index].persist_delay = rng.random_range(1_000..200_000);
            match rng.random_range(0..8) {
                0 => world.cut(index, (index + 1) % 3),
                1 | 2 => world.heal(),
                3 => restart_as(&mut world, index, Build::Current),
                4 => restart_as(&mut world, index, Build::Held),
                _ => restart_as(&mut world, index, Build::Next),
            }
            world.run_ms(rng.random_range(0..400));
        }
        world.heal();
        (0..3).for_each(|index| restart_as(&mut world, index, Build::Next));
        assert_reaches(&mut world, &[NEW; 3]);
    }
}
