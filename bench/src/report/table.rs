//! Shows outcomes to people.

use coterie_cli::harness::bench::row;
use coterie_cli::harness::bench::row::{Cells, time};
use coterie_cli::support::term;

use super::outcome::{Bound, Compactions, Goal, Outcome};
use crate::usage::Tables;

/// An aligned Markdown table, without the columns that no outcome fills.
pub fn render(outcomes: &[&Outcome]) -> String {
    let rows: Vec<_> = outcomes.iter().map(|outcome| cells(outcome, outcomes)).collect();
    row::table(&rows)
}

/// An outcome in one line.
pub fn sentence(outcome: &Outcome) -> String {
    let Outcome { workload, system, size, headline, errors, first_error, failure, .. } = outcome;
    let parts = [
        Some(failure.as_ref().map_or_else(|| headline.clone(), |why| format!("failed: {why}"))),
        ratio(outcome),
        compactions(outcome),
        outcome.goal.map(goal),
        first_error
            .as_ref()
            .map(|it| format!("{}, the first: {it}", term::count(*errors, "error"))),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    format!("{workload}, {size}, {system}: {}", parts.join("; "))
}

/// The heading and the text of each column.
fn cells(outcome: &Outcome, all: &[&Outcome]) -> Cells {
    let tables = outcome.tables.map_or_else(String::new, |Tables { written, compacted }| {
        format!(" ({written} tables written, {compacted} compacted)")
    });
    vec![
        ("Workload", Some(outcome.workload.clone())),
        ("Data", Some(outcome.size.to_string())),
        ("System", Some(outcome.system.clone())),
        ("Result", Some(outcome.headline.clone())),
        ("Ratio", ratio(outcome).or_else(|| ratio_to_smaller_size(outcome, all))),
        ("Goal", outcome.goal.map(goal)),
        ("p50", outcome.p50_us.map(time)),
        ("p99", outcome.p99_us.map(time)),
        ("p99.9", outcome.p999_us.map(time)),
        ("CPU each", outcome.cpu_us.map(time)),
        ("Read each", outcome.read_bytes_each.map(bytes)),
        ("Written each", outcome.written_bytes_each.map(bytes)),
        ("Errors", Some(term::grouped(outcome.errors))),
        ("Peak memory", memory(outcome, all)),
        ("Written ÷ payload", outcome.written_per_payload.map(|it| format!("{it:.1}{tables}"))),
        ("Compactions", compactions(outcome)),
    ]
}

fn bytes(bytes: u64) -> String {
    format!("{} B", term::grouped(bytes))
}

fn ratio(outcome: &Outcome) -> Option<String> {
    Some(format!("{} ÷ {}: {}", outcome.ratio_of.as_ref()?, outcome.system, outcome.ratio?.cell()))
}

fn goal(Goal { bound, met, .. }: Goal) -> String {
    let verdict = if met { "met" } else { "MISSED" };
    match bound {
        Bound::AtMost(most) => format!("at most {most}, {verdict}"),
        Bound::AtLeast(least) => format!("at least {least}, {verdict}"),
    }
}

fn compactions(outcome: &Outcome) -> Option<String> {
    if !outcome.steady? {
        return Some("no whole cycle: not fit to publish".to_owned());
    }
    let Compactions { kind, cycles, snapshots, writes, .. } = outcome.compactions.as_ref()?;
    let snapshots = snapshots.map(|it| format!(" and {}", term::count(it, "snapshot")));
    let (cycles, writes) = (term::count(*cycles, kind), term::count(*writes, "write"));
    Some(format!("{cycles}{} in {writes}", snapshots.unwrap_or_default()))
}

/// The rate of gets or sets, divided by that with the next fewer records of the same size.
fn ratio_to_smaller_size(outcome: &Outcome, all: &[&Outcome]) -> Option<String> {
    let Outcome { workload, system, size, per_second, .. } = outcome;
    let is_smaller = |it: &&Outcome| {
        (&it.workload, &it.system) == (workload, system)
            && (it.size.value_bytes, it.size.large_bytes) == (size.value_bytes, size.large_bytes)
            && it.size < *size
            && ["get", "set"].contains(&workload.as_str())
    };
    let smaller = all.iter().copied().filter(is_smaller).max_by_key(|it| it.size)?;
    let [over, under] = [size, &smaller.size].map(|size| match size.records {
        records if records % 1_000_000 == 0 => format!("{}M", records / 1_000_000),
        records => term::grouped(records as u64),
    });
    Some(format!("{over} ÷ {under}: {:.2}", (*per_second)? / smaller.per_second?))
}

/// Flags a server that used more than a node of Coterie was given at that size.
fn memory(outcome: &Outcome, all: &[&Outcome]) -> Option<String> {
    let (peak, mib) = (outcome.peak_memory_bytes?, |bytes: u64| term::grouped(bytes >> 20));
    let beside = all.iter().copied().filter(|it| it.size == outcome.size);
    let mut beside = beside.filter(|it| it.workload == outcome.workload);
    let budget =
        outcome.memory_budget_bytes.or_else(|| beside.find_map(|it| it.memory_budget_bytes));
    let of = outcome.memory_budget_bytes.map(|bytes| format!(" of {}", mib(bytes)));
    let flag = if budget.is_some_and(|bytes| peak > bytes) { ", over the budget" } else { "" };
    Some(format!("{}{} MiB{flag}", mib(peak), of.unwrap_or_default()))
}
