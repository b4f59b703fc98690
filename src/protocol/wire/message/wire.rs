//! The encoding of messages.
//!
//! Some messages have several tags, because a release added a field with a new tag. The encoder picks the tag from the
//! fields, so that a message which does not use the field keeps its older bytes.
//!
//! A context has the dots that a write supersedes. Its *heritage* is what the write inherits from those siblings, and
//! is encoded separately, after a flag that announces it.

use coterie_base::{
    Actor, Boot, Dot, Mono, NodeName, RecordHash, RequestId, RoundNumber, Stamp, Wall,
};

use super::fields::{
    decode_key, decode_records, decode_sealed, encode_records, encode_sealed, encode_time, list,
    option, tag_with_time, time_if,
};
use super::heartbeat::Heartbeat;
use super::list::ListAnswer;
use super::register::{FIRST_TAG, RegisterMessage, TIMED_SESSION_TAG};
use super::relay::GcBatch;
use super::scan::{
    ProbeAnswer, ProbeRequest, decode_filter, decode_range, encode_filter, encode_range,
};
use super::sessions::{OpenSessions, Sessions};
use super::{
    CallId, ForwardAnswer, ForwardRequest, Known, Offer, OfferAnswer, OpenSession, PartialRecord,
    PartialSibling, PeerMessage, RangeRequest, ReadAnswer, ReadRequest, Refusal, RoundMessage,
    ScanAnswer, ScanRequest, SearchAnswer, SearchAsk, Session, SyncAnswer, WriteAnswer,
    WriteRequest, sync,
};
use crate::allowance::{Allowance, Oversized};
use crate::codec::{DecodeError, Reader, TWO_FLAGS, Write, decode_listed, encode_listed};
use crate::model::{
    Consistency, ContextError, Failure, Outcome, Put, QuorumKind, Reason, Receipt, ScanFilter,
    Seen, Sibling, TimeRange, VersionVector,
};
use crate::ring::zones::{MinZones, ZoneShortage};

pub(super) fn encode_data(message: &PeerMessage, out: &mut impl Write) {
    match message {
        PeerMessage::Read(read) => encode_read(read, out),
        PeerMessage::ReadReply { call, round, answer, time } => {
            tag_with_time([2, 49], *time, out);
            out.put_u64_le(call.0);
            out.varint(round.0);
            encode_read_answer(answer, out);
        }
        PeerMessage::Write(write) => {
            out.put_u8(3);
            encode_write(write, out);
        }
        PeerMessage::Offer(offer) => encode_offer(offer, out),
        PeerMessage::OfferReply { call, answer } => encode_offer_reply(*call, answer, out),
        PeerMessage::WriteReply { call, answer } => {
            encode_write_answer(*answer, begin_call(4, *call, out));
        }
        PeerMessage::OpenSession(open) => {
            out.put_u8(5);
            out.put_u64_le(open.boot.0);
        }
        PeerMessage::Session { session, time } => encode_session(*session, *time, out),
        PeerMessage::OpenSessions(open) => open.encode(out),
        PeerMessage::Sessions(sessions) => sessions.encode(out),
        PeerMessage::Forward(forward) => encode_forward(forward, out),
        PeerMessage::ForwardReply { call, answer } => encode_forward_reply(*call, answer, out),
        PeerMessage::Scan(scan) => encode_scan(scan, out),
        PeerMessage::ScanReply { call, answer } => {
            encode_scan_answer(answer, begin_call(10, *call, out));
        }
        PeerMessage::Oversized { call, size } => begin_call(44, *call, out).put_u32_le(size.0),
        PeerMessage::Sync { call, ask } => sync::encode_ask(ask, begin_call(11, *call, out)),
        PeerMessage::SyncReply { call, answer } => {
            let tag = if matches!(answer, SyncAnswer::Deferred) { 55 } else { 12 };
            sync::encode_answer(answer, begin_call(tag, *call, out));
        }
        PeerMessage::Search { call, ask } => ask.encode(begin_call(51, *call, out)),
        PeerMessage::SearchReply { call, answer } => answer.encode(begin_call(52, *call, out)),
        PeerMessage::Round(round) => {
            out.put_u8(13);
            round.encode(out);
        }
        PeerMessage::GcBatch(batch) => batch.encode(out),
        PeerMessage::Range(request) => request.encode(out),
        PeerMessage::Probe { call, request } => request.encode(begin_call(21, *call, out)),
        PeerMessage::ProbeReply { call, answer } => answer.encode(begin_call(22, *call, out)),
        PeerMessage::List { call, scan } => encode_range(scan, begin_call(56, *call, out)),
        PeerMessage::ListReply { call, answer } => answer.encode(begin_call(57, *call, out)),
        PeerMessage::Heartbeat(message) => message.encode(out),
        PeerMessage::Register(message) => message.encode(out),
    }
}

pub(super) fn decode_data(tag: u8, r: &mut Reader) -> Result<PeerMessage, DecodeError> {
    Ok(match tag {
        1 | 32 => PeerMessage::Read(decode_read(tag, Allowance::UNLIMITED, r)?),
        2 | 49 => {
            let (time, call) = (time_if(tag == 49, r)?, decode_call(r)?);
            let (round, answer) = (RoundNumber(r.varint()?), decode_read_answer(r)?);
            PeerMessage::ReadReply { call, round, answer, time }
        }
        3 => PeerMessage::Write(decode_write(r)?),
        4 => PeerMessage::WriteReply { call: decode_call(r)?, answer: decode_write_answer(r)? },
        5 => PeerMessage::OpenSession(OpenSession { boot: Boot(r.u64()?) }),
        6 | TIMED_SESSION_TAG => PeerMessage::Session {
            session: Session { boot: Boot(r.u64()?), nonce: r.u64()?, now: Mono(r.u64()?) },
            time: time_if(tag == TIMED_SESSION_TAG, r)?,
        },
        7 | 45 => PeerMessage::Forward(Box::new(decode_forward(tag, Allowance::UNLIMITED, r)?)),
        8 => PeerMessage::ForwardReply { call: decode_call(r)?, answer: decode_forward_answer(r)? },
        9 | 20 => PeerMessage::Scan(decode_scan(tag, r)?),
        10 => PeerMessage::ScanReply { call: decode_call(r)?, answer: decode_scan_answer(r)? },
        11 => PeerMessage::Sync { call: decode_call(r)?, ask: sync::decode_ask(r)? },
        12 => PeerMessage::SyncReply { call: decode_call(r)?, answer: sync::decode_answer(r)? },
        13 => PeerMessage::Round(RoundMessage::decode(r)?),
        GcBatch::TAG => PeerMessage::GcBatch(GcBatch::decode(r)?),
        RangeRequest::TAG => PeerMessage::Range(Box::new(RangeRequest::decode(r)?)),
        21 => PeerMessage::Probe { call: decode_call(r)?, request: ProbeRequest::decode(r)? },
        22 => PeerMessage::ProbeReply { call: decode_call(r)?, answer: ProbeAnswer::decode(r)? },
        Heartbeat::TAG | Heartbeat::GOSSIP_TAG => {
            PeerMessage::Heartbeat(Heartbeat::decode(tag, r)?)
        }
        OpenSessions::TAG => PeerMessage::OpenSessions(OpenSessions::decode(r)?),
        Sessions::TAG => PeerMessage::Sessions(Box::new(Sessions::decode(r)?)),
        43 => decode_limited(r)?,
        44 => PeerMessage::Oversized { call: decode_call(r)?, size: Oversized(r.u32()?) },
        46 => PeerMessage::ForwardReply { call: decode_call(r)?, answer: decode_zone_failure(r)? },
        47 | 50 => PeerMessage::Offer(Box::new(Offer {
            ttl_start: (tag == 50).then(|| r.u64().map(Wall)).transpose()?,
            write: decode_write(r)?,
            base: decode_sealed(r)?,
        })),
        48 => PeerMessage::OfferReply { call: decode_call(r)?, answer: decode_offer_answer(r)? },
        51 => PeerMessage::Search { call: decode_call(r)?, ask: SearchAsk::decode(r)? },
        52 => PeerMessage::SearchReply { call: decode_call(r)?, answer: SearchAnswer::decode(r)? },
        55 => PeerMessage::SyncReply { call: decode_call(r)?, answer: SyncAnswer::Deferred },
        56 => PeerMessage::List { call: decode_call(r)?, scan: Box::new(decode_range(r)?) },
        57 => PeerMessage::ListReply {
            call: decode_call(r)?,
            answer: Box::new(ListAnswer::decode(r)?),
        },
        FIRST_TAG.. => PeerMessage::Register(RegisterMessage::decode(tag, r)?),
        _ => return Err(DecodeError::Malformed("message")),
    })
}

fn begin_call<W: Write>(tag: u8, call: CallId, out: &mut W) -> &mut W {
    out.put_u8(tag);
    out.put_u64_le(call.0);
    out
}

fn decode_call(r: &mut Reader) -> Result<CallId, DecodeError> {
    r.u64().map(CallId)
}

/// An allowance precedes the tag of its request, unless it is unlimited.
fn encode_allowance(allowance: Allowance, out: &mut impl Write) {
    if allowance != Allowance::UNLIMITED {
        out.put_u8(43);
        out.put_u32_le(allowance.0);
    }
}

/// Reads an allowance, and the request that it precedes.
fn decode_limited(r: &mut Reader) -> Result<PeerMessage, DecodeError> {
    let (allowance, tag) = (Allowance(r.u32()?), r.u8()?);
    Ok(match tag {
        1 => PeerMessage::Read(decode_read(tag, allowance, r)?),
        7 | 45 => PeerMessage::Forward(Box::new(decode_forward(tag, allowance, r)?)),
        _ => return Err(DecodeError::Malformed("limited message")),
    })
}

fn encode_session(session: Session, time: Option<TimeRange>, out: &mut impl Write) {
    out.put_u8(if time.is_some() { TIMED_SESSION_TAG } else { 6 });
    out.put_u64_le(session.boot.0);
    out.put_u64_le(session.nonce);
    out.put_u64_le(session.now.0);
    if let Some(time) = time {
        encode_time(time, out);
    }
}

fn encode_read(read: &ReadRequest, out: &mut impl Write) {
    encode_allowance(read.allowance, out);
    begin_call(if read.as_digest { 32 } else { 1 }, read.call, out);
    out.bytes(read.key.bytes());
    encode_name(read.hint_for.as_ref(), out);
    out.bool(read.known.is_some());
    if let Some(known) = &read.known {
        out.put_u128_le(known.hash.0);
        out.varint(known.dots.len() as u64);
        for dot in &known.dots {
            encode_dot(*dot, out);
        }
    }
}

fn decode_read(tag: u8, allowance: Allowance, r: &mut Reader) -> Result<ReadRequest, DecodeError> {
    Ok(ReadRequest {
        call: decode_call(r)?,
        key: decode_key(r)?,
        hint_for: option(r, decode_name)?,
        known: option(r, |r| {
            let hash = RecordHash(r.u128()?);
            Ok(Known { hash, dots: list(r, 16, decode_dot)? })
        })?,
        as_digest: tag == 32,
        allowance,
    })
}

fn encode_write(write: &WriteRequest, out: &mut impl Write) {
    out.put_u64_le(write.call.0);
    out.bytes(write.key.bytes());
    encode_name(write.hint_for.as_ref(), out);
    out.varint(write.round.0);
    out.bool(write.from_hint);
    encode_sealed(&write.record, out);
}

fn decode_write(r: &mut Reader) -> Result<WriteRequest, DecodeError> {
    Ok(WriteRequest {
        call: decode_call(r)?,
        key: decode_key(r)?,
        hint_for: option(r, decode_name)?,
        round: RoundNumber(r.varint()?),
        from_hint: r.bool()?,
        record: decode_sealed(r)?,
    })
}

fn encode_offer(offer: &Offer, out: &mut impl Write) {
    out.put_u8(if offer.ttl_start.is_some() { 50 } else { 47 });
    offer.ttl_start.iter().for_each(|start| out.put_u64_le(start.0));
    encode_write(&offer.write, out);
    encode_sealed(&offer.base, out);
}

fn encode_offer_reply(call: CallId, answer: &OfferAnswer, out: &mut impl Write) {
    out.put_u8(48);
    out.put_u64_le(call.0);
    match answer {
        OfferAnswer::Matched => out.put_u8(0),
        OfferAnswer::Declined => out.put_u8(1),
        OfferAnswer::Refused(digest, round) => {
            out.put_u8(2);
            encode_sealed(digest, out);
            out.varint(round.0);
        }
    }
}

fn decode_offer_answer(r: &mut Reader) -> Result<OfferAnswer, DecodeError> {
    Ok(match r.u8()? {
        0 => OfferAnswer::Matched,
        1 => OfferAnswer::Declined,
        2 => OfferAnswer::Refused(decode_sealed(r)?, RoundNumber(r.varint()?)),
        _ => return Err(DecodeError::Malformed("answer to an offer")),
    })
}

fn encode_write_answer(answer: WriteAnswer, out: &mut impl Write) {
    match answer {
        WriteAnswer::Stored(hash) => {
            out.put_u8(0);
            out.put_u128_le(hash.0);
        }
        WriteAnswer::Refused(refusal) => out.put_u8(refusal.code()),
    }
}

fn decode_write_answer(r: &mut Reader) -> Result<WriteAnswer, DecodeError> {
    Ok(match r.u8()? {
        0 => WriteAnswer::Stored(RecordHash(r.u128()?)),
        code => WriteAnswer::Refused(Refusal::from_code(code)?),
    })
}

fn encode_forward_reply(call: CallId, answer: &ForwardAnswer, out: &mut impl Write) {
    if let ForwardAnswer::Ended(Outcome::Failed(failure)) = answer
        && let Some(shortage) = failure.zone_shortage
    {
        begin_call(46, call, out);
        out.bool(shortage == ZoneShortage::Layout);
        return encode_failure(failure, out);
    }
    begin_call(8, call, out);
    match answer {
        ForwardAnswer::NotBegun => out.put_u8(0),
        ForwardAnswer::NoSession => out.put_u8(1),
        ForwardAnswer::Ended(Outcome::Written(receipt)) => {
            out.put_u8(if receipt.unchecked { 4 } else { 2 });
            encode_receipt(receipt, out);
        }
        ForwardAnswer::Ended(Outcome::Failed(failure)) => {
            out.put_u8(3);
            encode_failure(failure, out);
        }
        ForwardAnswer::TooLate => out.put_u8(5),
        ForwardAnswer::Ended(Outcome::Read(_)) => unreachable!("only writes are passed"),
    }
}

fn decode_forward_answer(r: &mut Reader) -> Result<ForwardAnswer, DecodeError> {
    Ok(match r.u8()? {
        0 => ForwardAnswer::NotBegun,
        1 => ForwardAnswer::NoSession,
        code @ (2 | 4) => ForwardAnswer::Ended(Outcome::Written(decode_receipt(code == 4, r)?)),
        3 => ForwardAnswer::Ended(Outcome::Failed(decode_failure(None, r)?)),
        5 => ForwardAnswer::TooLate,
        _ => return Err(DecodeError::Malformed("answer to a passed request")),
    })
}

fn decode_zone_failure(r: &mut Reader) -> Result<ForwardAnswer, DecodeError> {
    let shortage = if r.bool()? { ZoneShortage::Layout } else { ZoneShortage::Unreachable };
    Ok(ForwardAnswer::Ended(Outcome::Failed(decode_failure(Some(shortage), r)?)))
}

fn encode_scan(scan: &ScanRequest, out: &mut impl Write) {
    let has_filter = scan.filter != ScanFilter::default();
    begin_call(if has_filter { 20 } else { 9 }, scan.call, out);
    out.bytes(&scan.after);
    out.put_u32_le(scan.bytes_max);
    if has_filter {
        encode_filter(&scan.filter, out);
    }
}

fn decode_scan(tag: u8, r: &mut Reader) -> Result<ScanRequest, DecodeError> {
    Ok(ScanRequest {
        call: decode_call(r)?,
        after: r.bytes()?,
        bytes_max: r.u32()?,
        filter: if tag == 20 { decode_filter(r)? } else { ScanFilter::default() },
    })
}

fn encode_scan_answer(answer: &ScanAnswer, out: &mut impl Write) {
    match answer {
        ScanAnswer::NotMine => out.put_u8(0),
        ScanAnswer::Page { entries, done, round } => {
            out.put_u8(1);
            out.varint(round.0);
            encode_records(entries, out);
            out.bool(*done);
        }
    }
}

fn decode_scan_answer(r: &mut Reader) -> Result<ScanAnswer, DecodeError> {
    Ok(match r.u8()? {
        0 => ScanAnswer::NotMine,
        1 => ScanAnswer::Page {
            round: RoundNumber(r.varint()?),
            entries: decode_records(r)?,
            done: r.bool()?,
        },
        _ => return Err(DecodeError::Malformed("page")),
    })
}

fn encode_read_answer(answer: &ReadAnswer, out: &mut impl Write) {
    match answer {
        ReadAnswer::Equal => out.put_u8(0),
        ReadAnswer::Absent => out.put_u8(1),
        ReadAnswer::NoHint => out.put_u8(2),
        ReadAnswer::NotMine => out.put_u8(3),
        ReadAnswer::Rebuilding => out.put_u8(4),
        ReadAnswer::Record(record) => {
            out.put_u8(5);
            encode_sealed(record, out);
        }
        ReadAnswer::Digest(digest) => {
            out.put_u8(7);
            encode_sealed(digest, out);
        }
        ReadAnswer::Partial(partial) => {
            out.put_u8(6);
            out.put_u32_le(partial.crc);
            partial.seen.encode(out);
            out.varint(partial.siblings.len() as u64);
            for sibling in &partial.siblings {
                match sibling {
                    PartialSibling::Known(dot) => {
                        out.put_u8(0);
                        encode_dot(*dot, out);
                    }
                    PartialSibling::Whole(sibling) => {
                        out.put_u8(1);
                        sibling.encode(out);
                    }
                }
            }
        }
    }
}

fn decode_read_answer(r: &mut Reader) -> Result<ReadAnswer, DecodeError> {
    Ok(match r.u8()? {
        0 => ReadAnswer::Equal,
        1 => ReadAnswer::Absent,
        2 => ReadAnswer::NoHint,
        3 => ReadAnswer::NotMine,
        4 => ReadAnswer::Rebuilding,
        5 => ReadAnswer::Record(decode_sealed(r)?),
        6 => ReadAnswer::Partial(PartialRecord {
            crc: r.u32()?,
            seen: VersionVector::decode(r)?,
            siblings: list(r, 17, |r| match r.u8()? {
                0 => Ok(PartialSibling::Known(decode_dot(r)?)),
                1 => Ok(PartialSibling::Whole(Sibling::decode(r)?)),
                _ => Err(DecodeError::Malformed("sibling")),
            })?,
        }),
        7 => ReadAnswer::Digest(decode_sealed(r)?),
        _ => return Err(DecodeError::Malformed("answer to a read")),
    })
}

const QUORUMS: [QuorumKind; 3] = [QuorumKind::Sloppy, QuorumKind::Strict, QuorumKind::Replicas];

fn encode_forward(forward: &ForwardRequest, out: &mut impl Write) {
    encode_allowance(forward.allowance, out);
    let tag = match forward.min_zones {
        MinZones::One => 7,
        MinZones::Two => 45,
    };
    begin_call(tag, forward.call, out);
    out.put_u64_le(forward.session);
    out.put_u64_le(forward.sequence);
    out.put_u64_le(forward.deadline.0);
    out.bytes(forward.key.bytes());
    out.put_u8(match forward.consistency {
        Consistency::One => 1,
        Consistency::Quorum => 2,
        Consistency::All => 3,
    });
    encode_listed(&QUORUMS, forward.quorum, out);
    encode_listed(&TWO_FLAGS, (forward.again, forward.start_by.is_some()), out);
    if let Some(start_by) = forward.start_by {
        out.put_u64_le(start_by.0);
    }
    let put = &forward.put;
    out.bool(put.value.is_some());
    if let Some(value) = &put.value {
        out.bytes(value);
    }
    encode_put_options(put, out);
    let has_heritage = put.context.as_ref().is_some_and(Seen::has_heritage);
    encode_listed(&TWO_FLAGS, (put.context.is_some(), has_heritage), out);
    if let Some(context) = &put.context {
        context.encode(out);
        context.encode_heritage(out);
    }
    out.bool(put.request.is_some());
    if let Some(request) = &put.request {
        out.put_slice(&request.0);
    }
}

fn decode_forward(
    tag: u8,
    allowance: Allowance,
    r: &mut Reader,
) -> Result<ForwardRequest, DecodeError> {
    let (call, session, sequence) = (decode_call(r)?, r.u64()?, r.u64()?);
    let (deadline, key) = (Mono(r.u64()?), decode_key(r)?);
    let consistency = match r.u8()? {
        1 => Consistency::One,
        2 => Consistency::Quorum,
        3 => Consistency::All,
        _ => return Err(DecodeError::Malformed("consistency")),
    };
    let quorum = decode_listed(&QUORUMS, r)?;
    let (again, has_start_by) = decode_listed(&TWO_FLAGS, r)?;
    Ok(ForwardRequest {
        call,
        session,
        sequence,
        deadline,
        key,
        consistency,
        quorum,
        min_zones: if tag == 45 { MinZones::Two } else { MinZones::One },
        allowance,
        again,
        start_by: if has_start_by { Some(Mono(r.u64()?)) } else { None },
        put: decode_put(r)?,
    })
}

/// The bits of a write's options. Each of the first two announces a number. All but the first need feature level 9.
const HAS_TTL: u8 = 1;
const HAS_EXPIRY: u8 = 2;
const KEEPS_TTL: u8 = 4;
const DROPS_TTL: u8 = 8;
const YIELDS: u8 = 16;
const COPIES_SIBLING: u8 = 32;

fn put_flags(put: &Put) -> u8 {
    u8::from(put.ttl_ms.is_some()) * HAS_TTL
        + u8::from(put.expiry.is_some()) * HAS_EXPIRY
        + put.keep_ttl.map_or(0, |keeps| if keeps { KEEPS_TTL } else { DROPS_TTL })
        + u8::from(put.yields) * YIELDS
        + u8::from(put.copies_sibling) * COPIES_SIBLING
}

fn encode_put_options(put: &Put, out: &mut impl Write) {
    out.put_u8(put_flags(put));
    put.ttl_ms.into_iter().chain(put.expiry.map(|it| it.0)).for_each(|it| out.put_u64_le(it));
}

fn decode_put(r: &mut Reader) -> Result<Put, DecodeError> {
    let (value, flags) = (option(r, Reader::bytes)?, r.u8()?);
    let has = |flag: u8| flags & flag != 0;
    let put = Put {
        value,
        ttl_ms: has(HAS_TTL).then(|| r.u64()).transpose()?,
        expiry: has(HAS_EXPIRY).then(|| r.u64().map(Wall)).transpose()?,
        keep_ttl: has(KEEPS_TTL | DROPS_TTL).then_some(has(KEEPS_TTL)),
        yields: has(YIELDS),
        copies_sibling: has(COPIES_SIBLING),
        context: decode_context(r)?,
        request: option(r, |r| Ok(RequestId(r.u128()?.to_le_bytes())))?,
        // The request has it, on the receiver's clock.
        start_by: None,
    };
    // Encoding the flags again rejects unknown bits, and `KEEPS_TTL` together with `DROPS_TTL`.
    if put_flags(&put) == flags { Ok(put) } else { Err(DecodeError::Malformed("write options")) }
}

fn decode_context(r: &mut Reader) -> Result<Option<Seen>, DecodeError> {
    match decode_listed(&TWO_FLAGS, r)? {
        (true, has_heritage) => {
            Seen::decode_heritage(VersionVector::decode(r)?, has_heritage, r).map(Some)
        }
        (false, false) => Ok(None),
        (false, true) => Err(DecodeError::Malformed("cutoffs")),
    }
}

fn encode_receipt(receipt: &Receipt, out: &mut impl Write) {
    encode_dot(receipt.dot, out);
    receipt.seen.encode(out);
    encode_listed(&TWO_FLAGS, (receipt.partial, receipt.seen.has_heritage()), out);
    receipt.seen.encode_heritage(out);
    encode_names(&receipt.homes, out);
    encode_names(&receipt.hints, out);
    out.put_u32_le(receipt.placement);
}

fn decode_receipt(unchecked: bool, r: &mut Reader) -> Result<Receipt, DecodeError> {
    let (dot, dots) = (decode_dot(r)?, VersionVector::decode(r)?);
    let (partial, has_heritage) = decode_listed(&TWO_FLAGS, r)?;
    Ok(Receipt {
        dot,
        seen: Seen::decode_heritage(dots, has_heritage, r)?,
        partial,
        homes: list(r, 2, decode_name)?,
        hints: list(r, 2, decode_name)?,
        placement: r.u32()?,
        unchecked,
    })
}

/// The reasons that a coordinator can give for a write, in the order of their codes.
const REASONS: [Reason; 14] = [
    Reason::NotBootstrapped,
    Reason::QuorumNotReached,
    Reason::CoordinatorSilent,
    Reason::Context(ContextError::Ahead),
    Reason::RequestIdReused,
    Reason::TooManySiblings,
    Reason::RecordTooLarge,
    Reason::StoreRefused,
    Reason::Overloaded,
    Reason::ShuttingDown,
    Reason::NotConfirmed,
    Reason::HintsFull,
    Reason::NotMember,
    Reason::RoundsUnknown,
];

/// Only a write with [`QuorumKind::Replicas`] gets `sloppy_would_work`, so its sender can read that.
fn encode_failure(failure: &Failure, out: &mut impl Write) {
    let code = REASONS.iter().position(|reason| *reason == failure.reason);
    // Every reason without a code is sent as `ContextError::Ahead`, but none should get here. Other context errors are
    // found before a request is forwarded, and `OutOfTime` travels as `ForwardAnswer::TooLate`.
    out.varint(code.unwrap_or(3) as u64);
    out.put_u32_le(failure.needed);
    encode_names(&failure.reached, out);
    encode_names(&failure.missing, out);
    encode_listed(&TWO_FLAGS, (failure.maybe_applied, failure.sloppy_would_work), out);
}

fn decode_failure(
    zone_shortage: Option<ZoneShortage>,
    r: &mut Reader,
) -> Result<Failure, DecodeError> {
    let code = usize::try_from(r.varint()?).unwrap_or(usize::MAX);
    let reason = *REASONS.get(code).ok_or(DecodeError::Malformed("reason"))?;
    let (needed, reached, missing) = (r.u32()?, list(r, 2, decode_name)?, list(r, 2, decode_name)?);
    let (maybe_applied, sloppy_would_work) = decode_listed(&TWO_FLAGS, r)?;
    Ok(Failure {
        reason,
        needed,
        reached,
        missing,
        maybe_applied,
        sloppy_would_work,
        zone_shortage,
    })
}

fn encode_dot(dot: Dot, out: &mut impl Write) {
    out.put_u64_le(dot.actor.0);
    out.put_u64_le(dot.stamp.0);
}

fn decode_dot(r: &mut Reader) -> Result<Dot, DecodeError> {
    Ok(Dot::new(Actor(r.u64()?), Stamp(r.u64()?)))
}

fn encode_name(name: Option<&NodeName>, out: &mut impl Write) {
    out.bool(name.is_some());
    if let Some(name) = name {
        out.bytes(name.as_str().as_bytes());
    }
}

fn encode_names(names: &[NodeName], out: &mut impl Write) {
    out.varint(names.len() as u64);
    names.iter().for_each(|name| out.bytes(name.as_str().as_bytes()));
}

fn decode_name(r: &mut Reader) -> Result<NodeName, DecodeError> {
    NodeName::new(&r.text()?).map_err(|_| DecodeError::Malformed("name"))
}

impl Refusal {
    const ALL: [Self; 5] =
        [Self::NotMine, Self::HintsFull, Self::PlacementOld, Self::Store, Self::RoundOver];

    fn code(self) -> u8 {
        match self {
            Self::NotMine => 1,
            Self::HintsFull => 2,
            Self::PlacementOld => 3,
            Self::Store => 4,
            Self::RoundOver => 5,
        }
    }

    fn from_code(code: u8) -> Result<Self, DecodeError> {
        let found = Self::ALL.into_iter().find(|refusal| refusal.code() == code);
        found.ok_or(DecodeError::Malformed("refusal"))
    }
}
