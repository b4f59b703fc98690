//! The role that each RPC requires, and the check that enforces it before anything else sees a call.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::Response;
use axum::http::request::Parts;
use bytes::Bytes;
use http_body::Frame;
use tonic::body::Body;
use tonic::{Code, Status};

use super::access::{self, Grant, Route, Rule, UNKNOWN_ROUTE};
use super::usage::Usage;
use crate::ports::calls::status_name;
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
    ("coterie.v1.Kv/Clock", Rule::User),
    ("coterie.v1.Groups/Query", Rule::Read),
    ("coterie.v1.Groups/Get", Rule::Read),
    ("coterie.v1.Groups/Set", Rule::Write),
    ("coterie.v1.Groups/Delete", Rule::Write),
    ("coterie.v1.Groups/BatchGet", Rule::Read),
    ("coterie.v1.Groups/BatchSet", Rule::Write),
    ("coterie.v1.Groups/DeleteRange", Rule::Write),
    ("coterie.v1.Registers/Get", Rule::Read),
    ("coterie.v1.Registers/Set", Rule::Write),
    ("coterie.v1.Registers/Delete", Rule::Write),
    ("coterie.v1.Registers/Increment", Rule::Write),
    ("coterie.v1.Registers/Expire", Rule::Write),
    ("coterie.v1.Registers/Watch", Rule::Read),
    ("coterie.v1.Registers/Scan", Rule::Read),
    ("coterie.v1.Registers/Load", Rule::Write),
    ("coterie.v1.Registers/Limits", Rule::User),
    ("coterie.v1.RegisterGroups/Transact", Rule::ReadOrWrite),
    ("coterie.v1.RegisterGroups/Commit", Rule::ReadOrWrite),
    ("coterie.v1.RegisterGroups/LoadMany", Rule::Write),
    ("coterie.v1.RegisterGroups/Dump", Rule::Read),
    ("coterie.v1.RegisterGroups/Query", Rule::Read),
    ("coterie.v1.RegisterGroups/Count", Rule::Read),
    ("coterie.v1.Lookups/Count", Rule::Read),
    ("coterie.v1.Lookups/Find", Rule::ReadOrWrite),
    ("coterie.v1.RegisterAdmin/Inspect", Rule::Read),
    ("coterie.v1.Fencing/HighestBallot", Rule::Read),
    ("coterie.v1.Fencing/RaiseBallots", Rule::Write),
    (STATUS, Rule::Monitor),
    ("coterie.v1.Admin/Members", Rule::Monitor),
    ("coterie.v1.Admin/Repair", Rule::Monitor),
    (RING, Rule::Monitor),
    ("coterie.v1.Admin/Hints", Rule::Monitor),
    ("coterie.v1.Admin/Locate", Rule::MonitorOrKey),
    ("coterie.v1.Admin/Inspect", Rule::Read),
    ("coterie.v1.Admin/Init", Rule::Admin),
    ("coterie.v1.Admin/Plan", Rule::Admin),
    ("coterie.v1.Admin/Apply", Rule::Admin),
    ("coterie.v1.Admin/Decommission", Rule::Admin),
    ("coterie.v1.Admin/Remove", Rule::Admin),
    ("coterie.v1.Cluster/Health", Rule::Monitor),
    ("coterie.v1.Cluster/CanRestart", Rule::Monitor),
    ("coterie.v1.Cluster/Outlook", Rule::Monitor),
    ("coterie.v1.Cluster/Collect", Rule::MonitorOrKey),
    ("coterie.v1.Cluster/Report", Rule::Monitor),
    ("coterie.v1.Cluster/AcceptRollback", Rule::Admin),
    ("coterie.v1.Diagnostics/Top", Rule::Monitor),
    ("coterie.v1.Healing/GetPolicy", Rule::Monitor),
    ("coterie.v1.Healing/SetPolicy", Rule::Admin),
    ("coterie.v1.Upgrade/FeatureLevel", Rule::Monitor),
    ("grpc.health.v1.Health/Check", Rule::Open),
    ("grpc.health.v1.Health/Watch", Rule::Open),
    ("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Rule::User),
    ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Rule::User),
];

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
    head: &mut Parts,
    usage: &Usage,
) -> Result<Audit, Status> {
    let Some(security) = security else { return Ok(Audit(None)) };
    let (route, headers) = (route(head), &mut head.headers);
    let grant = access::admit(security, usage.remote(), headers, route.unwrap_or(UNKNOWN_ROUTE))?;
    // With security, a method that is missing from `RULES` must not run, even if a service implements it.
    let Some((_, rule)) = route else {
        return Err(Status::unimplemented("this node has no such method"));
    };
    let audit = Audit((rule == Rule::Admin).then(|| grant.clone()));
    head.extensions.insert(grant);
    Ok(audit)
}

/// Makes the requests of an admitted stream end when its caller's credentials are revoked.
pub(crate) fn renewing(body: Body, head: &Parts) -> Body {
    Body::new(Renewing { body, grant: head.extensions.get().cloned().unwrap_or_default() })
}

fn route(head: &Parts) -> Option<Route> {
    let name = head.uri.path().strip_prefix('/')?;
    let route = *RULES.iter().find(|route| route.0 == name)?;
    // Any user may discover the nodes and the replicas. The service omits what needs the monitor role.
    let is_discovery = matches!(route.0, STATUS | RING) && head.headers.contains_key(DISCOVERY);
    Some(if is_discovery { (route.0, Rule::User) } else { route })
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
