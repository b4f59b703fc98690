//! The certificate authority of `coterie security`. All keys are ECDSA P-256.

use std::time::{Duration, SystemTime};

use coterie_base::text::hex;
use coterie_client::security::{Certificate, Error, NODE_DOMAIN, Result, files, sha256};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::ServerName;

/// The common name of every CA that this module creates starts with this.
pub(super) const CA_NAME_PREFIX: &str = "Coterie CA ";
const YEAR: Duration = Duration::from_hours(365 * 24);
pub(super) const CA_LIFETIME: Duration = YEAR.saturating_mul(10);
/// A new certificate is valid at once on a machine whose clock is behind.
const BACKDATE: Duration = Duration::from_secs(3600);
/// The longest common name that X.509 allows.
const COMMON_NAME_MAX: usize = 64;

/// What node certificates contain.
#[derive(Clone, Debug)]
pub struct CertificateOptions {
    /// The DNS names and IP addresses by which clients reach the node, besides loopback.
    pub hosts: Vec<String>,
    /// The value of `security.node_domain`. `None` means that of the other nodes, or its default.
    pub domain: Option<String>,
    pub valid_for: Duration,
}

/// What to certify. A request without hosts is for a client.
pub(super) struct Request {
    pub(super) common_name: String,
    pub(super) hosts: Vec<String>,
    pub(super) valid_for: Duration,
}

/// A certificate and its new private key, in PEM.
pub(super) struct Issued {
    pub(super) certificate: String,
    pub(super) key: String,
    pub(super) serial: String,
}

/// A CA is determined by its key, from which its name is derived.
pub(super) struct Authority(KeyPair);

impl Default for CertificateOptions {
    fn default() -> Self {
        Self { hosts: Vec::new(), domain: None, valid_for: YEAR }
    }
}

impl Request {
    /// `node` may be `*`.
    pub(super) fn node(node: &str, options: &CertificateOptions) -> Result<Self> {
        let name = format!("{node}.{}", options.domain.as_deref().unwrap_or(NODE_DOMAIN));
        let common_name = name.chars().take(COMMON_NAME_MAX).collect();
        let mut request = Self { common_name, hosts: vec![name], valid_for: options.valid_for };
        request.add_hosts(options.hosts.clone());
        request.add_hosts(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        for host in &request.hosts {
            if ServerName::try_from(host.trim_prefix("*.")).is_err() {
                return Err(Error::new(format!(
                    "{host:?} is not a DNS name or an IP address (without a port)"
                )));
            }
        }
        Ok(request)
    }

    pub(super) fn add_hosts(&mut self, hosts: impl IntoIterator<Item = String>) {
        for host in hosts {
            if !self.hosts.contains(&host) {
                self.hosts.push(host);
            }
        }
    }

    /// The same names and, unless another is given, the same lifetime as `old`.
    pub(super) fn renewal(old: Certificate, valid_for: Option<Duration>) -> Self {
        let lifetime = Duration::from_secs(old.not_after.saturating_sub(old.not_before));
        Self {
            common_name: old.common_name.unwrap_or_default(),
            hosts: old.hosts,
            valid_for: valid_for.unwrap_or(lifetime.saturating_sub(BACKDATE)),
        }
    }
}

impl Authority {
    pub(super) fn generate() -> Result<Self> {
        Ok(Self(generate_key()?))
    }

    pub(super) fn from_pem(key: &[u8]) -> Result<Self> {
        let key = KeyPair::from_pem(files::text(key)?);
        key.map(Self).map_err(|_| Error::new("not a CA key from `coterie security init`"))
    }

    pub(super) fn name(&self) -> String {
        format!("{CA_NAME_PREFIX}{}", hex(&sha256(self.0.public_key_raw())[..6]))
    }

    pub(super) fn key_pem(&self) -> String {
        self.0.serialize_pem()
    }

    pub(super) fn certificate_pem(&self) -> Result<String> {
        Ok(self.params()?.self_signed(&self.0).map_err(cannot_create)?.pem())
    }

    pub(super) fn issue(&self, request: &Request) -> Result<Issued> {
        self.issue_at(request, SystemTime::now())
    }

    pub(super) fn issue_at(&self, request: &Request, now: SystemTime) -> Result<Issued> {
        if request.valid_for > CA_LIFETIME {
            return Err(Error::new("a certificate can be valid for at most 3650 days"));
        }
        let mut params = params(request, now)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !request.hosts.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = generate_key()?;
        let issuer = Issuer::new(self.params()?, &self.0);
        let certificate = params.signed_by(&key, &issuer).map_err(cannot_create)?;
        let serial = Certificate::parse(certificate.der())?.serial;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem(), serial })
    }

    fn params(&self) -> Result<CertificateParams> {
        let request = Request { common_name: self.name(), hosts: vec![], valid_for: CA_LIFETIME };
        let mut params = params(&request, SystemTime::now())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(params)
    }
}

fn params(request: &Request, now: SystemTime) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(request.hosts.clone()).map_err(cannot_create)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, request.common_name.as_str());
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + request.valid_for).into();
    Ok(params)
}

/// P-256 works with every TLS client and proxy, and is faster to use than rcgen's default, P-384.
fn generate_key() -> Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(cannot_create)
}

fn cannot_create(error: rcgen::Error) -> Error {
    Error::new(format!("cannot create a certificate: {error}"))
}
