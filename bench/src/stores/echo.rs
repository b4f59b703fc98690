//! The ceiling: servers that answer at once.
//!
//! The same service, the same message sizes, the same transport as a node, and nothing behind it.
//! What a node reaches of their rate is what it keeps of what gRPC allows. By default each
//! has as many threads as a node.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::link::Endpoints;
use coterie_cli::harness::cluster::{this_program, threads_of};
use coterie_cli::support::exit::Exit;
use coterie_cli::support::{shutdown, term};
use coterie_proto as proto;
use coterie_proto::kv_server::{Kv, KvServer};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::target::Target;

/// About as long as the context of a key with one writer.
const CONTEXT: &[u8] = &[0; 56];
/// An echo server listens within this.
const START_WITHIN: Duration = Duration::from_secs(10);

/// Run one echo server: print its address, and serve until standard input ends
#[derive(clap::Args, Debug)]
pub struct EchoArgs {
    /// Size in bytes of the value in each response
    #[arg(long)]
    pub value_bytes: usize,
    /// Number of server threads
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub threads: u16,
}

/// Echo servers as child processes; they end when this is dropped.
pub struct EchoServers {
    children: Vec<Child>,
    addresses: Vec<String>,
}

impl EchoServers {
    /// Starts `count` servers of so many threads on ports that the system chooses.
    ///
    /// # Errors
    /// If one does not start.
    pub async fn start(count: usize, threads: u16, value_bytes: usize) -> anyhow::Result<Self> {
        let mut servers = Self { children: Vec::new(), addresses: Vec::new() };
        for _ in 0..count {
            let mut child = Command::new(this_program()?)
                .arg("echo")
                .args(["--value-bytes", &value_bytes.to_string()])
                .arg(format!("--threads={threads}"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()
                .context("cannot start an echo server")?;
            let stdout = child.stdout.take().context("an echo server has no standard output")?;
            let mut first = BufReader::new(stdout).lines();
            let line = tokio::time::timeout(START_WITHIN, first.next_line()).await;
            let line = line.context("an echo server did not start in time")??;
            servers.addresses.push(line.context("an echo server exited during startup")?);
            servers.children.push(child);
        }
        Ok(servers)
    }

    /// Connects the load generator.
    ///
    /// # Errors
    /// If a server cannot be reached.
    pub async fn target(&self, shape: &Shape) -> anyhow::Result<Target> {
        let processes = self.children.iter().filter_map(Child::id).collect();
        Target::connect(&Endpoints::plaintext(self.addresses.clone()), processes, shape).await
    }
}

/// Prints the address of a new server, and serves until standard input ends.
pub async fn serve(value_bytes: usize) -> anyhow::Result<Exit> {
    let (address, server) = listen(value_bytes)?;
    term::line(address)?;
    tokio::select! {
        served = server => served.context("the echo server failed")?,
        () = shutdown::parent_gone() => {}
    }
    Ok(Exit::Ok)
}

/// Binds a free port. Returns its address, and the future that serves requests.
///
/// # Errors
/// If no port is free.
fn listen(
    value_bytes: usize,
) -> anyhow::Result<(SocketAddr, impl Future<Output = Result<(), tonic::transport::Error>>)> {
    let incoming = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into());
    let incoming = incoming.map_err(|error| anyhow::anyhow!(error)).context("cannot listen")?;
    let incoming = incoming.with_nodelay(Some(true));
    let echo = KvServer::new(Echo { value: Bytes::from(vec![b'v'; value_bytes]) });
    let server = tonic::transport::Server::builder().add_service(echo);
    Ok((incoming.local_addr()?, server.serve_with_incoming(incoming)))
}

struct Echo {
    value: Bytes,
}

impl Echo {
    fn found(&self) -> proto::GetResponse {
        let (value, context) = (self.value.clone(), Bytes::from_static(CONTEXT));
        proto::GetResponse { found: true, value, context, ..proto::GetResponse::default() }
    }

    fn receipt() -> proto::Receipt {
        proto::Receipt {
            dot: "0123456789abcdef@1790000000000.0".to_owned(),
            homes: vec!["node-0".to_owned(), "node-1".to_owned()],
            hints: Vec::new(),
            placement: 1,
            unchecked: false,
        }
    }
}

#[tonic::async_trait]
impl Kv for Echo {
    async fn clock(
        &self,
        _: Request<proto::ClockRequest>,
    ) -> Result<Response<proto::NodeTime>, Status> {
        Err(Status::unimplemented("this server has no clock"))
    }

    async fn get(
        &self,
        _: Request<proto::GetRequest>,
    ) -> Result<Response<proto::GetResponse>, Status> {
        Ok(Response::new(self.found()))
    }

    async fn set(
        &self,
        _: Request<proto::SetRequest>,
    ) -> Result<Response<proto::SetResponse>, Status> {
        let (context, receipt) = (Bytes::from_static(CONTEXT), Some(Self::receipt()));
        Ok(Response::new(proto::SetResponse { context, receipt, clock: None }))
    }

    async fn delete(
        &self,
        _: Request<proto::DeleteRequest>,
    ) -> Result<Response<proto::DeleteResponse>, Status> {
        let (context, receipt) = (Bytes::from_static(CONTEXT), Some(Self::receipt()));
        Ok(Response::new(proto::DeleteResponse { context, receipt, clock: None }))
    }

    async fn batch_get(
        &self,
        request: Request<proto::BatchGetRequest>,
    ) -> Result<Response<proto::BatchGetResponse>, Status> {
        use proto::batch_get_result::Result as Is;
        let result = proto::BatchGetResult { result: Some(Is::Ok(self.found())) };
        let results = vec![result; request.into_inner().keys.len()];
        Ok(Response::new(proto::BatchGetResponse { results }))
    }

    async fn batch_set(
        &self,
        request: Request<proto::BatchSetRequest>,
    ) -> Result<Response<proto::BatchSetResponse>, Status> {
        use proto::batch_set_result::Result as Is;
        let (context, receipt) = (Bytes::from_static(CONTEXT), Some(Self::receipt()));
        let ok = Is::Ok(proto::SetResponse { context, receipt, clock: None });
        let result = proto::BatchSetResult { result: Some(ok) };
        let results = vec![result; request.into_inner().entries.len()];
        Ok(Response::new(proto::BatchSetResponse { results, clock: None }))
    }

    type ScanStream = futures_util::stream::Empty<Result<proto::ScanResponse, Status>>;

    async fn scan(
        &self,
        _: Request<proto::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        Ok(Response::new(futures_util::stream::empty()))
    }
}

/// The threads of each node in a local cluster of this size. The thread layout changes throughput by
/// itself, so echo servers get that of the nodes.
pub fn threads_like(nodes: u16) -> u16 {
    u16::try_from(threads_of(nodes)).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shape;

    #[tokio::test]
    async fn a_scan_that_misses_its_keys_fails() {
        let (address, server) = listen(1).unwrap();
        tokio::spawn(server);
        let echo = Endpoints::plaintext(vec![address.to_string()]);
        let target = Target::connect(&echo, Vec::new(), &shape()).await.unwrap();
        assert!(target.scan(Duration::ZERO).await.unwrap_err().to_string().contains("0 of 10"));
    }
}
