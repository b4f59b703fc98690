//! The files with which the harness connects to a secured cluster.
//!
//! Only paths are kept here, and the files are read when they are needed, so that a rotation takes
//! effect.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use coterie_client::{Client, ClientBuilder};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// A CA bundle, and credentials with the admin role.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The CAs that have signed the nodes' certificates.
    pub ca_file: PathBuf,
    /// A bearer token.
    pub token_file: PathBuf,
    /// A client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Credentials {
    /// Builds clients that present the token.
    pub fn with_token(&self) -> ClientBuilder {
        Client::builder().ca_file(&self.ca_file).token_file(&self.token_file)
    }

    /// Builds clients that present the certificate, or the token if there is no certificate.
    pub fn with_certificate(&self) -> ClientBuilder {
        let Some((certificate, key)) = &self.identity else { return self.with_token() };
        Client::builder().ca_file(&self.ca_file).identity_files(certificate, key)
    }

    /// The value of the `authorization` header.
    ///
    /// # Errors
    /// If the token file cannot be read.
    pub fn authorization(&self) -> anyhow::Result<String> {
        Ok(format!("Bearer {}", self.token()?))
    }

    /// # Errors
    /// If the token file cannot be read.
    pub fn token(&self) -> anyhow::Result<String> {
        let token = std::fs::read_to_string(&self.token_file);
        let token = token.with_context(|| format!("cannot read {}", self.token_file.display()))?;
        Ok(token.trim_start_matches('\u{feff}').trim().to_owned())
    }

    /// Opens a TLS connection to `host:port` for an ALPN protocol, without the project's client.
    ///
    /// # Errors
    /// If the CA file is unusable, or the connection or the handshake fails.
    pub async fn connect(
        &self,
        address: &str,
        protocol: &str,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let roots =
            self.roots().with_context(|| format!("cannot use {}", self.ca_file.display()))?;
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but needs only gcc")]
        let provider = Arc::new(ring::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        let (host, _) = address.rsplit_once(':').context("the address has no port")?;
        let name = ServerName::try_from(host.to_owned())?;
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        Ok(TlsConnector::from(Arc::new(config)).connect(name, tcp).await?)
    }

    fn roots(&self) -> anyhow::Result<RootCertStore> {
        let (pem, mut roots) = (std::fs::read(&self.ca_file)?, RootCertStore::empty());
        let pem = pem.trim_prefix("\u{feff}".as_bytes());
        for certificate in CertificateDer::pem_slice_iter(pem) {
            roots.add(certificate?)?;
        }
        if roots.is_empty() {
            bail!("it contains no PEM certificate");
        }
        Ok(roots)
    }
}
