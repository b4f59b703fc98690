//! The messages between workers.

use super::heartbeat::Heartbeat;
use super::register::RegisterMessage;
use super::{
    CallId, OpenSession, Pass, PassAnswer, ProbeAnswer, ProbeRequest, ReadAnswer, ReadRequest,
    RoundMessage, ScanAnswer, ScanRequest, Session, SyncAnswer, SyncAsk, WriteAnswer, WriteRequest,
};
use crate::protocol::scan::ScanFilter;
use crate::types::RoundNumber;

/// What one worker sends to another about a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    // Replication.
    Read(ReadRequest),
    /// A read for a write that will supersede the record. Sent from feature level 2.
    ReadDigest(ReadRequest),
    /// Carries the GC round in which the record was read.
    ReadReply(CallId, RoundNumber, ReadAnswer),
    Write(WriteRequest),
    /// Sent after the commit.
    WriteReply(CallId, WriteAnswer),

    // Forwarding.
    OpenSession(OpenSession),
    Session(Session),
    Pass(Pass),
    PassReply(CallId, PassAnswer),

    // Scans.
    Scan(ScanRequest),
    /// Sent from feature level 2.
    FilteredScan(ScanRequest, ScanFilter),
    ScanReply(CallId, ScanAnswer),
    /// Sent from feature level 2.
    Probe(CallId, ProbeRequest),
    ProbeReply(CallId, ProbeAnswer),

    // Anti-entropy and tombstone GC.
    Sync(CallId, SyncAsk),
    SyncReply(CallId, SyncAnswer),
    Round(RoundMessage),

    // Slow nodes.
    Heartbeat(Heartbeat),

    // Registers.
    Register(RegisterMessage),
}
