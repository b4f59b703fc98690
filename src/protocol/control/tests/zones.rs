//! Claims about zones that are new or lost.

use super::BOOTSTRAP_MS;
use super::net::{Index, World, name};
use super::ring::{add, give, newest, settles};
use crate::control::*;
use crate::ring::{Change, Member};

/// Longer than a node needs to become a member.
const JOINED_MS: u64 = 20_000;

/// Founders in these zones.
fn bootstrapped<const N: usize>(seed: u64, zones: [&str; N]) -> World {
    let mut world = World::cluster(seed, zones.len());
    for (node, zone) in world.nodes.iter_mut().zip(zones) {
        node.config.zone = zone.to_owned();
    }
    world.start_all();
    world.reach(BOOTSTRAP_MS, |w| w.all_bootstrapped() && w.all_alive());
    world
}

fn add_in(world: &mut World, node: &str, zone: &str) -> Index {
    let index = add(world, node);
    move_to(world, index, zone);
    index
}

/// Starts a node again with another zone.
fn move_to(world: &mut World, index: Index, zone: &str) {
    world.kill(index);
    world.nodes[index].config.zone = zone.to_owned();
    world.start(index);
}

fn waits_for(world: &World, at: Index) -> String {
    world.control(at).not_ready().unwrap_or_default()
}

#[test]
fn nodes_in_a_zone_that_no_member_is_in_wait_for_an_operator_who_says_that_it_is_new() {
    let mut world = bootstrapped(300, ["east", "west", "north"]);
    let (d, e) = (add_in(&mut world, "node-3", "esat"), add_in(&mut world, "node-4", "esat"));
    world.run_ms(JOINED_MS);
    assert_eq!(newest(&world, 0).number, 1, "two with the same mistake are no proof of a zone");
    for (at, node) in [(d, "node-3"), (e, "node-4")] {
        let command = format!("`coterie apply --join {node} --new-zone esat`");
        let said = waits_for(&world, at);
        assert!(
            said.contains(&command) && said.contains("the closest match is \"east\""),
            "{said}"
        );
        let told = world.nodes[0].log.iter().filter(|line| line.contains(&command));
        assert_eq!(told.count(), 1, "{:?}", world.nodes[0].log);
    }
    let member = |text| Member { name: name(text), zone: "esat".to_owned(), weight: 1 };
    let change = Change { joins: vec![member("node-3")], ..Change::default() };
    let apply = AdminCommand::Apply { expected: newest(&world, 1), change };
    give(&mut world, 1, apply);
    // From now on there is such a zone.
    settles(&mut world, &[0, 1, 2, d, e]);
}

#[test]
fn a_node_whose_zone_was_corrected_joins_by_itself() {
    let mut world = bootstrapped(301, ["east", "west", "north"]);
    let d = add_in(&mut world, "node-3", "esat");
    world.run_ms(JOINED_MS);
    assert_eq!(newest(&world, 0).number, 1);
    move_to(&mut world, d, "east");
    settles(&mut world, &[0, 1, 2, d]);
}

#[test]
fn a_node_joins_automatically_if_it_or_a_member_has_no_zone() {
    for (zones, own) in [(["east", "west", ""], "esat"), (["east", "west", "north"], "")] {
        let mut world = bootstrapped(302, zones);
        let d = add_in(&mut world, "node-3", own);
        settles(&mut world, &[0, 1, 2, d]);
    }
}

#[test]
fn an_initial_member_that_was_alone_in_its_zone_rejoins_it_automatically() {
    let mut world = bootstrapped(303, ["east", "west", "north"]);
    let d = add_in(&mut world, "node-3", "west");
    settles(&mut world, &[0, 1, 2, d]);
    give(&mut world, 0, AdminCommand::Decommission(name("node-2")));
    settles(&mut world, &[0, 1, d]);
    world.reach(JOINED_MS, |w| w.nodes[2].left.is_some());
    world.wipe(2);
    world.start(2);
    settles(&mut world, &[0, 1, 2, d]);
}

/// It takes more removals than there can be live versions.
#[test]
fn a_lost_zone_is_removed_without_consent_to_a_loss() {
    let mut world = bootstrapped(304, ["a", "b", "a", "b", "a", "c", "c", "c", "c"]);
    world.run_ms(5_000);
    (5..9).for_each(|lost| world.kill(lost));
    world.run_ms(10_000);
    for lost in 5..9 {
        let name = world.nodes[lost].name.clone();
        let id =
            give(&mut world, 0, AdminCommand::Remove { name, force: true, accept_loss: false });
        world.reach(JOINED_MS, |w| w.nodes[0].answers.contains_key(&id));
        assert_eq!(world.nodes[0].answers[&id], Ok(Agreed { placement: None }));
        world.run_ms(1_000);
    }
    settles(&mut world, &[0, 1, 2, 3, 4]);
}

#[test]
fn a_detected_zone_needs_no_confirmation_but_never_enters_a_ring_without_zones() {
    for (zones, expected) in [(["east", "west", "north"], "south"), ([""; 3], "")] {
        let mut world = bootstrapped(310, zones);
        // A failed lookup does not contradict the ring.
        move_to(&mut world, 2, "");
        let d = add_in(&mut world, "node-3", "south");
        for node in &mut world.nodes {
            node.control.as_mut().unwrap().use_detected_zones();
        }
        settles(&mut world, &[0, 1, 2, d]);
        assert_eq!(world.view(0).newest().placement.members[3].zone, expected);
    }
}

#[test]
fn a_detected_zone_waits_while_the_ring_has_other_names_for_the_zones() {
    let (mut world, detected) = (bootstrapped(311, ["a", "b", "c"]), ["east", "west", "north"]);
    for (at, zone) in detected.into_iter().enumerate() {
        move_to(&mut world, at, zone);
    }
    let d = add_in(&mut world, "node-3", "east");
    for node in &mut world.nodes {
        node.control.as_mut().unwrap().use_detected_zones();
    }
    world.run_ms(JOINED_MS);
    assert_eq!(newest(&world, 0).number, 1, "east and a would count as two zones");
    let said = waits_for(&world, d);
    assert!(said.contains("`coterie apply --configured-zones`"), "{said}");

    let rezoned = world.nodes.iter().map(|it| it.name.clone()).zip(detected.map(String::from));
    let change = Change { rezoned: rezoned.collect(), ..Change::default() };
    let apply = AdminCommand::Apply { expected: newest(&world, 0), change };
    give(&mut world, 0, apply);
    settles(&mut world, &[0, 1, 2, d]);
}
