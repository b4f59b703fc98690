//! Which certificates a node accepts from its peers and from clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, SignatureScheme,
};

use super::certificate::{Certificate, x509};
use super::error::{Error, Result, UNSUPPORTED_ALGORITHM};
use super::pem::{PROVIDER, Roots};
use super::settings::node_server_name;

type Verified<T> = Result<T, rustls::Error>;

/// The rules for certificates. As a verifier of handshakes, it accepts only nodes.
#[derive(Debug)]
pub(super) struct Trust {
    roots: Roots,
    clients: Arc<dyn ClientCertVerifier>,
    domain: String,
    revoked: BTreeSet<String>,
}

/// Asks for an optional client certificate, and verifies only that the client has its private key.
///
/// Every request is then subject to [`Trust::client`]. That applies a reload to open connections,
/// and gives the client a readable error where most clients would hide a TLS alert.
#[derive(Debug)]
pub(super) struct KeyPossession;

impl Trust {
    pub(super) fn new(roots: Roots, domain: &str, revoked: BTreeSet<String>) -> Self {
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots.store.clone(), PROVIDER.clone())
                .build()
                .expect("there is at least one root");
        Self { roots, clients, domain: domain.to_ascii_lowercase(), revoked }
    }

    /// Checks that the chain is the certificate of `node`.
    pub(super) fn peer(&self, chain: &[CertificateDer<'_>], node: &str) -> Result<()> {
        let (leaf, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        self.server(leaf, rest, UnixTime::now())?;
        let name = node_server_name(node, &self.domain)?;
        Ok(verify_server_name(&ParsedCertificate::try_from(leaf)?, &name)?)
    }

    /// Checks that the chain is a client's certificate.
    pub(super) fn client(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Certificate> {
        let (leaf, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let certificate = Certificate::parse(leaf)?;
        if certificate.is_version_1 {
            certificate.check_dates(now)?;
            self.signed_by_root(leaf, rest)?;
        } else {
            self.clients.verify_client_cert(leaf, rest, now)?;
        }
        Ok(self.unrevoked(certificate)?)
    }

    /// Peers need serverAuth in both directions, which client certificates do not allow.
    fn server(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Verified<Certificate> {
        let (parsed, roots) = (ParsedCertificate::try_from(leaf)?, &self.roots.store);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, rest, now, algorithms().all)?;
        self.unrevoked(Certificate::parse(leaf)?)
    }

    /// A handshake precedes the hello that says which node the peer is.
    fn any_node(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Verified<()> {
        let hosts = self.server(leaf, rest, now)?.hosts;
        let suffix = format!(".{}", self.domain);
        if hosts.iter().any(|host| host.to_ascii_lowercase().ends_with(&suffix)) {
            return Ok(());
        }
        let why = format!("a node needs a DNS name that ends in {suffix}, and it has {hosts:?}");
        Err(CertificateError::Other(OtherError(Arc::new(Error::new(why)))).into())
    }

    fn unrevoked(&self, certificate: Certificate) -> Verified<Certificate> {
        if self.revoked.contains(&certificate.serial) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(certificate)
    }

    /// `openssl x509 -req` issues X.509 version 1 unless it is given extensions, and rustls rejects
    /// that version. Such a certificate has no extensions to check, so it is accepted if an
    /// unconstrained CA of the bundle has signed it directly.
    fn signed_by_root(&self, leaf: &[u8], rest: &[CertificateDer<'_>]) -> Result<()> {
        let leaf = x509(leaf)?;
        let (signed, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
        let mut is_constrained = false;
        for ca in self.roots.certificates.iter().filter_map(|der| x509(der).ok()) {
            let key = &ca.public_key().subject_public_key.data;
            let mut algorithms = algorithms().all.iter();
            if ca.subject().as_raw() == leaf.issuer().as_raw()
                && (ca.is_ca() || ca.extensions().is_empty())
                && algorithms.any(|it| it.verify_signature(key, signed, signature).is_ok())
            {
                if matches!(ca.name_constraints(), Ok(None)) {
                    return Ok(());
                }
                is_constrained = true;
            }
        }
        let problem = if is_constrained {
            "is X.509 version 1, but its CA has name constraints"
        } else if !is_supported(leaf.signature_algorithm.algorithm.as_bytes()) {
            return Err(Error::new(format!("the certificate {UNSUPPORTED_ALGORITHM}")));
        } else if rest.is_empty() {
            return Err(rustls::Error::from(CertificateError::UnknownIssuer).into());
        } else {
            "is not signed by a trusted CA directly, as X.509 version 1 must be"
        };
        Err(Error::new(format!(
            "the certificate {problem}: issue it with extensions, such as \
             extendedKeyUsage=clientAuth"
        )))
    }
}

/// Whether a signature algorithm has this OID. In an identifier, it follows a tag and a length.
fn is_supported(oid: &[u8]) -> bool {
    let mut identifiers = algorithms().all.iter().map(|it| it.signature_alg_id());
    identifiers.any(|identifier| identifier.get(2..).is_some_and(|rest| rest.starts_with(oid)))
}

fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    &PROVIDER.signature_verification_algorithms
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Verified<ServerCertVerified> {
        self.any_node(leaf, rest, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        verify_tls12_signature(message, leaf, signed, algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        verify_tls13_signature(message, leaf, signed, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Verified<ClientCertVerified> {
        self.any_node(leaf, rest, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        verify_tls12_signature(message, leaf, signed, algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        verify_tls13_signature(message, leaf, signed, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

impl ClientCertVerifier for KeyPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Given a list of CAs, some clients withhold a foreign certificate and never learn the cause.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Verified<ClientCertVerified> {
        Ok(ClientCertVerified::assertion())
    }

    /// rustls has no function for a bare public key in TLS 1.2, which version 1 certificates need.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        if !Certificate::parse(leaf)?.is_version_1 {
            return verify_tls12_signature(message, leaf, signed, algorithms());
        }
        let leaf = x509(leaf)?;
        let key = &leaf.public_key().subject_public_key.data;
        let of_scheme = algorithms().mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut candidates = of_scheme.flat_map(|(_, candidates)| candidates.iter());
        if candidates.any(|it| it.verify_signature(key, message, signed.signature()).is_ok()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        let certificate = Certificate::parse(leaf)?;
        if !certificate.is_version_1 {
            return verify_tls13_signature(message, leaf, signed, algorithms());
        }
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key);
        verify_tls13_signature_with_raw_key(message, &key, signed, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
