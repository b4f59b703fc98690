//! C10 and C11: a read shows every write that was acknowledged before it began, or one that replaced it.
//! A read that reports a conflict shows all of its siblings.
//!
//! | A write | may have replaced |
//! |---|---|
//! | without a context | the writes that began before it was acknowledged |
//! | with a context | what the read of that context showed, and whatever that may have replaced |
//!
//! C10 holds every default read to that, also during faults. C11 holds keys with sloppy requests to it
//! only once the replicas have converged.

mod key;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use self::key::{Key, Read};
use super::guarantee::Excuse;
use super::judgement::Judgement;
use crate::history::{History, Op, faults};
use crate::scenario::WorkloadKind;

/// C10: checks every read of the keys that had default requests.
pub fn judge_default(history: &History) -> Judgement {
    let promise = "a default read shows every acknowledged write, its replacement or a conflict";
    judge(history, false, Judgement::new("C10", promise))
}

/// C11: checks the final read of the keys that had sloppy requests.
pub fn judge_sloppy(history: &History) -> Judgement {
    let promise = "in the end, a read shows every sloppy write, its replacement or a conflict";
    judge(history, true, Judgement::new("C11", promise))
}

/// The part of B1 that holds a restore to the rule, so that it neither hides nor invents a conflict.
pub fn check_restore(history: &History, backup: &Range<u64>, to: &mut Judgement) {
    for (name, ops) in &keys(history, false) {
        let read = history.restored.get(*name).and_then(|it| Read::of_restore(it, backup));
        let Some(read) = read else { continue };
        let key = Key::new(history, ops);
        match key.invention(&read) {
            Some(what) => to.wrong(name, format!("{read}, but {what}")),
            None => check(name, &key, &read, false, to),
        }
    }
}

/// The operations on each key of one mode.
fn keys(history: &History, sloppy: bool) -> BTreeMap<&str, Vec<&Op>> {
    let mut keys: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in history.of(WorkloadKind::Mixed).filter(|op| op.invoke.sloppy == sloppy) {
        keys.entry(&op.invoke.key).or_default().push(op);
    }
    keys
}

fn judge(history: &History, sloppy: bool, mut judgement: Judgement) -> Judgement {
    let keys = keys(history, sloppy);
    if keys.is_empty() {
        return judgement;
    }
    judgement.workload = Some(WorkloadKind::Mixed);
    let faults = faults(history);
    let (mut reads, mut in_faults, mut conflicts, mut stale) = (0, 0, 0, 0);
    for (name, ops) in &keys {
        let key = Key::new(history, ops);
        let last = history.finals.get(*name).and_then(Read::of_final);
        if last.is_none() && ops.iter().any(|op| op.writes() && op.answer().is_some()) {
            judgement.lost(name, "writes were acknowledged, but the final read failed");
        }
        for read in ops.iter().copied().filter_map(Read::of).chain(last) {
            if let Some(what) = key.invention(&read) {
                judgement.wrong(name, format!("{read}, but {what}"));
                continue;
            }
            reads += 1;
            in_faults +=
                usize::from(faults.iter().any(|it| it.overlaps(read.began_us, read.began_us)));
            conflicts += usize::from(read.conflict.is_some());
            if sloppy && !read.is_final() {
                stale += usize::from(key.missed(&read, None).is_some());
            } else {
                check(name, &key, &read, sloppy, &mut judgement);
            }
        }
    }
    let mut notes =
        vec![format!("{reads} reads, {in_faults} during faults; {conflicts} reported a conflict")];
    if sloppy {
        notes.push(format!("{stale} sloppy reads missed an acknowledged write, which they may"));
    }
    judgement.note = notes.join("\n");
    judgement.count([("reads_in_faults", in_faults), ("conflicts", conflicts), ("stale", stale)]);
    judgement
}

fn check(name: &str, key: &Key<'_>, read: &Read<'_>, sloppy: bool, to: &mut Judgement) {
    to.judged += 1;
    let Some(missed) = key.missed(read, None) else { return };
    let mut excuses = [Excuse::Collected].into_iter().chain(sloppy.then_some(Excuse::Unchecked));
    if let Some(excuse) = excuses.find(|&excuse| key.missed(read, Some(excuse)).is_none()) {
        return to.excuse(excuse);
    }
    let kind = if missed.invoke.basis.is_some() { "update" } else { "plain write" };
    let value = missed.invoke.value.as_ref().map_or("a delete".to_owned(), |it| format!("`{it}`"));
    let seconds = missed.ended_us().unwrap_or_default() as f64 / 1e6;
    let what = format!("{read}, without the {kind} ({value}) acknowledged at {seconds:.3} s");
    if read.is_final() {
        to.lost(name, what);
    } else {
        to.wrong(name, what);
    }
}
