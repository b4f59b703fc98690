//! The client of a connection: its address and certificate, and a way to close the connection from outside its task.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Context;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::task::AtomicWaker;

use crate::security::Caller;

/// Time for the responses that explain a close to reach the client.
const CLOSE_AFTER: Duration = Duration::from_secs(1);

/// Shared by a connection, its requests and the listener.
#[derive(Debug)]
pub(crate) struct Remote {
    address: SocketAddr,
    accepted: Instant,
    /// Set when the handshake has ended: to `None` for a plaintext connection.
    caller: OnceLock<Option<Caller>>,
    /// Whether a request other than a probe was admitted.
    admitted: AtomicBool,
    closing: AtomicBool,
    closed: AtomicBool,
    waker: AtomicWaker,
}

impl Remote {
    pub(crate) fn new(address: SocketAddr) -> Arc<Self> {
        Arc::new(Self {
            address,
            accepted: Instant::now(),
            caller: OnceLock::new(),
            admitted: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        })
    }

    /// For a request that did not arrive through our listener. It counts as plaintext.
    pub(crate) fn unknown() -> Arc<Self> {
        Self::new(SocketAddr::from(([0, 0, 0, 0], 0)))
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn age(&self) -> Duration {
        self.accepted.elapsed()
    }

    /// `None` unless the connection uses TLS.
    pub(crate) fn caller(&self) -> Option<&Caller> {
        self.caller.get()?.as_ref()
    }

    pub(crate) fn end_handshake(&self, caller: Option<Caller>) {
        self.caller.get_or_init(|| caller);
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.caller.get().is_none() && self.is_stranger()
    }

    pub(crate) fn admit(&self) {
        self.admitted.store(true, Ordering::Relaxed);
    }

    /// Whether the connection is open and has sent nothing but probes and denied requests.
    pub(crate) fn is_stranger(&self) -> bool {
        !self.admitted.load(Ordering::Relaxed) && !self.closed.load(Ordering::Acquire)
    }

    /// Makes the connection's next read or write fail.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Must be called within a tokio runtime.
    pub(crate) fn close_soon(self: &Arc<Self>) {
        if !self.closing.swap(true, Ordering::Relaxed) {
            let remote = self.clone();
            let task = async move {
                tokio::time::sleep(CLOSE_AFTER).await;
                remote.close();
            };
            tokio::spawn(task.boxed());
        }
    }

    /// Whether the connection must end. If not, the task is woken when it must.
    pub(crate) fn poll_closed(&self, cx: &Context<'_>) -> bool {
        // Registered before the flag is read, so that a close in between still wakes the task.
        self.waker.register(cx.waker());
        self.closed.load(Ordering::Acquire)
    }
}
