//! The gRPC services: requests parsed into what cannot be wrong, outcomes told without loss.
//!
//! ```text
//!  server ──────▶ dispatch ─────────▶ Kv · Registers · Admin · Cluster · Upgrade · health · reflection
//!  (HTTP/2, TLS)  (roles, identity,   parse ─▶ NodeApi ─▶ answer or error
//!                  deadline, metrics)
//! ```
//!
//! - Whatever a client sends is answered by a status that names what is wrong; nothing panics.
//! - The services decide nothing: what an outcome means is told by the core's
//!   [`crate::protocol::op::Failure`], and only translated here.
//! - Connections, requests and walks under way are bounded, and so is the time that stopping takes.
//! - A request builds no tracing span unless it is sampled.

pub(crate) mod admission;
pub mod backend;
pub(crate) mod cache;
pub mod calls;
mod data;
mod dispatch;
pub(crate) mod error;
pub mod node;
mod node_clock;
pub mod operator;
pub(crate) mod register_error;
mod request;
pub(crate) mod scan;
mod server;
mod settings;
pub(crate) mod timer;
pub(crate) mod trace;
pub(crate) mod transport;

use std::time::Duration;

use tokio::net::TcpListener;

use self::dispatch::Dispatch;
use self::node::NodeApi;
pub(crate) use self::request::TTL_MS_MAX;
pub use self::settings::Settings;
use self::transport::connection::{Incoming, Patience};
use crate::health::ports::ClientPort;
use crate::security::Port;

/// A connection whose client has not introduced itself within this is closed; later, keepalive looks after it.
const FIRST_WORD_WITHIN: Duration = Duration::from_secs(10);

/// Serves until `shutdown` completes; then no new calls are taken, and those under way may end
/// within [`Settings::grace`].
pub async fn serve<B: NodeApi>(
    listener: TcpListener,
    backend: B,
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) {
    let patience = Patience::FirstWord(FIRST_WORD_WITHIN);
    let capacity = backend.calls().ports().open(ClientPort::Grpc, settings.connections_max);
    let incoming =
        Incoming::new(listener, capacity, patience).secured(backend.security(), Port::Client);
    let (grace, disconnect) = (settings.grace, backend.disconnect_signal());
    server::serve(incoming, Dispatch::new(backend, settings), disconnect, shutdown, grace).await;
}
