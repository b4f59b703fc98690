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
    #[serde(rename = "invariant")]
    pub promise: &'static str,
    /// How many cases it has judged.
    #[serde(rename = "checked")]
    pub judged: usize,
    /// How many it could not judge.
    #[serde(rename = "undecided")]
    pub open: usize,
    /// The workload that puts it to the test, if it is a certain one.
    #[serde(skip)]
    pub workload: Option<WorkloadKind>,
    /// What else was seen.
    pub note: String,
    /// Where the promise was broken.
    pub violations: Vec<Violation>,
    /// How many anomalies lie outside the guarantee, by reason.
    pub excused: BTreeMap<&'static str, usize>,
    /// The numbers in the note, for programs.
    pub figures: BTreeMap<String, u64>,
    /// Why too little was checked for the run to pass.
    #[serde(skip)]
    pub inconclusive: Vec<String>,
    /// What limits the meaning of a pass.
    #[serde(skip)]
    pub warnings: Vec<String>,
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
            figures: BTreeMap::new(),
            inconclusive: Vec::new(),
            warnings: Vec::new(),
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

    /// Adds counts to the figures.
    pub(super) fn count<const N: usize>(&mut self, counts: [(&str, usize); N]) {
        self.figures.extend(counts.map(|(name, count)| (name.to_owned(), count as u64)));
    }

    /// The note and the excused anomalies, one per line.
    pub fn remarks(&self) -> Vec<String> {
        let note = self.note.lines().map(str::to_owned);
        let excused = self.excused.iter().map(|(why, count)| format!("{count} excused: {why}"));
        note.chain(excused).collect()
    }
}
