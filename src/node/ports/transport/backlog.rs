//! Holds back the calls of a connection until its backlog has been read.
//!
//! After a stall, a socket can hold thousands of calls, followed by their cancellations. The node
//! reads them in portions. If it ran each portion at once, it would apply writes that their callers
//! have abandoned. It would also answer cancelled calls, and clients that use the h2 library close a
//! connection that brings too many such responses.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;

use coterie_base::sync::lock;
use tokio::task::coop;
use tokio_util::sync::CancellationToken;

/// A full portion with fewer calls is an upload of large values, which must not delay other calls.
const PORTION_CALLS_MIN: usize = 64;

/// The held calls of one connection. The stream limit bounds them, so a client can only prolong
/// the wait by cancelling calls faster than the node reads them.
#[derive(Default)]
pub(crate) struct Backlog(Mutex<Option<Held>>);

#[derive(Default)]
struct Held {
    release: CancellationToken,
    calls_in_portion: usize,
}

impl Backlog {
    /// Returns a token if a new call must wait. The call may start once the token is cancelled. This must run
    /// in the connection's task, whose tokio budget runs out when it has read a full portion.
    pub(crate) fn hold(&self) -> Option<CancellationToken> {
        if coop::has_budget_remaining() {
            return None;
        }
        let mut held = lock(&self.0);
        let held = held.get_or_insert_default();
        held.calls_in_portion += 1;
        Some(held.release.clone())
    }

    /// Runs the connection, and releases its calls whenever it has caught up.
    pub(crate) async fn drive<F: Future>(&self, mut connection: Pin<&mut F>) -> F::Output {
        poll_fn(|cx| {
            let polled = connection.as_mut().poll(cx);
            // Each poll reads one portion, and resets the count. A portion with few held calls ends the backlog.
            let has_caught_up = |held: &mut Held| {
                polled.is_ready() || std::mem::take(&mut held.calls_in_portion) < PORTION_CALLS_MIN
            };
            if let Some(held) = lock(&self.0).take_if(has_caught_up) {
                held.release.cancel();
            }
            polled
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Poll;

    use futures_util::FutureExt as _;

    use super::*;

    /// Reads one portion with this many calls, and returns what the last one waits for.
    async fn read(backlog: &Backlog, calls: usize, is_full: bool) -> Option<CancellationToken> {
        tokio::task::yield_now().await;
        let mut hold = None;
        let connection = poll_fn(|cx| {
            while is_full && let Poll::Ready(unit) = coop::poll_proceed(cx) {
                unit.made_progress();
            }
            for _ in 0..calls {
                hold = backlog.hold();
            }
            Poll::<()>::Pending
        });
        backlog.drive(pin!(connection)).now_or_never();
        hold
    }

    #[tokio::test]
    async fn calls_wait_for_the_end_of_a_backlog_but_not_for_an_upload() {
        let backlog = Backlog::default();
        for (calls, is_full) in [(1000, false), (0, false), (1, true)] {
            let first = read(&backlog, 1000, true).await.unwrap();
            read(&backlog, 1000, true).await;
            assert!(!first.is_cancelled());
            let last = read(&backlog, calls, is_full).await;
            assert!(first.is_cancelled() && last.is_none_or(|it| it.is_cancelled()));
        }
    }
}
