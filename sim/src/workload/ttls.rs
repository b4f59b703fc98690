//! Clients that write each value once with a TTL, in both key spaces, and read it around its expiry.

use bytes::Bytes;
use coterie_base::{Key, RequestId};
use coterie_protocol::model::register::{Operation, RegisterKey, Request, Write};
use coterie_protocol::model::{Action, Consistency, FREED_BYTES_MIN, Op, Put, Seen};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::faults::inject::Fault;
use crate::faults::plan::Span;
use crate::model::clock::{SECOND, Time};
use crate::model::event::Event;
use crate::world::state::World;

/// The clients' number in the history. In the agenda it names the next write, and higher numbers name reads.
pub(crate) const TTLS: usize = 1 << 41;
const TIMEOUT: Time = 3 * SECOND;

pub(crate) struct Ttls {
    span: Span,
    rng: ChaCha8Rng,
    gap_max: Time,
    pub(crate) values: Vec<Value>,
}

/// Calls are indexes into the history of the value's key space.
pub(crate) struct Value {
    pub(crate) is_register: bool,
    pub(crate) ttl: Time,
    pub(crate) write: usize,
    pub(crate) reads: Vec<usize>,
}

impl Ttls {
    /// Clients that write about `count` values.
    pub(crate) fn new(seed: u64, span: Span, count: u64) -> Self {
        let gap_max = 2 * (span.heal - span.begin) / count;
        Self { span, rng: ChaCha8Rng::seed_from_u64(seed ^ 0x771), gap_max, values: Vec::new() }
    }

    pub(crate) fn turn(&mut self, world: &mut World, turn: usize) {
        let node = self.rng.random_range(0..world.config.nodes);
        if let Some(index) = turn.checked_sub(TTLS + 1) {
            let read = self.call(world, node, index, self.values[index].is_register, None);
            self.values[index].reads.push(read);
        } else {
            self.write(world, node);
            world.schedule(self.rng.random_range(1..=self.gap_max), Event::Planned(TTLS));
        }
    }

    /// A node that resumes gets a write before it has compared clocks.
    pub(crate) fn on_fault(&mut self, world: &mut World, fault: &Fault) {
        if let Fault::Resume(node) = *fault {
            self.write(world, node);
        }
    }

    fn write(&mut self, world: &mut World, node: usize) {
        let Span { begin, heal, pace, .. } = self.span;
        let ttl_ms = self.rng.random_range(1_000..=(heal - begin) * pace / 4_000);
        let (ttl, near) = (world.paced(ttl_ms * 1000), world.paced(SECOND / 2));
        let (index, is_register) = (self.values.len(), self.rng.random());
        if !world.history.admit() {
            return;
        }
        let write = self.call(world, node, index, is_register, Some(ttl_ms));
        self.values.push(Value { is_register, ttl, write, reads: Vec::new() });
        for after in [0..ttl, ttl * 3 / 4..ttl, ttl - near..ttl, ttl..ttl + near, ttl..3 * ttl] {
            world.schedule(self.rng.random_range(after), Event::Planned(TTLS + 1 + index));
        }
    }

    /// Sends a write if there is a TTL, and otherwise a read.
    fn call(
        &mut self,
        world: &mut World,
        node: usize,
        index: usize,
        is_register: bool,
        ttl_ms: Option<u64>,
    ) -> usize {
        let (name, value) = (format!("e{index}"), Bytes::from_static(&[b'v'; FREED_BYTES_MIN]));
        if is_register {
            let set = Write::Set { kind: 0, value, ttl_ms, keep_ttl: false };
            let operation = ttl_ms.map_or(Operation::Get, |_| Operation::Write(set, None));
            let key = RegisterKey::new(name.as_bytes()).expect("the name is short");
            return world.call_register(node, Request::new(key, operation), TIMEOUT);
        }
        let (key, rng) = (Key::new(name).expect("the name is short"), &mut self.rng);
        let mut op = Op::get(key, Consistency::Quorum);
        if ttl_ms.is_some() {
            let context = rng.random_ratio(1, 3).then(Seen::default);
            let request = Some(RequestId(rng.random()));
            op.action =
                Action::Put(Put { value: Some(value), ttl_ms, context, request, ..Put::default() });
        } else if rng.random_ratio(1, 3) {
            op.consistency = Consistency::One;
        }
        world.submit(TTLS, op, vec![node], world.paced(TIMEOUT))
    }
}
