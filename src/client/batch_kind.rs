//! The two batch RPCs behind one trait, for explicit and automatic batches.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::connection::Connection;
use super::options::millis;
use super::results::{Reading, Written};
use super::transport::Effect;
use crate::proto;
use crate::proto::kv_client::KvClient;

/// What an entry takes beside key, value and context.
const ENTRY_BYTES: usize = 64;

/// The answer had no room for a key: it is to be asked for in another batch.
pub(super) const ANSWER_FULL: &str = "ANSWER_FULL";

/// A kind of batches.
pub(super) trait Kind: Clone + PartialEq + Send + Sync + 'static {
    type Entry: Clone + Send + Sync + 'static;
    type Request: Clone + Send + prost::Message;
    type Answer: Send + 'static;

    const METHOD: &'static str;
    const EFFECT: Effect;

    fn key(entry: &Self::Entry) -> &Bytes;

    fn bytes(entry: &Self::Entry) -> usize;

    /// Deducts the time that an entry has waited from its TTL, so that its expiry does not move.
    fn deduct_wait(_: &mut Self::Entry, _: Duration) {}

    fn request(&self, entries: Vec<Self::Entry>) -> Self::Request;

    /// Sends a request; there is a result for each entry.
    fn send(
        kv: KvClient<Connection>,
        request: Request<Self::Request>,
    ) -> impl Future<Output = Result<Response<Vec<Outcome<Self::Answer>>>, Status>> + Send;
}

/// What a node says of one entry.
pub(super) type Outcome<A> = Result<A, proto::KeyError>;

#[derive(Clone, PartialEq)]
pub(super) struct Gets {
    pub(super) consistency: i32,
    pub(super) strict: bool,
    pub(super) all_siblings: bool,
}

#[derive(Clone, PartialEq)]
pub(super) struct Sets {
    pub(super) consistency: i32,
    pub(super) strict: bool,
}

impl Kind for Gets {
    type Entry = Bytes;
    type Request = proto::BatchGetRequest;
    type Answer = Reading;

    const METHOD: &'static str = "coterie.v1.Kv/BatchGet";
    const EFFECT: Effect = Effect::Reads;

    fn key(entry: &Bytes) -> &Bytes {
        entry
    }

    fn bytes(entry: &Bytes) -> usize {
        entry.len()
    }

    fn request(&self, keys: Vec<Bytes>) -> proto::BatchGetRequest {
        let Self { consistency, strict, all_siblings } = *self;
        proto::BatchGetRequest { keys, consistency, strict, all_siblings }
    }

    async fn send(
        mut kv: KvClient<Connection>,
        request: Request<proto::BatchGetRequest>,
    ) -> Result<Response<Vec<Outcome<Reading>>>, Status> {
        use proto::batch_get_result::Result as Is;
        let outcome = |result: proto::BatchGetResult| match result.result {
            Some(Is::Ok(answer)) => Ok(answer.into()),
            Some(Is::Error(error)) => Err(error),
            None => Err(no_result()),
        };
        let answer = kv.batch_get(request).await?;
        Ok(answer.map(|answer| answer.results.into_iter().map(outcome).collect()))
    }
}

impl Kind for Sets {
    type Entry = proto::BatchSetEntry;
    type Request = proto::BatchSetRequest;
    type Answer = Written;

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
        let Self { consistency, strict } = *self;
        proto::BatchSetRequest { entries, consistency, strict }
    }

    async fn send(
        mut kv: KvClient<Connection>,
        request: Request<proto::BatchSetRequest>,
    ) -> Result<Response<Vec<Outcome<Written>>>, Status> {
        use proto::batch_set_result::Result as Is;
        let outcome = |result: proto::BatchSetResult| match result.result {
            Some(Is::Ok(answer)) => Ok(answer.into()),
            Some(Is::Error(error)) => Err(error),
            None => Err(no_result()),
        };
        let answer = kv.batch_set(request).await?;
        Ok(answer.map(|answer| answer.results.into_iter().map(outcome).collect()))
    }
}

/// A result that this client does not understand.
fn no_result() -> proto::KeyError {
    let message = "the node returned an unrecognised result for this key".to_owned();
    proto::KeyError { code: tonic::Code::Internal as i32, message, ..proto::KeyError::default() }
}
