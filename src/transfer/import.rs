//! `import`: the lines of a file, or the keys of a Redis server, become writes.
//!
//! ```text
//!   reader thread ── records, bounded ──▶ window: all that waits ──▶ rounds ──▶ batches
//! ```
//!
//! A window is written in ring order, which is the order of the store. Consecutive writes then touch
//! the same parts of memtables, filters and indexes, and a batch has few partitions. Each batch
//! goes to a replica of all its keys.
//!
//! A round has at most one line of each key, and ends before the next one starts. The last line of a
//! key therefore wins. The client retries a failed write elsewhere under the same request ID.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;
use tokio::sync::mpsc;

use super::batches::Batches;
use super::record::{Place, Record, Register, key_label};
use super::repeats::Replaced;
use super::sink::is_zero;
use super::skipped::Skipped;
use super::source::{Remarks, Source};
use crate::client::registers::Load;
use crate::client::{Client, Error, Overload as _, SetEntry};
use crate::collections::ColdSort as _;
use crate::term::{self, Progress};

/// Batches under way at a time: enough that nodes have one to work at while others travel.
const BATCHES_MAX: usize = 8;
/// The size of the first batches, and the least that a slow cluster gets.
const BATCH_RECORDS_MIN: usize = 16;
/// A batch that takes longer is too large: it comes close to the timeout of an attempt.
const BATCH_SLOW: Duration = Duration::from_millis(500);
/// Failures that are named at the end; all are counted.
const NAMED_MAX: usize = 10;
/// The reader pauses while this many bytes of records are unwritten, however few records that is.
const PENDING_BYTES_MAX: u64 = 16 << 20;
/// The memory that a pending record takes besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 128;

/// What was done.
#[derive(Debug, Default, Serialize, PartialEq)]
pub struct Summary {
    /// Records acknowledged, including registers.
    pub written: u64,
    /// Registers acknowledged.
    #[serde(skip_serializing_if = "is_zero")]
    pub registers: u64,
    /// Deletions acknowledged, which are among the written records.
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted: u64,
    /// Records that had the key of an earlier one.
    #[serde(flatten)]
    pub replaced: Replaced,
    /// Records that were not acknowledged, lines that are no records among them.
    pub failed: u64,
    /// Records that were skipped because they had expired.
    pub expired: u64,
    /// Bytes of keys and values acknowledged.
    pub bytes: u64,
    /// From the first to the last.
    pub seconds: f64,
    /// Why reading stopped before the end of the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// The first failures: the line and why.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<String>,
    /// Where the input may have been meant differently, and the flag for that.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Only in an import from Redis.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<Skipped>,
}

impl Summary {
    pub fn skipped(&self) -> u64 {
        self.skipped.as_ref().map_or(0, Skipped::total)
    }
}

struct Numbered {
    place: Place,
    /// The key's position on the ring.
    hash: u64,
    record: Record,
}

impl Numbered {
    fn new(place: Place, record: Record) -> Self {
        Self { place, hash: xxhash_rust::xxh3::xxh3_64(&record.key), record }
    }

    fn memory(&self) -> u64 {
        self.bytes() + RECORD_OVERHEAD_BYTES
    }

    fn bytes(&self) -> u64 {
        (self.record.key.len() + self.record.value.len()) as u64
    }
}

/// Writes the records that the reader has queued.
struct Writer<'a> {
    client: Client,
    counts: &'a Counts,
    in_flight: usize,
    failures_max: u64,
}

/// The number of records in the next batch. It follows the cluster's speed, so that a slow cluster
/// is not sent more than it can write before the timeout.
struct BatchSize {
    records: usize,
    most: usize,
}

impl BatchSize {
    fn new(most: usize) -> Self {
        Self { records: BATCH_RECORDS_MIN.min(most), most }
    }

    fn observe(&mut self, records: usize, took: Duration) {
        let next = if took < BATCH_SLOW {
            self.records.max(2 * records)
        } else {
            self.records.min(records / 2)
        };
        self.records = next.max(BATCH_RECORDS_MIN).min(self.most);
    }
}

/// What the reader and the writer count together.
#[derive(Default)]
struct Counts {
    written: AtomicU64,
    registers: AtomicU64,
    deleted: AtomicU64,
    bytes: AtomicU64,
    failed: AtomicU64,
    expired: AtomicU64,
    /// Bytes that were read and have no result yet.
    pending: AtomicU64,
    /// Whether the cluster stayed overloaded for the whole timeout.
    overloaded: AtomicBool,
    failures: std::sync::Mutex<Vec<(Place, String)>>,
}

/// Writes every record of `input`.
///
/// # Errors
/// If the input cannot be read.
pub async fn run(
    client: Client,
    mut input: impl Source,
    in_flight: u16,
    failures_max: u64,
) -> anyhow::Result<Summary> {
    let started = Instant::now();
    let (counts, total) = (Arc::new(Counts::default()), input.total());
    // `Counts::pending` bounds this queue.
    let (sender, queue) = mpsc::unbounded_channel();
    let reader = {
        let counts = counts.clone();
        std::thread::Builder::new()
            .name("import".to_owned())
            .spawn(move || (read(&mut input, &sender, &counts, failures_max), input.finish()))
            .context("cannot start a thread")?
    };
    let progress = Progress::start("import", total, "records");
    let mut every = tokio::time::interval(Duration::from_millis(100));
    let writer =
        Writer { client, counts: &counts, in_flight: in_flight.max(1).into(), failures_max };
    let mut writing = std::pin::pin!(writer.run(queue));
    let unsent = loop {
        tokio::select! {
            unsent = &mut writing => break unsent,
            _ = every.tick() => progress.set(counts.written.load(Relaxed)),
        }
    };
    progress.finish();
    let (stopped, remarks) =
        reader.join().unwrap_or_else(|_| (Some("reading failed".to_owned()), Remarks::default()));
    let stopped = unsent.map(|place| counts.stopped_at(place)).or(stopped);
    Ok(counts.summary(started.elapsed(), stopped, remarks))
}

/// Reads to the end, or says why not.
fn read(
    input: &mut impl Source,
    queue: &mpsc::UnboundedSender<Numbered>,
    counts: &Counts,
    failures_max: u64,
) -> Option<String> {
    while counts.failed.load(Relaxed) < failures_max {
        let (next, place) = (input.next(), input.place());
        let record = match next {
            Ok(Some(Ok(record))) => record,
            Ok(Some(Err(error))) => {
                counts.fail(place, error.to_string());
                continue;
            }
            Ok(None) => return None,
            Err(error) => return Some(format!("stopped at {place}: {error}")),
        };
        while counts.pending.load(Relaxed) > PENDING_BYTES_MAX && !queue.is_closed() {
            std::thread::sleep(Duration::from_millis(1));
        }
        let numbered = Numbered::new(place, record);
        counts.pending.fetch_add(numbered.memory(), Relaxed);
        if queue.send(numbered).is_err() {
            return Some(counts.stopped_at(place));
        }
    }
    Some(format!("stopped after {}: too many failures", input.place()))
}

/// Sorts a window into rounds, each in ring order. The nth line of a key is in the nth round.
fn rounds(mut window: Vec<Numbered>) -> Vec<Vec<Numbered>> {
    // The sort is stable, so the lines of a key keep their order.
    window.sort_by_key(|numbered| numbered.hash);
    let mut rounds = vec![Vec::with_capacity(window.len())];
    let (mut previous, mut round) = (None, 0);
    for numbered in window {
        round = if previous == Some(numbered.hash) { round + 1 } else { 0 };
        previous = Some(numbered.hash);
        if round == rounds.len() {
            rounds.push(Vec::new());
        }
        rounds[round].push(numbered);
    }
    rounds
}

/// The write for a record, unless the record has expired.
fn entry(record: Record, now_ms: u64) -> Option<SetEntry> {
    let record = record.applied_at(now_ms);
    if record.is_deletion {
        return Some(SetEntry::delete(record.key));
    }
    let ttl = record.expires_ms.map(|at| Duration::from_millis(at.saturating_sub(now_ms)));
    (ttl != Some(Duration::ZERO))
        .then(|| SetEntry { ttl, ..SetEntry::set(record.key, record.value) })
}

impl Writer<'_> {
    /// Writes until the reader ends, or too many records have failed. Returns the first record that
    /// was queued but not sent.
    async fn run(&self, mut queue: mpsc::UnboundedReceiver<Numbered>) -> Option<Place> {
        let mut window = Vec::new();
        let mut size = BatchSize::new(self.in_flight.div_ceil(BATCHES_MAX));
        while queue.recv_many(&mut window, usize::MAX).await > 0 {
            let mut rounds = rounds(std::mem::take(&mut window)).into_iter();
            while let Some(round) = rounds.next() {
                let mut batches = Batches::new(round);
                if self.write_round(&mut batches, &mut size).await.is_break() {
                    queue.close();
                    let unsent =
                        batches.into_rest().chain(rounds.flatten()).chain(queue.recv().await);
                    return unsent.map(|numbered| numbered.place).min();
                }
            }
        }
        None
    }

    /// Writes records with distinct keys. Every batch that it starts has ended when it returns.
    async fn write_round(
        &self,
        batches: &mut Batches<Numbered>,
        size: &mut BatchSize,
    ) -> ControlFlow<()> {
        let batches_max = self.in_flight.min(BATCHES_MAX);
        let turn = rand::random();
        let describe = |it: &Numbered| (self.client.replica_id(it.hash, turn), it.bytes());
        let (mut running, mut flow) = (FuturesUnordered::new(), ControlFlow::Continue(()));
        loop {
            while flow.is_continue()
                && running.len() < batches_max
                && let Some(batch) = batches.next(size.records, describe)
            {
                let (count, began) = (batch.len(), Instant::now());
                running.push(async move { (self.write_batch(batch).await, count, began) });
            }
            let Some((has_failed, count, began)) = running.next().await else { return flow };
            size.observe(count, began.elapsed());
            // Invalid lines alone stop only the reader, so the lines before them are still written.
            let too_many = has_failed && self.counts.failed.load(Relaxed) >= self.failures_max;
            if too_many || self.counts.overloaded.load(Relaxed) {
                flow = ControlFlow::Break(());
            }
        }
    }

    /// Returns whether any write failed.
    async fn write_batch(&self, batch: Vec<Numbered>) -> bool {
        let counts = self.counts;
        let (pending, now_ms) = (batch.iter().map(Numbered::memory).sum(), term::now_ms());
        let (registers, batch): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|numbered| numbered.record.register.is_some());
        let (mut about, mut entries) =
            (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
        for numbered in batch {
            let (place, bytes) = (numbered.place, numbered.bytes());
            if let Some(entry) = entry(numbered.record, now_ms) {
                about.push((place, bytes, entry.value.is_none()));
                entries.push(entry);
            } else {
                counts.expired.fetch_add(1, Relaxed);
            }
        }
        let registers = join_all(registers.into_iter().map(|it| self.write_register(it, now_ms)));
        let (results, registers) = tokio::join!(self.client.set_many(entries), registers);
        counts.pending.fetch_sub(pending, Relaxed);
        let has_failed = results.iter().any(Result::is_err) || registers.contains(&true);
        for ((place, bytes, is_deletion), result) in about.into_iter().zip(results) {
            counts.deleted.fetch_add((is_deletion && result.is_ok()).into(), Relaxed);
            counts.count(place, None, bytes, result.err());
        }
        has_failed
    }

    /// Returns whether the write failed.
    async fn write_register(&self, numbered: Numbered, now_ms: u64) -> bool {
        let (counts, place, bytes) = (self.counts, numbered.place, numbered.bytes());
        let Record { key, value, expires_ms, register, .. } = numbered.record;
        let Register { database, kind } = register.expect("only registers are passed");
        let ttl = expires_ms.map(|at| Duration::from_millis(at.saturating_sub(now_ms)));
        let load =
            Load { database, name: key.into(), kind, value: value.into(), ttl, version: None };
        let registers = self.client.registers();
        let Some(result) = registers.load(&load, registers.timeout()).await.transpose() else {
            counts.expired.fetch_add(1, Relaxed);
            return false;
        };
        let has_failed = result.is_err();
        counts.registers.fetch_add((!has_failed).into(), Relaxed);
        // A key from Redis has no line that names it.
        counts.count(place, place.database.map(|_| &load.name[..]), bytes, result.err());
        has_failed
    }
}

impl Counts {
    /// Counts the result of a write.
    fn count(&self, place: Place, key: Option<&[u8]>, bytes: u64, error: Option<Error>) {
        if let Some(error) = error {
            self.overloaded.fetch_or(error.is_overload(), Relaxed);
            let key = key.map(|key| key_label(key) + ": ").unwrap_or_default();
            self.fail(place, format!("{key}{error}"));
        } else {
            self.written.fetch_add(1, Relaxed);
            self.bytes.fetch_add(bytes, Relaxed);
        }
    }

    fn stopped_at(&self, first_unsent: Place) -> String {
        let why = if self.overloaded.load(Relaxed) {
            "the cluster is overloaded; run the import again later, or raise --timeout"
        } else {
            "too many failures"
        };
        format!("stopped at {first_unsent}: {why}")
    }

    fn fail(&self, place: Place, why: String) {
        self.failed.fetch_add(1, Relaxed);
        if let Ok(mut failures) = self.failures.lock() {
            // Records are not written in the order of their lines.
            failures.push((place, why));
            failures.cold_sort();
            failures.truncate(NAMED_MAX);
        }
    }

    fn summary(&self, took: Duration, stopped: Option<String>, remarks: Remarks) -> Summary {
        let failures = self.failures.lock().map(|failures| failures.clone()).unwrap_or_default();
        Summary {
            written: self.written.load(Relaxed),
            registers: self.registers.load(Relaxed),
            deleted: self.deleted.load(Relaxed),
            replaced: remarks.replaced,
            failed: self.failed.load(Relaxed),
            expired: self.expired.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            seconds: took.as_secs_f64(),
            stopped,
            failures: failures.iter().map(|(place, why)| format!("{place}: {why}")).collect(),
            warnings: remarks.warnings,
            skipped: remarks.skipped,
        }
    }
}

#[cfg(test)]
mod tests;
