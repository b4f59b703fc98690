//! Forwarding sessions, which make a forwarded write run *at most once*.
//!
//! A forwarded write carries a session that its receiver issued to the sender's process, a sequence
//! number that is new within that session, and a deadline on the receiver's clock. The network may
//! duplicate it, delay it or deliver it to a restarted process. None of these runs it again, which
//! could overwrite a later write.
//!
//! A session belongs to a peer and a lane, because a lane maps to one worker at each end.

use std::collections::{BTreeMap, VecDeque};

use crate::protocol::message::Session;
use crate::protocol::worker::continuation::OpId;
use crate::types::{Boot, Mono, NodeId};

/// Sequence numbers that are remembered individually. All older ones are rejected.
const SEEN_MAX: usize = 8192;
/// How long a reading of the receiver's clock is trusted, in microseconds. After that the session
/// is requested again, and the same session comes back with a new reading.
const CLOCK_READING_TTL: u64 = 60_000_000;
/// The same if deadlines allow for drift. The allowance grows with the age of the reading.
const DRIFTING_READING_TTL: u64 = 10_000_000;
/// Two monotonic clocks differ in rate by at most one part in this many.
const DRIFT_DIVISOR: u64 = 50;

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
    allows_for_drift: bool,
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
    /// Sessions in which a deadline passes at the receiver first, even if its clock runs slowly.
    pub fn allowing_for_drift() -> Self {
        Self { links: BTreeMap::new(), allows_for_drift: true }
    }

    /// Allocates a sequence number for a write, or queues the write until a session is open.
    pub fn acquire(&mut self, link: Link, op: OpId, deadline: Mono, now: Mono) -> Permit {
        let ttl = if self.allows_for_drift { DRIFTING_READING_TTL } else { CLOCK_READING_TTL };
        match self.links.get_mut(&link) {
            Some(Outbound::Open { nonce, issued, received, last_sequence })
                if now.micros_since(*received) < ttl =>
            {
                // The receiver's clock read `issued` no later than ours read `received`, so it
                // reaches the translated deadline no later than ours reaches the original.
                let span = deadline.micros_since(*received);
                let drift = if self.allows_for_drift { span / DRIFT_DIVISOR } else { 0 };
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

    /// Opens a requested session and returns the writes that waited for it. `last_sequence` must be
    /// at least every sequence number that this process has used.
    pub fn open(
        &mut self,
        link: Link,
        session: Session,
        last_sequence: u64,
        now: Mono,
    ) -> Vec<OpId> {
        let Some(Outbound::Requested { waiting, .. }) = self.links.get_mut(&link) else {
            return vec![];
        };
        let waiting = std::mem::take(waiting);
        let Session { nonce, now: issued, .. } = session;
        self.links.insert(link, Outbound::Open { nonce, issued, received: now, last_sequence });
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
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: Link = (NodeId(1), 0);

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
        assert_eq!(sessions.open(LINK, session, 3, Mono(0)), [OpId(1)]);
        assert!(sessions.open(LINK, session, 9, Mono(100)).is_empty());
        let granted = Permit::Granted { session: 7, sequence: 4, deadline: Mono(500) };
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(100)), granted);
    }

    #[test]
    fn writes_wait_for_one_session_and_get_deadlines_on_the_receivers_clock() {
        let mut sessions = OutboundSessions::default();
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(0)), Permit::SessionNeeded);
        assert_eq!(sessions.acquire(LINK, OpId(2), Mono(500), Mono(0)), Permit::Queued);
        let session = Session { boot: Boot(1), nonce: 7, now: Mono(9_000) };
        assert_eq!(sessions.open(LINK, session, 3, Mono(100)), [OpId(1), OpId(2)]);
        let granted = Permit::Granted { session: 7, sequence: 4, deadline: Mono(9_400) };
        assert_eq!(sessions.acquire(LINK, OpId(1), Mono(500), Mono(100)), granted);
    }
}
