//! Clients that send random operations on a few registers, through random nodes.

use bytes::Bytes;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::protocol::allowance::Allowance;
use crate::protocol::register::{Answer, Condition, Operation, RegisterKey, Request, Write};
use crate::sim::model::clock::{SECOND, Time};
use crate::sim::model::program;
use crate::sim::world::state::World;

/// The kinds of operations. A run draws its mix from them.
const KINDS: u8 = 10;
/// Deadlines in the nodes' time: one that is shorter than a start deadline, and the default.
const TIMEOUTS: [Time; 3] = [SECOND / 2, 2 * SECOND, 5 * SECOND];

pub(super) struct Clients {
    rng: ChaCha8Rng,
    mix: Vec<u8>,
    /// Each register, with the last version and value that a client has seen of it.
    registers: Vec<(RegisterKey, u64, Bytes)>,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x2e9);
        // With a hash tag, all share one partition and its ballot.
        let tag = if rng.random() { "{tag}" } else { "" };
        let register = |number| {
            let key = RegisterKey::new(format!("{tag}r{seed}.{number}").as_bytes());
            (key.expect("the name is short"), 0, Bytes::new())
        };
        let registers = (0..rng.random_range(1..=6)).map(register).collect();
        let mix = (0..6).map(|_| rng.random_range(0..KINDS)).chain([0, 1]).collect();
        Self { rng, mix, registers }
    }

    pub(super) fn keys(&self) -> Vec<RegisterKey> {
        self.registers.iter().map(|(key, ..)| key.clone()).collect()
    }

    /// Sends a random operation to this node, or else to any.
    pub(super) fn call(&mut self, world: &mut World, node: Option<usize>) {
        let rng = &mut self.rng;
        let (key, version, seen) =
            self.registers[rng.random_range(0..self.registers.len())].clone();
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
        world.call_register(node, Request { allowance, ..Request::new(key, operation) }, timeout);
    }

    pub(super) fn on_answer(&mut self, key: &RegisterKey, answer: &Answer) {
        if let Some(register) = self.registers.iter_mut().find(|it| it.0 == *key) {
            (register.1, register.2) = (answer.version, answer.value.clone());
        }
    }
}
