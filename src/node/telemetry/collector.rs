//! The connection to an OpenTelemetry collector, for one signal.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use coterie_base::sync::lock;
use coterie_client::security;
use coterie_client::security::{Error, Identity, Roots, Stream};
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tonic::codec::CompressionEncoding;
use tonic::codegen::Service;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status};

use super::variables::{Signal, Variables};

const HTTPS_PORT: u16 = 443;
/// A shorter word of a header is no credential, and hiding it would garble error messages.
const SECRET_BYTES_MIN: usize = 4;

const CA_FILE: &str = "OTEL_EXPORTER_OTLP_CERTIFICATE";
const CERT_FILE: &str = "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE";
const KEY_FILE: &str = "OTEL_EXPORTER_OTLP_CLIENT_KEY";

/// Where and how spans or metrics are sent.
#[derive(Clone, Debug)]
pub(super) struct Collector {
    signal: Signal,
    endpoint: Endpoint,
    tls: Option<TlsConnector>,
    headers: MetadataMap,
    timeout: Duration,
    pub(super) compression: Option<CompressionEncoding>,
    /// Whether the last export failed, so that an outage is logged once.
    is_failing: Arc<AtomicBool>,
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
    /// The collector of a signal, if the signal is exported. `setting` is `telemetry.otlp_endpoint`,
    /// which overrides the endpoint variables. Only an invalid setting is an error.
    pub(super) fn configured(
        signal: Signal,
        setting: Option<&str>,
        variables: &mut Variables,
    ) -> Result<Option<Self>, Error> {
        if !variables.is_enabled(signal) {
            return Ok(None);
        }
        if let Some(url) = setting {
            let uri = url.parse().map_err(|error| Error::new(format!("invalid URL: {error}")))?;
            return Self::new(signal, uri, variables).map(Some);
        }
        let Some(uri) = variables.endpoint(signal) else { return Ok(None) };
        let what = format!("the OTLP endpoint for {}", signal.name());
        let collector = Self::new(signal, uri, variables);
        Ok(collector.map_err(|why| variables.ignore(&what, &why.to_string())).ok())
    }

    fn new(signal: Signal, uri: Uri, variables: &mut Variables) -> Result<Self, Error> {
        let (endpoint, tls) = match (uri.scheme_str(), uri.authority()) {
            (Some("https"), Some(authority)) => {
                // For `https`, tonic adds TLS of its own if a program enables that feature.
                let plain = Endpoint::from_shared(format!("http://{authority}"));
                let plain = plain.map_err(|error| Error::new(error.to_string()))?;
                (plain.origin(uri.clone()), Some(TlsConnector::new(signal, &uri, variables)?))
            }
            _ => (Endpoint::from(uri), None),
        };
        variables.check_protocol(signal);
        variables.check_schedule(signal);
        let timeout = variables.timeout(signal);
        Ok(Self {
            signal,
            endpoint: endpoint.connect_timeout(timeout),
            tls,
            headers: variables.headers(signal),
            timeout,
            compression: variables.compression(signal),
            is_failing: Arc::default(),
        })
    }

    /// A request with the configured headers.
    pub(super) fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request.metadata_mut().clone_from(&self.headers);
        request
    }

    /// Runs one export within the timeout. Logs the first failure of a series, and the recovery.
    pub(super) async fn export(
        &self,
        call: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), String> {
        let sent = match tokio::time::timeout(self.timeout, call).await {
            Ok(sent) => sent.map_err(|status| self.describe(&status)),
            Err(_) => Err(format!("no response within {:?}", self.timeout)),
        };
        let signal = self.signal.name();
        match (&sent, self.is_failing.swap(sent.is_err(), Ordering::Relaxed)) {
            (Ok(()), true) => tracing::info!("{signal} are reaching the collector again"),
            (Err(why), false) => tracing::warn!(
                why,
                "cannot send {signal} to the collector; further failures are not logged"
            ),
            (Ok(()), false) | (Err(_), true) => {}
        }
        sent
    }

    /// A status and its root cause. A collector may quote the credentials that it rejects, so header
    /// values are removed.
    fn describe(&self, status: &Status) -> String {
        let causes = std::iter::successors(std::error::Error::source(status), |it| it.source());
        let cause = causes.last().map(ToString::to_string);
        let cause = cause.filter(|cause| !status.message().contains(cause));
        let cause = cause.map_or_default(|cause| format!(": {cause}"));
        let text = format!("{:?}: {}{cause}", status.code(), status.message());
        let values = self.headers.as_ref().values().filter_map(|value| value.to_str().ok());
        let secrets = values.flat_map(str::split_whitespace);
        let secrets = secrets.filter(|word| word.len() >= SECRET_BYTES_MIN);
        secrets.fold(text, |text, secret| text.replace(secret, "[hidden]"))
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
    fn new(signal: Signal, uri: &Uri, variables: &mut Variables) -> Result<Self, Error> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let host = ServerName::try_from(host.to_owned())
            .map_err(|_| Error::new(format!("`{host}` is not a DNS name or an IP address")))?;
        let file = |option| variables.text(signal, option).map(PathBuf::from);
        let ca = file("CERTIFICATE");
        let identity = match (file("CLIENT_CERTIFICATE"), file("CLIENT_KEY")) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => {
                let why = format!("set both {CERT_FILE} and {KEY_FILE}, or neither");
                variables.ignore("the client certificate", &why);
                None
            }
        };
        let port = uri.port_u16().unwrap_or(HTTPS_PORT);
        let connector = Self { host, port, ca, identity, failure: Arc::default() };
        // Falling back to the system's CAs would trust more than the operator asked for.
        if let Err(why) = connector.config() {
            variables.warnings.insert(format!("exports fail until the TLS files are fixed: {why}"));
        }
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

#[cfg(test)]
mod tests {
    use coterie_client::security::Mode;
    use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
    use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
    use tokio::net::TcpListener;

    use super::*;
    use crate::security::testing::Fixture;
    use crate::security::{Port, Security};

    fn at(url: &str, variables: &mut Variables) -> Collector {
        Collector::configured(Signal::Metrics, Some(url), variables).unwrap().unwrap()
    }

    /// Answers every call with a status that names the call's scheme.
    async fn serve(listener: TcpListener, security: Security) {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(stream) = crate::security::accept(tcp, &security, Port::Client).await else {
                continue;
            };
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
            let mut variables = Variables::new([
                (CA_FILE, "absent.crt"),
                ("OTEL_EXPORTER_OTLP_METRICS_CERTIFICATE", &ca),
            ]);
            let mut client = MetricsServiceClient::new(at(&url, &mut variables).channel());
            let status = client.export(ExportMetricsServiceRequest::default()).await.unwrap_err();
            assert!(status.message().contains(told), "{status}");
        }
        let mut variables = Variables::new([(CA_FILE, "absent.crt")]);
        let mut client = MetricsServiceClient::new(at(&url, &mut variables).channel());
        assert!(variables.warnings.iter().next().unwrap().contains("absent.crt"));
        let status = client.export(ExportMetricsServiceRequest::default()).await.unwrap_err();
        assert!(status.message().contains("absent.crt"), "{status}");
    }

    #[tokio::test]
    async fn a_failed_export_names_its_cause_but_no_header_value() {
        let mut variables = Variables::new([
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20s3cret"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "20"),
        ]);
        // The calls below are stand-ins, so nothing connects.
        let collector = at("http://collector.invalid", &mut variables);
        let rejected = collector.export(async { Err(Status::unauthenticated("bad s3cret")) });
        assert_eq!(rejected.await.unwrap_err(), "Unauthenticated: bad [hidden]");
        let silent = collector.export(std::future::pending());
        assert_eq!(silent.await.unwrap_err(), "no response within 20ms");
    }
}
