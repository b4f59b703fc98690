//! Offers the [late writes](crate::worker::late) of a returning node to their replicas.
//!
//! Each write goes to every reachable replica. If one refuses it, a read shows whether that replica has it already. The
//! write is delivered once a majority has it in every live version, and refused once that is impossible.
//!
//! Invariant: a late write keeps its GC round number, or it could resurrect a deleted value. It is therefore never
//! stored as a hint, which would get the holder's current number.

use std::collections::BTreeMap;
use std::sync::Arc;

use coterie_base::{NodeId, RoundNumber, SmallMap};

use super::continuation::Purpose;
use super::interface::WorkerEffect;
use super::services::{Context, Route, write_message};
use crate::defect::SeededDefect;
use crate::model::{Record, majority};
use crate::step::Ticket;
use crate::wire::{PeerMessage, ReadAnswer, ReadRequest, Refusal, WriteAnswer};
use crate::worker::late::{LateOutcome, LateWrite};

/// The offers in flight. The driver bounds their number.
#[derive(Debug, Default)]
pub struct LateDelivery {
    offers: BTreeMap<Ticket, Offer>,
}

#[derive(Debug)]
struct Offer {
    write: LateWrite,
    route: Arc<Route>,
    /// The replicas that were asked.
    replicas: SmallMap<NodeId, Replica>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replica {
    Asked,
    /// It has the record, or a newer one.
    Has,
    /// It refuses the record, and lacks it.
    Lacks,
    Unknown,
}

impl LateDelivery {
    pub fn start(&mut self, ticket: Ticket, write: LateWrite, cx: &mut Context) {
        let partition = write.partition;
        let Some(route) = cx.env.route(partition) else {
            return cx.env.emit(WorkerEffect::LateReply(ticket, LateOutcome::Retry));
        };
        let is_relabelled = cx.env.has(SeededDefect::RelabelLateWrites);
        let round = if is_relabelled { RoundNumber(u64::from(u32::MAX)) } else { write.round };
        // A node may have joined again before it has offered everything. It does not ask itself, and counts as a
        // replica that lacks the write, so the majority must come from the others.
        let own = route.own_target.and_then(|at| route.targets[at].node);
        let mut replicas: SmallMap<_, _> = own.map(|id| (id, Replica::Lacks)).into_iter().collect();
        for node in route.others().flatten() {
            if cx.rpc.peers.should_ask(node) {
                // `None` writes to the replica's own copy. `true` sends it like a hint, whose answer always waits for
                // an fsync.
                let message =
                    write_message(write.key.clone(), write.record.clone(), None, round, true);
                let purpose = Purpose::Late(ticket);
                cx.rpc.call(node, purpose, partition, None, message, &mut cx.env);
                replicas.insert(node, Replica::Asked);
            }
        }
        self.offers.insert(ticket, Offer { write, route, replicas });
        self.finish_if_answered(ticket, cx);
    }

    /// Most refused records were replicated before the node failed, so a refusal is followed by a read.
    pub fn on_write_reply(
        &mut self,
        ticket: Ticket,
        from: NodeId,
        answer: WriteAnswer,
        cx: &mut Context,
    ) {
        let Some(Offer { write, .. }) = self.offers.get(&ticket) else { return };
        match answer {
            WriteAnswer::Stored(_) => self.set(ticket, from, Replica::Has, cx),
            WriteAnswer::Refused(Refusal::RoundOver | Refusal::Store) => {
                let (key, purpose) = (write.key.clone(), Purpose::Late(ticket));
                let read = |call| PeerMessage::Read(ReadRequest::new(call, key));
                cx.rpc.call(from, purpose, write.partition, None, read, &mut cx.env);
            }
            WriteAnswer::Refused(Refusal::NotMine | Refusal::PlacementOld | Refusal::HintsFull) => {
                self.on_call_failed(ticket, from, cx);
            }
        }
    }

    pub fn on_read_reply(
        &mut self,
        ticket: Ticket,
        from: NodeId,
        answer: ReadAnswer,
        cx: &mut Context,
    ) {
        let Some(Offer { write, .. }) = self.offers.get(&ticket) else { return };
        let held = match answer {
            ReadAnswer::Absent => Some(Record::default()),
            ReadAnswer::Record(sealed) => sealed.open(write.partition, &write.key).ok(),
            _ => None,
        };
        let state = match held.zip(write.record.open(write.partition, &write.key).ok()) {
            Some((held, late)) if held.contains(&late) => Replica::Has,
            // The late record holds no live value, and the replica has nothing for it to delete.
            Some((held, late))
                if held.is_empty() && late.visible(cx.env.passed_time()).is_empty() =>
            {
                Replica::Has
            }
            Some(_) => Replica::Lacks,
            None => Replica::Unknown,
        };
        self.set(ticket, from, state, cx);
    }

    pub fn on_call_failed(&mut self, ticket: Ticket, to: NodeId, cx: &mut Context) {
        self.set(ticket, to, Replica::Unknown, cx);
    }

    fn set(&mut self, ticket: Ticket, node: NodeId, state: Replica, cx: &mut Context) {
        if let Some(offer) = self.offers.get_mut(&ticket) {
            offer.replicas.insert(node, state);
            self.finish_if_answered(ticket, cx);
        }
    }

    fn finish_if_answered(&mut self, ticket: Ticket, cx: &mut Context) {
        if let Some(outcome) = self.offers.get(&ticket).and_then(Offer::outcome) {
            self.offers.remove(&ticket);
            cx.env.emit(WorkerEffect::LateReply(ticket, outcome));
        }
    }
}

impl Offer {
    /// Like any write, a late one needs a majority in every live version.
    fn outcome(&self) -> Option<LateOutcome> {
        if self.replicas.values().any(|state| *state == Replica::Asked) {
            return None;
        }
        let mut outcome = LateOutcome::Delivered;
        for version in self.route.view.live() {
            let replicas = version.replicas(self.write.partition);
            let count = |state| {
                let nodes = replicas.iter().filter_map(|&member| version.id(member));
                nodes.filter(|node| self.replicas.get(node) == Some(&state)).count()
            };
            if replicas.len() - count(Replica::Lacks) < majority(replicas.len()) {
                return Some(LateOutcome::Refused);
            } else if count(Replica::Has) < majority(replicas.len()) {
                outcome = LateOutcome::Retry;
            }
        }
        Some(outcome)
    }
}
