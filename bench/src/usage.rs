//! What servers use, as Linux reports it, and waiting until they are idle.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coterie_base::metrics;
use serde::{Deserialize, Serialize};

/// Idle servers together use less than this share of a core.
const IDLE_CORES: f64 = 0.25;
/// Idle servers together write less than this.
const IDLE_BYTES_PER_SECOND: f64 = 5e6;
/// The threads of a node, and of Kvrocks, that flush and compact.
const COMPACTING: [&str; 5] = ["fjall:worker", "compact", "reclaim", "rocksdb:high", "rocksdb:low"];
const SCRAPE_WITHIN: Duration = Duration::from_secs(5);

/// What is known of servers that are Coterie's nodes. It is empty for all others.
#[derive(Clone, Default)]
pub struct Nodes {
    pub data_dirs: Vec<PathBuf>,
    /// The `coterie_memory_budget_bytes` of each.
    pub memory_budget_bytes: Option<u64>,
}

/// Changes to the table files of all nodes. A table that lives within one run is not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    /// Created by flushes and compactions.
    pub written: usize,
    /// Removed by compactions.
    pub compacted: usize,
}

/// A process or thread, from its `stat` file.
struct Task {
    name: String,
    /// Whether it runs, or waits for a core or a disk.
    is_active: bool,
    cpu: Duration,
    /// Of its children that have exited.
    children_cpu: Duration,
}

impl Task {
    fn read(dir: &Path) -> Option<Self> {
        let stat = std::fs::read_to_string(dir.join("stat")).ok()?;
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        // The fields are numbered as in proc(5).
        let fields: Vec<&str> = rest.split(' ').collect();
        let time = |number: usize| {
            let ticks: u64 = fields.get(number - 3)?.parse().ok()?;
            Some(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
        };
        let (cpu, children_cpu) = (time(14)? + time(15)?, time(16)? + time(17)?);
        Some(Self {
            name: name.to_owned(),
            is_active: rest.starts_with(['R', 'D']),
            cpu,
            children_cpu,
        })
    }
}

impl Nodes {
    /// The table and blob files that exist now.
    pub fn table_files(&self) -> BTreeSet<PathBuf> {
        let keyspaces = self.data_dirs.iter().flat_map(|dir| list(dir.join("engine/keyspaces")));
        keyspaces.flat_map(|it| list(it.join("tables")).chain(list(it.join("blobs")))).collect()
    }
}

impl Tables {
    /// Adds the difference between two results of [`Nodes::table_files`].
    pub fn count(&mut self, before: &BTreeSet<PathBuf>, after: &BTreeSet<PathBuf>) {
        self.written += after.difference(before).count();
        self.compacted += before.difference(after).count();
    }
}

/// Reads gauges from a node's admin port. It blocks.
pub fn gauges<const N: usize>(admin: SocketAddr, names: [&str; N]) -> io::Result<[Option<u64>; N]> {
    let mut stream = TcpStream::connect_timeout(&admin, SCRAPE_WITHIN)?;
    stream.set_read_timeout(Some(SCRAPE_WITHIN))?;
    // HTTP/1.0 has no chunked encoding.
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {admin}\r\n\r\n").as_bytes())?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    Ok(names.map(|name| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())))
}

/// The CPU time of the processes and of their children, in which Valkey rewrites its AOF.
pub fn cpu_time(processes: &[u32]) -> Option<Duration> {
    let exited = processes.iter().filter_map(|id| Task::read(&proc(*id))).map(|it| it.children_cpu);
    let children = processes.iter().flat_map(|id| children(*id)).map(|it| it.cpu);
    Some(metrics::cpu_time(processes)? + exited.chain(children).sum::<Duration>())
}

/// The part of [`cpu_time`] that went into flushes, compactions and rewrites, and whether one is
/// under way.
pub fn compacting(processes: &[u32]) -> (Duration, bool) {
    let (mut cpu, mut is_active) = (Duration::ZERO, false);
    for &id in processes {
        cpu += Task::read(&proc(id)).map_or_default(|it| it.children_cpu);
        let threads = list(proc(id).join("task")).filter_map(|dir| Task::read(&dir));
        for task in threads.filter(|it| COMPACTING.contains(&&*it.name)).chain(children(id)) {
            (cpu, is_active) = (cpu + task.cpu, is_active || task.is_active);
        }
    }
    (cpu, is_active)
}

/// The bytes that a node has read, also from the page cache, except for its compactions.
pub fn read_bytes(id: u32) -> u64 {
    let read = |dir: &Path| field(dir, "io", "rchar:").unwrap_or_default();
    let compacts =
        |dir: &PathBuf| Task::read(dir).is_some_and(|it| COMPACTING.contains(&&*it.name));
    let compacted: u64 = list(proc(id).join("task")).filter(compacts).map(|dir| read(&dir)).sum();
    read(&proc(id)).saturating_sub(compacted)
}

/// The bytes that the processes have read, also from the page cache. Peers read their sockets in the same way.
pub fn all_read_bytes(processes: &[u32]) -> u64 {
    processes.iter().filter_map(|id| field(&proc(*id), "io", "rchar:")).sum()
}

/// The resident memory of all the processes.
pub fn memory_bytes(processes: &[u32]) -> u64 {
    processes.iter().filter_map(|id| field(&proc(*id), "status", "VmRSS:")).sum::<u64>() << 10
}

/// The largest resident memory that one of the processes has had since it started.
pub fn peak_memory_bytes(processes: &[u32]) -> Option<u64> {
    processes
        .iter()
        .filter_map(|id| field(&proc(*id), "status", "VmHWM:"))
        .max()
        .map(|kib| kib << 10)
}

/// Makes [`peak_memory_bytes`] count from now.
pub fn reset_peak_memory(processes: &[u32]) -> io::Result<()> {
    processes.iter().try_for_each(|id| std::fs::write(proc(*id).join("clear_refs"), "5"))
}

/// The bytes that the processes, and their children that have exited, have written to storage.
pub fn written_bytes(processes: &[u32]) -> u64 {
    processes.iter().filter_map(|id| field(&proc(*id), "io", "write_bytes:")).sum()
}

/// The space that is allocated to the files under a directory.
pub fn disk_bytes(dir: &Path) -> u64 {
    let bytes = |path: PathBuf| match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&path),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    list(dir.into()).map(bytes).sum()
}

/// Waits until the processes have been idle for `window`, so that their compactions do not slow
/// the next run. Returns false if `limit` passes first.
pub async fn settle(processes: &[u32], window: Duration, limit: Duration) -> bool {
    let began = Instant::now();
    if processes.is_empty() {
        return true;
    }
    while began.elapsed() < limit {
        let cpu = || cpu_time(processes).unwrap_or_default();
        let before = (cpu(), written_bytes(processes));
        tokio::time::sleep(window).await;
        let written = written_bytes(processes).saturating_sub(before.1) as f64;
        if cpu().saturating_sub(before.0) < window.mul_f64(IDLE_CORES)
            && written < IDLE_BYTES_PER_SECOND * window.as_secs_f64()
        {
            return true;
        }
    }
    false
}

/// The entries of a directory, or none if it cannot be read.
pub fn list(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn proc(id: impl std::fmt::Display) -> PathBuf {
    format!("/proc/{id}").into()
}

fn children(id: u32) -> Vec<Task> {
    let ids = std::fs::read_to_string(proc(id).join(format!("task/{id}/children")));
    ids.unwrap_or_default().split_whitespace().filter_map(|id| Task::read(&proc(id))).collect()
}

fn field(task: &Path, file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(task.join(file)).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_that_appear_and_disappear_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = Nodes { data_dirs: vec![dir.path().to_owned()], ..Nodes::default() };
        let files = dir.path().join("engine/keyspaces/1/tables");
        std::fs::create_dir_all(&files).unwrap();
        let write = |names: [&str; 2]| names.map(|it| std::fs::write(files.join(it), "").unwrap());
        write(["1", "2"]);
        let (before, mut tables) = (nodes.table_files(), Tables::default());
        write(["3", "4"]);
        let blobs = files.with_file_name("blobs");
        std::fs::create_dir(&blobs).unwrap();
        std::fs::write(blobs.join("1"), "").unwrap();
        std::fs::remove_file(files.join("1")).unwrap();
        tables.count(&before, &nodes.table_files());
        assert_eq!(tables, Tables { written: 3, compacted: 1 });
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_cpu_time_of_a_child_that_has_exited_is_counted() {
        // The inner shell spins until its limit of one second. The outer one then waits for input.
        let script = "sh -c 'ulimit -c 0; ulimit -t 1; while :; do :; done'; echo; read line";
        let (mut shell, piped) = (std::process::Command::new("sh"), std::process::Stdio::piped);
        shell.args(["-c", script]).stdin(piped()).stdout(piped()).stderr(piped());
        let mut shell = shell.spawn().unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let used = [cpu_time(&[shell.id()]).unwrap(), compacting(&[shell.id()]).0];
        shell.wait().unwrap();
        assert!(used.iter().all(|it| *it > Duration::from_millis(500)), "{used:?}");
    }

    #[test]
    fn the_holes_of_a_sparse_file_are_not_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("inner/file");
        std::fs::create_dir(dir.path().join("inner")).unwrap();
        let mut noise = vec![0_u8; 100_000];
        rand::fill(&mut noise);
        std::fs::write(&path, noise).unwrap();
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.set_len(64 << 20).and_then(|()| file.sync_all()).unwrap();
        assert!((100_000..1_000_000).contains(&disk_bytes(dir.path())));
    }
}
