//! What servers use besides CPU time, as Linux reports it, and waiting until they are idle.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::metrics::cpu_time;

/// Idle servers together use less than this share of a core.
const IDLE_CORES: f64 = 0.25;
/// Idle servers together write less than this.
const IDLE_BYTES_PER_SECOND: f64 = 5e6;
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

impl Nodes {
    /// The table files that exist now.
    pub fn table_files(&self) -> BTreeSet<PathBuf> {
        let list = |dir| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
        let keyspaces = self.data_dirs.iter().flat_map(|dir| list(dir.join("engine/keyspaces")));
        keyspaces.flat_map(|keyspace| list(keyspace.join("tables"))).collect()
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

/// The largest resident memory that one of the processes has had since it started.
pub fn peak_memory_bytes(processes: &[u32]) -> Option<u64> {
    processes.iter().filter_map(|id| field(*id, "status", "VmHWM:")).max().map(|kib| kib << 10)
}

/// The bytes that the processes, and their children that have exited, have written to storage.
pub fn written_bytes(processes: &[u32]) -> u64 {
    processes.iter().filter_map(|id| field(*id, "io", "write_bytes:")).sum()
}

/// The space that is allocated to the files under a directory.
pub fn disk_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(bytes).sum()
}

/// Waits until the processes have been idle for `window`, so that their compactions do not slow
/// the next run. Returns false if `limit` passes first.
pub async fn settle(processes: &[u32], window: Duration, limit: Duration) -> bool {
    let began = Instant::now();
    if processes.is_empty() {
        return true;
    }
    while began.elapsed() < limit {
        // Valkey rewrites its log in a child process.
        let all: Vec<u32> = processes.iter().flat_map(|id| with_children(*id)).collect();
        let cpu = || all.iter().filter_map(|id| cpu_time(&[*id])).sum::<Duration>();
        let before = (cpu(), written_bytes(&all));
        tokio::time::sleep(window).await;
        let written = written_bytes(&all).saturating_sub(before.1) as f64;
        if cpu().saturating_sub(before.0) < window.mul_f64(IDLE_CORES)
            && written < IDLE_BYTES_PER_SECOND * window.as_secs_f64()
        {
            return true;
        }
    }
    false
}

fn with_children(id: u32) -> Vec<u32> {
    let list = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
    let list = list.unwrap_or_default();
    list.split_whitespace().filter_map(|child| child.parse().ok()).chain([id]).collect()
}

fn field(id: u32, file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{id}/{file}")).ok()?;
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
        std::fs::remove_file(files.join("1")).unwrap();
        tables.count(&before, &nodes.table_files());
        assert_eq!(tables, Tables { written: 2, compacted: 1 });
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
