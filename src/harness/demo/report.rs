//! The end of the demo: what happened, the figures, the verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use super::load::Log;
use super::measure::{self, PHASES};
use super::plain::Tally;
use super::verdict::Verdict;
use super::verify::testimony;
use crate::cli::cluster::Plan;
use crate::cli::term;

/// Lost keys that are shown one by one; all are counted.
const SHOWN_MAX: usize = 5;

/// What the death of the node did.
#[derive(Debug, Default)]
pub struct Outage {
    /// Which node was paused before the kill.
    pub paused: usize,
    /// For how long.
    pub paused_for: Duration,
    /// Which node was killed.
    pub victim: usize,
    /// When, in milliseconds since the load began.
    pub from_ms: u32,
    /// When it was ready again.
    pub to_ms: u32,
    /// When the last of the others could not reach it any more.
    pub noticed: Option<Duration>,
    /// When the last of the others held it for dead in gossip.
    pub dead: Option<Duration>,
    /// Hints written or grown while it was down.
    pub hints_written: u64,
    /// Distinct hints held when it came back.
    pub hints_held: u64,
    /// Hints delivered to it.
    pub hints_replayed: u64,
    /// Hints that the other nodes had already replayed when it restarted.
    pub replayed_before: u64,
    /// From its start to its readiness.
    pub back_after: Duration,
    /// From its readiness to the last hint.
    pub handoff: Duration,
    /// Records sent by read repair in the whole run.
    pub repaired: u64,
}

/// All that is reported.
pub struct Report<'a> {
    /// Of the load.
    pub log: &'a Log,
    /// Of the reads.
    pub verdict: &'a Verdict,
    /// The result of the plain-write workload.
    pub plain: &'a Tally,
    /// Of the kill.
    pub outage: &'a Outage,
    /// How long the phases lasted.
    pub spans: &'a [Duration; PHASES],
    /// Of the keys written during the outage, those that the victim shows by itself, and all.
    pub alone: (u64, u64),
    /// What was started.
    pub plan: &'a Plan,
    /// Requests a second that were offered; 0: no limit.
    pub rate: u32,
    /// The choices.
    pub seed: u64,
}

/// Prints it. Asks the nodes once more about keys that were lost.
///
/// # Errors
/// If standard output is closed.
pub async fn print(report: &Report<'_>, addresses: &[String]) -> std::io::Result<()> {
    let verdict = report.verdict;
    term::line("")?;
    term::line(figures(report))?;
    term::line("")?;
    term::line(happened(report.outage, report.alone))?;
    term::line("")?;
    term::line(conclusion(report))?;
    let groups = [("lost", &verdict.lost), ("never written", &verdict.phantom)];
    for (what, keys) in groups {
        for (key, nodes) in keys.iter().take(SHOWN_MAX) {
            term::line(format_args!("  {what}: {}", describe(report, key, nodes)))?;
            for said in testimony(key, &report.log.histories, addresses).await {
                term::line(format_args!("      now {said}"))?;
            }
        }
        if keys.len() > SHOWN_MAX {
            term::line(format_args!("  … and {} more keys", keys.len() - SHOWN_MAX))?;
        }
    }
    let Tally { lost, revived, stale, excused, .. } = report.plain;
    for (what, keys) in
        [("lost", lost), ("revived", revived), ("stale", stale), ("excused", excused)]
    {
        for (key, history) in keys.iter().take(SHOWN_MAX) {
            term::line(format_args!("  {what}: {key}: {history}"))?;
        }
        if keys.len() > SHOWN_MAX {
            term::line(format_args!("  … and {} more keys", keys.len() - SHOWN_MAX))?;
        }
    }
    Ok(())
}

/// What the reads have proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every acknowledged write is there.
    NothingLost,
    /// Some keys could not be read.
    NotProven,
    /// Something is lost, or was never written.
    Failed,
}

impl Outcome {
    /// For programs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NothingLost => "nothing lost",
            Self::NotProven => "not proven",
            Self::Failed => "failed",
        }
    }
}

impl Report<'_> {
    /// What the reads have proven.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        if self.plain.has_violations() {
            Outcome::Failed
        } else if self.verdict.is_clean() && self.plain.unread.is_empty() {
            Outcome::NothingLost
        } else if self.verdict.lost.is_empty() && self.verdict.phantom.is_empty() {
            Outcome::NotProven
        } else {
            Outcome::Failed
        }
    }

    /// Requests that failed after all of the client's attempts.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.log.measures.iter().map(|measure| measure.failed).sum()
    }
}

fn figures(report: &Report<'_>) -> String {
    let offered = match report.rate {
        0 => "no rate limit".to_owned(),
        rate => format!("{} requests/s offered", term::grouped(rate.into())),
    };
    format!(
        "{} nodes, N = {}, R = W = {}, durability {}, {offered}, one machine\n{}",
        report.plan.nodes,
        report.plan.replicas(),
        report.plan.replicas() / 2 + 1,
        report.plan.durability.as_str(),
        measure::render(&report.log.measures, report.spans),
    )
}

fn happened(outage: &Outage, alone: (u64, u64)) -> String {
    let after = |span: Option<Duration>| match span {
        Some(span) => format!("after {}", term::span(span)),
        None => "not before the restart".to_owned(),
    };
    let Outage { paused, victim, .. } = outage;
    let rows = [
        ("unreachable", format!("from all other nodes: {}", after(outage.noticed))),
        ("marked down", format!("by all other nodes: {}", after(outage.dead))),
        (
            "hints",
            format!(
                "{} stored, from {}",
                term::grouped(outage.hints_held),
                term::count(outage.hints_written, "write")
            ),
        ),
        ("restart", format!("ready after {}", term::span(outage.back_after))),
        ("handoff", format!("complete after another {}", term::span(outage.handoff))),
        ("read repair", term::count(outage.repaired, "record")),
        (
            "caught up",
            format!(
                "{} of {} written during the outage are correct at ONE through node-{victim}",
                term::grouped(alone.0),
                term::count(alone.1, "key"),
            ),
        ),
    ];
    let pause = term::span(outage.paused_for);
    section(
        &format!("Faults: node-{paused} was paused for {pause}, then node-{victim} was killed"),
        &rows,
    )
}

/// The verdict in words.
fn conclusion(report: &Report<'_>) -> String {
    let head = match report.outcome() {
        Outcome::NothingLost => "VERDICT: no acknowledged write was lost",
        Outcome::NotProven => "VERDICT: not proven, some keys could not be read",
        Outcome::Failed => "VERDICT: FAILED",
    };
    format!(
        "{head}\n\n{}\n\n{}\n\nTo repeat this run: coterie demo --nodes {} --seed {}",
        section("Mixed load (new keys, and overwrites with a context)", &mixed_rows(report)),
        section(
            "Plain writes (set, overwrite, TTL and delete, without a context)",
            &plain_rows(report.plain)
        ),
        report.plan.nodes,
        report.seed,
    )
}

fn mixed_rows(report: &Report<'_>) -> Vec<(&'static str, String)> {
    let verdict = report.verdict;
    let writes = |count| term::count(count, "write");
    let (superseded, seen) =
        (term::grouped(verdict.superseded), term::grouped(verdict.unknown_seen));
    let (all_keys, reads) = (term::count(verdict.keys, "key"), term::count(verdict.reads, "read"));
    let mut rows = vec![
        (
            "acknowledged",
            format!(
                "{} to {all_keys} ({superseded} later overwritten)",
                writes(verdict.acknowledged)
            ),
        ),
        ("lost", format!("{} ({reads}: every key through every node)", keys(&verdict.lost))),
        (
            "unknown",
            format!("{} with an unknown outcome ({seen} applied)", writes(verdict.unknown)),
        ),
        ("failed", format!("{}, after retries", term::count(report.failed(), "request"))),
    ];
    if verdict.refused > 0 {
        rows.push(("rejected", format!("{}, not applied", writes(verdict.refused))));
    }
    if !verdict.phantom.is_empty() {
        rows.push((
            "phantom",
            format!("{} with a value that was never written", keys(&verdict.phantom)),
        ));
    }
    if !verdict.unread.is_empty() {
        rows.push((
            "unread",
            format!("{} could not be read through every node", keys(&verdict.unread)),
        ));
    }
    rows
}

fn plain_rows(plain: &Tally) -> Vec<(&'static str, String)> {
    let acknowledged = format!(
        "{} to {} ({} retried, {} unchecked)",
        term::count(plain.acknowledged, "write"),
        term::count(plain.keys, "key"),
        term::grouped(plain.retried),
        term::grouped(plain.unchecked),
    );
    let mut rows = vec![
        ("acknowledged", acknowledged),
        ("lost", format!("{} ({})", keys(&plain.lost), term::count(plain.reads, "read"))),
        ("revived", format!("{} had a value after a delete or an expiry", keys(&plain.revived))),
        ("stale", format!("{} had an overwritten value", keys(&plain.stale))),
        (
            "excused",
            format!("{} had a wrong result after an unchecked write", keys(&plain.excused)),
        ),
    ];
    if plain.unknown > 0 {
        rows.push((
            "unknown",
            format!("{} with an unknown outcome", term::count(plain.unknown, "write")),
        ));
    }
    if !plain.unread.is_empty() {
        rows.push(("unread", format!("{} could not be read", keys(&plain.unread))));
    }
    rows
}

fn keys<K, V>(keys: &BTreeMap<K, V>) -> String {
    term::count(keys.len() as u64, "key")
}

/// A title, and an indented line for each label and its text.
fn section(title: &str, rows: &[(&str, String)]) -> String {
    let rows = rows.iter().map(|(label, text)| format!("  {label:<14}{text}"));
    [title.to_owned()].into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn describe(report: &Report<'_>, key: &[u8], nodes: &[usize]) -> String {
    let name = String::from_utf8_lossy(key);
    let nodes: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
    let last = report.log.histories.get(key).and_then(|history| {
        let at = history.last_acknowledged()?;
        let attempt = &history.attempts()[at];
        Some(format!(
            "last acknowledged write: #{at}, {} ms into the load, dot {}",
            attempt.at_ms, attempt.dot
        ))
    });
    let last = last.unwrap_or_else(|| "never acknowledged".to_owned());
    format!("{name} ({last}), read through {}", nodes.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::cluster::Durability;
    use std::path::PathBuf;

    fn text(verdict: &Verdict) -> String {
        text_with(verdict, &Tally::default())
    }

    fn text_with(verdict: &Verdict, plain: &Tally) -> String {
        let plan = Plan::new(5, PathBuf::new(), 7400, Durability::Fsync).unwrap();
        let report = Report {
            log: &Log::default(),
            verdict,
            plain,
            outage: &Outage::default(),
            spans: &[Duration::from_secs(1); PHASES],
            alone: (0, 0),
            plan: &plan,
            rate: 0,
            seed: 7,
        };
        conclusion(&report)
    }

    #[test]
    fn the_first_line_says_whether_anything_was_lost() {
        assert!(text(&Verdict::default()).starts_with("VERDICT: no acknowledged write was lost"));
        let key = || BTreeMap::from([(b"k".to_vec(), vec![1])]);
        let lost = Verdict { lost: key(), ..Verdict::default() };
        assert!(text(&lost).starts_with("VERDICT: FAILED"));
        let unread = Verdict { unread: key(), ..Verdict::default() };
        assert!(text(&unread).starts_with("VERDICT: not proven"));
        assert!(text(&unread).contains("1 key could not be read"));
    }

    #[test]
    fn plain_writes_count_in_the_verdict_and_excused_keys_are_reported() {
        let key = || BTreeMap::from([("k".to_owned(), String::new())]);
        let of = |plain| text_with(&Verdict::default(), &plain);
        for plain in [
            Tally { lost: key(), ..Tally::default() },
            Tally { revived: key(), ..Tally::default() },
            Tally { stale: key(), ..Tally::default() },
        ] {
            assert!(of(plain).starts_with("VERDICT: FAILED"));
        }
        assert!(of(Tally { unread: key(), ..Tally::default() }).starts_with("VERDICT: not proven"));
        let excused = of(Tally { excused: key(), ..Tally::default() });
        assert!(excused.starts_with("VERDICT: no acknowledged write was lost"));
        assert!(excused.contains("excused       1 key"), "{excused}");
    }

    #[test]
    fn programs_are_told_the_same_verdict() {
        let (log, outage, verdict) = Default::default();
        let plan = Plan::new(5, PathBuf::new(), 7400, Durability::Fsync).unwrap();
        let spans = [Duration::from_secs(1); PHASES];
        let report = Report {
            log: &log,
            verdict: &verdict,
            plain: &Tally::default(),
            outage: &outage,
            spans: &spans,
            alone: (0, 0),
            plan: &plan,
            rate: 0,
            seed: 7,
        };
        let document = serde_json::to_value(super::super::document::Document::of(&report)).unwrap();
        assert_eq!(document["verdict"], "nothing lost");
        assert_eq!(document["phases"][1]["name"], "during");
        assert_eq!(document["phases"][1]["get"], serde_json::Value::Null);
    }

    #[test]
    fn the_seed_is_given_to_repeat_the_run() {
        assert!(text(&Verdict::default()).contains("--seed 7"));
    }
}
