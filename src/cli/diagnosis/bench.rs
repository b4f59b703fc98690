//! `bench`: the throughput and latency of a running or a local cluster.

use std::time::Duration;

use clap::Args;
use coterie_base::metrics;
use serde::Serialize;

use crate::harness::bench::book::{SEQUENCE_BYTES, Verified};
use crate::harness::bench::clients::{Clients, Shape};
use crate::harness::bench::conditions::Conditions;
use crate::harness::bench::link::{Endpoints, Grpc};
use crate::harness::bench::request::Workload;
use crate::harness::bench::row::Row;
use crate::harness::bench::{clients, row};
use crate::harness::cluster::{Cluster, Durability, Plan, temporary_dir};
use crate::harness::load::draw::Distribution;
use crate::support::args::{Consistency, Target};
use crate::support::exit::{Coded, Exit};
use crate::support::term::Output;
use crate::support::{args, exit, term};

/// A local cluster is ready within this.
pub const READY_WITHIN: Duration = Duration::from_secs(60);
/// More requests a second than this are a mistake.
const RATE_MAX: f64 = 10_000_000.0;

/// Measure throughput and latency
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
By default the load is a closed loop, which measures throughput: each client sends its next request
when the previous one completes. With --rate it is an open loop, which measures latency: requests
start on a Poisson schedule, and latency counts from the scheduled time.

With --local, the nodes and the load generator share the CPUs. To compare settings, builds or other
stores in one run, use the separate program coterie-bench.

The benchmark leaves its keys in a cluster given by --addr. They all start with `bench-`. On a
secured cluster, the user needs the roles monitor, read:bench- and write:bench-.

Examples:
  coterie bench --addr 127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420
  coterie bench --local 3 --workload get,set --durability buffered --clients 1,50,256
  coterie bench --local 3 --workload mixed --rate 5000
  coterie bench --local 3 --workload mixed --verify
  coterie bench --local 3 --workload get,set --batch 100")]
pub struct BenchArgs {
    /// Workloads to run
    #[arg(long, value_enum, value_delimiter = ',', default_value = "get,set,mixed,read-mostly")]
    pub workload: Vec<Workload>,
    /// Start a cluster of this many nodes in a temporary directory, and measure it
    #[arg(long, value_name = "NODES")]
    pub local: Option<u16>,
    /// Durability of the cluster that --local starts
    #[arg(long, value_enum, default_value_t)]
    pub durability: Durability,
    /// Make the cluster that --local starts require TLS and a token
    #[arg(long, requires = "local")]
    pub secure: bool,
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum")]
    pub consistency: Consistency,
    /// Number of distinct keys
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub keys: u32,
    /// Key size in bytes
    #[arg(long, default_value_t = 16, value_parser = args::size_within::<16, 4096>)]
    pub key_bytes: u32,
    /// Value size in bytes, or with a unit such as 4KiB
    #[arg(long, default_value_t = 128, value_parser = args::size_within::<0, 1_048_576>)]
    pub value_bytes: u32,
    /// Keys per request (`BatchGet`, `BatchSet`); rates and CPU times are then reported per key
    #[arg(
        long,
        value_name = "KEYS",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=1000),
        conflicts_with = "verify",
    )]
    pub batch: u32,
    /// Check that every value read was written, and at the end that no acknowledged write is lost
    #[arg(long)]
    pub verify: bool,
    /// How the load is sent.
    #[command(flatten)]
    pub load: LoadArgs,
    /// The nodes to measure without `--local`.
    #[command(flatten)]
    pub target: Target,
}

/// The flags that the rows of `coterie-bench` have too.
#[derive(Args, Clone, Debug)]
pub struct LoadArgs {
    /// Concurrent requests; a list gives one row per number
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "50",
        value_parser = clap::value_parser!(u32).range(1..=100_000),
    )]
    pub clients: Vec<u32>,
    /// Use an open loop: start this many requests per second, without waiting for responses
    #[arg(long, value_name = "PER_SECOND", value_parser = rate, conflicts_with = "clients")]
    pub rate: Option<f64>,
    /// Connections, spread over the nodes
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,
    /// Key distribution
    #[arg(long, value_enum, default_value_t)]
    pub distribution: Distribution,
    /// How long each workload is measured
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = args::duration)]
    pub duration: Duration,
    /// How long each workload runs before it is measured
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = args::duration)]
    pub warm_up: Duration,
    /// Number of load generator threads
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub threads: u16,
    /// Client port of the first node, when the benchmark starts a cluster
    #[arg(long, default_value_t = 7400)]
    pub port: u16,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Output,
}

/// The JSON output.
#[derive(Debug, Serialize)]
struct Report {
    rows: Vec<Row>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verified: Option<Verified>,
}

/// Runs the command, on a runtime of as many threads as were asked for.
pub(crate) fn bench(args: &BenchArgs) -> anyhow::Result<Exit> {
    args.check()?;
    crate::support::runtime::on_threads(args.load.threads, async {
        let report = match args.local {
            Some(nodes) => measure_local(args, nodes).await?,
            None => measure(args, &args.endpoints(args.target.addresses()?)?, &[]).await?,
        };
        exit::told(match args.load.output {
            Output::Json => term::json(&serde_json::to_value(&report)?),
            Output::Text => report.print(),
        })?;
        Ok(if report.is_sound() { Exit::Ok } else { Exit::Error })
    })
}

async fn measure_local(args: &BenchArgs, nodes: u16) -> anyhow::Result<Report> {
    let dir = temporary_dir("bench")?;
    let plan = Plan::new(nodes, dir.path().to_owned(), args.load.port, args.durability)?;
    let mut cluster = Cluster::start(Plan { secure: args.secure, ..plan }.on_free_ports()?)?;
    cluster.wait_ready(READY_WITHIN).await?;
    cluster.wait_for_newest_level().await;
    let processes: Vec<u32> = cluster.places().filter_map(|(_, id)| id).collect();
    measure(args, &Endpoints::within(&cluster, cluster.addresses()), &processes).await
}

async fn measure(args: &BenchArgs, nodes: &Endpoints, processes: &[u32]) -> anyhow::Result<Report> {
    let (status, shape, consistency) =
        (nodes.status().await?, args.shape(), args.consistency.into());
    let links = nodes.connect(shape.connections).await?.into_iter().map(Grpc::new).collect();
    let clients = Clients::new(links, &shape);
    clients.preload(&shape).await?;
    let mut rows = Vec::new();
    for &workload in &args.workload {
        for &count in &args.load.clients {
            term::note(format_args!("measuring {} …", workload.name()));
            let shape = Shape { clients: count as usize, ..shape };
            let requests = clients.requests(workload, consistency, shape.batch);
            let cpu_time = || metrics::cpu_time(processes);
            let (run, ()) = clients::measure(&shape, requests, cpu_time, shape.wait()).await?;
            let conditions =
                Conditions::of_cluster(&status, nodes.uses_tls(), workload, consistency, &shape);
            rows.push(Row::of(conditions, &[run]));
        }
    }
    Ok(Report { rows, verified: clients.read_back().await })
}

impl LoadArgs {
    /// The load of the first `--clients` value, as single requests for keys of 16 bytes.
    pub fn shape(&self, keys: usize, value_bytes: usize) -> Shape {
        Shape {
            clients: self.clients[0] as usize,
            rate: self.rate,
            connections: self.connections as usize,
            keys,
            distribution: self.distribution,
            key_bytes: 16,
            value_bytes,
            large_bytes: None,
            verify: false,
            batch: 1,
            warm_up: self.warm_up,
            measure: self.duration,
        }
    }

    /// Checks what clap cannot.
    ///
    /// # Errors
    /// A usage error.
    pub fn check(&self) -> anyhow::Result<()> {
        if self.duration.is_zero() {
            return Err(Coded::error(Exit::Usage, "--duration must be greater than 0"));
        }
        Ok(())
    }
}

impl BenchArgs {
    /// The load of the first `--clients` value.
    pub fn shape(&self) -> Shape {
        Shape {
            key_bytes: self.key_bytes as usize,
            verify: self.verify,
            batch: self.batch as usize,
            ..self.load.shape(self.keys as usize, self.value_bytes as usize)
        }
    }

    /// Running nodes, with the credentials that the flags and the environment name.
    ///
    /// # Errors
    /// If a credential is invalid.
    pub fn endpoints(&self, addresses: Vec<String>) -> anyhow::Result<Endpoints> {
        Ok(Endpoints { dialer: self.target.builder()?.dialer(&addresses)?, addresses })
    }

    fn check(&self) -> anyhow::Result<()> {
        let least = self.key_bytes as usize + SEQUENCE_BYTES;
        if self.verify && (self.value_bytes as usize) < least {
            let why = format!(
                "--verify needs --value-bytes of at least {least}: each value contains its key"
            );
            return Err(Coded::error(Exit::Usage, why));
        }
        self.load.check()
    }
}

impl Report {
    fn is_sound(&self) -> bool {
        let verified = self.verified.is_none_or(|verified| verified.holds());
        verified && self.rows.iter().all(|row| row.errors == 0)
    }

    fn print(&self) -> anyhow::Result<()> {
        row::print(&self.rows)?;
        Ok(self.verified.iter().try_for_each(|verified| term::line(sentence(verified)))?)
    }
}

fn sentence(verified: &Verified) -> String {
    let Verified { keys, acknowledged, lost, wrong, unread, unknown } = *verified;
    let verdict = if verified.holds() { "verification passed" } else { "VERIFICATION FAILED" };
    format!(
        "{verdict}: checked {} to {}; {lost} lost, {wrong} wrong, {unread} unreadable; \
         {} with an unknown outcome",
        term::count(acknowledged, "acknowledged write"),
        term::count(keys, "key"),
        term::count(unknown, "write"),
    )
}

/// A number of requests a second.
///
/// # Errors
/// A sentence, if it is none.
pub fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    if rate > 0.0 && rate <= RATE_MAX {
        Ok(rate)
    } else {
        Err(format!("the rate must be greater than 0 and at most {RATE_MAX}"))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser, Debug)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    fn parse(flags: &[&str]) -> Result<BenchArgs, String> {
        let line = Line::try_parse_from([&["bench"], flags].concat());
        let args = line.map_err(|error| error.to_string())?.args;
        args.check().map_err(|error| error.to_string())?;
        Ok(args)
    }

    #[test]
    fn flags_that_contradict_each_other_are_refused() {
        for flags in [
            &["--verify", "--value-bytes", "20"][..],
            &["--verify", "--batch", "2"],
            &["--rate", "0"],
            &["--rate", "100", "--clients", "5"],
            &["--duration", "0s"],
            &["--secure"],
        ] {
            assert!(parse(flags).is_err(), "accepted {flags:?}");
        }
        assert_eq!(parse(&["--clients", "1,50"]).unwrap().load.clients, [1, 50]);
        assert_eq!(parse(&["--rate", "1500"]).unwrap().shape().rate, Some(1500.0));
    }

    #[test]
    fn a_report_with_a_loss_is_not_sound() {
        let verified = Verified { lost: 1, ..Verified::default() };
        let report = Report { rows: vec![], verified: Some(verified) };
        assert!(!report.is_sound());
        assert!(sentence(&verified).contains("1 lost"));
        assert!(sentence(&Verified::default()).starts_with("verification passed"));
    }
}
