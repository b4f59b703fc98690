//! Replying to whoever sent a request.

use crate::protocol::feature::FeatureLevel;
use crate::protocol::message::{CallId, PassAnswer, PeerMessage};
use crate::protocol::op::{Failure, Outcome, Reason, Receipt};
use crate::protocol::step::Ticket;
use crate::protocol::worker::interface::WorkerEffect;
use crate::protocol::worker::services::Env;
use crate::types::{NodeId, Partition};

/// Who is told the outcome of a request.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    Client(Ticket),
    /// A peer that forwarded a write.
    Peer {
        from: NodeId,
        call: CallId,
        partition: Partition,
    },
}

impl Origin {
    pub fn reply(self, outcome: Outcome, env: &mut Env) {
        match &outcome {
            Outcome::Read(_) => env.stats.gets += 1,
            Outcome::Written(_) => env.stats.puts += 1,
            Outcome::Failed(_) => env.stats.failures += 1,
        }
        match self {
            Self::Client(ticket) => env.emit(WorkerEffect::Reply(ticket, outcome)),
            Self::Peer { from, call, partition } => {
                let message = PeerMessage::PassReply(call, PassAnswer::Ended(outcome));
                env.send(from, partition, None, message);
            }
        }
    }

    /// Fails a request that has changed nothing.
    pub fn reject(self, reason: Reason, env: &mut Env) {
        self.reply(Outcome::Failed(Failure::before(reason)), env);
    }

    /// Acknowledges a write that missed its majority check, and says so if the receiver can
    /// understand it.
    pub fn reply_unchecked(self, receipt: Receipt, env: &mut Env) {
        let effect = match self {
            Self::Client(ticket) => WorkerEffect::UncheckedReply(ticket, receipt),
            Self::Peer { from, call, partition } if has_write_history(env) => {
                let message = PeerMessage::PassReply(call, PassAnswer::Unchecked(receipt));
                WorkerEffect::Send { to: from, trace: None, partition, message }
            }
            Self::Peer { .. } => return self.reply(Outcome::Written(receipt), env),
        };
        env.stats.puts += 1;
        env.emit(effect);
    }
}

/// Whether every node of the cluster understands write history and unchecked writes.
pub fn has_write_history(env: &Env) -> bool {
    env.has_level(FeatureLevel::WRITE_HISTORY)
}
