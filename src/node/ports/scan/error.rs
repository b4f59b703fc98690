//! Why a scan cannot go on.

use coterie_base::item::printable;
use coterie_protocol::model::register::{Refusal, RegisterError};
use coterie_protocol::model::{Action, Failure, Reason};
use tonic::Status;

use crate::ports::error;
use crate::ports::node::DataPath;
use crate::ports::register_error::{half_restored, snapshot_lost};

/// A gRPC client gets the whole status, and a Redis client only its [message](Self::message).
#[derive(Debug)]
pub(crate) struct ScanError(Status);

impl ScanError {
    pub(crate) fn message(&self) -> &str {
        self.0.message()
    }

    /// The read of a page or a journal has failed.
    ///
    /// A scan begins only on a node that knows its cluster. A worker that then knows none does not serve yet, or no longer.
    pub(super) fn unread(backend: &impl DataPath, failure: &Failure) -> Self {
        if failure.reason != Reason::NotBootstrapped {
            return Self(error::failed(failure, &Action::Get));
        }
        let because = Some(backend.status().not_ready_because).filter(|it| !it.is_empty());
        Self(error::not_serving(because.as_deref().unwrap_or("it is starting or stopping")))
    }

    /// A request to a proposer has failed.
    pub(super) fn of_proposer(error: RegisterError, needs: &str) -> Self {
        let (reason, why) = if matches!(
            error,
            RegisterError::NotStarted(Refusal::Overloaded | Refusal::Oversized(_))
        ) {
            (Reason::Overloaded, "the node or the proposer is overloaded")
        } else {
            (Reason::QuorumNotReached, "no proposer has completed it (see `coterie status`)")
        };
        Self(error::refused(reason, format!("the scan needs {needs}, but {why}")))
    }

    /// A page could show a part of a transaction: a restore has closed this hash tag, or else the snapshot is lost.
    pub(super) fn torn(closed_tag: Option<&[u8]>) -> Self {
        Self(closed_tag.map_or_else(snapshot_lost, |tag| half_restored(&printable(tag))))
    }

    /// Logs the defect at once, because a partial scan drops some errors.
    pub(super) fn defect(what: &str) -> Self {
        Self(error::defect(what))
    }
}

impl From<ScanError> for Status {
    fn from(error: ScanError) -> Self {
        error.0
    }
}
