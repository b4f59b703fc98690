//! The end of the demo: what happened, the figures, the verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::harness::cluster::Plan;
use crate::harness::demo::counters::Count;
use crate::harness::demo::plain::Tally;
use crate::harness::demo::report::{Outage, Outcome, PHASES, Report};
use crate::harness::demo::verify::testimony;
use crate::harness::load::Measured;
use crate::support::term;

/// Lost keys that are shown one by one; all are counted.
const SHOWN_MAX: usize = 5;

/// Prints it. Asks the nodes once more about keys that were lost.
///
/// # Errors
/// If standard output is closed.
pub async fn print(report: &Report, plan: &Plan, addresses: &[String]) -> std::io::Result<()> {
    let verdict = &report.verdict;
    term::line("")?;
    term::line(figures(report, plan))?;
    term::line("")?;
    term::line(happened(&report.outage, report.alone))?;
    term::line("")?;
    term::line(conclusion(report, plan))?;
    let groups = [("lost", &verdict.lost), ("never written", &verdict.phantom)];
    for (what, keys) in groups {
        for (key, nodes) in keys.iter().take(SHOWN_MAX) {
            term::line(format_args!("  {what}: {}", describe(report, key, nodes)))?;
            for said in testimony(key, &report.histories, addresses).await {
                term::line(format_args!("      now {said}"))?;
            }
        }
        if keys.len() > SHOWN_MAX {
            term::line(format_args!("  … and {} more keys", keys.len() - SHOWN_MAX))?;
        }
    }
    let Tally { lost, revived, stale, .. } = &report.plain;
    let Count { wrong, unread, .. } = &report.count;
    for (what, keys) in [
        ("lost", lost),
        ("revived", revived),
        ("stale", stale),
        ("wrong", wrong),
        ("unread", unread),
    ] {
        for (key, history) in keys.iter().take(SHOWN_MAX) {
            term::line(format_args!("  {what}: {key}: {history}"))?;
        }
        if keys.len() > SHOWN_MAX {
            term::line(format_args!("  … and {} more keys", keys.len() - SHOWN_MAX))?;
        }
    }
    Ok(())
}

fn figures(report: &Report, plan: &Plan) -> String {
    let offered = match report.rate {
        0 => "no rate limit".to_owned(),
        rate => format!("{} requests/s offered", term::grouped(rate.into())),
    };
    format!(
        "{} nodes, N = {}, R = W = {}, durability {}, {offered}, one machine\n{}",
        plan.nodes,
        plan.replicas(),
        plan.replicas() / 2 + 1,
        plan.durability.as_str(),
        phases(&report.phases),
    )
}

fn phases(phases: &[Measured]) -> String {
    let mut table = term::table(&[
        "",
        "TIME",
        "REQUESTS/S",
        "FAILED",
        "GET P50 / P99 / P99.9",
        "SET P50 / P99 / P99.9",
    ]);
    for (name, phase) in PHASES.into_iter().zip(phases) {
        table.add_row([
            name.to_owned(),
            term::span(phase.span),
            format!("{:.0}", phase.rate()),
            term::grouped(phase.errors),
            phase.reads.cell(),
            phase.writes.cell(),
        ]);
    }
    table.to_string()
}

/// The faults and their effects. `alone` counts the keys written during the outage: first those that the restarted node
/// returns correctly at consistency ONE, then all.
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
fn conclusion(report: &Report, plan: &Plan) -> String {
    let head = match report.outcome() {
        Outcome::NothingLost => "VERDICT: no acknowledged write was lost",
        Outcome::NotProven => "VERDICT: not proven, some keys could not be read",
        Outcome::Failed => "VERDICT: FAILED",
    };
    format!(
        "{head}\n\n{}\n\n{}\n\n{}\n\nTo repeat this run: coterie demo --nodes {} --seed {}",
        section("Mixed load (new keys, and overwrites with a context)", &mixed_rows(report)),
        section(
            "Plain writes (set, overwrite, TTL and delete, without a context)",
            &plain_rows(&report.plain)
        ),
        section("Registers (concurrent increments of shared counters)", &count_rows(&report.count)),
        plan.nodes,
        report.seed,
    )
}

fn mixed_rows(report: &Report) -> Vec<(&'static str, String)> {
    let verdict = &report.verdict;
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
        "{} to {} ({} retried)",
        term::count(plain.acknowledged, "write"),
        term::count(plain.keys, "key"),
        term::grouped(plain.retried),
    );
    let mut rows = vec![
        ("acknowledged", acknowledged),
        ("lost", format!("{} ({})", keys(&plain.lost), term::count(plain.reads, "read"))),
        ("revived", format!("{} had a value after a delete or an expiry", keys(&plain.revived))),
        ("stale", format!("{} had an overwritten value", keys(&plain.stale))),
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

fn count_rows(count: &Count) -> Vec<(&'static str, String)> {
    let counters = |number: usize| term::count(number as u64, "counter");
    let judgement = match (count.wrong.len(), count.unread.len()) {
        (0, 0) => "exact".to_owned(),
        (0, unread) => format!("not proven: {} could not be checked", counters(unread)),
        (wrong, _) => format!("WRONG in {}", counters(wrong)),
    };
    let (increments, unknown) =
        (term::count(count.increments, "increment"), term::count(count.unknown, "write"));
    vec![
        ("counted", format!("{increments} of {}", counters(count.counters))),
        ("total", format!("{} ({judgement})", term::grouped(count.total))),
        ("unknown", format!("{unknown} with an unknown outcome, retried without counting twice")),
    ]
}

fn keys<K, V>(keys: &BTreeMap<K, V>) -> String {
    term::count(keys.len() as u64, "key")
}

/// A title, and an indented line for each label and its text.
fn section(title: &str, rows: &[(&str, String)]) -> String {
    let rows = rows.iter().map(|(label, text)| format!("  {label:<14}{text}"));
    [title.to_owned()].into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn describe(report: &Report, key: &[u8], nodes: &[usize]) -> String {
    let name = String::from_utf8_lossy(key);
    let nodes: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
    let last = report.histories.get(key).and_then(|history| {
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
    use crate::harness::cluster::Durability;
    use crate::harness::verdict::WriteVerdict;

    fn plan() -> Plan {
        Plan::new(5, "dir".into(), 7400, Durability::Fsync).unwrap()
    }

    fn text(verdict: WriteVerdict) -> String {
        conclusion(&Report { verdict, seed: 7, ..Report::default() }, &plan())
    }

    #[test]
    fn the_table_has_a_row_a_phase() {
        let text = phases(&[Measured::example(1, &[2]), Measured::default(), Measured::default()]);
        assert_eq!(text.lines().count(), 4, "{text}");
        assert!(text.contains("2.0 ms"), "{text}");
    }

    #[test]
    fn the_first_line_says_whether_anything_was_lost() {
        assert!(
            text(WriteVerdict::default()).starts_with("VERDICT: no acknowledged write was lost")
        );
        let key = || BTreeMap::from([(b"k".to_vec(), vec![1])]);
        let lost = WriteVerdict { lost: key(), ..WriteVerdict::default() };
        assert!(text(lost).starts_with("VERDICT: FAILED"));
        let unread = text(WriteVerdict { unread: key(), ..WriteVerdict::default() });
        assert!(unread.starts_with("VERDICT: not proven"));
        assert!(unread.contains("1 key could not be read"));
    }

    #[test]
    fn plain_writes_count_in_the_verdict() {
        let key = || BTreeMap::from([("k".to_owned(), String::new())]);
        let of = |plain| conclusion(&Report { plain, ..Report::default() }, &plan());
        for plain in [
            Tally { lost: key(), ..Tally::default() },
            Tally { revived: key(), ..Tally::default() },
            Tally { stale: key(), ..Tally::default() },
        ] {
            assert!(of(plain).starts_with("VERDICT: FAILED"));
        }
        assert!(of(Tally { unread: key(), ..Tally::default() }).starts_with("VERDICT: not proven"));
    }

    #[test]
    fn a_wrong_counter_fails_the_demo() {
        let key = || BTreeMap::from([("k".to_owned(), String::new())]);
        let of = |count| conclusion(&Report { count, ..Report::default() }, &plan());
        let wrong = of(Count { wrong: key(), ..Count::default() });
        assert!(wrong.starts_with("VERDICT: FAILED") && wrong.contains("WRONG in 1 counter"));
        assert!(of(Count { unread: key(), ..Count::default() }).starts_with("VERDICT: not proven"));
        assert!(of(Count { total: 1234, ..Count::default() }).contains("1,234 (exact)"));
    }

    #[test]
    fn programs_are_told_the_same_verdict() {
        let report = Report { phases: vec![Measured::default(); 3], ..Report::default() };
        let document = crate::diagnosis::demo::document::Document::of(&report, &plan());
        let document = serde_json::to_value(document).unwrap();
        assert_eq!(document["verdict"], "nothing lost");
        assert_eq!(document["phases"][1]["name"], "during");
        assert_eq!(document["phases"][1]["get"], serde_json::Value::Null);
    }

    #[test]
    fn the_seed_is_given_to_repeat_the_run() {
        assert!(text(WriteVerdict::default()).contains("--seed 7"));
    }
}
