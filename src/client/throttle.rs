//! Sends the requests of a bulk command through its [`Window`].
//!
//! Requests wait for room, and batches are cut to fit. Keys that meet a [`Setback`] are sent again
//! after a pause. They fail only if nothing at all has succeeded for the throttle's patience.
//!
//! The window bounds the bytes in flight. A *setback* is an overload, a timeout or an outage. The *patience* is a time
//! that the command sets. A request *outlasts* the setbacks after which it is sent again.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use coterie_base::sync::lock;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::window::{KEY_BYTES, Setback, Share, Window};

/// The pause after a setback grows with the time without progress, between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Whether a request is sent again after a setback.
pub(crate) type Outlasts = fn(Setback) -> bool;

/// For requests whose caller wants to know of an outage.
pub(crate) const ALL_BUT_OUTAGES: Outlasts = |setback| setback != Setback::Outage;

/// An error after which a request may be sent again.
#[doc(hidden)]
pub trait Overload: Sized {
    /// `None` if sending the request again is unsafe or useless.
    fn setback(&self) -> Option<Setback>;

    /// Puts `context` before the error's message.
    #[must_use]
    fn with_prefix(self, context: &str) -> Self;

    /// Takes in that an earlier request for the same key may have been applied.
    #[must_use]
    fn after(self, _earlier: Option<Self>) -> Self {
        self
    }

    fn is_overload(&self) -> bool {
        self.setback() == Some(Setback::Overload)
    }
}

impl Overload for Status {
    fn setback(&self) -> Option<Setback> {
        (self.code() == Code::ResourceExhausted).then_some(Setback::Overload)
    }

    fn with_prefix(self, context: &str) -> Self {
        Self::new(self.code(), format!("{context}: {}", self.message()))
    }
}

/// Shared by all requests of one command.
#[derive(Debug)]
#[doc(hidden)]
pub struct Throttle {
    patience: Duration,
    window: Mutex<Window>,
    /// Admits requests in order, so that small ones cannot starve a large one.
    queue: tokio::sync::Mutex<()>,
    released: Notify,
}

/// A share of the window, which is released on drop.
pub(super) struct Permit<'a> {
    throttle: &'a Throttle,
    share: Share,
}

impl Throttle {
    pub fn new(patience: Duration) -> Self {
        let window = Mutex::new(Window::new(patience));
        Self { patience, window, queue: tokio::sync::Mutex::default(), released: Notify::new() }
    }

    /// Whether so many keys, of `bytes` in all, fit into the window.
    pub(crate) fn holds(&self, keys: usize, bytes: usize) -> bool {
        keys * KEY_BYTES + bytes <= lock(&self.window).bytes()
    }

    /// The least time that an attempt should get.
    pub(super) fn attempt_timeout(&self) -> Duration {
        lock(&self.window).attempt_timeout()
    }

    /// Sends a small request until it gets through. An outage is left to the caller.
    #[doc(hidden)]
    pub async fn one<R, E: Overload, Sent>(&self, send: impl Fn() -> Sent) -> Result<R, E>
    where
        Sent: Future<Output = Result<R, E>>,
    {
        self.repeat(KEY_BYTES, ALL_BUT_OUTAGES, send).await
    }

    /// Sends a request for so many keys, of `bytes` in all, until it gets through, or meets a setback that it
    /// does not outlast.
    pub(super) async fn persist<R, E: Overload, Sent>(
        &self,
        (keys, bytes): (usize, usize),
        outlasts: Outlasts,
        send: impl Fn() -> Sent,
    ) -> Result<R, E>
    where
        Sent: Future<Output = Result<R, E>>,
    {
        self.repeat(keys * KEY_BYTES + bytes, outlasts, send).await
    }

    /// Sends `keys` in requests that fit the window, and returns their results in order. `send`
    /// returns a result for each key that it is given.
    #[doc(hidden)]
    pub async fn many<K: Clone, R, E: Overload, Sent>(
        &self,
        keys: Vec<K>,
        bytes: impl Fn(&K) -> usize,
        outlasts: Outlasts,
        send: impl Fn(Vec<K>) -> Sent,
    ) -> Vec<Result<R, E>>
    where
        Sent: Future<Output = Vec<Result<R, E>>>,
    {
        let sizes: Vec<usize> = keys.iter().map(|key| KEY_BYTES + bytes(key)).collect();
        let mut results: Vec<Option<Result<R, E>>> = keys.iter().map(|_| None).collect();
        let mut pending: VecDeque<usize> = (0..keys.len()).collect();
        while !pending.is_empty() {
            let wanted: Vec<usize> = pending.iter().map(|&at| sizes[at]).collect();
            let permit = self.admit_some(&wanted).await;
            let sent: Vec<usize> = pending.drain(..permit.share.keys).collect();
            let request: Vec<K> = sent.iter().map(|&at| keys[at].clone()).collect();
            let answers = send(request).await;
            permit.on_response(answers.iter().any(Result::is_ok));
            let (mut failed, mut setback) = (Vec::new(), None);
            for (at, answer) in sent.into_iter().zip(answers) {
                let earlier = results[at].take().and_then(Result::err);
                if let Some(met) =
                    answer.as_ref().err().and_then(E::setback).filter(|it| outlasts(*it))
                {
                    failed.push(at);
                    // An overload or a timeout takes precedence over an outage, because only they shrink the window.
                    setback = setback.filter(|it| *it != Setback::Outage).or(Some(met));
                }
                results[at] = Some(answer.map_err(|error| error.after(earlier)));
            }
            let Some(setback) = setback else { continue };
            if permit.pause(setback).await {
                pending.extend(failed);
                continue;
            }
            for at in failed {
                results[at] = results[at].take().map(|it| it.map_err(|error| self.give_up(error)));
            }
        }
        results.into_iter().flatten().collect()
    }

    async fn repeat<R, E: Overload, Sent>(
        &self,
        size: usize,
        outlasts: Outlasts,
        send: impl Fn() -> Sent,
    ) -> Result<R, E>
    where
        Sent: Future<Output = Result<R, E>>,
    {
        let mut earlier = None;
        loop {
            let permit = self.admit(size).await;
            let result = send().await;
            permit.on_response(result.is_ok());
            let error = match result {
                Ok(answer) => return Ok(answer),
                Err(error) => error.after(earlier),
            };
            let Some(setback) = error.setback().filter(|it| outlasts(*it)) else {
                return Err(error);
            };
            if !permit.pause(setback).await {
                return Err(self.give_up(error));
            }
            earlier = Some(error);
        }
    }

    /// Waits until a request of this size fits into the window.
    pub(super) async fn admit(&self, size: usize) -> Permit<'_> {
        self.admit_some(&[size]).await
    }

    /// Waits until the first of some keys fit into the window.
    async fn admit_some(&self, sizes: &[usize]) -> Permit<'_> {
        let _first_in_line = self.queue.lock().await;
        loop {
            let share = lock(&self.window).take(sizes.iter().copied(), Instant::now());
            if let Some(share) = share {
                return Permit { throttle: self, share };
            }
            self.released.notified().await;
        }
    }

    fn give_up<E: Overload>(&self, error: E) -> E {
        let what = match error.setback() {
            Some(Setback::Overload) => "the cluster stayed overloaded",
            Some(Setback::Timeout) => "no request got through",
            Some(Setback::Outage) | None => return error,
        };
        error.with_prefix(&format!("{what} for {:?}", self.patience))
    }
}

impl Permit<'_> {
    /// For a stream, whose pace the node sets.
    pub(super) fn count_successes(&self, pages: usize) {
        if pages > 0 {
            lock(&self.throttle.window).on_progress(Instant::now());
        }
    }

    /// Pauses after a refusal for overload.
    ///
    /// # Errors
    /// The refusal, if the throttle's patience has run out.
    pub(super) async fn back_off<E: Overload>(self, refusal: E) -> Result<(), E> {
        if self.pause(Setback::Overload).await {
            Ok(())
        } else {
            Err(self.throttle.give_up(refusal))
        }
    }

    fn on_response(&self, has_succeeded: bool) {
        lock(&self.throttle.window).on_response(&self.share, has_succeeded, Instant::now());
    }

    /// Returns whether to try again. The permit is held meanwhile, so no other request takes the place
    /// of the failed one.
    async fn pause(&self, setback: Setback) -> bool {
        let stalled = lock(&self.throttle.window).on_setback(&self.share, setback, Instant::now());
        let Some(stalled) = stalled else { return false };
        let pause = stalled.clamp(PAUSE_MIN, PAUSE_MAX).mul_f64(rand::random_range(0.5..1.0));
        tokio::time::sleep(pause.min(self.throttle.patience.saturating_sub(stalled))).await;
        true
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        lock(&self.throttle.window).release(&self.share);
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
        let batch = |_| throttle.many((0..256).collect(), |_| 0, |_| true, send);
        for results in join_all((0..8).map(batch)).await {
            assert!(results.into_iter().map(Result::unwrap).eq(0..256));
        }
        assert!((1..40).contains(&refused.get()), "{} refusals", refused.get());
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
        let results = Throttle::new(LONG).many(vec![0, 1, 2], |_| 0, |_| true, send).await;
        let results: Vec<_> = results.into_iter().map(Result::ok).collect();
        assert_eq!((results, sent.get()), (vec![Some(0), None, Some(2)], 4));
    }

    #[tokio::test]
    async fn a_cluster_that_stays_overloaded_fails_every_key_with_the_cause() {
        let (patience, began) = (Duration::from_millis(100), Instant::now());
        let send = |keys: Vec<u8>| async move { vec![overloaded::<()>(); keys.len()] };
        let results = Throttle::new(patience).many(vec![0; 100], |_| 0, |_| true, send).await;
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
