//! The result files of a directory. They are complete after every outcome, so a run that is
//! interrupted loses only the row that it was measuring.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, ensure};
use coterie_cli::support::term;

use super::chart;
use super::outcome::Outcome;
use super::table::{self, sentence};

const LOG: &str = "results.ndjson";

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
        let outcome = Outcome {
            ended_ms: u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?,
            nodes: self.nodes.clone(),
            ..outcome
        };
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

    /// One table of all sizes, how to read its memory column, and the problems of this run.
    pub fn markdown(&self) -> String {
        let mut outcomes: Vec<&Outcome> = self.latest.iter().collect();
        let first = |it: &Outcome| self.latest.iter().position(|at| at.workload == it.workload);
        outcomes.sort_by_key(|outcome| (first(outcome), outcome.size));
        let mut text = table::render(&outcomes) + "\n";
        if outcomes.iter().any(|it| it.peak_memory_bytes.is_some()) {
            text.push_str(
                "\nPeak memory is that of the largest server. For Coterie, it is followed by each \
                 node's `memory.budget`. Other servers run without a limit. Tables are counted on \
                 all nodes.\n",
            );
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::summary::Ratio;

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
        let expected = "
| get      | 20,000 × 128 B    | coterie | 9/s    |                                  | 0      |
| get      | 1,000,000 × 128 B | coterie | 4/s    |                                  | 0      |
| get      | 1,000,000 × 128 B | etcd    | 2/s    | coterie ÷ etcd: 2.00 (2.00–2.00) | 0      |

";
        assert!(text.contains(expected) && text.ends_with("etcd: failed: no leader"), "{text}");
    }

    #[test]
    fn the_table_compares_sizes_and_flags_memory_and_sets_without_compactions() {
        let dir = tempfile::tempdir().unwrap();
        let mut results = Results::open(dir.path(), String::new()).unwrap();
        for (system, size, rate, peak_mib) in
            [("coterie", "10M", 60.0, 400), ("coterie", "1M", 80.0, 90), ("etcd", "1M", 9.0, 513)]
        {
            let is_ours = system == "coterie";
            let outcome = Outcome {
                per_second: Some(rate),
                peak_memory_bytes: Some(peak_mib << 20),
                memory_budget_bytes: is_ours.then_some(512 << 20),
                steady: Some(size == "1M"),
                ..Outcome::new("set", system, size.parse().unwrap())
            };
            results.add(outcome).unwrap();
        }
        let text = results.markdown();
        for once in
            ["10M ÷ 1M: 0.75", "| 90 of 512 MiB ", "| 513 MiB, over the budget |", "not fit"]
        {
            assert_eq!(text.matches(once).count(), 1, "{once} in {text}");
        }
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
