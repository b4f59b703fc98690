//! The requests of a round: the tasks that each one runs, and what it has returned.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_protocol::model::register::{Answer, Operation, Place, RegisterKey, Value, Write};
use coterie_redis::program::Block;
use coterie_redis::{Command, Run, as_blind_write, is};
use smallvec::SmallVec;

use super::node::{Cause, Failure};
use super::plan::Task;
use super::queue::{Queue, TaskId};
use super::target::Target;
use super::width::SCRIPTS_WIDTH_MAX;

/// A request takes no further task once it has this many bytes.
const REQUEST_BYTES: usize = 256 << 10;

pub(super) type Round = SmallVec<Request, 1>;

/// The tasks of a round that have the same target, in order.
pub(super) struct Request {
    pub(super) target: Target,
    pub(super) command: &'static Command,
    pub(super) place: Option<Box<Place>>,
    pub(super) publisher: Publisher,
    pub(super) tasks: SmallVec<TaskId, 1>,
    size: usize,
}

/// Who publishes the messages of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Publisher {
    /// This node, after the round. They need not keep the order of commits.
    Coordinator,
    /// The proposer, in the order of its commits.
    Proposer,
    /// This node, while the request's place holds back later commits.
    PlaceHolder,
    /// A script that publishes is undone, and runs again in order.
    Nobody,
}

/// What a request has returned.
pub(super) enum Returned {
    /// A plain Set has been stored.
    Stored,
    /// What a plain Get has found.
    Value(Option<Bytes>),
    Output(Bytes),
    /// The answer of a program whose messages keep the order of commits.
    Ordered(Answer),
    Failed(Failure),
}

/// Groups tasks into requests.
pub(super) struct RoundBuilder<'a> {
    round: Round,
    width: usize,
    /// The request of each key, except for those of the first request.
    requests: BTreeMap<&'a RegisterKey, usize>,
}

impl<'a> RoundBuilder<'a> {
    pub(super) fn new(width: usize) -> Self {
        Self { round: Round::new(), width, requests: BTreeMap::new() }
    }

    /// Adds a task if there is room. Returns false if no later one may be added.
    pub(super) fn add(&mut self, id: TaskId, task: &'a Task, place: Option<Place>) -> bool {
        let index = match self.overlapping(&task.target) {
            Some(index) if self.round[index].target == task.target => index,
            // Requests run concurrently, and a key's commands must keep their order.
            Some(_) => return false,
            None => self.round.len(),
        };
        let is_script = matches!(task.command.run, Run::Script);
        if place.is_none() && (index == self.width || is_script && index >= SCRIPTS_WIDTH_MAX) {
            return false;
        } else if index == self.width {
            // A place takes one request, which must have all tasks of its key.
            return true;
        } else if index == self.round.len() {
            if index > 0 {
                self.requests.extend(task.target.keys().iter().map(|key| (key, index)));
            }
            self.round.push(Request {
                target: task.target.clone(),
                command: task.command,
                place: place.map(Box::new),
                publisher: Publisher::Coordinator,
                tasks: SmallVec::new(),
                size: 0,
            });
        }
        let request = &mut self.round[index];
        // A full request leaves this task and its key's later ones for the next round. One with a place has no limit,
        // because the place serves only one request.
        if request.size < REQUEST_BYTES || place.is_some() {
            request.tasks.push(id);
            request.size += if task.runs_alone { REQUEST_BYTES } else { task.size };
        }
        true
    }

    pub(super) fn finish(self) -> Round {
        self.round
    }

    /// A request that has one of the target's keys, or that also has none.
    fn overlapping(&self, target: &Target) -> Option<usize> {
        if *target == Target::Node {
            return self.round.iter().position(|request| request.target == Target::Node);
        }
        let first = self.round.first()?.target.keys();
        let request_of =
            |key| if first.contains(key) { Some(0) } else { self.requests.get(key).copied() };
        target.keys().iter().find_map(request_of)
    }
}

impl Request {
    /// The operation of a lone GET or SET, which needs no program.
    pub(super) fn plain_operation(&self, queue: &Queue, value_bytes: usize) -> Option<Operation> {
        let ([id], Target::Key(_), Publisher::Coordinator) =
            (&self.tasks[..], &self.target, self.publisher)
        else {
            return None;
        };
        let Block::Commands { watched, commands, .. } = &id.of(queue).block else { return None };
        let ([], [args]) = (&watched[..], &commands[..]) else { return None };
        if is(&args[0], "get") {
            return Some(Operation::Get);
        }
        let (value, ttl_ms) = as_blind_write(args, value_bytes)?;
        let set = Write::Set { kind: Value::PLAIN, value, ttl_ms, keep_ttl: false };
        Some(Operation::Write(set, None))
    }
}

impl Publisher {
    pub(super) fn keeps_commit_order(self) -> bool {
        matches!(self, Self::Proposer | Self::PlaceHolder)
    }
}

impl Returned {
    /// The bytes that it has moved, or would have.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Output(bytes) | Self::Value(Some(bytes)) => bytes.len(),
            Self::Ordered(answer) => answer.value.len(),
            Self::Failed(Failure { cause: Cause::Oversized(bytes), .. }) => *bytes,
            Self::Stored | Self::Value(None) | Self::Failed(_) => 0,
        }
    }

    pub(super) fn failure(&self) -> Option<&Failure> {
        if let Self::Failed(failure) = self { Some(failure) } else { None }
    }
}
