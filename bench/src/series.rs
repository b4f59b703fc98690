//! Interleaves the runs of several cases, so that a drift of the machine cancels.
//!
//! ```text
//!   a pair:  A · B · C … ── and back ──▶ … C · B · A
//! ```
//!
//! A ratio compares the two runs of one case with the two runs of another in the same pair.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::load::Measured;
use coterie_cli::support::term;
use coterie_cli::support::term::ProgressMeter;

use crate::stores::target::Target;
use crate::usage::{self, Tables};

/// After a run, its servers must be idle for this long. CPU time has a resolution of 10 ms.
const IDLE_WINDOW: Duration = Duration::from_millis(200);
/// The next run starts after this, even if they are not.
const IDLE_WITHIN: Duration = Duration::from_secs(15);

/// A name, and the load generator's connections to the servers.
pub type Case<'a> = (&'a str, &'a Target);

/// Cases that are measured together.
pub struct Series<'a> {
    pub title: &'a str,
    pub cases: &'a [Case<'a>],
    pub pairs: u32,
    /// Whether a run that fails ends the series. Otherwise only its case drops out.
    pub is_strict: bool,
}

/// The runs of one case, and what its servers wrote during the runs and in the pauses before them.
#[derive(Default)]
pub struct Runs {
    pub measured: Vec<Measured>,
    /// Bytes of all servers.
    pub written_bytes: u64,
    /// Bytes of the keys and values that were set.
    pub payload_bytes: u64,
    /// What all servers have read in the runs, and until they had settled.
    pub read_bytes: u64,
    /// The keys that were read or set, also in the warm-ups.
    pub requests: u64,
    pub tables: Tables,
}

/// The bytes that a case's servers had written, and their table files, after their last run.
type Mark = (u64, BTreeSet<PathBuf>);

impl Series<'_> {
    /// Calls `run` with the index of each case, twice per pair.
    pub async fn run(
        &self,
        mut run: impl AsyncFnMut(usize) -> anyhow::Result<Measured>,
    ) -> Vec<anyhow::Result<Runs>> {
        let total = u64::from(self.pairs) * 2 * self.cases.len() as u64;
        let progress = ProgressMeter::start(self.title, Some(total), "runs");
        let mut all: Vec<_> = self.cases.iter().map(|_| Ok(Runs::default())).collect();
        let mut marks: Vec<Mark> = self.cases.iter().map(|case| mark(case.1)).collect();
        for (done, at) in (1..).zip(order(self.cases.len(), self.pairs)) {
            let Ok(runs) = &mut all[at] else { continue };
            if let Err(error) = runs.add(self.cases[at], &marks[at], Box::pin(run(at))).await {
                all[at] = Err(error);
                if self.is_strict {
                    break;
                }
            }
            for (case, its) in self.cases.iter().zip(&mut marks) {
                if case.1.processes() == self.cases[at].1.processes() {
                    *its = mark(case.1);
                }
            }
            progress.show(done, "runs");
        }
        progress.finish();
        all
    }
}

impl Runs {
    /// Awaits one more run, and then the flushes and compactions that it has caused.
    async fn add(
        &mut self,
        (name, target): Case<'_>,
        (written, tables): &Mark,
        run: impl Future<Output = anyhow::Result<Measured>>,
    ) -> anyhow::Result<()> {
        let (processes, data) = (target.processes(), target.data());
        let (payload, requests) = (data.payload_bytes(), data.requests());
        let read = usage::all_read_bytes(processes);
        let measured = run.await;
        let only_read = measured.as_ref().is_ok_and(|it| it.writes.count() + it.errors == 0);
        if !only_read && !usage::settle(processes, IDLE_WINDOW, IDLE_WITHIN).await {
            term::note(format_args!("warning: {name} is still busy as the next run starts"));
        }
        self.measured.push(measured?);
        self.written_bytes += usage::written_bytes(processes).saturating_sub(*written);
        self.payload_bytes += data.payload_bytes() - payload;
        self.read_bytes += usage::all_read_bytes(processes).saturating_sub(read);
        self.requests += data.requests() - requests;
        self.tables.count(tables, &target.nodes.table_files());
        Ok(())
    }
}

fn mark(target: &Target) -> Mark {
    (usage::written_bytes(target.processes()), target.nodes.table_files())
}

/// About how long a series takes.
pub fn takes(shape: &Shape, cases: u32, pairs: u32) -> Duration {
    (shape.warm_up + shape.measure) * cases * 2 * pairs
}

fn order(cases: usize, pairs: u32) -> impl Iterator<Item = usize> {
    (0..pairs).flat_map(move |_| (0..cases).chain((0..cases).rev()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shape;

    #[test]
    fn cases_run_forth_and_back() {
        assert_eq!(order(3, 2).collect::<Vec<_>>(), [0, 1, 2, 2, 1, 0, 0, 1, 2, 2, 1, 0]);
        let (warm_up, measure) = (Duration::from_secs(1), Duration::from_secs(3));
        let shape = Shape { warm_up, measure, ..shape() };
        assert_eq!(takes(&shape, 8, 5), Duration::from_secs(8 * 2 * 5 * 4));
    }

    #[tokio::test]
    async fn a_failure_ends_only_its_case_unless_the_series_is_strict() {
        let target = Target::new(Vec::new(), Vec::new(), &shape());
        let cases = [("a", &target), ("b", &target), ("c", &target)];
        let run = async |at: usize| match at {
            1 => Err(anyhow::anyhow!("down")),
            _ => Ok(Measured::example(1000, &[1])),
        };
        for (is_strict, expected) in
            [(false, [Some(2), None, Some(2)]), (true, [Some(1), None, Some(0)])]
        {
            let all = Series { title: "get", cases: &cases, pairs: 1, is_strict }.run(&run).await;
            let counts = all.iter().map(|runs| Some(runs.as_ref().ok()?.measured.len()));
            assert_eq!(counts.collect::<Vec<_>>(), expected);
        }
    }
}
