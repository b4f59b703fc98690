//! Why a node is not ready: a [`Cause`] for decisions, and a text for people.

use coterie_base::{NodeId, NodeName};

const DISK_FULL: &str = "storage is rejecting writes: the disk is too full";
const WAITING_TO_REPLACE: &str = "waiting to replace ";
/// What follows the node's name during a ring change.
pub(super) const NOT_A_MEMBER: &str = "is not a member yet";
pub(super) const JOINING: &str = "is joining";
pub(super) const HAS_LEFT: &str = "has left the ring";
pub(super) const WAS_REMOVED: &str = "was removed";

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotReady {
    pub cause: Cause,
    pub text: String,
}

/// The causes that decisions depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The node has refused a write, and still serves reads.
    DiskFull,
    /// It is joining or leaving.
    RingChange,
    /// It waits to be admitted in place of a member's node ID.
    Replacing,
    /// The same, and it advises `recovery.accept_rollback`.
    NeedsRollbackConsent,
    /// The same, and it advises `recovery.accept_loss`.
    NeedsLossConsent,
    /// None of the above.
    Other,
}

impl NotReady {
    pub fn other(text: impl Into<String>) -> Self {
        Cause::Other.with(text)
    }

    pub fn disk_full() -> Self {
        Cause::DiskFull.with(DISK_FULL)
    }

    /// Adds that the node `name` waits to replace the node ID `old`.
    pub(super) fn while_replacing(&self, name: &NodeName, old: NodeId) -> Self {
        self.cause.with(format!("{WAITING_TO_REPLACE}{name} (node ID {old}): {}", self.text))
    }
}

impl Cause {
    pub fn with(self, text: impl Into<String>) -> NotReady {
        NotReady { cause: self, text: text.into() }
    }
}
