//! Holds back writes for a moment after the process has stalled.
//!
//! A timeout counts from a call's arrival, so a write that has waited in a socket looks new. Its client may
//! have retried it elsewhere long ago, and written the key many times since. The cancellation follows the
//! call, but often from the client's own buffers, so reading the socket to its end does not find it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Duration;

use coterie_base::sync::lock;
use tokio::time::{Instant, sleep, sleep_until};

/// How often the process notes that it runs.
const BEAT: Duration = Duration::from_millis(200);
/// A longer time without a beat is a stall. Clients wait longer than this before they retry.
const STALL_MIN: Duration = Duration::from_millis(500);
/// A few round trips, even between regions.
const HOLD: Duration = Duration::from_millis(250);

/// The stalls of the process.
#[derive(Default)]
pub(crate) struct Stalls(Mutex<Beats>);

#[derive(Default)]
struct Beats {
    last: Option<Instant>,
    holds_until: Option<Instant>,
}

impl Stalls {
    /// Must run while calls are served. Otherwise an idle time counts as a stall.
    pub(crate) async fn watch(&self) -> ! {
        loop {
            self.beat(Instant::now());
            sleep(BEAT).await;
        }
    }

    /// Runs a write, but pauses it just after a stall. Every poll checks, because a stall can begin at any time.
    pub(crate) async fn guard<F: Future>(&self, mut call: Pin<&mut F>) -> F::Output {
        loop {
            let run = poll_fn(|cx| match self.beat(Instant::now()) {
                Some(until) => Poll::Ready(Err(until)),
                None => call.as_mut().poll(cx).map(Ok),
            });
            match run.await {
                Ok(output) => return output,
                Err(until) => sleep_until(until).await,
            }
        }
    }

    /// Notes that the process is running. If writes are held, returns the end of the hold.
    fn beat(&self, now: Instant) -> Option<Instant> {
        let mut beats = lock(&self.0);
        if beats.last.is_some_and(|last| now.duration_since(last) >= STALL_MIN) {
            beats.holds_until = Some(now + HOLD);
        }
        beats.last = beats.last.max(Some(now));
        beats.holds_until.filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_held_only_just_after_a_stall() {
        let (stalls, start) = (Stalls::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let held = [0, 200, 600, 3000, 3200, 3250].map(|ms| stalls.beat(at(ms)));
        assert_eq!(held, [None, None, None, Some(at(3250)), Some(at(3250)), None]);
    }
}
