//! Parses admin commands for the control core, and turns its refusals into gRPC statuses.
//!
//! | why it was refused | code |
//! |---|---|
//! | what is asked for is not valid | `INVALID_ARGUMENT` |
//! | there is no such member | `NOT_FOUND` |
//! | the ring, or a node, is not as it has to be | `FAILED_PRECONDITION` |
//! | the plan is of another version, or another command is being carried out | `ABORTED` |
//! | this node, or a majority, is not there | `UNAVAILABLE` |
//! | no answer in time: it may yet be carried out | `DEADLINE_EXCEEDED` |

use std::time::Duration;

use coterie_base::NodeName;
use coterie_health::lost_hints;
use coterie_proto as proto;
use coterie_protocol::control::{AdminCommand, Agreed, Refusal};
use coterie_protocol::ring::{Placement, PlanRefused};
use coterie_protocol::wire::PlacementTag;
use tonic::{Code, Status};

use crate::ports::error;
use crate::ports::node::Administration;
use crate::ports::request::Fields;

/// A little longer than the control core works on an admin command: what it has to say is worth waiting for.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(25);

/// Gives an admin command to the node, and tells what came of it.
pub(super) async fn give<B: Administration>(
    backend: &B,
    command: AdminCommand,
    within: Duration,
) -> Result<proto::OrderResponse, Status> {
    let answer = tokio::time::timeout(within, backend.admin_command(command)).await;
    let silent = || Err(Refusal::NoAnswer(" (this node did not answer)".to_owned()));
    match answer.unwrap_or_else(|_| silent()) {
        Ok(Agreed { placement }) => Ok(proto::OrderResponse {
            name: backend.status().name,
            tag: placement.map_or_default(|tag| tag.to_string()),
        }),
        Err(refusal) => Err(refused(&refusal)),
    }
}

/// Refuses a removal that may lose hinted writes. The control core cannot judge that, because it
/// takes the reports of other nodes.
pub(super) async fn check_hints<B: Administration>(backend: &B, name: &str) -> Result<(), Status> {
    // The risk exists only while an earlier removal is unfinished. That member still counts in the ring change, but is
    // no longer listed.
    let status = backend.status();
    // `home` is set for a node that a live placement version includes under its current node ID.
    let listed = status.members.iter().filter(|member| member.home).count();
    if status.change.is_none_or(|change| change.members as usize <= listed) {
        return Ok(());
    }
    let view = backend.cluster_view(proto::CollectRequest::default(), None).await;
    let risk =
        backend.view().and_then(|ring| lost_hints::risk(&view, &ring.newest().placement, name));
    let Some(risk) = risk else { return Ok(()) };
    let message =
        format!("{risk}: start {name}; if its disk is permanently lost, add --accept-loss");
    Err(error::not_begun("REMOVAL_NOT_OVER", Code::FailedPrecondition, message))
}

/// The placement version that a plan was made on, which must be the newest. Check this first, so that a plan that has
/// already been applied is refused as stale, and not because its changes exist.
pub(super) fn newest(named: &str, newest: &Placement) -> Result<PlacementTag, Status> {
    let mut fields = Fields::default();
    let Some(expected) = tag(&mut fields, "parent", named) else {
        return Err(fields.into_status());
    };
    if expected != newest.tag {
        return Err(refused(&Refusal::Stale { expected, newest: newest.tag }));
    }
    Ok(expected)
}

/// The name of a node.
pub(super) fn name(text: &str) -> Result<NodeName, Status> {
    let mut fields = Fields::default();
    NodeName::new(text).map_err(|invalid| {
        fields.refuse::<()>("name", invalid.to_string());
        fields.into_status()
    })
}

/// Parses a *tag*, the `NUMBER:HASH` that identifies a placement version.
pub(super) fn tag(fields: &mut Fields, field: &str, text: &str) -> Option<PlacementTag> {
    let parsed = text.split_once(':').and_then(|(number, hash)| {
        let hash = u64::from_str_radix(hash, 16).ok()?;
        Some(PlacementTag { number: number.parse().ok()?, hash })
    });
    parsed.or_else(|| {
        let told =
            format!("{text:?} is not a placement version; use NUMBER:HASH as shown by the plan");
        fields.refuse(field, told)
    })
}

fn refused(refusal: &Refusal) -> Status {
    let (name, code) = match refusal {
        Refusal::InitWaits(_) => ("INIT_WAITS", Code::Unavailable),
        Refusal::ClusterExists(_) => ("CLUSTER_EXISTS", Code::FailedPrecondition),
        Refusal::NotInitialMember(_) => ("NOT_INITIAL_MEMBER", Code::FailedPrecondition),
        Refusal::NotReady(_) => ("NOT_READY", Code::Unavailable),
        Refusal::Busy => ("ORDER_UNDER_WAY", Code::Aborted),
        Refusal::UnderWay { .. } => ("CHANGE_UNDER_WAY", Code::FailedPrecondition),
        Refusal::Stale { .. } => ("PLAN_STALE", Code::Aborted),
        Refusal::Absent(_) => ("NODE_ABSENT", Code::FailedPrecondition),
        Refusal::OldNodeId(_) => ("DISK_HAS_LEFT", Code::FailedPrecondition),
        Refusal::Plan(PlanRefused::MemberUnknown(_)) => ("NO_SUCH_MEMBER", Code::NotFound),
        Refusal::Plan(refused) => return error::plan_refused(refused),
        Refusal::Unreachable(_) => ("MEMBER_UNREACHABLE", Code::FailedPrecondition),
        Refusal::NeedsForce(_) => ("NEEDS_FORCE", Code::InvalidArgument),
        Refusal::Lives(_) => ("MEMBER_LIVES", Code::FailedPrecondition),
        Refusal::NotRepaired { .. } => ("REMOVAL_NOT_OVER", Code::FailedPrecondition),
        Refusal::NoMajority { .. } => ("NO_MAJORITY", Code::Unavailable),
        Refusal::NoAnswer(_) => return error::command_unknown(&refusal.to_string()),
    };
    error::not_begun(name, code, refusal.to_string())
}
