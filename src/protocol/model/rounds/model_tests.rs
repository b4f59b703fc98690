//! A model of GC rounds with three replicas, a fallback and one key. Random schedules delay, duplicate and lose
//! messages, and run a round's steps in any allowed order. No deleted value may return, and no live one may be lost. If
//! any one rule is left out, some schedule must fail.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{Actor, Dot, Key, Partition, RecordHash, RoundNumber, Stamp, Wall};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::{Cut, CutId, RoundVerdict, Rounds, remainder, ripe};
use crate::model::record::{Content, Record, Sibling};

const REPLICAS: usize = 3;
/// The node that is not a replica and keeps hints.
const FALLBACK: usize = 3;
const NODES: usize = 4;
const STEPS: usize = 50;
const EARLY: usize = 12;

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Sound,
    /// A member says that it holds nothing older, and takes older hints afterwards.
    Snapshot,
    /// A replica that has closed a round merges what is older.
    NoFloor,
    /// A round is closed without having been drained.
    Undrained,
    /// A replica drops what the cut lists though it has changed since.
    Discard,
    /// A replica refuses what is older as soon as it has drained, not when it closes.
    RefuseAtDrain,
    /// A round is closed without the slowest member's having opened it.
    WithoutAll,
}

/// How a schedule can go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wrong {
    CameBack,
    Lost,
    Stuck,
}

#[derive(Clone, Default)]
struct Node {
    rounds: Rounds,
    own: Record,
    /// For which replica, and what.
    hint: Option<(usize, Record)>,
}

#[derive(Clone)]
struct Write {
    to: usize,
    hint_for: Option<usize>,
    record: Record,
    round: RoundNumber,
    replay: bool,
}

struct Model {
    variant: Variant,
    rng: ChaCha8Rng,
    nodes: Vec<Node>,
    network: Vec<Write>,
    stamp: u64,
    /// The round that is open: its cut, and who has opened, drained and closed it.
    open: Option<(Cut, [BTreeSet<usize>; 3])>,
    number: RoundNumber,
    /// The version vector entries that GC has removed: all of a dead record, and the stale ones of a live record.
    gone: Vec<Record>,
    /// Values that a later write, or a client's context, superseded.
    superseded: BTreeSet<Dot>,
    /// Values that were durable on two nodes.
    acknowledged: BTreeSet<Dot>,
}

fn key() -> Key {
    Key::new(Bytes::from_static(b"k")).unwrap()
}

fn hash(record: &Record) -> RecordHash {
    record.seal(Partition(0), &key()).hash()
}

fn is_value(sibling: &Sibling) -> bool {
    matches!(sibling.content, Content::Value(_))
}

impl Model {
    fn new(variant: Variant, seed: u64) -> Self {
        Self {
            variant,
            rng: ChaCha8Rng::seed_from_u64(seed),
            nodes: vec![Node::default(); NODES],
            network: vec![],
            stamp: 0,
            open: None,
            number: RoundNumber(0),
            gone: vec![],
            superseded: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
        }
    }

    fn run(mut self) -> Option<Wrong> {
        for step in 0..STEPS {
            self.step(step < EARLY);
            self.note_acknowledged();
        }
        self.end()
    }

    /// At first mostly writes; later mostly steps of rounds, so that some reach their end.
    fn step(&mut self, early: bool) {
        let replica = self.rng.random_range(0..REPLICAS);
        match (early, self.rng.random_range(0..20)) {
            (true, 0..=4) => self.write(replica, false),
            (true, 5..=9) => self.write(replica, true),
            (true, 10..=13) | (false, 1..=3) => self.repair(replica),
            (true, 14) | (false, 4) => self.replay(),
            (true, _) | (false, 5..=7) => self.deliver(),
            (false, 0) => {
                let delete = self.rng.random_ratio(1, 2);
                self.write(replica, delete);
            }
            (false, _) => self.advance(),
        }
    }

    /// A replica writes over its own copy, and tells two others, perhaps the fallback for one of them.
    fn write(&mut self, replica: usize, delete: bool) {
        self.stamp += 1;
        let held = self.nodes[replica].own.clone();
        self.superseded.extend(held.siblings().iter().map(|sibling| sibling.dot));
        let content = if delete { Content::Tombstone } else { Content::Value(Bytes::new()) };
        let dot = Dot::new(Actor(replica as u64), Stamp(self.stamp));
        let sibling = Sibling { dot, content, expiry: None, request: None };
        let record = held.write(held.seen(), sibling);
        let round = self.nodes[replica].rounds.number;
        self.nodes[replica].own = record.clone();
        for other in (0..REPLICAS).filter(|&other| other != replica) {
            let hint = self.rng.random_ratio(1, 3);
            let (to, hint_for) = if hint { (FALLBACK, Some(other)) } else { (other, None) };
            let record = record.clone();
            self.network.push(Write { to, hint_for, record, round, replay: false });
        }
    }

    /// A replica sends what it holds to all replicas.
    fn repair(&mut self, replica: usize) {
        let Node { rounds, own, .. } = self.nodes[replica].clone();
        let round = rounds.number;
        for to in 0..REPLICAS {
            let record = own.clone();
            self.arrive(&Write { to, hint_for: None, record, round, replay: false });
        }
    }

    fn replay(&mut self) {
        let Node { rounds, hint, .. } = self.nodes[FALLBACK].clone();
        if let Some((to, record)) = hint {
            let round = rounds.drained;
            self.network.push(Write { to, hint_for: None, record, round, replay: true });
        }
    }

    /// Some message arrives, and perhaps once more later, or is lost.
    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.network.len());
        let write = if self.rng.random_ratio(1, 4) {
            self.network[at].clone()
        } else {
            self.network.swap_remove(at)
        };
        if !self.rng.random_ratio(1, 8) {
            self.arrive(&write);
        }
    }

    /// Whether it is taken in.
    fn arrive(&mut self, write: &Write) -> bool {
        let variant = self.variant;
        let node = &mut self.nodes[write.to];
        if let Some(target) = write.hint_for {
            let refused = write.round < node.rounds.drained && variant != Variant::Snapshot;
            if refused || node.hint.as_ref().is_some_and(|hint| hint.0 != target) {
                return false;
            }
            let held = node.hint.take().map_or_default(|hint| hint.1);
            node.hint = Some((target, held.merge(&write.record)));
            return true;
        }
        let taken = match variant {
            Variant::NoFloor => true,
            Variant::RefuseAtDrain => write.round >= node.rounds.drained,
            _ => node.rounds.takes(write.round, false),
        };
        if !taken {
            return false;
        }
        let hash = || hash(&write.record);
        let kept = node.rounds.kept_of(&key(), &write.record, hash, &node.own, 0);
        node.own = node.own.merge(kept.as_ref().unwrap_or(&write.record));
        let fallback = &mut self.nodes[FALLBACK].hint;
        if write.replay && fallback.as_ref().is_some_and(|hint| hint.1 == write.record) {
            *fallback = None;
        }
        true
    }

    /// A round begins, or some member takes its next step in it.
    fn advance(&mut self) {
        let Some((cut, [opened, drained, closed])) = self.open.clone() else {
            return self.begin_round();
        };
        let (number, id) = (self.number, cut.id());
        let all = if self.variant == Variant::WithoutAll { NODES - 1 } else { NODES };
        if opened.len() < all {
            let at = self.one_of(&opened);
            self.open_at(at, &cut);
        } else if drained.len() < all && self.variant != Variant::Undrained {
            let at = self.one_of(&drained);
            self.drain_at(at, number, id);
        } else {
            let at = self.one_of(&closed);
            self.close_at(at);
        }
        let over = self.open.as_ref().is_some_and(|open| open.1[2].len() == NODES);
        if over {
            self.nodes.iter_mut().for_each(|node| node.rounds = node.rounds.without_cut());
            self.open = None;
        }
    }

    /// Some node that has not taken a step.
    fn one_of(&mut self, done: &BTreeSet<usize>) -> usize {
        let missing: Vec<usize> = (0..NODES).filter(|at| !done.contains(at)).collect();
        missing[self.rng.random_range(0..missing.len())]
    }

    fn begin_round(&mut self) {
        let first = self.nodes[0].own.clone();
        let same = self.nodes[..REPLICAS].iter().all(|node| node.own == first);
        if same && ripe(&first, Wall(0), 0, 0).is_some() {
            self.number.0 += 1;
            let cut = Cut::new(vec![(key(), hash(&first))]).unwrap();
            self.open = Some((cut, Default::default()));
        }
    }

    fn open_at(&mut self, at: usize, cut: &Cut) {
        let node = &mut self.nodes[at];
        let (number, id) = (self.number, cut.id());
        let closed = RoundNumber(number.0 - 1).min(node.rounds.closed);
        if node.rounds.judge_open(number, closed, id) != RoundVerdict::Go {
            return;
        }
        let is_replica = at < REPLICAS;
        if is_replica && cut.of(&key()) != Some(hash(&node.own)) {
            // A replica no longer holds it: the round is given up.
            self.open = None;
            return;
        }
        node.rounds = node.rounds.after_opening(number, id, is_replica.then(|| cut.clone()));
        self.note(0, at);
    }

    fn drain_at(&mut self, at: usize, number: RoundNumber, id: CutId) {
        let node = &mut self.nodes[at];
        if node.hint.is_none() && node.rounds.judge_drain(number, id) == RoundVerdict::Go {
            node.rounds = node.rounds.after_draining();
            self.note(1, at);
        }
    }

    fn close_at(&mut self, at: usize) {
        let variant = self.variant;
        let Some((_, [opened, _, closed])) = &self.open else { return };
        if closed.contains(&at) || !opened.contains(&at) {
            return;
        }
        let node = &mut self.nodes[at];
        node.rounds = node.rounds.after_closing();
        if let Some(cut) = &node.rounds.cut {
            let same = cut.of(&key()) == Some(hash(&node.own));
            if same || variant == Variant::Discard {
                let record = std::mem::take(&mut node.own);
                if same {
                    node.own = remainder(&record, 0);
                    let gone = record.seen().beyond(node.own.seen());
                    self.gone.push(Record::only_seen(gone));
                }
            }
        }
        node.rounds = node.rounds.after_applying();
        self.note(2, at);
    }

    fn note(&mut self, what: usize, at: usize) {
        if let Some(open) = &mut self.open {
            open.1[what].insert(at);
        }
    }

    fn note_acknowledged(&mut self) {
        let mut held: Vec<Dot> = vec![];
        for node in &self.nodes {
            let hint = node.hint.as_ref().map(|hint| &hint.1);
            let records = std::iter::once(&node.own).chain(hint);
            let values =
                records.flat_map(|record| record.siblings().iter().filter(|s| is_value(s)));
            let values: BTreeSet<Dot> = values.map(|sibling| sibling.dot).collect();
            held.extend(values);
        }
        held.sort_unstable();
        self.acknowledged.extend(held.windows(2).filter(|p| p[0] == p[1]).map(|p| p[0]));
    }

    /// Everything is delivered, every hint replayed, every replica repaired: what is left?
    fn end(mut self) -> Option<Wrong> {
        for write in std::mem::take(&mut self.network) {
            self.arrive(&write);
        }
        if self.nodes[FALLBACK].hint.is_some() {
            self.replay();
            let replayed = self.network.pop().is_some_and(|write| self.arrive(&write));
            if !replayed {
                return Some(Wrong::Stuck);
            }
        }
        for (from, to) in (0..2 * REPLICAS).flat_map(|from| (0..REPLICAS).map(move |to| (from, to)))
        {
            let Node { rounds, own, .. } = self.nodes[from % REPLICAS].clone();
            let (record, round) = (own, rounds.number);
            self.arrive(&Write { to, hint_for: None, record, round, replay: false });
        }
        let replicas = &self.nodes[..REPLICAS];
        let values =
            replicas.iter().flat_map(|node| node.own.siblings().iter().filter(|s| is_value(s)));
        let values: BTreeSet<Dot> = values.map(|sibling| sibling.dot).collect();
        if values.iter().any(|dot| self.gone.iter().any(|gone| gone.seen().covers(*dot))) {
            return Some(Wrong::CameBack);
        }
        let lost = |dot: &&Dot| !values.contains(dot) && !self.superseded.contains(dot);
        self.acknowledged.iter().any(|dot| lost(&dot)).then_some(Wrong::Lost)
    }
}

/// The first schedule that goes wrong, and how; and how many rounds were closed.
fn hunt(variant: Variant, schedules: u64) -> Option<(u64, Wrong)> {
    (0..schedules).find_map(|seed| Some((seed, Model::new(variant, seed).run()?)))
}

#[test]
fn no_schedule_of_the_rounds_brings_back_or_loses_anything() {
    assert_eq!(hunt(Variant::Sound, 10_000), None);
}

#[test]
fn each_rule_left_out_is_found() {
    for (variant, wrong) in [
        (Variant::Snapshot, Wrong::CameBack),
        (Variant::NoFloor, Wrong::CameBack),
        (Variant::Undrained, Wrong::CameBack),
        (Variant::Discard, Wrong::Lost),
        (Variant::RefuseAtDrain, Wrong::Stuck),
        (Variant::WithoutAll, Wrong::Stuck),
    ] {
        let found = (0..20_000).find(|&seed| Model::new(variant, seed).run() == Some(wrong));
        assert!(found.is_some(), "no schedule finds what {variant:?} does: {wrong:?}");
        println!("{variant:?}: {wrong:?} in schedule {found:?}");
    }
}
