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
//! The window paces the work. The [pool](crate::ports::Pool) bounds its memory: allowances and the copies of
//! writes are charged to it while a request runs. A request waits for the pool before it enters a lane.
//!
//! A request leaves with its reply, which needs only a quorum. A slow replica therefore holds no room.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::base::metrics::Limit;
use crate::ports::admission::memory::{Charge, Loan, Need, Pool, SMALL_BYTES, tab};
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
/// The smallest allowance.
const ALLOWANCE_MIN: usize = 4 << 10;
/// This part of the large lane always counts as free, so that medium values pass a queue of large ones.
const FREE_DIVISOR: usize = 8;
/// Allowances share this part of the pool's room. Most go unused, and must not keep other requests out.
const ROOM_DIVISOR: usize = 4;
/// A running write is also held as a stored record, and as a message to the replicas.
const COPIES: usize = 2;

/// The requests that a node's clients have in progress.
pub(crate) struct Window {
    pool: Arc<Pool>,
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
    _memory: (Option<Charge>, Loan<'a>),
    /// For each of its requests.
    pub allowance: Allowance,
}

impl Window {
    pub fn new(lane_bytes: u64, pool: Arc<Pool>) -> Self {
        let lane_bytes = usize::try_from(lane_bytes).unwrap_or(Semaphore::MAX_PERMITS);
        let (small, large) = (Semaphore::new(lane_bytes), Semaphore::new(lane_bytes));
        Self { pool, lane_bytes, small, large, unsized_requests: AtomicUsize::new(0) }
    }

    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Whether a call would be admitted at once.
    pub fn has_room(&self) -> bool {
        self.small.available_permits() > 0
            && self.large.available_permits() > 0
            && !self.pool.has_waiters()
    }

    /// Admits requests, among which are `writes` that carry `bytes` in all. With writes, it waits for at most
    /// half of `timeout`, and leaves the other half to them.
    pub async fn enter(
        &self,
        requests: usize,
        (writes, bytes): (usize, usize),
        timeout: Duration,
    ) -> Option<Turn<'_>> {
        let mut patience = patience(timeout, writes > 0);
        let (read_bytes, mut room) = (requests.saturating_sub(writes) * ALLOWANCE_MIN, None);
        if read_bytes > 0 && !tab::stays_small(read_bytes) {
            let began = Instant::now();
            room = Some(Box::pin(tab::wait(&self.pool, read_bytes, patience)).await?);
            patience = patience.saturating_sub(began.elapsed());
        }
        let Some(mean) = bytes.checked_div(writes) else {
            return Some(self.turn(requests, 0, None, room));
        };
        let lane = if mean > SMALL_BYTES { &self.large } else { &self.small };
        let most = mean.clamp(CALL_BYTES_MAX, Transaction::BYTES_MAX);
        let cost = self.permits((CALL_BYTES + writes * OVERHEAD_BYTES + bytes).min(most));
        let share = match lane.try_acquire_many(cost) {
            Ok(share) => share,
            Err(_) => wait(patience, lane.acquire_many(cost)).await?.ok()?,
        };
        Some(self.turn(requests, bytes, Some(share), room))
    }

    /// Repeats an oversized request once there is room for it. `attempt` gets the allowance and the
    /// time that is left, and must charge its result to the tab. Fails if no room comes in time.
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
            let (cost, allowance) = (self.permits(size.bytes()), size.next_allowance());
            let until = Instant::now() + patience(left(), needs_time);
            let wait_left = || until.saturating_duration_since(Instant::now());
            let mut _turn = None;
            if size.bytes() > SMALL_BYTES {
                _turn = wait(wait_left(), tab::turn(cost)).await.ok_or(size)?;
            }
            let bytes = allowance.bytes().min(self.pool.size() / 2);
            let _memory = tab::wait(&self.pool, bytes, wait_left()).await.ok_or(size)?;
            let share = wait(wait_left(), self.large.acquire_many(cost)).await;
            let _share = share.filter(|_| !left().is_zero()).ok_or(size)?;
            match attempt(allowance, left()).await {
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
        room: Option<Charge>,
    ) -> Turn<'a> {
        let running = (self.unsized_requests.fetch_add(requests, Relaxed) + requests).max(1);
        let free = self.large.available_permits().max(self.lane_bytes / FREE_DIVISOR) / running;
        let spare =
            if tab::is_behind() { 0 } else { self.pool.room(Need::Ordinary) / ROOM_DIVISOR };
        let extra = free.min(spare / running);
        // A lone small value passes a flood of large ones in one attempt.
        let is_lone = requests == 1 && self.pool.has_few_small_charges();
        let least = if is_lone { free.min(SMALL_BYTES) } else { 0 }.max(ALLOWANCE_MIN);
        let allowance = Allowance::of(carried / requests.max(1) + extra.max(least));
        let loan = self.pool.lend(requests * extra + COPIES * carried);
        Turn { window: self, requests, _share: share, _memory: (room, loan), allowance }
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

/// How long a request may wait for room.
fn patience(left: Duration, needs_time: bool) -> Duration {
    if needs_time { left / 2 } else { left.saturating_sub(left / 10) }
}

async fn wait<T>(patience: Duration, room: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(patience, room).await.inspect_err(|_| Limit::Overload.reached(None)).ok()
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn window(lane_bytes: u64) -> Window {
        Window::new(lane_bytes, Pool::new(1 << 30, 0))
    }

    #[tokio::test]
    async fn writes_beyond_the_window_wait_and_are_refused_after_half_their_timeout() {
        let (window, large) = (window(8 << 20), (4, 4 << 20));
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
        let (window, largest) = (window(4 << 20), (1, Transaction::BYTES_MAX));
        let first = window.enter(1, largest, Duration::ZERO).await;
        assert!(first.is_some() && window.enter(1, largest, Duration::ZERO).await.is_none());
    }

    #[tokio::test]
    async fn a_burst_of_large_reads_runs_a_lane_at_a_time() {
        let (window, running) = (window(8 << 20), &AtomicUsize::new(0));
        let turns = join_all((0..100).map(|_| window.enter(1, (0, 0), LONG))).await;
        let refused = turns.iter().flatten().filter_map(|turn| turn.allowance.check(1 << 20).err());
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
