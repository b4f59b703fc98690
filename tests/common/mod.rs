//! Helpers shared by the process tests and the service tests.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use bytes::Bytes;
use coterie::client::{Client, ScanOptions};
use coterie::proto::{GetRequest, SetRequest};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Bounds a wait for something that must happen. It catches hangs, and says nothing about speed.
pub const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls until the whole expectation holds, and returns what it found. Panics with its last error once
/// `limit` has passed. Inside it, `ensure!` what must come to hold, and `assert!` what must always hold.
pub async fn eventually<T>(
    limit: Duration,
    mut expectation: impl AsyncFnMut() -> anyhow::Result<T>,
) -> T {
    let began = Instant::now();
    loop {
        match expectation().await {
            Ok(found) => return found,
            Err(failure) => assert!(began.elapsed() < limit, "{failure}"),
        }
        tokio::time::sleep((began.elapsed() / 10).clamp(POLL_INTERVAL, 10 * POLL_INTERVAL)).await;
    }
}

/// [`eventually`], for a plain condition.
pub async fn wait_until(limit: Duration, failure: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(limit, async || holds().await.then_some(()).ok_or_else(|| anyhow!("{failure}")))
        .await;
}

#[track_caller]
pub fn assert_says(said: &str, parts: &[&str]) {
    let unwrapped = unwrapped(said);
    for part in parts {
        assert!(said.contains(part) || unwrapped.contains(part), "`{part}` is not in:\n{said}");
    }
}

/// A text in one line. `status` wraps long lines, and indents the continuation.
pub fn unwrapped(text: &str) -> String {
    text.lines().map(str::trim_start).collect::<Vec<_>>().join(" ")
}

/// Asserts that a node's metrics show batched reads and batched writes.
#[track_caller]
pub fn assert_batches_counted(metrics: &str) {
    for method in ["BatchGet", "BatchSet"] {
        let is_counted = |line: &str| line.contains(method) && !line.ends_with(" 0");
        assert!(metrics.lines().any(is_counted), "no {method} in:\n{metrics}");
    }
}

pub fn get(key: impl Into<Bytes>) -> GetRequest {
    GetRequest { key: key.into(), ..GetRequest::default() }
}

pub fn set(key: impl Into<Bytes>, value: impl Into<Bytes>) -> SetRequest {
    SetRequest { key: key.into(), value: value.into(), ..SetRequest::default() }
}

/// The keys of a complete scan, in the order returned.
pub async fn scan_keys(client: &Client, options: ScanOptions) -> Vec<String> {
    let (mut scan, mut keys) = (client.scan(options), Vec::new());
    while let Some(page) = scan.next().await.unwrap() {
        keys.extend(page.entries.iter().map(|e| String::from_utf8_lossy(&e.key).into_owned()));
    }
    keys
}

/// Whether a node could listen here. A child that another test is spawning keeps the probe open
/// until `exec`, so the probe must not exclude the node: it neither listens nor tries UDP.
pub fn is_free(address: SocketAddr) -> bool {
    let probe = tokio::net::TcpSocket::new_v4().unwrap();
    probe.set_reuseaddr(true).unwrap();
    probe.bind(address).is_ok()
}

/// Some tests hold over a thousand sockets. The default limit is 256 on macOS and 1,024 on Linux.
pub fn raise_file_limit() {
    /// macOS refuses a higher soft limit, even without a hard limit.
    const OPEN_MAX: u64 = 10_240;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(OPEN_MAX).min(OPEN_MAX);
    if current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).unwrap();
    }
}
