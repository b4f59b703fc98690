//! A gRPC client generated from the proto file, as an application in any language has it.

use std::error::Error;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use coterie_client::ErrorKind;
use coterie_proto as proto;
use coterie_proto::kv_client::KvClient;
use coterie_proto::registers_client::RegistersClient;
use coterie_proto::{DeleteRequest, GetRequest, SetRequest};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, ConnectError, Request, Status};
use tonic_types::StatusExt as _;

use crate::bulk_value;
use crate::credentials::Credentials;
use crate::history::Conflict;

/// Response metadata: the write did not read a majority of replicas, or no majority stored it.
const UNCHECKED: &str = "coterie-unchecked";
/// The type of the status detail that carries the siblings of a conflict.
const CONFLICT: &str = "type.googleapis.com/coterie.v1.Conflict";
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// Keep-alive pings detect a connection whose peer disappeared without closing it.
const PING_EVERY: Duration = Duration::from_secs(5);

/// A connection to one node.
#[derive(Clone, Debug)]
pub struct Stock {
    kv: KvClient<Channel>,
    registers: RegistersClient<Channel>,
    credentials: Option<Credentials>,
}

/// Opens the channel's TLS connections.
struct Connector(Credentials);

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = anyhow::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<anyhow::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let credentials = self.0.clone();
        Box::pin(async move {
            let address = uri.authority().context("the URI has no host")?;
            Ok(TokioIo::new(credentials.connect(address.as_str(), "h2").await?))
        })
    }
}

impl Stock {
    /// Connects on first use, with TLS and the token if there are credentials. Must be called
    /// within a tokio runtime.
    ///
    /// # Errors
    /// If `address` is not `host:port`.
    pub fn new(address: &str, credentials: Option<&Credentials>) -> anyhow::Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .with_context(|| format!("invalid address `{address}`"))?
            .connect_timeout(CONNECT_WITHIN)
            .http2_keep_alive_interval(PING_EVERY);
        let channel = match credentials {
            Some(credentials) => {
                endpoint.connect_with_connector_lazy(Connector(credentials.clone()))
            }
            None => endpoint.connect_lazy(),
        };
        let (kv, registers) = (KvClient::new(channel.clone()), RegistersClient::new(channel));
        Ok(Self { kv, registers, credentials: credentials.cloned() })
    }

    /// The stub of the `Registers` service.
    pub fn registers(&self) -> RegistersClient<Channel> {
        self.registers.clone()
    }

    /// Makes one attempt at a read, at the default consistency level. A conflict is an answer.
    pub async fn read(
        &self,
        key: &str,
        sloppy: bool,
        timeout: Duration,
    ) -> Result<Shown, AttemptError> {
        let get = GetRequest { key: Bytes::from(key.to_owned()), sloppy, ..Default::default() };
        let call = async { self.kv.clone().get(self.request(get, Some(timeout))?).await };
        let answer = tokio::time::timeout(timeout, call).await;
        match answer.unwrap_or_else(|_| Err(no_response(timeout))) {
            Ok(response) => {
                let reply = response.into_inner();
                let value = reply.found.then(|| bulk_value::shorten(&reply.value));
                Ok(Shown {
                    values: value.into_iter().collect(),
                    conflict: None,
                    context: reply.context,
                })
            }
            Err(status) => conflict_in(&status).ok_or_else(|| classify(&status)),
        }
    }

    /// Makes one attempt at a write, at the default consistency level.
    ///
    /// Applications time out in two ways, and the request id picks one. Some set a gRPC deadline and
    /// cancel the call. Others only stop waiting, so a stalled node runs the call when it resumes.
    pub async fn write(
        &self,
        key: &str,
        change: &Change,
        sloppy: bool,
        timeout: Duration,
    ) -> Result<Acknowledged, AttemptError> {
        let cancels = change.request_id[0].is_multiple_of(2);
        let deadline = cancels.then_some(timeout);
        let key = Bytes::from(key.to_owned());
        let mut call = tokio::spawn(self.clone().send(key, change.clone(), sloppy, deadline));
        let status = match tokio::time::timeout(timeout, &mut call).await {
            Ok(Ok(Ok(acknowledged))) => return Ok(acknowledged),
            Ok(Ok(Err(status))) => status,
            Ok(Err(error)) => Status::internal(error.to_string()),
            Err(_) => no_response(timeout),
        };
        if cancels {
            call.abort();
        }
        Err(classify(&status))
    }

    async fn send(
        mut self,
        key: Bytes,
        change: Change,
        sloppy: bool,
        deadline: Option<Duration>,
    ) -> Result<Acknowledged, Status> {
        let value = change.bytes();
        let (context, request_id) = (change.context, Bytes::copy_from_slice(&change.request_id));
        let (metadata, context, receipt) = match value {
            Some(value) => {
                let ttl_ms = change.ttl_ms.unwrap_or(0);
                let set = SetRequest {
                    key,
                    value,
                    context,
                    ttl_ms,
                    request_id,
                    sloppy,
                    ..Default::default()
                };
                let request = self.request(set, deadline)?;
                let (metadata, reply, _) = self.kv.set(request).await?.into_parts();
                (metadata, reply.context, reply.receipt)
            }
            None => {
                let delete =
                    DeleteRequest { key, context, request_id, sloppy, ..Default::default() };
                let request = self.request(delete, deadline)?;
                let response = self.kv.delete(request).await?;
                let (metadata, reply, _) = response.into_parts();
                (metadata, reply.context, reply.receipt)
            }
        };
        let dot = receipt.unwrap_or_default().dot;
        Ok(Acknowledged { context, dot, unchecked: is_unchecked(&metadata) })
    }

    /// Adds the deadline and the token to a message.
    ///
    /// # Errors
    /// If the token cannot be read.
    pub fn request<M>(&self, message: M, deadline: Option<Duration>) -> Result<Request<M>, Status> {
        let mut request = Request::new(message);
        if let Some(deadline) = deadline {
            request.set_timeout(deadline);
        }
        if let Some(credentials) = &self.credentials {
            let value = credentials.authorization().and_then(|text| Ok(text.parse()?));
            let value = value.map_err(|error| Status::unauthenticated(format!("{error:#}")))?;
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }
}

/// Whether a node rejected the credentials. The harness does not retry such a request, and counts it
/// as failed.
pub fn is_denial(code: Code) -> bool {
    matches!(code, Code::Unauthenticated | Code::PermissionDenied)
}

fn no_response(timeout: Duration) -> Status {
    Status::deadline_exceeded(format!("no response within {timeout:.1?}"))
}

/// The siblings among a status's details.
fn conflict_in(status: &Status) -> Option<Shown> {
    let details = tonic_types::Status::decode(status.details()).ok()?.details;
    let detail = details.iter().find(|detail| detail.type_url == CONFLICT)?;
    let conflict = proto::Conflict::decode(detail.value.as_slice()).ok()?;
    Some(Shown {
        values: conflict.siblings.iter().map(|it| bulk_value::shorten(&it.value)).collect(),
        conflict: Some(Conflict { deleted: conflict.deleted }),
        context: conflict.context,
    })
}

fn is_unchecked(metadata: &MetadataMap) -> bool {
    metadata.get(UNCHECKED).is_some_and(|value| value == "true")
}

/// The chain of errors behind a transport error.
pub fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&error| error.source())
}

/// Whether the call failed because no connection could be made.
pub fn never_connected(status: &Status) -> bool {
    causes(status).any(|error| error.downcast_ref::<ConnectError>().is_some())
}

/// The root cause of a transport error, which itself says little, or else the node's message.
pub fn detail(status: &Status) -> String {
    causes(status).last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// An attempt had no effect only if the node says so, or if no connection could be made.
fn classify(status: &Status) -> AttemptError {
    let info = status.get_details_error_info();
    let outcome = info.as_ref().and_then(|info| info.metadata.get("outcome"));
    let kind = match status.code() {
        Code::Cancelled | Code::DeadlineExceeded => ErrorKind::Timeout,
        _ if status.source().is_some() => ErrorKind::Unreachable,
        Code::Unavailable | Code::ResourceExhausted => ErrorKind::Unavailable,
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Invalid,
        code if is_denial(code) => ErrorKind::Invalid,
        Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => ErrorKind::Refused,
        _ => ErrorKind::Internal,
    };
    AttemptError {
        kind,
        no_effect: never_connected(status) || outcome.is_some_and(|outcome| outcome == "known"),
        message: format!("{:?}: {}", status.code(), detail(status)),
    }
}

/// A write to be made.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// None: a tombstone.
    pub value: Option<String>,
    /// The context of the read that it is based on.
    pub context: Bytes,
    /// The number of that read in the history, if a checker needs it.
    pub basis: Option<u64>,
    /// Names the request.
    pub request_id: [u8; 16],
    /// The TTL of the value, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// Whether `value` is only the label of a large value.
    pub is_bulk: bool,
}

impl Change {
    /// The value as it is sent.
    pub fn bytes(&self) -> Option<Bytes> {
        let value = self.value.as_ref()?;
        Some(if self.is_bulk { bulk_value::expand(value) } else { value.clone().into() })
    }
}

/// The answer to a read.
#[derive(Debug)]
pub struct Shown {
    /// The last writer's value comes first. Empty if the key is absent.
    pub values: Vec<String>,
    /// Set if the node reported a conflict.
    pub conflict: Option<Conflict>,
    /// The context for a write that replaces the values.
    pub context: Bytes,
}

/// An acknowledged write.
#[derive(Debug)]
pub struct Acknowledged {
    /// The context for the next write of the key.
    pub context: Bytes,
    /// The dot in the receipt.
    pub dot: String,
    /// Whether the node reported the write as unchecked.
    pub unchecked: bool,
}

/// Why one attempt failed.
#[derive(Debug)]
pub struct AttemptError {
    /// Decides whether another node is tried.
    pub kind: ErrorKind,
    /// Whether the attempt certainly changed nothing.
    pub no_effect: bool,
    /// The text for the history.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_timeout_may_have_had_an_effect_and_a_refused_connection_had_none() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        for first_byte in [0, 1] {
            let change = Change { request_id: [first_byte; 16], ..Change::default() };
            let stock = Stock::new(&address, None).unwrap();
            let error =
                stock.write("k", &change, false, Duration::from_millis(50)).await.unwrap_err();
            assert_eq!((error.kind, error.no_effect), (ErrorKind::Timeout, false));
        }
        let (closed, _held) = crate::closed_port::closed_port().await;
        let stock = Stock::new(&closed.to_string(), None).unwrap();
        let error =
            stock.write("k", &Change::default(), false, Duration::from_secs(5)).await.unwrap_err();
        assert_eq!((error.kind, error.no_effect), (ErrorKind::Unreachable, true));
    }

    #[test]
    fn a_denial_is_not_a_refusal_that_the_availability_check_ignores() {
        for status in [Status::unauthenticated(""), Status::permission_denied("")] {
            assert_eq!(classify(&status).kind, ErrorKind::Invalid);
        }
    }

    #[test]
    fn a_write_is_unchecked_only_if_the_metadata_says_so() {
        let mut metadata = MetadataMap::new();
        assert!(!is_unchecked(&metadata));
        metadata.insert("coterie-unchecked", "true".parse().unwrap());
        assert!(is_unchecked(&metadata));
    }
}
