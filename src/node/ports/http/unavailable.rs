//! The responses of pages that have nothing to show yet.

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};

pub(super) const NO_RING: &str = "the cluster is not bootstrapped yet, so there is no ring\n";

pub(super) fn unavailable(why: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
}
