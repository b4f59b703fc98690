//! The connection to an OpenTelemetry collector. TLS follows the standard `OTEL_` variables.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint, Uri};

use crate::security::{self, Error, Identity, Roots, Stream};
use crate::sync::lock;

/// How long one export may take.
pub(super) const EXPORT_WITHIN: Duration = Duration::from_secs(5);
const HTTPS_PORT: u16 = 443;

const CA_FILE: &str = "OTEL_EXPORTER_OTLP_CERTIFICATE";
const CERT_FILE: &str = "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE";
const KEY_FILE: &str = "OTEL_EXPORTER_OTLP_CLIENT_KEY";
const METRICS_HEADERS: [&str; 2] =
    ["OTEL_EXPORTER_OTLP_METRICS_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"];

/// Where spans and metrics are sent.
#[derive(Clone, Debug)]
pub(super) struct Collector {
    endpoint: Endpoint,
    tls: Option<TlsConnector>,
    /// The span exporter reads its headers by itself.
    pub(super) metrics_headers: MetadataMap,
}

/// Reads its files for each connection, so they can be replaced without a restart.
#[derive(Clone, Debug)]
struct TlsConnector {
    host: ServerName<'static>,
    port: u16,
    ca: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
    /// Why the last handshake failed, so that each cause is logged once.
    failure: Arc<Mutex<Option<Error>>>,
}

impl Collector {
    /// `variable` reads the environment.
    pub(super) fn new(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let uri: Uri = url.parse().map_err(|error| Error::new(format!("invalid URL: {error}")))?;
        let headers = METRICS_HEADERS.into_iter().find_map(&variable).unwrap_or_default();
        let (endpoint, tls) = match (uri.scheme_str(), uri.authority()) {
            (Some("https"), Some(authority)) => {
                // For `https`, tonic adds TLS of its own if a program enables that feature.
                let plain = Endpoint::from_shared(format!("http://{authority}"));
                let plain = plain.map_err(|error| Error::new(error.to_string()))?;
                (plain.origin(uri.clone()), Some(TlsConnector::new(&uri, variable)?))
            }
            _ => (Endpoint::from(uri.clone()), None),
        };
        let endpoint = endpoint.connect_timeout(EXPORT_WITHIN).timeout(EXPORT_WITHIN);
        Ok(Self { endpoint, tls, metrics_headers: parse_headers(&headers) })
    }

    /// A channel that connects when it is needed, on the current runtime.
    pub(super) fn channel(&self) -> Channel {
        match &self.tls {
            Some(tls) => self.endpoint.connect_with_connector_lazy(tls.clone()),
            None => self.endpoint.connect_lazy(),
        }
    }
}

impl TlsConnector {
    fn new(uri: &Uri, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let host = ServerName::try_from(host.to_owned())
            .map_err(|_| Error::new(format!("`{host}` is not a DNS name or an IP address")))?;
        let identity = match (variable(CERT_FILE), variable(KEY_FILE)) {
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (None, None) => None,
            _ => {
                return Err(Error::new(format!("set both {CERT_FILE} and {KEY_FILE}, or neither")));
            }
        };
        let (port, ca) = (uri.port_u16().unwrap_or(HTTPS_PORT), variable(CA_FILE).map(Into::into));
        let connector = Self { host, port, ca, identity, failure: Arc::default() };
        connector.config()?;
        Ok(connector)
    }

    fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        let roots = self.ca.as_deref().map_or_else(Roots::system, Roots::from_file);
        let roots = roots.map_err(|error| Error::new(format!("{error}; check {CA_FILE}")))?;
        let identity = self.identity.as_ref().map(|(cert, key)| Identity::from_files(cert, key));
        Ok(security::client_config(&roots, identity.transpose()?.as_ref(), &[b"h2"]))
    }

    async fn connect(self) -> Result<TokioIo<Stream>, Error> {
        let tcp = TcpStream::connect((self.host.to_str().into_owned(), self.port)).await;
        let tcp = tcp.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp));
        let stream = self.handshake(tcp.map_err(|error| Error::new(error.to_string()))?).await;
        let failure = stream.as_ref().err().cloned();
        let previous = std::mem::replace(&mut *lock(&self.failure), failure.clone());
        if let Some(why) = failure.filter(|why| previous.as_ref() != Some(why)) {
            tracing::warn!(%why, "cannot establish TLS with the OpenTelemetry collector");
        }
        stream.map(TokioIo::new)
    }

    async fn handshake(&self, tcp: TcpStream) -> Result<Stream, Error> {
        let stream = security::connect(tcp, self.config()?, self.host.clone()).await;
        stream.map_err(|error| Error::new(security::describe_io(&error)))
    }
}

impl Service<Uri> for TlsConnector {
    type Response = TokioIo<Stream>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}

/// Parses `name=value,name=value` with percent-encoded values. Skips invalid pairs, as the span
/// exporter does.
fn parse_headers(text: &str) -> MetadataMap {
    let mut headers = MetadataMap::new();
    for (name, value) in text.split(',').filter_map(|pair| pair.split_once('=')) {
        let name = AsciiMetadataKey::from_bytes(name.trim().as_bytes());
        let value = AsciiMetadataValue::try_from(percent_decoded(value.trim()));
        if let (Ok(name), Ok(mut value)) = (name, value) {
            value.set_sensitive(true);
            headers.insert(name, value);
        }
    }
    headers
}

fn percent_decoded(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escape = part.split_at_checked(2);
        let escape = escape.and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
    use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
    use tokio::net::TcpListener;
    use tonic::Status;

    use super::*;
    use crate::security::testing::Fixture;
    use crate::security::{Mode, Port, Security};

    /// Answers every call with a status that names the call's scheme.
    async fn serve(listener: TcpListener, security: Security) {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(stream) = security::accept(tcp, &security, Port::Client).await else { continue };
            assert!(stream.is_tls());
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                let status = Status::not_found(request.uri().scheme_str().unwrap());
                respond.send_response(status.into_http(), true).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn an_https_collector_is_verified() {
        let (ours, foreign) = (Fixture::new(&["node-0"]), Fixture::new(&["node-0"]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(serve(listener, ours.load("node-0", Mode::Enforced)));
        for (fixture, told) in [(&foreign, "not signed by a trusted CA"), (&ours, "https")] {
            let ca = fixture.directory.ca_file().display().to_string();
            let collector = Collector::new(&url, |name| (name == CA_FILE).then(|| ca.clone()));
            let mut client = MetricsServiceClient::new(collector.unwrap().channel());
            let status = client.export(ExportMetricsServiceRequest::default()).await.unwrap_err();
            assert!(status.message().contains(told), "{status}");
        }
        let absent = Collector::new(&url, |name| (name == CA_FILE).then(|| "absent.crt".into()));
        assert!(absent.unwrap_err().to_string().contains("absent.crt"));
    }

    #[test]
    fn headers_are_decoded_and_hidden_from_debug() {
        let headers = parse_headers("Authorization=Basic%20c2VjcmV0==, nonsense, share = 5%");
        assert_eq!(headers.get("authorization").unwrap(), "Basic c2VjcmV0==");
        assert_eq!((headers.len(), headers.get("share").unwrap().as_bytes()), (2, &b"5%"[..]));
        assert!(!format!("{headers:?}").contains("c2VjcmV0"));
    }
}
