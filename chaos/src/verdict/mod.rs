//! The verdict over a run, from its history alone.

mod comparison;
mod modes;

use std::collections::BTreeSet;

use serde::Serialize;

use self::comparison::Comparison;
pub use self::modes::Mode;
use crate::checkers::{Availability, Judgement, availability, judge};
use crate::history::backups::Backups;
use crate::history::carts::Outcome;
use crate::history::{History, Phase, Repairs};

/// Why nothing can be told.
const BROKEN_OFF: &str = "the run was interrupted";

/// How a run ended; the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Every promise was kept.
    Pass = 0,
    /// One was broken.
    Fail = 1,
    /// The run tells nothing: a fault had no effect, or the run was broken off.
    Invalid = 3,
}

/// Everything that is told of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Judged {
    /// The verdict.
    pub verdict: Verdict,
    /// What each checker has found.
    #[serde(rename = "invariants")]
    pub judgements: Vec<Judgement>,
    /// Why the run tells nothing.
    pub invalid: Vec<String>,
    /// Kinds of faults that were to strike, and for which there was no time: of those it tells nothing.
    #[serde(rename = "never_injected")]
    pub never_struck: Vec<String>,
    /// What the scenario asks for, but the run did not test.
    pub warnings: Vec<String>,
    /// How requests fared while a quorum lived.
    pub availability: Availability,
    /// Writes by what became of them.
    pub writes: Writes,
    /// The default and the sloppy requests for ordinary keys, if the run had such.
    pub modes: Vec<Mode>,
    /// What hinted handoff and read repair did.
    pub repairs: Option<Repairs>,
    /// Coterie beside Valkey, if the scenario compares them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
}

/// Writes by what became of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Writes {
    /// Acknowledged.
    pub acknowledged: usize,
    /// Keys of which an acknowledged write is gone.
    pub lost: usize,
    /// Nobody knows whether they took place.
    pub unknown: usize,
    /// Certainly without effect.
    pub failed: usize,
    /// Acknowledged for an ordinary key, and superseded by a later one.
    pub superseded: usize,
}

impl Judged {
    /// Judges a history.
    pub fn of(history: &History) -> Self {
        let mut judgements = judge(history);
        let mut invalid = invalid(history);
        if history.settled.is_some() {
            invalid.extend(untested(history, &judgements));
            invalid.extend(judgements.iter().flat_map(|it| it.inconclusive.clone()));
        } else {
            // Nothing was read back: that nothing is there means nothing.
            for judgement in &mut judgements {
                judgement.violations.clear();
                judgement.excused.clear();
                judgement.figures.clear();
                (judgement.judged, judgement.note) = (0, BROKEN_OFF.to_owned());
            }
        }
        let broken = judgements.iter().any(|judgement| !judgement.violations.is_empty());
        // A loss is a loss, whatever else went wrong with the run.
        let verdict = match (broken, invalid.is_empty()) {
            (true, _) => Verdict::Fail,
            (false, false) => Verdict::Invalid,
            (false, true) => Verdict::Pass,
        };
        let lost = lost_keys(&judgements);
        let (writes, modes) = (writes(history, &lost), Mode::all(history, &lost));
        let struck: BTreeSet<&String> = history.faults.iter().map(|event| &event.kind).collect();
        let never_struck = history.header.nemeses.iter().filter(|kind| !struck.contains(kind));
        let never_struck: Vec<String> = never_struck.cloned().collect();
        let warnings = warnings(history, &never_struck, &judgements);
        Self {
            verdict,
            judgements,
            invalid,
            warnings,
            never_struck,
            availability: availability(history),
            writes,
            modes,
            repairs: history.repairs,
            comparison: Comparison::of(history),
        }
    }

    /// How many anomalies the checkers excused.
    pub fn excused(&self) -> usize {
        self.judgements.iter().flat_map(|judgement| judgement.excused.values()).sum()
    }

    /// The verdict in a sentence.
    pub fn sentence(&self) -> &'static str {
        let lost = self.writes.lost > 0;
        match self.verdict {
            Verdict::Pass => "no acknowledged write was lost, and every invariant held",
            Verdict::Fail if lost => "acknowledged writes were lost",
            Verdict::Fail => "an invariant was violated",
            Verdict::Invalid => "the run is inconclusive",
        }
    }
}

impl Verdict {
    /// In capitals.
    pub fn word(self) -> &'static str {
        match self {
            Self::Pass => "PASS",
            Self::Fail => "FAIL",
            Self::Invalid => "INVALID",
        }
    }
}

fn invalid(history: &History) -> Vec<String> {
    let mut why = Vec::new();
    for event in &history.faults {
        if let Some(unseen) = event.unseen.as_ref().filter(|_| event.phase == Phase::Held) {
            why.push(format!("{} had no confirmed effect: {unseen}", event.kind));
        }
        if let Some(unseen) = event.unseen.as_ref().filter(|_| event.phase == Phase::End) {
            why.push(format!("recovery from {} was not confirmed: {unseen}", event.kind));
        }
    }
    if history.faults.is_empty() && !history.header.nemeses.is_empty() {
        why.push("the run was too short for any fault".to_owned());
    }
    why.extend(history.settled.iter().filter_map(|settled| settled.unknown.clone()));
    if history.settled.is_none() {
        why.push(BROKEN_OFF.to_owned());
    }
    if !history.ops.iter().any(|op| op.writes() && op.answer().is_some()) {
        why.push("no write was acknowledged".to_owned());
    }
    why
}

fn warnings(history: &History, never_struck: &[String], judgements: &[Judgement]) -> Vec<String> {
    let mut warnings = Vec::new();
    for Judgement { id, warnings: own, .. } in judgements {
        warnings.extend(own.iter().map(|warning| format!("{id}: {warning}")));
    }
    if !never_struck.is_empty() {
        warnings.push(format!("these faults were never injected: {}", never_struck.join(", ")));
    }
    if history.header.lacks_redis_port {
        warnings.push("Redis keys were not checked: the nodes have no Redis port".to_owned());
    }
    if history.header.backups == Backups::Unsupported {
        warnings.push("backups were not checked: they need three local or netns nodes".to_owned());
    }
    warnings
}

/// The promises that clients were to put to the test, and have not.
fn untested(history: &History, judgements: &[Judgement]) -> Vec<String> {
    let mut why = Vec::new();
    for judgement in judgements.iter().filter(|judgement| judgement.judged == 0) {
        if let Some(kind) =
            judgement.workload.filter(|kind| history.header.workloads.contains(kind))
        {
            let (id, name) = (judgement.id, kind.name());
            why.push(format!("{id} checked nothing, although the `{name}` workload ran"));
        } else if judgement.id == "B1" {
            why.push("B1 checked nothing, although the scenario has a backup".to_owned());
        }
    }
    why
}

fn lost_keys(judgements: &[Judgement]) -> BTreeSet<&str> {
    judgements
        .iter()
        .flat_map(|judgement| &judgement.violations)
        .filter(|violation| violation.lost)
        .map(|violation| violation.key.as_str())
        .collect()
}

fn writes(history: &History, lost: &BTreeSet<&str>) -> Writes {
    let mut writes = Writes { lost: lost.len(), ..Writes::default() };
    for op in history.ops.iter().filter(|op| op.writes()) {
        if op.answer().is_none() {
            writes.unknown += usize::from(op.is_unknown());
            writes.failed += usize::from(!op.is_unknown());
            continue;
        }
        writes.acknowledged += 1;
        let key = op.invoke.key.as_str();
        let shown = history.final_values(key).unwrap_or_default();
        let is_there = op.invoke.value.as_ref().is_none_or(|value| shown.contains(value));
        writes.superseded += usize::from(!is_there && !lost.contains(key));
    }
    for op in history.registers.iter().filter(|op| op.is_write()) {
        writes.acknowledged += usize::from(op.has_changed());
        writes.unknown += usize::from(op.is_unknown());
        writes.failed += usize::from(op.answer().is_none() && !op.is_unknown());
    }
    let edits = history.edits.iter().map(|edit| &edit.call);
    let transfers = history.transfers.transfers.iter().map(|transfer| &transfer.call);
    for call in edits.chain(history.ranges.writes()).chain(transfers) {
        match call.outcome {
            Outcome::Ok => writes.acknowledged += 1,
            Outcome::Unknown => writes.unknown += 1,
            Outcome::Failed => writes.failed += 1,
        }
    }
    writes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::*;
    use crate::history::{Event, Settled};
    use crate::scenario::WorkloadKind;

    fn at_rest() -> Vec<Event> {
        vec![Event::Settled(Settled::default())]
    }

    #[test]
    fn a_run_without_a_flaw_passes() {
        let ops = [write(0, "set/a", "1@set/a", 0, 9), last("set/a", &["1@set/a"])].concat();
        let killed = fault(&["n1"], 2, 5, Some("n1 ended by SIGKILL"));
        let judged = Judged::of(&history([ops, killed, at_rest()]));
        assert_eq!(judged.verdict, Verdict::Pass, "{judged:?}");
        assert_eq!(judged.writes.acknowledged, 1);
    }

    #[test]
    fn a_fault_without_effect_makes_the_run_invalid() {
        let ops = [write(0, "set/a", "1@set/a", 0, 9), last("set/a", &["1@set/a"])].concat();
        let judged = Judged::of(&history([ops, fault(&["n1"], 2, 5, None), at_rest()]));
        assert_eq!(judged.verdict, Verdict::Invalid);
        assert!(judged.invalid[0].contains("kill had no confirmed effect"), "{judged:?}");
    }

    #[test]
    fn a_promise_that_was_to_be_tested_and_was_not_makes_the_run_invalid() {
        let ops = [write(0, "set/a", "1@set/a", 0, 9), last("set/a", &["1@set/a"])].concat();
        let mut history = history([ops, at_rest()]);
        history.header.workloads = [WorkloadKind::Set].into();
        assert_eq!(Judged::of(&history).verdict, Verdict::Pass);
        history.header.workloads.insert(WorkloadKind::Cart);
        let judged = Judged::of(&history);
        assert_eq!(judged.verdict, Verdict::Invalid);
        assert_eq!(judged.invalid, ["C2 checked nothing, although the `cart` workload ran"]);
    }

    #[test]
    fn kinds_of_faults_for_which_there_was_no_time_are_named() {
        let ops = [write(0, "set/a", "1@set/a", 0, 9), last("set/a", &["1@set/a"])].concat();
        let mut history = history([ops, fault(&["n1"], 2, 5, Some("seen")), at_rest()]);
        history.header.nemeses = ["kill", "wipe"].map(str::to_owned).into();
        assert_eq!(Judged::of(&history).never_struck, ["wipe"]);
        history.header.lacks_redis_port = true;
        let [faults, redis] = &Judged::of(&history).warnings[..] else {
            panic!("not two warnings")
        };
        assert!(faults.ends_with(": wipe") && redis.starts_with("Redis keys were not checked"));
    }

    #[test]
    fn a_loss_fails_an_invalid_run_all_the_same() {
        let ops = [write(0, "set/a", "1@set/a", 0, 9), last("set/a", &[])].concat();
        let judged = Judged::of(&history([ops, fault(&["n1"], 2, 5, None), at_rest()]));
        assert_eq!((judged.verdict, judged.writes.lost), (Verdict::Fail, 1));
    }

    #[test]
    fn a_run_that_was_broken_off_or_wrote_nothing_is_invalid() {
        let ops = write(0, "set/a", "1@set/a", 0, 9);
        let judged = Judged::of(&history([ops]));
        assert_eq!((judged.verdict, judged.writes.lost), (Verdict::Invalid, 0));
        assert_eq!(Judged::of(&history([at_rest()])).verdict, Verdict::Invalid);
    }

    #[test]
    fn an_overwritten_value_is_superseded_and_not_lost() {
        let ops = [
            write(0, "register/a", "v", 0, 9),
            write(1, "register/a", "w", 10, 19),
            unknown(2, "register/a", "x", 20, 29),
            last("register/a", &["w"]),
            at_rest(),
        ];
        let writes = Judged::of(&history(ops)).writes;
        let counts = (writes.acknowledged, writes.superseded, writes.lost, writes.unknown);
        assert_eq!(counts, (2, 1, 0, 1));
    }
}
