//! Measures each cluster's history, and judges it against the baseline.

use std::fmt::Write as _;
use std::time::Duration;

use super::comparison::{Comparison, Timing};
use super::load::{KINDS, RATE, describe_clients, request_of};
use super::way::{SICK_NAME, Way};
use crate::checkers::judge_writes;
use crate::history::registers::Purpose;
use crate::history::{History, Outcome};
use crate::verdict::Verdict;

/// Seconds of load before the fault.
pub const LEAD_IN_S: u32 = 1;
/// Seconds that the cluster has to react to the fault.
pub const GRACE_S: u32 = 10;
const FIRST_MEASURED: u32 = (LEAD_IN_S + GRACE_S) * RATE;
/// With this many samples, ten lie above the p99.
const SAMPLES_MIN: usize = 1000;
/// The timer ticks every millisecond. If over 1% of the requests start later than this, the machine
/// stalled for long enough to decide a p99.
const LAG_MAX: Duration = Duration::from_millis(10);
/// How many violations of each checker are listed.
const SHOWN_MAX: usize = 5;

/// The result for one cluster.
#[derive(Debug)]
pub struct Row {
    way: Way,
    cells: [Cell; KINDS.len()],
    /// The p99 of how late the harness started the requests.
    lag: Duration,
    /// The first line of each `coterie status`.
    statuses: Vec<String>,
    lost: usize,
    pub violations: Vec<String>,
    invalid: Vec<String>,
}

/// The measured requests of one kind, in the order in which they started. Failed requests have a latency too.
#[derive(Debug, Default)]
struct Cell {
    latencies: Vec<Duration>,
    errors: Vec<String>,
}

impl Row {
    /// `lags` has the number of each request, and how late it started.
    pub fn new(
        way: Way,
        mut history: History,
        lags: &[(u32, Duration)],
        statuses: Vec<String>,
    ) -> Self {
        let lags: Vec<_> = lags.iter().filter(|it| it.0 >= FIRST_MEASURED).map(|it| it.1).collect();
        let unseen = history.faults.iter().filter_map(|event| event.unseen.as_ref());
        let mut invalid: Vec<_> = unseen.map(|why| format!("not confirmed: {why}")).collect();
        let (cells, mut violations, mut lost) = (cells(&history), Vec::new(), 0);
        describe_clients(&mut history.header);
        for judgement in judge_writes(&history) {
            lost += judgement.violations.iter().filter(|it| it.lost).count();
            let shown = judgement.violations.iter().take(SHOWN_MAX);
            violations.extend(shown.map(|it| format!("{} {}: {}", judgement.id, it.key, it.what)));
            invalid.extend(judgement.inconclusive);
        }
        Self { way, cells, lag: p99(&lags), statuses, lost, violations, invalid }
    }

    /// Returns the violations, and the reasons why the row proves nothing. No repeat excuses these.
    fn judge(&self) -> (Vec<String>, Vec<String>) {
        let (mut violations, mut invalid) = (self.violations.clone(), self.invalid.clone());
        for (kind, cell) in KINDS.iter().zip(&self.cells) {
            let (samples, failed) = (cell.latencies.len(), cell.errors.len());
            if let Some(error) = cell.errors.first() {
                violations
                    .push(format!("{kind}: {failed} of {samples} failed, first with {error}"));
            }
            if samples < SAMPLES_MIN {
                invalid.push(format!("{kind}: {samples} requests are too few for a p99"));
            }
        }
        // A node on which the fault had no effect need not be named.
        let unnamed = self.statuses.iter().find(|line| !names_sick_node(line));
        if let Some(line) = unnamed.filter(|_| self.invalid.is_empty()) {
            violations.push(format!("status did not report {SICK_NAME}: {line}"));
        }
        (violations, invalid)
    }

    fn p99s(&self) -> [Duration; KINDS.len()] {
        self.cells.each_ref().map(|cell| p99(&cell.latencies))
    }

    /// For each second, how many requests took longer than the limit for their kind.
    fn slow_by_second(&self, limits: [Duration; KINDS.len()]) -> String {
        let mut counts = Vec::new();
        for (cell, limit) in self.cells.iter().zip(limits) {
            for (second, times) in cell.latencies.chunks(RATE as usize / KINDS.len()).enumerate() {
                counts.resize(counts.len().max(second + 1), 0);
                counts[second] += times.iter().filter(|&&time| time > limit).count();
            }
        }
        counts.iter().map(usize::to_string).collect::<Vec<_>>().join(" ")
    }
}

pub fn compare(rows: &[Row]) -> Comparison {
    let timing = |row: &Row| {
        let is_usable = row.lag <= LAG_MAX && row.judge().1.is_empty();
        Timing { way: row.way, p99s: row.p99s(), is_usable }
    };
    Comparison::new(rows.iter().map(timing).collect())
}

/// The verdict, and two Markdown tables followed by the findings.
pub fn report(rows: &[Row], planned: usize) -> (Verdict, String) {
    let comparison = compare(rows);
    let mut lines = vec![head(&["Ratio", "Failed", "Lost", "Named", "Lag", "Verdict"])];
    let (mut findings, mut has_failed, mut is_invalid) =
        (String::new(), false, rows.len() < planned);
    for (at, row) in rows.iter().enumerate() {
        let (mut violations, mut invalid) = row.judge();
        let is_repeated = rows[at + 1..].iter().any(|later| later.way == row.way);
        match comparison.judge(row.way).filter(|_| !is_repeated) {
            Some((Verdict::Fail, why)) => violations.push(why),
            Some((_, why)) => invalid.push(why),
            None => {}
        }
        has_failed |= !violations.is_empty();
        is_invalid |= !invalid.is_empty();
        let named = row.statuses.iter().filter(|line| names_sick_node(line)).count();
        let mut line = vec![row.way.to_string()];
        line.extend(row.p99s().map(millis));
        line.extend([
            comparison.ratio(&row.p99s()).map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            row.cells.iter().map(|cell| cell.errors.len()).sum::<usize>().to_string(),
            row.lost.to_string(),
            format!("{named}/{}", row.statuses.len()),
            millis(row.lag),
            match verdict(!violations.is_empty(), !invalid.is_empty()) {
                Verdict::Pass if is_repeated => "see below".to_owned(),
                verdict => verdict.word().to_owned(),
            },
        ]);
        lines.push(line);
        let busy = (row.lag > LAG_MAX)
            .then(|| format!("the machine is too busy: requests started {:.1?} late", row.lag));
        for finding in violations.iter().chain(&invalid).chain(&busy) {
            let _ = writeln!(findings, "{}: {finding}", row.way);
        }
    }
    let legend = "Times are p99s in ms. Ratio: the highest p99 relative to its baseline. \
                  Named: the status calls that reported the sick node. Lag: how late requests started.";
    let (p99s, tails) = (markdown(lines), tails(rows, &comparison));
    (verdict(has_failed, is_invalid), format!("{p99s}\n{legend}\n\n{tails}\n\n{findings}"))
}

/// Shows whether all requests were slower, a steady few, or those of one burst.
fn tails(rows: &[Row], comparison: &Comparison) -> String {
    let mut lines = vec![head(&["Slow requests"])];
    for row in rows {
        let mut line = vec![row.way.to_string()];
        line.extend(row.cells.iter().map(|cell| {
            [2, 1000].map(|one_in| millis(exceeded_by(&cell.latencies, one_in))).join(" / ")
        }));
        line.push(comparison.limits().map_or_default(|it| row.slow_by_second(it)));
        lines.push(line);
    }
    let legend = "Times are p50 / p99.9 in ms. Slow requests: those above twice the baseline's p99, \
                  in each second.";
    format!("{}\n{legend}", markdown(lines))
}

fn head(last: &[&str]) -> Vec<String> {
    [&["Sick node"][..], &KINDS, last].concat().into_iter().map(str::to_owned).collect()
}

fn millis(time: Duration) -> String {
    format!("{:.1}", time.as_secs_f64() * 1e3)
}

fn verdict(has_failed: bool, is_invalid: bool) -> Verdict {
    match (has_failed, is_invalid) {
        (true, _) => Verdict::Fail,
        (false, true) => Verdict::Invalid,
        (false, false) => Verdict::Pass,
    }
}

/// Selects requests by their place in the schedule, so that every row measures the same ones.
fn cells(history: &History) -> [Cell; KINDS.len()] {
    let mut cells: [Cell; KINDS.len()] = Default::default();
    let fault_us = history.faults.first().map_or(u64::MAX, |event| event.t_us);
    let mut add = |key: &str, from_us: u64, to_us: u64, error: Option<String>| {
        if let Some((FIRST_MEASURED.., kind)) = request_of(key).filter(|_| from_us > fault_us) {
            cells[kind].latencies.push(Duration::from_micros(to_us - from_us));
            cells[kind].errors.extend(error);
        }
    };
    for op in &history.ops {
        let error = match &op.outcome {
            // A successful retry does not excuse the first attempt.
            Outcome::Ok(answer) => answer.errors.first().cloned(),
            Outcome::Fail(failure) | Outcome::Unknown(failure) => Some(failure.error.clone()),
            Outcome::Open => Some("no reply".to_owned()),
        };
        add(&op.invoke.key, op.invoke.t_us, op.ended_us().unwrap_or(u64::MAX), error);
    }
    for op in history.registers.iter().filter(|op| op.call.purpose == Purpose::Load) {
        let error =
            op.outcome().map(|_| op.error().map_or("no reply", |it| &it.message).to_owned());
        add(&op.call.key, op.call.t_us, op.ended_us(), error);
    }
    cells
}

fn names_sick_node(status: &str) -> bool {
    (status.starts_with("DEGRADED") || status.starts_with("UNAVAILABLE"))
        && status.contains(SICK_NAME)
}

fn p99(times: &[Duration]) -> Duration {
    exceeded_by(times, 100)
}

/// The time that one in `one_in` of the times exceed, by nearest rank.
fn exceeded_by(times: &[Duration], one_in: usize) -> Duration {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    sorted.into_iter().nth_back(times.len() / one_in).unwrap_or_default()
}

fn markdown(mut lines: Vec<Vec<String>>) -> String {
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    lines.insert(1, widths.iter().map(|&width| "-".repeat(width)).collect());
    let mut text = String::new();
    for line in lines {
        for (cell, &width) in line.iter().zip(&widths) {
            let _ = write!(text, "| {cell:width$} ");
        }
        text.push_str("|\n");
    }
    text
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
