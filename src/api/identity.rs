//! Refuses calls that were meant for another node or another cluster.
//!
//! Addresses are reused, and gRPC channels reconnect silently. So a client can state in the
//! metadata of each call whom it expects, and this layer checks that before any service runs.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::http::{HeaderValue, Request, Response};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::backend::Backend;
use super::error;
use crate::proto::identity::{
    ALL_NODE_IDS, ANY_CLUSTER, EXPECTED_CLUSTER, EXPECTED_NODE, FINGERPRINT, WRONG_CLUSTER,
    WRONG_NODE,
};
use crate::protocol::op::{Action, Failure, Reason};
use crate::protocol::placement::View;

/// Proxies limit the size of metadata. This many node IDs take about 3 KiB.
const ALL_NODE_IDS_MAX: usize = 100;

/// Checks the expectations of each call, and then passes the call to `inner`.
#[derive(Clone)]
pub(super) struct IdentityCheck<B, S> {
    pub(super) backend: B,
    pub(super) inner: S,
}

/// The response to a checked call.
pub(super) enum Checked<F> {
    Refused(Status),
    /// The service's response, and the fingerprint to add to it if the client asked.
    Passed(F, Option<HeaderValue>),
}

impl<B: Backend, S> IdentityCheck<B, S> {
    /// Returns the cluster's fingerprint if the client asks for it.
    fn check(&self, request: &Request<Body>) -> Result<Option<HeaderValue>, Status> {
        let headers = request.headers();
        let (cluster, node) = (headers.get(EXPECTED_CLUSTER), headers.get(EXPECTED_NODE));
        if cluster.is_none() && node.is_none() {
            return Ok(None);
        }
        let view = self.backend.view();
        let asks = cluster.is_some_and(|cluster| cluster == ANY_CLUSTER);
        if let Some(expected) = cluster.filter(|_| !asks) {
            match &view {
                Some(view) => check_cluster(expected, view)?,
                // The node could join another cluster before the request has arrived.
                None if ["/coterie.v1.Kv/", "/coterie.v1.Registers/"]
                    .iter()
                    .any(|service| request.uri().path().starts_with(service)) =>
                {
                    return Err(error::failed(&Failure::before(Reason::NotFounded), &Action::Get));
                }
                None => {}
            }
        }
        if let Some(expected) = node {
            self.check_node(expected, view.as_deref())?;
        }
        let fingerprint = view.filter(|_| asks).and_then(|view| view.fingerprint());
        Ok(fingerprint.and_then(|it| HeaderValue::try_from(format!("{it:032x}")).ok()))
    }

    fn check_node(&self, expected: &HeaderValue, view: Option<&View>) -> Result<(), Status> {
        if view.is_some_and(|view| parse(expected) == Some(view.me.0)) {
            return Ok(());
        }
        // A node has no view until it has joined a cluster.
        let status = self.backend.status();
        if expected.as_bytes() == status.node_id.as_bytes() {
            return Ok(());
        }
        let message = format!(
            "this address now belongs to {} with node ID {}, not to the node that the client \
             expected; the request was not started",
            status.name, status.node_id
        );
        Err(error::not_begun(WRONG_NODE, Code::Unavailable, message))
    }
}

/// Lists the node IDs of all current and former members, if the request asks for them. A list that
/// is too long is left out, because callers rely on it being complete.
pub(super) fn add_all_node_ids(
    backend: &impl Backend,
    request: &MetadataMap,
    response: &mut MetadataMap,
) {
    if request.contains_key(ALL_NODE_IDS)
        && let Some(view) = backend.view()
        && view.ids.len() + view.fenced.len() <= ALL_NODE_IDS_MAX
    {
        let ids = view.ids.values().chain(view.fenced.iter()).map(ToString::to_string);
        if let Ok(ids) = ids.collect::<Vec<_>>().join(",").parse() {
            response.insert(ALL_NODE_IDS, ids);
        }
    }
}

fn check_cluster(expected: &HeaderValue, view: &View) -> Result<(), Status> {
    if view.fingerprint().is_none_or(|own| parse(expected) == Some(own)) {
        return Ok(());
    }
    let message = "this address now belongs to a different cluster than the one that the client \
                   first used; the request was not started";
    Err(error::not_begun(WRONG_CLUSTER, Code::Unavailable, message))
}

fn parse(value: &HeaderValue) -> Option<u128> {
    u128::from_str_radix(value.to_str().ok()?, 16).ok()
}

impl<B, S> Service<Request<Body>> for IdentityCheck<B, S>
where
    B: Backend,
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Unpin>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Checked<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.check(&request) {
            Ok(fingerprint) => Checked::Passed(self.inner.call(request), fingerprint),
            Err(refusal) => Checked::Refused(refusal),
        }
    }
}

impl<F> Future for Checked<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Unpin,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        match self.get_mut() {
            Self::Refused(status) => Poll::Ready(Ok(status.clone().into_http())),
            Self::Passed(pending, fingerprint) => Pin::new(pending).poll(cx).map_ok(|mut reply| {
                if let Some(fingerprint) = fingerprint.take() {
                    reply.headers_mut().insert(FINGERPRINT, fingerprint);
                }
                reply
            }),
        }
    }
}
