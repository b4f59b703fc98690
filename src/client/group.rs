//! The items of one group, by their sort keys.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::item;
use coterie_proto as proto;
use coterie_proto::groups_client::GroupsClient;
use tonic::{Request, Response, Status};

use super::batch::SetEntry;
use super::batch_kind::{InGroup, Sets};
use super::call::{self, Preference};
use super::conflict;
use super::connection::Connection;
use super::error::Error;
use super::handle::Client;
use super::node_clock::{Clocked, Timed};
use super::options::{BatchOptions, ReadOptions, WriteOptions, expires_ms, request_id, ttl_ms};
use super::results::{Got, Reading, WriteReply, Written};
use super::stub::RpcClient;
use super::transport::Effect;

/// A group of items, which share a partition and can be [queried](Group::query) in order. It is cheap
/// to clone.
///
/// An item behaves like a key, so each method works like that of [`Client`] with the same name. The
/// group's name and a sort key can have 219 bytes together, where a zero byte counts twice.
///
/// ```no_run
/// use coterie::client::{Client, Options, Query};
///
/// # async fn example(client: Client) -> Result<(), coterie::client::Error> {
/// let inbox = client.group("inbox/7");
/// inbox.set("2026-03-01T09:00:00Z", "Welcome").await?;
///
/// let mut newest = inbox.query(Query::all().reverse().limit(20));
/// while let Some(item) = newest.next().await? {
///     match item.conflict {
///         None => println!("{:?}: {:?}", item.sort, item.value),
///         Some(conflict) => println!("{:?} is in conflict: {:?}", item.sort, conflict.siblings),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Group {
    pub(super) client: Client,
    pub(super) name: Bytes,
    /// A key in the group's partition, to find its replicas. Nodes refuse a name that has none.
    routing_key: Bytes,
}

impl Client {
    /// The group with this name. A group exists while it has items.
    pub fn group(&self, name: impl Into<Bytes>) -> Group {
        let name = name.into();
        let routing_key = item::encode(&name, b"").map(|key| key.bytes().clone());
        Group { client: self.clone(), name, routing_key: routing_key.unwrap_or_default() }
    }
}

impl Group {
    /// The group's name.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// Reads an item. `None` if it is absent.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, sort: impl Into<Bytes>) -> Result<Option<Got>, Error> {
        Ok(self.get_with(sort, &ReadOptions::default()).await?.into_got())
    }

    /// Reads an item with these options.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get_with(
        &self,
        sort: impl Into<Bytes>,
        options: &ReadOptions,
    ) -> Result<Reading, Error> {
        let (sort, until) = (sort.into(), self.client.deadline(options.timeout));
        let read = self.send_get(sort.clone(), options).await;
        conflict::complete(
            read,
            options,
            until,
            |all| async move { self.send_get(sort, &all).await },
        )
        .await
    }

    async fn send_get(&self, sort: Bytes, options: &ReadOptions) -> Result<Reading, Error> {
        let (strict, sloppy) = self.client.mode(options.strict, options.sloppy);
        let message = proto::GetItemRequest {
            group: self.name.clone(),
            sort,
            consistency: self.client.consistency(options.consistency),
            strict,
            sloppy,
            all_siblings: options.all_siblings,
            omit_value: options.all_siblings,
            latest: options.latest,
        };
        let send =
            |mut stub: GroupsClient<Connection>, request| async move { stub.get(request).await };
        let method = "coterie.v1.Groups/Get";
        Ok(self.call(method, message, Effect::Reads, options.timeout, send).await?.into())
    }

    /// Writes an item.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set(
        &self,
        sort: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Written, Error> {
        Ok(self.set_with(sort, value, &WriteOptions::default()).await?.written)
    }

    /// Writes an item with these options, and reports whether the write was unchecked.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_with(
        &self,
        sort: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<WriteReply, Error> {
        let (strict, sloppy) = self.client.mode(options.strict, options.sloppy);
        let message = proto::SetItemRequest {
            group: self.name.clone(),
            sort: sort.into(),
            value: value.into(),
            context: options.context.clone(),
            consistency: self.client.consistency(options.consistency),
            strict,
            sloppy,
            ttl_ms: ttl_ms(options.ttl)?,
            expires_ms: expires_ms(options.expires_ms),
            keep_ttl: options.keep_ttl,
            request_id: request_id(options.request_id),
            deadline: None,
        };
        let send =
            |mut stub: GroupsClient<Connection>, request| async move { stub.set(request).await };
        let response =
            self.call("coterie.v1.Groups/Set", message, Effect::Writes, options.timeout, send);
        Ok(Written::from(response.await?).into())
    }

    /// Deletes an item. Deleting an absent one succeeds.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(&self, sort: impl Into<Bytes>) -> Result<Written, Error> {
        Ok(self.delete_with(sort, &WriteOptions::default()).await?.written)
    }

    /// Deletes an item with these options, and reports whether the write was unchecked.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_with(
        &self,
        sort: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<WriteReply, Error> {
        let (strict, sloppy) = self.client.mode(options.strict, options.sloppy);
        let message = proto::DeleteItemRequest {
            group: self.name.clone(),
            sort: sort.into(),
            context: options.context.clone(),
            consistency: self.client.consistency(options.consistency),
            strict,
            sloppy,
            request_id: request_id(options.request_id),
            deadline: None,
        };
        let send =
            |mut stub: GroupsClient<Connection>, request| async move { stub.delete(request).await };
        let response =
            self.call("coterie.v1.Groups/Delete", message, Effect::Writes, options.timeout, send);
        Ok(Written::from(response.await?).into())
    }

    /// Reads many items, and returns a result for each in their order.
    pub async fn get_many<S: Into<Bytes>>(
        &self,
        sorts: impl IntoIterator<Item = S>,
        options: &BatchOptions,
    ) -> Vec<Result<Reading, Error>> {
        let sorts = sorts.into_iter().map(Into::into).collect();
        self.client.read_batches(|gets| self.batches(gets), sorts, options).await
    }

    /// Writes or deletes many items, and returns a result for each in their order. The key of each entry is
    /// its sort key. It is no transaction, and a sort key that appears twice refuses all entries.
    pub async fn set_many(
        &self,
        entries: impl IntoIterator<Item = SetEntry>,
        options: &BatchOptions,
    ) -> Vec<Result<Written, Error>> {
        let kind = self.batches(Sets::new(&self.client, options));
        self.client.write_batches(kind, entries, options).await
    }

    fn batches<K>(&self, kind: K) -> InGroup<K> {
        InGroup { group: self.name.clone(), routing_key: self.routing_key.clone(), kind }
    }

    /// Sends a request to a replica of the group, and then to other nodes until one answers it.
    pub(super) async fn call<S: RpcClient, M, R, Called>(
        &self,
        method: &'static str,
        message: M,
        effect: Effect,
        timeout: Option<Duration>,
        send: impl Fn(S, Request<M>) -> Called,
    ) -> Result<R, Error>
    where
        M: Timed,
        R: Clocked,
        Called: Future<Output = Result<Response<R>, Status>>,
    {
        let Self { client, routing_key, .. } = self;
        let until = client.deadline(timeout);
        let replica = client.shared.replica(routing_key);
        let preference = Preference::first(replica.as_ref());
        call::run(client, preference, method, message, effect, until, &send)
            .await
            .finish(client)
            .await
    }
}
