//! The figures of one workload, and the table of several.

use std::io;

use comfy_table::{Table, presets};
use serde::Serialize;

use super::conditions::Conditions;
use crate::harness::load::Measured;
use crate::support::term;

/// One element of `rows` in the JSON output. Times are in microseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// What was measured.
    #[serde(flatten)]
    pub conditions: Conditions,
    per_second: f64,
    /// That of the best run.
    per_second_peak: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    /// Of all servers for each key, if they are children of this process.
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_us: Option<f64>,
    /// Requests that failed.
    pub errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_error: Option<String>,
}

impl Row {
    /// The totals of runs under these conditions.
    pub fn of(conditions: Conditions, runs: &[Measured]) -> Self {
        let total = Measured::total(runs);
        Self {
            conditions,
            per_second: total.rate(),
            per_second_peak: runs.iter().map(Measured::rate).fold(0.0, f64::max),
            p50_us: total.micros(0.5),
            p99_us: total.micros(0.99),
            p999_us: total.micros(0.999),
            cpu_us: total.cpu_micros(),
            errors: total.errors,
            first_error: total.first_error,
        }
    }

    fn cells(&self) -> Cells {
        let conditions = &self.conditions;
        vec![
            ("Workload", Some(conditions.workload.to_owned())),
            ("System", Some(conditions.servers())),
            ("OK means", Some(conditions.promise())),
            ("Load", Some(conditions.load())),
            ("Result", Some(rate(self.per_second))),
            ("p50", Some(time(self.p50_us))),
            ("p99", Some(time(self.p99_us))),
            ("p99.9", Some(time(self.p999_us))),
            ("CPU each", self.cpu_us.map(time)),
            ("Errors", Some(term::grouped(self.errors))),
        ]
    }
}

/// The heading and the text of each column of one line.
pub type Cells = Vec<(&'static str, Option<String>)>;

/// Prints the data set of the first row, the table, and the first error of each row.
///
/// # Errors
/// If standard output is closed.
pub fn print(rows: &[Row]) -> io::Result<()> {
    let Some(Row { conditions, .. }) = rows.first() else { return Ok(()) };
    let open = conditions.offered_per_second.is_some();
    let batches = match conditions.batch {
        1 => String::new(),
        batch => format!(", batches of {batch} keys (rates count keys)"),
    };
    term::line(format_args!(
        "{} keys of {} bytes ({}), values of {} bytes, {} connections, {}{batches}",
        term::grouped(conditions.keys as u64),
        conditions.key_bytes,
        conditions.distribution,
        term::grouped(conditions.value_bytes as u64),
        conditions.connections,
        if open { "open loop" } else { "closed loop" },
    ))?;
    term::line(table(&rows.iter().map(Row::cells).collect::<Vec<_>>()))?;
    for row in rows {
        if let Some(error) = &row.first_error {
            term::note(format_args!("{}: {error}", row.conditions.workload));
        }
    }
    Ok(())
}

/// An aligned Markdown table, without the columns that no line fills.
pub fn table(rows: &[Cells]) -> String {
    let Some(first) = rows.first() else { return String::new() };
    let is_used = |column: &usize| rows.iter().any(|row| row[*column].1.is_some());
    let columns: Vec<usize> = (0..first.len()).filter(is_used).collect();
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(columns.iter().map(|at| first[*at].0));
    for row in rows {
        table.add_row(columns.iter().map(|at| row[*at].1.as_deref().unwrap_or_default()));
    }
    table.to_string()
}

/// A rate for people, such as `28,900/s`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "rates are small")]
pub fn rate(per_second: f64) -> String {
    if per_second < 10.0 {
        return format!("{per_second:.2}/s");
    }
    format!("{}/s", term::grouped(per_second.round() as u64))
}

/// A time in microseconds, for people.
pub fn time(micros: f64) -> String {
    term::span(std::time::Duration::try_from_secs_f64(micros / 1e6).unwrap_or_default())
}
