//! The result files of a directory. They are complete after every outcome, so a run that is
//! interrupted loses only the row that it was measuring.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::outcome::{Outcome, rate, time};
use crate::harness::chart;
use crate::term;

const LOG: &str = "results.ndjson";
const DETAILS: &str = "Workload | Data | System | Operations | p50 | p99 | CPU per operation | \
                       Errors | Peak memory | Written ÷ payload";

/// The results in a directory, which is locked while this exists.
pub struct Results {
    dir: PathBuf,
    log: File,
    nodes: String,
    /// The last success of each workload, system and size, also from earlier runs.
    latest: Vec<Outcome>,
    /// The outcomes of this run.
    pub outcomes: Vec<Outcome>,
}

impl Results {
    /// Opens or creates the directory. `nodes` describes the nodes of this run.
    ///
    /// # Errors
    /// If it holds other files, is in use, or cannot be written.
    pub fn open(dir: &Path, nodes: String) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        let is_ours = dir.join(LOG).exists() || fs::read_dir(dir)?.next().is_none();
        ensure!(is_ours, "it contains other files: choose an empty or a new directory");
        let mut log = File::options().read(true).append(true).create(true).open(dir.join(LOG))?;
        log.try_lock().context("another benchmark is using it")?;
        let mut text = String::new();
        log.read_to_string(&mut text)?;
        let mut latest = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let outcome = serde_json::from_str(line);
            keep(&mut latest, outcome.with_context(|| format!("line {number} of {LOG}"))?);
        }
        Ok(Self { dir: dir.to_owned(), log, nodes, latest, outcomes: Vec::new() })
    }

    /// Reports an outcome, and updates the files.
    ///
    /// # Errors
    /// If they cannot be written.
    pub fn add(&mut self, outcome: Outcome) -> anyhow::Result<()> {
        let outcome = Outcome { ended_ms: term::now_ms(), nodes: self.nodes.clone(), ..outcome };
        term::note(sentence(&outcome));
        keep(&mut self.latest, outcome.clone());
        let line = serde_json::to_string(&outcome)? + "\n";
        self.outcomes.push(outcome);
        let written = (self.log.write_all(line.as_bytes()))
            .and_then(|()| fs::write(self.dir.join("results.md"), self.markdown()))
            .and_then(|()| fs::write(self.dir.join("results.svg"), chart::by_size(&self.latest)));
        written.with_context(|| format!("cannot write the results in {}", self.dir.display()))
    }

    /// Whether every row of this run was measured, and without unexpected errors.
    pub fn is_sound(&self) -> bool {
        self.outcomes.iter().all(Outcome::is_sound)
    }

    /// A table by size, a table of all figures, and the problems of this run.
    pub fn markdown(&self) -> String {
        let mut outcomes: Vec<&Outcome> = self.latest.iter().collect();
        let first = |it: &Outcome| self.latest.iter().position(|at| at.workload == it.workload);
        outcomes.sort_by_key(|outcome| (first(outcome), outcome.size));
        let details = table(DETAILS, outcomes.iter().copied().map(details));
        let mut text = format!("{}\n{details}", by_size(&outcomes));
        for problem in self.outcomes.iter().filter(|outcome| !outcome.is_sound()) {
            let _ = write!(text, "\n- {}", sentence(problem));
        }
        text
    }
}

fn keep(latest: &mut Vec<Outcome>, new: Outcome) {
    if new.failure.is_some() {
        return;
    }
    let is_same = |old: &Outcome| {
        (&old.workload, &old.system, old.size) == (&new.workload, &new.system, new.size)
    };
    match latest.iter().position(is_same) {
        Some(at) => latest[at] = new,
        None => latest.push(new),
    }
}

fn sentence(outcome: &Outcome) -> String {
    let Outcome { workload, system, size, headline, errors, .. } = outcome;
    let mut text = format!("{workload}, {size}, {system}: {headline}");
    if let Some((label, cell)) = ratio(outcome) {
        let _ = write!(text, "; {label} {cell}");
    }
    if let Some(first) = &outcome.first_error {
        let _ = write!(text, "; {}, the first: {first}", term::count(*errors, "error"));
    }
    if let Some(failure) = &outcome.failure {
        let _ = write!(text, "failed: {failure}");
    }
    text
}

fn ratio(outcome: &Outcome) -> Option<(String, String)> {
    Some((format!("{} ÷ {}", outcome.ratio_of.as_ref()?, outcome.system), outcome.ratio?.cell()))
}

/// A column for each size, and a line for each system's headline and each ratio.
fn by_size(outcomes: &[&Outcome]) -> String {
    let sizes: BTreeSet<_> = outcomes.iter().map(|outcome| outcome.size).collect();
    let mut lines: Vec<Vec<String>> = Vec::new();
    for outcome in outcomes {
        let headline = (outcome.system.clone(), outcome.headline.clone());
        for (label, cell) in [headline].into_iter().chain(ratio(outcome)) {
            let start = [outcome.workload.clone(), label];
            let at = lines.iter().position(|line| line.starts_with(&start)).unwrap_or_else(|| {
                lines.push([start.to_vec(), vec![String::new(); sizes.len()]].concat());
                lines.len() - 1
            });
            lines[at][start.len() + sizes.range(..outcome.size).count()] = cell;
        }
    }
    let sizes: Vec<String> = sizes.iter().map(ToString::to_string).collect();
    table(&format!("Workload | System | {}", sizes.join(" | ")), lines.into_iter())
}

fn details(outcome: &Outcome) -> Vec<String> {
    let cells = [
        Some(outcome.workload.clone()),
        Some(outcome.size.to_string()),
        Some(outcome.system.clone()),
        outcome.per_second.map(rate),
        outcome.p50_us.map(time),
        outcome.p99_us.map(time),
        outcome.cpu_us.map(time),
        Some(term::grouped(outcome.errors)),
        outcome.peak_memory_bytes.map(|bytes| format!("{} MiB", term::grouped(bytes >> 20))),
        outcome.written_per_payload.map(|ratio| format!("{ratio:.1}")),
    ];
    cells.into_iter().map(Option::unwrap_or_default).collect()
}

fn table(header: &str, lines: impl Iterator<Item = Vec<String>>) -> String {
    let mut text = format!("| {header} |\n|{}\n", "---|".repeat(header.split('|').count()));
    for line in lines {
        let _ = writeln!(text, "| {} |", line.join(" | "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::bench::pairs::Ratio;

    fn get(system: &str, size: &str, headline: &str) -> Outcome {
        let headline = headline.to_owned();
        Outcome { headline, ..Outcome::new("get", system, size.parse().unwrap()) }
    }

    #[test]
    fn a_later_run_replaces_figures_but_a_failure_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let mut results = Results::open(dir.path(), String::new()).unwrap();
        let (ratio, ratio_of) = (Ratio::of(&[2.0]), Some("coterie".to_owned()));
        results.add(get("coterie", "1M", "1/s")).unwrap();
        results.add(Outcome { ratio, ratio_of, ..get("etcd", "1M", "2/s") }).unwrap();
        // A child that another test is starting may briefly share the file, and so its lock.
        results.log.unlock().unwrap();

        let mut results = Results::open(dir.path(), String::new()).unwrap();
        results.add(get("coterie", "1M", "4/s")).unwrap();
        results.add(get("coterie", "20k", "9/s")).unwrap();
        assert!(results.is_sound());
        results.add(get("etcd", "1M", "").failed(&anyhow::anyhow!("no leader"))).unwrap();
        assert!(!results.is_sound());
        let text = fs::read_to_string(dir.path().join("results.md")).unwrap();
        let expected = "\
| Workload | System | 20,000 × 128 B | 1,000,000 × 128 B |
|---|---|---|---|
| get | coterie | 9/s | 4/s |
| get | etcd |  | 2/s |
| get | coterie ÷ etcd |  | 2.00 (2.00–2.00) |
";
        assert!(text.starts_with(expected) && text.ends_with("etcd: failed: no leader"), "{text}");
    }

    #[test]
    fn a_directory_that_is_foreign_or_in_use_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let _used = Results::open(&dir.path().join("used"), String::new()).unwrap();
        let error = |dir: &Path| Results::open(dir, String::new()).err().unwrap().to_string();
        assert!(error(&dir.path().join("used")).contains("another benchmark"));
        assert!(error(dir.path()).contains("other files"));
    }
}
