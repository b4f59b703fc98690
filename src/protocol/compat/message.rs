//! The released messages. An envelope is encoded exactly like its packet.

use bytes::Bytes;

use crate::protocol::codec::{DecodeError, Write};
use crate::protocol::message::{
    Body, CallId, Header, OpenSession, Packet, Pass, PassAnswer, PeerMessage, PlacementTag,
    ProbeAnswer, ProbeRequest, ReadAnswer, ReadRequest, RegisterMessage, RoundMessage, ScanAnswer,
    ScanRequest, SearchAsk, Session, SyncAnswer, SyncAsk, WriteAnswer, WriteRequest,
};
use crate::protocol::scan::ScanFilter;
use crate::types::{CommitNumber, NodeId, Partition, RoundNumber, TraceContext};

/// A message and what every message says of its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The sender's newest placement version.
    pub placement: PlacementTag,
    /// The sender's highest synced commit.
    pub synced: CommitNumber,
    /// Whether members have confirmed, since the sender's start, that it has forgotten nothing; said to workers only.
    pub confirmed: bool,
    /// The trace that the message belongs to.
    pub trace: Option<TraceContext>,
    /// What is said.
    pub message: Message,
}

/// What one node says to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// To or from a worker, about a partition.
    Data(Partition, DataMessage),
    /// To or from the control core, in its own encoding.
    Control(Bytes),
}

/// What one worker says to another about a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataMessage {
    /// What do you hold of this key?
    Read(ReadRequest),
    /// The same, for a write that will supersede the record: a digest is enough. Sent from feature
    /// level 2.
    ReadDigest(ReadRequest),
    /// The answer, and the round that it was read in.
    ReadReply(CallId, RoundNumber, ReadAnswer),
    /// Merge this record, as yours or as a hint.
    Write(WriteRequest),
    /// The answer, after the commit.
    WriteReply(CallId, WriteAnswer),
    /// Give me a session in which to pass requests to you.
    OpenSession(OpenSession),
    /// The answer to that.
    Session(Session),
    /// Coordinate this write.
    Pass(Pass),
    /// The answer to that.
    PassReply(CallId, PassAnswer),
    /// What do you hold of this partition?
    Scan(ScanRequest),
    /// The answer.
    ScanReply(CallId, ScanAnswer),
    /// Do we hold the same?
    Sync(CallId, SyncAsk),
    /// The answer.
    SyncReply(CallId, SyncAnswer),
    /// Of a round of collection.
    Round(RoundMessage),
    /// Like [`DataMessage::Scan`], for part of the partition. Sent from feature level 2.
    FilteredScan(ScanRequest, ScanFilter),
    /// Which of these partitions have a record with this prefix? Sent from feature level 2.
    Probe(CallId, ProbeRequest),
    /// The answer.
    ProbeReply(CallId, ProbeAnswer),
}

impl Envelope {
    /// Appends the encoding.
    pub fn encode(&self, out: &mut impl Write) {
        Packet::from(self.clone()).encode(out);
    }

    /// Reads an envelope; byte strings in it share the input's memory.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not one, or is of a newer format.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::of(Packet::decode(bytes)?).ok_or(DecodeError::Malformed("message"))
    }

    /// `None` if the message has no released form.
    pub(crate) fn of(packet: Packet) -> Option<Self> {
        let Header { from, placement, synced, confirmed, trace } = packet.header;
        let message = match packet.body {
            Body::Control(bytes) => Message::Control(bytes),
            Body::Data(partition, message) => Message::Data(partition, DataMessage::of(message)?),
        };
        Some(Self { from, placement, synced, confirmed, trace, message })
    }
}

impl From<Envelope> for Packet {
    fn from(envelope: Envelope) -> Self {
        let Envelope { from, placement, synced, confirmed, trace, message } = envelope;
        let body = match message {
            Message::Control(bytes) => Body::Control(bytes),
            Message::Data(partition, message) => Body::Data(partition, message.into()),
        };
        Self { header: Header { from, placement, synced, confirmed, trace }, body }
    }
}

impl DataMessage {
    /// `None` if the message has no released form.
    pub(crate) fn of(message: PeerMessage) -> Option<Self> {
        Some(convert!(message, PeerMessage => Self,
            [
                Read(a), ReadDigest(a), Write(a), WriteReply(a, b),
                OpenSession(a), Session(a), PassReply(a, b), Scan(a), FilteredScan(a, b),
                ScanReply(a, b), Probe(a, b), ProbeReply(a, b), Sync(a, b), SyncReply(a, b),
                Round(a)
            ],
            PeerMessage::ReadReply(a, b, c, _) => Self::ReadReply(a, b, c),
            PeerMessage::Pass(pass) => Self::Pass(*pass),
            PeerMessage::Register(RegisterMessage::Session(session, _)) => Self::Session(session),
            PeerMessage::Limited(_, message) => return Self::of(*message),
            // The leader walks the partition if it gets the leaves without a cursor.
            PeerMessage::Search(call, SearchAsk::Snapshot) => Self::Sync(call, SyncAsk::Leaves),
            PeerMessage::Search(..) | PeerMessage::SearchReply(..) | PeerMessage::GcBatch(_) |
            PeerMessage::Offer(_) | PeerMessage::OfferReply(..) | PeerMessage::Range(_) |
            PeerMessage::OpenSessions(_) | PeerMessage::Sessions(_) |
            PeerMessage::TwoZonePass(_) | PeerMessage::ZoneFailure(..) |
            PeerMessage::Register(_) | PeerMessage::Heartbeat(_) | PeerMessage::Oversized(..) | PeerMessage::Deferred(_) => return None,
        ))
    }
}

impl From<DataMessage> for PeerMessage {
    fn from(message: DataMessage) -> Self {
        convert!(message, DataMessage => Self,
            [
                Read(a), ReadDigest(a), Write(a), WriteReply(a, b),
                OpenSession(a), Session(a), PassReply(a, b), Scan(a), FilteredScan(a, b),
                ScanReply(a, b), Probe(a, b), ProbeReply(a, b), Sync(a, b), SyncReply(a, b),
                Round(a)
            ],
            DataMessage::ReadReply(a, b, c) => Self::ReadReply(a, b, c, None),
            DataMessage::Pass(pass) => Self::Pass(Box::new(pass)),
        )
    }
}
