//! C7: what was collected stays gone, and nothing was collected too early.
//!
//! The observer sees each dead record leave a disk, and each living one forget actors none of whose writes is left. At that moment no disk, wherever it is and whether its
//! node runs or not, may hold anything that the record had superseded: as a home's own copy or as a hint
//! (but one that has not drained the round, and will have to catch up).
//! At the end no home may, and no read that began later may have shown it. What a disk has collected is
//! remembered here: other checkers ask what a home *knows*, which is what it holds and what it collected.

use std::collections::BTreeMap;

use super::held_at;
use super::{Check, Observer, Place};
use crate::protocol::meta::partition_key;
use crate::protocol::record::{Content, Record, Sibling};
use crate::protocol::rounds::Rounds;
use crate::protocol::step::Space;
use crate::sim::model::clock::Time;
use crate::sim::model::describe;
use crate::sim::world::clients::End;
use crate::sim::world::process::SimNode;
use crate::sim::world::state::World;
use crate::types::{Dot, Key, Partition};

/// What has been collected.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    /// From each disk.
    by_node: BTreeMap<(usize, Key), Record>,
    /// Of each key, everything that was collected anywhere. Every home held it when the round was opened.
    by_key: BTreeMap<Key, Record>,
    /// Each one, and since when.
    records: Vec<(Time, Key, Record)>,
}

impl Collected {
    /// How many records have left a disk.
    pub(crate) fn count(&self) -> u64 {
        self.records.len() as u64
    }

    /// Whether anything of a key was collected.
    pub(crate) fn has(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    /// What a home knows of a key: what it holds, and what it has collected.
    pub(crate) fn known(&self, node: usize, key: &Key, held: Option<Record>) -> Option<Record> {
        let gone = self.by_node.get(&(node, key.clone()));
        match (held, gone) {
            (Some(held), Some(gone)) => Some(held.merge(gone)),
            (held, gone) => held.or_else(|| gone.cloned()),
        }
    }

    /// What every home knows of a key that holds this.
    pub(crate) fn known_everywhere(&self, key: &Key, held: &Record) -> Record {
        self.by_key.get(key).map_or_else(|| held.clone(), |gone| held.merge(gone))
    }

    /// Whether a write was seen by a record that was collected.
    pub(crate) fn covers(&self, key: &Key, dot: Dot) -> bool {
        self.by_key.get(key).is_some_and(|gone| gone.seen().covers(dot))
    }

    /// Whether a write was seen by a record that some home had collected by then.
    pub(crate) fn covers_by(&self, key: &Key, dot: Dot, by: Time) -> bool {
        let mut gone = self.records.iter().filter(|(since, of, _)| *since <= by && of == key);
        gone.any(|(_, _, record)| record.seen().covers(dot))
    }

    /// Whether all that a copy no longer holds was collected, or superseded by what was: it had missed the round; or its removal was refused,
    /// and something new was written over it. (Seed 51345.)
    pub(crate) fn has_superseded(
        &self,
        key: &Key,
        before: &Record,
        after: Option<&Record>,
    ) -> bool {
        let Some(gone) = self.by_key.get(key) else { return false };
        let has = |record: &Record, dot| record.siblings().iter().any(|s| s.dot == dot);
        let is_gone =
            |s: &Sibling| gone.seen().covers(s.dot) && (!has(gone, s.dot) || is_mortal(s));
        let forgets = |after: &Record| !after.merge(gone).seen().covers_all(before.seen());
        !after.is_some_and(forgets)
            && before
                .siblings()
                .iter()
                .all(|s| after.is_some_and(|it| has(it, s.dot)) || is_gone(s))
    }

    fn note(&mut self, time: Time, node: usize, key: &Key, record: &Record) {
        let gone = self.by_node.entry((node, key.clone())).or_default();
        *gone = gone.merge(record);
        let gone = self.by_key.entry(key.clone()).or_default();
        *gone = gone.merge(record);
        self.records.push((time, key.clone(), record.clone()));
    }
}

/// Where the rounds of a partition are, as a disk has it.
fn rounds_of(node: &SimNode, partition: Partition) -> Rounds {
    let stored = node.disk.read(Space::Meta, &partition_key(b"rounds/", partition));
    stored.and_then(|stored| Rounds::decode(stored).ok()).unwrap_or_default()
}

/// Whether a sibling may be collected without being written over.
fn is_mortal(sibling: &Sibling) -> bool {
    matches!(sibling.content, Content::Tombstone) || sibling.expiry.is_some()
}

/// The first value in `held` that `gone` had superseded.
fn revived<'a>(held: &'a Record, gone: &Record) -> Option<&'a Sibling> {
    let superseded = |dot: Dot| {
        gone.seen().covers(dot) && !gone.siblings().iter().any(|sibling| sibling.dot == dot)
    };
    held.siblings().iter().find(|s| matches!(s.content, Content::Value(_)) && superseded(s.dot))
}

impl Observer {
    /// A home's own record has left its disk, or holds less than before: whether a round has collected it, because it was dead,
    /// or what it had seen of actors none of whose writes is left.
    pub(crate) fn is_collected(
        &mut self,
        time: Time,
        nodes: &[SimNode],
        node: usize,
        place: &Place,
        before: &Record,
        after: Option<&Record>,
    ) -> bool {
        let is_right = match after {
            None => before.siblings().iter().all(is_mortal),
            Some(after) => *after == before.without_bygone(),
        };
        if place.hint_for.is_some() || !is_right {
            return false;
        }
        let less = |after: &Record| Record::only_seen(before.seen().beyond(after.seen()));
        let gone = after.map_or_else(|| before.clone(), less);
        let record = &gone;
        // What an old snapshot brings back nobody else can know of: its process finds out, and nothing
        // that it holds counts until it has been merged from the other homes.
        // Nor does what one holds that was set back, has found out, and has not drained the round: it is late, and drops it before anyone
        // uses it. (Seed 23215: the round closed with what it had drained before.)
        let closed = rounds_of(&nodes[node], place.partition).closed;
        let is_late = |other: &SimNode| rounds_of(other, place.partition).drained < closed;
        let is_trusted = |at: usize, other: &SimNode| {
            !(other.is_set_back || self.is_gone(at) || self.is_lost(at) && is_late(other))
        };
        let trusted = nodes.iter().enumerate().filter(|(at, other)| is_trusted(*at, other));
        let trusted: Vec<(usize, &SimNode)> = trusted.collect();
        for (at, other) in trusted {
            for owner in nodes {
                let hint_for = (owner.name != other.name).then(|| owner.name.clone());
                let there = Place { hint_for, ..place.clone() };
                let Some(held) = held_at(other, &there) else { continue };
                if let Some(sibling) = revived(&held, record) {
                    let what = format!(
                        "node-{node} collects {} of {} while node-{at} still holds {}{}",
                        describe::record(record),
                        describe::key(&place.key),
                        describe::dot(sibling.dot),
                        if there.hint_for.is_some() { " as a hint" } else { "" }
                    );
                    self.violate(Check::C7, time, what);
                }
            }
        }
        self.collected.note(time, node, &place.key, record);
        true
    }
}

impl World {
    /// C7, at the end.
    pub(crate) fn judge_collected(&mut self) {
        let mut found = Vec::new();
        for (since, key, gone) in &self.observer.collected.records {
            for (home, held) in self.copies(key).homes {
                if let Some(sibling) = revived(&held, gone) {
                    let dot = describe::dot(sibling.dot);
                    found.push(format!("{home} holds {dot} of {} again", describe::key(key)));
                }
            }
            for op in self.history.ops.iter().filter(|op| op.key() == key && op.invoked > *since) {
                let Some(End::Read(read)) = &op.end else { continue };
                let superseded = |dot: Dot| {
                    let held = gone.siblings().iter().any(|sibling| sibling.dot == dot);
                    gone.seen().covers(dot) && !held
                };
                if let Some(shown) = read.visible.iter().find(|shown| superseded(shown.dot)) {
                    let dot = describe::dot(shown.dot);
                    found.push(format!("a read of {} returned {dot} again", describe::key(key)));
                }
            }
        }
        for what in found {
            let what = format!("{what}, which a collected record had superseded");
            self.observer.violate(Check::C7, self.time, what);
        }
    }
}
