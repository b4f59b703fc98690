//! Reads a node's metrics from its admin port.

use std::time::Duration;

use anyhow::Context as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::credentials::Credentials;

const SCRAPE_WITHIN: Duration = Duration::from_secs(10);

/// The HTTP response to `GET /metrics`, over TLS if there are credentials.
///
/// # Errors
/// If the node does not respond in time.
pub async fn scrape(address: &str, credentials: Option<&Credentials>) -> anyhow::Result<String> {
    // HTTP/1.0 has no chunked encoding.
    let head = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n");
    let response = async {
        let Some(credentials) = credentials else {
            return exchange(TcpStream::connect(address).await?, &head).await;
        };
        let head = format!("{head}Authorization: {}\r\n", credentials.authorization()?);
        exchange(credentials.connect(address, "http/1.1").await?, &head).await
    };
    tokio::time::timeout(SCRAPE_WITHIN, Box::pin(response)).await.context("the scrape timed out")?
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    head: &str,
) -> anyhow::Result<String> {
    stream.write_all(format!("{head}\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
