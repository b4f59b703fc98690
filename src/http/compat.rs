//! The entry points that take the released [`Backend`].

use axum::Router;
use tokio::net::TcpListener;

use super::{Hosts, routes, serve_to};
use crate::api::compat::{Adapter, Backend};

/// Serves until `shutdown` completes.
///
/// # Errors
/// If the listener cannot be used.
pub async fn serve<B: Backend>(
    listener: TcpListener,
    backend: B,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    serve_to(Hosts::default(), listener, Adapter(backend), shutdown).await
}

/// All endpoints. If security is enforced, they answer only probes unless [`serve`] runs them.
pub fn router<B: Backend>(backend: B) -> Router {
    routes(Adapter(backend))
}
