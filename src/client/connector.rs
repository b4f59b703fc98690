//! Opens connections, and checks each new one before a request is sent on it.
//!
//! A name with several addresses, such as a headless Kubernetes Service, may list nodes that are
//! dead, frozen or still starting. The last two accept TCP connections, so the connector chooses an
//! address by its answer to a gRPC health check.

use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use rand::seq::SliceRandom as _;
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::transport::{Endpoint, Uri};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::tls::{TLS_WRONG_NAME, Tls};
use crate::security::Stream;

/// The head start of each health check over the next. A healthy node on the same network answers
/// within it, so most connections need only one check.
const STAGGER: Duration = Duration::from_millis(20);
/// The kernel closes a connection whose sent bytes have had no acknowledgement for this long. It can tell a
/// vanished node from a slow link, so it can give up long before a ping does.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(8);

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Runs after connecting. If it fails, the connection is not used.
pub(super) type Check = Arc<dyn Fn() -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// Connects to one address, either always with TLS or never.
#[derive(Clone)]
pub(super) struct Connector {
    /// Used instead of the addresses of the host.
    pinned: Option<SocketAddr>,
    tls: Option<Arc<Tls>>,
    /// For the TCP connection, and again for the TLS handshake.
    timeout: Duration,
    check: Option<Check>,
}

/// A resolver whose answer is already known.
#[derive(Clone)]
struct Resolved(Vec<SocketAddr>);

impl Connector {
    pub(super) fn new(tls: Option<Arc<Tls>>, timeout: Duration, check: Option<Check>) -> Self {
        Self { pinned: None, tls, timeout, check }
    }

    async fn open(&self, uri: &Uri) -> Result<Stream, BoxError> {
        let addresses = self.resolve(uri).await?;
        let dial = || self.dial(uri, addresses.clone());
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(dial().await?)) };
        // At a discovered address, the names of the members that advertise it come first, and then the host name. A
        // failed handshake ends its connection, so each name needs a new one.
        for name in tls.node_names(uri) {
            let tcp = dial().await?;
            match tls.handshake(tcp, name, self.timeout).await {
                // The cluster may use another node domain, and also name its hosts.
                Err(error) if error.reason == TLS_WRONG_NAME => {}
                stream => return Ok(stream?),
            }
        }
        let name = tls.host_name(uri)?;
        let tcp = dial().await?;
        Ok(tls.handshake(tcp, name, self.timeout).await?)
    }

    async fn resolve(&self, uri: &Uri) -> Result<Resolved, BoxError> {
        if let Some(address) = self.pinned {
            return Ok(Resolved(vec![address]));
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let found = tokio::net::lookup_host((host, uri.port_u16().unwrap_or_default())).await?;
        let found: Vec<SocketAddr> = found.collect();
        // One address of each IP version is one host, such as `localhost`.
        let ipv4 = found.iter().filter(|it| it.is_ipv4()).count();
        let is_one_host = ipv4 <= 1 && found.len() - ipv4 <= 1;
        let chosen = if is_one_host { None } else { self.choose(uri, found.clone()).await };
        // If none has answered, connecting to them yields the error.
        Ok(Resolved(chosen.map_or(found, |address| vec![address])))
    }

    /// A random address whose node serves, or else one whose node answers at all.
    async fn choose(&self, uri: &Uri, mut addresses: Vec<SocketAddr>) -> Option<SocketAddr> {
        addresses.shuffle(&mut rand::rng());
        // However many addresses there are, each has at least half of the timeout.
        let stagger =
            STAGGER.min((self.timeout / 2).checked_div(addresses.len().try_into().ok()?)?);
        let check = |(turn, address): (u32, SocketAddr)| async move {
            tokio::time::sleep(stagger * turn).await;
            (address, self.serves(uri, address).await)
        };
        let mut checks: FuturesUnordered<_> = (0..).zip(addresses).map(check).collect();
        let mut fallback = None;
        let first_serving = async {
            while let Some((address, serves)) = checks.next().await {
                match serves {
                    Some(true) => return Some(address),
                    Some(false) => fallback = fallback.or(Some(address)),
                    None => {}
                }
            }
            None
        };
        let serving = tokio::time::timeout(self.timeout, first_serving).await;
        serving.ok().flatten().or(fallback)
    }

    /// Whether the node at an address serves. `None` if it does not answer.
    async fn serves(&self, uri: &Uri, address: SocketAddr) -> Option<bool> {
        let pinned = Self { pinned: Some(address), check: None, ..self.clone() };
        let channel = Endpoint::from(uri.clone()).connect_with_connector_lazy(pinned);
        let request = HealthCheckRequest { service: "serving".to_owned() };
        match HealthClient::new(channel).check(request).await {
            Ok(answer) => Some(answer.get_ref().status() == ServingStatus::Serving),
            Err(status) if std::error::Error::source(&status).is_some() => None,
            // A proxy may not know this check.
            Err(_) => Some(true),
        }
    }

    async fn dial(&self, uri: &Uri, addresses: Resolved) -> Result<TcpStream, BoxError> {
        let mut tcp = HttpConnector::new_with_resolver(addresses);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX));
        tcp.set_connect_timeout(Some(self.timeout));
        Ok(tcp.call(uri.clone()).await?.into_inner())
    }
}

impl Service<Name> for Resolved {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = !;
    type Future = Ready<Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let stream = connector.open(&uri).await?;
            if let Some(check) = connector.check {
                check().await?;
            }
            Ok(TokioIo::new(stream))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;
    use tonic_health::ServingStatus;

    use super::*;

    async fn node(status: ServingStatus) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (reporter, service) = tonic_health::server::health_reporter();
        reporter.set_service_status("serving", status).await;
        tokio::spawn(Server::builder().serve_with_incoming(service, TcpIncoming::from(listener)));
        address
    }

    #[tokio::test]
    async fn of_several_addresses_a_serving_one_is_preferred_and_a_silent_one_never_chosen() {
        let (frozen, crashed) = (TcpListener::bind("127.0.0.1:0").await, TcpSocket::new_v4());
        let (frozen, crashed) = (frozen.unwrap(), crashed.unwrap());
        crashed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let [frozen, crashed] = [frozen.local_addr().unwrap(), crashed.local_addr().unwrap()];
        let starting = node(ServingStatus::NotServing).await;
        let serving = node(ServingStatus::Serving).await;
        // Without a port, each address keeps its own.
        let uri = Uri::from_static("http://nodes");
        let patient = Connector::new(None, Duration::from_secs(60), None);
        for _ in 0..10 {
            let all = vec![frozen, crashed, starting, serving];
            assert_eq!(patient.choose(&uri, all).await, Some(serving));
        }
        assert_eq!(patient.choose(&uri, vec![crashed, starting]).await, Some(starting));
        let hasty = Connector::new(None, Duration::from_millis(100), None);
        assert_eq!(hasty.choose(&uri, vec![frozen, crashed]).await, None);
    }
}
