//! Which certificates a node accepts from its peers and from clients, and a client from a server.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, OtherError,
    SignatureScheme,
};

use super::certificate::Certificate;
use super::chain::Chain;
use super::error::{Error, Result};
use super::pem::{Identity, Roots, algorithms, client_builder};
use super::revoked::Revoked;
use super::settings::node_server_name;
use super::usage::{Usage, Verified};
use super::version1;

/// The rules for certificates. As a verifier of handshakes, it accepts only nodes.
#[derive(Debug)]
pub struct Trust {
    roots: Roots,
    domain: String,
    revoked: Revoked,
}

/// How a client verifies a server: by its chain, and by the name that the client has dialled.
#[derive(Debug)]
pub struct NamedServer(pub Roots);

/// Asks for an optional client certificate, and verifies only that the client has its private key.
///
/// Every request is then subject to [`Trust::client`]. That applies a reload to open connections,
/// and gives the client a readable error where most clients would hide a TLS alert.
#[derive(Debug)]
pub struct KeyPossession;

/// A configuration that verifies the server's name in the usual way.
pub fn client_config(
    roots: &Roots,
    identity: Option<&Identity>,
    alpn: &[&[u8]],
) -> Arc<ClientConfig> {
    let builder = client_builder()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(NamedServer(roots.clone())));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity.resolver()),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    Arc::new(config)
}

impl Trust {
    pub fn new(roots: Roots, domain: &str, revoked: Revoked) -> Self {
        Self { roots, domain: domain.to_ascii_lowercase(), revoked }
    }

    /// Checks that the chain is the certificate of `node`. Peers need serverAuth in both directions,
    /// which client certificates do not allow.
    pub fn peer(&self, chain: &[CertificateDer<'_>], node: &str, now: UnixTime) -> Result<Chain> {
        let (leaf, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let verified = self.verify(leaf, rest, Usage::Server, now)?;
        let name = node_server_name(node, &self.domain)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, &name)?;
        Ok(verified)
    }

    /// Checks that the chain is a client's certificate.
    pub fn client(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<Chain> {
        let (leaf, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        Ok(self.verify(leaf, rest, Usage::Client, now)?)
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Verified<Chain> {
        let chain = Chain::verify(&self.roots, leaf, rest, usage, now)?;
        // Revocation covers only the leaf. A CA is distrusted by taking its root out of the bundle.
        if self.revoked.contains(&chain.leaf) {
            return Err(CertificateError::Revoked.into());
        }
        chain.root.mark_used();
        Ok(chain)
    }

    /// A handshake precedes the hello that says which node the peer is.
    fn any_node(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Verified<()> {
        let hosts = self.verify(leaf, rest, Usage::Server, now)?.leaf.hosts;
        let suffix = format!(".{}", self.domain);
        if hosts.iter().any(|host| host.to_ascii_lowercase().ends_with(&suffix)) {
            return Ok(());
        }
        let why = format!("a node needs a DNS name that ends in {suffix}, and it has {hosts:?}");
        Err(CertificateError::Other(OtherError(Arc::new(Error::new(why)))).into())
    }
}

impl ServerCertVerifier for NamedServer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Verified<ServerCertVerified> {
        Chain::verify(&self.0, leaf, rest, Usage::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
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
        let certificate = Certificate::parse(leaf)?;
        if !certificate.is_version_1 {
            return verify_tls12_signature(message, leaf, signed, algorithms());
        }
        let of_scheme = algorithms().mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let candidates = of_scheme.map_or_default(|(_, candidates)| *candidates);
        version1::verify_signature(&certificate.public_key, candidates, message, signed.signature())
            .map(|()| HandshakeSignatureValid::assertion())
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
