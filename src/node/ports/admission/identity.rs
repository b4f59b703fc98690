//! Refuses calls that were meant for another node or another cluster.
//!
//! Addresses are reused, and gRPC channels reconnect silently. So a client can state in the
//! metadata of each call whom it expects, and the node checks that before any service runs.

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use coterie_proto::identity::{
    ANY_CLUSTER, EXPECTED_CLUSTER, EXPECTED_NODE, WRONG_CLUSTER, WRONG_NODE,
};
use coterie_protocol::model::{Action, Failure, Reason};
use coterie_protocol::ring::View;
use tonic::{Code, Status};

use crate::ports::error;
use crate::ports::node::ClusterState;

static CLUSTER_HEADER: HeaderName = HeaderName::from_static(EXPECTED_CLUSTER);
static NODE_HEADER: HeaderName = HeaderName::from_static(EXPECTED_NODE);

/// Checks the expectations of a call. Returns the cluster's fingerprint if the client asks for it.
pub(crate) fn check(
    backend: &impl ClusterState,
    head: &Parts,
    is_for_keys: bool,
) -> Result<Option<HeaderValue>, Status> {
    let headers = &head.headers;
    let (cluster, node) = (headers.get(&CLUSTER_HEADER), headers.get(&NODE_HEADER));
    if cluster.is_none() && node.is_none() {
        return Ok(None);
    }
    let view = backend.view();
    let asks = cluster.is_some_and(|cluster| cluster == ANY_CLUSTER);
    if let Some(expected) = cluster.filter(|_| !asks) {
        match &view {
            Some(view) => check_cluster(expected, view)?,
            // The node has no cluster yet, and could join the wrong one before the request's body arrives.
            None if is_for_keys => {
                return Err(error::failed(&Failure::before(Reason::NotBootstrapped), &Action::Get));
            }
            None => {}
        }
    }
    if let Some(expected) = node {
        check_node(backend, expected, view.as_deref())?;
    }
    let fingerprint = view.filter(|_| asks).and_then(|view| view.fingerprint_text());
    Ok(fingerprint.and_then(|it| HeaderValue::try_from(it).ok()))
}

fn check_node(
    backend: &impl ClusterState,
    expected: &HeaderValue,
    view: Option<&View>,
) -> Result<(), Status> {
    if view.is_some_and(|view| parse(expected) == Some(view.me.0)) {
        return Ok(());
    }
    // A node has no view until it has joined a cluster.
    let status = backend.status();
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
