//! Clients that send random operations on a few registers, through random nodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::InsertAll as _;
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::register::{Condition, Operation, RegisterKey, Request, Write};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::pipelines::Pipelines;
use super::transactions::Transactions;
use crate::faults::inject::Fault;
use crate::faults::plan::Span;
use crate::model::clock::{SECOND, Time};
use crate::model::event::Event;
use crate::model::program;
use crate::world::state::World;

/// Names the clients' turn in the agenda.
pub(crate) const REGISTERS: usize = usize::MAX;
/// The requests of a run, about.
const CALLS: u64 = 200;
/// The kinds of operations. A run draws its mix from them.
const KINDS: u8 = 10;
/// Deadlines in the nodes' time: one that is shorter than a start deadline, and the default.
const TIMEOUTS: [Time; 3] = [SECOND / 2, 2 * SECOND, 5 * SECOND];

pub(crate) struct Registers {
    span: Span,
    rng: ChaCha8Rng,
    mix: Vec<u8>,
    pipelines: Pipelines,
    pub(crate) transactions: Transactions,
    /// Each register, with the last version and value that a client has seen of it.
    seen: Vec<(RegisterKey, u64, Bytes)>,
    /// The registers that have not been read since the healing.
    unread: BTreeSet<RegisterKey>,
}

impl Registers {
    pub(crate) fn new(seed: u64, span: Span) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x2e9);
        // With a hash tag, all share one partition and its ballot.
        let tag = if rng.random() { "{tag}" } else { "" };
        let register = |number| {
            let key = RegisterKey::new(format!("{tag}r{seed}.{number}").as_bytes());
            (key.expect("the name is short"), 0, Bytes::new())
        };
        let seen: Vec<_> = (0..rng.random_range(1..=6)).map(register).collect();
        let mix = (0..6).map(|_| rng.random_range(0..KINDS)).chain([0, 1]).collect();
        Self {
            span,
            rng,
            mix,
            pipelines: Pipelines::new(seed),
            transactions: Transactions::new(seed, span),
            unread: seen.iter().map(|it| it.0.clone()).insert_all(),
            seen,
        }
    }

    pub(crate) fn turn(&mut self, world: &mut World) {
        self.call(world, None);
        self.pipelines.turn(world);
        if self.pipelines.is_in_burst() {
            self.transactions.join_pipelines(world);
        }
        // Most calls follow closely on another, so that they share batches and meet faults together.
        let mean = (self.span.heal - self.span.begin) / CALLS;
        let most = if self.rng.random_ratio(3, 4) { mean / 8 } else { 8 * mean };
        world.schedule(self.rng.random_range(0..=most), Event::Planned(REGISTERS));
    }

    /// Faults strike while calls run.
    pub(crate) fn on_fault(&mut self, world: &mut World, fault: &Fault) {
        self.transactions.on_fault(world, fault);
        match *fault {
            Fault::Overload(node, calls) => (0..calls).for_each(|_| self.call(world, Some(node))),
            _ if world.time >= self.span.begin => {
                self.call(world, None);
                self.pipelines.send(world);
            }
            _ => {}
        }
    }

    /// How many of the final reads have not succeeded yet.
    pub(crate) fn unread(&self) -> usize {
        self.unread.len() + self.transactions.unread.len()
    }

    pub(crate) fn read_unread(&mut self, world: &mut World) {
        self.transactions.read_unread(world);
        for key in self.unread.clone() {
            let node = self.rng.random_range(0..world.config.nodes);
            world.call_register(node, Request::new(key, Operation::Get), SECOND);
        }
    }

    /// Sends a random operation to this node, or else to any.
    fn call(&mut self, world: &mut World, node: Option<usize>) {
        let rng = &mut self.rng;
        let (key, version, seen) = self.seen[rng.random_range(0..self.seen.len())].clone();
        // Each value is a unique integer, so that any register can be incremented, and long enough to be freed.
        let value = Bytes::from(format!("1{:012}000", world.history.registers.len()));
        let ttl_ms = Some(rng.random_range(20..=5_000));
        let set = |ttl_ms| Write::Set { kind: 0, value: value.clone(), ttl_ms, keep_ttl: false };
        let operation = match self.mix[rng.random_range(0..self.mix.len())] {
            0 => Operation::Get,
            1 if world.history.registers.len().is_multiple_of(2) => program::script(),
            1 if world.history.registers.len() % 4 == 1 => program::increment(),
            1 => Operation::Write(Write::Increment { delta: 1, ttl_ms: None }, None),
            2 => Operation::Write(set(None), None),
            3 => Operation::Write(set(ttl_ms), None),
            4 => Operation::Write(set(ttl_ms), Some(Condition::Exists(false))),
            5 => Operation::Write(set(None), Some(Condition::Version(version))),
            6 => Operation::Write(Write::Delete, None),
            7 => Operation::Write(Write::Delete, Some(Condition::Value(seen))),
            8 => Operation::Write(Write::Expire { ttl_ms: ttl_ms.filter(|_| rng.random()) }, None),
            _ => Operation::Watch { version, micros: rng.random_range(1..=2 * SECOND) },
        };
        let timeout = TIMEOUTS[rng.random_range(0..TIMEOUTS.len())] + operation.hold();
        let node = node.unwrap_or_else(|| rng.random_range(0..world.config.nodes));
        // Some of the values have more digits.
        let allowance = if rng.random_ratio(1, 4) { Allowance(4) } else { Allowance::UNLIMITED };
        if world.history.admit() {
            let request = Request { allowance, ..Request::new(key, operation) };
            world.call_register(node, request, timeout);
        }
    }

    pub(crate) fn ended(&mut self, world: &mut World, call: usize) {
        self.transactions.ended(world, call);
        let call = &world.history.registers[call];
        let Some((_, Some(Ok(answer)))) = &call.end else { return };
        if let Some(register) = self.seen.iter_mut().find(|it| it.0 == call.request.key) {
            (register.1, register.2) = (answer.version, answer.value.clone());
        }
        if call.begin >= self.span.heal {
            self.unread.remove(&call.request.key);
        }
    }
}
