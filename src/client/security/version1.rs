//! Client certificates in X.509 version 1, which `openssl x509 -req` issues unless it is given
//! extensions. webpki rejects that version, so this module makes the checks that webpki would.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, OtherError};
use webpki::RawPublicKeyEntity;
use x509_parser::asn1_rs::{Any, FromDer as _};

use super::certificate::x509;
use super::error::Error;
use super::pem::{Root, Roots, algorithms};
use super::usage::{Usage, Verified, convert};

/// The CAs of the bundle that have signed the certificate `der` directly and have no name constraints, which nothing
/// here checks. `Chain::verify` checks the dates. The intermediates in `rest` only choose the error.
pub(crate) fn signers(
    roots: &Roots,
    der: &[u8],
    rest: &[CertificateDer<'_>],
) -> Verified<Vec<Arc<Root>>> {
    let (leaf, declared) = (x509(der)?, declared_algorithm(der)?);
    let candidates = algorithms().all.iter().copied();
    let candidates: Vec<_> =
        candidates.filter(|it| it.signature_alg_id().as_ref() == declared).collect();
    if candidates.is_empty() {
        return Err(CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: declared.to_vec(),
            supported_algorithms: Vec::new(),
        }
        .into());
    }
    let (signed, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
    // A version 1 root has no extensions, so it cannot be marked as a CA.
    let (mut signers, mut is_constrained) = (Vec::new(), false);
    for root in
        roots.cas.iter().filter(|root| root.certificate.is_ca || root.certificate.is_version_1)
    {
        let ca = x509(&root.der)?;
        if ca.subject().as_raw() == leaf.issuer().as_raw()
            && verify_signature(ca.public_key().raw, &candidates, signed, signature).is_ok()
        {
            match ca.name_constraints() {
                Ok(None) => signers.push(root.clone()),
                Ok(Some(_)) | Err(_) => is_constrained = true,
            }
        }
    }
    if !signers.is_empty() {
        Ok(signers)
    } else if is_constrained {
        Err(refusal("its CA has name constraints"))
    } else if rest.is_empty() {
        Err(CertificateError::UnknownIssuer.into())
    } else {
        Err(refusal("is not signed by a trusted CA directly"))
    }
}

/// Checks a signature with those of `candidates` that are for the algorithm of `public_key`.
pub fn verify_signature(
    public_key: &[u8],
    candidates: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> Verified<()> {
    let der = SubjectPublicKeyInfoDer::from(public_key);
    let key = RawPublicKeyEntity::try_from(&der).map_err(|error| convert(error, Usage::Client))?;
    if candidates.iter().any(|it| key.verify_signature(*it, message, signature).is_ok()) {
        return Ok(());
    }
    Err(CertificateError::BadSignature.into())
}

/// The identifier of the signature algorithm, if the certificate has exactly the fields of version 1.
fn declared_algorithm(der: &[u8]) -> Verified<&[u8]> {
    let [certificate] = elements(der)?[..] else {
        return Err(CertificateError::BadEncoding.into());
    };
    // The signature is a bit string, whose first byte counts its unused bits.
    let [signed, outer, [0, ..]] = elements(certificate)?[..] else {
        return Err(CertificateError::BadEncoding.into());
    };
    let [_serial, inner, _issuer, _validity, _subject, _key] = elements(signed)?[..] else {
        return Err(refusal("has extensions or other fields of a later version"));
    };
    if inner != outer {
        return Err(refusal("declares two different signature algorithms"));
    }
    Ok(outer)
}

/// The contents of each of a series of DER elements.
fn elements(mut der: &[u8]) -> Verified<Vec<&[u8]>> {
    let mut contents = Vec::new();
    while !der.is_empty() {
        let (rest, element) = Any::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        contents.push(element.data);
        der = rest;
    }
    Ok(contents)
}

fn refusal(problem: &str) -> rustls::Error {
    let why = format!(
        "it is X.509 version 1, but {problem}: issue it as version 3, for example with \
         extendedKeyUsage=clientAuth"
    );
    CertificateError::Other(OtherError(Arc::new(Error::new(why)))).into()
}
