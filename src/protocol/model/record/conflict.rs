//! Conflicts: decides when a read must report all siblings, because the latest value alone would hide an update.
//!
//! A plain write accepts that the latest timestamp wins, so of all plain siblings only the last one
//! competes. A write with a context has replaced only what its writer read, so each one competes. A key
//! is in conflict if it has a value and the competing siblings differ. A delete differs from every
//! value. An expired value does not compete.
//!
//! Bulk deletes, imports and restores send contexts for applications that never do. Their writes *yield*: one
//! does not compete beside a plain write, and of several only one competes.
//!
//! Record format 1 does not say how a sibling was written. Its siblings count as writes with a context,
//! because a needless conflict loses nothing and a hidden update does.

use coterie_base::{Stamp, Wall};
use smallvec::SmallVec;

use super::{Content, Record, Sibling, VersionVector};

/// Says that the latest value of a key would hide an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// Whether a delete is among the siblings.
    pub deleted: bool,
}

impl Record {
    /// The conflict that a default read reports at `wall`. Its values are [`Self::visible`].
    #[inline]
    #[must_use]
    pub fn conflict(&self, wall: Wall) -> Option<Conflict> {
        if self.siblings.len() < 2 {
            return None;
        }
        let competing = self.competing(wall);
        let latest = competing.iter().rev().find_map(|it| it.value())?;
        let deleted = competing.iter().any(|it| it.value().is_none());
        competing.iter().any(|it| it.value() != Some(latest)).then_some(Conflict { deleted })
    }

    /// The visible values, without the plain writes that lost to a later one. Copying these as siblings therefore
    /// creates no new conflict.
    pub fn competing_values(&self, wall: Wall) -> SmallVec<&Sibling, 1> {
        if self.siblings.len() < 2 {
            return self.shown(wall);
        }
        self.competing(wall).into_iter().filter(|it| it.value().is_some()).collect()
    }

    /// Whether a write with this context replaces siblings that are in conflict.
    pub(crate) fn is_conflict_ended_by(&self, context: &VersionVector, wall: Wall) -> bool {
        self.siblings.len() > 1
            && self.retaining(|it| context.covers(it.dot)).conflict(wall).is_some()
    }

    /// The stamp from which plain writes win over a write with this context that yields.
    pub(crate) fn yields_from(&self, context: &VersionVector) -> Stamp {
        self.lineage().last_plain_in(context)
    }

    /// Whether it takes the bytes of the values to decide [`Self::conflict`].
    pub fn conflict_depends_on_values(&self, wall: Wall) -> bool {
        self.siblings.len() > 1 && self.competing_values(wall).len() > 1
    }

    /// The visible values and the deletes that no timestamp overrules, oldest first.
    fn competing(&self, wall: Wall) -> Vec<&Sibling> {
        let (lineage, shown) = (self.lineage(), self.shown(wall));
        let mut current = lineage.current();
        let last_plain = current.iter().rev().find(|it| lineage.is_plain(it)).map(|it| it.dot);
        current.retain(|it| {
            // A freed value is a tombstone with an expiry.
            let is_delete = it.content == Content::Tombstone && it.expiry.is_none();
            (is_delete || shown.iter().any(|shown| shown.dot == it.dot))
                && (!lineage.is_plain(it) || Some(it.dot) == last_plain)
        });
        current
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use coterie_base::{Actor, Dot, RequestId};
    use proptest::prelude::*;

    use super::*;
    use crate::model::record::tests::histories;

    const NOW: Wall = Wall(1_000);
    const VALUES: Option<Conflict> = Some(Conflict { deleted: false });
    const WITH_DELETE: Option<Conflict> = Some(Conflict { deleted: true });

    /// `-` stands for a delete, and a value that starts with `expired` has expired.
    fn sibling(stamp: u8, value: &'static str) -> Sibling {
        Sibling {
            dot: Dot::new(Actor(stamp.into()), Stamp(stamp.into())),
            content: if value == "-" { Content::Tombstone } else { Content::Value(value.into()) },
            expiry: value.starts_with("expired").then_some(NOW),
            request: Some(RequestId([stamp; 16])),
        }
    }

    fn plain(stamp: u8, value: &'static str) -> Record {
        Record::default().write_with_history(None, true, sibling(stamp, value))
    }

    fn update(stamp: u8, value: &'static str) -> Record {
        let read = plain(1, "read");
        read.write_with_history(Some(read.seen()), true, sibling(stamp, value))
    }

    fn merged(records: &[Record]) -> Record {
        records.iter().fold(Record::default(), |all, it| all.merge(it))
    }

    fn conflict(records: &[Record]) -> Option<Conflict> {
        merged(records).conflict(NOW)
    }

    #[test]
    fn an_update_conflicts_with_any_other_write_in_either_order() {
        for other in [update, plain] {
            for (first, second) in [(2, 3), (3, 2)] {
                assert_eq!(conflict(&[update(first, "a"), other(second, "b")]), VALUES);
                assert_eq!(conflict(&[update(first, "a"), other(second, "-")]), WITH_DELETE);
                assert_eq!(conflict(&[update(first, "-"), other(second, "")]), WITH_DELETE);
            }
        }
    }

    #[test]
    fn among_plain_writes_only_the_last_competes() {
        assert_eq!(conflict(&[plain(2, "a"), plain(3, "-"), plain(4, "b")]), None);
        assert_eq!(conflict(&[plain(2, "a"), plain(3, "b"), update(4, "b")]), None);
        assert_eq!(conflict(&[plain(2, "-"), plain(3, "a"), update(4, "b")]), VALUES);
    }

    fn yielding(stamp: u8, value: &'static str) -> Record {
        yielding_over(&plain(1, "read"), stamp, value)
    }

    fn yielding_over(read: &Record, stamp: u8, value: &'static str) -> Record {
        let mut record = read.write_with_history(Some(read.seen()), true, sibling(stamp, value));
        record.set_cutoffs(
            record.siblings[0].dot,
            false,
            Some(read.yields_from(read.seen())),
            None,
        );
        Record::decode(record.encode()).unwrap()
    }

    /// What a default read returns, given that it reports no conflict.
    fn read(records: &[Record]) -> Option<Bytes> {
        let record = merged(records);
        assert_eq!(record.conflict(NOW), None);
        assert_eq!(record.free_expired(NOW).visible(NOW), record.visible(NOW));
        record.visible(NOW).last().and_then(|it| it.value().cloned())
    }

    #[test]
    fn a_write_that_yields_loses_to_a_plain_write_whatever_the_timestamps() {
        for (first, second) in [(2, 3), (3, 2)] {
            for bulk in ["imported", "-"] {
                assert_eq!(read(&[yielding(first, bulk), plain(second, "a")]), Some("a".into()));
                assert_eq!(read(&[yielding(first, bulk), plain(second, "-")]), None);
                assert_eq!(read(&[yielding(first, bulk), plain(second, "expired")]), None);
            }
        }
    }

    #[test]
    fn a_write_that_yields_does_not_bring_back_an_overwritten_value() {
        let deleted = yielding_over(&plain(3, "newer"), 5, "-");
        let imported = yielding_over(&deleted, 6, "imported");
        assert_eq!(read(&[deleted.clone(), plain(2, "hinted")]), None);
        assert_eq!(read(&[imported, plain(2, "hinted")]), Some("imported".into()));
        assert_eq!(read(&[deleted, plain(4, "concurrent")]), Some("concurrent".into()));
    }

    #[test]
    fn among_writes_that_yield_the_last_value_wins() {
        assert_eq!(read(&[yielding(2, "a"), yielding(3, "b")]), Some("b".into()));
        assert_eq!(read(&[yielding(2, "a"), yielding(3, "-")]), Some("a".into()));
        assert_eq!(read(&[yielding(2, "a"), yielding(3, "expired and long enough to free")]), None);
    }

    #[test]
    fn a_write_that_yields_still_conflicts_with_an_update() {
        assert_eq!(conflict(&[yielding(2, "-"), update(3, "a")]), WITH_DELETE);
        assert_eq!(conflict(&[yielding(3, "b"), update(2, "a")]), VALUES);
    }

    #[test]
    fn the_write_after_one_that_yields_does_not_yield() {
        let imported = yielding(2, "imported");
        let mut next = imported.write_with_history(Some(imported.seen()), true, sibling(3, "a"));
        next.set_cutoffs(next.siblings[0].dot, false, None, None);
        assert_eq!(conflict(&[next, plain(4, "b")]), VALUES);
    }

    #[test]
    fn equal_writes_do_not_conflict() {
        assert_eq!(conflict(&[update(2, "a"), update(3, "a"), plain(4, "a")]), None);
        assert_eq!(conflict(&[update(2, "-"), update(3, "-"), plain(4, "-")]), None);
    }

    #[test]
    fn a_conflict_ends_when_a_value_expires_or_is_freed() {
        let record = merged(&[update(2, "a"), update(3, "expired and long enough to free")]);
        assert_eq!(record.conflict(Wall(NOW.0 - 1)), VALUES);
        assert_eq!(record.conflict(NOW), None);
        assert!(record.free_expired(NOW).has_freed());
        assert_eq!(record.free_expired(NOW).conflict(NOW), None);
        assert_eq!(conflict(&[update(2, "-"), update(3, "expired")]), None);
    }

    #[test]
    fn a_late_attempt_of_a_replaced_request_does_not_conflict() {
        for value in ["a", "-"] {
            let first = update(2, value);
            let next = first.write_with_history(Some(first.seen()), true, sibling(3, "b"));
            let retry = Sibling { request: Some(RequestId([2; 16])), ..sibling(9, value) };
            let late = Record::default().write(&VersionVector::default(), retry);
            assert_eq!(conflict(&[first, late.clone()]), None);
            assert_eq!(conflict(&[next, late]), None);
        }
    }

    #[test]
    fn siblings_of_format_1_conflict() {
        let old = |it| Record::default().write(&VersionVector::default(), it);
        let record = merged(&[old(sibling(2, "a")), old(sibling(3, "b"))]);
        assert_eq!((record.encode()[0], record.conflict(NOW)), (1, VALUES));
    }

    proptest! {
        #[test]
        fn without_a_conflict_the_latest_value_hides_no_update(r in histories(), now in 0..24u64) {
            let (record, now) = (r[0].merge(&r[1]).merge(&r[2]), Wall(now));
            let (visible, conflict) = (record.visible(now), record.conflict(now));
            prop_assert_eq!(record.free_expired(now).conflict(now), conflict);
            prop_assert_eq!(record.competing_values(now).last().copied(), visible.last().copied());
            match conflict {
                Some(Conflict { deleted }) => prop_assert!(visible.len() + usize::from(deleted) > 1),
                None => for update in visible.iter().filter(|it| !record.lineage().is_plain(it)) {
                    prop_assert_eq!(update.value(), visible.last().unwrap().value());
                },
            }
        }
    }
}
