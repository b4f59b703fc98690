//! Read, modify and write, as a compare-and-set loop.

use std::time::Duration;

use bytes::Bytes;
use tonic::Code;

use super::{Condition, Register, Registers};
use crate::error::Error;

/// The pause after a conflict is random. Its limit doubles between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// What [`Registers::update`] should do with a register.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// Writes nothing.
    Keep,
    /// Stores this value, and keeps the register's expiry.
    Set(Bytes),
    /// Stores this value with a new TTL.
    SetWithTtl(Bytes, Duration),
    /// Deletes the register.
    Delete,
}

/// The pauses after conflicts.
pub(super) struct Backoff {
    left: Duration,
    limit: Duration,
    conflicts: u64,
}

impl Backoff {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { left: timeout, limit: PAUSE_MIN, conflicts: 0 }
    }

    /// Fails once the pauses add up to more than the timeout.
    pub(super) async fn pause(&mut self, subject: &str) -> Result<(), Error> {
        let pause = self.limit.mul_f64(rand::random());
        tokio::time::sleep(pause).await;
        (self.limit, self.conflicts) = (PAUSE_MAX.min(self.limit * 2), self.conflicts + 1);
        self.left = self.left.checked_sub(pause).ok_or_else(|| {
            let conflicts = self.conflicts;
            let message = format!("other writes changed {subject} first, {conflicts} times in a row; nothing was changed");
            Error::concluded(Code::Unavailable, "CONTENDED", message)
        })?;
        Ok(())
    }
}

impl Change {
    /// [`Change::Set`] of anything that converts to bytes.
    pub fn set(value: impl Into<Bytes>) -> Self {
        Self::Set(value.into())
    }
}

impl Registers {
    /// Changes a register atomically, and returns its new state.
    ///
    /// `change` gets the current state, which is `None` if the register does not exist. If another
    /// write comes first, it is called again after a pause. At most one of its results takes effect.
    ///
    /// # Errors
    /// See [`Error`]. If the outcome is unknown, the last result of `change` may have taken effect.
    /// The reason is `CONTENDED` if other writes came first until the pauses added up to the timeout.
    pub async fn update(
        &self,
        key: impl Into<Bytes>,
        mut change: impl FnMut(Option<&Register>) -> Change,
    ) -> Result<Option<Register>, Error> {
        let change = |current: Option<Register>| std::future::ready(Ok(change(current.as_ref())));
        self.try_update(key.into(), change).await
    }

    /// Like [`Registers::update`], with a function that can wait and fail.
    #[doc(hidden)]
    pub async fn try_update<E: From<Error>, Changed: Future<Output = Result<Change, E>>>(
        &self,
        key: Bytes,
        mut change: impl FnMut(Option<Register>) -> Changed,
    ) -> Result<Option<Register>, E> {
        let mut backoff = Backoff::new(self.timeout);
        loop {
            let current = self.get(key.clone()).await?;
            let version = current.as_ref().map_or(0, |it| it.version);
            let wanted = change(current.clone()).await?;
            let write = match wanted {
                Change::Keep => return Ok(current),
                Change::Delete if current.is_none() => return Ok(None),
                Change::Delete => self.delete(key.clone()),
                Change::Set(value) => self.set(key.clone(), value).keep_ttl(),
                Change::SetWithTtl(value, ttl) => self.set(key.clone(), value).ttl(ttl),
            };
            let outcome = write.when(Condition::Version(version)).await?;
            if outcome.succeeded {
                return Ok(outcome.register);
            }
            backoff.pause("the register").await?;
        }
    }
}
