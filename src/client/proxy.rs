//! The errors of an HTTP proxy. They come with an HTML page, which tonic would try to decode.

use std::collections::HashMap;

use coterie_proto::{ERROR_DOMAIN, REQUEST_TOO_LARGE};
use tonic::body::Body;
use tonic::codegen::http::{Response, StatusCode};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// Replaces a proxy's error with a gRPC status.
pub(super) fn translate(response: Response<Body>) -> Response<Body> {
    let status = match response.status() {
        StatusCode::PAYLOAD_TOO_LARGE => too_large(),
        // The node may have received the request, so the outcome stays unknown.
        code @ (StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT) => Status::unavailable(format!("a proxy answered {code}")),
        _ => return response,
    };
    if response.headers().contains_key(Status::GRPC_STATUS) { response } else { status.into_http() }
}

/// The proxy has not forwarded the whole message, so no node can start the request.
fn too_large() -> Status {
    let message = "a proxy refused the request as too large (HTTP 413); raise its limit, such as \
                   nginx's client_max_body_size";
    let verdict = [("outcome", "known"), ("retry", "safe")];
    let verdict = HashMap::from(verdict.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let details = ErrorDetails::with_error_info(REQUEST_TOO_LARGE, ERROR_DOMAIN, verdict);
    Status::with_error_details(Code::OutOfRange, message, details)
}
