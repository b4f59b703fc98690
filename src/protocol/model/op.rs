//! Requests for ordinary keys, and their outcomes, as the servers exchange them with a worker.

use bytes::Bytes;
use coterie_base::{ClusterId, Dot, Key, Mono, NodeName, Partition, RequestId, Wall};

use super::context::{Context, ContextError};
use super::quorum::{Consistency, QuorumKind};
use super::record::{Conflict, Seen};
use crate::ring::zones::ZoneShortage;

/// One request for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// The key.
    pub key: Key,
    /// How many replicas must take part.
    pub consistency: Consistency,
    /// Whether the request asks for read-your-writes and monotonic reads; R and W are then a
    /// majority at least.
    pub strict: bool,
    /// Whether a hint may count in place of a replica, and a write may be unchecked. `strict` overrides it.
    pub sloppy: bool,
    /// What to do.
    pub action: Action,
}

/// What to do with a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read it.
    Get,
    /// Put a value, or a tombstone to delete it.
    Put(Put),
}

/// A write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Put {
    /// The value; none deletes.
    pub value: Option<Bytes>,
    /// How long the value lives, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// When the value expires, in the cluster time. It excludes `ttl_ms`.
    pub expiry: Option<Wall>,
    /// Whether a present expiry stays, in place of the two above. If this is unset, it stays only
    /// when the write ends a conflict and names no other.
    pub keep_ttl: Option<bool>,
    /// What the client has read. None overwrites what the coordinator holds.
    pub context: Option<Seen>,
    /// The request ID, by which a retry is recognised.
    pub request: Option<RequestId>,
    /// Whether a concurrent plain write wins over this one, which has a context.
    pub yields: bool,
    /// Whether it restores one sibling of a saved key, which merges may have grown beyond the limits.
    pub copies_sibling: bool,
    /// The client's deadline, on this node's clock. From then on, the write must not get a dot.
    pub start_by: Option<Mono>,
}

/// How an op ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A get was answered.
    Read(ReadOutcome),
    /// A write is durable on W distinct nodes in W distinct quorum slots.
    Written(Receipt),
    /// It failed; the failure says what is known.
    Failed(Failure),
}

/// What a get saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOutcome {
    /// What is visible, the last writer's last; empty if the key is absent.
    pub visible: Vec<VisibleSibling>,
    /// Every dot that the replicas have seen of the key.
    pub seen: Seen,
    /// Set if the last of `visible` alone would hide an update. A default read then reports it.
    pub conflict: Option<Conflict>,
}

/// A sibling as a reader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleSibling {
    /// The value.
    pub value: Bytes,
    /// The write's unique ID.
    pub dot: Dot,
    /// When it expires.
    pub expiry: Option<Wall>,
}

/// What an acknowledged write has reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The write's unique ID.
    pub dot: Dot,
    /// Every dot that the new record has seen: the context for the writer's next write.
    pub seen: Seen,
    /// Whether the new record holds siblings that the writer has not seen.
    pub partial: bool,
    /// Replicas that hold it durably.
    pub homes: Vec<NodeName>,
    /// Nodes that hold it durably as a hint for a replica.
    pub hints: Vec<NodeName>,
    /// The placement version that it was written under.
    pub placement: u32,
    /// Whether it had no context, and did not read, or was not stored by, a majority of its replicas.
    pub unchecked: bool,
}

/// Why an op failed, and whether it may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Why.
    pub reason: Reason,
    /// How many distinct nodes were needed.
    pub needed: u32,
    /// The nodes that answered.
    pub reached: Vec<NodeName>,
    /// The nodes that were needed and did not answer.
    pub missing: Vec<NodeName>,
    /// Whether something may have been written: false means that certainly nothing was.
    pub maybe_applied: bool,
    /// Whether enough nodes were up for the same request with `sloppy`.
    pub sloppy_would_work: bool,
    /// Set if a write has missed its quorum because of `replication.min_zones`.
    pub zone_shortage: Option<ZoneShortage>,
}

/// Why an op failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// The cluster has not been bootstrapped as far as this node knows.
    #[error(
        "the cluster has not bootstrapped yet, or has not admitted this node: a new cluster waits \
         for `coterie init`, and `coterie status` says what the node is waiting for"
    )]
    NotBootstrapped,
    /// Too few nodes took part in time.
    #[error("too few replicas responded in time")]
    QuorumNotReached,
    /// Too few replicas answered, and the fallbacks have no room for hints.
    #[error("too few replicas responded in time, and hint storage is full (hints.max_bytes)")]
    HintsFull,
    /// The request was forwarded to a replica, which has not answered.
    #[error("the request was forwarded to a replica that did not respond in time")]
    CoordinatorSilent,
    /// The context is refused.
    #[error(transparent)]
    Context(ContextError),
    /// The same request id came with another value.
    #[error("this request ID was already used with a different value; use a new request ID")]
    RequestIdReused,
    /// The write would leave more siblings than `limits.siblings`.
    #[error(
        "the key has too many siblings (limits.siblings); read it with all_siblings, then write \
         with that context"
    )]
    TooManySiblings,
    /// The record would outgrow `limits.record_bytes`.
    #[error(
        "the record would exceed limits.record_bytes; read it with all_siblings, then write with \
         that context"
    )]
    RecordTooLarge,
    /// A replica's store refused the write or could not be read, and too few other replicas took part.
    #[error(
        "a replica's disk is full (storage.min_free) or cannot be read; that node's log names the \
         directory"
    )]
    StoreRefused,
    /// This node is new, and has not yet learned the partition's GC state. The request was not started.
    #[error(
        "this node is new and is waiting for tombstone GC state from another member; the request \
         was not started"
    )]
    RoundsUnknown,
    /// Too much is under way; nothing was begun.
    #[error("the node is overloaded; the request was not started")]
    Overloaded,
    /// The node is stopping; nothing was begun.
    #[error("the node is shutting down; the request was not started")]
    ShuttingDown,
    /// A restarted node may be an old copy of itself until its peers have confirmed that it forgot
    /// nothing. Reads of values that may have expired wait until a majority has confirmed the time.
    #[error(
        "the request needs a restarted node whose data is not confirmed yet, or it involves a TTL \
         while no majority agrees on the time; `coterie status` says what to do"
    )]
    NotConfirmed,
    /// Only members of the newest placement version serve strict requests, because a ring change does not wait for the
    /// reads of other nodes.
    #[error(
        "this node is not a ring member or is leaving, so it cannot serve strict requests; use \
         another node"
    )]
    NotMember,
    /// The write has missed [`Put::start_by`].
    #[error("the write could not start before its deadline")]
    OutOfTime,
}

impl Put {
    /// Whether only a node at feature level 9 can decode it.
    pub fn needs_level_9(&self) -> bool {
        self.expiry.is_some() || self.keep_ttl.is_some() || self.yields || self.copies_sibling
    }
}

impl Action {
    /// Whether it can change what is stored.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Get => false,
            Self::Put(_) => true,
        }
    }
}

impl Op {
    /// A get.
    #[must_use]
    pub fn get(key: Key, consistency: Consistency) -> Self {
        Self { key, consistency, strict: false, sloppy: false, action: Action::Get }
    }

    /// A write of `value`, without a context.
    #[must_use]
    pub fn set(key: Key, value: Bytes, consistency: Consistency) -> Self {
        let put = Put { value: Some(value), ..Put::default() };
        Self { key, consistency, strict: false, sloppy: false, action: Action::Put(put) }
    }

    /// Which nodes count toward R and W. ONE guarantees no overlap of reads and writes, so it is sloppy.
    #[must_use]
    pub fn quorum(&self) -> QuorumKind {
        if self.strict {
            QuorumKind::Strict
        } else if self.sloppy || self.consistency == Consistency::One {
            QuorumKind::Sloppy
        } else {
            QuorumKind::Replicas
        }
    }

    /// The key's partition, in a cluster with so many partitions.
    #[must_use]
    pub fn partition(&self, partitions: u16) -> Partition {
        self.key.partition(partitions)
    }
}

impl Outcome {
    /// Whether it acknowledges an [unchecked](Receipt::unchecked) write.
    pub fn is_unchecked(&self) -> bool {
        matches!(self, Self::Written(receipt) if receipt.unchecked)
    }
}

impl ReadOutcome {
    /// The context to give to the client: partial if `shown_all` is false and siblings are hidden.
    #[must_use]
    pub fn context(&self, cluster: ClusterId, key: &Key, shown_all: bool) -> Context {
        // A write with the full context would supersede the siblings that the client was not shown.
        let partial = !shown_all && (self.visible.len() > 1 || self.conflict.is_some());
        Context { cluster, key_hash: key.hash(), partial, seen: self.seen.clone() }
    }
}

impl Receipt {
    /// The context to give to the client.
    #[must_use]
    pub fn context(&self, cluster: ClusterId, key: &Key) -> Context {
        let seen = self.seen.clone();
        Context { cluster, key_hash: key.hash(), partial: self.partial, seen }
    }
}

impl Failure {
    /// A failure before anything was begun.
    #[must_use]
    pub fn before(reason: Reason) -> Self {
        Self {
            reason,
            needed: 0,
            reached: vec![],
            missing: vec![],
            maybe_applied: false,
            sloppy_would_work: false,
            zone_shortage: None,
        }
    }

    /// Whether the same request may be sent again without changing what is stored twice. A read
    /// always may; a write may if it certainly was not applied, or if it bears a request id.
    #[must_use]
    pub fn retry_is_safe(&self, action: &Action) -> bool {
        match action {
            Action::Get => true,
            Action::Put(put) => !self.maybe_applied || put.request.is_some(),
        }
    }
}
