//! Requests from peers that wait for the local store.

use coterie_base::{Partition, RoundNumber};

use super::ids::{CacheVersion, OpId, RecordId};
use crate::allowance::Allowance;
use crate::model::{Digest, PartitionSet, Record};
use crate::wire::{CallId, Known, WriteRequest};
use crate::worker::interface::Sender;

/// A peer's read that waits for the store.
#[derive(Debug)]
pub struct ReplicaRead {
    pub sender: Sender,
    pub call: CallId,
    pub id: RecordId,
    /// The version of the record that the peer already has.
    pub known: Option<Known>,
    /// Whether the peer asked for a digest.
    pub as_digest: bool,
    pub allowance: Allowance,
    pub version: CacheVersion,
    /// The GC round when the request arrived. The store may be read at any time after that.
    pub round: RoundNumber,
}

/// A peer's offer that waits for the local copy.
#[derive(Debug)]
pub struct ReplicaOffer {
    pub sender: Sender,
    pub write: WriteRequest,
    pub record: Record,
    pub base: Digest,
    /// The GC round when the offer arrived.
    pub round: RoundNumber,
}

/// A peer's scan that waits for the store.
#[derive(Debug)]
pub struct ReplicaScan {
    pub sender: Sender,
    pub call: CallId,
    pub partition: Partition,
    /// The GC round when the request arrived.
    pub round: RoundNumber,
    /// Larger records than this are sent without their values.
    pub omit_values_above: Option<u32>,
    /// The size of the page, if it is bounded.
    pub bound: Option<u32>,
}

/// A peer's prefix probe that waits for the store.
#[derive(Debug)]
pub struct ReplicaProbe {
    pub sender: Sender,
    pub call: CallId,
    /// Addresses the answer to the peer's worker.
    pub partition: Partition,
    /// The partitions that are being read.
    pub partitions: Vec<Partition>,
}

/// A listing that waits for the name index.
#[derive(Debug)]
pub struct NameRead {
    pub sender: Sender,
    pub asker: NameAsker,
    /// The key space, and the lane of the asker's worker.
    pub lane: Partition,
    /// The partitions for which the index was complete when the read began.
    pub covered: PartitionSet,
}

#[derive(Clone, Copy, Debug)]
pub enum NameAsker {
    Local(OpId),
    Peer(CallId),
}
