//! Failures as gRPC statuses with `google.rpc` details.
//!
//! | what happened | code |
//! |---|---|
//! | the request is not valid | `INVALID_ARGUMENT` |
//! | valid, but the key's or the cluster's state forbids it | `FAILED_PRECONDITION` |
//! | too few took part, and certainly nothing was written | `UNAVAILABLE` |
//! | too few took part, and something may have been written | `DEADLINE_EXCEEDED` |
//! | overload; nothing was begun | `RESOURCE_EXHAUSTED` |
//! | too large to be read at all | `OUT_OF_RANGE` |

use std::collections::HashMap;
use std::fmt::Write;
use std::time::Duration;

use axum::http::HeaderMap;
use coterie_base::NodeName;
use coterie_base::metrics::RequestResult;
use coterie_proto::{ERROR_DOMAIN, FAILED_STEP, SLOPPY_WOULD_HELP};
use coterie_protocol::model::{Action, ContextError, Failure, Outcome, Reason};
use coterie_protocol::ring::PlanRefused;
use coterie_protocol::ring::zones::ZoneShortage;
use coterie_protocol::step::ReadFailed;
use tonic::{Code, Status, TimeoutExpired};
use tonic_types::{ErrorDetails, FieldViolation, StatusExt};

use crate::ports::admission::memory::Pool;

/// Timeouts that the client causes: it sent or read too slowly, or gave a scan too little time.
const CLIENT_TIMEOUTS: [&str; 3] = ["REQUEST_NOT_WHOLE", "SCAN_NOT_READ", "OUT_OF_TIME"];

/// The advice for an oversized request. It must fit a transaction, which cannot be split.
pub(super) const SEND_LESS: &str = "send fewer or smaller values, or store large values elsewhere";

/// The parts of a status that follow from a failure's reason alone. `name` is the reason in its `ErrorInfo`.
struct Told {
    name: &'static str,
    /// The code if certainly nothing was written.
    code: Code,
    /// When a retry may help, if it may.
    retry_after: Option<Duration>,
}

/// The status of an op that failed.
pub(crate) fn failed(failure: &Failure, action: &Action) -> Status {
    let (told, cause) = match failure.zone_shortage {
        Some(why) => (told_of_zones(why), why.to_string()),
        None => (told(failure.reason), failure.reason.to_string()),
    };
    // `UNAVAILABLE` promises that nothing was written, so a write that may have been applied must not get it.
    let code = match (failure.maybe_applied, told.code) {
        (true, Code::Unavailable) => Code::DeadlineExceeded,
        (_, code) => code,
    };
    let safe = failure.retry_is_safe(action);
    let delay = told.retry_after.filter(|_| safe);
    let mut message = sentence(cause, failure, safe);
    message += match (failure.sloppy_would_work, action) {
        (false, _) => "",
        (true, Action::Get) => "; `sloppy` would have worked, but can miss acknowledged writes",
        (true, Action::Put(_)) => {
            "; `sloppy` would have worked, but reads can miss a sloppy write until its hints are \
             delivered"
        }
    };
    status(told.name, code, message, metadata(failure, safe), delay)
}

/// The status of a register write that was not started because of `replication.min_zones`.
pub(super) fn refused_for_zones(why: ZoneShortage, message: String) -> Status {
    let Told { name, code, retry_after } = told_of_zones(why);
    status(name, code, message, nothing_begun(), retry_after)
}

/// The status of a request that was refused before anything was begun.
pub(super) fn refused(reason: Reason, message: String) -> Status {
    let Told { name, code, retry_after } = told(reason);
    status(name, code, message, nothing_begun(), retry_after)
}

/// The status of a write that may have taken effect, and must not be sent again.
pub(super) fn outcome_unknown(message: String) -> Status {
    status("OUTCOME_UNKNOWN", Code::DeadlineExceeded, message, verdict("unknown", "unsafe"), None)
}

/// The status of a request with fields that are not valid; nothing was begun.
pub(super) fn invalid(violations: Vec<FieldViolation>) -> Status {
    let each = violations.iter().map(|one| format!("{}: {}", one.field, one.description));
    let message = each.collect::<Vec<_>>().join("; ");
    let mut details = ErrorDetails::with_bad_request(violations);
    details.set_error_info("INVALID_REQUEST", ERROR_DOMAIN, nothing_begun());
    Status::with_error_details(Code::InvalidArgument, message, details)
}

/// A status that says no more than its reason and its message: nothing was begun.
pub(super) fn not_begun(reason: &str, code: Code, message: impl Into<String>) -> Status {
    status(reason, code, message.into(), nothing_begun(), None)
}

/// The status of a transaction whose step with this index was rejected. Nothing was changed.
pub(super) fn of_step(index: usize, rejection: &Status) -> Status {
    let reason = rejection.get_details_error_info().map_or_default(|info| info.reason);
    let mut metadata = nothing_begun();
    metadata.insert(FAILED_STEP.to_owned(), index.to_string());
    let message = format!("steps[{index}]: {}", rejection.message());
    status(&reason, rejection.code(), message, metadata, None)
}

/// The status of a request that was turned away because too much is under way.
pub(super) fn too_much(what: &str, limit: usize) -> Status {
    let told = told(Reason::Overloaded);
    let message = format!(
        "this node is at its limit of {limit} {what} at a time; the request was not started"
    );
    status(told.name, told.code, message, nothing_begun(), told.retry_after)
}

/// Refuses a request for which the pool has no room.
pub(super) fn no_memory(pool: &Pool) -> Status {
    pool.note_refusal();
    too_much("bytes of requests and responses", pool.size())
}

/// The status of a key for which the answer to its batch had no room.
pub(super) fn answer_full(bytes_max: usize) -> Status {
    let message = format!(
        "a batch response is limited to {bytes_max} bytes; request this key in another batch"
    );
    status("ANSWER_FULL", Code::ResourceExhausted, message, nothing_begun(), Some(Duration::ZERO))
}

/// The status of a request that is too large to be read at all; nothing was begun.
pub(super) fn too_large(bytes_max: usize) -> Status {
    let message =
        format!("a request is limited to {bytes_max} bytes (see limits.value_bytes); {SEND_LESS}");
    not_begun("REQUEST_TOO_LARGE", Code::OutOfRange, message)
}

/// The status of a request that has not arrived whole in time.
pub(super) fn not_whole(within: Duration) -> Status {
    let message = format!(
        "the request did not arrive completely, and its connection has stalled for {within:?} \
         (timeouts.request); it was not started"
    );
    not_begun("REQUEST_NOT_WHOLE", Code::DeadlineExceeded, message)
}

/// The status of a call that was abandoned at its client's deadline. It has no details, so that released
/// clients take it for a timeout whose outcome is unknown.
pub(super) fn expired() -> Status {
    Status::deadline_exceeded(TimeoutExpired(()).to_string())
}

/// The status of a read that has used up the time that its client gave it.
pub(super) fn out_of_time(what: &str) -> Status {
    let message = format!("the {what} timed out; resume it from its last page_token");
    not_begun("OUT_OF_TIME", Code::DeadlineExceeded, message)
}

/// The status of a scan of which its client has read nothing for so long.
pub(super) fn not_read(patience: Duration) -> Status {
    let message = format!(
        "the client read nothing from the scan for {patience:?}; resume it from its last \
         page_token"
    );
    not_begun("SCAN_NOT_READ", Code::DeadlineExceeded, message)
}

/// The status of a request to a node that knows its cluster, and does not serve it now; nothing was begun.
pub(super) fn not_serving(because: &str) -> Status {
    let message = format!("this node is not ready: {because}; try another node");
    status("NOT_SERVING", Code::Unavailable, message, nothing_begun(), Some(Duration::ZERO))
}

/// The status of a failed read of this node's store. It must not be taken to mean that the key is absent.
pub(super) fn unread(_: ReadFailed) -> Status {
    not_begun("STORE_UNREADABLE", Code::Internal, "this node could not read its store; see its log")
}

/// The status of a change of the ring that cannot be made as the ring is; nothing was begun.
pub(super) fn plan_refused(refused: &PlanRefused) -> Status {
    not_begun("PLAN_REFUSED", Code::FailedPrecondition, refused.to_string())
}

/// The status of an admin command that may have taken effect, or still may. It tells the client that a retry is safe.
pub(super) fn command_unknown(message: &str) -> Status {
    let message = format!("{message}; outcome unknown: the command may still take effect");
    status("NO_ANSWER", Code::DeadlineExceeded, message, verdict("unknown", "safe"), None)
}

/// The status of an answer that does not fit its question: a defect of this node.
pub(super) fn defect(what: &str) -> Status {
    tracing::error!(what, "internal error while handling a request");
    let message = format!("internal error: {what}");
    status("DEFECT", Code::Internal, message, verdict("unknown", "unsafe"), None)
}

fn status(
    reason: &str,
    code: Code,
    message: String,
    metadata: HashMap<String, String>,
    retry_after: Option<Duration>,
) -> Status {
    let mut details = ErrorDetails::with_error_info(reason, ERROR_DOMAIN, metadata);
    if retry_after.is_some() {
        details.set_retry_info(retry_after);
    }
    Status::with_error_details(code, message, details)
}

fn nothing_begun() -> HashMap<String, String> {
    verdict("known", "safe")
}

fn verdict(outcome: &str, retry: &str) -> HashMap<String, String> {
    [("outcome".into(), outcome.into()), ("retry".into(), retry.into())].into()
}

fn metadata(failure: &Failure, safe: bool) -> HashMap<String, String> {
    let outcome = if failure.maybe_applied { "unknown" } else { "known" };
    let retry = if safe { "safe" } else { "unsafe" };
    let pairs = [
        ("outcome", outcome.to_owned()),
        ("retry", retry.to_owned()),
        ("needed", failure.needed.to_string()),
        ("reached", list(&failure.reached, ",")),
        ("missing", list(&failure.missing, ",")),
    ];
    let sloppy = failure.sloppy_would_work.then(|| (SLOPPY_WOULD_HELP, "true".to_owned()));
    pairs.into_iter().chain(sloppy).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// What happened and what it means, for people.
fn sentence(mut text: String, failure: &Failure, safe: bool) -> String {
    if failure.needed > 0 {
        let names = |names: &[NodeName]| match names {
            [] => "nobody".to_owned(),
            names => list(names, ", "),
        };
        let _ = write!(
            text,
            " ({} needed; reached {}; missing {})",
            failure.needed,
            names(&failure.reached),
            names(&failure.missing)
        );
    }
    text += match (failure.maybe_applied, safe) {
        (false, _) => "",
        (true, true) => {
            "; outcome unknown; a retry with the same request id is safe, within the limits in \
             docs/consistency.md"
        }
        (true, false) => {
            "; outcome unknown; the request had no request id, so a retry may write twice"
        }
    };
    text
}

fn list(names: &[NodeName], between: &str) -> String {
    names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(between)
}

/// Whether a span with this status code is marked as an error.
///
/// This follows [`result_of_code`], except for UNIMPLEMENTED. OpenTelemetry's conventions make that a
/// server error. The metrics count it as the client's, so that calls of unknown methods raise no alert.
pub(super) fn is_of_server(code: Code) -> bool {
    match result_of_code(code) {
        RequestResult::Overloaded | RequestResult::Unavailable | RequestResult::Internal => true,
        RequestResult::ClientError => code == Code::Unimplemented,
        RequestResult::Ok | RequestResult::Cancelled => false,
    }
}

/// Classifies a call by its status code, and by the headers or trailers that carry the code.
pub(super) fn result_of_call(code: Code, headers: &HeaderMap) -> RequestResult {
    let reason = || Status::from_header_map(headers).as_ref().map_or_default(name_of);
    match result_of_code(code) {
        // tonic reports a malformed or broken request as INTERNAL or UNKNOWN, without a reason.
        RequestResult::Internal if reason().is_empty() => RequestResult::ClientError,
        // The client's own timer ends the call at the same moment, which would count as cancelled.
        _ if code == Code::DeadlineExceeded && reason().is_empty() => RequestResult::Cancelled,
        _ if code == Code::DeadlineExceeded && CLIENT_TIMEOUTS.contains(&reason().as_str()) => {
            RequestResult::ClientError
        }
        result => result,
    }
}

/// Classifies one key of a batch.
pub(super) fn result_of_key(outcome: &Outcome) -> RequestResult {
    match outcome {
        Outcome::Read(_) | Outcome::Written(_) => RequestResult::Ok,
        Outcome::Failed(failure) => result_of_code(told(failure.reason).code),
    }
}

pub(super) fn result_of_code(code: Code) -> RequestResult {
    match code {
        Code::Ok => RequestResult::Ok,
        Code::Cancelled => RequestResult::Cancelled,
        Code::ResourceExhausted => RequestResult::Overloaded,
        Code::Unavailable | Code::DeadlineExceeded => RequestResult::Unavailable,
        Code::Internal | Code::Unknown | Code::DataLoss => RequestResult::Internal,
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Unauthenticated => RequestResult::ClientError,
    }
}

/// The name that a status has beside its code; empty if it is none of ours.
pub(super) fn name_of(status: &Status) -> String {
    status.get_error_details().error_info().map_or_default(|info| info.reason.clone())
}

fn told(reason: Reason) -> Told {
    let at_once = Some(Duration::ZERO);
    let soon = Some(Duration::from_millis(200));
    let later = Some(Duration::from_secs(1));
    let (name, code, retry_after) = match reason {
        Reason::NotBootstrapped => ("NOT_FOUNDED", Code::Unavailable, later),
        Reason::QuorumNotReached => ("QUORUM_NOT_REACHED", Code::Unavailable, soon),
        Reason::HintsFull => ("HINTS_FULL", Code::Unavailable, later),
        Reason::CoordinatorSilent => ("COORDINATOR_SILENT", Code::Unavailable, soon),
        Reason::StoreRefused => ("STORE_REFUSED", Code::Unavailable, later),
        Reason::ShuttingDown => ("SHUTTING_DOWN", Code::Unavailable, at_once),
        Reason::NotMember => ("NOT_MEMBER", Code::Unavailable, at_once),
        Reason::NotConfirmed => ("NOT_CONFIRMED", Code::Unavailable, soon),
        Reason::RoundsUnknown => ("ROUNDS_UNKNOWN", Code::Unavailable, soon),
        Reason::OutOfTime => ("OUT_OF_TIME", Code::DeadlineExceeded, at_once),
        Reason::Overloaded => ("OVERLOADED", Code::ResourceExhausted, soon),
        Reason::RequestIdReused => ("REQUEST_ID_REUSED", Code::FailedPrecondition, None),
        Reason::TooManySiblings => ("TOO_MANY_SIBLINGS", Code::FailedPrecondition, None),
        Reason::RecordTooLarge => ("RECORD_TOO_LARGE", Code::FailedPrecondition, None),
        Reason::Context(error) => {
            let (name, code) = context(error);
            (name, code, None)
        }
    };
    Told { name, code, retry_after }
}

fn told_of_zones(why: ZoneShortage) -> Told {
    match why {
        ZoneShortage::Unreachable => {
            Told { name: "ZONES_NOT_REACHED", ..told(Reason::QuorumNotReached) }
        }
        ZoneShortage::Layout => {
            Told { name: "TOO_FEW_ZONES", code: Code::FailedPrecondition, retry_after: None }
        }
    }
}

fn context(error: ContextError) -> (&'static str, Code) {
    match error {
        ContextError::Malformed(_) => ("CONTEXT_MALFORMED", Code::InvalidArgument),
        ContextError::ForeignKey => ("CONTEXT_OF_ANOTHER_KEY", Code::InvalidArgument),
        ContextError::ForeignCluster(_) => ("CONTEXT_OF_ANOTHER_CLUSTER", Code::FailedPrecondition),
        ContextError::Partial => ("CONTEXT_PARTIAL", Code::FailedPrecondition),
        ContextError::Ahead => ("CONTEXT_AHEAD", Code::FailedPrecondition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_its_zone_shortage() {
        let mut failure = Failure::before(Reason::QuorumNotReached);
        assert_eq!(failed(&failure, &Action::Get).code(), Code::Unavailable);
        failure.zone_shortage = Some(ZoneShortage::Layout);
        assert_eq!(failed(&failure, &Action::Get).code(), Code::FailedPrecondition);
    }
}
