//! Recovery from a lost, rolled-back or copied data directory.

pub(super) mod consent;
pub(super) mod fencing;
pub(super) mod last_copy;
pub(super) mod lost_majority;
pub(super) mod marks;
pub(super) mod rollback;
pub(super) mod starts;

use self::consent::{Consent, Expiry};
use self::fencing::Fencing;
use self::last_copy::LastCopy;
use self::marks::Marks;
use self::rollback::RollbackDetector;
use self::starts::Starts;
use crate::types::NodeId;

/// The parts that decide whether a disk keeps its node ID, and whether it may take another's place.
pub(crate) struct Recovery {
    pub(crate) rollback: RollbackDetector,
    pub(crate) fencing: Fencing,
    pub(crate) last_copy: LastCopy,
    pub(crate) consent: Consent,
    pub(crate) expiry: Expiry,
}

impl Recovery {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            rollback: RollbackDetector::new(Marks::default(), Starts::new(id)),
            fencing: Fencing::default(),
            last_copy: LastCopy::default(),
            consent: Consent::default(),
            expiry: Expiry::default(),
        }
    }
}
