//! The messages between workers, their encoding, and the feature level that admits them.

mod feature;
mod golden;
#[cfg(test)]
mod golden_tests;
mod message;
#[cfg(test)]
mod message_tests;

pub use self::feature::FeatureLevel;
pub use self::golden::assert_same_bytes;
pub use self::message::{
    Body, CallId, ForwardAnswer, Header, OfferAnswer, OpenSession, Packet, PeerMessage,
    PlacementTag, Question, ReadAnswer, ReadRequest, RegisterMessage, RoundMessage, ScanAnswer,
    SearchAnswer, SearchAsk, SyncAnswer, SyncAsk, SyncDifference, Vote, WriteAnswer, WriteRequest,
};
pub(crate) use self::message::{
    Confirmation, Cursor, DiskCondition, FORMAT, Forward, ForwardRequest, GcBatch, GcEntry,
    GcRequest, GcStep, Gossip, Grant, Heartbeat, Hop, KeyList, Known, Lanes, ListAnswer, Offer,
    OpenSessions, PartialRecord, Pong, ProbeAnswer, ProbeRequest, RangeRequest, Reached, Refusal,
    Report, ScanRequest, Session, Sessions, SyncRange,
};
