//! B1: a restored backup holds every write that was acknowledged before the backup began, or a later
//! write of the same key. A backup is not one moment across keys, so each key is judged by itself.

use std::collections::{BTreeMap, BTreeSet};

use super::judgement::Judgement;
use super::{freshness, guarantee};
use crate::history::{History, Op, Outcome};
use crate::scenario::WorkloadKind;
use crate::workload::tokens;

/// The writes of one key that the backup may have seen.
#[derive(Default)]
struct Key<'a> {
    /// Those that began before the backup finished, and may have had an effect.
    possible: Vec<&'a Op>,
    /// Those that were acknowledged before the backup began.
    acknowledged: Vec<&'a Op>,
}

/// Compares what the new cluster returns with the writes around the backup.
pub fn judge(history: &History) -> Judgement {
    let promise =
        "a restore holds every write acknowledged before the backup began, or a later one";
    let mut judgement = Judgement::new("B1", promise);
    let Some(window) = history.backup_window().filter(|_| !history.restored.is_empty()) else {
        "no backup was restored".clone_into(&mut judgement.note);
        return judgement;
    };
    let mut keys: BTreeMap<&str, Key> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| op.writes()) {
        let key = keys.entry(&op.invoke.key).or_default();
        if op.invoke.t_us < window.end && !matches!(op.outcome, Outcome::Fail(_)) {
            key.possible.push(op);
        }
        if op.answer().is_some_and(|answer| answer.t_us < window.start) {
            key.acknowledged.push(op);
        }
    }
    for (name, key) in &keys {
        judgement.judged += key.acknowledged.len();
        match history.restored.get(*name).and_then(|read| read.values.as_deref()) {
            Some(values) => {
                key.check_origins(history, name, values, &mut judgement);
                key.check_acknowledged(history, name, values, &mut judgement);
            }
            None if key.acknowledged.is_empty() => judgement.open += 1,
            None => judgement.lost(name, "the read after the restore failed"),
        }
    }
    freshness::check_restore(history, &window, &mut judgement);
    let restored = history.restored.values().filter_map(|read| read.values.as_ref());
    let count = |least: usize| restored.clone().filter(|values| values.len() >= least).count();
    judgement.note = format!("{} keys were restored, {} with siblings", count(1), count(2));
    judgement
}

impl Key<'_> {
    /// Every restored value was written in time, and has not expired.
    fn check_origins(&self, history: &History, name: &str, values: &[String], to: &mut Judgement) {
        for value in values {
            match self.possible.iter().find(|op| op.invoke.value.as_ref() == Some(value)) {
                None => {
                    to.wrong(name, format!("`{value}` was not written before the backup ended"));
                }
                // Every TTL ends before the restore begins, unless a clock was ahead.
                Some(op) if op.invoke.ttl_ms.is_some() && !guarantee::clocks_jumped(history) => {
                    to.wrong(name, format!("`{value}` was restored without its expiry"));
                }
                Some(_) => {}
            }
        }
    }

    /// The restored state is no older than the acknowledged writes.
    fn check_acknowledged(
        &self,
        history: &History,
        name: &str,
        values: &[String],
        to: &mut Judgement,
    ) {
        let Some(last) = self.acknowledged.last() else { return };
        if last.invoke.workload == WorkloadKind::Cart {
            let found: BTreeSet<&str> = values.iter().flat_map(|value| tokens(value)).collect();
            let added = self.acknowledged.iter().filter_map(|op| op.invoke.value.as_deref());
            let lost: BTreeSet<&str> =
                added.flat_map(tokens).filter(|it| !found.contains(it)).collect();
            if !lost.is_empty() {
                to.lost(name, format!("the restore lacks the acknowledged additions {lost:?}"));
            }
            return;
        }
        // A write that checked a majority replaces the writes that ended before it began. An update
        // replaces only what it read.
        let is_checked = |op: &Op| op.answer().is_some() && !guarantee::is_unchecked(op);
        let checked =
            self.acknowledged.iter().filter(|op| is_checked(op) && op.invoke.basis.is_none());
        let replaced_before = checked.map(|op| op.invoke.t_us).max().unwrap_or(0);
        let is_replaced = |op: &Op| {
            is_checked(op)
                && op.ended_us().is_some_and(|ended| ended < replaced_before)
                && !guarantee::may_have_run_twice(history, op)
        };
        let explains = |op: &Op| match values.first() {
            Some(shown) => op.invoke.value.as_ref() == Some(shown),
            None => op.invoke.value.is_none() || op.invoke.ttl_ms.is_some(),
        };
        if !self.possible.iter().any(|op| explains(op) && !is_replaced(op)) {
            let write =
                last.invoke.value.as_ref().map_or("a delete".into(), |it| format!("`{it}`"));
            to.lost(name, format!("{write} was acknowledged, but the restore holds {values:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::*;
    use crate::history::{Event, Final};

    /// The violations, as whether each is a loss, for a backup that runs from time 100 to 200.
    fn violations(writes: &[Vec<Event>], key: &str, values: &[&str]) -> Vec<bool> {
        let mut backup = of_kind("backup", fault(&["n0"], 100, 300, Some("finished")));
        if let Event::Fault(held) = &mut backup[1] {
            held.t_us = 200;
        }
        let values = Some(values.iter().map(|&value| value.to_owned()).collect());
        let restored =
            vec![Event::Restored(Final { t_us: 999, key: key.to_owned(), values, conflict: None })];
        let judgement = judge(&history([writes.concat(), backup, restored]));
        judgement.violations.iter().map(|violation| violation.lost).collect()
    }

    #[test]
    fn a_key_holds_its_last_write_before_the_backup_or_one_during_it() {
        let key = "sequence/a";
        let writes = [
            write(0, key, "old", 0, 9),
            write(1, key, "before", 10, 19),
            write(2, key, "during", 150, 159),
            write(3, key, "after", 250, 259),
        ];
        assert!(violations(&writes, key, &["before"]).is_empty());
        assert!(violations(&writes, key, &["during"]).is_empty());
        assert_eq!(violations(&writes, key, &["old"]), [true]);
        assert_eq!(violations(&writes, key, &[]), [true]);
        assert_eq!(violations(&writes, key, &["after"]), [false, true]);
    }

    #[test]
    fn a_write_that_was_not_acknowledged_before_the_backup_may_be_missing() {
        for writes in [write(0, "set/a", "v", 90, 110), unknown(0, "set/a", "v", 0, 9)] {
            let writes = [writes];
            assert!(violations(&writes, "set/a", &[]).is_empty());
            assert!(violations(&writes, "set/a", &["v"]).is_empty());
        }
        assert_eq!(violations(&[failed(0, "set/a", "v", 0, 9)], "set/a", &["v"]), [false]);
    }

    #[test]
    fn deleted_and_expired_values_stay_gone() {
        let key = "sequence/a";
        let deleted = [write(0, key, "v", 0, 9), delete(1, key, 10, 19)];
        assert!(violations(&deleted, key, &[]).is_empty());
        assert_eq!(violations(&deleted, key, &["v"]), [true]);
        let expired = [with_ttl(write(0, key, "v", 0, 9))];
        assert!(violations(&expired, key, &[]).is_empty());
        assert_eq!(violations(&expired, key, &["v"]), [false]);
    }

    #[test]
    fn a_dropped_sibling_is_a_loss() {
        let writes = [write(0, "cart/a", "x", 0, 9), write(1, "cart/a", "y", 0, 9)];
        assert!(violations(&writes, "cart/a", &["y", "x"]).is_empty());
        assert_eq!(violations(&writes, "cart/a", &["y"]), [true]);
    }
}
