//! Decides which requests get memory.
//!
//! Small and large charges are counted apart, and neither kind can take the whole pool. A charge
//! may fill the pool as far as its [`Need`] says. When a request waits or is refused, the pool closes
//! slow connections.
//!
//! Connections hold buffers and subscriptions for as long as they like. As charges, those could keep all large
//! requests out, so they make the pool smaller instead.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use coterie_base::metrics::{Limit, Page};
use coterie_base::sync::lock;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::holders::{Holder, Holders};
use super::queue::{Position, Queue, Seat};
use crate::ports::admission::remote::Remote;

/// Values up to this size are *small*.
pub(crate) const SMALL_BYTES: usize = 16 << 10;
/// The largest small charge: a small value, a copy of it, and its call.
pub(super) const SMALL_CHARGE_MAX: usize = 2 * SMALL_BYTES + (8 << 10);
/// A single request may take this many times the pool, while the others hold at most an eighth of it.
const REQUEST_POOLS_MAX: usize = 2;
/// Connections always leave this part of the pool to requests.
const REQUESTS_DIVISOR: usize = 4;
/// How often a full pool looks for slow connections.
const SWEEP_EVERY: Duration = Duration::from_millis(250);

/// The memory that a node holds for its clients.
#[derive(Debug)]
pub struct Pool {
    size: usize,
    /// The largest gRPC request. It cannot wait for room, so its ceiling never falls below this.
    upload_bytes: usize,
    /// The sum of all [`Standing`] bytes.
    standing: AtomicUsize,
    small: AtomicUsize,
    large: AtomicUsize,
    /// The length of the queue, readable without its lock.
    waiting: AtomicUsize,
    queue: Mutex<Queue>,
    /// With the time of the last sweep.
    holders: Mutex<(Holders, Option<Instant>)>,
    refusals: AtomicU64,
    disconnects: AtomicU64,
}

/// Why bytes are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// They only make a request faster.
    Optional,
    /// The request could wait for them, so it does not overtake those that do.
    Ordinary,
    /// The request cannot wait, and may hold them for long.
    Lasting,
    /// The request cannot wait.
    Urgent,
    /// The queue's *lead* needs them: the one waiting request that may use the reserve against deadlocks.
    Lead,
    /// An operator wants to see the node, also while it is overloaded.
    Monitoring,
}

/// A large charge that belongs to no connection. It is released on drop.
pub(crate) struct Loan<'a> {
    pool: &'a Pool,
    bytes: usize,
}

/// Bytes that make the pool smaller until they are dropped.
#[derive(Debug)]
pub(crate) struct Standing {
    pool: Arc<Pool>,
    bytes: usize,
}

/// A place in the queue. If it is dropped after its grant, it returns the bytes.
struct Waiting<'a> {
    pool: &'a Pool,
    position: Position,
    bytes: usize,
    granted: oneshot::Receiver<()>,
}

impl Need {
    /// How many eighths of the pool the small and the large charges may fill.
    fn eighths(self) -> (usize, usize) {
        match self {
            Self::Optional => (2, 2),
            Self::Ordinary => (5, 4),
            Self::Lasting => (4, 5),
            Self::Urgent => (5, 6),
            Self::Lead => (5, 7),
            Self::Monitoring => (8, 8),
        }
    }
}

impl Pool {
    /// A pool of `size` bytes, for a node whose largest gRPC request has `upload_bytes`.
    pub fn new(size: usize, upload_bytes: usize) -> Arc<Self> {
        let (small, large, waiting, queue, holders, refusals, disconnects) = Default::default();
        let standing = AtomicUsize::new(0);
        Arc::new(Self {
            size,
            upload_bytes,
            standing,
            small,
            large,
            waiting,
            queue,
            holders,
            refusals,
            disconnects,
        })
    }

    /// The bytes that are charged.
    pub fn used(&self) -> usize {
        self.small.load(Relaxed) + self.large.load(Relaxed)
    }

    pub fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }

    /// Whether the small charges are within the eighth that is kept for them.
    pub(crate) fn has_few_small_charges(&self) -> bool {
        self.small.load(Relaxed) <= self.part(1)
    }

    /// The largest charge that would be granted now.
    pub fn room(&self, need: Need) -> usize {
        self.large_max(need).saturating_sub(self.large.load(Relaxed))
    }

    /// Takes bytes that the caller has found room for, or that have a bound of their own.
    pub(crate) fn lend(&self, bytes: usize) -> Loan<'_> {
        self.large.fetch_add(bytes, Relaxed);
        Loan { pool: self, bytes }
    }

    /// Counts a request that was refused for lack of memory, and looks for slow connections to close.
    pub(crate) fn note_refusal(&self) {
        self.refusals.fetch_add(1, Relaxed);
        Limit::RequestBuffer.reached(self.size);
        self.sweep();
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let help = "Size of the memory pool for the requests and responses of clients, in bytes.";
        page.gauge("coterie_request_pool_size_bytes", help, self.size as u64);
        let help = "Bytes of the request pool that are in use.";
        page.gauge("coterie_request_pool_used_bytes", help, self.used() as u64);
        let help =
            "Bytes of the request pool that the buffers and subscriptions of connections take.";
        let standing = self.size - self.for_requests();
        page.gauge("coterie_request_pool_connection_bytes", help, standing as u64);
        let help = "Reads and uploads that wait for room in the request pool.";
        page.gauge("coterie_request_pool_waiting", help, self.waiting.load(Relaxed) as u64);
        let help = "Requests that were refused because the request pool had no room.";
        page.counter("coterie_request_pool_refusals_total", help, self.refusals.load(Relaxed));
        let help = "Slow connections that were closed to make room in the request pool.";
        let disconnects = self.disconnects.load(Relaxed);
        page.counter("coterie_request_pool_disconnects_total", help, disconnects);
    }

    pub(super) fn add_holder(&self, holder: &Arc<Holder>, remote: &Arc<Remote>) {
        lock(&self.holders).0.add(holder, remote);
    }

    /// Changes the size of a charge, whether there is room or not.
    pub(super) fn resize(&self, from: usize, to: usize) {
        let [from_large, to_large] = [from, to].map(|it| it > SMALL_CHARGE_MAX);
        let lane = |is_large| if is_large { &self.large } else { &self.small };
        if from_large == to_large {
            lane(to_large).fetch_add(to.wrapping_sub(from), SeqCst);
        } else {
            lane(to_large).fetch_add(to, SeqCst);
            lane(from_large).fetch_sub(from, SeqCst);
        }
        if to < from {
            self.on_release();
        }
    }

    /// Grows a charge if there is room.
    pub(super) fn try_grow(&self, from: usize, to: usize, need: Need) -> bool {
        if to <= SMALL_CHARGE_MAX {
            // The last eighth is for small charges, even if large ones have overdrawn.
            let eighth = self.part(1);
            let left = (8 * eighth).saturating_sub(self.large.load(Relaxed)).max(eighth);
            return take(&self.small, to - from, (need.eighths().0 * eighth).min(left));
        } else if from > SMALL_CHARGE_MAX {
            return take(&self.large, to - from, self.large_max(need));
        }
        let is_taken = take(&self.large, to, self.large_max(need));
        if is_taken {
            self.small.fetch_sub(from, Relaxed);
        }
        is_taken
    }

    pub(super) fn seat(&self, held: usize) -> Arc<Seat> {
        lock(&self.queue).seat(held)
    }

    pub(super) fn leave(&self, seat: &Seat) {
        self.update_queue(|queue| queue.leave(seat));
    }

    pub(super) fn is_lead(&self, seat: &Seat) -> bool {
        lock(&self.queue).is_lead(seat)
    }

    /// Takes a large charge once it is the seat's turn. Returns false if the request is refused.
    pub(super) async fn wait(&self, seat: Arc<Seat>, bytes: usize, patience: Duration) -> bool {
        // A seat is a request's rank in the queue. It also records the large charge that the request already holds.
        let fits = seat.held.load(Relaxed) + bytes <= REQUEST_POOLS_MAX * self.size;
        let is_granted = fits && timeout(patience, self.turn(seat, bytes)).await == Ok(true);
        if !is_granted {
            self.note_refusal();
        }
        is_granted
    }

    async fn turn(&self, seat: Arc<Seat>, bytes: usize) -> bool {
        let (position, granted) = self.update_queue(|queue| queue.push(seat, bytes));
        let mut waiting = Waiting { pool: self, position, bytes, granted };
        self.break_deadlock();
        loop {
            match timeout(SWEEP_EVERY, &mut waiting.granted).await {
                Ok(granted) => return granted.is_ok(),
                Err(_) => self.sweep(),
            }
        }
    }

    fn break_deadlock(&self) {
        self.update_queue(|queue| queue.break_deadlock(|needed| self.lead_ceiling(needed)));
    }

    /// The limit on all large charges when the lead asks, and needs `needed` bytes in all. A lead that exceeds
    /// the pool is served once the other large charges are down to an eighth of it.
    fn lead_ceiling(&self, needed: usize) -> usize {
        self.large_ceiling(Need::Lead).max(needed + self.size / 8)
    }

    /// Closes slow connections. They may keep a quarter of the pool, since so little is not why it is full.
    fn sweep(&self) {
        let now = Instant::now();
        let closed = {
            let (holders, last) = &mut *lock(&self.holders);
            if last.is_some_and(|last| now < last + SWEEP_EVERY) {
                return;
            }
            *last = Some(now);
            holders.close_slow(now, self.part(2))
        };
        self.disconnects.fetch_add(closed as u64, Relaxed);
        (0..closed).for_each(|_| Limit::SlowClients.reached(self.size));
        self.break_deadlock();
    }

    fn on_release(&self) {
        if self.has_waiters() {
            self.update_queue(|_| ());
        }
    }

    /// Changes the queue, and then serves the waiting requests that fit.
    fn update_queue<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = lock(&self.queue);
        let result = change(&mut queue);
        // Stored before room is looked for, so that a release in between serves the queue too.
        self.waiting.store(queue.len(), SeqCst);
        queue.serve(Instant::now(), |bytes, lead| {
            let max = match lead {
                Some(held) => self.lead_ceiling(held + bytes),
                None => self.large_ceiling(Need::Ordinary),
            };
            take(&self.large, bytes, max)
        });
        self.waiting.store(queue.len(), SeqCst);
        result
    }

    /// How far a request outside the queue may raise the large charges.
    fn large_max(&self, need: Need) -> usize {
        let is_behind = matches!(need, Need::Optional | Need::Ordinary) && self.has_waiters();
        if is_behind { 0 } else { self.large_ceiling(need) }
    }

    /// The limit on all large charges for this need. Small charges beyond their own eighth lower it in proportion.
    /// Their sum is clamped, because what each connection may always hold can take them past their limit.
    fn large_ceiling(&self, need: Need) -> usize {
        if need == Need::Monitoring {
            return self.size;
        }
        let (small_max, lead) = Need::Lead.eighths();
        let eighth = self.part(1);
        let small = self.small.load(Relaxed).clamp(eighth, small_max * eighth);
        // The lead may take all that the small charges leave, and the other needs a part of that. `least` keeps room
        // for the largest upload, even with `Need::Lasting`.
        let least = self.upload_bytes.div_ceil(Need::Lasting.eighths().1);
        ((8 * eighth - small) / lead).max(least) * need.eighths().1
    }

    fn part(&self, eighths: usize) -> usize {
        self.for_requests() / 8 * eighths
    }

    fn for_requests(&self) -> usize {
        self.size.saturating_sub(self.standing.load(Relaxed)).max(self.size / REQUESTS_DIVISOR)
    }
}

fn take(lane: &AtomicUsize, bytes: usize, max: usize) -> bool {
    lane.try_update(SeqCst, SeqCst, |used| Some(used + bytes).filter(|it| *it <= max)).is_ok()
}

impl Standing {
    pub(crate) fn new(pool: &Arc<Pool>, bytes: usize) -> Self {
        pool.standing.fetch_add(bytes, SeqCst);
        Self { pool: pool.clone(), bytes }
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.pool.standing.fetch_add(bytes.wrapping_sub(before), SeqCst);
        if bytes < before {
            self.pool.on_release();
        }
    }
}

impl Drop for Standing {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.pool.large.fetch_sub(self.bytes, SeqCst);
        if self.bytes > 0 {
            self.pool.on_release();
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        // Leave the queue first. Otherwise a grant could arrive after the check, and its bytes would leak.
        self.pool.update_queue(|queue| queue.remove(self.position));
        if self.granted.try_recv().is_ok() {
            self.pool.resize(self.bytes, 0);
        }
    }
}
