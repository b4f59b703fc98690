//! A load of unique keys, and the proof afterwards that nothing acknowledged was lost.
//!
//! ```text
//!   writer ─▶ set own/key/n, request id ─▶ acknowledged? ─▶ history ─▶ read from each node
//!      └────▶ get of one of its own acknowledged keys: must be what was written
//! ```

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::ensure;
use coterie::client::{Client, Consistency, Error, Options, ReadOptions, WriteOptions};
use coterie::proto::Receipt;
use coterie_cli::harness::load as generator;
use coterie_cli::harness::load::{Operation, Sample, concurrently, latencies};
use futures_util::StreamExt as _;

use crate::cluster::Cluster;
use crate::common::{eventually, wait_until};

/// A load with this tag gives one key in sixteen a value of up to 350 KB.
pub const WITH_LARGE_VALUES: &str = "sizes";
/// Writers at a time.
const WRITERS: usize = 12;
/// What each pauses after a write and a read: the processors are not to be the limit.
const PAUSE: Duration = Duration::from_millis(15);
/// Reads under way at a time when the history is verified.
const READERS: usize = 24;
/// Tries of one read: a node that has just started may still be finding its peers.
const READ_TRIES: u32 = 5;
/// After a read of all replicas, every replica holds everything within this.
const REPAIR_WITHIN: Duration = Duration::from_secs(20);

/// What a request that got a response did.
#[derive(Debug)]
pub enum Request {
    /// It wrote this key.
    Wrote(String),
    Read(Fate),
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    Acknowledged,
    /// An error; whether it took place may be unknown.
    Failed(String),
    /// A read that did not show what had been acknowledged before, and was promised to.
    Wrong(String),
    /// A read that did not show a write that counted a hint: its replicas may be behind the hint for a time.
    Hidden(String),
}

/// Writers under way.
pub struct Load(Running<Writer>);

/// A closed loop that keeps every sample.
pub type Running<O> = generator::Load<O, Vec<Sample<<O as Operation>::Output>>>;

/// Every request of a load.
pub struct History(Vec<Sample<Request>>);

/// Alternates between writing a new key and reading one of its acknowledged keys.
struct Writer {
    client: Client,
    prefix: String,
    writes: usize,
    reads_next: bool,
    held: Vec<Held>,
}

/// How clients of the load behave: they try each request once more, elsewhere.
pub fn once_more_elsewhere() -> Options {
    Options { attempts: 2, ..Options::default() }
}

/// How clients behave that outlast a time without a quorum.
pub fn patient() -> Options {
    Options { attempts: 8, ..Options::default() }
}

/// What is written under a key: of various lengths, and never the same for two keys.
pub fn value_of(key: &str) -> Vec<u8> {
    let length = key.bytes().map(usize::from).sum::<usize>() % 700;
    let is_large = key.starts_with(WITH_LARGE_VALUES) && length.is_multiple_of(16);
    let length = if is_large { 500 * length } else { length };
    format!("{key}={}", "v".repeat(length)).into_bytes()
}

/// The same for every attempt of a key's write.
fn request_id(key: &str) -> [u8; 16] {
    xxhash_rust::xxh3::xxh3_128(key.as_bytes()).to_be_bytes()
}

impl Load {
    /// Starts writers whose keys begin with `tag`.
    pub fn start(client: &Client, tag: &str) -> Self {
        Self(Running::closed((0..WRITERS).map(|writer| Writer {
            client: client.clone(),
            prefix: format!("{tag}/{writer}"),
            writes: 0,
            reads_next: false,
            held: Vec::new(),
        })))
    }

    /// Starts writers on all nodes, and waits until `writes` have been acknowledged.
    pub async fn warm(cluster: &Cluster, tag: &str, writes: usize) -> Self {
        let load = Self::start(&cluster.client(once_more_elsewhere()), tag);
        load.progress(writes).await;
        load
    }

    /// Waits until so many more writes have been acknowledged.
    pub async fn progress(&self, more: usize) {
        progress(|| writes(&self.0.recorder()).count(), more).await;
    }

    /// Lets the requests under way end.
    pub async fn stop(self) -> History {
        History(self.0.stop().await.0)
    }

    /// Stops the load, and asserts [`History::assert_no_failure`].
    pub async fn stop_without_failure(self, since: Instant) -> History {
        let history = self.stop().await;
        history.assert_no_failure(since);
        history
    }
}

/// Waits until `acknowledged` has grown by `more`.
pub async fn progress(acknowledged: impl Fn() -> usize, more: usize) {
    let (goal, limit) = (acknowledged() + more, Duration::from_secs(60));
    wait_until(limit, "the load does not go on", async || acknowledged() >= goal).await;
}

fn writes(samples: &[Sample<Request>]) -> impl Iterator<Item = (&String, &Sample<Request>)> {
    samples.iter().filter_map(|sample| match &sample.result {
        Ok(Request::Wrote(key)) => Some((key, sample)),
        Ok(Request::Read(_)) | Err(_) => None,
    })
}

impl Operation for Writer {
    type Output = Request;

    async fn request(&mut self) -> Result<Request, String> {
        if std::mem::take(&mut self.reads_next) { self.read().await } else { self.write().await }
    }

    fn think_time(&mut self) -> Duration {
        if self.reads_next { Duration::ZERO } else { PAUSE }
    }
}

impl Writer {
    async fn write(&mut self) -> Result<Request, String> {
        let (key, began) = (format!("{}/{}", self.prefix, self.writes), Instant::now());
        let options =
            WriteOptions { request_id: Some(request_id(&key)), ..WriteOptions::default() };
        let written = self.client.set_with(key.clone(), value_of(&key), &options).await;
        self.writes += 1;
        self.reads_next = written.is_ok() || !self.held.is_empty();
        let receipt = written.map_err(|error| format!("set {key}: {error}"))?.receipt;
        self.held.push(Held {
            key: key.clone(),
            receipt,
            took: began.elapsed(),
            at: Instant::now(),
        });
        Ok(Request::Wrote(key))
    }

    /// Reads an old key or the newest, in turn.
    async fn read(&self) -> Result<Request, String> {
        let (number, count, began) = (self.writes - 1, self.held.len(), Instant::now());
        let held = &self.held[if number % 2 == 0 { number * 7919 % count } else { count - 1 }];
        let fate = match self.client.get(held.key.clone()).await {
            Ok(None) => held.missed(began),
            got => judge(&held.key, got.map(|got| got.map(|got| got.value))),
        };
        match fate {
            Fate::Failed(why) => Err(format!("get {why}")),
            fate => Ok(Request::Read(fate)),
        }
    }
}

/// An acknowledged write.
struct Held {
    key: String,
    receipt: Receipt,
    took: Duration,
    at: Instant,
}

impl Held {
    /// What it means that a read found nothing, by what the write had reached.
    fn missed(&self, read: Instant) -> Fate {
        let Self { key, receipt, took, .. } = self;
        let ago = read.duration_since(self.at);
        let what = format!(
            "{key} is not found, acknowledged {ago:.1?} before, after {took:.1?}: {receipt:?}"
        );
        if receipt.hints.is_empty() { Fate::Wrong(what) } else { Fate::Hidden(what) }
    }
}

/// What a read of an acknowledged key means.
fn judge(key: &str, read: Result<Option<bytes::Bytes>, Error>) -> Fate {
    match read {
        Ok(Some(value)) if value == value_of(key) => Fate::Acknowledged,
        Ok(Some(_)) => Fate::Wrong(format!("{key} has another value")),
        Ok(None) => Fate::Wrong(format!("{key} is not found")),
        Err(error) => Fate::Failed(format!("{key}: {error}")),
    }
}

impl History {
    /// The acknowledged writes, with their keys.
    pub fn writes(&self) -> impl Iterator<Item = (&String, &Sample<Request>)> {
        writes(&self.0)
    }

    /// Keys whose writes were acknowledged.
    pub fn acknowledged(&self) -> Vec<String> {
        self.writes().map(|(key, _)| key.clone()).collect()
    }

    /// No request has failed. Times in the message count from `since`.
    pub fn assert_no_failure(&self, since: Instant) {
        let failed = self.0.iter().filter_map(|Sample { began, took, result, .. }| {
            let (at, why) = (began.saturating_duration_since(since), result.as_ref().err()?);
            Some(format!("at {at:.1?}, took {took:.1?}: {why}"))
        });
        let failures: Vec<String> = failed.collect();
        let first = &failures[..failures.len().min(5)];
        assert!(failures.is_empty(), "{} requests failed: {first:#?}", failures.len());
    }

    /// A latency quantile of the requests that began within a span, and their number.
    pub fn quantile(&self, from: Instant, to: Instant, part: f64) -> (Duration, u64) {
        let latencies = latencies(&self.0, from..to);
        (latencies.quantile(part), latencies.count())
    }

    /// After hinted handoff, nothing is lost, every replica has every write, and no node has exited.
    pub async fn assert_converged(&self, cluster: &mut Cluster) {
        cluster.wait_without_hints().await;
        self.assert_nothing_lost(cluster).await;
        self.assert_each_holds_all(cluster).await;
        cluster.assert_running();
    }

    /// No read was wrong meanwhile, and each node that runs shows every acknowledged write.
    pub async fn assert_nothing_lost(&self, cluster: &Cluster) {
        let mut wrong = Vec::new();
        for sample in &self.0 {
            match &sample.result {
                Ok(Request::Read(Fate::Wrong(what))) => wrong.push(what),
                Ok(Request::Read(Fate::Hidden(what))) => println!("hidden for a time: {what}"),
                _ => {}
            }
        }
        assert!(wrong.is_empty(), "wrong answers under load: {wrong:#?}");
        self.assert_all_there(cluster).await;
    }

    /// Each node that runs shows every acknowledged write.
    pub async fn assert_all_there(&self, cluster: &Cluster) {
        let keys = self.acknowledged();
        assert!(keys.len() >= 50, "the load was hardly there: {} writes", keys.len());
        for node in cluster.running() {
            let client = cluster.client_of(node);
            let lost = missing(&client, &keys, Consistency::Quorum).await;
            assert!(lost.is_empty(), "node-{node} does not show {}: {lost:#?}", lost.len());
        }
    }

    /// How many acknowledged writes a node does not show.
    pub async fn lost(&self, cluster: &Cluster, node: usize) -> usize {
        missing(&cluster.client_of(node), &self.acknowledged(), Consistency::Quorum).await.len()
    }

    /// A node has on its own disk whatever was acknowledged before some time, as far as it is a replica. Looking repairs nothing.
    pub async fn assert_on_disk(&self, cluster: &Cluster, node: usize, before: Instant) {
        let (client, mut held) = (cluster.client_of(node), 0);
        for (key, _) in self.writes().filter(|(_, write)| write.began + write.took < before) {
            let seen = client.inspect(&cluster.address(node), key.clone()).await.unwrap();
            let holds = seen.own.is_some_and(|own| !own.siblings.is_empty());
            assert!(holds || !seen.home, "the disk of node-{node} lacks {key}");
            held += usize::from(holds);
        }
        assert!(held >= 50, "node-{node} is a home of hardly anything: {held} keys");
    }

    /// After a read of all replicas, which repairs, each node holds every acknowledged write by
    /// itself.
    pub async fn assert_each_holds_all(&self, cluster: &Cluster) {
        let keys = self.acknowledged();
        let lost = missing(&cluster.client_of(0), &keys, Consistency::All).await;
        assert!(lost.is_empty(), "of all replicas, none has {}: {lost:#?}", lost.len());
        for node in 0..cluster.size() {
            let client = cluster.client_of(node);
            let mut absent = keys.clone();
            eventually(REPAIR_WITHIN, async || {
                absent = missing(&client, &absent, Consistency::One).await.into_keys().collect();
                ensure!(absent.is_empty(), "node-{node} itself lacks {absent:?}");
                Ok(())
            })
            .await;
        }
    }
}

/// Keys that a client does not read as they were written, and why not.
async fn missing(
    client: &Client,
    keys: &[String],
    consistency: Consistency,
) -> BTreeMap<String, Fate> {
    let reads =
        keys.iter().map(|key| async move { (key.clone(), read(client, key, consistency).await) });
    let mut fates: BTreeMap<String, Fate> = concurrently(READERS, reads).collect().await;
    fates.retain(|_, fate| *fate != Fate::Acknowledged);
    fates
}

async fn read(client: &Client, key: &str, consistency: Consistency) -> Fate {
    let options = ReadOptions { consistency: Some(consistency), ..ReadOptions::default() };
    for attempt in 1.. {
        let got = client.get_with(key.to_owned(), &options).await;
        let fate = judge(key, got.map(|reading| reading.value));
        if !matches!(fate, Fate::Failed(_)) || attempt == READ_TRIES {
            return fate;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    unreachable!("the last attempt returns")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_is_gone_and_one_that_changed_are_found_missing() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_of(0);
    client.set("there", value_of("there")).await.unwrap();
    client.set("changed", "something else").await.unwrap();
    let keys = ["there", "changed", "gone"].map(str::to_owned);
    let found = missing(&client, &keys, Consistency::Quorum).await;
    assert_eq!(found.keys().collect::<Vec<_>>(), ["changed", "gone"], "{found:?}");
    assert!(found.values().all(|fate| matches!(fate, Fate::Wrong(_))), "{found:?}");
}
