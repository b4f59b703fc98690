//! Trust in a server whose own certificate is in the bundle. Chain verification rejects the usual
//! self-signed certificate, because `openssl req -x509` marks it as a CA.
//!
//! Only the import from a Redis server uses this. Connections to nodes do not.

use std::sync::Arc;

use coterie_client::security::{
    Certificate, Identity, KeyPossession, NamedServer, Roots, Verified, client_config,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier as _;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};

#[derive(Debug)]
struct PinnedServer(NamedServer);

/// Like [`client_config`], but also accepts a server that presents one of `roots` itself.
pub fn pinning_config(roots: Roots, identity: Option<&Identity>) -> Arc<ClientConfig> {
    let mut config = Arc::unwrap_or_clone(client_config(&roots, identity, &[]));
    config.dangerous().set_certificate_verifier(Arc::new(PinnedServer(NamedServer(roots))));
    Arc::new(config)
}

impl ServerCertVerifier for PinnedServer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Verified<ServerCertVerified> {
        let NamedServer(roots) = &self.0;
        let Some(pinned) = roots.cas.iter().find(|root| root.der[..] == leaf[..]) else {
            // The chain's error would blame the CA flag, although the bundle is what is wrong.
            if Certificate::parse(leaf).is_ok_and(|it| it.is_ca && it.issuer == it.subject) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            return self.0.verify_server_cert(leaf, rest, name, ocsp, now);
        };
        pinned.certificate.check_dates(now)?;
        // Without alternative names, the key alone identifies the server.
        if !pinned.certificate.hosts.is_empty() {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        KeyPossession.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        KeyPossession.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_given_certificate_is_trusted_and_only_for_its_names_and_dates() {
        let [given, other] = [(); 2].map(|()| {
            let mut params = rcgen::CertificateParams::new(["cache".to_owned()]).unwrap();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap()
        });
        let server = PinnedServer(NamedServer(Roots::from_pem(given.pem().as_bytes()).unwrap()));
        let accepts = |leaf: &rcgen::Certificate, name: &str, time| {
            let name = ServerName::try_from(name).unwrap();
            server.verify_server_cert(leaf.der(), &[], &name, &[], time).is_ok()
        };
        let (now, early) = (UnixTime::now(), UnixTime::since_unix_epoch(std::time::Duration::ZERO));
        assert!(accepts(&given, "cache", now) && !accepts(&other, "cache", now));
        assert!(!accepts(&given, "db", now) && !accepts(&given, "cache", early));
        let name = ServerName::try_from("cache").unwrap();
        let error = server.verify_server_cert(other.der(), &[], &name, &[], now).unwrap_err();
        assert_eq!(error, rustls::Error::from(CertificateError::UnknownIssuer));
    }
}
