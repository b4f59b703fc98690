//! The released options of a simulation run, and the functions that take them.

use super::model::trace::TraceMode;
use super::report::shrunk::Limits;
use super::report::summary::{Report, Summary};
use super::run::draw::{Preset, RunConfig};
use super::story::Story;
use super::{batch, presets};
#[cfg(any(test, debug_assertions, feature = "seeded-defects"))]
use crate::protocol::defect::Defect;

/// How to run a seed.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// Whether lines are wanted.
    pub trace: TraceMode,
    /// What is left out of what the seed says.
    pub limits: Limits,
    /// What is told rather than drawn.
    pub story: Option<Story>,
    /// The mistake that the cores are to make.
    #[cfg(any(test, debug_assertions, feature = "seeded-defects"))]
    pub defect: Option<Defect>,
}

impl From<&RunOptions> for RunConfig {
    fn from(options: &RunOptions) -> Self {
        #[cfg(any(test, debug_assertions, feature = "seeded-defects"))]
        let defect = options.defect.map(Into::into);
        #[cfg(not(any(test, debug_assertions, feature = "seeded-defects")))]
        let defect = None;
        let RunOptions { trace, limits, story, .. } = options.clone();
        Self { preset: Preset::Mixed, trace, limits, story, defect }
    }
}

/// Runs one seed to its verdict.
#[must_use]
pub fn run(seed: u64, options: &RunOptions) -> Report {
    presets::run(seed, &options.into()).0
}

/// Runs one seed. If it fails, looks for a smaller run that fails in the same way.
#[must_use]
pub fn examine(seed: u64, options: &RunOptions) -> Report {
    batch::run_and_shrink(seed, &options.into()).0
}

/// Runs `count` seeds, starting at `first`. After each, `progress` gets the number of finished seeds
/// and the failed ones. Stops after [`FAILURES_MAX`](super::FAILURES_MAX) failures.
pub fn run_many(
    first: u64,
    count: u64,
    threads: usize,
    options: &RunOptions,
    progress: &(dyn Fn(u64, &[u64]) + Sync),
) -> Summary {
    batch::run_seeds(first..first.saturating_add(count), threads, &options.into(), progress).0
}
