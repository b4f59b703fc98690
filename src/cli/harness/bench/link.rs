//! How the load reaches a store.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use coterie_client::{Client, Connection, Dialer, Options, was_refused_by_transport};
use coterie_proto as proto;
use coterie_proto::kv_client::KvClient;
use coterie_proto::{Consistency, StatusResponse, batch_get_result, batch_set_result};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::transport::Endpoint;

use crate::harness::cluster::Cluster;

/// Flow-control windows that never stall small values.
const WINDOW_BYTES: u32 = 2 << 20;
/// For each connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// A proxy refuses the requests that are on their way when it ends a connection.
const RESENDS_MAX: usize = 3;

/// One client's way to a store, in that store's protocol.
pub trait Link: Clone + Send + Sync + 'static {
    /// Reads a key.
    fn get(
        &mut self,
        key: Bytes,
        level: Consistency,
    ) -> impl Future<Output = Result<Option<Bytes>, Status>> + Send;

    /// Writes a key.
    fn set(
        &mut self,
        key: Bytes,
        value: Bytes,
        level: Consistency,
    ) -> impl Future<Output = Result<(), Status>> + Send;

    /// Reads several keys in one call, and returns how many exist.
    fn count_found(
        &mut self,
        keys: Vec<Bytes>,
        level: Consistency,
    ) -> impl Future<Output = Result<usize, Status>> + Send;

    /// Writes several distinct keys in one call.
    fn set_many(
        &mut self,
        records: Vec<(Bytes, Bytes)>,
        level: Consistency,
    ) -> impl Future<Output = Result<(), Status>> + Send;

    /// Reads all concurrent values of a key at QUORUM.
    fn siblings(&mut self, key: Bytes) -> impl Future<Output = Result<Vec<Bytes>, Status>> + Send;

    /// Reads several keys in one call. Fails unless all exist.
    fn get_many(
        &mut self,
        keys: Vec<Bytes>,
        level: Consistency,
    ) -> impl Future<Output = Result<(), Status>> + Send {
        async move {
            let asked = keys.len();
            if self.count_found(keys, level).await? == asked {
                Ok(())
            } else {
                Err(Status::not_found("a batch read did not return every key"))
            }
        }
    }
}

/// The generated client. It resends only what no server has processed, as most gRPC libraries do.
#[derive(Clone)]
pub struct Grpc(pub KvClient<Connection>);

/// The addresses of gRPC servers, and the credentials for them.
#[derive(Clone)]
pub struct Endpoints {
    pub addresses: Vec<String>,
    pub(crate) dialer: Dialer,
}

impl Endpoints {
    /// Servers without TLS.
    pub fn plaintext(addresses: Vec<String>) -> Self {
        Self { addresses, dialer: Dialer::default() }
    }

    /// The nodes of a local cluster at these addresses.
    pub fn within(cluster: &Cluster, addresses: Vec<String>) -> Self {
        Self { addresses, dialer: cluster.status_client().dialer().clone() }
    }

    /// Whether the connections are encrypted.
    pub fn uses_tls(&self) -> bool {
        self.dialer.uses_tls()
    }

    /// The status of the first node.
    ///
    /// # Errors
    /// If it cannot be reached, or refuses.
    pub async fn status(&self) -> anyhow::Result<StatusResponse> {
        let client = Client::dial(self.dialer.clone(), self.addresses.clone(), Options::default())?;
        let address = &self.addresses[0];
        client.status(address).await.map_err(|error| {
            let what = if error.is_an_answer() { "get the status of" } else { "reach" };
            anyhow::Error::from(error).context(format!("cannot {what} {address}"))
        })
    }

    /// Opens `count` connections, spread over the servers.
    ///
    /// # Errors
    /// If a server cannot be reached.
    pub async fn connect(&self, count: usize) -> anyhow::Result<Vec<Connection>> {
        let mut endpoints = Vec::new();
        for address in self.addresses.iter().take(count.max(1)) {
            let address = address.trim_start_matches("https://");
            // Channels connect lazily, and their errors do not name the address.
            let probe = tokio::time::timeout(CONNECT_WITHIN, TcpStream::connect(address)).await;
            probe.unwrap_or_else(|elapsed| Err(elapsed.into())).with_context(|| {
                format!("cannot connect to {address}: is a node listening for clients there?")
            })?;
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES);
            endpoints.push(endpoint);
        }
        let endpoints = endpoints.into_iter().cycle().take(count.max(1));
        Ok(endpoints.map(|it| self.dialer.connection(it, CONNECT_WITHIN)).collect())
    }
}

impl Grpc {
    /// The client on a connection.
    pub fn new(connection: Connection) -> Self {
        Self(KvClient::new(connection))
    }
}

/// Calls a method of the generated client, and returns the message of its response.
macro_rules! send {
    ($link:ident.$method:ident($request:ident)) => {{
        let mut resends = 0;
        loop {
            match $link.0.$method($request.clone()).await {
                Err(status) if resends < RESENDS_MAX && was_refused_by_transport(&status) => {
                    resends += 1;
                }
                response => break response.map(tonic::Response::into_inner),
            }
        }
    }};
}

/// Reads set `latest`, so that a key with concurrent values counts as read instead of failing with a conflict.
impl Link for Grpc {
    async fn get(&mut self, key: Bytes, level: Consistency) -> Result<Option<Bytes>, Status> {
        let request = proto::GetRequest {
            key,
            consistency: level.into(),
            latest: true,
            ..Default::default()
        };
        let answer = send!(self.get(request))?;
        Ok(answer.found.then_some(answer.value))
    }

    async fn set(&mut self, key: Bytes, value: Bytes, level: Consistency) -> Result<(), Status> {
        let consistency = level.into();
        let request = proto::SetRequest { key, value, consistency, ..Default::default() };
        send!(self.set(request)).map(drop)
    }

    async fn count_found(&mut self, keys: Vec<Bytes>, level: Consistency) -> Result<usize, Status> {
        let consistency = level.into();
        let request =
            proto::BatchGetRequest { keys, consistency, latest: true, ..Default::default() };
        let mut found = 0;
        for result in send!(self.batch_get(request))?.results {
            match result.result {
                Some(batch_get_result::Result::Ok(got)) => found += usize::from(got.found),
                Some(batch_get_result::Result::Error(error)) => {
                    return Err(Status::new(error.code.into(), error.message));
                }
                None => {}
            }
        }
        Ok(found)
    }

    async fn set_many(
        &mut self,
        records: Vec<(Bytes, Bytes)>,
        level: Consistency,
    ) -> Result<(), Status> {
        let entry = |(key, value)| proto::BatchSetEntry { key, value, ..Default::default() };
        let entries: Vec<_> = records.into_iter().map(entry).collect();
        let (asked, consistency) = (entries.len(), level.into());
        let request = proto::BatchSetRequest { entries, consistency, ..Default::default() };
        let results = send!(self.batch_set(request))?.results;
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

    async fn siblings(&mut self, key: Bytes) -> Result<Vec<Bytes>, Status> {
        let request = proto::GetRequest { key, all_siblings: true, ..Default::default() };
        let answer = send!(self.get(request))?;
        Ok(answer.all.into_iter().map(|sibling| sibling.value).collect())
    }
}
