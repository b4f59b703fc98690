//! The bytes that background jobs read, at two data sizes and in both key spaces.
//!
//! The counts include reads from the page cache, but not those of compactions. With 16 partitions,
//! 400 MiB fill each as 100 GiB do with the default count.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::ensure;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::cluster::Signal;
use tokio::time::sleep;

use super::lab::{self, Lab, MIB, PATIENCE, SMALLEST_BUDGET};
use crate::report::outcome::Bound::{AtLeast, AtMost};
use crate::rows::data_set::{self, Input};
use crate::stores::system::Running;
use crate::stores::target::Target;
use crate::usage;

const JOBS: [&str; 4] = ["clean restart", "kill", "catching up 1,000", "collecting 1,000"];
/// A job that reads less counts as reading this much, because a single block then changes the ratio.
const FLOOR_MIB: f64 = 2.0;
const COLLECTED: &str = "coterie_collection_records_total";
const VICTIM: usize = 2;
const HURRIED: &[(&str, &str)] = &[
    ("COTERIE__REPLICATION__PARTITIONS", "16"),
    ("COTERIE__CLOCK__MAX_SKEW", "1s"),
    ("COTERIE__COLLECTION__INTERVAL", "1s"),
    ("COTERIE__ANTI_ENTROPY__INTERVAL", "5s"),
];
/// Without frequent comparisons, which would refill the node at their own rate.
const THROTTLED: &[(&str, &str)] = &[("COTERIE__ANTI_ENTROPY__REBUILD_BYTES_PER_SECOND", "2MiB")];
const THROTTLED_MIB: f64 = 2.0;

struct Nodes {
    running: Running,
    target: Target,
    space: &'static str,
}

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (records, value_bytes) = (lab.rows.size.records, lab.rows.size.value_bytes);
    for space in ["key", "register"] {
        let mut read = Vec::new();
        for keys in [records / 10, records] {
            let mut nodes = Nodes::start(lab, space, keys, HURRIED).await?;
            read.push([
                nodes.restart(Signal::TERM, 0).await?,
                nodes.restart(Signal::KILL, 1).await?,
                nodes.catch_up().await?,
                nodes.collect().await?,
            ]);
        }
        for ((job, small), large) in JOBS.iter().zip(read[0]).zip(read[1]) {
            let read = format!("{small:.1} MiB with a tenth, {large:.1} MiB with all");
            lab.report(&format!("{space}s, {job}"), read)?;
            let ratio = large.max(FLOOR_MIB) / small.max(FLOOR_MIB);
            lab.judge(&format!("{space}s, {job}, ratio"), ratio, AtMost(2.0))?;
        }
        let mut nodes = Nodes::start(lab, space, records / 10, THROTTLED).await?;
        let took = lab::rebuild(nodes.running.cluster(), VICTIM).await?;
        let share = (records / 10 * value_bytes) as f64 / MIB / took.as_secs_f64() / THROTTLED_MIB;
        lab.judge(&format!("{space}s, rebuild uses its limit"), share, AtLeast(0.8))?;
        lab.judge(&format!("{space}s, rebuild keeps to its limit"), share, AtMost(1.1))?;
    }
    Ok(())
}

impl Nodes {
    async fn start(
        lab: &Lab<'_>,
        space: &'static str,
        keys: usize,
        settings: &[(&'static str, &'static str)],
    ) -> anyhow::Result<Self> {
        let system = lab.system().with(settings).with(&[SMALLEST_BUDGET]);
        let (running, target) = lab.start(&system, &Shape { keys, ..lab.rows.shape() }).await?;
        let mut nodes = Self { running, target, space };
        lab::until_healthy(nodes.running.cluster()).await?;
        nodes.import(Input { space, ..Input::all(nodes.target.data()) }).await?;
        nodes.settle().await.map(|()| nodes)
    }

    /// What the node reads once its ports are open, until the cluster is in sync. A kill meets writes.
    async fn restart(&mut self, signal: Signal, round: usize) -> anyhow::Result<f64> {
        let first = self.target.data().key_count() + 2_000 * round;
        self.import(self.small(first..first + 500, 1)).await?;
        let during = if signal == Signal::KILL { 1_000 } else { 0 };
        let import = self.import(self.small(first + 500..first + 500 + during, 1));
        let stop = async {
            sleep(Duration::from_millis(50)).await;
            lab::stop(self.running.cluster(), VICTIM, signal).await
        };
        tokio::try_join!(import, stop)?;
        let opening = self.start_victim().await?;
        self.settle().await?;
        Ok(self.read_mib()[VICTIM] - opening)
    }

    /// What all nodes read while one catches up on overwrites that are spread over the data.
    async fn catch_up(&mut self) -> anyhow::Result<f64> {
        lab::stop(self.running.cluster(), VICTIM, Signal::TERM).await?;
        let step = (self.target.data().key_count() / 1_000).max(1);
        self.import(self.small(0..1_000 * step, step)).await?;
        let before = self.read_by_all() + self.start_victim().await?;
        self.settle().await?;
        Ok(self.read_by_all() - before)
    }

    /// What all nodes read until they have collected expired records.
    async fn collect(&mut self) -> anyhow::Result<f64> {
        let (before, collected) = (self.read_by_all(), lab::total(&self.running, COLLECTED).await?);
        let (first, ttl) = (self.target.data().key_count() + 4_000, Some(Duration::from_secs(5)));
        self.import(Input { value_bytes_max: 128, ttl, ..self.small(first..first + 1_000, 1) })
            .await?;
        let began = Instant::now();
        while lab::total(&self.running, COLLECTED).await? < collected + 3_000 {
            ensure!(began.elapsed() < PATIENCE, "the records are not collected");
            sleep(Duration::from_millis(200)).await;
        }
        Ok(self.read_by_all() - before)
    }

    /// Returns what the node has read when its ports open.
    async fn start_victim(&mut self) -> anyhow::Result<f64> {
        let cluster = self.running.cluster();
        cluster.spawn(VICTIM)?;
        while tokio::net::TcpStream::connect(cluster.place(VICTIM).admin).await.is_err() {
            ensure!(cluster.process(VICTIM).ended().is_none(), "a node has exited at its start");
            sleep(Duration::from_millis(1)).await;
        }
        Ok(self.read_mib()[VICTIM])
    }

    /// Waits until the cluster is healthy, and no node has read much for a whole comparison interval.
    async fn settle(&mut self) -> anyhow::Result<()> {
        lab::until_healthy(self.running.cluster()).await?;
        let mut before = f64::NEG_INFINITY;
        while self.read_by_all() - before >= FLOOR_MIB {
            before = self.read_by_all();
            sleep(Duration::from_secs(7)).await;
        }
        Ok(())
    }

    fn small(&self, numbers: Range<usize>, step: usize) -> Input {
        Input { space: self.space, numbers: numbers.step_by(step), value_bytes_max: 8, ttl: None }
    }

    /// Imports through node 0. The future does not borrow the nodes, so one can be killed meanwhile.
    fn import(&self, input: Input) -> impl Future<Output = anyhow::Result<()>> + use<> {
        let (target, program) = (self.target.clone(), self.running.system.program.clone());
        let addresses = [self.running.addresses[0].clone()];
        Box::pin(async move {
            let imported =
                data_set::import(&program, &["--overwrite"], &addresses, target.data(), input)
                    .await?;
            ensure!(imported.failed == 0, "an import failed: {}", imported.failures.join("; "));
            Ok(())
        })
    }

    fn read_mib(&self) -> Vec<f64> {
        self.running.processes().into_iter().map(|id| usage::read_bytes(id) as f64 / MIB).collect()
    }

    fn read_by_all(&self) -> f64 {
        self.read_mib().iter().sum()
    }
}
