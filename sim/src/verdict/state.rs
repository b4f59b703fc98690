//! Draws a cluster and its faults, and lets it settle.

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::reports::Reports;
use crate::faults::inject::Fault;
use crate::model::clock::{PACE, SECOND, Time};
use crate::model::ring::Move;
use crate::report::shrunk::Limits;
use crate::run::draw::RunConfig;
use crate::world::state::{World, WorldConfig};

/// A state is settled if the reports stay the same for this long, in the nodes' time. That is longer
/// than a cut stream takes to break, and than a replacement waits for its predecessor.
const QUIET: Time = 15 * SECOND;
/// Bounds the wait, in periods of [`QUIET`].
const PERIODS_MAX: usize = 8;

/// A bootstrapped cluster with one spare node.
pub(super) fn draw(seed: u64, options: &RunConfig, rng: &mut ChaCha8Rng) -> World {
    let founders = rng.random_range(3..=6);
    let replicas: u8 = match rng.random_range(0..10) {
        0 => rng.random_range(1..=2),
        1..=3 if founders >= 5 => 5,
        _ => 3,
    };
    let founders = options.limits.nodes(founders, replicas.max(3));
    let mut world = World::new(WorldConfig {
        founders,
        replicas,
        workers: rng.random_range(1..=2),
        pace: PACE,
        level_limit: options.level_limit(seed),
        defect: options.defect,
        ..WorldConfig::new(seed, founders + 1, options.trace)
    });
    (0..founders).for_each(|node| world.start(node));
    world.begin_streams();
    run(&mut world, 8 * SECOND);
    world
}

/// Injects up to four faults, and returns their number. The second comes with an upgrade.
pub(super) fn inflict(world: &mut World, limits: &Limits, rng: &mut ChaCha8Rng) -> usize {
    let (founders, mut count) = (world.config.founders, 0);
    for number in 0..rng.random_range(1..=4) {
        let node = rng.random_range(0..founders);
        let other = (node + rng.random_range(1..founders)) % founders;
        let kind = rng.random_range(0..18);
        if limits.keeps_fault(number) {
            inflict_one(world, kind, node, other);
            count += 1;
        }
        if number == 1 {
            world.upgrade_all();
        }
        run(world, rng.random_range(0..2 * SECOND));
    }
    count
}

fn inflict_one(world: &mut World, kind: u32, node: usize, other: usize) {
    let (founders, nodes) = (world.config.founders, world.config.nodes);
    let faults = match kind {
        0..=1 => vec![Fault::Kill(node)],
        2 => vec![Fault::PowerLoss(node)],
        3..=5 => return cut(world, [(node, other), (other, node)]),
        6..=7 => return cut(world, [(node, other)]),
        8 => return cut(world, (0..nodes).filter(|&it| it != node).map(|it| (it, node))),
        9..=10 => vec![Fault::Wipe(node), Fault::Start(node)],
        11 => vec![Fault::Wipe(node), Fault::Wipe(other), Fault::Start(node), Fault::Start(other)],
        12 => vec![Fault::Kill(node), Fault::Start(node)],
        13 => vec![Fault::Full(node, true)],
        14 => vec![Fault::Ring(Move::Leave(node))],
        // The rebuild cannot finish without `other`.
        15..=16 => {
            replace_disk(world, node);
            vec![Fault::Kill(other)]
        }
        _ => {
            world.start(founders);
            run(world, 2 * SECOND);
            vec![Fault::Ring(Move::Join(founders))]
        }
    };
    faults.iter().for_each(|fault| world.inflict(fault));
}

/// Restarts the node with an empty disk, and runs until it starts to rebuild.
fn replace_disk(world: &mut World, node: usize) {
    world.inflict(&Fault::Wipe(node));
    world.inflict(&Fault::Start(node));
    let is_rebuilding = |world: &World| {
        let mut workers = world.nodes[node].process.iter().flat_map(|it| &it.workers);
        workers.any(|worker| !worker.incomplete_partitions().is_empty())
    };
    let deadline = world.time + world.paced(QUIET);
    while !is_rebuilding(world) && world.next(deadline).is_some() {}
}

fn cut(world: &mut World, links: impl IntoIterator<Item = (usize, usize)>) {
    for (from, to) in links {
        world.trace.say(world.time, None, || format!("cut from node-{from} to node-{to}"));
        world.network.set_cut(from, to, true);
    }
}

/// Runs until the reports stop changing, and returns them.
pub(super) fn settle(world: &mut World) -> Reports {
    let mut reports = Reports::of(world);
    for _ in 0..PERIODS_MAX {
        run(world, QUIET);
        let before = std::mem::replace(&mut reports, Reports::of(world));
        if reports.is_same(&before) {
            break;
        }
    }
    reports
}

/// Lets time pass, as the nodes count it.
fn run(world: &mut World, time: Time) {
    let until = world.time + world.paced(time);
    while world.next(until).is_some() {}
}

/// The faults that a settled state has.
pub(super) fn cases(world: &World, reports: &Reports) -> impl Iterator<Item = &'static str> {
    let live = || reports.0.iter();
    let pairs = || live().flat_map(|a| live().map(|b| (a.node, b.node)));
    let is_cut = |(a, b)| (world.network.is_cut(a, b), world.network.is_cut(b, a));
    let states = || live().filter_map(|it| it.rest.replica.as_ref());
    let is_waiting = live().any(|it| it.status.is_replacement());
    let cases = [
        ("a dead node", world.nodes[..world.config.founders].iter().any(|it| !it.is_live())),
        ("a cut link", pairs().any(|pair| is_cut(pair) == (true, true))),
        ("a one-way cut", pairs().any(|pair| is_cut(pair) == (true, false))),
        ("a waiting replacement", is_waiting),
        ("a rebuild", states().any(|state| !state.rebuilding.is_empty())),
        ("a full disk", states().any(|state| state.is_disk_full)),
        ("a ring change", live().any(|it| it.placements.len() > 1)),
    ];
    cases.into_iter().filter_map(|(case, applies)| applies.then_some(case))
}
