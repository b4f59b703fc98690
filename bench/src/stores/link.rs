//! One client's way to any of the stores, in that store's protocol.

use bytes::Bytes;
use coterie_cli::harness::bench::link::{Grpc, Link};
use coterie_client::{Client, SetEntry};
use coterie_proto as proto;
use coterie_proto::Consistency;
use tonic::Status;

use super::etcd::Etcd;
use super::resp::Pool;
use super::valkey;

/// Sends requests. Only [`StoreLink::Grpc`] honours a consistency level.
#[derive(Clone)]
pub enum StoreLink {
    /// A node or an echo server, so that one stack drives both.
    Grpc(Grpc),
    /// The Rust client, which chooses the node. It supports single gets, and sets.
    Client(Client),
    /// One etcd member. The keys of a batch read must be consecutive.
    Etcd(Etcd),
    /// A Valkey primary.
    Valkey(Pool),
    /// A node's Redis port, or a Kvrocks primary. Each decides by itself when a write is done.
    Redis(Pool),
}

impl StoreLink {
    /// The generated client on a connection.
    pub fn grpc(connection: coterie_client::Connection) -> Self {
        Self::Grpc(Grpc::new(connection))
    }

    /// Adds 1 to a counter.
    pub async fn increment(&self, key: &[u8]) -> Result<(), Status> {
        match self {
            Self::Valkey(pool) => valkey::write(pool, &[b"INCR", key]).await,
            Self::Redis(pool) => pool.call(&[&[b"INCR", key]]).await.map(drop),
            Self::Grpc(_) | Self::Client(_) | Self::Etcd(_) => {
                Err(Status::unimplemented("the benchmark increments only over RESP"))
            }
        }
    }

    /// Reads the records whose keys start with `prefix`, and returns their number.
    pub async fn scan(&mut self, prefix: Bytes) -> Result<usize, Status> {
        let Grpc(kv) = match self {
            Self::Etcd(etcd) => return etcd.scan(prefix).await,
            Self::Valkey(pool) | Self::Redis(pool) => return valkey::scan(pool, &prefix).await,
            Self::Grpc(_) | Self::Client(_) => self.only_grpc()?,
        };
        let request = proto::ScanRequest { prefix, ..Default::default() };
        let (mut pages, mut found) = (kv.scan(request).await?.into_inner(), 0);
        while let Some(page) = pages.message().await? {
            found += page.entries.len();
        }
        Ok(found)
    }

    fn only_grpc(&mut self) -> Result<&mut Grpc, Status> {
        match self {
            Self::Grpc(grpc) => Ok(grpc),
            Self::Client(_) | Self::Etcd(_) | Self::Valkey(_) | Self::Redis(_) => {
                Err(Status::unimplemented("the benchmark sends this request only over gRPC"))
            }
        }
    }
}

impl Link for StoreLink {
    async fn get(&mut self, key: Bytes, level: Consistency) -> Result<Option<Bytes>, Status> {
        match self {
            Self::Grpc(grpc) => grpc.get(key, level).await,
            Self::Client(client) => {
                Ok(Box::pin(client.get(key)).await.map_err(failed)?.map(|got| got.value))
            }
            Self::Etcd(etcd) => etcd.get(key).await,
            Self::Valkey(pool) | Self::Redis(pool) => pool.get(&key).await,
        }
    }

    async fn set(&mut self, key: Bytes, value: Bytes, level: Consistency) -> Result<(), Status> {
        match self {
            Self::Grpc(grpc) => grpc.set(key, value, level).await,
            Self::Client(client) => {
                Box::pin(client.set(key, value)).await.map(drop).map_err(failed)
            }
            Self::Etcd(etcd) => etcd.put(key, value).await,
            Self::Valkey(pool) => valkey::write(pool, &[b"SET", &key, &value]).await,
            Self::Redis(pool) => pool.call(&[&[b"SET", &key, &value]]).await.map(drop),
        }
    }

    async fn count_found(&mut self, keys: Vec<Bytes>, level: Consistency) -> Result<usize, Status> {
        match self {
            Self::Grpc(_) | Self::Client(_) => self.only_grpc()?.count_found(keys, level).await,
            Self::Etcd(etcd) => etcd.get_consecutive(&keys).await,
            Self::Valkey(pool) | Self::Redis(pool) => pool.get_many(&keys).await,
        }
    }

    async fn set_many(
        &mut self,
        records: Vec<(Bytes, Bytes)>,
        level: Consistency,
    ) -> Result<(), Status> {
        match self {
            Self::Grpc(grpc) => grpc.set_many(records, level).await,
            Self::Client(client) => {
                let entries = records.into_iter().map(|(key, value)| SetEntry::set(key, value));
                let results = Box::pin(client.set_many(entries.collect::<Vec<_>>())).await;
                results.into_iter().try_for_each(|it| it.map(drop).map_err(failed))
            }
            Self::Etcd(etcd) => etcd.put_many(records).await,
            Self::Valkey(pool) => valkey::set_many(pool, &records).await,
            Self::Redis(pool) => pool.set_many(&records).await,
        }
    }

    async fn siblings(&mut self, key: Bytes) -> Result<Vec<Bytes>, Status> {
        self.only_grpc()?.siblings(key).await
    }
}

fn failed(error: coterie_client::Error) -> Status {
    Status::new(error.code(), error.to_string())
}
