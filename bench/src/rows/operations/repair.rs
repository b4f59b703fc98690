//! How soon a node is in sync again after a kill, a lost disk or a long absence.

use std::time::{Duration, Instant};

use coterie_cli::harness::cluster::Signal;
use coterie_cli::support::term;
use coterie_client::{Client, Consistency, Options};

use super::lab::{self, Lab, PATIENCE};
use crate::report::outcome::Bound::{AtLeast, AtMost};
use crate::stores::system::Running;
use crate::stores::target::Target;
use crate::usage;

const VICTIM: usize = 2;
const OTHERS: [usize; 2] = [0, 1];
/// From this value size on, bytes limit a rebuild rather than records.
const LARGE_VALUE_BYTES: usize = 512;
/// The count includes hints for a live node that answered late. They are delivered within this time.
const LATE_HINTS_WITHIN: Duration = Duration::from_secs(30);

pub async fn rebuild(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let system = lab.system().with(&[("COTERIE__ANTI_ENTROPY__REBUILD_BYTES_PER_SECOND", "16GiB")]);
    let (mut running, target) = lab.filled(&system, lab.rows.size.records).await?;
    let (cluster, size) = (running.cluster(), lab.rows.size);
    lab::stop(cluster, VICTIM, Signal::KILL).await?;
    cluster.spawn(VICTIM)?;
    let took = lab::until(cluster, VICTIM, &|status| status.ready).await?;
    lab.judge("seconds until ready after SIGKILL", took.as_secs_f64(), AtMost(3.0))?;
    lab.report("from ready until rebuilt", term::span(lab::rebuild(cluster, VICTIM).await?))?;
    let cpu = usage::cpu_time(&[cluster.process(VICTIM).id()]);
    let rate = cpu.map_or(f64::NAN, |cpu| size.records as f64 / cpu.as_secs_f64());
    if size.value_bytes < LARGE_VALUE_BYTES {
        lab.judge("records/s per receiver core", rate, AtLeast(100_000.0))?;
    } else {
        lab.judge("MB/s per receiver core", rate * size.value_bytes as f64 / 1e6, AtLeast(50.0))?;
    }
    ensure_in_sync(&mut running, &target).await
}

pub async fn hints(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (mut running, target) = lab.start(&lab.system(), &lab.rows.shape()).await?;
    let target = target.through(Client::builder().connect(&running.addresses)?);
    let cluster = running.cluster();
    lab::stop(cluster, VICTIM, Signal::KILL).await?;
    for _ in 0..10 {
        lab::load(&target).await?;
    }
    let (began, mut most) = (Instant::now(), u64::MAX);
    while most > lab.rows.size.records as u64 && began.elapsed() < LATE_HINTS_WITHIN {
        tokio::time::sleep(Duration::from_millis(250)).await;
        most = 0;
        for node in OTHERS {
            let counters = cluster.status(node).await.and_then(|status| status.counters);
            most = most.max(counters.unwrap_or_default().hints_held);
        }
    }
    anyhow::ensure!(most > 0, "no node stores a hint");
    lab.judge("most hints on one node", most as f64, AtMost(lab.rows.size.records as f64))?;
    cluster.spawn(VICTIM)?;
    let took = cluster.wait_without_hints(PATIENCE).await?;
    lab.judge("seconds from the restart until all are replayed", took.as_secs_f64(), AtMost(30.0))?;
    ensure_in_sync(&mut running, &target).await
}

/// Kills the other nodes, so that the victim must hold every record itself.
async fn ensure_in_sync(running: &mut Running, target: &Target) -> anyhow::Result<()> {
    OTHERS.into_iter().for_each(|node| running.cluster().kill(node));
    let alone = Options { consistency: Consistency::One, ..Options::default() };
    lab::ensure_loaded(&Client::connect(&running.addresses, alone)?, target.data()).await
}
