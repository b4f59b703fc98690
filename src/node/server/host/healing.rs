//! The workers' part in healing: the progress of an early copy, and the late delivery of a removed node's writes.
//!
//! *Healing* removes a member that has been down for too long. Before that, an *early copy* sends its partitions to
//! their new replicas.

use coterie_protocol::wire::PlacementTag;
use coterie_protocol::worker::{LateOutcome, LateWrite, WorkerInput};
use tokio::sync::oneshot;

use super::Host;
use super::turn::Waiter;

impl Host {
    /// The placement version to which every worker has completed its early copy.
    pub(in crate::server) fn copied_version(&self) -> Option<PlacementTag> {
        let mut copied =
            self.0.workers.iter().map(|slot| slot.state.lock().ok()?.core.copied_version());
        let first = copied.next()??;
        copied.all(|other| other == Some(first)).then_some(first)
    }

    /// Makes one attempt to deliver a write that this node stored before it was removed from the cluster.
    pub(in crate::server) async fn offer(&self, write: LateWrite) -> LateOutcome {
        let (answer, answered) = oneshot::channel();
        self.0.turn(self.index(write.partition), |turn| {
            let ticket = turn.state.expect(Waiter::Late(answer));
            turn.input(WorkerInput::Late(ticket, Box::new(write)));
        });
        answered.await.unwrap_or(LateOutcome::Retry)
    }
}
