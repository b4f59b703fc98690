//! Freed values: expired values whose bytes have been dropped.
//!
//! A freed sibling is a tombstone with the value's dot, expiry, request ID and history, so it
//! supersedes and hides what the value did. It also keeps the value's fingerprint, by which
//! histories and retries recognise the request.
//!
//! The freed form depends only on the value, and wins over it in a merge. Replicas that free a value
//! at different times therefore end up with equal bytes.

use coterie_base::Wall;

use super::history::{Fingerprint, History};
use super::{Content, Record, Sibling};

/// A shorter value takes about as much space as its fingerprint would.
pub const FREED_BYTES_MIN: usize = 16;
/// The most bytes of other values that a full disk accepts in a record with a freed one. The limit is small, because
/// the store cannot tell whether those values are new.
const KEPT_BYTES_MAX: usize = 4 << 10;

impl Record {
    /// The earliest expiry of the values that are worth freeing.
    pub(crate) fn first_freeable(&self) -> Option<Wall> {
        self.siblings.iter().filter_map(freeable_expiry).min()
    }

    /// Whether the values that remain after freeing up to `cutoff`, if any, may use the disk's reserve.
    pub(crate) fn fits_reserve(&self, cutoff: Option<Wall>) -> bool {
        let kept = self.siblings.iter().map(|sibling| match &sibling.content {
            Content::Value(value)
                if freeable_expiry(sibling).is_none_or(|at| Some(at) > cutoff) =>
            {
                value.len()
            }
            _ => 0,
        });
        kept.sum::<usize>() <= KEPT_BYTES_MAX
    }

    /// The record without the bytes of the values that expired at or before `cutoff`.
    #[must_use]
    pub fn free_expired(&self, cutoff: Wall) -> Self {
        self.free_with(cutoff, Fingerprint::of_content)
    }

    pub(super) fn free_with(&self, cutoff: Wall, identify: fn(&Sibling) -> Fingerprint) -> Self {
        let mut record = Self::only_seen(self.seen.clone());
        for mut sibling in self.siblings.iter().cloned() {
            let mut history = self.lineage().history(sibling.dot).clone();
            if freeable_expiry(&sibling).is_some_and(|expiry| expiry <= cutoff) {
                history.freed = Some(identify(&sibling));
                sibling.content = Content::Tombstone;
            }
            record.histories.extend((history != *History::NONE).then_some((sibling.dot, history)));
            record.siblings.push(sibling);
        }
        record
    }

    /// The fingerprint of a sibling as it was written, even if it has been freed since.
    pub fn fingerprint(&self, sibling: &Sibling) -> Fingerprint {
        self.lineage()
            .history(sibling.dot)
            .freed
            .unwrap_or_else(|| Fingerprint::of_content(sibling))
    }
}

fn freeable_expiry(sibling: &Sibling) -> Option<Wall> {
    sibling.expiry.filter(|_| sibling.value().is_some_and(|value| value.len() >= FREED_BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, Stamp};
    use proptest::prelude::*;

    use super::*;
    use crate::model::record::tests::histories;

    proptest! {
        #[test]
        fn freeing_changes_nothing_for_later_reads_and_writes(r in histories(), now in 0..24u64) {
            let (record, now) = (r[0].merge(&r[1]), Wall(now));
            let freed = record.free_expired(now);
            prop_assert_eq!(&record.merge(&freed), &freed);
            prop_assert_eq!(&r[0].free_expired(now).merge(&r[1].free_expired(now)), &freed);
            prop_assert_eq!(freed.visible(now), record.visible(now));
            prop_assert_eq!(freed.visible(Wall(0)), record.visible(now), "with a slow clock");
            let dot = Dot::new(Actor(0), Stamp(99));
            let next = Sibling { dot, content: Content::Tombstone, expiry: None, request: None };
            let overwrite = |old: &Record| old.write_with_history(None, true, next.clone());
            prop_assert_eq!(overwrite(&freed), overwrite(&record));
        }
    }
}
