//! What servers use besides CPU time, as Linux reports it, and waiting until they are idle.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::metrics::cpu_time;

/// Idle servers together use less than this share of a core.
const IDLE_CORES: f64 = 0.25;
/// Idle servers together write less than this.
const IDLE_BYTES_PER_SECOND: f64 = 5e6;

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
