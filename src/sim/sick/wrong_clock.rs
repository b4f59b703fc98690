//! Random runs in which a minority of clocks is wrong. In both key spaces, every value must live
//! for its TTL in true time, and must not return once a read has found it expired.

use rand::RngExt as _;

use crate::protocol::defect::SeededDefect;
use crate::protocol::feature::FeatureLevel;
use crate::protocol::op::{Action, Op, Put};
use crate::protocol::quorum::Consistency;
use crate::protocol::register::{Operation, RegisterKey, Request, Write};
use crate::sim::faults::inject::Fault;
use crate::sim::model::clock::{NodeClock, SECOND, Time};
use crate::sim::model::history::End;
use crate::sim::model::tally::FaultKind;
use crate::sim::model::trace::TraceMode;
use crate::sim::world::state::{LevelLimit, World, WorldConfig};
use crate::types::Key;

/// A clock is trusted within 100 ms, and a new proposer adds as much. The rest is for measuring.
const TOLERANCE: Time = 250_000;
/// Clients write from when the cluster is up, and read until every value has expired.
const WRITES_FROM: Time = 8 * SECOND;
const WRITES_UNTIL: Time = 22 * SECOND;
const READS_UNTIL: Time = 29 * SECOND;
const TIMEOUT: Time = 3 * SECOND;

/// A key that is written once. Calls are indexes into the history of its key space.
struct Value {
    is_register: bool,
    ttl: Time,
    write: usize,
    reads: Vec<usize>,
}

/// A call that succeeded.
#[derive(Debug)]
struct Seen {
    begin: Time,
    end: Time,
    exists: bool,
    /// What a register reports as the rest of its TTL.
    ttl: Option<Time>,
}

/// The faults of a run, and for how long they may let a value outlive its TTL.
type Faults = (Vec<(Time, Step)>, Time);

#[derive(Debug)]
enum Step {
    Inflict(Fault),
    /// Resumes a node whose clocks have stood still for this long.
    ResumeMachine(usize, Time),
    Write {
        ttl: Time,
    },
    Read(usize),
}

/// Runs one seed. Returns the number of checked reads or the first violation, and the trace.
pub(super) fn check_wrong_clock(
    seed: u64,
    trace: TraceMode,
    defect: Option<SeededDefect>,
) -> (Result<usize, String>, Vec<String>) {
    let mut world = cluster(seed, trace, defect);
    let level = feature_level(seed);
    let (mut steps, late) = match seed % 11 {
        6.. if level >= FeatureLevel::SCALE => draw_pause(&mut world),
        6.. if world.config.nodes == 5 => draw_cold_start(&mut world),
        _ => draw_step(&mut world),
    };
    let plan = format!("{} nodes, feature level {level}, {steps:?}", world.config.nodes);
    steps.extend(draw_traffic(&mut world));
    steps.sort_by_key(|(at, _)| *at);
    let mut values = Vec::<Value>::new();
    for (at, step) in steps {
        while world.next(at).is_some() {}
        match step {
            Step::Inflict(fault) => world.inflict(&fault),
            Step::ResumeMachine(node, paused) => {
                world.nodes[node].clock.stand_still(paused);
                world.inflict(&Fault::Resume(node));
            }
            Step::Write { ttl } => {
                let is_register = level >= FeatureLevel::REGISTERS && world.rng.random::<bool>();
                let write = call(&mut world, values.len(), is_register, Some(ttl / 1000));
                values.push(Value { is_register, ttl, write, reads: Vec::new() });
            }
            Step::Read(index) => {
                let value = &mut values[index];
                value.reads.push(call(&mut world, index, value.is_register, None));
            }
        }
    }
    while world.next(READS_UNTIL + TIMEOUT).is_some() {}
    let checked: Result<usize, String> = match world.observer.violations().first() {
        Some(violation) => Err(violation.to_string()),
        None => values.iter().map(|value| value.check(&world, late)).sum(),
    };
    (checked.map_err(|what| format!("{what} ({plan})")), world.trace.take_lines())
}

/// The modulus is coprime to those that select a wrong clock and the cluster's size.
fn feature_level(seed: u64) -> FeatureLevel {
    match seed % 7 {
        0 => FeatureLevel::BASE,
        1 => FeatureLevel::WRITE_HISTORY,
        2 => FeatureLevel::LARGE_DATA,
        3 | 4 => FeatureLevel::REGISTERS,
        _ => FeatureLevel::NEWEST,
    }
}

fn cluster(seed: u64, trace: TraceMode, defect: Option<SeededDefect>) -> World {
    let nodes = if seed.is_multiple_of(5) { 5 } else { 3 };
    let level_limit = LevelLimit::Always(feature_level(seed));
    let mut world = World::new(WorldConfig { level_limit, ..WorldConfig::new(seed, nodes, trace) });
    world.config.defect = defect;
    for node in 0..nodes {
        world.nodes[node].clock = NodeClock::new(world.rng.random_range(-500..=500), 1);
        world.network.stretch(node, (node + 1) % nodes, world.rng.random_range(0..20_000));
        world.start(node);
    }
    world.begin_streams();
    world
}

/// A step of 32 ms to two years, which may end. One node may restart, and another may be down.
fn draw_step(world: &mut World) -> Faults {
    let (nodes, rng) = (world.config.nodes, &mut world.rng);
    let (sick, at) = (rng.random_range(0..nodes), rng.random_range(11 * SECOND..15 * SECOND));
    let bits = if rng.random() { rng.random_range(5..16) } else { rng.random_range(16..36) };
    let size: i64 = rng.random_range(1 << bits..2 << bits);
    let set = |offset| Fault::WallClock(sick, offset, FaultKind::ClockJump);
    let from = if rng.random_ratio(1, 6) { 0 } else { at };
    let mut faults = vec![(from, set(if rng.random() { size } else { -size }))];
    if rng.random() {
        faults.push((at + rng.random_range(1_000..5 * SECOND), set(0)));
    }
    let (is_one_down, mut late) = (rng.random_ratio(1, 3), 0);
    if is_one_down {
        faults.push((rng.random_range(WRITES_FROM..at + SECOND), Fault::Kill((sick + 2) % nodes)));
    }
    if rng.random_ratio(1, 3) {
        let node = (sick + rng.random_range(0..2)) % nodes;
        faults.extend([(at, Fault::Kill(node)), (at + SECOND, Fault::Start(node))]);
        // The restarted node may be unable to decide between close clocks, and then waits for both.
        if is_one_down && size <= 1_000 {
            late = size.unsigned_abs() * 1000;
        }
    }
    (faults.into_iter().map(|(at, it)| (at, Step::Inflict(it))).collect(), late)
}

/// One machine stands still. Until it has caught up, it may show values that have expired.
fn draw_pause(world: &mut World) -> Faults {
    let (node, rng) = (world.rng.random_range(0..world.config.nodes), &mut world.rng);
    let (at, paused) =
        (rng.random_range(9 * SECOND..12 * SECOND), rng.random_range(50..9_000) * 1000);
    (
        vec![
            (at, Step::Inflict(Fault::Pause(node))),
            (at + paused, Step::ResumeMachine(node, paused)),
        ],
        paused,
    )
}

/// All five nodes stop. Two return first, with clocks that are equally far ahead.
fn draw_cold_start(world: &mut World) -> Faults {
    let (at, ahead) = (12 * SECOND, world.rng.random_range(2_000..30_000_000));
    let mut faults: Vec<_> = (0..5).map(|node| (at, Fault::Kill(node))).collect();
    faults.extend((0..2).map(|node| (at, Fault::WallClock(node, ahead, FaultKind::ClockJump))));
    for node in 0..5 {
        let delay = if node < 2 { 0..SECOND } else { 3 * SECOND..7 * SECOND };
        faults.push((at + world.rng.random_range(delay), Fault::Start(node)));
    }
    (faults.into_iter().map(|(at, it)| (at, Step::Inflict(it))).collect(), 0)
}

/// Heavy or sparse writes. Each value is read close to its expiry, and at random times.
fn draw_traffic(world: &mut World) -> Vec<(Time, Step)> {
    let (rng, mut steps) = (&mut world.rng, Vec::new());
    let gap_max = if rng.random() { SECOND / 10 } else { 3 * SECOND };
    let (mut at, mut index) = (WRITES_FROM, 0);
    while at < WRITES_UNTIL {
        let ttl = rng.random_range(1_000..6_000) * 1000;
        steps.push((at, Step::Write { ttl }));
        let (expiry, near) = (at + ttl, 2 * TOLERANCE);
        for span in [at..expiry, expiry - near..expiry, expiry..expiry + near, expiry..READS_UNTIL]
        {
            steps.push((rng.random_range(span), Step::Read(index)));
        }
        (at, index) = (at + rng.random_range(1..gap_max), index + 1);
    }
    steps
}

/// Sends a write if there is a TTL, and otherwise a read, to a random node.
fn call(world: &mut World, index: usize, is_register: bool, ttl_ms: Option<u64>) -> usize {
    let (node, name) = (world.rng.random_range(0..world.config.nodes), format!("t{index}"));
    if is_register {
        let set = Write::Set { kind: 0, value: "v".into(), ttl_ms, keep_ttl: false };
        let operation = ttl_ms.map_or(Operation::Get, |_| Operation::Write(set, None));
        let key = RegisterKey::new(name.as_bytes()).expect("the name is short");
        return world.call_register(node, Request::new(key, operation), TIMEOUT);
    }
    let put = Put { value: Some("v".into()), ttl_ms, context: None, request: None };
    let action = ttl_ms.map_or(Action::Get, |_| Action::Put(put));
    let key = Key::new(name).expect("the name is short");
    // A sloppy quorum could miss a value for other reasons than its expiry.
    let strict = world.config.nodes > 3;
    world.submit(
        0,
        Op { key, consistency: Consistency::Quorum, strict, action },
        vec![node],
        TIMEOUT,
    )
}

impl Value {
    fn check(&self, world: &World, late: Time) -> Result<usize, String> {
        let Some(write) = self.seen(world, self.write) else { return Ok(0) };
        let reads = self.reads.iter().filter_map(|&read| self.seen(world, read));
        let reads: Vec<_> = reads.filter(|read| read.begin > write.end).collect();
        let (first, last) =
            (write.begin + self.ttl - TOLERANCE, write.end + self.ttl + TOLERANCE + late);
        let gone = reads.iter().filter(|read| !read.exists).map(|read| read.end).min();
        // Each node judges ordinary keys by its own reading of the cluster time.
        let gone = gone.map(|at| if self.is_register { at } else { at + TOLERANCE / 2 + late });
        for read in &reads {
            let problem = if !read.exists && read.end < first {
                "expired early"
            } else if read.exists && gone.is_some_and(|at| at < read.begin) {
                "returned after it had expired"
            } else if read.exists && read.begin > last {
                "outlived its TTL"
            } else if read
                .ttl
                .is_some_and(|ttl| read.end + ttl + late < first || read.begin + ttl > last)
            {
                "reported a wrong TTL"
            } else {
                continue;
            };
            let (noun, ttl) = (if self.is_register { "register" } else { "key" }, self.ttl);
            return Err(format!(
                "a {noun} {problem}: TTL {ttl} µs, write {write:?}, read {read:?}"
            ));
        }
        Ok(reads.len())
    }

    fn seen(&self, world: &World, call: usize) -> Option<Seen> {
        if self.is_register {
            let call = &world.history.registers[call];
            let Some((end, Some(Ok(answer)))) = &call.end else { return None };
            let (exists, ttl) = (answer.version != 0, answer.ttl_ms.map(|ms| ms * 1000));
            return Some(Seen { begin: call.begin, end: *end, exists, ttl });
        }
        let op = &world.history.ops[call];
        let exists = match op.end.as_ref()? {
            End::Written(_) => true,
            End::Read(read) => !read.visible.is_empty(),
            End::Failed(_) => return None,
        };
        Some(Seen { begin: op.invoked, end: op.ended?, exists, ttl: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_changes_no_ttl() {
        let check = |seed| {
            check_wrong_clock(seed, TraceMode::Hash, None)
                .0
                .unwrap_or_else(|it| panic!("{seed}: {it}"))
        };
        assert!((0..16).map(check).sum::<usize>() > 1_000);
    }

    #[test]
    fn a_clock_that_is_corrected_while_a_restarted_node_disputes_it_changes_no_ttl() {
        assert!(check_wrong_clock(1_603_913, TraceMode::Hash, None).0.unwrap() > 0);
    }

    #[test]
    fn a_node_that_believes_its_own_clock_is_caught_in_both_key_spaces() {
        let run = |seed| {
            check_wrong_clock(seed, TraceMode::Hash, Some(SeededDefect::TrustLocalClock)).0.err()
        };
        for noun in ["a key", "a register"] {
            assert!((0..32).filter_map(run).any(|it| it.starts_with(noun)), "{noun}");
        }
    }
}
