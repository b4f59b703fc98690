//! Ranges of a register group, and the steps of a transaction that cover one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::key::RegisterKey;
use super::result::{Answer, Status};
use super::state::RegisterState;

/// The most that a proposer reads for one request. It holds all of it in memory, and writers wait meanwhile.
pub struct TurnLimit;

/// Sort keys, which follow the group's prefix in the names of its items.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortRange {
    pub start: Bytes,
    /// The first sort key after the range, if any.
    pub end: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranges {
    /// The prefix of the group. Without steps, it is any key of the transaction's slot.
    pub group: RegisterKey,
    pub steps: Vec<RangeStep>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeStep {
    pub range: SortRange,
    pub action: RangeAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeAction {
    /// A condition: its items have this [`digest`]. That of an empty range is zero.
    Require(u128),
    /// A condition: it has no item but those that the transaction writes.
    RequireNoOthers,
    /// Deletes the items that the transaction does not write.
    Delete,
    /// Closes the group's [unit](RegisterKey::unit) to all requests but those of a restore. It ignores the range.
    /// The number is the [owner](super::ClosedUnit).
    Close(u64),
    Reopen(u64),
}

/// What the range steps of a transaction find.
#[derive(Default)]
pub(super) struct RangeResults {
    /// One for each step. That of a delete has the number of its items, in decimal.
    pub(super) answers: Vec<Answer>,
    pub(super) deleted: BTreeSet<RegisterKey>,
}

impl TurnLimit {
    /// Deleted items do not count.
    pub const ITEMS_MAX: usize = 10_000;
    /// Counts keys and values.
    pub const BYTES_MAX: usize = 4 << 20;
}

impl SortRange {
    /// The stored keys that it covers after a prefix.
    pub fn stored(&self, prefix: &[u8]) -> Range<Bytes> {
        let stored = |sort: &Bytes| Bytes::from([prefix, sort].concat());
        stored(&self.start)..self.end.as_ref().map_or_else(|| after_all_with(prefix), stored)
    }
}

impl RangeAction {
    pub fn reads_range(self) -> bool {
        !matches!(self, Self::Close(_) | Self::Reopen(_))
    }

    pub fn is_write(self) -> bool {
        matches!(self, Self::Delete | Self::Close(_) | Self::Reopen(_))
    }
}

impl Ranges {
    /// Each costs a listing.
    pub const STEPS_MAX: usize = 16;

    pub fn keys_of(&self, step: &RangeStep) -> Range<Bytes> {
        step.range.stored(self.group.stored().bytes())
    }

    /// Its step that closes or reopens a unit, if any.
    pub(super) fn on_unit(&self) -> Option<RangeAction> {
        self.steps.iter().map(|step| step.action).find(|it| !it.reads_range())
    }

    /// `states` must have every register of the ranges.
    pub(super) fn evaluate(
        &self,
        states: &BTreeMap<RegisterKey, RegisterState>,
        written: &BTreeSet<&RegisterKey>,
    ) -> RangeResults {
        let prefix = self.group.stored().bytes().len();
        let mut results = RangeResults::default();
        for step in &self.steps {
            let keys = self.keys_of(step);
            let items = states
                .range(&self.group..)
                .take_while(|(key, _)| *key.stored().bytes() < keys.end)
                .filter(|(key, it)| it.value.is_some() && *key.stored().bytes() >= keys.start);
            let mut others = items.clone().map(|it| it.0).filter(|key| !written.contains(key));
            let holds = match step.action {
                RangeAction::Require(expected) => {
                    digest(items.map(|(key, it)| (&key.stored().bytes()[prefix..], it.version())))
                        == expected
                }
                RangeAction::RequireNoOthers => others.next().is_none(),
                RangeAction::Close(_) | RangeAction::Reopen(_) => true,
                RangeAction::Delete => {
                    let count = others.filter(|&key| results.deleted.insert(key.clone())).count();
                    let status = if count == 0 { Status::Unchanged } else { Status::Changed };
                    results.answers.push(Answer::with_output(status, 0, count.to_string().into()));
                    continue;
                }
            };
            let status = if holds { Status::Unchanged } else { Status::ConditionFailed };
            results.answers.push(Answer::with_output(status, 0, Bytes::new()));
        }
        results
    }
}

/// Identifies items by their sort keys and versions, in any order.
pub fn digest<'a>(items: impl Iterator<Item = (&'a [u8], u64)>) -> u128 {
    items.map(|(sort, version)| xxh3_128_with_seed(sort, version)).fold(0, u128::wrapping_add)
}

/// The first key after those of all registers whose stored keys start with `prefix`. An empty prefix ends after the
/// last database, which leaves out the keys of the journal and the promise.
fn after_all_with(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte != u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(&[RegisterKey::DATABASES]),
    }
}
