//! The HTTP/2 server of the client port.
//!
//! It uses hyper directly. tonic's own server clones and boxes its whole stack of layers for each
//! call, which costs about as much as the rest of a cached read.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener as _;
use futures_util::FutureExt as _;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::server::Connected as _;

use super::dispatch::{Dispatch, is_small};
use crate::ports::admission::usage::STREAMS_PER_CONNECTION;
use crate::ports::grpc::inline::{Executor, SmallCalls};
use crate::ports::grpc::request_body::RequestBody;
use crate::ports::methods::Method;
use crate::ports::node::NodeApi;
use crate::ports::transport::backlog::Backlog;
use crate::ports::transport::closing::Closing;
use crate::ports::transport::connection::{Connection, Incoming};
use crate::ports::transport::empty_frames::WithoutEmptyFrames;

/// Calls that a client may cancel before the server has started them. Beyond this, h2 closes the
/// connection. A connection reads about 128 KiB before it starts its calls, and that cannot hold so
/// many, however long the node has stalled.
const PENDING_RESETS_MAX: usize = 16_384;
/// What a call may send ahead of being read: a value of the default limit fits.
const STREAM_WINDOW_BYTES: u32 = (1 << 20) + (64 << 10);
/// What a connection may send ahead of being read.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Headers of a call: names, a deadline, a trace.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// An idle connection gets a ping this often. If its client has vanished, the kernel fails to deliver that.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// This finds a client that hangs, or is dead behind a proxy. On a slow link, a ping can queue behind
/// megabytes of responses.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(100);
/// Resets that this node may send on one connection: one a second for six months. The count never
/// falls, and it includes data that was in flight when a call was refused. The default of 1,024 would
/// therefore close a long-lived channel.
const LOCAL_RESETS_MAX: usize = 1 << 24;

/// Serves until `shutdown` completes, and then waits up to `grace` for the running calls.
pub(crate) async fn serve<B: NodeApi>(
    mut incoming: Incoming,
    dispatch: Dispatch<B>,
    disconnect: Option<Arc<Notify>>,
    shutdown: impl Future<Output = ()>,
    grace: Duration,
) {
    let (dispatch, mut shutdown) = (Arc::new(dispatch), pin!(shutdown));
    let (stop, connections) = (CancellationToken::new(), TaskTracker::new());
    let closing = Closing::new(&stop, disconnect);
    let mut stalls = pin!(dispatch.stalls.watch());
    loop {
        let (stream, _) = tokio::select! {
            () = &mut shutdown => break,
            never = &mut stalls => match never {},
            accepted = incoming.accept() => accepted,
        };
        connections.spawn(serve_connection(stream, dispatch.clone(), closing.token()).boxed());
    }
    // While the port is open, new clients would connect and then wait in vain.
    drop(incoming);
    stop.cancel();
    connections.close();
    let ended = tokio::select! {
        never = stalls => match never {},
        ended = tokio::time::timeout(grace, connections.wait()) => ended,
    };
    if ended.is_err() {
        tracing::warn!(?grace, "calls were still running at the end of the shutdown grace period");
    }
}

async fn serve_connection<B: NodeApi>(
    stream: Connection,
    dispatch: Arc<Dispatch<B>>,
    stop: CancellationToken,
) {
    let (usage, backlog) = (stream.connect_info(), &Backlog::default());
    let mut calls = SmallCalls::default();
    let executor = calls.executor();
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let request = request.map(RequestBody::new);
        let method = Method::at(request.uri().path());
        executor.expect(is_small(method, &request));
        let (dispatch, usage, hold) = (dispatch.clone(), usage.clone(), backlog.hold());
        // The future takes kilobytes, and spawning it would copy it several times.
        Box::pin(async move { Ok::<_, !>(dispatch.call(method, request, usage, hold).await) })
    });
    let builder = builder(calls.executor());
    let stream = TokioIo::new(WithoutEmptyFrames::new(stream));
    let mut connection = pin!(builder.serve_connection(stream, service));
    let mut ended =
        stop.run_until_cancelled(calls.drive(pin!(backlog.drive(connection.as_mut())))).await;
    if ended.is_none() {
        connection.as_mut().graceful_shutdown();
        ended = Some(calls.drive(pin!(backlog.drive(connection))).await);
    }
    if let Some(Err(error)) = ended {
        tracing::debug!(%error, "a client connection failed");
    }
}

fn builder(executor: Executor) -> Builder<Executor> {
    let mut builder = Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_local_error_reset_streams(LOCAL_RESETS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    builder
}
