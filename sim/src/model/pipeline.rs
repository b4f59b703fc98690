//! A connection that has sent a pipeline, and what became of its commands.

use coterie_protocol::model::register::multi_read::MultiRead;
use coterie_protocol::model::register::window::{Candidates, PipelineWindow};
use coterie_protocol::model::register::{Claim, Place, RegisterKey, Reservation};

use super::clock::Time;
use super::program::Verb;

#[derive(Debug)]
pub(crate) struct Pipeline {
    pub(crate) node: usize,
    pub(crate) begin: Time,
    pub(crate) commands: Vec<Command>,
    /// Whether its only command is sent as a transaction.
    pub(crate) is_transaction: bool,
    /// Set if its commands are the keys of one MGET, which must show one instant.
    pub(crate) multi_read: Option<MultiRead>,
    pub(crate) window: PipelineWindow,
    pub(crate) state: PipelineState,
}

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) key: RegisterKey,
    pub(crate) verb: Verb,
    /// Unique, and never zero.
    pub(crate) number: u32,
    pub(crate) place: Option<Place>,
    pub(crate) outcome: Option<Outcome>,
    /// When the client got the reply.
    pub(crate) end: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The register's value after it, and its version after the request, which may have written.
    Done {
        value: u32,
        version: u64,
        has_written: bool,
    },
    PlaceLost,
    Refused,
    /// A write that was sent, and that no answer has settled.
    Unknown,
}

#[derive(Debug)]
pub(crate) enum PipelineState {
    Reserving(Candidates, Vec<Option<Reservation>>),
    /// The call of each request of the round, and its commands.
    Running(Vec<(usize, Vec<usize>)>),
    /// The claims of an MGET, by command.
    Claiming(Vec<(usize, Claim)>, Vec<Option<Reservation>>),
    /// The calls of an MGET, each with its command.
    Reading {
        calls: Vec<(usize, usize)>,
        is_pivot: bool,
    },
    Over,
}
