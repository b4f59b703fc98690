//! Tells the workers which client request they are working for.
//!
//! A request enters a worker on the task that serves it, so the task carries this, and no interface in
//! between has to.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);

tokio::task_local! {
    static CURRENT: Origin;
}

/// A gRPC call, or the Redis commands of a connection that end together.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// Unique in this process.
    pub number: u64,
    pub client: SocketAddr,
}

impl Origin {
    pub fn new(client: SocketAddr) -> Self {
        Self { number: LAST_NUMBER.fetch_add(1, Ordering::Relaxed), client }
    }

    /// `None` in background work.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|origin| *origin).ok()
    }

    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }
}
