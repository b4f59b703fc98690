//! The gRPC services: requests parsed into what cannot be wrong, outcomes told without loss.
//!
//! ```text
//!  connection ──▶ Guard ──▶ Dispatch ──▶ Kv     parse ─▶ Backend::run / scan ─▶ answer or error
//!  (bounded, TLS) (roles)   (timed)
//!                              │
//!                              └───────▶ Registers · Admin · Cluster · Upgrade · health · reflection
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
pub(crate) mod error;
mod gate;
mod guard;
mod gzip;
mod health;
mod identity;
mod inspection;
mod kv;
mod orders;
pub(crate) mod register_admin;
mod registers;
pub(crate) mod remote;
mod request;
mod scan;
pub(crate) mod scan_plan;
mod settings;
mod strangers;
pub(crate) mod token;
pub(crate) mod trace;
mod transport;
mod upgrade;
pub(crate) mod usage;

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http;
use tokio::net::TcpListener;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;
use tonic::transport::Server;

use self::admin::AdminService;
use self::arriving::{Arriving, Reservation, Room};
use self::backend::Backend;
use self::calls::{Calls, Timed};
use self::cluster::ClusterService;
use self::connection::{Incoming, Patience};
use self::guard::Guard;
use self::gzip::Decompressed;
use self::health::HealthService;
use self::identity::IdentityCheck;
use self::kv::KvService;
use self::register_admin::RegisterAdminService;
use self::registers::RegisterService;
pub use self::settings::Settings;
use self::upgrade::UpgradeService;
use self::usage::{STREAMS_PER_CONNECTION, Usage, WaitingCall};
use crate::metrics::Limit;
use crate::proto;
use crate::proto::admin_server::AdminServer;
use crate::proto::cluster_server::ClusterServer;
use crate::proto::kv_server::KvServer;
use crate::proto::register_admin_server::RegisterAdminServer;
use crate::proto::registers_server::RegistersServer;
use crate::proto::upgrade_server::UpgradeServer;
use crate::security::Port;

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
/// A connection whose other end has vanished is noticed within the sum of these.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection whose client has not introduced itself within this is closed; later, keepalive looks after it.
const FIRST_WORD_WITHIN: Duration = Duration::from_secs(10);
/// The largest order of an operator: one that names as many nodes as a cluster can have.
const ORDER_BYTES_MAX: usize = 1 << 20;
/// A reflection request names one symbol or file.
const REFLECTION_BYTES_MAX: usize = 16 << 10;
/// A health request names one service.
const HEALTH_BYTES_MAX: usize = 1 << 10;

/// Serves until `shutdown` completes; then no new calls are taken, and those under way may end
/// within [`Settings::grace`].
///
/// # Errors
/// If the server could not be built, or a connection could not be set up.
pub async fn serve<B: Backend>(
    listener: TcpListener,
    backend: B,
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    let patience = Patience::FirstWord(FIRST_WORD_WITHIN);
    let (security, calls) = (backend.security(), backend.calls());
    let incoming = Incoming::new(listener, settings.connections_max, patience)
        .secured(security.clone(), Port::Client);
    let grace = settings.grace;
    let service =
        IdentityCheck { backend: backend.clone(), inner: Dispatch::new(backend, settings) };
    let service = Guard { security, calls, inner: service };
    let stopping = tokio::sync::Notify::new();
    let signal = async {
        shutdown.await;
        stopping.notify_one();
    };
    let server = server().serve_with_incoming_shutdown(service, incoming, signal);
    let give_up = async {
        stopping.notified().await;
        tokio::time::sleep(grace).await;
    };
    tokio::select! {
        ended = server => ended,
        () = give_up => {
            tracing::warn!(?grace, "calls were still running at the end of the shutdown grace period");
            Ok(())
        }
    }
}

fn server() -> Server {
    /// Resets that this node may send on one connection: one a second for six months.
    const LOCAL_RESETS_MAX: usize = 1 << 24;
    Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        // This count never falls, and it includes data that was in flight when a call was refused.
        // The default of 1,024 would therefore close a long-lived channel.
        .http2_max_local_error_reset_streams(Some(LOCAL_RESETS_MAX))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
}

/// Sends calls of keys straight to their service, and the rest through a router.
#[derive(Clone)]
struct Dispatch<B: Backend> {
    kv: KvServer<KvService<B>>,
    registers: RegistersServer<RegisterService<B>>,
    kv_bytes_max: usize,
    rest: Routes,
    calls: Arc<Calls>,
    room: Arc<Room>,
    /// On a secured node, how long a health request may take to arrive.
    probe_within: Option<Duration>,
}

impl<B: Backend> Dispatch<B> {
    fn new(backend: B, settings: Settings) -> Self {
        let (kv_bytes_max, calls) = (settings.request_bytes_max(), backend.calls());
        let room = Arc::new(Room::new(kv::bytes_max(&settings), settings.request_timeout));
        let probe_within = backend.security().map(|_| settings.request_timeout);
        let admin = AdminServer::new(AdminService(backend.clone()));
        let rest = Routes::new(admin.max_decoding_message_size(ORDER_BYTES_MAX))
            .add_service(UpgradeServer::new(UpgradeService(backend.clone())))
            .add_service(ClusterServer::new(ClusterService(backend.clone())))
            .add_service(RegisterAdminServer::new(RegisterAdminService(backend.clone())))
            .add_service(HealthService::server(backend.clone(), settings.connections_max));
        let rest = with_reflection(rest);
        let keys = Arc::new(KvService::new(backend, settings));
        let kv = KvServer::from_arc(keys.clone()).max_decoding_message_size(kv_bytes_max);
        let registers = RegistersServer::new(RegisterService::new(keys));
        let registers = registers.max_decoding_message_size(kv_bytes_max);
        Self { kv, registers, kv_bytes_max, rest: rest.prepare(), calls, room, probe_within }
    }

    /// Probes need no credentials, so they must not use up the room of authenticated calls.
    fn room_for(&self, path: &str) -> Arc<Room> {
        match self.probe_within {
            Some(within) if path.starts_with("/grpc.health.") => {
                Arc::new(Room::new(HEALTH_BYTES_MAX, within))
            }
            Some(_) | None => self.room.clone(),
        }
    }
}

/// Both versions of the reflection service: tools still ask for the older one first.
fn with_reflection(routes: Routes) -> Routes {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // The `google.rpc` types, which tools need to decode error details.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    match (builder().build_v1(), builder().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => routes.add_service(v1).add_service(v1alpha),
        (Err(error), _) | (_, Err(error)) => {
            // The descriptors are compiled in: only a defect of the build leads here.
            tracing::error!(%error, "reflection is not available");
            routes
        }
    }
}

type Pending = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

/// A call under way.
struct Answer {
    pending: Pending,
    /// The largest request that the service reads.
    bytes_max: Option<usize>,
    /// The call's connection, until the call first has to wait.
    usage: Option<Arc<Usage>>,
    waiting: Option<WaitingCall>,
    /// The decompressed size of a gzip request, which stays in memory until the call ends.
    _decompressed: Option<Arc<Reservation>>,
}

impl Future for Answer {
    type Output = Result<http::Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Poll::Ready(Ok(mut answer)) = self.pending.as_mut().poll(cx) else {
            if self.waiting.is_none() {
                self.waiting = self.usage.take().map(Usage::wait);
            }
            return Poll::Pending;
        };
        let status = answer.headers().get("grpc-status");
        match status.map(|code| Code::from_bytes(code.as_bytes())) {
            // Only an oversized request has this code. tonic's own status for it has no details.
            Some(Code::OutOfRange) => {
                Limit::RequestSize.reached(self.bytes_max);
                if let Some(bytes_max) = self.bytes_max
                    && !answer.headers().contains_key("grpc-status-details-bin")
                {
                    answer = error::too_large(bytes_max).into_http();
                }
            }
            Some(Code::Unimplemented) => gzip::advertise(answer.headers_mut()),
            _ => {}
        }
        Poll::Ready(Ok(answer))
    }
}

impl<B: Backend> Service<http::Request<Body>> for Dispatch<B> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Timed<Answer>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Neither service ever is unready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Timed<Answer> {
        let path = request.uri().path();
        let (method, is_kv) = (self.calls.method(path), path.starts_with("/coterie.v1.Kv/"));
        let is_register = path.starts_with("/coterie.v1.Registers/");
        // Who asks for descriptions may take all the time between two questions.
        let is_slow = path.starts_with("/grpc.reflection.");
        let room = self.room_for(path);
        let usage = request.extensions().get::<Arc<Usage>>().cloned();
        let bytes_max = (is_kv || is_register).then_some(self.kv_bytes_max);
        let is_gzip = gzip::take_header(request.headers_mut());
        let mut decompressed = None;
        let request = request.map(|body| match (is_slow, is_gzip) {
            (true, false) => body,
            (true, true) => Body::new(Decompressed::new(body, REFLECTION_BYTES_MAX, None)),
            (false, false) => Body::new(Arriving::new(body, room)),
            (false, true) => {
                let body = Arriving::new(body, room);
                decompressed = Some(body.reservation());
                let limit = bytes_max.unwrap_or(ORDER_BYTES_MAX);
                Body::new(Decompressed::new(Body::new(body), limit, decompressed.clone()))
            }
        });
        let pending: Pending = if is_kv {
            self.kv.call(request)
        } else if is_register {
            self.registers.call(request)
        } else {
            Box::pin(self.rest.call(request))
        };
        let answer =
            Answer { pending, bytes_max, usage, waiting: None, _decompressed: decompressed };
        self.calls.time(method, answer)
    }
}
