//! The drivers that carry out the effects of workers.

use std::sync::Arc;

use crate::base::types::{CommitNumber, NodeId, Stamp};
use crate::gossip::{Mailbox, SystemClock};
use crate::node::lifecycle::ending::Ending;
use crate::peers::Peers;
use crate::protocol::step::Change;
use crate::store::Store;
use crate::telemetry::Traces;

/// What the host needs of the committer.
pub trait Commits: Send + Sync + 'static {
    /// Queues changes; never waits. `worker` and `id` name them in the report. They may lie until
    /// [`Commits::begin`].
    fn queue(&self, worker: usize, id: u64, changes: Vec<Change>, clock: Stamp);

    /// Sees to it that what is queued is committed, on another thread.
    fn begin(&self);

    /// The commit number that peers are told: at most the highest that a power cut leaves.
    fn announced(&self) -> CommitNumber;
}

/// What the host works with.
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
    /// Where news for the control core goes.
    pub control: Mailbox,
    /// Where scans are carried out.
    pub runtime: tokio::runtime::Handle,
    /// How a defect stops the node.
    pub ending: Ending,
    /// Where spans go.
    pub traces: Traces,
}
