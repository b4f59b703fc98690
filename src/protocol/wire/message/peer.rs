//! The messages between workers.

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
use crate::base::types::{RoundNumber, Wall};
use crate::protocol::model::expiry::TimeRange;
use crate::protocol::model::op::Failure;
use crate::protocol::model::record::Sealed;
use crate::protocol::model::scan::RangeScan;
use crate::protocol::ring::zones::ZoneShortage;
use crate::protocol::wire::allowance::Oversized;

/// What one worker sends to another about a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    // Replication.
    Read(ReadRequest),
    /// Carries the GC round in which the record was read. The answer to a
    /// digest read also carries the sender's cluster time.
    ReadReply(CallId, RoundNumber, ReadAnswer, Option<TimeRange>),
    Write(WriteRequest),
    /// Sent after the commit.
    WriteReply(CallId, WriteAnswer),

    // Offers.
    Offer(Box<Offer>),
    OfferReply(CallId, OfferAnswer),

    // Forwarding.
    OpenSession(OpenSession),
    Session {
        session: Session,
        time: Option<TimeRange>,
    },
    OpenSessions(OpenSessions),
    Sessions(Box<Sessions>),
    Forward(Box<ForwardRequest>),
    ForwardReply(CallId, ForwardAnswer),

    // Zones.
    /// Fails a `Forward` for lack of a second zone.
    ZoneFailure(CallId, ZoneShortage, Failure),

    // Admission.
    /// Refuses a request that exceeds its allowance, or a bounded page of a scan.
    Oversized(CallId, Oversized),

    // Scans.
    Scan(ScanRequest),
    Range(Box<RangeRequest>),
    ScanReply(CallId, ScanAnswer),
    Probe(CallId, ProbeRequest),
    ProbeReply(CallId, ProbeAnswer),
    List(CallId, Box<RangeScan>),
    ListReply(CallId, Box<ListAnswer>),

    // Anti-entropy and tombstone GC.
    Sync(CallId, SyncAsk),
    SyncReply(CallId, SyncAnswer),
    Search(CallId, SearchAsk),
    SearchReply(CallId, SearchAnswer),
    Round(RoundMessage),
    GcBatch(GcBatch),

    // Slow nodes.
    Heartbeat(Heartbeat),

    // Registers.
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
    pub(crate) fn is_match(&self) -> bool {
        *self == Self::Matched
    }
}
