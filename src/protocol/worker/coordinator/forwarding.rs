//! Admitting client requests, and forwarding writes to a better coordinator (Dynamo, section 4.5).
//!
//! Any node coordinates a read. A write takes these steps:
//!
//! 1. This node coordinates it if it is a healthy replica that is in sync and not backlogged.
//! 2. Otherwise it is forwarded, within a session, to the best reachable replica. So is a write that the local
//!    coordinator has declined. A receiver that is backlogged, or whose reads are stalled, refuses it, and the next is
//!    tried.
//! 3. If no other node takes it, this node coordinates it after all, because every disk may be slow. While this node is
//!    backlogged, or still connecting after its start, the write first waits for up to half of its time.
//!
//! A second attempt must not undo a later write. A write is therefore forwarded again only in these cases:
//!
//! - The first receiver has answered that it did not start the write.
//! - That receiver is gone, and the write has a request ID. The next coordinator looks for the first attempt before it
//!   writes, as it would for a client's retry.
//! - That receiver is silent or slow, and the key's write history would recognise a late attempt.
//!
//! Any other write awaits its receiver until the deadline. It therefore goes only to a node that is answering now. A
//! large write on a busy link is awaited too, because it may take any time to arrive.
//!
//! Write history covers only a few writes, so each attempt must start before the sender may *move on* to another
//! receiver. A receiver that is too late returns the write. A sender that is still waiting forwards it once more, and
//! then awaits it. A sender that has moved on early, because the connection broke, withholds the acknowledgement until
//! the first attempt has expired. No attempt therefore starts after the client has its answer, or after the client's
//! deadline.

use coterie_base::clock_rate::least_elapsed;
use coterie_base::{Key, Mono, NodeId, Partition, TraceContext};
use rustc_hash::FxHashMap;

use super::origin::Origin;
use super::requests::Coordinator;
use super::timing::{SILENCE_MAX, forwarded_deadline, silence_ends};
use super::write::ClientWrite;
use crate::allowance::{Allowance, Oversized};
use crate::defect::SeededDefect;
use crate::model::{Action, Consistency, Failure, Op, Outcome, QuorumKind, Reason};
use crate::ring::Version;
use crate::ring::zones::MinZones;
use crate::timers::TimerKey;
use crate::wire::{
    CallId, FeatureLevel, ForwardAnswer, ForwardRequest, OpenSession, PeerMessage, RegisterMessage,
    Session,
};
use crate::worker::continuation::{OpId, Purpose, Sender, Timer};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{
    Context, Delivery, Env, InboundSessions, OutboundSessions, Permit, Prefer, SMALL_VALUE_BYTES,
    zones,
};

/// Decides which node coordinates a request, and tracks the writes that other nodes coordinate.
#[derive(Debug, Default)]
pub struct Forwarder {
    writes: FxHashMap<OpId, ForwardedWrite>,
    last_op: u64,
    inbound: InboundSessions,
    outbound: OutboundSessions,
}

/// A write that was or will be forwarded, or that waits for a backlog to clear.
#[derive(Debug)]
struct ForwardedWrite {
    origin: Origin,
    write: ClientWrite,
    partition: Partition,
    /// The coordinators that are left to try, best first.
    candidates: Vec<NodeId>,
    /// The last node that has issued a session while this write waited.
    answered: Option<NodeId>,
    /// The attempt in flight.
    sent: Option<(NodeId, CallId)>,
    /// When this node may give that attempt up and try another receiver.
    moves_on_at: Mono,
    /// Until when any attempt that was sent and not answered can start.
    starts_until: Mono,
    /// The same for the attempt in flight.
    sent_starts_until: Mono,
    /// An acknowledgement that waits for `starts_until`.
    withheld: Option<Outcome>,
    /// Whether a receiver was too late, or would be on a busy link. The next one is then awaited until the deadline.
    was_late: bool,
    /// Nodes that were sent the write and never answered. They may have started it.
    silent: Vec<NodeId>,
    /// Until when it may wait for a backlog to clear.
    waits_until: Mono,
    timer: TimerKey,
}

impl Forwarder {
    pub fn in_flight(&self) -> usize {
        self.writes.len()
    }

    /// Admits a client's get or put, and starts it here or forwards it.
    pub fn on_request(
        &mut self,
        origin: Origin,
        mut request: Op,
        deadline: Mono,
        trace: Option<TraceContext>,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        let partition = cx.env.view().map(|view| request.key.partition(view.partitions()));
        let Some(route) = partition.and_then(|partition| cx.env.route(partition)) else {
            return origin.reject(Reason::NotBootstrapped, &mut cx.env);
        };
        request.sloppy |= cx.env.sloppy || cx.env.has(SeededDefect::CountHints);
        let (partition, quorum) = (route.partition, request.quorum());
        if let Some(reason) = self.refusal(quorum, coordinator, &cx.env) {
            return origin.reject(reason, &mut cx.env);
        }
        let Action::Put(mut put) = request.action else {
            return coordinator.get(origin, route, request, deadline, trace, cx);
        };
        // A write that asks for one acknowledgement cannot be required to reach two zones.
        let is_quorum = quorum.is_strict() || request.consistency != Consistency::One;
        // The previous release cannot read a record that yields.
        put.yields = put.yields && cx.env.has_level(FeatureLevel(9));
        let start_by = put.start_by.take();
        let write = ClientWrite {
            key: request.key,
            put,
            consistency: request.consistency,
            quorum,
            min_zones: if is_quorum {
                zones::required(&route, quorum, &cx.env)
            } else {
                MinZones::One
            },
            again: false,
            is_last_resort: false,
            start_by,
            deadline,
            trace,
        };
        if write.is_late(&cx.env) {
            return origin.return_late(&mut cx.env);
        }
        let candidates = better_coordinators(partition, &write.key, coordinator, cx);
        let must_wait = coordinator.is_backlogged(cx) || is_connecting(partition, &write, cx);
        if candidates.is_empty() && !must_wait {
            return coordinator.put(origin, write, cx);
        }
        self.start(origin, write, partition, candidates, coordinator, cx);
    }

    /// The coordinator has declined writes. A peer that forwarded one tries another node itself.
    pub fn on_declined(&mut self, coordinator: &mut Coordinator, cx: &mut Context) {
        let Some(partitions) = cx.env.view().map(|view| view.partitions()) else { return };
        for (origin, write) in coordinator.take_declined() {
            let partition = write.key.partition(partitions);
            if let Origin::Peer { from, call, .. } = origin {
                let answer = PeerMessage::ForwardReply { call, answer: ForwardAnswer::NotBegun };
                cx.env.send(from, partition, write.trace, answer);
            } else {
                let candidates = other_replicas(partition, cx);
                self.start(origin, write, partition, candidates, coordinator, cx);
            }
        }
    }

    fn start(
        &mut self,
        origin: Origin,
        write: ClientWrite,
        partition: Partition,
        candidates: Vec<NodeId>,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        let deadline = write.deadline;
        cx.env.stats.passed += u64::from(!candidates.is_empty());
        self.last_op += 1;
        let op = OpId(self.last_op);
        let timer = cx.env.timers.set(deadline, Timer::Forward(op));
        let now = cx.env.now.mono;
        let start_by = write.start_by.map_or(deadline, |it| it.min(deadline));
        let forwarded = ForwardedWrite {
            origin,
            write,
            partition,
            candidates,
            answered: None,
            sent: None,
            moves_on_at: deadline,
            starts_until: now,
            sent_starts_until: now,
            withheld: None,
            was_late: false,
            silent: vec![],
            waits_until: now.after_micros(start_by.micros_since(now) / 2),
            timer,
        };
        self.writes.insert(op, forwarded);
        self.forward(op, coordinator, cx);
    }

    /// A peer requests a session.
    pub fn on_open_session(
        &mut self,
        from: NodeId,
        partition: Partition,
        open: OpenSession,
        cx: &mut Context,
    ) {
        let answer = match self.issue_session((from, partition.lane()), open, &mut cx.env) {
            Some(session) => PeerMessage::Session { session, time: None },
            None => PeerMessage::Register(RegisterMessage::SessionClosed),
        };
        cx.env.send(from, partition, None, answer);
    }

    /// Returns `None` if this node has closed its sessions.
    pub fn issue_session(
        &mut self,
        link: (NodeId, u16),
        open: OpenSession,
        env: &mut Env,
    ) -> Option<Session> {
        (!closes_sessions(env)).then(|| {
            let nonce = self.inbound.issue(link, open.boot, || env.random());
            Session { boot: open.boot, nonce, now: env.now.mono }
        })
    }

    /// The node has begun to shut down.
    pub fn on_drain(&self, env: &mut Env) {
        if closes_sessions(env) {
            // This closes the sessions for ordinary keys. Registers have their own, which may stay open longer.
            self.inbound.close_all(false, env);
        }
    }

    pub fn outbound(&mut self) -> &mut OutboundSessions {
        &mut self.outbound
    }

    /// A peer forwards a write to this node.
    pub fn on_forwarded_write(
        &mut self,
        sender: Sender,
        partition: Partition,
        forward: ForwardRequest,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        let Sender { from, trace, .. } = sender;
        let ForwardRequest {
            call,
            session,
            sequence,
            deadline,
            key,
            put,
            consistency,
            quorum,
            min_zones,
            allowance,
            again,
            start_by,
        } = forward;
        let write = ClientWrite {
            key,
            put,
            consistency,
            quorum,
            min_zones,
            again,
            is_last_resort: false,
            start_by,
            deadline,
            trace,
        };
        // Duplicates are detected before any refusal. Answering one with `NotBegun` would let the sender run the write
        // a second time elsewhere.
        let answer = match self.inbound.receive((from, partition.lane()), session, sequence) {
            Delivery::UnknownSession => ForwardAnswer::NoSession,
            // The first delivery was or will be answered.
            Delivery::Duplicate if !cx.env.has(SeededDefect::RunForwardedTwice) => return,
            Delivery::First | Delivery::Duplicate => {
                let is_admitted = self.refusal(quorum, coordinator, &cx.env).is_none();
                if is_admitted && can_coordinate(partition, &write, coordinator, cx) {
                    let origin = Origin::Peer { from, call, partition, allowance };
                    return coordinator.put(origin, write, cx);
                }
                ForwardAnswer::NotBegun
            }
        };
        cx.env.send(from, partition, trace, PeerMessage::ForwardReply { call, answer });
    }

    /// A peer has issued a session.
    pub fn on_session(
        &mut self,
        from: NodeId,
        partition: Partition,
        session: Session,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        for op in self.outbound.on_session((from, partition.lane()), session, cx) {
            self.writes.entry(op).and_modify(|write| write.answered = Some(from));
            self.forward(op, coordinator, cx);
        }
    }

    pub fn renew_sessions(&mut self, cx: &mut Context) {
        self.outbound.renew(cx);
    }

    pub fn is_session_overdue(&self, node: NodeId, lane: u16, env: &Env) -> bool {
        let is_overdue = |at| env.now.mono.micros_since(at) >= env.config.tuning.replica_timeout;
        self.outbound.requested_at((node, lane)).is_some_and(is_overdue)
    }

    /// A session was closed, or its request was not answered. The writes that waited for it try another node.
    pub fn on_session_failed(
        &mut self,
        node: NodeId,
        lane: u16,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        for op in self.outbound.close((node, lane)) {
            self.forward_elsewhere(op, node, coordinator, cx);
        }
    }

    /// Fails every session request to a peer.
    pub fn on_peer_unreachable(
        &mut self,
        node: NodeId,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        for lane in self.outbound.requested_lanes(node) {
            self.on_session_failed(node, lane, coordinator, cx);
        }
    }

    /// The receiver of a forwarded write has answered.
    pub fn on_reply(
        &mut self,
        op: OpId,
        answer: ForwardAnswer,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        let Some(forwarded) = self.writes.get_mut(&op) else { return };
        let Some((node, _)) = forwarded.sent.take() else { return };
        let outcome = match answer {
            ForwardAnswer::Ended(outcome) => outcome,
            ForwardAnswer::NotBegun => return self.forward_elsewhere(op, node, coordinator, cx),
            ForwardAnswer::TooLate => {
                forwarded.was_late = true;
                return self.forward(op, coordinator, cx);
            }
            ForwardAnswer::NoSession => {
                self.outbound.expire_link((node, forwarded.partition.lane()));
                return self.forward(op, coordinator, cx);
            }
        };
        // A silent receiver may still start its attempt, which could undo the client's next write. So the
        // acknowledgement waits until no attempt can start.
        if matches!(outcome, Outcome::Written(_))
            && cx.env.now.mono < forwarded.starts_until
            && !cx.env.has(SeededDefect::AckBeforeAttemptsExpire)
        {
            cx.env.timers.cancel(forwarded.timer);
            forwarded.timer = cx.env.timers.set(forwarded.starts_until, Timer::Forward(op));
            forwarded.withheld = Some(outcome);
        } else if let Some(forwarded) = self.remove(op, &mut cx.env) {
            forwarded.relay(outcome, &mut cx.env);
        }
    }

    /// The receiver has refused the write for its size.
    pub fn on_oversized(&mut self, op: OpId, size: Oversized, env: &mut Env) {
        if let Some(forwarded) = self.remove(op, env) {
            forwarded.origin.refuse(size, env);
        }
    }

    /// The receiver is checked once in each replica timeout. It has until the deadline, unless it is silent
    /// or slow and another replica can safely take over.
    pub fn on_call_timeout(
        &mut self,
        op: OpId,
        call: CallId,
        to: NodeId,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        if let Some(forwarded) = self.writes.get(&op) {
            let (now, deadline, peers) = (cx.env.now.mono, forwarded.write.deadline, &cx.rpc.peers);
            // Another replica takes over only if this receiver can no longer start the write, a healthier candidate
            // exists, no large value may still be crossing the link, and write history would recognise this attempt.
            let can_take_over = now >= forwarded.moves_on_at
                && peers.should_replace(to, &forwarded.candidates, &cx.env)
                && !(forwarded.is_large() && peers.is_busy(to, &cx.env))
                && forwarded.survives_late_attempt();
            if !can_take_over && now < deadline {
                cx.rpc.peers.check_alive(to, &mut cx.env);
                let next = now.after_micros(cx.env.config.tuning.replica_timeout);
                return cx.rpc.extend(call, next.min(deadline), &mut cx.env);
            }
        }
        cx.rpc.cancel(call, &mut cx.env);
        self.on_no_reply(op, coordinator, cx);
    }

    /// The deadline has passed, or the time for which an acknowledgement was withheld.
    pub fn on_timer(&mut self, op: OpId, coordinator: &mut Coordinator, cx: &mut Context) {
        match self.writes.get_mut(&op).and_then(|it| it.withheld.take()) {
            Some(outcome) => {
                if let Some(forwarded) = self.remove(op, &mut cx.env) {
                    forwarded.relay(outcome, &mut cx.env);
                }
            }
            None => self.on_no_reply(op, coordinator, cx),
        }
    }

    /// The receiver did not answer in time, or is gone. It may have run the write.
    pub fn on_no_reply(&mut self, op: OpId, coordinator: &mut Coordinator, cx: &mut Context) {
        let Some(forwarded) = self.writes.get_mut(&op) else { return };
        if let Some((node, call)) = forwarded.sent.take() {
            cx.rpc.cancel(call, &mut cx.env);
            forwarded.candidates.retain(|&candidate| candidate != node);
            forwarded.silent.push(node);
            forwarded.starts_until = forwarded.starts_until.max(forwarded.sent_starts_until);
        }
        // A silent receiver may have run the write, or may still run it. Another attempt needs a request ID to find
        // that one, and must not be undone by it later.
        let all_gone = forwarded.silent.iter().all(|&node| !cx.rpc.peers.should_send(node));
        let may_retry = !forwarded.silent.is_empty()
            && (all_gone || forwarded.survives_late_attempt())
            && cx.env.now.mono < forwarded.write.deadline;
        if may_retry && let Some(request) = forwarded.write.put.request {
            forwarded.write.again = true;
            cx.env.event(WorkerEvent::ForwardedAgain(request));
            self.forward(op, coordinator, cx);
        } else if let Some(forwarded) = self.remove(op, &mut cx.env) {
            forwarded.fail(&mut cx.env);
        }
    }

    /// A write that waits for a backlog tries all coordinators again.
    pub fn on_backlog_timer(&mut self, op: OpId, coordinator: &mut Coordinator, cx: &mut Context) {
        let Some(waiting) = self.writes.get_mut(&op) else { return };
        waiting.candidates =
            better_coordinators(waiting.partition, &waiting.write.key, coordinator, cx);
        self.forward(op, coordinator, cx);
    }

    /// Why a get or put is refused now, or `None` if it is admitted.
    fn refusal(&self, quorum: QuorumKind, coordinator: &Coordinator, env: &Env) -> Option<Reason> {
        let refusal = coordinator.refusal(self.in_flight(), env);
        refusal.or_else(|| if quorum.is_strict() { strict_refusal(env) } else { None })
    }

    /// Forwards to the first reachable candidate.
    fn forward(&mut self, op: OpId, coordinator: &mut Coordinator, cx: &mut Context) {
        // This is the sender's own load. `peers.is_busy` below means that the link is still carrying a message.
        let is_busy = self.writes.len() > 1;
        let Some(forwarded) = self.writes.get_mut(&op) else { return };
        // A late write stays here to be refused. So does one that the previous release could not decode.
        let may_forward = !forwarded.write.is_late(&cx.env)
            && (!forwarded.write.put.needs_level_9() || cx.env.has_level(FeatureLevel(9)));
        let Some(to) = cx.rpc.peers.best(&forwarded.candidates).filter(|_| may_forward) else {
            return self.coordinate_here(op, coordinator, cx);
        };
        let (partition, now) = (forwarded.partition, cx.env.now.mono);
        let deadline = forwarded_deadline(forwarded.write.deadline, now);
        let silence = now.micros_since(cx.rpc.peers.last_heard(to));
        // A node has shown that it is alive if it has just issued a session for this write. While other writes are in
        // flight, a very recent message shows it too, so that a busy sender does not pay a round trip for each write.
        let is_answering =
            forwarded.answered == Some(to) || (is_busy && silence < cx.env.config.tuning.hedge_min);
        forwarded.was_late |= forwarded.is_large() && cx.rpc.peers.is_busy(to, &cx.env);
        // This write cannot move on from a dead receiver. Requesting a new session first shows that the node is alive.
        if !is_answering && !forwarded.survives_late_attempt() && !cx.rpc.peers.is_busy(to, &cx.env)
        {
            self.outbound.expire_link((to, partition.lane()));
        }
        let left = deadline.micros_since(now);
        match self.outbound.acquire((to, partition.lane()), op, deadline, now) {
            Permit::Granted { session, sequence, deadline, .. } => {
                forwarded.moves_on_at =
                    silence_ends(SILENCE_MAX, forwarded.write.deadline, &cx.env);
                // `theirs` is the session's estimate of the receiver's clock. `start_by` passes there before it does
                // here, even if that clock runs slower from now on.
                let theirs = Mono(deadline.0.saturating_sub(left));
                let start_within = forwarded.start_by().map(|it| it.micros_since(now).min(left));
                let start_by = start_within.map(|it| theirs.after_micros(least_elapsed(it)));
                forwarded.sent_starts_until = now.after_micros(start_within.unwrap_or(left));
                let ClientWrite { key, put, consistency, quorum, min_zones, again, trace, .. } =
                    forwarded.write.clone();
                // A refusal would hide that an earlier attempt may have run.
                let allowance =
                    if again { Allowance::UNLIMITED } else { forwarded.origin.allowance() };
                let message = |call| {
                    PeerMessage::Forward(Box::new(ForwardRequest {
                        call,
                        session,
                        sequence,
                        deadline,
                        key,
                        put,
                        consistency,
                        quorum,
                        min_zones,
                        allowance,
                        again,
                        start_by,
                    }))
                };
                let (purpose, env) = (Purpose::Forward { op }, &mut cx.env);
                let call = cx.rpc.call(to, purpose, partition, trace, message, env);
                forwarded.sent = Some((to, call));
                self.outbound.refresh(
                    (to, partition.lane()),
                    forwarded.write.deadline,
                    &mut cx.env,
                );
            }
            Permit::Queued => {}
            Permit::SessionNeeded => {
                self.outbound.request(to, partition, &mut cx.env);
                let due = now.after_micros(cx.env.config.tuning.replica_timeout);
                cx.env.arm(due, Timer::ForwardSession(to, partition.lane()));
            }
        }
        if cx.rpc.peers.distance(to) > 0 {
            self.outbound.keep_warm(cx);
        }
    }

    /// No candidate is left. Unless one may have started the write, this node coordinates it as soon
    /// as it is not backlogged or connecting. It also waits for another replica if its own disk is
    /// unlikely to answer before the deadline.
    fn coordinate_here(&mut self, op: OpId, coordinator: &mut Coordinator, cx: &mut Context) {
        let Some(forwarded) = self.writes.get(&op) else { return };
        let (now, is_backlogged) = (cx.env.now.mono, coordinator.is_backlogged(cx));
        // A new read is assumed to wait as long as the oldest unanswered one.
        let is_hung = cx.store.longest_read_wait(&cx.env)
            > forwarded.write.deadline.micros_since(now)
            && !other_replicas(forwarded.partition, cx).is_empty();
        let must_wait =
            is_backlogged || is_hung || is_connecting(forwarded.partition, &forwarded.write, cx);
        if must_wait && forwarded.silent.is_empty() && now < forwarded.waits_until {
            // Each attempt may send the value to every replica, so attempts must not be frequent.
            let due = now.after_micros(cx.env.config.tuning.replica_timeout / 2);
            return cx.env.arm(due.min(forwarded.waits_until), Timer::Backlog(op));
        }
        let Some(forwarded) = self.remove(op, &mut cx.env) else { return };
        // This check comes first: a silent receiver may have run the write, and a refusal says that nothing changed.
        if !forwarded.silent.is_empty() {
            forwarded.fail(&mut cx.env);
        } else if is_backlogged {
            forwarded.origin.reject(Reason::Overloaded, &mut cx.env);
        } else if forwarded.write.is_late(&cx.env) {
            forwarded.origin.return_late(&mut cx.env);
        } else if let Some(reason) =
            strict_refusal(&cx.env).filter(|_| forwarded.write.quorum.is_strict())
        {
            forwarded.origin.reject(reason, &mut cx.env);
        } else {
            let write = ClientWrite { is_last_resort: true, ..forwarded.write };
            coordinator.put(forwarded.origin, write, cx);
        }
    }

    /// `node` did not start the write, so the next candidate is tried.
    fn forward_elsewhere(
        &mut self,
        op: OpId,
        node: NodeId,
        coordinator: &mut Coordinator,
        cx: &mut Context,
    ) {
        let Some(forwarded) = self.writes.get_mut(&op) else { return };
        forwarded.candidates.retain(|&candidate| candidate != node);
        forwarded.sent = None;
        self.forward(op, coordinator, cx);
    }

    fn remove(&mut self, op: OpId, env: &mut Env) -> Option<ForwardedWrite> {
        self.writes.remove(&op).inspect(|forwarded| env.timers.cancel(forwarded.timer))
    }
}

impl ForwardedWrite {
    fn is_large(&self) -> bool {
        self.write.put.value.as_ref().is_some_and(|it| it.len() > SMALL_VALUE_BYTES)
    }

    /// Whether write history recognises an attempt of this write that runs after its acknowledgement.
    fn survives_late_attempt(&self) -> bool {
        self.write.put.request.is_some()
            && self.write.consistency != Consistency::One
            && !self.was_late
    }

    /// When the next receiver must have started the write: before the client's deadline, and before this
    /// node may give it to another one.
    fn start_by(&self) -> Option<Mono> {
        // Unlike `survives_late_attempt`, this includes a write at ONE. It never leaves a receiver that is only silent,
        // but it does leave one that is gone.
        let may_move_on = self.write.put.request.is_some() && !self.was_late;
        self.write.start_by.into_iter().chain(may_move_on.then_some(self.moves_on_at)).min()
    }

    /// Relays the coordinator's outcome to the client.
    fn relay(self, mut outcome: Outcome, env: &mut Env) {
        // The last receiver cannot know whether an earlier, silent one has applied the write.
        if let Outcome::Failed(failure) = &mut outcome {
            failure.maybe_applied |= !self.silent.is_empty();
        }
        self.origin.reply(outcome, env);
    }

    fn fail(self, env: &mut Env) {
        let name = |node: &NodeId| env.view()?.name_of(*node).cloned();
        let failure = Failure {
            reason: Reason::CoordinatorSilent,
            needed: 1,
            reached: vec![],
            missing: self.silent.iter().filter_map(name).collect(),
            maybe_applied: !self.silent.is_empty(),
            sloppy_would_work: false,
            zone_shortage: None,
        };
        self.origin.reply(Outcome::Failed(failure), env);
    }
}

/// Whether this node should forward all writes: its clock is suspect, its reads are stalled, or it is slow.
fn is_sick(cx: &Context) -> bool {
    cx.env.conditions.clock_suspect
        || cx.store.is_stalled(&cx.env)
        || cx.env.view().is_some_and(|view| cx.rpc.peers.should_avoid(view.me))
}

/// Whether the write would fail now, but may succeed once this node has connected after its start.
fn is_connecting(partition: Partition, write: &ClientWrite, cx: &mut Context) -> bool {
    if !cx.rpc.peers.has_just_started(&cx.env) {
        return false;
    }
    cx.env.route(partition).is_some_and(|route| {
        // Until this node is confirmed, its own copy does not count in the write's read.
        let is_unconfirmed = write.quorum == QuorumKind::Replicas && !cx.env.conditions.confirmed;
        cx.rpc.peers.lacks_first_connection(&route)
            && (is_unconfirmed
                || !write.can_reach_quorum(&route, cx)
                || write.zone_refusal(&route, cx).is_some())
    })
}

/// Whether this node has served, and is shutting down.
fn closes_sessions(env: &Env) -> bool {
    env.conditions.draining && env.view().is_some()
}

/// The nodes that should coordinate a write instead of this one, best first.
fn better_coordinators(
    partition: Partition,
    key: &Key,
    coordinator: &Coordinator,
    cx: &mut Context,
) -> Vec<NodeId> {
    let Some(route) = cx.env.route(partition) else { return vec![] };
    let in_sync =
        route.own.is_some() && !cx.is_rebuilding(partition, key) && !cx.lacks_gc_state(partition);
    if in_sync && !is_sick(cx) && !coordinator.is_backlogged(cx) {
        return vec![];
    }
    let mut live = other_replicas(partition, cx);
    // With no replica reachable, the first live fallback coordinates, unless that is this node.
    if live.is_empty() && route.own.is_none() {
        let fallbacks = cx.rpc.peers.live_fallbacks(&route, route.view.reads_place());
        live.extend(fallbacks.first().filter(|&&node| node != route.view.me));
    }
    live
}

/// The other replicas that are reachable, nearest first.
fn other_replicas(partition: Partition, cx: &mut Context) -> Vec<NodeId> {
    let Some(route) = cx.env.route(partition) else { return vec![] };
    cx.rpc.peers.order(route.replicas(), None, Prefer::OwnZone(&route)).into_vec()
}

/// Whether this node can coordinate a forwarded write. If not, the sender tries another node. Stalled reads or a copy
/// that is being rebuilt are reasons to refuse only if another replica is reachable.
fn can_coordinate(
    partition: Partition,
    write: &ClientWrite,
    coordinator: &Coordinator,
    cx: &mut Context,
) -> bool {
    cx.env.view().is_some()
        && cx.env.key_belongs_to(partition, &write.key)
        && cx.env.now.mono < write.deadline
        && !coordinator.is_backlogged(cx)
        && !is_connecting(partition, write, cx)
        && !cx.env.route(partition).is_some_and(|route| write.lacks_replicas(&route, cx))
        && (!cx.store.is_stalled(&cx.env) || other_replicas(partition, cx).is_empty())
        && !cx.lacks_gc_state(partition)
        && (!cx.is_rebuilding(partition, &write.key)
            || better_coordinators(partition, &write.key, coordinator, cx).is_empty())
}

/// Why this node cannot coordinate a strict request, or `None` if it can.
///
/// It must know for certain which placement version is read. That holds if it is a member of the
/// newest version, and of the version that it reads or the next. A node that has just joined may not
/// have heard that older versions have retired, because those wait only for their own members.
fn strict_refusal(env: &Env) -> Option<Reason> {
    if !env.conditions.confirmed {
        return Some(Reason::NotConfirmed);
    }
    let is_member = |version: &Version| version.my_member().is_some();
    let knows_reads = env.view().is_some_and(|view| {
        let mut read = view.live().iter().skip(view.reads_place()).take(2);
        is_member(view.newest()) && read.any(is_member)
    });
    (!knows_reads).then_some(Reason::NotMember)
}
