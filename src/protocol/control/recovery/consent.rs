//! The losses that an operator has accepted: the `[recovery]` settings.

use crate::types::NodeId;

/// Neither field turns off rollback detection, so both may stay in a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Consent {
    /// `recovery.accept_rollback`: a rolled-back disk may stand in for the disk that it is a copy of.
    pub(crate) rollback: bool,
    /// `recovery.accept_loss`: the disks that are permanently lost.
    pub(crate) lost: Vec<NodeId>,
}
