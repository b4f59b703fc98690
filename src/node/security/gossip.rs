//! Encrypts gossip datagrams, and rejects replayed ones without relying on clocks.
//!
//! ```text
//!   datagram = "cotx" session(8) counter(8) nonce(24) ciphertext tag(16)
//!              └───── associated data ────┘
//! ```
//!
//! Both ends of a TLS stream derive one session ID for each direction from its handshake (RFC 8446,
//! section 7.5). A node accepts only the IDs of its own streams, and each counter once. A copy of a
//! datagram is therefore useless at its receiver, at any other node, and after any restart.
//!
//! A session outlives its stream, so that a peer which has lost only its streams can still refute a
//! suspicion. It ends when newer ones replace it, or when the peer's certificate is no longer valid.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Buf as _, Bytes};
use coterie_base::NodeName;
use coterie_base::metrics::quiet::Quiet;
use coterie_base::metrics::{Kind, Page};
use coterie_base::sync::lock;
use rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use super::handle::Security;

const MAGIC: &[u8; 4] = b"cotx";
const HEADER_BYTES: usize = MAGIC.len() + 8 + 8;
const EXPORTER_LABEL: &[u8] = b"EXPERIMENTAL coterie gossip sessions";
/// Sessions of closed streams that are kept for each peer: more than it has open at a time.
const CLOSED_MAX: usize = 4;
/// Sessions of all peers: several for each node of the largest ring.
const SESSIONS_MAX: usize = 4096;

/// An accepted stream.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) peer: NodeName,
    /// The peer's advertised address, to which its datagrams are sent.
    pub(crate) address: SocketAddr,
    pub(crate) dialled: bool,
    /// Cancelled when the stream has ended. Cancelling it ends the stream.
    pub(crate) closing: CancellationToken,
    /// `None` for a plaintext stream in permissive mode.
    pub(crate) tls: Option<TlsPeer>,
}

/// What a TLS handshake has established about the other end.
#[derive(Debug)]
pub(crate) struct TlsPeer {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    send_id: u64,
    receive_id: u64,
}

/// The gossip sessions of a node.
#[derive(Debug)]
pub(crate) struct Sessions {
    security: Security,
    /// Oldest first.
    entries: Mutex<Vec<SessionEntry>>,
    rejected: [(AtomicU64, Quiet); Rejected::ALL.len()],
}

#[derive(Debug)]
struct SessionEntry {
    session: Arc<Session>,
    sent: u64,
    received: ReplayWindow,
}

/// Why a datagram was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rejected {
    Plaintext,
    UnknownSession,
    WrongKey,
    Replayed,
}

/// The counters that were received. A datagram that is more than 63 behind counts as received.
#[derive(Debug, Default)]
struct ReplayWindow {
    highest: u64,
    /// Bit `n` stands for the counter `highest - n`.
    seen: u64,
}

impl TlsPeer {
    /// Reads a connection whose handshake is complete.
    pub(crate) fn of<Side>(
        connection: &rustls::ConnectionCommon<Side>,
        dialled: bool,
    ) -> Result<Self, rustls::Error> {
        let ids = connection.export_keying_material([0; 16], EXPORTER_LABEL, None)?;
        let mut ids = &ids[..];
        let (first, second) = (ids.get_u64_le(), ids.get_u64_le());
        let (send_id, receive_id) = if dialled { (first, second) } else { (second, first) };
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        Ok(Self { chain, send_id, receive_id })
    }
}

impl Sessions {
    pub(crate) fn new(security: Security) -> Self {
        Self { security, entries: Mutex::default(), rejected: Default::default() }
    }

    pub(crate) fn security(&self) -> &Security {
        &self.security
    }

    /// Adds the session of a stream that was just accepted.
    pub(crate) fn add(&self, session: Session) {
        let mut entries = lock(&self.entries);
        let is_closed = |entry: &SessionEntry| entry.session.closing.is_cancelled();
        let is_former =
            |entry: &SessionEntry| entry.session.peer == session.peer && is_closed(entry);
        let former = entries.iter().filter(|entry| is_former(entry)).count();
        let mut excess = former.saturating_sub(CLOSED_MAX);
        entries.retain(|entry| {
            let is_dropped = excess > 0 && is_former(entry);
            excess -= usize::from(is_dropped);
            !is_dropped
        });
        if entries.len() >= SESSIONS_MAX {
            let oldest = entries.iter().position(is_closed).unwrap_or(0);
            entries.remove(oldest);
        }
        entries.push(SessionEntry {
            session: Arc::new(session),
            sent: 0,
            received: ReplayWindow::default(),
        });
    }

    /// Ends the sessions, and closes the streams, of peers whose certificates are no longer valid.
    pub(crate) async fn check_certificates(&self) {
        let snapshot = self.security.current();
        let sessions: Vec<_> = lock(&self.entries).iter().map(|it| it.session.clone()).collect();
        for session in sessions {
            let Some(tls) = &session.tls else { continue };
            if let Err(error) = snapshot.check_peer(&tls.chain, session.peer.as_str()) {
                lock(&self.entries).retain(|entry| !Arc::ptr_eq(&entry.session, &session));
                if !session.closing.is_cancelled() {
                    let (peer, remote) = (session.peer.as_str(), session.address);
                    tracing::warn!(peer, %remote, "closed the connection to a peer: {error}");
                    session.closing.cancel();
                }
            }
            // Each check verifies a signature, and requests share this thread.
            tokio::task::yield_now().await;
        }
    }

    /// The bytes to send to `to`. `None` if no peer with that address has connected yet.
    pub(crate) fn seal(&self, to: SocketAddr, datagram: Bytes) -> Option<Bytes> {
        let mut entries = lock(&self.entries);
        let candidates = entries.iter_mut().filter(|entry| entry.session.address == to);
        // Of equal candidates, the last and therefore newest is chosen.
        let entry = candidates.max_by_key(|entry| entry.session.rank())?;
        // Only permissive mode has sessions without TLS, and they send plaintext.
        let Some(tls) = &entry.session.tls else { return Some(datagram) };
        entry.sent += 1;
        let header = [&MAGIC[..], &tls.send_id.to_le_bytes(), &entry.sent.to_le_bytes()].concat();
        let sealed = self.security.current().keyring().seal(&header, &datagram);
        Some([header, sealed].concat().into())
    }

    /// The content of a datagram, if it is authentic and new. Otherwise counts and logs it.
    pub(crate) fn open(&self, from: SocketAddr, datagram: &[u8]) -> Option<Bytes> {
        self.try_open(datagram).inspect_err(|rejected| self.report(from, *rejected)).ok()
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let help = "Gossip datagrams that were dropped because they were not authentic or not new.";
        let family = page.family("coterie_gossip_datagrams_rejected_total", Kind::Counter, help);
        for rejected in Rejected::ALL {
            let count = self.rejected[rejected as usize].0.load(Ordering::Relaxed);
            family.sample(&[("reason", rejected.describe().0)], count);
        }
    }

    fn try_open(&self, datagram: &[u8]) -> Result<Bytes, Rejected> {
        let parts = datagram.split_at_checked(HEADER_BYTES).filter(|_| datagram.starts_with(MAGIC));
        let Some((header, sealed)) = parts else {
            if self.security.is_enforced() {
                return Err(Rejected::Plaintext);
            }
            return Ok(Bytes::copy_from_slice(datagram));
        };
        let mut fields = &header[MAGIC.len()..];
        let (id, counter) = (fields.get_u64_le(), fields.get_u64_le());
        let mut entries = lock(&self.entries);
        let has_id = |session: &Session| session.tls.as_ref().is_some_and(|it| it.receive_id == id);
        let entry = entries.iter_mut().find(|entry| has_id(&entry.session));
        let entry = entry.ok_or(Rejected::UnknownSession)?;
        let content = self.security.current().keyring().open(header, sealed);
        let content = content.ok_or(Rejected::WrongKey)?;
        // Only an authentic counter may move the window.
        if entry.received.insert(counter) { Ok(content.into()) } else { Err(Rejected::Replayed) }
    }

    fn report(&self, from: SocketAddr, rejected: Rejected) {
        let (count, quiet) = &self.rejected[rejected as usize];
        count.fetch_add(1, Ordering::Relaxed);
        let Some(others) = quiet.allow() else { return };
        let cause = rejected.describe().1;
        match rejected {
            Rejected::Plaintext | Rejected::WrongKey => {
                tracing::warn!(%from, others, "dropped a gossip datagram: {cause}");
            }
            // Restarts and networks that duplicate packets cause these.
            Rejected::UnknownSession | Rejected::Replayed => {
                tracing::debug!(%from, others, "dropped a gossip datagram: {cause}");
            }
        }
    }
}

impl Session {
    /// Orders the sessions to send on: open before closed, then TLS before plaintext, then dialled before incoming. The
    /// peer has certainly accepted a stream that this node dialled, because it answers a hello only after accepting it.
    fn rank(&self) -> Option<(bool, bool)> {
        (!self.closing.is_cancelled()).then_some((self.tls.is_some(), self.dialled))
    }
}

impl Rejected {
    const ALL: [Self; 4] = [Self::Plaintext, Self::UnknownSession, Self::WrongKey, Self::Replayed];

    /// The metric label and the cause for the log.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Plaintext => ("plaintext", "it is not encrypted, and security.mode is enforced"),
            Self::UnknownSession => ("unknown_session", "it was sent to another process"),
            Self::WrongKey => (
                "wrong_key",
                "no key in the gossip keyring decrypts it; the sender uses another gossip key, or \
                 the datagram was altered",
            ),
            Self::Replayed => ("replayed", "it was received before"),
        }
    }
}

impl ReplayWindow {
    /// Records a counter, and returns whether it is new.
    fn insert(&mut self, counter: u64) -> bool {
        let shifted = |bits: u64, by: u64| if by < u64::from(u64::BITS) { bits << by } else { 0 };
        if counter > self.highest {
            self.seen = shifted(self.seen, counter - self.highest);
            self.highest = counter;
        }
        let bit = shifted(1, self.highest - counter);
        let is_new = bit != 0 && self.seen & bit == 0;
        self.seen |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use coterie_client::security::Mode;
    use proptest::prelude::*;

    use super::super::testing::Fixture;
    use super::*;
    use crate::security::Step;

    const PING: Bytes = Bytes::from_static(b"a ping that is longer than a header");

    fn address(node: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], node))
    }

    fn node(fixture: &Fixture, mode: Mode) -> Sessions {
        Sessions::new(fixture.load("node-0", mode))
    }

    fn session(peer: u16, ids: Option<(u64, u64)>, closing: &CancellationToken) -> Session {
        Session {
            peer: NodeName::new(&format!("node-{peer}")).unwrap(),
            address: address(peer),
            dialled: true,
            closing: closing.clone(),
            tls: ids.map(|(send_id, receive_id)| TlsPeer { chain: vec![], send_id, receive_id }),
        }
    }

    /// Connects node 1 to node 2. Cancelling the result closes the stream.
    fn connect(one: &Sessions, two: &Sessions) -> CancellationToken {
        let (there, back, closing) = (rand::random(), rand::random(), CancellationToken::new());
        one.add(session(2, Some((there, back)), &closing));
        two.add(session(1, Some((back, there)), &closing));
        closing
    }

    #[test]
    fn the_largest_datagram_fits_the_smallest_mtu_of_ipv6() {
        const IPV6_AND_UDP_BYTES: usize = 40 + 8;
        let fixture = Fixture::new(&["node-0"]);
        let [a, b] = [(); 2].map(|()| node(&fixture, Mode::Enforced));
        connect(&a, &b);
        let largest = vec![0; coterie_protocol::control::DATAGRAM_BYTES_MAX];
        let sealed = a.seal(address(2), largest.into()).unwrap();
        assert_eq!(IPV6_AND_UDP_BYTES + sealed.len(), 1280);
    }

    #[test]
    fn a_datagram_is_accepted_once_and_only_by_the_process_that_it_was_sent_to() {
        let fixture = Fixture::new(&["node-0"]);
        let [a, b, other, new_a, new_b] = [(); 5].map(|()| node(&fixture, Mode::Enforced));
        let stream = connect(&a, &b);
        connect(&other, &a);
        let datagram = a.seal(address(2), PING).unwrap();
        assert!(!datagram.windows(6).any(|window| window == b"a ping"));
        assert_eq!(b.try_open(&datagram), Ok(PING));
        assert_eq!(b.try_open(&datagram), Err(Rejected::Replayed));

        stream.cancel();
        connect(&new_a, &b);
        connect(&a, &new_b);
        assert_eq!(b.try_open(&datagram), Err(Rejected::Replayed));
        for receiver in [&a, &other, &new_b] {
            assert_eq!(receiver.try_open(&datagram), Err(Rejected::UnknownSession));
        }
        assert_eq!(b.try_open(&new_a.seal(address(2), PING).unwrap()), Ok(PING));
        assert_eq!(new_b.try_open(&a.seal(address(2), PING).unwrap()), Ok(PING));
    }

    #[test]
    fn an_altered_or_truncated_datagram_is_rejected_and_does_not_move_the_window() {
        let fixture = Fixture::new(&["node-0"]);
        let [a, b] = [(); 2].map(|()| node(&fixture, Mode::Enforced));
        connect(&a, &b);
        let datagram = a.seal(address(2), PING).unwrap();
        for at in 0..datagram.len() {
            let mut altered = datagram.to_vec();
            altered[at] ^= 0x80;
            assert!(b.try_open(&altered).is_err() && b.try_open(&datagram[..at]).is_err(), "{at}");
        }
        assert_eq!(b.try_open(&datagram), Ok(PING));
    }

    #[test]
    fn gossip_continues_through_a_key_rotation_but_not_with_a_foreign_key() {
        let fixture = Fixture::new(&["node-0"]);
        let [a, b, stale] = [(); 3].map(|()| node(&fixture, Mode::Enforced));
        connect(&a, &b);
        for step in [Step::Add, Step::Use, Step::Remove] {
            fixture.directory.rotate_gossip_key(step).unwrap();
            for reloaded in [&a, &b] {
                reloaded.security.reload();
                assert_eq!(b.try_open(&a.seal(address(2), PING).unwrap()), Ok(PING));
                assert_eq!(a.try_open(&b.seal(address(1), PING).unwrap()), Ok(PING));
            }
        }
        connect(&stale, &b);
        assert_eq!(b.try_open(&stale.seal(address(2), PING).unwrap()), Err(Rejected::WrongKey));
    }

    #[test]
    fn sessions_outlive_their_streams_and_are_bounded() {
        let fixture = Fixture::new(&["node-0"]);
        let [a, b] = [(); 2].map(|()| node(&fixture, Mode::Enforced));
        for _ in 0..20 {
            connect(&a, &b).cancel();
            assert_eq!(b.try_open(&a.seal(address(2), PING).unwrap()), Ok(PING));
        }
        assert_eq!(lock(&b.entries).len(), CLOSED_MAX + 1);
    }

    #[test]
    fn plaintext_is_sent_only_to_plaintext_peers_and_accepted_only_when_permissive() {
        let fixture = Fixture::new(&["node-0"]);
        let (a, b) = (node(&fixture, Mode::Permissive), node(&fixture, Mode::Enforced));
        assert_eq!(a.try_open(&PING), Ok(PING));
        assert_eq!(b.try_open(&PING), Err(Rejected::Plaintext));
        assert_eq!(a.seal(address(2), PING), None);
        a.add(session(2, None, &CancellationToken::new()));
        assert_eq!(a.seal(address(2), PING), Some(PING));
        connect(&a, &b);
        assert_eq!(b.try_open(&a.seal(address(2), PING).unwrap()), Ok(PING));
    }

    proptest! {
        #[test]
        fn the_window_accepts_each_recent_counter_exactly_once(
            counters in proptest::collection::vec(0u64..200, 0..300),
        ) {
            let (mut window, mut seen) = (ReplayWindow::default(), BTreeSet::new());
            for counter in counters {
                let is_recent = seen.last().is_none_or(|highest| counter + 64 > *highest);
                prop_assert_eq!(window.insert(counter), seen.insert(counter) && is_recent);
            }
        }
    }
}
