//! Requests on their way in: what has arrived of them is counted, and who does not send the rest is hung up on.
//!
//! A request is held in memory until it is whole, and only then known for what it is. Thousands of large ones at once would take
//! more than there is.

use std::borrow::Borrow;
use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame};
use tokio::time::{Sleep, sleep};
use tonic::Status;

use crate::base::metrics::Limit;
use crate::ports::error;

/// The more has arrived, the longer the rest may take: who sends 62 KB a second is never given up.
const MICROS_PER_BYTE: Duration = Duration::from_micros(16);

/// What may arrive.
#[derive(Debug)]
pub(crate) struct Room {
    /// Bytes of requests that are not whole yet, or are just being read.
    held: AtomicUsize,
    /// The most of them.
    most: usize,
    /// How long a request may take to arrive, beside the time for its bytes.
    within: Duration,
}

/// Bytes that one request holds in the [`Room`]. They are released on drop.
pub(crate) struct Reservation {
    room: Arc<Room>,
    held: AtomicUsize,
}

/// The body of a request.
pub(crate) struct Arriving<B, R = Reservation> {
    body: B,
    reservation: R,
    /// A frame that has been counted, but not taken yet.
    peeked: Option<Frame<Bytes>>,
    /// Once it has been waited for: when to give up.
    late: Option<Pin<Box<Sleep>>>,
}

impl Room {
    pub(crate) fn new(most: usize, within: Duration) -> Self {
        Self { held: AtomicUsize::new(0), most, within }
    }
}

impl Reservation {
    /// Grows to `bytes` in total, unless it is that large already.
    pub(crate) fn grow_to(&self, bytes: usize) -> Result<(), Status> {
        self.grow(bytes.saturating_sub(self.held.load(Ordering::Relaxed)))
    }

    fn grow(&self, bytes: usize) -> Result<(), Status> {
        let held = self.room.held.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if bytes > 0 && held > self.room.most {
            self.room.held.fetch_sub(bytes, Ordering::Relaxed);
            Limit::RequestBuffer.reached(self.room.most);
            return Err(error::too_much("bytes of requests", self.room.most));
        }
        self.held.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.room.held.fetch_sub(*self.held.get_mut(), Ordering::Relaxed);
    }
}

impl<B> Arriving<B> {
    pub(crate) fn new(body: B, room: Arc<Room>) -> Self {
        let reservation = Reservation { room, held: AtomicUsize::new(0) };
        Self { body, reservation, peeked: None, late: None }
    }

    /// The body without any limit. Nothing must have been read.
    pub(crate) fn into_inner(self) -> B {
        self.body
    }

    /// The same body, with a reservation that can outlive it.
    pub(crate) fn shared(self) -> Arriving<B, Arc<Reservation>> {
        let Self { body, reservation, peeked, late } = self;
        Arriving { body, reservation: Arc::new(reservation), peeked, late }
    }

    /// The data of the next frame, which stays in the body.
    pub(crate) async fn peek(&mut self) -> Result<Option<&Bytes>, Status>
    where
        Self: Body<Data = Bytes, Error = Status> + Unpin,
    {
        self.peeked = poll_fn(|cx| Pin::new(&mut *self).poll_frame(cx)).await.transpose()?;
        Ok(self.peeked.as_ref().and_then(Frame::data_ref))
    }

    /// The first `N` bytes, which stay in the body. Under flow control, they can come in several frames.
    pub(crate) async fn peek_chunk<const N: usize>(&mut self) -> Result<Option<[u8; N]>, Status>
    where
        Self: Body<Data = Bytes, Error = Status> + Unpin,
    {
        let mut first = Bytes::new();
        while first.len() < N
            && let Some(more) = self.peek().await?
        {
            first =
                if first.is_empty() { more.clone() } else { [&first[..], more].concat().into() };
            self.peeked = None;
        }
        let chunk = first.first_chunk().copied();
        self.peeked = Some(Frame::data(first));
        Ok(chunk)
    }
}

impl<B> Arriving<B, Arc<Reservation>> {
    pub(crate) fn reservation(&self) -> Arc<Reservation> {
        self.reservation.clone()
    }
}

impl<B, R> Body for Arriving<B, R>
where
    B: Body<Data = Bytes, Error: Error + Send + Sync + 'static> + Unpin,
    R: Borrow<Reservation> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if let Some(frame) = this.peeked.take() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let reservation: &Reservation = this.reservation.borrow();
        match Pin::new(&mut this.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                if let Some(late) = &mut this.late {
                    let due = late.deadline()
                        + MICROS_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
                    late.as_mut().reset(due);
                }
                Poll::Ready(Some(reservation.grow(bytes).map(|()| frame)))
            }
            Poll::Ready(Some(Err(error))) => {
                Poll::Ready(Some(Err(Status::from_error(error.into()))))
            }
            Poll::Ready(None) => Poll::Ready(None),
            Poll::Pending => {
                let within = reservation.room.within;
                let late = this.late.get_or_insert_with(|| Box::pin(sleep(within)));
                ready!(late.as_mut().poll(cx));
                Poll::Ready(Some(Err(error::not_whole(within))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.peeked.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Full};
    use tonic::Code;
    use tonic::body::Body;

    /// A request that ends with what it has, or goes on without anything more to come.
    fn request(bytes: usize, ends: bool, room: &Arc<Room>) -> Arriving<Body> {
        let sent = Full::new(Bytes::from(vec![7; bytes]));
        let body = if ends { Body::new(sent) } else { Body::new(sent.with_trailers(pending())) };
        Arriving::new(body, room.clone())
    }

    async fn pending() -> Option<Result<axum::http::HeaderMap, std::convert::Infallible>> {
        std::future::pending().await
    }

    #[tokio::test]
    async fn what_arrives_is_counted_until_it_is_read_and_more_than_there_is_room_for_is_refused() {
        let room = Arc::new(Room::new(100, Duration::from_secs(60)));
        let mut first = request(60, true, &room);
        assert_eq!(first.frame().await.unwrap().unwrap().into_data().unwrap().len(), 60);
        let refused = request(60, true, &room).collect().await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        drop(first);
        assert_eq!(request(60, true, &room).collect().await.unwrap().to_bytes().len(), 60);
        assert_eq!(room.held.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_request_that_does_not_end_is_given_up() {
        let room = Arc::new(Room::new(100, Duration::from_millis(20)));
        let refused = request(60, false, &room).collect().await.unwrap_err();
        assert_eq!(refused.code(), Code::DeadlineExceeded);
        assert_eq!(room.held.load(Ordering::Relaxed), 0);
    }
}
