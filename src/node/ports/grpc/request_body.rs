//! The body of a gRPC request. If a call ends without reading all of it, the rest is still read.
//!
//! Otherwise h2 would reset the stream, and charge each small frame that was already on its way to a
//! budget of the connection. About 8,000 refused calls would spend that, and close the connection.
//! The response does not wait for the rest.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body::{Body, Frame};
use hyper::body::Incoming;
use tokio::runtime::Handle;

/// A longer rest is not worth receiving. It comes in large frames, which h2 does not charge.
const REST_BYTES_MAX: usize = 64 << 10;
/// The stream stays open this long for a client that neither ends nor cancels it.
const REST_WITHIN: Duration = Duration::from_secs(5);

/// `None` once it has ended or failed.
pub(crate) struct RequestBody(Option<Incoming>);

/// What a call has left unread.
struct Rest {
    body: Incoming,
    bytes: usize,
}

impl RequestBody {
    pub(crate) fn new(body: Incoming) -> Self {
        Self(Some(body))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.0 = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let Some(body) = self.0.take().filter(|_| !std::thread::panicking()) else { return };
        let mut rest = Rest { body, bytes: 0 };
        // Usually all of it has arrived, and no task is needed.
        if rest.poll_discard(&mut Context::from_waker(Waker::noop())).is_pending()
            && let Ok(runtime) = Handle::try_current()
        {
            let discard = poll_fn(move |cx| rest.poll_discard(cx));
            runtime.spawn(async { tokio::time::timeout(REST_WITHIN, discard).await }.boxed());
        }
    }
}

impl Rest {
    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.bytes <= REST_BYTES_MAX
            && let Some(Ok(frame)) = ready!(Pin::new(&mut self.body).poll_frame(cx))
        {
            self.bytes += frame.data_ref().map_or(0, Bytes::len);
        }
        Poll::Ready(())
    }
}
