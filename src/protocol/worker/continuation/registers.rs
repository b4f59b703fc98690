//! The state that the register protocol leaves with a timer, a read or a commit.

use coterie_base::Partition;

use super::ids::OpId;
use crate::model::register::{Ballot, RegisterKey};
use crate::step::Ticket;
use crate::wire::{CallId, Grant, Question};
use crate::worker::interface::Sender;

#[derive(Debug)]
pub enum RegisterTimer {
    /// Look for Accepts that a replica has left unanswered.
    Accepts,
    Warming,
    /// Stop waiting for the answers to these claims.
    Claims(Ticket),
    /// Look for places that have been empty for long.
    Places,
    /// Look for snapshots that are idle or old.
    Snapshots,
    Request(OpId),
    Round(Partition, CallId),
    /// A watch has waited long enough, or its register may have expired.
    Watch(Partition, RegisterKey, OpId),
}

/// A proposer's question that waits for the local store.
#[derive(Debug)]
pub struct Asked {
    pub sender: Sender,
    pub partition: Partition,
    pub call: CallId,
    pub ballot: Ballot,
    pub question: Question,
    /// The answer, once it only waits for a commit.
    pub grant: Grant,
}
