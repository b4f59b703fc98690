//! Converts requests to operations, and outcomes to responses.

use std::fmt::Write as _;

use bytes::Bytes;
use tonic::Status;

use crate::base::types::{ClusterId, Key};
use crate::ports::error;
use crate::ports::node::Reply;
use crate::ports::request::Fields;
use crate::proto;
use crate::protocol::model::context::Context;
use crate::protocol::model::op::{
    Action, Failure, Op, Outcome, Put, Reason, Receipt, VisibleSibling,
};
use crate::protocol::model::record::VersionVector;

/// Enough for a dot as text.
const DOT_BYTES: usize = 48;

/// What is needed to answer for an op that has been handed over.
pub(super) struct Answering {
    key: Key,
    /// Without its value: what tells whether a retry is safe.
    action: Action,
}

/// A write as a client sent it; no value: a delete.
pub(super) struct PutParts {
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
    pub(super) ttl_ms: u64,
    pub(super) request_id: Bytes,
    pub(super) context: Bytes,
}

impl Answering {
    pub(super) fn of(op: &Op) -> Self {
        let action = match &op.action {
            Action::Get => Action::Get,
            Action::Put(put) => {
                Action::Put(Put { value: None, ttl_ms: None, context: None, request: put.request })
            }
        };
        Self { key: op.key.clone(), action }
    }
}

pub(super) fn get(key: Bytes, consistency: i32, strict: bool) -> Result<Op, Status> {
    let mut fields = Fields::default();
    let parsed = (fields.key(key), fields.consistency(consistency));
    let (Some(key), Some(consistency)) = parsed else { return Err(fields.into_status()) };
    Ok(Op { key, consistency, strict, sloppy: false, action: Action::Get })
}

/// The op of a write, with its consistency and whether it is strict. Its context is looked at only once everything else is valid, for that needs
/// the cluster.
pub(super) fn put(
    mut fields: Fields,
    parts: PutParts,
    (consistency, strict): (i32, bool),
    value_bytes_max: usize,
    cluster: impl FnOnce() -> Result<ClusterId, Status>,
) -> Result<Op, Status> {
    let key = fields.key(parts.key);
    let value = match parts.value {
        Some(value) => fields.value(value, value_bytes_max).map(Some),
        None => Some(None),
    };
    let consistency = fields.consistency(consistency);
    let (ttl_ms, request) = (fields.ttl(parts.ttl_ms), fields.request_id(&parts.request_id));
    let (Some(key), Some(value), Some(consistency), Some(ttl_ms), Some(request), false) =
        (key, value, consistency, ttl_ms, request, fields.any_refused())
    else {
        return Err(fields.into_status());
    };
    let context = context(parts.context, cluster()?, &key)?;
    Ok(Op {
        key,
        consistency,
        strict,
        sloppy: false,
        action: Action::Put(Put { value, ttl_ms, context, request }),
    })
}

fn context(bytes: Bytes, cluster: ClusterId, key: &Key) -> Result<Option<VersionVector>, Status> {
    if bytes.is_empty() {
        return Ok(None);
    }
    if bytes == proto::EMPTY_CONTEXT {
        return Ok(Some(VersionVector::default()));
    }
    let refused = |error| error::failed(&Failure::before(Reason::Context(error)), &Action::Get);
    Context::decode(bytes, cluster, key).map(|context| Some(context.seen)).map_err(refused)
}

/// What a client is shown of a read: the last writer's value, and the others if it wants them.
pub(super) fn shown(
    outcome: Outcome,
    cluster: ClusterId,
    asked: &Answering,
    all: bool,
) -> Result<proto::GetResponse, Status> {
    let read = match outcome {
        Outcome::Read(read) => read,
        Outcome::Failed(failure) => return Err(error::failed(&failure, &asked.action)),
        Outcome::Written(_) => return Err(error::defect("a read produced the result of a write")),
    };
    let sibling = |sibling: &VisibleSibling| proto::Sibling {
        value: sibling.value.clone(),
        written_ms: sibling.dot.stamp.wall().0,
        expires_ms: sibling.expiry.map_or(0, |expiry| expiry.0),
    };
    let last = read.visible.last();
    let others = read.visible.len().saturating_sub(1);
    Ok(proto::GetResponse {
        found: last.is_some(),
        value: last.map(|last| last.value.clone()).unwrap_or_default(),
        context: read.context(cluster, &asked.key, all).encode(),
        siblings: u32::try_from(others).unwrap_or(u32::MAX),
        expires_ms: last.and_then(|last| last.expiry).map_or(0, |expiry| expiry.0),
        all: if all { read.visible.iter().rev().map(sibling).collect() } else { vec![] },
    })
}

/// The context and the receipt of a write.
pub(super) fn written(
    reply: Reply,
    cluster: ClusterId,
    asked: &Answering,
) -> Result<(Bytes, proto::Receipt), Status> {
    match reply.outcome {
        Outcome::Written(written) => {
            Ok((written.context(cluster, &asked.key).encode(), receipt(written)))
        }
        Outcome::Failed(failure) => Err(match reply.zone_shortage {
            Some(why) => error::lacks_zones(why, &failure, &asked.action),
            None => error::failed(&failure, &asked.action),
        }),
        Outcome::Read(_) => Err(error::defect("a write produced the result of a read")),
    }
}

fn receipt(receipt: Receipt) -> proto::Receipt {
    let mut dot = String::with_capacity(DOT_BYTES);
    write!(dot, "{:?}", receipt.dot).expect("a string takes any write");
    proto::Receipt {
        dot,
        homes: receipt.homes.into_iter().map(String::from).collect(),
        hints: receipt.hints.into_iter().map(String::from).collect(),
        placement: receipt.placement,
    }
}
