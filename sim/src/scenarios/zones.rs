//! `replication.min_zones = 2` on six nodes. Node `i` starts in zone `i % zones`.

use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::register::{
    Operation, Refusal, RegisterError, RegisterKey, Request, Write,
};
use coterie_protocol::model::{Consistency, Op};
use coterie_protocol::ring::zones::{MinZones, ZoneShortage};
use rand::seq::SliceRandom;

use super::support::set;
use crate::model::clock::{SECOND, Time};
use crate::model::history::End;
use crate::model::node::held_at;
use crate::model::place::Place;
use crate::model::ring::Move;
use crate::model::trace::TraceMode;
use crate::observer::violation::Check;
use crate::world::state::{World, WorldConfig};

/// The writes to each key space in one wave.
const WAVE: usize = 24;

fn world(seed: u64, zones: usize, sloppy: bool) -> World {
    let config = WorldConfig { sloppy, ..WorldConfig::new(seed, 6, TraceMode::Hash) };
    let mut world = World::new(WorldConfig { control: false, zones: Some(zones), ..config });
    world.min_zones = vec![MinZones::Two; 6];
    world
}

fn run(world: &mut World, time: Time) {
    let until = world.time + time;
    while world.next(until).is_some() {}
}

/// Starts all nodes, and then kills some.
fn start(world: &mut World, killed: &[usize]) {
    (0..6).for_each(|node| world.start(node));
    run(world, 10 * SECOND);
    killed.iter().for_each(|&node| world.kill(node));
    run(world, 2 * SECOND);
}

/// Writes new keys and registers, and returns how many of each were acknowledged.
fn wave(world: &mut World, via: &[usize], consistency: Consistency, strict: bool) -> [usize; 2] {
    let first = world.history.ops.len();
    for at in first..first + WAVE {
        let (name, node) = (format!("k{at}"), via[at % via.len()]);
        world.submit(at, Op { strict, ..set(&name, "v", consistency) }, vec![node], 3 * SECOND);
        let add = Operation::Write(Write::Increment { delta: 1, ttl_ms: None }, None);
        let request = Request::new(RegisterKey::new(name.as_bytes()).unwrap(), add);
        world.call_register(node, request, 3 * SECOND);
    }
    run(world, 4 * SECOND);
    let (keys, registers) = (&world.history.ops[first..], &world.history.registers[first..]);
    [
        keys.iter().filter(|it| matches!(it.end, Some(End::Written(_)))).count(),
        registers.iter().filter(|it| matches!(it.end, Some((_, Some(Ok(_)))))).count(),
    ]
}

/// An acknowledged write that destroying some zone would lose now.
fn endangered(world: &World) -> Option<String> {
    let partitions = world.config.partitions;
    let keys = world.history.ops.iter().filter_map(|it| {
        let Some(End::Written(receipt)) = &it.end else { return None };
        Some((it.op.partition(partitions), &it.op.key, receipt.placement))
    });
    let registers = world.history.registers.iter().filter_map(|it| {
        let (key, is_written) = (&it.request.key, matches!(it.end, Some((_, Some(Ok(_))))));
        is_written.then(|| (key.partition(partitions), key.stored(), 0))
    });
    keys.chain(registers).find_map(|(partition, key, version)| {
        let holds = |&node: &usize| {
            let mut targets = [None].into_iter().chain(world.names.keys().cloned().map(Some));
            let place = |hint_for| Place { hint_for, partition, key: key.clone() };
            targets.any(|target| held_at(&world.nodes[node], &place(target)).is_some())
        };
        let placement = world.ring.live.iter().find(|it| it.tag.number >= version).unwrap();
        let zones: Vec<_> = (0..6).filter(holds).map(|at| &placement.members[at].zone).collect();
        zones.iter().all(|it| *it == zones[0]).then(|| format!("{key:?} is only in {zones:?}"))
    })
}

/// Cuts off a zone or any two nodes, writes, and reconnects one node at a time, so that only some
/// hints are delivered. A third of the seeds have two zones, and another third change a node's zone.
/// Two thirds of each kind are sloppy.
fn cut_and_heal(seed: u64, defect: Option<SeededDefect>) -> Option<String> {
    let zones = if seed.is_multiple_of(3) { 2 } else { 3 };
    let (mut world, mut order) = (world(seed, zones, seed % 18 < 12), [0_usize, 1, 2, 3, 4, 5]);
    world.config.defect = defect;
    start(&mut world, &[]);
    order.shuffle(&mut world.rng);
    let zone = (order[0] % zones..6).step_by(zones);
    let side = if seed.is_multiple_of(2) { zone.collect() } else { order[..2].to_vec() };
    order.shuffle(&mut world.rng);
    let set_cut = |world: &mut World, node: usize, is_cut: bool| {
        for &inside in side.iter().filter(|_| !side.contains(&node)) {
            world.network.set_cut(inside, node, is_cut);
            world.network.set_cut(node, inside, is_cut);
        }
    };
    wave(&mut world, &order, Consistency::Quorum, false);
    if seed % 3 == 1 {
        world.move_ring(Move::Rezone(order[0], u8::try_from((order[0] + 1) % 3).unwrap()));
    }
    (0..6).for_each(|node| set_cut(&mut world, node, true));
    wave(&mut world, &order, Consistency::Quorum, false);
    wave(&mut world, &side, Consistency::All, false);
    wave(&mut world, &side, Consistency::Quorum, true);
    wave(&mut world, &side, Consistency::Quorum, false);
    let lost = order.into_iter().flat_map(|node| [node; 3]).find_map(|node| {
        let lost = endangered(&world);
        set_cut(&mut world, node, false);
        run(&mut world, SECOND * 2 / 3);
        lost
    });
    let violations = world.observer.violations();
    let is_seeded = |check| defect.is_some() && check == Check::Zone;
    assert!(violations.iter().all(|it| is_seeded(it.check)), "{seed}: {violations:?}");
    lost
}

#[test]
fn acknowledged_writes_survive_any_zone_whichever_hints_are_delivered() {
    (0..18).for_each(|seed| assert_eq!(cut_and_heal(seed, None), None, "seed {seed}"));
}

#[test]
fn defects_of_the_zone_rule_lose_a_write() {
    let defects = [(SeededDefect::HintStaysInZone, 5), (SeededDefect::MajorityInOneZone, 0)];
    for (defect, first) in defects {
        let mut seeds = (first..600).step_by(6);
        assert!(seeds.any(|seed| cut_and_heal(seed, Some(defect)).is_some()), "{defect:?}");
    }
}

#[test]
fn two_nodes_in_different_zones_take_every_sloppy_write() {
    for seed in 0..4 {
        let mut world = world(seed, 3, true);
        start(&mut world, &[2, 3, 4, 5]);
        assert_eq!(wave(&mut world, &[0, 1], Consistency::Quorum, false)[0], WAVE, "seed {seed}");
    }
}

#[test]
fn two_zones_serve_while_the_third_is_lost_and_removed() {
    let mut world = world(1, 3, false);
    start(&mut world, &[2, 5]);
    for node in [None, Some(2), Some(5), None, None, None] {
        // The oracle removes a node only if it remembers no earlier removal.
        let earlier = std::mem::take(&mut world.ring.removed);
        node.into_iter().for_each(|node| world.move_ring(Move::Remove(node)));
        world.ring.removed.extend(earlier);
        let written = wave(&mut world, &[0, 1, 3, 4], Consistency::Quorum, false);
        assert_eq!(written, [WAVE; 2], "{node:?}: {:?}", world.zone_failures);
    }
    assert_eq!(world.ring.live[0].members.len(), 4, "{:?}", world.ring.news);
}

#[test]
fn the_called_node_decides_and_its_refusal_names_the_cause() {
    let (down, layout) = (ZoneShortage::Unreachable, ZoneShortage::Layout);
    for (zones, why, refusal) in
        [(2, down, Refusal::Zones(down)), (1, layout, Refusal::Zones(layout))]
    {
        let mut world = world(1, zones, true);
        world.min_zones.truncate(1);
        start(&mut world, &[1, 3, 5]);
        assert_eq!(wave(&mut world, &[0], Consistency::Quorum, false), [0; 2], "{refusal:?}");
        assert_eq!(world.zone_failures, [why; WAVE]);
        for (op, call) in world.history.ops.iter().zip(&world.history.registers) {
            assert!(!op.maybe && op.ended < Some(op.invoked + SECOND / 5), "{op:?}");
            assert_eq!(call.end.clone().unwrap().1, Some(Err(RegisterError::NotStarted(refusal))));
        }
        assert_eq!(wave(&mut world, &[0], Consistency::One, false)[0], WAVE);
        assert_eq!(wave(&mut world, &[2], Consistency::Quorum, false)[0], WAVE);
    }
}
