//! Recovery from a lost, rolled-back or copied data directory.
//!
//! Such a directory gets a new node ID, and is a *claimant* until a majority admits it in place of its *predecessor*.
//! That ID is then *fenced*: all members refuse it for good. A process is *confirmed* once its peers have found no
//! rollback. A *boot* is a random number that identifies one process, and the *generation* counts a directory's starts.
//! A *quarantined* engine stays on disk, but is not used.
//!
//! A *voter* is the current node ID of a name, and a *guest* is a node whose name has none. A *mark* is the highest
//! commit that a peer has heard of from a node. A *lost-partition marker* keeps this node's copy of a partition from
//! counting toward reads until it is rebuilt.

pub(super) mod consent;
pub(super) mod fencing;
pub(super) mod last_copy;
pub(super) mod late;
pub(super) mod lost_majority;
pub(super) mod marks;
pub(super) mod past;
pub(super) mod rollback;
pub(super) mod starts;
pub(super) mod witnesses;

use coterie_base::NodeId;

use self::consent::{Consent, Expiry};
use self::fencing::{Fencing, Origin};
use self::last_copy::LastCopy;
use self::late::LateRollback;
use self::marks::Marks;
use self::past::Past;
use self::rollback::RollbackDetector;
use self::starts::Starts;
use super::topology::state::Topology;

/// The parts that decide whether a disk keeps its node ID, and whether it may take another's place.
pub(crate) struct Recovery {
    pub(crate) rollback: RollbackDetector,
    pub(crate) late: LateRollback,
    pub(crate) fencing: Fencing,
    pub(crate) last_copy: LastCopy,
    pub(crate) consent: Consent,
    pub(crate) expiry: Expiry,
    pub(crate) past: Past,
}

impl Recovery {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            rollback: RollbackDetector::new(Marks::default(), Starts::new(id), None),
            late: LateRollback::default(),
            fencing: Fencing::default(),
            last_copy: LastCopy::default(),
            consent: Consent::default(),
            expiry: Expiry::default(),
            past: Past::default(),
        }
    }

    /// What this directory has to do with the node ID that it waits to replace.
    pub(crate) fn origin(&self, topology: &Topology) -> Origin {
        if self.fencing.copied_member(topology).is_some() {
            Origin::RolledBack
        } else if self.past.exists() && !self.fencing.has_old_data() {
            Origin::Damaged
        } else {
            Origin::Empty
        }
    }
}
