//! Cutoffs: timestamps by which a write hides earlier writes that it could not see.
//!
//! Normally a write supersedes exactly the dots that it has seen. That is not enough with sloppy quorums. For example,
//! a sloppy Delete reaches no node that has the value. The two become siblings, and the deleted value returns. A
//! default write can likewise miss a sloppy one that still waits in hints.
//!
//! A sibling therefore holds up to three timestamps, and reads skip certain siblings that are earlier. An *update* is a
//! write with a context, and a *plain* write has none.
//!
//! | Cutoff | Is the timestamp of | Hides an earlier |
//! |---|---|---|
//! | `sloppy_write` | a sloppy plain write that read no majority | update, or any write if an update holds it |
//! | `delete` | any plain delete | plain write, or sloppy update |
//! | `yields_from` | the last plain write that a yielding write replaced | plain write |
//!
//! A write that has read a majority has seen every default write that was acknowledged before. A default update that it
//! missed is therefore concurrent, so it stays and shows as a conflict.
//!
//! A write inherits the first two cutoffs from the siblings that it supersedes, because the hidden write may arrive
//! later still. A context carries them too, in case the coordinator lacks those siblings.
//!
//! Cutoffs are fixed when their sibling is written. They only filter reads, so merges are unaffected.

use coterie_base::Stamp;

use crate::codec::{DecodeError, Reader, Write};

/// The flags in the first byte of the encoding. For each but `IS_SLOPPY_UPDATE`, a stamp follows, in this order.
const HAS_SLOPPY_WRITE: u8 = 1;
const HAS_DELETE: u8 = 2;
const IS_SLOPPY_UPDATE: u8 = 4;
/// Needs feature level 9.
const YIELDS: u8 = 8;

/// How timestamps order a sibling against the writes that it did not see. A stamp of zero hides nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Cutoffs {
    /// The last sloppy plain write without a majority read, among this sibling and those that it replaced.
    sloppy_write: Stamp,
    /// The last plain delete, among this sibling and those that it replaced.
    delete: Stamp,
    /// Whether this sibling is a sloppy update, which another sibling's `delete` can hide.
    is_sloppy_update: bool,
    /// Set if this sibling *yields* to concurrent plain writes, as bulk deletes and imports do. It holds the stamp of
    /// the last plain write that the sibling replaced. An earlier one had already lost to that, and must not return.
    pub(super) yields_from: Option<Stamp>,
}

impl Cutoffs {
    pub(super) const NONE: Self = Self {
        sloppy_write: Stamp(0),
        delete: Stamp(0),
        is_sloppy_update: false,
        yields_from: None,
    };

    /// The cutoffs of an update, before it inherits any.
    pub(super) fn of_update(is_sloppy_update: bool, yields_from: Option<Stamp>) -> Self {
        Self { is_sloppy_update, yields_from, ..Self::NONE }
    }

    /// The cutoffs of a plain write, before it inherits any. `may_have_missed`: it is sloppy and read no majority.
    pub(super) fn of_plain(stamp: Stamp, may_have_missed: bool, is_delete: bool) -> Self {
        let stamp_if = |applies: bool| if applies { stamp } else { Stamp(0) };
        Self { sloppy_write: stamp_if(may_have_missed), delete: stamp_if(is_delete), ..Self::NONE }
    }

    /// Whether these cutoffs hide a plain write with this stamp. The *holder* is the sibling that has the cutoffs.
    pub(super) fn hide_plain(self, stamp: Stamp, is_holder_plain: bool) -> bool {
        // Between two plain values, the later one is read anyway, so both stay visible as siblings.
        // Beside an update, the overwritten value would show as a conflict.
        stamp < self.delete
            || (stamp < self.sloppy_write && !is_holder_plain)
            || self.yields_from.is_some_and(|from| stamp < from)
    }

    /// Whether these cutoffs hide an update with this stamp, whose own cutoffs are `theirs`.
    pub(super) fn hide_update(self, stamp: Stamp, theirs: Self) -> bool {
        // `delete` spares a default update: that one is concurrent, and a clock must not decide the conflict.
        stamp < self.sloppy_write || (stamp < self.delete && theirs.is_sloppy_update)
    }

    /// Adds the cutoffs of a superseded sibling. `is_sloppy_update` and `yields_from` describe one write, so they are
    /// not inherited.
    pub(super) fn inherit(self, other: Self) -> Self {
        Self {
            sloppy_write: self.sloppy_write.max(other.sloppy_write),
            delete: self.delete.max(other.delete),
            ..self
        }
    }

    pub(super) fn latest(self) -> Stamp {
        self.sloppy_write.max(self.delete)
    }

    /// An upper bound on the bytes that these cutoffs add to a record of format 2.
    pub(super) fn encoded_len(self) -> usize {
        // The 18 bytes are the freed flag of format 3, the flags of the cutoffs, and two stamps.
        if self == Self::NONE { 0 } else { 18 + self.yields_from.map_or(0, |_| 8) }
    }

    pub(super) fn encode(self, out: &mut impl Write) {
        out.put_u8(self.flags());
        let stamps = [self.sloppy_write, self.delete].into_iter().filter(|it| it.0 != 0);
        for stamp in stamps.chain(self.yields_from) {
            out.put_u64_le(stamp.0);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let flags = reader.u8()?;
        let mut stamp = |flag: u8| if flags & flag == 0 { Ok(0) } else { reader.u64() };
        let cutoffs = Self {
            sloppy_write: Stamp(stamp(HAS_SLOPPY_WRITE)?),
            delete: Stamp(stamp(HAS_DELETE)?),
            is_sloppy_update: flags & IS_SLOPPY_UPDATE != 0,
            yields_from: (flags & YIELDS != 0).then_some(Stamp(stamp(YIELDS)?)),
        };
        // Refuse unknown flags, and a flagged `sloppy_write` or `delete` of zero: a record has only one encoding.
        if cutoffs.flags() == flags { Ok(cutoffs) } else { Err(DecodeError::Malformed("cutoffs")) }
    }

    fn flags(self) -> u8 {
        u8::from(self.sloppy_write.0 != 0) * HAS_SLOPPY_WRITE
            + u8::from(self.delete.0 != 0) * HAS_DELETE
            + u8::from(self.is_sloppy_update) * IS_SLOPPY_UPDATE
            + u8::from(self.yields_from.is_some()) * YIELDS
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, ClusterId, Dot, Key, RequestId, Wall};

    use super::*;
    use crate::model::context::Context;
    use crate::model::record::{Content, Record, Seen, Sibling};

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

    fn with_cutoffs(mut record: Record, is_sloppy: bool) -> Record {
        record.set_cutoffs(record.siblings()[0].dot, is_sloppy, None, None);
        record
    }

    fn sloppy(sibling: Sibling) -> Record {
        with_cutoffs(plain(sibling), true)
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
    fn a_sloppy_write_that_has_read_a_majority_hides_no_concurrent_update() {
        let concurrent = update(&Record::default(), attempt(1, 4, "u"));
        let [delete, set] = ["", "v"].map(|value| {
            let checked = Record::default().write_with_history(None, true, attempt(2, 5, value));
            with_cutoffs(checked, true)
        });
        assert_eq!(read(&delete, &concurrent), (vec![4], true));
        assert_eq!(read(&set, &concurrent), (vec![4, 5], true));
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

    /// An update at stamp 20 whose coordinator holds only `base`.
    fn update_elsewhere(base: &Record, context: &Seen) -> Record {
        let sibling = attempt(9, 20, "again");
        let (dot, mut record) =
            (sibling.dot, base.write_with_history(Some(context), true, sibling));
        record.set_cutoffs(dot, false, None, context.heritage_beyond(base));
        record
    }

    #[test]
    fn a_context_carries_the_cutoffs_to_a_coordinator_that_lacks_the_delete() {
        let (old, delete) =
            (update(&Record::default(), attempt(1, 4, "u")), sloppy(attempt(2, 5, "")));
        let key = Key::new("k").unwrap();
        let (cluster, key_hash) = (ClusterId(1), key.hash());
        let token = Context { cluster, key_hash, partial: false, seen: delete.context() }.encode();
        let context = Context::decode(token, cluster, &key).unwrap().seen;
        assert_eq!(read(&update_elsewhere(&old, &context), &delete), (vec![20], false));
    }

    #[test]
    fn a_context_hides_the_stray_attempt_of_a_deleted_update() {
        let [stray, acknowledged] =
            [3, 4].map(|at| update(&Record::default(), attempt(1, at, "u")));
        let delete =
            with_cutoffs(acknowledged.write_with_history(None, true, attempt(2, 5, "")), false);
        assert_eq!(read(&update_elsewhere(&stray, &delete.context()), &delete), (vec![20], false));
    }

    #[test]
    fn a_context_does_not_carry_the_doubtful_list_of_a_late_attempt() {
        let failed = sloppy(attempt(2, 4, "newer"));
        let late =
            with_cutoffs(failed.write_with_history(None, false, attempt(1, 5, "older")), true);
        let retried = Record::default().write_with_history(None, true, attempt(2, 6, "newer"));
        assert_eq!(read(&update_elsewhere(&retried, &late.context()), &late), (vec![6, 20], true));
    }

    #[test]
    fn the_cutoffs_of_a_context_are_ignored_if_the_coordinator_has_seen_all_its_dots() {
        let newer = update(&sloppy(attempt(1, 2, "")), attempt(2, 3, "newer"));
        let late = sloppy(attempt(1, 9, ""));
        let record = update_elsewhere(&newer.merge(&late), &late.context());
        assert_eq!(read(&record, &late), (vec![3, 20], true));
    }

    #[test]
    fn a_default_delete_hides_an_earlier_update_only_if_that_was_sloppy() {
        let delete = with_cutoffs(plain(attempt(2, 5, "")), false);
        let other = |stamp, is_sloppy| {
            with_cutoffs(update(&Record::default(), attempt(1, stamp, "u")), is_sloppy)
        };
        assert_eq!(read(&delete, &other(4, true)), (vec![], false));
        assert_eq!(read(&delete, &other(6, true)), (vec![6], true));
        assert_eq!(read(&delete, &other(4, false)), (vec![4], true));
        let again = update(&delete, attempt(3, 7, "again"));
        assert_eq!(read(&again, &other(4, true)), (vec![7], false));
    }

    #[test]
    fn a_deleted_value_is_no_sibling_of_a_later_plain_one() {
        for is_sloppy in [false, true] {
            let delete = with_cutoffs(plain(attempt(2, 5, "")), is_sloppy);
            let again = delete.write_with_history(None, true, attempt(3, 7, "again"));
            assert_eq!(read(&again, &sloppy(attempt(1, 4, "old"))), (vec![7], false));
        }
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
