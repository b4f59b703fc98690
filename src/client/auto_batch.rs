//! Automatic batching: concurrent calls to one node share a batch RPC.
//!
//! ```text
//!  attempt ──▶ lane idle? ── yes ──▶ a plain Get, Set or Delete
//!                  │ no
//!                  ▼
//!                queue ── lane idle, queue full, or WAIT_MAX ──▶ BatchGet or BatchSet
//! ```
//!
//! Only a single attempt is batched. Each call keeps its own retry loop in [`call`], so failover and
//! unknown outcomes work as they do without batching. If a batch cannot give a call the answer of a
//! plain RPC, and has certainly not applied it, the call sends that RPC within the same attempt.
//!
//! A *lane* queues the reads, or the writes, for one node. A *flight* is an RPC that keeps its lane busy.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coterie_proto as proto;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::batch_kind::{ANSWER_FULL, Gets, Kind, Sets};
use super::error::Error;
use super::lanes::{Entered, Flight, Lane, Lanes, Reply, Started, Waiting, send_alone};
use super::node_clock::{Limits, Reading, Timed};
use super::nodes::Node;
use super::transport::{Effect, silent};
use super::{call, trace};

/// A larger request gains nothing from a batch. This also keeps every batch within the nodes' limits.
const CALL_BYTES_MAX: usize = 16 << 10;
/// An attempt with less time cannot afford to wait in a queue.
const TIME_MIN: Duration = Duration::from_millis(50);
/// How far apart the deadlines in a batch may be: this part of the time left, up to a maximum.
///
/// A batch carries its latest deadline. A node stops work a tenth of the time or 100 ms before that
/// (see `ports::request`), which is then still before the earliest deadline.
const SPREAD_DIVISOR: u32 = 32;
const SPREAD_MAX: Duration = Duration::from_millis(30);

/// A request for one key that a batch can carry.
pub(super) trait Batchable: Timed {
    type Kind: Kind;

    const METHOD: &'static str;

    fn lane(lanes: &Lanes) -> &Lane<Self::Kind>;

    /// The options that its batch must have, and its entry there.
    fn to_entry(&self) -> (Self::Kind, <Self::Kind as Kind>::Entry);
}

/// What became of an attempt.
pub(super) enum Joined<'a, K: Kind> {
    Answered(Result<K::Answer, Status>),
    /// The caller sends a plain RPC, and holds the flight meanwhile.
    Alone(Option<Flight<'a, K>>),
}

/// Calls that share one RPC.
struct Batch<K: Kind> {
    options: K,
    earliest: Instant,
    latest: Instant,
    /// The earliest time by which one of its writes must start, with the reading of the node's clock for it.
    start_by: Option<(Instant, Reading)>,
    entries: Vec<K::Entry>,
    replies: Vec<Reply<K>>,
}

/// Makes an attempt in a batch, if `node` is busy and the request can share one.
pub(super) async fn join<'a, M: Batchable + 'static>(
    runtime: &Handle,
    node: &'a Arc<Node>,
    message: &M,
    limits: Limits,
) -> Joined<'a, M::Kind> {
    let deadline = limits.end;
    let limit = deadline.saturating_duration_since(Instant::now());
    // An RPC has only one trace context.
    if limit < TIME_MIN || message.encoded_len() > CALL_BYTES_MAX || trace::is_active() {
        return Joined::Alone(None);
    }
    let (answer, started) = match M::lane(&node.lanes).enter(limits, || message.to_entry()) {
        Entered::Idle(flight) => return Joined::Alone(Some(flight)),
        Entered::Queued(answer, started) => (answer, started),
    };
    if let Some(started) = started {
        runtime.spawn(send_queue::<M>(node.clone(), started).boxed());
    }
    Joined::Answered(match timeout_at(deadline, answer).await {
        Ok(Ok(Some(answer))) => answer,
        Ok(Ok(None)) if Instant::now() < deadline => return Joined::Alone(None),
        Ok(Ok(None)) | Err(_) => Err(silent(limit)),
        Ok(Err(_)) => Err(Status::unavailable("the client's runtime has shut down")),
    })
}

/// Waits for a queue's turn, and sends its calls.
async fn send_queue<M: Batchable>(node: Arc<Node>, started: Started<M::Kind>) {
    let Some((calls, _flight)) = M::lane(&node.lanes).turn(started).await else { return };
    join_all(Batch::group(calls).into_iter().map(|batch| batch.send(&node))).await;
    // Callers that have their answers often call again, and can still join the next batch.
    tokio::task::yield_now().await;
}

impl<K: Kind> Batch<K> {
    /// Sorts calls into batches, and leaves out those that were cancelled or have expired.
    fn group(calls: Vec<Waiting<K>>) -> Vec<Self> {
        let (now, mut room, mut batches) = (Instant::now(), calls.len(), Vec::<Self>::new());
        for call in calls {
            if call.reply.is_closed() || call.limits.end <= now {
                send_alone::<K>([call.reply]);
                continue;
            }
            let at = batches.iter().position(|batch| batch.admits(&call, now));
            let Waiting { options, entry, limits: Limits { end: deadline, start_by }, reply } =
                call;
            let at = at.unwrap_or_else(|| {
                let (entries, replies) = (Vec::with_capacity(room), Vec::with_capacity(room));
                // Most calls fit the first batch.
                room = 1;
                let (earliest, latest) = (deadline, deadline);
                batches.push(Self { options, earliest, latest, start_by, entries, replies });
                batches.len() - 1
            });
            let batch = &mut batches[at];
            batch.earliest = batch.earliest.min(deadline);
            batch.latest = batch.latest.max(deadline);
            batch.start_by = batch.start_by.into_iter().chain(start_by).min_by_key(|it| it.0);
            batch.entries.push(entry);
            batch.replies.push(reply);
        }
        batches
    }

    /// A batch has one set of options and one deadline, so a call must match the first and be close to the second.
    /// Nodes refuse a batch that writes a key twice.
    fn admits(&self, call: &Waiting<K>, now: Instant) -> bool {
        let (earliest, latest) =
            (self.earliest.min(call.limits.end), self.latest.max(call.limits.end));
        let has_key = || self.entries.iter().any(|entry| K::key(entry) == K::key(&call.entry));
        self.options == call.options
            && latest - earliest <= SPREAD_MAX.min((earliest - now) / SPREAD_DIVISOR)
            && (K::EFFECT == Effect::Reads || !has_key())
    }

    async fn send(self, node: &Node) {
        let Self { options, latest, start_by, entries, mut replies, .. } = self;
        if replies.len() == 1 {
            return send_alone::<K>(replies);
        }
        let all_cancelled = async {
            for reply in &mut replies {
                reply.closed().await;
            }
        };
        let (request, limits) = (options.request(entries), Limits { end: latest, start_by });
        let answer = tokio::select! {
            biased;
            () = all_cancelled => return,
            answer = call::attempt(node, K::METHOD, request, limits, &K::send) => answer.map(K::outcomes),
        };
        let status = match answer {
            Ok(outcomes) if outcomes.len() == replies.len() => {
                for (reply, outcome) in replies.into_iter().zip(outcomes) {
                    let _ = reply.send(match outcome {
                        Ok(answer) => Some(Ok(answer)),
                        Err(error) => status_of(error).map(Err),
                    });
                }
                return;
            }
            Ok(_) => Status::internal("the node returned the wrong number of results for a batch"),
            Err(status) => status,
        };
        let error = Error::from_status(status.clone(), &node.address, K::EFFECT == Effect::Writes);
        if error.is_an_answer() && error.outcome_is_known() {
            // A node that refuses a batch, for example for its size, may still accept its calls.
            return send_alone::<K>(replies);
        }
        for reply in replies {
            let _ = reply.send(Some(Err(status.clone())));
        }
    }
}

/// The status that a plain RPC would have returned, or `None` if only that RPC can tell: the response
/// had no room for the key, or the status would list the invalid fields.
fn status_of(error: proto::KeyError) -> Option<Status> {
    let code = Code::from_i32(error.code);
    if error.reason == ANSWER_FULL || (code == Code::InvalidArgument && error.outcome_known) {
        return None;
    }
    let metadata = [
        ("outcome", if error.outcome_known { "known" } else { "unknown" }.to_owned()),
        ("retry", if error.retry_safe { "safe" } else { "unsafe" }.to_owned()),
        ("needed", error.needed.to_string()),
        ("reached", error.reached.join(",")),
        ("missing", error.missing.join(",")),
        (proto::SLOPPY_WOULD_HELP, error.sloppy_would_help.to_string()),
    ];
    let metadata = HashMap::from(metadata.map(|(key, value)| (key.to_owned(), value)));
    let mut details = ErrorDetails::with_error_info(error.reason, proto::ERROR_DOMAIN, metadata);
    // A `KeyError` does not distinguish a delay of zero from none.
    let is_transient = matches!(code, Code::Unavailable | Code::DeadlineExceeded);
    if error.retry_after_ms > 0 || (is_transient && error.retry_safe) {
        details.set_retry_info(Some(Duration::from_millis(error.retry_after_ms)));
    }
    let status = Status::with_error_details(code, error.message, details);
    Some(error.conflict.map(|conflict| conflict.attach_to(&status)).unwrap_or(status))
}

impl Batchable for proto::GetRequest {
    type Kind = Gets;

    const METHOD: &'static str = "coterie.v1.Kv/Get";

    fn lane(lanes: &Lanes) -> &Lane<Gets> {
        &lanes.reads
    }

    /// It drops `omit_value`, which `Gets::request` derives from `all_siblings` as a plain read does.
    fn to_entry(&self) -> (Gets, bytes::Bytes) {
        let Self { key, consistency, strict, sloppy, all_siblings, latest, omit_value: _ } =
            self.clone();
        (Gets { consistency, strict, sloppy, all_siblings, latest, is_check: false }, key)
    }
}

impl Batchable for proto::SetRequest {
    type Kind = Sets;

    const METHOD: &'static str = "coterie.v1.Kv/Set";

    fn lane(lanes: &Lanes) -> &Lane<Sets> {
        &lanes.writes
    }

    fn to_entry(&self) -> (Sets, proto::BatchSetEntry) {
        let Self {
            key,
            value,
            context,
            consistency,
            strict,
            sloppy,
            ttl_ms,
            expires_ms,
            keep_ttl,
            request_id,
            deadline: _,
        } = self.clone();
        let entry = proto::BatchSetEntry {
            key,
            value,
            context,
            ttl_ms,
            expires_ms,
            keep_ttl,
            request_id,
            ..Default::default()
        };
        (Sets { consistency, strict, sloppy }, entry)
    }
}

impl Batchable for proto::DeleteRequest {
    type Kind = Sets;

    const METHOD: &'static str = "coterie.v1.Kv/Delete";

    fn lane(lanes: &Lanes) -> &Lane<Sets> {
        &lanes.writes
    }

    fn to_entry(&self) -> (Sets, proto::BatchSetEntry) {
        let Self { key, context, consistency, strict, sloppy, request_id, deadline: _ } =
            self.clone();
        let entry =
            proto::BatchSetEntry { key, context, request_id, delete: true, ..Default::default() };
        (Sets { consistency, strict, sloppy }, entry)
    }
}
