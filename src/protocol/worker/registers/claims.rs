//! The coordinator's side of reservations: sends claims to the proposers, and collects their answers.
//!
//! The claims for one worker of a proposer share a message. Nothing is sent again, because a missing
//! answer only shortens the connection's round.
//!
//! A *claim* asks for a place in one key's queue. A Redis connection claims places for its pipelined commands before it
//! sends them, so that commands on different keys take effect in order.

use coterie_base::{LANES, NodeId, Partition, SmallMap};
use rustc_hash::FxHashMap;

use crate::model::register::{Claim, Place, Reservation};
use crate::step::Ticket;
use crate::timers::TimerKey;
use crate::wire::{CallId, RegisterMessage};
use crate::worker::continuation::{RegisterTimer, Timer};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::{Context, Env};

/// Answers are awaited for the usual round trip plus the replica timeout divided by this, and for one replica
/// timeout at most. The places that were granted block their keys meanwhile.
const PATIENCE_DIVISOR: u64 = 5;

#[derive(Debug, Default)]
pub struct Claims {
    requests: FxHashMap<Ticket, Request>,
    calls: FxHashMap<CallId, ClaimCall>,
    /// The replica that has last denied being a partition's proposer. The next one is asked instead.
    denied_by: FxHashMap<Partition, NodeId>,
    /// The number of workers of each proposer, once it has answered.
    workers: FxHashMap<NodeId, usize>,
}

#[derive(Debug)]
struct Request {
    answers: Vec<Reservation>,
    calls: Vec<CallId>,
    timer: TimerKey,
}

#[derive(Debug)]
struct ClaimCall {
    ticket: Ticket,
    /// The position of each of its claims in the request, and its partition.
    claims: Vec<(usize, Partition)>,
}

impl Claims {
    pub fn on_request(&mut self, ticket: Ticket, claims: Vec<Claim>, cx: &mut Context) {
        let answers = vec![Reservation::NoProposer; claims.len()];
        // A slow coordinator would hold its places for long.
        let may_claim = !cx.env.conditions.draining;
        let view = cx.env.view().filter(|it| may_claim && !cx.rpc.peers.should_avoid(it.me));
        let mut groups = SmallMap::<(NodeId, usize), (Vec<_>, Vec<_>)>::new();
        if let Some(partitions) = view.map(|it| it.partitions()) {
            for (at, claim) in claims.into_iter().enumerate() {
                let partition = claim.key.partition(partitions);
                let Some(node) = self.proposer(partition, cx) else { continue };
                // Until the node has reported its number of workers, each lane gets its own message, which suits any
                // number.
                let workers = self.workers.get(&node).copied().unwrap_or(LANES.into());
                let group = groups.entry((node, partition.worker(workers))).or_default();
                group.0.push((at, partition));
                group.1.push(claim);
            }
        }
        if groups.is_empty() {
            return cx.env.emit(WorkerEffect::Reserved(ticket, answers));
        }
        let timeout = cx.env.config.tuning.replica_timeout;
        let trip = cx.rpc.peers.hedge_delay(groups.keys().map(|it| it.0), &cx.env);
        let due = cx.env.now.mono.after_micros((trip + timeout / PATIENCE_DIVISOR).min(timeout));
        let timer = cx.env.timers.set(due, Timer::Register(RegisterTimer::Claims(ticket)));
        let mut calls = Vec::with_capacity(groups.len());
        for ((node, _), (positions, claims)) in groups {
            let call = cx.rpc.next_call(&cx.env);
            cx.env.send_register(
                node,
                positions[0].1,
                None,
                RegisterMessage::Reserve { call, claims },
            );
            self.calls.insert(call, ClaimCall { ticket, claims: positions });
            calls.push(call);
        }
        self.requests.insert(ticket, Request { answers, calls, timer });
    }

    pub fn on_reply(
        &mut self,
        from: NodeId,
        call: CallId,
        workers: u8,
        answers: Vec<Reservation>,
        env: &mut Env,
    ) {
        self.workers.insert(from, workers.max(1).into());
        let Some(ClaimCall { ticket, claims }) = self.calls.remove(&call) else {
            // The answer is too late. Its places would block their keys until they time out.
            return answers.iter().filter_map(|it| it.place()).for_each(|it| release(it, env));
        };
        let Some(request) = self.requests.get_mut(&ticket) else { return };
        for ((at, partition), answer) in claims.into_iter().zip(answers) {
            request.answers[at] = answer;
            if answer == Reservation::NoProposer {
                self.denied_by.insert(partition, from);
            }
        }
        request.calls.retain(|it| *it != call);
        if request.calls.is_empty() {
            self.finish(ticket, env);
        }
    }

    pub fn finish(&mut self, ticket: Ticket, env: &mut Env) {
        let Some(Request { answers, calls, timer }) = self.requests.remove(&ticket) else { return };
        env.timers.cancel(timer);
        calls.iter().for_each(|call| drop(self.calls.remove(call)));
        env.emit(WorkerEffect::Reserved(ticket, answers));
    }

    /// The replica to ask. Denials lead through the preference list until the proposer is found.
    fn proposer(&self, partition: Partition, cx: &mut Context) -> Option<NodeId> {
        let (route, peers) = (cx.env.route(partition)?, &cx.rpc.peers);
        let denied = self.denied_by.get(&partition);
        let start = route.replicas().position(|it| Some(&it) == denied).map_or(0, |at| at + 1);
        let mut replicas = route.replicas().skip(start).chain(route.replicas());
        replicas.find(|&node| peers.should_ask(node) && !peers.should_avoid(node))
    }
}

pub fn release(place: Place, env: &mut Env) {
    env.send_register(place.proposer, place.partition, None, RegisterMessage::Release(place.id));
}
