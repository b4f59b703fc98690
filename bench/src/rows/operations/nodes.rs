//! Large clusters: what one node costs, and whether they recover as soon as an overload ends.
//!
//! Messages are those that the nodes send on their streams. Packets are those of the loopback device,
//! so they include gossip, clients, and every other process in the network namespace.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::link::Link as _;
use coterie_cli::harness::bench::request::Workload;
use coterie_cli::harness::cluster::Signal;
use coterie_cli::harness::load::{Done, Load, Operation as _};
use coterie_cli::support::term;
use coterie_proto::Consistency::Quorum;
use tokio::time::sleep;

use super::lab::{self, Lab, MIB, PATIENCE, SMALLEST_BUDGET, Samples};
use crate::report::outcome::Bound::{AtLeast, AtMost};
use crate::stores::system::{Running, System};
use crate::stores::target::{Call, Target};
use crate::usage;

const SENT: &str = "coterie_stream_messages_total{direction=\"out\"}";
/// The first comparisons and register takeovers end within this.
const SETTLE: Duration = Duration::from_secs(10);
/// Clients connect within this.
const WARM_UP: Duration = Duration::from_secs(3);
const BURST_NODES: u16 = 24;
/// The length of the overload, and of the spans before and after it.
const WINDOW: Duration = Duration::from_secs(10);
/// Enough concurrent requests to saturate the cluster.
const CLIENTS: usize = 128;

/// What an average node uses in a second.
#[derive(Clone, Copy)]
struct Cost {
    packets: f64,
    cpu_ms: f64,
}

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let before = loopback_packets()?;
    sleep(Duration::from_secs(1)).await;
    if loopback_packets()? > before {
        term::note("warning: the packets include other processes; use a network namespace");
    }
    let mut costs = BTreeMap::new();
    for &size in &lab.rows.options.nodes {
        let mut running = started(lab, size).await?;
        costs.insert(size, run(lab, &running).await?);
        let mut killed: Vec<_> =
            (0..size.into()).map(|node| running.cluster().take(node)).collect();
        killed.iter_mut().try_for_each(|it| it.signal(Signal::KILL))?;
        drop(killed);
        start(lab, &mut running, "cold restart").await?;
    }
    let (Some(small), Some(large)) = (costs.get(&12), costs.get(&48)) else { return Ok(()) };
    "48 nodes ÷ 12".clone_into(&mut lab.title);
    let names = ["packets per node, idle", "packets per node, one GET/s", "CPU time per request"];
    (0..3).try_for_each(|at| lab.judge(names[at], large[at] / small[at], AtMost(1.5)))
}

/// One client runs at half of the capacity throughout. Another raises the total to three times it.
pub async fn burst(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let running = started(lab, BURST_NODES).await?;
    let target = lab::retrying(&running.target(&lab.rows.shape()).await?, &running.addresses)?;
    lab::load(&target).await?;
    sleep(SETTLE).await;
    let shape = Shape { clients: CLIENTS, measure: WINDOW / 2, ..lab.rows.shape() };
    let capacity = target.drive(&shape, Workload::Mixed, Quorum).await?.rate().max(2.0);
    let steady = lab::open_loop(&target, Workload::Mixed, capacity / 2.0)?;
    sleep(WINDOW + WINDOW / 4).await;
    let (began, addresses) = (Instant::now(), running.addresses.clone());
    let burst = move || overload(&target, &addresses, capacity * 2.5, began + WINDOW);
    let (burst, ()) = tokio::join!(tokio::task::spawn_blocking(burst), sleep(2 * WINDOW));
    let (steady, burst) = (steady.stop().await.0, burst??);

    let before = successes(&steady, began.checked_sub(WINDOW).unwrap_or(began));
    let (during, after) =
        (successes(&steady, began) + successes(&burst, began), successes(&steady, began + WINDOW));
    let sent = steady.iter().chain(&burst).filter(|it| (began..began + WINDOW).contains(&it.began));
    let offered = sent.filter(|it| !matches!(it.result, Ok(Done::Nothing))).count() as f64
        / WINDOW.as_secs_f64();
    lab.report("requests/s", format!("capacity {capacity:.0}, offered {offered:.0}"))?;
    lab.report("successes/s", format!("{before:.0} before, {during:.0} during, {after:.0} after"))?;
    lab.judge("successes after the overload ÷ before", after / before, AtLeast(0.9))
}

/// Runs on its own thread, so that it does not delay the steady client.
#[tokio::main(flavor = "current_thread")]
async fn overload(
    target: &Target,
    addresses: &[String],
    rate: f64,
    end: Instant,
) -> anyhow::Result<Samples> {
    let call = Call::new(lab::retrying(target, addresses)?, move |target| async move {
        // A generator that lags would otherwise prolong the overload.
        let mut client = target.clients.requests(Workload::Mixed, Quorum, 1)();
        let done = if Instant::now() < end { client.request().await } else { Ok(Done::Nothing) };
        done.map_err(anyhow::Error::msg)
    });
    let load = Load::open(rate, move || call.clone())?;
    tokio::time::sleep_until(end.into()).await;
    Ok(load.stop().await.0)
}

/// The rate of the requests that both began and succeeded in a window, so that a backlog does not count.
fn successes(samples: &Samples, from: Instant) -> f64 {
    let inside = samples.iter().filter(|it| it.began >= from && it.began + it.took < from + WINDOW);
    let served = inside.filter(|it| matches!(it.result, Ok(Done::Read(_) | Done::Wrote(_))));
    served.count() as f64 / WINDOW.as_secs_f64()
}

async fn started(lab: &mut Lab<'_>, servers: u16) -> anyhow::Result<Running> {
    lab.title = format!("{servers} nodes");
    let system = System { servers, ..lab.system().with(&[SMALLEST_BUDGET]).over_redis() };
    let mut running = system.planned(&lab.rows.data_set(&system).empty_dir()?)?;
    start(lab, &mut running, "first start").await.map(|()| running)
}

/// Starts all nodes at once.
async fn start(lab: &mut Lab<'_>, running: &mut Running, what: &str) -> anyhow::Result<()> {
    let (began, earlier) = (Instant::now(), down_reports(running));
    let cluster = running.cluster();
    (0..cluster.size()).try_for_each(|node| cluster.spawn(node))?;
    // Polling the health of all nodes would slow their start down.
    cluster.wait_ready(PATIENCE).await?;
    lab::until_healthy(cluster).await?;
    lab.judge(
        &format!("{what}, seconds until healthy"),
        began.elapsed().as_secs_f64(),
        AtMost(120.0),
    )?;
    let reports = (down_reports(running) - earlier) as f64;
    lab.judge(&format!("{what}, false reports of a member that is down"), reports, AtMost(0.0))
}

/// The packets of an idle node and of one beside a Redis client, and the CPU time per request.
async fn run(lab: &mut Lab<'_>, running: &Running) -> anyhow::Result<[f64; 3]> {
    let (earlier, shape) = (down_reports(running), Shape { warm_up: WARM_UP, ..lab.rows.shape() });
    sleep(SETTLE).await;
    let idle = observe(lab, running, "idle").await?;

    let redis = running.target(&shape).await?;
    let gets = async {
        let mut seconds = tokio::time::interval(Duration::from_secs(1));
        for number in 0..=u32::MAX {
            seconds.tick().await;
            if let Err(status) =
                redis.clients.link(0).get(format!("k{number}").into(), Quorum).await
            {
                term::note(format_args!("a GET failed: {}", status.message()));
            }
        }
    };
    let one_get = tokio::select! {
        () = gets => anyhow::bail!("the Redis client has stopped"),
        cost = async { sleep(WARM_UP).await; observe(lab, running, "one GET/s in all").await } => cost?,
    };

    let target = lab::retrying(&redis, &running.addresses)?;
    lab::load(&target).await?;
    let shape = Shape { rate: Some(lab.rate()), ..shape };
    let observed = observe(lab, running, "at --rate");
    let (run, loaded) = target.drive_while(&shape, Workload::Mixed, Quorum, observed).await?;
    let cpu_ms = (loaded?.cpu_ms - idle.cpu_ms) * f64::from(running.system.servers) / run.rate();
    let (rate, errors, reports) = (run.rate(), run.errors, down_reports(running) - earlier);
    lab.report(
        "requests",
        format!("{rate:.0} successes/s, {errors} failures, {cpu_ms:.3} ms of CPU each"),
    )?;
    lab.report("false reports of a member that is down", reports.to_string())?;
    Ok([idle.packets, one_get.packets, cpu_ms])
}

/// Reports what an average node uses during `--duration`.
async fn observe(lab: &mut Lab<'_>, running: &Running, what: &str) -> anyhow::Result<Cost> {
    let processes = running.processes();
    let cpu_ms = || usage::cpu_time(&processes).unwrap_or_default().as_secs_f64() * 1e3;
    // The scrapes lie outside the span in which CPU time and packets are counted.
    let (scraped, sent) = (Instant::now(), lab::total(running, SENT).await?);
    let (began, before) = (Instant::now(), (loopback_packets()?, cpu_ms()));
    sleep(lab.rows.options.shape.measure).await;
    let (ended, nodes) = (Instant::now(), processes.len() as f64);
    let each = |sum: f64, since: Instant| sum / nodes / (ended - since).as_secs_f64();
    let (packets, cpu_ms) =
        (each(loopback_packets()? - before.0, began), each(cpu_ms() - before.1, began));
    let messages = each((lab::total(running, SENT).await? - sent) as f64, scraped);
    let mib = usage::memory_bytes(&processes) as f64 / nodes / MIB;
    let used = format!(
        "{messages:.1} messages/s, {packets:.1} packets/s, {cpu_ms:.1} ms of CPU/s, {mib:.0} MiB"
    );
    lab.report(&format!("each, {what}"), used).map(|()| Cost { packets, cpu_ms })
}

/// No node is stopped while another runs, so every such report is false.
fn down_reports(running: &Running) -> usize {
    let is_report = |line: &&str| line.contains("membership_log") && line.contains(" is down");
    running.places().map(|place| place.log_text().lines().filter(is_report).count()).sum()
}

fn loopback_packets() -> anyhow::Result<f64> {
    let devices = std::fs::read_to_string("/proc/net/dev").context("this row needs Linux")?;
    let counts = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    counts.and_then(|it| it.split_whitespace().nth(1)?.parse().ok()).context("no loopback device")
}
