//! What one client connection is using. A request that needs it carries it as an extension.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coterie_base::metrics::Limit;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::memory::{Account, Pool};
use super::remote::Remote;

/// The concurrent calls of one connection. A client that needs more must open more connections.
pub(crate) const STREAMS_PER_CONNECTION: u32 = 1024;

/// Shared by the calls of one connection.
#[derive(Debug)]
pub(crate) struct Usage {
    waiting_calls: AtomicUsize,
    /// One permit: the health watch that every connection is entitled to.
    own_watch: Arc<Semaphore>,
    remote: Arc<Remote>,
    pub(crate) account: Arc<Account>,
}

/// A call that is waiting for its response, and so occupies a stream.
pub(crate) struct WaitingCall(Arc<Usage>);

impl Usage {
    pub(crate) fn new(remote: Arc<Remote>, pool: &Arc<Pool>) -> Arc<Self> {
        Arc::new(Self {
            waiting_calls: AtomicUsize::new(0),
            own_watch: Arc::new(Semaphore::new(1)),
            account: Account::of_client(pool, &remote),
            remote,
        })
    }

    pub(crate) fn remote(&self) -> Arc<Remote> {
        self.remote.clone()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.remote.address()
    }

    /// Clients queue calls beyond the stream limit without telling the server, so the limit is
    /// reported when a call takes the last stream.
    pub(crate) fn wait(self: Arc<Self>) -> WaitingCall {
        let max = STREAMS_PER_CONNECTION as usize;
        if self.waiting_calls.fetch_add(1, Ordering::Relaxed) + 1 == max {
            Limit::ConnectionStreams.reached(max);
        }
        WaitingCall(self)
    }

    /// Takes the connection's own health watch, unless it is in use.
    pub(crate) fn take_watch(&self) -> Option<OwnedSemaphorePermit> {
        self.own_watch.clone().try_acquire_owned().ok()
    }
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        self.0.waiting_calls.fetch_sub(1, Ordering::Relaxed);
    }
}
