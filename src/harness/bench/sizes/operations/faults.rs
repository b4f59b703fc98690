//! What clients notice when a node fails, and when three nodes become six and three again.

use std::ops::Range;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::lab::{self, Lab, PATIENCE, Samples};
use crate::harness::bench::outcome::Bound::AtMost;
use crate::harness::bench::request::Workload;
use crate::harness::bench::system::System;
use crate::harness::cluster::{Cluster, Signal};
use crate::harness::load::latencies;
use crate::proto::{MemberStatus, StatusResponse};
use crate::term;

const VICTIM: usize = 1;
/// How long requests are measured after a fault. It outlasts the attempt timeout of a client.
const WINDOW: Duration = Duration::from_secs(4);
/// How long a ring that does not change is measured.
const REST: Duration = Duration::from_secs(20);
/// How long a node that is killed during a ring change stays away.
const AWAY: Duration = Duration::from_secs(2);
/// One line of a timeline: long enough for a p99, short enough to tell a stall from a steady cost.
const SLICE: Duration = Duration::from_secs(2);

pub async fn failover(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (mut running, target) = lab.start(&lab.system(), &lab.verified()).await?;
    target.preload(&lab.verified()).await?;
    let load =
        lab::open_loop(&lab::retrying(&target, &running.addresses)?, Workload::Mixed, lab.rate())?;
    let cluster = running.cluster();
    sleep(WINDOW).await;

    let paused = Instant::now();
    cluster.process(VICTIM).signal(Signal::STOP)?;
    sleep(WINDOW).await;
    cluster.process(VICTIM).signal(Signal::CONT)?;
    cluster.wait_ready(PATIENCE).await?;
    cluster.wait_without_hints(PATIENCE).await?;

    let killed = Instant::now();
    lab::stop(cluster, VICTIM, Signal::KILL).await?;
    let took = detected(cluster, killed, |victim| !victim.reachable).await?;
    lab.judge("seconds from SIGKILL until unreachable", took, AtMost(0.2))?;
    let took = detected(cluster, killed, |victim| victim.state == "down").await?;
    lab.judge("seconds from SIGKILL until declared down", took, AtMost(8.0))?;
    sleep(WINDOW.saturating_sub(killed.elapsed())).await;
    cluster.spawn(VICTIM)?;
    cluster.wait_ready(PATIENCE).await?;

    let (stopped, mut process) = (Instant::now(), cluster.take(VICTIM));
    process.signal(Signal::TERM)?;
    let took = detected(cluster, stopped, |victim| !victim.reachable).await?;
    lab.judge("seconds from SIGTERM until unreachable", took, AtMost(2.0))?;
    process.end_within(PATIENCE).await;
    lab.judge("seconds from SIGTERM until exit", stopped.elapsed().as_secs_f64(), AtMost(4.0))?;

    let samples = load.stop().await.0;
    let quantile =
        |from, part| latencies(&samples, from..from + WINDOW).quantile(part).as_secs_f64();
    lab.judge("seconds of the slowest request in a pause", quantile(paused, 1.0), AtMost(2.5))?;
    lab.judge("seconds of the p99.9 after SIGKILL", quantile(killed, 0.999), AtMost(0.5))?;
    cluster.spawn(VICTIM)?;
    cluster.wait_ready(PATIENCE).await?;
    judge_failures(lab, &samples)?;
    lab.read_back(&target).await
}

pub async fn resize(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let system = lab.system().with(&[("COTERIE__MEMBERSHIP__AUTO_JOIN", "false")]);
    let system = System { servers: 6, ..system };
    let mut running = system.planned(&lab.rows.data_set(&system).empty_dir()?)?;
    (0..6).for_each(|node| running.cluster().place_mut(node).expect = 3);
    (0..3).try_for_each(|node| running.cluster().spawn(node))?;
    running.cluster().wait_ready(PATIENCE).await?;
    running.addresses.truncate(3);
    let target = running.target(&lab.verified()).await?;
    target.preload(&lab.verified()).await?;

    let load =
        lab::open_loop(&lab::retrying(&target, &running.addresses)?, Workload::Mixed, lab.rate())?;
    let cluster = running.cluster();
    // Meanwhile, the nodes flush what was loaded.
    sleep(REST / 2).await;
    let before = rest().await;
    (3..6).try_for_each(|node| cluster.spawn(node))?;
    lab::until(cluster, 0, &|it| it.members.iter().filter(|it| it.reachable).count() == 6).await?;
    let phases = [
        ("three nodes", before),
        ("three join, one is killed", change(cluster, "--join", 1).await?),
        ("six nodes", rest().await),
        ("three leave, one is killed", change(cluster, "--leave", 2).await?),
        ("three nodes again", rest().await),
    ];
    let (samples, mut p99) = (load.stop().await.0, Vec::new());
    for (name, Range { start, end }) in phases {
        let took = latencies(&samples, start..end);
        lab.report(
            name,
            format!("{}; p50 / p99 / p99.9 {}", term::span(end - start), took.cell()),
        )?;
        p99.push(took.quantile(0.99).as_secs_f64());
        let slices = (0..).map(|number| start + SLICE * number);
        for from in slices.take_while(|from| lab.rows.options.timeline && *from + SLICE / 2 < end) {
            let took = latencies(&samples, from..end.min(from + SLICE));
            term::note(format_args!("  from {} s: {}", (from - start).as_secs(), took.cell()));
        }
    }
    lab.judge("p99 while three join ÷ before", p99[1] / p99[0], AtMost(2.0))?;
    lab.judge("p99 while three leave ÷ before", p99[3] / p99[2], AtMost(2.0))?;
    judge_failures(lab, &samples)?;
    lab.read_back(&target).await
}

/// The seconds from `since` until both other nodes report the victim in this state.
async fn detected(
    cluster: &mut Cluster,
    since: Instant,
    state: fn(&MemberStatus) -> bool,
) -> anyhow::Result<f64> {
    let name = cluster.place(VICTIM).name.clone();
    for node in [0, 2] {
        lab::until(cluster, node, &|it| it.members.iter().any(|it| it.name == name && state(it)))
            .await?;
    }
    Ok(since.elapsed().as_secs_f64())
}

fn judge_failures(lab: &mut Lab<'_>, samples: &Samples) -> anyhow::Result<()> {
    let failed: Vec<_> = samples.iter().filter_map(|it| it.result.as_ref().err()).collect();
    failed.iter().take(5).for_each(term::note);
    lab.report("requests", term::grouped(samples.len() as u64))?;
    lab.judge("failed requests", failed.len() as f64, AtMost(0.0))
}

async fn rest() -> Range<Instant> {
    let began = Instant::now();
    sleep(REST).await;
    began..Instant::now()
}

/// Has three nodes join or leave, and kills another when it has handed over half of its partitions.
async fn change(
    cluster: &mut Cluster,
    flag: &str,
    victim: usize,
) -> anyhow::Result<Range<Instant>> {
    let left = |it: &StatusResponse| it.change.as_ref()?.left.map(|left| left.partitions);
    let (began, all) = (Instant::now(), std::cell::Cell::new(0));
    lab::command(cluster, &["apply", flag, "node-3,node-4,node-5"]).await?;
    let is_half_done = |status: &StatusResponse| {
        let left = left(status).unwrap_or(0);
        all.set(all.get().max(left));
        all.get() > 0 && left <= all.get() / 2
    };
    lab::until(cluster, victim, &is_half_done).await?;
    lab::stop(cluster, victim, Signal::KILL).await?;
    sleep(AWAY).await;
    cluster.spawn(victim)?;
    lab::until(cluster, victim, &|it| it.change.as_ref().is_some_and(|it| it.live.len() == 1))
        .await?;
    Ok(began..Instant::now())
}
