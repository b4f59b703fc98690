//! The client's TLS handshake, and which name it expects at an address.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use coterie_base::sync::lock;
use coterie_proto::MemberStatus;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tonic::codegen::http::uri::{Authority, Uri};

use super::credentials::{Credentials, HTTP2};
use crate::security;
use crate::security::Stream;

/// The reason of an error if the server's certificate is expired, foreign or malformed.
#[doc(hidden)]
pub const TLS_UNTRUSTED_CERTIFICATE: &str = "TLS_UNTRUSTED_CERTIFICATE";
/// The reason of an error if the server's certificate is for another name.
#[doc(hidden)]
pub const TLS_WRONG_NAME: &str = "TLS_WRONG_NAME";
/// The reason of an error if the server answered in plaintext or closed the connection.
#[doc(hidden)]
pub const TLS_NOT_OFFERED: &str = "TLS_NOT_OFFERED";
/// The reason of any other failed handshake.
#[doc(hidden)]
pub const TLS_HANDSHAKE_FAILED: &str = "TLS_HANDSHAKE_FAILED";

/// The TLS settings that all connections of a client share.
#[derive(Debug)]
#[doc(hidden)]
pub struct Tls {
    pub(super) credentials: Credentials,
    /// Expected instead of the host of an address.
    pub(super) server_name: Option<ServerName<'static>>,
    pub(super) node_domain: String,
    pub(super) allows_plaintext: bool,
    /// The addresses that the caller gave. No node can change the name that is expected there.
    pub(super) given: Vec<String>,
    /// The other addresses in the latest member list, each with the name of its node.
    pub(super) learned: Mutex<Vec<(String, ServerName<'static>)>>,
}

/// A failed handshake. No request was sent.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct TlsError {
    pub(super) reason: &'static str,
    message: String,
}

impl Tls {
    pub(super) fn learn(&self, members: &[MemberStatus]) {
        let named = members.iter().filter(|member| !self.given.contains(&member.client_address));
        let named = named.filter_map(|member| {
            let name = security::node_server_name(&member.name, &self.node_domain).ok()?;
            Some((member.client_address.clone(), name))
        });
        if !members.is_empty() {
            *lock(&self.learned) = named.collect();
        }
    }

    /// The names of the members that advertise an address. A dead one may share it with another.
    pub(super) fn node_names(&self, uri: &Uri) -> Vec<ServerName<'static>> {
        let (learned, address) = (lock(&self.learned), uri.authority().map(Authority::as_str));
        let here = learned.iter().filter(|(at, _)| Some(at.as_str()) == address);
        here.map(|(_, name)| name.clone()).collect()
    }

    pub(super) fn host_name(&self, uri: &Uri) -> Result<ServerName<'static>, TlsError> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = self.server_name.clone().or_else(|| host.to_owned().try_into().ok());
        name.ok_or_else(|| TlsError {
            reason: TLS_WRONG_NAME,
            message: format!("no certificate can be valid for the host `{host}`"),
        })
    }

    pub(super) async fn handshake(
        &self,
        tcp: TcpStream,
        name: ServerName<'static>,
        limit: Duration,
    ) -> Result<Stream, TlsError> {
        let failed = |message| TlsError { reason: TLS_HANDSHAKE_FAILED, message };
        let config = self.credentials.reload().config.clone();
        let stream = tokio::time::timeout(limit, security::connect(tcp, config, name)).await;
        let stream =
            stream.map_err(|_| failed(format!("the TLS handshake took over {limit:?}")))?;
        let stream = stream.map_err(|error| TlsError::of_handshake(&error))?;
        // The internal port rejects a client only after the handshake, when a write's outcome would
        // be unknown.
        match &stream {
            Stream::Tls(tls) if tls.get_ref().1.alpn_protocol() == Some(HTTP2) => Ok(stream),
            Stream::Tls(_) | Stream::Plain(_) => Err(failed(
                "the server uses TLS, but does not offer HTTP/2 (ALPN h2), which gRPC needs".into(),
            )),
        }
    }
}

impl TlsError {
    /// The failed handshake among an error and its causes.
    pub(super) fn among<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Self> {
        anyhow::Chain::new(error).find_map(|cause| cause.downcast_ref::<Self>())
    }

    fn of_handshake(error: &io::Error) -> Self {
        let (reason, what) = match security::tls_error(error) {
            Some(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => (TLS_WRONG_NAME, "cannot verify the server"),
            Some(rustls::Error::InvalidCertificate(_)) => {
                (TLS_UNTRUSTED_CERTIFICATE, "cannot verify the server")
            }
            _ if security::is_not_tls(error) => (TLS_NOT_OFFERED, "cannot use TLS"),
            _ => (TLS_HANDSHAKE_FAILED, "the TLS handshake failed"),
        };
        Self { reason, message: format!("{what}: {}", security::describe_io(error)) }
    }
}
