//! Opens the socket of a stream: plain TCP, or mutual TLS if the node is secured.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::link::{Ended, Reader, Writer};
use crate::peers::keepalive;
use crate::security::gossip::TlsPeer;
use crate::security::{self, Port, Security, Snapshot};

/// Bounds the wait for an address that does not answer, not even with a refusal.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// From the TCP connection to the end of the TLS handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(5);
/// rustls reads 4 KiB at a time. This buffer lets one system call fetch a whole batch.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A connection that is ready for the hellos.
pub(super) struct Socket {
    pub(super) read: Reader,
    pub(super) write: Writer,
    pub(super) tls: Option<Tls>,
}

/// The two ends of a TLS connection. The peer has a valid certificate of some node.
pub(super) struct Tls {
    pub(super) own: Vec<CertificateDer<'static>>,
    pub(super) peer: TlsPeer,
}

/// Connects to a peer. A permissive node falls back to plaintext if the peer does not speak TLS,
/// but not if a certificate is rejected: that must show before security is enforced.
pub(super) async fn dial(
    address: SocketAddr,
    security: Option<&Security>,
) -> Result<Socket, Ended> {
    let Some(security) = security else { return connect(address).await.map(Socket::plain) };
    if let Some(socket) = dial_tls(address, security).await? {
        return Ok(socket);
    }
    if security.is_enforced() {
        let cause = "the peer does not speak TLS; an enforced node needs peers whose security.mode \
                     is permissive or enforced";
        return Err(Ended::Tls(cause.to_owned()));
    }
    // A proxy also hangs up while its node restarts. If TLS fails again after the plaintext
    // connection was made, that connection leads to a process without TLS, or to none.
    let tcp = connect(address).await?;
    Ok(dial_tls(address, security).await?.unwrap_or_else(|| Socket::plain(tcp)))
}

/// Takes a connection that a peer has opened. Plaintext is let through in every mode, so that its
/// hello can be answered with the reason for refusing it.
pub(super) async fn accept(tcp: TcpStream, security: Option<&Security>) -> Result<Socket, Ended> {
    configure(&tcp)?;
    let Some(security) = security else { return Ok(Socket::plain(tcp)) };
    let handshake = async {
        if !coterie_client::security::is_tls(&tcp).await? {
            return io::Result::Ok(Socket::plain(tcp));
        }
        let snapshot = security.current();
        let stream = TlsAcceptor::from(snapshot.server(Port::Peer)).accept(buffered(tcp)).await?;
        // `false` says that this side did not dial, which decides the direction of the gossip session IDs.
        let peer = TlsPeer::of(stream.get_ref().1, false).map_err(io::Error::other)?;
        Ok(Socket::encrypted(stream, &snapshot, peer))
    };
    Ok(timeout(TLS_TIMEOUT, handshake).await.map_err(|_| Ended::Slow(TLS_TIMEOUT))??)
}

impl Socket {
    fn plain(tcp: TcpStream) -> Self {
        let (read, write) = tcp.into_split();
        Self { read: Box::new(read), write: Box::new(write), tls: None }
    }

    /// The halves share a lock. It is rarely contended, because each node writes to the stream that
    /// it dialled and reads from the one that it accepted.
    fn encrypted(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        snapshot: &Snapshot,
        peer: TlsPeer,
    ) -> Self {
        let (read, write) = tokio::io::split(stream);
        let tls = Tls { own: snapshot.certificate().to_vec(), peer };
        Self { read: Box::new(read), write: Box::new(write), tls: Some(tls) }
    }
}

/// Returns `None` if the peer hangs up or answers in another protocol.
async fn dial_tls(address: SocketAddr, security: &Security) -> Result<Option<Socket>, Ended> {
    let (tcp, snapshot) = (connect(address).await?, security.current());
    let connector = TlsConnector::from(snapshot.peer_client());
    let handshake = timeout(TLS_TIMEOUT, connector.connect(security::any_peer(), buffered(tcp)));
    match handshake.await.map_err(|_| Ended::Slow(TLS_TIMEOUT))? {
        Ok(stream) => {
            // `true` says that this side dialled.
            let peer = TlsPeer::of(stream.get_ref().1, true).map_err(io::Error::other)?;
            Ok(Some(Socket::encrypted(stream, &snapshot, peer)))
        }
        Err(error) if coterie_client::security::is_not_tls(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream, Ended> {
    let Ok(Ok(tcp)) = timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await else {
        return Err(Ended::Unreachable);
    };
    configure(&tcp)?;
    Ok(tcp)
}

/// Sets the socket options. Only TCP keep-alive ends an idle stream from a process that this node no longer talks to.
fn configure(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    keepalive::probe_when_idle(tcp)?;
    keepalive::limit_delivery(tcp, keepalive::SILENCE_MAX)
}

fn buffered(tcp: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(READ_BUFFER_BYTES, tcp)
}
