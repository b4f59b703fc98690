//! The result files of a directory. They are complete after every outcome, so a run that is
//! interrupted loses only the row that it was measuring.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::outcome::Outcome;
use crate::harness::bench::summary::time;
use crate::harness::bench::usage::Tables;
use crate::harness::chart;
use crate::term;

const LOG: &str = "results.ndjson";
const HEADER: &str = "Workload | Data | System | Result | Ratio | p50 | p99 | CPU per operation | \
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

    /// One table of all sizes, how to read its memory column, and the problems of this run.
    pub fn markdown(&self) -> String {
        let mut outcomes: Vec<&Outcome> = self.latest.iter().collect();
        let first = |it: &Outcome| self.latest.iter().position(|at| at.workload == it.workload);
        outcomes.sort_by_key(|outcome| (first(outcome), outcome.size));
        let mut text = format!("| {HEADER} |\n|{}\n", "---|".repeat(HEADER.split('|').count()));
        for outcome in &outcomes {
            let _ = writeln!(text, "| {} |", self.cells(outcome).join(" | "));
        }
        text.push_str(
            "\nPeak memory is that of the largest server. For Coterie, it is followed by each node's \
             `memory.budget`. Other servers run without a limit. Tables are counted on all nodes.\n",
        );
        for outcome in outcomes.iter().filter(|it| it.workload == "set") {
            if outcome.tables.is_some_and(|tables| tables.compacted == 0) {
                let Outcome { size, system, .. } = outcome;
                let _ = write!(
                    text,
                    "\n- set, {size}, {system}: too short to compact; raise --duration"
                );
            }
        }
        for problem in self.outcomes.iter().filter(|outcome| !outcome.is_sound()) {
            let _ = write!(text, "\n- {}", sentence(problem));
        }
        text
    }

    fn cells(&self, outcome: &Outcome) -> [String; 11] {
        let tables = outcome.tables.map_or_else(String::new, |Tables { written, compacted }| {
            format!(" ({written} tables written, {compacted} compacted)")
        });
        [
            Some(outcome.workload.clone()),
            Some(outcome.size.to_string()),
            Some(outcome.system.clone()),
            Some(outcome.headline.clone()),
            ratio(outcome).or_else(|| self.ratio_to_smaller_size(outcome)),
            outcome.p50_us.map(time),
            outcome.p99_us.map(time),
            outcome.cpu_us.map(time),
            Some(term::grouped(outcome.errors)),
            self.memory(outcome),
            outcome.written_per_payload.map(|ratio| format!("{ratio:.1}{tables}")),
        ]
        .map(Option::unwrap_or_default)
    }

    /// The rate of gets or sets, divided by that with the next fewer records of the same size.
    fn ratio_to_smaller_size(&self, outcome: &Outcome) -> Option<String> {
        let Outcome { workload, system, size, per_second, .. } = outcome;
        let is_smaller = |it: &&Outcome| {
            (&it.workload, &it.system, it.size.value_bytes) == (workload, system, size.value_bytes)
                && it.size < *size
                && ["get", "set"].contains(&workload.as_str())
        };
        let smaller = self.latest.iter().filter(is_smaller).max_by_key(|it| it.size)?;
        let [over, under] = [size, &smaller.size].map(|size| match size.records {
            records if records % 1_000_000 == 0 => format!("{}M", records / 1_000_000),
            records => term::grouped(records as u64),
        });
        Some(format!("{over} ÷ {under}: {:.2}", (*per_second)? / smaller.per_second?))
    }

    /// Flags a server that used more than a node of Coterie was given at that size.
    fn memory(&self, outcome: &Outcome) -> Option<String> {
        let (peak, mib) = (outcome.peak_memory_bytes?, |bytes: u64| term::grouped(bytes >> 20));
        let beside = self.latest.iter().filter(|it| it.size == outcome.size);
        let mut beside = beside.filter(|it| it.workload == outcome.workload);
        let budget =
            outcome.memory_budget_bytes.or_else(|| beside.find_map(|it| it.memory_budget_bytes));
        let of = outcome.memory_budget_bytes.map(|bytes| format!(" of {}", mib(bytes)));
        let flag = if budget.is_some_and(|bytes| peak > bytes) { ", over the budget" } else { "" };
        Some(format!("{}{} MiB{flag}", mib(peak), of.unwrap_or_default()))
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
    if let Some(ratio) = ratio(outcome) {
        let _ = write!(text, "; {ratio}");
    }
    if let Some(first) = &outcome.first_error {
        let _ = write!(text, "; {}, the first: {first}", term::count(*errors, "error"));
    }
    if let Some(failure) = &outcome.failure {
        let _ = write!(text, "failed: {failure}");
    }
    text
}

fn ratio(outcome: &Outcome) -> Option<String> {
    Some(format!("{} ÷ {}: {}", outcome.ratio_of.as_ref()?, outcome.system, outcome.ratio?.cell()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::bench::summary::Ratio;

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
| get | 20,000 × 128 B | coterie | 9/s |  |  |  |  | 0 |  |  |
| get | 1,000,000 × 128 B | coterie | 4/s |  |  |  |  | 0 |  |  |
| get | 1,000,000 × 128 B | etcd | 2/s | coterie ÷ etcd: 2.00 (2.00–2.00) |  |  |  | 0 |  |  |

";
        assert!(text.contains(expected) && text.ends_with("etcd: failed: no leader"), "{text}");
    }

    #[test]
    fn the_table_compares_sizes_and_flags_memory_and_short_sets() {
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
                tables: is_ours
                    .then_some(Tables { written: 3, compacted: usize::from(size == "1M") }),
                ..Outcome::new("set", system, size.parse().unwrap())
            };
            results.add(outcome).unwrap();
        }
        let text = results.markdown();
        for once in
            ["10M ÷ 1M: 0.75", "| 90 of 512 MiB |", "| 513 MiB, over the budget |", "too short"]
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
