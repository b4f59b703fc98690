//! Closed and open loops.
//!
//! A closed loop slows down with the servers, so it misses the delays that waiting clients would
//! see (coordinated omission). An open loop starts requests on a Poisson schedule, and measures
//! latency from the scheduled time.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use coterie_base::sync::lock;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::draw::until_next;
use super::record::{Recorder, Sample};

/// An open loop fails requests beyond this many in flight, because each is a task and a stream.
const IN_FLIGHT_MAX: usize = 16_384;

/// One client of a workload.
pub trait Operation: Send + 'static {
    /// What a successful request reports to the recorder.
    type Output: Send;

    /// Sends the next request.
    fn request(&mut self) -> impl Future<Output = Result<Self::Output, String>> + Send;

    /// How long a closed loop waits before the next request.
    fn think_time(&mut self) -> Duration {
        Duration::ZERO
    }
}

/// A running load. Dropping it cancels its requests.
pub struct Load<O, R> {
    shared: Arc<Shared<R>>,
    /// Each task returns its client. The one task of an open loop has none.
    tasks: JoinSet<Option<O>>,
}

#[derive(Default)]
struct Shared<R> {
    stop: CancellationToken,
    in_flight: AtomicUsize,
    recorder: Mutex<R>,
}

impl<O: Operation, R: Recorder<O::Output>> Load<O, R> {
    /// Starts a closed loop: each client sends its next request after the previous one completes.
    pub fn closed(clients: impl IntoIterator<Item = O>) -> Self {
        let (shared, mut tasks) = (Arc::new(Shared::<R>::default()), JoinSet::new());
        for mut client in clients {
            let shared = shared.clone();
            let task = async move {
                loop {
                    let think_time = client.think_time();
                    if !think_time.is_zero() {
                        tokio::time::sleep(think_time).await;
                    }
                    if shared.stop.is_cancelled() {
                        return Some(client);
                    }
                    shared.send(&mut client, Instant::now()).await;
                }
            };
            tasks.spawn(task.boxed());
        }
        Self { shared, tasks }
    }

    /// Starts an open loop of `rate` requests per second. `client` makes the client of each one.
    ///
    /// # Errors
    /// If the scheduler thread cannot be started.
    pub fn open(rate: f64, mut client: impl FnMut() -> O + Send + 'static) -> anyhow::Result<Self> {
        let mut schedule = schedule(rate)?;
        let mut load = Self::closed([]);
        let shared = load.shared.clone();
        let task = async move {
            let mut requests = JoinSet::new();
            loop {
                let due = tokio::select! {
                    biased;
                    Some(done) = requests.join_next() => {
                        done.expect("a request panicked");
                        continue;
                    }
                    // Requests that are already due are still sent.
                    () = shared.stop.cancelled() => schedule.try_recv().ok(),
                    due = schedule.recv() => due,
                };
                let Some(due) = due else { break };
                // Closing the schedule lets the loop end once it has drained the requests that are due.
                if shared.stop.is_cancelled() {
                    schedule.close();
                }
                if requests.len() < IN_FLIGHT_MAX {
                    let (shared, mut client) = (shared.clone(), client());
                    requests.spawn(async move { shared.send(&mut client, due).await }.boxed());
                } else {
                    let error = format!("{IN_FLIGHT_MAX} requests are already in flight");
                    shared.record::<O::Output>(due, Err(error));
                }
            }
            drop(schedule);
            requests.join_all().await;
            None
        };
        load.tasks.spawn(task.boxed());
        Ok(load)
    }

    /// The results so far. Requests cannot complete while this is held.
    pub fn recorder(&self) -> MutexGuard<'_, R> {
        lock(&self.shared.recorder)
    }

    /// Waits for the requests in flight. Returns the results, and the clients of a closed loop.
    pub async fn stop(self) -> (R, Vec<O>) {
        self.shared.stop.cancel();
        let clients = self.tasks.join_all().await.into_iter().flatten().collect();
        (std::mem::take(&mut *lock(&self.shared.recorder)), clients)
    }

    /// Stops the load, and records the requests still in flight after `limit` as failed.
    pub async fn stop_within(self, limit: Duration) -> R {
        let (shared, stopped) = (self.shared.clone(), Instant::now());
        if let Ok((recorder, _)) = tokio::time::timeout(limit, self.stop()).await {
            return recorder;
        }
        for _ in 0..shared.in_flight.load(Relaxed) {
            let error = format!("no response within {limit:?} after the run ended");
            shared.record::<O::Output>(stopped, Err(error));
        }
        std::mem::take(&mut *lock(&shared.recorder))
    }
}

impl<R> Shared<R> {
    async fn send<O: Operation>(&self, client: &mut O, began: Instant)
    where
        R: Recorder<O::Output>,
    {
        self.in_flight.fetch_add(1, Relaxed);
        let result = client.request().await;
        self.in_flight.fetch_sub(1, Relaxed);
        self.record(began, result);
    }

    fn record<T>(&self, began: Instant, result: Result<T, String>)
    where
        R: Recorder<T>,
    {
        let sample = Sample { began, took: began.elapsed(), result };
        lock(&self.recorder).record(sample);
    }
}

/// Yields each instant of a Poisson process when it is due. It uses a thread, because the runtime's
/// timer has a resolution of one millisecond.
fn schedule(rate: f64) -> anyhow::Result<mpsc::UnboundedReceiver<Instant>> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let (mut random, mut due) = (SmallRng::seed_from_u64(1), Instant::now());
    let pace = move || {
        while !sender.is_closed() {
            due += until_next(&mut random, rate);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let _ = sender.send(due);
        }
    };
    let thread = std::thread::Builder::new().name("pacer".to_owned()).spawn(pace);
    thread.context("cannot start the request scheduler")?;
    Ok(receiver)
}

/// Runs a finite list of requests, `limit` at a time, and yields the results as they complete.
pub fn concurrently<F: Future>(
    limit: usize,
    requests: impl IntoIterator<Item = F>,
) -> impl Stream<Item = F::Output> {
    stream::iter(requests).buffer_unordered(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Unresponsive;

    impl Operation for Unresponsive {
        type Output = ();

        async fn request(&mut self) -> Result<(), String> {
            std::future::pending().await
        }
    }

    #[tokio::test]
    async fn requests_without_a_response_are_recorded_as_failed() {
        let load: Load<_, Vec<Sample<()>>> = Load::closed([Unresponsive, Unresponsive]);
        tokio::time::sleep(Duration::from_millis(10)).await;
        let samples = load.stop_within(Duration::from_millis(10)).await;
        assert_eq!(samples.iter().filter(|sample| sample.result.is_err()).count(), 2);
    }
}
