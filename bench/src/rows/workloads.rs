//! The workloads.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::request::Workload;
use coterie_cli::harness::bench::row;
use coterie_cli::harness::load::{Done, Measured};
use coterie_client::Client;
use coterie_proto::Consistency;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::data_set::{self, DataSet, Input};
use super::options::Options;
use super::steady::{self, Cycles};
use crate::report::outcome::Outcome;
use crate::report::summary::{Figure, Ratio};
use crate::series::{Case, Runs, Series};
use crate::size::Size;
use crate::stores::echo::{self, EchoServers};
use crate::stores::system::{Running, SERVERS, System};
use crate::stores::target::{Call, Target};
use crate::usage;

const QUORUM: Consistency = Consistency::Quorum;
/// The rate of the open loops if `--rate` is not given.
const RATE: f64 = 2_000.0;
/// Shorter runs are a quick look, for which a write row does not wait for compactions.
const STEADY_RUN_MIN: Duration = Duration::from_secs(3);
/// The load of the overload row, as a multiple of the closed loop's throughput.
const OVERLOAD: f64 = 3.0;
/// The connections of the Redis row's second SET workload.
const MANY_CONNECTIONS: usize = 500;
/// The one key of its INCR workload.
const COUNTER: &[u8] = b"bench-counter";
/// The keys that the cached reads of the cold row choose from, at most.
const HOT_KEYS: usize = 1_000;
/// The share of that row's reads that choose from all keys.
const COLD_SHARE: f64 = 0.05;
/// The TTL in the expiry row. A small data set is loaded before its first record expires.
const TTL: Duration = Duration::from_secs(15);
/// The expiry row ends when this share of the disk space is left.
const DISK_LEFT: f64 = 0.2;
/// With these settings, tombstone GC collects a record within seconds of its expiry.
const HURRY_GC: &[(&str, &str)] =
    &[("COTERIE__COLLECTION__INTERVAL", "1s"), ("COTERIE__CLOCK__MAX_SKEW", "1s")];

/// The rows at one size.
#[derive(Clone, Copy)]
pub struct Rows<'a> {
    pub options: &'a Options,
    pub size: Size,
}

impl Rows<'_> {
    /// A closed loop of reads, with echo servers as one more case. Then one at ONE, which only nodes honour.
    pub async fn get(self, cases: &[Case<'_>]) -> anyhow::Result<Vec<Outcome>> {
        let threads = echo::threads_like(SERVERS);
        let echo = EchoServers::start(SERVERS.into(), threads, self.size.value_bytes).await?;
        let echo = echo.target(&self.shape()).await?;
        let with_echo = [cases, &[("echo", &echo)]].concat();
        let mut outcomes = self.drive("get", Figure::Rate, &with_echo, Workload::Get, None).await;
        let shape = self.shape();
        let run =
            async |at: usize| cases[at].1.drive(&shape, Workload::Get, Consistency::One).await;
        outcomes.extend(self.series("get at ONE", Figure::Rate, cases, run).await);
        Ok(outcomes)
    }

    /// Prefix scans, one at a time.
    pub async fn scan(self, cases: &[Case<'_>]) -> Vec<Outcome> {
        let Options { shape, patience, .. } = *self.options;
        let scan = async |at: usize| {
            let scans = tokio::time::timeout(patience, cases[at].1.scan(shape.measure));
            scans.await.context("a scan did not end")?
        };
        self.series("prefix scan", Figure::P50, cases, scan).await
    }

    /// An open loop of reads, then one of writes.
    pub async fn latency(self, cases: &[Case<'_>]) -> Vec<Outcome> {
        let (rate, mut outcomes) = (self.options.shape.rate.unwrap_or(RATE), Vec::new());
        for workload in [Workload::Get, Workload::Set] {
            let name = format!("{} at {}", workload.name(), row::rate(rate));
            outcomes.extend(self.drive(&name, Figure::P99, cases, workload, Some(rate)).await);
        }
        outcomes
    }

    /// An open loop that offers more than a closed loop achieves, beside that closed loop.
    pub async fn overload(self, target: &Target) -> anyhow::Result<Vec<Outcome>> {
        let (closed, mut outcomes) = (self.shape(), Vec::new());
        let cases = [("3 × the load", target), ("closed loop", target)];
        for workload in [Workload::Get, Workload::Set] {
            let most = target.drive(&closed, workload, QUORUM).await?.rate().max(1.0);
            let shapes = [Shape { rate: Some(OVERLOAD * most), ..closed }, closed];
            let run = async |at: usize| target.drive(&shapes[at], workload, QUORUM).await;
            let name = format!("{} under overload", workload.name());
            let mut pair = self.series(&name, Figure::Rate, &cases, run).await;
            pair[0].overloaded = true;
            outcomes.extend(pair);
        }
        Ok(outcomes)
    }

    /// Closed loops whose callers share one Rust client, with and without automatic batching.
    pub async fn batching(
        self,
        running: &Running,
        target: &Target,
    ) -> anyhow::Result<Vec<Outcome>> {
        let client =
            |of: &Running, is_on| Client::builder().auto_batch(is_on).connect(&of.addresses);
        let batched = target.through(client(running, true)?);
        let mut single = target.through(client(running, false)?);
        let cases = [("batched", &batched), ("unbatched", &single)];
        let mut outcomes =
            self.drive("Rust client get", Figure::Rate, &cases, Workload::Get, None).await;
        // On one cluster, the compactions of each case would fall into the runs of the other.
        let twin;
        if !self.is_quick() {
            twin = self.data_set(&running.system.twin()).start().await?;
            let target = twin.target(&self.shape()).await?;
            twin.warm(&target).await?;
            single = target.through(client(&twin, false)?);
        }
        let cases = [("batched", &batched), ("unbatched", &single)];
        let sets = [("Rust client set", self.shape().clients)];
        outcomes.extend(self.overwrite(&cases, &sets).await);
        Ok(outcomes)
    }

    /// Closed loops over RESP. Each client has its own connection.
    pub async fn redis(self, cases: &[Case<'_>]) -> Vec<Outcome> {
        // The connections to two systems exceed the usual soft limit of 1,024 files. If it cannot
        // be raised, the requests report that.
        let files = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
        let mut outcomes = self.drive("redis GET", Figure::Rate, cases, Workload::Get, None).await;
        let shape = self.shape();
        let increments = async |at: usize| {
            let call = |client| {
                Call::new(cases[at].1.clients.link(client), |link| async move {
                    link.increment(COUNTER).await?;
                    Ok(Done::Wrote(1))
                })
            };
            cases[at].1.call_in_turn(&shape, (0..shape.clients).map(call).collect()).await
        };
        outcomes
            .extend(self.series("redis INCR of one key", Figure::Rate, cases, increments).await);
        let many = format!("redis SET, {MANY_CONNECTIONS} connections");
        let sets = [("redis SET", self.shape().clients), (&many, MANY_CONNECTIONS)];
        outcomes.extend(self.overwrite(cases, &sets).await);
        outcomes
    }

    /// Cached reads beside cold ones, on a copy with a slow disk and on one without.
    pub async fn cold(self, system: &System) -> anyhow::Result<Vec<Outcome>> {
        let slow = system.with(&[("COTERIE_READ_DELAY", "1ms")]).twin();
        let clusters = [self.data_set(&slow).start().await?, self.data_set(system).start().await?];
        let rate = self.options.shape.rate.unwrap_or(RATE);
        let at_rate = |share: f64| Shape { rate: Some(rate * share), ..self.shape() };
        let keys = HOT_KEYS.min(self.size.records / 20);
        let (hot, cold) = (Shape { keys, ..at_rate(1.0 - COLD_SHARE) }, at_rate(COLD_SHARE));
        let mut targets = Vec::new();
        for cluster in &clusters {
            let cached = cluster.target(&hot).await?;
            cached.drive(&Shape { rate: None, ..hot }, Workload::Get, Consistency::All).await?;
            targets.push((cached, cluster.target(&cold).await?));
        }
        let cold_runs = RefCell::new([Vec::new(), Vec::new()]);
        let run = async |at: usize| {
            let (cached, uncached) = tokio::try_join!(
                targets[at].0.drive(&hot, Workload::Get, QUORUM),
                targets[at].1.drive(&cold, Workload::Get, QUORUM),
            )?;
            // The cached reads are charged the CPU time of both.
            cold_runs.borrow_mut()[at].push(Measured { cpu: None, ..uncached });
            anyhow::Ok(cached)
        };
        let cases = [("1 ms per disk read", &targets[0].0), ("no delay", &targets[1].0)];
        let mut outcomes =
            self.series("cached get beside cold gets", Figure::P99, &cases, run).await;
        for (case, runs) in cases.into_iter().zip(cold_runs.take()).filter(|it| !it.1.is_empty()) {
            outcomes.push(Outcome::of("cold get", case, self.size, Figure::P50, &runs));
        }
        Ok(outcomes)
    }

    /// Reads through the Rust client, with and without ring-aware routing.
    pub async fn ring(self, system: &System) -> anyhow::Result<Vec<Outcome>> {
        let running = self.data_set(system).start().await?;
        let target = running.target(&self.shape()).await?;
        running.warm(&target).await?;
        let client = |is_aware| Client::builder().ring_aware(is_aware).connect(&running.addresses);
        let (aware, any) = (target.through(client(true)?), target.through(client(false)?));
        let cases = [("ring-aware client", &aware), ("any node", &any)];
        let name = format!("get on {} nodes", system.servers);
        Ok(self.drive(&name, Figure::Cpu, &cases, Workload::Get, None).await)
    }

    /// Imports records with a TTL into empty nodes, and then only watches their disk space.
    pub async fn expiry(self, system: &System) -> anyhow::Result<Vec<Outcome>> {
        let (dir, patience) = (self.data_set(system).empty_dir()?, self.options.patience);
        let running = system.with(HURRY_GC).start(&dir, patience).await?;
        let target = running.target(&self.shape()).await?;
        let mut expire = std::pin::pin!(async {
            let input = Input { ttl: Some(TTL), ..Input::all(target.data()) };
            let imported =
                data_set::import(&system.program, &[], &running.addresses, target.data(), input)
                    .await?;
            tokio::time::sleep(TTL).await;
            anyhow::Ok(imported)
        });
        let (mut disk_bytes, mut tick) =
            (Vec::new(), tokio::time::interval(Duration::from_secs(1)));
        let imported = loop {
            tokio::select! {
                imported = &mut expire => break imported?,
                _ = tick.tick() => disk_bytes.push(usage::disk_bytes(&dir)),
            }
        };
        let (peak, expired) = (disk_bytes.iter().max().copied().unwrap_or(1), Instant::now());
        let left = loop {
            tick.tick().await;
            let bytes = usage::disk_bytes(&dir);
            disk_bytes.push(bytes);
            let left = bytes as f64 / peak as f64;
            if left <= DISK_LEFT || expired.elapsed() > patience {
                break left;
            }
        };
        let (percent, seconds) = (left * 100.0, expired.elapsed().as_secs_f64());
        Ok(vec![Outcome {
            headline: format!("{percent:.0}% of {} MiB after {seconds:.0} s", peak >> 20),
            seconds: Some(seconds),
            disk_bytes,
            errors: imported.failed,
            first_error: imported.failures.into_iter().next(),
            peak_memory_bytes: usage::peak_memory_bytes(&running.processes()),
            ..Outcome::new("disk left after expiry", &system.name, self.size)
        }])
    }

    /// The data set of a system at this size.
    pub fn data_set<'a>(&'a self, system: &'a System) -> DataSet<'a> {
        DataSet { options: self.options, system, size: self.size }
    }

    /// The closed loop at this size.
    pub fn shape(self) -> Shape {
        self.options.shape(self.size)
    }

    fn is_quick(self) -> bool {
        self.options.shape.measure < STEADY_RUN_MIN
    }

    /// Closed loops of writes in the steady state, each with a name and a number of clients.
    pub async fn overwrite(self, cases: &[Case<'_>], loads: &[(&str, usize)]) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        if self.is_quick() {
            for &(name, clients) in loads {
                let shape = Shape { clients, ..self.shape() };
                let run = async |at: usize| cases[at].1.drive(&shape, Workload::Set, QUORUM).await;
                outcomes.extend(self.series(name, Figure::Rate, cases, run).await);
            }
            return outcomes.into_iter().map(|it| Outcome { steady: Some(false), ..it }).collect();
        }
        let measure = async {
            let mut all = Vec::new();
            for &case in cases {
                all.push(Cycles::after_aging(case, self.options).await);
            }
            for &(name, clients) in loads {
                // A warm-up could hide a compaction.
                let shape = Shape { clients, warm_up: Duration::ZERO, ..self.shape() };
                outcomes.extend(self.cycles(name, cases, &mut all, &shape).await);
            }
        };
        steady::while_busy(cases, Box::pin(measure)).await;
        outcomes
    }

    /// Interleaves whole cycles. The figures are totals, because most runs have no compaction.
    async fn cycles(
        self,
        name: &str,
        cases: &[Case<'_>],
        all: &mut [anyhow::Result<Cycles<'_>>],
        shape: &Shape,
    ) -> Vec<Outcome> {
        all.iter_mut().flatten().for_each(Cycles::begin);
        let run = async |at: usize| match &mut all[at] {
            Ok(cycles) => cycles.run(shape).await,
            Err(error) => anyhow::bail!("cannot overwrite the data set: {error:#}"),
        };
        let runs = self.interleave(name, cases, run).await;
        let mut outcomes = self.outcomes(name, Figure::Rate, cases, &runs, true);
        for (outcome, cycles) in outcomes.iter_mut().zip(all) {
            if let (None, Ok(cycles)) = (&outcome.failure, cycles) {
                (outcome.steady, outcome.compactions) =
                    (Some(cycles.are_whole()), Some(cycles.done()));
            }
        }
        outcomes
    }

    async fn drive(
        self,
        name: &str,
        figure: Figure,
        cases: &[Case<'_>],
        workload: Workload,
        rate: Option<f64>,
    ) -> Vec<Outcome> {
        let shape = Shape { rate, ..self.shape() };
        let run = async |at: usize| cases[at].1.drive(&shape, workload, QUORUM).await;
        self.series(name, figure, cases, run).await
    }

    /// Interleaves the cases, and compares the first with each of the others.
    pub async fn series(
        self,
        workload: &str,
        figure: Figure,
        cases: &[Case<'_>],
        run: impl AsyncFn(usize) -> anyhow::Result<Measured>,
    ) -> Vec<Outcome> {
        self.outcomes(workload, figure, cases, &self.interleave(workload, cases, run).await, false)
    }

    async fn interleave(
        self,
        title: &str,
        cases: &[Case<'_>],
        run: impl AsyncFnMut(usize) -> anyhow::Result<Measured>,
    ) -> Vec<anyhow::Result<Runs>> {
        coterie_cli::support::term::note(format_args!("measuring {title}, {} …", self.size));
        Series { title, cases, pairs: self.options.pairs, is_strict: false }.run(run).await
    }

    /// The medians or the totals of each case, and the ratio of the first to each of the others.
    fn outcomes(
        self,
        workload: &str,
        figure: Figure,
        cases: &[Case<'_>],
        all: &[anyhow::Result<Runs>],
        as_totals: bool,
    ) -> Vec<Outcome> {
        let ratio_of = if as_totals { Ratio::of_totals } else { Ratio::of_runs };
        let outcome = |(at, &(name, target)): (usize, &Case<'_>)| {
            let runs = match &all[at] {
                Ok(runs) => runs,
                Err(error) => return Outcome::new(workload, name, self.size).failed(error),
            };
            let first = all[0].as_ref().ok().filter(|_| at > 0);
            let ratio = first.and_then(|first| ratio_of(&first.measured, &runs.measured, figure));
            let own =
                if as_totals { &[Measured::total(&runs.measured)] } else { &runs.measured[..] };
            let payload = runs.payload_bytes as f64 * target.processes().len() as f64;
            Outcome {
                ratio,
                ratio_of: ratio.map(|_| cases[0].0.to_owned()),
                read_bytes_each: runs.read_bytes.checked_div(runs.requests),
                written_bytes_each: runs.written_bytes.checked_div(runs.requests),
                written_per_payload: (payload > 0.0).then(|| runs.written_bytes as f64 / payload),
                tables: (payload > 0.0 && !target.nodes.data_dirs.is_empty())
                    .then_some(runs.tables),
                ..Outcome::of(workload, (name, target), self.size, figure, own)
            }
        };
        cases.iter().enumerate().map(outcome).collect()
    }
}
