//! Measures requests, a backup and a rebuild in round trips between three zones.
//!
//! Three nodes, six nodes and etcd share six network namespaces. Clients reach every node without
//! delay. The idle systems are measured at the same time. Whatever needs CPU time runs alone.

mod etcd;
mod requests;

use std::io::Write as _;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use coterie_client::{Client, Options, SetEntry};
use tokio::process::Child;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::requests::{KINDS, Kind, Sample, System};
use crate::caller::Nodes;
use crate::nemesis::{Health, Watch};
use crate::run::{until_signal, with_troubles};
use crate::scenario::{Network, REPLICAS};
use crate::target::{Netns, Place, Plan, Processes};
use crate::verdict::Verdict;

const ZONES: usize = 3;
const NAMES: [&str; 3] = ["3 nodes", "6 nodes", "etcd"];
/// A client sends one request of each kind for each of its keys.
const IDLE_KEYS: usize = 60;
const BUSY_KEYS: usize = 10;
const BUSY_CLIENTS: usize = 50;
const UNMEASURED_KEY: usize = IDLE_KEYS + BUSY_CLIENTS * BUSY_KEYS;
/// The time between the first use of registers and the measurement.
const WARM_UP: Duration = Duration::from_secs(60);
const READY_WITHIN: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Bench {
    round_trip: Duration,
    /// In the order of [`NAMES`].
    systems: Vec<System>,
    clusters: Vec<(Processes, Arc<Nodes>)>,
    etcd: Vec<Child>,
    errors: Vec<String>,
}

/// Prints the results. The verdict is a failure if a request failed or a node exited.
pub async fn run(program: PathBuf, dir: PathBuf, round_trip: Duration) -> anyhow::Result<Verdict> {
    ensure!((1..=500).contains(&round_trip.as_millis()), "--round-trip must be from 1ms to 500ms");
    let plan = Plan {
        program,
        dir,
        nodes: 2 * ZONES,
        replicas: REPLICAS,
        zones: Some(ZONES),
        threads: vec![0],
        own_network: true,
        default_settings: true,
        redis: true,
        ..Plan::default()
    };
    let (mut netns, mut bench) = (Netns::new(&plan)?, Bench { round_trip, ..Bench::default() });
    let work = Box::pin(async {
        netns.set_up().await?;
        netns.shape(Some(Network { delay: round_trip / 2, ..Network::default() })).await?;
        bench.start(&plan, &netns).await?;
        bench.warm_up().await?;
        bench.measure_requests().await?;
        Box::pin(bench.measure_bulk()).await
    });
    let ended = until_signal(work).await;
    let mut troubles = Vec::new();
    for (processes, _) in &mut bench.clusters {
        bench.errors.extend(processes.unasked_ends());
        troubles.extend(processes.clean_up().await);
    }
    for member in &mut bench.etcd {
        troubles.extend(member.kill().await.err().map(|error| format!("etcd: {error}")));
    }
    troubles.extend(netns.clean_up().await);
    print(&format!("Failed requests and nodes: {}", bench.errors.len()));
    bench.errors.iter().take(20).for_each(|error| print(error));
    with_troubles(ended, &troubles)?;
    Ok(if bench.errors.is_empty() { Verdict::Pass } else { Verdict::Fail })
}

impl Bench {
    async fn start(&mut self, plan: &Plan, netns: &Netns) -> anyhow::Result<()> {
        for (count, port) in [(ZONES, 7500), (plan.nodes, 7400)] {
            let dir = plan.dir.join(format!("{count}-nodes"));
            let plan = Plan { nodes: count, dir, ..plan.clone() };
            let places = netns.places().into_iter().take(count).map(|it| Place { port, ..it });
            let mut processes = Processes::new(&plan, places.collect());
            processes.start_all().await?;
            let nodes = Arc::new(Nodes::new(&processes.nodes(), count)?);
            let redis = processes.redis_addresses();
            self.systems.push(System::Coterie { nodes: nodes.clone(), redis });
            self.clusters.push((processes, nodes));
        }
        let version = etcd::version().await;
        print(version.as_deref().unwrap_or("Skipping etcd: it is not on PATH"));
        if version.is_some() {
            let (places, mut members) = (netns.places(), Vec::new());
            for place in &places[..ZONES] {
                let (child, channel) = etcd::start(place, &places[..ZONES], &plan.dir)?;
                self.etcd.push(child);
                members.push(channel);
            }
            self.systems.push(System::Etcd(members));
        }
        Ok(())
    }

    /// Writes one register through every node, and waits.
    async fn warm_up(&self) -> anyhow::Result<()> {
        for (_, nodes) in &self.clusters {
            Watch::new(nodes).well(&nodes.members(), Health::Whole).await?;
        }
        let until = Instant::now() + READY_WITHIN;
        for (system, name) in self.systems.iter().zip(NAMES) {
            for turn in 0..2 * ZONES {
                while let Err(error) = system.time(Kind::RedisSet, UNMEASURED_KEY, turn).await {
                    ensure!(Instant::now() < until, "{name} accepted no write: {error:#}");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
        print(&format!("Waiting {WARM_UP:?} after the first use of registers"));
        sleep(WARM_UP).await;
        Ok(())
    }

    async fn measure_requests(&mut self) -> anyhow::Result<()> {
        print(&format!("Measuring mean round trips of {:?}, idle / busy\n", self.round_trip));
        let start = |system: &System| tokio::spawn(system.clone().measure(0..IDLE_KEYS));
        let (idle, mut columns) = (self.systems.iter().map(start).collect::<Vec<_>>(), Vec::new());
        for client in idle {
            columns.push((client.await?, Vec::<Sample>::new()));
        }
        for (system, (_, busy)) in self.systems.iter().zip(&mut columns) {
            let mut clients = JoinSet::new();
            for first in (IDLE_KEYS..UNMEASURED_KEY).step_by(BUSY_KEYS) {
                clients.spawn(system.clone().measure(first..first + BUSY_KEYS));
                // Clients that start together would send in bursts.
                sleep(self.round_trip.div_f64(BUSY_CLIENTS as f64)).await;
            }
            busy.extend(clients.join_all().await.into_iter().flatten());
        }
        print(&format!("| Request | {} |", NAMES[..columns.len()].join(" | ")));
        print(&format!("|---|{}", "---|".repeat(columns.len())));
        for (kind, label) in KINDS {
            let mut cells = Vec::new();
            for ((idle, busy), name) in columns.iter().zip(NAMES) {
                cells.push([idle, busy].map(|it| self.mean(name, it, kind)).join(" / "));
            }
            print(&format!("| {label:<27} | {} |", cells.join(" | ")));
        }
        Ok(())
    }

    /// The mean round trips of the successful requests of one kind. The others go to `errors`.
    fn mean(&mut self, system: &str, samples: &[Sample], kind: Kind) -> String {
        let (mut sum, mut count) = (0.0, 0_u32);
        for (_, result) in samples.iter().filter(|it| it.0 == kind) {
            match result {
                Ok(took) => {
                    (sum, count) = (sum + took.div_duration_f64(self.round_trip), count + 1);
                }
                Err(error) => self.errors.push(format!("{system}, {kind:?}: {error:#}")),
            }
        }
        if count == 0 { "-".to_owned() } else { format!("{:.2}", sum / f64::from(count)) }
    }

    async fn measure_bulk(&mut self) -> anyhow::Result<()> {
        let (round_trip, (processes, nodes)) = (self.round_trip, &mut self.clusters[1]);
        let report = |what: &str, took: Duration| {
            let trips = took.div_duration_f64(round_trip);
            print(&format!("{what}: {trips:.0} round trips ({took:.1?})"));
        };
        Box::pin(fill(nodes, 0..50_000)).await?;
        let began = Instant::now();
        processes.backup_tool().run("backup", &[nodes.client(0).1], None).await?;
        report("\nBackup of 50,000 keys, six nodes", began.elapsed());

        Box::pin(fill(nodes, 50_000..100_000)).await?;
        processes.wipe(nodes.len() - 1).await?;
        processes.start(nodes.len() - 1)?;
        let took = Watch::new(nodes).well(&nodes.members(), Health::Whole).await?;
        report("Rebuild of one of six nodes, 100,000 keys", took);
        Ok(())
    }
}

/// Writes 16-byte keys with random 128-byte values, and waits until no hints remain.
async fn fill(nodes: &Arc<Nodes>, keys: Range<u32>) -> anyhow::Result<()> {
    let timeout = Duration::from_secs(300);
    let options = Options { timeout, attempt_timeout: timeout, ..Options::default() };
    let client = Client::connect([nodes.client(0).1], options)?;
    let entry =
        |key: u32| SetEntry::set(format!("{key:016}"), rand::random::<[u8; 128]>().to_vec());
    for written in client.set_many(keys.map(entry)).await {
        written.context("cannot write the data set")?;
    }
    Watch::new(nodes).well(&nodes.members(), Health::Quiet).await.map(drop)
}

/// Ignores a closed pipe, so that the cleanup still runs.
fn print(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
