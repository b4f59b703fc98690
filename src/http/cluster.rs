//! `/cluster/status`: the health of the whole cluster.

use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;

use super::{AskedFormat, unavailable, written};
use crate::api::backend::Backend;
use crate::health::{Health, judge};
use crate::proto::CollectRequest;

/// Pollers share a view this old, so the peers are queried at most once a second.
const AGE_MAX: Duration = Duration::from_secs(1);

pub(super) async fn status<B: Backend>(
    State(backend): State<B>,
    asked: AskedFormat,
    headers: HeaderMap,
) -> Response {
    match backend.cluster_view(CollectRequest::default(), Some(AGE_MAX)).await {
        Some(view) => written(&serde_json::json!(Health::from(judge(view))), asked, &headers),
        None => unavailable("this node cannot query its peers\n"),
    }
}
