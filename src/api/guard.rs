//! The rule of every RPC, and the layer that applies it before anything else sees a call.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::{Request, Response};
use bytes::Bytes;
use http_body::Frame;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

use super::access::{self, Grant, Route, Rule, UNKNOWN_ROUTE};
use super::calls::{Calls, status_name};
use super::remote::Remote;
use super::usage::Usage;
use crate::proto::identity::DISCOVERY;
use crate::security::Security;

const STATUS: &str = "coterie.v1.Admin/Status";
const RING: &str = "coterie.v1.Admin/Ring";

/// Searched in order, so the most frequent calls come first.
const RULES: &[Route] = &[
    ("coterie.v1.Kv/Get", Rule::Read),
    ("coterie.v1.Kv/Set", Rule::Write),
    ("coterie.v1.Kv/Delete", Rule::Write),
    ("coterie.v1.Kv/BatchGet", Rule::Read),
    ("coterie.v1.Kv/BatchSet", Rule::Write),
    ("coterie.v1.Kv/Scan", Rule::Read),
    ("coterie.v1.Registers/Get", Rule::Read),
    ("coterie.v1.Registers/Set", Rule::Write),
    ("coterie.v1.Registers/Delete", Rule::Write),
    ("coterie.v1.Registers/Increment", Rule::Write),
    ("coterie.v1.Registers/Expire", Rule::Write),
    ("coterie.v1.Registers/Watch", Rule::Read),
    ("coterie.v1.Registers/Scan", Rule::Read),
    ("coterie.v1.Registers/Load", Rule::Write),
    ("coterie.v1.Registers/Limits", Rule::User),
    ("coterie.v1.RegisterAdmin/Inspect", Rule::Read),
    (STATUS, Rule::Monitor),
    ("coterie.v1.Admin/Members", Rule::Monitor),
    ("coterie.v1.Admin/Repair", Rule::Monitor),
    (RING, Rule::Monitor),
    ("coterie.v1.Admin/Hints", Rule::Monitor),
    ("coterie.v1.Admin/Locate", Rule::MonitorOrKey),
    ("coterie.v1.Admin/Inspect", Rule::Read),
    ("coterie.v1.Admin/Plan", Rule::Admin),
    ("coterie.v1.Admin/Apply", Rule::Admin),
    ("coterie.v1.Admin/Decommission", Rule::Admin),
    ("coterie.v1.Admin/Remove", Rule::Admin),
    ("coterie.v1.Cluster/Health", Rule::Monitor),
    ("coterie.v1.Cluster/CanRestart", Rule::Monitor),
    ("coterie.v1.Cluster/Collect", Rule::MonitorOrKey),
    ("coterie.v1.Upgrade/FeatureLevel", Rule::Monitor),
    ("grpc.health.v1.Health/Check", Rule::Open),
    ("grpc.health.v1.Health/Watch", Rule::Open),
    ("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Rule::User),
    ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Rule::User),
];

/// Passes admitted calls to `inner` with their [`Grant`]. Without security it passes all calls.
#[derive(Clone)]
pub(super) struct Guard<S> {
    pub(super) security: Option<Security>,
    pub(super) calls: Arc<Calls>,
    pub(super) inner: S,
}

/// The response to a guarded call.
pub(super) enum Guarded<F> {
    Denied(Status),
    Admitted(F, Audit),
}

/// Holds the grant of an admin action until its line is written.
pub(super) struct Audit(Option<Grant>);

/// The requests of a long-lived stream. They end when the caller's credentials are revoked.
struct Renewing {
    body: Body,
    grant: Grant,
}

fn route(request: &Request<Body>) -> Option<Route> {
    let name = request.uri().path().strip_prefix('/')?;
    let route = *RULES.iter().find(|route| route.0 == name)?;
    // Every client has to find the nodes and the replicas. The service then leaves out the rest.
    let is_discovery =
        matches!(route.0, STATUS | RING) && request.headers().contains_key(DISCOVERY);
    Some(if is_discovery { (route.0, Rule::User) } else { route })
}

fn admit(security: &Security, request: &mut Request<Body>) -> Result<Audit, Status> {
    let route = route(request);
    let usage = request.extensions().get::<Arc<Usage>>();
    let remote = usage.map_or_else(Remote::unknown, |usage| usage.remote());
    let headers = request.headers_mut();
    let grant = access::admit(security, remote, headers, route.unwrap_or(UNKNOWN_ROUTE))?;
    let Some((name, rule)) = route else {
        return Err(Status::unimplemented("this node has no such method"));
    };
    if name.starts_with("grpc.reflection.") {
        let body = std::mem::take(request.body_mut());
        *request.body_mut() = Body::new(Renewing { body, grant: grant.clone() });
    }
    let audit = Audit((rule == Rule::Admin).then(|| grant.clone()));
    request.extensions_mut().insert(grant);
    Ok(audit)
}

impl<S> Service<Request<Body>> for Guard<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Unpin>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Guarded<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let admitted = self.security.as_ref().map(|security| admit(security, &mut request));
        match admitted.unwrap_or(Ok(Audit(None))) {
            Ok(audit) => Guarded::Admitted(self.inner.call(request), audit),
            Err(status) => {
                self.calls.count_refused(request.uri().path(), status.code());
                Guarded::Denied(status)
            }
        }
    }
}

impl<F> Future for Guarded<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Unpin,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        match self.get_mut() {
            Self::Denied(status) => Poll::Ready(Ok(status.clone().into_http())),
            Self::Admitted(pending, audit) => {
                let Ok(response) = ready!(Pin::new(pending).poll(cx));
                if let Some(grant) = audit.0.take() {
                    // A successful response has its status in the trailers.
                    let status = response.headers().get("grpc-status");
                    let code = status.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
                    grant.audit(status_name(code));
                }
                Poll::Ready(Ok(response))
            }
        }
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
