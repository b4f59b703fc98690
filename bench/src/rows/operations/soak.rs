//! Overwrites and TTLs on three large nodes, through a rolling restart and a kill.

use std::time::{Duration, Instant};

use coterie_cli::harness::bench::request::Workload;
use coterie_cli::harness::cluster::{Cluster, Signal};
use coterie_cli::harness::load::{Done, Load};
use coterie_cli::support::term;
use coterie_client::{Client, Options, WriteOptions};

use super::lab::{self, Lab, MIB, PATIENCE, Samples};
use crate::report::outcome::Bound::AtMost;
use crate::stores::target::Call;
use crate::usage;

/// Each step lasts 20 times `--duration`, which by default is a minute.
const STEPS: u32 = 30;
/// In half an hour, these overwrite the default size one and a half times.
const OVERWRITES_PER_SECOND: f64 = 70.0;
/// Small records with a TTL, in each key space.
const EXPIRING_PER_SECOND: f64 = 100.0;
const TTL: Duration = Duration::from_secs(60);

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (mut running, target) = lab.start(&lab.system(), &lab.verified()).await?;
    // Compaction may hold the load back for longer than the default timeout.
    let patient = Options { timeout: PATIENCE, attempts: 100, ..Options::default() };
    target
        .through(Client::connect(&running.addresses, patient)?)
        .clients
        .preload(&lab.verified())
        .await?;
    let client = Client::builder().connect(&running.addresses)?;
    let overwrites =
        lab::open_loop(&target.through(client.clone()), Workload::Set, OVERWRITES_PER_SECOND)?;
    let expire = Call::new(client, |client| async move {
        let (key, value) = (format!("session{}", rand::random::<u64>()), vec![0; 256]);
        let options = WriteOptions { ttl: Some(TTL), ..WriteOptions::default() };
        client.set_with(key.clone(), value.clone(), &options).await?;
        client.registers().set(key, value).ttl(TTL).await?;
        Ok(Done::Wrote(2))
    });
    let expiring: Load<_, Samples> = Load::open(EXPIRING_PER_SECOND, move || expire.clone())?;

    let (began, step) = (Instant::now(), 20 * lab.rows.options.shape.measure);
    let (mut memory, mut disk) = (0, Vec::new());
    for number in 1..=STEPS {
        if number == 10 {
            for node in 0..3 {
                restart(lab, running.cluster(), node, Signal::TERM, Duration::ZERO).await?;
            }
        } else if number == 17 {
            restart(lab, running.cluster(), 2, Signal::KILL, step).await?;
        }
        tokio::time::sleep_until((began + step * number).into()).await;
        let peak = usage::peak_memory_bytes(&running.processes()).unwrap_or_default();
        let bytes =
            running.places().map(|it| usage::disk_bytes(&it.data)).max().unwrap_or_default();
        term::note(format_args!(
            "step {number}: {} MiB of memory, {} MiB of disk",
            peak >> 20,
            bytes >> 20
        ));
        memory = memory.max(peak);
        disk.push(bytes as f64);
    }
    let samples = overwrites.stop().await.0.into_iter().chain(expiring.stop().await.0);
    lab.report("failed writes", samples.filter(|it| it.result.is_err()).count().to_string())?;
    lab.read_back(&target).await?;
    lab.judge("MiB of peak memory", memory as f64 / MIB, AtMost(512.0))?;
    let peak = |sizes: &[f64]| sizes.iter().copied().fold(0.0, f64::max);
    lab.judge(
        "disk use, last third ÷ middle",
        peak(&disk[20..]) / peak(&disk[10..20]),
        AtMost(1.1),
    )?;

    let backup = target.dir.join("backup");
    let (seconds, _) =
        lab::command(running.cluster(), &["backup", &backup.to_string_lossy()]).await?;
    lab.report("backup", format!("{seconds:.0} s"))?;
    lab.report("rebuild of a wiped node", term::span(lab::rebuild(running.cluster(), 2).await?))
}

async fn restart(
    lab: &mut Lab<'_>,
    cluster: &mut Cluster,
    node: usize,
    signal: Signal,
    outage: Duration,
) -> anyhow::Result<()> {
    lab::stop(cluster, node, signal).await?;
    tokio::time::sleep(outage).await;
    let began = Instant::now();
    cluster.spawn(node)?;
    let ready = term::span(cluster.wait_ready(PATIENCE).await?);
    lab::until_healthy(cluster).await?;
    let after = if signal == Signal::KILL { "a kill" } else { "a clean stop" };
    let took = format!("ready in {ready}, healthy in {}", term::span(began.elapsed()));
    lab.report(&format!("node-{node} after {after}"), took)
}
