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
use crate::ports::admission::usage::Usage;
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

/// The connection that a request arrived on.
#[derive(Clone)]
pub(super) struct Origin(Option<Arc<Usage>>);

impl Connected<IncomingStream<'_, Evicting>> for Origin {
    fn connect_info(stream: IncomingStream<'_, Evicting>) -> Self {
        Self(stream.io().usage())
    }
}

/// Authenticates and authorizes a request, and attaches its grant. Returns false if its path has no rule.
pub(super) fn admit(security: &Security, request: &mut Request) -> Result<bool, Denial> {
    let route =
        RULES.iter().copied().chain(console::rules()).find(|route| route.0 == request.uri().path());
    let remote = usage(request).map_or_else(Remote::unknown, Usage::remote);
    let grant =
        access::admit(security, remote, request.headers_mut(), route.unwrap_or(UNKNOWN_ROUTE))?;
    request.extensions_mut().insert(grant);
    Ok(route.is_some())
}

pub(super) fn is_probe(request: &Request) -> bool {
    RULES.iter().any(|route| *route == (request.uri().path(), Rule::Open))
}

pub(super) fn uses_tls(request: &Request) -> bool {
    usage(request).is_some_and(|usage| usage.remote().caller().is_some())
}

/// `None` for a request that did not arrive through our listener.
pub(super) fn usage(request: &Request) -> Option<&Usage> {
    request.extensions().get::<ConnectInfo<Origin>>()?.0.0.as_deref()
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
