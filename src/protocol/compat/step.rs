//! The released inputs, effects and events.

use std::sync::Arc;

use bytes::Bytes;

use super::message::DataMessage;
use crate::protocol::message::PlacementTag;
use crate::protocol::op::{Failure, Op, Outcome};
use crate::protocol::placement::View;
use crate::protocol::progress::Progress;
use crate::protocol::quorum::Consistency;
use crate::protocol::scan::{ProbeQuery, ScanQuery};
use crate::protocol::step::{
    Change, CommitId, Conditions, MergedPage, Page, Reach, ReadFailed, Space, Ticket, Token,
};
use crate::types::{Key, Mono, NodeId, NodeName, Partition, RequestId, Stamp, TraceContext};

/// What a worker is told.
#[derive(Clone, Debug)]
pub enum Input {
    /// A client asks for something; the answer is due by `deadline`.
    Client {
        /// For the answer.
        ticket: Ticket,
        /// What is asked.
        op: Op,
        /// When to give up.
        deadline: Mono,
        /// The trace that it belongs to.
        trace: Option<TraceContext>,
    },
    /// A client asks for a page of a partition, merged from R homes.
    ScanPage {
        /// For the answer.
        ticket: Ticket,
        /// The partition.
        partition: Partition,
        /// Entries behind this key; empty: from the start.
        after: Bytes,
        /// About how many bytes of records the page may have.
        bytes_max: u32,
        /// R.
        consistency: Consistency,
        /// When to give up.
        deadline: Mono,
    },
    /// Like [`Input::ScanPage`], but only reachable replicas are asked. If fewer than R answer, the
    /// page has what they hold, and [`Event::ScanIncomplete`] precedes it.
    PartialScanPage {
        /// For the answer.
        ticket: Ticket,
        /// The partition.
        partition: Partition,
        /// Entries after this key; empty: from the start.
        after: Bytes,
        /// About how many bytes of records the page may have.
        bytes_max: u32,
        /// R.
        consistency: Consistency,
        /// When to settle for the replicas that have answered.
        deadline: Mono,
    },
    /// Like [`Input::ScanPage`] or [`Input::PartialScanPage`], with a filter that replicas apply.
    FilteredScanPage {
        /// For the answer.
        ticket: Ticket,
        /// The page that is wanted.
        query: ScanQuery,
        /// When to give up.
        deadline: Mono,
    },
    /// A scan asks which of this worker's partitions it can skip.
    PrefixProbe {
        /// For the answer.
        ticket: Ticket,
        /// The prefix and the partitions.
        query: ProbeQuery,
        /// When to answer with what is known.
        deadline: Mono,
    },
    /// A peer says something.
    Message {
        /// The peer, as its stream has proven.
        from: NodeId,
        /// The peer's placement.
        placement: PlacementTag,
        /// Whether members have confirmed, since its start, that it has forgotten nothing.
        confirmed: bool,
        /// The trace that it belongs to.
        trace: Option<TraceContext>,
        /// The partition that it is about.
        partition: Partition,
        /// What it says.
        message: DataMessage,
    },
    /// The answer to [`Effect::Read`].
    ReadDone(Token, Result<Option<Bytes>, ReadFailed>),
    /// The answer to [`Effect::Scan`] or [`Effect::Seek`].
    Scanned(Token, Result<Page, ReadFailed>),
    /// Every commit up to this one is durable, save those that were reported refused.
    Committed(CommitId),
    /// This commit was refused: nothing of it is stored.
    Refused(CommitId),
    /// Whether a peer can be reached has changed.
    Reachability(NodeId, Reach),
    /// The cluster as it is now.
    View(Arc<View>),
    /// Conditions of the whole node.
    Conditions(Conditions),
    /// A timer may be due: see [`crate::protocol::worker::Worker::next_timer`].
    Tick,
}

/// What a worker wants done.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Read a key of the store.
    Read {
        /// For the answer.
        token: Token,
        /// The map.
        space: Space,
        /// The key.
        key: Bytes,
    },
    /// Read the entries under a prefix, behind a key.
    Scan {
        /// For the answer.
        token: Token,
        /// The map.
        space: Space,
        /// The prefix.
        prefix: Bytes,
        /// Entries behind this key; empty: from the start.
        after: Bytes,
        /// Bytes of keys and values after which the page ends.
        bytes_max: usize,
    },
    /// Find the prefixes under which [`Space::Records`] may have a key. The answer is a page whose
    /// keys are those prefixes, in their order.
    Seek {
        /// For the answer.
        token: Token,
        /// The prefixes, none of them empty.
        prefixes: Vec<Bytes>,
    },
    /// Make changes durable, whole or not at all.
    Commit {
        /// For the answer.
        id: CommitId,
        /// The changes, in order.
        changes: Vec<Change>,
        /// The worker's clock: stored with the batch.
        clock: Stamp,
    },
    /// Say something to a peer.
    Send {
        /// The peer.
        to: NodeId,
        /// The trace that it belongs to.
        trace: Option<TraceContext>,
        /// The partition that it is about.
        partition: Partition,
        /// What to say.
        message: DataMessage,
    },
    /// Answer a client.
    Reply(Ticket, Outcome),
    /// Answer a client's [`Input::ScanPage`].
    ScanReply(Ticket, Result<MergedPage, Failure>),
    /// Answer an [`Input::PrefixProbe`] with the partitions in which R replicas hold no record
    /// with the prefix.
    ProbeReply(Ticket, Vec<Partition>),
    /// A peer has timed out several times in a row, or has answered again after that.
    Reachable(NodeId, bool),
    /// How far the worker has come in a change of the ring. Told when it has moved; every worker
    /// tells it at least once after its first view.
    Progress(Progress),
    /// Something worth telling an operator, or a reader of a simulator's trace.
    Event(Event),
}

/// Something worth telling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The stored copy of a key is damaged: it is set aside and rebuilt from the other homes.
    RecordLost(Partition, Key),
    /// A lost copy has been merged from every other home.
    RecordRebuilt(Partition, Key),
    /// A tenure ended for a reason that an operator should know.
    TenureEnded(Partition, &'static str),
    /// Whoever was passed the write of this request is gone: it is passed to another home, if there is one.
    PassedAgain(RequestId),
    /// Replaying hints to a target begins.
    ReplayStarted(NodeId),
    /// A peer wanted a hint kept for a node that is no member. Told once a peer.
    HintUnknown {
        /// The peer.
        from: NodeId,
        /// Its name, if it is a member.
        name: Option<NodeName>,
        /// Whom the hint was for.
        target: NodeName,
    },
    /// A hint was refused because there is no room. Told when that begins.
    HintsFull,
    /// No hint is left for a target; how many were delivered since the start.
    ReplayDone(NodeId, u64),
    /// What was found to differ from a peer's copies was exchanged: this many records.
    Mended(NodeId, u64),
    /// A lost partition has been merged from every other home; how many of this worker's are left.
    PartitionRebuilt(Partition, usize),
    /// A record that a peer has sent was not taken in, being damaged or not what was asked for; what it was.
    /// Told once a peer and kind.
    RecordRefused(NodeId, &'static str),
    /// A peer's part in an exchange made no sense, and why; the exchange was ended. Told once a peer and reason.
    SyncRefused(NodeId, &'static str),
    /// An exchange with a peer has stopped half-way, and why; it is begun anew later. Told once a peer and reason.
    SyncStopped(NodeId, &'static str),
    /// A partition's hash tree disagreed with the store, and was made anew from it.
    TreeRebuilt(Partition),
    /// A round of collection that this node drives is over: so many records are gone everywhere.
    RoundOver(Partition, u64),
    /// A round of collection that this node drives has long waited for these members.
    RoundWaits(Partition, Vec<NodeName>),
    /// This node's copy of a partition had missed a round of collection, and has dropped what was collected.
    CaughtUp(Partition),
    /// No home knows any more what was collected while this node's copy of a partition was away: the copy is set aside.
    SetAside(Partition),
    /// The same of a copy that may be the last one: it is kept whole, and something deleted may come back with it.
    KeptAll(Partition),
    /// The reply that follows for this ticket acknowledges a write without a context that did not
    /// read, or was not stored by, a majority of its replicas.
    WriteUnchecked(Ticket),
    /// The page that follows for this ticket was merged from fewer than R replicas.
    ScanIncomplete(Ticket),
}
