//! Continuations: what resumes when a timer fires, a peer answers, a read returns or a commit ends.
//!
//! A component hands one of these values to a service. The service returns it to the dispatcher,
//! which calls the component. Services therefore never call components.
//!
//! In these values, `op` identifies a request, and `ask` numbers a node that the request has asked. Tombstone GC
//! removes a *cut*, a list of records, in each numbered *round*. A *ghost* is a write that such a record had
//! superseded. A replica is *late* if it has missed a round. It must then drop its ghosts, or *quarantine* the records
//! that may be ghosts.
//!
//! Outside GC, a late answer or read is one that has timed out. A *late delivery* sends the writes that a node still
//! held when it was removed from the cluster.

mod anti_entropy;
mod gc;
mod ids;
mod registers;
mod replica;

use std::sync::Arc;

use coterie_base::{Key, NodeId, NodeName, Partition, RecordHash, RoundNumber, TraceContext, Wall};

pub use self::anti_entropy::*;
pub use self::gc::*;
pub use self::ids::*;
pub use self::registers::*;
pub use self::replica::*;
pub use super::interface::Sender;
use crate::model::rounds::Ghosts;
use crate::model::{Record, Sealed};
use crate::step::Ticket;
use crate::wire::{CallId, GcEntry, PeerMessage, RegisterMessage, RoundMessage, WriteAnswer};
use crate::worker::interface::WorkerEffect;

/// What a timer is for. Timers of requests and calls are cancelled when these end, which bounds
/// their number by the work in flight.
#[derive(Debug)]
pub enum Timer {
    Request(OpId),
    Forward(OpId),
    /// Look again for a node that can take a write.
    Backlog(OpId),
    PrefixProbe(OpId),
    /// The local part of a prefix probe is late.
    LocalProbe(OpId, usize),
    /// The deadline of a listing.
    List(OpId),
    Call(CallId),
    Replay(NodeName),
    Probe(NodeId),
    /// Report to the monitor of slow nodes.
    Activity,
    Monitor,
    ForwardSession(NodeId, u16),
    RebuildRecord(Partition, Key),
    RebuildPartitions,
    Startup,
    SaveTrees,
    LoadTrees,
    Rescan,
    /// Look for partitions that the due index does not cover.
    Index,
    Scrub,
    Compare,
    CompareWith(NodeId),
    CatchUp,
    SyncRetry(Goal, NodeId),
    Sync(SessionId),
    /// A write has waited a replica timeout for a placement version, or for a busy link.
    ReplicaLate(OpId, usize),
    /// Resend a write to a replica that lacked a placement version.
    RetryReplica(OpId, usize),
    /// A replica has left a write unanswered for several replica timeouts.
    Overdue(OpId, usize),
    /// Read again from a replica that was not confirmed when it answered.
    Recheck(OpId, usize),
    /// A replica has left the read before a write unanswered for several replica timeouts.
    ResendRead(OpId, usize),
    Rebalance,
    Cleanup,
    GcSweep,
    GcRound(Partition),
    GcStateQuery,
    GcBatch(Outbox),
    GcSharedCommit,
    Quarantine(QuarantineJob),
    /// List the targets of the stored hints, for the drains that have started.
    GcHintTargets,
    /// The sweep for expired values continues.
    Expired,
    Register(RegisterTimer),
    RenewSessions,
}

/// Who waits for a peer's answer.
#[derive(Debug)]
pub enum Purpose {
    Read { op: OpId, ask: usize },
    Replicate { op: OpId, ask: usize },
    Forward { op: OpId },
    Scan { op: OpId },
    PrefixProbe { op: OpId, ask: usize },
    List { op: OpId, lane: Partition },
    Rebuild(RebuildId),
    // Tells a replica that this node has lost the partition, so that its requests stop counting this copy.
    LossNotice(Partition, RebuildId),
    RecordLossNotice(Partition),
    Referral(Partition),
    DiskProbe { op: OpId },
    TimeCheck { op: OpId },
    ReadRepair { key: Key },
    Replay { delivery: DeliveryId },
    Sync { session: SessionId },
    Quarantine(QuarantineJob),
    // A read or a write of a late delivery.
    Late(Ticket),
}

impl Purpose {
    /// Whether no client waits for the call, so that no deadline bounds it.
    pub fn is_background(&self) -> bool {
        match self {
            Self::Read { .. }
            | Self::Replicate { .. }
            | Self::Forward { .. }
            | Self::Scan { .. }
            | Self::PrefixProbe { .. }
            | Self::List { .. }
            | Self::DiskProbe { .. }
            | Self::TimeCheck { .. } => false,
            Self::Rebuild(_)
            | Self::LossNotice(..)
            | Self::RecordLossNotice(_)
            | Self::Referral(_)
            | Self::ReadRepair { .. }
            | Self::Replay { .. }
            | Self::Sync { .. }
            | Self::Quarantine(_)
            | Self::Late(_) => true,
        }
    }
}

/// Who waits for a read or a scan of the store.
#[derive(Debug)]
pub enum Reading {
    /// The tasks that are queued on a record.
    Record(RecordId, CacheVersion),
    QuorumRead {
        op: OpId,
        ask: usize,
        id: RecordId,
        version: CacheVersion,
    },
    Replica(ReplicaRead),
    LocalScan {
        op: OpId,
    },
    ReplicaScan(ReplicaScan),
    LocalProbe {
        op: OpId,
        ask: usize,
    },
    ReplicaProbe(Box<ReplicaProbe>),
    Names(Box<NameRead>),
    /// The range of a proposer's List.
    Listing(Box<Asked>),
    CountHints,
    Replay(NodeName),
    /// A stage of startup.
    Startup(usize),
    /// The registers of a rolled-back disk, at startup.
    Restamps,
    SavedTrees,
    /// A checkpoint looks for entries to delete.
    ChangeLog,
    /// One record of a list of keys: the list's number, and the key's index.
    Listed(u64, usize),
    Rescan(Partition),
    SyncLocal(SessionId),
    SyncPage(Box<ServedPage>),
    SyncKey(ServedKey),
    Sweep(SweepRead),
    GcHintTargets,
    GcDrain(Partition),
    Quarantine(QuarantineJob),
    PastCut(PastRead),
    Cleanup(Partition),
}

impl Reading {
    /// The record, if a single one is being read.
    pub fn record(&self) -> Option<&RecordId> {
        match self {
            Self::Record(id, _) | Self::QuorumRead { id, .. } => Some(id),
            Self::Replica(read) => Some(&read.id),
            Self::SyncKey(request) => Some(&request.id),
            _ => None,
        }
    }

    /// Whether it is a scan that a request waits for. Background work bounds its own scans.
    pub fn is_request_scan(&self) -> bool {
        matches!(
            self,
            Self::LocalScan { .. }
                | Self::ReplicaScan(_)
                | Self::LocalProbe { .. }
                | Self::ReplicaProbe(_)
                | Self::Names(_)
                | Self::Listing(_)
        )
    }
}

/// Work on one record, which runs once the record is in memory.
#[derive(Debug)]
pub enum Task {
    /// Apply a client's write. It may have read the record already.
    Write(OpId, Option<Decoded>),
    /// Pass a local hint to a coordinator that is not a replica, before it writes.
    Consult(OpId),
    Merge(Incoming, Waiter),
    /// Merge an offered record if it matches.
    Offer(Box<ReplicaOffer>),
    /// Delete the hint if it still has this hash.
    DropHint(RecordHash),
    /// Tell tombstone GC whether the record is durable and still has this hash.
    Look {
        look: LookId,
        at: usize,
        hash: RecordHash,
    },
    /// Collect the record if it still has this hash.
    Cut(RecordHash),
    /// Drop the bytes of its expired values.
    Free,
    /// Move its due index entry, which has this time, if the record is not due then.
    Refile(Wall),
    /// Drop the siblings that were superseded by a record that a missed GC round collected.
    Bury(Arc<Ghosts>),
    /// Answer a proposer's question.
    Vote(Box<Asked>),
    /// Send the record, with its queued commits, to a replica that has lost its own.
    Serve(Box<ServedKey>),
}

/// Who is notified, exactly once, that a change is durable or was refused.
#[derive(Debug)]
pub enum Waiter {
    None,
    /// A coordinator, about its local copy or hint.
    Replicate {
        op: OpId,
        ask: usize,
    },
    Peer(PeerWaiter),
    /// A peer that gets this refusal of its offer only if the copy becomes durable.
    Refusal(Box<(Sender, PeerMessage)>),
    /// A peer that deletes its hint when it gets the answer, so an fsync must come first.
    HintHolder(PeerWaiter),
    /// The same peer, after the fsync.
    Synced(Partition, PeerWaiter),
    RecordRebuilt(RebuildId),
    Batch(BatchId),
    PartitionRebuilt(Partition),
    /// Startup, about a page of a rolled-back disk's registers.
    Restamps,
    /// The marker of a partition whose push this node cannot store, and the call to answer.
    Deferred(Partition, NodeId, CallId),
    Gc(Partition, Box<Durable>),
    /// The steps of several GC rounds.
    GcShared(Vec<(Partition, Durable)>),
    Quarantine(QuarantineJob),
    /// The sweep for expired values.
    Freed,
    /// The same sweep, about the due index.
    Refiled(Partition),
    /// A rescan has added entries to the indexes. The time is the first in the due index.
    Indexed(Partition, Option<Wall>),
    Checkpoint,
    Cleanup(Partition),
    /// The delivery of a hint to all replicas, of which this node is one.
    Delivered(DeliveryId),
    Vote(Box<Asked>),
    Serve(Box<ServedKey>, Arc<Record>),
}

/// An event that another component must react to. The dispatcher delivers it within the same step.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost every register request")]
pub enum Signal {
    /// The coordinator has given up a write before applying it.
    WriteDeclined,
    /// A replica has not stored a write, and no hint waits for it.
    HintDropped(Partition, NodeId),
    /// A replica is not known to have stored a register's state.
    AcceptMissed(Partition, NodeId),
    RecordLost(Partition, Key),
    PartitionLost(Partition),
    /// A new replica has no room for the partition, and rebuilds it later.
    PartitionDeferred(Partition),
    /// Data may be stored of a partition that this node does not replicate.
    Orphaned(Partition),
    SessionWanted,
    Synced(Goal, NodeId),
    /// A replica has deferred its copy of a partition.
    PushDeferred(Partition, NodeId),
    /// A GC message from this node to itself.
    GcMessage(Partition, RoundMessage),
    /// A driver has a request for the relay.
    GcAsk(Box<GcEntry>),
    GcStateKnown(Partition),
    GcRoundMissed(Partition, RoundNumber),
    Quarantined(Partition),
    /// A register message from this node to itself.
    Register(Partition, Option<TraceContext>, RegisterMessage),
    /// A proposer asks for the Merkle root of its partition.
    RootWanted(Box<Asked>),
    /// A rescan has found that a Merkle tree did not match the store.
    TreeCorrected(Partition),
    Scrubbed(Partition),
    /// A peer has left a register message unanswered for a replica timeout.
    TimedOut(NodeId),
    /// A peer has not answered a ping.
    Silent(NodeId),
}

/// A stored record that has been verified and decoded.
#[derive(Clone, Debug)]
pub struct Decoded {
    pub record: Arc<Record>,
    pub hash: RecordHash,
}

/// A record to merge, with its encoding if that is at hand.
#[derive(Debug)]
pub struct Incoming {
    pub record: Arc<Record>,
    pub sealed: Option<Sealed>,
    /// The oldest GC round that it derives from. [`RoundNumber::MAX`] for a record built here from
    /// records in memory, under which no round can close.
    pub round: RoundNumber,
}

impl From<Record> for Incoming {
    fn from(record: Record) -> Self {
        Self { record: Arc::new(record), sealed: None, round: RoundNumber::MAX }
    }
}

/// A peer that waits for the answer to a write.
#[derive(Debug)]
pub struct PeerWaiter {
    pub to: NodeId,
    pub call: CallId,
    pub trace: Option<TraceContext>,
    /// The hash of the record that it sent.
    pub hash: RecordHash,
    /// Whether it delivers a hint.
    pub from_hint: bool,
}

impl Waiter {
    pub fn is_hint_delivery(&self) -> bool {
        match self {
            Self::Peer(peer) | Self::HintHolder(peer) => peer.from_hint,
            other => matches!(other, Self::Delivered(_)),
        }
    }
}

impl PeerWaiter {
    pub fn answer(self, partition: Partition, answer: WriteAnswer) -> WorkerEffect {
        let message = PeerMessage::WriteReply { call: self.call, answer };
        WorkerEffect::Send { to: self.to, trace: self.trace, partition, message }
    }
}

/// The size of a hint before and after a commit. `None` means that there is no hint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintChange {
    pub before: Option<u64>,
    pub after: Option<u64>,
}

impl HintChange {
    pub fn bytes_freed(self) -> u64 {
        self.before.unwrap_or(0).saturating_sub(self.after.unwrap_or(0))
    }
}
