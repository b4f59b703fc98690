//! `bench --data`: the flags of the benchmark by data size.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use crate::cli::args;
use crate::cli::exit::{self, Coded, Exit};
use crate::harness::bench::sizes::options::{Options, Peer, Row, Size};
use crate::harness::bench::sizes::run;
use crate::harness::bench::target::Shape;
use crate::harness::cluster::this_program;
use crate::term::{self, Output};

const HEADING: &str = "By data size";
/// The rate of the open loops if `--rate` is not given.
const RATE: f64 = 2_000.0;
/// The systems use up to 500 ports from `--port` on.
const PORT_MAX: u16 = 65_000;

#[derive(Args, Clone, Debug)]
#[group(requires = "data", conflicts_with_all = [
    "workload", "local", "echo", "echo_threads", "suite", "compare", "compare_with", "durability",
    "secure", "consistency", "keys", "key_bytes", "value_bytes", "batch", "verify", "plot", "addr",
    "context",
])]
pub struct SizesArgs {
    /// Measure local clusters at several data sizes, beside etcd and Valkey. This directory keeps
    /// the results, and the data sets for later runs
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    pub data: Option<PathBuf>,
    /// Workloads to run at each size
    #[arg(long, value_enum, value_delimiter = ',', default_value = "get,scan,set")]
    #[arg(help_heading = HEADING)]
    rows: Vec<Row>,
    /// Data sets: a number of records with 128-byte values, or the number, an x and a value size
    #[arg(long, value_delimiter = ',', default_value = "20k,1M,10M,20kx64KiB")]
    #[arg(help_heading = HEADING)]
    sizes: Vec<Size>,
    /// Other stores to measure, if etcd or valkey-server is on the PATH
    #[arg(long, value_enum, value_delimiter = ',', default_value = "etcd,valkey")]
    #[arg(help_heading = HEADING)]
    peers: Vec<Peer>,
    /// Run the nodes from this binary instead of the current one
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    program: Option<PathBuf>,
    /// Also measure the nodes of this binary, like a peer
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    baseline: Option<PathBuf>,
    /// The longest wait for a start, a compaction, a scan, a join or the return of disk space
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = args::some_time)]
    #[arg(help_heading = HEADING)]
    patience: Duration,
}

impl SizesArgs {
    /// These flags, together with those that all benchmarks have.
    pub fn options(
        &self,
        dir: &Path,
        shape: Shape,
        pairs: u32,
        port: u16,
    ) -> anyhow::Result<Options> {
        if !(1..=PORT_MAX).contains(&port) {
            let why = format!("with --data, --port must be from 1 to {PORT_MAX}");
            return Err(Coded::error(Exit::Usage, why));
        }
        let Self { rows, sizes, peers, program, baseline, patience, .. } = self.clone();
        let (dir, rate) = (std::path::absolute(dir)?, shape.rate.unwrap_or(RATE));
        let program = program.map_or_else(this_program, Ok)?;
        Ok(Options {
            dir,
            rows,
            sizes,
            peers,
            program,
            baseline,
            shape,
            rate,
            pairs,
            port,
            patience,
        })
    }
}

/// Runs the benchmark, and prints the table or this run's outcomes.
pub async fn measure(options: &Options, output: Output) -> anyhow::Result<Exit> {
    let results = Box::pin(run::run(options)).await?;
    exit::told(match output {
        Output::Json => term::json(&serde_json::json!({ "outcomes": results.outcomes })),
        Output::Text => term::line(results.markdown().trim_end()).map_err(Into::into),
    })?;
    Ok(if results.is_sound() { Exit::Ok } else { Exit::Error })
}
