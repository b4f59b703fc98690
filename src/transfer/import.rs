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
use super::sink::is_zero;
use super::skipped::Skipped;
use super::source::{Remarks, Source};
use crate::client::registers::Load;
use crate::client::{Client, Error, Overload as _, SetEntry};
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
    /// Records that were not, lines that are no records among them.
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
                about.push((place, bytes));
                entries.push(entry);
            } else {
                counts.expired.fetch_add(1, Relaxed);
            }
        }
        let registers = join_all(registers.into_iter().map(|it| self.write_register(it, now_ms)));
        let (results, registers) = tokio::join!(self.client.set_many(entries), registers);
        counts.pending.fetch_sub(pending, Relaxed);
        let has_failed = results.iter().any(Result::is_err) || registers.contains(&true);
        for ((place, bytes), result) in about.into_iter().zip(results) {
            counts.count(place, None, bytes, result.err());
        }
        has_failed
    }

    /// Returns whether the write failed.
    async fn write_register(&self, numbered: Numbered, now_ms: u64) -> bool {
        let (counts, place, bytes) = (self.counts, numbered.place, numbered.bytes());
        let Record { key, value, expires_ms, register } = numbered.record;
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
            failures.sort();
            failures.truncate(NAMED_MAX);
        }
    }

    fn summary(&self, took: Duration, stopped: Option<String>, remarks: Remarks) -> Summary {
        let failures = self.failures.lock().map(|failures| failures.clone()).unwrap_or_default();
        Summary {
            written: self.written.load(Relaxed),
            registers: self.registers.load(Relaxed),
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
mod tests {
    use super::*;
    use crate::client::Options;
    use crate::harness::fake::FakeCluster;
    use crate::transfer::options::{InputFormat, InputOptions};
    use crate::transfer::read::Reader;
    use crate::types::Key;
    use std::io::Cursor;
    use std::path::Path;

    async fn import_text(fake: &FakeCluster, text: &str, format: InputFormat) -> Summary {
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        let options = InputOptions { format: Some(format), ..InputOptions::default() };
        let input = Reader::open(Cursor::new(text.to_owned()), Path::new("-"), &options).unwrap();
        run(client, input, 8, 3).await.unwrap()
    }

    #[test]
    fn a_record_is_written_with_the_time_that_it_has_left() {
        let ttl = |expires_ms| {
            entry(Record { expires_ms, ..Record::new("k", "v") }, 1000).map(|entry| entry.ttl)
        };
        assert_eq!(ttl(None), Some(None));
        assert_eq!(ttl(Some(1001)), Some(Some(Duration::from_millis(1))));
        assert_eq!((ttl(Some(1000)), ttl(Some(999))), (None, None));
    }

    #[test]
    fn a_window_is_written_in_ring_order_and_a_repeated_key_in_later_rounds() {
        let numbered =
            |line| Numbered::new(Place::line(line), Record::new(format!("k{}", line % 40), "v"));
        let rounds = rounds((0..100).map(numbered).collect());
        assert_eq!(rounds.iter().map(Vec::len).collect::<Vec<_>>(), [40, 40, 20]);
        for (number, round) in (0..).zip(&rounds) {
            assert!(round.iter().all(|it| it.place.line / 40 == number));
            assert!(round.is_sorted_by_key(|it| Key::new(it.record.key.clone()).unwrap().hash()));
        }
    }

    #[test]
    fn batches_grow_while_they_are_fast_and_shrink_when_they_are_slow() {
        let (mut size, fast, slow) = (BatchSize::new(100), Duration::ZERO, BATCH_SLOW);
        let batches =
            [(16, fast), (16, fast), (32, fast), (64, fast), (1, fast), (100, slow), (20, slow)];
        let sizes = batches.map(|(records, took)| {
            size.observe(records, took);
            size.records
        });
        assert_eq!(sizes, [32, 32, 64, 100, 100, 50, 16]);
    }

    #[tokio::test]
    async fn refused_writes_stop_the_import_although_it_has_read_further() {
        let fake = FakeCluster::start(1).await;
        let text = format!("a\t1\n{}", "\tno key\n".repeat(200));
        let summary = import_text(&fake, &text, InputFormat::Tsv).await;
        assert_eq!((summary.written, summary.failed), (1, 3));
        assert!(summary.stopped.unwrap().ends_with("too many failures"));
    }

    #[tokio::test]
    async fn lines_before_too_many_invalid_ones_are_written() {
        let fake = FakeCluster::start(1).await;
        let lines: Vec<String> = (0..50).map(|i| format!("k{i}\tv\n")).collect();
        let summary =
            import_text(&fake, &(lines.concat() + "a\nb\nc\nd\t1\n"), InputFormat::Tsv).await;
        assert_eq!((summary.written, summary.failed), (50, 3));
    }

    #[tokio::test]
    async fn the_last_line_of_a_key_wins() {
        let fake = FakeCluster::start(1).await;
        let lines: Vec<String> = (0..500).map(|i| format!("k{}\tv{i}", i % 10)).collect();
        let summary = import_text(&fake, &lines.join("\n"), InputFormat::Tsv).await;
        assert_eq!((summary.written, summary.failed), (500, 0));
        for key in 0..10 {
            let value = fake.value(format!("k{key}").as_bytes()).unwrap();
            assert_eq!(value, format!("v{}", 490 + key).into_bytes());
        }
    }

    #[tokio::test]
    async fn a_record_that_the_cluster_refuses_is_named_by_its_line_and_the_others_are_written() {
        let fake = FakeCluster::start(1).await;
        let summary = import_text(&fake, "a\t1\n\tno key\nb\t2\n", InputFormat::Tsv).await;
        assert_eq!((summary.written, summary.failed), (2, 1));
        let told = &summary.failures[0];
        assert!(told.starts_with("line 2: key: a key must be 1 to 4096 bytes"), "{told}");
    }

    #[tokio::test]
    async fn a_cluster_without_registers_fails_their_lines_and_gets_the_keys() {
        let fake = FakeCluster::start(2).await;
        let text = r#"{"register":"r","value":"1"}{"key":"k","value":"2"}"#.replace("}{", "}\n{");
        let summary = import_text(&fake, &text, InputFormat::Ndjson).await;
        assert_eq!((summary.written, summary.failed, fake.value(b"r")), (1, 1, None));
        assert!(summary.failures[0].contains("does not serve registers"), "{summary:?}");
    }

    #[tokio::test]
    async fn bad_lines_are_named_and_do_not_stop_the_good_ones() {
        let fake = FakeCluster::start(1).await;
        let summary = import_text(&fake, "a\t1\nbad\nb\t2\n", InputFormat::Tsv).await;
        assert_eq!((summary.written, summary.failed), (2, 1));
        assert!(summary.failures[0].starts_with("line 2: "), "{:?}", summary.failures);
        assert_eq!(summary.stopped, None);
    }

    #[tokio::test]
    async fn a_lasting_overload_stops_the_import_whatever_the_limit_of_failures() {
        let fake = FakeCluster::start(1).await;
        fake.overload(usize::MAX);
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        let text = Cursor::new("k\tv\n".repeat(1000));
        let input = Reader::open(text, Path::new("a.tsv"), &InputOptions::default()).unwrap();
        let client = client.throttled(Duration::from_millis(50));
        let summary = run(client, input, 8, u64::MAX).await.unwrap();
        assert_eq!((summary.written, summary.failed), (0, 1));
        assert!(summary.failures[0].contains("stayed overloaded for 50ms"), "{summary:?}");
        assert!(summary.stopped.unwrap().contains("line 2: the cluster is overloaded"));
    }

    #[tokio::test]
    async fn too_many_failures_stop_the_import() {
        let fake = FakeCluster::start(1).await;
        let summary = import_text(&fake, &"bad\n".repeat(1000), InputFormat::Ndjson).await;
        assert_eq!(summary.failed, 3);
        assert!(summary.stopped.unwrap().contains("line 3"));
    }
}
