//! Converts requests to operations, and outcomes to responses.

use std::fmt::Write as _;

use bytes::Bytes;
use coterie_base::{ClusterId, Key, Mono};
use coterie_proto as proto;
use coterie_protocol::model::{
    Action, Consistency, Context, Failure, Op, Outcome, Put, Reason, Receipt, Seen, VisibleSibling,
};
use tonic::Status;

use crate::ports::request::Fields;
use crate::ports::{conflict, error};

/// Enough for a dot as text.
const DOT_BYTES: usize = 48;

/// What the response needs of an operation, which the node consumes.
pub(super) struct Answering {
    key: Key,
    /// Reduced to its kind and request ID, which decide whether a retry is safe.
    action: Action,
}

/// The fields of a request that choose its quorum.
#[derive(Clone, Copy)]
pub(super) struct Level {
    pub(super) consistency: i32,
    pub(super) strict: bool,
    pub(super) sloppy: bool,
}

/// What a read does about siblings.
#[derive(Clone, Copy)]
pub(super) struct Resolution {
    pub(super) all_siblings: bool,
    pub(super) omit_value: bool,
    pub(super) latest: bool,
    /// The size limit of the conflict that is reported if neither `all_siblings` nor `latest` is set.
    pub(super) conflict_bytes_max: usize,
}

/// A write as the client sent it. A delete has no value.
#[derive(Default)]
pub(super) struct PutParts {
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
    pub(super) ttl_ms: u64,
    pub(super) expires_ms: u64,
    pub(super) keep_ttl: Option<bool>,
    pub(super) request_id: Bytes,
    pub(super) context: Bytes,
    /// Whether a concurrent plain write wins over this one, instead of causing a conflict.
    pub(super) yields: bool,
    /// Whether it restores one sibling of a saved key, and so gets higher limits on siblings and record size.
    pub(super) copies_sibling: bool,
    /// The client's deadline for starting the write, on this node's clock.
    pub(super) start_by: Option<Mono>,
}

impl Answering {
    pub(super) fn of(op: &Op) -> Self {
        let action = match &op.action {
            Action::Get => Action::Get,
            Action::Put(put) => Action::Put(Put { request: put.request, ..Put::default() }),
        };
        Self { key: op.key.clone(), action }
    }
}

impl Level {
    pub(super) fn parse(self, fields: &mut Fields) -> Option<Consistency> {
        if self.strict && self.sloppy {
            let why = "cannot be combined with strict, which never counts hints";
            return fields.refuse("sloppy", why.to_owned());
        }
        fields.consistency(self.consistency)
    }
}

pub(super) fn get(key: Bytes, level: Level) -> Result<Op, Status> {
    let mut fields = Fields::default();
    let parsed = (fields.key(key), level.parse(&mut fields));
    let (Some(key), Some(consistency)) = parsed else { return Err(fields.into_status()) };
    Ok(Op { key, consistency, strict: level.strict, sloppy: level.sloppy, action: Action::Get })
}

/// The op of a write. Its context is checked last, because that needs the cluster.
pub(super) fn put(
    mut fields: Fields,
    parts: PutParts,
    level: Level,
    value_bytes_max: usize,
    cluster: impl FnOnce() -> Result<ClusterId, Status>,
) -> Result<Op, Status> {
    let key = fields.key(parts.key);
    // The outer `None` means that the field was refused. `Some(None)` is a delete.
    let value = match parts.value {
        Some(value) => fields.value(value, value_bytes_max).map(Some),
        None => Some(None),
    };
    let consistency = level.parse(&mut fields);
    let (ttl_ms, request) = (fields.ttl(parts.ttl_ms), fields.request_id(&parts.request_id));
    let expiry = fields.expiry(parts.expires_ms, parts.ttl_ms).flatten();
    if parts.yields && parts.context.is_empty() {
        fields.refuse::<()>("yields", "it needs a context".to_owned());
    }
    let (Some(key), Some(value), Some(consistency), Some(ttl_ms), Some(request), false) =
        (key, value, consistency, ttl_ms, request, fields.any_refused())
    else {
        return Err(fields.into_status());
    };
    let context = context(parts.context, cluster()?, &key)?;
    let PutParts { keep_ttl, yields, copies_sibling, start_by, .. } = parts;
    let put =
        Put { value, ttl_ms, expiry, keep_ttl, context, request, yields, copies_sibling, start_by };
    let action = Action::Put(put);
    Ok(Op { key, consistency, strict: level.strict, sloppy: level.sloppy, action })
}

fn context(bytes: Bytes, cluster: ClusterId, key: &Key) -> Result<Option<Seen>, Status> {
    if bytes.is_empty() {
        return Ok(None);
    }
    // An empty context differs from none. It covers no earlier write, so the write supersedes nothing.
    if bytes == proto::EMPTY_CONTEXT {
        return Ok(Some(Seen::default()));
    }
    let refused = |error| error::failed(&Failure::before(Reason::Context(error)), &Action::Get);
    Context::decode(bytes, cluster, key).map(|context| Some(context.seen)).map_err(refused)
}

/// What a client is shown of a read: the latest value, and the others if it wants them.
/// A conflict is an error, unless the client has said how to resolve it.
pub(super) fn shown(
    outcome: Outcome,
    cluster: ClusterId,
    asked: &Answering,
    Resolution { all_siblings, omit_value, latest, conflict_bytes_max }: Resolution,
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
    let all = || read.visible.iter().rev().map(sibling).collect();
    if let Some(found) = read.conflict.filter(|_| !all_siblings && !latest) {
        // The error shows all siblings, so it gets the full context, with which a write replaces them.
        let context = read.context(cluster, &asked.key, true);
        let message = conflict::message(found, all(), context, conflict_bytes_max);
        return Err(conflict::status(&message));
    }
    let last = read.visible.last();
    let others = read.visible.len().saturating_sub(1);
    Ok(proto::GetResponse {
        found: last.is_some(),
        value: last.filter(|_| !omit_value).map_or_default(|last| last.value.clone()),
        context: read.context(cluster, &asked.key, all_siblings).encode(),
        siblings: u32::try_from(others).unwrap_or(u32::MAX),
        expires_ms: last.and_then(|last| last.expiry).map_or(0, |expiry| expiry.0),
        all: if all_siblings { all() } else { vec![] },
        in_conflict: read.conflict.is_some(),
        concurrent_delete: read.conflict.is_some_and(|it| it.deleted),
    })
}

/// The context and the receipt of a write.
pub(super) fn written(
    outcome: Outcome,
    cluster: ClusterId,
    asked: &Answering,
) -> Result<(Bytes, proto::Receipt), Status> {
    match outcome {
        Outcome::Written(written) => {
            Ok((written.context(cluster, &asked.key).encode(), receipt(written)))
        }
        Outcome::Failed(failure) => Err(error::failed(&failure, &asked.action)),
        Outcome::Read(_) => Err(error::defect("a write produced the result of a read")),
    }
}

/// The response to a delete, which is a write like any other.
pub(super) fn deleted(written: proto::SetResponse) -> proto::DeleteResponse {
    let proto::SetResponse { context, receipt, clock } = written;
    proto::DeleteResponse { context, receipt, clock }
}

fn receipt(receipt: Receipt) -> proto::Receipt {
    let mut dot = String::with_capacity(DOT_BYTES);
    write!(dot, "{:?}", receipt.dot).expect("a string takes any write");
    proto::Receipt {
        dot,
        homes: receipt.homes.into_iter().map(String::from).collect(),
        hints: receipt.hints.into_iter().map(String::from).collect(),
        placement: receipt.placement,
        unchecked: receipt.unchecked,
    }
}
