//! The gRPC services: requests parsed into what cannot be wrong, outcomes told without loss.
//!
//! ```text
//!  server ──────▶ dispatch ─────────▶ Kv · Registers · Admin · Cluster · Upgrade · health · reflection
//!  (HTTP/2, TLS)  (roles, identity,   parse ─▶ Backend ─▶ answer or error
//!                  deadline, metrics)
//! ```
//!
//! - Whatever a client sends is answered by a status that names what is wrong; nothing panics.
//! - The services decide nothing: what an outcome means is told by the core's
//!   [`crate::protocol::op::Failure`], and only translated here.
//! - Connections, requests and walks under way are bounded, and so is the time that stopping takes.
//! - A request builds no tracing span unless it is sampled.

pub(crate) mod access;
pub(crate) mod admin;
mod arriving;
pub mod backend;
mod batch;
mod batch_reads;
pub(crate) mod cache;
pub mod calls;
mod changes;
pub(crate) mod cluster;
pub mod codec;
#[cfg(test)]
mod compat_tests;
pub(crate) mod connection;
mod convert;
mod discovery;
mod dispatch;
pub(crate) mod error;
mod gate;
mod guard;
mod gzip;
mod health;
mod identity;
mod inspection;
mod kv;
mod orders;
pub(crate) mod pager;
pub(crate) mod register_admin;
pub(crate) mod register_error;
mod registers;
pub(crate) mod remote;
mod request;
mod scan;
mod scan_plan;
mod server;
mod settings;
mod strangers;
pub(crate) mod token;
pub(crate) mod trace;
mod transport;
mod unary;
mod upgrade;
pub(crate) mod usage;

use std::future::Future;
use std::time::Duration;

use tokio::net::TcpListener;

use self::backend::Backend;
use self::connection::{Incoming, Patience};
use self::dispatch::Dispatch;
pub use self::settings::Settings;
use crate::security::Port;

/// A connection whose client has not introduced itself within this is closed; later, keepalive looks after it.
const FIRST_WORD_WITHIN: Duration = Duration::from_secs(10);

/// Serves until `shutdown` completes; then no new calls are taken, and those under way may end
/// within [`Settings::grace`].
///
/// # Errors
/// None at present: a failed connection does not stop the server.
pub async fn serve<B: Backend>(
    listener: TcpListener,
    backend: B,
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    let patience = Patience::FirstWord(FIRST_WORD_WITHIN);
    let incoming = Incoming::new(listener, settings.connections_max, patience)
        .secured(backend.security(), Port::Client);
    let grace = settings.grace;
    server::serve(incoming, Dispatch::new(backend, settings), shutdown, grace).await;
    Ok(())
}
