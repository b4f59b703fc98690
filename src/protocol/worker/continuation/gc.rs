//! The state that tombstone GC leaves with a timer, a read or a commit.

use bytes::Bytes;
use coterie_base::{Key, NodeId, Partition, RoundNumber, Wall};

use crate::model::rounds::Rounds;
use crate::wire::RoundMessage;

/// Identifies a running check of a cut against the local records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LookId(pub u64);

/// A queue of entries for batches of GC messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outbox {
    /// This node's own entries, for a relay.
    Own,
    /// Those that it relays.
    Relayed,
}

/// Work on quarantined data. Each job has one page in progress at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuarantineJob {
    /// Removing the possible ghosts from a late partition.
    Sift(Partition),
    /// Deleting what has been quarantined.
    Release,
}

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sweeper {
    Gc,
    Expiry,
}

/// A read for one page of a sweep.
#[derive(Debug)]
pub struct SweepRead {
    pub sweeper: Sweeper,
    pub partition: Partition,
    pub stage: SweepStage,
}

#[derive(Debug)]
pub enum SweepStage {
    /// All hints for one target, in order.
    Hints,
    /// The due index, whose entries count up to this time.
    Index(Wall),
    /// The records that those entries list.
    Records(Box<DuePage>),
}

/// The due entries in a page of the due index.
#[derive(Debug)]
pub struct DuePage {
    /// The time, the record's key and the store key of each.
    pub entries: Vec<(Wall, Key, Bytes)>,
    /// The store key after which more may follow.
    pub next: Option<Bytes>,
    /// The time of the first entry that is not due.
    pub later: Option<Wall>,
}
