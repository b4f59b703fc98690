//! CA bundles, certificate chains and private keys from PEM text.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use super::certificate::Certificate;
use super::error::{Error, Result, date};
use super::files;

/// Passed explicitly, so that a program that embeds a node or a client may install another default.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds with gcc alone")]
pub(super) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// Trusted CA certificates; at least one.
#[derive(Clone, Debug)]
pub(crate) struct Roots {
    pub(super) store: Arc<RootCertStore>,
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

/// A certificate chain, and the private key of its first certificate.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    certified: Arc<CertifiedKey>,
    pub(super) leaf: Certificate,
}

impl Roots {
    /// Leaves out expired certificates.
    pub(crate) fn from_pem(pem: &[u8]) -> Result<Self> {
        let (mut store, mut valid, mut latest) = (RootCertStore::empty(), Vec::new(), 0);
        for der in certificates(pem)? {
            let not_after = Certificate::parse(&der)?.not_after;
            latest = latest.max(not_after);
            if not_after >= UnixTime::now().as_secs() {
                store.add(der.clone())?;
                valid.push(der);
            }
        }
        if valid.is_empty() {
            return Err(Error::new(format!("the CA certificate expired at {}", date(latest))));
        }
        Ok(Self { store: Arc::new(store), certificates: valid })
    }

    pub(crate) fn from_file(path: &Path) -> Result<Self> {
        files::parse(path, Self::from_pem)
    }

    /// The CAs that the operating system trusts, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub(crate) fn system() -> Result<Self> {
        let found = rustls_native_certs::load_native_certs();
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(found.certs.iter().cloned());
        if store.is_empty() {
            let why = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
            return Err(Error::new(format!("this system has no trusted CA certificates{why}")));
        }
        Ok(Self { store: Arc::new(store), certificates: found.certs })
    }
}

impl Identity {
    pub(crate) fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self> {
        Self::new(certificates(certificate)?, private_key(key)?)
    }

    pub(crate) fn from_files(certificate: &Path, key: &Path) -> Result<Self> {
        Self::from_contents((certificate, &files::read(certificate)?), (key, &files::read(key)?))
    }

    /// Like [`Identity::from_files`], for files that were read already.
    pub(super) fn from_contents(certificate: (&Path, &[u8]), key: (&Path, &[u8])) -> Result<Self> {
        let chain = certificates(certificate.1).map_err(|error| error.in_file(certificate.0))?;
        let signer = private_key(key.1).map_err(|error| error.in_file(key.0))?;
        Self::new(chain, signer).map_err(|error| {
            Error::new(format!("{} and {}: {error}", certificate.0.display(), key.0.display()))
        })
    }

    /// Fails if the certificate has expired or is not valid yet.
    pub(crate) fn check_dates(&self) -> Result<()> {
        Ok(self.leaf.check_dates(UnixTime::now())?)
    }

    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified.cert
    }

    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.certified.clone().into())
    }

    fn new(mut chain: Vec<CertificateDer<'static>>, key: Arc<dyn SigningKey>) -> Result<Self> {
        let public_key = key.public_key().map(|der| der.to_vec());
        // Some tools write the CA before the certificate that it has issued.
        for index in 0..chain.len() {
            let leaf = Certificate::parse(&chain[index])?;
            if public_key.as_ref() == Some(&leaf.public_key) {
                chain[..=index].rotate_right(1);
                return Ok(Self { certified: Arc::new(CertifiedKey::new(chain, key)), leaf });
            }
        }
        Err(Error::new("the private key does not match the certificate"))
    }
}

/// A configuration that verifies the server's name in the usual way.
pub(crate) fn client_config(
    roots: &Roots,
    identity: Option<&Identity>,
    alpn: &[&[u8]],
) -> Arc<ClientConfig> {
    let builder = client_builder().with_root_certificates(roots.store.clone());
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity.resolver()),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    Arc::new(config)
}

pub(super) fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
}

/// Every certificate in a PEM text; at least one.
pub(super) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_slice_iter(without_mark(pem)).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(unreadable("certificate", &pem::Error::NoItemsFound)),
        Err(error) => Err(unreadable("certificate", &error)),
    }
}

fn private_key(pem: &[u8]) -> Result<Arc<dyn SigningKey>> {
    let text = String::from_utf8_lossy(pem);
    if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(Error::new(
            "the private key is encrypted with a passphrase: decrypt it with `openssl pkey`",
        ));
    }
    let der = PrivateKeyDer::from_pem_slice(without_mark(pem))
        .map_err(|error| unreadable("private key", &error))?;
    PROVIDER.key_provider.load_private_key(der).map_err(|_| {
        Error::new(
            "the private key is damaged or of an unsupported type: use RSA with 2048 to 4096 \
             bits, ECDSA with P-256 or P-384, or Ed25519",
        )
    })
}

fn without_mark(pem: &[u8]) -> &[u8] {
    pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem)
}

/// The parser's own message may quote the text, which may be secret.
fn unreadable(what: &str, error: &pem::Error) -> Error {
    Error::new(match error {
        pem::Error::NoItemsFound => format!("found no {what} in PEM format (-----BEGIN ...)"),
        pem::Error::MissingSectionEnd { .. } => {
            format!("the PEM {what} is truncated: it has no -----END line")
        }
        _ => format!("the {what} is not valid PEM"),
    })
}
