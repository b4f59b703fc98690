//! `cargo bench --bench operations -- NAME` runs that row of `coterie bench`, which has many more.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::Parser;
use coterie::harness::cluster::temporary_dir;

const PARTS: [&str; 6] = ["rebuild", "hints", "failover", "ring", "backup", "pipelines"];

#[derive(Parser)]
struct Args {
    /// Rows of `coterie bench` to run; it calls the ring change `resize`
    #[arg(value_parser = PARTS, default_values = PARTS)]
    parts: Vec<String>,
    /// Requests per second during the ring changes and the failover
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Number of records loaded before the ring changes, at least 100
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 128)]
    value_bytes: usize,
    /// Also print latencies for every two seconds of the ring benchmark
    #[arg(long)]
    timeline: bool,
    /// Another build of coterie to compare the pipelines with
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Passed by Cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    let (args, mut code) = (Args::parse(), ExitCode::SUCCESS);
    let size = |records: u32| format!("--sizes={}x{}", records.max(100), args.value_bytes.max(1));
    for part in &args.parts {
        let (mut dir, mut bench) =
            (temporary_dir(part)?, Command::new(env!("CARGO_BIN_EXE_coterie")));
        // These ports leave room for a local cluster, and for the nodes of a second run.
        let port = 10_000 + std::process::id() % 40 * 500;
        bench.arg("bench").arg("--data").arg(dir.path()).arg(format!("--port={port}"));
        bench.arg(format!("--rate={}", args.rate)).args(args.timeline.then_some("--timeline"));
        bench.args(args.baseline.iter().flat_map(|path| ["--baseline".as_ref(), path.as_os_str()]));
        match part.as_str() {
            "ring" => bench.args(["--rows=resize", &size(args.records)]),
            "backup" => bench.args(["--rows=backup", &size(1_000_000)]),
            "pipelines" => bench.args(["--rows=pipelines", "--duration=300ms"]),
            row => bench.args(["--rows", row]),
        };
        if !bench.status()?.success() {
            eprintln!("the results and the logs are in {}", dir.path().display());
            dir.disable_cleanup(true);
            code = ExitCode::FAILURE;
        }
    }
    Ok(code)
}
