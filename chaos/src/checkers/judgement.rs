//! What one checker found in a history.

use std::collections::BTreeMap;

use serde::Serialize;

use super::guarantee::Excuse;
use crate::scenario::WorkloadKind;

/// What a checker has found.
#[derive(Clone, Debug, Serialize)]
pub struct Judgement {
    /// Its name.
    pub id: &'static str,
    /// The promise.
    pub promise: &'static str,
    /// How many cases it has judged.
    pub judged: usize,
    /// How many it could not judge.
    pub open: usize,
    /// The workload that puts it to the test, if it is a certain one.
    pub workload: Option<WorkloadKind>,
    /// What else was seen.
    pub note: String,
    /// Where the promise was broken.
    pub violations: Vec<Violation>,
    /// How many anomalies lie outside the guarantee, by reason.
    pub excused: BTreeMap<&'static str, usize>,
}

/// A promise broken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The key.
    pub key: String,
    /// What happened to it.
    pub what: String,
    /// Whether an acknowledged write is gone.
    pub lost: bool,
}

impl Judgement {
    /// Nothing judged yet.
    pub fn new(id: &'static str, promise: &'static str) -> Self {
        let (workload, note, violations) = (None, String::new(), Vec::new());
        Self {
            id,
            promise,
            judged: 0,
            open: 0,
            workload,
            note,
            violations,
            excused: BTreeMap::new(),
        }
    }

    /// Nothing judged yet, of what a workload puts to the test.
    pub fn of(workload: WorkloadKind, id: &'static str, promise: &'static str) -> Self {
        Self { workload: Some(workload), ..Self::new(id, promise) }
    }

    /// An acknowledged write is gone.
    pub fn lost(&mut self, key: &str, what: impl Into<String>) {
        self.violations.push(Violation { key: key.to_owned(), what: what.into(), lost: true });
    }

    /// A promise other than that was broken.
    pub fn wrong(&mut self, key: &str, what: impl Into<String>) {
        self.violations.push(Violation { key: key.to_owned(), what: what.into(), lost: false });
    }

    /// Counts an anomaly that the guarantee does not cover.
    pub(super) fn excuse(&mut self, excuse: Excuse) {
        *self.excused.entry(excuse.label()).or_default() += 1;
    }

    /// The note and the excused anomalies, one per line.
    pub fn remarks(&self) -> Vec<String> {
        let note = (!self.note.is_empty()).then(|| self.note.clone());
        let excused = self.excused.iter().map(|(why, count)| format!("{count} excused: {why}"));
        note.into_iter().chain(excused).collect()
    }
}
