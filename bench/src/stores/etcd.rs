//! etcd as a peer: the flags of a member, and the few messages of `etcdserverpb.KV` that the
//! benchmark needs. Reads are linearizable, which is etcd's default.

use std::path::Path;

use bytes::Bytes;
use coterie_client::{ANSWER_BYTES_MAX, Connection};
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// The largest database that etcd recommends. The default of 2 GiB is too small for some data sets.
const QUOTA_BYTES: u64 = 8 << 30;

/// A connection to one member.
#[derive(Clone)]
pub struct Etcd(Grpc<Connection>);

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct CompactionRequest {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(bool, tag = "2")]
    physical: bool,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    request_put: Option<PutRequest>,
}

/// The flags of member `index`. Members serve clients at `ports`, and each other one port higher.
pub fn flags(index: usize, ports: &[u16], data: &Path) -> Vec<String> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let member = |(index, port): (usize, &u16)| format!("member-{index}={}", url(port + 1));
    let members: Vec<String> = ports.iter().enumerate().map(member).collect();
    let (clients, peers) = (url(ports[index]), url(ports[index] + 1));
    vec![
        format!("--name=member-{index}"),
        format!("--data-dir={}", data.display()),
        format!("--listen-client-urls={clients}"),
        format!("--advertise-client-urls={clients}"),
        format!("--listen-peer-urls={peers}"),
        format!("--initial-advertise-peer-urls={peers}"),
        format!("--initial-cluster={}", members.join(",")),
        format!("--quota-backend-bytes={QUOTA_BYTES}"),
    ]
}

impl Etcd {
    /// A client on a connection.
    pub fn new(connection: Connection) -> Self {
        Self(Grpc::new(connection).max_decoding_message_size(ANSWER_BYTES_MAX))
    }

    /// Reads a key.
    pub async fn get(&mut self, key: Bytes) -> Result<Option<Bytes>, Status> {
        Ok(self.range(key, Bytes::new()).await?.kvs.pop().map(|found| found.value))
    }

    /// Reads the records with a prefix that does not end in 0xff, and returns their number.
    pub async fn scan(&mut self, prefix: Bytes) -> Result<usize, Status> {
        let mut end = prefix.to_vec();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        Ok(self.range(prefix, end.into()).await?.kvs.len())
    }

    /// Reads consecutive keys as one range, and returns how many exist.
    pub async fn get_consecutive(&mut self, keys: &[Bytes]) -> Result<usize, Status> {
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(0) };
        Ok(self.range(first.clone(), [last, &b"\0"[..]].concat().into()).await?.kvs.len())
    }

    /// Writes a key.
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), Status> {
        self.call("/etcdserverpb.KV/Put", PutRequest { key, value }).await
    }

    /// Writes up to 128 keys in one transaction.
    pub async fn put_many(&mut self, records: Vec<(Bytes, Bytes)>) -> Result<(), Status> {
        let put = |(key, value)| RequestOp { request_put: Some(PutRequest { key, value }) };
        let success = records.into_iter().map(put).collect();
        self.call("/etcdserverpb.KV/Txn", TxnRequest { success }).await
    }

    /// Discards the history on all members, and waits until this one has removed it from its disk.
    pub async fn compact(mut self) -> Result<(), Status> {
        let header = self.range("probe".into(), Bytes::new()).await?.header.unwrap_or_default();
        let request = CompactionRequest { revision: header.revision, physical: true };
        self.call("/etcdserverpb.KV/Compact", request).await
    }

    async fn range(&mut self, key: Bytes, range_end: Bytes) -> Result<RangeResponse, Status> {
        self.call("/etcdserverpb.KV/Range", RangeRequest { key, range_end }).await
    }

    async fn call<M, R>(&mut self, path: &'static str, message: M) -> Result<R, Status>
    where
        M: Message + 'static,
        R: Message + Default + 'static,
    {
        self.0.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::default());
        Ok(self.0.unary(Request::new(message), path, codec).await?.into_inner())
    }
}
