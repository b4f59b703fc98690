//! Failures of register operations as gRPC statuses.

use coterie_base::text::NOTHING_CHANGED;
use coterie_protocol::model::Reason;
use coterie_protocol::model::register::{Refusal, RegisterError, Transaction, TurnLimit};
use tonic::{Code, Status};

use super::error::{self, not_begun};
use super::node::NodeApi;

const SNAPSHOT_LOST: &str = "the read cannot go on at the same instant, because its snapshot is lost: \
    the reader paused, the proposer changed, or its memory for snapshots was full; start the read again";
const NOT_RESTORED: &str = "has not finished; wait for it, or run the same restore again if it was \
    interrupted; if that is impossible, see `coterie register reopen --help`";

pub(super) fn snapshot_lost() -> Status {
    not_begun("GROUP_CHANGED", Code::FailedPrecondition, SNAPSHOT_LOST)
}

/// The status of a scan that has met a closed group or hash tag.
pub(super) fn half_restored(name: &str) -> Status {
    let why = format!("the restore of `{name}` {NOT_RESTORED}");
    not_begun("GROUP_RESTORING", Code::FailedPrecondition, why)
}

/// The status of an operation on a register that failed.
pub(crate) fn register_failed(error: RegisterError, backend: &impl NodeApi) -> Status {
    explain("register", error, backend).0
}

/// The same for a client that calls a register `noun`, and its message without [`NOTHING_CHANGED`].
pub(crate) fn explain(
    noun: &str,
    error: RegisterError,
    backend: &impl NodeApi,
) -> (Status, String) {
    let message = |why: &str| format!("{why}{NOTHING_CHANGED}");
    let rejected =
        |name, why: &str| (not_begun(name, Code::FailedPrecondition, message(why)), why.to_owned());
    let refused = |reason, why: &str| (error::refused(reason, message(why)), why.to_owned());
    match error {
        RegisterError::NotAnInteger => rejected(
            "NOT_AN_INTEGER",
            &format!("the {noun}'s value is not a decimal 64-bit integer"),
        ),
        RegisterError::Overflow => rejected("OVERFLOW", "the sum would not fit a 64-bit integer"),
        RegisterError::WrongType => {
            rejected("WRONG_TYPE", &format!("the {noun} does not hold a plain value"))
        }
        RegisterError::TooLarge => rejected(
            "TRANSACTION_TOO_LARGE",
            &format!(
                "the {noun}s of a transaction are limited to {} MiB in total, before and after it, and its \
                 ranges to {} items",
                Transaction::BYTES_MAX >> 20,
                TurnLimit::ITEMS_MAX
            ),
        ),
        RegisterError::SnapshotLost => (snapshot_lost(), SNAPSHOT_LOST.to_owned()),
        RegisterError::Restoring => rejected(
            "GROUP_RESTORING",
            &format!("a restore of the {noun}'s group or hash tag {NOT_RESTORED}"),
        ),
        RegisterError::NotStarted(Refusal::UpgradeRequired) => rejected(
            "UPGRADE_REQUIRED",
            "the request needs a higher feature level (see `coterie status`)",
        ),
        RegisterError::NotStarted(Refusal::Stale | Refusal::NotProposer | Refusal::NoQuorum) => {
            let why = backend.wait_for_witness().map_or_default(|why| format!("; {why}"));
            refused(
                Reason::QuorumNotReached,
                &format!(
                    "a majority of the {noun}'s replicas is not available (see `coterie \
                     status`){why}"
                ),
            )
        }
        RegisterError::NotStarted(Refusal::PlaceLost) => refused(
            Reason::QuorumNotReached,
            &format!("a node failed or stalled, and the {noun} lost its turn in the pipeline"),
        ),
        RegisterError::NotStarted(Refusal::UncertainClock) => refused(
            Reason::QuorumNotReached,
            "TTLs are unavailable until the nodes' clocks agree (see `coterie status`)",
        ),
        RegisterError::NotStarted(Refusal::Zones(why)) => {
            (error::refused_for_zones(why, message(&why.to_string())), why.to_string())
        }
        RegisterError::NotStarted(Refusal::DiskFull) => refused(
            Reason::StoreRefused,
            &format!(
                "too many of the {noun}'s replicas have a full disk, so only reads and deletes work"
            ),
        ),
        RegisterError::NotStarted(Refusal::Overloaded | Refusal::Oversized(_)) => {
            refused(Reason::Overloaded, &format!("the node or the {noun}'s proposer is overloaded"))
        }
        RegisterError::NotStarted(Refusal::ShuttingDown) => {
            refused(Reason::ShuttingDown, "the node is shutting down")
        }
        RegisterError::NotStarted(Refusal::NotBootstrapped) => {
            let why = backend.not_ready().unwrap_or_else(|| "it is starting".to_owned());
            refused(Reason::NotBootstrapped, &format!("this node is not ready: {why}"))
        }
        RegisterError::Unknown => {
            let message = format!(
                "outcome unknown: a replica failed during the write, which may have taken effect; \
                 read the {noun} to find out"
            );
            (error::outcome_unknown(message.clone()), message)
        }
    }
}
