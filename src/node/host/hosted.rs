//! What the host needs of a worker.

use crate::protocol::message::PlacementTag;
use crate::protocol::step::{RepairReport, Stats};
use crate::protocol::worker::{RegisterStats, ReplicaLag, WorkerEffect, WorkerInput};
use crate::types::{Mono, NodeName, Now, Partition};

/// A worker that the host can drive. Other crates cannot name this trait: `compat` implements it for
/// every released core, including the real worker.
pub trait HostedWorker: Send + 'static {
    /// Handles one input, and appends its effects in order. Every request must get a reply.
    fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>);

    /// When it needs [`WorkerInput::Tick`] at the latest.
    fn next_timer(&self) -> Option<Mono>;

    /// Whether it has loaded its metadata.
    fn serves(&self) -> bool;

    fn stats(&self) -> Stats;

    fn register_stats(&self) -> RegisterStats;

    /// The round trip to the farthest reachable member, or zero if all are near.
    fn distance_micros(&self) -> u64;

    fn replica_lag(&self) -> Vec<ReplicaLag>;

    fn repair_report(&mut self) -> RepairReport;

    /// The number and the bytes of its hints for each target that has any.
    fn hints_by_target(&self) -> Vec<(NodeName, u64, u64)>;

    /// The partitions in which its copy of some key may be incomplete.
    fn rebuilding_partitions(&self) -> Vec<Partition>;

    /// The newest placement version, once its early copy to that version is complete.
    fn copied_version(&self) -> Option<PlacementTag>;
}
