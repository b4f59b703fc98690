//! The admin port's listener. At its limit it closes an old connection instead of refusing the new
//! one, so idle or slow clients cannot lock out a liveness probe.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::serve::Listener;
use coterie_base::metrics::Limit;
use coterie_base::sync::lock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep_until};
use tonic::transport::server::Connected as _;

use crate::ports::admission::memory::Pool;
use crate::ports::admission::usage::Usage;
use crate::ports::transport::capacity::Capacity;
use crate::ports::transport::connection::{Connection, Incoming, Patience};
use crate::security::{Port, Security};

/// A new connection is safe from eviction for this long, so that a probe can send its request. With
/// 256 connections, a full listen backlog still drains within a second.
const PROTECTED_FOR: Duration = Duration::from_millis(50);
/// What a client may send before it gets a response. hyper would buffer 400 KB of headers.
const REQUEST_BYTES_MAX: usize = 32 << 10;

pub(super) struct Evicting {
    incoming: Incoming,
    connections_max: usize,
    open: Vec<Weak<Mutex<Slot>>>,
}

/// A connection that the listener can close.
pub(super) struct Evictable(Arc<Mutex<Slot>>);

struct Slot {
    /// `None` after eviction.
    connection: Option<Connection>,
    accepted: Instant,
    /// When it was accepted or last written to. Reads do not count: a client that sends its request
    /// a byte at a time is idle.
    served: Instant,
    /// What has been read since.
    unanswered_bytes: usize,
    waker: Option<Waker>,
}

impl Evicting {
    pub(super) fn new(
        listener: TcpListener,
        connections_max: usize,
        pool: Arc<Pool>,
        patience: Patience,
        security: Option<Security>,
    ) -> Self {
        // Eviction enforces the limit, so the inner one must never apply.
        let incoming =
            Incoming::new(listener, Capacity::new(2 * connections_max + 1), pool, patience)
                .secured(security, Port::Admin);
        Self { incoming, connections_max, open: Vec::new() }
    }

    async fn make_room(&mut self) {
        while let Some(slot) = self.victim() {
            let protected_until = lock(&slot).accepted + PROTECTED_FOR;
            if Instant::now() < protected_until {
                drop(slot);
                sleep_until(protected_until).await;
                continue;
            }
            self.open.retain(|open| open.as_ptr() != Arc::as_ptr(&slot));
            Limit::AdminConnections.reached(self.connections_max);
            lock(&slot).close();
        }
    }

    /// The connection that was idle for longest, if there is no room for another.
    fn victim(&mut self) -> Option<Arc<Mutex<Slot>>> {
        self.open.retain(|slot| slot.strong_count() > 0);
        if self.open.len() < self.connections_max {
            return None;
        }
        self.open.iter().filter_map(Weak::upgrade).min_by_key(|slot| lock(slot).served)
    }
}

impl Listener for Evicting {
    type Io = Evictable;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Evictable, SocketAddr) {
        let (connection, from) = self.incoming.accept().await;
        self.make_room().await;
        let now = Instant::now();
        let slot = Slot {
            connection: Some(connection),
            accepted: now,
            served: now,
            unanswered_bytes: 0,
            waker: None,
        };
        let slot = Arc::new(Mutex::new(slot));
        self.open.push(Arc::downgrade(&slot));
        (Evictable(slot), from)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.incoming.local_addr()
    }
}

impl Evictable {
    /// `None` after eviction.
    pub(super) fn usage(&self) -> Option<Arc<Usage>> {
        lock(&self.0).connection.as_ref().map(Connection::connect_info)
    }
}

impl Slot {
    fn close(&mut self) {
        self.connection = None;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut Connection>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Some(connection) = &mut self.connection else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        };
        let result = operation(Pin::new(connection), cx);
        if result.is_pending() {
            self.waker = Some(cx.waker().clone());
        }
        result
    }
}

impl AsyncRead for Evictable {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (mut slot, before) = (lock(&self.0), buf.filled().len());
        if slot.unanswered_bytes > REQUEST_BYTES_MAX {
            Limit::RequestSize.reached(REQUEST_BYTES_MAX);
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let read = slot.poll(cx, |connection, cx| connection.poll_read(cx, buf));
        slot.unanswered_bytes += buf.filled().len() - before;
        read
    }
}

impl AsyncWrite for Evictable {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut slot = lock(&self.0);
        let written = slot.poll(cx, |connection, cx| connection.poll_write(cx, buf));
        if written.is_ready() {
            (slot.served, slot.unanswered_bytes) = (Instant::now(), 0);
        }
        written
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.0).poll(cx, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.0).poll(cx, AsyncWrite::poll_shutdown)
    }
}
