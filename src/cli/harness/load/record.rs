//! Recorders: a `Vec` keeps every sample, and [`Phases`] keeps totals in constant memory.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::latency::Latencies;

/// One completed request.
#[derive(Debug)]
pub struct Sample<T> {
    /// When it started or, in an open loop, was scheduled to start.
    pub began: Instant,
    /// Its latency.
    pub took: Duration,
    /// Its output, or why it failed.
    pub result: Result<T, String>,
}

/// Collects the samples of a load.
pub trait Recorder<T>: Default + Send + 'static {
    /// Adds a sample.
    fn record(&mut self, sample: Sample<T>);
}

impl<T: Send + 'static> Recorder<T> for Vec<Sample<T>> {
    fn record(&mut self, sample: Sample<T>) {
        self.push(sample);
    }
}

/// The latencies of all requests that began in `window`, including those that failed.
pub fn latencies<T>(samples: &[Sample<T>], window: Range<Instant>) -> Latencies {
    let mut latencies = Latencies::default();
    for sample in samples.iter().filter(|sample| window.contains(&sample.began)) {
        latencies.record(sample.took);
    }
    latencies
}

/// What a successful request did.
#[derive(Clone, Copy, Debug)]
pub enum Done {
    /// It read this many keys.
    Read(u64),
    /// It wrote this many keys.
    Wrote(u64),
    /// Nothing that is measured.
    Nothing,
}

/// The totals of one phase.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Successful reads.
    pub reads: Latencies,
    /// Successful writes.
    pub writes: Latencies,
    /// Keys of the successful requests that completed in the phase.
    pub keys: u64,
    /// The length of the phase.
    pub span: Duration,
    /// Failed requests.
    pub errors: u64,
    /// The first of them.
    pub first_error: Option<String>,
    /// The CPU time of the servers, if the caller measured it.
    pub cpu: Option<Duration>,
}

impl Measured {
    /// The runs as one.
    pub fn total(runs: &[Self]) -> Self {
        let mut total = Self { cpu: runs.iter().map(|run| run.cpu).sum(), ..Self::default() };
        for run in runs {
            total.reads.add(&run.reads);
            total.writes.add(&run.writes);
            total.keys += run.keys;
            total.span += run.span;
            total.errors += run.errors;
            total.first_error = total.first_error.or_else(|| run.first_error.clone());
        }
        total
    }

    /// Of all successful requests.
    pub fn latencies(&self) -> Latencies {
        let mut all = self.reads.clone();
        all.add(&self.writes);
        all
    }

    /// Keys per second. Without batches, this is requests per second.
    pub fn rate(&self) -> f64 {
        self.keys as f64 / self.span.as_secs_f64().max(1e-6)
    }

    /// The CPU time of the servers per key, in microseconds.
    pub fn cpu_micros(&self) -> Option<f64> {
        Some(self.cpu?.as_secs_f64() * 1e6 / self.keys.max(1) as f64)
    }

    /// A latency quantile (0 to 1), in microseconds.
    pub fn micros(&self, part: f64) -> f64 {
        self.latencies().quantile(part).as_secs_f64() * 1e6
    }

    /// One second in which this many keys were read, for the tests of reports.
    pub fn example(keys: u64, latencies_ms: &[u64]) -> Self {
        let mut measured = Self { keys, span: Duration::from_secs(1), ..Self::default() };
        latencies_ms.iter().for_each(|ms| measured.reads.record(Duration::from_millis(*ms)));
        measured
    }
}

/// Totals for consecutive phases of a load. A request counts in the phase in which it completes.
/// One that began before the first phase (warm-up) adds its keys, but no latency or error.
#[derive(Default)]
pub struct Phases {
    phases: Vec<(Instant, Measured)>,
    running: bool,
}

impl Phases {
    /// Ends the current phase and begins the next.
    pub fn begin(&mut self) {
        self.end();
        self.phases.push((Instant::now(), Measured::default()));
        self.running = true;
    }

    /// Ends the current phase. Its requests in flight still add their latencies and errors.
    pub fn end(&mut self) {
        if let Some((began, measured)) = self.phases.last_mut()
            && std::mem::take(&mut self.running)
        {
            measured.span = began.elapsed();
        }
    }

    /// The number of completed requests without batches, including failed ones.
    pub fn requests(&self) -> u64 {
        self.phases.iter().map(|(_, measured)| measured.keys + measured.errors).sum()
    }

    /// The totals of each phase, in order.
    pub fn into_totals(self) -> Vec<Measured> {
        self.phases.into_iter().map(|(_, measured)| measured).collect()
    }
}

impl Recorder<Done> for Phases {
    fn record(&mut self, Sample { began, took, result }: Sample<Done>) {
        let after_warm_up = self.phases.first().is_some_and(|(start, _)| *start <= began);
        let Some((_, measured)) = self.phases.last_mut() else { return };
        if let Ok(Done::Read(keys) | Done::Wrote(keys)) = result
            && self.running
        {
            measured.keys += keys;
        }
        if !after_warm_up {
            return;
        }
        match result {
            Ok(Done::Read(_)) => measured.reads.record(took),
            Ok(Done::Wrote(_)) => measured.writes.record(took),
            Ok(Done::Nothing) => {}
            Err(error) => {
                measured.errors += 1;
                measured.first_error.get_or_insert(error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_in_the_phase_in_which_it_completes() {
        let read = |began| Sample { began, took: Duration::ZERO, result: Ok(Done::Read(1)) };
        let mut phases = Phases::default();
        phases.begin();
        let began = Instant::now();
        phases.begin();
        phases.record(read(began));
        phases.end();
        phases.record(read(began));
        let totals = phases.into_totals();
        assert_eq!((totals[0].reads.count(), totals[1].reads.count(), totals[1].keys), (0, 2, 1));
    }
}
