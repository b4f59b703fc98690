//! A cluster for tests: servers that share one map in memory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use coterie_proto as proto;
use coterie_proto::kv_server::{Kv, KvServer};
use coterie_proto::registers_server::{Registers, RegistersServer};
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// Entries a page, so that a walk has several.
const PAGE_ENTRIES: usize = 100;

type Map = BTreeMap<Bytes, Bytes>;
type Answer<T> = Result<Response<T>, Status>;

/// Servers on loopback; they end with the runtime.
pub struct FakeCluster {
    addresses: Vec<SocketAddr>,
    map: Arc<Mutex<Map>>,
    refusals: Arc<AtomicUsize>,
    calls: Arc<AtomicUsize>,
}

struct Server {
    name: String,
    map: Arc<Mutex<Map>>,
    refusals: Arc<AtomicUsize>,
}

/// A register service that only scans, and finds nothing.
struct NoRegisters;

impl FakeCluster {
    /// Starts `nodes` servers.
    pub async fn start(nodes: usize) -> Self {
        let map = Arc::new(Mutex::new(Map::new()));
        let (mut addresses, refusals) = (Vec::new(), Arc::<AtomicUsize>::default());
        let calls = Arc::<AtomicUsize>::default();
        for index in 0..nodes {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap());
            let server = Server {
                name: format!("node-{index}"),
                map: map.clone(),
                refusals: refusals.clone(),
            };
            let calls = calls.clone();
            let count = move |request: Request<()>| -> Result<Request<()>, Status> {
                calls.fetch_add(1, Relaxed);
                Ok(request)
            };
            let serving = tonic::transport::Server::builder()
                .add_service(KvServer::with_interceptor(server, count))
                .add_service(RegistersServer::new(NoRegisters))
                .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
            tokio::spawn(serving);
        }
        Self { addresses, map, refusals, calls }
    }

    /// Waits until this many more calls have arrived.
    pub async fn wait_for_calls(&self, count: usize) {
        let goal = self.calls.load(Relaxed) + count;
        while self.calls.load(Relaxed) < goal {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// Where the servers listen.
    pub fn addresses(&self) -> Vec<String> {
        self.addresses.iter().map(SocketAddr::to_string).collect()
    }

    /// What is stored under a key.
    pub fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.map.lock().unwrap().get(key).cloned()
    }

    /// Stores a value, as a defective store might.
    pub fn put(&self, key: &'static [u8], value: Bytes) {
        self.map.lock().unwrap().insert(Bytes::from_static(key), value);
    }

    /// Loses a key, as a defective store would.
    pub fn lose(&self, key: &[u8]) -> Option<Bytes> {
        self.map.lock().unwrap().remove(key)
    }

    /// Refuses the next `calls` batch writes and scans with `OVERLOADED`.
    pub fn overload(&self, calls: usize) {
        self.refusals.store(calls, Relaxed);
    }

    /// Loses everything.
    pub fn clear(&self) {
        self.map.lock().unwrap().clear();
    }
}

impl Server {
    fn map(&self) -> MutexGuard<'_, Map> {
        self.map.lock().unwrap()
    }

    fn admit(&self) -> Result<(), Status> {
        if self.refusals.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
            return Ok(());
        }
        let details = ErrorDetails::with_error_info("OVERLOADED", proto::ERROR_DOMAIN, []);
        Err(Status::with_error_details(Code::ResourceExhausted, "busy", details))
    }

    fn receipt(&self) -> proto::Receipt {
        let replicas = vec![self.name.clone()];
        proto::Receipt {
            dot: "0@1.0".to_owned(),
            homes: replicas,
            placement: 1,
            ..Default::default()
        }
    }
}

#[tonic::async_trait]
impl Kv for Server {
    async fn clock(
        &self,
        _: Request<proto::ClockRequest>,
    ) -> Result<Response<proto::NodeTime>, Status> {
        Err(Status::unimplemented("this server has no clock"))
    }

    async fn get(
        &self,
        request: Request<proto::GetRequest>,
    ) -> Result<Response<proto::GetResponse>, Status> {
        let request = request.into_inner();
        let value = self.map().get(&request.key).cloned();
        let sibling =
            |value: &Bytes| proto::Sibling { value: value.clone(), written_ms: 1, expires_ms: 0 };
        let all = value.iter().filter(|_| request.all_siblings).map(sibling).collect();
        Ok(Response::new(proto::GetResponse {
            found: value.is_some(),
            value: value.unwrap_or_default(),
            context: Bytes::from_static(b"context"),
            all,
            ..proto::GetResponse::default()
        }))
    }

    async fn set(
        &self,
        request: Request<proto::SetRequest>,
    ) -> Result<Response<proto::SetResponse>, Status> {
        let request = request.into_inner();
        self.map().insert(request.key, request.value);
        let context = Bytes::from_static(b"context");
        Ok(Response::new(proto::SetResponse {
            context,
            receipt: Some(self.receipt()),
            clock: None,
        }))
    }

    async fn delete(
        &self,
        request: Request<proto::DeleteRequest>,
    ) -> Result<Response<proto::DeleteResponse>, Status> {
        self.map().remove(&request.into_inner().key);
        let context = Bytes::from_static(b"context");
        Ok(Response::new(proto::DeleteResponse {
            context,
            receipt: Some(self.receipt()),
            clock: None,
        }))
    }

    async fn batch_get(
        &self,
        request: Request<proto::BatchGetRequest>,
    ) -> Result<Response<proto::BatchGetResponse>, Status> {
        use proto::batch_get_result::Result as Is;
        let mut results = Vec::new();
        let proto::BatchGetRequest { keys, all_siblings, .. } = request.into_inner();
        for key in keys {
            let request = proto::GetRequest { key, all_siblings, ..proto::GetRequest::default() };
            let answer = self.get(Request::new(request)).await?.into_inner();
            results.push(proto::BatchGetResult { result: Some(Is::Ok(answer)) });
        }
        Ok(Response::new(proto::BatchGetResponse { results }))
    }

    async fn batch_set(
        &self,
        request: Request<proto::BatchSetRequest>,
    ) -> Result<Response<proto::BatchSetResponse>, Status> {
        use proto::batch_set_result::Result as Is;
        self.admit()?;
        let mut results = Vec::new();
        for entry in request.into_inner().entries {
            let result = if entry.key.is_empty() {
                let message =
                    "key: a key must be 1 to 4096 bytes long, but this one is 0".to_owned();
                let code = Code::InvalidArgument as i32;
                Is::Error(proto::KeyError { code, message, ..proto::KeyError::default() })
            } else {
                if entry.delete {
                    self.map().remove(&entry.key);
                } else {
                    self.map().insert(entry.key, entry.value);
                }
                let context = Bytes::from_static(b"context");
                Is::Ok(proto::SetResponse { context, receipt: Some(self.receipt()), clock: None })
            };
            results.push(proto::BatchSetResult { result: Some(result) });
        }
        Ok(Response::new(proto::BatchSetResponse { results, clock: None }))
    }

    type ScanStream = tokio_stream::Iter<std::vec::IntoIter<Result<proto::ScanResponse, Status>>>;

    async fn scan(
        &self,
        request: Request<proto::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        self.admit()?;
        let request = request.into_inner();
        let map = self.map();
        let entries: Vec<proto::ScanEntry> = map
            .iter()
            .filter(|(key, _)| key.starts_with(&request.prefix) && **key > request.page_token)
            .map(|(key, value)| proto::ScanEntry {
                key: key.clone(),
                value: if request.keys_only { Bytes::new() } else { value.clone() },
                context: if request.contexts { "context".into() } else { Bytes::new() },
                ..proto::ScanEntry::default()
            })
            .collect();
        // The last page is sent though nothing is on it.
        let total = entries.len().div_ceil(PAGE_ENTRIES).max(1);
        let pages = (0..total).map(|at| {
            let entries = entries.iter().skip(at * PAGE_ENTRIES).take(PAGE_ENTRIES);
            let entries: Vec<_> = entries.cloned().collect();
            let last = entries.last().map_or_default(|entry| entry.key.clone());
            Ok(proto::ScanResponse {
                entries,
                page_token: if at + 1 == total { Bytes::new() } else { last },
                partitions_done: u32::try_from(at + 1).unwrap(),
                partitions_total: u32::try_from(total).unwrap(),
                in_key_order: true,
            })
        });
        Ok(Response::new(tokio_stream::iter(pages.collect::<Vec<_>>())))
    }
}

#[tonic::async_trait]
impl Registers for NoRegisters {
    type ScanStream = tokio_stream::Once<Result<proto::RegisterScanResponse, Status>>;

    async fn scan(&self, _: Request<proto::RegisterScanRequest>) -> Answer<Self::ScanStream> {
        let last = proto::RegisterScanResponse {
            partitions_done: 1,
            partitions_total: 1,
            ..proto::RegisterScanResponse::default()
        };
        Ok(Response::new(tokio_stream::once(Ok(last))))
    }

    async fn get(&self, _: Request<proto::RegisterGetRequest>) -> Answer<proto::RegisterState> {
        Err(Status::unimplemented(""))
    }

    async fn watch(&self, _: Request<proto::RegisterWatchRequest>) -> Answer<proto::RegisterState> {
        Err(Status::unimplemented(""))
    }

    async fn set(
        &self,
        _: Request<proto::RegisterSetRequest>,
    ) -> Answer<proto::RegisterWriteResponse> {
        Err(Status::unimplemented(""))
    }

    async fn delete(
        &self,
        _: Request<proto::RegisterDeleteRequest>,
    ) -> Answer<proto::RegisterWriteResponse> {
        Err(Status::unimplemented(""))
    }

    async fn increment(
        &self,
        _: Request<proto::RegisterIncrementRequest>,
    ) -> Answer<proto::RegisterWriteResponse> {
        Err(Status::unimplemented(""))
    }

    async fn expire(
        &self,
        _: Request<proto::RegisterExpireRequest>,
    ) -> Answer<proto::RegisterWriteResponse> {
        Err(Status::unimplemented(""))
    }

    async fn load(
        &self,
        _: Request<proto::RegisterLoadRequest>,
    ) -> Answer<proto::RegisterWriteResponse> {
        Err(Status::unimplemented(""))
    }

    async fn limits(
        &self,
        _: Request<proto::RegisterLimitsRequest>,
    ) -> Answer<proto::RegisterLimits> {
        Err(Status::unimplemented(""))
    }
}
