//! Enforces the role that an RPC requires, before anything else sees a call.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::Response;
use axum::http::request::Parts;
use bytes::Bytes;
use coterie_proto::identity::DISCOVERY;
use http_body::Frame;
use tonic::body::Body;
use tonic::{Code, Status};

use super::access::{self, Grant, Rule};
use super::usage::Usage;
use crate::ports::calls::status_name;
use crate::ports::methods::{Method, Property};
use crate::security::Security;

/// Holds the grant of an admin action until its audit line is written.
pub(crate) struct Audit(Option<Grant>);

/// The requests of a long-lived stream. They end when the caller's credentials are revoked.
struct Renewing {
    body: Body,
    grant: Grant,
}

/// Checks a call's credentials, and attaches its [`Grant`]. Without security it admits all calls.
pub(crate) fn admit(
    security: Option<&Security>,
    method: Method,
    head: &mut Parts,
    usage: &Usage,
) -> Result<Audit, Status> {
    let Some(security) = security else { return Ok(Audit(None)) };
    let is_discovery = method.is(Property::Discovery) && head.headers.contains_key(DISCOVERY);
    let rule = if is_discovery { Rule::User } else { method.rule };
    let grant = access::admit(security, usage.remote(), &mut head.headers, (method.name, rule))?;
    // With security, a method that is missing from `METHODS` must not run, even if a service implements it.
    if !method.is_known() {
        return Err(Status::unimplemented("this node has no such method"));
    }
    let audit = Audit((rule == Rule::Admin).then(|| grant.clone()));
    head.extensions.insert(grant);
    Ok(audit)
}

/// Makes the requests of an admitted stream end when its caller's credentials are revoked.
pub(crate) fn renewing(body: Body, head: &Parts) -> Body {
    Body::new(Renewing { body, grant: head.extensions.get().cloned().unwrap_or_default() })
}

impl Audit {
    /// Writes the audit line, if the call is an admin action.
    pub(crate) fn end(mut self, response: Response<Body>) -> Response<Body> {
        if let Some(grant) = self.0.take() {
            // A successful response has its status in the trailers.
            let status = response.headers().get(Status::GRPC_STATUS);
            let code = status.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
            grant.audit(status_name(code));
        }
        response
    }
}

impl Drop for Audit {
    /// The action may still take effect after its caller has gone.
    fn drop(&mut self) {
        if let Some(grant) = &self.0 {
            grant.audit(status_name(Code::Cancelled));
        }
    }
}

impl http_body::Body for Renewing {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| self.grant.renew().map_err(Status::from).and(frame)))
    }
}
