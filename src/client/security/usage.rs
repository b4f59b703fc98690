//! What a certificate is verified for, and the error if it fails.

use std::sync::Arc;

use rustls::{CertificateError, ExtendedKeyPurpose, OtherError};

pub type Verified<T> = Result<T, rustls::Error>;

/// What a certificate is presented as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
}

/// The error that rustls reports for the same cause. Its own conversion is private.
pub(crate) fn convert(error: webpki::Error, usage: Usage) -> rustls::Error {
    use webpki::Error as E;
    match error {
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::InvalidCertValidity => CertificateError::Expired,
        E::UnknownIssuer => CertificateError::UnknownIssuer,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::UnsupportedSignatureAlgorithmContext(it) => {
            CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: it.signature_algorithm_id,
                supported_algorithms: it.supported_algorithms,
            }
        }
        E::UnsupportedSignatureAlgorithmForPublicKeyContext(it) => {
            CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: it.signature_algorithm_id,
                public_key_algorithm_id: it.public_key_algorithm_id,
            }
        }
        E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurposeContext {
            required: match usage {
                Usage::Client => ExtendedKeyPurpose::ClientAuth,
                Usage::Server => ExtendedKeyPurpose::ServerAuth,
            },
            presented: Vec::new(),
        },
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
    .into()
}
