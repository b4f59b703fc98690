//! The messages between workers, and the packets that carry them and those of the control core.
//!
//! ```text
//!  coordinator                    replica                  fallback
//!      │ Read{known hash, dots} ──────▶│                          │
//!      │◀────── ReadReply{Equal|Record}│                          │
//!      │ Write{record} ───────────────▶│                          │
//!      │◀──────────── WriteReply{Stored}  (after its commit)      │
//!      │ Write{record, hint for replica} ────────────────────────▶│
//!      │◀───────────────────────────────────── WriteReply{Stored} │
//!
//!  any node                       a replica
//!      │ OpenSession ─────────────────▶│   once; the answer's nonce makes a forwarded
//!      │◀───────────────────── Session │   request run at most once
//!      │ Forward{nonce, sequence, put}▶│
//!      │◀──────── ForwardReply{outcome}│
//! ```
//!
//! How two replicas compare what they hold is drawn in `sync`.
//!
//! A message is lost, duplicated, delayed or reordered at will: nothing here relies on the
//! stream it travels on. Records travel sealed, whole, each with the lowest round of collection that it
//! was formed from (see [`crate::model::rounds`]). The envelope carries a format version,
//! the sender's placement, its highest synced commit number and a trace context; a node that
//! cannot read an envelope drops it and counts it.
//!
//! A *sealed* record is its canonical bytes with a checksum. A *digest* is a record with a fingerprint in place of each
//! value. A *dot* identifies one write. A *lane* is a group of partitions that one worker owns. A *tag* is the byte
//! that selects a message or variant, except that a `PlacementTag` names a placement version.

mod fields;
mod heartbeat;
mod list;
mod operations;
mod packet;
mod peer;
mod placement_tag;
mod places;
mod register;
mod relay;
mod round;
mod scan;
mod search;
mod sessions;
mod sync;
mod wire;

use bytes::Bytes;
use coterie_base::{Boot, Dot, Key, Mono, NodeName, Partition, RecordHash, RoundNumber};

pub(crate) use self::heartbeat::{Gossip, Heartbeat, Pong, Report};
pub use self::list::ListAnswer;
pub use self::packet::{Body, Header, Packet};
pub(crate) use self::peer::Offer;
pub use self::peer::{OfferAnswer, PeerMessage};
pub use self::placement_tag::PlacementTag;
pub(crate) use self::register::{Confirmation, DiskCondition, Forward, Grant};
pub use self::register::{Question, RegisterMessage, Vote};
pub(crate) use self::relay::{GcBatch, GcEntry, GcRequest, GcStep, Hop};
pub use self::round::{Reached, RoundMessage};
pub(crate) use self::scan::RangeRequest;
pub use self::scan::{ProbeAnswer, ProbeRequest};
pub(crate) use self::search::{Cursor, KeyList};
pub use self::search::{SearchAnswer, SearchAsk};
pub(crate) use self::sessions::{Lanes, OpenSessions, Sessions};
pub use self::sync::{SyncAnswer, SyncAsk, SyncDifference, SyncRange};
use crate::allowance::Allowance;
use crate::codec::DecodeError;
use crate::model::{
    Consistency, Content, Outcome, Put, QuorumKind, Record, ScanFilter, Sealed, Sibling,
    VersionVector,
};
use crate::ring::zones::MinZones;

/// The version of the envelope and of every message in it.
pub const FORMAT: u8 = 8;

/// Joins an answer to its question; chosen by the asker, unique within its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// A question for what a replica holds durably of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// For the answer.
    pub call: CallId,
    /// The key.
    pub key: Key,
    /// If set, the receiver is asked for the hint that it holds for this replica, not for its own.
    pub hint_for: Option<NodeName>,
    /// What the asker holds itself.
    pub known: Option<Known>,
    /// Whether a digest will do, because the asker's write will supersede the record.
    pub as_digest: bool,
    /// The receiver refuses to send a larger record. It must be unlimited with `as_digest`.
    pub allowance: Allowance,
}

impl ReadRequest {
    /// Asks for the receiver's own record, whole and of any size.
    pub fn new(call: CallId, key: Key) -> Self {
        let allowance = Allowance::UNLIMITED;
        Self { call, key, hint_for: None, known: None, as_digest: false, allowance }
    }
}

/// What an asker holds itself, so that nothing of it need travel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// The hash of its record.
    pub hash: RecordHash,
    /// The dots of its siblings: the values of these may be left out of the answer.
    pub dots: Vec<Dot>,
}

/// What a replica holds of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadAnswer {
    /// The same as the asker.
    Equal,
    /// Nothing, and a replica may say so.
    Absent,
    /// This, whole.
    Record(Sealed),
    /// This, with the values left out that the asker has.
    Partial(PartialRecord),
    /// The record with fingerprints in place of its values, for a digest read.
    Digest(Sealed),
    /// No answer: I keep no hint for that replica and key. It does not count toward R.
    NoHint,
    /// No answer: I am not a replica of the key in the placement that I hold.
    NotMine,
    /// No answer: my copy was lost or could not be read, and is being rebuilt.
    Rebuilding,
}

/// A whole record, all its dots and all it has seen, of which only values are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialRecord {
    /// The checksum of the whole: it must hold once the values are filled in.
    pub crc: u32,
    /// The record's version vector.
    pub seen: VersionVector,
    /// The siblings, each with its value or without.
    pub siblings: Vec<PartialSibling>,
}

/// A sibling whose value may have been left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartialSibling {
    /// Complete.
    Whole(Sibling),
    /// The asker holds this one.
    Known(Dot),
}

/// A record to be merged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// For the answer.
    pub call: CallId,
    /// The key.
    pub key: Key,
    /// The whole record.
    pub record: Sealed,
    /// If set, the receiver keeps it as a hint for this replica.
    pub hint_for: Option<NodeName>,
    /// The lowest round that the record was formed from.
    pub round: RoundNumber,
    /// The sender drops its hint once this is acknowledged: the answer waits for an fsync, also where those
    /// of requests do not.
    pub from_hint: bool,
}

/// What became of a record that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteAnswer {
    /// Merged and durable; the hash of what was sent.
    Stored(RecordHash),
    /// Not kept, and why.
    Refused(Refusal),
}

/// Why a replica did not keep a record. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It is not a replica of the key in the placement that it holds.
    NotMine,
    /// It keeps as many bytes of hints as it may.
    HintsFull,
    /// The sender lacks a placement version that the receiver has acknowledged.
    PlacementOld,
    /// Its store refuses writes, or the record did not pass its checksum.
    Store,
    /// The record was formed from a round that is over for the receiver; or it has not been told yet which
    /// rounds are.
    RoundOver,
}

/// A wish to forward requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSession {
    /// The asker's process.
    pub boot: Boot,
}

/// A session for forwarded requests, issued by their receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    /// The asker's process, from its [`OpenSession`].
    pub boot: Boot,
    /// Names the session.
    pub nonce: u64,
    /// The issuer's monotonic clock: deadlines of forwarded requests are stated in it.
    pub now: Mono,
}

/// A write to be coordinated by its receiver, at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardRequest {
    /// For the answer.
    pub call: CallId,
    /// The session.
    pub session: u64,
    /// Distinct within the session.
    pub sequence: u64,
    /// When the sender stops waiting, on the receiver's monotonic clock. The write does not start after this.
    pub deadline: Mono,
    /// The key.
    pub key: Key,
    /// The write.
    pub put: Put,
    /// W.
    pub consistency: Consistency,
    /// Who counts toward W.
    pub quorum: QuorumKind,
    /// How many zones must store the write.
    pub min_zones: MinZones,
    /// The receiver refuses the write if the key's record is larger.
    pub allowance: Allowance,
    /// Whether another replica may have started it. The receiver then reads R replicas first, to find that attempt.
    pub again: bool,
    /// On the same clock: from when the sender may have retried it elsewhere.
    pub start_by: Option<Mono>,
}

/// What became of a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardAnswer {
    /// It ran, and this is how it ended.
    Ended(Outcome),
    /// It certainly was not begun, and never will be.
    NotBegun,
    /// The session is dead; open another. It certainly was not begun.
    NoSession,
    /// It was not ready by [`ForwardRequest::start_by`]. It has changed nothing, and never will.
    TooLate,
}

/// A question for a page of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanRequest {
    /// For the answer.
    pub call: CallId,
    /// Entries behind this key; empty: from the start.
    pub after: Bytes,
    /// About how many bytes the page may have.
    pub bytes_max: u32,
    /// What the page need not contain.
    pub filter: ScanFilter,
}

/// A page of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanAnswer {
    /// Keys in order, with what the replica holds of each.
    Page {
        /// Keys and records.
        entries: Vec<(Key, Sealed)>,
        /// Whether nothing is left behind the last.
        done: bool,
        /// The round that it was read in.
        round: RoundNumber,
    },
    /// No answer: not a replica of this partition, or not able to read it all.
    NotMine,
}

impl PartialRecord {
    /// `record` without the values of the siblings whose dots are in `known`.
    #[must_use]
    pub fn of(record: &Record, crc: u32, known: &[Dot]) -> Self {
        let leave_out = |sibling: &Sibling| match sibling.content {
            Content::Value(_) if known.contains(&sibling.dot) => PartialSibling::Known(sibling.dot),
            _ => PartialSibling::Whole(sibling.clone()),
        };
        let siblings = record.siblings().iter().map(leave_out).collect();
        Self { crc, seen: record.seen().clone(), siblings }
    }

    /// The whole record, with the values that were left out taken from `own`.
    ///
    /// # Errors
    /// [`DecodeError::Checksum`] if that does not give the record that was meant.
    pub fn fill(
        self,
        partition: Partition,
        key: &Key,
        own: &Record,
    ) -> Result<Record, DecodeError> {
        let whole = |sibling| match sibling {
            PartialSibling::Whole(sibling) => Ok(sibling),
            PartialSibling::Known(dot) => {
                let held = own.siblings().iter().find(|sibling| sibling.dot == dot);
                held.cloned().ok_or(DecodeError::Checksum)
            }
        };
        let siblings = self.siblings.into_iter().map(whole).collect::<Result<_, _>>()?;
        let record = Record::from_parts(self.seen, siblings)?;
        if record.seal(partition, key).crc() == self.crc {
            Ok(record)
        } else {
            Err(DecodeError::Checksum)
        }
    }
}
