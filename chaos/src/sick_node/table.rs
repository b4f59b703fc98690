//! Measures each cluster's history, and judges it against the baseline.

use std::fmt::Write as _;
use std::time::Duration;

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
/// How many times the baseline's p99 is allowed.
const RATIO_MAX: u32 = 2;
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

/// The measured requests of one kind. Failed requests have a latency too.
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

    /// Returns the violations, and the reasons why the row proves nothing.
    fn judge(&self, baseline: &Self) -> (Vec<String>, Vec<String>) {
        let (mut violations, mut invalid) = (self.violations.clone(), self.invalid.clone());
        for ((kind, cell), dead) in KINDS.iter().zip(&self.cells).zip(&baseline.cells) {
            let (samples, failed) = (cell.latencies.len(), cell.errors.len());
            if let Some(error) = cell.errors.first() {
                violations
                    .push(format!("{kind}: {failed} of {samples} failed, first with {error}"));
            }
            let (own, dead) = (p99(&cell.latencies), p99(&dead.latencies));
            if samples < SAMPLES_MIN {
                invalid.push(format!("{kind}: {samples} requests are too few for a p99"));
            } else if own > dead * RATIO_MAX {
                let ratio = own.div_duration_f64(dead);
                violations.push(format!("{kind}: the p99 is {ratio:.2} times the baseline"));
            }
        }
        // A node on which the fault had no effect need not be named.
        let unnamed = self.statuses.iter().find(|line| !names_sick_node(line));
        if let Some(line) = unnamed.filter(|_| self.invalid.is_empty()) {
            violations.push(format!("status did not report {SICK_NAME}: {line}"));
        }
        if self.lag > LAG_MAX {
            invalid
                .push(format!("the machine is too busy: requests started {:.1?} late", self.lag));
        }
        (violations, invalid)
    }
}

/// The verdict, and a Markdown table followed by the findings. The first row is the baseline.
pub fn report(rows: &[Row], planned: usize) -> (Verdict, String) {
    let head =
        [&["Sick node"][..], &KINDS, &["Failed", "Lost", "Named", "Lag", "Verdict"]].concat();
    let mut lines = vec![head.into_iter().map(str::to_owned).collect::<Vec<_>>()];
    let (mut findings, mut has_failed, mut is_invalid) =
        (String::new(), false, rows.len() < planned);
    let millis = |time: Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
    for row in rows {
        let (violations, invalid) = row.judge(&rows[0]);
        has_failed |= !violations.is_empty();
        is_invalid |= !invalid.is_empty();
        let named = row.statuses.iter().filter(|line| names_sick_node(line)).count();
        let mut line = vec![row.way.to_string()];
        line.extend(row.cells.iter().map(|cell| millis(p99(&cell.latencies))));
        line.extend([
            row.cells.iter().map(|cell| cell.errors.len()).sum::<usize>().to_string(),
            row.lost.to_string(),
            format!("{named}/{}", row.statuses.len()),
            millis(row.lag),
            verdict(!violations.is_empty(), !invalid.is_empty()).word().to_owned(),
        ]);
        lines.push(line);
        for finding in violations.iter().chain(&invalid) {
            let _ = writeln!(findings, "{}: {finding}", row.way);
        }
    }
    let legend = "Times are p99s in ms. Named: the status calls that reported the sick node. \
                  Lag: how late requests started.";
    (verdict(has_failed, is_invalid), format!("{}\n{legend}\n\n{findings}", markdown(lines)))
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

/// By nearest rank.
fn p99(times: &[Duration]) -> Duration {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    sorted.into_iter().nth_back(times.len() / 100).unwrap_or_default()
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
