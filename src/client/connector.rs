//! Opens connections, and checks each new one before a request is sent on it.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::transport::Uri;

use super::tls::{TLS_WRONG_NAME, Tls};
use crate::security::Stream;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Runs after connecting. If it fails, the connection is not used.
pub(super) type Check = Arc<dyn Fn() -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// Connects to one address, either always with TLS or never.
#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector,
    tls: Option<Arc<Tls>>,
    /// For the TCP connection, and again for the TLS handshake.
    timeout: Duration,
    check: Option<Check>,
}

impl Connector {
    pub(super) fn new(tls: Option<Arc<Tls>>, timeout: Duration, check: Option<Check>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(timeout));
        Self { tcp, tls, timeout, check }
    }

    async fn open(&mut self, uri: &Uri) -> Result<Stream, BoxError> {
        let Some(tls) = self.tls.clone() else { return Ok(Stream::Plain(self.dial(uri).await?)) };
        for name in tls.node_names(uri) {
            let tcp = self.dial(uri).await?;
            match tls.handshake(tcp, name, self.timeout).await {
                // The cluster may use another node domain, and also name its hosts.
                Err(error) if error.reason == TLS_WRONG_NAME => {}
                stream => return Ok(stream?),
            }
        }
        let name = tls.host_name(uri)?;
        let tcp = self.dial(uri).await?;
        Ok(tls.handshake(tcp, name, self.timeout).await?)
    }

    async fn dial(&mut self, uri: &Uri) -> Result<TcpStream, BoxError> {
        Ok(self.tcp.call(uri.clone()).await?.into_inner())
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let mut connector = self.clone();
        Box::pin(async move {
            let stream = connector.open(&uri).await?;
            if let Some(check) = connector.check {
                check().await?;
            }
            Ok(TokioIo::new(stream))
        })
    }
}
