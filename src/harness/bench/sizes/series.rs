//! Interleaved runs of several cases, and the outcome of each case.

use std::time::Duration;

use super::options::Size;
use super::outcome::{self, Outcome};
use crate::harness::bench::pairs::{self, Ratio, median};
use crate::harness::bench::target::Target;
use crate::harness::bench::usage;
use crate::harness::load::Measured;
use crate::term;

/// After a run, its servers must be idle for this long. CPU time has a resolution of 10 ms.
const IDLE_WINDOW: Duration = Duration::from_millis(200);
/// The next run starts after this, even if they are not.
const IDLE_WITHIN: Duration = Duration::from_secs(15);

/// The figure that a workload is about.
#[derive(Clone, Copy)]
pub enum Figure {
    Rate,
    P50,
    P99,
    Cpu,
}

/// One workload on several cases. The first case is compared with each of the others.
pub struct Series<'a> {
    pub workload: &'a str,
    pub size: Size,
    pub figure: Figure,
    pub cases: &'a [(&'a str, &'a Target)],
}

impl Figure {
    fn of(self, runs: &[Measured]) -> f64 {
        let of_run = |run: &Measured| match self {
            Self::Rate => run.rate(),
            Self::P50 => run.micros(0.5),
            Self::P99 => run.micros(0.99),
            Self::Cpu => run.cpu_micros().unwrap_or(f64::NAN),
        };
        median(runs.iter().map(of_run).collect())
    }

    fn headline(self, runs: &[Measured]) -> String {
        let figure = self.of(runs);
        match self {
            Self::Rate => outcome::rate(figure),
            Self::P50 => outcome::time(figure),
            Self::P99 => format!("p99 {}", outcome::time(figure)),
            Self::Cpu => format!("{} of CPU", outcome::time(figure)),
        }
    }
}

impl Series<'_> {
    /// Calls `run` with the index of each case, twice per pair. A case that fails drops out.
    pub async fn run(
        &self,
        pairs: u32,
        run: impl AsyncFn(usize) -> anyhow::Result<Measured>,
    ) -> Vec<Outcome> {
        term::note(format_args!("measuring {}, {} …", self.workload, self.size));
        let bytes = |at: usize| {
            let target = self.cases[at].1;
            (usage::written_bytes(target.processes()), target.data().payload_bytes())
        };
        let before: Vec<_> = (0..self.cases.len()).map(bytes).collect();
        let mut runs: Vec<anyhow::Result<Vec<Measured>>> =
            self.cases.iter().map(|_| Ok(Vec::new())).collect();
        for at in pairs::order(self.cases.len(), pairs) {
            let Ok(done) = &mut runs[at] else { continue };
            match run(at).await {
                Ok(measured) => done.push(measured),
                Err(error) => runs[at] = Err(error),
            }
            let (name, target) = self.cases[at];
            if !usage::settle(target.processes(), IDLE_WINDOW, IDLE_WITHIN).await {
                term::note(format_args!("warning: {name} is still busy as the next run starts"));
            }
        }
        let outcome = |at: usize| {
            let (name, target) = self.cases[at];
            let own = match &runs[at] {
                Ok(own) => own,
                Err(error) => return Outcome::new(self.workload, name, self.size).failed(error),
            };
            let first = runs[0].as_ref().ok().filter(|_| at > 0);
            let ratio = first.and_then(|first| Ratio::of_runs(first, own, |it| self.figure.of(it)));
            let (written, payload) = bytes(at);
            let written = written.saturating_sub(before[at].0) as f64;
            let payload = (payload - before[at].1) as f64 * target.processes().len() as f64;
            Outcome {
                ratio,
                ratio_of: ratio.map(|_| self.cases[0].0.to_owned()),
                written_per_payload: (payload > 0.0).then(|| written / payload),
                ..self.outcome(at, own)
            }
        };
        (0..self.cases.len()).map(outcome).collect()
    }

    /// The medians of the runs of one case.
    pub fn outcome(&self, at: usize, runs: &[Measured]) -> Outcome {
        let (name, target) = self.cases[at];
        let figure = |figure: Figure| Some(figure.of(runs)).filter(|it| it.is_finite());
        Outcome {
            headline: self.figure.headline(runs),
            per_second: figure(Figure::Rate),
            p50_us: figure(Figure::P50),
            p99_us: figure(Figure::P99),
            cpu_us: figure(Figure::Cpu),
            errors: runs.iter().map(|run| run.errors).sum(),
            first_error: runs.iter().find_map(|run| run.first_error.clone()),
            peak_memory_bytes: usage::peak_memory_bytes(target.processes()),
            ..Outcome::new(self.workload, name, self.size)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::bench::target::tests::shape;

    #[tokio::test]
    async fn a_case_that_fails_does_not_lose_the_others() {
        let target = Target::new(Vec::new(), Vec::new(), &shape());
        let cases = [("a", &target), ("b", &target), ("c", &target)];
        let series =
            Series { workload: "get", size: Size::default(), figure: Figure::Rate, cases: &cases };
        let run = async |at: usize| match at {
            1 => Err(anyhow::anyhow!("down")),
            _ => Ok(Measured::example(if at == 0 { 3000 } else { 1000 }, &[1])),
        };
        let [a, b, c]: [Outcome; 3] = series.run(1, run).await.try_into().unwrap();
        assert_eq!((a.headline.as_str(), a.ratio, a.is_sound()), ("3,000/s", None, true));
        assert_eq!(b.failure.as_deref(), Some("down"));
        assert_eq!((c.ratio, c.ratio_of.as_deref()), (Ratio::of(&[3.0]), Some("a")));
    }
}
