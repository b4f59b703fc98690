//! Sending the outcome of a request to its client, or to the peer that forwarded it.

use coterie_base::{NodeId, Partition};

use crate::allowance::{Allowance, Oversized};
use crate::model::{Failure, Outcome, Reason};
use crate::step::Ticket;
use crate::wire::{CallId, ForwardAnswer, PeerMessage};
use crate::worker::interface::WorkerEffect;
use crate::worker::services::Env;

/// Who receives the outcome of a request, and the largest record that they have reserved memory for.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    Client(Ticket, Allowance),
    /// A peer that forwarded a write.
    Peer {
        from: NodeId,
        call: CallId,
        partition: Partition,
        allowance: Allowance,
    },
}

impl Origin {
    pub fn allowance(self) -> Allowance {
        match self {
            Self::Client(_, allowance) | Self::Peer { allowance, .. } => allowance,
        }
    }

    /// Refuses a request that has changed nothing, if `bytes` exceed its allowance. Returns whether it did.
    pub fn refuse_above(self, bytes: usize, env: &mut Env) -> bool {
        self.allowance().check(bytes).inspect_err(|&size| self.refuse(size, env)).is_err()
    }

    pub fn refuse(self, size: Oversized, env: &mut Env) {
        match self {
            Self::Client(ticket, _) => env.emit(WorkerEffect::Oversized(ticket, size)),
            Self::Peer { from, call, partition, .. } => {
                env.send(from, partition, None, PeerMessage::Oversized { call, size });
            }
        }
    }

    pub fn reply(self, outcome: Outcome, env: &mut Env) {
        match &outcome {
            Outcome::Read(read) => {
                env.stats.gets += 1;
                env.stats.conflict_reads += u64::from(read.conflict.is_some());
            }
            Outcome::Written(_) => env.stats.puts += 1,
            Outcome::Failed(_) => env.stats.failures += 1,
        }
        match self {
            Self::Client(ticket, _) => env.emit(WorkerEffect::Reply(ticket, outcome)),
            Self::Peer { from, call, partition, .. } => {
                let message =
                    PeerMessage::ForwardReply { call, answer: ForwardAnswer::Ended(outcome) };
                env.send(from, partition, None, message);
            }
        }
    }

    /// Fails a request that has changed nothing.
    pub fn reject(self, reason: Reason, env: &mut Env) {
        self.reply(Outcome::Failed(Failure::before(reason)), env);
    }

    /// Returns a write that has missed its `start_by`, and has changed nothing.
    pub fn return_late(self, env: &mut Env) {
        match self {
            Self::Client(..) => self.reject(Reason::OutOfTime, env),
            Self::Peer { from, call, partition, .. } => {
                let message = PeerMessage::ForwardReply { call, answer: ForwardAnswer::TooLate };
                env.send(from, partition, None, message);
            }
        }
    }
}
