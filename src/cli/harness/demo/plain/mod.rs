//! The workload of an ordinary client: plain writes, which carry no context.
//!
//! Each key gets a few writes (set, overwrite, set with TTL, delete), strictly in sequence and each
//! through a random node. An attempt that misses its deadline is retried on another node with the
//! same request ID. The abandoned attempt is not cancelled, as behind a proxy, so a paused node
//! still runs it after it resumes. The [`oracle`] checks every read.

mod oracle;

use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_client::{Client, Consistency, Error, Options, ReadOptions, WriteOptions, Written};
use futures_util::future::join_all;
use rand::rngs::ChaCha8Rng;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::oracle::Tally;
use self::oracle::{Oracle, ReadTime, Reply, Write};
use super::text;
use crate::harness::load::{Done, Load, Operation, Phases};

/// How long the client waits for one attempt. The demo pauses a node for longer than this.
pub const DEADLINE: Duration = Duration::from_millis(400);
/// Concurrent writers. Each has its own keys and one request in flight.
const WRITERS: usize = 16;
/// The time between a writer's requests, which keeps this workload small next to the mixed load.
const PACE: Duration = Duration::from_millis(40);
/// Keys that a writer uses at a time: few, so that a key is written again during a pause.
const ACTIVE_KEYS: usize = 6;
/// A key is retired after at most this many writes. Later writes then cannot hide a violation, and
/// no attempt is more than eight writes late, which would be outside the guarantee.
const WRITES_PER_KEY_MAX: usize = 6;
/// Short enough that values expire while the workload runs.
const TTL: Duration = Duration::from_millis(500);
/// Allows for nodes that round expiry times to milliseconds.
const TTL_SLACK: Duration = Duration::from_millis(10);
/// A write is given up after this many attempts once the workload is stopping, and so is a final
/// read. Until then, a write is retried for as long as the cluster is unavailable.
const LAST_ATTEMPTS: usize = 8;

/// The running workload.
pub struct Workload {
    load: Load<Writer, Phases>,
    stopping: CancellationToken,
}

struct Writer {
    seed: u64,
    number: usize,
    /// Chooses keys and operations. It never depends on replies, so a seed repeats the choices.
    choices: ChaCha8Rng,
    /// Chooses nodes.
    routes: ChaCha8Rng,
    /// One client for each node. None of them retries.
    nodes: Vec<Client>,
    attempts: TaskTracker,
    stopping: CancellationToken,
    active: Vec<ActiveKey>,
    keys_used: usize,
    oracle: Oracle,
}

#[derive(Clone)]
struct ActiveKey {
    key: Bytes,
    written: usize,
    writes_max: usize,
}

impl Workload {
    /// Starts the writers.
    ///
    /// # Errors
    /// If an address is invalid.
    pub fn start(seed: u64, addresses: &[String]) -> Result<Self, Error> {
        let options = Options { attempts: 1, pinned: true, ..Options::default() };
        let nodes = addresses.iter().map(|address| Client::connect([address], options.clone()));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let stopping = CancellationToken::new();
        let writers = (0..WRITERS).map(|number| Writer {
            seed,
            number,
            choices: text::generator(seed, &format!("plain/{number}")),
            routes: text::generator(seed, &format!("plain/{number}/routes")),
            nodes: nodes.clone(),
            attempts: TaskTracker::new(),
            stopping: stopping.clone(),
            active: Vec::new(),
            keys_used: 0,
            oracle: Oracle::default(),
        });
        Ok(Self { load: Load::closed(writers), stopping })
    }

    /// Stops writing, waits for the TTLs, and reads all keys from all replicas.
    pub async fn finish(self) -> Tally {
        self.stopping.cancel();
        let (_, writers) = self.load.stop().await;
        let mut tally = Tally::default();
        for writer in join_all(writers.into_iter().map(Writer::finish)).await {
            tally.add(writer);
        }
        tally
    }
}

impl Operation for Writer {
    type Output = Done;

    async fn request(&mut self) -> Result<Done, String> {
        while self.active.len() < ACTIVE_KEYS {
            let key = self.next_key();
            self.active.push(key);
        }
        let at = text::below(&mut self.choices, ACTIVE_KEYS);
        let ActiveKey { key, written, writes_max } = self.active[at].clone();
        // Reads are the minority, because read repair hides a replica that missed a write.
        if written > 0 && text::below(&mut self.choices, 4) == 0 {
            self.read(&key).await;
            return Ok(Done::Nothing);
        }
        let write = self.write(&key, written).await;
        self.active[at].written += 1;
        if written + 1 == writes_max || write.reply == Reply::Unknown {
            self.active[at] = self.next_key();
        }
        self.oracle.wrote(&key, write);
        Ok(Done::Nothing)
    }

    fn think_time(&mut self) -> Duration {
        PACE
    }
}

impl Writer {
    async fn finish(mut self) -> Tally {
        self.attempts.close();
        self.attempts.wait().await;
        sleep(TTL + TTL_SLACK).await;
        for key in self.oracle.keys() {
            self.read_final(&key).await;
        }
        self.oracle.finish()
    }

    fn next_key(&mut self) -> ActiveKey {
        let key = text::key(self.seed, &format!("plain/w{:02}", self.number), self.keys_used);
        self.keys_used += 1;
        let writes_max = 2 + text::below(&mut self.choices, WRITES_PER_KEY_MAX - 1);
        ActiveKey { key: key.into(), written: 0, writes_max }
    }

    /// Chooses the key's next write, and sends it until a node acknowledges it.
    async fn write(&mut self, key: &Bytes, sequence: usize) -> Write {
        let value = Bytes::from(text::value(self.seed, key, sequence));
        let (value, ttl) = match text::below(&mut self.choices, 4) {
            0 if sequence > 0 => (None, None),
            1 => (Some(value), Some(TTL)),
            _ => (Some(value), None),
        };
        let request_id = Some(text::request_id(&mut self.choices));
        let options = WriteOptions { ttl, request_id, ..WriteOptions::default() };
        let expires = ttl.map(|ttl| Instant::now() + ttl.saturating_sub(TTL_SLACK));
        let mut write = Write { value, expires, reply: Reply::Unknown, retried: false };
        let mut node = text::below(&mut self.routes, self.nodes.len());
        let mut attempts_left = LAST_ATTEMPTS;
        while attempts_left > 0 {
            let client = self.nodes[node].clone();
            let attempt = send(client, key.clone(), write.value.clone(), options.clone());
            match timeout(DEADLINE, self.attempts.spawn(attempt)).await {
                Ok(Ok(Ok(_))) => return Write { reply: Reply::Acknowledged, ..write },
                Ok(_) => sleep(PACE).await,
                Err(_) => {}
            }
            write.retried = true;
            attempts_left -= usize::from(self.stopping.is_cancelled());
            let others = self.nodes.len() - 1;
            node = (node + 1 + text::below(&mut self.routes, others)) % self.nodes.len();
        }
        write
    }

    /// Reads a key at QUORUM. A read that fails shows nothing, and is not repeated.
    async fn read(&mut self, key: &Bytes) {
        let options = ReadOptions { timeout: Some(DEADLINE), ..ReadOptions::default() };
        if let Ok(reading) = self.any_node().get_with(key.clone(), &options).await {
            self.oracle.read(key, reading.value.as_ref(), ReadTime::At(Instant::now()));
        }
    }

    async fn read_final(&mut self, key: &Bytes) {
        let options = ReadOptions { consistency: Some(Consistency::All), ..ReadOptions::default() };
        for attempt in 1..=LAST_ATTEMPTS {
            match self.any_node().get_with(key.clone(), &options).await {
                Ok(reading) => {
                    return self.oracle.read(key, reading.value.as_ref(), ReadTime::Final);
                }
                Err(error) if attempt == LAST_ATTEMPTS => {
                    self.oracle.unread(key, error.to_string());
                }
                Err(_) => sleep(PACE).await,
            }
        }
    }

    fn any_node(&mut self) -> Client {
        self.nodes[text::below(&mut self.routes, self.nodes.len())].clone()
    }
}

/// One attempt on one node.
async fn send(
    client: Client,
    key: Bytes,
    value: Option<Bytes>,
    options: WriteOptions,
) -> Result<Written, Error> {
    match value {
        Some(value) => client.set_with(key, value, &options).await,
        None => client.delete_with(key, &options).await,
    }
}
