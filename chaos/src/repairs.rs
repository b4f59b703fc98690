//! Counts what hinted handoff and read repair do during a run.
//!
//! A node's counters end with its process, so they are sampled all the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coterie_proto::StatusResponse;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::caller::Nodes;
use crate::history::Repairs;
use crate::nemesis::Watch;

/// The pause between two rounds of samples, for each node. It leaves a large cluster the CPUs.
const PAUSE_PER_NODE: Duration = Duration::from_millis(200);

/// Samples every member until it is finished or dropped.
pub struct RepairWatch {
    stop: oneshot::Sender<()>,
    task: JoinSet<Repairs>,
}

#[derive(Default)]
struct Tally {
    sum: Repairs,
    /// The latest sample of each node.
    samples: BTreeMap<usize, StatusResponse>,
}

impl RepairWatch {
    pub fn start(nodes: &Arc<Nodes>, watch: &Watch) -> Self {
        let (nodes, watch) = (nodes.clone(), watch.clone());
        let ((stop, mut stopped), mut task) = (oneshot::channel::<()>(), JoinSet::new());
        task.spawn(async move {
            let (mut tally, mut is_last) = (Tally::default(), false);
            loop {
                let mut pause = Duration::ZERO;
                for node in nodes.members() {
                    if let Ok(status) = watch.status(node).await {
                        tally.add(node, status);
                    }
                    pause += PAUSE_PER_NODE;
                }
                if is_last {
                    return tally.sum;
                }
                is_last = tokio::time::timeout(pause, &mut stopped).await.is_ok();
            }
        });
        Self { stop, task }
    }

    /// Takes a last sample, and returns the sums.
    pub async fn finish(self) -> Repairs {
        drop(self.stop);
        self.task.join_all().await.pop().unwrap_or_default()
    }
}

impl Tally {
    /// A node's first sample only sets its baseline, because a cluster can outlive a run.
    fn add(&mut self, node: usize, status: StatusResponse) {
        let (now, uptime_ms) = (status.counters.unwrap_or_default(), status.uptime_ms);
        let Some(last) = self.samples.insert(node, status) else { return };
        let has_restarted = uptime_ms < last.uptime_ms;
        let before = last.counters.filter(|_| !has_restarted).unwrap_or_default();
        self.sum.hints_written += now.hints_written.saturating_sub(before.hints_written);
        self.sum.hints_replayed += now.hints_replayed.saturating_sub(before.hints_replayed);
        self.sum.records_repaired += now.repairs_sent.saturating_sub(before.repairs_sent);
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto::Counters;

    use super::*;

    #[test]
    fn counts_add_up_across_restarts_and_leave_out_what_came_before_the_run() {
        let mut tally = Tally::default();
        let samples = [(0, 900, 50), (1, 900, 0), (0, 950, 53), (0, 10, 2), (1, 990, 10)];
        for (node, uptime_ms, hints_replayed) in samples {
            let counters = Some(Counters { hints_replayed, ..Counters::default() });
            tally.add(node, StatusResponse { uptime_ms, counters, ..StatusResponse::default() });
        }
        assert_eq!(tally.sum, Repairs { hints_replayed: 3 + 2 + 10, ..Repairs::default() });
    }
}
