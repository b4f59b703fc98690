//! What a worker has to do at some time.
//!
//! Timers of requests and calls are taken back when these end, so that there are as many as are under way, and not as many
//! as were begun in the last ten seconds.

use super::OpKey;
use super::anti_entropy::{Goal, SessionId};
use crate::protocol::message::CallId;
use crate::types::{Key, NodeId, NodeName, Partition};

/// What a timer is for.
#[derive(Debug)]
pub(super) enum Timer {
    Op(OpKey),
    Call(CallId),
    Replay(NodeName),
    Probe(NodeId),
    Session(NodeId, u16),
    Rebuild(Partition, Key),
    Arrive,
    /// Trees that are not saved yet.
    SaveTrees,
    LoadTrees,
    Rescan,
    Scrub,
    /// A round of comparisons with all peers, or one with a peer that has come back.
    Compare,
    CompareWith(NodeId),
    SyncAgain(Goal, NodeId),
    Sync(SessionId),
    Lost,
    /// A record was refused a replica timeout ago, because this node or the other had not heard of a version.
    Stale(OpKey, usize),
    /// The other had not, and is asked again.
    Unaware(OpKey, usize),
    /// Who was asked to keep a record has been late for long.
    Overdue(OpKey, usize),
    /// How far a change of the ring has come.
    Change,
    /// Partitions that were given up.
    Leave,
    Collect,
    Round(Partition),
    /// Partitions of which this node has not been told where their rounds are.
    Untold,
}
