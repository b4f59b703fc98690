//! Counts the commands and connections of the Redis port.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::histogram::{Histogram, LATENCIES};
use super::page::{Kind, Page};
use super::requests::{RequestResult, ResultCounts};

#[derive(Debug)]
pub(crate) struct CommandMeters {
    commands: Vec<Meter>,
    connections: AtomicU64,
    started: Instant,
}

/// Which of the console's rates a command adds to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tally {
    Read,
    Write,
    Other,
}

#[derive(Debug)]
struct Meter {
    name: &'static str,
    tally: Tally,
    results: ResultCounts,
    /// Of the successful commands.
    durations: Histogram,
}

/// An open connection, until it is dropped.
pub(crate) struct Counted<'a>(&'a AtomicU64);

impl CommandMeters {
    pub(crate) fn new(commands: impl Iterator<Item = (&'static str, Tally)>) -> Self {
        let meter = |(name, tally)| Meter {
            name,
            tally,
            results: ResultCounts::default(),
            durations: Histogram::new(LATENCIES),
        };
        Self {
            commands: commands.map(meter).collect(),
            connections: 0.into(),
            started: Instant::now(),
        }
    }

    /// `command` is a position in the list that [`Self::new`] got.
    pub(crate) fn record(&self, command: usize, result: RequestResult, took: Duration) {
        let meter = &self.commands[command];
        meter.results.add(result);
        if result == RequestResult::Ok {
            meter.durations.record_time(took);
        }
    }

    pub(crate) fn connection(&self) -> Counted<'_> {
        self.connections.fetch_add(1, Ordering::Relaxed);
        Counted(&self.connections)
    }

    pub(crate) fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// The durations and results of the commands with this tally.
    pub(crate) fn tallied(
        &self,
        tally: Tally,
    ) -> impl Iterator<Item = (&Histogram, &ResultCounts)> {
        self.commands
            .iter()
            .filter(move |it| it.tally == tally)
            .map(|it| (&it.durations, &it.results))
    }

    /// A command has 25 series, so those of unused commands are left out.
    pub(crate) fn write(&self, page: &mut Page) {
        page.gauge(
            "coterie_redis_connections",
            "Open connections to the Redis port.",
            self.connections(),
        );
        let used = || self.commands.iter().filter(|meter| !meter.results.is_zero());
        let help =
            "Redis commands, by name and result. The commands of a transaction count as one EXEC.";
        let family = page.family("coterie_redis_commands_total", Kind::Counter, help);
        used().for_each(|meter| meter.results.write(meter.name, family));
        let help = "Time from reading a successful Redis command to its reply, in seconds.";
        let family = page.family("coterie_redis_command_duration_seconds", Kind::Histogram, help);
        used().for_each(|meter| family.times(&[("method", meter.name)], &meter.durations));
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
