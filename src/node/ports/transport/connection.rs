//! Accepts client connections up to a port's limit, and closes those that stay silent or whose client has vanished.

use std::future::Future;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use coterie_base::metrics::Limit;
use coterie_base::metrics::quiet::Quiet;
use coterie_client::security;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::coop;
use tokio::time::{Instant, Sleep, sleep};
use tokio_stream::Stream;
use tonic::transport::server::Connected;

use super::capacity::Capacity;
use super::empty_frames::PREFACE_BYTES;
use super::stream::Transport;
use super::vanished::{Lookout, Watched};
use crate::peers::keepalive;
use crate::ports::admission::memory::Pool;
use crate::ports::admission::remote::Remote;
use crate::ports::admission::strangers::Strangers;
use crate::ports::admission::usage::Usage;
use crate::security::{Port, Security};

/// Without a pause after a failed accept, the loop would spin while the process is out of file descriptors.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);
/// How often a new connection looks for room while others are being evicted.
const PAUSE_FOR_ROOM: Duration = Duration::from_millis(1);

/// A gRPC or HTTP client that accepts no data for this long is disconnected.
const DELIVERY_WITHIN: Duration = Duration::from_secs(30);

/// A read costs one unit of tokio's cooperative budget for this many bytes. A task has 128 units, so
/// a connection reads about 128 KiB before the calls that it has received get to run.
///
/// After a stall, the socket can hold tens of thousands of calls that have timed out. If h2 parsed
/// them all at once, it would close the connection for too many resets or small DATA frames.
const BYTES_PER_BUDGET_UNIT: usize = 1 << 10;

/// A port's listener. It closes connections beyond the limit at once, so that their clients try another node.
pub(crate) struct Incoming {
    listener: TcpListener,
    capacity: Arc<Capacity>,
    pool: Arc<Pool>,
    patience: Patience,
    /// Only with [`Patience::Endless`].
    lookout: Option<Arc<Lookout>>,
    pause: Option<Pin<Box<Sleep>>>,
    quiet: Quiet,
    security: Option<(Security, Port)>,
    /// Only on a secured client port. The admin port evicts connections itself.
    strangers: Option<Strangers>,
    /// A connection that was accepted and waits for room.
    waiting: Option<(TcpStream, SocketAddr)>,
    /// Sent to a connection beyond the limit, before it is closed.
    refusal: &'static [u8],
}

/// How long a client may send nothing before its connection is closed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Patience {
    /// The HTTP/2 preface must arrive within this time. After that, there is no limit.
    FirstWord(Duration),
    /// An idle timeout, which every read restarts.
    EveryWord(Duration),
    /// No limit. A live client may also leave its replies unread for any time.
    Endless,
}

/// An accepted connection. It counts toward the port's limit until it is dropped.
pub(crate) struct Connection {
    transport: Transport,
    patience: Patience,
    /// The bytes received, counted only until the HTTP/2 preface is complete.
    said: usize,
    /// The timer of `patience`, while one applies.
    silence: Option<Pin<Box<Sleep>>>,
    usage: Arc<Usage>,
    _room: OwnedSemaphorePermit,
    _watched: Option<Watched>,
}

impl Incoming {
    /// Must be called within a tokio runtime.
    pub(crate) fn new(
        listener: TcpListener,
        capacity: Arc<Capacity>,
        pool: Arc<Pool>,
        patience: Patience,
    ) -> Self {
        Self {
            listener,
            capacity,
            pool,
            patience,
            lookout: matches!(patience, Patience::Endless).then(Lookout::start),
            pause: None,
            quiet: Quiet::new(),
            security: None,
            strangers: None,
            waiting: None,
            refusal: b"",
        }
    }

    pub(crate) fn refusing_with(self, refusal: &'static [u8]) -> Self {
        Self { refusal, ..self }
    }

    /// Accepts TLS, if `security` is given.
    pub(crate) fn secured(mut self, security: Option<Security>, port: Port) -> Self {
        if security.is_some() && matches!(port, Port::Client | Port::Redis) {
            self.strangers = Some(Strangers::new(self.capacity.connections_max()));
        }
        self.security = security.map(|security| (security, port));
        self
    }

    fn connection(
        &mut self,
        stream: TcpStream,
        from: SocketAddr,
        room: OwnedSemaphorePermit,
    ) -> Connection {
        // Nagle's algorithm would delay small responses. A failure here costs only latency.
        let _ = stream.set_nodelay(true);
        let remote = Remote::new(from);
        let watched = self.detect_vanishing(&stream, &remote);
        if let Some(strangers) = &mut self.strangers {
            strangers.add(&remote);
        }
        let transport = match self.security.clone() {
            Some((security, port)) => Transport::secured(stream, security, port, remote.clone()),
            None => Transport::plain(stream, remote.clone()),
        };
        let silence = match self.patience {
            Patience::FirstWord(within) | Patience::EveryWord(within) => {
                Some(Box::pin(sleep(within)))
            }
            Patience::Endless => None,
        };
        Connection {
            transport,
            patience: self.patience,
            said: 0,
            silence,
            usage: Usage::new(remote, &self.pool),
            _room: room,
            _watched: watched,
        }
    }

    /// Errors are ignored, because the socket options fail only on a connection that has already ended.
    fn detect_vanishing(&self, stream: &TcpStream, remote: &Arc<Remote>) -> Option<Watched> {
        let _ = keepalive::probe_when_idle(stream);
        let Some(lookout) = &self.lookout else {
            let _ = keepalive::limit_delivery(stream, DELIVERY_WITHIN);
            return None;
        };
        lookout.watch(stream, remote.clone())
    }

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<(Connection, SocketAddr)> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            let accepted = match self.waiting.take() {
                Some(waiting) => Ok(waiting),
                None => ready!(self.listener.poll_accept(cx)),
            };
            match accepted {
                Ok((stream, from)) => {
                    let is_full = self.capacity.is_full();
                    if self.strangers.as_mut().is_some_and(|it| it.make_room(is_full)) {
                        self.waiting = Some((stream, from));
                        self.pause = Some(Box::pin(sleep(PAUSE_FOR_ROOM)));
                        continue;
                    }
                    if let Some(room) = self.capacity.admit() {
                        return Poll::Ready((self.connection(stream, from, room), from));
                    }
                    let _ = stream.into_std().and_then(|mut it| it.write_all(self.refusal));
                    tracing::debug!(%from, "closed a connection: too many connections");
                }
                Err(error) => {
                    if !Limit::report_if_out_of_files(&error)
                        && let Some(suppressed) = self.quiet.allow()
                    {
                        tracing::warn!(%error, suppressed, "failed to accept a connection");
                    }
                    self.pause = Some(Box::pin(sleep(PAUSE_AFTER_FAILURE)));
                }
            }
        }
    }
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_accept(cx).map(|(connection, _)| Some(Ok(connection)))
    }
}

impl axum::serve::Listener for Incoming {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        std::future::poll_fn(|cx| self.poll_accept(cx)).await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Connection {
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        write: impl Fn(Pin<&mut security::Stream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let bytes = ready!(outside_budget(cx, |cx| self.transport.poll(cx, &write)))?;
        self.usage.account.note_traffic(bytes);
        Poll::Ready(Ok(bytes))
    }
}

/// See [`BYTES_PER_BUDGET_UNIT`].
fn charge_budget(cx: &mut Context<'_>, bytes_read: usize) {
    for _ in 0..bytes_read / BYTES_PER_BUDGET_UNIT {
        let Poll::Ready(unit) = coop::poll_proceed(cx) else { return };
        unit.made_progress();
    }
}

/// Polls a write even if reads have used up the task's budget, so that uploads do not delay responses.
fn outside_budget<T>(
    cx: &mut Context<'_>,
    write: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Poll<T> {
    pin!(coop::unconstrained(std::future::poll_fn(write))).poll(cx)
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let read = this.transport.poll(cx, |stream, cx| stream.poll_read(cx, buf));
        if let bytes @ 1.. = buf.filled().len() - before {
            charge_budget(cx, bytes);
            this.usage.account.note_traffic(bytes);
        }
        let Some(silence) = &mut this.silence else { return read };
        match (&read, this.patience) {
            (Poll::Ready(_), Patience::FirstWord(_)) => {
                this.said += buf.filled().len() - before;
                if this.said >= PREFACE_BYTES {
                    this.silence = None;
                }
            }
            (Poll::Ready(_), Patience::EveryWord(within)) => {
                silence.as_mut().reset(Instant::now() + within);
            }
            (_, Patience::Endless) => {}
            (Poll::Pending, _) => {
                ready!(silence.as_mut().poll(cx));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(cx, |stream, cx| stream.poll_write(cx, buf))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.transport.is_open() {
            return Poll::Ready(Ok(()));
        }
        outside_budget(cx, |cx| self.transport.poll(cx, AsyncWrite::poll_flush))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.transport.is_open() {
            return Poll::Ready(Ok(()));
        }
        self.transport.poll(cx, AsyncWrite::poll_shutdown)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(cx, |stream, cx| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Usage>;

    fn connect_info(&self) -> Arc<Usage> {
        self.usage.clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn pair(patience: Patience) -> (TcpStream, Connection) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut incoming = Incoming::new(listener, Capacity::new(1), Pool::new(0, 0), patience);
        let ours = TcpStream::connect(address).await.unwrap();
        (ours, axum::serve::Listener::accept(&mut incoming).await.0)
    }

    #[tokio::test]
    async fn a_connection_that_sends_nothing_times_out() {
        let within = Duration::from_millis(30);
        let (_ours, mut theirs) = pair(Patience::FirstWord(within)).await;
        let read = theirs.read(&mut [0; 8]).await;
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_complete_preface_ends_the_timeout_but_a_single_byte_does_not() {
        let within = Duration::from_millis(30);
        let (mut ours, mut theirs) = pair(Patience::FirstWord(within)).await;
        ours.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        assert_eq!(theirs.read(&mut [0; 32]).await.unwrap(), PREFACE_BYTES);
        let more = tokio::time::timeout(within * 4, theirs.read(&mut [0; 8])).await;
        assert!(more.is_err(), "the connection may be silent now");

        // One byte is an incomplete preface, and only restarts an idle timeout.
        for patience in [Patience::FirstWord(within), Patience::EveryWord(within)] {
            let (mut ours, mut theirs) = pair(patience).await;
            ours.write_all(b"P").await.unwrap();
            assert_eq!(theirs.read(&mut [0; 8]).await.unwrap(), 1);
            let read = theirs.read(&mut [0; 8]).await;
            assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut, "{patience:?}");
        }
    }
}
