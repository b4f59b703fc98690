//! Claims about disks that were emptied, put back or replaced.

use coterie_base::Wall;

use super::net::{World, address, name};
use super::ring::{add, settles};
use super::{BOOTSTRAP_MS, bootstrapped, settled};
use crate::control::admission::paxos::{ADMISSION_PREFIX, VOTE_KEY};
use crate::control::forget;
use crate::stored::lost::LOST_PREFIX;

/// A replacement is in its place within this: the old one was not heard for a while, and a few
/// attempts may cross.
const ADMITTED_MS: u64 = 20_000;

fn is_in_place(world: &World, index: usize) -> bool {
    let node = &world.nodes[index];
    let sees = |other: &super::net::Node| {
        other.view.as_ref().is_some_and(|view| view.ids[&node.name] == node.id)
    };
    node.view.is_some() && world.nodes.iter().filter(|n| n.control.is_some()).all(sees)
}

fn comes_back(world: &mut World, index: usize) {
    let took = world.run_until(ADMITTED_MS, |world| is_in_place(world, index));
    assert!(took.is_some(), "{:?}\n{:#?}", world.report(index).founding, world.nodes[index].log);
}

fn markers(world: &World, index: usize) -> usize {
    world.nodes[index].disk.keys().filter(|key| key.starts_with(LOST_PREFIX)).count()
}

#[test]
fn a_wiped_member_keeps_its_name_with_a_new_id_and_all_partitions_marked_as_lost() {
    for (seed, count) in [(1, 3), (2, 5)] {
        let mut world = settled(seed, count);
        let placement = world.view(0).newest().tag();
        let old = world.replace_disk(1);
        comes_back(&mut world, 1);
        assert_eq!(markers(&world, 1), 64);
        for node in &world.nodes {
            let view = node.view.as_ref().unwrap();
            assert_eq!(view.newest().tag(), placement, "a replaced disk changes no placement");
            assert!(view.fenced.contains(&old));
            assert_eq!(node.stopped, None);
        }
    }
}

#[test]
fn workers_get_a_view_only_when_the_markers_are_durable_and_the_disk_is_admitted() {
    let mut world = settled(3, 3);
    world.nodes[1].persist_delay = 2_000_000;
    world.replace_disk(1);
    let asked = |world: &World| world.nodes[0].disk.contains_key(VOTE_KEY);
    let first = world.run_until(ADMITTED_MS, |w| asked(w) || markers(w, 1) > 0);
    assert!(first.is_some() && markers(&world, 1) == 64, "asked before its markers were durable");
    assert!(world.nodes[1].view.is_none());
    comes_back(&mut world, 1);
}

#[test]
fn a_founder_wiped_between_the_first_bootstrap_and_the_last_comes_back() {
    let mut world = World::cluster(2, 3);
    world.start_all();
    // Node 2 bootstraps late: node 0 has bootstrapped by then, and node 1 has lost its disk.
    world.nodes[2].persist_delay = 1_000_000;
    world.reach(3_000, |w| w.nodes[0].view.is_some());
    assert!(world.nodes[2].view.is_none());
    world.replace_disk(1);
    world.run_ms(BOOTSTRAP_MS);
    comes_back(&mut world, 1);
    let (a, b) = (&world.nodes[0], &world.nodes[2]);
    assert_eq!(a.view.as_ref().unwrap().ids, b.view.as_ref().unwrap().ids);
}

#[test]
fn an_old_fenced_directory_is_refused_by_name_and_says_what_to_do() {
    for count in [3, 5] {
        let mut world = settled(4, count);
        let snapshot = world.snapshot(1);
        let old = world.replace_disk(1);
        comes_back(&mut world, 1);
        let new = world.nodes[1].id;
        let seeds: Vec<_> = (0..count).map(address).collect();
        let back = world.add_node("node-1", &seeds);
        world.put_back(back, snapshot);
        world.nodes[back].id = old;
        world.start(back);
        world.reach(10_000, |w| w.nodes[back].stopped.is_some());
        let said = world.nodes[back].stopped.clone().unwrap();
        for part in ["node-1", &old.to_string(), &new.to_string(), "move its data directory away"] {
            assert!(said.contains(part), "{part} is not in {said}");
        }
        assert_eq!(world.nodes[1].stopped, None);
        let refused = world.report(0).strangers;
        assert!(refused.iter().any(|who| who.source.contains("node-1")), "{refused:?}");
    }
}

#[test]
fn an_id_that_lives_is_never_replaced_and_its_rival_stops() {
    let mut world = settled(5, 3);
    let rival = world.add_node("node-1", &[address(0), address(2)]);
    world.start(rival);
    world.reach(10_000, |w| w.nodes[rival].stopped.is_some());
    let said = world.nodes[rival].stopped.clone().unwrap();
    assert!(
        said.contains("node-1 is running in this cluster")
            && said.contains("two nodes have the same name")
    );
    world.run_ms(10_000);
    let id = world.nodes[1].id;
    for node in world.nodes.iter().take(3) {
        assert_eq!(node.stopped, None);
        assert_eq!(node.view.as_ref().unwrap().ids[&name("node-1")], id);
    }
}

#[test]
fn a_node_id_that_one_member_hears_is_not_replaced_while_that_member_can_be_asked() {
    let mut world = settled(6, 5);
    // Node 1 lives, and only node 0 hears it: a majority would agree.
    (2..5).for_each(|other| world.cut(1, other));
    world.run_ms(8_000);
    let rival = world.add_node("node-1", &[address(0), address(2), address(3)]);
    world.cut(1, rival);
    world.start(rival);
    world.run_ms(30_000);
    assert!(world.nodes[rival].view.is_none(), "two disks serve under one name");
    let id = world.nodes[1].id;
    for node in world.nodes.iter().take(5) {
        assert_eq!(node.stopped, None);
        assert_eq!(node.view.as_ref().unwrap().ids[&name("node-1")], id);
    }
}

#[test]
fn a_node_id_replaced_by_a_majority_that_could_not_hear_it_ends_as_soon_as_it_is_told() {
    let mut world = settled(7, 5);
    (0..5).filter(|other| *other != 1).for_each(|other| world.cut(1, other));
    world.run_ms(8_000);
    let rival = world.add_node("node-1", &[address(0), address(2), address(3)]);
    world.cut(1, rival);
    world.start(rival);
    let new = world.nodes[rival].id;
    world.reach(ADMITTED_MS, |w| w.nodes[rival].view.is_some());
    assert_eq!(world.nodes[1].stopped, None);
    world.heal();
    world.reach(10_000, |w| w.nodes[1].stopped.is_some());
    assert!(world.nodes[1].stopped.as_ref().unwrap().contains("is permanently fenced"));
    for index in [0, 2, 3, 4, rival] {
        assert_eq!(world.view(index).ids[&name("node-1")], new);
    }
}

#[test]
fn of_two_empty_disks_that_claim_one_name_one_is_admitted() {
    for seed in 10..20 {
        let mut world = settled(seed, 5);
        world.replace_disk(1);
        let seeds: Vec<_> = (0..5).filter(|i| *i != 1).map(address).collect();
        let rival = world.add_node("node-1", &seeds);
        // Each reaches some of the members first.
        world.cut(0, rival);
        world.cut(1, 4);
        world.cut(1, rival);
        world.start(rival);
        world.run_ms(12_000);
        world.heal();
        world.run_ms(20_000);
        let ids = |index: usize| world.nodes[index].view.as_ref().map(|view| view.ids.clone());
        let agreed = ids(0).unwrap()[&name("node-1")];
        let rivals = [world.nodes[1].id, world.nodes[rival].id];
        assert!(rivals.contains(&agreed), "nobody was admitted");
        for index in [2, 3, 4] {
            assert_eq!(ids(index).unwrap()[&name("node-1")], agreed);
        }
        let serve = [1, rival].iter().filter(|i| world.nodes[**i].view.is_some()).count();
        assert_eq!(serve, 1, "seed {seed}: both serve, or none");
    }
}

#[test]
fn two_disks_lost_one_after_the_other_and_both_at_once_come_back() {
    let mut world = settled(30, 3);
    world.replace_disk(1);
    comes_back(&mut world, 1);
    world.run_ms(5_000);
    world.replace_disk(2);
    comes_back(&mut world, 2);
    world.replace_disk(1);
    comes_back(&mut world, 1);

    let mut world = settled(31, 5);
    world.replace_disk(1);
    world.replace_disk(3);
    comes_back(&mut world, 1);
    comes_back(&mut world, 3);
}

#[test]
fn a_majority_of_lost_disks_is_refused_with_what_an_operator_can_do() {
    let mut world = settled(32, 3);
    world.replace_disk(1);
    world.replace_disk(2);
    world.run_ms(30_000);
    for index in [1, 2] {
        assert!(world.nodes[index].view.is_none() && world.nodes[index].stopped.is_none());
        let said = world.report(index).founding;
        for part in ["1 of 2 required members", "too few members", "export", "node-"] {
            assert!(said.contains(part), "{part} is not in {said}");
        }
    }
    assert!(world.nodes[0].view.is_some());
}

/// The process of one participant is killed at each step in turn, and started again.
#[test]
fn an_admission_survives_the_crash_of_each_participant_at_each_step() {
    for victim in 0..3 {
        for step in 0..40 {
            let mut world = settled(100 + step, 3);
            let old = world.replace_disk(1);
            world.reach(ADMITTED_MS, |world| markers(world, 1) > 0);
            // Votes are on their way once the old node ID has been unheard for long enough.
            world.reach(ADMITTED_MS, |world| world.nodes[0].disk.contains_key(VOTE_KEY));
            world.run_ms(step / 2);
            world.kill(victim);
            world.run_ms(step % 3 * 400);
            world.start(victim);
            comes_back(&mut world, 1);
            world.run_ms(5_000);
            let admissions = |index: usize| {
                let disk = &world.nodes[index].disk;
                let stored = disk.iter().filter(|(key, _)| key.starts_with(ADMISSION_PREFIX));
                stored.map(|(_, value)| value.clone()).collect::<Vec<_>>()
            };
            assert_eq!(admissions(0).len(), 1, "victim {victim}, step {step}");
            assert_eq!((admissions(0), admissions(0)), (admissions(1), admissions(2)));
            assert!(world.nodes.iter().all(|n| n.view.as_ref().unwrap().fenced.contains(&old)));
        }
    }
}

/// Its engine could not be trusted: what it begins with is written before it hears of the cluster.
#[test]
fn a_replacement_marks_all_partitions_of_the_ring_whatever_its_configured_count() {
    for (seed, configured) in [(33, 16), (34, 128)] {
        let mut world = bootstrapped(seed, 3);
        let d = add(&mut world, "node-3");
        settles(&mut world, &[0, 1, 2, d]);
        let old = world.nodes[d].id;
        world.kill(d);
        world.wipe(d);
        let node = &mut world.nodes[d];
        node.config.partitions = configured;
        let begun = forget(&[], false, old, node.id, configured, Wall(1));
        node.disk = begun.into_iter().map(|it| (it.key, it.value.unwrap())).collect();
        world.start(d);
        comes_back(&mut world, d);
        assert_eq!(markers(&world, d), 64);
    }
}

#[test]
fn a_restored_snapshot_is_rebuilt_under_a_new_id_and_not_as_the_one_that_it_was() {
    let mut world = settled(20, 3);
    let (old, snapshot) = (world.nodes[1].id, world.snapshot(1));
    (0..50).for_each(|_| world.write(1));
    world.run_ms(10_000);
    for turn in 1..=2 {
        world.kill(1);
        world.put_back(1, snapshot.clone());
        world.nodes[1].id = old;
        if turn == 2 {
            // The old directory is fenced by now: it can only be quarantined.
            world.start(1);
            world.reach(10_000, |w| w.nodes[1].stopped.is_some());
            let said = world.nodes[1].stopped.clone().unwrap();
            return assert!(said.contains("is permanently fenced"), "{said}");
        }
        world.start(1);
        let rolled_back = |world: &World| world.nodes[1].came_back.len() == 1;
        assert!(world.run_until(2_000, rolled_back).is_some(), "it was not told");
        comes_back(&mut world, 1);
        let node = &world.nodes[1];
        assert!(node.came_back[0].contains("has lost acknowledged writes"));
        assert_ne!(node.id, old);
        assert_eq!(markers(&world, 1), 64);
    }
}
