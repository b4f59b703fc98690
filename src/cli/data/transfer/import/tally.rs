//! What an import has done so far, and its summary.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use coterie_base::ColdSort as _;
use coterie_base::sync::lock;
use coterie_client::{Error, Overload as _};
use serde::Serialize;

use super::differences::Differences;
use super::numbered::Numbered;
use crate::data::transfer::clock::Clock;
use crate::data::transfer::dry_run::Report;
use crate::data::transfer::precedence::Replaced;
use crate::data::transfer::record::{SourcePosition, key_label};
use crate::data::transfer::sink::is_zero;
use crate::data::transfer::skipped::Skipped;
use crate::data::transfer::source::Remarks;
use crate::support::term;

/// Failures that are named at the end; all are counted.
const NAMED_MAX: usize = 10;

/// What to do with the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Write them, and count the other values that they replace.
    Overwrite,
    /// Write those whose keys have no other value.
    #[default]
    Keep,
    /// Compare them with the cluster.
    Verify,
}

/// What was done.
#[derive(Debug, Default, Serialize, PartialEq)]
pub struct Summary {
    /// Records acknowledged, including registers.
    pub written: u64,
    /// Registers acknowledged.
    #[serde(skip_serializing_if = "is_zero")]
    pub registers: u64,
    /// Deletions acknowledged, which are among the written records.
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted: u64,
    /// Records that had the key of an earlier one.
    #[serde(flatten)]
    pub replaced: Replaced,
    /// Existing keys whose other values were replaced.
    #[serde(skip_serializing_if = "is_zero")]
    pub overwritten: u64,
    /// Existing keys whose other values were kept.
    #[serde(skip_serializing_if = "is_zero")]
    pub kept: u64,
    #[serde(flatten)]
    pub verification: Option<Verification>,
    /// Records that were not acknowledged, lines that are no records among them.
    pub failed: u64,
    /// Records that were skipped because they had expired.
    pub expired: u64,
    /// Bytes of keys and values acknowledged.
    pub bytes: u64,
    /// From the first to the last.
    pub seconds: f64,
    /// Why reading stopped before the end of the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// The first failures: the line and why.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<String>,
    /// Up to a thousand of the keys that were overwritten, were kept or are different.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<String>,
    /// Why the result is not a complete copy, even if no record has failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// Where the data is stored exactly, but may not serve its purpose.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Only in an import from Redis.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<Skipped>,
}

/// The result of `--verify`.
#[derive(Debug, Serialize, PartialEq)]
pub struct Verification {
    /// Records that were compared with the cluster.
    pub compared: u64,
    /// Keys that are missing, or have another value or lifetime.
    pub different: u64,
}

impl Summary {
    /// The summary of an import that the check of its input has stopped before the first write.
    pub fn of_refusal(report: Report) -> Self {
        let Report { failed, failures, mut errors, stopped, replaced, .. } = report;
        errors.extend(stopped);
        let stopped = "nothing was imported".to_owned();
        Self { failed, failures, errors, replaced, stopped: Some(stopped), ..Self::default() }
    }

    /// Whether the cluster has everything that the input has.
    pub fn is_complete(&self) -> bool {
        self.failed == 0
            && self.skipped.as_ref().map_or(0, Skipped::total) == 0
            && self.stopped.is_none()
            && self.errors.is_empty()
            && self.verification.as_ref().is_none_or(|it| it.different == 0)
    }
}

/// What the reader and the batches count together.
#[derive(Default)]
pub struct Tally {
    pub mode: Mode,
    pub clock: Clock,
    /// Records that were written, or compared.
    pub done: AtomicU64,
    registers: AtomicU64,
    deleted: AtomicU64,
    bytes: AtomicU64,
    pub failed: AtomicU64,
    pub expired: AtomicU64,
    /// Whether a call to the cluster has failed, as opposed to a line of the input being invalid.
    pub has_failed_request: AtomicBool,
    /// Whether the cluster stayed overloaded for the whole timeout.
    pub overloaded: AtomicBool,
    pub differences: Mutex<Differences>,
    /// Why existing values could not be read. Once it is set, an overwrite stops reading them.
    pub unchecked: OnceLock<String>,
    failures: Mutex<Vec<(SourcePosition, String)>>,
}

impl Tally {
    pub fn new(mode: Mode, clock: Clock) -> Self {
        Self { mode, clock, ..Self::default() }
    }

    pub fn count_write(&self, bytes: u64, is_deletion: bool, is_register: bool) {
        self.done.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
        self.deleted.fetch_add(is_deletion.into(), Relaxed);
        self.registers.fetch_add(is_register.into(), Relaxed);
    }

    /// Counts a failed request for a record.
    pub fn fail_request(&self, it: &Numbered, error: &Error) {
        // A key from Redis has no line that names it.
        let name = it.place.database.map(|_| key_label(&it.record.key) + ": ");
        self.fail_at(it.place, name.unwrap_or_default(), error);
    }

    pub fn fail_at(&self, place: SourcePosition, name: String, error: &Error) {
        self.has_failed_request.store(true, Relaxed);
        self.overloaded.fetch_or(error.is_overload(), Relaxed);
        self.fail(place, format!("{name}{error}"));
    }

    pub fn fail(&self, place: SourcePosition, why: String) {
        self.failed.fetch_add(1, Relaxed);
        let mut failures = lock(&self.failures);
        // Records are not written in the order of their lines.
        failures.push((place, why));
        failures.cold_sort();
        failures.truncate(NAMED_MAX);
    }

    pub fn stopped_at(&self, first_unsent: SourcePosition) -> String {
        let why = if self.overloaded.load(Relaxed) {
            "the cluster is overloaded; run the import again later, or raise --timeout"
        } else {
            "too many failures"
        };
        format!("stopped at {first_unsent}: {why}")
    }

    pub fn summary(&self, took: Duration, stopped: Option<String>, remarks: Remarks) -> Summary {
        let (failures, differences) = (lock(&self.failures), lock(&self.differences));
        let mut summary = Summary {
            written: self.done.load(Relaxed),
            registers: self.registers.load(Relaxed),
            deleted: self.deleted.load(Relaxed),
            replaced: remarks.replaced,
            failed: self.failed.load(Relaxed),
            expired: self.expired.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            seconds: took.as_secs_f64(),
            stopped,
            failures: failures.iter().map(|(place, why)| format!("{place}: {why}")).collect(),
            differences: differences.descriptions(),
            errors: remarks.errors,
            warnings: remarks.warnings,
            notes: remarks.notes,
            skipped: remarks.skipped,
            ..Summary::default()
        };
        let count = differences.count();
        let keys = term::count(count, "existing key");
        let example = summary.differences.first().map(|it| format!(" (such as {it})"));
        let keys = format!("{keys} with another value or expiry{}", example.unwrap_or_default());
        match self.mode {
            Mode::Verify => {
                let compared = std::mem::take(&mut summary.written);
                summary.verification = Some(Verification { compared, different: count });
                summary.notes.clear();
            }
            Mode::Overwrite | Mode::Keep if count == 0 => {}
            Mode::Overwrite => {
                summary.overwritten = count;
                summary.notes.push(format!("replaced {keys}"));
            }
            Mode::Keep => {
                summary.kept = count;
                summary.errors.push(format!(
                    "did not replace {keys}; choose another --prefix, or use --overwrite"
                ));
            }
        }
        if !differences.is_exact() {
            let note =
                "so many keys differ that one which the input repeats may count several times";
            summary.notes.push(note.to_owned());
        }
        match self.unchecked.get() {
            Some(why) if self.mode == Mode::Keep => summary.errors.push(format!(
                "cannot check for existing values: {why}; --overwrite needs no read access"
            )),
            Some(why) if summary.written > 0 => {
                summary.notes.push(format!("cannot count the values that were replaced: {why}"));
            }
            Some(_) | None => {}
        }
        summary
    }
}
