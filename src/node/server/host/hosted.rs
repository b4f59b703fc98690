//! What the host needs to drive a worker.

use coterie_base::{Mono, Now};
use coterie_protocol::step::Stats;
use coterie_protocol::worker::{Worker, WorkerEffect, WorkerInput};

/// A [`Worker`], or a test double for one.
pub trait HostedWorker: Send + 'static {
    /// Handles one input, and appends its effects in order. Every request must get a reply.
    fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>);

    /// When it needs [`WorkerInput::Tick`] at the latest.
    fn next_timer(&self) -> Option<Mono>;

    fn stats(&self) -> Stats;
}

impl HostedWorker for Worker {
    fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>) {
        Worker::handle(self, now, input, out);
    }

    fn next_timer(&self) -> Option<Mono> {
        Worker::next_timer(self)
    }

    fn stats(&self) -> Stats {
        Worker::stats(self)
    }
}
