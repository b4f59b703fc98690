//! The messages between workers.

use coterie_base::{RoundNumber, Wall};

use super::heartbeat::Heartbeat;
use super::register::RegisterMessage;
use super::relay::GcBatch;
use super::scan::RangeRequest;
use super::sessions::{OpenSessions, Sessions};
use super::{
    CallId, ForwardAnswer, ForwardRequest, ListAnswer, OpenSession, ProbeAnswer, ProbeRequest,
    ReadAnswer, ReadRequest, RoundMessage, ScanAnswer, ScanRequest, SearchAnswer, SearchAsk,
    Session, SyncAnswer, SyncAsk, WriteAnswer, WriteRequest,
};
use crate::allowance::Oversized;
use crate::model::{RangeScan, Sealed, TimeRange};

/// What one worker sends to another about a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    // Replication.
    /// Asks a replica for its record, or a fallback for its hint, on behalf of a read or a write.
    Read(ReadRequest),
    /// Answers a `Read` with what was read in this GC round. A digest read also gets the sender's cluster time.
    ReadReply { call: CallId, round: RoundNumber, answer: ReadAnswer, time: Option<TimeRange> },
    /// Carries a record to a replica or a fallback, for a write, a read repair or hinted handoff.
    Write(WriteRequest),
    /// Acknowledges a `Write` or a matched `Offer` after its commit, or refuses it.
    WriteReply { call: CallId, answer: WriteAnswer },

    // Offers.
    /// Combines the read before a write with the write, to save a round trip to a distant replica.
    Offer(Box<Offer>),
    /// Says whether an `Offer` has matched, without waiting for its commit.
    OfferReply { call: CallId, answer: OfferAnswer },

    // Forwarding.
    /// Asks for a session, in which a forwarded request runs at most once. It also tests whether a peer is alive.
    OpenSession(OpenSession),
    /// Answers an `OpenSession`. In the lanes of registers, it adds the sender's cluster time.
    Session { session: Session, time: Option<TimeRange> },
    /// Asks for the sessions of many lanes ahead of time, so that requests need not wait for them.
    OpenSessions(OpenSessions),
    /// Answers an `OpenSessions` for the lanes of one worker.
    Sessions(Box<Sessions>),
    /// Hands a write to a better coordinator.
    Forward(Box<ForwardRequest>),
    /// Says how a `Forward` has ended, or that it was not started.
    ForwardReply { call: CallId, answer: ForwardAnswer },

    // Admission.
    /// Refuses a `Read`, `Forward`, `Scan` or `Range` that would move more bytes than its sender has room for.
    Oversized { call: CallId, size: Oversized },

    // Scans.
    /// Asks a replica for a page of a partition.
    Scan(ScanRequest),
    /// Asks a replica for a page of a key range, in either direction.
    Range(Box<RangeRequest>),
    /// Answers a `Scan` or a `Range`.
    ScanReply { call: CallId, answer: ScanAnswer },
    /// Asks which partitions hold keys with a prefix, so that a scan can skip the others.
    Probe { call: CallId, request: ProbeRequest },
    /// Answers a `Probe`.
    ProbeReply { call: CallId, answer: ProbeAnswer },
    /// Asks for the first names of a range in the name index, for a scan in key order.
    List { call: CallId, scan: Box<RangeScan> },
    /// Answers a `List` for the partitions of one worker.
    ListReply { call: CallId, answer: Box<ListAnswer> },

    // Anti-entropy and tombstone GC.
    /// Compares two replicas by their Merkle trees, and exchanges the records that differ.
    Sync { call: CallId, ask: SyncAsk },
    /// Answers a `Sync`, or refuses a `Search`.
    SyncReply { call: CallId, answer: SyncAnswer },
    /// Looks for differences among recently changed keys, which is cheaper than reading the partition.
    Search { call: CallId, ask: SearchAsk },
    /// Answers a `Search`.
    SearchReply { call: CallId, answer: SearchAnswer },
    /// A step of a partition's GC round, in which the members agree on the tombstones to remove.
    Round(RoundMessage),
    /// Carries the GC steps of many partitions at once, so that large clusters need fewer messages.
    GcBatch(GcBatch),

    // Slow nodes.
    /// Measures a peer's response time, so that requests can avoid slow nodes.
    Heartbeat(Heartbeat),

    // Registers.
    /// A message of the register protocol.
    Register(RegisterMessage),
}

/// A write that is stored only if the record that it was built on contains the receiver's copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    pub write: WriteRequest,
    /// The digest of that record.
    pub base: Sealed,
    /// The time from which the write's TTL counts, if it has one.
    pub ttl_start: Option<Wall>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OfferAnswer {
    /// A `WriteReply` to the same call follows.
    Matched,
    /// The digest of the receiver's durable copy, and the GC round in which it was read.
    Refused(Sealed, RoundNumber),
    /// The receiver cannot tell now.
    Declined,
}

impl OfferAnswer {
    pub fn is_match(&self) -> bool {
        *self == Self::Matched
    }
}
