//! A cluster with production timers, whose clients call the sound nodes at a steady rate and never retry.

use std::fmt;

use coterie_base::Key;
use coterie_protocol::model::register::{Operation, RegisterKey, Request, Write};
use coterie_protocol::model::{Consistency, Op};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::checks::registers::Guarantees;
use crate::model::clock::{SECOND, Time};
use crate::model::history::End;
use crate::run::draw::RunConfig;
use crate::world::state::{World, WorldConfig};

const BOOTSTRAP: Time = 8 * SECOND;
/// The default deadline of a request.
const TIMEOUT: Time = 5 * SECOND;
const KEYS: u32 = 200;

/// The 99th percentile in each key space.
pub(super) type Latencies = [(&'static str, Time); 2];

pub(super) struct Run {
    pub(super) world: World,
    pub(super) seed: u64,
    pub(super) sick: usize,
    pub(super) is_heavy: bool,
    /// Draws the requests, which are therefore the same under any fault.
    rng: ChaCha8Rng,
}

impl Run {
    /// Bootstraps a cluster, and serves its first requests.
    pub(super) fn start(seed: u64, options: &RunConfig) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let nodes = options.limits.nodes([3, 3, 3, 4, 5, 6][rng.random_range(0..6)], 3);
        let mut world = World::new(WorldConfig {
            replicas: if nodes >= 5 && rng.random_ratio(1, 4) { 5 } else { 3 },
            workers: 1 << rng.random_range(0..3),
            level_limit: options.level_limit(seed),
            defect: options.defect,
            ..WorldConfig::new(seed, nodes, options.trace)
        });
        (0..nodes).for_each(|node| world.start(node));
        world.begin_streams();
        let (sick, is_heavy) = (rng.random_range(0..nodes), rng.random_ratio(1, 4));
        let mut run = Self { world, seed, sick, is_heavy, rng };
        run.pass(BOOTSTRAP);
        for _ in 0..40 {
            run.send();
            run.pass(SECOND / 20);
        }
        run
    }

    /// Sends requests for some time. Meanwhile, the sound nodes must find just the `slow` nodes slow.
    pub(super) fn load(&mut self, time: Time, slow: Option<&[usize]>) -> Result<(), String> {
        let gap = if self.is_heavy { SECOND / 100 } else { SECOND / 2 };
        for _ in 0..time / gap {
            // Shrinking keeps the traffic that lets the nodes notice the fault.
            if slow.is_none_or(<[_]>::is_empty) || self.world.history.admit() {
                self.send();
            }
            self.pass(gap);
            slow.map_or(Ok(()), |slow| self.expect_slow(slow))?;
        }
        Ok(())
    }

    /// Like [`Self::load`], but every request must succeed.
    pub(super) fn measure(&mut self, time: Time, slow: &[usize]) -> Result<Latencies, String> {
        let (ops, calls) = (self.world.history.ops.len(), self.world.history.registers.len());
        self.load(time, Some(slow))?;
        self.pass(SECOND);
        let ops = self.world.history.ops[ops..].iter().map(|op| match (&op.end, op.ended) {
            (Some(End::Read(_) | End::Written(_)), Some(ended)) => Ok(ended - op.invoked),
            _ => Err(format!("a request has not succeeded: {op:?}")),
        });
        let calls = self.world.history.registers[calls..].iter().map(|call| match call.end {
            Some((ended, Some(Ok(_)))) => Ok(ended - call.begin),
            _ => Err(format!("a request has not succeeded: {call:?}")),
        });
        Ok([("ordinary keys", p99(ops)?), ("registers", p99(calls)?)])
    }

    /// Waits without traffic until no node is slow.
    pub(super) fn await_recovery(&mut self, limit: Time) -> Result<(), String> {
        let until = self.world.time + limit;
        while self.expect_slow(&[]).is_err() && self.world.time < until {
            self.pass(SECOND);
        }
        self.expect_slow(&[])
    }

    pub(super) fn check_safety(&self) -> Result<(), String> {
        let histories = self.world.judge_registers(Guarantees { ttls: true, settling: true });
        let observed = self.world.observer.violations().iter().map(ToString::to_string);
        histories.violations.into_iter().chain(observed).next().map_or(Ok(()), Err)
    }

    pub(super) fn pass(&mut self, time: Time) {
        let until = self.world.time + time;
        while self.world.next(until).is_some() {}
    }

    fn expect_slow(&self, expected: &[usize]) -> Result<(), String> {
        for (at, node) in self.world.nodes.iter().enumerate().filter(|(at, _)| *at != self.sick) {
            let slow = node.process.iter().flat_map(|process| &process.slow);
            let slow: Vec<usize> = slow.map(|id| self.world.ids[id]).collect();
            if slow != expected {
                let time = self.world.time;
                return Err(format!(
                    "at {time} µs, node-{at} finds {slow:?} slow, not {expected:?}"
                ));
            }
        }
        Ok(())
    }

    fn send(&mut self) {
        let (rng, nodes) = (&mut self.rng, self.world.config.nodes);
        let via = (self.sick + rng.random_range(1..nodes)) % nodes;
        let (name, writes) = (format!("k{}", rng.random_range(0..KEYS)), rng.random());
        if rng.random() {
            let key = RegisterKey::new(name.as_bytes()).expect("the name is short");
            let increment = Operation::Write(Write::Increment { delta: 1, ttl_ms: None }, None);
            let operation = if writes { increment } else { Operation::Get };
            self.world.call_register(via, Request::new(key, operation), TIMEOUT);
        } else {
            let (key, level) = (Key::new(name).expect("the name is short"), Consistency::Quorum);
            let value = self.world.time.to_string().into();
            let op = if writes { Op::set(key, value, level) } else { Op::get(key, level) };
            self.world.submit(0, Op { strict: rng.random_ratio(1, 4), ..op }, vec![via], TIMEOUT);
        }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let traffic = if self.is_heavy { "heavy" } else { "sparse" };
        write!(f, "node-{} of {}, {traffic} traffic", self.sick, self.world.config.nodes)
    }
}

fn p99(times: impl Iterator<Item = Result<Time, String>>) -> Result<Time, String> {
    let mut times = times.collect::<Result<Vec<_>, _>>()?;
    times.sort_unstable();
    Ok(times.get(times.len() * 99 / 100).copied().unwrap_or(0))
}
