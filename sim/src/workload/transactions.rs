//! Clients that send transactions, queries and single-key operations to a few registers of one slot.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{InsertAll as _, SmallMap};
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::Direction;
use coterie_protocol::model::register::{
    Condition, Form, Hold, Operation, Query, QueryPage, RangeAction, RangeStep, Ranges,
    RegisterKey, Request, SortRange, StepResults, Transaction, TransactionBody, TransactionStep,
    Write, digest,
};
use rand::rngs::ChaCha8Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt, SeedableRng};

use super::pipelines;
use crate::faults::inject::Fault;
use crate::faults::plan::{Plan, Span};
use crate::model::clock::{SECOND, Time};
use crate::model::event::Event;
use crate::model::history::RegisterCall;
use crate::model::program::{self, Verb};
use crate::world::state::World;

/// Names a burst of calls in the agenda.
pub(crate) const TRANSACTIONS: usize = usize::MAX - 1;
/// The bursts of a run at random times, and the most that are aimed at a fault.
const BURSTS: usize = 10;
const AIMED_BURSTS_MAX: usize = 16;
/// How long before its fault a burst may begin. A turn takes about that long on near and on distant links.
const LEADS: [Time; 3] = [3_000, 8_000, 30_000];
const SORTS: [&str; 4] = ["a", "b", "c", "d"];
/// Deadlines in the nodes' time: one that is shorter than a start deadline, and the default.
const TIMEOUTS: [Time; 3] = [SECOND / 2, 2 * SECOND, 5 * SECOND];
/// The longest pauses between two pages of a snapshot, in the nodes' time. The last outlasts a takeover.
const PAUSES: [Time; 4] = [5_000, 50_000, 300_000, 3 * SECOND];

pub(crate) struct Transactions {
    span: Span,
    rng: ChaCha8Rng,
    prefix: RegisterKey,
    /// Each register, with the last version that a client has seen of it.
    seen: Vec<(RegisterKey, u64)>,
    /// A key of the pipelines in the same slot, if there is one.
    neighbour: Option<RegisterKey>,
    /// The registers that have not been read since the healing, and the prefix until it has been queried.
    pub(crate) unread: BTreeSet<RegisterKey>,
}

impl Transactions {
    pub(crate) fn new(seed: u64, span: Span) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x7a25);
        let shares_slot: bool = rng.random();
        let tag = if shares_slot { pipelines::name(seed, 0) } else { format!("g{seed}") };
        let key = |name: &str| RegisterKey::new(name.as_bytes()).expect("the name is short");
        let prefix = key(&format!("{{{tag}}}"));
        let sorts = &SORTS[..rng.random_range(2..=SORTS.len())];
        let seen: Vec<_> = sorts.iter().map(|sort| (key(&format!("{{{tag}}}{sort}")), 0)).collect();
        let unread = seen.iter().map(|it| it.0.clone()).chain([prefix.clone()]).insert_all();
        Self { span, rng, prefix, seen, neighbour: shares_slot.then(|| key(&tag)), unread }
    }

    /// Schedules all bursts. Many begin just before a fault, so that it strikes in the middle of a turn.
    pub(crate) fn begin(&mut self, world: &mut World, plan: &Plan) {
        let Self { span, rng, .. } = self;
        let mut times: Vec<Time> = plan.faults.iter().map(|it| it.0).collect();
        times.shuffle(rng);
        times.truncate(AIMED_BURSTS_MAX);
        times.extend((0..BURSTS).map(|_| rng.random_range(span.begin..span.heal)));
        for time in times {
            let lead = LEADS[rng.random_range(0..LEADS.len())];
            let after = time.saturating_sub(world.time + rng.random_range(0..lead));
            world.schedule(after, Event::Planned(TRANSACTIONS));
        }
    }

    pub(crate) fn burst(&mut self, world: &mut World) {
        (0..self.rng.random_range(1..=3)).for_each(|_| self.call(world));
        if world.history.admit() {
            let node = self.rng.random_range(0..world.config.nodes);
            let lead = LEADS[self.rng.random_range(0..LEADS.len())];
            world.scan_group(node, self.prefix.clone(), self.rng.random_range(0..lead));
        }
    }

    pub(crate) fn on_fault(&mut self, world: &mut World, fault: &Fault) {
        if matches!(fault, Fault::Overload(..)) {
            self.burst(world);
        }
    }

    /// A transaction on a key of the pipelines. It counts as a pipeline of one command.
    pub(crate) fn join_pipelines(&mut self, world: &mut World) {
        let Some(key) = self.neighbour.clone() else { return };
        let node = self.rng.random_range(0..world.config.nodes);
        let verb = [Verb::Get, Verb::Set, Verb::Script][self.rng.random_range(0..3)];
        if self.rng.random_ratio(1, 3) && world.history.admit() {
            world.send_in_turn(node, key, verb);
        }
    }

    pub(crate) fn read_unread(&mut self, world: &mut World) {
        for key in self.unread.clone() {
            let operation = if key == self.prefix {
                Operation::Query(self.query(Form::Basic))
            } else {
                Operation::Get
            };
            let node = self.rng.random_range(0..world.config.nodes);
            world.call_register(node, Request::new(key, operation), SECOND);
        }
    }

    pub(crate) fn ended(&mut self, world: &mut World, call: usize) {
        self.read_on(world, call);
        let call = &world.history.registers[call];
        let Some((_, Some(Ok(answer)))) = &call.end else { return };
        match &call.request.operation {
            Operation::Transact(transaction) => {
                if let TransactionBody::Steps(_) = transaction.body()
                    && let Ok(StepResults::Answers(all)) = StepResults::decode(answer.value.clone())
                {
                    transaction.keys().iter().zip(all).for_each(|it| self.note(it.0, it.1.version));
                }
            }
            Operation::Query(_) => {}
            _ => self.note(&call.request.key, answer.version),
        }
        if call.begin >= self.span.heal {
            self.unread.remove(&call.request.key);
        }
    }

    /// Asks for the next page of a snapshot after a pause, in which other clients write.
    fn read_on(&mut self, world: &mut World, call: usize) {
        let RegisterCall { request, end, .. } = &world.history.registers[call];
        let (Operation::Query(query), Some((_, Some(Ok(answer))))) = (&request.operation, end)
        else {
            return;
        };
        let (mut query, page) = (query.clone(), answer.value.clone());
        let Some(Hold { page_items, .. }) = query.hold else { return };
        let longest = PAUSES[self.rng.random_range(0..PAUSES.len())];
        let pause = self.rng.random_range(0..world.paced(longest));
        if query.form == Form::Kept {
            world.rewind_group_scan(call, pause);
        } else {
            let QueryPage { last, instant, .. } = QueryPage::decode(page).expect("it is a page");
            let Some((last, id)) = last.zip(instant.and_then(|it| it.snapshot)) else { return };
            query.continue_after(&last);
            query.hold = Some(Hold { id: Some(id), keys: query.keys(&self.prefix), page_items });
            let request = Request::new(self.prefix.clone(), Operation::Query(query));
            let node = self.rng.random_range(0..world.config.nodes);
            world.call_register_after(pause, node, request, 2 * SECOND);
        }
        if world.time < self.span.heal && self.rng.random_ratio(2, 3) {
            let value = unique_value(world);
            let request =
                if self.rng.random() { self.transaction(&value) } else { self.single(&value) };
            self.send(world, request);
        }
    }

    fn note(&mut self, key: &RegisterKey, version: u64) {
        self.seen.iter_mut().filter(|it| it.0 == *key).for_each(|it| it.1 = version);
    }

    fn call(&mut self, world: &mut World) {
        let value = unique_value(world);
        let request = match self.rng.random_range(0..19) {
            10..12 => {
                Request::new(self.prefix.clone(), Operation::Query(self.query(Form::LargePage)))
            }
            12 => self.backup(),
            13 => self.restore(&value),
            17.. => self.snapshot(),
            14.. => self.with_range(world, &value),
            0..6 => self.transaction(&value),
            6 => Request::new(self.prefix.clone(), Operation::Query(self.query(Form::Basic))),
            _ => self.single(&value),
        };
        self.send(world, request);
    }

    fn send(&mut self, world: &mut World, mut request: Request) {
        if self.rng.random_ratio(1, 8) {
            request.allowance = Allowance(4);
        }
        let timeout = TIMEOUTS[self.rng.random_range(0..TIMEOUTS.len())];
        let node = self.rng.random_range(0..world.config.nodes);
        if world.history.admit() {
            world.call_register(node, request, timeout);
        }
    }

    fn transaction(&mut self, value: &Bytes) -> Request {
        let mut chosen = self.seen.clone();
        chosen.shuffle(&mut self.rng);
        chosen.truncate(self.rng.random_range(1..=SORTS.len()));
        let body = if self.rng.random_ratio(1, 3) {
            program::on_keys(self.rng.random(), self.rng.random_ratio(2, 3))
        } else {
            TransactionBody::Steps(chosen.iter().map(|it| self.step(it.1, value)).collect())
        };
        let keys = chosen.into_iter().map(|it| it.0).collect();
        Request::transact(Transaction::new(keys, body).expect("the keys share a tag"))
    }

    /// A transaction with bounds on its counters, or with a step on a range.
    fn with_range(&mut self, world: &mut World, value: &Bytes) -> Request {
        let (key, version) = self.seen.choose(&mut self.rng).expect("there are some").clone();
        let mut step = self.step(version, value);
        let range = SortRange { start: SORTS[self.rng.random_range(0..3)].into(), end: None };
        let (prefix, keys) =
            (self.prefix.stored().bytes(), range.stored(self.prefix.stored().bytes()));
        let action = match self.rng.random_range(0..5) {
            0 => Some(RangeAction::Require(0)),
            1 => Some(RangeAction::Delete),
            2 => {
                let items =
                    self.seen.iter().filter(|it| it.1 != 0 && keys.contains(it.0.stored().bytes()));
                let items: SmallMap<_, _> = items.cloned().collect();
                let digest = digest(
                    items.iter().map(|(key, it)| (&key.stored().bytes()[prefix.len()..], *it)),
                );
                world.history.digests.insert(digest, items);
                Some(RangeAction::Require(digest))
            }
            bound => {
                let within = if bound == 3 {
                    Condition::Within(1, i64::MAX)
                } else {
                    Condition::Within(i64::MIN, 1)
                };
                step = TransactionStep {
                    condition: Some(within),
                    write: Some(Write::Increment { delta: 1, ttl_ms: None }),
                };
                None
            }
        };
        let steps = action.map(|action| RangeStep { range, action }).into_iter().collect();
        let ranges = Ranges { group: self.prefix.clone(), steps };
        Request::transact(
            Transaction::with_ranges(vec![key], vec![step], ranges).expect("the keys share a tag"),
        )
    }

    /// The first page of a query that takes one for each item.
    fn snapshot(&mut self) -> Request {
        let mut query = self.query(Form::Page);
        query.limit = u32::MAX;
        query.hold = Some(Hold { id: None, keys: query.keys(&self.prefix), page_items: 1 });
        Request::new(self.prefix.clone(), Operation::Query(query))
    }

    /// What a restore asks, to compare a group with its backup.
    fn backup(&self) -> Request {
        let keys = SortRange::default().stored(self.prefix.stored().bytes());
        let (start, end, direction) = (keys.start, Some(keys.end), Direction::Forward);
        let query = Query {
            start,
            end,
            direction,
            limit: u32::MAX,
            keys_only: false,
            form: Form::Stored,
            hold: None,
        };
        Request::new(self.prefix.clone(), Operation::Query(Box::new(query)))
    }

    /// Replaces the group by two items, or adds them if it has nothing else.
    fn restore(&mut self, value: &Bytes) -> Request {
        let (kind, value, ttl_ms) = (0, value.clone(), None);
        let (write, action) = if self.rng.random() {
            (Write::Fill { kind, value, ttl_ms }, RangeAction::RequireNoOthers)
        } else {
            (Write::Set { kind, value, ttl_ms, keep_ttl: false }, RangeAction::Delete)
        };
        let keys = self.seen[..2].iter().map(|it| it.0.clone()).collect();
        let steps = vec![TransactionStep { condition: None, write: Some(write) }; 2];
        let ranges = Ranges {
            group: self.prefix.clone(),
            steps: vec![RangeStep { range: SortRange::default(), action }],
        };
        Request::transact(
            Transaction::with_ranges(keys, steps, ranges).expect("the keys share a tag"),
        )
    }

    fn single(&mut self, value: &Bytes) -> Request {
        let (key, version) = self.seen.choose(&mut self.rng).expect("there are some").clone();
        let TransactionStep { condition, write } = self.step(version, value);
        Request::new(key, write.map_or(Operation::Get, |write| Operation::Write(write, condition)))
    }

    fn step(&mut self, version: u64, value: &Bytes) -> TransactionStep {
        let rng = &mut self.rng;
        let ttl_ms = Some(rng.random_range(20..=5_000));
        let set = |ttl_ms| Write::Set { kind: 0, value: value.clone(), ttl_ms, keep_ttl: false };
        let write = match rng.random_range(0..13) {
            0..3 => None,
            3..6 => Some(set(None)),
            6 | 7 => Some(set(ttl_ms)),
            8 | 9 => Some(Write::Increment { delta: 1, ttl_ms: None }),
            10 | 11 => Some(Write::Delete),
            _ => return TransactionStep { condition: None, write: Some(Write::Expire { ttl_ms }) },
        };
        let condition = match rng.random_range(0..10) {
            0 => Some(Condition::Exists(rng.random())),
            1 => Some(Condition::Version(version)),
            _ => None,
        };
        TransactionStep { condition, write }
    }

    fn query(&mut self, form: Form) -> Box<Query> {
        let rng = &mut self.rng;
        Box::new(Query {
            start: if rng.random_ratio(1, 4) { SORTS[1].into() } else { Bytes::new() },
            end: rng.random_ratio(1, 4).then(|| SORTS[2].into()),
            direction: if rng.random() { Direction::Forward } else { Direction::Backward },
            limit: rng.random_range(1..=if form == Form::Basic { 6 } else { 2 }),
            keys_only: false,
            form,
            hold: None,
        })
    }
}

/// An integer that is long enough to be freed.
fn unique_value(world: &World) -> Bytes {
    format!("2{:012}000", world.history.registers.len()).into()
}
