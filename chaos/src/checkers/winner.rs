//! C5: last writer wins. What is shown of a key has the highest dot of all that was acknowledged, and
//! of the siblings that are left. What the policy hides is counted apart, and is no loss: it is still
//! among the siblings, or was overwritten by a write of a higher dot.
//!
//! Nothing but a delete makes a key empty, and whatever supersedes a write has a higher dot than it.
//! So a write whose outcome nobody knows may be shown in the place of a known one, but no lower dot; and whatever is shown, the
//! disks hold a dot as high as the highest that was acknowledged. The one exception is a retry that
//! another write has already replaced: it is acknowledged with a dot that is stored nowhere.
//!
//! Dots alone would allow an overwritten value to survive as a sibling. So writes without a context
//! are also held to real time: no value may be left that a later write had to replace.

use std::collections::{BTreeMap, HashMap};

use super::guarantee;
use super::judgement::Judgement;
use crate::history::{Action, History, Op};
use crate::scenario::WorkloadKind;

/// The time, the counter and the actor of a dot.
type Parts<'a> = (u64, u64, &'a str);

/// What was written to a key that is never deleted.
#[derive(Default)]
struct Writes<'a> {
    /// The dots of those whose only attempt was acknowledged, by their values.
    dots: HashMap<&'a str, Parts<'a>>,
    /// The values of all others that may be there: an attempt that was given up may have made another dot.
    uncertain: Vec<&'a str>,
    /// All writes of the key.
    ops: Vec<&'a Op>,
}

/// `actor@milliseconds.counter`.
fn parts(dot: &str) -> Option<Parts<'_>> {
    let (actor, stamp) = dot.split_once('@')?;
    let (millis, counter) = stamp.split_once('.')?;
    Some((millis.parse().ok()?, counter.parse().ok()?, actor))
}

/// Judges every key that is written over and over.
pub fn judge(history: &History) -> Judgement {
    let promise = "the last writer wins, and an overwritten value does not survive as a sibling";
    let mut judgement = Judgement::of(WorkloadKind::Overwrite, "C5", promise);
    let mut keys: BTreeMap<&str, Writes> = BTreeMap::new();
    // Other checkers judge keys that are written once, or that are deleted.
    let others =
        [WorkloadKind::Set, WorkloadKind::Delete, WorkloadKind::Sequence, WorkloadKind::Mixed];
    let writes = history.ops.iter().filter(|op| op.invoke.action == Action::Write);
    for op in writes.filter(|op| !others.contains(&op.invoke.workload)) {
        keys.entry(&op.invoke.key).or_default().add(op);
    }
    for (key, writes) in &keys {
        writes.judge_survivors(history, key, &mut judgement);
        if let Some((_, value)) =
            writes.highest(history, key).filter(|(dot, _)| is_older(history, key, *dot))
        {
            judgement.judged += 1;
            let what =
                format!("`{value}` was acknowledged, but the replicas hold only older writes");
            judgement.lost(key, what);
            continue;
        }
        writes.judge(key, history.final_values(key), &mut judgement);
    }
    judgement
}

/// Whether the disks of all replicas of a key were looked at, and hold no dot as high as this.
fn is_older(history: &History, key: &str, acknowledged: Parts) -> bool {
    let Some(told) = history.copies.get(key).filter(|told| told.unanswered.is_empty()) else {
        return false;
    };
    let dots = told.homes.iter().flat_map(|copy| &copy.dots);
    !told.homes.is_empty() && dots.filter_map(|dot| parts(dot)).max() < Some(acknowledged)
}

impl<'a> Writes<'a> {
    fn add(&mut self, op: &'a Op) {
        let value = op.invoke.value.as_deref().unwrap_or_default();
        self.ops.push(op);
        let single = op.answer().filter(|_| !op.has_abandoned_attempt());
        match single.and_then(|answer| parts(answer.dot.as_deref()?)) {
            Some(dot) => drop(self.dots.insert(value, dot)),
            None if op.answer().is_some() || op.is_unknown() => self.uncertain.push(value),
            None => {}
        }
    }

    fn write_of(&self, value: &String) -> Option<&'a Op> {
        self.ops.iter().copied().find(|op| op.invoke.value.as_ref() == Some(value))
    }

    /// The highest acknowledged dot that must have been stored, and its value.
    fn highest(&self, history: &History, key: &str) -> Option<(Parts<'a>, &'a str)> {
        let values = history.final_values(key).unwrap_or_default();
        let left: Vec<&Op> = values.iter().filter_map(|value| self.write_of(value)).collect();
        // A retry skips its write only if a write that is left may have run after its first attempt.
        let may_be_replaced = |op: &Op| {
            let may_follow = |other: &&Op| {
                other.invoke.op != op.invoke.op
                    && (other.has_abandoned_attempt() || other.ended_us() > Some(op.invoke.t_us))
            };
            op.answer().is_some_and(|answer| answer.abandoned == Some(true))
                && left.iter().any(may_follow)
        };
        let stored = self.ops.iter().copied().filter(|op| !may_be_replaced(op));
        let dots = stored.filter_map(|op| {
            Some((parts(op.answer()?.dot.as_deref()?)?, op.invoke.value.as_deref()?))
        });
        dots.max()
    }

    /// Finds values that are left although a later write without a context was acknowledged.
    fn judge_survivors(&self, history: &History, key: &str, judgement: &mut Judgement) {
        for value in history.final_values(key).unwrap_or_default() {
            let Some(write) = self.write_of(value) else { continue };
            let is_overwrite = write.invoke.workload == WorkloadKind::Overwrite;
            let Some(answer) = write.answer().filter(|_| is_overwrite) else {
                continue;
            };
            if !self.ops.iter().any(|op| op.answer().is_some() && op.invoke.t_us >= answer.t_us) {
                continue;
            }
            match guarantee::excuse(history, write, &self.ops) {
                Some(excuse) => judgement.excuse(excuse),
                None => judgement.wrong(key, format!("`{value}` survived a later overwrite")),
            }
        }
    }

    fn judge(&self, key: &str, values: Option<&[String]>, judgement: &mut Judgement) {
        let Some((newest, highest)) = self.dots.iter().max_by_key(|(_, dot)| **dot) else {
            judgement.open += 1;
            return;
        };
        let Some([first, others @ ..]) = values else {
            judgement.judged += 1;
            let how = if values.is_some() { "found nothing" } else { "failed" };
            judgement.lost(key, format!("`{newest}` was acknowledged, but the final read {how}"));
            return;
        };
        if self.uncertain.contains(&first.as_str()) {
            judgement.open += 1;
            return;
        }
        judgement.judged += 1;
        let Some(shown) = self.dots.get(first.as_str()) else {
            judgement
                .wrong(key, format!("the final read returned `{first}`, which was never written"));
            return;
        };
        if shown >= highest {
            return;
        }
        let what = format!("the final read returned `{first}`, but `{newest}` is newer");
        if others.iter().any(|other| other == newest) {
            judgement.wrong(key, what);
        } else {
            judgement.lost(key, format!("{what} and was lost"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::*;

    fn two() -> [Vec<crate::history::Event>; 2] {
        let v = named("b@10.0", write(0, "overwrite/a", "v", 0, 9));
        [v, named("a@9.5", write(1, "overwrite/a", "w", 0, 9))]
    }

    fn judged(shown: &[&str]) -> Judgement {
        judge(&history(two().into_iter().chain([last("overwrite/a", shown)])))
    }

    #[test]
    fn the_younger_sibling_must_be_shown() {
        let judgement = judged(&["v", "w"]);
        assert_eq!((judgement.judged, judgement.violations.len()), (1, 0));
        let violations = judged(&["w", "v"]).violations;
        assert!(violations.len() == 1 && !violations[0].lost, "{violations:?}");
    }

    #[test]
    fn the_younger_write_must_be_there_though_no_sibling_is_left() {
        assert_eq!(judged(&["v"]).violations, []);
        for shown in [&["w"][..], &[]] {
            let violations = judged(shown).violations;
            assert!(violations.len() == 1 && violations[0].lost, "{violations:?}");
        }
        let unread = judge(&history(two().into_iter().chain([unreadable("overwrite/a")])));
        assert!(unread.violations[0].lost);
        let nobodys = judged(&["x"]).violations;
        assert!(nobodys.len() == 1 && !nobodys[0].lost);
    }

    #[test]
    fn a_write_of_unknown_outcome_may_be_shown_and_hides_no_loss() {
        let x = unknown(2, "overwrite/a", "x", 10, 19);
        let with = |shown: &[&str]| {
            let events = two().into_iter().chain([x.clone(), last("overwrite/a", shown)]);
            judge(&history(events))
        };
        assert_eq!((with(&["x"]).open, with(&["x"]).violations), (1, vec![]));
        assert!(with(&["w"]).violations[0].lost && with(&[]).violations[0].lost);
    }

    #[test]
    fn what_took_a_retry_is_lost_if_the_disks_hold_only_what_is_older() {
        let older = named("a@9.0", write(0, "session/a", "3", 0, 9));
        let newer = named("a@20.0", after_attempts(2, write(1, "session/a", "4", 10, 19)));
        let with = |dots: &'static [&'static str], shown: &[&str]| {
            let disks = copies("session/a", [("h", dots), ("h", dots), ("h", dots)]);
            judge(&history([older.clone(), newer.clone(), disks, last("session/a", shown)]))
        };
        assert!(with(&["a@9.0"], &["3"]).violations[0].lost);
        assert_eq!(with(&["a@20.0"], &["4"]).violations, []);
        assert_eq!(
            with(&["b@30.0"], &["4"]).violations,
            [],
            "an attempt that was given up came late"
        );
    }

    #[test]
    fn a_retry_that_was_already_replaced_need_not_be_stored() {
        let retry = named("a@30.0", retried(write(0, "cart/a", "x", 10, 39)));
        let with = |from, to| {
            let other = named("b@20.0", write(1, "cart/a", "y", from, to));
            let disk: (&str, &[&str]) = ("h", &["b@20.0"]);
            let disks = copies("cart/a", [disk, disk, disk]);
            judge(&history([retry.clone(), other, disks, last("cart/a", &["y"])])).violations
        };
        assert_eq!(with(20, 29), []);
        assert!(with(0, 9)[0].lost, "a write that ended earlier cannot have replaced it");
    }

    #[test]
    fn an_overwritten_value_must_not_survive_as_a_sibling() {
        let first = checked(named("a@1.0", write(0, "overwrite/a", "v", 0, 9)));
        let second = |from| named("b@2.0", write(1, "overwrite/a", "w", from, 19));
        let with =
            |second| judge(&history([first.clone(), second, last("overwrite/a", &["w", "v"])]));
        assert_eq!(with(checked(second(10))).violations.len(), 1);
        assert_eq!(with(checked(second(5))).violations, [], "they were concurrent");
        let sloppy = with(unchecked(second(10)));
        assert_eq!((sloppy.violations.len(), sloppy.excused.len()), (0, 1));
    }

    #[test]
    fn time_comes_before_the_counter_and_the_counter_before_the_actor() {
        assert!(parts("a@10.0") > parts("b@9.7") && parts("a@9.10") > parts("b@9.9"));
        assert_eq!(parts("nonsense"), None);
    }
}
