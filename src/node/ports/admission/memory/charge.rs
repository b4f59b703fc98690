//! A `Charge` holds bytes of the request pool, on the `Account` of one connection.
//!
//! A gRPC connection can have a thousand calls in progress. Only a few of its large reads queue at a
//! time, so that connections take turns. None does while the client leaves large responses unread.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::holders::{ChargeStage, Holder, OWN_BYTES};
use super::pool::{Need, Pool, SMALL_CHARGE_MAX, Standing};
use super::queue::Seat;
use crate::ports::admission::remote::Remote;

/// Charges are rounded down to this, so that a small request rarely changes its charge.
const UNIT_BYTES: usize = 2 << 10;
/// The resident buffers and tables of an open connection.
const BUFFER_BYTES: usize = 28 << 10;
/// The limit on a gRPC connection's large reads in progress, and separately on its unsent responses.
const CONNECTION_BYTES: u32 = 4 << 20;

#[derive(Debug)]
pub(crate) struct Account {
    pool: Arc<Pool>,
    holder: Arc<Holder>,
    /// One permit for each byte of the large reads that the connection may have in progress.
    turns: Arc<Semaphore>,
    /// Notified when unsent bytes are released while the client is behind with reading.
    caught_up: Notify,
    _buffers: Option<Standing>,
}

/// Bytes of the pool. They are released on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    account: Arc<Account>,
    stage: ChargeStage,
    bytes: usize,
}

/// Data that keeps its charge until the last reference to it is dropped.
struct Charged<T> {
    data: T,
    _charge: Charge,
}

impl Account {
    /// For a client's connection, which the pool may close.
    pub(crate) fn of_client(pool: &Arc<Pool>, remote: &Arc<Remote>) -> Arc<Self> {
        let account = Self::new(pool, Some(Standing::new(pool, BUFFER_BYTES)));
        pool.add_holder(&account.holder, remote);
        account
    }

    /// For memory that belongs to no single connection.
    pub(crate) fn of_node(pool: &Arc<Pool>) -> Arc<Self> {
        Self::new(pool, None)
    }

    fn new(pool: &Arc<Pool>, buffers: Option<Standing>) -> Arc<Self> {
        let turns = Arc::new(Semaphore::new(CONNECTION_BYTES as usize));
        let (holder, caught_up) = Default::default();
        Arc::new(Self { pool: pool.clone(), holder, turns, caught_up, _buffers: buffers })
    }

    /// Notes bytes that the connection's socket has carried.
    pub(crate) fn note_traffic(&self, bytes: usize) {
        self.holder.note_traffic(bytes);
    }

    pub(super) fn traffic(&self) -> usize {
        self.holder.traffic()
    }

    pub(super) fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Whether the client must read before it gets more large values.
    pub(super) fn is_behind(&self) -> bool {
        self.holder.held(ChargeStage::Unsent).load(SeqCst) >= CONNECTION_BYTES as usize
    }

    /// Waits until the connection may queue for so many bytes.
    pub(super) async fn turn(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        let turn = self.turns.clone().acquire_many_owned(bytes.min(CONNECTION_BYTES)).await;
        loop {
            // Created before the check, because `notify_waiters` wakes only the futures that exist.
            let caught_up = self.caught_up.notified();
            if !self.is_behind() {
                return turn.ok();
            }
            caught_up.await;
        }
    }

    fn count(&self, stage: ChargeStage, from: usize, to: usize) {
        let before = self.holder.held(stage).fetch_add(to.wrapping_sub(from), SeqCst);
        if stage == ChargeStage::Unsent && to < from && before >= CONNECTION_BYTES as usize {
            self.caught_up.notify_waiters();
        }
    }
}

impl Charge {
    /// A charge of no bytes.
    pub(crate) fn new(account: Arc<Account>, stage: ChargeStage) -> Self {
        Self { account, stage, bytes: 0 }
    }

    /// Charges the node's own account, if there is room.
    pub(crate) fn try_new(pool: &Arc<Pool>, bytes: usize, need: Need) -> Option<Self> {
        let mut charge = Self::new(Account::of_node(pool), ChargeStage::Running);
        charge.try_resize(bytes, need).then_some(charge)
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes its size whether there is room or not, for memory that exists or replaces other memory.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let bytes = bytes - bytes % UNIT_BYTES;
        if bytes != self.bytes {
            self.account.pool.resize(self.bytes, bytes);
            self.record(bytes);
        }
    }

    /// Returns false, and changes nothing, if there is no room. Shrinking always succeeds.
    pub(crate) fn try_resize(&mut self, bytes: usize, need: Need) -> bool {
        let (bytes, Account { pool, holder, .. }) = (bytes - bytes % UNIT_BYTES, &*self.account);
        if bytes > self.bytes {
            if pool.try_grow(self.bytes, bytes, need) {
                self.record(bytes);
                return true;
            } else if bytes > SMALL_CHARGE_MAX
                || holder.total() > OWN_BYTES
                || need == Need::Optional
            {
                return false;
            }
        }
        // A connection that holds little gets a small charge even from a full pool, so that others cannot starve it.
        self.resize(bytes);
        true
    }

    pub(crate) fn set_stage(&mut self, stage: ChargeStage) {
        if stage != self.stage && self.bytes > 0 {
            self.account.count(stage, 0, self.bytes);
            self.account.count(self.stage, self.bytes, 0);
        }
        self.stage = stage;
    }

    /// Attaches the charge to `data`, so that it lasts until that has been sent or discarded.
    pub(crate) fn until_sent(
        mut self,
        stage: ChargeStage,
        data: impl AsRef<[u8]> + Send + 'static,
    ) -> Bytes {
        self.set_stage(stage);
        Bytes::from_owner(Charged { data, _charge: self })
    }

    pub(super) fn large_bytes(&self) -> usize {
        if self.bytes > SMALL_CHARGE_MAX { self.bytes } else { 0 }
    }

    /// Grows an empty charge to a large one of at least `bytes`. It calls `seat` only if it has to queue.
    pub(super) async fn wait(
        mut self,
        bytes: usize,
        patience: Duration,
        seat: impl FnOnce(&Pool) -> Arc<Seat>,
    ) -> Option<Self> {
        // The queue counts every grant as large. The charge must be large too, or it would be released as a small one.
        let bytes = bytes.max(SMALL_CHARGE_MAX + 1).next_multiple_of(UNIT_BYTES);
        let pool = self.account.pool();
        let is_granted = pool.try_grow(0, bytes, Need::Ordinary)
            || Box::pin(pool.wait(seat(pool), bytes, patience)).await;
        is_granted.then(|| {
            self.record(bytes);
            self
        })
    }

    fn record(&mut self, bytes: usize) {
        self.account.count(self.stage, self.bytes, bytes);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Charged<T> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}
