//! The batch RPCs behind one trait, for explicit and automatic batches.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use coterie_proto as proto;
use coterie_proto::groups_client::GroupsClient;
use coterie_proto::kv_client::KvClient;
use tonic::{Request, Response, Status};

use super::connection::Connection;
use super::node_clock::{Clocked, Timed};
use super::options::millis;
use super::results::{Reading, Written};
use super::stub::RpcClient;
use super::throttle::{ALL_BUT_OUTAGES, Outlasts};
use super::transport::Effect;

/// What an entry takes beside key, value and context.
const ENTRY_BYTES: usize = 64;

/// The answer had no room for a key: it is to be asked for in another batch.
pub(super) const ANSWER_FULL: &str = "ANSWER_FULL";

/// A kind of batches.
pub(super) trait Kind: Clone + PartialEq + Send + Sync + 'static {
    type Entry: Clone + Send + Sync + 'static;
    type Request: Timed;
    type Response: Clocked + Send;
    type Answer: Send + 'static;
    type Stub: RpcClient;

    const METHOD: &'static str;
    const EFFECT: Effect;

    fn key(entry: &Self::Entry) -> &Bytes;

    /// A key in the entry's partition.
    fn routing_key<'a>(&'a self, entry: &'a Self::Entry) -> &'a Bytes {
        Self::key(entry)
    }

    fn bytes(entry: &Self::Entry) -> usize;

    /// Deducts the time that an entry has waited from its TTL, so that its expiry does not move.
    fn deduct_wait(_: &mut Self::Entry, _: Duration) {}

    /// The setbacks after which a throttle sends the entries again.
    fn outlasts(&self) -> Outlasts {
        |_| true
    }

    fn request(&self, entries: Vec<Self::Entry>) -> Self::Request;

    fn send(
        stub: Self::Stub,
        request: Request<Self::Request>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send;

    /// The result for each entry.
    fn outcomes(response: Self::Response) -> Vec<Outcome<Self::Answer>>;
}

/// What a node says of one entry.
pub(super) type Outcome<A> = Result<A, proto::KeyError>;

#[derive(Clone, Copy, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "the fields of the request")]
pub(super) struct Gets {
    pub(super) consistency: i32,
    pub(super) strict: bool,
    pub(super) sloppy: bool,
    pub(super) all_siblings: bool,
    pub(super) latest: bool,
    /// The reads only check the replicas. They need no values, and an outage is their result.
    pub(super) is_check: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Sets {
    pub(super) consistency: i32,
    pub(super) strict: bool,
    pub(super) sloppy: bool,
}

/// Batches of one group's items. The keys of their entries are sort keys.
#[derive(Clone, PartialEq)]
pub(super) struct InGroup<K> {
    pub(super) group: Bytes,
    pub(super) routing_key: Bytes,
    pub(super) kind: K,
}

impl Kind for Gets {
    type Entry = Bytes;
    type Request = proto::BatchGetRequest;
    type Response = proto::BatchGetResponse;
    type Answer = Reading;
    type Stub = KvClient<Connection>;

    const METHOD: &'static str = "coterie.v1.Kv/BatchGet";
    const EFFECT: Effect = Effect::Reads;

    fn key(entry: &Bytes) -> &Bytes {
        entry
    }

    fn bytes(entry: &Bytes) -> usize {
        entry.len()
    }

    fn outlasts(&self) -> Outlasts {
        if self.is_check { ALL_BUT_OUTAGES } else { |_| true }
    }

    fn request(&self, keys: Vec<Bytes>) -> proto::BatchGetRequest {
        let Self { consistency, strict, sloppy, all_siblings, latest, is_check } = *self;
        let omit_value = all_siblings || is_check;
        proto::BatchGetRequest {
            keys,
            consistency,
            strict,
            sloppy,
            all_siblings,
            omit_value,
            latest,
        }
    }

    async fn send(
        mut kv: KvClient<Connection>,
        request: Request<proto::BatchGetRequest>,
    ) -> Result<Response<Self::Response>, Status> {
        kv.batch_get(request).await
    }

    fn outcomes(response: Self::Response) -> Vec<Outcome<Reading>> {
        readings(response)
    }
}

impl Kind for Sets {
    type Entry = proto::BatchSetEntry;
    type Request = proto::BatchSetRequest;
    type Response = proto::BatchSetResponse;
    type Answer = Written;
    type Stub = KvClient<Connection>;

    const METHOD: &'static str = "coterie.v1.Kv/BatchSet";
    const EFFECT: Effect = Effect::Writes;

    fn key(entry: &proto::BatchSetEntry) -> &Bytes {
        &entry.key
    }

    fn bytes(entry: &proto::BatchSetEntry) -> usize {
        ENTRY_BYTES + entry.key.len() + entry.value.len() + entry.context.len()
    }

    fn deduct_wait(entry: &mut proto::BatchSetEntry, waited: Duration) {
        if entry.ttl_ms > 0 {
            entry.ttl_ms = millis(Duration::from_millis(entry.ttl_ms).saturating_sub(waited));
        }
    }

    fn request(&self, entries: Vec<proto::BatchSetEntry>) -> proto::BatchSetRequest {
        let Self { consistency, strict, sloppy } = *self;
        proto::BatchSetRequest { entries, consistency, strict, sloppy, deadline: None }
    }

    async fn send(
        mut kv: KvClient<Connection>,
        request: Request<proto::BatchSetRequest>,
    ) -> Result<Response<Self::Response>, Status> {
        kv.batch_set(request).await
    }

    fn outcomes(response: Self::Response) -> Vec<Outcome<Written>> {
        written(response)
    }
}

impl Kind for InGroup<Gets> {
    type Entry = Bytes;
    type Request = proto::BatchGetItemsRequest;
    type Response = proto::BatchGetResponse;
    type Answer = Reading;
    type Stub = GroupsClient<Connection>;

    const METHOD: &'static str = "coterie.v1.Groups/BatchGet";
    const EFFECT: Effect = Effect::Reads;

    fn key(entry: &Bytes) -> &Bytes {
        entry
    }

    fn routing_key<'a>(&'a self, _: &'a Bytes) -> &'a Bytes {
        &self.routing_key
    }

    fn bytes(entry: &Bytes) -> usize {
        entry.len()
    }

    fn request(&self, sorts: Vec<Bytes>) -> Self::Request {
        let (group, Gets { consistency, strict, sloppy, all_siblings, latest, .. }) =
            (self.group.clone(), self.kind);
        proto::BatchGetItemsRequest {
            group,
            sorts,
            consistency,
            strict,
            sloppy,
            all_siblings,
            omit_value: all_siblings,
            latest,
        }
    }

    async fn send(
        mut stub: Self::Stub,
        request: Request<Self::Request>,
    ) -> Result<Response<Self::Response>, Status> {
        stub.batch_get(request).await
    }

    fn outcomes(response: Self::Response) -> Vec<Outcome<Reading>> {
        readings(response)
    }
}

impl Kind for InGroup<Sets> {
    type Entry = proto::BatchSetEntry;
    type Request = proto::BatchSetItemsRequest;
    type Response = proto::BatchSetResponse;
    type Answer = Written;
    type Stub = GroupsClient<Connection>;

    const METHOD: &'static str = "coterie.v1.Groups/BatchSet";
    const EFFECT: Effect = Effect::Writes;

    fn key(entry: &Self::Entry) -> &Bytes {
        &entry.key
    }

    fn routing_key<'a>(&'a self, _: &'a Self::Entry) -> &'a Bytes {
        &self.routing_key
    }

    fn bytes(entry: &Self::Entry) -> usize {
        Sets::bytes(entry)
    }

    fn deduct_wait(entry: &mut Self::Entry, waited: Duration) {
        Sets::deduct_wait(entry, waited);
    }

    fn request(&self, entries: Vec<Self::Entry>) -> Self::Request {
        let entries = entries.into_iter().map(|entry| {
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
                ..
            } = entry;
            proto::ItemWrite {
                sort: key,
                value,
                context,
                ttl_ms,
                expires_ms,
                keep_ttl,
                request_id,
                delete,
                yields,
            }
        });
        let (group, Sets { consistency, strict, sloppy }) = (self.group.clone(), self.kind);
        proto::BatchSetItemsRequest {
            group,
            entries: entries.collect(),
            consistency,
            strict,
            sloppy,
            deadline: None,
        }
    }

    async fn send(
        mut stub: Self::Stub,
        request: Request<Self::Request>,
    ) -> Result<Response<Self::Response>, Status> {
        stub.batch_set(request).await
    }

    fn outcomes(response: Self::Response) -> Vec<Outcome<Written>> {
        written(response)
    }
}

#[expect(clippy::result_large_err, reason = "the response holds the errors unboxed too")]
fn readings(answer: proto::BatchGetResponse) -> Vec<Outcome<Reading>> {
    use proto::batch_get_result::Result as Is;
    let outcome = |result: proto::BatchGetResult| match result.result {
        Some(Is::Ok(answer)) => Ok(answer.into()),
        Some(Is::Error(error)) => Err(error),
        None => Err(no_result()),
    };
    answer.results.into_iter().map(outcome).collect()
}

#[expect(clippy::result_large_err, reason = "the response holds the errors unboxed too")]
fn written(answer: proto::BatchSetResponse) -> Vec<Outcome<Written>> {
    use proto::batch_set_result::Result as Is;
    let outcome = |result: proto::BatchSetResult| match result.result {
        Some(Is::Ok(answer)) => Ok(answer.into()),
        Some(Is::Error(error)) => Err(error),
        None => Err(no_result()),
    };
    answer.results.into_iter().map(outcome).collect()
}

/// A result that this client does not understand.
fn no_result() -> proto::KeyError {
    let message = "the node returned an unrecognised result for this key".to_owned();
    proto::KeyError { code: tonic::Code::Internal as i32, message, ..proto::KeyError::default() }
}
