//! The *tab* is what the running gRPC call or Redis connection has charged to the request pool.
//!
//! The methods of [`DataPath`](crate::ports::node::DataPath) do not name a connection, so the node finds
//! it through the task. A task without a tab waits for memory like any other, but is charged only while
//! it reads.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::charge::{Account, Charge};
use super::holders::ChargeStage;
use super::pool::{Need, Pool, SMALL_CHARGE_MAX};
use super::queue::Seat;

/// A call discards what its response has no room for, so it keeps about this much of its reads at most.
/// A caller that keeps more must declare it with [`set_results`] or [`gather`].
const RESULTS_BYTES_MAX: usize = 4 << 20;

tokio::task_local! {
    static TAB: RefCell<Tab>;
}

struct Tab {
    charge: Charge,
    /// The bytes that the port has declared, such as the request and its buffers.
    declared: usize,
    /// The bytes of the values that were read since that declaration.
    results: usize,
    /// The request's rank in the pool's queue, from its first wait until it ends.
    seat: Option<Arc<Seat>>,
    /// Whether it is one of a connection's concurrent calls, which share a limit on large reads in progress.
    takes_turns: bool,
}

/// Runs a gRPC call, whose large reads take turns with the others of its connection.
pub(crate) fn of_call<F: Future>(
    account: Arc<Account>,
    call: F,
) -> impl Future<Output = F::Output> {
    TAB.scope(Tab::new(account, true), call)
}

/// Runs a connection that has one request at a time.
pub(crate) fn of_connection<F: Future>(
    account: Arc<Account>,
    connection: F,
) -> impl Future<Output = F::Output> {
    TAB.scope(Tab::new(account, false), connection)
}

/// Declares all that the task holds, including the results of its reads.
pub(crate) fn resize(bytes: usize) {
    with(|tab| {
        (tab.declared, tab.results) = (bytes, 0);
        tab.settle();
    });
}

/// Like [`resize`], before the memory is allocated. Returns false if there is no room.
pub(crate) fn try_resize(bytes: usize, need: Need) -> bool {
    with(|tab| tab.try_declare(bytes, need)).unwrap_or(true)
}

/// Adds to what the task has declared. Returns false if there is no room.
pub(crate) fn try_grow(bytes: usize, need: Need) -> bool {
    with(|tab| tab.try_declare(tab.declared + tab.results + bytes, need)).unwrap_or(true)
}

/// Adds the result of a read. This does not check for room, so the caller must still hold the read's own charge.
pub(crate) fn keep(bytes: usize) {
    with(|tab| {
        tab.results = (tab.results + bytes).min(RESULTS_BYTES_MAX.max(bytes).max(tab.results));
        tab.settle();
    });
}

/// Declares how much of its results the task still holds.
pub(crate) fn set_results(bytes: usize) {
    with(|tab| {
        tab.results = bytes;
        tab.settle();
    });
}

/// Like [`set_results`], before the memory is allocated. Returns false if no room comes in time.
pub(crate) async fn gather(pool: &Arc<Pool>, bytes: usize, patience: Duration) -> bool {
    // The outer `None` means that the task has no tab, and the inner one that the bytes fit. Neither has to wait.
    let missing = with(|tab| {
        let fits = tab.charge.try_resize(tab.declared + bytes, Need::Ordinary);
        (!fits).then(|| bytes.saturating_sub(tab.results))
    });
    // This temporary charge keeps the room until `set_results` has added the bytes to the tab's own charge.
    let _room = match missing.flatten() {
        Some(missing) => match wait(pool, missing, patience).await {
            None => return false,
            room => room,
        },
        None => None,
    };
    set_results(bytes);
    true
}

pub(crate) fn set_stage(stage: ChargeStage) {
    with(|tab| tab.charge.set_stage(stage));
}

/// The bytes that the task's connection has carried. The count wraps around.
pub(crate) fn traffic() -> usize {
    with(|tab| tab.charge.account().traffic()).unwrap_or(0)
}

/// Whether the task's charge would still count as small with `bytes` more.
pub(crate) fn stays_small(bytes: usize) -> bool {
    with(|tab| tab.charge.bytes()).unwrap_or(0) + bytes <= SMALL_CHARGE_MAX
}

/// Takes the charge out of the tab, for a response that outlives the call.
pub(crate) fn take() -> Charge {
    let taken = with(|tab| {
        (tab.declared, tab.results) = (0, 0);
        let empty = Charge::new(tab.charge.account().clone(), ChargeStage::Running);
        std::mem::replace(&mut tab.charge, empty)
    });
    taken.expect("a call has a tab")
}

/// Waits for a further charge. `None` if the request is refused as overload.
pub(crate) async fn wait(pool: &Arc<Pool>, bytes: usize, patience: Duration) -> Option<Charge> {
    let account = with(|tab| tab.charge.account().clone());
    let mut charge =
        Charge::new(account.unwrap_or_else(|| Account::of_node(pool)), ChargeStage::Running);
    if stays_small(bytes) && charge.try_resize(bytes, Need::Ordinary) {
        return Some(charge);
    }
    let seat = |pool: &Pool| {
        let own =
            with(|tab| tab.seat.get_or_insert_with(|| pool.seat(tab.charge.large_bytes())).clone());
        own.unwrap_or_else(|| pool.seat(0))
    };
    charge.wait(bytes, patience, seat).await
}

/// Ends a request. The task's next one waits behind all others.
pub(crate) fn leave_seat() {
    with(Tab::leave_seat);
}

/// Whether this request is the lead of the pool's queue. Others then wait for it to end.
pub(crate) fn is_lead() -> bool {
    let is_lead = |tab: &mut Tab| Some(tab.charge.account().pool().is_lead(tab.seat.as_ref()?));
    with(is_lead).flatten().unwrap_or(false)
}

/// Whether the client must read before it gets more large values.
pub(crate) fn is_behind() -> bool {
    with(|tab| tab.takes_turns && tab.charge.account().is_behind()).unwrap_or(false)
}

/// Waits until the call may queue for so many bytes. `None` outside a gRPC call.
pub(crate) async fn turn(bytes: u32) -> Option<OwnedSemaphorePermit> {
    with(|tab| tab.takes_turns.then(|| tab.charge.account().clone()))??.turn(bytes).await
}

fn with<T>(change: impl FnOnce(&mut Tab) -> T) -> Option<T> {
    TAB.try_with(|tab| change(&mut tab.borrow_mut())).ok()
}

impl Tab {
    fn new(account: Arc<Account>, takes_turns: bool) -> RefCell<Self> {
        let charge = Charge::new(account, ChargeStage::Running);
        RefCell::new(Self { charge, declared: 0, results: 0, seat: None, takes_turns })
    }

    fn try_declare(&mut self, bytes: usize, need: Need) -> bool {
        let fits = self.charge.try_resize(bytes, need);
        if fits {
            (self.declared, self.results) = (bytes, 0);
            self.settle();
        }
        fits
    }

    fn settle(&mut self) {
        self.charge.resize(self.declared + self.results);
        // The queue detects deadlocks from what its requests hold, so that figure must stay current.
        if let Some(seat) = &self.seat {
            seat.held.store(self.charge.large_bytes(), Relaxed);
        }
    }

    fn leave_seat(&mut self) {
        if let Some(seat) = self.seat.take() {
            self.charge.account().pool().leave(&seat);
        }
    }
}

impl Drop for Tab {
    fn drop(&mut self) {
        self.leave_seat();
    }
}
