//! Counts the commands and connections of the Redis port.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::histogram::{Histogram, LATENCIES};
use super::page::{Kind, Page};
use super::quiet::Quiet;
use super::refusals::Reason;
use super::requests::{RequestResult, ResultCounts};
use crate::sync::lock;

/// Clients choose the names of unsupported commands, so their number and length are bounded.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 32;
/// Stands for further names, and for text that does not look like a command and may be data.
const OTHER: &str = "_OTHER";

#[derive(Debug)]
pub struct CommandMeters {
    commands: Vec<Meter>,
    connections: AtomicU64,
    totals: Totals,
    unsupported: Mutex<BTreeMap<String, u64>>,
    /// For each reason, a count and the rate limit of its log line.
    refusals: [(AtomicU64, Quiet); Reason::ALL.len()],
    started: Instant,
}

#[derive(Debug, Default)]
struct Totals {
    connections: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// Which of the console's rates a command adds to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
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
pub struct Counted<'a>(&'a AtomicU64);

impl CommandMeters {
    pub fn new(commands: impl Iterator<Item = (&'static str, Tally)>) -> Self {
        let meter = |(name, tally)| Meter {
            name,
            tally,
            results: ResultCounts::default(),
            durations: Histogram::new(LATENCIES),
        };
        Self {
            commands: commands.map(meter).collect(),
            connections: 0.into(),
            totals: Totals::default(),
            unsupported: Mutex::new(BTreeMap::from([(OTHER.to_owned(), 0)])),
            refusals: Default::default(),
            started: Instant::now(),
        }
    }

    /// `command` is a position in the list that [`Self::new`] got.
    pub fn record(&self, command: usize, result: RequestResult, took: Duration) {
        let meter = &self.commands[command];
        meter.results.add(result);
        if result == RequestResult::Ok {
            meter.durations.record_time(took);
        }
    }

    /// Counts a refusal. If it may be logged now, returns how many were not.
    pub fn refused(&self, reason: Reason) -> Option<u64> {
        let (count, quiet) = &self.refusals[reason as usize];
        count.fetch_add(1, Ordering::Relaxed);
        quiet.allow()
    }

    /// Counts an unsupported command, and returns its label if it has one of its own.
    pub fn unsupported(&self, name: &[u8]) -> Option<String> {
        let is_name = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.iter().all(|byte| byte.is_ascii_alphabetic() || b"._-| ".contains(byte));
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let mut counts = lock(&self.unsupported);
        // The map always holds `OTHER` too, which does not count toward the limit.
        let has_room = counts.len() <= NAMES_MAX || counts.contains_key(&name);
        let command = if is_name { name.as_str() } else { OTHER };
        let label = if has_room { command } else { OTHER };
        *counts.entry(label.to_owned()).or_default() += 1;
        (label != OTHER).then(|| label.to_owned())
    }

    pub fn lookup(&self, is_hit: bool) {
        let counter = if is_hit { &self.totals.hits } else { &self.totals.misses };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub fn received(&self, bytes: usize) {
        self.totals.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn sent(&self, bytes: usize) {
        self.totals.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The counters since the start, under their names in INFO.
    pub fn totals(&self) -> [(&'static str, u64); 6] {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        [
            ("total_connections_received", read(&self.totals.connections)),
            ("total_commands_processed", self.commands.iter().map(|it| it.results.total()).sum()),
            ("total_net_input_bytes", read(&self.totals.received_bytes)),
            ("total_net_output_bytes", read(&self.totals.sent_bytes)),
            ("keyspace_hits", read(&self.totals.hits)),
            ("keyspace_misses", read(&self.totals.misses)),
        ]
    }

    /// The name, durations and results of each command that has been called.
    pub fn used(&self) -> impl Iterator<Item = (&'static str, &Histogram, &ResultCounts)> {
        let used = self.commands.iter().filter(|it| it.results.total() > 0);
        used.map(|it| (it.name, &it.durations, &it.results))
    }

    pub fn connection(&self) -> Counted<'_> {
        self.totals.connections.fetch_add(1, Ordering::Relaxed);
        self.connections.fetch_add(1, Ordering::Relaxed);
        Counted(&self.connections)
    }

    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// The durations and results of the commands with this tally.
    pub fn tallied(&self, tally: Tally) -> impl Iterator<Item = (&Histogram, &ResultCounts)> {
        self.commands
            .iter()
            .filter(move |it| it.tally == tally)
            .map(|it| (&it.durations, &it.results))
    }

    /// A command has 25 series, so those of unused commands are left out.
    pub fn write(&self, page: &mut Page) {
        page.gauge(
            "coterie_redis_connections",
            "Open connections to the Redis port.",
            self.connections(),
        );
        let help =
            "Redis commands, by name and result. The commands of a transaction count as one EXEC.";
        let family = page.family("coterie_redis_commands_total", Kind::Counter, help);
        self.used().for_each(|(name, _, results)| results.write(name, family));
        let help = "Time from reading a successful Redis command to its reply, in seconds.";
        let family = page.family("coterie_redis_command_duration_seconds", Kind::Histogram, help);
        self.used().for_each(|(name, durations, _)| family.times(&[("method", name)], durations));
        let help = "Redis commands and transactions that were refused, by reason.";
        let family = page.family("coterie_redis_refusals_total", Kind::Counter, help);
        for reason in Reason::ALL {
            let count = self.refusals[reason as usize].0.load(Ordering::Relaxed);
            family.sample(&[("reason", reason.label())], count);
        }
        let help = "Redis commands that were refused as unsupported, by name.";
        let family = page.family("coterie_redis_unsupported_commands_total", Kind::Counter, help);
        for (name, count) in &*lock(&self.unsupported) {
            family.sample(&[("command", name.as_str())], *count);
        }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_names_are_bounded() {
        let meters = CommandMeters::new(std::iter::empty());
        meters.unsupported(b"user:17");
        (0..100).for_each(|n| drop(meters.unsupported(&[b'a' + n / 10, b'a' + n % 10])));
        meters.unsupported(b"AA");
        let counts = lock(&meters.unsupported);
        assert_eq!((counts.len(), counts["aa"], counts[OTHER]), (NAMES_MAX + 1, 2, 37));
    }
}
