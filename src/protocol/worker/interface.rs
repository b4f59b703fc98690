//! The interface of the data-path core: inputs in, effects out.
//!
//! A worker is driven by `handle(now, input, &mut effects)`. The order of effects
//! is part of the interface:
//!
//! - effects are carried out in the order given, and those of one step before those of the next;
//!   commits in particular reach the committer in that order;
//! - a commit is reported by [`WorkerInput::Committed`] only when it is as durable as was asked for;
//!   reports come in the order of the commits;
//! - a [`WorkerEffect::Read`], [`WorkerEffect::Scan`] or [`WorkerEffect::Seek`] sees every commit that was reported
//!   before it is carried out; its answer may be delivered at any later time;
//! - sends may be lost, duplicated or reordered.

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Key, Mono, NodeId, NodeName, Partition, RequestId, Stamp, TraceContext};

use super::continuation::OpId;
use crate::allowance::{Allowance, Oversized};
use crate::broadcast::publish::Message;
use crate::model::register::{Answer, Claim, Job, Place, RegisterResult, Request, Reservation};
use crate::model::{
    Agreement, Failure, Listing, NameQuery, Op, Outcome, ProbeQuery, RangeQuery, RangeScan,
    ScanQuery,
};
use crate::ring::{RingProgress, View};
use crate::step::{
    Change, CommitId, Conditions, MergedPage, Page, Reach, ReadFailed, Space, Ticket, Token,
};
use crate::wire::{CallId, PeerMessage, PlacementTag};
use crate::worker::late::{LateOutcome, LateWrite};

/// The envelope of a peer's message.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    pub from: NodeId,
    pub placement: PlacementTag,
    /// Whether other members have confirmed, since it started, that its disk was not rolled back.
    pub confirmed: bool,
    pub trace: Option<TraceContext>,
}

/// What a worker has seen since its last report.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    pub has_clients: bool,
    /// Whether to ask all members to take over their register partitions before the first request, because distant
    /// peers make a takeover slow. The request travels with the slow-node monitor's gossip.
    pub announces_registers: bool,
    /// The longest wait for a commit, if there was one.
    pub commit_micros: Option<u64>,
    /// The longest wait for a point read.
    pub read_micros: u64,
}

/// Names the batch that waits for a [`Job`].
#[derive(Clone, Copy, Debug)]
pub struct JobId(pub Partition, pub CallId);

/// The answer of a committed program, which is held back until these messages are published.
#[derive(Clone, Debug)]
pub struct Publication {
    pub partition: Partition,
    pub(super) op: OpId,
    pub answer: Answer,
    pub messages: Vec<Message>,
}

/// An input to a worker.
#[derive(Clone, Debug)]
pub enum WorkerInput {
    // Clients. Each request gets one reply with its ticket, by its deadline.
    /// A read or write of an ordinary key.
    Client {
        ticket: Ticket,
        op: Op,
        allowance: Allowance,
        deadline: Mono,
        trace: Option<TraceContext>,
    },
    /// An operation on a register.
    Register { ticket: Ticket, request: Request, deadline: Mono, trace: Option<TraceContext> },
    /// Claims for places in the queues of this worker's registers.
    Reserve(Ticket, Vec<Claim>),
    /// A place is not needed any longer. This gets no reply.
    Release(Place),
    /// A request for a page of a partition, merged from R replicas.
    ScanPage { ticket: Ticket, query: ScanQuery, deadline: Mono },
    /// The same for a page of a range.
    RangePage { ticket: Ticket, query: Box<RangeQuery>, deadline: Mono },
    /// A scan asks which of this worker's partitions it can skip.
    PrefixProbe { ticket: Ticket, query: ProbeQuery, deadline: Mono },
    /// A scan asks for the first names of a range, in this worker's partitions.
    List { ticket: Ticket, query: Box<NameQuery>, deadline: Mono },
    /// A write that this node stored before it was removed. It has no deadline, but is soon answered.
    Late(Ticket, Box<LateWrite>),

    // Peers.
    /// A peer's message about a partition.
    Message(Sender, Partition, PeerMessage),
    /// A new connection with a peer was accepted. The peer may have restarted.
    Connected(NodeId),
    /// A peer's reachability has changed.
    Reachability(NodeId, Reach),
    /// For so many microseconds until now, a message to or from a peer was arriving.
    LinkBusy(NodeId, u64),

    // Storage.
    /// The answer to [`WorkerEffect::Read`].
    ReadDone(Token, Result<Option<Bytes>, ReadFailed>),
    /// The answer to [`WorkerEffect::Scan`] or [`WorkerEffect::Seek`].
    Scanned(Token, Result<Page, ReadFailed>),
    /// Every commit up to this one is durable, except those that were reported as refused.
    Committed(CommitId),
    /// Nothing of this commit is stored.
    Refused(CommitId),
    /// Whether the store refuses new values.
    DiskFull(bool),
    /// Whether the disk is full or nearly so.
    DiskLow(bool),
    /// Shrink the record cache by one step toward this many bytes.
    ShrinkCache(usize),

    // Scripts.
    /// The answer to [`WorkerEffect::Run`].
    Ran(JobId, Box<Job>),
    /// The answer to [`WorkerEffect::Publish`].
    Published(Box<Publication>),

    // The node.
    /// The current membership and placement.
    View(Arc<View>),
    /// The node's conditions have changed.
    Conditions(Conditions),
    /// From [`WorkerEffect::Activity`].
    Activity(Activity),
    /// From [`WorkerEffect::SlowNodes`].
    SlowNodes(Vec<NodeId>),
    /// From [`WorkerEffect::RegistersInUse`].
    RegistersInUse,
    /// A timer may be due.
    Tick,
}

/// What a worker asks its driver to do.
#[derive(Clone, Debug)]
pub enum WorkerEffect {
    // Clients.
    /// Answer [`WorkerInput::Client`].
    Reply(Ticket, Outcome),
    /// Refuse a [`WorkerInput::Client`] or [`WorkerInput::RangePage`] that exceeds its allowance.
    Oversized(Ticket, Oversized),
    /// Answer [`WorkerInput::Late`].
    LateReply(Ticket, LateOutcome),
    /// Answer [`WorkerInput::Register`].
    RegisterReply(Ticket, RegisterResult),
    /// Answer [`WorkerInput::Reserve`], in the order of the claims.
    Reserved(Ticket, Vec<Reservation>),
    /// Answer [`WorkerInput::ScanPage`] or [`WorkerInput::RangePage`].
    ScanReply(Ticket, Result<(MergedPage, Agreement), Failure>),
    /// Answer a prefix probe with the partitions in which R replicas hold no record with the prefix.
    ProbeReply(Ticket, Vec<Partition>),
    /// Answer [`WorkerInput::List`]. It covers the partitions for which R replicas have answered.
    ListReply(Ticket, Box<Listing>),

    // Peers.
    /// Send a message about a partition.
    Send { to: NodeId, trace: Option<TraceContext>, partition: Partition, message: PeerMessage },
    /// A peer has timed out several times in a row, or has answered again after that.
    Reachable(NodeId, bool),

    // Storage.
    /// Read one key.
    Read { token: Token, space: Space, key: Bytes },
    /// Read about `bytes_max` of the entries under a prefix. An empty `after` starts at the first.
    Scan { token: Token, space: Space, prefix: Bytes, after: Bytes, bytes_max: usize },
    /// Read a page of a range. It is answered like [`WorkerEffect::Scan`].
    ScanRange(Token, Space, Box<RangeScan>),
    /// Find which of these non-empty prefixes may have a record. They are the keys of the answer's page.
    Seek { token: Token, prefixes: Vec<Bytes> },
    /// Make changes durable atomically, together with the worker's clock.
    Commit { id: CommitId, changes: Vec<Change>, clock: Stamp },

    // Scripts.
    /// [Run](Job::run) a job outside the worker's lock. Its key waits until it is returned.
    Run(JobId, Box<Job>),
    /// Publish messages after those of all earlier publications, and add their receivers to the answer.
    Publish(Box<Publication>),

    // The node.
    /// Report progress in a ring change. Every worker does so at least once after its first view.
    Progress(RingProgress),
    /// Pass this to the first worker.
    Activity(Activity),
    /// Tell every worker, and the operator, that just these nodes are slow now.
    SlowNodes(Vec<NodeId>),
    /// Tell every worker that some member has register requests and a distant peer.
    RegistersInUse,
    /// Log an event.
    Event(WorkerEvent),
}

/// What a worker reports to the log, or to a simulator's trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerEvent {
    // Writes.
    /// An actor epoch ended for this reason.
    ActorEpochEnded(Partition, &'static str),
    /// A write is forwarded again, because its first coordinator is gone.
    ForwardedAgain(RequestId),
    /// A write gets a second record, because a peer that may store its offer has not answered.
    OfferRetried(RequestId),

    // Reads.
    /// A sloppy read is about to be answered by fewer replicas than its consistency level asks for.
    ReadWithoutQuorum(Ticket),

    // Hinted handoff.
    /// Hint replay to this node has started.
    ReplayStarted(NodeId),
    /// No hint is left for this node. This many were delivered.
    ReplayDone(NodeId, u64),
    /// A peer sent a hint for a node that is not a member. Reported once per peer.
    HintUnknown { from: NodeId, name: Option<NodeName>, target: NodeName },
    /// Hint storage has become full.
    HintsFull,

    // Anti-entropy. Problems are reported once per peer and reason.
    /// Anti-entropy has exchanged this many differing records with a peer.
    Mended(NodeId, u64),
    /// A peer sent a record that is corrupt or was not requested.
    RecordRefused(NodeId, &'static str),
    /// A session was ended because of a peer's invalid message.
    SyncRefused(NodeId, &'static str),
    /// A session was interrupted, and will be retried.
    SyncStopped(NodeId, &'static str),
    /// A Merkle tree disagreed with the store, and was rebuilt.
    TreeRebuilt(Partition),

    // Rebuilds.
    /// A stored record is corrupt.
    RecordLost(Partition, Key),
    /// A lost record has been merged from every other replica.
    RecordRebuilt(Partition, Key),
    /// The same for a partition. This many of the worker's partitions are left.
    PartitionRebuilt(Partition, usize),

    // Tombstone GC.
    /// A round that this node drives has removed this many records.
    RoundOver(Partition, u64),
    /// A round that this node drives has waited long for these members.
    RoundWaits(Partition, Vec<NodeName>),
    /// No round has started for a while, because these members are unreachable.
    GcWaits(Vec<NodeName>),
    /// This replica has applied a round that it had missed.
    CaughtUp(Partition),
    /// This replica is quarantined, because no other remembers the rounds that it missed.
    Quarantined(Partition),
    /// Such a replica is kept, because it may be the last. Deleted values may reappear.
    KeptAll(Partition),
    /// A pass over the quarantined data has deleted and kept this many bytes.
    QuarantineChecked { freed: u64, kept: u64 },
}
