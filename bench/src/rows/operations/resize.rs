//! What clients notice when three nodes become six, and three again.

use std::ops::Range;
use std::time::{Duration, Instant};

use coterie_cli::harness::bench::request::Workload;
use coterie_cli::harness::cluster::{Cluster, Signal};
use coterie_cli::harness::load::latencies;
use coterie_cli::support::term;
use coterie_proto::StatusResponse;
use tokio::time::sleep;

use super::lab::{self, Lab, PATIENCE, Samples};
use crate::report::outcome::Bound::AtMost;
use crate::stores::system::System;

/// How long a ring that does not change is measured.
const REST: Duration = Duration::from_secs(20);
/// How long a node that is killed during a ring change stays away.
const AWAY: Duration = Duration::from_secs(2);
/// One line of a timeline: long enough for a p99, short enough to tell a stall from a steady cost.
const SLICE: Duration = Duration::from_secs(2);

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let system = lab.system().with(&[("COTERIE__MEMBERSHIP__AUTO_JOIN", "false")]);
    let system = System { servers: 6, ..system };
    let mut running = system.planned(&lab.rows.data_set(&system).empty_dir()?)?;
    (0..6).for_each(|node| running.cluster().place_mut(node).expect = 3);
    (0..3).try_for_each(|node| running.cluster().spawn(node))?;
    running.cluster().wait_ready(PATIENCE).await?;
    running.addresses.truncate(3);
    let target = running.target(&lab.verified()).await?;
    target.clients.preload(&lab.verified()).await?;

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
