//! What a client is shown: one value, no value, or a conflict.
//!
//! - A default read shows every default write that was acknowledged before it began, or a write that
//!   replaced it. A conflict must carry one of the two.
//! - No read picks one of several siblings if one of them has a context, and plain writes never conflict,
//!   not even with a range delete.
//! - While clocks agree, no read that has seen a plain delete shows a value that was acknowledged before
//!   the delete began, even if the delete was sloppy.
//!
//! A write with a context replaces what that context covers. A plain write can replace any write that did
//! not begin after its acknowledgement. The marks that nodes put on writes, such as "unchecked", are ignored.

use bytes::Bytes;
use coterie_base::Dot;
use coterie_protocol::model::{Action, Consistency, Put, REPLACES_MAX, ReadOutcome};

use crate::model::clock::Time;
use crate::model::describe;
use crate::model::history::{End, OpRecord};
use crate::model::trace::clock_face;
use crate::observer::Observer;
use crate::observer::violation::Check;

/// The conditions of a run.
#[derive(Clone, Copy)]
pub(crate) struct Premises {
    /// The shortest time that timestamps can tell apart. `None` if any clock is wrong.
    pub(crate) clock_resolution: Option<Time>,
    /// A write that began by then may have met a feature level at which no write yields.
    pub(crate) old_level_until: Time,
}

/// The answer to a Get without `all_siblings` or `latest`.
struct Shown<'a> {
    values: Vec<&'a Bytes>,
    /// Whether the key is absent, or a delete is part of the conflict.
    is_deleted: bool,
}

/// A write that may have been applied.
struct Write<'a> {
    record: &'a OpRecord,
    put: &'a Put,
    /// One for each attempt that a node has applied.
    dots: Vec<Dot>,
}

/// The history of one key.
struct KeyHistory<'a> {
    observer: &'a Observer,
    premises: Premises,
    writes: Vec<Write<'a>>,
}

/// Judges every read of one key.
pub(crate) fn judge(
    observer: &Observer,
    premises: Premises,
    ops: &[&OpRecord],
) -> Vec<(Check, String)> {
    let writes = ops.iter().filter_map(|op| Write::of(observer, op)).collect();
    let history = KeyHistory { observer, premises, writes };
    let mut found = Vec::new();
    for op in ops {
        let Some(End::Read(read)) = &op.end else { continue };
        let shown = Shown::of(read);
        let findings = [
            (Check::Missed, history.missed(op, &shown)),
            (Check::Conflict, history.wrong_conflict(read, &shown)),
            (Check::Undeleted, history.undone_delete(op, read, &shown)),
        ];
        for (check, what) in findings {
            found.extend(what.map(|what| (check, format!("{} shows {shown}, {what}", name(op)))));
        }
    }
    found
}

impl KeyHistory<'_> {
    fn missed(&self, read: &OpRecord, shown: &Shown) -> Option<String> {
        let ended = read.ended?;
        if !self.observer.is_default(&read.op) || self.observer.was_rolled_back(read.invoked, ended)
        {
            return None;
        }
        let begun = self.writes.iter().rev().filter(|it| it.record.invoked <= ended);
        let sources: Vec<&Write> = begun.filter(|it| it.explains(shown)).collect();
        let mut owed = self.writes.iter().filter(|it| {
            self.observer.is_default(&it.record.op)
                && it.acknowledged().is_some_and(|at| at < read.invoked)
        });
        let missed =
            owed.find(|owed| !sources.iter().any(|it| self.stands_for(it, owed, ended)))?;
        Some(format!("but misses the acknowledged {}", name(missed.record)))
    }

    /// Whether a read that ends at `by` may show `shown` in place of `owed`.
    fn stands_for(&self, shown: &Write, owed: &Write, by: Time) -> bool {
        if std::ptr::eq(shown, owed) || shown.covers(owed) {
            return true;
        }
        if shown.is_plain() && !shown.precedes(owed, 0) || self.may_be_late(shown, owed, by) {
            return true;
        }
        if owed.put.yields && shown.is_plain() && !owed.covers(shown) {
            return true;
        }
        let is_older = owed.covers(shown) || owed.is_plain() && shown.precedes(owed, 0);
        let mut between = self.writes.iter().filter(|it| it.is_plain() && shown.covers(it));
        !is_older && self.is_collected(owed, by)
            || between.any(|it| !it.precedes(owed, 0) || self.may_be_late(it, owed, by))
    }

    /// Whether no node can know that `early` came before `later`.
    fn may_be_late(&self, early: &Write, later: &Write, by: Time) -> bool {
        // A majority may not have it, or one of its attempts. Only timestamps then order the two.
        let is_ordered = self.premises.clock_resolution.is_some_and(|it| early.precedes(later, it));
        let is_sloppy = early.is_plain() && !self.observer.is_default(&early.record.op);
        !is_ordered && (is_sloppy || self.is_unlisted(early, by))
    }

    /// Whether a write was stored twice, and the record may no longer list its request ID.
    fn is_unlisted(&self, write: &Write, by: Time) -> bool {
        let since = self.writes.iter().filter(|it| it.record.invoked <= by);
        let since = since.filter(|it| !std::ptr::eq(*it, write) && !it.precedes(write, 0));
        write.dots.len() > 1 && (since.count() > REPLACES_MAX || self.is_collected(write, by))
    }

    /// Whether a sloppy plain write was acknowledged before `later`, and the read has seen it stored again
    /// afterwards. The coordinator of that attempt may have found no trace of the first.
    fn is_repeated_over(&self, write: &Write, later: &Write, read: &ReadOutcome) -> bool {
        let last_seen = write.dots.iter().filter(|dot| read.seen.covers(**dot)).max();
        write.is_plain()
            && !self.observer.is_default(&write.record.op)
            && write.precedes(later, 0)
            && write.dots.len() > 1
            && last_seen > later.dots.iter().min()
    }

    fn is_collected(&self, write: &Write, by: Time) -> bool {
        write.dots.iter().any(|dot| self.observer.collected.covers_by(write.record.key(), *dot, by))
    }

    fn wrong_conflict(&self, read: &ReadOutcome, shown: &Shown) -> Option<String> {
        if shown.is_conflict() {
            let yields =
                |it: &Write| it.put.yields && it.record.invoked > self.premises.old_level_until;
            let are_plain = self.writes.iter().all(|it| it.is_plain() || yields(it));
            return are_plain.then(|| "although no application sent a context".to_owned());
        }
        let hidden = read.visible.iter().find(|it| !shown.values.contains(&&it.value))?;
        let mut writers = read.visible.iter().filter_map(|it| self.writer_of(&it.value));
        let update = writers.find(|it| !it.is_plain())?;
        let hidden = String::from_utf8_lossy(&hidden.value);
        Some(format!("and hides its sibling {hidden} after the {}", name(update.record)))
    }

    fn undone_delete(&self, op: &OpRecord, read: &ReadOutcome, shown: &Shown) -> Option<String> {
        let (resolution, ended) = (self.premises.clock_resolution?, op.ended?);
        let values = read.visible.iter().filter(|it| shown.values.contains(&&it.value));
        // A later attempt than the acknowledged one has a new timestamp. Only the list hides an earlier
        // attempt of a default update.
        let values: Vec<&Write> = values
            .filter_map(|value| {
                let writer = self.writer_of(&value.value)?;
                let acknowledged = writer.record.receipt()?.dot;
                let is_beyond_cutoffs = !writer.is_plain()
                    && value.dot < acknowledged
                    && self.is_unlisted(writer, ended);
                (value.dot <= acknowledged && !is_beyond_cutoffs).then_some(writer)
            })
            .collect();
        let mut deletes = self.writes.iter().filter(|it| it.is_plain() && it.put.value.is_none());
        let undone = deletes.find(|delete| {
            delete.record.op.consistency != Consistency::One
                && delete.acknowledged().is_some_and(|at| at < op.invoked)
                && delete.record.receipt().is_some_and(|it| read.seen.covers(it.dot))
                && values.iter().any(|value| value.precedes(delete, resolution))
                && !self.writes.iter().any(|it| self.is_repeated_over(it, delete, read))
        })?;
        Some(format!("which was acknowledged before the {}", name(undone.record)))
    }

    fn writer_of(&self, value: &Bytes) -> Option<&Write<'_>> {
        self.writes.iter().find(|it| it.put.value.as_ref() == Some(value))
    }
}

impl<'a> Write<'a> {
    fn of(observer: &Observer, record: &'a OpRecord) -> Option<Self> {
        let Action::Put(put) = &record.op.action else { return None };
        let mut dots: Vec<Dot> = put.request.iter().flat_map(|it| observer.dots_of(*it)).collect();
        let acknowledged = record.receipt().map(|it| it.dot).filter(|it| !dots.contains(it));
        dots.extend(acknowledged);
        (!record.is_void()).then_some(Self { record, put, dots })
    }

    fn acknowledged(&self) -> Option<Time> {
        self.record.receipt().and(self.record.ended)
    }

    fn is_plain(&self) -> bool {
        self.put.context.is_none()
    }

    /// Whether it was acknowledged more than `margin` before `other` began.
    fn precedes(&self, other: &Self, margin: Time) -> bool {
        self.acknowledged().is_some_and(|at| at + margin < other.record.invoked)
    }

    fn covers(&self, other: &Self) -> bool {
        self.put.context.as_ref().is_some_and(|it| other.dots.iter().any(|dot| it.covers(*dot)))
    }

    /// Whether it can be the source of anything that is shown. Another check judges when values expire.
    fn explains(&self, shown: &Shown) -> bool {
        let may_be_dead = self.put.value.is_none() || self.put.ttl_ms.is_some();
        shown.is_deleted && may_be_dead
            || self.put.value.as_ref().is_some_and(|it| shown.values.contains(&it))
    }
}

impl<'a> Shown<'a> {
    fn of(read: &'a ReadOutcome) -> Self {
        if let Some(conflict) = read.conflict {
            let values = read.visible.iter().map(|it| &it.value).collect();
            return Self { values, is_deleted: conflict.deleted };
        }
        let values = read.visible.last().map(|it| &it.value).into_iter().collect();
        Self { values, is_deleted: read.visible.is_empty() }
    }

    fn is_conflict(&self) -> bool {
        self.values.len() + usize::from(self.is_deleted) > 1
    }
}

impl std::fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let values = self.values.iter().map(|it| String::from_utf8_lossy(it));
        let parts: Vec<_> = values.chain(self.is_deleted.then(|| "no value".into())).collect();
        let prefix = if self.is_conflict() { "a conflict of " } else { "" };
        write!(f, "{prefix}{}", parts.join(" and "))
    }
}

fn name(op: &OpRecord) -> String {
    format!("{} (began at {})", describe::op(&op.op), clock_face(op.invoked).trim_start())
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Key, Stamp};
    use coterie_protocol::model::{Conflict, Op, Receipt, Seen, VersionVector, VisibleSibling};

    use super::*;
    use crate::model::trace::TraceMode;
    use crate::world::state::{World, WorldConfig};

    fn dot(number: u64) -> Dot {
        Dot::new(Actor(number), Stamp(number))
    }

    fn covering(numbers: &[u64]) -> Seen {
        let mut seen = VersionVector::default();
        numbers.iter().for_each(|number| seen.add(dot(*number)));
        seen.into()
    }

    fn get() -> Op {
        Op::get(Key::new("k").unwrap(), Consistency::Quorum)
    }

    /// The writes run one after the other, by number. Each stores its number, unless it deletes.
    fn write(number: u64, deletes: bool, context: Option<&[u64]>) -> OpRecord {
        let value = (!deletes).then(|| number.to_string().into());
        let put = Put { value, context: context.map(covering), ..Put::default() };
        let (dot, seen, homes, hints) = (dot(number), covering(&[number]), vec![], vec![]);
        let receipt =
            Receipt { dot, seen, partial: false, homes, hints, placement: 1, unchecked: false };
        let op = Op { action: Action::Put(put), ..get() };
        OpRecord::of_the_past(0, op, (10 * number, 10 * number + 5), End::Written(receipt))
    }

    /// The findings for a later read that has seen all writes.
    fn findings(writes: &[OpRecord], visible: &[u64], conflict: Option<Conflict>) -> Vec<Check> {
        let sibling =
            |&it: &u64| VisibleSibling { value: it.to_string().into(), dot: dot(it), expiry: None };
        let (visible, seen) = (visible.iter().map(sibling).collect(), covering(&[1, 2]));
        let read = End::Read(ReadOutcome { visible, seen, conflict });
        let read = OpRecord::of_the_past(0, get(), (100, 105), read);
        let ops: Vec<&OpRecord> = writes.iter().chain([&read]).collect();
        let world = World::new(WorldConfig::new(1, 3, TraceMode::Hash));
        let found = judge(
            &world.observer,
            Premises { clock_resolution: Some(1), old_level_until: 0 },
            &ops,
        );
        found.into_iter().map(|(check, _)| check).collect()
    }

    #[test]
    fn an_unchecked_write_must_be_shown_like_any_other() {
        let writes = [write(1, false, None), OpRecord { unchecked: true, ..write(2, false, None) }];
        assert_eq!(findings(&writes, &[2], None), []);
        assert_eq!(findings(&writes, &[1], None), [Check::Missed]);
        assert_eq!(findings(&writes, &[], None), [Check::Missed]);
        assert_eq!(
            findings(&writes, &[1, 2], Some(Conflict { deleted: false })),
            [Check::Conflict]
        );
    }

    #[test]
    fn an_update_replaces_only_what_its_context_covers() {
        let after =
            |deletes, context| [write(1, deletes, Some(&[])), write(2, false, Some(context))];
        assert_eq!(findings(&after(false, &[1]), &[2], None), []);
        assert_eq!(findings(&after(false, &[]), &[1, 2], Some(Conflict { deleted: false })), []);
        assert_eq!(findings(&after(false, &[]), &[1, 2], None), [Check::Missed, Check::Conflict]);
        assert_eq!(findings(&after(true, &[]), &[2], Some(Conflict { deleted: true })), []);
        assert_eq!(findings(&after(true, &[]), &[2], None), [Check::Missed]);
    }

    #[test]
    fn a_sloppy_delete_must_hide_an_earlier_update() {
        let mut writes = [write(1, false, Some(&[])), write(2, true, None)];
        writes[1].op.sloppy = true;
        assert_eq!(findings(&writes, &[], None), []);
        assert_eq!(findings(&writes, &[1], None), [Check::Undeleted]);
        assert_eq!(findings(&writes, &[1], Some(Conflict { deleted: true })), [Check::Undeleted]);
    }
}
