//! Clients that fill a group, delete a range of it, and then write to it again.
//!
//! Each round has its own group, so that no later range delete hides what an earlier one did. The pages
//! and deletes come from the product's [`Query`] and [`range_delete`]. Some attempts arrive long after
//! their client has given up on them. In a third of the runs, a plain write races the deletes. `checks/ranges.rs` judges the rounds.

use std::ops::{Bound, Range};

use bytes::Bytes;
use coterie_base::{Key, Partition, RequestId, item};
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::{
    Action, Consistency, Direction, Op, Outcome, Put, Query, range_delete,
};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::model::clock::Time;
use crate::model::event::Event;
use crate::model::history::End;
use crate::world::state::World;

/// Added to the index of a step, this names it in the agenda, and is the client of the ops that it awaits.
pub(crate) const RANGES: usize = 1 << 39;
/// The runs with range deletes, by their seed modulo 17. No regression test names such a seed.
const SEED_CLASSES: [u64; 5] = [0, 5, 8, 9, 12];
const ROUNDS: usize = 6;
/// The sort keys of a group are the digits below this.
const ITEMS: u8 = 5;
/// Attempts of one request before its client gives up.
const ATTEMPTS: usize = 5;
/// The deadline of a write, and a client's patience with a range, in microseconds of the nodes' time.
const TIMEOUT: Time = 500_000;
const PATIENCE: Time = 3 * TIMEOUT;
/// One request in this many is held up on its way, for at most this long.
const DELAYED_EVERY: u32 = 4;
const DELAY_MAX: Time = 10 * TIMEOUT;

/// The range deletes of a run.
pub(crate) struct Ranges {
    rng: ChaCha8Rng,
    pub(crate) rounds: Vec<Round>,
    attempts: Vec<Attempt>,
    steps: Vec<Step>,
}

/// One group, and what its client has done.
pub(crate) struct Round {
    group: String,
    style: Style,
    /// The items to delete.
    pub(crate) range: Range<u8>,
    pub(crate) consistency: Consistency,
    /// Each write's item, and its place in the history.
    pub(crate) writes: Vec<(u8, usize)>,
    /// When the range delete began.
    pub(crate) invoked: Option<Time>,
    pub(crate) returned: Option<(Time, Returned)>,
    /// The deletes of the attempts that were answered with an error.
    pub(crate) failed_deletes: Vec<usize>,
    /// The attempt that the client waits for.
    awaited: Option<usize>,
    failures: usize,
}

/// Who sends the deletes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    /// The client, as the Rust and Python clients do. It repeats any request.
    Query,
    /// The node, for a `DeleteRange` call. The client repeats that only after an answer.
    DeleteRange,
}

/// How a range delete has ended for its client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Returned {
    Success,
    Error,
    /// A `DeleteRange` call may still arrive.
    Unanswered,
}

/// One request that reads a part of a range, and the deletes that follow from it.
struct Attempt {
    round: usize,
    node: usize,
    keys: Range<Bytes>,
    query: Query,
    deletes: Vec<Op>,
    /// The places of the deletes in the history, once they are sent.
    sent: Vec<usize>,
}

#[derive(Clone, Copy)]
enum Step {
    /// A round begins.
    Fill(usize),
    /// A write of the filling has ended.
    Filled(usize),
    /// The range delete of a round has returned.
    Refill(usize),
    /// A page of an attempt has been read.
    Page(usize),
    /// A delete of an attempt has ended.
    Deleted(usize),
    /// The client stops waiting for an attempt.
    Patience(usize),
}

impl Ranges {
    /// Schedules the rounds over `length`, if the run has any.
    pub(crate) fn begin(world: &mut World, length: Time) -> Option<Self> {
        let seed = world.config.seed;
        // Their keys would draw disk faults away from the keys that expose another defect.
        let is_drawn = SEED_CLASSES.contains(&(seed % 17));
        if !world.config.defect.map_or(is_drawn, SeededDefect::is_of_range_deletes) {
            return None;
        }
        let rng = ChaCha8Rng::seed_from_u64(seed ^ 0x4a96e);
        let mut ranges = Self { rng, rounds: Vec::new(), attempts: Vec::new(), steps: Vec::new() };
        for round in 0..ROUNDS {
            ranges.rounds.push(Round::draw(round, &mut ranges.rng));
            let after = ranges.rng.random_range(0..length);
            ranges.schedule(world, after, Step::Fill(round));
        }
        Some(ranges)
    }

    /// Takes the step that `turn` names.
    pub(crate) fn turn(&mut self, world: &mut World, turn: usize) {
        match self.steps[turn - RANGES] {
            Step::Fill(round) if world.history.admit() => self.write(world, round, 0..ITEMS),
            Step::Fill(_) => {}
            Step::Filled(round) => self.on_write(world, round),
            Step::Refill(round) => {
                let first = self.rng.random_range(0..ITEMS);
                self.write(world, round, first..ITEMS.min(first + 2));
            }
            Step::Page(attempt) => self.on_page(world, attempt, turn),
            Step::Deleted(attempt) => self.on_delete(world, attempt),
            Step::Patience(attempt) => self.on_silence(world, attempt),
        }
    }

    fn write(&mut self, world: &mut World, round: usize, items: Range<u8>) {
        let turn = self.name(Step::Filled(round));
        for item in items {
            let value = Some(world.history.ops.len().to_string().into());
            let request = Some(RequestId(self.rng.random()));
            let action = Action::Put(Put { value, request, ..Put::default() });
            let key = self.rounds[round].key(item);
            let op =
                Op { key, consistency: Consistency::Quorum, strict: false, sloppy: false, action };
            let op = self.submit(world, turn, op);
            self.rounds[round].writes.push((item, op));
        }
    }

    /// Starts the range delete once the group is filled.
    fn on_write(&mut self, world: &mut World, at: usize) {
        let round = &mut self.rounds[at];
        let is_running = |&(_, op): &(u8, usize)| world.history.ops[op].end.is_none();
        if round.invoked.is_some() || round.writes.iter().any(is_running) {
            return;
        }
        round.invoked = Some(world.time);
        let mut range = round.range.clone();
        if world.config.defect == Some(SeededDefect::DeletePastRange) {
            range.end = ITEMS;
        }
        let [start, end] = [range.start, range.end].map(sort_key);
        let group = round.group.as_bytes();
        let keys = item::keys_between(group, Bound::Included(&start), Bound::Excluded(&end));
        self.attempt(world, at, keys);
    }

    fn attempt(&mut self, world: &mut World, round: usize, keys: Range<Bytes>) {
        let node = self.rng.random_range(0..world.config.nodes);
        let limit = self.rng.random_range(1..=u32::from(ITEMS));
        let query = Query::new(keys.clone(), Direction::Forward, limit);
        let attempt = self.attempts.len();
        self.attempts.push(Attempt { round, node, keys, query, deletes: vec![], sent: vec![] });
        self.rounds[round].awaited = Some(attempt);
        let delay = self.draw_delay(world);
        self.read_page(world, attempt, delay);
        self.schedule(world, world.paced(PATIENCE), Step::Patience(attempt));
    }

    fn read_page(&mut self, world: &mut World, attempt: usize, delay: Time) {
        let turn = self.name(Step::Page(attempt));
        let Attempt { round, node, query, .. } = &self.attempts[attempt];
        let round = &self.rounds[*round];
        world.await_page(turn, *node, round.partition(world), query, round.consistency, delay);
    }

    fn on_page(&mut self, world: &mut World, at: usize, turn: usize) {
        let Some(page) = world.take_page(turn) else { return self.on_error(world, at) };
        let Attempt { round, node, query, deletes, .. } = &mut self.attempts[at];
        let now = world.nodes[*node].clock.wall(world.time);
        let consistency = self.rounds[*round].consistency;
        query.on_page(page, |key, record| {
            let request = RequestId(self.rng.random());
            let delete = range_delete::delete_of(key, &record, now, consistency, request, None);
            delete.map(|it| deletes.push(it)).is_some()
        });
        if query.next_page().is_some() {
            self.read_page(world, at, 0);
        } else {
            self.send_deletes(world, at);
        }
    }

    fn send_deletes(&mut self, world: &mut World, at: usize) {
        let Attempt { round, node, .. } = self.attempts[at];
        let style = self.rounds[round].style;
        if style == Style::Query && !self.is_awaited(at) {
            return;
        }
        let Round { ref range, ref writes, .. } = self.rounds[round];
        if world.config.seed % 3 == 1 && writes.len() == usize::from(ITEMS) && self.is_awaited(at) {
            self.write(world, round, range.start..range.start + 1);
        }
        let turn = self.name(Step::Deleted(at));
        for op in std::mem::take(&mut self.attempts[at].deletes) {
            let op = match style {
                Style::Query => self.submit(world, turn, op),
                Style::DeleteRange => world.submit(turn, op, vec![node], world.paced(TIMEOUT)),
            };
            self.attempts[at].sent.push(op);
        }
        self.on_delete(world, at);
    }

    /// Goes on once every delete has its answer.
    fn on_delete(&mut self, world: &mut World, at: usize) {
        let Attempt { round, ref sent, ref query, .. } = self.attempts[at];
        if !self.is_awaited(at) || sent.iter().any(|&op| world.history.ops[op].end.is_none()) {
            return;
        }
        let outcomes: Option<Vec<Outcome>> = sent.iter().map(|&op| outcome(world, op)).collect();
        let has_failed = outcomes.map(|it| range_delete::failure_of(&it).is_some());
        let stops_early = world.config.defect == Some(SeededDefect::DeleteOnePage);
        match (has_failed, self.rounds[round].style) {
            (Some(false), _) => match query.rest().filter(|_| !stops_early) {
                Some(rest) => self.attempt(world, round, rest),
                None => self.finish(world, round, Returned::Success),
            },
            // Each delete has used up its own attempts.
            (_, Style::Query) => self.finish(world, round, Returned::Error),
            (Some(true), Style::DeleteRange) => self.on_error(world, at),
            // The node has failed, so the client's patience ends the attempt.
            (None, Style::DeleteRange) => {}
        }
    }

    fn on_silence(&mut self, world: &mut World, at: usize) {
        let Attempt { round, ref sent, .. } = self.attempts[at];
        let repeats = world.config.defect == Some(SeededDefect::RepeatDeleteRange);
        match self.rounds[round].style {
            Style::Query if !sent.is_empty() => {}
            Style::DeleteRange if !repeats && self.is_awaited(at) => {
                self.finish(world, round, Returned::Unanswered);
            }
            Style::Query | Style::DeleteRange => self.on_error(world, at),
        }
    }

    /// Repeats an attempt, if the client still waits for it.
    fn on_error(&mut self, world: &mut World, at: usize) {
        if !self.is_awaited(at) {
            return;
        }
        let Attempt { round, ref keys, ref sent, .. } = self.attempts[at];
        self.rounds[round].failed_deletes.extend(sent);
        self.rounds[round].failures += 1;
        if self.rounds[round].failures < ATTEMPTS {
            self.attempt(world, round, keys.clone());
        } else {
            self.finish(world, round, Returned::Error);
        }
    }

    fn finish(&mut self, world: &mut World, round: usize, returned: Returned) {
        self.rounds[round].awaited = None;
        self.rounds[round].returned = Some((world.time, returned));
        self.schedule(world, 1, Step::Refill(round));
    }

    fn is_awaited(&self, attempt: usize) -> bool {
        self.rounds[self.attempts[attempt].round].awaited == Some(attempt)
    }

    /// Sends a write, and retries it through random nodes.
    fn submit(&mut self, world: &mut World, turn: usize, op: Op) -> usize {
        let nodes = (0..ATTEMPTS).map(|_| self.rng.random_range(0..world.config.nodes)).collect();
        let delay = self.draw_delay(world);
        world.submit_delayed(turn, op, nodes, world.paced(TIMEOUT), delay)
    }

    fn draw_delay(&mut self, world: &World) -> Time {
        let is_delayed = self.rng.random_ratio(1, DELAYED_EVERY);
        if is_delayed { world.paced(self.rng.random_range(0..=DELAY_MAX)) } else { 0 }
    }

    fn schedule(&mut self, world: &mut World, after: Time, step: Step) {
        world.schedule(after, Event::Planned(self.name(step)));
    }

    fn name(&mut self, step: Step) -> usize {
        self.steps.push(step);
        RANGES + self.steps.len() - 1
    }
}

impl Round {
    fn draw(number: usize, rng: &mut ChaCha8Rng) -> Self {
        Self {
            group: format!("r{number}"),
            style: if rng.random() { Style::Query } else { Style::DeleteRange },
            range: rng.random_range(0..=1)..rng.random_range(ITEMS - 2..=ITEMS),
            consistency: if rng.random_ratio(1, 5) {
                Consistency::All
            } else {
                Consistency::Quorum
            },
            writes: Vec::new(),
            invoked: None,
            returned: None,
            failed_deletes: Vec::new(),
            awaited: None,
            failures: 0,
        }
    }

    fn key(&self, item: u8) -> Key {
        item::encode(self.group.as_bytes(), &sort_key(item)).expect("the name is short")
    }

    fn partition(&self, world: &World) -> Partition {
        self.key(0).partition(world.config.partitions)
    }
}

fn sort_key(item: u8) -> [u8; 1] {
    [b'0' + item]
}

/// What a node has answered to the last attempt of a write.
fn outcome(world: &World, op: usize) -> Option<Outcome> {
    match world.history.ops[op].end.as_ref()? {
        End::Written(receipt) => Some(Outcome::Written(receipt.clone())),
        End::Failed(failure) => failure.clone().map(Outcome::Failed),
        End::Read(_) => None,
    }
}
