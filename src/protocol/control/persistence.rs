//! Tracks the control core's writes to disk.
//!
//! A *write* is numbered, and its follow-up runs only after the driver reports it durable. A *note*
//! has no follow-up. Notes are batched, and a crash may lose the latest ones. They are unrelated to the notes in the
//! membership log.

use std::collections::VecDeque;
use std::sync::Arc;

use coterie_base::{Mono, NodeId};

use super::cluster::Cluster;
use super::interface::AdminCommandId;
use super::wire::admission::{Admission, ClaimVerdict};
use super::wire::features::Steps;
use super::wire::messages::{Promise, Trackers};
use crate::ring::Placement;
use crate::wire::PlacementTag;

/// What the names of everything that the control core stores begin with.
pub const META_PREFIX: &[u8] = b"control/";
/// The minimum interval between batches of notes.
const NOTES_EVERY_MS: u64 = 500;

/// What a write stores. The dispatcher returns it to its owner once it is durable.
pub(crate) enum Pending {
    Promise(Promise),
    Bootstrap(Box<Cluster>),
    /// A vote, and the proposer to send it to.
    Verdict(NodeId, Box<ClaimVerdict>),
    Admissions(Vec<Admission>),
    /// Placement versions from peers.
    Versions(Vec<Arc<Placement>>),
    Trackers(Trackers),
    /// The new oldest version, and this node's trackers if it has left the ring.
    Retired(PlacementTag, Option<Trackers>),
    /// A version that this node created, and the command that asked for it.
    Planned(Arc<Placement>, Option<AdminCommandId>),
    /// The node must restart with a new node ID, for this reason.
    Restart(String),
    /// The removal of the lost-partition markers of a node that replaces nobody.
    Unmarked,
    Features(Steps),
    /// A commit whose number this peer must hear.
    Announce(NodeId),
    /// Nothing waits for the write.
    Nothing,
}

#[derive(Default)]
pub(crate) struct Persistence {
    last_write: u64,
    pending: VecDeque<(u64, Pending)>,
    last_notes: Option<Mono>,
    notes_scheduled: bool,
}

impl Persistence {
    /// Registers a write and returns its number.
    pub(crate) fn begin(&mut self, then: Pending) -> u64 {
        self.last_write += 1;
        self.pending.push_back((self.last_write, then));
        self.last_write
    }

    /// Takes the oldest write if its number is at most `durable`.
    pub(crate) fn complete(&mut self, durable: u64) -> Option<Pending> {
        self.pending.front().filter(|(number, _)| *number <= durable)?;
        self.pending.pop_front().map(|(_, pending)| pending)
    }

    /// Returns the microseconds until the next batch of notes, unless it is already scheduled.
    pub(crate) fn schedule_notes(&mut self, now: Mono) -> Option<u64> {
        let due = self.last_notes.map_or(now, |at| at.after_millis(NOTES_EVERY_MS));
        (!std::mem::replace(&mut self.notes_scheduled, true)).then(|| due.micros_since(now))
    }

    pub(crate) fn on_notes_due(&mut self, now: Mono) {
        (self.notes_scheduled, self.last_notes) = (false, Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follow_up_waits_for_its_own_write() {
        let mut writes = Persistence::default();
        let first = writes.begin(Pending::Nothing);
        let second = writes.begin(Pending::Restart(String::new()));
        assert!(matches!(writes.complete(first), Some(Pending::Nothing)));
        assert!(writes.complete(first).is_none());
        assert!(matches!(writes.complete(second), Some(Pending::Restart(_))));
    }
}
