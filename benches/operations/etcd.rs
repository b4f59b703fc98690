//! Three etcd members with default settings, and the calls that `groups` needs. Reads are linearizable.

use std::fs::File;
use std::process::Stdio;

use bytes::Bytes;
use prost::Message;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::cluster::{address, folder, new_place};
use crate::common::{PATIENCE, wait_until};

const MEMBERS: u16 = 3;

/// The members are killed when this is dropped.
pub struct Etcd {
    channels: Vec<Channel>,
    _members: Vec<Child>,
    _dir: TempDir,
}

/// A `PutRequest` with a value, or a `RangeRequest` with the end of the range.
#[derive(Clone, Message)]
struct Pair {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", tag = "2")]
    value_or_end: Bytes,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    request_put: Option<Pair>,
}

impl Etcd {
    /// `None` if etcd is not on `PATH`.
    pub async fn start() -> Option<Self> {
        Command::new("etcd").arg("--version").stdout(Stdio::null()).status().await.ok()?;
        let (dir, first) = (folder(), address(MEMBERS));
        let places: Vec<_> = (0..MEMBERS).map(|at| new_place(dir.path(), first, at)).collect();
        let peers = places.iter().map(|it| format!("{}=http://{}", it.name, it.internal));
        let peers = peers.collect::<Vec<_>>().join(",");
        let (mut channels, mut members) = (Vec::new(), Vec::new());
        for place in &places {
            let [client, peer] = [place.client, place.internal].map(|it| format!("http://{it}"));
            let mut command = Command::new("etcd");
            command.args(["--name", &place.name, "--initial-cluster", &peers]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
            command.stderr(File::create(dir.path().join(format!("{}.log", place.name))).unwrap());
            command.current_dir(dir.path()).kill_on_drop(true);
            members.push(command.spawn().expect("cannot start etcd"));
            channels.push(Endpoint::from_shared(client).unwrap().connect_lazy());
        }
        let etcd = Self { channels, _members: members, _dir: dir };
        for member in &etcd.channels {
            let serves = async || range(member, "a".to_owned(), "b".to_owned()).await.is_ok();
            wait_until(PATIENCE, "etcd does not serve", serves).await;
        }
        Some(etcd)
    }

    /// Writes up to 128 keys in one transaction.
    pub async fn put_many(&self, records: impl Iterator<Item = (String, Bytes)>) {
        let put = |(key, value_or_end)| RequestOp { request_put: Some(Pair { key, value_or_end }) };
        let request = TxnRequest { success: records.map(put).collect() };
        let written = call::<_, ()>(self.any_member(), "/etcdserverpb.KV/Txn", request).await;
        written.expect("cannot write to etcd");
    }

    /// Reads the keys from `start` up to but not including `end`, and returns their number.
    pub async fn range(&self, start: String, end: String) -> usize {
        range(self.any_member(), start, end).await.expect("cannot read from etcd").kvs.len()
    }

    fn any_member(&self) -> &Channel {
        &self.channels[rand::random_range(0..self.channels.len())]
    }
}

async fn range(member: &Channel, key: String, end: String) -> Result<RangeResponse, Status> {
    call(member, "/etcdserverpb.KV/Range", Pair { key, value_or_end: end.into() }).await
}

async fn call<M, R>(member: &Channel, path: &'static str, message: M) -> Result<R, Status>
where
    M: Message + 'static,
    R: Message + Default + 'static,
{
    let (mut grpc, path) = (Grpc::new(member.clone()), PathAndQuery::from_static(path));
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(grpc.unary(Request::new(message), path, ProstCodec::<M, R>::new()).await?.into_inner())
}
