//! Forwarding sessions, which make a forwarded write run *at most once*.
//!
//! A forwarded write carries a session that its receiver issued to the sender's process, a sequence
//! number that is new within that session, and a deadline on the receiver's clock. The network may
//! duplicate it, delay it or deliver it to a restarted process. None of these runs it again, which
//! could overwrite a later write.
//!
//! A session belongs to a peer and a lane, because a lane maps to one worker at each end.
//!
//! Opening a session costs a round trip. A worker with recent requests and a distant peer therefore
//! keeps its sessions *warm*: it opens them all, and renews each halfway through its life.

use std::collections::{BTreeMap, VecDeque};

use super::context::Context;
use super::peers::ping;
use crate::protocol::message::{OpenSession, PeerMessage, Session};
use crate::protocol::worker::continuation::{OpId, Timer};
use crate::types::{Boot, LANES, Mono, NodeId, Partition};

/// Sequence numbers that are remembered individually. All older ones are rejected.
const SEEN_MAX: usize = 8192;
/// How long a reading of the receiver's clock is trusted, in microseconds. After that the session
/// is requested again, and the same session comes back with a new reading.
const CLOCK_READING_TTL: u64 = 60_000_000;
/// The same if deadlines allow for drift. The allowance grows with the age of the reading.
const DRIFTING_READING_TTL: u64 = 10_000_000;
/// Two monotonic clocks differ in rate by at most one part in this many.
const DRIFT_DIVISOR: u64 = 50;
/// How long sessions are kept warm after a request, in milliseconds.
const WARM_MS: u64 = 30_000;

/// A peer and a lane.
pub type Link = (NodeId, u16);

/// The sessions that this node has issued to peers.
#[derive(Debug, Default)]
pub struct InboundSessions(BTreeMap<Link, Inbound>);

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

    pub fn links(&self) -> Vec<Link> {
        self.0.keys().copied().collect()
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
            session.floor = oldest;
        }
        Delivery::First
    }
}

/// The sessions that this node has requested from peers.
#[derive(Debug, Default)]
pub struct OutboundSessions {
    links: BTreeMap<Link, Outbound>,
    /// When each unanswered renewal was sent. No write waits for one, so it needs no timeout.
    renewals: BTreeMap<Link, Mono>,
    warm_until: Mono,
    next_renewal: Mono,
    is_for_registers: bool,
}

#[derive(Debug)]
enum Outbound {
    Requested { at: Mono, waiting: Vec<OpId> },
    Open { nonce: u64, issued: Mono, received: Mono, last_sequence: u64 },
}

/// Whether a write can be forwarded now.
#[derive(Debug, PartialEq, Eq)]
pub enum Permit {
    /// It can. The deadline is on the receiver's clock.
    Granted { session: u64, sequence: u64, deadline: Mono },
    /// It waits for a session that was already requested.
    Queued,
    /// It waits for a session that the caller must request.
    SessionNeeded,
}

impl OutboundSessions {
    /// Sessions for registers: a deadline passes at the receiver first, even if its clock runs slowly.
    pub fn allowing_for_drift() -> Self {
        Self { is_for_registers: true, ..Self::default() }
    }

    /// Notes a request, after which more are likely.
    pub fn keep_warm(&mut self, cx: &mut Context) {
        self.warm_until = cx.env.now.mono.after_millis(WARM_MS);
        self.renew(cx);
    }

    /// Requests the sessions that are missing or old, at most twice in a replica timeout.
    pub fn renew(&mut self, cx: &mut Context) {
        let (now, peers) = (cx.env.now.mono, &cx.rpc.peers);
        if now < self.next_renewal || now >= self.warm_until {
            return;
        }
        self.next_renewal = now.after_micros(cx.env.config.tuning.replica_timeout / 2 + 1);
        let Some(view) = cx.env.view().filter(|_| peers.should_warm()).cloned() else { return };
        cx.env.arm(self.next_renewal, Timer::RenewSessions);
        let lanes: Vec<Partition> = (0..LANES)
            .map(Partition)
            .map(|it| if self.is_for_registers { it.registers() } else { it })
            .filter(|&it| cx.env.owns(it) && view.has_partition(it))
            .collect();
        for node in peers.to_ask(view.ids.values().copied()) {
            for &partition in &lanes {
                if self.start_renewal((node, partition.lane()), now) {
                    let open = OpenSession { boot: cx.env.config.boot };
                    cx.env.send(node, partition, None, PeerMessage::OpenSession(open));
                }
            }
            // A proposer checks its term before a write if a replica has been quiet for a timeout.
            if self.is_for_registers {
                ping(node, &mut cx.env);
            }
        }
    }

    /// Allocates a sequence number for a write, or queues the write until a session is open.
    pub fn acquire(&mut self, link: Link, op: OpId, deadline: Mono, now: Mono) -> Permit {
        let ttl = self.ttl();
        match self.links.get_mut(&link) {
            Some(Outbound::Open { nonce, issued, received, last_sequence })
                if now.micros_since(*received) < ttl =>
            {
                // The receiver's clock read `issued` no later than ours read `received`, so it
                // reaches the translated deadline no later than ours reaches the original.
                let span = deadline.micros_since(*received);
                let drift = if self.is_for_registers { span / DRIFT_DIVISOR } else { 0 };
                let deadline = issued.after_micros(span - drift);
                *last_sequence += 1;
                Permit::Granted { session: *nonce, sequence: *last_sequence, deadline }
            }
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
        if session.boot != config.boot {
            return vec![];
        }
        let renewed = self.renewals.get(&link).copied();
        // In the lane of pings, this may answer an earlier request.
        if let Some(sent) = renewed.or(self.requested_at(link))
            && (self.is_for_registers || usize::from(link.1) != config.index)
        {
            cx.rpc.peers.latency_mut(link.0).on_round_trip(sent, now);
        }
        // A late reading of the peer's clock would shorten every deadline by its delay.
        let is_timely = |sent| now.micros_since(sent) < config.tuning.replica_timeout;
        if self.requested_at(link).is_none() && !renewed.is_some_and(is_timely) {
            return vec![];
        }
        // Each sequence number is used by one call, so none exceeds the number of calls.
        let last_sequence = cx.rpc.calls_made();
        let Session { nonce, now: issued, .. } = session;
        let waiting = self.close(link);
        self.links.insert(link, Outbound::Open { nonce, issued, received: now, last_sequence });
        waiting
    }

    /// Forgets a session and returns the writes that waited for it.
    pub fn close(&mut self, link: Link) -> Vec<OpId> {
        self.renewals.remove(&link);
        match self.links.remove(&link) {
            Some(Outbound::Requested { waiting, .. }) => waiting,
            Some(Outbound::Open { .. }) | None => vec![],
        }
    }

    /// Makes the next write to `node` request its session again. Unless the peer has restarted, the same
    /// session comes back, so writes in flight are not affected.
    pub fn expire(&mut self, node: NodeId) {
        self.renewals.retain(|link, _| link.0 != node);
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

    fn ttl(&self) -> u64 {
        if self.is_for_registers { DRIFTING_READING_TTL } else { CLOCK_READING_TTL }
    }

    /// Returns whether a renewal must be sent. A lost one is repeated before the session expires.
    fn start_renewal(&mut self, link: Link, now: Mono) -> bool {
        let is_old = match self.links.get(&link) {
            Some(Outbound::Open { received, .. }) => now.micros_since(*received) >= self.ttl() / 2,
            Some(Outbound::Requested { .. }) => false,
            None => true,
        };
        let is_lost = |sent: &Mono| now.micros_since(*sent) >= self.ttl() / 4;
        let is_due = is_old && self.renewals.get(&link).is_none_or(is_lost);
        if is_due {
            self.renewals.insert(link, now);
        }
        is_due
    }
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

    #[test]
    fn a_renewal_delays_no_write_and_is_ignored_if_late_or_from_before_a_reconnect() {
        let mut sessions = OutboundSessions::default();
        let at = |seconds: u64| Mono(seconds * 1_000_000);
        let session = |now| Session { boot: Boot(1), nonce: 7, now: at(now) };
        let write = |it: &mut OutboundSessions, now| it.acquire(LINK, OpId(1), at(99), at(now));
        let granted = |sequence| Permit::Granted { session: 7, sequence, deadline: at(99) };
        for (calls, sent, answered) in [(0, 0, 0), (1, 30, 35), (2, 45, 45)] {
            assert!(sessions.start_renewal(LINK, at(sent)), "at {sent} s");
            open(&mut sessions, session(sent), calls, at(answered));
            assert!(!sessions.start_renewal(LINK, at(answered)), "at {answered} s");
            assert_eq!(write(&mut sessions, answered), granted(calls + 1));
        }
        assert!(sessions.start_renewal(LINK, at(80)));
        assert_eq!(write(&mut sessions, 80), granted(4));
        sessions.expire(LINK.0);
        open(&mut sessions, session(80), 4, at(80));
        assert_eq!(write(&mut sessions, 80), Permit::SessionNeeded);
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
        let granted = Permit::Granted { session: 7, sequence: 4, deadline: Mono(500) };
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(100)), granted);
    }

    #[test]
    fn writes_wait_for_one_session_and_get_deadlines_on_the_receivers_clock() {
        let mut sessions = OutboundSessions::default();
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(0)), Permit::SessionNeeded);
        assert_eq!(sessions.acquire(LINK, OpId(2), Mono(500), Mono(0)), Permit::Queued);
        let session = Session { boot: Boot(1), nonce: 7, now: Mono(9_000) };
        assert_eq!(open(&mut sessions, session, 3, Mono(100)), [OpId(1), OpId(2)]);
        let granted = Permit::Granted { session: 7, sequence: 4, deadline: Mono(9_400) };
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(100)), granted);
    }
}
