//! Logs when a node becomes ready, and what it waits for until then.

use std::time::{Duration, Instant};

use super::handle::{NodeHandle, Reports};
use super::host::DataCore;
use crate::api::backend::{Backend, MemberStatus};
use crate::gossip::ControlCore;

/// How often readiness is checked until the node is ready.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// A normal start takes less than this, and logs no wait.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// An unchanged wait is logged again after this.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

/// Runs until the node is ready and has reached every member once.
pub(super) async fn log_progress<W: DataCore, K: ControlCore + Reports>(handle: NodeHandle<W, K>) {
    let start = Instant::now();
    let mut log = WaitLog { at: start, line: None };
    while let Some(why) = handle.not_ready() {
        log.note(|| format!("not ready: {why}"));
        tokio::time::sleep(CHECK_EVERY).await;
    }
    let after_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(after_ms, "ready");

    let mut missing = unreachable(handle.status().members);
    while !missing.is_empty() {
        log.note(|| format!("waiting to connect to {}", missing.join(", ")));
        tokio::time::sleep(LOG_AFTER).await;
        let still = unreachable(handle.status().members);
        missing.retain(|name| still.contains(name));
    }
}

fn unreachable(members: Vec<MemberStatus>) -> Vec<String> {
    let members = members.into_iter().filter(|member| member.home && !member.reachable);
    members.map(|member| member.name).collect()
}

/// The last wait that was logged, and when.
struct WaitLog {
    at: Instant,
    line: Option<String>,
}

impl WaitLog {
    fn note(&mut self, line: impl FnOnce() -> String) {
        if self.at.elapsed() < LOG_AFTER {
            return;
        }
        let line = line();
        if self.line.as_ref() != Some(&line) || self.at.elapsed() >= REPEAT_AFTER {
            tracing::info!("{line}");
            *self = Self { at: Instant::now(), line: Some(line) };
        }
    }
}
