//! Counts the instructions and allocations of each kind of request, on all nodes together.
//!
//! ```text
//!   cargo bench --bench counts                          this build
//!   cargo bench --bench counts -- --program OTHER       another binary, for comparison
//! ```
//!
//! The nodes run under Callgrind, so Valgrind must be installed. Unlike times, the counts hardly
//! vary between runs. They leave out the kernel and cache misses.

mod workload;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Parser;
use coterie_cli::harness::cluster::temporary_dir;

use self::workload::{KEYS, Operation, Workload};

/// The functions through which Rust code allocates.
const ALLOCATORS: [&str; 8] = [
    "mi_wmalloc_small",
    "mi_malloc",
    "mi_malloc_aligned",
    "mi_wzalloc_small",
    "mi_zalloc",
    "mi_zalloc_aligned",
    "mi_realloc",
    "mi_realloc_aligned",
];
/// Long enough for the slowest replica to finish the requests that were already answered.
const SETTLE: Duration = Duration::from_millis(300);

#[derive(Parser)]
struct Args {
    /// The binary to measure
    #[arg(long, default_value = env!("CARGO_BIN_EXE_coterie"))]
    program: PathBuf,
    /// Keep the profiles in this directory, for `callgrind_annotate`
    #[arg(long)]
    profiles: Option<PathBuf>,
    /// Passed by Cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Default)]
struct Counts {
    instructions: usize,
    allocations: usize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    Command::new("valgrind").arg("--version").output().context("cannot run valgrind")?;
    let directory = temporary_dir("counts")?;
    let profiles = args.profiles.unwrap_or_else(|| directory.path().join("profiles"));
    fs::create_dir_all(&profiles)?;
    let launcher = write_launcher(&args.program, directory.path())?;
    let mut workload = Workload::start(&launcher, directory.path()).await?;
    let processes = workload.processes();
    tell(&processes, "instrumentation on")?;
    println!("{:<12} {:>12} {:>12}", "Operation", "Instructions", "Allocations");
    for (dump, operation) in (1..).zip(Operation::ALL) {
        tell(&processes, "zero")?;
        workload.pass(operation).await?;
        tokio::time::sleep(SETTLE).await;
        tell(&processes, "dump")?;
        let mut counts = Counts::default();
        for (node, process) in processes.iter().enumerate() {
            let dumped = directory.path().join(format!("callgrind.{process}.{dump}"));
            let profile = fs::read_to_string(dumped).context("Callgrind wrote no profile")?;
            counts.add(&profile)?;
            fs::write(profiles.join(format!("{operation:?}.{node}")), profile)?;
        }
        let (name, allocations) = (format!("{operation:?}"), counts.allocations as f64);
        let each = (counts.instructions / KEYS, allocations / KEYS as f64);
        println!("{name:<12} {:>12} {:>12.1}", each.0, each.1);
    }
    Ok(())
}

/// Writes a script that runs `program` under Callgrind.
fn write_launcher(program: &Path, directory: &Path) -> anyhow::Result<PathBuf> {
    std::os::unix::fs::symlink(program.canonicalize()?, directory.join("coterie"))?;
    let script = r#"#!/bin/sh
here=$(dirname "$0")
exec valgrind --quiet --tool=callgrind --fair-sched=yes --instr-atstart=no --compress-strings=no \
    --callgrind-out-file="$here/callgrind.%p" "$here/coterie" "$@"
"#;
    let path = directory.join("launch");
    fs::write(&path, script)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

/// Sends a monitor command to Callgrind in each process.
fn tell(processes: &[u32], command: &str) -> anyhow::Result<()> {
    for process in processes {
        let mut vgdb = Command::new("vgdb");
        let output = vgdb.arg(format!("--pid={process}")).args(command.split(' ')).output()?;
        ensure!(output.status.success(), "vgdb: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

impl Counts {
    fn add(&mut self, profile: &str) -> anyhow::Result<()> {
        let (mut caller, mut callee) = ("", "");
        for (name, value) in profile.lines().filter_map(|line| line.split_once(['=', ' '])) {
            let number = || value.split(' ').next().unwrap_or(value).parse::<usize>();
            match name {
                "fn" => caller = value,
                "cfn" => callee = value,
                "calls" if ALLOCATORS.contains(&callee) && !ALLOCATORS.contains(&caller) => {
                    self.allocations += number()?;
                }
                "totals:" => self.instructions += number()?,
                _ => {}
            }
        }
        Ok(())
    }
}
