//! The calls for single keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_proto as proto;
use coterie_proto::kv_client::KvClient;
use tonic::{Request, Response, Status};

use super::auto_batch::{self, Batchable, Joined};
use super::batch_kind::Kind;
use super::call::{self, Preference, Shape};
use super::conflict;
use super::connection::Connection;
use super::error::Error;
use super::handle::Client;
use super::node_clock::Clocked;
use super::nodes::Node;
use super::options::{ReadOptions, WriteOptions, expires_ms, request_id, ttl_ms};
use super::results::{Got, Reading, WriteReply, Written};

impl Client {
    /// Reads a key. None if it is absent.
    ///
    /// # Errors
    /// See [`Error`]. If concurrent updates have left the key in conflict, [`Error::conflict`] has its
    /// siblings.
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
        let (key, until) = (key.into(), self.deadline(options.timeout));
        let read = self.send_get(key.clone(), options).await;
        conflict::complete(
            read,
            options,
            until,
            |all| async move { self.send_get(key, &all).await },
        )
        .await
    }

    async fn send_get(&self, key: Bytes, options: &ReadOptions) -> Result<Reading, Error> {
        let replica = self.shared.replica(&key);
        let (strict, sloppy) = self.mode(options.strict, options.sloppy);
        let message = proto::GetRequest {
            key,
            consistency: self.consistency(options.consistency),
            strict,
            sloppy,
            all_siblings: options.all_siblings,
            omit_value: options.all_siblings,
            latest: options.latest,
        };
        self.call(replica, message, options.timeout, |mut kv, it| async move { kv.get(it).await })
            .await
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
        self.send_set(key.into(), value.into(), options).await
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
        self.send_set(key.into(), value.into(), options).await.map(WriteReply::from)
    }

    async fn send_set(
        &self,
        key: Bytes,
        value: Bytes,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let (strict, sloppy) = self.mode(options.strict, options.sloppy);
        let replica = self.shared.replica(&key);
        let message = proto::SetRequest {
            key,
            value,
            context: options.context.clone(),
            consistency: self.consistency(options.consistency),
            strict,
            sloppy,
            ttl_ms: ttl_ms(options.ttl)?,
            expires_ms: expires_ms(options.expires_ms),
            keep_ttl: options.keep_ttl,
            request_id: request_id(options.request_id),
            deadline: None,
        };
        self.call(replica, message, options.timeout, |mut kv, it| async move { kv.set(it).await })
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
        self.send_delete(key.into(), options).await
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
        self.send_delete(key.into(), options).await.map(WriteReply::from)
    }

    async fn send_delete(&self, key: Bytes, options: &WriteOptions) -> Result<Written, Error> {
        let (strict, sloppy) = self.mode(options.strict, options.sloppy);
        let replica = self.shared.replica(&key);
        let message = proto::DeleteRequest {
            key,
            context: options.context.clone(),
            consistency: self.consistency(options.consistency),
            strict,
            sloppy,
            request_id: request_id(options.request_id),
            deadline: None,
        };
        self.call(
            replica,
            message,
            options.timeout,
            |mut kv, it| async move { kv.delete(it).await },
        )
        .await
    }

    /// Runs a call against one node after the other until one answers it.
    async fn call<M, K, R, F, Called>(
        &self,
        replica: Option<Arc<Node>>,
        message: M,
        limit: Option<Duration>,
        send: F,
    ) -> Result<K::Answer, Error>
    where
        M: Batchable<Kind = K> + 'static,
        K: Kind,
        R: Clocked + Into<K::Answer>,
        F: Fn(KvClient<Connection>, Request<M>) -> Called,
        Called: Future<Output = Result<Response<R>, Status>>,
    {
        let (replica, message, send) = (replica.as_ref(), &message, &send);
        let batching = self.shared.batching.as_ref();
        let attempt = move |node: Arc<Node>, limits| async move {
            let _flight = match batching {
                Some(runtime) => match auto_batch::join(runtime, &node, message, limits).await {
                    Joined::Answered(answer) => return answer,
                    Joined::Alone(flight) => flight,
                },
                None => None,
            };
            call::attempt(&node, M::METHOD, message.clone(), limits, send).await.map(Into::into)
        };
        let run = move || async move {
            let until = self.deadline(limit);
            let (preference, shape) = (Preference::first(replica), Shape::of(message, K::EFFECT));
            Box::pin(call::retry(self, preference, shape, until, attempt)).await.finish(self).await
        };
        match &self.throttle {
            // The box keeps the future of an ordinary call small.
            Some(throttle) => Box::pin(throttle.one(run)).await,
            None => run().await,
        }
    }
}
