//! The flags of `run`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use coterie_cli::diagnosis::bench::LoadArgs;
use coterie_cli::support::exit::{Coded, Exit};
use coterie_cli::support::term::Output;
use coterie_cli::support::{args, exit, term};
use coterie_node::config::units;

use super::lineup::BASELINES;
use super::options::{Options, Peer, Row};
use crate::size::Size;
use crate::stores::program;

/// The systems use up to 500 ports from `--port` on.
const PORT_MAX: u16 = 65_000;

/// Run benchmarks on local clusters at several data sizes, beside etcd, Kvrocks and Valkey
#[derive(Args, Debug)]
#[command(after_help = "\
The write rows measure whole compaction cycles of each system, which takes minutes. A --duration
under 3s skips that, and marks them as not fit to publish.

Examples:
  coterie-bench run --data bench-data --sizes 20k,1M
  coterie-bench run --data bench-data --rows set,redis --sizes 1M --baseline ./coterie-before
  coterie-bench run --data bench-data --rows rebuild,hints")]
pub struct RunArgs {
    /// The directory that keeps the results, and the data sets for later runs
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Benchmarks to run at each size. Those with sizes in parentheses exit with 1 if they miss a goal
    #[arg(long, value_enum, value_delimiter = ',', default_value = "get,scan,set")]
    rows: Vec<Row>,
    /// Data sets: a number of records with 128-byte values, or the number, an x and a value size.
    /// With +1MB after it, one value in each thousand has that size. The default is 20k,1M,10M,20kx64KiB, unless the row names its own
    #[arg(long, value_delimiter = ',')]
    sizes: Vec<Size>,
    /// Other stores to measure, if etcd, kvrocks or valkey-server is on the PATH
    #[arg(long, value_enum, value_delimiter = ',', default_value = "etcd,kvrocks,valkey")]
    peers: Vec<Peer>,
    /// The memory budget of each node, and the caches of each Kvrocks server [default: their own]
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    memory: Option<u64>,
    /// Run the nodes from this binary [default: the coterie beside this program]
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Also measure the nodes of this binary, like a peer; up to three times
    #[arg(long, value_name = "PATH")]
    baseline: Vec<PathBuf>,
    /// Cluster sizes of the nodes row
    #[arg(long, value_delimiter = ',', default_value = "3,12,48,100")]
    #[arg(value_parser = clap::value_parser!(u16).range(3..=100))]
    nodes: Vec<u16>,
    /// Also print the latencies of the resize row for every two seconds
    #[arg(long)]
    timeline: bool,
    /// The longest wait for a start, a compaction, a scan or the return of disk space
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = args::some_time)]
    patience: Duration,
    /// Number of interleaved pairs of runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pairs: u32,
    #[command(flatten)]
    pub load: LoadArgs,
}

impl RunArgs {
    fn options(&self) -> anyhow::Result<Options> {
        let usage = |why: &str| Err(Coded::error(Exit::Usage, why));
        self.load.check()?;
        if !(1..=PORT_MAX).contains(&self.load.port) {
            return usage(&format!("--port must be from 1 to {PORT_MAX}"));
        }
        if self.load.clients.len() > 1 {
            return usage("the rows take one --clients value");
        }
        if self.baseline.len() > BASELINES.len() {
            return usage("--baseline can be given at most three times");
        }
        Ok(Options {
            dir: std::path::absolute(&self.data)?,
            rows: self.rows.clone(),
            sizes: self.sizes.clone(),
            peers: self.peers.clone(),
            memory: self.memory,
            program: program::of_nodes(self.program.as_deref())?,
            baselines: self.baseline.clone(),
            shape: self.load.shape(0, 0),
            nodes: self.nodes.clone(),
            timeline: self.timeline,
            pairs: self.pairs,
            port: self.load.port,
            patience: self.patience,
        })
    }
}

fn memory(text: &str) -> Result<u64, String> {
    let bytes = units::size(text).filter(|bytes| *bytes >= 128 << 20);
    bytes.ok_or_else(|| "expected a size of at least 128MiB".to_owned())
}

/// Runs the benchmark, and prints the table or this run's outcomes.
pub async fn run(args: &RunArgs) -> anyhow::Result<Exit> {
    let results = Box::pin(super::run::run(&args.options()?)).await?;
    exit::told(match args.load.output {
        Output::Json => term::json(&serde_json::json!({ "outcomes": results.outcomes })),
        Output::Text => term::line(results.markdown().trim_end()).map_err(Into::into),
    })?;
    Ok(if results.is_sound() { Exit::Ok } else { Exit::Error })
}
