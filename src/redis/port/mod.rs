//! Serves Redis connections on any node.
//!
//! ```text
//!   connection   reads, writes, and applies backpressure
//!   session      checks each command, and keeps the connection's state
//!   plan         turns a command or a transaction into one task for each key
//!   pipeline     groups the tasks into rounds of requests, and keeps the replies in order
//!   round        runs one round
//!   node         sends a request to the core
//! ```

mod census;
mod cluster;
mod connection;
mod exclusive;
mod hello;
mod hub;
mod info;
mod keyspace;
mod login;
mod memory;
mod node;
mod order;
mod pipeline;
mod plan;
mod pubsub;
mod round;
mod scripts;
mod sentinel;
mod session;
mod slot_map;
mod transaction;

use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener as _;
use futures_util::FutureExt as _;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::node::Node;
use crate::api::node::NodeApi;
use crate::api::transport::closing::Closing;
use crate::api::transport::connection::{Incoming, Patience};
use crate::config::Config;
use crate::config::budget::Budget;
use crate::peers::bus::Bus;
use crate::security::Port;

const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// The running port.
pub(crate) struct Server {
    stop: CancellationToken,
    connections: TaskTracker,
}

impl Server {
    /// Serves on the current runtime.
    pub(crate) fn start(
        listener: TcpListener,
        backend: impl NodeApi,
        bus: Bus,
        settings: &Config,
    ) -> Self {
        let (stop, connections) = (CancellationToken::new(), TaskTracker::new());
        // Pools keep connections open without a word.
        let mut incoming =
            Incoming::new(listener, Budget::of(settings).files.redis, Patience::Endless)
                .secured(backend.security(), Port::Redis)
                .refusing_with(TOO_MANY);
        let closing = Closing::new(&stop, backend.disconnect_signal());
        let node = Arc::new(Node::new(backend, bus, settings));
        pubsub::start(&node, &stop);
        let tracker = connections.clone();
        let accept = async move {
            loop {
                let (stream, _) = incoming.accept().await;
                let serve =
                    connection::serve(stream, node.clone(), closing.token(), tracker.token());
                tokio::spawn(serve.boxed());
            }
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(accept).boxed());
        Self { stop, connections }
    }

    /// Closes the port, and waits up to `limit` for the commands that have been read.
    pub(crate) async fn stop(self, limit: Duration) {
        self.stop.cancel();
        self.connections.close();
        if tokio::time::timeout(limit, self.connections.wait()).await.is_err() {
            let connections = self.connections.len();
            tracing::warn!(connections, "aborting Redis commands that are still running");
        }
    }
}
