//! Registers: a second key space, in which every operation on a key is linearizable.
//!
//! A register and an ordinary key of the same name are unrelated. `docs/registers.md` is the guide.
//! The registers of a [`Group`] can be changed in one transaction, and read in order.
//!
//! Names with the same *hash tag*, the text in braces, share a *slot* and can change together, as in Redis Cluster. A
//! *torn* result may show half of a transaction.
//!
//! Writes carry no request ID, so the client resends one only if that cannot apply it twice. After
//! any other timeout or broken connection, [`Error::outcome_is_known`] is false.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use coterie::client::registers::{Change, Condition};
//! use coterie::client::{Client, Options};
//!
//! # async fn example() -> Result<(), coterie::client::Error> {
//! let registers = Client::connect(["127.0.0.1:7400"], Options::default())?.registers();
//!
//! let visits = registers.increment("visits", 1).await?.integer();
//!
//! let day = Duration::from_secs(86_400);
//! let claim = registers.set("order/17", "worker-1").ttl(day).when(Condition::Absent).await?;
//! if claim.succeeded {
//!     println!("this worker handles order 17");
//! }
//!
//! registers
//!     .update("session/7", |session| match session {
//!         Some(session) => Change::set([&session.value[..], b",admin"].concat()),
//!         None => Change::Keep,
//!     })
//!     .await?;
//!
//! if let Some(lock) = registers.lock("report", Duration::from_secs(10), Duration::MAX).await? {
//!     # async fn write_report(_: u64) {}
//!     tokio::select! {
//!         () = write_report(lock.token()) => {}
//!         () = lock.lost() => println!("stopped, because the lock was lost"),
//!     }
//!     lock.release().await?;
//! }
//! # Ok(())
//! # }
//! ```

mod call;
mod commit;
mod condition;
mod group;
mod handle;
mod load;
mod lock;
mod query;
mod report;
mod scan;
mod step;
#[cfg(test)]
mod tests;
mod transaction;
mod update;
mod wait;
mod write;

use std::time::Duration;

use bytes::Bytes;
use coterie_proto::{RegisterGetRequest, RegisterState, RegisterWatchRequest};

use self::call::{Call, Kind};
pub use self::condition::Condition;
pub use self::group::Group;
pub use self::handle::Registers;
pub use self::load::{GroupLoad, Load};
pub use self::lock::Lock;
pub use self::query::{Item, Items, Query, RangeVersion};
pub use self::report::{GroupReport, changed_groups_warning};
pub use self::scan::{Entry, Scan};
pub use self::step::{Step, StepOutcome, TransactionOutcome};
pub use self::update::Change;
use self::wait::Wait;
pub use self::write::{Outcome, Write};
use super::call::{time_until, within};
use super::error::Error;
use super::options::millis;

/// A watch is a series of calls that each wait this long, so that it soon leaves a frozen node.
const WATCH_STEP: Duration = Duration::from_secs(2);
/// Each call returns the value, so it waits one more step for this many bytes, up to a minute.
const WATCH_STEP_BYTES: usize = 4096;
const WATCH_STEPS_MAX: u32 = 30;

/// A register that exists, at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Register {
    /// Its value.
    pub value: Bytes,
    /// Every write raises it, even after a delete. It is never 0, which stands for no register.
    pub version: u64,
    /// The time that it has left, if it expires.
    pub ttl: Option<Duration>,
}

impl Registers {
    /// Reads a register. `None` if it does not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Register>, Error> {
        let message = RegisterGetRequest { key: key.into() };
        let call = Call::new(self, "coterie.v1.Registers/Get", Kind::Read);
        let answered = call.run(|mut stub, request| {
            let request = request.map(|_| message.clone());
            async move { stub.get(request).await }
        });
        Ok(Register::of(answered.await?.response))
    }

    /// Returns the register as soon as its version differs from `version`, or else unchanged after
    /// `wait`. Version 0 waits for it to be created. States in between may be skipped.
    ///
    /// # Errors
    /// See [`Error`]. Once a node has answered this client, an outage is an error only if it lasts
    /// beyond `wait`.
    pub async fn watch(
        &self,
        key: impl Into<Bytes>,
        version: u64,
        wait: Duration,
    ) -> Result<Option<Register>, Error> {
        Ok(self.watch_from(key.into(), Some(version), wait).await?.1)
    }

    /// Like [`Registers::watch`], by default from the current version. Also returns that version.
    #[doc(hidden)]
    pub async fn watch_from(
        &self,
        key: Bytes,
        version: Option<u64>,
        wait: Duration,
    ) -> Result<(u64, Option<Register>), Error> {
        let mut wait = Wait::new(self, wait);
        let version = match version {
            Some(version) => version,
            None => wait.retry(|| self.get(key.clone())).await?.map_or(0, |it| it.version),
        };
        Ok((version, self.watch_during(&key, version, &mut wait).await?))
    }

    async fn watch_during(
        &self,
        key: &Bytes,
        version: u64,
        wait: &mut Wait,
    ) -> Result<Option<Register>, Error> {
        // A client's first call returns at once, to prove the address before an outage can begin.
        let mut step = if wait.has_contact { WATCH_STEP } else { Duration::ZERO };
        let end = wait.end;
        loop {
            let answered = wait.retry(|| {
                let step_end = end.min(within(step));
                let call = Call::new(self, "coterie.v1.Registers/Watch", Kind::Watch(step_end));
                call.run(move |mut stub, request| {
                    let (key, timeout_ms) = (key.clone(), millis(time_until(step_end)));
                    let request =
                        request.map(|_| RegisterWatchRequest { key, version, timeout_ms });
                    async move { stub.watch(request).await }
                })
            });
            let state = answered.await?.response;
            if state.version != version || wait.is_over() {
                return Ok(Register::of(state));
            }
            let steps = u32::try_from(1 + state.value.len() / WATCH_STEP_BYTES).unwrap_or(u32::MAX);
            step = WATCH_STEP * steps.min(WATCH_STEPS_MAX);
        }
    }
}

impl Register {
    fn of(RegisterState { version, value, ttl_ms }: RegisterState) -> Option<Self> {
        let ttl = (ttl_ms != 0).then(|| Duration::from_millis(ttl_ms));
        (version != 0).then_some(Self { value, version, ttl })
    }

    fn integer(&self) -> Option<i64> {
        std::str::from_utf8(&self.value).ok()?.parse().ok()
    }
}
