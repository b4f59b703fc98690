//! The times in requests and responses: readings of the node's clock, deadlines on it, and points of expiry.
//! The core's `model::deadline` has the rules.

use std::time::Duration;

use coterie_base::{Boot, Mono, Wall};
use coterie_proto as proto;
use coterie_protocol::model::{Action, Failure, NodeTime, Reason};
use tonic::Status;

use crate::ports::error;
use crate::ports::node::ClusterState;
use crate::ports::request::Fields;

/// The current time, for a response.
pub(crate) fn reading(node: &impl ClusterState) -> proto::NodeTime {
    let NodeTime { process, origin, elapsed_ms } = node.clocks().reading();
    proto::NodeTime { process: process.0, origin_ms: origin.0, elapsed_ms }
}

/// When a write of ordinary keys must have started.
pub(crate) fn start_by(
    deadline: Option<proto::NodeTime>,
    node: &impl ClusterState,
) -> Option<Mono> {
    Some(node.clocks().translate(parse(deadline?)))
}

/// Shortens the `timeout` of a register write to its deadline, or refuses a write that has missed that.
pub(crate) fn limit(
    timeout: Duration,
    deadline: Option<proto::NodeTime>,
    node: &impl ClusterState,
) -> Result<Duration, Status> {
    let Some(deadline) = deadline else { return Ok(timeout) };
    let clocks = node.clocks();
    match clocks.translate(parse(deadline)).micros_since(clocks.mono) {
        0 => Err(refusal(Reason::OutOfTime)),
        left => Ok(timeout.min(Duration::from_micros(left))),
    }
}

/// The TTL of a register write that may name its expiry instead. A time in the past gives the shortest TTL.
pub(crate) fn ttl_ms(
    ttl_ms: u64,
    expires_ms: u64,
    node: &impl ClusterState,
) -> Result<u64, Status> {
    let mut fields = Fields::default();
    let Some(expiry) = fields.expiry(expires_ms, ttl_ms) else { return Err(fields.into_status()) };
    let Some(expiry) = expiry else { return Ok(ttl_ms) };
    let clocks = node.clocks();
    // An unconfirmed clock could be off by any amount, and the TTL with it.
    if !clocks.is_confirmed {
        return Err(refusal(Reason::NotConfirmed));
    }
    Ok(expiry.0.saturating_sub(clocks.latest.0).max(1))
}

fn parse(time: proto::NodeTime) -> NodeTime {
    NodeTime {
        process: Boot(time.process),
        origin: Wall(time.origin_ms),
        elapsed_ms: time.elapsed_ms,
    }
}

fn refusal(reason: Reason) -> Status {
    error::failed(&Failure::before(reason), &Action::Get)
}
