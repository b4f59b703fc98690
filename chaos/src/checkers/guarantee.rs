//! The limits of the write guarantee, as far as a client can observe them.
//!
//! A default write without a context replaces every default write that was acknowledged before it. A
//! sloppy write does so only if neither is unchecked. A retry with the same request ID is safe across
//! the key's next eight writes, unless one is unchecked. Checkers may excuse an earlier write that
//! survives a later one only for the reasons in [`Excuse`].

use crate::history::carts::Edit;
use crate::history::{History, Op, Outcome, Phase};

/// A retry is safe across this many writes of its key.
const SAFE_WRITES: usize = 8;
/// An abandoned attempt is assumed to run within this time: longer than any fault in a scenario.
const IN_FLIGHT_US: u64 = 30_000_000;
/// Faults that delay a node's requests while the node still takes part in tombstone GC. A killed or
/// paused node blocks GC, so its attempts cannot start after their key was collected.
const DELAYING: [&str; 4] = ["partition", "zone-cut", "network", "slow-disk"];

/// Why the guarantee does not cover a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// It, or a later write that had to replace it, was sloppy and did not check a majority.
    Unchecked,
    /// An abandoned attempt may have been more than eight writes behind.
    FarBehind,
    /// An abandoned attempt or an update may have arrived after tombstone GC removed the key.
    Collected,
}

impl Excuse {
    /// The reason as the verdict prints it.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unchecked => "unchecked write",
            Self::FarBehind => "retry more than eight writes late",
            Self::Collected => "retry or update after tombstone GC",
        }
    }
}

/// Whether a write may lack a majority. A default write never may, whatever its response says.
pub fn is_unchecked(write: &Op) -> bool {
    write.invoke.sloppy && write.answer().is_none_or(|answer| answer.unchecked == Some(true))
}

/// Whether every later QUORUM query must reflect this edit.
pub fn is_on_majority(history: &History, edit: &Edit) -> bool {
    edit.call.is_ok() && (!edit.sloppy || edit.stored > history.header.replicas / 2)
}

/// Whether an attempt of `write` may have been held up while tombstone GC went on.
pub fn may_outlive_gc(history: &History, write: &Op) -> bool {
    may_have_run_twice(history, write)
        && overlaps_fault(history, write, |kind| DELAYING.contains(&kind))
}

/// Whether more than eight of a key's operations may have written between `write` and `until_us`.
pub fn is_far_behind(write: &Op, ops: &[&Op], until_us: u64) -> bool {
    let may_follow = |other: &Op| {
        let slack = if other.has_abandoned_attempt() { IN_FLIGHT_US } else { 0 };
        other.ended_us().is_none_or(|ended| ended + slack > write.invoke.t_us)
    };
    let others = ops.iter().filter(|other| other.invoke.op != write.invoke.op && other.writes());
    let effective = others.filter(|other| !matches!(other.outcome, Outcome::Fail(_)));
    effective.filter(|other| other.invoke.t_us < until_us && may_follow(other)).count()
        > SAFE_WRITES
}

/// Whether an abandoned attempt of a strict write may count as a new write by `until_us`. Strict
/// writes always check a majority.
pub fn may_repeat(write: &Op, ops: &[&Op], until_us: u64) -> bool {
    // Histories without `abandoned` were recorded before retries were guaranteed to be safe.
    let is_covered = write.answer().is_some_and(|answer| answer.abandoned.is_some());
    write.has_abandoned_attempt() && (!is_covered || is_far_behind(write, ops, until_us))
}

/// Whether an attempt of `write` other than the acknowledged one may have run. A node that is not a
/// replica forwards a write, and retries it without telling the client if the replica goes down.
pub fn may_have_run_twice(history: &History, write: &Op) -> bool {
    let forwards = history.header.nodes.len() > history.header.replicas;
    write.has_abandoned_attempt() || (forwards && overlaps_fault(history, write, |_| true))
}

/// Why the acknowledged `write` may survive the acknowledged writes in `ops` that began after it
/// ended. `ops` are all operations on its key.
pub fn excuse(history: &History, write: &Op, ops: &[&Op]) -> Option<Excuse> {
    let ended = write.ended_us().unwrap_or(u64::MAX);
    let later = || ops.iter().filter(move |op| op.writes() && op.invoke.t_us >= ended);
    let is_checked = |op: &Op| op.answer().is_some() && !is_unchecked(op);
    if !is_checked(write) || !later().any(|op| is_checked(op)) {
        return Some(Excuse::Unchecked);
    }
    // The acknowledged attempt was replaced. Only another attempt can be left.
    if !may_have_run_twice(history, write) {
        return None;
    }
    let is_dead = |op: &Op| op.invoke.value.is_none() || op.invoke.ttl_ms.is_some();
    if later().any(|op| is_unchecked(op) && !matches!(op.outcome, Outcome::Fail(_))) {
        Some(Excuse::Unchecked)
    } else if is_far_behind(write, ops, u64::MAX) {
        Some(Excuse::FarBehind)
    } else if later().any(|op| is_dead(op)) && may_outlive_gc(history, write) {
        Some(Excuse::Collected)
    } else {
        None
    }
}

/// Whether any clock was wrong during the run. Otherwise timestamps follow real time.
pub fn clocks_jumped(history: &History) -> bool {
    history.faults.iter().any(|event| event.kind == "clock-jump")
}

fn overlaps_fault(history: &History, op: &Op, is_kind: impl Fn(&str) -> bool) -> bool {
    let of = |phase| history.faults.iter().filter(move |event| event.phase == phase);
    of(Phase::Begin).filter(|begin| is_kind(&begin.kind)).any(|begin| {
        let end = of(Phase::End).find(|end| end.fault == begin.fault);
        op.ended_us().is_none_or(|ended| ended > begin.t_us)
            && end.is_none_or(|end| op.invoke.t_us < end.t_us)
    })
}
