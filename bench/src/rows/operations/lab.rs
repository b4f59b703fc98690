//! What the rows share: starting and watching nodes, checking their data, and reporting figures.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::request::{Data, Requests, Workload};
use coterie_cli::harness::cluster::{Cluster, POLL_INTERVAL, Signal};
use coterie_cli::harness::load::{Done, Load, Sample};
use coterie_client::{Client, Options};
use coterie_proto::{Consistency, StatusResponse};
use tokio::process::Command;
use tokio::time::sleep;

use crate::report::outcome::{Bound, Outcome};
use crate::report::results::Results;
use crate::rows::workloads::Rows;
use crate::stores::link::StoreLink;
use crate::stores::system::{Running, System};
use crate::stores::target::Target;
use crate::usage;

/// No step of a row takes as long, even at the lowest transfer rate.
pub const PATIENCE: Duration = Duration::from_mins(20);
pub const MIB: f64 = 1_048_576.0;
/// The setting for rows whose data must exceed the caches, or that run many nodes.
pub const SMALLEST_BUDGET: (&str, &str) = ("COTERIE__MEMORY__BUDGET", "128MiB");
/// The rate of the open loops if `--rate` is not given.
const RATE: f64 = 1_000.0;
/// The keys of one call that reads them back.
const CHECKED_AT_ONCE: usize = 2_048;

pub type Samples = Vec<Sample<Done>>;

/// One row at one size.
pub struct Lab<'a> {
    pub rows: Rows<'a>,
    /// Coterie, then the baselines and the peers.
    pub systems: &'a [System],
    /// Each outcome's workload starts with this.
    pub title: String,
    pub results: &'a mut Results,
}

impl Lab<'_> {
    /// Three nodes with a memory budget that does not depend on the machine.
    pub fn system(&self) -> System {
        self.systems[0].with(&[("COTERIE__MEMORY__BUDGET", "512MiB")])
    }

    pub fn rate(&self) -> f64 {
        self.rows.options.shape.rate.unwrap_or(RATE)
    }

    /// Starts empty servers.
    pub async fn start(&self, system: &System, shape: &Shape) -> anyhow::Result<(Running, Target)> {
        let dir = self.rows.data_set(system).empty_dir()?;
        let running = Box::pin(system.start(&dir, self.rows.options.patience)).await?;
        let target = running.target(shape).await?;
        Ok((running, target))
    }

    /// Starts nodes, and gives every replica the records that [`ensure_loaded`] expects.
    pub async fn filled(&self, system: &System, keys: usize) -> anyhow::Result<(Running, Target)> {
        let (mut running, target) =
            self.start(system, &Shape { keys, ..self.rows.shape() }).await?;
        load(&target).await?;
        running.cluster().wait_without_hints(PATIENCE).await?;
        Ok((running, target))
    }

    /// The load whose writes [`Lab::read_back`] checks.
    pub fn verified(&self) -> Shape {
        Shape { verify: true, ..self.rows.shape() }
    }

    /// Fails unless every acknowledged write is there.
    pub async fn read_back(&mut self, target: &Target) -> anyhow::Result<()> {
        let verified = target.clients.read_back().await.unwrap_or_default();
        ensure!(verified.holds(), "writes are lost: {verified:?}");
        self.report("acknowledged writes", format!("{}, none lost", verified.acknowledged))
    }

    pub fn report(&mut self, what: &str, headline: String) -> anyhow::Result<()> {
        self.results.add(Outcome { headline, ..self.outcome(what) })
    }

    pub fn judge(&mut self, what: &str, measured: f64, bound: Bound) -> anyhow::Result<()> {
        let decimals = if measured < 100.0 && measured.fract() > 0.0 { 2 } else { 0 };
        let (headline, goal) = (format!("{measured:.decimals$}"), Some(bound.judge(measured)));
        self.results.add(Outcome { headline, goal, ..self.outcome(what) })
    }

    /// Adds the outcomes of a series. `goal` names a system, and bounds the ratio to it.
    pub fn compared(
        &mut self,
        outcomes: Vec<Outcome>,
        goal: Option<(&str, Bound)>,
    ) -> anyhow::Result<()> {
        outcomes.into_iter().try_for_each(|outcome| {
            let goal = goal.filter(|it| it.0 == outcome.system).zip(outcome.ratio);
            let goal = goal.map(|((_, bound), ratio)| bound.judge(ratio.median));
            self.results.add(Outcome { goal, ..outcome })
        })
    }

    fn outcome(&self, what: &str) -> Outcome {
        Outcome::new(&format!("{}: {what}", self.title), "coterie", self.rows.size)
    }
}

/// Writes every key once, in batches.
pub async fn load(target: &Target) -> anyhow::Result<()> {
    let failure = Box::pin(target.clients.load()).await.into_iter().next();
    failure.map_or(Ok(()), Err).context("cannot load the records")
}

/// Fails unless every key has the value that [`load`] wrote.
pub async fn ensure_loaded(client: &Client, data: &Data) -> anyhow::Result<()> {
    for first in (0..data.key_count()).step_by(CHECKED_AT_ONCE) {
        let numbers = (first..data.key_count()).take(CHECKED_AT_ONCE);
        let read = client.get_many(numbers.clone().map(|at| data.key(at))).await;
        for (at, got) in numbers.zip(read) {
            ensure!(got?.is_some_and(|got| got.value == data.value_of(at)), "record {at} is lost");
        }
    }
    Ok(())
}

/// The target through a client that follows the members, and retries once on another.
pub fn retrying(target: &Target, addresses: &[String]) -> anyhow::Result<Target> {
    Ok(target.through(Client::connect(addresses, Options { attempts: 2, ..Options::default() })?))
}

/// Starts an open loop that keeps every sample.
pub fn open_loop(
    target: &Target,
    workload: Workload,
    rate: f64,
) -> anyhow::Result<Load<Requests<StoreLink>, Samples>> {
    Load::open(rate, target.clients.requests(workload, Consistency::Quorum, 1))
}

/// Ends a node. Unlike [`Cluster::kill`], it does not block the load generator.
pub async fn stop(cluster: &mut Cluster, node: usize, signal: Signal) -> anyhow::Result<()> {
    let mut process = cluster.take(node);
    process.signal(signal)?;
    process.end_within(PATIENCE).await.map(drop).context("a node does not stop")
}

/// Starts a node again without its data. Returns the time from its being ready until it is rebuilt.
pub async fn rebuild(cluster: &mut Cluster, node: usize) -> anyhow::Result<Duration> {
    stop(cluster, node, Signal::KILL).await?;
    std::fs::remove_dir_all(&cluster.place(node).data)?;
    cluster.spawn(node)?;
    until(cluster, node, &|status| status.ready).await?;
    until(cluster, node, &|status| status.repair.as_ref().is_some_and(|it| it.rebuilding == 0))
        .await
}

/// Returns the time until a node's status satisfies `holds`.
pub async fn until(
    cluster: &mut Cluster,
    node: usize,
    holds: &dyn Fn(&StatusResponse) -> bool,
) -> anyhow::Result<Duration> {
    let began = Instant::now();
    while !Box::pin(cluster.status(node)).await.is_some_and(|status| holds(&status)) {
        cluster.unexpected_exit().map_or(Ok(()), |exit| Err(anyhow::Error::msg(exit)))?;
        ensure!(began.elapsed() < PATIENCE, "node-{node} did not reach the expected state");
        // Each request is work for the node, so the time is known only to a twentieth.
        sleep(POLL_INTERVAL.max(began.elapsed() / 20)).await;
    }
    Ok(began.elapsed())
}

pub async fn until_healthy(cluster: &Cluster) -> anyhow::Result<()> {
    let timeout = format!("--timeout={}s", PATIENCE.as_secs());
    command(cluster, &["status", "--exit-when-healthy", &timeout]).await.map(drop)
}

/// Runs a command of the nodes' build against node 0. Returns its seconds and its peak MiB.
pub async fn command(cluster: &Cluster, words: &[&str]) -> anyhow::Result<(f64, f64)> {
    let (mut command, began) = (Command::new(&cluster.place(0).program), Instant::now());
    // The environment may hold the credentials of a real cluster.
    command.args(words).args(["--addr", &cluster.address(0)]).env_clear().kill_on_drop(true);
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let (id, mut peak_bytes) = (child.id().unwrap_or_default(), 0);
    let mut output = std::pin::pin!(child.wait_with_output());
    let output = loop {
        peak_bytes = usage::peak_memory_bytes(&[id]).unwrap_or(peak_bytes);
        if let Ok(output) = tokio::time::timeout(Duration::from_millis(10), &mut output).await {
            break output?;
        }
    };
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{} failed ({}): {}", words[0], output.status, said.trim());
    Ok((began.elapsed().as_secs_f64(), peak_bytes as f64 / MIB))
}

/// The sum of a metric over all nodes.
pub async fn total(running: &Running, metric: &'static str) -> anyhow::Result<u64> {
    let admins: Vec<_> = running.places().map(|place| place.admin).collect();
    let read = move |admin| usage::gauges(admin, [metric])?[0].context(metric);
    tokio::task::spawn_blocking(move || admins.into_iter().map(read).sum()).await?
}
