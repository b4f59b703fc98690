//! Directories that have quarantined their engines never bootstrap an empty cluster, and resume with consent.

use bytes::Bytes;
use coterie_base::{NodeId, Wall};

use super::net::{Index, World, address};
use super::recovery::{
    ADMITTED_MS, accept_rollback, all_serve, assert_waits, cluster, is_admitted,
};
use crate::control::{
    META_PREFIX, Recovered, expired_consent, forget, is_consent_stale, may_recover, needs_recovery,
    own_fingerprint, recovered_entries,
};
use crate::step::Change;

type Entries = Vec<(Bytes, Bytes)>;

const ADVICE: &str = "recovery.accept_rollback=true";

fn control_entries(world: &World, index: Index) -> Entries {
    let mut entries = world.durable(index);
    entries.retain(|(key, _)| key.starts_with(META_PREFIX));
    entries
}

fn restart_on(world: &mut World, index: Index, changes: Vec<Change>) {
    world.kill(index);
    let node = &mut world.nodes[index];
    node.disk = changes.into_iter().map(|it| (it.key, it.value.unwrap())).collect();
    node.has_past = true;
    world.start(index);
}

/// Restarts nodes on new engines, and returns the control entries of the quarantined ones.
fn quarantine(world: &mut World, nodes: usize) -> Vec<Entries> {
    (0..nodes).for_each(|index| world.kill(index));
    (0..nodes).map(|index| quarantine_one(world, index)).collect()
}

fn quarantine_one(world: &mut World, index: Index) -> Entries {
    let old = control_entries(world, index);
    let before = world.nodes[index].id;
    world.nodes[index].traces.fingerprint = own_fingerprint(&old);
    restart_on(world, index, forget(&[], false, before, NodeId(before.0 / 2), 64, Wall(1)));
    old
}

/// Restarts a node with consent, as the driver does.
fn recover(world: &mut World, index: Index, old: &Entries) {
    let current = control_entries(world, index);
    let name = world.nodes[index].name.clone();
    let waiting = world.nodes[index].id;
    assert!(!is_consent_stale(&current, true) && needs_recovery(&current, &name, waiting));
    assert!(may_recover(old, &current));
    let id = NodeId(waiting.0 / 2);
    let node = Recovered { name: &name, waiting, id, partitions: 64, now: Wall(2) };
    world.nodes[index].consent = accept_rollback();
    restart_on(world, index, recovered_entries(old, &current, &node));
}

fn fingerprint(world: &World) -> u128 {
    world.control(0).topology.cluster().unwrap().fingerprint()
}

#[test]
fn quarantined_nodes_wait_and_then_resume_the_same_cluster() {
    for (seed, (nodes, damaged)) in (0..).zip([(1, 1), (2, 1), (3, 2), (3, 3), (5, 3), (5, 5)]) {
        let mut world = cluster(seed, nodes, nodes.min(3).try_into().unwrap());
        let before = fingerprint(&world);
        let engines = quarantine(&mut world, damaged);
        world.run_ms(30_000);
        (0..damaged).for_each(|it| assert_waits(&world, it, &["damaged or incomplete", ADVICE]));
        for (index, old) in engines.iter().enumerate() {
            assert!(!is_admitted(&world, index), "node-{index} was rebuilt without its data");
            recover(&mut world, index, old);
            world.run_ms(10_000);
            // Without workers, nobody reports that a rebuild has ended.
            let ids =
                world.nodes.iter().map(|node| node.id).collect::<std::collections::BTreeSet<_>>();
            world.nodes[index].control.as_mut().unwrap().on_rebuild_reports(ids);
        }
        world.reach(ADMITTED_MS, all_serve);
        assert_eq!(fingerprint(&world), before);
        let node = &world.nodes[0];
        assert!(!needs_recovery(&control_entries(&world, 0), &node.name, node.id));
    }
}

#[test]
fn one_quarantined_node_of_three_is_rebuilt_without_an_operator() {
    let mut world = cluster(1, 3, 3);
    quarantine(&mut world, 1);
    world.reach(ADMITTED_MS, all_serve);
}

#[test]
fn one_directory_with_a_past_keeps_empty_ones_from_bootstrapping() {
    let mut world = cluster(1, 3, 3);
    (0..3).for_each(|index| world.kill(index));
    quarantine(&mut world, 1);
    (1..3).for_each(|index| _ = world.replace_disk(index));
    world.nodes.iter_mut().for_each(|node| node.gets_init = true);
    world.run_ms(60_000);
    assert!((0..3).all(|index| world.control(index).cluster().is_none()));
    let refusal = super::init::attempt(&mut world, 0).unwrap_err();
    assert!(refusal.to_string().contains(ADVICE), "{refusal}");
}

#[test]
fn without_any_membership_nodes_bootstrap_only_if_each_replicates_everything() {
    for (nodes, has_grown, may_bootstrap) in [(3, false, true), (3, true, false), (5, false, false)]
    {
        let mut world = cluster(1, nodes, 3);
        world.nodes[0].traces.was_resized = has_grown;
        quarantine(&mut world, nodes);
        (0..nodes).for_each(|index| recover(&mut world, index, &Vec::new()));
        world.run_ms(20_000);
        assert_eq!(world.all_bootstrapped(), may_bootstrap);
        if !may_bootstrap {
            assert_waits(&world, 0, &["coterie salvage"]);
        }
    }
}

/// One initial member, and two that have joined later.
fn grown_cluster() -> World {
    let mut world = cluster(1, 1, 3);
    for name in ["node-1", "node-2"] {
        let index = world.add_node(name, &[address(0)]);
        world.start(index);
        world.reach(ADMITTED_MS, all_serve);
    }
    world.run_ms(10_000);
    world
}

#[test]
fn a_quarantined_node_that_had_joined_later_is_rebuilt_without_an_operator() {
    let mut world = grown_cluster();
    quarantine_one(&mut world, 2);
    world.reach(ADMITTED_MS, all_serve);
}

#[test]
fn quarantined_nodes_do_not_join_a_cluster_that_was_created_on_an_empty_disk() {
    let mut world = grown_cluster();
    let before = fingerprint(&world);
    (0..3).for_each(|index| world.kill(index));
    let engines = [1, 2].map(|index| quarantine_one(&mut world, index));
    world.nodes[0].gets_init = true;
    world.replace_disk(0);
    world.run_ms(30_000);
    assert_ne!(fingerprint(&world), before);
    for index in [1, 2] {
        assert!(world.control(index).cluster().is_none(), "node-{index} has joined");
        assert_waits(&world, index, &["is from another cluster", "coterie salvage", ADVICE]);
    }

    let members = world.control(0).topology.cluster().unwrap().ids.len();
    assert_eq!(members, 1, "the empty cluster has admitted them");
    assert!(world.has_logged(0, "quarantined engine of another cluster"));

    world.kill(0);
    for (index, old) in [1, 2].into_iter().zip(&engines) {
        recover(&mut world, index, old);
        assert_eq!(world.control(index).topology.cluster().unwrap().fingerprint(), before);
    }
    world.reach(ADMITTED_MS, |world| is_admitted(world, 1) || is_admitted(world, 2));
}

#[test]
fn an_initial_member_without_its_membership_waits_for_those_that_joined_later() {
    let mut world = grown_cluster();
    let before = fingerprint(&world);
    let engines = quarantine(&mut world, 3);
    recover(&mut world, 0, &Vec::new());
    world.run_ms(30_000);
    assert!(world.control(0).cluster().is_none(), "it has bootstrapped alone");
    recover(&mut world, 1, &engines[1]);
    world.reach(ADMITTED_MS, |world| world.control(0).cluster().is_some());
    assert_eq!(fingerprint(&world), before);
}

#[test]
fn a_recovered_node_that_waits_for_an_initial_member_says_that_it_has_data() {
    let mut world = cluster(1, 3, 3);
    quarantine(&mut world, 3);
    recover(&mut world, 0, &Vec::new());
    world.run_ms(30_000);
    assert_waits(&world, 0, &["has recovered what is readable", "waiting for initial members"]);
}

#[test]
fn a_setting_that_was_left_on_accepts_no_later_damage() {
    let mut world = cluster(1, 1, 1);
    super::recovery::restart_with(&mut world, 0, accept_rollback());
    world.run_ms(10_000);
    assert!(is_consent_stale(&control_entries(&world, 0), true));
    assert!(is_consent_stale(&[], true), "an unreadable engine proves nothing");
    assert!(!is_consent_stale(&[], false), "the setting is new");
    let mut changes = forget(&[], false, world.nodes[0].id, NodeId(7), 64, Wall(1));
    changes.push(expired_consent());
    restart_on(&mut world, 0, changes);
    world.run_ms(30_000);
    assert_waits(&world, 0, &["has expired"]);
}

#[test]
fn the_engine_of_another_cluster_is_not_recovered() {
    let [ours, theirs] = [1, 2].map(|seed| control_entries(&cluster(seed, 1, 1), 0));
    assert!(may_recover(&ours, &ours) && !may_recover(&theirs, &ours));
}
