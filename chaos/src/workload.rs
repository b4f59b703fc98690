//! What clients do. Each does one thing after the other; all choices come from the seed and the
//! client's number, so that a seed repeats them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::ChaCha8Rng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;

use crate::caller::{Called, Caller, Nodes, Subject};
use crate::history::Recorder;
use crate::scenario::WorkloadKind;
use crate::stock::Change;

/// Keys that all clients add to at a time: few, so that they meet.
const CARTS: u64 = 8;
/// Additions that are tried before clients go on to other carts, which bounds their values.
const ADDITIONS: u64 = 60 * CARTS;
/// Keys of the shared register.
const REGISTERS: u64 = 4;
/// Keys that all clients overwrite.
const OVERWRITTEN: u64 = 16;
/// Of a hundred operations on registers and sessions, how many write.
const WRITES_PERCENT: u64 = 40;
/// Of a hundred operations on unique keys, how many write.
const NEW_PERCENT: u64 = 70;
/// The TTL of values that have one. All of them expire before the final read.
pub const TTL_MS: u64 = 500;
/// How many keys a client works on. With few, a key's next write falls into the same fault.
const OPEN_KEYS: usize = 2;
/// Writes per key.
const SHORT: std::ops::RangeInclusive<u32> = 2..=4;
/// Writes per key for one key in ten: around the limit of eight writes for a safe retry.
const LONG: std::ops::RangeInclusive<u32> = 5..=12;
/// Writes per key behind proxies: so many that a key forgets the request ID of an attempt that is held back.
const BEHIND_PROXIES: std::ops::RangeInclusive<u32> = 20..=30;

/// Keys of the `mixed` workload that are written at a time.
const MIXED_KEYS: u64 = 16;
/// How often clients change each. A change is at most two writes, so every retry is within its limit.
const MIXED_CHANGES: u64 = 4;

/// A key that a client will write again.
struct OpenKey {
    key: String,
    written: u32,
    planned: u32,
}

/// What clients share.
#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    idle: Arc<AtomicBool>,
    additions: AtomicU64,
    /// The changes of the `mixed` workload: the default ones, and the sloppy ones.
    mixed_changes: [AtomicU64; 2],
}

/// The clients, under way.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

/// How much is done, and of what.
#[derive(Clone, Debug)]
pub struct Mix {
    /// Stands in every key: what an earlier run has left in the cluster is not taken for this one's.
    pub run: String,
    /// Clients.
    pub clients: u32,
    /// Operations a second that all together try at most.
    pub rate: u32,
    /// Which workloads, and how often each.
    pub weights: BTreeMap<WorkloadKind, u32>,
    /// The share of the clients that send sloppy requests.
    pub sloppy_percent: u32,
    /// For all choices.
    pub seed: u64,
    /// The addresses of the proxies through which the `sequence` workload writes, if it does.
    pub proxies: Vec<String>,
}

struct Worker {
    run: String,
    number: u32,
    caller: Caller,
    shared: Arc<Shared>,
    random: ChaCha8Rng,
    weights: Vec<(WorkloadKind, u32)>,
    counts: BTreeMap<WorkloadKind, u64>,
    written: Vec<String>,
    /// A key that was written and is to be deleted, with its context.
    doomed: Option<(String, Bytes)>,
    open_keys: Vec<OpenKey>,
    is_behind_proxies: bool,
}

impl Load {
    /// Starts the clients. Each one stays with one of the `groups` of nodes.
    ///
    /// # Errors
    /// If the address of a proxy is invalid.
    pub fn start(
        mix: &Mix,
        groups: &[Arc<Nodes>],
        recorder: &Arc<Recorder>,
    ) -> anyhow::Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut clients = JoinSet::new();
        let pace = Duration::from_secs(1).mul_f64(f64::from(mix.clients) / f64::from(mix.rate));
        for (number, nodes) in (0..mix.clients).zip(groups.iter().cycle()) {
            // The sloppy clients are spread evenly among the others.
            let sloppy_among = |clients: u32| clients * mix.sloppy_percent / 100;
            let sloppy = sloppy_among(number + 1) > sloppy_among(number);
            let worker = Worker {
                run: mix.run.clone(),
                number,
                caller: Caller::new(nodes.clone(), recorder.clone(), number)
                    .with_sloppy(sloppy)
                    .retrying_through(&mix.proxies)?,
                shared: shared.clone(),
                random: ChaCha8Rng::seed_from_u64(mix.seed ^ (u64::from(number) << 32)),
                weights: mix.weights.iter().map(|(kind, weight)| (*kind, *weight)).collect(),
                counts: BTreeMap::new(),
                written: Vec::new(),
                doomed: None,
                open_keys: Vec::new(),
                is_behind_proxies: !mix.proxies.is_empty(),
            };
            let first = pace.mul_f64(f64::from(number) / f64::from(mix.clients));
            clients.spawn(worker.run(first, pace));
        }
        Ok(Self { shared, clients })
    }

    /// While it is set, the clients begin no request.
    pub fn idle_switch(&self) -> Arc<AtomicBool> {
        self.shared.idle.clone()
    }

    /// Lets every client end what it is at.
    ///
    /// # Errors
    /// If one of them panicked, which is a defect of the harness.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended?;
        }
        Ok(())
    }
}

impl Worker {
    async fn run(mut self, first: Duration, pace: Duration) {
        let mut next = tokio::time::Instant::now() + first;
        while !self.shared.stop.load(Relaxed) {
            tokio::time::sleep_until(next).await;
            // Whoever is late does not catch up: the rate is a ceiling.
            next = (next + pace).max(tokio::time::Instant::now());
            if self.shared.idle.load(Relaxed) {
                continue;
            }
            match self.choose() {
                WorkloadKind::Set => self.set().await,
                WorkloadKind::Cart => self.cart().await,
                WorkloadKind::Register => self.register().await,
                WorkloadKind::Session => self.session().await,
                WorkloadKind::Overwrite => self.overwrite().await,
                WorkloadKind::Delete => self.delete().await,
                WorkloadKind::Sequence => self.sequence().await,
                WorkloadKind::Mixed => self.mixed().await,
            }
        }
    }

    fn choose(&mut self) -> WorkloadKind {
        let sum: u32 = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut at = self.random.random_range(0..sum);
        for (kind, weight) in &self.weights {
            if at < *weight {
                return *kind;
            }
            at -= weight;
        }
        unreachable!("{at} lies beyond all weights")
    }

    /// How often this workload was chosen before.
    fn count(&mut self, kind: WorkloadKind) -> u64 {
        let count = self.counts.entry(kind).or_default();
        *count += 1;
        *count
    }

    /// A key of this run. Sloppy and default requests never share one.
    fn key(&self, kind: WorkloadKind, rest: impl Display) -> String {
        let mode = if self.caller.is_sloppy(kind) { "sloppy/" } else { "" };
        format!("{}/{}/{mode}{rest}", kind.name(), self.run)
    }

    fn percent(&mut self) -> u64 {
        self.random.random_range(0..100)
    }

    fn change(&mut self, value: Option<String>, context: Bytes) -> Change {
        let mut request_id = [0; 16];
        self.random.fill_bytes(&mut request_id);
        Change { value, context, request_id, ..Change::default() }
    }

    async fn set(&mut self) {
        let (percent, number) = (self.percent(), self.count(WorkloadKind::Set));
        if percent >= NEW_PERCENT && !self.written.is_empty() {
            let at = self.random.random_range(0..self.written.len());
            let key = self.written[at].clone();
            let subject = Subject { workload: WorkloadKind::Set, key: &key };
            self.caller.read(&subject).await;
            return;
        }
        let key = self.key(WorkloadKind::Set, format_args!("{}/{number}", self.number));
        let subject = Subject { workload: WorkloadKind::Set, key: &key };
        let change = self.change(Some(format!("{number}@{key}")), Bytes::new());
        self.caller.write(&subject, &change).await;
        self.written.push(key);
    }

    async fn cart(&mut self) {
        let generation = self.shared.additions.fetch_add(1, Relaxed) / ADDITIONS;
        let cart = self.random.random_range(0..CARTS);
        let key = self.key(WorkloadKind::Cart, format_args!("{generation}/{cart}"));
        let subject = Subject { workload: WorkloadKind::Cart, key: &key };
        let count = self.count(WorkloadKind::Cart);
        let token = format!("{}-{count}", self.number);
        let Called::Ok((_, shown)) = self.caller.read(&subject).await else { return };
        let mut union: BTreeSet<&str> =
            shown.values.iter().flat_map(|value| tokens(value)).collect();
        union.insert(&token);
        let value = union.into_iter().collect::<Vec<_>>().join(" ");
        let change = self.change(Some(value), shown.context);
        self.caller.write(&subject, &change).await;
    }

    async fn register(&mut self) {
        let (percent, number) = (self.percent(), self.count(WorkloadKind::Register));
        let register = self.random.random_range(0..REGISTERS);
        let key = self.key(WorkloadKind::Register, register);
        let subject = Subject { workload: WorkloadKind::Register, key: &key };
        if percent < WRITES_PERCENT {
            let change = self.change(Some(format!("{}-{number}", self.number)), Bytes::new());
            self.caller.write(&subject, &change).await;
        } else {
            self.caller.read(&subject).await;
        }
    }

    async fn session(&mut self) {
        let percent = self.percent();
        let key = self.key(WorkloadKind::Session, self.number);
        let subject = Subject { workload: WorkloadKind::Session, key: &key };
        if percent < WRITES_PERCENT {
            let number = self.count(WorkloadKind::Session);
            let change = self.change(Some(format!("{number}@{key}")), Bytes::new());
            self.caller.write(&subject, &change).await;
        } else {
            self.caller.read(&subject).await;
        }
    }

    async fn overwrite(&mut self) {
        let number = self.count(WorkloadKind::Overwrite);
        let overwritten = self.random.random_range(0..OVERWRITTEN);
        let key = self.key(WorkloadKind::Overwrite, overwritten);
        let subject = Subject { workload: WorkloadKind::Overwrite, key: &key };
        let change = self.change(Some(format!("{}-{number}", self.number)), Bytes::new());
        self.caller.write(&subject, &change).await;
    }

    /// Writes a key, and the next time deletes it: so a fault may come between the two.
    async fn delete(&mut self) {
        if let Some((key, context)) = self.doomed.take() {
            let subject = Subject { workload: WorkloadKind::Delete, key: &key };
            let change = self.change(None, context);
            self.caller.write(&subject, &change).await;
            return;
        }
        let count = self.count(WorkloadKind::Delete);
        let key = self.key(WorkloadKind::Delete, format_args!("{}/{count}", self.number));
        let subject = Subject { workload: WorkloadKind::Delete, key: &key };
        let change = self.change(Some(format!("doomed@{key}")), Bytes::new());
        if let Called::Ok(context) = self.caller.write(&subject, &change).await {
            self.doomed = Some((key, context));
        }
    }

    /// The workload of an ordinary client. It writes each key strictly in sequence, through random
    /// nodes, at the default consistency level and without contexts: set, overwrite, set with a TTL,
    /// and delete.
    ///
    /// Only the final state of a key is checked, and a later write repairs earlier damage. So a client
    /// writes many keys a few times each, and every fault falls near the last write of some keys.
    async fn sequence(&mut self) {
        while self.open_keys.len() < OPEN_KEYS {
            let count = self.count(WorkloadKind::Sequence);
            let key = self.key(WorkloadKind::Sequence, format_args!("{}/{count}", self.number));
            let lengths = if self.is_behind_proxies {
                BEHIND_PROXIES
            } else if self.percent() < 10 {
                LONG
            } else {
                SHORT
            };
            let planned = self.random.random_range(lengths);
            self.open_keys.push(OpenKey { key, written: 0, planned });
        }
        let mut open = self.open_keys.swap_remove(self.random.random_range(0..OPEN_KEYS));
        open.written += 1;
        let value = format!("v{}", open.written);
        let (value, ttl_ms) = match self.percent() {
            _ if open.written == 1 => (Some(value), None),
            0..45 => (Some(value), None),
            45..65 => (Some(value), Some(TTL_MS)),
            _ => (None, None),
        };
        let mut change = self.change(value, Bytes::new());
        change.ttl_ms = ttl_ms;
        self.caller.set_turn(self.random.random::<u16>().into());
        let subject = Subject { workload: WorkloadKind::Sequence, key: &open.key };
        let outcome = self.caller.write(&subject, &change).await;
        // A write with an unknown outcome may take effect at any time, so nothing can follow it in
        // sequence.
        if open.written < open.planned && !matches!(outcome, Called::Unknown) {
            self.open_keys.push(open);
        }
    }

    /// Reads a recent key, or makes the next change: a plain write, an update, or two updates that
    /// share a context and so conflict.
    async fn mixed(&mut self) {
        let (workload, percent) = (WorkloadKind::Mixed, self.percent());
        let changes = &self.shared.mixed_changes[usize::from(self.caller.is_sloppy(workload))];
        let first_key = |change: u64| change / (MIXED_KEYS * MIXED_CHANGES) * MIXED_KEYS;
        if percent < 50 {
            let first = first_key(changes.load(Relaxed));
            let at = self.random.random_range(first.saturating_sub(MIXED_KEYS)..first + MIXED_KEYS);
            let key = self.key(workload, at);
            self.caller.read(&Subject { workload, key: &key }).await;
            return;
        }
        let number = changes.fetch_add(1, Relaxed);
        let key = self.key(workload, first_key(number) + number % MIXED_KEYS);
        let subject = Subject { workload, key: &key };
        let (mut context, mut basis) = (Bytes::new(), None);
        if percent >= 75 {
            let Called::Ok((read, shown)) = self.caller.read(&subject).await else { return };
            // A write with an empty context is a plain one.
            basis = (!shown.context.is_empty()).then_some(read);
            context = shown.context;
        }
        for write in 0..=u8::from(percent >= 90) {
            let value = (self.percent() < 70).then(|| format!("v{number}.{write}"));
            let change = Change { basis, ..self.change(value, context.clone()) };
            self.caller.write(&subject, &change).await;
        }
    }
}

/// The tokens of a cart.
pub fn tokens(value: &str) -> impl Iterator<Item = &str> {
    value.split(' ').filter(|token| !token.is_empty())
}
