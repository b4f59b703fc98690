//! The encodings of operations on registers, and of the listings of queries.
//!
//! Operations and writes share one range of tags, because a write is encoded under its own tag alone. In a transaction,
//! `GET` marks a step without a write. A `Hold` is the part of a query that asks for a snapshot.

use super::fields::{decode_register_key, list, option};
use super::scan::decode_direction;
use crate::codec::{DecodeError, Reader, Write, decode_listed, encode_listed};
use crate::model::register::{
    Ballot, Condition, Form, Hold, Listing, Operation, Program, Query, RangeAction, RangeStep,
    Ranges, RegisterKey, SnapshotId, SortRange, Transaction, TransactionBody, TransactionStep,
};
use crate::model::{Direction, register};

const GET: u8 = 0;
const PROGRAM: u8 = 6;
const STEPS: u8 = 7;
const PROGRAM_ON_KEYS: u8 = 8;
const QUERY: u8 = 9;
const QUERY_OF_FORM: u8 = 10;
const STEPS_WITH_RANGES: u8 = 11;
const FILL: u8 = 12;
const QUERY_WITH_HOLD: u8 = 13;

/// The request's key precedes the operation, so a transaction leaves out its first key.
pub(super) fn encode_operation(operation: &Operation, out: &mut impl Write) {
    match operation {
        Operation::Get => out.put_u8(GET),
        Operation::Watch { version, micros } => {
            out.put_u8(1);
            out.put_u64_le(*version);
            out.varint(*micros);
        }
        Operation::Write(write, condition) => {
            encode_write(write, out);
            encode_condition(condition.as_ref(), out);
        }
        Operation::Run(program) => {
            out.put_u8(PROGRAM);
            encode_program(program, out);
        }
        Operation::Fence(ballot) => {
            out.put_u8(15);
            out.put_u32_le(ballot.0);
        }
        Operation::Transact(transaction) => encode_transaction(transaction, out),
        Operation::Query(query) => {
            if let Some(Hold { id, keys, page_items }) = &query.hold {
                out.put_u8(QUERY_WITH_HOLD);
                out.bool(id.is_some());
                id.iter().for_each(|id| id.encode(out));
                [&keys.start, &keys.end].into_iter().for_each(|bound| out.bytes(bound));
                out.put_u32_le(*page_items);
                encode_listed(&Form::HELD, query.form, out);
            } else if query.form == Form::Basic {
                out.put_u8(QUERY);
            } else {
                out.put_u8(QUERY_OF_FORM);
                encode_listed(&Form::ALL, query.form, out);
            }
            encode_bounds(&query.start, query.end.as_deref(), out);
            out.bool(query.direction == Direction::Backward);
            out.put_u32_le(query.limit);
            out.bool(query.keys_only);
        }
    }
}

pub(super) fn decode_operation(
    key: &RegisterKey,
    tag: u8,
    r: &mut Reader,
) -> Result<Operation, DecodeError> {
    Ok(match tag {
        GET => Operation::Get,
        1 => Operation::Watch { version: r.u64()?, micros: r.varint()? },
        PROGRAM => Operation::Run(decode_program(r)?),
        STEPS | PROGRAM_ON_KEYS => Operation::Transact(Box::new(decode_transaction(key, tag, r)?)),
        STEPS_WITH_RANGES => Operation::Transact(Box::new(decode_with_ranges(key, r)?)),
        QUERY | QUERY_OF_FORM | QUERY_WITH_HOLD => Operation::Query(decode_query(tag, r)?.into()),
        15 => Operation::Fence(Ballot(r.u32()?)),
        _ => Operation::Write(decode_write(tag, r)?, decode_condition(r)?),
    })
}

pub(super) fn encode_ttl(ttl_ms: Option<u64>, out: &mut impl Write) {
    out.bool(ttl_ms.is_some());
    ttl_ms.into_iter().for_each(|ttl_ms| out.varint(ttl_ms));
}

pub(super) fn decode_ttl(r: &mut Reader) -> Result<Option<u64>, DecodeError> {
    option(r, Reader::varint)
}

pub(super) fn encode_listing(listing: &Listing, out: &mut impl Write) {
    encode_keys(&listing.keys, out);
    out.bool(listing.is_complete);
}

pub(super) fn decode_listing(r: &mut Reader) -> Result<Listing, DecodeError> {
    let keys = list(r, 2, decode_register_key)?;
    let listing = Listing { keys, is_complete: r.bool()?, copies: Vec::new() };
    let is_valid = listing.is_complete || !listing.keys.is_empty();
    is_valid.then_some(listing).ok_or(DecodeError::Malformed("listing"))
}

fn decode_query(tag: u8, r: &mut Reader) -> Result<Query, DecodeError> {
    let (hold, form) = match tag {
        QUERY => (None, Form::Basic),
        QUERY_OF_FORM => (None, decode_listed(&Form::ALL, r)?),
        _ => {
            let (id, keys) = (option(r, SnapshotId::decode)?, r.bytes()?..r.bytes()?);
            let hold = Hold { id, keys, page_items: r.u32()? };
            (Some(hold), decode_listed(&Form::HELD, r)?)
        }
    };
    Ok(Query {
        start: r.bytes()?,
        end: option(r, Reader::bytes)?,
        direction: decode_direction(r)?,
        limit: r.u32()?,
        keys_only: r.bool()?,
        form,
        hold,
    })
}

fn encode_transaction(transaction: &Transaction, out: &mut impl Write) {
    let is_program = matches!(transaction.body(), TransactionBody::Program(_));
    if let Some(ranges) = transaction.ranges() {
        out.put_u8(STEPS_WITH_RANGES);
        out.varint(ranges.steps.len() as u64);
        ranges.steps.iter().for_each(|step| encode_range_step(step, out));
        encode_keys(transaction.keys(), out);
    } else {
        out.put_u8(if is_program { PROGRAM_ON_KEYS } else { STEPS });
        encode_keys(&transaction.keys()[1..], out);
    }
    match transaction.body() {
        TransactionBody::Program(program) => encode_program(program, out),
        TransactionBody::Steps(steps) => {
            for step in steps {
                match &step.write {
                    Some(write) => encode_write(write, out),
                    None => out.put_u8(GET),
                }
                encode_condition(step.condition.as_ref(), out);
            }
        }
    }
}

fn decode_transaction(
    first: &RegisterKey,
    tag: u8,
    r: &mut Reader,
) -> Result<Transaction, DecodeError> {
    let mut keys = list(r, 2, decode_register_key)?;
    keys.insert(0, first.clone());
    let body = if tag == STEPS {
        TransactionBody::Steps(keys.iter().map(|_| decode_step(r)).collect::<Result<_, _>>()?)
    } else {
        TransactionBody::Program(decode_program(r)?)
    };
    Transaction::new(keys, body).ok_or(DecodeError::Malformed("transaction"))
}

fn decode_with_ranges(group: &RegisterKey, r: &mut Reader) -> Result<Transaction, DecodeError> {
    let ranges = Ranges { group: group.clone(), steps: list(r, 3, decode_range_step)? };
    let keys = list(r, 2, decode_register_key)?;
    let steps = keys.iter().map(|_| decode_step(r)).collect::<Result<_, _>>()?;
    Transaction::with_ranges(keys, steps, ranges).ok_or(DecodeError::Malformed("transaction"))
}

fn encode_bounds(start: &[u8], end: Option<&[u8]>, out: &mut impl Write) {
    out.bytes(start);
    out.bool(end.is_some());
    end.into_iter().for_each(|end| out.bytes(end));
}

fn encode_range_step(RangeStep { range, action }: &RangeStep, out: &mut impl Write) {
    encode_bounds(&range.start, range.end.as_deref(), out);
    match action {
        RangeAction::Require(digest) => {
            out.put_u8(0);
            out.put_u128_le(*digest);
        }
        RangeAction::RequireNoOthers => out.put_u8(1),
        RangeAction::Delete => out.put_u8(2),
        RangeAction::Close(owner) | RangeAction::Reopen(owner) => {
            out.put_u8(if *action == RangeAction::Close(*owner) { 3 } else { 4 });
            out.put_u64_le(*owner);
        }
    }
}

fn decode_range_step(r: &mut Reader) -> Result<RangeStep, DecodeError> {
    let range = SortRange { start: r.bytes()?, end: option(r, Reader::bytes)? };
    let action = match r.u8()? {
        0 => RangeAction::Require(r.u128()?),
        1 => RangeAction::RequireNoOthers,
        2 => RangeAction::Delete,
        3 => RangeAction::Close(r.u64()?),
        4 => RangeAction::Reopen(r.u64()?),
        _ => return Err(DecodeError::Malformed("range step")),
    };
    Ok(RangeStep { range, action })
}

fn decode_step(r: &mut Reader) -> Result<TransactionStep, DecodeError> {
    let write = match r.u8()? {
        GET => None,
        tag => Some(decode_write(tag, r)?),
    };
    Ok(TransactionStep { write, condition: decode_condition(r)? })
}

fn encode_keys(keys: &[RegisterKey], out: &mut impl Write) {
    out.varint(keys.len() as u64);
    keys.iter().for_each(|key| out.bytes(key.stored().bytes()));
}

fn encode_program(program: &Program, out: &mut impl Write) {
    out.bool(program.writes);
    out.bytes(&program.code);
}

fn decode_program(r: &mut Reader) -> Result<Program, DecodeError> {
    Ok(Program { writes: r.bool()?, code: r.bytes()? })
}

fn encode_write(write: &register::Write, out: &mut impl Write) {
    match write {
        register::Write::Set { kind, value, ttl_ms, keep_ttl } => {
            out.put_u8(2);
            out.put_u8(*kind);
            out.bytes(value);
            encode_ttl(*ttl_ms, out);
            out.bool(*keep_ttl);
        }
        register::Write::Fill { kind, value, ttl_ms } => {
            out.put_u8(FILL);
            out.put_u8(*kind);
            out.bytes(value);
            encode_ttl(*ttl_ms, out);
        }
        register::Write::Delete => out.put_u8(3),
        register::Write::Increment { delta, ttl_ms } => {
            out.put_u8(4);
            out.put_i64_le(*delta);
            encode_ttl(*ttl_ms, out);
        }
        register::Write::Expire { ttl_ms } => {
            out.put_u8(5);
            encode_ttl(*ttl_ms, out);
        }
    }
}

fn decode_write(tag: u8, r: &mut Reader) -> Result<register::Write, DecodeError> {
    Ok(match tag {
        2 => register::Write::Set {
            kind: r.u8()?,
            value: r.bytes()?,
            ttl_ms: decode_ttl(r)?,
            keep_ttl: r.bool()?,
        },
        FILL => register::Write::Fill { kind: r.u8()?, value: r.bytes()?, ttl_ms: decode_ttl(r)? },
        3 => register::Write::Delete,
        4 => register::Write::Increment { delta: r.u64()?.cast_signed(), ttl_ms: decode_ttl(r)? },
        5 => register::Write::Expire { ttl_ms: decode_ttl(r)? },
        _ => return Err(DecodeError::Malformed("operation")),
    })
}

fn encode_condition(condition: Option<&Condition>, out: &mut impl Write) {
    match condition {
        None => out.put_u8(0),
        Some(Condition::Exists(exists)) => {
            out.put_u8(1);
            out.bool(*exists);
        }
        Some(Condition::Version(version)) => {
            out.put_u8(2);
            out.put_u64_le(*version);
        }
        Some(Condition::Value(value)) => {
            out.put_u8(3);
            out.bytes(value);
        }
        Some(Condition::Within(least, most)) => {
            out.put_u8(4);
            out.put_i64_le(*least);
            out.put_i64_le(*most);
        }
    }
}

fn decode_condition(r: &mut Reader) -> Result<Option<Condition>, DecodeError> {
    Ok(match r.u8()? {
        0 => None,
        1 => Some(Condition::Exists(r.bool()?)),
        2 => Some(Condition::Version(r.u64()?)),
        3 => Some(Condition::Value(r.bytes()?)),
        4 => Some(Condition::Within(r.u64()?.cast_signed(), r.u64()?.cast_signed())),
        _ => return Err(DecodeError::Malformed("condition")),
    })
}
