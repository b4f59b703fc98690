//! Dials and accepts a node's peer streams, and routes messages to them. Each stream takes these steps:
//!
//! 1. Open the TCP or TLS connection.
//! 2. Read the peer's hello, which the dialling side sends first. A secured node checks it against the certificate.
//! 3. Wait for the control core to accept or reject the hello.
//! 4. Carry messages until the stream breaks, falls silent or is drained.
//! 5. Remove its route, and report its end to the control core.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use coterie_base::metrics::Limit;
use coterie_base::{MemoryPart, NodeId, SmallMap};
use coterie_protocol::control::{ConnId, ControlInput};
use coterie_protocol::wire::Packet;
use futures_util::FutureExt as _;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use super::counters::Counters;
use super::frame::{self, FrameError};
use super::handshakes::{Handshakes, Slot};
use super::inbox::Inbox;
use super::link::{self, Ended, Link, Presented, Queued, ReadHalf, Wake, Writer};
use super::liveness::Liveness;
use super::pool::Pool;
use super::redial::{BACKOFF_MAX, BACKOFF_MIN, Redial};
use super::streams::{Pending, Streams};
use super::transport::{self, Socket, Tls};
use crate::security::Security;
use crate::security::gossip::{Session, Sessions, TlsPeer};

/// From the first byte to the control core's verdict.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, as when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long one end of a draining stream waits for the other.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Peers' certificates are checked after each reload, and this often for their expiry.
const CHECK_CERTIFICATES_EVERY: Duration = Duration::from_secs(10);

/// The resource limits of peer streams.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most incoming streams; further ones are closed at once. The same limit applies to outgoing streams.
    pub streams_max: usize,
    /// The most incoming streams in their handshake; a further one evicts an older one.
    pub strangers_max: usize,
    /// The most bytes queued on one stream; further messages are dropped.
    pub queue_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { streams_max: 1024, strangers_max: 128, queue_bytes_max: 64 << 20 }
    }
}

/// Statistics of the peer streams since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Accepted streams that are open.
    pub streams: usize,
    /// Peers that can be sent to now.
    pub peers: usize,
    /// Messages queued.
    pub sent: u64,
    /// Messages received.
    pub received: u64,
    /// Bytes read from streams.
    pub bytes_in: u64,
    /// Bytes written to streams.
    pub bytes_out: u64,
    /// Messages dropped because the peer had no open stream.
    pub dropped_no_stream: u64,
    /// Messages dropped because the queue was full.
    pub dropped_full: u64,
    /// Messages that could not be decoded.
    pub unreadable: u64,
    /// Streams that were refused, timed out or violated the protocol.
    pub refused: u64,
}

struct Inner {
    limits: Limits,
    pool: Arc<Pool>,
    /// One permit for each stream that this node may dial.
    dials: Semaphore,
    counters: Arc<Counters>,
    /// Weak, because the node owns both the inbox and the streams.
    inbox: OnceLock<Weak<dyn Inbox>>,
    runtime: tokio::runtime::Handle,
    streams: Mutex<Streams>,
    /// The stream to send on, for each peer that has one.
    routes: RwLock<SmallMap<NodeId, Arc<Link>>>,
    next_conn: AtomicU64,
    stop: CancellationToken,
    /// Present on a secured node.
    sessions: Option<Arc<Sessions>>,
    /// Asks for a check of all certificates.
    recheck: Notify,
}

/// How a stream was opened.
struct Origin {
    remote: SocketAddr,
    dialled: bool,
    /// See [`Link::closing`].
    closing: CancellationToken,
    /// See [`Presented::outdated`].
    outdated: CancellationToken,
    /// Held by an incoming stream until it is accepted.
    slot: Option<Slot>,
}

/// All streams of a node. Cheap to clone.
#[derive(Clone)]
pub struct Peers(Arc<Inner>);

impl Peers {
    /// The streams' tasks run on `runtime`, and their queues and buffers share `memory_bytes`. They use mutual TLS if
    /// `security` is given.
    pub(crate) fn new(
        limits: Limits,
        memory_bytes: usize,
        runtime: tokio::runtime::Handle,
        security: Option<Security>,
    ) -> Self {
        Self(Arc::new(Inner {
            limits,
            pool: Pool::new(memory_bytes, limits.queue_bytes_max),
            dials: Semaphore::new(limits.streams_max),
            counters: Arc::default(),
            inbox: OnceLock::new(),
            runtime,
            streams: Mutex::default(),
            routes: RwLock::default(),
            next_conn: AtomicU64::new(1),
            stop: CancellationToken::new(),
            sessions: security.map(|security| Arc::new(Sessions::new(security))),
            recheck: Notify::new(),
        }))
    }

    /// Starts accepting connections. Call it once, before [`Self::connect`].
    pub(crate) fn start(&self, listener: TcpListener, inbox: Weak<dyn Inbox>) {
        assert!(self.0.inbox.set(inbox).is_ok(), "the streams are started once");
        self.0.runtime.spawn(self.clone().listen(listener).boxed());
        if let Some(sessions) = self.sessions() {
            let watch = self.clone().watch_certificates(sessions);
            self.0.runtime.spawn(self.0.stop.clone().run_until_cancelled_owned(watch).boxed());
        }
    }

    /// The gossip sessions that the streams of a secured node establish.
    pub(crate) fn sessions(&self) -> Option<Arc<Sessions>> {
        self.0.sessions.clone()
    }

    /// Whether messages to a peer travel over TLS.
    #[cfg(test)]
    pub(crate) fn is_encrypted(&self, peer: NodeId) -> bool {
        let routes = self.0.routes.read().unwrap_or_else(PoisonError::into_inner);
        routes.get(&peer).is_some_and(|link| link.presented.is_some())
    }

    #[cfg(test)]
    pub(super) fn presents_only(
        &self,
        certificate: &[rustls::pki_types::CertificateDer<'static>],
    ) -> bool {
        let presents =
            |link: &Link| link.presented.as_ref().is_some_and(|it| it.certificate == *certificate);
        self.streams().accepted.values().all(|(_, link)| presents(link))
    }

    /// Closes all streams, and opens no more.
    pub fn stop(&self) {
        self.0.stop.cancel();
    }

    /// Keeps a stream to each of these addresses, and drops the others that were dialled.
    pub fn connect(&self, addresses: &BTreeSet<SocketAddr>) {
        let mut streams = self.streams();
        streams.dialling.retain(|address, redial| {
            let keep = addresses.contains(address);
            if !keep {
                redial.stop.cancel();
            }
            keep
        });
        for address in addresses {
            if !streams.dialling.contains_key(address) {
                let redial = Redial::new(self.0.stop.child_token());
                streams.dialling.insert(*address, redial.clone());
                self.0.runtime.spawn(self.clone().redial(*address, redial).boxed());
            }
        }
    }

    /// Accepts a stream's hello as that of `peer`. Messages can be sent on the stream from now on.
    pub fn accept(&self, conn: ConnId, peer: NodeId) {
        let mut streams = self.streams();
        let Some(Pending { link, session, verdict }) = streams.pending.remove(&conn) else {
            return;
        };
        streams.accept(peer, link);
        self.route(&streams, peer);
        // After the route has moved, so that no message is queued on a stream whose writer has finished.
        streams.drain_outdated(peer);
        if let Some((sessions, session)) = self.0.sessions.as_ref().zip(session) {
            sessions.add(session);
        }
        // If the stream's task has ended, its `Forget` guard removes the stream again.
        let _ = verdict.send(Ok(peer));
    }

    /// Refuses a stream's hello, or closes an accepted stream.
    pub fn reject(&self, conn: ConnId, reason: String) {
        let mut streams = self.streams();
        if let Some(pending) = streams.pending.remove(&conn) {
            let _ = pending.verdict.send(Err(reason));
        } else if let Some((peer, link)) = streams.accepted.get(&conn) {
            let (peer, link) = (*peer, link.clone());
            drop(streams);
            let peer = self.inbox().map_or_else(|| peer.to_string(), |inbox| inbox.name(peer));
            // "later" asks the peer to reconnect, which is routine.
            if reason.starts_with("later:") {
                tracing::debug!(peer, remote = %link.remote, "closing a peer connection: {reason}");
            } else {
                tracing::warn!(peer, remote = %link.remote, "closing a peer connection: {reason}");
            }
            link.closing.cancel();
        }
    }

    /// Queues a message for a peer. If this returns a `Wake`, nothing is written until the caller uses it.
    pub(crate) fn send(&self, to: NodeId, packet: &Packet) -> Option<Wake> {
        let routes = self.0.routes.read().unwrap_or_else(PoisonError::into_inner);
        let counters = &self.0.counters;
        let count = match routes.get(&to).map(|link| link.send(packet)) {
            Some(Queued::First(wake)) => {
                counters.sent.fetch_add(1, Ordering::Relaxed);
                return Some(wake);
            }
            Some(Queued::Another) => &counters.sent,
            Some(Queued::Dropped) => &counters.dropped_full,
            None => &counters.dropped_no_stream,
        };
        count.fetch_add(1, Ordering::Relaxed);
        None
    }

    /// The current statistics.
    #[must_use]
    pub fn report(&self) -> Report {
        let streams = self.streams().accepted.len();
        let peers = self.0.routes.read().unwrap_or_else(PoisonError::into_inner).len();
        let counters = &self.0.counters;
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Report {
            streams,
            peers,
            sent: of(&counters.sent),
            received: of(&counters.received),
            bytes_in: of(&counters.bytes_in),
            bytes_out: of(&counters.bytes_out),
            dropped_no_stream: of(&counters.dropped_no_stream),
            dropped_full: of(&counters.dropped_full),
            unreadable: of(&counters.unreadable),
            refused: of(&counters.refused),
        }
    }

    pub(crate) fn memory(&self) -> MemoryPart {
        self.0.pool.memory()
    }

    fn security(&self) -> Option<&Security> {
        self.0.sessions.as_deref().map(Sessions::security)
    }

    fn inbox(&self) -> Option<Arc<dyn Inbox>> {
        self.0.inbox.get()?.upgrade()
    }

    fn tell(&self, input: ControlInput) {
        if let Some(inbox) = self.inbox() {
            inbox.control(input);
        }
    }

    /// Counts and logs the end of a stream. A refusal is logged only at debug level, because the control core reports
    /// it.
    fn ended(&self, remote: SocketAddr, peer: Option<NodeId>, ended: &Ended) {
        let counters = &self.0.counters;
        match ended {
            Ended::Unreachable => return,
            Ended::Tls(_) | Ended::Unauthenticated(_) if peer.is_none() => {
                counters.refused.fetch_add(1, Ordering::Relaxed);
                let cause = format!("{} {ended}", remote.ip());
                if let Some(others) = counters.quiet_security.allow(&cause) {
                    tracing::warn!(%remote, others, "cannot authenticate a peer connection: {ended}");
                }
                return;
            }
            Ended::Here | Ended::Closed | Ended::Io(_) => {
                tracing::debug!(%remote, "a peer connection ended: {ended}");
                return;
            }
            Ended::Refused(_) | Ended::Rejected(_) | Ended::TooMany => {
                counters.refused.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(%remote, "a peer connection was not accepted: {ended}");
                return;
            }
            Ended::Frame(_)
            | Ended::Slow(_)
            | Ended::Impostor(_)
            | Ended::Silent
            | Ended::Tls(_)
            | Ended::Unauthenticated(_) => {}
        }
        counters.refused.fetch_add(1, Ordering::Relaxed);
        let Some(peer) = peer else {
            if let Some(others) = counters.quiet_strangers.allow() {
                tracing::warn!(%remote, others, "closed a connection on the internal port: {ended}");
            }
            return;
        };
        if let Some(others) = counters.quiet_ended.allow(peer) {
            let peer = self.inbox().map_or_else(|| peer.to_string(), |inbox| inbox.name(peer));
            tracing::warn!(peer, %remote, others, "closed the connection to a peer: {ended}");
        }
    }

    /// Keeps a stream to `address` until it is told to stop.
    async fn redial(self, address: SocketAddr, redial: Redial) {
        let (stop, mut backoff) = (&redial.stop, BACKOFF_MIN);
        while !stop.is_cancelled() {
            let outdated = CancellationToken::new();
            let (closing, slot) = (stop.child_token(), None);
            let origin = Origin {
                remote: address,
                dialled: true,
                closing,
                outdated: outdated.clone(),
                slot,
            };
            let mut stream = Box::pin(self.clone().dial(origin));
            let outcome = tokio::select! {
                () = stop.cancelled() => return,
                () = outdated.cancelled() => {
                    // The stream carries messages until its replacement is accepted.
                    self.0.runtime.spawn(stream.boxed());
                    backoff = BACKOFF_MIN;
                    continue;
                }
                outcome = &mut stream => outcome,
            };
            match outcome {
                // The peer was accepted, so the next dial is a first attempt again.
                (Some(_), _) => backoff = BACKOFF_MIN,
                (None, Ended::Refused(_) | Ended::Rejected(_)) => {}
                // No node answered. A refusal does not count as a failure, because it may come from a live node.
                _ => self.tell(ControlInput::DialFailed(address)),
            }
            redial.pause(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Connects and runs one stream.
    async fn dial(self, origin: Origin) -> (Option<NodeId>, Ended) {
        if self.0.dials.available_permits() == 0 {
            Limit::PeerConnections.reached(self.0.limits.streams_max);
        }
        // It waits instead of failing, which would tell the control core that nobody is there.
        let _permit = self.0.dials.acquire().await;
        let opening = transport::dial(origin.remote, self.security());
        self.serve(opening, origin).await
    }

    /// Closes streams whose peers are no longer trusted, and replaces those that were opened with
    /// an earlier certificate of this node.
    async fn watch_certificates(self, sessions: Arc<Sessions>) {
        let mut changes = sessions.security().changes();
        loop {
            let snapshot = sessions.security().current();
            for (_, link) in self.streams().accepted.values() {
                if let Some(presented) = &link.presented
                    && presented.certificate != *snapshot.certificate()
                {
                    presented.outdated.cancel();
                }
            }
            sessions.check_certificates().await;
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = self.0.recheck.notified() => {}
                () = tokio::time::sleep(CHECK_CERTIFICATES_EVERY) => {}
            }
        }
    }

    /// Accepts connections until the node stops.
    async fn listen(self, listener: TcpListener) {
        let streams = Arc::new(Semaphore::new(self.0.limits.streams_max));
        let mut handshakes = Handshakes::new(self.0.limits.strangers_max);
        loop {
            let accepted = tokio::select! {
                () = self.0.stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            let (socket, remote) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    if !Limit::report_if_out_of_files(&error)
                        && let Some(others) = self.0.counters.quiet_strangers.allow()
                    {
                        tracing::warn!(%error, others, "failed to accept a connection on the internal port");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Ok(stream) = streams.clone().try_acquire_owned() else {
                Limit::PeerConnections.reached(self.0.limits.streams_max);
                self.ended(remote, None, &Ended::TooMany);
                continue;
            };
            if let Some(evicted) = handshakes.make_room().await {
                self.ended(evicted, None, &Ended::TooMany);
            }
            let (closing, outdated) = (self.0.stop.child_token(), CancellationToken::new());
            let slot = Some(handshakes.add(remote, closing.clone()));
            let origin = Origin { remote, dialled: false, closing, outdated, slot };
            let peers = self.clone();
            let task = async move {
                peers.serve(transport::accept(socket, peers.security()), origin).await;
                drop(stream);
            };
            self.0.runtime.spawn(task.boxed());
        }
    }

    /// Opens a stream, runs it, and reports its end.
    async fn serve(
        &self,
        opening: impl Future<Output = Result<Socket, Ended>>,
        origin: Origin,
    ) -> (Option<NodeId>, Ended) {
        let (remote, _close) = (origin.remote, origin.closing.clone().drop_guard());
        let opened = origin.closing.run_until_cancelled(Box::pin(opening)).await;
        let (peer, ended) = match opened.unwrap_or(Err(Ended::Here)) {
            Ok(socket) => self.run(socket, origin).await,
            Err(ended) => (None, ended),
        };
        self.ended(remote, peer, &ended);
        (peer, ended)
    }

    /// Runs a stream until it ends. Also returns its peer, if the hello was accepted.
    async fn run(&self, socket: Socket, origin: Origin) -> (Option<NodeId>, Ended) {
        let Some(inbox) = self.inbox() else {
            return (None, Ended::Here);
        };
        let Socket { read, mut write, tls } = socket;
        let Origin { remote, dialled, closing, outdated, slot } = origin;
        let (presented, tls) =
            tls.map(|Tls { own, peer }| (Presented { certificate: own, outdated }, peer)).unzip();
        let id = ConnId(self.0.next_conn.fetch_add(1, Ordering::Relaxed));
        let account = self.0.pool.open();
        let liveness = Liveness::new();
        let link = Arc::new(Link::new(id, remote, dialled, account, closing, presented, liveness));
        let mut read = ReadHalf::new(read);
        let forget = Forget { peers: self, link: &link };
        if dialled {
            inbox.control(ControlInput::Dialled(id, remote));
        }
        let shaken = self.shake_hands(&link, tls, &mut read, &mut write, inbox.as_ref());
        let peer = match shaken.await {
            Ok(peer) => peer,
            Err(ended) => {
                // A refusal affects the control core, so it needs authentication like a hello.
                if !self.forbids(&link) {
                    pass_on_refusal(inbox.as_ref(), id, &ended);
                }
                return (None, ended);
            }
        };
        drop(slot);
        let writing = link::write_all(link.clone(), write, self.0.counters.clone());
        let mut writer = self.0.runtime.spawn(writing.boxed());
        let reading = read.messages(&link, peer, inbox.as_ref(), &self.0.counters);
        // After a drain has ended the writer, the peer gets some time to send the rest and close its side.
        let drained = async {
            let _ = (&mut writer).await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        let ended = tokio::select! {
            biased;
            () = link.closing.cancelled() => link.why_closed(),
            ended = reading => ended,
            () = drained => Ended::Here,
        };
        pass_on_refusal(inbox.as_ref(), id, &ended);
        if matches!(ended, Ended::Silent) {
            // The peer's idle streams would each take another message and another timeout.
            self.streams().close_quiet(peer, |_| true);
        }
        // The route goes before the writer drains, so that new messages use another stream.
        drop(forget);
        // A peer closes a TLS stream cleanly only to drain it, and then still reads.
        if matches!(ended, Ended::Closed) && link.presented.is_some() {
            link.drain();
        } else {
            link.closing.cancel();
        }
        // The socket closes when its writer ends.
        if !writer.is_finished() {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, writer).await;
        }
        (Some(peer), ended)
    }

    /// Whether a stream is plaintext although security is enforced.
    fn forbids(&self, link: &Link) -> bool {
        link.presented.is_none() && self.security().is_some_and(Security::is_enforced)
    }

    /// On a secured node, checks that the peer is the node that its hello names.
    fn authenticate(
        &self,
        link: &Link,
        tls: Option<TlsPeer>,
        hello: Bytes,
        inbox: &dyn Inbox,
    ) -> Result<Option<Session>, String> {
        let Some(security) = self.security() else { return Ok(None) };
        if self.forbids(link) {
            return Err("plaintext is refused because security.mode is enforced: configure \
                        [security] on the connecting node"
                .to_owned());
        }
        let sender = inbox.sender(hello);
        let (peer, address) =
            sender.map_err(|error| format!("cannot decode its hello: {error}"))?;
        if let Some(tls) = &tls {
            let checked = security.current().check_peer(&tls.chain, peer.as_str());
            checked.map_err(|error| format!("the certificate of {peer} is rejected: {error}"))?;
        }
        let (dialled, closing) = (link.dialled, link.closing.clone());
        Ok(Some(Session { peer, address, dialled, closing, tls }))
    }

    /// Exchanges hellos, and waits for the control core's verdict on the peer's.
    async fn shake_hands(
        &self,
        link: &Arc<Link>,
        tls: Option<TlsPeer>,
        read: &mut ReadHalf,
        write: &mut Writer,
        inbox: &dyn Inbox,
    ) -> Result<NodeId, Ended> {
        let before = self.security().map(Security::current);
        let shaking = async {
            if link.dialled {
                let mut hello = BytesMut::new();
                frame::encode_hello(&mut hello, &inbox.hello());
                link::write(write, &hello).await?;
            }
            let hello = read.hello().await?;
            // Before the control core sees the hello, because it trusts the name in it.
            let session = self.authenticate(link, tls, hello.clone(), inbox);
            let session = session.map_err(Ended::Unauthenticated)?;
            if !link.dialled {
                // Queued before a route exists, so it precedes all messages. It is sent only if the peer is accepted.
                link.greet(&inbox.hello());
            }
            let (verdict, answer) = oneshot::channel();
            let pending = Pending { link: link.clone(), session, verdict };
            // Registered before the core is told, or its verdict could find no stream and be lost.
            self.streams().pending.insert(link.id, pending);
            inbox.control(ControlInput::Hello(link.id, link.remote, hello.clone()));
            let peer = answer.await.map_err(|_| Ended::Here)?.map_err(Ended::Rejected)?;
            if !link.dialled
                && let Ok((_, address)) = inbox.sender(hello)
                && let Some(redial) = self.streams().dialling.get(&address)
            {
                redial.on_called();
            }
            Ok(peer)
        };
        let result = tokio::select! {
            () = link.closing.cancelled() => Err(Ended::Here),
            result = tokio::time::timeout(HELLO_TIMEOUT, shaking) => {
                result.unwrap_or(Err(Ended::Slow(HELLO_TIMEOUT)))
            }
        };
        if let Err(ended) = &result {
            farewell(link.dialled, ended, write).await;
        } else if let Some((before, security)) = before.zip(self.security()) {
            // The check that follows a reload misses a stream that is still in its handshake.
            let now = security.current();
            let is_outdated = |presented: &Presented| presented.certificate != *now.certificate();
            if !Arc::ptr_eq(&before, &now) || link.presented.as_ref().is_some_and(is_outdated) {
                self.0.recheck.notify_one();
            }
        }
        result
    }

    fn streams(&self) -> MutexGuard<'_, Streams> {
        self.0.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn route(&self, streams: &Streams, peer: NodeId) {
        let mut routes = self.0.routes.write().unwrap_or_else(PoisonError::into_inner);
        match streams.best(peer) {
            Some(link) => routes.insert(peer, link),
            None => routes.remove(&peer),
        };
    }
}

/// Removes a stream and reports its end to the control core, even if its task is cancelled.
struct Forget<'a> {
    peers: &'a Peers,
    link: &'a Arc<Link>,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        let mut streams = self.peers.streams();
        // The control core may still accept a hello that has timed out.
        let was_pending = streams.pending.remove(&self.link.id).is_some();
        let accepted = streams.accepted.remove(&self.link.id);
        if let Some((peer, _)) = &accepted {
            self.peers.route(&streams, *peer);
        }
        drop(streams);
        if self.link.dialled || was_pending || accepted.is_some() {
            self.peers.tell(ControlInput::Broken(self.link.id));
        }
    }
}

/// Forwards a peer's refusal to the control core, which decides what it means.
fn pass_on_refusal(inbox: &dyn Inbox, id: ConnId, ended: &Ended) {
    if let Ended::Refused(reason) = ended {
        inbox.control(ControlInput::Rejected(id, reason.clone()));
    }
}

/// Sends the reason for a failed handshake, unless the peer cannot read it or already knows it.
async fn farewell(dialled: bool, ended: &Ended, write: &mut Writer) {
    let foreign = matches!(ended, Ended::Frame(FrameError::Foreign(_)));
    if foreign
        || matches!(
            ended,
            Ended::Closed | Ended::Here | Ended::Io(_) | Ended::Tls(_) | Ended::Refused(_)
        )
    {
        return;
    }
    // The peer's control core reads the word before the colon as a rejection code, and "stranger" is one of those.
    let reason = match ended {
        Ended::Rejected(reason) => reason.clone(),
        Ended::Unauthenticated(reason) => format!("stranger: {reason}"),
        other => other.to_string(),
    };
    let mut bytes = BytesMut::new();
    if dialled {
        frame::encode_reject(&mut bytes, &reason);
    } else {
        frame::encode_first_reject(&mut bytes, &reason);
    }
    let _ = tokio::time::timeout(Duration::from_secs(1), link::write(write, &bytes)).await;
}
