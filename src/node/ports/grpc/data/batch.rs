//! Turns a `BatchGet` or `BatchSet` into one operation for each key, and the outcomes into results in the same order.
//!
//! A batch that exceeds a limit is refused before any key starts. An invalid key fails alone, with the error that a
//! call for that key would get. A batch is not a transaction, and its keys are written concurrently, so a
//! `BatchSet` may name a key only once.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::{ClusterId, Mono};
use coterie_proto as proto;
use coterie_protocol::model::{Op, Outcome};
use prost::Message as _;
use tonic::{Code, Status};
use tonic_types::StatusExt;

use super::convert::{self, Answering, Level, Resolution};
use crate::ports::admission::access::Grant;
use crate::ports::error;
use crate::ports::request::Fields;
use crate::ports::settings::batch_bytes_max;

/// A larger batch would be no more efficient, and would delay other requests.
pub(crate) const KEYS_MAX: usize = 1_000;
/// The limit on a `BatchGet` response. By default, gRPC clients refuse messages over 4 MiB.
pub(crate) const ANSWER_BYTES_MAX: usize = 3 << 20;

pub(crate) struct Batch {
    /// One for each key, in order. Only the keys without an error have an entry in `ops`.
    slots: Vec<Result<Answering, Status>>,
    pub(crate) ops: Vec<Op>,
}

/// What all keys of a batch have in common.
#[derive(Clone, Copy)]
pub(crate) struct Common {
    pub(super) level: Level,
    pub(crate) cluster: ClusterId,
    pub(crate) value_bytes_max: usize,
}

/// What a write of a batch holds in memory.
pub(crate) fn bytes_of(entry: &proto::BatchSetEntry) -> usize {
    entry.key.len() + entry.value.len() + entry.context.len()
}

/// Refuses a batch of writes that is too large, or that names a key twice.
pub(crate) fn check_sets(
    fields: &mut Fields,
    entries: &[proto::BatchSetEntry],
    key_field: &str,
    value_bytes_max: usize,
) -> Option<()> {
    check_count(fields, "entries", entries.len())?;
    let most = batch_bytes_max(value_bytes_max);
    let bytes: usize = entries.iter().map(bytes_of).sum();
    if bytes > most {
        let why = format!(
            "keys, values and contexts total {bytes} bytes, but a batch can have at most {most}; \
             split it"
        );
        return fields.refuse("entries", why);
    }
    let mut first = HashMap::with_capacity(entries.len());
    for (at, entry) in entries.iter().enumerate() {
        if let Some(before) = first.insert(&entry.key, at) {
            let why = format!(
                "this key is also in entries[{before}]; entries are written concurrently, so a \
                 key can appear only once in a batch"
            );
            return fields.refuse(&format!("entries[{at}].{key_field}"), why);
        }
    }
    Some(())
}

/// Refuses a batch that has too many keys.
pub(crate) fn check_count(fields: &mut Fields, field: &str, count: usize) -> Option<()> {
    if count <= KEYS_MAX {
        return Some(());
    }
    fields.refuse(
        field,
        format!("a batch can have at most {KEYS_MAX} keys, but this one has {count}; split it"),
    )
}

impl Batch {
    pub(crate) fn of_gets(keys: Vec<Bytes>, common: Common, grant: &Grant) -> Self {
        Self::of(keys.into_iter().map(|key| {
            grant.read(&key)?;
            convert::get(key, common.level)
        }))
    }

    pub(crate) fn of_sets(
        entries: Vec<proto::BatchSetEntry>,
        common: Common,
        start_by: Option<Mono>,
        grant: &Grant,
    ) -> Self {
        Self::of(entries.into_iter().map(|entry| {
            grant.write(&entry.key)?;
            put(entry, common, start_by)
        }))
    }

    fn of(parsed: impl Iterator<Item = Result<Op, Status>>) -> Self {
        let mut ops = Vec::with_capacity(parsed.size_hint().0);
        let slots = parsed.map(|op| {
            let op = op?;
            let answering = Answering::of(&op);
            ops.push(op);
            Ok(answering)
        });
        Self { slots: slots.collect(), ops }
    }

    /// The results of reads: as many as the answer has room for, and at least one.
    pub(super) fn got(
        self,
        outcomes: Vec<Option<Outcome>>,
        cluster: ClusterId,
        resolution: Resolution,
    ) -> Vec<proto::BatchGetResult> {
        use proto::batch_get_result::Result as Is;
        let mut bytes = 0;
        let got = |asked: Answering, outcome| {
            let answer = convert::shown(outcome, cluster, &asked, resolution);
            let more = match &answer {
                Ok(answer) => answer.encoded_len(),
                // A conflict has values too.
                Err(status) if status.code() == Code::FailedPrecondition => status.details().len(),
                Err(_) => return answer,
            };
            // The first result is exempt from the limit. Otherwise no batch could ever return a very large key.
            if bytes > 0 && bytes + more > ANSWER_BYTES_MAX {
                return Err(error::answer_full(ANSWER_BYTES_MAX));
            }
            bytes += more;
            answer
        };
        let full = || error::answer_full(ANSWER_BYTES_MAX);
        let results = self.results(outcomes.into_iter(), full, got);
        let result = |result| match result {
            Ok(answer) => Is::Ok(answer),
            Err(status) => Is::Error(key_error(&status)),
        };
        results.map(|one| proto::BatchGetResult { result: Some(result(one)) }).collect()
    }

    pub(crate) fn written(
        self,
        outcomes: Vec<Outcome>,
        cluster: ClusterId,
    ) -> Vec<proto::BatchSetResult> {
        use proto::batch_set_result::Result as Is;
        let unanswered = || error::defect("a key of the batch has no result");
        let written = |asked: Answering, outcome| convert::written(outcome, cluster, &asked);
        let results = self.results(outcomes.into_iter().map(Some), unanswered, written);
        let result = |result| match result {
            Ok((context, receipt)) => {
                Is::Ok(proto::SetResponse { context, receipt: Some(receipt), clock: None })
            }
            Err(status) => Is::Error(key_error(&status)),
        };
        results.map(|one| proto::BatchSetResult { result: Some(result(one)) }).collect()
    }

    fn results<O, T>(
        self,
        mut outcomes: impl Iterator<Item = Option<O>>,
        unanswered: impl Fn() -> Status,
        mut answer: impl FnMut(Answering, O) -> Result<T, Status>,
    ) -> impl Iterator<Item = Result<T, Status>> {
        self.slots.into_iter().map(move |slot| {
            // An invalid key must not consume an outcome, or later keys would get each other's results.
            let asked = slot?;
            answer(asked, outcomes.next().flatten().ok_or_else(&unanswered)?)
        })
    }
}

fn put(entry: proto::BatchSetEntry, common: Common, start_by: Option<Mono>) -> Result<Op, Status> {
    let proto::BatchSetEntry {
        key,
        value,
        context,
        ttl_ms,
        expires_ms,
        keep_ttl,
        request_id,
        delete,
        yields,
        copies_sibling,
    } = entry;
    let mut fields = Fields::default();
    let value = if delete {
        let of_a_set = [
            ("value", !value.is_empty()),
            ("ttl_ms", ttl_ms != 0),
            ("expires_ms", expires_ms != 0),
            ("keep_ttl", keep_ttl == Some(true)),
        ];
        for (field, _) in of_a_set.iter().filter(|field| field.1) {
            fields.refuse::<()>(field, "must be unset for a delete".to_owned());
        }
        None
    } else {
        Some(value)
    };
    let parts = convert::PutParts {
        key,
        value,
        ttl_ms,
        expires_ms,
        keep_ttl,
        request_id,
        context,
        yields,
        copies_sibling,
        start_by,
    };
    let Common { level, cluster, value_bytes_max } = common;
    convert::put(fields, parts, level, value_bytes_max, || Ok(cluster))
}

/// Converts a status to the error of one key.
fn key_error(status: &Status) -> proto::KeyError {
    let details = status.get_error_details();
    let info = details.error_info();
    let field = |key: &str| info.and_then(|info| info.metadata.get(key)).map_or("", String::as_str);
    let names = |key| -> Vec<String> {
        let names = field(key).split(',').filter(|name| !name.is_empty());
        names.map(str::to_owned).collect()
    };
    let delay = details.retry_info().and_then(|retry| retry.retry_delay);
    let millis = |delay: Duration| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
    proto::KeyError {
        code: status.code() as i32,
        reason: info.map_or_else(String::new, |info| info.reason.clone()),
        message: status.message().to_owned(),
        outcome_known: field("outcome") == "known",
        retry_safe: field("retry") == "safe",
        reached: names("reached"),
        missing: names("missing"),
        needed: field("needed").parse().unwrap_or(0),
        retry_after_ms: delay.map_or(0, millis),
        conflict: proto::Conflict::from_status(status),
        sloppy_would_help: field(proto::SLOPPY_WOULD_HELP) == "true",
    }
}
