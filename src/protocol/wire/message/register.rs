//! The messages of register partitions.
//!
//! ```text
//!  coordinator            proposer                      every replica
//!      │ Forward ───────────▶│ Ask{Handover} ───────────────▶│  once for each ballot
//!      │                     │ Ask{Prepare} ────────────────▶│
//!      │                     │ Ask{Read} ───────────────────▶│  for each batch, as needed
//!      │                     │ Ask{Accept} ─────────────────▶│
//!      │◀───────────── Reply │◀──────────────────────── Vote │
//! ```
//!
//! Registers use `CASPaxos`. A *ballot* numbers one proposer's term in a partition, and a replica's *promise* refuses
//! lower ones. A *stamp* adds a sequence number to a ballot. The *journal* is the record that holds a partition's
//! committed transaction. `places` explains claims and places.

use coterie_base::{Mono, NodeId, RoundNumber, Stamp};

use super::fields::{
    decode_key, decode_register_key, decode_sealed, encode_sealed, list, option, tag_with_time,
    time_if,
};
use super::operations::{
    decode_listing, decode_operation, decode_ttl, encode_listing, encode_operation, encode_ttl,
};
use super::places::{
    decode_claim, decode_place, decode_reservation, encode_claim, encode_place, encode_reservation,
};
use super::scan::{decode_range, encode_range};
use super::{CallId, PlacementTag};
use crate::allowance::{Allowance, Oversized};
use crate::codec::{DecodeError, Reader, Write, decode_listed, encode_listed};
use crate::model::register::{
    Answer, Ballot, Claim, Extras, Listing, PlaceId, Refusal, RegisterError, RegisterKey,
    RegisterResult, Request, Reservation, Status,
};
use crate::model::{RangeScan, Sealed, TimeRange};
use crate::ring::zones::{MinZones, ZoneShortage};

/// Tags from this one on are those of [`RegisterMessage`]. `PeerMessage` has the lower ones.
pub(super) const FIRST_TAG: u8 = 64;
/// The exception: a `PeerMessage::Session` with a time has this tag.
pub(super) const TIMED_SESSION_TAG: u8 = FIRST_TAG + 21;
const LIMITED_FORWARD: u8 = 17;
const OVERSIZED: u8 = 18;
const CONFIRMING_FORWARD: u8 = 19;
// Tag 20 was used by earlier releases.
const RESERVE: u8 = 22;
const RESERVED: u8 = 23;
const RELEASE: u8 = 24;
const PUBLISHED: u8 = 25;
/// This precedes the operation of a request that fills a place, and is no operation's tag.
const PLACE: u8 = 16;
/// The same for a request of a restore, which has no place. It runs although the restore has closed its registers to
/// other requests.
const RESTORE: u8 = 17;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterMessage {
    /// Hands a request to the partition's proposer, or to a replica that can relay it there.
    Forward(Forward),
    /// Says how a `Forward` has ended.
    Reply { call: CallId, result: RegisterResult },
    /// The sender takes no requests in this lane now. The receiver must open a new session.
    /// It is also sent in the lanes of ordinary keys.
    SessionClosed,
    /// The sender does not know the session of a forward. It has run for `uptime` microseconds.
    UnknownSession { call: CallId, uptime: u64 },
    /// A proposer's question to a replica, under its ballot.
    Ask { call: CallId, ballot: Ballot, question: Question },
    /// Answers an `Ask`, and reports the state of the voter's disk.
    Vote { call: CallId, disk: DiskCondition, vote: Vote },
    /// Claims places in the queues of keys, which belong to the worker that receives this.
    Reserve { call: CallId, claims: Vec<Claim> },
    /// Answers a `Reserve`, in the order of its claims. The sender has this many workers.
    Reserved { call: CallId, workers: u8, answers: Vec<Reservation> },
    /// Gives up a place that no request will fill.
    Release(PlaceId),
}

/// A request for the receiver to run at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    pub call: CallId,
    pub session: u64,
    pub sequence: u64,
    /// The start deadline, on the receiver's clock.
    pub start_by: Mono,
    /// For how many microseconds the sender waits.
    pub timeout: u64,
    /// Whether the receiver may forward it to the proposer.
    pub(crate) may_relay: bool,
    pub request: Request,
    /// Boxed, because a forward decides the size of every message and input.
    pub(crate) confirmation: Option<Box<Confirmation>>,
}

/// A replica's promise and its only live placement version, as they were after a read had arrived there.
/// It can count as that replica's vote for the forwarded read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmation {
    pub(crate) promise: Ballot,
    pub(crate) placement: PlacementTag,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// May the sender take over? It has this disk, and asks only the replicas that it `reaches`.
    Handover {
        disk: DiskCondition,
        reaches: Vec<NodeId>,
    },
    Prepare,
    /// Is the ballot still current?
    Confirm,
    /// What is the partition's Merkle root?
    Compare,
    /// The sender has the state with the stamp `known`, so only a later or a freed one must travel.
    Read {
        key: RegisterKey,
        known: Stamp,
    },
    /// The state derives from no GC round before `round`.
    Accept {
        key: RegisterKey,
        state: Sealed,
        round: RoundNumber,
    },
    /// Which names does the replica store in this range?
    List(Box<RangeScan>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Vote {
    Granted(Grant),
    /// The voter has this promise, which is too high.
    Rejected(Ballot),
    /// The voter's disk has refused the commit, or too few members are up to confirm the voter.
    Refused,
    /// The voter cannot vote now, but may soon.
    Abstained,
    /// Answers a handover: this node should remain the proposer.
    Deferred(NodeId),
    /// Answers a comparison.
    Root(u128),
}

/// For a Read, the key's stamp and state, and the GC round in which they were read. For a handover,
/// the stamp of the voter's promise. For a Prepare, the stamp and state of the journal, if there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub stamp: Stamp,
    pub state: Option<Sealed>,
    pub round: RoundNumber,
    /// In a handover, whether the voter could be the proposer itself.
    pub(crate) may_propose: bool,
    /// The voter's cluster time, for a Prepare or an Accept with a TTL.
    pub time: Option<TimeRange>,
    /// The answer to a List, which has no other field.
    pub listing: Option<Box<Listing>>,
}

/// The state of a replica's disk, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskCondition {
    Good,
    /// It refuses new values.
    Full,
    /// It has recently stalled or failed.
    Faulty,
}

// The encodings of enums without fields are their positions in these tables.
const DISKS: [DiskCondition; 3] = [DiskCondition::Good, DiskCondition::Full, DiskCondition::Faulty];
/// A forward's `may_relay` and `min_zones`.
const MODES: [(bool, MinZones); 4] =
    [(false, MinZones::One), (true, MinZones::One), (false, MinZones::Two), (true, MinZones::Two)];
/// Two refusals are missing. `Oversized` has its own tag, and `ZoneShortage::Layout` arises only on the client's node.
const ERRORS: [RegisterError; 18] = [
    RegisterError::Unknown,
    RegisterError::NotAnInteger,
    RegisterError::Overflow,
    RegisterError::WrongType,
    RegisterError::NotStarted(Refusal::Stale),
    RegisterError::NotStarted(Refusal::NotProposer),
    RegisterError::NotStarted(Refusal::NoQuorum),
    RegisterError::NotStarted(Refusal::Overloaded),
    RegisterError::NotStarted(Refusal::DiskFull),
    RegisterError::NotStarted(Refusal::NotBootstrapped),
    RegisterError::NotStarted(Refusal::UpgradeRequired),
    RegisterError::NotStarted(Refusal::ShuttingDown),
    RegisterError::NotStarted(Refusal::Zones(ZoneShortage::Unreachable)),
    RegisterError::NotStarted(Refusal::UncertainClock),
    RegisterError::NotStarted(Refusal::PlaceLost),
    RegisterError::TooLarge,
    RegisterError::SnapshotLost,
    RegisterError::Restoring,
];

impl RegisterMessage {
    pub(super) fn encode(&self, out: &mut impl Write) {
        let mut begin = |tag: u8, call: &CallId| {
            out.put_u8(FIRST_TAG + tag);
            out.put_u64_le(call.0);
        };
        match self {
            Self::Forward(forward) => {
                let allowance = forward.request.allowance;
                if let Some(&Confirmation { promise, placement }) = forward.confirmation.as_deref()
                {
                    begin(CONFIRMING_FORWARD, &forward.call);
                    out.put_u32_le(promise.0);
                    out.put_u32_le(placement.number);
                    out.put_u64_le(placement.hash);
                    out.put_u32_le(allowance.0);
                } else if allowance == Allowance::UNLIMITED {
                    begin(0, &forward.call);
                } else {
                    begin(LIMITED_FORWARD, &forward.call);
                    out.put_u32_le(allowance.0);
                }
                encode_forward(forward, out);
            }
            Self::Reply { call, result: Ok(answer) } => {
                match answer.extras.as_ref().map(|it| &it.receivers).filter(|it| !it.is_empty()) {
                    Some(receivers) => {
                        begin(PUBLISHED, call);
                        encode_all(receivers, |count, out| out.varint(*count as u64), out);
                    }
                    None => begin(1, call),
                }
                encode_answer(answer, out);
            }
            Self::Reply {
                call,
                result: Err(RegisterError::NotStarted(Refusal::Oversized(size))),
            } => {
                begin(OVERSIZED, call);
                out.put_u32_le(size.0);
            }
            Self::Reply { call, result: Err(error) } => {
                begin(2, call);
                encode_listed(&ERRORS, *error, out);
            }
            Self::Ask { call, ballot, question } => {
                begin(3, call);
                out.put_u32_le(ballot.0);
                question.encode(out);
            }
            Self::Vote { call, disk, vote } => {
                begin(4, call);
                encode_listed(&DISKS, *disk, out);
                vote.encode(out);
            }
            Self::Reserve { call, claims } => {
                begin(RESERVE, call);
                encode_all(claims, encode_claim, out);
            }
            Self::Reserved { call, workers, answers } => {
                begin(RESERVED, call);
                out.put_u8(*workers);
                encode_all(answers, encode_reservation, out);
            }
            Self::Release(id) => {
                out.put_u8(FIRST_TAG + RELEASE);
                out.put_u64_le(id.0);
            }
            Self::SessionClosed => out.put_u8(FIRST_TAG + 5),
            Self::UnknownSession { call, uptime } => {
                begin(6, call);
                out.varint(*uptime);
            }
        }
    }

    pub(super) fn decode(tag: u8, r: &mut Reader) -> Result<Self, DecodeError> {
        let call = |r: &mut Reader| r.u64().map(CallId);
        Ok(match tag.wrapping_sub(FIRST_TAG) {
            0 => Self::Forward(decode_forward(call(r)?, Allowance::UNLIMITED, r)?),
            LIMITED_FORWARD => Self::Forward(decode_forward(call(r)?, Allowance(r.u32()?), r)?),
            CONFIRMING_FORWARD => {
                let (call, promise) = (call(r)?, Ballot(r.u32()?));
                let placement = PlacementTag { number: r.u32()?, hash: r.u64()? };
                let mut forward = decode_forward(call, Allowance(r.u32()?), r)?;
                forward.confirmation = Some(Box::new(Confirmation { promise, placement }));
                Self::Forward(forward)
            }
            OVERSIZED => Self::Reply { call: call(r)?, result: Err(Oversized(r.u32()?).into()) },
            RESERVE => Self::Reserve { call: call(r)?, claims: list(r, 2, decode_claim)? },
            RESERVED => Self::Reserved {
                call: call(r)?,
                workers: r.u8()?,
                answers: list(r, 1, decode_reservation)?,
            },
            RELEASE => Self::Release(PlaceId(r.u64()?)),
            PUBLISHED => {
                let count = |r: &mut Reader| Ok(usize::try_from(r.varint()?).unwrap_or(usize::MAX));
                let (call, receivers) = (call(r)?, list(r, 1, count)?);
                let extras = Some(Box::new(Extras { receivers, ..Extras::default() }));
                Self::Reply { call, result: Ok(Answer { extras, ..decode_answer(r)? }) }
            }
            1 => Self::Reply { call: call(r)?, result: Ok(decode_answer(r)?) },
            2 => Self::Reply { call: call(r)?, result: Err(decode_listed(&ERRORS, r)?) },
            3 => Self::Ask {
                call: call(r)?,
                ballot: Ballot(r.u32()?),
                question: Question::decode(r)?,
            },
            4 => Self::Vote {
                call: call(r)?,
                disk: decode_listed(&DISKS, r)?,
                vote: Vote::decode(r)?,
            },
            5 => Self::SessionClosed,
            6 => Self::UnknownSession { call: call(r)?, uptime: r.varint()? },
            _ => return Err(DecodeError::Malformed("message")),
        })
    }
}

impl Question {
    /// The register that it is about, if any.
    pub fn key(&self) -> Option<&RegisterKey> {
        match self {
            Self::Handover { .. }
            | Self::Prepare
            | Self::Confirm
            | Self::Compare
            | Self::List(_) => None,
            Self::Read { key, .. } | Self::Accept { key, .. } => Some(key),
        }
    }

    fn encode(&self, out: &mut impl Write) {
        match self {
            Self::Handover { disk, reaches } => {
                out.put_u8(0);
                encode_listed(&DISKS, *disk, out);
                out.varint(reaches.len() as u64);
                reaches.iter().for_each(|node| out.put_u128_le(node.0));
            }
            Self::Prepare => out.put_u8(1),
            Self::Confirm => out.put_u8(2),
            Self::Compare => out.put_u8(5),
            Self::Read { key, known } => {
                out.put_u8(3);
                out.bytes(key.stored().bytes());
                out.put_u64_le(known.0);
            }
            Self::Accept { key, state, round } => {
                out.put_u8(4);
                out.bytes(key.stored().bytes());
                encode_sealed(state, out);
                out.varint(round.0);
            }
            Self::List(scan) => {
                out.put_u8(6);
                encode_range(scan, out);
            }
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match r.u8()? {
            0 => Self::Handover {
                disk: decode_listed(&DISKS, r)?,
                reaches: list(r, 16, |r| r.u128().map(NodeId))?,
            },
            1 => Self::Prepare,
            2 => Self::Confirm,
            3 => Self::Read { key: decode_register_key(r)?, known: Stamp(r.u64()?) },
            4 => Self::Accept {
                key: decode_accepted_key(r)?,
                state: decode_sealed(r)?,
                round: RoundNumber(r.varint()?),
            },
            5 => Self::Compare,
            6 => Self::List(Box::new(decode_range(r)?)),
            _ => return Err(DecodeError::Malformed("question")),
        })
    }
}

impl Vote {
    fn encode(&self, out: &mut impl Write) {
        match self {
            Self::Granted(Grant { listing: Some(listing), .. }) => {
                out.put_u8(7);
                encode_listing(listing, out);
            }
            Self::Granted(Grant { stamp, state, round, may_propose, time, listing: None }) => {
                tag_with_time([0, 6], *time, out);
                out.varint(stamp.0);
                out.bool(state.is_some());
                state.iter().for_each(|state| encode_sealed(state, out));
                out.varint(round.0);
                out.bool(*may_propose);
            }
            Self::Rejected(promise) => {
                out.put_u8(1);
                out.put_u32_le(promise.0);
            }
            Self::Refused => out.put_u8(2),
            Self::Abstained => out.put_u8(3),
            Self::Root(root) => {
                out.put_u8(5);
                out.put_u128_le(*root);
            }
            Self::Deferred(node) => {
                out.put_u8(4);
                out.put_u128_le(node.0);
            }
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match r.u8()? {
            tag @ (0 | 6) => Self::Granted(Grant {
                time: time_if(tag == 6, r)?,
                stamp: Stamp(r.varint()?),
                state: option(r, decode_sealed)?,
                round: RoundNumber(r.varint()?),
                may_propose: r.bool()?,
                listing: None,
            }),
            7 => Self::Granted(Grant {
                listing: Some(decode_listing(r)?.into()),
                ..Grant::default()
            }),
            1 => Self::Rejected(Ballot(r.u32()?)),
            2 => Self::Refused,
            3 => Self::Abstained,
            4 => Self::Deferred(NodeId(r.u128()?)),
            5 => Self::Root(r.u128()?),
            _ => return Err(DecodeError::Malformed("vote")),
        })
    }
}

/// The key of a register, or that of the journal.
fn decode_accepted_key(r: &mut Reader) -> Result<RegisterKey, DecodeError> {
    let key = decode_key(r)?;
    if RegisterKey::is_journal(&key) {
        return Ok(RegisterKey::journal());
    }
    RegisterKey::from_stored(key).ok_or(DecodeError::Malformed("register key"))
}

fn encode_answer(answer: &Answer, out: &mut impl Write) {
    encode_listed(&Status::ALL, answer.status, out);
    out.put_u64_le(answer.version);
    out.bytes(&answer.value);
    encode_ttl(answer.ttl_ms, out);
}

fn decode_answer(r: &mut Reader) -> Result<Answer, DecodeError> {
    let (status, version) = (decode_listed(&Status::ALL, r)?, r.u64()?);
    Ok(Answer { status, version, value: r.bytes()?, ttl_ms: decode_ttl(r)?, extras: None })
}

fn encode_forward(forward: &Forward, out: &mut impl Write) {
    out.put_u64_le(forward.session);
    for number in [forward.sequence, forward.start_by.0, forward.timeout] {
        out.varint(number);
    }
    encode_listed(&MODES, (forward.may_relay, forward.request.min_zones), out);
    out.bytes(forward.request.key.stored().bytes());
    if let Some(place) = &forward.request.place {
        out.put_u8(PLACE);
        encode_place(place, out);
    } else if forward.request.is_restore {
        out.put_u8(RESTORE);
    }
    encode_operation(&forward.request.operation, out);
}

fn decode_forward(
    call: CallId,
    allowance: Allowance,
    r: &mut Reader,
) -> Result<Forward, DecodeError> {
    let (session, sequence) = (r.u64()?, r.varint()?);
    let (start_by, timeout) = (Mono(r.varint()?), r.varint()?);
    let (may_relay, min_zones) = decode_listed(&MODES, r)?;
    let key = decode_register_key(r)?;
    let (place, is_restore, tag) = match r.u8()? {
        PLACE => (Some(Box::new(decode_place(r)?)), false, r.u8()?),
        RESTORE => (None, true, r.u8()?),
        tag => (None, false, tag),
    };
    let operation = decode_operation(&key, tag, r)?;
    // A place is in the queue of one register, so it cannot take an operation on several.
    if place.is_some() && operation.needs_turn() {
        return Err(DecodeError::Malformed("place"));
    }
    Ok(Forward {
        call,
        session,
        sequence,
        start_by,
        timeout,
        may_relay,
        request: Request { key, operation, allowance, min_zones, place, is_restore },
        confirmation: None,
    })
}

fn encode_all<T, W: Write>(items: &[T], encode: impl Fn(&T, &mut W), out: &mut W) {
    out.varint(items.len() as u64);
    items.iter().for_each(|it| encode(it, out));
}
