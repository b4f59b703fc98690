//! Receives a request, and charges its bytes as they arrive.
//!
//! A request cannot wait for memory, because HTTP/2 would buffer the rest of it meanwhile. It is refused
//! instead. tonic allocates the size that a message announces, so it only gets requests that have fully arrived.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::ports::admission::memory::{ChargeStage, Need, Pool, SMALL_BYTES, tab};
use crate::ports::error;

/// A gRPC message starts with a compression flag and a 32-bit length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// A connection that carries less than this in [`Limits::within`] has stalled. Pings alone stay below it.
const PROGRESS_BYTES_MIN: usize = 1 << 10;
/// A larger upload begins only while the pool has ample room, so that those in progress can end.
const MEDIUM_BYTES: usize = 256 << 10;
/// What a frame takes besides its data.
const FRAME_BYTES: usize = 64;

/// The limits of one request.
#[derive(Clone, Copy)]
pub(crate) struct Limits<'a> {
    pub(crate) pool: &'a Pool,
    /// A message that announces more is not read.
    pub(crate) bytes_max: usize,
    /// How long its connection may stall. Calls share a connection, so one may wait long for its turn.
    pub(crate) within: Duration,
}

/// The frames of a request that have arrived.
#[derive(Default)]
pub(crate) struct Received {
    first: Option<Bytes>,
    rest: VecDeque<Bytes>,
    bytes: usize,
}

/// A time in which the running call's connection must make progress.
struct Period {
    ends: Instant,
    traffic_before: usize,
}

/// Reads a request to its end, on the tab of the running call.
pub(crate) async fn receive<B>(mut body: B, limits: Limits<'_>) -> Result<Received, Status>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    let (mut received, mut period) = (Received::default(), None);
    while !body.is_end_stream() {
        let frame = match poll_fn(|cx| Poll::Ready(Pin::new(&mut body).poll_frame(cx))).await {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                tab::set_stage(ChargeStage::Arriving);
                // A partial message is copied. As a slice, it would keep the connection's entire read buffer alive.
                if received.rest.is_empty() && received.only_message().is_none() {
                    received.first = received.first.as_deref().map(Bytes::copy_from_slice);
                }
                let period = period.get_or_insert_with(|| Period::begin(limits.within));
                loop {
                    match timeout_at(period.ends, body.frame()).await {
                        Ok(frame) => break frame,
                        Err(_) if period.has_progress() => *period = Period::begin(limits.within),
                        Err(_) => return Err(error::not_whole(limits.within)),
                    }
                }
            }
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| Status::from_error(error.into()))?;
        // Many clients end a request with an empty frame, which must not keep it from the short path.
        if let Some(data) = frame.into_data().ok().filter(|it| !it.is_empty()) {
            received.add(data, limits)?;
        }
    }
    tab::set_stage(ChargeStage::Running);
    Ok(received)
}

impl Period {
    fn begin(length: Duration) -> Self {
        Self { ends: Instant::now() + length, traffic_before: tab::traffic() }
    }

    fn has_progress(&self) -> bool {
        tab::traffic().wrapping_sub(self.traffic_before) >= PROGRESS_BYTES_MIN
    }
}

impl Received {
    /// The request's message, if its first frame holds exactly that. Its size needs no check, because
    /// HTTP/2 limits it to 16 KiB.
    pub(crate) fn only_message(&self) -> Option<Bytes> {
        let frame = self.first.as_ref().filter(|_| self.rest.is_empty())?;
        let (&[0, length @ ..], message) = frame.split_first_chunk::<PREFIX_BYTES>()? else {
            return None;
        };
        (u32::from_be_bytes(length) as usize == message.len()).then(|| frame.slice(PREFIX_BYTES..))
    }

    /// Charges a frame. A request is refused as soon as its rest would not fit, so that other uploads can finish.
    fn add(&mut self, data: Bytes, limits: Limits<'_>) -> Result<(), Status> {
        let is_charged = tab::try_grow(data.len() + FRAME_BYTES, Need::Urgent);
        let begins = self.bytes < PREFIX_BYTES;
        self.bytes += data.len();
        match &mut self.first {
            // Under flow control, even the prefix can come in several frames.
            Some(first) if first.len() < PREFIX_BYTES => {
                *first = [&first[..], &data].concat().into();
            }
            Some(_) => self.rest.push_back(Bytes::copy_from_slice(&data)),
            None => self.first = Some(data),
        }
        let prefix = self.first.as_ref().and_then(|it| it.first_chunk::<PREFIX_BYTES>());
        let announced = prefix.map_or(0, |&[_, length @ ..]| u32::from_be_bytes(length) as usize);
        if announced.max(self.bytes.saturating_sub(PREFIX_BYTES)) > limits.bytes_max {
            return Err(error::too_large(limits.bytes_max));
        }
        let rest = announced.saturating_sub(self.bytes);
        // `Need::Lasting` has the lower ceiling, so a large new upload is refused before one that is in progress.
        let need = if begins && rest > MEDIUM_BYTES { Need::Lasting } else { Need::Urgent };
        if is_charged && (rest <= SMALL_BYTES || rest <= limits.pool.room(need)) {
            return Ok(());
        }
        Err(error::no_memory(limits.pool))
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = self.first.take().or_else(|| self.rest.pop_front());
        Poll::Ready(next.map(|data| Ok(Frame::data(data))))
    }
}

#[cfg(test)]
mod tests {

    use futures_util::{FutureExt as _, StreamExt as _, stream};
    use http_body_util::StreamBody;
    use tonic::Code;

    use super::*;
    use crate::ports::admission::memory::Account;

    const MIB: usize = 1 << 20;

    /// A request that sends a part of what it announces, and then nothing.
    async fn upload(
        pool: &std::sync::Arc<Pool>,
        (sent, announced): (usize, usize),
        within: Duration,
    ) -> Code {
        let length = u32::try_from(announced).unwrap().to_be_bytes();
        let frames = [vec![0], length.to_vec(), vec![7; sent]];
        let frames = frames.map(|it| Ok::<_, !>(Frame::data(Bytes::from(it))));
        let body = StreamBody::new(stream::iter(frames).chain(stream::pending()));
        let limits = Limits { pool, bytes_max: 5 * MIB, within };
        let received = tab::of_call(Account::of_node(pool), receive(body, limits)).await;
        received.err().unwrap().code()
    }

    #[tokio::test]
    async fn an_upload_holds_what_it_has_sent_and_is_refused_once_its_rest_cannot_fit() {
        let (pool, long) = (Pool::new(8 * MIB, 0), Duration::from_secs(600));
        let mut slow = Box::pin(upload(&pool, (3 * MIB, 4 * MIB), long));
        assert_eq!((slow.as_mut().now_or_never(), pool.used()), (None, 3 * MIB));
        assert_eq!(upload(&pool, (1, 4 * MIB), long).await, Code::ResourceExhausted);
        assert_eq!(upload(&pool, (1, 6 * MIB), long).await, Code::OutOfRange);
        drop(slow);
        assert_eq!(upload(&pool, (1, 4 * MIB), Duration::ZERO).await, Code::DeadlineExceeded);
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test]
    async fn a_request_waits_for_its_turn_until_its_connection_stalls() {
        let (pool, within) = (Pool::new(8 * MIB, 0), Duration::from_millis(50));
        let account = Account::of_node(&pool);
        let body = StreamBody::new(stream::pending::<Result<Frame<Bytes>, !>>());
        let limits = Limits { pool: &pool, bytes_max: MIB, within };
        let mut call = Box::pin(tab::of_call(account.clone(), receive(body, limits)));
        for _ in 0..4 {
            assert!(call.as_mut().now_or_never().is_none(), "other calls' bytes are arriving");
            account.note_traffic(PROGRESS_BYTES_MIN);
            tokio::time::sleep(2 * within).await;
        }
        assert_eq!(call.await.err().unwrap().code(), Code::DeadlineExceeded);
    }
}
