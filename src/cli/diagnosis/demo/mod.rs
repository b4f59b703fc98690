//! `demo`: a cluster loses a node under load, and no acknowledged write.

mod document;
mod report;

use clap::Args;
use document::Document;

use crate::harness::cluster::{Cluster, Durability, Plan, temporary_dir};
use crate::harness::demo::report::Outcome;
use crate::harness::demo::run;
use crate::harness::demo::run::Scenario;
use crate::operations::local;
use crate::support::exit::{Coded, Exit};
use crate::support::term::Output;
use crate::support::{exit, shutdown, term};

/// Kill nodes of a temporary cluster under load, and verify that no write is lost
#[derive(Args, Debug)]
#[command(after_help = "\
The demo starts the nodes as child processes, with their data in a temporary directory, and takes
about a minute. It pauses one node, then kills and restarts one, while three workloads run:

  mixed load     reads, new keys, and overwrites with a causal context
  plain writes   set, overwrite, set with TTL and delete without a context, in sequence on each
                 key, through random nodes, and retried with the same request ID
  registers      concurrent increments of shared counters, by compare-and-set

The exit code is 0 only if every key was read back, no acknowledged write was lost, no deleted key
came back, no overwritten value was returned and every counter is exact. The directory is removed
after a successful run.

Examples:
  coterie demo
  coterie demo --nodes 3 --seed 7
  coterie demo --keep                 leave the cluster running afterwards")]
pub struct DemoArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..=15))]
    nodes: u16,
    /// Keep the cluster running until Ctrl-C, and keep its directory
    #[arg(long)]
    keep: bool,
    /// Random seed; the same seed repeats the faulted nodes, keys, values and request order
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Duration of the mixed load, in seconds
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(5..=3600))]
    seconds: u32,
    /// Number of records to load first
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    records: u32,
    /// Requests per second of the mixed load; 0 means unlimited [default: a quarter of this
    /// machine's measured peak, from 100 to 3000]
    #[arg(long)]
    rate: Option<u32>,
    /// Client port of node 0; if the ports are in use, a higher range is chosen
    #[arg(long, default_value_t = 7400)]
    port: u16,
    /// How durable a write must be before it is acknowledged
    #[arg(long, value_enum, default_value_t)]
    durability: Durability,
    /// Output format of the report; with json, progress goes to standard error
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

/// Runs the command.
///
/// # Errors
/// If the cluster cannot be started, or something takes longer than it may.
pub async fn demo(args: DemoArgs) -> anyhow::Result<Exit> {
    if cfg!(debug_assertions) {
        term::note("This is a development build, so it is slower than an installed one.");
    }
    let seed = args.seed.unwrap_or_else(|| u64::from(rand::random::<u16>()));
    let mut dir = temporary_dir("demo")?;
    let plan = Plan::new(args.nodes, dir.path().to_owned(), args.port, args.durability)?;
    let mut signals = shutdown::Signals::install()?;
    let mut cluster = Cluster::start(plan.on_free_ports()?)?;
    let ran = tokio::select! {
        ran = run_and_print(&mut cluster, &args, seed) => ran,
        signal = signals.next() => {
            Err(Coded::error(Exit::Error, format!("the demo was {signal} before it could verify \
                 the writes")))
        }
    };
    if !matches!(ran, Ok(Exit::Ok)) {
        dir.disable_cleanup(true);
        term::note(format_args!("data and logs are kept in {}", dir.path().display()));
        term::note(format_args!("to repeat this run: coterie demo --seed {seed}"));
    }
    if args.keep && ran.is_ok() {
        dir.disable_cleanup(true);
        local::print_nodes(&cluster, args.output)?;
        term::note("The cluster is still running. Press Ctrl-C to stop it; its directory is kept.");
        signals.next().await;
    }
    cluster.stop().await;
    ran
}

async fn run_and_print(cluster: &mut Cluster, args: &DemoArgs, seed: u64) -> anyhow::Result<Exit> {
    let DemoArgs { seconds, records, rate, output, .. } = *args;
    let result = run::run(cluster, Scenario { seed, seconds, records, rate }, output).await?;
    let plan = cluster.layout();
    exit::told(match output {
        Output::Text => {
            report::print(&result, plan, &cluster.addresses()).await.map_err(Into::into)
        }
        Output::Json => term::json(&Document::of(&result, plan)),
    })?;
    Ok(if result.outcome() == Outcome::NothingLost { Exit::Ok } else { Exit::Error })
}
