//! A run: sets a cluster up, loads and breaks it, lets it come to rest, and takes it away again.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use tokio::signal::unix::{SignalKind, signal};

use crate::backups::Operator;
use crate::caller::Nodes;
use crate::carts::{self, Shop};
use crate::credentials::Credentials;
use crate::fault::Fault;
use crate::history::backups::Backups;
use crate::history::comparison::{ValkeyRun, ValkeySettings};
use crate::history::registers::Protocol;
use crate::history::{Event, Header, History, Recorder, say};
use crate::nemesis::{Director, Health, Watch};
use crate::proxy::Proxy;
use crate::ranges::RangeClients;
use crate::repairs::RepairWatch;
use crate::scenario::{Network, REPLICAS, Scenario, TargetKind};
use crate::settle::Settle;
use crate::target::{Docker, Kubernetes, Local, Plan, Target, Valkey};
use crate::transfers::Banks;
use crate::workload::{Load, Mix};
use crate::{compare, registers, restore};

/// How long the load runs before the first and after the last fault at least.
const CALM: Duration = Duration::from_secs(1);
/// The least time that the load continues after a fault that outlasted most of the run.
const AFTER_LONG_FAULT: Duration = Duration::from_secs(10);
/// How often nodes compare their copies unless they are told otherwise.
pub const COMPARES_EVERY: Duration = Duration::from_secs(600);

/// What is run, and how.
#[derive(Clone, Debug)]
pub struct Job {
    /// The scenario.
    pub scenario: Scenario,
    /// Its name.
    pub name: String,
    /// For all choices.
    pub seed: u64,
    /// The `coterie` binary.
    pub program: PathBuf,
    /// The binary that nodes start with, if the scenario upgrades them.
    pub old_program: Option<PathBuf>,
    /// For configuration, data and logs.
    pub dir: PathBuf,
    /// Where the history goes.
    pub history: PathBuf,
    /// What repeats the run.
    pub command: String,
    /// The image, for containers.
    pub image: String,
    /// The namespace and the label selector of the pods.
    pub pods: (String, String),
    /// For pods that are already secured.
    pub credentials: Option<Credentials>,
}

/// The clients of sorted groups and of register groups that a run has.
struct GroupClients {
    shop: Option<Shop>,
    ranges: Option<RangeClients>,
    banks: Option<Banks>,
}

impl GroupClients {
    fn of(header: &Header, nodes: &Arc<Nodes>, recorder: &Arc<Recorder>) -> Self {
        Self {
            shop: Shop::of(header, nodes, recorder),
            ranges: RangeClients::of(header, nodes, recorder),
            banks: Banks::of(header, nodes, recorder),
        }
    }

    fn start(&self, rate: u32, seed: u64) -> anyhow::Result<Vec<carts::Load>> {
        let mut loads = Vec::new();
        loads.extend(self.shop.as_ref().map(|it| it.start(rate, seed)));
        loads.extend(self.ranges.as_ref().map(|it| it.start(rate, seed)).transpose()?);
        loads.extend(self.banks.as_ref().map(|it| it.start(rate, seed)));
        Ok(loads)
    }

    async fn read_back(&self, history: &History) {
        if let Some(shop) = &self.shop {
            shop.read_back().await;
        }
        if let Some(ranges) = &self.ranges {
            ranges.read_back(&history.ranges).await;
        }
        if let Some(banks) = &self.banks {
            banks.read_back().await;
        }
    }
}

/// Runs a job. What came of it is in the history.
///
/// # Errors
/// If the cluster could not be set up, the history could not be written, or it was interrupted.
pub async fn run(job: &Job) -> anyhow::Result<()> {
    let scenario = &job.scenario;
    let plan = Plan {
        program: job.program.clone(),
        old_program: job.old_program.clone(),
        dir: job.dir.clone(),
        nodes: scenario.nodes,
        spares: scenario.spares,
        replicas: scenario.replicas().min(scenario.nodes),
        zones: scenario.zones,
        min_zones: scenario.min_zones,
        threads: scenario.threads.clone(),
        background_seconds: scenario.background_seconds,
        heal_after_seconds: scenario.heal_after_seconds,
        own_disks: scenario.has(Fault::FullDisk) || scenario.has(Fault::SlowDisk),
        volume_mib: scenario.volume_mib(),
        power_cuts: scenario.has(Fault::PowerCut),
        durability: scenario.durability,
        own_network: scenario.has(Fault::Network) || scenario.network.is_some(),
        own_clocks: scenario.has(Fault::ClockJump),
        sick_node: None,
        default_settings: false,
        redis: scenario.protocol() != Protocol::Grpc
            || scenario.registers.as_ref().is_some_and(|it| it.redis_keys),
        image: job.image.clone(),
        pods: job.pods.clone(),
    };
    let valkey = match &scenario.valkey {
        Some(settings) => Some(on_valkey(job, &plan, settings).await?),
        None => None,
    };
    match scenario.target {
        TargetKind::Local => Box::pin(guarded(job, valkey, Local::new(&plan)?)).await,
        TargetKind::Netns => Box::pin(guarded(job, valkey, Local::in_namespaces(&plan)?)).await,
        TargetKind::Docker => Box::pin(guarded(job, valkey, Docker::new(&plan))).await,
        TargetKind::Kubernetes => {
            Box::pin(guarded(job, valkey, Kubernetes::find(&plan).await?)).await
        }
    }
}

/// Runs Valkey's side of a comparison. Only a signal, a panic or a failed cleanup is an error.
async fn on_valkey(job: &Job, plan: &Plan, settings: &ValkeySettings) -> anyhow::Result<ValkeyRun> {
    let skipped = |reason: String| {
        say(0, &format!("skipping Valkey: {reason}"));
        ValkeyRun::Skipped { reason }
    };
    let Some(version) = Valkey::version().await else {
        return Ok(skipped("valkey-server is not on PATH".to_owned()));
    };
    let (mut valkey, history) = (Valkey::new(plan)?, job.history.with_extension("valkey.ndjson"));
    say(0, &format!("first on Valkey {version}, whose history goes to {}", history.display()));
    let run = compare::run(&mut valkey, settings, &job.scenario, job.seed, &history);
    let ended = until_signal(async { Ok(run.await) }).await;
    Ok(match with_troubles(ended, &valkey.clean_up().await)? {
        Ok(tally) => ValkeyRun::Measured { version, settings: settings.clone(), tally },
        Err(error) => skipped(format!("{error:#}")),
    })
}

/// Runs the job, and cleans up afterwards: also after an error, a panic or a signal.
async fn guarded(
    job: &Job,
    valkey: Option<ValkeyRun>,
    mut target: impl Target,
) -> anyhow::Result<()> {
    let ended = until_signal(on(job, valkey, &mut target)).await;
    with_troubles(ended, &target.clean_up().await)
}

/// Turns a signal or a panic into an error.
pub async fn until_signal<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut quit = signal(SignalKind::quit())?;
    // Who was started to outlive its terminal does.
    // Only Linux tells whether it was, so elsewhere every run does.
    let outlives = !cfg!(target_os = "linux") || ignores_hangup();
    let mut hung_up = signal(SignalKind::hangup())?;
    tokio::select! {
        ended = catch_panic(work) => ended,
        _ = interrupted.recv() => Err(anyhow::anyhow!("interrupted")),
        _ = terminated.recv() => Err(anyhow::anyhow!("terminated")),
        _ = quit.recv() => Err(anyhow::anyhow!("quit")),
        _ = hung_up.recv(), if !outlives => Err(anyhow::anyhow!("the terminal was closed")),
    }
}

/// Adds what a cleanup could not remove to the result of a run.
pub fn with_troubles<T>(ended: anyhow::Result<T>, troubles: &[String]) -> anyhow::Result<T> {
    match (ended, troubles.is_empty()) {
        (ended, true) => ended,
        (Ok(_), false) => bail!("could not clean up: {}", troubles.join("; ")),
        (Err(error), false) => {
            Err(error.context(format!("cleanup also failed ({})", troubles.join("; "))))
        }
    }
}

/// Turns a panic into an error. The panic hook has already printed its message.
async fn catch_panic<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut work = Box::pin(work);
    poll_fn(|context| {
        catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context)))
            .unwrap_or_else(|_| Poll::Ready(Err(anyhow::anyhow!("the harness panicked"))))
    })
    .await
}

/// Whether the process was started with the signal of a closed terminal ignored, as `nohup` does.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & 1 != 0)
}

async fn on(job: &Job, valkey: Option<ValkeyRun>, target: &mut impl Target) -> anyhow::Result<()> {
    let scenario = &job.scenario;
    target.set_up().await?;
    ensure_offered(scenario, target)?;
    let nodes = start(job, target).await?;
    let watch = Watch::new(&nodes);
    let up = watch.well(&nodes.members(), Health::Ready).await;
    up.context("the cluster did not start")?;
    if scenario.network.is_some() {
        target.shape(scenario.network).await?;
    }

    let compares_every = compares_every(target).await;
    let recorder = Arc::new(Recorder::create(&job.history)?);
    let grpc = registers::Caller::grpc(nodes.clone(), recorder.clone());
    let groups = registers::groups(scenario, &grpc, &target.redis_addresses());
    let header = header(job, target, &groups);
    recorder.record(&Event::Run(header.clone()));
    if let Some(valkey) = valkey {
        recorder.record(&Event::Valkey(valkey));
    }
    let secured = if nodes.credentials().is_some() { "secured " } else { "" };
    let (size, clients) = (scenario.nodes, scenario.clients);
    say(0, &format!("{size} {secured}nodes, {clients} clients, seed {}", job.seed));
    let mut register_loads = Vec::new();
    for (it, caller) in &groups {
        register_loads
            .push(registers::Load::start(it, caller.clone(), &header.run, job.seed).await);
    }
    let registers: Vec<_> = groups.into_iter().map(|(_, caller)| caller).collect();
    let group_clients = GroupClients::of(&header, &nodes, &recorder);
    let mut group_loads = group_clients.start(scenario.rate, job.seed)?;
    let repairs = RepairWatch::start(&nodes, &watch);
    let proxies = proxies(scenario, target).await?;
    let mix = mix(job, header.run, &proxies);
    let load = Load::start(&mix, &client_groups(scenario, &nodes)?, &recorder)?;
    let until = tokio::time::Instant::now() + Duration::from_secs(u64::from(scenario.seconds));
    tokio::time::sleep(CALM).await;
    let replicas = scenario.replicas();
    let mut director = Director::new(target, &nodes, &watch, &recorder, (replicas, job.seed));
    director.redis = registers.first().and_then(|main| main.redis.clone());
    director.proxies = &proxies;
    director.load_switch = Some(load.idle_switch());
    director.idle_switches = register_loads.iter().map(registers::Load::idle_switch).collect();
    director.idle_switches.extend(group_clients.banks.as_ref().map(Banks::idle_switch));
    if let (Backups::On, Some(banks)) = (header.backups, &group_clients.banks) {
        let (nodes, recorder) = (nodes.clone(), recorder.clone());
        let (program, dir) = (job.program.clone(), job.dir.clone());
        let operator =
            Operator { nodes, recorder, hurry_switch: banks.hurry_switch(), program, dir };
        group_loads.push(operator.start(director.upcoming_faults(), job.seed));
    }
    director.run(scenario, until - CALM).await;
    let crashes = std::mem::take(&mut director.crashes);
    let until = director.long_fault_ended.map_or(until, |at| until.max(at + AFTER_LONG_FAULT));
    // This tells the operator that no fault follows.
    drop(director);
    tokio::time::sleep_until(until).await;
    load.stop().await?;
    for load in group_loads {
        load.stop().await?;
    }
    for load in register_loads {
        load.stop().await?;
    }
    let ended = format!(
        "load finished; waiting for replicas to converge (anti-entropy runs every {compares_every:?})"
    );
    say(recorder.now_us(), &ended);
    if let Some(network) = scenario.network {
        restore_network(target, network, &recorder).await?;
    }
    let settle = Settle { nodes, watch, recorder, registers, replicas, compares_every };
    verify(job, target, &settle, &group_clients, repairs, crashes).await
}

/// One for each node, if the scenario holds packets back.
async fn proxies(scenario: &Scenario, target: &impl Target) -> anyhow::Result<Vec<Proxy>> {
    let mut proxies = Vec::new();
    if scenario.has(Fault::HoldPackets) {
        for (_, address) in target.nodes() {
            proxies.push(Proxy::start(address).await.context("cannot start a proxy")?);
        }
    }
    Ok(proxies)
}

fn mix(job: &Job, run: String, proxies: &[Proxy]) -> Mix {
    let Scenario { clients, rate, sloppy_percent, .. } = job.scenario;
    let weights = job.scenario.workloads.clone();
    let proxies = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    Mix { run, clients, rate, weights, sloppy_percent, seed: job.seed, proxies }
}

fn ensure_offered(scenario: &Scenario, target: &impl Target) -> anyhow::Result<()> {
    for nemesis in &scenario.nemesis {
        if let Err(why) = target.offers(nemesis.fault) {
            bail!(
                "the {} target does not support the {} fault: {why}",
                scenario.target,
                nemesis.fault
            );
        }
    }
    Ok(())
}

/// Confirms that the scenario's network conditions had an effect, and ends them.
async fn restore_network(
    target: &mut impl Target,
    network: Network,
    recorder: &Recorder,
) -> anyhow::Result<()> {
    let seen = target.shaped(network).await;
    let seen = seen.context("the scenario's network conditions had no confirmed effect")?;
    say(recorder.now_us(), &seen);
    target.shape(None).await
}

/// Clients must keep writing to a zone that is cut off, so they then know only their own zone.
fn client_groups(scenario: &Scenario, nodes: &Arc<Nodes>) -> anyhow::Result<Vec<Arc<Nodes>>> {
    match scenario.zones.filter(|_| scenario.has(Fault::ZoneLoss)) {
        Some(zones) => (0..zones).map(|zone| nodes.in_zone(zone, zones)).collect(),
        None => Ok(vec![nodes.clone()]),
    }
}

/// Records the cluster's final state, and then that of each restored backup.
async fn verify(
    job: &Job,
    target: &mut impl Target,
    settle: &Settle,
    group_clients: &GroupClients,
    repairs: RepairWatch,
    crashes: Vec<String>,
) -> anyhow::Result<()> {
    let recorder = &settle.recorder;
    recorder.finish()?;
    let history = History::read(&job.history)?;
    let mut settled = settle.run(&history).await;
    recorder.record(&Event::Repairs(repairs.finish().await));
    group_clients.read_back(&history).await;
    if let Err(error) = target.look_for_ends().await {
        settled.unknown = Some(format!("cannot check for unexpected exits: {error:#}"));
    }
    settled.unsettled.extend(crashes.into_iter().chain(target.unasked_ends()));
    say(recorder.now_us(), "inspected every replica and read back every key");
    match restore::each_backup(&job.program, &job.dir, &history, recorder).await {
        Ok(crashes) => settled.unsettled.extend(crashes),
        Err(error) => settled.unknown = Some(format!("cannot test a restore: {error:#}")),
    }
    if history.backup_window().is_some() {
        match restore::run(target, job.scenario.nodes, settle, &history).await {
            Ok(failure) => settled.unsettled.extend(failure),
            Err(error) => settled.unknown = Some(format!("cannot test the restore: {error:#}")),
        }
        settled.unsettled.extend(target.unasked_ends());
    }
    recorder.record(&Event::Settled(settled));
    recorder.finish()
}

/// Starts the nodes, secured if the scenario says so, and creates their clients.
async fn start(job: &Job, target: &mut impl Target) -> anyhow::Result<Arc<Nodes>> {
    let mut credentials = job.credentials.clone();
    if job.scenario.secure {
        credentials = Some(target.security_tool()?.init(&target.nodes()).await?);
        target.set_security_mode("enforced")?;
    }
    // Nodes remember their shortest round trips, so zones are distant from the start.
    if job.scenario.zones.is_some() && job.scenario.target == TargetKind::Netns {
        target.shape(job.scenario.network).await?;
    }
    target.start_all().await?;
    let nodes = Nodes::new(&target.nodes(), job.scenario.nodes)?;
    if let Some(credentials) = &credentials {
        nodes.use_credentials(credentials)?;
    }
    Ok(Arc::new(nodes))
}

async fn compares_every(target: &impl Target) -> Duration {
    target.compares_every().await.unwrap_or_else(|error| {
        let assumed = format!("assuming that anti-entropy runs every {COMPARES_EVERY:?}");
        say(0, &format!("{assumed}, because the setting cannot be read: {error:#}"));
        COMPARES_EVERY
    })
}

fn header(
    job: &Job,
    target: &impl Target,
    groups: &[(registers::Settings, registers::Caller)],
) -> Header {
    let scenario = &job.scenario;
    let weights = scenario.workloads.iter();
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let began_unix_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    Header {
        scenario: job.name.clone(),
        about: scenario.about.clone(),
        target: scenario.target.to_string(),
        nodes: target.nodes().into_iter().map(|(name, _)| name).collect(),
        replicas: scenario.replicas(),
        clients: scenario.clients,
        seconds: scenario.seconds,
        seed: job.seed,
        command: job.command.clone(),
        began_unix_ms,
        run: format!("{began_unix_ms:x}"),
        failed_percent_max: scenario.limits.failed_percent,
        silence_ms_max: u64::try_from(scenario.limits.silence.as_millis()).unwrap_or(u64::MAX),
        nemeses: scenario.nemesis.iter().map(|nemesis| nemesis.fault.to_string()).collect(),
        workloads: weights.filter(|(_, weight)| **weight > 0).map(|(kind, _)| *kind).collect(),
        sloppy_percent: scenario.sloppy_percent,
        registers: scenario.registers.as_ref().map(registers::Settings::setup),
        groups: groups.iter().skip(1).map(|(it, caller)| (caller.group, it.setup())).collect(),
        lacks_redis_port: scenario.registers.as_ref().is_some_and(|it| it.redis_keys)
            && target.redis_addresses().is_empty(),
        carts: scenario.carts(),
        range_deletes: scenario.range_deletes,
        transfers: scenario.transfers(),
        backups: backups(scenario, target),
    }
}

/// Flags can move a scenario with backups to another target, or shrink it until a fault leaves no quorum.
fn backups(scenario: &Scenario, target: &impl Target) -> Backups {
    if !scenario.backups {
        Backups::Off
    } else if target.backup_tool().is_ok() && scenario.nodes >= REPLICAS {
        Backups::On
    } else {
        Backups::Unsupported
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_becomes_an_error_so_that_cleanup_runs() {
        let work = async {
            tokio::task::yield_now().await;
            panic!("a defect of the harness")
        };
        assert_eq!(catch_panic::<()>(work).await.unwrap_err().to_string(), "the harness panicked");
    }
}
