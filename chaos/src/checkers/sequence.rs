//! C9: an ordinary client. Each key is written strictly in sequence, so the oracle is a plain map:
//! the last acknowledged write decides what the key holds. The checker never looks at dots or at
//! the replicas' disks.

use std::collections::BTreeMap;

use super::guarantee::{self, Excuse};
use super::judgement::Judgement;
use crate::history::{History, Op};
use crate::scenario::WorkloadKind;

/// How the final state of a key differs from the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Anomaly {
    /// The expected value is gone.
    Lost,
    /// A key that was deleted, or whose value expired, has a value.
    Revived,
    /// A read returns an overwritten value.
    Stale,
    /// An overwritten value survives as a sibling, and could surface later.
    Hidden,
}

/// The writes of one key, in order, and the last one that was acknowledged.
struct Key<'a> {
    history: &'a History,
    writes: &'a [&'a Op],
    last: &'a Op,
}

/// Compares the final read of every key with the map.
pub fn judge(history: &History) -> Judgement {
    let promise = "a key that is written in sequence ends as its last acknowledged write left it";
    let mut judgement = Judgement::of(WorkloadKind::Sequence, "C9", promise);
    let mut keys: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in history.of(WorkloadKind::Sequence).filter(|op| op.writes()) {
        keys.entry(&op.invoke.key).or_default().push(op);
    }
    let mut found = Vec::new();
    for (name, writes) in &keys {
        let Some(last) = writes.iter().rfind(|op| op.answer().is_some()) else {
            judgement.open += 1;
            continue;
        };
        judgement.judged += 1;
        let Some(values) = history.final_values(name) else {
            found.push(Anomaly::Lost);
            judgement.lost(name, "the final read failed");
            continue;
        };
        let key = Key { history, writes, last };
        let Some((anomaly, excuse)) = key.compare(values) else { continue };
        if let Some(excuse) = excuse {
            judgement.excuse(excuse);
            continue;
        }
        found.push(anomaly);
        let steps: Vec<String> = writes.iter().map(|op| describe(op)).collect();
        let what = format!("{}: read {values:?} after {}", anomaly.label(), steps.join(", "));
        if anomaly == Anomaly::Lost {
            judgement.lost(name, what);
        } else {
            judgement.wrong(name, what);
        }
    }
    if !keys.is_empty() {
        let count = |anomaly| found.iter().filter(|one| **one == anomaly).count();
        let answers = keys.values().flatten().filter_map(|op| op.answer());
        judgement.note = format!(
            "{} lost writes, {} revived keys, {} stale values, {} hidden siblings; \
             {} acknowledged writes, {} retried, {} unchecked",
            count(Anomaly::Lost),
            count(Anomaly::Revived),
            count(Anomaly::Stale),
            count(Anomaly::Hidden),
            answers.clone().count(),
            answers.clone().filter(|answer| answer.attempts > 1).count(),
            answers.filter(|answer| answer.unchecked == Some(true)).count(),
        );
    }
    judgement
}

impl Anomaly {
    fn label(self) -> &'static str {
        match self {
            Self::Lost => "lost write",
            Self::Revived => "revived key",
            Self::Stale => "stale value",
            Self::Hidden => "hidden sibling",
        }
    }
}

impl Key<'_> {
    /// The worst anomaly in the final `values`, preferring one that has no excuse.
    fn compare(&self, values: &[String]) -> Option<(Anomaly, Option<Excuse>)> {
        // The client stops at a write with an unknown outcome. It may or may not have taken effect.
        let unknown = self.writes.last().copied().filter(|op| op.is_unknown());
        let current = || std::iter::once(self.last).chain(unknown);
        let may_be_absent = current().any(|op| lasting_value(op).is_none());
        // A clock that was ahead sets an expiry time that may not have come yet.
        let may_outlive_ttl = guarantee::clocks_jumped(self.history);
        let is_current = |value: &String| {
            let live = |op: &Op| op.invoke.ttl_ms.is_none() || may_outlive_ttl;
            current().any(|op| op.invoke.value.as_ref() == Some(value) && live(op))
        };
        let has_current = values.iter().any(is_current);
        let mut found = Vec::new();
        if !has_current && !may_be_absent {
            // Any earlier write may have destroyed it: a delete leaves nothing to tell which.
            let excuse = self.earlier().filter_map(|op| self.excuse(op, Anomaly::Lost)).min();
            found.push((Anomaly::Lost, excuse));
        }
        for (at, value) in values.iter().enumerate().filter(|(_, value)| !is_current(value)) {
            let anomaly = match at {
                0 if lasting_value(self.last).is_none() => Anomaly::Revived,
                0 => Anomaly::Stale,
                _ => Anomaly::Hidden,
            };
            let write = self.earlier().find(|op| op.invoke.value.as_ref() == Some(value));
            found.push((anomaly, write.and_then(|write| self.excuse(write, anomaly))));
        }
        found.into_iter().min_by_key(|(_, excuse)| excuse.is_some())
    }

    /// The acknowledged writes before the last one.
    fn earlier(&self) -> impl Iterator<Item = &Op> {
        let before =
            self.writes.iter().copied().take_while(|op| op.invoke.op != self.last.invoke.op);
        before.filter(|op| op.answer().is_some())
    }

    /// Why the guarantee allows `write` to cause `anomaly`. Outside the guarantee timestamps still
    /// decide, so a write can win over a later one only through a late attempt or a wrong clock.
    fn excuse(&self, write: &Op, anomaly: Anomaly) -> Option<Excuse> {
        let excuse = guarantee::excuse(self.history, write, self.writes)?;
        let may_be_newest = guarantee::may_have_run_twice(self.history, write)
            || guarantee::clocks_jumped(self.history);
        (matches!(anomaly, Anomaly::Hidden) || may_be_newest).then_some(excuse)
    }
}

/// What a write leaves in the map once every TTL has expired.
fn lasting_value(write: &Op) -> Option<&String> {
    write.invoke.value.as_ref().filter(|_| write.invoke.ttl_ms.is_none())
}

fn describe(write: &Op) -> String {
    let what = match (&write.invoke.value, write.invoke.ttl_ms) {
        (Some(value), None) => format!("set {value}"),
        (Some(value), Some(_)) => format!("set {value} with TTL"),
        (None, _) => "delete".to_owned(),
    };
    let flags = [
        (write.is_unknown(), " (outcome unknown)"),
        (write.answer().is_none() && !write.is_unknown(), " (failed)"),
        (write.answer().is_some_and(|answer| answer.attempts > 1), " (retried)"),
        (write.answer().is_some_and(|answer| answer.unchecked == Some(true)), " (unchecked)"),
    ];
    let flags: String = flags.into_iter().filter(|(is, _)| *is).map(|(_, flag)| flag).collect();
    format!("{what} at {:.2} s{flags}", write.invoke.t_us as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Event;
    use crate::history::testing::*;

    const KEY: &str = "sequence/a";

    /// Write number `n` runs from `10 n` to `10 n + 9`.
    fn set(n: u64) -> Vec<Event> {
        checked(write(n, KEY, &format!("v{n}"), 10 * n, 10 * n + 9))
    }

    fn del(n: u64) -> Vec<Event> {
        checked(delete(n, KEY, 10 * n, 10 * n + 9))
    }

    fn outcome_of(history: &History) -> String {
        let judgement = judge(history);
        assert_eq!(judgement.judged, 1);
        let violations = judgement.violations.iter().filter_map(|one| one.what.split(':').next());
        violations.chain(judgement.excused.keys().copied()).collect()
    }

    /// The anomaly, or the excuse, or nothing.
    fn outcome(events: &[Vec<Event>], values: &[&str]) -> String {
        outcome_of(&history(events.iter().cloned().chain([last(KEY, values)])))
    }

    #[test]
    fn the_last_acknowledged_write_decides() {
        assert_eq!(outcome(&[set(1), set(2)], &["v2"]), "");
        assert_eq!(outcome(&[set(1), del(2)], &[]), "");
        assert_eq!(outcome(&[set(1), with_ttl(set(2))], &[]), "");
        assert_eq!(outcome(&[set(1), set(2)], &[]), "lost write");
        assert_eq!(outcome(&[set(1), set(2)], &["v1"]), "lost write");
        assert_eq!(outcome(&[set(1), set(2)], &["v1", "v2"]), "stale value");
        assert_eq!(outcome(&[set(1), set(2)], &["v2", "v1"]), "hidden sibling");
        assert_eq!(outcome(&[set(1), del(2)], &["v1"]), "revived key");
        assert_eq!(outcome(&[set(1), with_ttl(set(2))], &["v1"]), "revived key");
        assert_eq!(outcome(&[set(1), with_ttl(set(2))], &["v2"]), "revived key");
        assert!(judge(&history([set(1), unreadable(KEY)])).violations[0].lost);
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_take_effect_and_a_failed_one_may_not() {
        let maybe = [set(1), set(2), unknown(3, KEY, "v3", 30, 39)];
        for values in [&["v2"][..], &["v3"], &["v3", "v2"]] {
            assert_eq!(outcome(&maybe, values), "");
        }
        assert_eq!(outcome(&maybe, &[]), "lost write");
        assert_eq!(outcome(&maybe, &["v3", "v1"]), "hidden sibling");
        assert_eq!(outcome(&[set(1), failed(2, KEY, "v2", 20, 29)], &["v2", "v1"]), "stale value");
    }

    #[test]
    fn a_retry_is_safe_across_eight_writes() {
        let after = |writes: u64| {
            let later = (2..2 + writes).map(set);
            outcome(&[retried(set(1))].into_iter().chain(later).collect::<Vec<_>>(), &["v1"])
        };
        assert_eq!(after(8), "lost write");
        assert_eq!(after(9), Excuse::FarBehind.label());
        let never_retried: Vec<_> = (1..12).map(set).collect();
        assert_eq!(outcome(&never_retried, &["v11", "v1"]), "hidden sibling");
    }

    #[test]
    fn an_unchecked_write_is_still_ordered_by_its_timestamp() {
        let excused = Excuse::Unchecked.label();
        assert_eq!(outcome(&[set(1), unchecked(set(2))], &["v2", "v1"]), excused);
        assert_eq!(outcome(&[unchecked(set(1)), set(2)], &["v2", "v1"]), excused);
        assert_eq!(outcome(&[set(1), unchecked(set(2)), set(3)], &["v3", "v1"]), "hidden sibling");
        assert_eq!(outcome(&[set(1), unchecked(del(2))], &["v1"]), "revived key");
        assert_eq!(outcome(&[set(1), unchecked(set(2))], &["v1", "v2"]), "stale value");
        assert_eq!(outcome(&[retried(set(1)), unchecked(del(2))], &["v1"]), excused);
        let jump = of_kind("clock-jump", fault(&[], 0, 99, Some("seen")));
        assert_eq!(outcome(&[set(1), unchecked(del(2)), jump.clone()], &["v1"]), excused);
        assert_eq!(outcome(&[set(1), del(2), jump], &["v1"]), "revived key");
    }

    #[test]
    fn a_default_write_has_no_excuse_for_being_unchecked() {
        let writes = [set(1), reported_unchecked(set(2))];
        assert_eq!(outcome(&writes, &["v2", "v1"]), "hidden sibling");
    }

    #[test]
    fn only_a_delayed_attempt_can_start_after_tombstone_gc() {
        let during = |kind| {
            let fault = of_kind(kind, fault(&["n1"], 0, 99, Some("seen")));
            outcome(&[retried(set(1)), del(2), fault], &["v1"])
        };
        assert_eq!(during("pause"), "revived key");
        assert_eq!(during("partition"), Excuse::Collected.label());
    }

    #[test]
    fn an_upgrade_excuses_nothing() {
        let during_upgrade = |second: Vec<Event>, values: &[&str]| {
            let upgrade = of_kind("upgrade", fault(&["n1"], 0, 99, Some("seen")));
            let mut history = history([set(1), second, upgrade, last(KEY, values)]);
            history.header.nemeses = ["upgrade".to_owned()].into();
            outcome_of(&history)
        };
        assert_eq!(during_upgrade(del(2), &["v1"]), "revived key");
        assert_eq!(during_upgrade(set(2), &[]), "lost write");
    }
}
