//! The byte stream of a connection, with its TLS handshake if the port is secured.
//!
//! The handshake runs in the connection's own task, on its first read or write, so a slow client
//! never delays the listener. Plaintext HTTP is passed on even in enforced mode: probes may use it,
//! and any other request gets an error that names the cause.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use coterie_client::security::Stream;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::ports::admission::access::Denial;
use crate::ports::admission::remote::Remote;
use crate::security;
use crate::security::audit::Attempt;
use crate::security::{Caller, Port, Security};

/// From the accept to the end of the handshake.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct Transport {
    state: StreamState,
    remote: Arc<Remote>,
}

enum StreamState {
    Handshake(Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>),
    Open(Stream),
    Failed,
}

impl Transport {
    pub(super) fn plain(tcp: TcpStream, remote: Arc<Remote>) -> Self {
        Self { state: StreamState::Open(Stream::Plain(tcp)), remote }
    }

    pub(super) fn secured(
        tcp: TcpStream,
        security: Security,
        port: Port,
        remote: Arc<Remote>,
    ) -> Self {
        let handshake = Box::pin(handshake(tcp, security, port, remote.clone()));
        Self { state: StreamState::Handshake(handshake), remote }
    }

    /// Whether anything can have been written.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, StreamState::Open(_))
    }

    /// Completes the handshake, and then polls `operation`. Fails once the `Remote` has been closed.
    pub(super) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.remote.poll_closed(cx) {
            self.state = StreamState::Failed;
        }
        if let StreamState::Handshake(handshake) = &mut self.state {
            let ended = ready!(handshake.as_mut().poll(cx));
            // Set first, so that the finished future is not polled again if `?` returns an error.
            self.state = StreamState::Failed;
            self.state = StreamState::Open(ended?);
        }
        match &mut self.state {
            StreamState::Open(stream) => operation(Pin::new(stream), cx),
            StreamState::Handshake(_) | StreamState::Failed => {
                Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
            }
        }
    }
}

async fn handshake(
    tcp: TcpStream,
    security: Security,
    port: Port,
    remote: Arc<Remote>,
) -> io::Result<Stream> {
    let attempt = Attempt { user: None, address: remote.address(), action: "connect" };
    let accept = async {
        // A TCP health check closes without sending anything, so an error here is not audited.
        if coterie_client::security::is_tls(&tcp).await? {
            let accepted = security::accept(tcp, &security, port).await;
            return accepted.inspect_err(|error| {
                attempt.denied("tls_handshake", &coterie_client::security::describe_io(error));
            });
        }
        if matches!(port, Port::Client) && security.is_enforced() && !is_http2(&tcp).await? {
            attempt.denied(Denial::Plaintext.reason(), &Denial::Plaintext);
            refuse_http1(tcp).await?;
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(Stream::Plain(tcp))
    };
    let Ok(stream) = tokio::time::timeout(HANDSHAKE_WITHIN, accept).await else {
        let cause = format!("the handshake did not finish within {HANDSHAKE_WITHIN:?}");
        attempt.denied("tls_handshake", &cause);
        return Err(io::ErrorKind::TimedOut.into());
    };
    let stream = stream?;
    remote.end_handshake(stream.is_tls().then(|| Caller::new(stream.peer_chain())));
    Ok(stream)
}

/// Whether the bytes so far could begin the HTTP/2 preface.
async fn is_http2(tcp: &TcpStream) -> io::Result<bool> {
    let mut first = [0; 3];
    let count = tcp.peek(&mut first).await?;
    Ok(b"PRI".starts_with(&first[..count]))
}

/// The gRPC server speaks only HTTP/2, so curl would get no readable answer from it.
async fn refuse_http1(mut tcp: TcpStream) -> io::Result<()> {
    let body = format!("{}. This is the gRPC port.\n", Denial::Plaintext);
    let response = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n{body}",
        body.len()
    );
    tcp.write_all(response.as_bytes()).await?;
    tcp.shutdown().await?;
    // Closing with unread data would reset the connection, and could discard the response.
    tokio::io::copy(&mut tcp, &mut tokio::io::sink()).await.map(drop)
}
