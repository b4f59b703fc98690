//! An [insert](crate::protocol::model::insert): creates the keys of a page with two messages to a replica.
//!
//! ```text
//!   the local copy ──▶ the rest of a majority ──▶ every replica ──▶ Stored
//!   └─ which keys have no record? ─────────┘      stores those
//! ```
//!
//! A key is written only if a majority has no record of it, so an insert replaces nothing that was acknowledged. It is
//! acknowledged only once every replica has stored it, so it needs no hints and no rule for zones. Any trouble ends it.
//!
//! Each page has a new actor, because the local replica may refuse a record that the others store.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::write::{ClientWrite, DotKind};
use crate::base::types::{Actor, Key, Mono, NodeId, Partition, RoundNumber};
use crate::protocol::defect::SeededDefect;
use crate::protocol::model::insert::{InsertPage, Inserted};
use crate::protocol::model::op::Put;
use crate::protocol::model::quorum::{Consistency, QuorumKind, majority};
use crate::protocol::model::record::Record;
use crate::protocol::ring::zones::MinZones;
use crate::protocol::step::Ticket;
use crate::protocol::timers::TimerKey;
use crate::protocol::wire::feature::FeatureLevel;
use crate::protocol::wire::message::{PeerMessage, SyncAnswer, SyncAsk};
use crate::protocol::worker::continuation::{Asker, OpId, Purpose, Signal, Timer};
use crate::protocol::worker::interface::WorkerEffect;
use crate::protocol::worker::replica::insert as replica;
use crate::protocol::worker::services::{Context, Route, zones};

/// The inserts in progress. The node admits their writes like any others. An event for one that has ended is ignored.
#[derive(Debug, Default)]
pub struct Inserts {
    running: BTreeMap<OpId, Insert>,
    last_op: u64,
}

#[derive(Debug)]
struct Insert {
    op: OpId,
    ticket: Ticket,
    route: Arc<Route>,
    timer: TimerKey,
    due: Mono,
    /// The lowest GC round of any answer.
    round: RoundNumber,
    /// The writes whose keys were vacant in every earlier stage.
    writes: Vec<Write>,
    /// For each place, its record once that is made.
    records: Vec<Option<Arc<Record>>>,
    stage: Stage,
    /// The answers that the stage awaits.
    pending: usize,
}

#[derive(Debug)]
struct Write {
    place: usize,
    key: Key,
    put: Put,
    is_vacant: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    CheckingHere,
    CheckingPeers,
    Storing,
}

/// How an insert goes on.
enum Next {
    Wait,
    Acknowledge,
    GiveUp,
}

impl Inserts {
    pub fn start(&mut self, ticket: Ticket, page: InsertPage, deadline: Mono, cx: &mut Context) {
        let InsertPage { partition, writes } = page;
        let Some(route) = cx.env.route(partition).filter(|it| can_insert(it, cx)) else {
            return cx.env.emit(WorkerEffect::InsertReply(ticket, Inserted::Declined));
        };
        self.last_op += 1;
        let (op, now) = (OpId(self.last_op), cx.env.now.mono);
        // The other half of the time is left for the ordinary writes.
        let due = now.after_micros(deadline.micros_since(now) / 2);
        let records = vec![None; writes.len()];
        let write = |(place, (key, put))| Write { place, key, put, is_vacant: true };
        let writes = writes.into_iter().enumerate().map(write);
        let insert = Insert {
            op,
            ticket,
            route,
            timer: cx.env.timers.set(due, Timer::Insert(op)),
            due,
            round: cx.gc.own_round(partition),
            writes: writes.filter(|it| it.put.is_insertable()).collect(),
            records,
            stage: Stage::CheckingHere,
            pending: 1,
        };
        let refusal = replica::check(Asker::Local(op), partition, &insert.keys(), cx);
        self.running.insert(op, insert);
        if refusal.is_some() {
            self.give_up(op, cx);
        }
    }

    /// A replica has answered, which may be the local one.
    pub fn on_answer(&mut self, op: OpId, answer: SyncAnswer, cx: &mut Context) {
        match self.running.get_mut(&op).map(|insert| insert.on_answer(answer, cx)) {
            None | Some(Next::Wait) => {}
            Some(Next::GiveUp) => self.give_up(op, cx),
            Some(Next::Acknowledge) => {
                let Some(Insert { ticket, timer, records, .. }) = self.running.remove(&op) else {
                    return;
                };
                cx.env.timers.cancel(timer);
                cx.env.stats.puts += records.iter().flatten().count() as u64;
                cx.env.emit(WorkerEffect::InsertReply(ticket, Inserted::Stored(records)));
            }
        }
    }

    /// Ends an insert whose time is up, or whose call has failed.
    pub fn give_up(&mut self, op: OpId, cx: &mut Context) {
        let Some(Insert { ticket, timer, route, stage, .. }) = self.running.remove(&op) else {
            return;
        };
        cx.env.timers.cancel(timer);
        if stage != Stage::Storing {
            return cx.env.emit(WorkerEffect::InsertReply(ticket, Inserted::Declined));
        }
        for node in route.others().flatten() {
            cx.env.signal(Signal::HintDropped(route.partition, node));
        }
        cx.env.emit(WorkerEffect::InsertReply(ticket, Inserted::Unknown));
    }

    /// Makes the inserts of a partition give up at their next answer, because earlier ones may no longer hold.
    pub fn distrust(&mut self, partition: Partition) {
        let affected = self.running.values_mut().filter(|it| it.route.partition == partition);
        affected.for_each(|insert| insert.due = Mono::default());
    }

    /// The route and the GC round of each insert.
    pub fn held(&self) -> impl Iterator<Item = (&Route, RoundNumber)> {
        self.running.values().map(|insert| (&*insert.route, insert.round))
    }
}

impl Insert {
    fn on_answer(&mut self, answer: SyncAnswer, cx: &mut Context) -> Next {
        if cx.env.now.mono >= self.due || cx.env.view_epoch() != self.route.epoch {
            return Next::GiveUp;
        }
        match (self.stage, answer) {
            (Stage::Storing, SyncAnswer::Stored) => {}
            (Stage::CheckingHere | Stage::CheckingPeers, SyncAnswer::Vacant(round, vacant))
                if !cx.is_below_drained(self.route.partition, round) =>
            {
                self.round = self.round.min(round);
                let mut vacant = vacant.into_iter();
                self.writes.iter_mut().for_each(|it| it.is_vacant &= vacant.next() == Some(true));
            }
            _ => return Next::GiveUp,
        }
        self.pending -= 1;
        if self.pending > 0 {
            return Next::Wait;
        }
        self.writes.retain(|write| write.is_vacant);
        match self.stage {
            Stage::Storing => Next::Acknowledge,
            _ if self.writes.is_empty() => Next::GiveUp,
            Stage::CheckingHere => self.check_peers(cx),
            Stage::CheckingPeers => self.store(cx),
        }
    }

    fn keys(&self) -> Vec<Key> {
        self.writes.iter().map(|write| write.key.clone()).collect()
    }

    fn check_peers(&mut self, cx: &mut Context) -> Next {
        let needed = majority(self.route.slots.len()) - 1;
        if needed == 0 || cx.env.has(SeededDefect::InsertWithoutMajority) {
            return self.store(cx);
        }
        let mut peers: SmallVec<NodeId, 2> = self.route.others().flatten().collect();
        peers.sort_by_key(|peer| cx.rpc.peers.distance(*peer));
        (self.stage, self.pending) = (Stage::CheckingPeers, needed);
        for &peer in &peers[..needed] {
            self.ask(peer, SyncAsk::Vacant(self.keys()), cx);
        }
        Next::Wait
    }

    fn store(&mut self, cx: &mut Context) -> Next {
        let (partition, empty) = (self.route.partition, Record::default());
        if self.round < cx.gc.closed(partition) {
            return Next::GiveUp;
        }
        let (kind, mut sealed) = (DotKind::Insert(Actor(cx.env.random())), Vec::new());
        for Write { place, key, put, .. } in self.writes.drain(..) {
            let write = ClientWrite {
                key,
                put,
                consistency: Consistency::All,
                quorum: QuorumKind::Replicas,
                min_zones: MinZones::One,
                again: false,
                is_last_resort: false,
                start_by: None,
                deadline: self.due,
                trace: None,
            };
            let check = write.check_after_reading(true);
            if let Ok(it) = write.apply(empty.seen(), &empty, None, kind, &self.route, check, cx) {
                sealed.push((write.key.clone(), it.record.seal(partition, &write.key)));
                self.records[place] = Some(Arc::new(it.record));
            }
        }
        let page = (self.round, sealed.clone());
        if replica::store(Asker::Local(self.op), partition, page, cx).is_some() {
            return Next::GiveUp;
        }
        (self.stage, self.pending) = (Stage::Storing, self.route.targets.len());
        for peer in self.route.others().flatten() {
            self.ask(peer, SyncAsk::Insert(self.round, sealed.clone()), cx);
        }
        Next::Wait
    }

    fn ask(&self, peer: NodeId, ask: SyncAsk, cx: &mut Context) {
        let (micros, purpose) = (self.due.micros_since(cx.env.now.mono), Purpose::Insert(self.op));
        let (partition, message) = (self.route.partition, |call| PeerMessage::Sync(call, ask));
        cx.rpc.call_within(peer, micros, purpose, partition, None, message, &mut cx.env);
    }
}

/// Whether this node is a replica in a ring at rest, and all other replicas answer promptly.
fn can_insert(route: &Route, cx: &Context) -> bool {
    let is_prompt = |node| cx.rpc.peers.should_ask(node) && !cx.rpc.peers.should_avoid(node);
    let needs_zones = zones::required(route, QuorumKind::Replicas, &cx.env) == MinZones::Two;
    cx.env.has_level(FeatureLevel::NEWEST)
        && !cx.env.conditions.draining
        && !route.view.is_changing()
        && route.own.is_some()
        && route.targets.iter().all(|target| !target.removed)
        && route.others().all(|node| node.is_some_and(is_prompt))
        && (!needs_zones || zones::span_two(route, |_| true))
        && !cx.lacks_gc_state(route.partition)
}
