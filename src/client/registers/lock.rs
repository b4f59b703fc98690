//! A lock with a TTL, renewal and a fencing token.
//!
//! The lock is a register with a value that only its holder uses. Each write is conditional on
//! absence or on that value, so it can be resent. The holder counts the TTL from before it sent a
//! write, and therefore gives the lock up before the cluster does.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::clock_rate::least_elapsed;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::call::{Answered, Kind};
use super::wait::{PAUSE_MAX, Wait};
use super::{Condition, Outcome, Registers};
use crate::call::time_until;
use crate::error::Error;

/// Renewals per TTL. After one that fails, over 60% of the TTL is left for retries.
const RENEWALS_PER_TTL: u32 = 6;
/// The pause after a failed renewal is a twentieth of the TTL, and at most this.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Nodes round a TTL to milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// A lock that is held, and is renewed in the background.
///
/// A holder can be paused for longer than the TTL at any moment. Whatever the lock protects should
/// therefore reject a [token](Lock::token) below the highest that it has seen.
///
/// Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    holder: Holder,
    token: u64,
    /// Once this has passed, it is never extended.
    valid_until: watch::Receiver<Instant>,
    renewal: JoinHandle<()>,
    is_released: bool,
}

#[derive(Clone, Debug)]
struct Holder {
    registers: Registers,
    key: Bytes,
    value: Bytes,
    ttl: Duration,
}

impl Registers {
    /// Takes a lock, which expires `ttl` after its holder has stopped renewing it.
    ///
    /// Returns `None` if another holder still has it after `wait`. [`Duration::ZERO`] tries once, and
    /// [`Duration::MAX`] keeps waiting. Waiters are not served in order.
    ///
    /// # Errors
    /// See [`Error`]. After an unknown outcome, or if the future is dropped, the lock may stay taken
    /// until `ttl` has passed. Once a node has answered this client, an outage is an error only if it
    /// lasts beyond `wait`.
    pub async fn lock(
        &self,
        key: impl Into<Bytes>,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Lock>, Error> {
        let value = Bytes::from(format!("{:032x}", rand::random::<u128>()));
        let holder = Holder { registers: self.clone(), key: key.into(), value, ttl };
        let mut wait = Wait::new(self, wait);
        loop {
            let sent = Instant::now();
            let write = wait.retry(|| {
                let write = self.set(holder.key.clone(), holder.value.clone());
                write.ttl(ttl).when(Condition::Absent).send_as(Kind::Acquire)
            });
            let Outcome { succeeded, register: mut current, .. } = write.await?.response;
            // When this loop ends, the lock is free again, and the outer loop makes another attempt to take it.
            while let Some(register) = current {
                if register.value == holder.value {
                    let is_fresh = succeeded && sent.elapsed() < ttl / RENEWALS_PER_TTL;
                    // An attempt with an unknown outcome may have taken the lock, at an unknown time. Then, or if a
                    // renewal is already due, the lock is renewed before the caller gets it. If that fails, nothing
                    // releases the lock, and it expires with its TTL.
                    let since =
                        if is_fresh { Some(sent) } else { holder.refresh(&mut wait).await? };
                    let Some(since) = since else { break };
                    return Ok(Some(Lock::new(holder, register.version, since)));
                }
                if wait.is_over() {
                    return Ok(None);
                }
                current = self.watch_during(&holder.key, register.version, &mut wait).await?;
            }
        }
    }
}

impl Lock {
    fn new(holder: Holder, token: u64, since: Instant) -> Self {
        let (sender, valid_until) = watch::channel(since + holder.validity());
        let renewal = tokio::spawn(holder.clone().keep_renewing(since, sender).boxed());
        Self { holder, token, valid_until, renewal, is_released: false }
    }

    /// The fencing token, which is higher than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// False once the lock was not renewed in time, or a renewal has found it deleted or replaced.
    #[must_use]
    pub fn is_held(&self) -> bool {
        let valid_until = self.valid_until.borrow();
        Instant::now() < *valid_until
    }

    /// Completes when [`Lock::is_held`] turns false.
    pub async fn lost(&self) {
        self.lost_within(Duration::ZERO).await;
    }

    /// Completes when the lock is valid for no more than `margin`.
    #[doc(hidden)]
    pub async fn lost_within(&self, margin: Duration) {
        let mut valid_until = self.valid_until.clone();
        loop {
            let left = time_until(*valid_until.borrow_and_update()).saturating_sub(margin);
            if left.is_zero() {
                return;
            }
            tokio::select! {
                () = sleep(left) => {}
                Ok(()) = valid_until.changed() => {}
            }
        }
    }

    /// Releases the lock, and returns whether it was held until now.
    ///
    /// # Errors
    /// See [`Error`]. The lock then expires by itself.
    pub async fn release(mut self) -> Result<bool, Error> {
        let was_held = self.is_held();
        self.renewal.abort();
        self.is_released = true;
        let Answered { response, doubt } = self.holder.clone().delete().await?;
        // An earlier attempt with an unknown outcome may have deleted the register, and so failed this one's condition.
        Ok(was_held && (response.succeeded || doubt.is_some()))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
        if let (false, Ok(runtime)) = (self.is_released, tokio::runtime::Handle::try_current()) {
            runtime.spawn(self.holder.clone().delete().boxed());
        }
    }
}

impl Holder {
    /// For how long the lock is certainly held, even if this clock is slow and the cluster's is fast.
    fn validity(&self) -> Duration {
        let micros = u64::try_from(self.ttl.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(least_elapsed(micros)).saturating_sub(ROUNDING)
    }

    /// Renews the lock within `limit`. Returns when the request was sent, or `None` if the lock is gone.
    async fn renew(&self, limit: Duration) -> Result<Option<Instant>, Error> {
        let registers = self.registers.with_timeout(self.registers.timeout.min(limit));
        let (sent, write) = (Instant::now(), registers.expire(self.key.clone(), Some(self.ttl)));
        let write = write.when(Condition::Value(self.value.clone()));
        Ok(write.send_as(Kind::IdempotentWrite).await?.response.succeeded.then_some(sent))
    }

    /// Renews a lock that was just taken. The register is written, so no failure has a known outcome.
    async fn refresh(&self, wait: &mut Wait) -> Result<Option<Instant>, Error> {
        let renew = || self.renew(self.validity());
        // A very short TTL can itself be why renewals time out, and waiting would never end.
        let renewed = if self.ttl < PAUSE_MAX { renew().await } else { wait.retry(renew).await };
        renewed.map_err(|mut error| {
            error.note_attempts(error.attempts(), true);
            error
        })
    }

    async fn keep_renewing(self, mut since: Instant, valid_until: watch::Sender<Instant>) {
        loop {
            sleep_until(since + self.ttl / RENEWALS_PER_TTL).await;
            let left = time_until(*valid_until.borrow());
            if left.is_zero() {
                return;
            }
            match self.renew(left).await {
                Ok(Some(sent)) => {
                    since = sent;
                    // The holder may already have seen the lock as lost, so a late renewal does not revive it.
                    valid_until.send_modify(|until| {
                        if Instant::now() < *until {
                            *until = sent + self.validity();
                        }
                    });
                }
                // The lock is gone. `since` lies in the past, so `is_held` turns false at once.
                Ok(None) => return valid_until.send_modify(|until| *until = since),
                Err(_) => sleep(RETRY_PAUSE_MAX.min(self.ttl / 20)).await,
            }
        }
    }

    async fn delete(self) -> Result<Answered<Outcome>, Error> {
        let write = self.registers.delete(self.key).when(Condition::Value(self.value));
        write.send_as(Kind::IdempotentWrite).await
    }
}
