//! The events of a simulation run.

use std::net::SocketAddr;

use bytes::Bytes;
use coterie_base::NodeId;
use coterie_protocol::control::ConnId;
use coterie_protocol::model::Outcome;
use coterie_protocol::model::register::{Job, RegisterResult};
use coterie_protocol::step::{Conditions, Page, Reach, ReadFailed, Space, Token};
use coterie_protocol::worker::{JobId, WorkerInput};

/// Something that is going to happen.
#[derive(Debug)]
pub(crate) enum Event {
    /// A timer of a process may be due.
    Wake { node: usize, boot: u64 },
    /// A message arrives that a process of a node has sent.
    Envelope { to: usize, from: usize, process: u64, bytes: Bytes },
    /// Such a message has been arriving for a while.
    LinkBusy { to: usize, from: usize, process: u64 },
    /// The committer goes on.
    Disk { node: usize, life: u64 },
    /// A process hears of the next group of commits that is durable.
    Reported { node: usize, boot: u64 },
    /// A read is answered; none: with what is stored when it is.
    ReadDone { at: Asked, space: Space, key: Bytes, answer: Option<ReadAnswer> },
    /// A scan is answered.
    Scanned { at: Asked, page: Result<Page, ReadFailed> },
    /// A job with scripts has run.
    Ran { node: usize, boot: u64, id: JobId, job: Box<Job> },
    /// A client's request arrives at its node.
    Request { attempt: usize },
    /// An answer arrives at the client; none: the connection broke.
    Answer { attempt: usize, outcome: Option<Outcome> },
    /// A client's patience ends.
    Patience { attempt: usize },
    /// A client tries again at another node.
    Retry { op: usize },
    /// A page that a client wants is asked for at its node.
    Page { scan: usize },
    /// A request for a register arrives at its node.
    RegisterRequest { call: usize },
    /// Its result arrives at the client; none: the connection broke.
    RegisterResult { call: usize, result: Option<RegisterResult> },
    /// A worker gets an input from a pipeline or from the bus.
    Input { node: usize, boot: u64, worker: usize, input: Box<WorkerInput> },
    /// A pipeline goes on, if its claims are answered or its pause is over.
    Reserved { pipeline: usize },
    /// A process hears of the cluster.
    News { node: usize, boot: u64, news: News },
    /// A datagram arrives.
    Datagram { to: usize, source: SocketAddr, bytes: Bytes },
    /// A frame of a stream arrives.
    Frame { to: ConnId, frame: Frame },
    /// A process dials.
    Dial { node: usize, boot: u64 },
    /// A process learns that a stream has ended.
    Broken { node: usize, boot: u64, conn: ConnId },
    /// Streams are looked after.
    Streams,
    /// An operator looks after the ring.
    Operator,
    /// A process starts again by itself.
    Start { node: usize },
    /// For those above: something that they planned.
    Planned(usize),
}

type ReadAnswer = Result<Option<Bytes>, ReadFailed>;

/// Which worker of which process asked, and its name for the question.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) node: usize,
    pub(crate) boot: u64,
    pub(crate) worker: usize,
    pub(crate) token: Token,
}

/// What a process hears of the cluster.
#[derive(Clone, Debug)]
pub(crate) enum News {
    View,
    Conditions(Conditions),
    Reachability(NodeId, Reach),
    /// Time to look around.
    Look,
}

/// What travels in a stream.
#[derive(Clone, Debug)]
pub(crate) enum Frame {
    Hello(Bytes),
    /// An envelope.
    Said(Bytes),
    Rejected(String),
}
