//! Reports a key that is in conflict, within the size that a stock gRPC client accepts.

use coterie_proto as proto;
use coterie_protocol::model::{Conflict, Context, Seen};
use prost::Message as _;
use tonic::{Code, Status};

use super::error;

/// nginx accepts 4 KiB of headers. Those also hold the error message twice, and base64 adds a third.
pub(crate) const IN_STATUS_BYTES_MAX: usize = 2 << 10;
/// The default limit of one value, for which every response leaves room.
pub(crate) const IN_RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The conflict with its siblings, latest first, unless that takes more than `bytes_max`.
pub(crate) fn message(
    conflict: Conflict,
    siblings: Vec<proto::Sibling>,
    context: Context,
    bytes_max: usize,
) -> proto::Conflict {
    let Conflict { deleted } = conflict;
    let whole = proto::Conflict { siblings, deleted, context: context.encode(), omitted: false };
    if whole.encoded_len() <= bytes_max {
        return whole;
    }
    // An empty context would be accepted, as a plain write over the unseen siblings.
    // A partial one is refused, so the client must read the siblings before it can write with a context.
    let refused = Context { partial: true, seen: Seen::default(), ..context };
    proto::Conflict { siblings: vec![], deleted, context: refused.encode(), omitted: true }
}

/// The status of a read that has found a conflict.
pub(crate) fn status(conflict: &proto::Conflict) -> Status {
    let between = if conflict.deleted { "a value and a delete" } else { "different values" };
    let message = format!(
        "the key is in conflict: concurrent updates left {between}; read with all_siblings and \
         write the merged value with that context, or read with latest to ignore the other updates"
    );
    conflict.attach_to(&error::not_begun(proto::CONFLICT, Code::FailedPrecondition, message))
}
