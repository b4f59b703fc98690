//! Everything that was loaded from the security files, at one moment.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use coterie_client::security::{
    Certificate, Chain, Identity, KeyPossession, PROVIDER, Result, Roots, Trust, client_builder,
};
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig};

use super::access::Access;
use super::keyring::Keyring;

/// With `h2`, a gRPC client gets far enough to be told that it has the wrong port.
const ADMIN_PROTOCOLS: &[&[u8]] = &[b"http/1.1", b"http/1.0", b"h2"];

/// A TCP port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Client,
    Admin,
    Peer,
    Redis,
}

/// The parsed files.
#[derive(Clone, Debug)]
pub(super) struct Material {
    pub(super) roots: Roots,
    pub(super) identity: Identity,
    /// The chain from `identity` to `roots`.
    pub(super) chain: Chain,
    pub(super) keyring: Arc<Keyring>,
    pub(super) access: Arc<Access>,
}

/// The TLS configurations, keyring and access rules that are in effect.
#[derive(Debug)]
pub struct Snapshot {
    /// Counts reloads.
    pub(super) generation: u64,
    pub(super) material: Material,
    pub(super) trust: Arc<Trust>,
    client: Arc<ServerConfig>,
    admin: Arc<ServerConfig>,
    peer: Arc<ServerConfig>,
    redis: Arc<ServerConfig>,
    peer_client: Arc<ClientConfig>,
}

impl Snapshot {
    pub(super) fn new(generation: u64, material: Material, domain: &str) -> Self {
        let Material { roots, identity, access, .. } = &material;
        let trust = Arc::new(Trust::new(roots.clone(), domain, access.revoked.clone()));
        let mut peer_client = client_builder()
            .dangerous()
            .with_custom_certificate_verifier(trust.clone())
            .with_client_cert_resolver(identity.resolver());
        peer_client.resumption = Resumption::disabled();
        Self {
            generation,
            client: server(identity, Arc::new(KeyPossession), &[b"h2"]),
            admin: server(identity, Arc::new(KeyPossession), ADMIN_PROTOCOLS),
            peer: server(identity, trust.clone(), &[]),
            redis: server(identity, Arc::new(KeyPossession), &[]),
            peer_client: Arc::new(peer_client),
            trust,
            material,
        }
    }

    /// Only [`Port::Peer`] validates certificates during the handshake. On the other ports,
    /// `Security::authenticate` does.
    pub fn server(&self, port: Port) -> Arc<ServerConfig> {
        match port {
            Port::Client => self.client.clone(),
            Port::Admin => self.admin.clone(),
            Port::Peer => self.peer.clone(),
            Port::Redis => self.redis.clone(),
        }
    }

    /// Accepts any node of the cluster, whatever the server name.
    pub(crate) fn peer_client(&self) -> Arc<ClientConfig> {
        self.peer_client.clone()
    }

    /// Checks that `chain` is now a valid, unrevoked certificate of `node`.
    pub(crate) fn check_peer(&self, chain: &[CertificateDer<'_>], node: &str) -> Result<()> {
        self.trust.peer(chain, node, UnixTime::now()).map(drop)
    }

    pub(crate) fn keyring(&self) -> &Keyring {
        &self.material.keyring
    }

    /// This node's own certificate chain.
    pub(crate) fn certificate(&self) -> &[CertificateDer<'static>] {
        self.material.identity.chain()
    }

    /// When this node's certificate expires, or a CA of its chain if that is earlier.
    pub fn expires(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.material.chain.expiry())
    }

    /// The CAs of this node's chain, and the unexpired roots by which it has accepted a peer or a
    /// client since the bundle was loaded.
    pub(super) fn cas_in_use(&self, now: UnixTime) -> impl Iterator<Item = &Certificate> {
        let Material { roots, chain, .. } = &self.material;
        let others = roots.cas.iter().filter(|ca| ca.is_used() && !Arc::ptr_eq(ca, &chain.root));
        let others =
            others.map(|ca| &ca.certificate).filter(move |ca| ca.not_after >= now.as_secs());
        chain.cas().chain(others)
    }
}

/// The server name for [`Snapshot::peer_client`]. An IP address is not sent in the handshake.
pub(crate) fn any_peer() -> ServerName<'static> {
    IpAddr::from(Ipv4Addr::UNSPECIFIED).into()
}

fn server(
    identity: &Identity,
    verifier: Arc<dyn ClientCertVerifier>,
    alpn: &[&[u8]],
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(identity.resolver());
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    // A resumed session would skip the certificates. Connections are long-lived anyway.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}
