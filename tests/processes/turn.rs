//! Limits the clusters that run at a time to what the machine can carry.

use std::num::NonZero;
use std::sync::LazyLock;

use tokio::sync::{Semaphore, SemaphorePermit};

/// Clusters mostly wait for timers and disks.
const CLUSTERS_PER_CORE: usize = 4;
const CLUSTERS_MIN: usize = 3;
/// A node of these tests uses about 50 MiB, and up to its budget of 512 MiB in a few of them.
const CLUSTER_BYTES: usize = 512 << 20;

static TURNS: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    Semaphore::new(clusters(cores, memory_bytes()))
});

/// A place on this machine, until it is dropped.
pub type Turn = SemaphorePermit<'static>;

/// Waits for a place beside others.
pub async fn shared() -> Turn {
    TURNS.acquire().await.expect("the semaphore is never closed")
}

fn clusters(cores: usize, memory_bytes: Option<usize>) -> usize {
    let fitting = memory_bytes.map_or(usize::MAX, |bytes| bytes / CLUSTER_BYTES);
    (cores * CLUSTERS_PER_CORE).min(fitting).max(CLUSTERS_MIN)
}

/// The machine's memory, or its container's limit. Only Linux reports them in files.
fn memory_bytes() -> Option<usize> {
    let first_number = |path: &str| {
        let text = std::fs::read_to_string(path).ok()?;
        text.split_whitespace().find_map(|word| word.parse::<usize>().ok())
    };
    let machine = first_number("/proc/meminfo")? * 1024;
    Some(first_number("/sys/fs/cgroup/memory.max").map_or(machine, |limit| limit.min(machine)))
}

#[test]
fn clusters_scale_with_cores_and_memory() {
    assert_eq!(clusters(2, Some(24 << 30)), 8);
    assert_eq!(clusters(2, Some(1 << 30)), 3);
    assert_eq!(clusters(64, Some(16 << 30)), 32);
    assert_eq!(clusters(8, None), 32);
}
