//! Cutoffs: how a sloppy write without a context replaces the writes that it could not see.
//!
//! Such a write may reach no node that has an earlier one, so the two become siblings. Its history
//! therefore holds its own stamp as a *cutoff*, and reads skip the siblings before that. A write that
//! supersedes it inherits the cutoff, because the earlier one may arrive later still.
//!
//! A cutoff is fixed when its sibling is written and drops nothing from a record, so merges are
//! unaffected. Records without one keep their meaning.

use super::Record;
use crate::base::types::Dot;

impl Record {
    /// Gives a cutoff to the sibling that was just written without a context.
    pub(crate) fn cut_off_before(&mut self, dot: Dot) {
        if let Some((_, history)) = self.histories.iter_mut().find(|it| it.0 == dot) {
            history.cutoff = Some(dot.stamp);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::types::{Actor, RequestId, Stamp, Wall};
    use crate::protocol::model::record::{Content, Sibling};

    /// Request `id`, written at `stamp`. An empty value stands for a delete.
    fn attempt(id: u8, stamp: u64, value: &'static str) -> Sibling {
        let content =
            if value.is_empty() { Content::Tombstone } else { Content::Value(value.into()) };
        let dot = Dot::new(Actor(stamp), Stamp(stamp));
        Sibling { dot, content, expiry: None, request: Some(RequestId([id; 16])) }
    }

    fn plain(sibling: Sibling) -> Record {
        Record::default().write_with_history(None, false, sibling)
    }

    fn sloppy(sibling: Sibling) -> Record {
        let dot = sibling.dot;
        let mut record = plain(sibling);
        record.cut_off_before(dot);
        record
    }

    fn update(read: &Record, sibling: Sibling) -> Record {
        read.write_with_history(Some(read.seen()), true, sibling)
    }

    /// The stamps that a read shows, and whether it reports a conflict.
    fn read(one: &Record, other: &Record) -> (Vec<u64>, bool) {
        let record = Record::decode(one.merge(other).encode()).unwrap();
        let stamps = record.visible(Wall(0)).iter().map(|it| it.dot.stamp.0).collect();
        (stamps, record.conflict(Wall(0)).is_some())
    }

    #[test]
    fn a_cutoff_hides_an_earlier_update_and_a_later_one_conflicts() {
        let [earlier, later] = [4, 6].map(|at| update(&Record::default(), attempt(1, at, "u")));
        let [delete, set] = ["", "v"].map(|value| sloppy(attempt(2, 5, value)));
        assert_eq!(read(&delete, &earlier), (vec![], false));
        assert_eq!(read(&set, &earlier), (vec![5], false));
        assert_eq!(read(&delete, &later), (vec![6], true));
        assert_eq!(read(&set, &later), (vec![5, 6], true));
    }

    #[test]
    fn a_delete_without_a_cutoff_keeps_its_format_and_its_meaning() {
        let (old, new) = (plain(attempt(2, 5, "")), sloppy(attempt(2, 5, "")));
        assert_eq!((old.encode()[0], new.encode()[0]), (2, 4));
        assert_eq!(read(&old, &update(&Record::default(), attempt(1, 4, "u"))), (vec![4], true));
    }

    #[test]
    fn a_deleted_value_stays_hidden_after_the_key_was_written_again() {
        let again = update(&sloppy(attempt(2, 5, "")), attempt(3, 7, "again"));
        for old in [plain(attempt(1, 4, "old")), update(&Record::default(), attempt(1, 4, "old"))] {
            assert_eq!(read(&again, &old), (vec![7], false));
        }
        let concurrent = update(&Record::default(), attempt(4, 6, "concurrent"));
        assert_eq!(read(&again, &concurrent), (vec![6, 7], true));
    }

    #[test]
    fn plain_values_remain_siblings() {
        let [one, other] = [attempt(1, 4, "a"), attempt(2, 5, "b")].map(sloppy);
        assert_eq!(read(&one, &other), (vec![4, 5], false));
    }

    #[test]
    fn a_late_attempt_of_a_replaced_delete_hides_nothing() {
        let newer = update(&sloppy(attempt(1, 2, "")), attempt(2, 3, "newer"));
        assert_eq!(read(&newer, &sloppy(attempt(1, 9, ""))), (vec![3], false));
    }
}
