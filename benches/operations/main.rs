//! What repairs and changes of the ring cost, on real processes: the figures of `docs/performance.md` and
//! `docs/internals/measurements.md`.
//!
//! ```text
//!   cargo bench --bench operations                   all but groups, nodes, sets and soak
//!   cargo bench --bench operations -- ring --rate 2000
//! ```
//!
//! Each figure is printed beside its goal. The exit code is 1 if one is missed; a write that is
//! lost ends the run at once.

// The clusters are those of the tests, which can do more than is needed here.
#[allow(dead_code)]
#[path = "../../tests/processes/cluster.rs"]
mod cluster;
#[allow(dead_code)]
#[path = "../../tests/common/mod.rs"]
mod common;
#[allow(dead_code)]
#[path = "../../tests/processes/process.rs"]
mod process;
#[allow(dead_code)]
#[path = "../../tests/processes/turn.rs"]
mod turn;

mod background;
mod backup;
mod etcd;
mod failover;
mod goals;
mod groups;
mod load;
mod nodes;
mod overload;
mod pipelines;
mod records;
mod repair;
mod ring;
mod sets;
mod soak;
mod watch;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use crate::goals::Goals;
use crate::records::Records;

/// `groups` needs etcd, `nodes` needs 8 GiB of memory, `sets` needs a baseline, and `soak` takes over half an hour.
const DEFAULT_PARTS: [Part; 7] = [
    Part::Rebuild,
    Part::Hints,
    Part::Failover,
    Part::Ring,
    Part::Backup,
    Part::Pipelines,
    Part::Background,
];

#[derive(Parser)]
struct Args {
    /// Benchmarks to run
    #[arg(value_enum, default_values_t = DEFAULT_PARTS)]
    parts: Vec<Part>,
    /// Requests per second during the ring changes, the failover and nodes
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Number of records loaded before the ring changes
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,
    /// Number of items that groups loads into each cluster
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    items: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 128)]
    value_bytes: usize,
    /// Also print latencies for every two seconds of the ring benchmark
    #[arg(long)]
    timeline: bool,
    /// Another build of coterie to compare the pipelines and the sets with
    #[arg(long, value_name = "BINARY", required_if_eq("parts", "sets"))]
    baseline: Option<PathBuf>,
    /// The build that background, groups, nodes, pipelines, sets and soak measure
    #[arg(long, value_name = "BINARY", default_value = process::PROGRAM)]
    program: PathBuf,
    #[command(flatten)]
    nodes: nodes::Args,
    /// Passed by Cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// Kill and restart a node with a million records, then wipe and rebuild data directories
    Rebuild,
    /// Replay the hints for a node that was down during a million writes
    Hints,
    /// Pause, kill and stop one of three nodes under load
    Failover,
    /// Grow from three nodes to six and back under load, killing one node during each change
    Ring,
    /// Compare backup with export and restore with import, with 100,000 and a million records
    Backup,
    /// Send uniform and mixed Redis pipelines, also to valkey-server if it is installed
    Pipelines,
    /// Count the bytes that restarts, catch-up and GC read at two data sizes, and time a throttled rebuild
    Background,
    /// Compare queries of sorted groups with Gets and with etcd, and by group and cluster size
    Groups,
    /// Measure what each node costs, and how soon the cluster is healthy, by the number of nodes
    Nodes,
    /// Compare the rate of Sets, with and without a TTL, with that of the baseline
    Sets,
    /// Overwrite 5 GiB a node for 30 minutes, through a rolling restart and a kill
    Soak,
}

// The load runs on the worker thread, because starting and killing processes blocks this one.
#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    let args = Args::parse();
    let mut goals = Goals::default();
    let absolute = |path: &PathBuf| path.canonicalize().expect("cannot find the binary");
    let (program, baseline) = (absolute(&args.program), args.baseline.as_ref().map(absolute));
    for part in args.parts {
        match part {
            Part::Rebuild => repair::start_and_rebuild(&mut goals).await,
            Part::Hints => repair::hints(&mut goals).await,
            Part::Failover => failover::pause_kill_and_stop(args.rate, &mut goals).await,
            Part::Backup => backup::backup_and_restore(args.value_bytes, &mut goals).await,
            Part::Pipelines => pipelines::compare(&program, baseline.as_deref(), &mut goals).await,
            Part::Background => background::measure(&program, &mut goals).await,
            Part::Groups => {
                let items = Records { count: args.items, value_bytes: args.value_bytes };
                groups::measure(&program, items, &mut goals).await;
            }
            Part::Nodes => nodes::measure(&program, &args.nodes, args.rate, &mut goals).await,
            Part::Sets => {
                let baseline = baseline.as_deref().expect("sets needs --baseline");
                sets::compare([&program, baseline], &mut goals).await;
            }
            Part::Soak => soak::run(&program, &mut goals).await,
            Part::Ring => {
                let records = Records { count: args.records, value_bytes: args.value_bytes };
                ring::grow_and_shrink(records, args.rate, args.timeline, &mut goals).await;
            }
        }
    }
    goals.exit_code()
}
