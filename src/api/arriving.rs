//! Requests on their way in: what has arrived of them is counted, and who does not send the rest is hung up on.
//!
//! A request is held in memory until it is whole, and only then known for what it is. Thousands of large ones at once would take
//! more than there is.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

use super::error;
use crate::metrics::Limit;

/// The more has arrived, the longer the rest may take: who sends 62 KB a second is never given up.
const MICROS_PER_BYTE: Duration = Duration::from_micros(16);

/// What may arrive.
#[derive(Debug)]
pub(super) struct Room {
    /// Bytes of requests that are not whole yet, or are just being read.
    held: AtomicUsize,
    /// The most of them.
    most: usize,
    /// How long a request may take to arrive, beside the time for its bytes.
    within: Duration,
}

/// Bytes that one request holds in the [`Room`]. They are released on drop.
pub(super) struct Reservation {
    room: Arc<Room>,
    held: AtomicUsize,
}

/// The body of a request.
pub(super) struct Arriving {
    body: Body,
    reservation: Arc<Reservation>,
    /// Once it has been waited for: when to give up.
    late: Option<Pin<Box<Sleep>>>,
}

impl Room {
    pub(super) fn new(most: usize, within: Duration) -> Self {
        Self { held: AtomicUsize::new(0), most, within }
    }
}

impl Reservation {
    /// Grows to `bytes` in total, unless it is that large already.
    pub(super) fn grow_to(&self, bytes: usize) -> Result<(), Status> {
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

impl Arriving {
    pub(super) fn new(body: Body, room: Arc<Room>) -> Self {
        let reservation = Arc::new(Reservation { room, held: AtomicUsize::new(0) });
        Self { body, reservation, late: None }
    }

    pub(super) fn reservation(&self) -> Arc<Reservation> {
        self.reservation.clone()
    }
}

impl http_body::Body for Arriving {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        match Pin::new(&mut this.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                if let Some(late) = &mut this.late {
                    let due = late.deadline()
                        + MICROS_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
                    late.as_mut().reset(due);
                }
                Poll::Ready(Some(this.reservation.grow(bytes).map(|()| frame)))
            }
            Poll::Ready(ended) => Poll::Ready(ended),
            Poll::Pending => {
                let within = this.reservation.room.within;
                let late = this.late.get_or_insert_with(|| Box::pin(sleep(within)));
                ready!(late.as_mut().poll(cx));
                Poll::Ready(Some(Err(error::not_whole(within))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Full};
    use tonic::Code;

    /// A request that ends with what it has, or goes on without anything more to come.
    fn request(bytes: usize, ends: bool, room: &Arc<Room>) -> Arriving {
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
