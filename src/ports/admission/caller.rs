//! Paces the large requests of each gRPC connection.
//!
//! A connection can have a thousand calls in progress. Only a few of its large ones queue in the
//! node's window at a time, so that connections take turns there. None does while the client leaves
//! large responses unread, so a slow reader holds neither the window nor much memory.
//!
//! The methods of [`DataPath`](crate::ports::node::DataPath) do not name a connection, so the window finds
//! it through the call's task.

use std::cell::Cell;
use std::sync::Arc;

use axum::http::Response;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::body::Body;

/// Values up to this size are *small*.
pub(crate) const SMALL_BYTES: usize = 16 << 10;
/// What a connection may have in the window, and again in unsent responses.
const CONNECTION_BYTES: u32 = 4 << 20;

tokio::task_local! {
    /// The connection of the running call, and the bytes of the values that the call has read.
    static CALL: (Arc<Caller>, Cell<usize>);
}

#[derive(Debug)]
pub(crate) struct Caller {
    turns: Arc<Semaphore>,
    unsent_bytes: watch::Sender<usize>,
}

/// Counts a response as unsent until it is dropped.
struct Unsent(Arc<Caller>, usize);

/// A part of a response. HTTP/2 drops it once it is written.
struct Chunk {
    data: Bytes,
    _response: Arc<Unsent>,
}

impl Caller {
    pub(crate) fn new() -> Arc<Self> {
        let turns = Arc::new(Semaphore::new(CONNECTION_BYTES as usize));
        Arc::new(Self { turns, unsent_bytes: watch::Sender::new(0) })
    }

    /// Runs a call of this connection.
    pub(crate) async fn serve(
        self: Arc<Self>,
        call: impl Future<Output = Response<Body>>,
    ) -> Response<Body> {
        let counted = async {
            let response = call.await;
            CALL.with(|(caller, bytes)| caller.count_until_sent(response, bytes.get()))
        };
        CALL.scope((self, Cell::new(0)), counted).await
    }

    /// Notes values for the response of the running call.
    pub(crate) fn note_read(bytes: usize) {
        let _ = CALL.try_with(|(_, read)| read.set(read.get() + bytes));
    }

    /// Whether the client of the running call must read before it gets more large values.
    pub(crate) fn is_behind() -> bool {
        CALL.try_with(|(it, _)| *it.unsent_bytes.borrow() >= CONNECTION_BYTES as usize)
            .unwrap_or(false)
    }

    /// Waits until the running call may queue for so many bytes. `None` outside a gRPC call.
    pub(crate) async fn turn(bytes: u32) -> Option<OwnedSemaphorePermit> {
        let caller = CALL.try_with(|(caller, _)| caller.clone()).ok()?;
        let turn = caller.turns.clone().acquire_many_owned(bytes.min(CONNECTION_BYTES)).await;
        caller
            .unsent_bytes
            .subscribe()
            .wait_for(|it| *it < CONNECTION_BYTES as usize)
            .await
            .ok()?;
        turn.ok()
    }

    fn count_until_sent(
        self: &Arc<Self>,
        response: Response<Body>,
        bytes: usize,
    ) -> Response<Body> {
        if bytes <= SMALL_BYTES {
            return response;
        }
        self.unsent_bytes.send_modify(|unsent| *unsent += bytes);
        let unsent = Arc::new(Unsent(self.clone(), bytes));
        let hold = move |data| Bytes::from_owner(Chunk { data, _response: unsent.clone() });
        response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&hold))))
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.0.unsent_bytes.send_modify(|unsent| *unsent -= self.1);
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn an_unsent_response_holds_back_only_its_own_connection() {
        let read = |caller: &Arc<Caller>| {
            let call = async {
                let _turn = Caller::turn(CONNECTION_BYTES).await;
                Caller::note_read(CONNECTION_BYTES as usize);
                Response::new(Body::new(Full::new(Bytes::from("value"))))
            };
            caller.clone().serve(call).now_or_never()
        };
        let slow = Caller::new();
        let unsent = read(&slow).unwrap().into_body().frame().await;
        assert!(read(&slow).is_none() && read(&Caller::new()).is_some());
        drop(unsent);
        assert!(read(&slow).is_some());
    }
}
