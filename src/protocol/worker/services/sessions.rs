//! Forwarding sessions, which make a forwarded write run *at most once*.
//!
//! A forwarded write carries a session that its receiver issued to the sender's process, a sequence
//! number that is new within that session, and a deadline on the receiver's clock. The network may
//! duplicate it, delay it or deliver it to a restarted process. None of these runs it again, which
//! could overwrite a later write.
//!
//! A session belongs to a peer and a lane, because a lane maps to one worker at each end.
//!
//! Opening a session costs a round trip. A worker that needs one therefore opens those of its other lanes
//! too. While it has recent requests, it also keeps its sessions with distant peers *warm* by renewing them.
//!
//! A session includes a *reading* of the receiver's clock, which translates deadlines. Clock rates differ, so
//! the error grows with the reading's age. For most requests, that costs at most a refusal. A register write
//! must never start after its sender has given up, so it gets a [bounded](OutboundSessions::acquire_bounded) deadline.

use std::collections::VecDeque;

use coterie_base::clock_rate::{least_elapsed, most_elapsed};
use coterie_base::{Boot, LANES, Mono, NodeId, Partition, SmallMap};

use super::context::Context;
use super::env::Env;
use super::peers::{DISTANT_WITNESSES, ping};
use crate::defect::SeededDefect;
use crate::wire::{Lanes, OpenSession, OpenSessions, PeerMessage, RegisterMessage, Session};
use crate::worker::continuation::{OpId, Timer};

/// Sequence numbers that are remembered individually. All older ones are rejected.
const SEEN_MAX: usize = 8192;
/// How long a reading of the receiver's clock is trusted, in microseconds. After that the session
/// is requested again, and the same session comes back with a new reading.
const CLOCK_READING_TTL: u64 = 60_000_000;
/// The time between two renewals that keep a session warm, for each member. Up to the caps on it, a worker
/// sends two a second.
const RENEWAL_PER_MEMBER: u64 = 500_000;
const RENEWAL_MIN: u64 = 5_000_000;
/// With the default deadline, a register write can use a reading for 17 s.
const REGISTER_RENEWAL_MAX: u64 = 15_000_000;
/// The least time between two renewals for register writes, for each member. However short the deadlines are,
/// a worker sends at most twenty a second.
const REFRESH_PER_MEMBER: u64 = 50_000;
/// How long sessions are kept warm after a request, in milliseconds.
const WARM_MS: u64 = 30_000;

/// A peer and a lane.
pub type Link = (NodeId, u16);

/// The sessions that this node has issued to peers.
#[derive(Debug, Default)]
pub struct InboundSessions(SmallMap<Link, Inbound>);

#[derive(Debug)]
struct Inbound {
    boot: Boot,
    nonce: u64,
    /// Every sequence number up to this one counts as seen.
    floor: u64,
    /// Sorted.
    seen: VecDeque<u64>,
}

/// What the receiver knows about a forwarded write.
#[derive(Debug, PartialEq, Eq)]
pub enum Delivery {
    First,
    Duplicate,
    UnknownSession,
}

impl InboundSessions {
    /// The nonce of the session for a peer's process. Asking twice returns the same one, so that a
    /// duplicated request does not end a session that is in use.
    pub fn issue(&mut self, link: Link, boot: Boot, new_nonce: impl FnOnce() -> u64) -> u64 {
        if let Some(session) = self.0.get(&link).filter(|session| session.boot == boot) {
            return session.nonce;
        }
        let nonce = new_nonce();
        self.0.insert(link, Inbound { boot, nonce, floor: 0, seen: VecDeque::new() });
        nonce
    }

    /// Tells peers to forward nothing more. A write that arrives as this node exits would get no reply.
    pub fn close_all(&self, is_for_registers: bool, env: &mut Env) {
        for &(node, lane) in self.0.keys() {
            let partition = lane_in(lane, is_for_registers);
            env.send_register(node, partition, None, RegisterMessage::SessionClosed);
        }
    }

    /// Records the arrival of a forwarded write.
    pub fn receive(&mut self, link: Link, nonce: u64, sequence: u64) -> Delivery {
        let Some(session) = self.0.get_mut(&link).filter(|session| session.nonce == nonce) else {
            return Delivery::UnknownSession;
        };
        let seen = &mut session.seen;
        // Nearly all arrive in order.
        let is_newest = seen.back().is_none_or(|last| *last < sequence);
        match if is_newest { Err(seen.len()) } else { seen.binary_search(&sequence) } {
            Err(at) if sequence > session.floor => seen.insert(at, sequence),
            Ok(_) | Err(_) => return Delivery::Duplicate,
        }
        if seen.len() > SEEN_MAX
            && let Some(oldest) = seen.pop_front()
        {
            // The evicted number must still count as seen, or its duplicate would run again.
            session.floor = oldest;
        }
        Delivery::First
    }
}

/// The sessions that this node has requested from peers.
#[derive(Debug, Default)]
pub struct OutboundSessions {
    links: SmallMap<Link, Outbound>,
    /// When the last renewal was sent to each peer. No write waits for one, so it needs no timeout.
    renewals: SmallMap<NodeId, Mono>,
    /// Counts the pings to distant peers, which go to each in turn.
    pings: usize,
    warm_until: Mono,
    next_renewal: Mono,
    is_for_registers: bool,
}

#[derive(Debug)]
enum Outbound {
    Requested { at: Mono, waiting: Vec<OpId> },
    Open { nonce: u64, reading: Reading, last_sequence: u64 },
}

/// The receiver's clock read `issued` no later than ours read `received`.
#[derive(Clone, Copy, Debug)]
struct Reading {
    issued: Mono,
    received: Mono,
}

/// Whether a write can be forwarded now.
#[derive(Debug, PartialEq, Eq)]
pub enum Permit {
    /// It can. `deadline` is on the receiver's clock. It has passed there when ours reads `passed_by`.
    Granted { session: u64, sequence: u64, deadline: Mono, passed_by: Mono },
    /// It waits for a session that was already requested.
    Queued,
    /// It waits for a session that the caller must [request](OutboundSessions::request).
    SessionNeeded,
}

impl OutboundSessions {
    pub fn for_registers() -> Self {
        Self { is_for_registers: true, ..Self::default() }
    }

    /// Notes a request, after which more are likely.
    pub fn keep_warm(&mut self, cx: &mut Context) {
        self.warm_until = cx.env.now.mono.after_millis(WARM_MS);
        self.renew(cx);
    }

    /// Renews the sessions with distant peers that are due, at most twice in a replica timeout.
    pub fn renew(&mut self, cx: &mut Context) {
        let (now, peers) = (cx.env.now.mono, &cx.rpc.peers);
        if now < self.next_renewal || now >= self.warm_until {
            return;
        }
        self.next_renewal = now.after_micros(cx.env.config.tuning.replica_timeout / 2 + 1);
        let Some(view) = cx.env.view().filter(|_| peers.should_warm()).cloned() else { return };
        cx.env.arm(self.next_renewal, Timer::RenewSessions);
        let asked = peers.to_ask(view.ids.values().copied());
        let distant: Vec<_> = asked.filter(|&it| peers.should_warm_with(it)).collect();
        distant.iter().for_each(|&node| self.renew_if_due(node, &mut cx.env));
        // A proposer checks its term before a write if it may be cut off. That costs little if most
        // quorums are near.
        if self.is_for_registers && peers.are_most_distant() {
            for _ in 0..DISTANT_WITNESSES.min(distant.len()) {
                self.pings += 1;
                ping(distant[self.pings % distant.len()], &mut cx.env);
            }
        }
    }

    /// Requests the session that a write waits for.
    pub fn request(&mut self, node: NodeId, partition: Partition, env: &mut Env) {
        let open = OpenSession { boot: env.config.boot };
        env.send(node, partition, None, PeerMessage::OpenSession(open));
        self.renew_if_due(node, env);
    }

    /// Requests the sessions of some lanes. A worker that is still starting asks for each one alone.
    pub fn renew_lanes(&mut self, node: NodeId, lanes: Lanes, env: &mut Env) {
        let mut partitions =
            lanes.iter().map(|lane| lane_in(lane, self.is_for_registers)).peekable();
        let (Some(&first), boot) = (partitions.peek(), env.config.boot) else { return };
        if env.view().is_some() {
            let open = OpenSessions { boot, lanes, sent: env.now.mono };
            env.send(node, first, None, PeerMessage::OpenSessions(open));
        } else {
            let open = PeerMessage::OpenSession(OpenSession { boot });
            partitions.for_each(|partition| env.send(node, partition, None, open.clone()));
        }
        self.renewals.insert(node, env.now.mono);
    }

    /// Renews the session that a write with this deadline has just used, so that the next one finds a recent
    /// reading. For registers, that also shortens the wait for a silent receiver.
    pub fn refresh(&mut self, link: Link, deadline: Mono, env: &mut Env) {
        let Some(view) = env.view() else { return };
        let members = view.ids.len() as u64;
        let left = deadline.micros_since(env.now.mono);
        let interval = if self.is_for_registers {
            left.clamp(members * REFRESH_PER_MEMBER, members * RENEWAL_PER_MEMBER / 2)
        } else {
            left.max(members * RENEWAL_PER_MEMBER)
        };
        self.renew_after(interval, link.0, env);
    }

    /// Allocates a sequence number for a request, or queues the request until a session is open. The deadline
    /// is translated as if both clocks had the same rate.
    pub fn acquire(&mut self, link: Link, op: OpId, deadline: Mono, now: Mono) -> Permit {
        self.grant(link, op, now, |received| Some(deadline.micros_since(received)))
    }

    /// The same, but the deadline passes at the receiver before our clock reads `limit`, at any clock rates. It
    /// is brought forward only as far as that requires. If the request would lose half of its time, it waits for
    /// a new reading.
    pub fn acquire_bounded(
        &mut self,
        link: Link,
        op: OpId,
        deadline: Mono,
        limit: Mono,
        env: &Env,
    ) -> Permit {
        let now = env.now.mono;
        if env.has(SeededDefect::SlewIgnored) {
            let span = |received| Some(deadline.micros_since(received) / 50 * 49);
            return match self.grant(link, op, now, span) {
                Permit::Granted { session, sequence, deadline: theirs, .. } => {
                    Permit::Granted { session, sequence, deadline: theirs, passed_by: deadline }
                }
                waits => waits,
            };
        }
        self.grant(link, op, now, |received| {
            let wanted = deadline.micros_since(received);
            let span = wanted.min(least_elapsed(limit.micros_since(received)));
            (wanted - span <= deadline.micros_since(now).div_ceil(2)).then_some(span)
        })
    }

    /// `span` is told when the reading was received. It returns the time from then to the deadline, or `None` if
    /// the reading is too old.
    fn grant(
        &mut self,
        link: Link,
        op: OpId,
        now: Mono,
        span: impl Fn(Mono) -> Option<u64>,
    ) -> Permit {
        if let Some(Outbound::Open { nonce, reading, last_sequence }) = self.links.get_mut(&link)
            && now.micros_since(reading.received) < CLOCK_READING_TTL
            && let Some(span) = span(reading.received)
        {
            *last_sequence += 1;
            return Permit::Granted {
                session: *nonce,
                sequence: *last_sequence,
                // The reading was issued before it arrived, so its delay can only make the deadline earlier.
                deadline: reading.issued.after_micros(span),
                passed_by: reading.received.after_micros(most_elapsed(span)),
            };
        }
        match self.links.get_mut(&link) {
            Some(Outbound::Requested { waiting, .. }) => {
                waiting.push(op);
                Permit::Queued
            }
            Some(Outbound::Open { .. }) | None => {
                self.links.insert(link, Outbound::Requested { at: now, waiting: vec![op] });
                Permit::SessionNeeded
            }
        }
    }

    /// Opens or renews a requested session, and returns the writes that waited for it.
    pub fn on_session(&mut self, link: Link, session: Session, cx: &mut Context) -> Vec<OpId> {
        let (now, config) = (cx.env.now.mono, &cx.env.config);
        // This answers an earlier process of this node, which may have used any sequence number.
        if session.boot != config.boot {
            return vec![];
        }
        let renewed = self.renewals.get(&link.0).copied();
        // Once the worker serves, the answers to `OpenSessions` measure the distance. Until then this one does, except
        // in the lane that pings use, where it may answer a ping instead of the renewal.
        if let Some(sent) = renewed.filter(|_| cx.env.view().is_none())
            && (self.is_for_registers || usize::from(link.1) != config.index)
        {
            cx.rpc.peers.on_round_trip(link.0, sent, now);
        }
        // A late reading of the peer's clock would shorten every deadline by its delay.
        let is_timely = |sent| now.micros_since(sent) < config.tuning.replica_timeout;
        if self.requested_at(link).is_none() && !renewed.is_some_and(is_timely) {
            return vec![];
        }
        // A renewed session keeps its nonce, so numbering must continue above every number used. Each one was used by a
        // call, so none exceeds the number of calls.
        let last_sequence = cx.rpc.calls_made();
        let Session { nonce, now: issued, .. } = session;
        let waiting = self.close(link);
        let reading = Reading { issued, received: now };
        self.links.insert(link, Outbound::Open { nonce, reading, last_sequence });
        waiting
    }

    /// Forgets a session and returns the writes that waited for it.
    pub fn close(&mut self, link: Link) -> Vec<OpId> {
        match self.links.remove(&link) {
            Some(Outbound::Requested { waiting, .. }) => waiting,
            Some(Outbound::Open { .. }) | None => vec![],
        }
    }

    /// Makes the next write to `node` request its session again. Unless the peer has restarted, the same
    /// session comes back, so writes in flight are not affected.
    pub fn expire(&mut self, node: NodeId) {
        self.renewals.remove(&node);
        self.links.retain(|link, it| link.0 != node || matches!(it, Outbound::Requested { .. }));
    }

    /// The same for one lane.
    pub fn expire_link(&mut self, link: Link) {
        if self.requested_at(link).is_none() {
            self.links.remove(&link);
        }
    }

    /// When a session that is not open yet was requested.
    pub fn requested_at(&self, link: Link) -> Option<Mono> {
        match self.links.get(&link)? {
            Outbound::Requested { at, .. } => Some(*at),
            Outbound::Open { .. } => None,
        }
    }

    /// The lanes in which a session with `node` was requested and is not open yet.
    pub fn requested_lanes(&self, node: NodeId) -> Vec<u16> {
        let links = self.links.range((node, 0)..=(node, u16::MAX)).map(|(link, _)| *link);
        links.filter(|link| self.requested_at(*link).is_some()).map(|(_, lane)| lane).collect()
    }

    fn renew_if_due(&mut self, node: NodeId, env: &mut Env) {
        let Some(view) = env.view() else { return };
        let most = if self.is_for_registers { REGISTER_RENEWAL_MAX } else { CLOCK_READING_TTL / 2 };
        let interval = (view.ids.len() as u64 * RENEWAL_PER_MEMBER).clamp(RENEWAL_MIN, most);
        self.renew_after(interval, node, env);
    }

    /// Renews all sessions with a peer, unless the last renewal was within `interval`.
    fn renew_after(&mut self, interval: u64, node: NodeId, env: &mut Env) {
        let Some(view) = env.view() else { return };
        if self.renewals.get(&node).is_none_or(|at| env.now.mono.micros_since(*at) >= interval) {
            let is_own = |&lane: &u16| {
                let partition = lane_in(lane, self.is_for_registers);
                env.owns(partition) && view.has_partition(partition)
            };
            self.renew_lanes(node, (0..LANES).filter(is_own).collect(), env);
        }
    }
}

/// The partition to which the messages for a lane's sessions are addressed.
pub fn lane_in(lane: u16, is_for_registers: bool) -> Partition {
    if is_for_registers { Partition(lane).registers() } else { Partition(lane) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: Link = (NodeId(1), 0);

    /// Delivers a session to a process that has made so many calls.
    fn open(sessions: &mut OutboundSessions, session: Session, calls: u64, now: Mono) -> Vec<OpId> {
        let mut cx = Context::for_test(3);
        cx.env.now.mono = now;
        (0..calls).for_each(|_| _ = cx.rpc.next_call(&cx.env));
        sessions.on_session(LINK, session, &mut cx)
    }

    /// The sequence number and the deadline.
    fn grant_of(permit: &Permit) -> Option<(u64, Mono)> {
        let Permit::Granted { session: 7, sequence, deadline, .. } = *permit else { return None };
        Some((sequence, deadline))
    }

    #[test]
    fn a_renewal_delays_no_write_and_is_ignored_if_late_or_from_before_a_reconnect() {
        let mut sessions = OutboundSessions::default();
        let at = |seconds: u64| Mono(seconds * 1_000_000);
        let session = |now| Session { boot: Boot(1), nonce: 7, now: at(now) };
        let write =
            |it: &mut OutboundSessions, now| grant_of(&it.acquire(LINK, OpId(1), at(99), at(now)));
        let granted = |sequence| Some((sequence, at(99)));
        for (calls, sent, answered) in [(0, 0, 0), (1, 30, 35), (2, 45, 45)] {
            sessions.renewals.insert(LINK.0, at(sent));
            open(&mut sessions, session(sent), calls, at(answered));
            assert_eq!(write(&mut sessions, answered), granted(calls + 1));
        }
        sessions.renewals.insert(LINK.0, at(80));
        assert_eq!(write(&mut sessions, 80), granted(4));
        sessions.expire(LINK.0);
        open(&mut sessions, session(80), 4, at(80));
        assert_eq!(sessions.acquire(LINK, OpId(1), at(99), at(80)), Permit::SessionNeeded);
    }

    /// The translated deadline of a write and when it has passed, in milliseconds, with a reading from time 0.
    fn bounded(now: u64, deadline: u64, limit: u64) -> Option<(u64, u64)> {
        let mut sessions = OutboundSessions::for_registers();
        sessions.acquire(LINK, OpId(1), Mono(0), Mono(0));
        open(&mut sessions, Session { boot: Boot(1), nonce: 7, now: Mono(0) }, 0, Mono(0));
        let at = |ms| Mono(0).after_millis(ms);
        let mut env = Context::for_test(3).env;
        env.now.mono = at(now);
        match sessions.acquire_bounded(LINK, OpId(1), at(deadline), at(limit), &env) {
            Permit::Granted { deadline, passed_by, .. } => {
                Some((deadline.0 / 1000, passed_by.0 / 1000))
            }
            Permit::Queued | Permit::SessionNeeded => None,
        }
    }

    #[test]
    fn an_old_clock_reading_serves_only_writes_with_time_to_spare() {
        // The sender waits longer, as far as its limit allows. Only then does the write lose time.
        assert_eq!(bounded(8_000, 8_800, 13_000), Some((8_800, 11_000)));
        assert_eq!(bounded(17_000, 17_800, 22_000), Some((17_600, 22_000)));
        assert_eq!(bounded(19_000, 19_800, 24_000), None);
        assert_eq!(bounded(0, 360, 400), Some((320, 400)));
        assert_eq!(bounded(8_000, 8_360, 8_400), None);
    }

    #[test]
    fn a_sequence_number_is_accepted_once_even_after_it_is_evicted() {
        let mut sessions = InboundSessions::default();
        let nonce = sessions.issue(LINK, Boot(1), || 7);
        for sequence in 1..=SEEN_MAX as u64 + 1 {
            assert_eq!(sessions.receive(LINK, nonce, sequence), Delivery::First);
        }
        assert_eq!(sessions.issue(LINK, Boot(1), || 8), nonce);
        assert_eq!(sessions.receive(LINK, nonce, 1), Delivery::Duplicate);
        sessions.issue(LINK, Boot(2), || 8);
        assert_eq!(sessions.receive(LINK, nonce, u64::MAX), Delivery::UnknownSession);
    }

    #[test]
    fn a_duplicate_session_message_leaves_the_session_open() {
        let mut sessions = OutboundSessions::default();
        sessions.acquire(LINK, OpId(1), Mono(500), Mono(0));
        let session = Session { boot: Boot(1), nonce: 7, now: Mono(0) };
        assert_eq!(open(&mut sessions, session, 3, Mono(0)), [OpId(1)]);
        assert!(open(&mut sessions, session, 9, Mono(100)).is_empty());
        let granted =
            Permit::Granted { session: 7, sequence: 4, deadline: Mono(500), passed_by: Mono(625) };
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(100)), granted);
    }

    #[test]
    fn writes_wait_for_one_session_and_get_deadlines_on_the_receivers_clock() {
        let mut sessions = OutboundSessions::default();
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(0)), Permit::SessionNeeded);
        assert_eq!(sessions.acquire(LINK, OpId(2), Mono(500), Mono(0)), Permit::Queued);
        let session = Session { boot: Boot(1), nonce: 7, now: Mono(9_000) };
        assert_eq!(open(&mut sessions, session, 3, Mono(100)), [OpId(1), OpId(2)]);
        let granted = Permit::Granted {
            session: 7,
            sequence: 4,
            deadline: Mono(9_400),
            passed_by: Mono(600),
        };
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(100)), granted);
    }
}
