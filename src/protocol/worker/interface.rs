//! All that goes into a worker and comes out of it.
//!
//! [`Input`] and [`Effect`] are released and cannot gain variants, so these types wrap them. They
//! follow the rules in [`crate::protocol::step`].

use super::continuation::Sender;
use crate::protocol::message::RegisterMessage;
use crate::protocol::op::{Outcome, Receipt};
use crate::protocol::register::{RegisterResult, Request};
use crate::protocol::step::{Effect, Event, Input, MergedPage, Ticket};
use crate::types::{Mono, NodeId, Partition, TraceContext};

/// What a worker is told.
#[derive(Clone, Debug)]
pub enum WorkerInput {
    Released(Input),
    /// A client's request. The answer is due by `deadline`.
    Register {
        ticket: Ticket,
        request: Request,
        deadline: Mono,
        trace: Option<TraceContext>,
    },
    RegisterMessage(Sender, Partition, RegisterMessage),
    /// Whether the store refuses new values has changed.
    DiskFull(bool),
    /// A new connection with a peer was accepted. The peer may have restarted.
    Connected(NodeId),
}

/// What a worker wants done.
#[derive(Clone, Debug)]
pub enum WorkerEffect {
    Released(Effect),
    /// Acknowledge a write without a context that did not read, or was not stored by, a majority.
    UncheckedReply(Ticket, Receipt),
    /// Answer a partial scan with a page that fewer than R replicas contributed to.
    IncompletePage(Ticket, MergedPage),
    RegisterReply(Ticket, RegisterResult),
    SendRegister {
        to: NodeId,
        trace: Option<TraceContext>,
        partition: Partition,
        message: RegisterMessage,
    },
}

impl From<Input> for WorkerInput {
    fn from(input: Input) -> Self {
        Self::Released(input)
    }
}

impl From<Effect> for WorkerEffect {
    fn from(effect: Effect) -> Self {
        Self::Released(effect)
    }
}

impl WorkerEffect {
    /// Appends the released effects that stand for this one.
    pub(crate) fn into_released(self, out: &mut Vec<Effect>) {
        match self {
            Self::Released(effect) => out.push(effect),
            Self::UncheckedReply(ticket, receipt) => out.extend([
                Effect::Event(Event::WriteUnchecked(ticket)),
                Effect::Reply(ticket, Outcome::Written(receipt)),
            ]),
            Self::IncompletePage(ticket, page) => out.extend([
                Effect::Event(Event::ScanIncomplete(ticket)),
                Effect::ScanReply(ticket, Ok(page)),
            ]),
            // No released input leads to these.
            Self::RegisterReply(..) | Self::SendRegister { .. } => {}
        }
    }
}
