//! The console at `/ui`: static files, and the documents that its scripts fetch.
//!
//! The files contain nothing about the cluster, so anyone may load them, and the page can then ask
//! for a token. All its URLs are relative, so it also works behind a proxy that adds a path prefix.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Json, Router, middleware};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use coterie_base::metrics::LATENCIES;
use coterie_base::{Key, item};
use coterie_health::explain::document::Document;
use coterie_health::explain::register::Explanation;
use coterie_health::{console, explain, top};
use coterie_proto::CollectRequest;
use coterie_protocol::control::Difference;

use super::unavailable::{NO_RING, unavailable};
use crate::ports::admission::access::{Grant, Route, Rule};
use crate::ports::cache::Cache;
use crate::ports::grpc::operator::admin::locate;
use crate::ports::grpc::operator::cluster::{HEALTH_POOL, judged};
use crate::ports::grpc::operator::{diagnostics, register_admin};
use crate::ports::node::NodeApi;

const STATE: &str = "/ui/api/state";
const KEY: &str = "/ui/api/key";
const TOP: &str = "/ui/api/top";
const SLASH: &str = "/ui/";

/// A little less than the time between two polls, so that each poll gets a new state.
const STATE_AGE_MAX: Duration = Duration::from_millis(900);

const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! asset {
    ($name:literal, $kind:expr) => {
        (concat!("/ui/", $name), $kind, include_str!(concat!("assets/", $name)))
    };
}

/// The path, content type and content of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/ui", "text/html; charset=utf-8", include_str!("assets/index.html")),
    asset!("style.css", "text/css; charset=utf-8"),
    asset!("icon.svg", "image/svg+xml"),
    asset!("api.js", SCRIPT),
    asset!("app.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("down.js", SCRIPT),
    asset!("format.js", SCRIPT),
    asset!("gossip.js", SCRIPT),
    asset!("history.js", SCRIPT),
    asset!("key.js", SCRIPT),
    asset!("overview.js", SCRIPT),
    asset!("partitions.js", SCRIPT),
    asset!("parts.js", SCRIPT),
    asset!("register.js", SCRIPT),
    asset!("repair.js", SCRIPT),
    asset!("ring.js", SCRIPT),
    asset!("top.js", SCRIPT),
];

/// Trusted Types without a policy make the browser refuse every string that would become markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

#[derive(serde::Deserialize)]
struct KeyQuery {
    key_b64: String,
    /// With a sort key, the key is a group.
    sort_b64: Option<String>,
    /// Whether the key names a register.
    #[serde(default)]
    register: bool,
}

/// The access rule of each route.
pub(super) fn rules() -> impl Iterator<Item = Route> {
    let files = FILES.iter().map(|file| (file.0, Rule::Tls));
    files.chain([
        (SLASH, Rule::Tls),
        (STATE, Rule::Monitor),
        (TOP, Rule::Monitor),
        (KEY, Rule::Read),
    ])
}

pub(super) fn router<B: NodeApi>() -> Router<B> {
    let cache = Arc::new(Cache::default());
    let mut router = Router::new()
        .route(SLASH, get(|| async { Redirect::temporary("../ui") }))
        .route(STATE, get(move |State(backend): State<B>| state(backend, cache)))
        .route(TOP, get(top::<B>))
        .route(KEY, get(key::<B>));
    for &(path, kind, content) in FILES {
        router = router
            .route(path, get(move || async move { ([(header::CONTENT_TYPE, kind)], content) }));
    }
    router.route_layer(middleware::map_response(|response| async { protected(response) }))
}

/// Adds the headers that keep a browser from treating data as code.
pub(super) fn protected(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// All consoles on this node share the encoded document.
async fn state<B: NodeApi>(backend: B, cache: Arc<Cache<Bytes>>) -> Response {
    let body = cache.get(STATE_AGE_MAX, encoded_state(&backend)).await;
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

async fn encoded_state(backend: &impl NodeApi) -> Bytes {
    let judgement = judged(backend, STATE_AGE_MAX).await;
    // How a node without a report sees its peers is known only from what gossip has relayed.
    let mut differences: Vec<Difference> = Vec::new();
    if judgement.health.view().nodes.iter().any(|node| node.report.is_none()) {
        let relayed = backend.gossip().get_mut("differences").map(serde_json::Value::take);
        differences = relayed.and_then(|it| serde_json::from_value(it).ok()).unwrap_or_default();
    }
    let ring = backend.view();
    let encode = move || {
        let state =
            console::ConsoleState::new(&judgement, &differences, ring.as_deref(), LATENCIES);
        // All its keys are text, so encoding does not fail.
        Bytes::from(serde_json::to_vec(&state).unwrap_or_default())
    };
    HEALTH_POOL.run(encode).await
}

async fn top<B: NodeApi>(State(backend): State<B>, grant: Option<Extension<Grant>>) -> Response {
    let grant = grant.map_or_default(|grant| grant.0);
    let found = diagnostics::top(&backend, top::report::DEFAULT_ROWS, &grant).await;
    Json(top::document::document(&found)).into_response()
}

async fn key<B: NodeApi>(
    State(backend): State<B>,
    grant: Option<Extension<Grant>>,
    query: Result<Query<KeyQuery>, QueryRejection>,
) -> Response {
    let decode = |Query(query): Query<KeyQuery>| {
        let sort = query.sort_b64.map(|it| STANDARD.decode(it)).transpose().ok()?;
        Some((STANDARD.decode(&query.key_b64).ok()?, sort, query.register))
    };
    let Some((bytes, sort, is_register)) = query.ok().and_then(decode) else {
        return (StatusCode::BAD_REQUEST, "the key is not valid base64\n").into_response();
    };
    let bytes = match sort.map(|sort| item::encode(&bytes, &sort)) {
        None => Bytes::from(bytes),
        Some(Ok(key)) => key.bytes().clone(),
        Some(Err(invalid)) => {
            return (StatusCode::BAD_REQUEST, format!("{invalid}\n")).into_response();
        }
    };
    if let Some(Err(denial)) = grant.map(|grant| grant.read(&bytes)) {
        return denial.into_response();
    }
    if is_register {
        return register(&backend, &bytes).await;
    }
    let key = match Key::new(bytes.clone()) {
        Ok(key) => key,
        Err(invalid) => return (StatusCode::BAD_REQUEST, format!("{invalid}\n")).into_response(),
    };
    let Some(ring) = backend.view() else { return unavailable(NO_RING) };
    let located = locate(&ring, &key, &backend.status());
    let request = CollectRequest { key: bytes, ..CollectRequest::default() };
    let view = backend.cluster_view(request, None).await;
    let findings = explain::findings(&located, &view);
    let verdict = explain::judge::judge(&findings);
    let explanation = Document::new(&located, &findings, &verdict);
    Json(console::KeyDocument::new(key.bytes(), explanation, &findings)).into_response()
}

async fn register(backend: &impl NodeApi, name: &[u8]) -> Response {
    match register_admin::inspect(backend, 0, name).await {
        Ok(found) => Json(Explanation::of(&found)).into_response(),
        Err(status) => {
            let is_invalid = status.code() == tonic::Code::InvalidArgument;
            let code =
                if is_invalid { StatusCode::BAD_REQUEST } else { StatusCode::SERVICE_UNAVAILABLE };
            (code, format!("{}\n", status.message())).into_response()
        }
    }
}
