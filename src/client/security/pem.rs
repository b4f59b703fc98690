//! CA bundles, certificate chains and private keys from PEM text.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use coterie_base::ColdSort as _;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use super::certificate::Certificate;
use super::error::{Error, Result, date};
use super::files;
use super::sections::Sections;

/// Passed explicitly, so that a program that embeds a node or a client may install another default.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds with gcc alone")]
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// A CA bundle. It keeps expired CAs, because expiry is judged each time a chain is verified.
#[derive(Clone, Debug)]
pub struct Roots {
    pub store: Arc<RootCertStore>,
    /// In the order of `store`.
    pub cas: Vec<Arc<Root>>,
}

/// A CA of the bundle.
#[derive(Debug)]
pub struct Root {
    pub der: CertificateDer<'static>,
    pub certificate: Certificate,
    is_used: AtomicBool,
}

/// A certificate chain, and the private key of its first certificate.
#[derive(Clone, Debug)]
pub struct Identity {
    certified: Arc<CertifiedKey>,
    pub(crate) leaf: Certificate,
}

impl Roots {
    /// Fails if every CA has expired.
    pub fn from_pem(pem: &[u8]) -> Result<Self> {
        let (roots, now) = (Self::parse(pem)?, UnixTime::now().as_secs());
        match roots.cas.iter().map(|ca| ca.certificate.not_after).max() {
            Some(end) if end >= now => Ok(roots),
            Some(end) => Err(Error::new(format!("the CA certificate expired at {}", date(end)))),
            // `parse` needs a certificate, and leaves out only expired ones, so an empty result means the same.
            None => Err(Error::new("the CA certificate has expired")),
        }
    }

    pub fn parse(pem: &[u8]) -> Result<Self> {
        let mut roots = Self::empty();
        for der in certificates(pem)? {
            let has_expired = Certificate::parse(&der)?.not_after < UnixTime::now().as_secs();
            // An expired CA never rejects its bundle, even if webpki cannot read it.
            roots.add(der).or_else(|error| if has_expired { Ok(()) } else { Err(error) })?;
        }
        Ok(roots)
    }

    pub fn from_file(path: &Path) -> Result<Self> {
        files::parse(path, Self::from_pem)
    }

    /// The CAs that the operating system trusts, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub fn system() -> Result<Self> {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = Self::empty();
        if found.certs.into_iter().filter_map(|der| roots.add(der).ok()).count() == 0 {
            let why = found.errors.first().map_or_default(|error| format!(" ({error})"));
            return Err(Error::new(format!("this system has no trusted CA certificates{why}")));
        }
        Ok(roots)
    }

    fn empty() -> Self {
        Self { store: Arc::new(RootCertStore::empty()), cas: Vec::new() }
    }

    fn add(&mut self, der: CertificateDer<'static>) -> Result<()> {
        let certificate = Certificate::parse(&der)?;
        Arc::make_mut(&mut self.store).add(der.clone())?;
        self.cas.push(Root::new(der, certificate));
        Ok(())
    }
}

impl Root {
    fn new(der: CertificateDer<'static>, certificate: Certificate) -> Arc<Self> {
        Arc::new(Self { der, certificate, is_used: AtomicBool::new(false) })
    }

    /// Records that a certificate of this CA was accepted, so that a node can tell which CAs of its bundle are in use.
    pub(crate) fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }
}

impl Identity {
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self> {
        Self::new(certificates(certificate)?, private_key(key)?)
    }

    pub fn from_files(certificate: &Path, key: &Path) -> Result<Self> {
        Self::from_contents((certificate, &files::read(certificate)?), (key, &files::read(key)?))
    }

    /// Like [`Identity::from_files`], for files that were read already.
    pub fn from_contents(certificate: (&Path, &[u8]), key: (&Path, &[u8])) -> Result<Self> {
        let chain = certificates(certificate.1).map_err(|error| error.in_file(certificate.0))?;
        let signer = private_key(key.1).map_err(|error| error.in_file(key.0))?;
        Self::new(chain, signer).map_err(|error| {
            Error::new(format!("{} and {}: {error}", certificate.0.display(), key.0.display()))
        })
    }

    /// Fails if the certificate has expired or is not valid yet.
    pub fn check_dates(&self) -> Result<()> {
        Ok(self.leaf.check_dates(UnixTime::now())?)
    }

    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified.cert
    }

    pub fn resolver(&self) -> Arc<SingleCertAndKey> {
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

pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
}

pub fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    &PROVIDER.signature_verification_algorithms
}

/// Every certificate in a PEM text; at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let found = Sections::parse(pem)?.certificates;
    if found.is_empty() {
        return Err(Error::new("found no certificate in PEM format (-----BEGIN ...)"));
    }
    Ok(found)
}

/// The certificates of a node's or client's file, with its own first. Some tools write it last.
pub fn leaf_first(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let mut found = certificates(pem)?;
    found.cold_sort_by_key(|der| {
        Certificate::parse(der).is_ok_and(|it| it.is_ca || it.subject == it.issuer)
    });
    Ok(found)
}

/// The node's or client's own certificate in its file.
pub fn leaf(pem: &[u8]) -> Result<Certificate> {
    Ok(Certificate::parse(&leaf_first(pem)?[0])?)
}

fn private_key(pem: &[u8]) -> Result<Arc<dyn SigningKey>> {
    let Sections { mut keys, has_encrypted_key, .. } = Sections::parse(pem)?;
    if has_encrypted_key {
        return Err(Error::new(
            "the private key is encrypted with a passphrase: decrypt it with `openssl pkey`",
        ));
    }
    let der = keys
        .pop()
        .ok_or_else(|| Error::new("found no private key in PEM format (-----BEGIN ...)"))?;
    if keys.iter().any(|other| *other != der) {
        return Err(Error::new("the file has several private keys: keep only the certificate's"));
    }
    PROVIDER.key_provider.load_private_key(der).map_err(|_| {
        Error::new(
            "the private key is damaged or of an unsupported type: use RSA with 2048 to 4096 \
             bits, ECDSA with P-256 or P-384, or Ed25519",
        )
    })
}
