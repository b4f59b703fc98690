//! Turns the credentials of a request into a user.

use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::access::Principal;
use super::snapshot::Snapshot;

/// The other end of one connection to the client or admin port.
#[derive(Debug, Default)]
pub(crate) struct Caller {
    chain: Vec<CertificateDer<'static>>,
    verdict: Mutex<Option<ChainVerdict>>,
}

/// Why a request has no user. The text is for the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthError {
    #[error("the request has no credentials: send a bearer token or a client certificate")]
    Missing,
    #[error("the authorization header is malformed: expected `Bearer <token>`")]
    Malformed,
    #[error("the token is not valid: it is unknown or has been revoked")]
    UnknownToken,
    #[error("the client certificate was rejected: {0}")]
    Certificate(String),
    #[error("the access file has no user for the client certificate's common name {0:?}")]
    UnknownCertificate(String),
    #[error("the client certificate names no user: its subject needs exactly one common name (CN)")]
    NoCommonName,
}

type Outcome = Result<Arc<Principal>, AuthError>;

/// Verifying a chain costs more than serving a request, so the outcome is kept.
#[derive(Debug)]
struct ChainVerdict {
    generation: u64,
    /// The last second in which it holds.
    until: u64,
    outcome: Outcome,
}

impl AuthError {
    /// A label for metrics and the audit log.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Missing => "no_credentials",
            Self::Malformed => "malformed_credentials",
            Self::UnknownToken => "unknown_token",
            Self::Certificate(_) => "invalid_certificate",
            Self::UnknownCertificate(_) | Self::NoCommonName => "unknown_certificate",
        }
    }
}

impl Caller {
    /// `chain` is what the client presented in the handshake, and may be empty.
    pub(crate) fn new(chain: &[CertificateDer<'static>]) -> Self {
        Self { chain: chain.to_vec(), verdict: Mutex::default() }
    }

    pub(super) fn authenticate(&self, snapshot: &Snapshot, header: Option<&[u8]>) -> Outcome {
        let by_certificate = if self.chain.is_empty() {
            Err(AuthError::Missing)
        } else {
            self.by_certificate(snapshot, UnixTime::now())
        };
        // A token takes precedence over a certificate, but an invalid or revoked certificate is always an error.
        match (header, by_certificate) {
            (None, outcome) | (_, outcome @ Err(AuthError::Certificate(_))) => outcome,
            (Some(header), _) => {
                let token = bearer(header).ok_or(AuthError::Malformed)?;
                snapshot.material.access.by_token(token).cloned().ok_or(AuthError::UnknownToken)
            }
        }
    }

    pub(super) fn by_certificate(&self, snapshot: &Snapshot, now: UnixTime) -> Outcome {
        let mut verdict = lock(&self.verdict);
        if let Some(ChainVerdict { generation, until, outcome }) = &*verdict
            && *generation == snapshot.generation
            && now.as_secs() <= *until
        {
            return outcome.clone();
        }
        let (until, outcome) = match snapshot.trust.client(&self.chain, now) {
            Ok(chain) => {
                let until = chain.expiry();
                let user = chain.leaf.common_name.ok_or(AuthError::NoCommonName).and_then(|name| {
                    let user = snapshot.material.access.by_common_name(&name).cloned();
                    user.ok_or(AuthError::UnknownCertificate(name))
                });
                (until, user)
            }
            // It may be valid in a moment.
            Err(error) => (now.as_secs(), Err(AuthError::Certificate(error.to_string()))),
        };
        *verdict =
            Some(ChainVerdict { generation: snapshot.generation, until, outcome: outcome.clone() });
        outcome
    }
}

fn bearer(header: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = header.trim_ascii().split_at_checked("bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"bearer ").then_some(token.trim_ascii())
}
