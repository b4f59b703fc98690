//! Backpressure for client requests, by the bytes that they move.
//!
//! Without it, overload would queue in the replicas and on the links to them, where a write that times
//! out has an unknown outcome. A request that times out here has not started.
//!
//! The window has two *lanes*, one for small writes and one for large requests. Each is a semaphore of bytes that
//! admits in order of arrival. The size of a stored value is not known in advance, so a request takes these steps:
//!
//! 1. `enter` takes room in a lane for the values that the request carries. A read carries none, and skips the lanes.
//! 2. The first attempt runs with an [allowance](coterie_protocol::allowance), which is its share of the large
//!    lane's free room. A node that finds a larger record refuses the request, and reports the size.
//! 3. `retry` then waits in the large lane with that size, and repeats the request.
//!
//! The window paces the work, and the [pool](crate::ports::Pool) bounds its memory. A request returns its room with
//! its reply, which needs only a quorum. A slow replica therefore holds no room.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use coterie_base::metrics::Limit;
use coterie_protocol::allowance::{Allowance, Oversized};
use coterie_protocol::model::register::Transaction;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::ports::admission::memory::{Charge, Loan, Need, Pool, SMALL_BYTES, tab};

/// What a write costs besides its key and value, as bytes.
const OVERHEAD_BYTES: usize = 2 << 10;
/// What a call costs besides its writes. It keeps single writes to about a thousand: with more, a
/// node that is short of CPU time may answer so late that its peers store hints for it.
const CALL_BYTES: usize = 6 << 10;
/// The most that the writes of one call count, so that large batches still overlap. Every lane is larger.
/// A single write cannot be split, and counts up to the size of the largest transaction.
pub(crate) const CALL_BYTES_MAX: usize = 2 << 20;
const ALLOWANCE_MIN: usize = 4 << 10;
/// An eighth of the large lane always counts as free, so that medium values overtake a queue of large ones.
const FREE_DIVISOR: usize = 8;
/// Allowances share only a quarter of the pool's room. Most go unused, and must not keep other requests out.
const ROOM_DIVISOR: usize = 4;
/// A running write is also held as a stored record, and as a message to the replicas.
const COPIES: usize = 2;

/// The requests that a node's clients have in progress.
pub(crate) struct Backpressure {
    pool: Arc<Pool>,
    lane_bytes: usize,
    small: Semaphore,
    large: Semaphore,
    /// The requests in their first attempt, among which the free room is divided.
    unsized_requests: AtomicUsize,
}

/// The room that a call holds during its first attempt. It is returned on drop.
pub(crate) struct AdmittedTurn<'a> {
    window: &'a Backpressure,
    requests: usize,
    _share: Option<SemaphorePermit<'a>>,
    _read_charge: Option<Charge>,
    _loan: Loan<'a>,
    /// The allowance of each of its requests.
    pub allowance: Allowance,
}

impl Backpressure {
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

    /// Admits the `requests` of one call. Of these, `writes` are writes, and carry `bytes` in all.
    /// Returns `None` if no room comes in time.
    pub async fn enter(
        &self,
        requests: usize,
        (writes, bytes): (usize, usize),
        timeout: Duration,
    ) -> Option<AdmittedTurn<'_>> {
        let mut patience = wait_max(timeout, writes > 0);
        // Every read gets at least the smallest allowance, which adds up in a batch.
        let read_bytes = requests.saturating_sub(writes) * ALLOWANCE_MIN;
        let mut read_charge = None;
        if read_bytes > 0 && !tab::stays_small(read_bytes) {
            let began = Instant::now();
            read_charge = Some(Box::pin(tab::wait(&self.pool, read_bytes, patience)).await?);
            patience = patience.saturating_sub(began.elapsed());
        }
        let Some(mean_bytes) = bytes.checked_div(writes) else {
            return Some(self.begin_turn(requests, 0, None, read_charge));
        };
        let lane = if mean_bytes > SMALL_BYTES { &self.large } else { &self.small };
        let cost_max = mean_bytes.clamp(CALL_BYTES_MAX, Transaction::BYTES_MAX);
        let cost = self.permits((CALL_BYTES + writes * OVERHEAD_BYTES + bytes).min(cost_max));
        let share = match lane.try_acquire_many(cost) {
            Ok(share) => share,
            Err(_) => wait_for_room(patience, lane.acquire_many(cost)).await?.ok()?,
        };
        Some(self.begin_turn(requests, bytes, Some(share), read_charge))
    }

    /// Repeats an oversized request once there is room for it. `attempt` gets the allowance and the
    /// time that is left, and must charge its result with `tab::keep`. Fails if no room comes in time.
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
            let until = Instant::now() + wait_max(left(), needs_time);
            let wait_left = || until.saturating_duration_since(Instant::now());
            // The connection's own limit comes first, so that one connection cannot fill the shared queues.
            let mut _connection_turn = None;
            if size.bytes() > SMALL_BYTES {
                _connection_turn = wait_for_room(wait_left(), tab::turn(cost)).await.ok_or(size)?;
            }
            // The pool comes before the lane. A request that held the lane while it waited for memory
            // could block the requests that must finish to free that memory.
            let bytes = allowance.bytes().min(self.pool.size() / 2);
            let _memory = tab::wait(&self.pool, bytes, wait_left()).await.ok_or(size)?;
            let share = wait_for_room(wait_left(), self.large.acquire_many(cost)).await;
            let _share = share.filter(|_| !left().is_zero()).ok_or(size)?;
            match attempt(allowance, left()).await {
                Ok(reply) => return Ok(reply),
                Err(larger) => size = larger,
            }
        }
    }

    /// Chooses the allowance of an admitted call, and charges the pool for it and for the copies of its writes.
    fn begin_turn<'a>(
        &'a self,
        requests: usize,
        write_bytes: usize,
        share: Option<SemaphorePermit<'a>>,
        read_charge: Option<Charge>,
    ) -> AdmittedTurn<'a> {
        let running = (self.unsized_requests.fetch_add(requests, Relaxed) + requests).max(1);
        let lane_room = self.large.available_permits().max(self.lane_bytes / FREE_DIVISOR);
        // A client that leaves responses unread gets nothing extra, so its large reads wait in `retry`.
        let pool_room =
            if tab::is_behind() { 0 } else { self.pool.room(Need::Ordinary) / ROOM_DIVISOR };
        let lane_part = lane_room / running;
        let extra = lane_part.min(pool_room / running);
        // A lone small value needs only one attempt, even while large ones fill the pool. This minimum is
        // not charged, so a flood of small requests must not get it.
        let is_lone = requests == 1 && self.pool.has_few_small_charges();
        let least =
            if is_lone { lane_part.clamp(ALLOWANCE_MIN, SMALL_BYTES) } else { ALLOWANCE_MIN };
        let allowance = Allowance::of(write_bytes / requests.max(1) + extra.max(least));
        let loan = self.pool.lend(requests * extra + COPIES * write_bytes);
        AdmittedTurn {
            window: self,
            requests,
            _share: share,
            _read_charge: read_charge,
            _loan: loan,
            allowance,
        }
    }

    /// At most a full lane, because a request for more would never be admitted.
    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.lane_bytes)).unwrap_or(u32::MAX)
    }
}

impl Drop for AdmittedTurn<'_> {
    fn drop(&mut self) {
        self.window.unsized_requests.fetch_sub(self.requests, Relaxed);
    }
}

/// How long a request may wait for room. One that `needs_time` keeps half of its time for running: a write that
/// started later would risk an unknown outcome, and a snapshot would hold back writers in vain.
fn wait_max(left: Duration, needs_time: bool) -> Duration {
    if needs_time { left / 2 } else { left.saturating_sub(left / 10) }
}

async fn wait_for_room<T>(patience: Duration, room: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(patience, room).await.inspect_err(|_| Limit::Overload.reached(None)).ok()
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn window(lane_bytes: u64) -> Backpressure {
        Backpressure::new(lane_bytes, Pool::new(1 << 30, 0))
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
    async fn the_smallest_window_admits_one_transaction_of_the_largest_size_at_a_time() {
        let (window, largest) = (window(4 << 20), (1, Transaction::BYTES_MAX));
        let first = window.enter(1, largest, Duration::ZERO).await;
        assert!(first.is_some() && window.enter(1, largest, Duration::ZERO).await.is_none());
    }

    #[tokio::test]
    async fn a_burst_of_large_reads_runs_only_as_many_at_a_time_as_the_window_holds() {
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
