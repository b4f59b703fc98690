//! Lists registers.

use bytes::Bytes;
use tonic::{Response, Status, Streaming};

use super::Registers;
use super::call::{Call, Kind};
use crate::client::error::Error;
use crate::proto::{RegisterEntry, RegisterScanRequest, RegisterScanResponse};

/// A running scan. If it loses its node, it resumes on another.
#[derive(Debug)]
pub struct Scan {
    registers: Registers,
    /// Its page token is the position.
    request: RegisterScanRequest,
    stream: Option<Streaming<RegisterScanResponse>>,
    has_ended: bool,
}

/// A register that a scan found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Its key.
    pub key: Bytes,
    /// Its value, which is empty with [`Scan::keys_only`].
    pub value: Bytes,
    /// Its version.
    pub version: u64,
    /// When it expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Registers {
    /// Lists the registers with a prefix, ordered by partition and then by key.
    ///
    /// A scan is not a snapshot, and is not linearizable. It can show a write whose outcome is
    /// unknown, and that never takes effect.
    #[must_use]
    pub fn scan(&self, prefix: impl Into<Bytes>) -> Scan {
        let request = RegisterScanRequest { prefix: prefix.into(), ..Default::default() };
        Scan { registers: self.clone(), request, stream: None, has_ended: false }
    }
}

impl Scan {
    /// Leaves out the values. Call it before the first page.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// The next page, which may be empty. `None` at the end.
    ///
    /// # Errors
    /// See [`Error`]. The next call then resumes the scan.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        let page = match self.continue_stream().await {
            Some(page) => page,
            None => self.open_stream().await?,
        };
        self.has_ended = page.page_token.is_empty();
        self.request.page_token = page.page_token;
        let entry = |RegisterEntry { key, value, version, expires_ms }| Entry {
            key,
            value,
            version,
            expires_ms: (expires_ms != 0).then_some(expires_ms),
        };
        Ok(Some(page.entries.into_iter().map(entry).collect()))
    }

    /// A failure is not reported, because a new stream will meet it again if it lasts.
    async fn continue_stream(&mut self) -> Option<RegisterScanResponse> {
        let mut stream = self.stream.take()?;
        let page = next_page(&mut stream, &self.request.page_token);
        let page = tokio::time::timeout(self.registers.timeout, page).await.ok()?.ok()?;
        self.stream = Some(stream);
        Some(page)
    }

    async fn open_stream(&mut self) -> Result<RegisterScanResponse, Error> {
        let message = &self.request;
        let call = Call::new(&self.registers, "coterie.v1.Registers/Scan", Kind::Scan);
        let answered = call.run(|mut stub, request| async move {
            let (metadata, mut stream, extensions) =
                stub.scan(request.map(|()| message.clone())).await?.into_parts();
            let page = next_page(&mut stream, &message.page_token).await?;
            Ok(Response::from_parts(metadata, (stream, page), extensions))
        });
        let (stream, page) = answered.await?.response;
        self.stream = Some(stream);
        Ok(page)
    }
}

/// Skips responses that make no progress, so that a scan that is stuck times out.
async fn next_page(
    stream: &mut Streaming<RegisterScanResponse>,
    position: &Bytes,
) -> Result<RegisterScanResponse, Status> {
    while let Some(page) = stream.message().await? {
        if page.page_token.is_empty() || page.page_token != position || !page.entries.is_empty() {
            return Ok(page);
        }
    }
    Err(Status::unavailable("the scan ended before its last page"))
}
