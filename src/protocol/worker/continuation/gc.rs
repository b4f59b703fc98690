//! Continuations of tombstone GC.

use crate::protocol::message::RoundMessage;
use crate::protocol::rounds::Rounds;
use crate::types::{NodeId, Partition, RoundNumber};

/// Identifies a running check of a cut against the local records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LookId(pub u64);

/// What a GC commit writes.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the waiter boxes it")]
pub enum Durable {
    /// A partition's new GC state.
    State(Rounds, AfterCommit),
    /// The removal of one record of a cut.
    Cut,
    /// The removal of ghosts from one record or hint of a late replica.
    Buried,
    /// The quarantine marker, or a page of quarantined data.
    Quarantine,
    /// The state with which a late replica ends its catch-up.
    CaughtUp,
}

/// What to do once a new GC state is durable.
#[derive(Debug)]
pub enum AfterCommit {
    Nothing,
    /// A newcomer has learned the state and starts to accept records.
    AcceptRecords,
    Reply(NodeId, RoundMessage),
    /// Apply the cut, then reply to this node, if any.
    ApplyCut(Option<NodeId>),
}

/// A read of the ghosts of `round`, for a late replica that asked for the first cut after `after`.
#[derive(Clone, Copy, Debug)]
pub struct PastRead {
    pub to: NodeId,
    pub partition: Partition,
    pub after: RoundNumber,
    pub round: RoundNumber,
}
