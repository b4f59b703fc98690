//! Backpressure for client requests, by the bytes that they move.
//!
//! Without it, overload would queue in the replicas and on the links to them, where a write that times
//! out has an unknown outcome. A request that times out here has not started.
//!
//! The window has one lane for small writes and one for large requests, and each admits in order of
//! arrival. A request first counts only with the values that it carries, so a read does not wait. Its
//! [allowance](crate::protocol::wire::allowance) is the large lane's free room divided by the number of such
//! requests. If it exceeds that, it waits in the large lane with its real size.
//!
//! A request leaves with its reply, which needs only a quorum. A slow replica therefore holds no room.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::base::metrics::Limit;
use crate::ports::admission::caller::{Caller, SMALL_BYTES};
use crate::protocol::model::register::Transaction;
use crate::protocol::wire::allowance::{Allowance, Oversized};

/// What a write costs besides its key and value, as bytes.
const OVERHEAD_BYTES: usize = 2 << 10;
/// What a call costs besides its writes. It keeps single writes to about a thousand: with more, a
/// node that is short of CPU time may answer so late that its peers store hints for it.
const CALL_BYTES: usize = 6 << 10;
/// The most that the writes of one call count, so that large batches still overlap. Every lane is larger.
/// A single write cannot be split, and counts up to the size of the largest transaction.
pub(crate) const CALL_BYTES_MAX: usize = 2 << 20;
/// The smallest allowance. `limits.in_flight` bounds the sum of these.
const ALLOWANCE_MIN: usize = 4 << 10;
/// This part of the large lane always counts as free, so that medium values pass a queue of large ones.
const FREE_DIVISOR: usize = 8;

/// The requests that a node's clients have in progress.
pub(crate) struct Window {
    lane_bytes: usize,
    small: Semaphore,
    large: Semaphore,
    /// The requests that are in their first attempt.
    unsized_requests: AtomicUsize,
}

/// A call's share of the window, held until it is dropped.
pub(crate) struct Turn<'a> {
    window: &'a Window,
    requests: usize,
    _share: Option<SemaphorePermit<'a>>,
    /// For each of its requests.
    pub allowance: Allowance,
}

impl Window {
    pub fn new(lane_bytes: u64) -> Self {
        let lane_bytes = usize::try_from(lane_bytes).unwrap_or(Semaphore::MAX_PERMITS);
        let (small, large) = (Semaphore::new(lane_bytes), Semaphore::new(lane_bytes));
        Self { lane_bytes, small, large, unsized_requests: AtomicUsize::new(0) }
    }

    /// Admits reads.
    pub fn enter_reads(&self, requests: usize) -> Turn<'_> {
        self.turn(requests, 0, None)
    }

    /// Whether a call would be admitted at once.
    pub fn has_room(&self) -> bool {
        self.small.available_permits() > 0 && self.large.available_permits() > 0
    }

    /// Admits requests, among which are `writes` that carry `bytes` in all. It waits for at most half of
    /// `timeout`, and leaves the other half to the writes.
    pub async fn enter(
        &self,
        requests: usize,
        (writes, bytes): (usize, usize),
        timeout: Duration,
    ) -> Option<Turn<'_>> {
        let Some(mean) = bytes.checked_div(writes) else { return Some(self.enter_reads(requests)) };
        let lane = if mean > SMALL_BYTES { &self.large } else { &self.small };
        let most = mean.clamp(CALL_BYTES_MAX, Transaction::BYTES_MAX);
        let cost = self.permits((CALL_BYTES + writes * OVERHEAD_BYTES + bytes).min(most));
        let share = match lane.try_acquire_many(cost) {
            Ok(share) => share,
            Err(_) => wait(timeout / 2, lane.acquire_many(cost)).await?.ok()?,
        };
        Some(self.turn(requests, bytes / requests, Some(share)))
    }

    /// Repeats an oversized request once there is room for it. `attempt` gets the allowance and the
    /// time that is left. Fails if no room comes in time.
    ///
    /// A request that `needs_time` gets half of it: a write would risk an unknown outcome, and a snapshot would hold
    /// writers back in vain.
    pub async fn retry<T, F: Future<Output = Result<T, Oversized>>>(
        &self,
        mut size: Oversized,
        needs_time: bool,
        deadline: Instant,
        attempt: impl Fn(Allowance, Duration) -> F,
    ) -> Result<T, Oversized> {
        let left = || deadline.saturating_duration_since(Instant::now());
        loop {
            let cost = self.permits(size.bytes());
            let room = async { (Caller::turn(cost).await, self.large.acquire_many(cost).await) };
            let patience = if needs_time { left() / 2 } else { left() * 9 / 10 };
            let _room = wait(patience, room).await.filter(|_| !left().is_zero()).ok_or(size)?;
            match attempt(size.next_allowance(), left()).await {
                Ok(reply) => return Ok(reply),
                Err(larger) => size = larger,
            }
        }
    }

    fn turn<'a>(
        &'a self,
        requests: usize,
        carried: usize,
        share: Option<SemaphorePermit<'a>>,
    ) -> Turn<'a> {
        let running = self.unsized_requests.fetch_add(requests, Relaxed) + requests;
        let free = self.large.available_permits().max(self.lane_bytes / FREE_DIVISOR);
        let most = if Caller::is_behind() { SMALL_BYTES } else { usize::MAX };
        let allowance = Allowance::of(carried + (free / running.max(1)).clamp(ALLOWANCE_MIN, most));
        Turn { window: self, requests, _share: share, allowance }
    }

    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.lane_bytes)).unwrap_or(u32::MAX)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.window.unsized_requests.fetch_sub(self.requests, Relaxed);
    }
}

async fn wait<T>(patience: Duration, room: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(patience, room).await.inspect_err(|_| Limit::Overload.reached(None)).ok()
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn writes_beyond_the_window_wait_and_are_refused_after_half_their_timeout() {
        let (window, large) = (Window::new(8 << 20), (4, 4 << 20));
        let mut running = Vec::new();
        for _ in 0..4 {
            running.push(window.enter(1, large, Duration::ZERO).await.expect("there is room"));
        }
        let since = Instant::now();
        assert!(window.enter(1, large, Duration::from_millis(100)).await.is_none());
        assert!(since.elapsed() >= Duration::from_millis(50));
        assert!(window.enter(1, (1, 100), Duration::ZERO).await.is_some(), "a small write passes");

        let (turn, ()) = tokio::join!(window.enter(1, large, LONG), async { drop(running.pop()) });
        assert!(turn.is_some());
    }

    #[tokio::test]
    async fn the_largest_transaction_has_the_smallest_lane_to_itself() {
        let (window, largest) = (Window::new(4 << 20), (1, Transaction::BYTES_MAX));
        let first = window.enter(1, largest, Duration::ZERO).await;
        assert!(first.is_some() && window.enter(1, largest, Duration::ZERO).await.is_none());
    }

    #[tokio::test]
    async fn a_burst_of_large_reads_runs_a_lane_at_a_time() {
        let (window, running) = (Window::new(8 << 20), &AtomicUsize::new(0));
        let turns: Vec<_> = (0..100).map(|_| window.enter_reads(1)).collect();
        let refused = turns.iter().filter_map(|turn| turn.allowance.check(1 << 20).err());
        let attempt = |allowance: Allowance, _| async move {
            running.fetch_add(1, Relaxed);
            tokio::task::yield_now().await;
            allowance.check(1 << 20).map(|()| running.fetch_sub(1, Relaxed))
        };
        let deadline = Instant::now() + LONG;
        let seen = join_all(refused.map(|size| window.retry(size, false, deadline, attempt))).await;
        assert_eq!((seen.len(), seen.iter().max()), (92, Some(&Ok(8))));
    }
}
