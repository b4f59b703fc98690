//! One stream to or from a peer: its queue, its writer, its reader.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use coterie_base::NodeId;
use coterie_base::metrics::Limit;
use coterie_base::sync::lock;
use coterie_client::security;
use coterie_protocol::control::ConnId;
use coterie_protocol::wire::Packet;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::CancellationToken;

use super::busy::BusyTime;
use super::counters::Counters;
use super::frame::{self, Decoder, Frame, FrameError};
use super::inbox::Inbox;
use super::liveness::{Liveness, SILENCE_MAX};
use super::pool::Account;
use super::queue::Queue;

/// How often a blocked write checks that the peer still responds.
const BLOCKED_CHECK_EVERY: Duration = Duration::from_secs(1);
/// A peer's reason for a refusal is truncated to this length.
const REASON_BYTES_MAX: usize = 4096;

pub(super) type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Why a stream has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    /// The peer has closed it.
    #[error("the peer closed the connection")]
    Closed,
    /// This side has closed it.
    #[error("closed by this node")]
    Here,
    /// The socket failed.
    #[error(transparent)]
    Io(std::io::Error),
    /// No TCP connection was made.
    #[error("the address is unreachable")]
    Unreachable,
    /// TLS failed, and why.
    #[error("TLS failed: {0}")]
    Tls(String),
    /// The peer has not proved that it is the node that its hello names, and why.
    #[error("{0}")]
    Unauthenticated(String),
    /// The peer broke the rules of the framing.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer refused the stream, and why.
    #[error("refused by the peer: {0}")]
    Refused(String),
    /// This node refused the stream, and why.
    #[error("refused: {0}")]
    Rejected(String),
    /// The connection limit is reached.
    #[error("too many connections")]
    TooMany,
    /// No hello came, or no verdict on it.
    #[error("no hello within {0:?}")]
    Slow(Duration),
    /// A message names another sender than the hello did.
    #[error("a message claims to be from {0}, which is not the peer of this connection")]
    Impostor(NodeId),
    /// A message was not acknowledged in time.
    #[error("the peer did not respond for {SILENCE_MAX:?}")]
    Silent,
}

impl From<std::io::Error> for Ended {
    fn from(error: std::io::Error) -> Self {
        match security::tls_error(&error) {
            Some(cause) => Self::Tls(security::describe(cause)),
            None => Self::Io(error),
        }
    }
}

/// The certificate that this node presented on a stream.
#[derive(Debug)]
pub(super) struct Presented {
    pub(super) certificate: Vec<CertificateDer<'static>>,
    /// Cancelled when the node has loaded another certificate.
    pub(super) outdated: CancellationToken,
}

/// The state of a stream that its reader, its writer and the senders share.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: ConnId,
    pub(super) remote: SocketAddr,
    /// Whether this side has dialled.
    pub(super) dialled: bool,
    /// Ends the stream's tasks.
    pub(super) closing: CancellationToken,
    /// `None` if the stream is plaintext.
    pub(super) presented: Option<Presented>,
    queue: Mutex<Queue>,
    account: Account,
    ready: Notify,
    /// Whether a message has joined another in the queue since the writer was last woken. The writer then waits for
    /// more. This is unrelated to `Frame::Busy`.
    is_busy: AtomicBool,
    /// How long the reader has waited for the rest of the peer's messages. The writer reports it to the peer as
    /// [`Frame::Busy`], unless it is zero.
    unreported_micros: AtomicU32,
    pub(super) liveness: Liveness,
    /// Whether the stream was closed because the peer did not answer.
    silent: AtomicBool,
    /// Whether the writer is to end once the queue is empty.
    draining: AtomicBool,
}

/// Wakes the writer of a stream whose queue was empty. Many messages need one wake-up: keep this
/// until a batch is complete.
#[derive(Debug)]
#[must_use = "nothing is written until the writer is woken"]
pub struct Wake(Arc<Link>);

impl Wake {
    /// Wakes the writer.
    pub fn wake(self) {
        self.0.ready.notify_one();
    }
}

/// What became of a message that was to be sent.
pub(super) enum Queued {
    /// The queue was empty: its writer must be woken.
    First(Wake),
    /// Its writer has been woken before.
    Another,
    /// The queue is full, or the message too long.
    Dropped,
}

impl Link {
    pub(super) fn new(
        id: ConnId,
        remote: SocketAddr,
        dialled: bool,
        account: Account,
        closing: CancellationToken,
        presented: Option<Presented>,
        liveness: Liveness,
    ) -> Self {
        Self {
            id,
            remote,
            dialled,
            closing,
            presented,
            queue: Mutex::default(),
            account,
            ready: Notify::new(),
            is_busy: AtomicBool::new(false),
            unreported_micros: AtomicU32::new(0),
            liveness,
            silent: AtomicBool::new(false),
            draining: AtomicBool::new(false),
        }
    }

    /// Whether the stream was opened with a certificate that this node no longer uses.
    pub(super) fn is_outdated(&self) -> bool {
        self.presented.as_ref().is_some_and(|presented| presented.outdated.is_cancelled())
    }

    /// Makes the writer send what is queued, and then close its direction of the stream.
    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
        self.ready.notify_one();
    }

    /// Queues the hello. Call it before any message can be queued.
    pub(super) fn greet(&self, hello: &[u8]) {
        self.enqueue(|queue| frame::encode_hello(queue.frames(), hello));
    }

    /// Encodes a message straight into the queue.
    pub(super) fn send(self: &Arc<Self>, packet: &Packet) -> Queued {
        if let Some(bound) = self.account.reached_bound() {
            Limit::PeerQueue.reached(bound);
            return Queued::Dropped;
        }
        let (was_empty, pushed) = self.enqueue(|queue| (queue.size() == 0, queue.push(packet)));
        match pushed {
            Ok(()) if was_empty => Queued::First(Wake(self.clone())),
            Ok(()) => {
                self.is_busy.store(true, Ordering::Relaxed);
                Queued::Another
            }
            Err(too_large) => {
                tracing::warn!(peer = %self.remote, %too_large, "a message was not sent");
                Queued::Dropped
            }
        }
    }

    /// Changes the queue, and accounts for the difference in its size.
    fn enqueue<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = lock(&self.queue);
        let before = queue.size();
        let result = change(&mut queue);
        match queue.size().checked_sub(before) {
            Some(added) => self.account.add(added),
            None => self.account.remove(before - queue.size()),
        }
        result
    }

    /// Swaps the queue with `batch`, which must be empty. The batch leaves the account, or one large
    /// value would have every other message dropped while it is sent.
    fn take_queue(&self, batch: &mut BytesMut) {
        self.enqueue(|queue| std::mem::swap(queue.frames(), batch));
    }

    /// Lets the other ready tasks queue their messages first. A runtime with one thread does that by
    /// itself, whereas one with several runs a woken task next. A lone message does not wait.
    async fn let_batch_grow(&self) {
        if self.is_busy.swap(false, Ordering::Relaxed)
            && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
        {
            tokio::task::yield_now().await;
        }
    }

    /// Waits until a ping or an answer may be due.
    async fn await_deadline(&self, mut timer: Pin<&mut Sleep>) {
        let Some(deadline) = self.liveness.next_deadline() else {
            return std::future::pending().await;
        };
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.await;
    }

    /// Closes the stream if the peer has not answered in time, and returns whether it did.
    fn close_if_dead(&self) -> bool {
        let is_dead = self.liveness.is_dead();
        if is_dead {
            self.silent.store(true, Ordering::Relaxed);
            self.closing.cancel();
        }
        is_dead
    }

    /// How this side came to close the stream.
    pub(super) fn why_closed(&self) -> Ended {
        if self.silent.load(Ordering::Relaxed) { Ended::Silent } else { Ended::Here }
    }
}

/// Writes what is queued until the stream ends, and pings. Closes the link when it fails.
pub(super) async fn write_all(link: Arc<Link>, mut socket: Writer, counters: Arc<Counters>) {
    let mut timer = std::pin::pin!(tokio::time::sleep(SILENCE_MAX));
    let mut batch = BytesMut::new();
    loop {
        batch.clear();
        if batch.capacity() > link.account.kept_bytes() {
            batch = BytesMut::new();
        }
        // Read before the queue, so that no message that was queued earlier is left behind.
        let is_draining = link.draining.load(Ordering::Acquire);
        link.take_queue(&mut batch);
        if batch.is_empty() && is_draining {
            let shutdown = tokio::time::timeout(SILENCE_MAX, socket.shutdown());
            link.closing.run_until_cancelled(shutdown).await;
            return;
        }
        // Decided before a busy report or a ping is added, because the peer acknowledges only messages.
        let is_message = !batch.is_empty();
        if link.unreported_micros.load(Ordering::Relaxed) > 0 {
            frame::encode_busy(&mut batch, link.unreported_micros.swap(0, Ordering::Relaxed));
        }
        if batch.is_empty() {
            tokio::select! {
                biased;
                () = link.closing.cancelled() => return,
                () = link.ready.notified() => {
                    link.let_batch_grow().await;
                    continue;
                }
                () = link.await_deadline(timer.as_mut()) => {}
            }
            // After a close, the next pass sees the cancellation and returns.
            if link.close_if_dead() || !link.liveness.is_ping_due() {
                continue;
            }
            frame::encode_ping(&mut batch);
        }
        link.liveness.on_write(is_message);
        counters.bytes_out.fetch_add(batch.len() as u64, Ordering::Relaxed);
        let writing = write(&mut socket, &batch);
        tokio::pin!(writing);
        loop {
            tokio::select! {
                biased;
                result = &mut writing => {
                    if result.is_err() {
                        return link.closing.cancel();
                    }
                    break;
                }
                () = link.closing.cancelled() => return,
                () = tokio::time::sleep(BLOCKED_CHECK_EVERY) => {
                    link.close_if_dead();
                    // A ping blocks only behind messages, so an answer is due in any case.
                    link.liveness.on_write(true);
                }
            }
        }
    }
}

/// Writes all bytes. TLS keeps what the socket does not take at once until it is flushed.
pub(super) async fn write(socket: &mut Writer, bytes: &[u8]) -> std::io::Result<()> {
    socket.write_all(bytes).await?;
    socket.flush().await
}

/// Reads one direction of a stream.
pub(super) struct ReadHalf {
    socket: Reader,
    read: BytesMut,
    decoder: Decoder,
    busy: BusyTime,
}

impl ReadHalf {
    pub(super) fn new(socket: Reader) -> Self {
        Self {
            socket,
            read: BytesMut::new(),
            decoder: Decoder::default(),
            busy: BusyTime::default(),
        }
    }

    /// The first frame, which must be a hello.
    pub(super) async fn hello(&mut self) -> Result<Bytes, Ended> {
        loop {
            match self.decoder.next(&mut self.read)? {
                Some(Frame::Hello(hello)) => return Ok(hello),
                Some(Frame::Reject(reason)) => return Err(refused(&reason)),
                Some(Frame::Ping | Frame::Busy(_) | Frame::Message(_)) => {
                    return Err(FrameError::OutOfPlace("the first frame is not a hello").into());
                }
                None => self.more().await?,
            }
        }
    }

    /// Delivers the messages of an accepted peer to the inbox until the stream ends.
    pub(super) async fn messages(
        &mut self,
        link: &Link,
        peer: NodeId,
        inbox: &dyn Inbox,
        counters: &Counters,
    ) -> Ended {
        self.decoder.trust();
        let mut batch = Vec::new();
        loop {
            let result = self.batch(peer, &mut batch, inbox, counters);
            // Bytes that complete no frame belong to a long message, which needs acknowledgements too.
            let is_ping = matches!(result, Ok(true)) && batch.is_empty();
            if link.liveness.on_read(!is_ping) {
                link.ready.notify_one();
            }
            counters.received.fetch_add(batch.len() as u64, Ordering::Relaxed);
            if !batch.is_empty() {
                inbox.packets(peer, &mut batch);
                batch.clear();
            }
            if let Err(ended) = result {
                return ended;
            }
            let before = self.read.len();
            let waits_since = self.decoder.is_incomplete(&self.read).then(Instant::now);
            if let Err(ended) = self.more().await {
                return ended;
            }
            if let Some(micros) = waits_since.and_then(|since| self.busy.add(since, Instant::now()))
            {
                link.unreported_micros.fetch_add(micros, Ordering::Relaxed);
                link.ready.notify_one();
                inbox.link_busy(peer, micros.into());
            }
            let read = self.read.len() - before;
            counters.bytes_in.fetch_add(read as u64, Ordering::Relaxed);
        }
    }

    /// Decodes all buffered frames, and returns whether the last was a ping. Messages before an error stay in `batch`.
    fn batch(
        &mut self,
        peer: NodeId,
        batch: &mut Vec<Packet>,
        inbox: &dyn Inbox,
        counters: &Counters,
    ) -> Result<bool, Ended> {
        let mut is_ping = false;
        while let Some(frame) = self.decoder.next(&mut self.read)? {
            is_ping = matches!(frame, Frame::Ping | Frame::Busy(_)) && self.read.is_empty();
            let message = match frame {
                Frame::Message(message) => message,
                Frame::Ping => continue,
                Frame::Busy(micros) => {
                    inbox.link_busy(peer, micros.into());
                    continue;
                }
                Frame::Reject(reason) => return Err(refused(&reason)),
                Frame::Hello(_) => return Err(FrameError::OutOfPlace("a second hello").into()),
            };
            let first = batch.len();
            // Only the hello was verified, so the peer must not speak for another node. All packets of a frame share
            // one header.
            match Packet::decode_all(message, batch).map(|()| batch[first].header.from) {
                Ok(from) if from == peer => {}
                Ok(from) => {
                    batch.truncate(first);
                    return Err(Ended::Impostor(from));
                }
                // The framing is intact, so only this frame is dropped and the stream stays open.
                Err(error) => {
                    batch.truncate(first);
                    counters.unreadable(inbox, peer, &error);
                }
            }
        }
        Ok(is_ping)
    }

    async fn more(&mut self) -> Result<(), Ended> {
        self.decoder.reserve(&mut self.read);
        match self.socket.read_buf(&mut self.read).await? {
            0 => Err(Ended::Closed),
            _ => Ok(()),
        }
    }
}

fn refused(reason: &[u8]) -> Ended {
    let reason = String::from_utf8_lossy(&reason[..reason.len().min(REASON_BYTES_MAX)]);
    // The reason comes from the network and is logged, so control characters are removed.
    Ended::Refused(reason.chars().filter(|c| !c.is_control()).collect())
}
