//! Reads an input as an import does, and writes nothing: for `--dry-run`, and before a file is imported.

use coterie_base::Key;
use coterie_base::item::printable;
use coterie_protocol::model::register::{Kind, RegisterKey};
use serde::Serialize;

use super::precedence::Replaced;
use super::record::{LineError, Record, SourcePosition};
use super::sink::is_zero;
use super::source::{Remarks, Source};
use super::syntax::ndjson::Line;
use crate::support::term;
use crate::support::term::ProgressMeter;

/// Records that are shown, and failures that are named. All are counted.
const SHOWN_MAX: usize = 10;
/// Bytes of a value that a line of text shows.
const VALUE_SHOWN_BYTES_MAX: usize = 300;

/// What an import would do.
#[derive(Default, Serialize)]
pub struct Report {
    /// Records that would be written, including deletions.
    pub records: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted: u64,
    pub failed: u64,
    pub expired: u64,
    #[serde(flatten)]
    pub replaced: Replaced,
    bytes: u64,
    largest_value_bytes: usize,
    first_records: Vec<Shown>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    pub failures: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    line: Line,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    delete: bool,
    #[serde(skip)]
    text: String,
}

impl Report {
    /// Reads all of `input`, however many records fail.
    pub fn of(mut input: impl Source, value_bytes_max: usize) -> Self {
        let mut report = Self::default();
        let progress = ProgressMeter::start("check", input.total(), "records");
        let now_ms = input.clock().now_ms();
        loop {
            match input.next() {
                Ok(Some(Ok(record))) if record.has_expired(now_ms) => report.expired += 1,
                Ok(Some(parsed)) => match parsed.and_then(|it| check(it, value_bytes_max)) {
                    Ok(record) => report.add(&record, input.place()),
                    Err(error) => report.fail(&error, input.place()),
                },
                Ok(None) => break,
                Err(error) => {
                    report.stopped = Some(format!("stopped at {}: {error}", input.place()));
                    break;
                }
            }
            if report.records.is_multiple_of(1024) {
                progress.set(report.records);
            }
        }
        progress.finish();
        let Remarks { errors, warnings, notes, replaced, .. } = input.finish();
        Self { replaced, errors, warnings, notes, ..report }
    }

    /// Whether an import would succeed.
    pub fn is_clean(&self) -> bool {
        self.failed == 0 && self.stopped.is_none() && self.errors.is_empty()
    }

    /// Whether no record should be written. A few invalid lines do not hold back the others, but many show
    /// that the format is misread.
    pub fn forbids_import(&self, failures_max: u64) -> bool {
        let is_misread =
            self.failed >= (self.records + self.expired).max(1) || self.failed >= failures_max;
        is_misread || self.stopped.is_some() || !self.errors.is_empty()
    }

    /// Prints the first records and the totals.
    ///
    /// # Errors
    /// If standard output is closed.
    pub fn print(&self) -> std::io::Result<()> {
        self.first_records.iter().try_for_each(|shown| term::line(&shown.text))?;
        term::line(format_args!(
            "dry run: would import {} ({} bytes); the largest value has {}; {} would fail",
            term::count(self.records, "record"),
            term::grouped(self.bytes),
            term::count(self.largest_value_bytes as u64, "byte"),
            term::count(self.failed, "record"),
        ))
    }

    /// Whether a backslash appears in the records that are printed.
    pub fn shows_escapes(&self) -> bool {
        self.first_records.iter().any(|shown| shown.text.contains('\\'))
    }

    fn add(&mut self, record: &Record, place: SourcePosition) {
        self.records += 1;
        self.deleted += u64::from(record.is_deletion);
        self.bytes += (record.key.len() + record.value.len()) as u64;
        self.largest_value_bytes = self.largest_value_bytes.max(record.value.len());
        if self.first_records.len() < SHOWN_MAX {
            let text = format!("{place}: {}", describe(record));
            let line = Line::of_record(record);
            self.first_records.push(Shown { line, delete: record.is_deletion, text });
        }
    }

    fn fail(&mut self, error: &LineError, place: SourcePosition) {
        self.failed += 1;
        if self.failures.len() < SHOWN_MAX {
            self.failures.push(format!("{place}: {error}"));
        }
    }
}

fn check(record: Record, value_bytes_max: usize) -> Result<Record, LineError> {
    if record.register.is_none() {
        Key::new(record.key.clone()).map_err(|error| LineError(error.to_string()))?;
    } else if record.key.len() > RegisterKey::NAME_BYTES_MAX {
        let most = RegisterKey::NAME_BYTES_MAX;
        return Err(LineError(format!("a register's name is limited to {most} bytes")));
    }
    if record.value.len() > value_bytes_max {
        return Err(LineError(format!(
            "the value has {} bytes, and the limit is {value_bytes_max}; if the cluster's \
             limits.value_bytes is higher, give it with --value-bytes",
            record.value.len()
        )));
    }
    Ok(record)
}

fn describe(record: &Record) -> String {
    let label = record.label();
    if record.is_deletion {
        return format!("delete {label}");
    }
    let bytes = record.value.len();
    let value = match record.register.map(|register| register.kind) {
        Some(kind) if kind != Kind::String => format!("a {} of {bytes} bytes", kind.name()),
        _ if bytes > VALUE_SHOWN_BYTES_MAX => {
            format!("`{}…` ({bytes} bytes)", printable(&record.value[..VALUE_SHOWN_BYTES_MAX]))
        }
        _ => format!("`{}`", printable(&record.value)),
    };
    let expiry = record.expires_ms.map(|at| format!(", until Unix time {}", at / 1000));
    format!("{label} = {value}{}", expiry.unwrap_or_default())
}
