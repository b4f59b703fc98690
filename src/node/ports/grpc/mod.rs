//! The gRPC port. Its services parse a request, call the node, and translate the outcome.
//!
//! ```text
//!  server ──────▶ dispatch ─────────▶ data · operator
//!  (HTTP/2, TLS)  (roles, identity,   parse ─▶ NodeApi ─▶ answer or error
//!                  deadline, metrics)
//! ```
//!
//! - Any invalid request gets a status that names what is wrong.
//! - The services decide nothing. The core's [`coterie_protocol::model::Failure`] says what an outcome means.
//! - Connections, requests, scans and the time to stop are all bounded.
//! - A request builds no tracing span unless it is sampled.

mod arriving;
mod data;
mod dispatch;
mod gzip;
mod inline;
mod node_clock;
pub mod operator;
mod request_body;
mod server;
mod unary;
mod unsent;

use std::time::Duration;

use coterie_health::ClientPort;
use tokio::net::TcpListener;

use self::dispatch::Dispatch;
use super::Settings;
use super::node::NodeApi;
use super::transport::connection::{Incoming, Patience};
use crate::security::Port;

/// A client must send the HTTP/2 preface within this time. After that, keepalive pings detect a dead client.
const FIRST_WORD_WITHIN: Duration = Duration::from_secs(10);

/// Serves until `shutdown` completes. It then accepts no new calls, and gives the running ones
/// [`Settings::grace`] to finish.
pub async fn serve<B: NodeApi>(
    listener: TcpListener,
    backend: B,
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) {
    let patience = Patience::FirstWord(FIRST_WORD_WITHIN);
    let capacity = backend.calls().ports().open(ClientPort::Grpc, settings.connections_max);
    let incoming = Incoming::new(listener, capacity, backend.pool().clone(), patience)
        .secured(backend.security(), Port::Client);
    let (grace, disconnect) = (settings.grace, backend.disconnect_signal());
    server::serve(incoming, Dispatch::new(backend, settings), disconnect, shutdown, grace).await;
}
