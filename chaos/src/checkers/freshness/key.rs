//! The operations on one key, and which of its writes a read accounts for.

use std::fmt;
use std::ops::Range;

use crate::checkers::guarantee::{self, Excuse};
use crate::history::{Action, Conflict, Final, History, Op, Outcome};

/// Tombstone GC takes at least this long, because every member syncs several steps of it.
const GC_MIN_US: u64 = 20_000;

/// A read that succeeded.
#[derive(Clone, Copy)]
pub struct Read<'a> {
    pub began_us: u64,
    pub conflict: Option<Conflict>,
    ended_us: u64,
    values: &'a [String],
    source: Source<'a>,
}

#[derive(Clone, Copy)]
enum Source<'a> {
    /// A client under load, through this node.
    Node(&'a str),
    Final,
    Restore,
}

/// The operations on one key. Each write has a value of its own, or is a delete.
pub struct Key<'a> {
    history: &'a History,
    ops: &'a [&'a Op],
    /// The writes that may have had an effect.
    writes: Vec<&'a Op>,
}

impl<'a> Read<'a> {
    pub fn of(op: &'a Op) -> Option<Self> {
        let answer = op.answer()?;
        Some(Self {
            began_us: op.invoke.t_us,
            conflict: answer.conflict,
            ended_us: answer.t_us,
            values: answer.values.as_deref()?,
            source: Source::Node(&answer.node),
        })
    }

    pub fn of_final(read: &'a Final) -> Option<Self> {
        let (began_us, conflict, values) = (read.t_us, read.conflict, read.values.as_deref()?);
        Some(Self { began_us, conflict, ended_us: began_us, values, source: Source::Final })
    }

    /// What a restored key shows counts as a read that lasted as long as the backup.
    pub fn of_restore(read: &'a Final, backup: &Range<u64>) -> Option<Self> {
        let (began_us, ended_us) = (backup.start, backup.end);
        Some(Self { began_us, ended_us, source: Source::Restore, ..Self::of_final(read)? })
    }

    /// Whether a write that it lacks is gone for good.
    pub fn is_final(&self) -> bool {
        !matches!(self.source, Source::Node(_))
    }

    /// Deletes look alike, so a read that shows one may show any.
    fn may_show(&self, write: &Op) -> bool {
        let has_delete = self.conflict.map_or(self.values.is_empty(), |it| it.deleted);
        write.invoke.t_us < self.ended_us
            && write.invoke.value.as_ref().map_or(has_delete, |value| self.values.contains(value))
    }
}

impl fmt::Display for Read<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.source {
            Source::Node(node) => {
                write!(f, "a read through {node} at {:.3} s", self.began_us as f64 / 1e6)?;
            }
            Source::Final => f.write_str("the final read")?,
            Source::Restore => f.write_str("the read after the restore")?,
        }
        let values = self.values;
        match self.conflict {
            None => write!(f, " returned {values:?}"),
            Some(Conflict { deleted: false }) => write!(f, " reported a conflict of {values:?}"),
            Some(Conflict { deleted: true }) => {
                write!(f, " reported a conflict of {values:?} and a delete")
            }
        }
    }
}

impl<'a> Key<'a> {
    pub fn new(history: &'a History, ops: &'a [&'a Op]) -> Self {
        let has_effect = |op: &&Op| op.writes() && !matches!(op.outcome, Outcome::Fail(_));
        Self { history, ops, writes: ops.iter().copied().filter(has_effect).collect() }
    }

    /// What a read shows although no write can have caused it.
    pub fn invention(&self, read: &Read<'_>) -> Option<String> {
        let shown = || self.writes.iter().filter(|write| read.may_show(write));
        let is_written = |value: &String| shown().any(|it| it.invoke.value.as_ref() == Some(value));
        if let Some(value) = read.values.iter().find(|value| !is_written(value)) {
            return Some(format!("no client had written `{value}`"));
        }
        if read.conflict?.deleted && !shown().any(|it| it.invoke.action == Action::Delete) {
            return Some("no client had deleted the key".to_owned());
        }
        let has_update = shown().any(|it| it.invoke.basis.is_some());
        (!has_update).then(|| "none of them was written with a context".to_owned())
    }

    /// The latest write that was acknowledged before a read began, and that the read does not account for.
    pub fn missed(&self, read: &Read<'_>, excuse: Option<Excuse>) -> Option<&'a Op> {
        let is_due = |write: &Op| write.answer().is_some_and(|it| it.t_us < read.began_us);
        self.writes.iter().copied().rfind(|it| is_due(it) && !self.accounts_for(read, it, excuse))
    }

    fn accounts_for(&self, read: &Read<'_>, write: &Op, excuse: Option<Excuse>) -> bool {
        let mut shown = self.writes.iter().filter(|it| read.may_show(it));
        shown.any(|it| self.stands_for(it, write, excuse))
    }

    /// Whether `shown` is `write`, or may have replaced it.
    fn stands_for(&self, shown: &Op, write: &Op, excuse: Option<Excuse>) -> bool {
        if shown.invoke.op == write.invoke.op {
            return true;
        }
        let until_us = self.latest_effect_us(shown, excuse);
        let Some(basis) = shown.invoke.basis else { return write.invoke.t_us <= until_us };
        let basis = self.ops.iter().copied().find(|op| op.invoke.op == basis).and_then(Read::of);
        let basis = basis.filter(|read| read.ended_us <= shown.invoke.t_us);
        // An update cannot conflict with a tombstone that was collected before it arrived.
        let was_collected = |delete: &Op| delete.invoke.t_us + GC_MIN_US < until_us;
        basis.is_some_and(|read| self.accounts_for(&read, write, excuse))
            || (excuse.is_some()
                && self.deletes().any(|it| was_collected(it) && self.stands_for(it, write, None)))
    }

    /// Until when an attempt of a write may take effect.
    fn latest_effect_us(&self, write: &Op, excuse: Option<Excuse>) -> u64 {
        let may_follow = |delete: &Op| {
            delete.invoke.op != write.invoke.op
                && delete.answer().is_none_or(|it| it.t_us > write.invoke.t_us)
        };
        let may_be_late = excuse.is_some_and(|excuse| {
            if excuse == Excuse::Collected {
                guarantee::may_outlive_gc(self.history, write) && self.deletes().any(may_follow)
            } else {
                guarantee::may_have_run_twice(self.history, write)
                    || guarantee::clocks_jumped(self.history)
            }
        });
        write.answer().filter(|_| !may_be_late).map_or(u64::MAX, |answer| answer.t_us)
    }

    fn deletes(&self) -> impl Iterator<Item = &Op> {
        self.writes.iter().copied().filter(|write| write.invoke.action == Action::Delete)
    }
}
