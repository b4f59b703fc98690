//! The released interface between the host and its workers.

use std::any::Any;

use crate::node::host::Host;
use crate::node::host::hosted::HostedWorker;
use crate::protocol::compat::{Effect, Envelope, Input, step_released};
use crate::protocol::message::{Packet, PlacementTag};
use crate::protocol::step::{RepairReport, Stats};
use crate::protocol::worker::{
    RegisterStats, ReplicaLag as RegisterLag, Worker, WorkerEffect, WorkerInput,
};
use crate::types::{Mono, NodeName, Now, Partition};

/// What the host needs of a worker.
pub trait DataCore: Send + 'static {
    /// Takes one input.
    fn step(&mut self, now: Now, input: Input, out: &mut Vec<Effect>);

    /// Like [`DataCore::step`], for all inputs and effects. By default, a request that no [`Input`]
    /// can express is answered with an error.
    fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>) {
        step_released(input, out, |input, effects| self.step(now, input, effects));
    }

    /// When to step with [`Input::Tick`] at the latest.
    fn next_timer(&self) -> Option<Mono>;

    /// Whether it has read what it must know, and serves.
    fn serves(&self) -> bool;

    /// What it has done.
    fn stats(&self) -> Stats;

    /// How whole its copies are.
    fn repair_report(&mut self) -> RepairReport;

    /// The round trip to the farthest reachable member, or zero if all are near.
    #[doc(hidden)]
    fn distance_micros(&self) -> u64 {
        0
    }

    /// What it has done for registers.
    fn register_stats(&self) -> RegisterStats {
        RegisterStats::default()
    }

    /// Its register partitions that are not known to be in sync with a peer.
    #[doc(hidden)]
    fn register_lag(&self) -> Vec<RegisterLag> {
        Vec::new()
    }

    /// The number and the bytes of its hints for each target that has any.
    fn hints_by_target(&self) -> Vec<(NodeName, u64, u64)> {
        Vec::new()
    }

    /// The partitions in which its copy of some key may be incomplete.
    fn rebuilding_partitions(&self) -> Vec<Partition> {
        Vec::new()
    }
}

/// It overrides `handle`, so the real worker converts nothing.
impl DataCore for Worker {
    fn step(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) {
        Worker::step(self, now, input, out);
    }

    fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>) {
        Worker::handle(self, now, input, out);
    }

    fn next_timer(&self) -> Option<Mono> {
        Worker::next_timer(self)
    }

    fn serves(&self) -> bool {
        Worker::serves(self)
    }

    fn distance_micros(&self) -> u64 {
        Worker::distance_micros(self)
    }

    fn stats(&self) -> Stats {
        Worker::stats(self)
    }

    fn repair_report(&mut self) -> RepairReport {
        Worker::repair_report(self)
    }

    fn register_lag(&self) -> Vec<RegisterLag> {
        Worker::replica_lag(self)
    }

    fn register_stats(&self) -> RegisterStats {
        Worker::register_stats(self)
    }

    fn hints_by_target(&self) -> Vec<(NodeName, u64, u64)> {
        self.hint_usage()
    }

    fn rebuilding_partitions(&self) -> Vec<Partition> {
        self.incomplete_partitions()
    }
}

impl<C: DataCore> HostedWorker for C {
    fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>) {
        DataCore::handle(self, now, input, out);
    }

    fn next_timer(&self) -> Option<Mono> {
        DataCore::next_timer(self)
    }

    fn serves(&self) -> bool {
        DataCore::serves(self)
    }

    fn distance_micros(&self) -> u64 {
        DataCore::distance_micros(self)
    }

    fn stats(&self) -> Stats {
        DataCore::stats(self)
    }

    fn replica_lag(&self) -> Vec<RegisterLag> {
        DataCore::register_lag(self)
    }

    fn register_stats(&self) -> RegisterStats {
        DataCore::register_stats(self)
    }

    fn repair_report(&mut self) -> RepairReport {
        DataCore::repair_report(self)
    }

    fn hints_by_target(&self) -> Vec<(NodeName, u64, u64)> {
        DataCore::hints_by_target(self)
    }

    fn rebuilding_partitions(&self) -> Vec<Partition> {
        DataCore::rebuilding_partitions(self)
    }

    /// [`DataCore`] is released and cannot gain a method, so only the real worker answers.
    fn copied_version(&self) -> Option<PlacementTag> {
        (self as &dyn Any).downcast_ref().and_then(Worker::copied_version)
    }
}

impl<C: DataCore> Host<C> {
    /// Hands over the data messages of one peer; others are left in `batch`.
    pub fn messages(&self, batch: &mut Vec<Envelope>) {
        let mut packets = batch.drain(..).map(Packet::from).collect();
        self.packets(&mut packets);
        batch.extend(packets.into_iter().filter_map(Envelope::of));
    }

    /// Reports about one worker's commits, in their order.
    pub fn committed(&self, worker: usize, reports: impl IntoIterator<Item = Input>) {
        self.feed(worker, reports.into_iter().map(WorkerInput::from));
    }
}
