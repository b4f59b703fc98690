//! The verdict: history and final disks, compared.
//!
//! Every checker works on what clients were told and on each replica's disk, read directly; none
//! asks the system under test for its opinion.

use std::collections::BTreeSet;

use coterie_base::{Dot, InsertAll as _, Key, NodeName, RequestId, SmallMap, SmallSet, Wall};
use coterie_protocol::model::{Action, Consistency, Put, Record, Sibling, TOLERANCE_MS};
use coterie_protocol::step::Space;

use super::shown::Premises;
use crate::model::clock::Time;
use crate::model::describe;
use crate::model::history::{End, OpRecord};
use crate::model::node::held_at;
use crate::model::place::Place;
use crate::observer::collected::revived;
use crate::observer::violation::Check;
use crate::workload::mixed::{Class, added, value_to_elements};
use crate::world::state::World;

/// A key and what each of its replicas holds.
pub(crate) struct Copies {
    pub(crate) key: Key,
    pub(crate) homes: Vec<(NodeName, Record)>,
}

impl World {
    /// What each replica of a key holds durably.
    pub(crate) fn copies(&self, key: &Key) -> Copies {
        let partition = key.partition(self.config.partitions);
        let replicas = self.observer.replicas(partition).into_iter().map(|replica| {
            let place = Place { hint_for: None, partition, key: key.clone() };
            let at = self.names.get(&replica).copied().unwrap_or_default();
            (replica, held_at(&self.nodes[at], &place).unwrap_or_default())
        });
        Copies { key: key.clone(), homes: replicas.collect() }
    }

    /// How many hints are on all disks.
    pub(crate) fn hints_left(&self) -> usize {
        let nodes = self.nodes.iter().enumerate().filter(|(at, _)| !self.observer.is_gone(*at));
        nodes.map(|(_, node)| node.disk.len(Space::Hints)).sum()
    }

    /// How many records replicas have exchanged because they differed, since they started.
    pub(crate) fn exchanged(&self) -> u64 {
        self.nodes.iter().map(|node| node.stats().sync_records).sum()
    }

    /// The first key whose replicas differ.
    pub(crate) fn divergent(&self, keys: &BTreeSet<Key>) -> Option<Copies> {
        let copies = keys.iter().map(|key| self.copies(key));
        copies.into_iter().find(|copies| !copies.agree())
    }

    /// Judges everything. Returns how many acknowledged blind writes the policy overwrote.
    pub(crate) fn judge(
        &mut self,
        keys: &BTreeSet<Key>,
        final_reads: &SmallMap<Key, usize>,
        premises: Premises,
    ) -> u64 {
        let mut found = Findings { time: self.time, list: Vec::new(), overwritten: 0 };
        let by_key = self.ops_by_key();
        for key in keys {
            let copies = self.copies(key);
            let ops: Vec<&OpRecord> = match by_key.get(key) {
                Some(ops) => ops.iter().map(|op| &self.history.ops[*op]).collect(),
                None => Vec::new(),
            };
            let merged = copies.merged();
            found.phantoms(key, &ops, &merged);
            for (replica, held) in &copies.homes {
                let record = &self.observer.accounted_for(key, held);
                self.judge_kept(&mut found, key, &ops, held);
                found.acknowledged_dots(key, replica, &ops, record);
                found.additions(key, replica, &ops, record);
                found.superseded(key, replica, &ops, record);
            }
            let is_excused = |begun, ended| self.observer.was_rolled_back(begun, ended);
            let is_forgotten = |dot, by| self.observer.collected.covers_by(key, dot, by);
            let is_replaced = |retry, by| self.observer.is_replaced_retry(retry, by);
            found.list.extend(super::register::judge(&ops, is_excused, is_forgotten, is_replaced));
            let reads = super::reads::judge(&self.observer, &ops);
            found.list.extend(reads.into_iter().map(|what| (Check::R, what)));
            found.list.extend(super::shown::judge(&self.observer, premises, &ops));
            if let Some(resolution) = premises.clock_resolution {
                let late =
                    ops.iter().filter_map(|op| super::late_starts::judge(self, op, resolution));
                found.list.extend(late.map(|what| (Check::Late, what)));
            }
            if let Some(&read) = final_reads.get(key) {
                self.final_read(&mut found, key, &merged, read);
            }
        }
        self.count_writes(&mut found);
        self.judge_collected();
        for (check, what) in found.list {
            self.observer.violate(check, found.time, what);
        }
        found.overwritten
    }

    /// Only a write at ONE may depend on the backup of a removed node, unless further data was lost.
    fn judge_kept(&self, found: &mut Findings, key: &Key, ops: &[&OpRecord], held: &Record) {
        let collected = &self.observer.collected;
        let (known, kept) =
            (collected.known_everywhere(key, held), self.observer.accounted_for(key, held));
        let quorum_writes = ops.iter().filter(|op| op.op.consistency != Consistency::One);
        for dot in quorum_writes.filter_map(|op| Some(op.receipt()?.dot)) {
            if !known.seen().covers(dot)
                && kept.seen().covers(dot)
                && self.observer.disks_lost() < 2
            {
                let (dot, key) = (describe::dot(dot), describe::key(key));
                found.add(
                    Check::C3,
                    format!("only a removed node kept the quorum write {dot} of {key}"),
                );
            }
        }
    }

    /// P: a request is written at most once for each attempt of the client, and for each replica that it was forwarded to after one
    /// that is gone, however often the network duplicates what one node passes to another.
    fn count_writes(&self, found: &mut Findings) {
        let mut attempts = vec![0; self.history.ops.len()];
        for attempt in &self.history.attempts {
            attempts[attempt.op] += 1;
        }
        for (op, attempts) in self.history.ops.iter().zip(attempts) {
            let Some(request) = request_of(op) else { continue };
            let writes = self.observer.writes_of(request);
            let attempts = attempts + self.observer.forwards_again(request);
            if writes > attempts {
                let what = format!(
                    "{attempts} attempts made {writes} writes of {}: {}",
                    describe::key(op.key()),
                    describe::op(&op.op)
                );
                found.add(Check::P, what);
            }
        }
    }

    /// C7, at the end.
    fn judge_collected(&mut self) {
        let mut found = Vec::new();
        for (since, key, gone) in &self.observer.collected.records {
            for (replica, held) in self.copies(key).homes {
                if let Some(sibling) = revived(&held, gone) {
                    let dot = describe::dot(sibling.dot);
                    found.push(format!("{replica} holds {dot} of {} again", describe::key(key)));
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

    fn ops_by_key(&self) -> SmallMap<Key, Vec<usize>> {
        let mut by_key: SmallMap<Key, Vec<usize>> = SmallMap::new();
        for (at, op) in self.history.ops.iter().enumerate() {
            by_key.entry(op.key().clone()).or_default().push(at);
        }
        by_key
    }

    /// An ALL read at the end shows just what the replicas hold, the highest dot last.
    fn final_read(&self, found: &mut Findings, key: &Key, merged: &Record, read: usize) {
        let op = &self.history.ops[read];
        let Some(End::Read(outcome)) = &op.end else { return };
        let merged = self.observer.freed.since(key, op.invoked).unwrap_or(merged);
        let shown: Vec<Dot> = outcome.visible.iter().map(|sibling| sibling.dot).collect();
        let times = [op.invoked, op.ended.unwrap_or(self.time)];
        let [then, later] = times.map(|time| self.nodes[0].clock.wall(time).0);
        // After a slew, the cluster time can stay ahead of the clocks by as much as counts as equal.
        let has_slewed = self.nodes.iter().any(|node| node.clock.slewed(self.time, 1) > 0);
        let latest = later + if has_slewed { TOLERANCE_MS } else { 0 };
        let shows = |wall| merged.visible(Wall(wall)).iter().map(|it| &it.dot).eq(&shown);
        if ![then, later, latest].into_iter().any(shows) {
            let what = format!(
                "a read of {} at ALL returned {:?}, but the replicas store {}",
                describe::key(key),
                shown.iter().map(|dot| describe::dot(*dot)).collect::<Vec<_>>(),
                describe::record(merged)
            );
            found.add(Check::C5, what);
        }
    }
}

impl Copies {
    /// Whether all replicas hold the same.
    pub(crate) fn agree(&self) -> bool {
        self.homes.windows(2).all(|pair| pair[0].1 == pair[1].1)
    }

    /// What all replicas hold together.
    pub(crate) fn merged(&self) -> Record {
        self.homes.iter().fold(Record::default(), |sum, (_, record)| sum.merge(record))
    }

    /// In words.
    pub(crate) fn describe(&self) -> String {
        let each =
            self.homes.iter().map(|(replica, r)| format!("{replica} {}", describe::record(r)));
        format!("{}: {}", describe::key(&self.key), each.collect::<Vec<_>>().join(", "))
    }
}

struct Findings {
    time: Time,
    list: Vec<(Check, String)>,
    overwritten: u64,
}

impl Findings {
    fn add(&mut self, check: Check, what: String) {
        self.list.push((check, what));
    }

    /// C1: no value is there, or was ever read, that nobody tried to write, or whose every
    /// attempt certainly failed.
    fn phantoms(&mut self, key: &Key, ops: &[&OpRecord], merged: &Record) {
        let attempted: SmallSet<&[u8]> = ops.iter().filter_map(|op| value_of(op)).collect();
        let void: SmallSet<&[u8]> =
            ops.iter().filter(|op| op.is_void()).filter_map(|op| value_of(op)).collect();
        let mut look = |value: &[u8], where_: &str| {
            let text = String::from_utf8_lossy(value);
            if !attempted.contains(value) {
                let what =
                    format!("{} {where_} {text}, which was never written", describe::key(key));
                self.add(Check::C1, what);
            } else if void.contains(value) {
                let what = format!(
                    "{} {where_} {text}, although every attempt to write it was reported as not \
                     applied",
                    describe::key(key)
                );
                self.add(Check::C1, what);
            }
        };
        for value in merged.siblings().iter().filter_map(Sibling::value) {
            look(value, "holds");
        }
        for op in ops {
            if let Some(End::Read(read)) = &op.end {
                read.visible.iter().for_each(|sibling| look(&sibling.value, "was read as"));
            }
        }
    }

    /// C3, C5: an acknowledged dot is known to every replica, and held by it unless something
    /// superseded it that was allowed to.
    fn acknowledged_dots(
        &mut self,
        key: &Key,
        replica: &NodeName,
        ops: &[&OpRecord],
        record: &Record,
    ) {
        let contexts: Vec<_> = ops.iter().filter_map(|op| context_of(op)).collect();
        let policy = matches!(
            Class::of(key),
            Some(Class::Blind | Class::Strict | Class::Session | Class::Sequential)
        );
        for (op, receipt) in ops.iter().filter_map(|op| Some((op, op.receipt()?))) {
            let dot = receipt.dot;
            let name = || format!("{} of {}", describe::dot(dot), describe::key(key));
            if !record.seen().covers(dot) {
                let what = format!(
                    "acknowledged {} is unknown to {replica}, which holds {}: {}",
                    name(),
                    describe::record(record),
                    describe::op(&op.op)
                );
                self.add(Check::C3, what);
                continue;
            }
            if record.siblings().iter().any(|it| it.dot == dot || replaces_offer(it, op, dot)) {
                continue;
            }
            let by_context = contexts.iter().any(|context| context.covers(dot));
            let newer = record.siblings().last().is_some_and(|last| last.dot.stamp > dot.stamp);
            if policy && newer {
                self.overwritten += 1;
            } else if !(by_context && newer) {
                let check = if policy { Check::C5 } else { Check::C3 };
                let what = format!(
                    "acknowledged {} is gone from {replica}, which holds {}, and nothing superseded it",
                    name(),
                    describe::record(record)
                );
                self.add(check, what);
            }
        }
    }

    /// C3, the other way round: what the context of an acknowledged write covered is gone.
    fn superseded(&mut self, key: &Key, replica: &NodeName, ops: &[&OpRecord], record: &Record) {
        for op in ops.iter().filter(|op| op.receipt().is_some()) {
            let Some(context) = context_of(op) else { continue };
            for sibling in record.siblings().iter().filter(|s| context.covers(s.dot)) {
                let what = format!(
                    "{replica} still holds {} of {}, which an acknowledged write superseded: {}",
                    describe::dot(sibling.dot),
                    describe::key(key),
                    describe::op(&op.op)
                );
                self.add(Check::C3, what);
            }
        }
    }

    /// C1, C2: every acknowledged addition is in the union of the siblings.
    fn additions(&mut self, key: &Key, replica: &NodeName, ops: &[&OpRecord], record: &Record) {
        let check = match Class::of(key) {
            Some(Class::Unique | Class::Expiring) => Check::C1,
            Some(Class::Causal) => Check::C2,
            _ => return,
        };
        let values = record.siblings().iter().filter_map(Sibling::value);
        let held: BTreeSet<u32> = values.flat_map(|value| value_to_elements(value)).insert_all();
        for op in ops.iter().filter(|op| op.receipt().is_some()) {
            let Some(element) = added(&op.op.action) else { continue };
            // The observer has checked that a freed value had expired.
            let is_freed = op.receipt().is_some_and(|receipt| record.is_freed(receipt.dot));
            if !held.contains(&element) && !is_freed {
                let what = format!(
                    "acknowledged {element} is lost from {} on {replica}, which holds {}",
                    describe::key(key),
                    describe::record(record)
                );
                self.add(check, what);
            }
        }
    }
}

fn value_of<'a>(op: &'a &OpRecord) -> Option<&'a [u8]> {
    match &op.op.action {
        Action::Put(Put { value: Some(value), .. }) => Some(value),
        Action::Put(Put { value: None, .. }) | Action::Get => None,
    }
}

fn context_of<'a>(op: &'a &OpRecord) -> Option<&'a coterie_protocol::model::VersionVector> {
    match &op.op.action {
        Action::Put(put) => put.context.as_deref(),
        Action::Get => None,
    }
}

fn request_of(op: &OpRecord) -> Option<RequestId> {
    match &op.op.action {
        Action::Put(put) => put.request,
        Action::Get => None,
    }
}

/// A retry can be acknowledged with the dot of an offer, which the first attempt then replaces with
/// the same write. A write with a context is never offered, and an expired value may have been freed.
fn replaces_offer(sibling: &Sibling, op: &OpRecord, acknowledged: Dot) -> bool {
    let is_same_request = request_of(op).is_some_and(|it| sibling.request == Some(it));
    let is_same_value = sibling.value().map(|it| &it[..]) == value_of(&op);
    let is_freed = sibling.value().is_none() && sibling.expiry.is_some();
    is_same_request
        && context_of(&op).is_none()
        && sibling.dot > acknowledged
        && (is_same_value || is_freed)
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Stamp};
    use coterie_protocol::model::{Content, Op, Receipt, Seen, VersionVector};

    use super::*;

    fn dot(number: u64) -> Dot {
        Dot::new(Actor(number), Stamp(number))
    }

    /// What is found if the write 5 was acknowledged, and a replica has seen these and holds the last.
    fn found(key: &str, held: &[u64]) -> (Vec<Check>, u64) {
        let key = Key::new(key.to_owned()).unwrap();
        let mut seen = VersionVector::default();
        held.iter().for_each(|&number| seen.add(dot(number)));
        let last = dot(*held.last().unwrap());
        let content = Content::Value("v".into());
        let sibling = Sibling { dot: last, content, expiry: None, request: None };
        let record = Record::from_parts(seen.clone(), vec![sibling]).unwrap();
        let (seen, replicas, hints) = (seen.into(), vec![], vec![]);
        let receipt = Receipt {
            dot: dot(5),
            seen,
            partial: false,
            homes: replicas,
            hints,
            placement: 1,
            unchecked: false,
        };
        let op = Op::set(key.clone(), "v".into(), Consistency::Quorum);
        let op = OpRecord::of_the_past(1, op, (0, 10), End::Written(receipt));
        let mut found = Findings { time: 0, list: vec![], overwritten: 0 };
        let replica = NodeName::new("node-0").unwrap();
        found.acknowledged_dots(&key, &replica, &[&op], &record);
        (found.list.into_iter().map(|(check, _)| check).collect(), found.overwritten)
    }

    #[test]
    fn only_a_later_attempt_with_the_same_value_replaces_an_offer() {
        let request = Some(RequestId([1; 16]));
        let replaces = |context, sibling: &Sibling| {
            let put = Put { value: Some("v".into()), context, request, ..Put::default() };
            let set = Op::set(Key::new("u0".to_owned()).unwrap(), "v".into(), Consistency::Quorum);
            let (seen, replicas, hints) = (Seen::default(), vec![], vec![]);
            let receipt = Receipt {
                dot: dot(5),
                seen,
                partial: false,
                homes: replicas,
                hints,
                placement: 1,
                unchecked: false,
            };
            let op = Op { action: Action::Put(put), ..set };
            let op = OpRecord::of_the_past(1, op, (0, 10), End::Written(receipt));
            replaces_offer(sibling, &op, dot(5))
        };
        let later =
            Sibling { dot: dot(7), content: Content::Value("v".into()), expiry: None, request };
        assert!(replaces(None, &later));
        assert!(!replaces(Some(Seen::default()), &later));
        assert!(!replaces(None, &Sibling { dot: dot(3), ..later.clone() }));
        assert!(!replaces(None, &Sibling { request: None, ..later.clone() }));
        assert!(!replaces(None, &Sibling { content: Content::Value("w".into()), ..later.clone() }));
        assert!(!replaces(None, &Sibling { content: Content::Tombstone, ..later }));
    }

    #[test]
    fn a_blind_write_gives_way_to_a_later_one_and_to_nothing_else() {
        assert_eq!(found("w0", &[3, 5]), (vec![], 0));
        assert_eq!(found("w0", &[5, 7]), (vec![], 1), "the policy says so, and it is counted");
        assert_eq!(found("w0", &[5, 3]), (vec![Check::C5], 0), "an older one has won");
        assert_eq!(found("w0", &[7]), (vec![Check::C3], 0), "the home never heard of it");
        assert_eq!(found("u0", &[5, 7]), (vec![Check::C3], 0), "nobody was told to overwrite it");
    }
}
