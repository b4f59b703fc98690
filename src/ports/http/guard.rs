//! The rule of every HTTP route, and the layer that applies it.

use std::sync::Arc;

use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::serve::IncomingStream;

use super::console;
use super::evicting::Evicting;
use crate::ports::admission::access::{self, Denial, Route, Rule, UNKNOWN_ROUTE};
use crate::ports::admission::remote::Remote;
use crate::security::Security;

const RULES: &[Route] = &[
    ("/healthz", Rule::Open),
    ("/readyz", Rule::Open),
    ("/servingz", Rule::Open),
    ("/", Rule::Monitor),
    ("/metrics", Rule::Monitor),
    ("/cluster/status", Rule::Monitor),
    ("/debug/gossip", Rule::Monitor),
    ("/debug/ring", Rule::Monitor),
    ("/debug/hints", Rule::Monitor),
];

/// The connection that a request arrived on, if the port is secured.
#[derive(Clone)]
pub(super) struct Origin(Option<Arc<Remote>>);

impl Connected<IncomingStream<'_, Evicting>> for Origin {
    fn connect_info(stream: IncomingStream<'_, Evicting>) -> Self {
        Self(stream.io().remote())
    }
}

/// Authenticates and authorizes a request, and attaches its grant. Returns false if its path has no rule.
pub(super) fn admit(security: &Security, request: &mut Request) -> Result<bool, Denial> {
    let route =
        RULES.iter().copied().chain(console::rules()).find(|route| route.0 == request.uri().path());
    let origin = request.extensions().get::<ConnectInfo<Origin>>();
    let remote = origin.and_then(|origin| origin.0.0.clone()).unwrap_or_else(Remote::unknown);
    let grant =
        access::admit(security, remote, request.headers_mut(), route.unwrap_or(UNKNOWN_ROUTE))?;
    request.extensions_mut().insert(grant);
    Ok(route.is_some())
}

pub(super) fn is_probe(request: &Request) -> bool {
    RULES.iter().any(|route| *route == (request.uri().path(), Rule::Open))
}

pub(super) fn uses_tls(request: &Request) -> bool {
    let origin = request.extensions().get::<ConnectInfo<Origin>>();
    origin.and_then(|origin| origin.0.0.as_ref()).is_some_and(|remote| remote.caller().is_some())
}

impl IntoResponse for Denial {
    fn into_response(self) -> Response {
        match self {
            Self::Plaintext => {
                (StatusCode::BAD_REQUEST, format!("{self} (https://)\n")).into_response()
            }
            Self::Unauthenticated(_) => {
                let challenge = [(header::WWW_AUTHENTICATE, "Bearer realm=\"coterie\"")];
                (StatusCode::UNAUTHORIZED, challenge, format!("{self}\n")).into_response()
            }
            Self::Forbidden(_) => (StatusCode::FORBIDDEN, format!("{self}\n")).into_response(),
        }
    }
}
