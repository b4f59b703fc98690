//! An etcd member with default settings, and its client. Reads are linearizable.

use std::fs::File;
use std::path::Path;

use anyhow::Context as _;
use tokio::process::{Child, Command};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::target::Place;

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";

/// A `PutRequest`. Without a value, it is also a `RangeRequest` for one key.
#[derive(prost::Message)]
struct Request {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(prost::Message)]
struct Response {
    #[prost(int64, tag = "4")]
    count: i64,
}

/// `None` if etcd is not on `PATH`.
pub async fn version() -> Option<String> {
    let output = Command::new("etcd").arg("--version").output().await.ok()?;
    String::from_utf8_lossy(&output.stdout).lines().next().map(str::to_owned)
}

/// Starts the member at `place`, which is one of `all`.
pub fn start(place: &Place, all: &[Place], dir: &Path) -> anyhow::Result<(Child, Channel)> {
    let members: Vec<_> = all.iter().map(|it| format!("{0}=http://{0}:2380", it.ip)).collect();
    let [clients, peers] = [2379, 2380].map(|port| format!("http://{}:{port}", place.ip));
    let log = File::create(dir.join(format!("etcd-{}.log", place.ip)))?;
    let mut command = Command::new(&place.prefix[0]);
    command.args(&place.prefix[1..]).args(["etcd", "--name", &place.ip]).current_dir(dir);
    command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    command.args(["--initial-cluster", &members.join(",")]);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).process_group(0);
    let child = command.spawn().context("cannot start etcd")?;
    Ok((child, Endpoint::from_shared(clients)?.connect_lazy()))
}

/// Calls [`PUT`] or [`RANGE`], and returns the number of keys that were read.
pub async fn call(
    member: &Channel,
    path: &'static str,
    key: &str,
    value: &str,
) -> anyhow::Result<i64> {
    let (mut grpc, codec) = (Grpc::new(member.clone()), ProstCodec::<Request, Response>::new());
    let request = tonic::Request::new(Request { key: key.to_owned(), value: value.to_owned() });
    grpc.ready().await?;
    Ok(grpc.unary(request, PathAndQuery::from_static(path), codec).await?.into_inner().count)
}
