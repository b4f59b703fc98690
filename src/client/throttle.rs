//! Congestion control for bulk commands.
//!
//! A [`Throttle`] limits the keys in flight to a window. The window is unlimited until the cluster
//! answers `OVERLOADED`. It then halves, and grows again with each success. Refused keys are sent
//! again after a pause. They fail only if nothing at all has succeeded for the throttle's patience.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::base::collections::ColdSort as _;
use crate::base::sync::lock;

/// The window grows by one key after this many successes, which is 6% per round trip.
const SUCCESSES_PER_STEP: usize = 16;
/// The pause after a refusal grows with the time without progress, between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// An error that may be a refusal for overload.
pub(crate) trait Overload: Clone {
    /// Whether the cluster is overloaded, and the request can be sent again.
    fn is_overload(&self) -> bool;

    /// Puts `context` before the error's message.
    fn with_prefix(self, context: &str) -> Self;
}

impl Overload for Status {
    fn is_overload(&self) -> bool {
        self.code() == Code::ResourceExhausted
    }

    fn with_prefix(self, context: &str) -> Self {
        Self::new(self.code(), format!("{context}: {}", self.message()))
    }
}

/// Shared by all requests of one command.
#[derive(Debug)]
pub(crate) struct Throttle {
    patience: Duration,
    state: Mutex<ThrottleState>,
    /// Admits requests in order, so that small ones cannot starve a large one.
    queue: tokio::sync::Mutex<()>,
    released: Notify,
}

#[derive(Debug, Default)]
struct ThrottleState {
    /// At least 1.
    window: usize,
    in_flight: usize,
    /// Successes that have not grown the window yet.
    successes: usize,
    /// How often the window has shrunk. Requests that are refused together shrink it once.
    reductions: u64,
    /// The first refusal since the last success.
    stalled_since: Option<Instant>,
}

/// A share of the window, which is released on drop.
pub(super) struct Permit<'a> {
    throttle: &'a Throttle,
    keys: usize,
    reductions: u64,
}

impl Throttle {
    pub(crate) fn new(patience: Duration) -> Self {
        let state = Mutex::new(ThrottleState { window: usize::MAX, ..ThrottleState::default() });
        Self { patience, state, queue: tokio::sync::Mutex::default(), released: Notify::new() }
    }

    /// Sends the request for one key until it is not refused.
    pub(crate) async fn one<R, E: Overload, Sent>(&self, send: impl Fn() -> Sent) -> Result<R, E>
    where
        Sent: Future<Output = Result<R, E>>,
    {
        loop {
            let permit = self.admit(1).await;
            match send().await {
                Err(error) if error.is_overload() => permit.back_off(error).await?,
                result => {
                    permit.count_successes(usize::from(result.is_ok()));
                    return result;
                }
            }
        }
    }

    /// Sends `keys` in requests that fit the window, and returns their results in order. `send`
    /// returns a result for each key that it is given. If the patience runs out, all remaining keys
    /// fail with the last refusal.
    pub(crate) async fn many<K: Clone, R, E: Overload, Sent>(
        &self,
        keys: Vec<K>,
        send: impl Fn(Vec<K>) -> Sent,
    ) -> Vec<Result<R, E>>
    where
        Sent: Future<Output = Vec<Result<R, E>>>,
    {
        let mut done = Vec::with_capacity(keys.len());
        let mut pending: Vec<usize> = (0..keys.len()).collect();
        while !pending.is_empty() {
            let permit = self.admit(pending.len()).await;
            let sent: Vec<usize> = pending.drain(..permit.keys).collect();
            let request: Vec<K> = sent.iter().map(|&at| keys[at].clone()).collect();
            let results = send(request).await;
            permit.count_successes(results.iter().filter(|result| result.is_ok()).count());
            let mut refusal = None;
            for (at, result) in sent.into_iter().zip(results) {
                match result {
                    Err(error) if error.is_overload() => {
                        pending.push(at);
                        refusal.get_or_insert(error);
                    }
                    result => done.push((at, result)),
                }
            }
            if let Some(refusal) = refusal
                && let Err(error) = permit.back_off(refusal).await
            {
                done.extend(pending.drain(..).map(|at| (at, Err(error.clone()))));
            }
        }
        done.cold_sort_by_key(|(at, _)| *at);
        done.into_iter().map(|(_, result)| result).collect()
    }

    /// Waits until `wanted` keys fit into the window, or as many as the window holds.
    pub(super) async fn admit(&self, wanted: usize) -> Permit<'_> {
        let _first_in_line = self.queue.lock().await;
        loop {
            if let Some(permit) = self.try_admit(wanted) {
                return permit;
            }
            self.released.notified().await;
        }
    }

    fn try_admit(&self, wanted: usize) -> Option<Permit<'_>> {
        let mut state = lock(&self.state);
        let keys = wanted.min(state.window);
        if state.in_flight + keys > state.window {
            return None;
        }
        state.in_flight += keys;
        Some(Permit { throttle: self, keys, reductions: state.reductions })
    }
}

impl Permit<'_> {
    pub(super) fn count_successes(&self, keys: usize) {
        let mut state = lock(&self.throttle.state);
        let successes = state.successes + keys;
        state.window = state.window.saturating_add(successes / SUCCESSES_PER_STEP);
        state.successes = successes % SUCCESSES_PER_STEP;
        state.stalled_since.take_if(|_| keys > 0);
    }

    /// Shrinks the window and pauses. The permit is held meanwhile, so no other request takes the
    /// place of the refused one.
    ///
    /// # Errors
    /// The refusal, if the throttle's patience has run out.
    pub(super) async fn back_off<E: Overload>(self, refusal: E) -> Result<(), E> {
        let (stalled, patience) = (self.shrink_window(), self.throttle.patience);
        if stalled >= patience {
            let context = format!("the cluster stayed overloaded for {patience:?}");
            return Err(refusal.with_prefix(&context));
        }
        let pause = stalled.clamp(PAUSE_MIN, PAUSE_MAX).mul_f64(rand::random_range(0.5..1.0));
        tokio::time::sleep(pause.min(patience.saturating_sub(stalled))).await;
        Ok(())
    }

    /// Returns how long nothing has succeeded.
    fn shrink_window(&self) -> Duration {
        let mut state = lock(&self.throttle.state);
        if state.reductions == self.reductions {
            state.window = (state.window.min(state.in_flight) / 2).max(1);
            state.reductions += 1;
        }
        state.stalled_since.get_or_insert_with(Instant::now).elapsed()
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        lock(&self.throttle.state).in_flight -= self.keys;
        self.throttle.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn overloaded<R>() -> Result<R, Status> {
        Err(Status::resource_exhausted("busy"))
    }

    #[tokio::test]
    async fn concurrent_batches_shrink_to_what_the_cluster_takes() {
        let (throttle, in_flight, refused) = (Throttle::new(LONG), &Cell::new(0), &Cell::new(0));
        let send = |keys: Vec<usize>| async move {
            if in_flight.get() + keys.len() > 40 {
                refused.set(refused.get() + 1);
                return vec![overloaded(); keys.len()];
            }
            in_flight.set(in_flight.get() + keys.len());
            tokio::task::yield_now().await;
            in_flight.set(in_flight.get() - keys.len());
            keys.into_iter().map(Ok).collect()
        };
        for results in join_all((0..8).map(|_| throttle.many((0..256).collect(), send))).await {
            assert!(results.into_iter().map(Result::unwrap).eq(0..256));
        }
        assert!((8..40).contains(&refused.get()), "{} refusals", refused.get());
    }

    #[tokio::test]
    async fn only_refused_keys_are_sent_again() {
        let sent = &Cell::new(0);
        let send = |keys: Vec<u8>| async move {
            let result = |key| match (key, sent.replace(sent.get() + 1)) {
                (0, 0) => overloaded(),
                (1, _) => Err(Status::invalid_argument("bad key")),
                _ => Ok(key),
            };
            keys.into_iter().map(result).collect::<Vec<_>>()
        };
        let results = Throttle::new(LONG).many(vec![0, 1, 2], send).await;
        let results: Vec<_> = results.into_iter().map(Result::ok).collect();
        assert_eq!((results, sent.get()), (vec![Some(0), None, Some(2)], 4));
    }

    #[tokio::test]
    async fn a_cluster_that_stays_overloaded_fails_every_key_with_the_cause() {
        let (patience, began) = (Duration::from_millis(100), Instant::now());
        let send = |keys: Vec<u8>| async move { vec![overloaded::<()>(); keys.len()] };
        let results = Throttle::new(patience).many(vec![0; 100], send).await;
        assert!(began.elapsed() >= patience);
        assert_eq!(results.len(), 100);
        for result in results {
            let error = result.unwrap_err();
            assert_eq!(error.message(), "the cluster stayed overloaded for 100ms: busy");
        }
    }

    #[tokio::test]
    async fn a_success_restarts_the_patience() {
        let (throttle, sent) = (Throttle::new(Duration::from_millis(5)), &Cell::new(0));
        let send = || async move {
            if sent.replace(sent.get() + 1) % 2 == 0 { overloaded() } else { Ok(()) }
        };
        for _ in 0..5 {
            throttle.one(send).await.unwrap();
        }
    }
}
