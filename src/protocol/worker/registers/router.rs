//! The router: brings a request to the proposer of its partition, and the result back.
//!
//! A request goes to the reachable replicas in order of preference, until one starts it. A replica
//! that defers to another relays the request to it, once. If all refuse, the coordinator starts
//! over after a pause, until the deadline or until it knows that there is no quorum.
//!
//! A request that fills a place goes only to the proposer that has granted it.
//!
//! Each attempt has a *start deadline*, after which it is refused. Invariants:
//! - A write is sent again only on proof that it was not started.
//! - An unknown outcome is reported only after the write has started, or after its start deadline has
//!   passed on the receiver's clock, however slow that is. It therefore cannot overtake the client's next request.

use coterie_base::clock_rate::most_elapsed;
use coterie_base::{Mono, NodeId, Partition, TraceContext};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use super::acceptor::Acceptor;
use super::batch::Queued;
use super::inbound::Inbound;
use super::proposer::Proposer;
use super::round::is_quorum;
use super::routed::{Attempt, Origin, PASSES_MIN, Routed, Sent, Votes};
use super::takeover::rank;
use crate::defect::SeededDefect;
use crate::model::register::{Operation, Refusal, RegisterError, RegisterResult, Request};
use crate::ring::zones::{MinZones, ZoneShortage};
use crate::step::{Reach, Ticket};
use crate::wire::{CallId, Forward, RegisterMessage, Session};
use crate::worker::continuation::{OpId, Signal};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::{Context, Delivery, Env, OutboundSessions, Permit, Sender, zones};

/// The last start deadline leaves the request's time divided by this, so that a refusal still arrives in time. A
/// clock that is slewed slow also reaches it within the deadline in true time.
const RESERVE_DIVISOR: u64 = 10;
/// The pause after all replicas have refused starts at this and doubles, in microseconds.
const PAUSE_MIN: u64 = 5_000;
/// Slow replicas are left out of this many passes, because the others refuse briefly during a takeover.
const PASSES_WITHOUT_SLOW: u32 = 2;

#[derive(Debug)]
pub struct Router {
    requests: FxHashMap<OpId, Routed>,
    /// The request of each forward that awaits its reply.
    calls: FxHashMap<CallId, OpId>,
    pub inbound: Inbound,
    pub outbound: OutboundSessions,
    last_op: u64,
    watches: usize,
    unknown_outcomes: u64,
}

impl Default for Router {
    fn default() -> Self {
        Self {
            requests: FxHashMap::default(),
            calls: FxHashMap::default(),
            inbound: Inbound::default(),
            outbound: OutboundSessions::for_registers(),
            last_op: 0,
            watches: 0,
            unknown_outcomes: 0,
        }
    }
}

impl Router {
    pub fn in_flight(&self) -> usize {
        self.requests.len() - self.watches
    }

    /// The numbers of unknown outcomes reported to clients, and of running watches.
    pub fn counts(&self) -> (u64, u64) {
        (self.unknown_outcomes, self.watches as u64)
    }

    pub fn on_request(
        &mut self,
        ticket: Ticket,
        request: Request,
        deadline: Mono,
        trace: Option<TraceContext>,
        acceptor: &Acceptor,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        let partition = match cx.env.view() {
            _ if cx.env.conditions.draining => Err(Refusal::ShuttingDown),
            None => Err(Refusal::NotBootstrapped),
            Some(_) if self.is_overloaded(&request, &cx.env) => Err(Refusal::Overloaded),
            Some(view) => Ok(request.key.partition(view.partitions())),
        };
        match partition {
            Ok(partition) => {
                let left = deadline.micros_since(cx.env.now.mono);
                let last_start = cx.env.now.mono.after_micros(left - left / RESERVE_DIVISOR);
                let origin = Origin::Client(ticket);
                let own = acceptor.confirm(partition, &request.operation, cx);
                let votes = Votes { own, confirmed: None };
                self.outbound.keep_warm(cx);
                let op = self.insert(
                    origin, request, votes, partition, trace, deadline, last_start, &cx.env,
                );
                self.start_pass(op, proposer, cx);
            }
            Err(refusal) => {
                cx.env.emit(WorkerEffect::RegisterReply(
                    ticket,
                    Err(RegisterError::NotStarted(refusal)),
                ));
            }
        }
    }

    pub fn on_forward(
        &mut self,
        sender: Sender,
        partition: Partition,
        forward: Forward,
        acceptor: &Acceptor,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        let Sender { from, trace, .. } = sender;
        let Forward { call, session, sequence, start_by, timeout, may_relay, request, .. } =
            forward;
        // Account for a paused clock first, or a write could start after its sender has given up.
        if request.operation.is_write() {
            self.check_lost_time(proposer, cx);
        }
        let (now, start_by) = (cx.env.now.mono, self.inbound.local_deadline(start_by));
        let refusal = match self.inbound.receive((from, partition.lane()), session, sequence) {
            // The first delivery was or will be answered.
            Delivery::Duplicate => return,
            Delivery::UnknownSession => {
                let uptime = cx.rpc.peers.uptime(now);
                let reply = RegisterMessage::UnknownSession { call, uptime };
                return cx.env.send_register(from, partition, trace, reply);
            }
            Delivery::First if now >= start_by => Refusal::Stale,
            Delivery::First if cx.env.conditions.draining && request.place.is_none() => {
                Refusal::NotProposer
            }
            Delivery::First if !cx.env.key_belongs_to(partition, request.key.stored()) => {
                Refusal::NotProposer
            }
            Delivery::First if self.is_overloaded(&request, &cx.env) => Refusal::Overloaded,
            Delivery::First => {
                let (origin, deadline) =
                    (Origin::Peer { from, call, may_relay }, now.after_micros(timeout));
                let own = acceptor.confirm(partition, &request.operation, cx);
                // The sender's vote confirms the ballot only if both nodes have the same promise and placement.
                let agrees = own.as_ref() == forward.confirmation.as_deref()
                    || cx.env.has(SeededDefect::AnyPromiseConfirms);
                let won = own.filter(|_| agrees && is_quorum_with(from, partition, &mut cx.env));
                let votes = Votes { own, confirmed: won.map(|it| it.promise) };
                let op = self
                    .insert(origin, request, votes, partition, trace, deadline, start_by, &cx.env);
                return self.run_locally(op, proposer, cx);
            }
        };
        let reply =
            RegisterMessage::Reply { call, result: Err(RegisterError::NotStarted(refusal)) };
        cx.env.send_register(from, partition, trace, reply);
    }

    /// If this node has just turned out to be behind, refuses the forwarded requests that have not started.
    pub fn check_lost_time(&mut self, proposer: &mut Proposer, cx: &mut Context) {
        if !self.inbound.notice_lost_time(&cx.env) {
            return;
        }
        let forwarded =
            self.requests.iter().filter(|it| matches!(it.1.origin, Origin::Peer { .. }));
        let mut ops: Vec<OpId> = forwarded.map(|(op, _)| *op).collect();
        ops.sort_unstable();
        for op in ops {
            let Some(routed) = self.requests.get_mut(&op) else { continue };
            // Its start deadline may have passed unnoticed, so no further attempt may start.
            routed.last_start = Mono::default();
            if routed.attempt == Attempt::Local
                && proposer.cancel(routed.partition, &routed.request.key, op, &mut cx.env)
            {
                self.finish(op, Err(RegisterError::NotStarted(Refusal::Stale)), &mut cx.env);
            }
        }
    }

    pub fn on_done(
        &mut self,
        (op, result): (OpId, RegisterResult),
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        let Some(routed) = self.requests.get_mut(&op) else { return };
        let may_relay = !matches!(routed.origin, Origin::Peer { may_relay: false, .. })
            && routed.request.place.is_none();
        // Candidates are taken from the end, so the replica that this node defers to is tried next.
        if let Some(node) = proposer.instead(routed.partition, &cx.env).filter(|_| may_relay) {
            routed.candidates.retain(|other| *other != node);
            routed.candidates.push(node);
        }
        self.on_result(op, result, proposer, cx);
    }

    pub fn on_reply(
        &mut self,
        Sender { from, .. }: Sender,
        call: CallId,
        result: RegisterResult,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        let Some(&op) = self.calls.get(&call) else { return };
        let Some(routed) = self.requests.get(&op) else { return };
        if !matches!(routed.attempt, Attempt::Sent(sent) if sent.to == from) {
            return;
        }
        if let Err(RegisterError::NotStarted(refusal)) = result {
            // Refusals are ordered. Those from `Overloaded` on concern load, disks or zones, and do not deny that the
            // node is the proposer.
            if refusal < Refusal::Overloaded {
                proposer.on_refused_by(routed.partition, from);
            }
            // A new session also brings a new reading of the receiver's clock.
            if refusal == Refusal::Stale {
                self.outbound.expire_link((from, routed.partition.lane()));
            }
        }
        self.on_result(op, result, proposer, cx);
    }

    /// A peer has restarted since it issued the session of a forward. If it has done so since the forward
    /// was sent, this may answer a duplicate, and the earlier process may have run the write.
    pub fn on_unknown_session(
        &mut self,
        sender: Sender,
        call: CallId,
        uptime: u64,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        let Some(routed) = self.calls.get(&call).and_then(|op| self.requests.get(op)) else {
            return;
        };
        let Attempt::Sent(sent) = routed.attempt else { return };
        let is_newer = uptime <= most_elapsed(cx.env.now.mono.micros_since(sent.at));
        let error = if is_newer && routed.request.operation.is_write() {
            RegisterError::Unknown
        } else {
            RegisterError::NotStarted(Refusal::Stale)
        };
        self.on_reply(sender, call, Err(error), proposer, cx);
    }

    pub fn on_session(
        &mut self,
        from: NodeId,
        lane: u16,
        session: Session,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        for op in self.outbound.on_session((from, lane), session, cx) {
            if self.requests.get(&op).is_some_and(|it| it.attempt == Attempt::Opening(from)) {
                self.forward(op, from, proposer, cx);
            }
        }
    }

    pub fn on_session_closed(
        &mut self,
        node: NodeId,
        lane: u16,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        for op in self.outbound.close((node, lane)) {
            if let Some(routed) =
                self.requests.get(&op).filter(|it| it.attempt == Attempt::Opening(node))
            {
                proposer.on_refused_by(routed.partition, node);
                self.try_next(op, proposer, cx);
            }
        }
    }

    /// A restarted peer always reconnects, even if it was never seen as unreachable. A write in its
    /// predecessor's session could get an unknown outcome: see [`Self::on_unknown_session`].
    pub fn on_connected(&mut self, node: NodeId) {
        self.outbound.expire(node);
    }

    pub fn on_unreachable(
        &mut self,
        node: NodeId,
        reach: Reach,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        for lane in self.outbound.requested_lanes(node) {
            self.on_session_closed(node, lane, proposer, cx);
        }
        let mut affected = Vec::new();
        for (op, routed) in &mut self.requests {
            if let Attempt::Sent(sent) = &mut routed.attempt
                && sent.to == node
            {
                sent.is_cut_off |= reach == Reach::Away;
                // Only reads move on to another replica. A write may have started, and would then run twice.
                affected.extend((!routed.request.operation.is_write()).then_some(*op));
            }
        }
        affected.sort_unstable();
        affected.into_iter().for_each(|op| self.try_next(op, proposer, cx));
    }

    pub fn on_timer(&mut self, op: OpId, proposer: &mut Proposer, cx: &mut Context) {
        let Some(routed) = self.requests.get_mut(&op) else { return };
        let (now, lane) = (cx.env.now.mono, routed.partition.lane());
        match routed.attempt {
            Attempt::Paused => self.start_pass(op, proposer, cx),
            // Withdrawing a request would lose its place, so that waits for the deadline.
            Attempt::Local
                if (routed.request.place.is_none() || now >= routed.deadline)
                    && proposer.cancel(routed.partition, &routed.request.key, op, &mut cx.env) =>
            {
                self.on_result(op, Err(RegisterError::NotStarted(Refusal::NoQuorum)), proposer, cx);
            }
            Attempt::Local if now < routed.deadline => routed.arm(op, routed.deadline, &mut cx.env),
            Attempt::Local => self.on_silence(op, proposer, cx),
            Attempt::Opening(node) => {
                cx.env.signal(Signal::TimedOut(node));
                self.try_next(op, proposer, cx);
                self.on_session_closed(node, lane, proposer, cx);
            }
            Attempt::Sent(sent) if routed.is_hopeless(sent, cx) => {
                self.on_silence(op, proposer, cx);
            }
            Attempt::Sent(sent) => {
                let next = now.after_micros(cx.env.config.tuning.replica_timeout);
                let due = if now < sent.start_by { next.min(sent.start_by) } else { next };
                routed.arm(op, due, &mut cx.env);
                cx.rpc.peers.check_alive(sent.to, &mut cx.env);
            }
        }
    }

    fn is_overloaded(&self, request: &Request, env: &Env) -> bool {
        let running = if request.operation.is_watch() { self.watches } else { self.in_flight() };
        running >= env.config.tuning.in_flight_max
    }

    fn insert(
        &mut self,
        origin: Origin,
        request: Request,
        votes: Votes,
        partition: Partition,
        trace: Option<TraceContext>,
        deadline: Mono,
        last_start: Mono,
        env: &Env,
    ) -> OpId {
        self.last_op += 1;
        self.watches += usize::from(request.operation.is_watch());
        // `refusal` only ever rises, so it starts at the least one that can apply.
        let routed = Routed {
            hold_until: env.now.mono.after_micros(request.operation.hold()),
            refusal: if request.place.is_some() { Refusal::PlaceLost } else { Refusal::Stale },
            origin,
            request,
            votes,
            partition,
            trace,
            deadline,
            last_start,
            candidates: SmallVec::new(),
            passes: 0,
            all_lack_quorum: false,
            attempt: Attempt::Paused,
            timer: None,
        };
        self.requests.insert(OpId(self.last_op), routed);
        OpId(self.last_op)
    }

    fn start_pass(&mut self, op: OpId, proposer: &mut Proposer, cx: &mut Context) {
        let Some(routed) = self.requests.get_mut(&op) else { return };
        if let Some(place) = &routed.request.place {
            routed.candidates.push(place.proposer);
            routed.refusal = Refusal::PlaceLost;
        } else if let Some(route) = cx.env.route(routed.partition) {
            routed.candidates.extend(route.replicas());
            let peers = &cx.rpc.peers;
            if routed.passes < PASSES_WITHOUT_SLOW
                && !routed.candidates.iter().all(|&node| peers.should_avoid(node))
            {
                routed.candidates.retain(|node| !peers.should_avoid(*node));
            }
            let disk = |node| proposer.disks.of_replica(node, &route, cx);
            let ranked =
                routed.candidates.iter().map(|&node| (rank(node, disk(node), &route, cx), node));
            let mut ranked: SmallVec<_, 3> = ranked.collect();
            // The best replica goes last, because candidates are taken from the end.
            ranked.sort_by(|a, b| b.0.cmp(&a.0));
            routed.candidates.iter_mut().zip(&ranked).for_each(|(node, ranked)| *node = ranked.1);
            routed.all_lack_quorum = routed.candidates.len() == route.slots.len();
        }
        routed.passes += 1;
        self.try_next(op, proposer, cx);
    }

    /// Starts the next attempt. The last one must have been refused, unless the request is a read.
    fn try_next(&mut self, op: OpId, proposer: &mut Proposer, cx: &mut Context) {
        let Some(routed) = self.requests.get_mut(&op) else { return };
        if let Attempt::Sent(sent) = std::mem::replace(&mut routed.attempt, Attempt::Paused) {
            self.calls.remove(&sent.call);
        }
        if let Err(refusal) = routed.set_min_zones(&mut cx.env) {
            return self.finish(op, Err(RegisterError::NotStarted(refusal)), &mut cx.env);
        }
        let (now, me) = (cx.env.now.mono, cx.env.view().map(|view| view.me));
        if let Operation::Watch { micros, .. } = &mut routed.request.operation {
            *micros = routed.hold_until.micros_since(now);
        }
        while let Some(node) = routed.candidates.pop().filter(|_| now < routed.last_start) {
            if Some(node) == me {
                return self.run_locally(op, proposer, cx);
            } else if cx.rpc.peers.should_ask(node) {
                return self.forward(op, node, proposer, cx);
            }
        }
        if let Some(refusal) = routed.refusal_of_place() {
            return self.finish(op, Err(RegisterError::NotStarted(refusal)), &mut cx.env);
        }
        // The exponent is capped so that the shift cannot overflow. The pause is randomized, so that refused requests
        // do not return together.
        let pause =
            (PAUSE_MIN << routed.passes.min(8)).min(cx.env.config.tuning.replica_timeout / 2);
        let resume = now.after_micros(pause / 2 + cx.env.random() % pause.max(1));
        let is_client = matches!(routed.origin, Origin::Client(_));
        // Refusals from `Overloaded` on are final after a few passes, because a better replica would have taken over by
        // then.
        let is_final = routed.has_no_quorum(cx)
            || (routed.refusal >= Refusal::Overloaded && routed.passes >= PASSES_MIN);
        if is_client && !is_final && resume < routed.last_start {
            return routed.arm(op, resume, &mut cx.env);
        }
        // Lesser refusals only describe one attempt. A client is told that there is no quorum, and a peer that it
        // should try another replica.
        let refusal = if is_client {
            routed.refusal.max(Refusal::NoQuorum)
        } else {
            routed.refusal.max(Refusal::NotProposer)
        };
        self.finish(op, Err(RegisterError::NotStarted(refusal)), &mut cx.env);
    }

    fn run_locally(&mut self, op: OpId, proposer: &mut Proposer, cx: &mut Context) {
        let Some(routed) = self.requests.get_mut(&op) else { return };
        if routed.request.min_zones == MinZones::Two
            && let Some(route) = cx.env.route(routed.partition)
            && route.one_zone_has_majority
            && !zones::span_two(&route, |target| cx.rpc.peers.can_count_on(target, &cx.env))
        {
            let refusal = Refusal::Zones(ZoneShortage::Unreachable);
            return self.on_result(op, Err(RegisterError::NotStarted(refusal)), proposer, cx);
        }
        let (operation, start_by) =
            (routed.request.operation.clone(), routed.start_deadline(&cx.env));
        routed.attempt = Attempt::Local;
        routed.arm(op, start_by.after_micros(operation.hold()), &mut cx.env);
        let allowance = routed.request.allowance;
        // A script gets half of the time that is left after the start deadline, so that its refusal still arrives.
        let ran_by = start_by.after_micros(routed.deadline.micros_since(start_by) / 2);
        let queued = Queued {
            operation,
            allowance,
            min_zones: routed.request.min_zones,
            start_by,
            ran_by,
            hold_until: routed.hold_until,
            trace: routed.trace,
            confirmed: routed.votes.confirmed,
            place: routed.request.place.as_ref().map(|place| place.id),
            is_restore: routed.request.is_restore,
        };
        proposer.submit(routed.partition, &routed.request.key, op, queued, cx);
    }

    fn forward(&mut self, op: OpId, to: NodeId, proposer: &mut Proposer, cx: &mut Context) {
        let Some(routed) = self.requests.get_mut(&op) else { return };
        let (now, partition, start_by) =
            (cx.env.now.mono, routed.partition, routed.forward_deadline(cx));
        if now >= start_by {
            return self.try_next(op, proposer, cx);
        }
        routed.arm(op, now.after_micros(cx.env.config.tuning.replica_timeout), &mut cx.env);
        routed.attempt = Attempt::Opening(to);
        let link = (to, partition.lane());
        let is_write = routed.request.operation.is_write();
        let permit = if is_write {
            self.outbound.acquire_bounded(link, op, start_by, routed.start_limit(), &cx.env)
        } else {
            self.outbound.acquire(link, op, start_by, now)
        };
        match permit {
            Permit::Granted { session, sequence, deadline, passed_by } => {
                // A read that starts late does no harm.
                let start_by = if is_write { passed_by } else { start_by };
                let call = cx.rpc.next_call(&cx.env);
                self.calls.insert(call, op);
                routed.attempt =
                    Attempt::Sent(Sent { to, call, at: now, start_by, is_cut_off: false });
                let forward = Forward {
                    call,
                    session,
                    sequence,
                    start_by: deadline,
                    timeout: routed.deadline.micros_since(now),
                    may_relay: matches!(routed.origin, Origin::Client(_)),
                    request: routed.request.clone(),
                    confirmation: routed.votes.own.map(Box::new),
                };
                let message = RegisterMessage::Forward(forward);
                cx.env.send_register(to, partition, routed.trace, message);
                if is_write {
                    self.outbound.refresh(link, routed.deadline, &mut cx.env);
                }
            }
            Permit::Queued => {}
            Permit::SessionNeeded => {
                self.outbound.request(to, partition, &mut cx.env);
            }
        }
    }

    /// An attempt has ended without a result.
    fn on_silence(&mut self, op: OpId, proposer: &mut Proposer, cx: &mut Context) {
        let is_write = self.requests.get(&op).is_some_and(|it| it.request.operation.is_write());
        let error = if is_write {
            RegisterError::Unknown
        } else {
            RegisterError::NotStarted(Refusal::NoQuorum)
        };
        self.on_result(op, Err(error), proposer, cx);
    }

    fn on_result(
        &mut self,
        op: OpId,
        result: RegisterResult,
        proposer: &mut Proposer,
        cx: &mut Context,
    ) {
        let Some(routed) = self.requests.get_mut(&op) else { return };
        match result {
            Err(RegisterError::NotStarted(Refusal::Oversized(_))) => {
                self.finish(op, result, &mut cx.env);
            }
            Err(RegisterError::NotStarted(refusal)) => {
                routed.refusal = routed.refusal.max(refusal);
                routed.all_lack_quorum &=
                    matches!(refusal, Refusal::NoQuorum | Refusal::UncertainClock);
                self.try_next(op, proposer, cx);
            }
            Err(RegisterError::Unknown) if cx.env.has(SeededDefect::ResendUnknown) => {
                self.try_next(op, proposer, cx);
            }
            result => self.finish(op, result, &mut cx.env),
        }
    }

    fn finish(&mut self, op: OpId, result: RegisterResult, env: &mut Env) {
        let Some(routed) = self.requests.remove(&op) else { return };
        self.watches -= usize::from(routed.request.operation.is_watch());
        routed.timer.into_iter().for_each(|timer| env.timers.cancel(timer));
        if let Attempt::Sent(sent) = routed.attempt {
            self.calls.remove(&sent.call);
        }
        match routed.origin {
            Origin::Client(ticket) => {
                self.unknown_outcomes += u64::from(result == Err(RegisterError::Unknown));
                env.emit(WorkerEffect::RegisterReply(ticket, result));
            }
            Origin::Peer { from, call, .. } => {
                env.send_register(
                    from,
                    routed.partition,
                    routed.trace,
                    RegisterMessage::Reply { call, result },
                );
            }
        }
    }
}

/// Whether this node and `peer` are a quorum.
fn is_quorum_with(peer: NodeId, partition: Partition, env: &mut Env) -> bool {
    let Some(route) = env.route(partition) else { return false };
    is_quorum(&route, |node| node == peer || node == route.view.me, env)
}
