//! What must hold at every moment, checked while the world runs.
//!
//! The observer sees what no node can: every commit as it is formed, every disk as it is synced,
//! every acknowledgement as it leaves. It checks
//!
//! - **Z**: an acknowledged write is durable on W distinct nodes in W distinct replica slots when
//!   the acknowledgement leaves, and for a default write these nodes are replicas;
//! - **Zone**: those copies survive the loss of any zone, where every partition spans three;
//! - **C3**, first half: one dot never has two contents, anywhere, ever;
//! - **D1**: what is durable of a record only grows: a new state contains the old one, or the record was
//!   dead and is collected (C7: see [`self::collected`]);
//! - **D2**: a hint is removed only when its target durably holds everything in it, or a majority does and its holder leaves;
//! - **D3**: a commit's clock is never below what the process recovered at its start;
//! - **D4**: what a worker remembers of its disk is what the disk holds (see `remembered`);
//! - **P**: one attempt of a request makes one write at most (judged at the end);
//! - **M**: what a node sends can be decoded; nobody is answered who did not ask; a retry is
//!   never taken for another request.

pub(super) mod collected;
mod freed;
mod rollbacks;
pub(super) mod violation;
mod zones;

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Dot, Key, NodeName, Partition, RequestId, SmallMap, SmallSet, Stamp, Wall};
use coterie_protocol::model::rounds::Rounds;
use coterie_protocol::model::{
    Action, Consistency, Fingerprint, Op, Receipt, Record, Tally, VersionVector,
};
use coterie_protocol::ring::Placement;
use coterie_protocol::step::{Change, Space, Ticket};
use coterie_protocol::stored::partition_key;

use self::collected::{Collected, is_mortal, revived};
use self::freed::Freed;
use self::rollbacks::Rollbacks;
use self::violation::{Check, Violation};
use super::model::clock::Time;
use super::model::describe;
use super::model::disk::Applied;
use super::model::node::{SimNode, held_at};
use super::model::place::Place;

/// Violations kept at most, of each check: the first ones say what happened.
const KEPT_EACH: usize = 3;

/// The news of a broken stream, and a commit, take less than this.
const IN_FLIGHT: Time = 5_000;

/// Sees everything.
pub(crate) struct Observer {
    /// `replication.sloppy`.
    sloppy: bool,
    bootstrapped: Arc<Placement>,
    /// The live versions, oldest first.
    live: Vec<Arc<Placement>>,
    /// All versions that there ever were.
    ever: Vec<Arc<Placement>>,
    /// Whether every partition has spanned three zones in all of them, and no setting waives that.
    pub(crate) needs_two_zones: bool,
    /// How many nodes there are, beside a process on a copied directory.
    nodes: usize,
    /// Nodes that are no members any more: what is on their disks is of another time.
    gone: SmallSet<usize>,
    contents: SmallMap<(Key, Dot), (Fingerprint, Option<Wall>)>,
    /// The writes that were made for a request.
    written: SmallMap<RequestId, SmallMap<Dot, Time>>,
    /// A retry, and a write with a lower dot that had replaced an earlier attempt of its request.
    replaced_retries: SmallSet<(Dot, Dot)>,
    /// How often a node retried a request, after an unanswered forward or offer.
    forwarded_again: SmallMap<RequestId, usize>,
    /// The requests that had a second coordinator. Only such a retry excuses a late attempt.
    pub(crate) forwarded_twice: SmallSet<RequestId>,
    /// All that a node has ever durably held of a key for a replica, or what superseded it.
    held: SmallMap<Key, SmallMap<(NodeName, usize), VersionVector>>,
    /// Writes that were acknowledged.
    acked: SmallSet<(Key, Dot)>,
    /// When a hint of a key was first durable.
    hinted: SmallMap<Key, Time>,
    /// Copies that the world has damaged: their past is no measure.
    damaged: SmallSet<(usize, Bytes)>,
    /// The same, for ever and by key.
    ever_damaged: SmallSet<(usize, Key)>,
    pub(crate) rollbacks: Rollbacks,
    /// Where a record is gone without a trace.
    vanished: SmallSet<(usize, Partition)>,
    /// Nodes whose whole disk was lost: what they had acknowledged may be gone with it.
    lost: SmallSet<usize>,
    /// The late writes that were refused. A backup keeps them, and `status` reports it.
    kept: SmallMap<Key, Record>,
    violations: Vec<Violation>,
    /// Whether an operator has followed advice that can lose acknowledged writes.
    pub(crate) has_accepted_loss: bool,
    /// When a disk was last wiped.
    pub(crate) wiped_at: Time,
    pub(crate) collected: Collected,
    pub(crate) freed: Freed,
}

impl Observer {
    pub(crate) fn new(placement: Arc<Placement>, nodes: usize, sloppy: bool) -> Self {
        Self {
            sloppy,
            needs_two_zones: zones::spans_three_zones(&placement),
            bootstrapped: placement.clone(),
            live: vec![placement.clone()],
            ever: vec![placement],
            nodes,
            gone: SmallSet::new(),
            contents: SmallMap::new(),
            written: SmallMap::new(),
            replaced_retries: SmallSet::new(),
            forwarded_again: SmallMap::new(),
            forwarded_twice: SmallSet::new(),
            held: SmallMap::new(),
            acked: SmallSet::new(),
            hinted: SmallMap::new(),
            damaged: SmallSet::new(),
            ever_damaged: SmallSet::new(),
            rollbacks: Rollbacks::default(),
            vanished: SmallSet::new(),
            lost: SmallSet::new(),
            kept: SmallMap::new(),
            violations: Vec::new(),
            has_accepted_loss: false,
            wiped_at: 0,
            collected: Collected::default(),
            freed: Freed::default(),
        }
    }

    /// Whether neither a request nor the cluster's settings ask for anything weaker than the default.
    pub(crate) fn is_default(&self, op: &Op) -> bool {
        op.strict || !(op.sloppy || self.sloppy || op.consistency == Consistency::One)
    }

    /// The newest version.
    pub(crate) fn placement(&self) -> &Arc<Placement> {
        &self.live[self.live.len() - 1]
    }

    /// The only version that ever had this number; none if there were rivals.
    pub(crate) fn version(&self, number: u32) -> Option<Arc<Placement>> {
        let mut named = self.ever.iter().filter(|version| version.tag.number == number);
        let only = named.next()?;
        named.next().is_none().then(|| only.clone())
    }

    /// The first version.
    pub(crate) fn bootstrapped(&self) -> &Arc<Placement> {
        &self.bootstrapped
    }

    pub(crate) fn set_live(&mut self, live: &[Arc<Placement>]) {
        live.iter().for_each(|version| _ = self.note_version(version));
        self.live = live.to_vec();
    }

    /// Somebody holds a version. Says whether it is new, and a rival of another.
    pub(crate) fn note_version(&mut self, version: &Arc<Placement>) -> bool {
        if self.ever.iter().any(|known| known.tag == version.tag) {
            return false;
        }
        self.needs_two_zones &= zones::spans_three_zones(version);
        self.ever.push(version.clone());
        self.version(version.tag.number).is_none()
    }

    /// A node is no member any more.
    pub(crate) fn node_gone(&mut self, node: usize) {
        self.set_gone(node, true);
    }

    /// Whether a node is no member from now on.
    pub(crate) fn set_gone(&mut self, node: usize, gone: bool) {
        if gone {
            self.gone.insert(node);
        } else {
            self.gone.remove(&node);
        }
    }

    /// The live versions, oldest first.
    pub(crate) fn live(&self) -> &[Arc<Placement>] {
        &self.live
    }

    /// Whether a name is a member of any live version.
    pub(crate) fn is_member(&self, name: &NodeName) -> bool {
        self.live.iter().any(|version| version.member(name).is_some())
    }

    /// Whether a node is no member any more.
    pub(crate) fn is_gone(&self, node: usize) -> bool {
        self.gone.contains(&node)
    }

    /// Whether one of these nodes is among any replicas of a key that are asked, of whichever version; `asked`: how many
    /// of N replicas.
    pub(crate) fn is_among(
        &self,
        names: &[NodeName],
        key: &Key,
        asked: impl Fn(usize) -> usize,
    ) -> bool {
        self.ever.iter().all(|version| {
            let replicas = replica_names(version, key.partition(version.partitions));
            let n = usize::from(version.replicas);
            replicas.filter(|replica| names.contains(replica)).count() + asked(n) > n
        })
    }

    /// The names of a partition's replicas, in order.
    pub(crate) fn replicas(&self, partition: Partition) -> Vec<NodeName> {
        let placement = self.placement();
        let replicas = placement.replicas(partition).iter();
        replicas.map(|at| placement.members[usize::from(*at)].name.clone()).collect()
    }

    /// A replica that was forwarded a request may have written it, and another replica does now.
    pub(crate) fn forwarded_again(&mut self, request: RequestId) {
        *self.forwarded_again.entry(request).or_default() += 1;
    }

    /// How often a request was forwarded to another replica after one that may have written it.
    pub(crate) fn forwards_again(&self, request: RequestId) -> usize {
        self.forwarded_again.get(&request).copied().unwrap_or_default()
    }

    /// How many writes were made for a request.
    pub(crate) fn writes_of(&self, request: RequestId) -> usize {
        self.written.get(&request).map_or(0, SmallMap::len)
    }

    /// The writes that were made for a request.
    pub(crate) fn dots_of(&self, request: RequestId) -> impl Iterator<Item = Dot> {
        self.commits_of(request).map(|(dot, _)| dot)
    }

    /// The same, each with the time at which a node first asked its disk to store it.
    pub(crate) fn commits_of(&self, request: RequestId) -> impl Iterator<Item = (Dot, Time)> {
        self.written.get(&request).into_iter().flatten().map(|(dot, at)| (*dot, *at))
    }

    /// Whether `by` replaced an earlier attempt of the request that `retry` repeats.
    pub(crate) fn is_replaced_retry(&self, retry: Dot, by: Dot) -> bool {
        self.replaced_retries.contains(&(retry, by))
    }

    fn note_replaced_retries(&mut self, record: &Record) {
        let shown = record.unreplaced();
        for retry in record.siblings().iter().filter(|sibling| !shown.contains(sibling)) {
            let first = retry.request.and_then(|request| self.dots_of(request).next());
            let between = |by: &Dot| first.is_some_and(|first| first < *by) && *by < retry.dot;
            let replacing = shown.iter().map(|sibling| sibling.dot).filter(between);
            self.replaced_retries.extend(replacing.map(|by| (retry.dot, by)));
        }
    }

    /// Whether a hint of a key was durable by then.
    pub(crate) fn was_hinted(&self, key: &Key, by: Time) -> bool {
        self.hinted.get(key).is_some_and(|first| *first <= by)
    }

    pub(crate) fn violations(&self) -> &[Violation] {
        &self.violations
    }

    pub(crate) fn violate(&mut self, check: Check, time: Time, what: String) {
        let kept = self.violations.iter().filter(|violation| violation.check == check).count();
        if kept < KEPT_EACH {
            self.violations.push(Violation { check, time, what });
        }
    }

    /// A worker has formed a commit.
    pub(crate) fn formed(
        &mut self,
        time: Time,
        node: usize,
        changes: &[Change],
        clock: Stamp,
        recovered: Stamp,
    ) {
        if clock < recovered {
            let what = format!(
                "node-{node} commits with its clock at {clock:?}, below {recovered:?}, which it recovered at its start"
            );
            self.violate(Check::D3, time, what);
        }
        for change in changes {
            let (Some(place), Some(value)) = (Place::of(change.space, &change.key), &change.value)
            else {
                continue;
            };
            match place.open(value) {
                Some(record) => self.look_at_dots(time, node, &place.key, &record),
                None => {
                    let what = format!("node-{node} commits an invalid record for {place:?}");
                    self.violate(Check::D1, time, what);
                }
            }
        }
    }

    fn look_at_dots(&mut self, time: Time, node: usize, key: &Key, record: &Record) {
        for sibling in record.siblings() {
            if let Some(request) = sibling.request {
                self.written.entry(request).or_default().entry(sibling.dot).or_insert(time);
            }
            let content = (record.fingerprint(sibling), sibling.expiry);
            let first = *self.contents.entry((key.clone(), sibling.dot)).or_insert(content);
            if first != content && !self.rollbacks.has_returned_to(key, sibling.dot) {
                let (name, dot) = (describe::key(key), describe::dot(sibling.dot));
                let what = format!("the dot {dot} of {name} has different content on node-{node}");
                self.violate(Check::C3, time, what);
            }
        }
        if record.siblings().len() > 1 {
            self.note_replaced_retries(record);
        }
    }

    /// A bit of a stored record has been flipped.
    pub(crate) fn damage(&mut self, node: usize, stored_key: Bytes) {
        if let Ok(key) = Key::new(stored_key.slice(2.min(stored_key.len())..)) {
            self.ever_damaged.insert((node, key));
        }
        self.damaged.insert((node, stored_key));
    }

    /// A record is gone from a disk without a trace that any checksum would meet.
    pub(crate) fn vanished(&mut self, node: usize, partition: Partition, stored_key: Bytes) {
        self.vanished.insert((node, partition));
        self.damage(node, stored_key);
    }

    /// Whether a tree of this partition may tell of what is not there: a copy is damaged and nobody has
    /// met it, or has gone without a trace.
    pub(crate) fn is_damaged(&self, node: usize, partition: Partition) -> bool {
        if self.vanished.contains(&(node, partition)) {
            return true;
        }
        let mut of_node = self.damaged.iter().filter(|(owner, _)| *owner == node);
        of_node.any(|(_, stored)| stored.starts_with(&partition.0.to_be_bytes()))
    }

    /// Whether a rolled-back disk was confirmed at some time from `begun` to `ended`, although no node
    /// could know better, or with an operator's consent.
    pub(crate) fn was_rolled_back(&self, begun: Time, ended: Time) -> bool {
        self.rollbacks.excuses(begun, ended)
    }

    /// Whether a rollback excuses a scan that misses `write`. Only weaker ones rely on unconfirmed replicas.
    pub(crate) fn may_scan_old_copy(
        &self,
        write: &Op,
        level: Consistency,
        begun: Time,
        ended: Time,
    ) -> bool {
        if self.sloppy || !self.is_default(write) || level == Consistency::One {
            self.rollbacks.had_old_copy(begun, ended)
        } else {
            self.was_rolled_back(begun, ended)
        }
    }

    /// A disk was emptied, or an old snapshot of it was put back.
    pub(crate) fn disk_lost(&mut self, node: usize) {
        self.lost.insert(node);
    }

    /// Whether a node's whole disk was ever lost.
    pub(crate) fn is_lost(&self, node: usize) -> bool {
        self.lost.contains(&node)
    }

    /// Whether any other node has ever lost its disk, or any node a record.
    pub(crate) fn has_lost_data_besides(&self, node: usize) -> bool {
        self.lost.iter().any(|lost| *lost != node) || !self.ever_damaged.is_empty()
    }

    pub(crate) fn was_damaged(&self, node: usize, key: &Key) -> bool {
        self.ever_damaged.contains(&(node, key.clone()))
    }

    pub(crate) fn disks_lost(&self) -> usize {
        self.lost.len()
    }

    pub(crate) fn keep_for_operator(&mut self, key: &Key, record: &Record) {
        let kept = self.kept.entry(key.clone()).or_default();
        *kept = kept.merge(record);
    }

    /// A replica's record, with what was collected of its key or kept for an operator.
    pub(crate) fn accounted_for(&self, key: &Key, held: &Record) -> Record {
        let known = self.collected.known_everywhere(key, held);
        self.kept.get(key).map_or(known.clone(), |kept| known.merge(kept))
    }

    /// Something has become durable on a node.
    pub(crate) fn durable(
        &mut self,
        time: Time,
        nodes: &[SimNode],
        names: &SmallMap<NodeName, usize>,
        node: usize,
        applied: &Applied,
    ) {
        let Applied { change, before } = applied;
        let Some(place) = Place::of(change.space, &change.key) else { return };
        if place.hint_for.is_some() {
            self.hinted.entry(place.key.clone()).or_insert(time);
        }
        let before = before.as_ref().and_then(|bytes| place.open(bytes));
        let after = change.value.as_ref().and_then(|bytes| place.open(bytes));
        if let Some(record) = &after {
            self.note_held(nodes, node, &place, record);
            if let Some(what) = self.freed.note(time, nodes, &place.key, before.as_ref(), record) {
                self.violate(Check::C1, time, format!("node-{node}: {what}"));
            }
        }
        let was_damaged =
            place.hint_for.is_none() && self.damaged.remove(&(node, change.key.clone()));
        let Some(before) = before else { return };
        let grows = after.as_ref().is_some_and(|after| after.contains(&before));
        // What an older state of a disk holds may be quarantined, to be rebuilt from the other replicas.
        let is_quarantined = after.is_none() && self.lost.contains(&node);
        let is_undone = self.lost.contains(&node)
            && after
                .as_ref()
                .is_some_and(|it| self.rollbacks.undoes_restamp(&place.key, &before, it));
        if grows || was_damaged || is_quarantined || is_undone {
            return;
        }
        if after.is_none() && self.is_given_up(time, nodes, names, node, &place, &before) {
            return;
        }
        if self.is_collected(time, nodes, node, &place, &before, after.as_ref())
            || self.collected.has_superseded(&place.key, &before, after.as_ref())
        {
            return;
        }
        let known_at =
            |at: usize| self.collected.known(at, &place.key, held_at(&nodes[at], &place.own()));
        let has_it =
            |at| self.lost.contains(&at) || known_at(at).is_some_and(|it| it.contains(&before));
        if is_handed_off(nodes, node, &place, has_it) {
            return;
        }
        let name = describe::key(&place.key);
        match (&place.hint_for, &after) {
            (Some(target), None) => {
                let stored = names.get(target).and_then(|&at| known_at(at));
                // What the target had acknowledged may have been damaged on its disk since.
                let damaged = names.get(target).is_some_and(|&at| {
                    self.lost.contains(&at) || self.ever_damaged.contains(&(at, place.key.clone()))
                });
                if !damaged && !stored.as_ref().is_some_and(|stored| stored.contains(&before)) {
                    let (hint, own) =
                        (describe::record(&before), stored.as_ref().map(describe::record));
                    let what = format!(
                        "node-{node} removed its hint of {name} for {target} {hint}; {target} holds {}",
                        own.unwrap_or_else(|| "nothing".into())
                    );
                    self.violate(Check::D2, time, what);
                }
            }
            (hint_for, _) => {
                let then = after.as_ref().map_or("nothing".into(), describe::record);
                let kind = if hint_for.is_some() { "hint" } else { "record" };
                // A hint may begin anew: its earlier state was removed in between, or its target
                // holds that.
                let at_target = hint_for.as_ref().and_then(|target| names.get(target));
                if at_target.is_some_and(|at| self.lost.contains(at)) {
                    return;
                }
                let at_target = at_target.and_then(|&at| known_at(at));
                if !at_target.is_some_and(|record| record.contains(&before)) {
                    let before = describe::record(&before);
                    let what = format!(
                        "the {kind} of {name} on node-{node} was {before} and became {then}"
                    );
                    self.violate(Check::D1, time, what);
                }
            }
        }
    }

    /// Whether a node drops its copy of a partition of which it is not a replica, as far as it has acknowledged,
    /// or a hint for one that is none, as far as it or anybody has heard: its target may have dropped what it had
    /// taken before the removal of the hint is durable here. What it held was acknowledged elsewhere, or not at all: some replica
    /// has to know each acknowledged write by then, or somebody keep it for one.
    fn is_given_up(
        &mut self,
        time: Time,
        nodes: &[SimNode],
        names: &SmallMap<NodeName, usize>,
        node: usize,
        place: &Place,
        before: &Record,
    ) -> bool {
        // A version that nobody reads yet gives a replica what it lacks before it is read.
        let views = nodes.iter().filter_map(|node| node.process.as_ref()?.view.as_ref());
        let read = views.map(|view| view.reads().tag().number).max().unwrap_or_default();
        let replicas_up_to = |newest: u32| {
            let versions = self.live.iter().filter(move |version| version.tag.number <= newest);
            versions.flat_map(|version| replica_names(version, place.partition))
        };
        let is_read = |target: &NodeName| replicas_up_to(read).any(|replica| replica == target);
        if is_replica(&nodes[node], place) && place.hint_for.as_ref().is_none_or(is_read) {
            return false;
        }
        // A commit that survives a crash becomes durable when its process has no view any more.
        let holds = |version: &Arc<Placement>| {
            replica_names(version, place.partition).any(|it| *it == nodes[node].name)
        };
        if nodes[node].process.is_none()
            && place.hint_for.is_none()
            && self.live.iter().all(holds)
            && before.siblings().iter().all(is_mortal)
        {
            return false;
        }
        let replicas: SmallSet<&NodeName> = replicas_up_to(u32::MAX).collect();
        let knows = |&at: &usize| {
            let own = held_at(&nodes[at], &place.own());
            self.collected.known(at, &place.key, own)
        };
        let known = replicas.iter().filter_map(|replica| names.get(*replica)).filter_map(knows);
        // A hint for a replica counts as much. (Seeds 67690 and 82639.)
        let hints = replicas.iter().flat_map(|replica| {
            let there = Place { hint_for: Some((*replica).clone()), ..place.clone() };
            nodes.iter().filter_map(move |node| held_at(node, &there))
        });
        let known = known.chain(hints).fold(Record::default(), |sum, record| sum.merge(&record));
        // If every replica is destroyed at once, a deletion may be under way before the news arrives.
        let are_all_lost =
            replicas.iter().filter_map(|replica| names.get(*replica)).all(|at| self.is_lost(*at));
        let is_excused = self.has_accepted_loss || are_all_lost && time - self.wiped_at < IN_FLIGHT;
        let acked = |dot: Dot| !is_excused && self.acked.contains(&(place.key.clone(), dot));
        let mut dots = before.siblings().iter().map(|sibling| sibling.dot);
        if let Some(dot) = dots.find(|&dot| acked(dot) && !known.seen().covers(dot)) {
            let what = format!(
                "node-{node} discards {} of {}, which was acknowledged and which no replica stores",
                describe::dot(dot),
                describe::key(&place.key),
            );
            self.violate(Check::D1, time, what);
        }
        true
    }

    /// A replica's own record has left its disk, or holds less than before: whether a round has collected it, because it was dead,
    /// or what it had seen of actors none of whose writes is left.
    fn is_collected(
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
        // that it holds counts until it has been merged from the other replicas.
        // Nor does what one holds that was rolled back, has found out, and has not drained the round: it is late, and drops it before anyone
        // uses it. (Seed 23215: the round closed with what it had drained before.)
        let closed = rounds_of(&nodes[node], place.partition).closed;
        let is_late = |other: &SimNode| rounds_of(other, place.partition).drained < closed;
        let is_trusted = |at: usize, other: &SimNode| {
            !(other.is_rolled_back || self.is_gone(at) || self.is_lost(at) && is_late(other))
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

    fn note_held(&mut self, nodes: &[SimNode], node: usize, place: &Place, record: &Record) {
        let owner = place.hint_for.as_ref().unwrap_or(&nodes[node].name);
        let of_key = self.held.entry(place.key.clone()).or_default();
        of_key.entry((owner.clone(), node)).or_default().join(record.seen());
    }

    /// An acknowledgement leaves a node.
    pub(crate) fn acknowledged(
        &mut self,
        time: Time,
        nodes: &[SimNode],
        node: usize,
        op: &Op,
        receipt: &Receipt,
        versions: &[Arc<Placement>],
    ) {
        self.acked.insert((op.key.clone(), receipt.dot));
        for version in versions {
            self.acknowledged_in(time, nodes, node, op, receipt, version);
        }
    }

    fn acknowledged_in(
        &mut self,
        time: Time,
        nodes: &[SimNode],
        node: usize,
        op: &Op,
        receipt: &Receipt,
        version: &Placement,
    ) {
        let partition = op.partition(version.partitions);
        let factor = usize::from(version.replicas);
        let replicas: Vec<&NodeName> = replica_names(version, partition).collect();
        let mut needed = op.consistency.of(factor);
        if op.strict {
            needed = needed.max(Consistency::Quorum.of(factor));
        }
        let (mut tally, mut copies) = (Tally::default(), Vec::new());
        let past = self.held.get(&op.key);
        let is_member = |at: &usize| version.member(&nodes[*at].name).is_some();
        let counts = |at: usize, owner: &NodeName| !self.is_default(op) || nodes[at].name == *owner;
        let past = past.into_iter().flatten();
        let past = past.filter(|((owner, at), _)| is_member(at) && counts(*at, owner));
        for ((owner, holder), _) in past.filter(|(_, seen)| seen.covers(receipt.dot)) {
            if let Some(slot) = replicas.iter().position(|replica| *replica == owner) {
                tally.ack(slot, nodes[*holder].id);
                copies.push([&nodes[*holder].name, replicas[slot]]);
            }
        }
        for (slot, &replica) in replicas.iter().enumerate() {
            for at in (0..self.nodes).filter(is_member) {
                let holder = &nodes[at];
                let hint_for = (holder.name != *replica).then(|| replica.clone());
                let place = Place { hint_for, partition, key: op.key.clone() };
                let covers = |record: &Record| record.seen().covers(receipt.dot);
                let mut held = held_at(holder, &place);
                if place.hint_for.is_none() {
                    held = self.collected.known(at, &op.key, held);
                }
                if counts(at, replica) && held.as_ref().is_some_and(covers) {
                    tally.ack(slot, holder.id);
                    copies.push([&holder.name, replica]);
                }
            }
        }
        let write = || {
            format!(
                "node-{node} acknowledged {} as {}",
                describe::op(op),
                describe::dot(receipt.dot)
            )
        };
        let count = tally.count(|_| None);
        if count < needed {
            let what = format!(
                "{}, which needs {needed} distinct nodes in distinct slots; {count} hold it durably",
                write()
            );
            self.violate(Check::Z, time, what);
        } else if needed > 1
            && self.needs_two_zones
            && let Some(zone) = zones::fatal_zone(version, &copies)
        {
            self.violate(Check::Zone, time, format!("{}, which is lost with {zone}", write()));
        }
    }

    pub(crate) fn undecodable(&mut self, time: Time, from: usize) {
        self.violate(Check::M, time, format!("a message of node-{from} cannot be decoded"));
    }

    pub(crate) fn foreign_answer(&mut self, time: Time, node: usize, ticket: Ticket) {
        self.violate(
            Check::M,
            time,
            format!("node-{node} replies to {ticket:?}, which no client is waiting for"),
        );
    }

    pub(crate) fn retry_not_recognised(&mut self, time: Time, op: &Op) {
        if let Action::Put(_) = op.action {
            let what = format!("a retry was mistaken for another request: {}", describe::op(op));
            self.violate(Check::M, time, what);
        }
    }
}

/// Whether a leaving node drops a hint that a majority of the final replicas holds.
fn is_handed_off(
    nodes: &[SimNode],
    node: usize,
    place: &Place,
    has_it: impl Fn(usize) -> bool,
) -> bool {
    let view = nodes[node].process.as_ref().and_then(|process| process.view.as_ref());
    let newest = view.map(|view| view.newest()).filter(|newest| newest.my_member().is_none());
    newest.filter(|_| place.hint_for.is_some()).is_some_and(|newest| {
        let is_replica =
            |at: &usize| newest.replica_names(place.partition).any(|it| *it == nodes[*at].name);
        let holders = (0..nodes.len()).filter(is_replica).filter(|at| has_it(*at)).count();
        holders >= Consistency::Quorum.of(newest.placement.replicas.into())
    })
}

/// Whether a node takes the owner of what it holds at a place for a replica: itself by the versions that it has
/// acknowledged, for until then a page may be on its way out; a hint's target by all, unless the
/// node has heard that its disk was removed: then every other replica gets the hint.
fn is_replica(node: &SimNode, place: &Place) -> bool {
    let Some(process) = &node.process else { return false };
    let is_removed = |target| process.view.as_ref().is_some_and(|view| view.is_removed(target));
    if place.hint_for.as_ref().is_some_and(is_removed) {
        return false;
    }
    let owner = place.hint_for.as_ref().unwrap_or(&node.name);
    let told = process.progress.last();
    let worker = told.get(place.partition.worker(told.len().max(1)));
    let acked = worker.copied().flatten().map_or(0, |worker| worker.acked.number);
    let most = if place.hint_for.is_some() { u32::MAX } else { acked };
    let live = process.view.iter().flat_map(|view| view.live());
    let mut replicas = live
        .filter(|version| version.tag().number <= most)
        .flat_map(|version| version.replica_names(place.partition));
    replicas.any(|replica| replica == owner)
}

/// The replicas of a partition in a version, in order.
fn replica_names(version: &Placement, partition: Partition) -> impl Iterator<Item = &NodeName> {
    version.replicas(partition).iter().map(|&replica| &version.members[usize::from(replica)].name)
}

/// Where the rounds of a partition are, as a disk has it.
fn rounds_of(node: &SimNode, partition: Partition) -> Rounds {
    let stored = node.disk.read(Space::Meta, &partition_key(b"rounds/", partition));
    stored.and_then(|stored| Rounds::decode(stored).ok()).unwrap_or_default()
}
