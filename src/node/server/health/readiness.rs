//! Whether a node has found its cluster since it started, and the log lines about that.

use std::time::{Duration, Instant};

use super::majority::missing_members;
use crate::config::Seed;
use crate::ports::node::ClusterState as _;
use crate::server::handle::NodeHandle;
use crate::server::top::collect::follow_distance;

/// How often readiness is checked until the node is ready.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// How often a node checks for a majority, until it has reached one.
const MAJORITY_CHECK_EVERY: Duration = Duration::from_millis(100);
/// How often it checks from then on whether it is cut off.
const CUT_OFF_CHECK_EVERY: Duration = Duration::from_secs(1);
/// A normal start takes less than this, and logs no wait.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// An unchanged wait is logged again after this.
const REPEAT_AFTER: Duration = Duration::from_secs(30);
/// Nodes that start together find each other within this time.
const ALONE_WARNING_AFTER: Duration = Duration::from_secs(8);
/// The warning that a node is alone is repeated this often.
const ALONE_WARNING_EVERY: Duration = Duration::from_secs(60);

/// Runs until the node begins to stop. It also drives two periodic checks: whether the node is cut off, and the
/// threshold for slow requests.
pub(crate) async fn watch(handle: NodeHandle) {
    // The latch must be set even if no probe arrives while the majority is there.
    let track_majority = async {
        while !handle.has_reached_majority() {
            tokio::time::sleep(MAJORITY_CHECK_EVERY).await;
        }
        loop {
            handle.check_cut_off();
            tokio::time::sleep(CUT_OFF_CHECK_EVERY).await;
        }
    };
    tokio::join!(
        track_majority,
        log_progress(&handle),
        log_isolation(&handle),
        follow_distance(&handle)
    );
}

/// Runs until the node is ready and has reached every member once.
async fn log_progress(handle: &NodeHandle) {
    let start = Instant::now();
    let mut log = WaitLog { at: start, line: None };
    while let Some(why) = handle.not_ready() {
        log.note(|| format!("not ready: {why}"));
        tokio::time::sleep(CHECK_EVERY).await;
    }
    let after_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(after_ms, "ready");

    let unreachable = || missing_members(&handle.placements(), &handle.members());
    let mut missing = unreachable();
    while !missing.is_empty() {
        log.note(|| format!("waiting to connect to {}", missing.join(", ")));
        tokio::time::sleep(LOG_AFTER).await;
        let still = unreachable();
        missing.retain(|name| still.contains(name));
    }
}

/// Warns while the node reaches no other node, unless it is a cluster of one.
async fn log_isolation(handle: &NodeHandle) {
    let mut isolation = Isolation::default();
    loop {
        let is_alone = !handle.reaches_all_members() && {
            // The node lists itself as reachable.
            let members = handle.members();
            let reachable = members.iter().filter(|member| member.reachable).count();
            reachable <= 1 && (members.len() > 1 || !handle.has_reached_majority())
        };
        if let Some(alone_for) = isolation.warning(is_alone, Instant::now()) {
            tracing::warn!("{}", alone(alone_for, handle.seeds()));
        }
        tokio::time::sleep(LOG_AFTER).await;
    }
}

fn alone(alone_for: Duration, seeds: &[Seed]) -> String {
    let seeds: Vec<String> = seeds.iter().map(Seed::to_string).collect();
    let advice = if seeds.is_empty() {
        "bootstrap.seeds is empty; if the other nodes are running, set it to their internal \
         addresses and restart this node"
            .to_owned()
    } else {
        format!(
            "check that the other nodes are running, and that bootstrap.seeds leads to one of \
             them: {}",
            seeds.join(", ")
        )
    };
    format!("this node has reached no other node for {} s: {advice}", alone_for.as_secs())
}

/// Since when the node has been alone, and when the next warning is due.
#[derive(Default)]
struct Isolation(Option<(Instant, Instant)>);

impl Isolation {
    /// How long the node has been alone, if it is time to warn.
    fn warning(&mut self, is_alone: bool, now: Instant) -> Option<Duration> {
        if !is_alone {
            self.0 = None;
            return None;
        }
        let (since, due) = self.0.get_or_insert((now, now + ALONE_WARNING_AFTER));
        (now >= *due).then(|| {
            *due = now + ALONE_WARNING_EVERY;
            now - *since
        })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_node_warns_once_a_minute_and_a_peer_restarts_the_count() {
        let (start, mut isolation) = (Instant::now(), Isolation::default());
        let warning = |second| {
            let alone_for = isolation.warning(second != 150, start + Duration::from_secs(second));
            alone_for.map(|alone_for| (second, alone_for.as_secs()))
        };
        let warnings: Vec<_> = (0..200).filter_map(warning).collect();
        assert_eq!(warnings, [(8, 8), (68, 68), (128, 128), (159, 8)]);
    }
}
