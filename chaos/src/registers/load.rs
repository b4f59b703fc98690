//! The register workloads.
//!
//! Each client stays with one node. A frozen node therefore holds up only its own clients, and leaves
//! few writes with an unknown outcome. Shared keys are replaced regularly, which keeps their
//! histories short enough to decide.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use rand::rngs::ChaCha8Rng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::caller::{Caller, Route};
use super::settings::Settings;
use crate::history::registers::{Answer, Condition, Outcome, Purpose, Request, Response, Workload};
use crate::history::{History, say};

/// The counters, and the mixed keys, that clients share at a time.
const SHARED_KEYS: u64 = 3;
/// Operations of a workload before its shared keys are replaced.
const GENERATION_OPS: u64 = 200 * SHARED_KEYS;
/// The share of operations that return to an older key, which earlier faults may have damaged.
const REVISIT_SHARE: f64 = 0.15;
/// All clients that want a claim within one such period contend for the same key at its end.
const CLAIM_EVERY_US: u64 = 100_000;
/// Short enough that values often expire between two writes of a key.
const TTL_MS: std::ops::Range<u64> = 10..300;
/// A client skips its turn while it has this many probes in flight.
const PROBES_MAX: usize = 100;
/// How long a probe or a final read is retried.
const RETRY_FOR: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Calls in flight while every key is written or read.
const SWEEP_CALLS: usize = 32;

/// The running clients.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    caller: Caller,
    settings: Settings,
    /// The run's ID, which is part of every key.
    run: String,
    stop: AtomicBool,
    is_idle: Arc<AtomicBool>,
    counter_ops: AtomicU64,
    mixed_ops: AtomicU64,
}

struct Client {
    shared: Arc<Shared>,
    number: u32,
    random: ChaCha8Rng,
    values: u64,
    probes: JoinSet<()>,
}

impl Load {
    /// Writes the keys of the `probe` workload, if there is one, and starts the clients.
    pub async fn start(settings: &Settings, caller: Caller, run: &str, seed: u64) -> Self {
        let shared = Arc::new(Shared {
            caller,
            settings: settings.clone(),
            run: run.to_owned(),
            stop: AtomicBool::new(false),
            is_idle: Arc::default(),
            counter_ops: AtomicU64::new(0),
            mixed_ops: AtomicU64::new(0),
        });
        if settings.has(Workload::Probe) {
            let keys = (0..settings.probe_keys).map(|at| shared.key(Workload::Probe, at));
            let keys = keys.map(|key| (key, Workload::Probe));
            sweep(&shared.caller, keys, |caller, route| probe(caller, route, Request::Increment))
                .await;
            let wrote = format!("wrote {} registers to probe", settings.probe_keys);
            say(shared.caller.recorder.now_us(), &wrote);
        }
        let mut clients = JoinSet::new();
        for number in 0..settings.clients {
            let random = ChaCha8Rng::seed_from_u64(!seed ^ (u64::from(number) << 32));
            let probes = JoinSet::new();
            let client = Client { shared: shared.clone(), number, random, values: 0, probes };
            clients.spawn(client.run());
        }
        Self { shared, clients }
    }

    /// The clients begin no operation while this is set.
    pub fn idle_switch(&self) -> Arc<AtomicBool> {
        self.shared.is_idle.clone()
    }

    /// Waits until every call has ended.
    ///
    /// # Errors
    /// If a client panicked, which is a defect of the harness.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended?;
        }
        Ok(())
    }
}

/// Reads every register that the caller's group has used. Returns whether all could be read.
pub async fn read_back(caller: &Caller, history: &History) -> bool {
    let ops = history.registers.iter().filter(|op| op.call.group == caller.group);
    let keys = ops.map(|op| (op.call.key.clone(), op.call.workload));
    // If nothing can be read, the keys must not use up their retries one after the other.
    let has_failed = Arc::new(AtomicBool::new(false));
    let read = |caller: Caller, route: Route| {
        let (has_failed, until) = (has_failed.clone(), Instant::now() + RETRY_FOR);
        async move {
            while let (_, Response::Error(_)) =
                caller.call(&route, Purpose::Final, Request::Get).await
            {
                if has_failed.load(Relaxed) || Instant::now() > until {
                    return has_failed.store(true, Relaxed);
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    };
    sweep(caller, keys.collect::<BTreeMap<_, _>>(), read).await;
    !has_failed.load(Relaxed)
}

/// Runs `work` for every key, through each node in turn.
async fn sweep<F: Future<Output = ()> + Send + 'static>(
    caller: &Caller,
    keys: impl IntoIterator<Item = (String, Workload)>,
    work: impl Fn(Caller, Route) -> F,
) {
    let mut running = JoinSet::new();
    for ((key, workload), node) in keys.into_iter().zip(caller.nodes.members().into_iter().cycle())
    {
        if running.len() >= SWEEP_CALLS {
            running.join_next().await;
        }
        running.spawn(work(caller.clone(), Route { workload, key, node }));
    }
    running.join_all().await;
}

/// Repeats a request until it succeeds, unless its own node is down.
async fn probe(caller: Caller, route: Route, request: Request) {
    let until = Instant::now() + RETRY_FOR;
    let (first, mut response) = caller.call(&route, Purpose::Load, request.clone()).await;
    while let Response::Error(error) = response {
        let is_down = matches!(error.outcome, Outcome::NotSent | Outcome::Broken)
            || error.reason == "SHUTTING_DOWN";
        if is_down || Instant::now() > until {
            return;
        }
        sleep(RETRY_PAUSE).await;
        response = caller.call(&route, Purpose::RetryOf(first), request.clone()).await.1;
    }
}

impl Shared {
    fn key(&self, workload: Workload, rest: impl Display) -> String {
        format!("{}/{}{}/{rest}", workload.name(), self.run, self.caller.group.key_segment())
    }
}

impl Client {
    async fn run(mut self) {
        let settings = &self.shared.settings;
        let weights: Vec<(Workload, u32)> = settings.workloads.clone().into_iter().collect();
        let gap = Duration::from_secs(1) / settings.rate;
        let (pace, mut next) = (gap * settings.clients, Instant::now() + gap * self.number);
        while !self.shared.stop.load(Relaxed) {
            sleep_until(next).await;
            // The rate is a ceiling, so a client that is late does not catch up.
            next = (next + pace).max(Instant::now());
            if self.shared.is_idle.load(Relaxed) {
                continue;
            }
            let chosen = weights.choose_weighted(&mut self.random, |it| u64::from(it.1));
            match chosen.expect("some weight is above 0").0 {
                Workload::Counter => self.count().await,
                Workload::Claim => self.claim().await,
                Workload::Mixed => self.mix().await,
                Workload::Probe => self.start_probe(),
            }
        }
        self.probes.join_all().await;
    }

    async fn count(&mut self) {
        let route =
            self.shared_key(Workload::Counter, self.shared.counter_ops.fetch_add(1, Relaxed));
        if self.random.random_bool(0.6) {
            self.call(&route, Request::Increment).await;
        } else if let Some(read) = self.call(&route, Request::Get).await {
            let count = if read.version.0 == 0 { Ok(0) } else { read.value.parse::<u64>() };
            // The checkers report a value that is not a number.
            let Ok(count) = count else { return };
            let (value, condition) = ((count + 1).to_string(), Some(self.unchanged(read)));
            self.call(&route, Request::Set { value, ttl_ms: None, condition }).await;
        }
    }

    async fn claim(&mut self) {
        let now_us = self.shared.caller.recorder.now_us();
        let fresh = now_us / CLAIM_EVERY_US + 1;
        let number = self.sometimes_older(fresh);
        sleep(Duration::from_micros((number * CLAIM_EVERY_US).saturating_sub(now_us))).await;
        let (route, value) = (self.route(Workload::Claim, number), self.unique_value());
        let condition = Some(Condition::Exists(false));
        self.call(&route, Request::Set { value, ttl_ms: None, condition }).await;
    }

    async fn mix(&mut self) {
        let route = self.shared_key(Workload::Mixed, self.shared.mixed_ops.fetch_add(1, Relaxed));
        let condition = match self.random.random_range(0..10) {
            0..3 => return drop(self.call(&route, Request::Get).await),
            3 => Some(Condition::Exists(self.random.random())),
            4 => self.call(&route, Request::Get).await.map(|it| self.unchanged(it)),
            5 => self.call(&route, Request::Get).await.map(|it| Condition::Value(it.value)),
            _ => None,
        };
        let ttl_ms = self.random.random_bool(0.5).then(|| self.random.random_range(TTL_MS));
        let request = match self.random.random_range(0..10) {
            0..2 => Request::Delete { condition },
            2..4 if condition.is_none() => Request::Expire { ttl_ms },
            _ => Request::Set { value: self.unique_value(), ttl_ms, condition },
        };
        self.call(&route, request).await;
    }

    /// The condition of a compare-and-set. A Redis client has only the value to compare.
    fn unchanged(&self, read: Answer) -> Condition {
        match (&self.shared.caller.redis, read.version.0) {
            (None, _) => Condition::Version(read.version),
            (Some(_), 0) => Condition::Exists(false),
            (Some(_), _) => Condition::Value(read.value),
        }
    }

    /// Does not wait for the probe, so that a stall cannot lower the number of probes that meet it.
    fn start_probe(&mut self) {
        while self.probes.try_join_next().is_some() {}
        let number = self.random.random_range(0..self.shared.settings.probe_keys);
        let request = if self.random.random() { Request::Get } else { Request::Increment };
        if self.probes.len() < PROBES_MAX {
            let route = self.route(Workload::Probe, number);
            self.probes.spawn(probe(self.shared.caller.clone(), route, request));
        }
    }

    async fn call(&self, route: &Route, request: Request) -> Option<Answer> {
        match self.shared.caller.call(route, Purpose::Load, request).await.1 {
            Response::Answer(answer) => Some(answer),
            Response::Error(_) => None,
        }
    }

    /// A key for the operation of a workload that has had `ops` before.
    fn shared_key(&mut self, workload: Workload, ops: u64) -> Route {
        let generation = self.sometimes_older(ops / GENERATION_OPS);
        let number = self.random.random_range(0..SHARED_KEYS);
        self.route(workload, format_args!("{generation}/{number}"))
    }

    fn sometimes_older(&mut self, newest: u64) -> u64 {
        let revisits = self.random.random_bool(REVISIT_SHARE);
        if revisits { self.random.random_range(0..=newest) } else { newest }
    }

    fn route(&self, workload: Workload, rest: impl Display) -> Route {
        let members = self.shared.caller.nodes.members();
        let node = members[self.number as usize % members.len()];
        Route { workload, key: self.shared.key(workload, rest), node }
    }

    fn unique_value(&mut self) -> String {
        self.values += 1;
        format!("{}-{}", self.number, self.values)
    }
}
