//! Errors that name their cause.

use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustls::{AlertDescription, CertificateError, InvalidMessage};

use super::secrets::redact_setting;

/// The last second that RFC 3339 and X.509 can express.
const END_OF_9999: u64 = 253_402_300_799;
const UNSUPPORTED_ALGORITHM: &str =
    "is signed with an unsupported algorithm, such as SHA-1 or P-521";

/// Why a file, certificate or credential cannot be used. It never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(message: impl Into<String>) -> Self {
        Self(redact_setting(&message.into()).into_owned())
    }

    /// Prefixes the file that the error is about.
    #[must_use]
    pub fn in_file(self, path: &Path) -> Self {
        Self::new(format!("{}: {}", path.display(), self.0))
    }
}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Self {
        Self(describe(&error))
    }
}

/// Unix seconds in RFC 3339.
pub fn date(seconds: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(seconds.min(END_OF_9999));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// The TLS error inside an I/O error of `tokio_rustls`.
pub fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether a handshake failed in the way that it does with a plaintext server.
pub fn is_not_tls(error: &io::Error) -> bool {
    tls_error(error).map_or_else(|| is_closed(error), is_plaintext)
}

/// A sentence that names the cause of a failed handshake.
pub fn describe_io(error: &io::Error) -> String {
    match tls_error(error) {
        Some(error) => describe(error),
        None if is_closed(error) => {
            "the connection was closed during the TLS handshake: the other side may not use TLS"
                .to_owned()
        }
        None => error.to_string(),
    }
}

/// A sentence that names the cause of a TLS error.
pub fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => describe_certificate(error),
        rustls::Error::AlertReceived(alert) => describe_alert(*alert),
        rustls::Error::NoCertificatesPresented => {
            "the other side presented no certificate".to_owned()
        }
        rustls::Error::NoApplicationProtocol => {
            describe_alert(AlertDescription::NoApplicationProtocol)
        }
        rustls::Error::PeerIncompatible(why) => {
            format!("the other side supports no TLS 1.2 or 1.3 parameters that we do ({why:?})")
        }
        error if is_plaintext(error) => {
            "the other side does not speak TLS: it sent plaintext".to_owned()
        }
        error => format!("TLS failed: {error}"),
    }
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

fn is_plaintext(error: &rustls::Error) -> bool {
    use InvalidMessage::{InvalidContentType, UnknownProtocolVersion};
    matches!(error, rustls::Error::InvalidMessage(InvalidContentType | UnknownProtocolVersion))
}

fn describe_certificate(error: &CertificateError) -> String {
    let problem = match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired at {}", date(not_after.as_secs()))
        }
        CertificateError::Expired => "has expired".to_owned(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid until {}: check the clocks", date(not_before.as_secs()))
        }
        CertificateError::UnknownIssuer => "is not signed by a trusted CA (unknown issuer)".into(),
        CertificateError::BadSignature => "is not signed by a trusted CA (bad signature)".into(),
        CertificateError::Revoked => "is revoked".to_owned(),
        CertificateError::BadEncoding => "is not a valid X.509 certificate".to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let (expected, names) = (expected.to_str(), presented.iter().map(|it| bare_name(it)));
            match names.collect::<Vec<_>>().join(", ").as_str() {
                "" => format!("has no subject alternative name, so it is not valid for {expected}"),
                names => format!("is valid for {names}, not for the name {expected}"),
            }
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("does not allow {required} in its extended key usage")
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            UNSUPPORTED_ALGORITHM.to_owned()
        }
        // rustls has no variants for these errors of its certificate verifier.
        CertificateError::Other(other) => match other.to_string().as_str() {
            "CaUsedAsEndEntity" => {
                "is a CA certificate (CA:TRUE): use a certificate that the CA has issued".to_owned()
            }
            "UnsupportedCertVersion" => {
                "is X.509 version 1: issue it with extensions, such as subjectAltName".to_owned()
            }
            other => format!("is not accepted: {other}"),
        },
        other => format!("is not accepted: {other}"),
    };
    format!("the certificate {problem}")
}

/// `a` of `DnsName("a")`.
fn bare_name(name: &str) -> String {
    let inside = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inside.unwrap_or(name).trim_matches('"').escape_debug().to_string()
}

fn describe_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateExpired => "it has expired or is not valid yet",
        AlertDescription::CertificateRevoked => "it is revoked",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it is not signed by a CA that the other side trusts"
        }
        AlertDescription::UnsupportedCertificate => "its key usage does not allow this connection",
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "it is not valid for this connection, for example because of its name"
        }
        AlertDescription::CertificateRequired => {
            return "the other side requires a certificate: is this the port for other nodes?"
                .to_owned();
        }
        AlertDescription::NoApplicationProtocol => {
            return "the two sides share no application protocol (ALPN): the client port speaks \
                    gRPC, and the admin port HTTP/1.1"
                .to_owned();
        }
        other => {
            return format!("the other side ended the TLS connection with the alert {other:?}");
        }
    };
    format!("the other side rejected our certificate: {why}")
}
