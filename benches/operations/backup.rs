//! Backup and restore beside export and import: their rates, and their memory as the data grows.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use coterie::client::Options;

use crate::cluster::{Cluster, folder};
use crate::goals::Goals;
use crate::process::PROGRAM;
use crate::records::Records;

/// Export and backup take seconds, so each rate is the median of this many interleaved runs.
const READ_RUNS: usize = 3;
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Ten times the records may take this many times the memory.
const MEMORY_GROWTH_MAX: f64 = 1.25;

/// What one run of a command took.
#[derive(Clone, Copy)]
struct Cost {
    seconds: f64,
    peak_mib: f64,
}

struct Costs {
    export: Cost,
    backup: Cost,
    import: Cost,
    restore: Cost,
}

pub async fn backup_and_restore(value_bytes: usize, goals: &mut Goals) {
    let small = measure(Records { count: 100_000, value_bytes }).await;
    let large = measure(Records { count: 1_000_000, value_bytes }).await;
    goals.at_least("backup rate / export rate", large.export.seconds / large.backup.seconds, 0.5);
    goals.at_least("restore rate / import rate", large.import.seconds / large.restore.seconds, 0.8);
    for (command, small, large) in
        [("backup", small.backup, large.backup), ("restore", small.restore, large.restore)]
    {
        let what = format!("{command} memory, a million records / 100,000");
        goals.at_most(&what, large.peak_mib / small.peak_mib, MEMORY_GROWTH_MAX);
    }
}

async fn measure(records: Records) -> Costs {
    println!("three nodes with {} records of {} bytes", records.count, records.value_bytes);
    let dir = folder();
    let (file, backup_dir) = (dir.path().join("export.ndjson"), dir.path().join("backup"));
    let mut source = Cluster::start(3).await;
    records.write(&source.client(Options::default())).await;
    source.wait_without_hints().await;
    let (mut exports, mut backups) = (Vec::new(), Vec::new());
    for run_number in 0..READ_RUNS {
        if run_number > 0 {
            std::fs::remove_dir_all(&backup_dir).unwrap();
        }
        exports.push(run(&source, "export", &file).await);
        backups.push(run(&source, "backup", &backup_dir).await);
    }
    drop(source);
    let import = run(&Cluster::start(3).await, "import", &file).await;
    let target = Cluster::start(3).await;
    let restore = run(&target, "restore", &backup_dir).await;
    records.assert_there(&target.client(Options::default()), []).await;
    Costs { export: median(exports), backup: median(backups), import, restore }
}

async fn run(cluster: &Cluster, command: &str, path: &Path) -> Cost {
    let mut process = Command::new(PROGRAM);
    process.arg(command).arg(path).args(["--addr", &cluster.address(0)]);
    let began = Instant::now();
    let mut process = process.stdout(Stdio::null()).spawn().unwrap();
    let mut peak_mib = f64::NAN;
    while process.try_wait().unwrap().is_none() {
        peak_mib = peak_memory_mib(process.id()).unwrap_or(peak_mib);
        tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    assert!(process.wait().unwrap().success(), "{command} failed");
    println!("  {command:<8} {seconds:>6.2} s {peak_mib:>6.1} MiB");
    Cost { seconds, peak_mib }
}

fn peak_memory_mib(process_id: u32) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{process_id}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<f64>().ok()? / 1024.0)
}

fn median(mut costs: Vec<Cost>) -> Cost {
    costs.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
    costs[costs.len() / 2]
}
