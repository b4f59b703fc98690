//! The drivers that carry out the effects of workers.

use std::sync::Arc;

use coterie_base::{CommitNumber, NodeId, Stamp};
use coterie_protocol::step::Change;
use coterie_store::Store;

use crate::gossip::{Mailbox, SystemClock};
use crate::peers::Peers;
use crate::server::lifecycle::ending::Ending;
use crate::telemetry::Traces;

/// What the host needs of the committer.
pub trait Commits: Send + Sync + 'static {
    /// Queues changes without waiting. `worker` and `id` identify them in the completion. They may stay
    /// queued until [`Commits::begin`].
    fn queue(&self, worker: usize, id: u64, changes: Vec<Change>, clock: Stamp);

    /// Has another thread commit what is queued.
    fn begin(&self);

    /// The commit number to announce to peers. That commit is synced, so it survives a power failure.
    fn announced(&self) -> CommitNumber;
}

/// The parts of the node that the host uses.
pub struct Surroundings {
    /// This node.
    pub me: NodeId,
    /// The node's clock.
    pub clock: SystemClock,
    /// Where reads go.
    pub store: Arc<dyn Store>,
    /// Where commits go.
    pub commits: Arc<dyn Commits>,
    /// Where messages go.
    pub peers: Peers,
    /// The queue of inputs for the control core.
    pub control: Mailbox,
    /// Runs scans, and delivers inputs from other threads.
    pub runtime: tokio::runtime::Handle,
    /// How a defect stops the node.
    pub ending: Ending,
    /// Where spans go.
    pub traces: Traces,
}
