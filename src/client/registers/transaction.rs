//! Transactions on the items of a register group.

use bytes::Bytes;
use coterie_base::register_item;
use coterie_proto::SortRange;

use super::Register;
use super::commit::commit;
use super::condition::Condition;
use super::group::Group;
use super::query::{Query, RangeVersion};
use super::step::{OnRange, Step, TransactionOutcome};
use super::update::{Backoff, Change};
use crate::error::Error;

impl Group {
    /// Runs 1 to 256 steps at one instant, or none of them. Each must be for another item or a range. All items
    /// that they change get the same version.
    ///
    /// A condition that does not hold is not an error: see [`TransactionOutcome::succeeded`].
    ///
    /// # Errors
    /// See [`Error`]. [`Error::step`] names a step that cannot run on its item's value. The reason is
    /// `TRANSACTION_TOO_LARGE` if the items hold over 4 MiB in total, before or after the transaction.
    ///
    /// If the outcome is unknown, the next successful call for any item of the group settles it. To make
    /// that rare, give a step that writes a [`Condition::Version`] other than 0. The client can then resend
    /// the transaction. Dropping the future leaves the outcome unknown.
    pub async fn transact(
        &self,
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<TransactionOutcome, Error> {
        // A node would take the step's sort key for a whole name.
        register_item::encode(self.name(), b"").map_err(Error::from_name)?;
        commit(&self.registers, self.name().clone(), steps.into_iter().collect()).await
    }

    /// Deletes the items in the range of `query` at one instant, and returns their number. They are limited to
    /// 10,000 items and 4 MiB.
    ///
    /// # Errors
    /// See [`Group::transact`].
    pub async fn delete_range(&self, query: Query) -> Result<u64, Error> {
        let outcome = self.transact([Step::delete_range(query)]).await?;
        Ok(outcome.steps.iter().map(|step| step.deleted_items).sum())
    }

    /// Changes several items atomically, and returns their new states.
    ///
    /// `change` gets the states of one instant, and returns a change for each, in the same order. If another
    /// write to one of them comes first, it is called again after a pause. At most one of its results takes effect.
    ///
    /// # Errors
    /// See [`Registers::update`](super::Registers::update).
    pub async fn update_items(
        &self,
        sorts: impl IntoIterator<Item = impl Into<Bytes>>,
        mut change: impl FnMut(&[Option<Register>]) -> Vec<Change>,
    ) -> Result<Vec<Option<Register>>, Error> {
        let sorts: Vec<Bytes> = sorts.into_iter().map(Into::into).collect();
        let states =
            |it: TransactionOutcome| it.steps.into_iter().map(|it| it.register).collect::<Vec<_>>();
        let mut backoff = Backoff::new(self.registers.timeout);
        loop {
            let current = states(self.transact(sorts.iter().cloned().map(Step::get)).await?);
            let changes = change(&current);
            if changes.len() != sorts.len() {
                let why = format!(
                    "the function returned {} changes for {} items",
                    changes.len(),
                    sorts.len()
                );
                return Err(Error::invalid(why));
            } else if changes.iter().all(|it| *it == Change::Keep) {
                return Ok(current);
            }
            let step = |((sort, state), change): ((&Bytes, &Option<Register>), Change)| {
                let step = match change {
                    Change::Keep => Step::get(sort.clone()),
                    Change::Delete => Step::delete(sort.clone()),
                    Change::Set(value) => Step::set(sort.clone(), value).keep_ttl(),
                    Change::SetWithTtl(value, ttl) => Step::set(sort.clone(), value).ttl(ttl),
                };
                // An item that is kept gets the condition too, because `change` may have based its result on it.
                step.when(Condition::Version(state.as_ref().map_or(0, |it| it.version)))
            };
            let steps: Vec<Step> = sorts.iter().zip(&current).zip(changes).map(step).collect();
            let outcome = self.transact(steps).await?;
            if outcome.succeeded {
                return Ok(states(outcome));
            }
            backoff.pause("the items").await?;
        }
    }
}

/// A transaction can have 16 steps on ranges, which hold up to 10,000 items
/// and 4 MiB together. Their queries must have no limit, page token or empty bound.
impl Step {
    /// Runs the transaction only if the range of `query` has no item.
    pub fn require_empty(query: Query) -> Self {
        Self::on_query(query, OnRange::RequireEmpty)
    }

    /// Runs the transaction only if a range has the same items, with the same versions, as a query found.
    pub fn require_unchanged(version: RangeVersion) -> Self {
        Self::on_range(OnRange::RequireUnchanged(version.into()))
    }

    /// Deletes the items in the range of `query`, except those that another step writes.
    pub fn delete_range(query: Query) -> Self {
        Self::on_query(query, OnRange::Delete)
    }

    /// A step on the range of a query, unless that range is invalid.
    fn on_query(query: Query, on_range: fn(SortRange) -> OnRange) -> Self {
        match query.into_range() {
            Ok(range) => Self::on_range(on_range(range)),
            Err(why) => Self { mistake: Some(why), ..Self::new(Bytes::new(), None) },
        }
    }
}
