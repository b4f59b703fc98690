//! One client's way to a store, in that store's protocol.

use bytes::Bytes;
use tonic::Status;

use super::etcd::Etcd;
use super::valkey::Valkey;
use crate::client::{Client, Connection};
use crate::proto::kv_client::KvClient;
use crate::proto::{self, Consistency, batch_get_result, batch_set_result};

/// Sends requests. Only [`Link::Grpc`] honours a consistency level.
#[derive(Clone)]
pub enum Link {
    /// The generated client without retries, so that one stack drives nodes and echo servers.
    Grpc(KvClient<Connection>),
    /// The Rust client, which chooses the node. It supports single gets and sets.
    Client(Client),
    /// One etcd member.
    Etcd(Etcd),
    /// A Valkey primary, or a node's Redis port.
    Valkey(Valkey),
}

impl Link {
    /// The generated client on a connection.
    pub fn grpc(connection: Connection) -> Self {
        Self::Grpc(KvClient::new(connection))
    }

    /// Reads a key.
    pub async fn get(&mut self, key: Bytes, level: Consistency) -> Result<Option<Bytes>, Status> {
        match self {
            Self::Grpc(kv) => {
                let request =
                    proto::GetRequest { key, consistency: level.into(), ..Default::default() };
                let answer = kv.get(request).await?.into_inner();
                Ok(answer.found.then_some(answer.value))
            }
            Self::Client(client) => {
                Ok(Box::pin(client.get(key)).await.map_err(failed)?.map(|got| got.value))
            }
            Self::Etcd(etcd) => etcd.get(key).await,
            Self::Valkey(valkey) => valkey.get(&key).await,
        }
    }

    /// Writes a key.
    pub async fn set(
        &mut self,
        key: Bytes,
        value: Bytes,
        level: Consistency,
    ) -> Result<(), Status> {
        match self {
            Self::Grpc(kv) => {
                let consistency = level.into();
                let request = proto::SetRequest { key, value, consistency, ..Default::default() };
                kv.set(request).await.map(drop)
            }
            Self::Client(client) => {
                Box::pin(client.set(key, value)).await.map(drop).map_err(failed)
            }
            Self::Etcd(etcd) => etcd.put(key, value).await,
            Self::Valkey(valkey) => valkey.write(&[b"SET", &key, &value]).await,
        }
    }

    /// Adds 1 to a counter.
    pub async fn increment(&mut self, key: &[u8]) -> Result<(), Status> {
        let Self::Valkey(valkey) = self else {
            return Err(Status::unimplemented("the benchmark increments only over RESP"));
        };
        valkey.write(&[b"INCR", key]).await
    }

    /// Reads several keys in one call. Fails unless all are found.
    pub async fn get_many(&mut self, keys: Vec<Bytes>, level: Consistency) -> Result<(), Status> {
        let (asked, consistency) = (keys.len(), level.into());
        let is_complete = if let Self::Valkey(valkey) = self {
            valkey.get_many(&keys).await? == asked
        } else {
            let request = proto::BatchGetRequest { keys, consistency, ..Default::default() };
            let results = self.kv()?.batch_get(request).await?.into_inner().results;
            let found = |result: &proto::BatchGetResult| matches!(&result.result, Some(batch_get_result::Result::Ok(answer)) if answer.found);
            results.len() == asked && results.iter().all(found)
        };
        if is_complete {
            Ok(())
        } else {
            Err(Status::not_found("a batch read did not return every key"))
        }
    }

    /// Writes several distinct keys in one call.
    pub async fn set_many(
        &mut self,
        records: Vec<(Bytes, Bytes)>,
        level: Consistency,
    ) -> Result<(), Status> {
        let kv = match self {
            Self::Etcd(etcd) => return etcd.put_many(records).await,
            Self::Valkey(valkey) => return valkey.set_many(&records).await,
            Self::Grpc(_) | Self::Client(_) => self.kv()?,
        };
        let entry = |(key, value)| proto::BatchSetEntry { key, value, ..Default::default() };
        let entries: Vec<_> = records.into_iter().map(entry).collect();
        let (asked, consistency) = (entries.len(), level.into());
        let request = proto::BatchSetRequest { entries, consistency, strict: false };
        let results = kv.batch_set(request).await?.into_inner().results;
        let failed = results.iter().find_map(|result| match &result.result {
            Some(batch_set_result::Result::Ok(_)) => None,
            Some(batch_set_result::Result::Error(error)) => {
                Some(Status::new(error.code.into(), &error.message))
            }
            None => {
                Some(Status::unknown("a batch result contains neither a response nor an error"))
            }
        });
        match failed {
            Some(status) => Err(status),
            None if results.len() != asked => {
                Err(Status::unknown("a batch response has too few results"))
            }
            None => Ok(()),
        }
    }

    /// Reads the records whose keys start with `prefix`, and returns their number.
    pub async fn scan(&mut self, prefix: Bytes) -> Result<usize, Status> {
        let kv = match self {
            Self::Etcd(etcd) => return etcd.scan(prefix).await,
            Self::Valkey(valkey) => return valkey.scan(&prefix).await,
            Self::Grpc(_) | Self::Client(_) => self.kv()?,
        };
        let request = proto::ScanRequest { prefix, ..Default::default() };
        let (mut pages, mut found) = (kv.scan(request).await?.into_inner(), 0);
        while let Some(page) = pages.message().await? {
            found += page.entries.len();
        }
        Ok(found)
    }

    /// Reads all concurrent values of a key at QUORUM.
    pub async fn siblings(&mut self, key: Bytes) -> Result<Vec<Bytes>, Status> {
        let request = proto::GetRequest { key, all_siblings: true, ..Default::default() };
        let answer = self.kv()?.get(request).await?.into_inner();
        Ok(answer.all.into_iter().map(|sibling| sibling.value).collect())
    }

    fn kv(&mut self) -> Result<&mut KvClient<Connection>, Status> {
        match self {
            Self::Grpc(kv) => Ok(kv),
            Self::Client(_) | Self::Etcd(_) | Self::Valkey(_) => {
                Err(Status::unimplemented("the benchmark sends this request only over gRPC"))
            }
        }
    }
}

fn failed(error: crate::client::Error) -> Status {
    Status::new(error.code(), error.to_string())
}
