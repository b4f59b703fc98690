//! The client, and its calls for single keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::auto_batch::{self, Batchable, Joined};
use super::batch::Kind;
use super::call::{self, Preference, within};
use super::connection::Connection;
use super::error::Error;
use super::follow::Shared;
use super::nodes::Node;
use super::options::{ReadOptions, WriteOptions};
use super::throttle::{Overload as _, Throttle};
use crate::consistency::Consistency;
use crate::proto::kv_client::KvClient;
use crate::proto::{self, UNCHECKED};

/// A value that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Got {
    /// The last writer's value.
    pub value: Bytes,
    /// To be given back with the next write of the key.
    pub context: Bytes,
    /// How many other concurrent values exist.
    pub siblings: u32,
}

/// Everything that a read tells, also of an absent key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The last writer's value; none if the key is absent.
    pub value: Option<Bytes>,
    /// To be given back with the next write of the key.
    pub context: Bytes,
    /// How many other concurrent values exist.
    pub siblings: u32,
    /// When the value expires, in milliseconds since 1970; none: never.
    pub expires_ms: Option<u64>,
    /// All of them, the last writer's first, if they were asked for.
    pub all: Vec<proto::Sibling>,
}

/// An acknowledged write.
#[derive(Clone, Debug, PartialEq)]
pub struct Written {
    /// To be given back with the next write of the key.
    pub context: Bytes,
    /// What the write has reached.
    pub receipt: proto::Receipt,
}

/// An acknowledged write, with what the node reported in the response metadata.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct WriteReply {
    /// The context and the receipt.
    pub written: Written,
    /// Whether this was a write at QUORUM or ALL, without a context, that did not read a majority
    /// of replicas or was not stored by a majority. It may not have replaced every earlier write.
    pub unchecked: bool,
}

/// A client of one cluster. Cheap to clone; clones share their connections.
///
/// Unless [`Options::pinned`](super::Options::pinned) says not to, it follows the cluster: now and then, and soon after a
/// node has failed, it asks one for the members. An address that it learns is used only once the
/// node there has answered and named the same cluster, so one that cannot be reached from here
/// costs no request anything; one that is a member no longer is forgotten. It does so beside its
/// calls, and only while there are any: a client that is idle does nothing.
///
/// It also learns the ring, and sends each key to one of its replicas: see
/// [`ClientBuilder::ring_aware`](super::ClientBuilder::ring_aware).
///
/// A client stays with the cluster that it first used. If an address passes to another cluster, the
/// client skips that address. To use a cluster that was bootstrapped again, create a new client.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) shared: Arc<Shared>,
    pub(super) throttle: Option<Arc<Throttle>>,
}

impl Reading {
    /// What was found, if the key is there.
    #[must_use]
    pub fn into_got(self) -> Option<Got> {
        let Self { value, context, siblings, .. } = self;
        Some(Got { value: value?, context, siblings })
    }
}

impl From<proto::GetResponse> for Reading {
    fn from(answer: proto::GetResponse) -> Self {
        Self {
            value: answer.found.then_some(answer.value),
            context: answer.context,
            siblings: answer.siblings,
            expires_ms: (answer.expires_ms != 0).then_some(answer.expires_ms),
            all: answer.all,
        }
    }
}

impl From<proto::SetResponse> for Written {
    fn from(answer: proto::SetResponse) -> Self {
        Self { context: answer.context, receipt: answer.receipt.unwrap_or_default() }
    }
}

impl Client {
    /// The addresses that the client knows: those that it was given, then those that it learned.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.shared.nodes.all().iter().map(|node| node.address.clone()).collect()
    }

    /// Reads a key. None if it is absent.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Got>, Error> {
        let reading = self.get_with(key, &ReadOptions::default()).await?;
        Ok(reading.into_got())
    }

    /// Reads a key in the way that `options` says.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get_with(
        &self,
        key: impl Into<Bytes>,
        options: &ReadOptions,
    ) -> Result<Reading, Error> {
        let key = key.into();
        let replica = self.shared.replica(&key);
        let message = proto::GetRequest {
            key,
            consistency: self.consistency(options.consistency),
            strict: options.strict.unwrap_or(self.shared.options.strict),
            all_siblings: options.all_siblings,
        };
        let send = |mut kv: KvClient<Connection>, request: Request<proto::GetRequest>| async move {
            Ok(kv.get(request).await?.map(Reading::from))
        };
        self.call(replica, message, options.timeout, Some(std::convert::identity), send).await
    }

    /// Writes a value, over whatever is there.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Written, Error> {
        self.set_with(key, value, &WriteOptions::default()).await
    }

    /// Writes a value in the way that `options` says.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_with(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        Ok(self.send_set(key.into(), value.into(), options, Some(batched_reply)).await?.written)
    }

    /// Like [`Client::set_with`], and also reports whether the write was unchecked.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_with_reply(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<WriteReply, Error> {
        self.send_set(key.into(), value.into(), options, None).await
    }

    async fn send_set(
        &self,
        key: Bytes,
        value: Bytes,
        options: &WriteOptions,
        batched: Option<fn(Written) -> WriteReply>,
    ) -> Result<WriteReply, Error> {
        let replica = self.shared.replica(&key);
        let message = proto::SetRequest {
            key,
            value,
            context: options.context.clone(),
            consistency: self.consistency(options.consistency),
            strict: options.strict.unwrap_or(self.shared.options.strict),
            ttl_ms: options.ttl.map_or(0, millis),
            request_id: request_id(options.request_id),
        };
        self.call(replica, message, options.timeout, batched, |mut kv, request| async move {
            Ok(write_reply(kv.set(request).await?, Written::from))
        })
        .await
    }

    /// Deletes a key, whatever is there; deleting an absent key succeeds.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Written, Error> {
        self.delete_with(key, &WriteOptions::default()).await
    }

    /// Deletes a key in the way that `options` says.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_with(
        &self,
        key: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        Ok(self.send_delete(key.into(), options, Some(batched_reply)).await?.written)
    }

    /// Like [`Client::delete_with`], and also reports whether the write was unchecked.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_with_reply(
        &self,
        key: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<WriteReply, Error> {
        self.send_delete(key.into(), options, None).await
    }

    async fn send_delete(
        &self,
        key: Bytes,
        options: &WriteOptions,
        batched: Option<fn(Written) -> WriteReply>,
    ) -> Result<WriteReply, Error> {
        let replica = self.shared.replica(&key);
        let message = proto::DeleteRequest {
            key,
            context: options.context.clone(),
            consistency: self.consistency(options.consistency),
            strict: options.strict.unwrap_or(self.shared.options.strict),
            request_id: request_id(options.request_id),
        };
        self.call(replica, message, options.timeout, batched, |mut kv, request| async move {
            Ok(write_reply(kv.delete(request).await?, |answer| Written {
                context: answer.context,
                receipt: answer.receipt.unwrap_or_default(),
            }))
        })
        .await
    }

    /// A client for a bulk command. Its reads, writes and scans slow down while the cluster is
    /// overloaded, and fail for overload only after `patience` without any progress. Time spent
    /// waiting does not count against their timeouts.
    pub(crate) fn throttled(self, patience: Duration) -> Self {
        Self { throttle: Some(Arc::new(Throttle::new(patience))), ..self }
    }

    /// Whether the throttle takes over after `asked` attempts. Each node gets its chance first,
    /// because one overloaded node is no reason to slow down.
    pub(super) fn leaves_to_throttle(&self, error: &Error, asked: usize) -> bool {
        self.throttle.is_some() && error.is_overload() && asked >= self.shared.nodes.all().len()
    }

    pub(super) fn consistency(&self, asked: Option<Consistency>) -> i32 {
        number_of(asked.unwrap_or(self.shared.options.consistency)) as i32
    }

    /// Runs a call against one node after the other until one answers it. `batched` converts the
    /// answer of an automatic batch. Without it, the call is always sent alone.
    async fn call<M, K, R, F, Called>(
        &self,
        replica: Option<Arc<Node>>,
        message: M,
        limit: Option<Duration>,
        batched: Option<fn(K::Answer) -> R>,
        send: F,
    ) -> Result<R, Error>
    where
        M: Batchable<Kind = K> + 'static,
        K: Kind,
        F: Fn(KvClient<Connection>, Request<M>) -> Called,
        Called: Future<Output = Result<Response<R>, Status>>,
    {
        let (replica, message, send) = (replica.as_ref(), &message, &send);
        let batching = self.shared.batching.as_ref().zip(batched);
        let attempt = move |node: Arc<Node>, end| async move {
            let _flight = match batching {
                Some((runtime, convert)) => {
                    match auto_batch::join(runtime, &node, message, end).await {
                        Joined::Answered(answer) => return answer.map(convert),
                        Joined::Alone(flight) => flight,
                    }
                }
                None => None,
            };
            call::attempt(&node, M::METHOD, message.clone(), end, send).await
        };
        let run = move || async move {
            let until = within(limit.unwrap_or(self.shared.options.timeout));
            let (preference, bytes) = (Preference { replica, asked: &[] }, message.encoded_len());
            call::retry(self, preference, bytes, K::EFFECT, until, attempt).await.answer
        };
        match &self.throttle {
            // The box keeps the future of an ordinary call small.
            Some(throttle) => Box::pin(throttle.one(run)).await,
            None => run().await,
        }
    }
}

fn write_reply<R>(response: Response<R>, written: fn(R) -> Written) -> Response<WriteReply> {
    let unchecked = response.metadata().contains_key(UNCHECKED);
    response.map(|answer| WriteReply { written: written(answer), unchecked })
}

/// Only for callers that ignore `unchecked`, which a batch does not report for each write.
fn batched_reply(written: Written) -> WriteReply {
    WriteReply { written, unchecked: false }
}

pub(super) fn request_id(given: Option<[u8; 16]>) -> Bytes {
    let id = given.unwrap_or_else(rand::random);
    Bytes::copy_from_slice(&id)
}

/// A duration in milliseconds, rounded up: a lifetime of less than one is not "for ever".
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX).max(1)
}

fn number_of(consistency: Consistency) -> proto::Consistency {
    match consistency {
        Consistency::One => proto::Consistency::One,
        Consistency::Quorum => proto::Consistency::Quorum,
        Consistency::All => proto::Consistency::All,
    }
}
