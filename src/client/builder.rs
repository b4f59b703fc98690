//! Creates clients, with or without credentials.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use rustls::pki_types::ServerName;
use tokio::runtime::Handle;

use super::batch;
use super::connection::{Connection, Dialer};
use super::credentials::{Credentials, Source, Sources};
use super::error::Error;
use super::follow::{Follow, Owner, Shared};
use super::handle::Client;
use super::nodes::Nodes;
use super::options::{Options, check_duration};
use super::ring::Router;
use super::tls::Tls;
use super::transport::{self, HTTPS, without_scheme};
use super::zone::Zone;
use crate::security::{NODE_DOMAIN, node_server_name};

/// The options and credentials of a [`Client`].
///
/// A CA bundle, a token, a client certificate, a server name or an `https://` address turns TLS on.
/// A token is sent only over TLS, to a verified server, and `Debug` does not show it.
///
/// The client reads its files again every second while it is in use, so they can be rotated without
/// a restart. If a changed file is invalid, the previous contents stay in use.
///
/// ```no_run
/// use coterie::client::Client;
///
/// # async fn example() -> Result<(), coterie::client::Error> {
/// let client = Client::builder()
///     .ca_file("coterie-security/ca.crt")
///     .token_file("coterie-security/clients/admin.token")
///     .connect(["127.0.0.1:7400"])?;
/// client.set("greeting", "hello").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ClientBuilder {
    options: Options,
    sources: Sources,
    server_name: Option<String>,
    node_domain: Option<String>,
    allows_plaintext: bool,
    routing: Routing,
    auto_batch: bool,
}

#[derive(Clone, Debug, Default)]
struct Routing {
    ignores_ring: bool,
    zone: String,
}

impl Client {
    /// A client without credentials, of the cluster whose nodes listen for clients at `addresses`
    /// (`host:port`). Connections are made when they are needed. Must be called within a tokio
    /// runtime.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](super::ErrorKind::Invalid) if there is no address, or one is invalid.
    pub fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, Error> {
        Self::builder().options(options).connect(addresses)
    }

    /// Starts to configure a client, for example one of a secured cluster.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// A client that shares credentials that are already loaded.
    #[doc(hidden)]
    pub fn dial(dialer: Dialer, addresses: Vec<String>, options: Options) -> Result<Self, Error> {
        Self::builder().options(options).build(dialer, addresses)
    }

    #[doc(hidden)]
    pub fn dialer(&self) -> &Dialer {
        &self.shared.nodes.dialer
    }
}

impl ClientBuilder {
    /// Sets timeouts, retries and consistency.
    pub fn options(mut self, options: Options) -> Self {
        self.options = options;
        self
    }

    /// Sets whether the client sends each key to one of its replicas, which is the default. If not,
    /// all nodes take turns, and a node that is not a replica adds a hop. A
    /// [pinned](Options::pinned) client never uses the ring.
    pub fn ring_aware(mut self, enabled: bool) -> Self {
        self.routing.ignores_ring = !enabled;
        self
    }

    /// Prefers the nodes in this zone, as `coterie ring` shows it. The client uses other zones while
    /// those nodes fail or are cut off, and if there are none. An empty name means no preference.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.routing.zone = zone.into();
        self
    }

    /// Sets whether concurrent gets, sets and deletes may share batch RPCs. Off by default.
    ///
    /// A call to an idle node is sent at once. While it is in flight, further calls of this client
    /// and its clones wait for at most 10 ms, and then go to that node together. This raises the
    /// throughput of many concurrent callers. Each call keeps its own result, deadline, request ID and
    /// retries, but a slow key delays the other answers of its batch.
    ///
    /// These calls are always sent alone:
    /// - requests over 16 KiB, and attempts with less than 50 ms left;
    /// - calls inside an OpenTelemetry span, because an RPC has only one trace context.
    pub fn auto_batch(mut self, enabled: bool) -> Self {
        self.auto_batch = enabled;
        self
    }

    /// Trusts the CAs in a PEM file, instead of those of the operating system.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.sources.ca = Some([Source::file(path.into())]);
        self
    }

    /// Like [`ClientBuilder::ca_file`], with the PEM text itself.
    pub fn ca_pem(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.sources.ca = Some([Source::given(pem.as_ref())]);
        self
    }

    /// Authenticates with the bearer token in a file. Surrounding white space is ignored.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.sources.token = Some([Source::file(path.into())]);
        self
    }

    /// Like [`ClientBuilder::token_file`], with the token itself.
    pub fn token(mut self, token: impl AsRef<str>) -> Self {
        self.sources.token = Some([Source::given(token.as_ref().as_bytes())]);
        self
    }

    /// Authenticates with a client certificate and its private key, in PEM files. Both may be in
    /// one file. If there is a token too, the token decides who the user is.
    pub fn identity_files(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.sources.identity = Some([cert.into(), key.into()].map(Source::file));
        self
    }

    /// Like [`ClientBuilder::identity_files`], with the PEM texts themselves.
    pub fn identity_pem(mut self, cert: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        self.sources.identity = Some([cert.as_ref(), key.as_ref()].map(Source::given));
        self
    }

    /// Expects this name in the server's certificate, instead of the host of the address.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Sets the cluster's `security.node_domain`, if that is not `node.coterie`.
    ///
    /// At an address that the client has discovered, it expects a certificate for
    /// `<node name>.<domain>`, or one that would be accepted if the address had been given.
    pub fn node_domain(mut self, domain: impl Into<String>) -> Self {
        self.node_domain = Some(domain.into());
        self
    }

    /// Uses plaintext, without the credentials, for a node that does not offer TLS.
    ///
    /// This keeps one client working while a running cluster is secured. Turn it off afterwards:
    /// anyone on the network path can force plaintext, and then read or forge keys and values.
    pub fn allow_plaintext(mut self, allow: bool) -> Self {
        self.allows_plaintext = allow;
        self
    }

    /// A client of the cluster whose nodes listen for clients at `addresses` (`host:port`).
    /// Connections are made when they are needed. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](super::ErrorKind::Invalid) if there is no address, or if an address, a
    /// name, a credential or the timeout is invalid.
    pub fn connect<A: Into<String>>(
        &self,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Client, Error> {
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        check_duration("the timeout", self.options.timeout)?;
        self.build(self.dialer(&addresses)?, addresses)
    }

    /// A channel to one address for a generated gRPC client, with no retries and no discovery.
    /// With [`ClientBuilder::allow_plaintext`], it cannot stream requests.
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`].
    pub fn channel(&self, address: &str) -> Result<Connection, Error> {
        transport::channel(&self.dialer(&[address.to_owned()])?, address, &self.options)
    }

    fn build(&self, dialer: Dialer, addresses: Vec<String>) -> Result<Client, Error> {
        let options = self.options.clone();
        let nodes = Nodes::new(addresses.into_iter(), dialer, &options)?;
        let router = (!self.routing.ignores_ring && !options.pinned).then(Router::default);
        let zone = (!self.routing.zone.is_empty()).then(|| Zone::new(self.routing.zone.clone()));
        let batching = self.auto_batch.then(Handle::current);
        let (follow, batch_bytes) = (Follow::default(), batch::BYTES.into());
        let shared = Shared { nodes, options, follow, router, zone, batching, batch_bytes };
        let shared = Arc::new(shared);
        let owner = Arc::new(Owner(shared.clone()));
        Ok(Client { shared, _owner: owner, throttle: None, waits_for_quorum: true })
    }

    /// Loads the credentials for the addresses that the caller gave.
    #[doc(hidden)]
    pub fn dialer(&self, given: &[String]) -> Result<Dialer, Error> {
        let asks_for_tls = given.iter().any(|address| without_scheme(address, HTTPS).is_some());
        if self.sources.is_empty() && self.server_name.is_none() && !asks_for_tls {
            return Ok(Dialer::default());
        }
        let server_name = self.server_name.as_ref().map(|name| {
            ServerName::try_from(name.clone()).map_err(|_| {
                let why = "is not a DNS name or an IP address (without a port)";
                Error::invalid(format!("the server name `{name}` {why}"))
            })
        });
        let node_domain = self.node_domain.as_deref().unwrap_or(NODE_DOMAIN).to_owned();
        if node_server_name("node", &node_domain).is_err() {
            return Err(Error::invalid(format!(
                "the node domain `{node_domain}` is not a DNS name"
            )));
        }
        let bare = |address: &String| address.rsplit("://").next().unwrap_or_default().to_owned();
        Ok(Dialer::with_tls(Tls {
            server_name: server_name.transpose()?,
            credentials: Credentials::load(self.sources.clone()).map_err(Error::invalid)?,
            node_domain,
            allows_plaintext: self.allows_plaintext,
            given: given.iter().map(bare).collect(),
            learned: Mutex::default(),
        }))
    }
}
