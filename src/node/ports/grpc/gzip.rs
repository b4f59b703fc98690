//! Decompresses gzip requests before they reach a service.
//!
//! Doing this ahead of the services, instead of in each of them, lets the node count the
//! decompressed bytes. Otherwise a few kilobytes on each stream could occupy gigabytes of memory.
//! Responses are never compressed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http_body::Frame;
use tokio_stream::Stream as _;
use tonic::body::Body;
use tonic::codec::{CompressionEncoding, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::arriving::PREFIX_BYTES;
use super::unsent::CALL_BYTES;
use crate::ports::admission::memory::{Need, Pool, tab};
use crate::ports::error;

pub(crate) static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// A request body whose messages are decompressed.
pub(crate) struct Decompressed {
    messages: Streaming<Bytes>,
    bytes_max: usize,
    pool: Option<Arc<Pool>>,
}

/// Turns a decompressed message back into its uncompressed wire format.
struct Reframe;

/// Removes the header that declares gzip, and returns whether it was present.
pub(crate) fn take_header(request: &mut HeaderMap) -> bool {
    let is_gzip = request.get(&ENCODING).is_some_and(|encoding| encoding == "gzip");
    if is_gzip {
        request.remove(&ENCODING);
    }
    is_gzip
}

/// Whether a request declares an encoding that the services refuse.
pub(crate) fn is_unsupported(request: &HeaderMap) -> bool {
    request.get(&ENCODING).is_some_and(|encoding| encoding != "gzip" && encoding != "identity")
}

/// A service that rejects an encoding lists the ones it supports, and does not know about gzip.
pub(crate) fn advertise(response: &mut HeaderMap) {
    if let Some(accepted) = response.get_mut(ACCEPT_ENCODING) {
        *accepted = HeaderValue::from_static("gzip,identity");
    }
}

impl Decompressed {
    /// Decompression of a message stops at `bytes_max`. With a `pool`, the running call is charged for it.
    pub(crate) fn new(body: Body, bytes_max: usize, pool: Option<Arc<Pool>>) -> Self {
        let gzip = Some(CompressionEncoding::Gzip);
        let messages = Streaming::new_request(Reframe, body, gzip, Some(bytes_max));
        Self { messages, bytes_max, pool }
    }

    fn admit(&mut self, message: Result<Bytes, Status>) -> Result<Frame<Bytes>, Status> {
        let message = message.map_err(|status| self.explain(status))?;
        // The message takes the place of its compressed frames.
        if let Some(pool) = &self.pool
            && !tab::try_resize(CALL_BYTES + message.len(), Need::Urgent)
        {
            return Err(error::no_memory(pool));
        }
        Ok(Frame::data(message))
    }

    /// tonic reports an oversized message as `RESOURCE_EXHAUSTED`, which clients would retry. Our
    /// own statuses with that code have details.
    fn explain(&self, status: Status) -> Status {
        if status.code() != Code::ResourceExhausted || !status.details().is_empty() {
            return status;
        }
        let message = format!(
            "a request is limited to {} bytes after decompression; {}",
            self.bytes_max,
            error::SEND_LESS
        );
        error::not_begun("REQUEST_TOO_LARGE", Code::OutOfRange, message)
    }
}

impl http_body::Body for Decompressed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let message = ready!(Pin::new(&mut self.messages).poll_next(cx));
        Poll::Ready(message.map(|message| self.admit(message)))
    }
}

impl Decoder for Reframe {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let length =
            u32::try_from(message.remaining()).map_err(|_| error::too_large(u32::MAX as usize))?;
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.remaining());
        framed.put_u8(0);
        framed.put_u32(length);
        framed.put(message);
        Ok(Some(framed.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::ports::admission::memory::Account;

    #[tokio::test]
    async fn a_message_is_not_charged_on_top_of_the_frames_that_brought_it() {
        let (pool, bytes) = (Pool::new(8 << 20, 0), 4_u32 << 20);
        let wire = [&[0], &bytes.to_be_bytes()[..], &vec![7; bytes as usize]].concat();
        let call = async {
            assert!(tab::try_resize(wire.len(), Need::Urgent));
            let body = Body::new(http_body_util::Full::new(Bytes::from(wire.clone())));
            Decompressed::new(body, 5 << 20, Some(pool.clone())).collect().await
        };
        assert!(tab::of_call(Account::of_node(&pool), call).await.unwrap().to_bytes() == wire);
    }
}
