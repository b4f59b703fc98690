//! Finds the chain from a certificate to a trusted CA.
//!
//! Every check of a certificate comes here. The result depends only on the files and the time, and
//! not on when they were loaded. Certificates outside the chain have no effect.

use std::cell::RefCell;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, OtherError};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::certificate::Certificate;
use super::error::date;
use super::pem::{Root, Roots, algorithms};
use super::usage::{Usage, Verified, convert};
use super::version1;

/// A verified chain.
#[derive(Clone, Debug)]
pub struct Chain {
    pub leaf: Certificate,
    pub intermediates: Vec<Certificate>,
    pub root: Arc<Root>,
}

/// rustls reports expiry without saying which certificate of the chain has expired.
#[derive(Debug, thiserror::Error)]
#[error("its CA {name:?} expired at {}", date(*not_after))]
struct CaExpired {
    name: String,
    not_after: u64,
}

impl Chain {
    /// Of several valid chains, as with a renewed or cross-signed CA, takes the one that lasts longest.
    pub fn verify(
        roots: &Roots,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Verified<Self> {
        let certificate = Certificate::parse(leaf)?;
        let chains = if certificate.is_version_1 && usage == Usage::Client {
            certificate.check_dates(now)?;
            let signers = version1::signers(roots, leaf, rest)?.into_iter();
            signers
                .map(|root| Self { leaf: certificate.clone(), intermediates: vec![], root })
                .collect()
        } else {
            Self::find_all(roots, leaf, rest, usage, now)
                .map_err(|error| blame_ca(error, &certificate, rest))?
        };
        let chain = chains.into_iter().max_by_key(|it| it.cas().map(|ca| ca.not_after).min());
        let chain = chain.ok_or(CertificateError::UnknownIssuer)?;
        // To webpki, a trust anchor has no dates.
        if chain.root.certificate.not_after < now.as_secs() {
            return Err(ca_expired(&chain.root.certificate));
        }
        Ok(chain)
    }

    /// The intermediate CAs, and then the root.
    pub fn cas(&self) -> impl Iterator<Item = &Certificate> {
        self.intermediates.iter().chain([&self.root.certificate])
    }

    /// The last second in which the whole chain is valid.
    pub fn expiry(&self) -> u64 {
        self.cas().map(|ca| ca.not_after).fold(self.leaf.not_after, u64::min)
    }

    fn find_all(
        roots: &Roots,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Verified<Vec<Self>> {
        let found = RefCell::new(Vec::new());
        // Rejecting each path makes webpki try the next, within its limit on signature checks.
        let record = |path: &VerifiedPath<'_>| {
            found.borrow_mut().extend(Self::of_path(roots, path));
            Err(webpki::Error::UnknownIssuer)
        };
        let key_usage = match usage {
            Usage::Client => KeyUsage::client_auth(),
            Usage::Server => KeyUsage::server_auth(),
        };
        let leaf = EndEntityCert::try_from(leaf).map_err(|error| convert(error, usage))?;
        let (all, anchors) = (algorithms().all, &roots.store.roots);
        let error =
            leaf.verify_for_usage(all, anchors, rest, now, key_usage, None, Some(&record)).err();
        match error {
            Some(error) if found.borrow().is_empty() => Err(convert(error, usage)),
            Some(_) | None => Ok(found.take()),
        }
    }

    fn of_path(roots: &Roots, path: &VerifiedPath<'_>) -> Option<Self> {
        let index = roots.store.roots.iter().position(|it| std::ptr::eq(it, path.anchor()))?;
        let intermediates =
            path.intermediate_certificates().map(|it| Certificate::parse(&it.der()).ok());
        Some(Self {
            leaf: Certificate::parse(&path.end_entity().der()).ok()?,
            intermediates: intermediates.collect::<Option<_>>()?,
            root: roots.cas[index].clone(),
        })
    }
}

/// Whether [`Chain::verify`] failed because a CA of the chain has expired.
pub fn is_ca_expiry(error: &rustls::Error) -> bool {
    matches!(error, rustls::Error::InvalidCertificate(CertificateError::Other(other))
        if other.0.is::<CaExpired>())
}

/// Names the intermediate CA if it has expired and the leaf has not.
fn blame_ca(
    error: rustls::Error,
    leaf: &Certificate,
    rest: &[CertificateDer<'_>],
) -> rustls::Error {
    let rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) =
        &error
    else {
        return error;
    };
    let end = not_after.as_secs();
    let mut cas = rest.iter().filter_map(|der| Certificate::parse(der).ok());
    cas.find(|ca| ca.not_after == end && leaf.not_after != end).map_or(error, |ca| ca_expired(&ca))
}

fn ca_expired(ca: &Certificate) -> rustls::Error {
    let error = CaExpired { name: ca.name().to_owned(), not_after: ca.not_after };
    CertificateError::Other(OtherError(Arc::new(error))).into()
}
