//! The admin port: is it alive, is it ready, what does it see. HTTP/1.1, for people and probes.
//!
//! | path | answers |
//! |---|---|
//! | `/ui` | the console |
//! | `/healthz` | 200 if the node's loops and its disk make progress, 503 with what stands still; peers do not matter |
//! | `/readyz` | 200 if the node serves, 503 with why not; quorums do not matter |
//! | `/servingz` | for load balancers: 200 also with a full disk, but only once the node has reached a majority |
//! | `/servingz?strict` | the same, but 503 while the node is cut off or rebuilding |
//! | `/metrics` | everything that the node counts, for Prometheus |
//! | `/cluster/status` | the health of the whole cluster, as `coterie status` reports it: JSON, or a table |
//! | `/debug/gossip` | the cluster as this node sees it: JSON, or a table for people |
//! | `/debug/ring` | who owns what, how far a change of that is, and a rebuild: JSON, or a table |
//! | `/debug/hints` | what this node keeps for others, counted on its disk: JSON, or a table |
//!
//! On a secured node, everything but the three probes needs TLS, and a role: `guard.rs` has the rules.
//! Requests are small, or refused before they are read.

mod console;
mod debug;
mod evicting;
mod guard;
mod hosts;
mod index;
mod table;
mod unavailable;
mod unsent;

use std::time::Duration;

use axum::Router;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use coterie_base::metrics;
use coterie_health::Health;
use coterie_protocol::step::ReadFailed;
use tokio::net::TcpListener;

use self::evicting::Evicting;
use self::guard::Origin;
pub use self::hosts::Hosts;
use self::index::INDEX;
use self::unavailable::{NO_RING, unavailable};
use crate::config::budget::Files;
use crate::ports::grpc::operator::cluster;
use crate::ports::node::NodeApi;
use crate::ports::transport::connection::Patience;
use crate::security::Security;

/// A connection that says nothing for this long is closed.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The time limit for counting hints. The page then says that the count is incomplete.
const COUNT_FOR: Duration = Duration::from_secs(2);
/// Pollers share a view this old, so the peers are queried at most once a second.
const VIEW_AGE_MAX: Duration = Duration::from_secs(1);
/// How long answers under way may take to end when the node stops.
const GRACE: Duration = Duration::from_secs(1);

/// Serves the requests that name one of `hosts`, until `shutdown` completes.
///
/// # Errors
/// If the listener cannot be used.
pub async fn serve<B: NodeApi>(
    hosts: Hosts,
    listener: TcpListener,
    backend: B,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let (patience, pool) = (Patience::EveryWord(SILENCE_MAX), backend.pool().clone());
    let incoming =
        Evicting::new(listener, Files::admin_here(), pool.clone(), patience, backend.security());
    let (stopping, stopped) = tokio::sync::oneshot::channel::<()>();
    let signal = async move {
        shutdown.await;
        drop(stopping);
    };
    let checked = routes(backend)
        .layer(middleware::from_fn_with_state(hosts, hosts::check))
        .layer(middleware::from_fn_with_state(pool, unsent::charge));
    let service = checked.into_make_service_with_connect_info::<Origin>();
    let server = axum::serve(incoming, service).with_graceful_shutdown(signal);
    let give_up = async {
        // It ends when `stopping` is dropped: nothing is ever sent.
        let _ = stopped.await;
        tokio::time::sleep(GRACE).await;
    };
    tokio::select! {
        ended = server => ended,
        () = give_up => Ok(()),
    }
}

/// All endpoints. If security is enforced, they answer only probes unless [`serve`] runs them.
pub fn routes<B: NodeApi>(backend: B) -> Router {
    Router::new()
        .route("/", get(index::page))
        .route("/healthz", get(healthz::<B>))
        .route("/readyz", get(readyz::<B>))
        .route("/servingz", get(servingz::<B>))
        .route("/metrics", get(scrape::<B>))
        .route("/cluster/status", get(cluster_status::<B>))
        .route("/debug/gossip", get(gossip::<B>))
        .route("/debug/ring", get(ring::<B>))
        .route("/debug/hints", get(hints::<B>))
        .merge(console::router())
        .fallback(not_found)
        .layer(middleware::from_fn_with_state(backend.security(), guarded))
        .with_state(backend)
}

async fn guarded(
    State(security): State<Option<Security>>,
    mut request: Request,
    next: Next,
) -> Response {
    match security.map_or(Ok(true), |security| guard::admit(&security, &mut request)) {
        Ok(true) => next.run(request).await,
        Err(denial) if !is_grpc(request.headers()) => denial.into_response(),
        // A denied gRPC client has the wrong port, and `not_found` tells it so.
        Ok(false) | Err(_) => {
            let (parts, _) = request.into_parts();
            not_found(parts.uri, parts.headers).await
        }
    }
}

async fn healthz<B: NodeApi>(State(backend): State<B>) -> (StatusCode, String) {
    match backend.stuck() {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(what) => (StatusCode::SERVICE_UNAVAILABLE, format!("stuck: {what}\n")),
    }
}

async fn readyz<B: NodeApi>(State(backend): State<B>) -> (StatusCode, String) {
    readiness(backend.not_ready())
}

/// Replicas fill up together, and lose their majority together. A load balancer that dropped them all
/// would keep out the requests that still work, such as the deletes that make room.
///
/// `strict` is a parameter and not a path, so that the probe still passes after a rollback.
async fn servingz<B: NodeApi>(State(backend): State<B>, uri: Uri) -> (StatusCode, String) {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let is_strict =
        parameters.any(|it| matches!(it, "strict" | "strict=" | "strict=1" | "strict=true"));
    readiness(backend.not_serving().or_else(|| if is_strict { backend.disruption() } else { None }))
}

fn readiness(obstacle: Option<String>) -> (StatusCode, String) {
    match obstacle {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
    }
}

async fn scrape<B: NodeApi>(State(backend): State<B>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, metrics::TEXT_TYPE)], metrics::text(&backend.metrics()))
}

/// How an answer is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    Json,
    Text,
}

#[derive(Debug, serde::Deserialize)]
struct ViewQuery {
    format: Option<Format>,
}

/// The parts of a request that choose a [`Format`].
type AskedFormat = (Result<Query<ViewQuery>, QueryRejection>, HeaderMap);

async fn cluster_status<B: NodeApi>(State(backend): State<B>, asked: AskedFormat) -> Response {
    let judgement = cluster::judged(&backend, VIEW_AGE_MAX).await;
    written(&serde_json::json!(Health::new(&judgement.health)), asked)
}

async fn gossip<B: NodeApi>(State(backend): State<B>, asked: AskedFormat) -> Response {
    written(&backend.gossip(), asked)
}

async fn ring<B: NodeApi>(State(backend): State<B>, asked: AskedFormat) -> Response {
    match backend.view() {
        Some(view) => written(&debug::ring(&view, &backend.status()), asked),
        None => unavailable(NO_RING),
    }
}

async fn hints<B: NodeApi>(State(backend): State<B>, asked: AskedFormat) -> Response {
    match backend.hints(COUNT_FOR).await {
        Ok(held) => written(&debug::hints(&backend.status().name, &held), asked),
        Err(ReadFailed) => unavailable("the store could not be read; see the node's log\n"),
    }
}

/// A view in the format that was asked for.
fn written(view: &serde_json::Value, (query, headers): AskedFormat) -> Response {
    let Ok(Query(query)) = query else {
        return (StatusCode::BAD_REQUEST, "format must be json or text\n").into_response();
    };
    if query.format.unwrap_or_else(|| preferred(&headers)) == Format::Text {
        return table::render(view).into_response();
    }
    // A value of JSON has no keys that are not text: writing it does not fail.
    let mut body = serde_json::to_string_pretty(view).unwrap_or_default();
    body.push('\n');
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Text, if it is asked for and JSON is not.
fn preferred(headers: &HeaderMap) -> Format {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let accept = accept.unwrap_or_default();
    let text = accept.contains("text/plain") && !accept.contains("json");
    if text { Format::Text } else { Format::Json }
}

async fn not_found(uri: Uri, headers: HeaderMap) -> Response {
    if is_grpc(&headers) {
        return no_grpc().into_response();
    }
    let path: String = uri.path().chars().take(80).collect();
    let told = format!("{path} was not found. Available pages:\n\n{INDEX}");
    (StatusCode::NOT_FOUND, told).into_response()
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map(axum::http::HeaderValue::as_bytes);
    kind.is_some_and(|kind| kind.starts_with(b"application/grpc"))
}

/// A client on the wrong port is told so in its own terms: an answer of gRPC without a message.
fn no_grpc() -> impl IntoResponse {
    [
        ("content-type", "application/grpc"),
        ("grpc-status", "12"),
        ("grpc-message", coterie_proto::ADMIN_PORT_SPEAKS_HTTP),
    ]
}
