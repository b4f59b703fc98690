//! Reused addresses, copied data directories, and twin clusters from the same configuration.

use std::assert_matches;
use std::net::SocketAddr;
use std::ops::Range;

use super::init::attempt;
use super::net::{Index, World, address, name};
use super::settled;
use crate::control::connections::discovery::LOCATION_KEY;
use crate::control::{ConnId, ControlInput, Refusal};

const ORIGINALS: Range<Index> = 0..3;
const OTHERS: Range<Index> = 3..6;

/// Adds three empty nodes with the same names, which have each other as seeds.
fn add_others(world: &mut World) {
    let founders: Vec<_> = ORIGINALS.map(|at| name(&format!("node-{at}"))).collect();
    let seeds: Vec<SocketAddr> = OTHERS.map(address).collect();
    for founder in &founders {
        world.add(founder.as_str(), "demo", &founders, &seeds);
    }
}

fn add_copies(world: &mut World) {
    add_others(world);
    for (original, copy) in ORIGINALS.zip(OTHERS) {
        world.put_back(copy, world.snapshot(original));
        world.nodes[copy].id = world.nodes[original].id;
    }
}

/// Makes directories look as if an older release had written them.
fn remove_locations(world: &mut World, nodes: Range<Index>) {
    for node in nodes {
        assert!(world.nodes[node].disk.remove(LOCATION_KEY).is_some());
    }
}

/// Moves one of the other nodes to the address of a stopped original.
fn take_address(world: &mut World, other: Index, original: Index) {
    world.nodes[original].config.internal = address(20 + original);
    world.nodes[other].config.internal = address(original);
    let seeds: Vec<SocketAddr> = OTHERS.map(|at| world.nodes[at].config.internal).collect();
    OTHERS.for_each(|at| world.nodes[at].seeds.clone_from(&seeds));
}

/// Asserts that the nodes run, are confirmed, and are connected to each other and to nobody else.
#[track_caller]
fn assert_cluster(world: &World, nodes: Range<Index>) {
    for at in nodes.clone() {
        let node = &world.nodes[at];
        assert_eq!((&node.stopped, &node.came_back), (&None, &vec![]), "node {at}");
        assert!(node.conditions.confirmed, "node {at}: {:?}", node.log);
        let control = node.control.as_ref().unwrap();
        assert_eq!(control.not_ready(), None, "node {at}");
        let mut connected: Vec<_> = control
            .peers
            .connected()
            .into_iter()
            .filter_map(|id| control.peers.process(id))
            .collect();
        let others = nodes.clone().filter(|other| *other != at);
        let mut expected: Vec<_> = others.map(|other| world.nodes[other].boot).collect();
        connected.sort();
        expected.sort();
        assert_eq!(connected, expected, "node {at}: {:?}", node.log);
    }
}

fn restart_all(world: &mut World, change: impl Fn(&mut World, Index)) {
    ORIGINALS.for_each(|at| world.kill(at));
    ORIGINALS.for_each(|at| change(world, at));
    ORIGINALS.for_each(|at| world.start(at));
    world.run_ms(8_000);
}

#[test]
fn copies_that_start_while_an_original_is_stopped_form_their_own_cluster() {
    for (seed, gap_ms, is_old) in [(1, 0, false), (2, 3_000, false), (3, 0, true), (4, 3_000, true)]
    {
        let mut world = settled(seed, 3);
        add_copies(&mut world);
        if is_old {
            remove_locations(&mut world, OTHERS);
        }
        world.kill(2);
        // The second round shows that the originals' addresses are gone from the disks.
        for _ in 0..2 {
            OTHERS.for_each(|copy| world.kill(copy));
            for copy in OTHERS.rev() {
                world.start(copy);
                world.run_ms(gap_ms);
                assert!(ORIGINALS.map(address).all(|at| !world.nodes[copy].connect.contains(&at)));
            }
            world.run_ms(5_000);
        }
        world.start(2);
        world.run_ms(8_000);
        assert_cluster(&world, ORIGINALS);
        assert_cluster(&world, OTHERS);
    }
}

#[test]
fn a_copy_without_seeds_dials_nobody() {
    let mut world = settled(5, 3);
    add_copies(&mut world);
    world.kill(2);
    world.nodes[5].seeds.clear();
    world.start(5);
    world.run_ms(5_000);
    assert!(world.nodes[5].connect.is_empty());
    assert_cluster(&world, 0..2);
}

#[test]
fn a_copy_at_the_address_of_another_stopped_original_does_not_join_the_originals() {
    let mut world = settled(6, 3);
    add_copies(&mut world);
    world.kill(2);
    take_address(&mut world, 3, 2);
    for copy in OTHERS {
        world.start(copy);
        world.run_ms(5_000);
    }
    world.start(2);
    world.run_ms(8_000);
    assert_cluster(&world, ORIGINALS);
    assert_cluster(&world, OTHERS);
}

#[test]
fn every_node_changes_its_address_at_once() {
    // To new addresses, and to each other's.
    let moves: [fn(Index) -> SocketAddr; 2] = [|at| address(10 + at), |at| address((at + 1) % 3)];
    for to in moves {
        for seeds in [3, 1] {
            let mut world = settled(7, 3);
            restart_all(&mut world, |world, at| {
                world.nodes[at].config.internal = to(at);
                world.nodes[at].seeds = (0..seeds).map(to).collect();
            });
            assert_cluster(&world, ORIGINALS);
        }
    }
}

#[test]
fn members_keep_their_peers_whatever_their_seeds_become() {
    let mut world = settled(8, 3);
    for seeds in [vec![0, 1, 2, 9], vec![0], vec![8, 9], vec![]] {
        let seeds: Vec<SocketAddr> = seeds.into_iter().map(address).collect();
        restart_all(&mut world, |world, at| world.nodes[at].seeds.clone_from(&seeds));
        assert_cluster(&world, ORIGINALS);
    }
}

#[test]
fn a_moved_member_without_seeds_is_found_through_the_seeds_of_the_others() {
    let mut world = settled(9, 3);
    world.nodes[1].config.internal = address(9);
    restart_all(&mut world, |world, at| {
        world.nodes[at].seeds = if at == 1 { vec![] } else { vec![address(9)] };
    });
    assert_cluster(&world, ORIGINALS);
}

#[test]
fn a_moved_member_finds_a_running_peer_while_its_seeds_are_down_or_unknown() {
    let mut world = settled(16, 3);
    world.kill(0);
    world.kill(1);
    world.nodes[1].config.internal = address(9);
    world.nodes[1].seeds = vec![address(0), address(8)];
    world.start(1);
    world.run_ms(8_000);
    assert_cluster(&world, 1..3);
}

#[test]
fn a_copy_that_still_advertises_the_address_of_its_original_stops() {
    let mut world = settled(17, 3);
    add_copies(&mut world);
    world.kill(2);
    world.nodes[2].config.internal = address(22);
    world.nodes[5].config.internal = address(2);
    world.start(5);
    assert!(world.nodes[5].stopped.as_ref().is_some_and(|why| why.contains("looks like a copy")));
    assert!(!world.nodes[5].connect.contains(&address(0)));
}

#[test]
fn directories_of_older_releases_find_their_peers_while_the_only_seed_is_down() {
    for seeds in [vec![address(2)], vec![]] {
        let mut world = settled(10, 3);
        ORIGINALS.for_each(|at| world.kill(at));
        remove_locations(&mut world, ORIGINALS);
        for at in 0..2 {
            world.nodes[at].seeds.clone_from(&seeds);
            world.start(at);
        }
        // Nodes that restart together wait 5 s for their other witness.
        world.run_ms(10_000);
        assert_cluster(&world, 0..2);
    }
}

#[test]
fn a_wiped_node_returns_under_its_name_with_a_new_id() {
    for seeds in [vec![address(0)], vec![address(1)], vec![]] {
        let mut world = settled(11, 3);
        world.kill(1);
        world.wipe(1);
        world.nodes[1].seeds = seeds;
        world.start(1);
        world.run_ms(30_000);
        assert_cluster(&world, ORIGINALS);
        assert_eq!(world.view(0).ids[&name("node-1")], world.nodes[1].id);
    }
}

#[test]
fn a_serving_member_does_not_stop_when_peers_call_it_a_duplicate() {
    let mut world = settled(12, 3);
    for peer in 7..10 {
        let conn = ConnId(1_000_000 + peer as u64);
        world.step(0, ControlInput::Dialled(conn, address(peer)));
        world.step(0, ControlInput::Rejected(conn, "duplicate-id: it was copied".to_owned()));
    }
    assert_cluster(&world, ORIGINALS);
}

#[test]
fn twin_nodes_at_the_addresses_of_dead_members_stop_nobody() {
    let mut world = settled(13, 3);
    add_others(&mut world);
    OTHERS.for_each(|twin| world.start(twin));
    world.run_ms(5_000);
    let fingerprint = |at: Index| world.view(at).fingerprint();
    assert_eq!(fingerprint(0), fingerprint(1));
    assert_ne!(fingerprint(0), fingerprint(3));
    for (original, twin) in [(1, 4), (2, 5)] {
        world.kill(original);
        world.kill_for(twin, 10_000);
        take_address(&mut world, twin, original);
        world.start(twin);
        world.run_ms(10_000);
    }
    for original in [1, 2] {
        world.nodes[original].seeds = vec![address(0)];
        world.start(original);
    }
    world.run_ms(10_000);
    assert_cluster(&world, ORIGINALS);
    assert_cluster(&world, OTHERS);
}

#[test]
fn an_empty_twin_node_at_the_address_of_a_dead_member_is_not_recruited() {
    let mut world = settled(14, 3);
    add_others(&mut world);
    world.kill(2);
    take_address(&mut world, 5, 2);
    world.start(5);
    world.run_ms(30_000);
    assert!(world.nodes[5].view.is_none());
    world.start(3);
    world.start(4);
    world.start(2);
    world.run_ms(10_000);
    // The originals' seeds still list the twin's address, so it keeps hearing of their cluster.
    let answer = attempt(&mut world, 5);
    assert_matches!(answer, Err(Refusal::ClusterExists(_)), "{answer:?}");
    for at in ORIGINALS {
        world.step(at, ControlInput::Seeds(vec![address(0), address(1)]));
    }
    world.reach(30_000, World::all_bootstrapped);
    world.run_ms(10_000);
    assert_cluster(&world, ORIGINALS);
    assert_cluster(&world, OTHERS);
}

#[test]
fn a_wiped_node_returns_although_a_twin_has_the_address_of_a_member() {
    let mut world = settled(15, 3);
    add_others(&mut world);
    world.kill(2);
    take_address(&mut world, 5, 2);
    OTHERS.for_each(|twin| world.start(twin));
    world.start(2);
    world.run_ms(10_000);
    world.replace_disk(1);
    world.run_ms(60_000);
    assert_cluster(&world, ORIGINALS);
    assert_eq!(world.view(0).ids[&name("node-1")], world.nodes[1].id);
}
