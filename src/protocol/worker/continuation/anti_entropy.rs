//! The state that anti-entropy leaves with a timer, a read, a commit or a call.

use coterie_base::{Key, Partition, RecordHash, RoundNumber};

use super::ids::RecordId;
use crate::wire::{CallId, Cursor, SyncRange};
use crate::worker::interface::Sender;

/// What holds once an anti-entropy session has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// Two replicas hold the same data in a lane.
    Compare(u16),
    /// The same for those partitions of a lane in which a write may have been missed.
    CatchUp(u16),
    /// A lost partition has everything that the peer holds.
    Rebuild(Partition),
    /// A replica of a new placement version has everything that this node holds of a partition.
    Transfer(Partition),
}

/// Identifies a session within one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// Identifies a batch of merges within one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId(pub u64);

/// A peer's request for a key range, waiting for the store.
#[derive(Debug)]
pub struct ServedPage {
    pub sender: Sender,
    pub call: CallId,
    pub partition: Partition,
    pub range: SyncRange,
    /// For a list of keys instead of a range: the keys, and the cursor of the snapshot that they are compared with.
    pub listed: Option<(Vec<Key>, Cursor)>,
    /// The GC round of the local copy when the request arrived.
    pub round: RoundNumber,
}

/// A peer's request for one key, waiting for the store.
#[derive(Debug)]
pub struct ServedKey {
    pub sender: Sender,
    pub call: CallId,
    pub id: RecordId,
    /// The GC round of the local copy when the request arrived.
    pub round: RoundNumber,
}

/// How a commit changes a Merkle tree once it is durable.
#[derive(Clone, Copy, Debug)]
pub struct TreeChange {
    pub before: Option<RecordHash>,
    pub after: Option<RecordHash>,
    /// Whether the commit carries the dirty marker.
    pub marks: bool,
    /// Its number in the change log.
    pub sequence: u64,
}
