//! The result of one workload on one system at one size.

use coterie_cli::harness::bench::row::{rate, time};
use coterie_cli::harness::load::Measured;
use serde::{Deserialize, Serialize};

use super::summary::{Figure, Ratio};
use crate::series::Case;
use crate::size::Size;
use crate::usage::{self, Tables};

/// One line of `results.ndjson`. A figure that does not apply is null.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// What was asked.
    pub workload: String,
    /// Who answered.
    pub system: String,
    /// The data set.
    pub size: Size,
    /// The figure that the workload is about, for people.
    pub headline: String,
    /// That figure of another system, divided by this system's.
    pub ratio: Option<Ratio>,
    /// That other system.
    pub ratio_of: Option<String>,
    /// Successful operations per second.
    pub per_second: Option<f64>,
    /// Those of the best run.
    pub per_second_peak: Option<f64>,
    /// Median latency in microseconds.
    pub p50_us: Option<f64>,
    /// 99th percentile latency in microseconds.
    pub p99_us: Option<f64>,
    /// 99.9th percentile latency in microseconds.
    pub p999_us: Option<f64>,
    /// CPU time of all servers per operation, in microseconds.
    pub cpu_us: Option<f64>,
    /// The bytes that all servers read per operation, also from the page cache, and with their compactions.
    pub read_bytes_each: Option<u64>,
    /// The bytes that they wrote to storage.
    pub written_bytes_each: Option<u64>,
    /// Operations that failed.
    pub errors: u64,
    /// The first of them.
    pub first_error: Option<String>,
    /// Whether the load was meant to cause errors.
    pub overloaded: bool,
    /// The largest resident memory of any server since it started.
    pub peak_memory_bytes: Option<u64>,
    /// The memory budget of each of Coterie's nodes. Other servers have no limit.
    pub memory_budget_bytes: Option<u64>,
    /// The flushes and compactions of Coterie's nodes, in a workload that writes.
    pub tables: Option<Tables>,
    /// Whether a write row measured whole compaction cycles. Only then is it fit to publish.
    pub steady: Option<bool>,
    /// The compactions that its figures include.
    pub compactions: Option<Compactions>,
    /// What the row has to reach.
    pub goal: Option<Goal>,
    /// The bytes that the average server wrote, divided by those of the keys and values.
    pub written_per_payload: Option<f64>,
    /// How long an import took, or disk space took to return.
    pub seconds: Option<f64>,
    /// The disk space of all nodes, once per second.
    pub disk_bytes: Vec<u64>,
    /// A node's disk space divided by its live data: in each quarter of a phase, or at its end.
    pub disk_per_live: Vec<f64>,
    /// The temporary space that the nodes needed.
    pub temporary: Option<Temporary>,
    /// Why there are no figures.
    pub failure: Option<String>,
    /// When it ended, in Unix milliseconds.
    pub ended_ms: u64,
    /// The binary of the nodes, and the settings that they took from the environment.
    pub nodes: String,
}

/// The compactions of one system during a write row.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Compactions {
    /// What ends a cycle in this system, such as `AOF rewrite`.
    pub kind: String,
    /// The cycles that ended. Each compacts every server once.
    pub cycles: u64,
    /// The snapshots of one etcd member.
    pub snapshots: Option<u64>,
    /// The writes of all runs.
    pub writes: u64,
    /// The CPU time of compactions between the runs, which was charged to them.
    pub charged_cpu_seconds: f64,
}

/// A figure beside what it has to reach.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Goal {
    pub measured: Option<f64>,
    pub bound: Bound,
    pub met: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

impl Bound {
    /// A figure that is not a number misses its goal.
    pub fn judge(self, measured: f64) -> Goal {
        let met = match self {
            Self::AtMost(most) => measured <= most,
            Self::AtLeast(least) => measured >= least,
        };
        Goal { measured: Some(measured), bound: self, met }
    }
}

/// The disk space of one node in unfinished or replaced tables.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Temporary {
    /// The most in any sample.
    pub peak_bytes: u64,
    /// The bound that the node stated at that time, if it states one.
    pub reserved_bytes: Option<u64>,
    /// The most that journals and the ballast took besides.
    pub other_bytes_max: u64,
    /// The samples of all nodes.
    pub samples: u64,
    /// Those that exceeded the bound.
    pub samples_over: u64,
    /// The longest time between two samples of a node.
    pub gap_seconds_max: f64,
}

impl Outcome {
    /// An outcome without figures.
    pub fn new(workload: &str, system: &str, size: Size) -> Self {
        Self { workload: workload.to_owned(), system: system.to_owned(), size, ..Self::default() }
    }

    /// The medians of the runs of one case, with `figure` as the headline.
    pub fn of(
        workload: &str,
        (system, target): Case<'_>,
        size: Size,
        figure: Figure,
        runs: &[Measured],
    ) -> Self {
        Self {
            peak_memory_bytes: usage::peak_memory_bytes(target.processes()),
            memory_budget_bytes: target.nodes.memory_budget_bytes,
            ..Self::new(workload, system, size).with(figure, runs)
        }
    }

    fn with(self, figure: Figure, runs: &[Measured]) -> Self {
        let value = figure.of(runs);
        Self {
            headline: match figure {
                Figure::Rate => rate(value),
                Figure::P50 => time(value),
                Figure::P99 => format!("p99 {}", time(value)),
                Figure::P999 => format!("p99.9 {}", time(value)),
                Figure::Cpu => format!("{} of CPU", time(value)),
            },
            per_second: Some(Figure::Rate.of(runs)),
            per_second_peak: runs.iter().map(Measured::rate).reduce(f64::max),
            p50_us: Some(Figure::P50.of(runs)),
            p99_us: Some(Figure::P99.of(runs)),
            p999_us: Some(Figure::P999.of(runs)),
            cpu_us: Some(Figure::Cpu.of(runs)).filter(|micros| micros.is_finite()),
            errors: runs.iter().map(|run| run.errors).sum(),
            first_error: runs.iter().find_map(|run| run.first_error.clone()),
            ..self
        }
    }

    /// This outcome as a failure.
    #[must_use]
    pub fn failed(self, error: &anyhow::Error) -> Self {
        Self { failure: Some(format!("{error:#}")), ..self }
    }

    /// Whether it was measured, without unexpected errors, and within its goal or reserved space.
    pub fn is_sound(&self) -> bool {
        let is_within = self.temporary.is_none_or(|it| it.samples_over == 0)
            && self.goal.is_none_or(|it| it.met);
        self.failure.is_none() && (self.errors == 0 || self.overloaded) && is_within
    }
}
