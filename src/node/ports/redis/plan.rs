//! The plan of a command or a transaction: its tasks, and how their replies combine.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use coterie_base::metrics::RequestResult;
use coterie_protocol::broadcast::publish::{Content, Message, Position};
use coterie_protocol::model::register::{RegisterKey, integer};
use coterie_redis::program::{Block, Publishes, Replies};
use coterie_redis::{
    Command, Error, Keys, OK, Protocol, Reply, error_wire, header, parser, program,
};
use smallvec::SmallVec;

use super::node::{Cause, Failure, unreadable};
use super::target::{KeySet, Target};

/// What a task takes besides its arguments, with its key, its result and its entry in a multi-read.
pub(super) const TASK_BYTES: usize = size_of::<Task>() + 384;

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Plan {
    /// The command under which it is counted.
    pub(super) counted: Option<(&'static Command, Instant)>,
    pub(super) tasks: SmallVec<Task, 1>,
    pub(super) shape: Shape,
    /// The size of its tasks, and of the known replies within a transaction.
    pub(super) bytes: usize,
    pub(super) protocol: Protocol,
    /// The prefixes of the channels to which its scripts may publish. `None` without a script.
    pub(super) channels: Option<Vec<Bytes>>,
    /// Its *home*: the keys of an atomic command or transaction. Scripts without a key join their task, so that all
    /// fail together. Without such keys, each key has its own task.
    pub(super) home: Target,
    /// Whether it may run key by key, if its values turn out too large for a transaction.
    pub(super) may_split: bool,
    /// Whether it is a read that must show one instant even if it runs key by key.
    pub(super) needs_instant: bool,
    /// Whether a failed transaction answers with its error for each command. phpredis takes a single
    /// error for a WATCH conflict.
    pub(super) repeats_failure: bool,
    /// Whether it has a PUBLISH outside a script.
    pub(super) publishes: bool,
    /// Whether its reply was known as soon as it was planned.
    pub(super) is_local: bool,
    /// The tasks from this one on take further commands.
    first_open: usize,
    /// The open task of each key, once there are several.
    positions: BTreeMap<Target, usize>,
}

/// The commands of a plan that run atomically.
pub(super) struct Task {
    pub(super) target: Target,
    pub(super) block: Block,
    /// The first of its commands.
    pub(super) command: &'static Command,
    pub(super) size: usize,
    pub(super) writes: bool,
    /// Whether a full disk refuses it. Reads and deletes need no space.
    pub(super) needs_space: bool,
    /// Whether no later task may share its request.
    pub(super) runs_alone: bool,
    /// `None` until it has run. `Ok(None)` means that a watched key has changed, so its commands did not run.
    pub(super) result: Option<Result<Replies, Failure>>,
}

/// How a reply is put together.
pub(super) enum Shape {
    Encoded(Bytes),
    Failed(Failure),
    One(Part),
    /// An array of the only element of each reply.
    Values(Vec<Part>),
    Sum(Vec<Part>),
    /// This reply, unless a part fails.
    Constant(Vec<Part>, Reply),
    Transaction(Vec<Shape>),
    /// A PUBLISH that has not been sent.
    Message(Content),
}

/// A message that is sent once the tasks of its plan have ended.
pub(super) struct Outgoing {
    pub(super) message: Message,
    /// The position of its PUBLISH in the plan. `None` if a script has published it.
    command: Option<usize>,
}

/// One command of one task.
#[derive(Clone, Copy)]
pub(super) struct Part {
    task: usize,
    command: usize,
}

impl Plan {
    pub(super) fn new(protocol: Protocol) -> Self {
        let shape = Shape::Encoded(Bytes::new());
        Self {
            counted: None,
            tasks: SmallVec::new(),
            shape,
            bytes: 0,
            protocol,
            channels: None,
            home: Target::Node,
            may_split: false,
            needs_instant: false,
            repeats_failure: false,
            publishes: false,
            is_local: false,
            first_open: 0,
            positions: BTreeMap::new(),
        }
    }

    /// Makes it depend on the versions of the first keys of its home. Call it first.
    pub(super) fn watch(&mut self, versions: Vec<u64>, exec: &'static Command) {
        let at = self.task(self.home.clone(), exec);
        if let Block::Commands { watched, .. } = &mut self.tasks[at].block {
            *watched = versions;
        }
    }

    /// Adds a command whose keys are valid. One that names several keys is split, unless they are its home's.
    pub(super) fn add(
        &mut self,
        database: u8,
        command: &'static Command,
        args: Vec<Bytes>,
    ) -> Shape {
        let key_of = |name: &Bytes| {
            RegisterKey::in_database(database, name).map_or(Target::Node, Target::Key)
        };
        if self.home != Target::Node {
            return Shape::One(self.add_part(self.home.clone(), command, args));
        } else if !names_several_keys(command, &args) {
            let target = command.keys_in(&args).next().map_or(Target::Node, key_of);
            return Shape::One(self.add_part(target, command, args));
        }
        let (name, width) = if command.keys == Keys::Pairs {
            (Bytes::from("set"), 2)
        } else {
            (args[0].clone(), 1)
        };
        let parts = args[1..].chunks(width).map(|own| {
            let args = [name.clone()].into_iter().chain(own.iter().cloned()).collect();
            self.add_part(key_of(&own[0]), command, args)
        });
        let parts = parts.collect();
        match command.name {
            "mget" => Shape::Values(parts),
            "mset" => Shape::Constant(parts, OK),
            _ => Shape::Sum(parts),
        }
    }

    /// Replaces its transaction, which has not run, by a task for each key. A command that needs several
    /// keys at once gets a task of its own.
    pub(super) fn split(&mut self) {
        let database = std::mem::take(&mut self.home).keys()[0].database();
        let Block::Commands { commands, .. } = self.tasks.remove(0).block else {
            unreachable!("a plan has only commands");
        };
        self.may_split = false;
        let mut shapes = Vec::new();
        for args in commands {
            let command = Command::of(&args).expect("it was checked");
            if command.is_divisible() || !names_several_keys(command, &args) {
                shapes.push(Some(self.add(database, command, args)));
                continue;
            }
            let keys = KeySet::of(database, command.keys_in(&args));
            let target = keys.into_target();
            self.close_tasks();
            let part = self.add_part(target.expect("they are among its home's"), command, args);
            shapes.push(Some(Shape::One(part)));
            self.close_tasks();
        }
        self.shape.substitute(&mut shapes);
    }

    /// Whether its tasks run as a multi-read, and in no round.
    pub(super) fn is_multi_read(&self) -> bool {
        self.needs_instant && self.tasks.len() > 1
    }

    pub(super) fn publish(&mut self, content: Content) -> Shape {
        self.publishes = true;
        Shape::Message(content)
    }

    pub(super) fn may_publish(&self) -> bool {
        self.publishes || self.channels.is_some()
    }

    /// Whether its messages, if it has any, belong to one commit.
    pub(super) fn commits_messages(&self) -> bool {
        self.may_publish()
            && matches!(&self.tasks[..], [task] if task.writes && task.target != Target::Node)
    }

    /// The PUBLISH commands of a plan with one task.
    pub(super) fn publishes(&self) -> Publishes {
        let Shape::Transaction(shapes) = &self.shape else { return Vec::new() };
        let (mut publishes, mut before) = (Vec::new(), 0);
        for shape in shapes {
            match shape {
                Shape::One(part) => before = part.command + 1,
                Shape::Message(content) => publishes.push((before, content.clone())),
                _ => {}
            }
        }
        publishes
    }

    /// The messages to send, in the order of their commands. Every task must have its result.
    pub(super) fn messages(&self) -> Vec<Outgoing> {
        let mut messages = Vec::new();
        if !self.may_publish() {
            return messages;
        }
        let of_scripts = self.tasks.iter().map(|task| match &task.result {
            Some(Ok(Some(replies))) => Some(program::messages(&task.block, replies).peekable()),
            _ => None,
        });
        let mut of_scripts: Vec<_> = of_scripts.collect();
        // A PUBLISH is sent only if every task has succeeded. A script's messages depend only on the script's own task.
        let has_committed = of_scripts.iter().all(Option::is_some);
        let shapes = match &self.shape {
            Shape::Transaction(shapes) => shapes.as_slice(),
            shape => std::slice::from_ref(shape),
        };
        for (at, shape) in shapes.iter().enumerate() {
            match shape {
                Shape::Message(content) if has_committed => {
                    messages.push(Outgoing::new(content.clone(), Some(at)));
                }
                Shape::One(part) => {
                    let Some(own) = &mut of_scripts[part.task] else { continue };
                    while let Some((_, content)) = own.next_if(|it| it.0 == part.command) {
                        messages.push(Outgoing::new(content, None));
                    }
                }
                _ => {}
            }
        }
        messages
    }

    /// Makes the number of receivers the reply of the message's PUBLISH.
    pub(super) fn end_message(&mut self, message: &Outgoing, receivers: Result<usize, Failure>) {
        let Some(at) = message.command else { return };
        let reply = receivers.map(|count| Reply::count(count).encoded(self.protocol));
        let reply = reply.map_or_else(Shape::Failed, Shape::Encoded);
        match &mut self.shape {
            Shape::Transaction(shapes) => shapes[at] = reply,
            shape => *shape = reply,
        }
    }

    /// The memory that it holds.
    pub(super) fn size(&self) -> usize {
        self.bytes + self.shape.size() + self.tasks.len() * TASK_BYTES
    }

    /// Appends the reply. Every task must have its result.
    pub(super) fn finish(&self, out: &mut BytesMut) -> RequestResult {
        let start = out.len();
        let result = self.write(&self.shape, out);
        let is_error = result == RequestResult::Ok && out.get(start) == Some(&b'-');
        if is_error { RequestResult::ClientError } else { result }
    }

    fn add_part(&mut self, target: Target, command: &'static Command, args: Vec<Bytes>) -> Part {
        let at = self.task(target, command);
        let task = &mut self.tasks[at];
        let size = parser::size(&args);
        task.size += size;
        self.bytes += size;
        task.writes |= command.writes();
        task.needs_space |= command.needs_space();
        let Block::Commands { commands, channels, .. } = &mut task.block else {
            unreachable!("a plan has only commands");
        };
        if channels.is_none() {
            channels.clone_from(&self.channels);
        }
        commands.push(args);
        Part { task: at, command: commands.len() - 1 }
    }

    /// Later commands get new tasks, and so run after all commands so far on their keys.
    fn close_tasks(&mut self) {
        self.first_open = self.tasks.len();
        self.positions.clear();
    }

    fn task(&mut self, target: Target, command: &'static Command) -> usize {
        let next = self.tasks.len();
        let at = match self.tasks.get(self.first_open) {
            Some(first) if first.target != target => {
                *self.positions.entry(target.clone()).or_insert(next)
            }
            Some(_) | None => self.first_open,
        };
        if at == next {
            let block = Block::Commands {
                protocol: self.protocol,
                watched: Vec::new(),
                commands: Vec::new(),
                channels: None,
            };
            self.tasks.push(Task {
                target,
                block,
                command,
                size: 0,
                writes: false,
                needs_space: false,
                runs_alone: false,
                result: None,
            });
        }
        at
    }

    fn write(&self, shape: &Shape, out: &mut BytesMut) -> RequestResult {
        self.try_write(shape, out).unwrap_or_else(|failure| {
            let error = Reply::Error(failure.error.clone()).encoded(self.protocol);
            if let Shape::Transaction(shapes) = shape
                && self.repeats_failure
                && failure.cause != Cause::Unknown
                && !shapes.is_empty()
            {
                array_header(shapes.len(), out);
                shapes.iter().for_each(|_| out.extend_from_slice(&error));
            } else {
                out.extend_from_slice(&error);
            }
            failure.result()
        })
    }

    /// Writes nothing if it fails.
    fn try_write(&self, shape: &Shape, out: &mut BytesMut) -> Result<RequestResult, Failure> {
        let mut put = |reply: &Reply| out.extend_from_slice(&reply.encoded(self.protocol));
        match shape {
            Shape::Encoded(reply) => out.extend_from_slice(reply),
            Shape::Failed(failure) => return Err(failure.clone()),
            Shape::One(part) => out.extend_from_slice(self.reply(*part)?),
            Shape::Message(..) => {
                let why = "the message was not published, because part of its transaction failed";
                return Err(Error::refusal(why).into());
            }
            Shape::Values(parts) => {
                let replies = self.replies(parts)?;
                array_header(replies.len(), out);
                replies.iter().for_each(|reply| out.extend_from_slice(&reply[b"*1\r\n".len()..]));
            }
            Shape::Sum(parts) => {
                let count = |reply: &[u8]| integer(reply.get(1..)?.trim_ascii_end());
                put(&Reply::Integer(self.replies(parts)?.into_iter().filter_map(count).sum()));
            }
            Shape::Constant(parts, reply) => self.replies(parts).map(|_| put(reply))?,
            Shape::Transaction(shapes) => {
                // With one keyed task, the transaction is atomic, and its failure is the reply to EXEC. A result
                // without replies means that a watched key has changed.
                let mut keyed = self.tasks.iter().filter(|task| task.target != Target::Node);
                match (keyed.next().and_then(|task| task.result.as_ref()), keyed.next()) {
                    (Some(Err(failure)), None) => return Err(failure.clone()),
                    (Some(Ok(None)), None) => put(&Reply::NullArray),
                    _ => {
                        array_header(shapes.len(), out);
                        let results = shapes.iter().map(|shape| self.write(shape, out));
                        return Ok(results.max().unwrap_or(RequestResult::Ok));
                    }
                }
            }
        }
        Ok(RequestResult::Ok)
    }

    fn reply(&self, part: Part) -> Result<&[u8], Failure> {
        match &self.tasks[part.task].result {
            Some(Err(failure)) => Err(failure.clone()),
            Some(Ok(Some(replies))) if part.command < replies.len() => Ok(&replies[part.command]),
            Some(Ok(_)) | None => Err(unreadable()),
        }
    }

    /// The replies for all keys of one command, unless one has failed or is an error.
    fn replies(&self, parts: &[Part]) -> Result<Vec<&[u8]>, Failure> {
        let reply = |part: &Part| match self.reply(*part)? {
            [b'-', text @ ..] => Err(error_wire::decode_reply(text).into()),
            reply => Ok(reply),
        };
        let may_have_written = |part: &Part| {
            self.tasks[part.task].writes
                && reply(part).err().is_none_or(|it: Failure| it.cause == Cause::Unknown)
        };
        parts.iter().map(reply).collect::<Result<_, Failure>>().map_err(|failure| {
            let is_partial = parts.len() > 1 && parts.iter().any(may_have_written);
            if is_partial { failure.after_changes() } else { failure }
        })
    }
}

impl Outgoing {
    fn new(content: Content, command: Option<usize>) -> Self {
        let message =
            Message { content, sent: Position::default(), committed: Position::default() };
        Self { message, command }
    }
}

impl Shape {
    /// The size of a message, or of a reply that is already known.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Encoded(reply) => reply.len(),
            Self::Message(content) => content.channel.len() + content.payload.len(),
            _ => 0,
        }
    }

    /// Hides the count of a DEL, which would reveal keys that the user may not read.
    pub(super) fn without_count(self) -> Self {
        match self {
            Self::One(part) => Self::Constant(vec![part], Reply::Integer(0)),
            Self::Sum(parts) => Self::Constant(parts, Reply::Integer(0)),
            other => other,
        }
    }

    /// Replaces each part of the only task by the shape that its command has now.
    fn substitute(&mut self, shapes: &mut [Option<Self>]) {
        let mut take = |part: Part| shapes[part.command].take().expect("a command has one part");
        match self {
            Self::One(part) => *self = take(*part),
            // Before a split, a constant can only be the hidden count of a DEL, which must stay hidden.
            Self::Constant(parts, _) => *self = take(parts[0]).without_count(),
            Self::Transaction(all) => all.iter_mut().for_each(|shape| shape.substitute(shapes)),
            Self::Encoded(_)
            | Self::Failed(_)
            | Self::Values(_)
            | Self::Sum(_)
            | Self::Message(_) => {}
        }
    }
}

pub(super) fn names_several_keys(command: &Command, args: &[Bytes]) -> bool {
    args.len() > 2 && {
        let mut keys = command.keys_in(args);
        keys.next().is_some_and(|first| keys.any(|key| key != first))
    }
}

pub(super) fn array_header(count: usize, out: &mut impl for<'a> Extend<&'a u8>) {
    let mut line = Vec::new();
    header(b'*', count, &mut line);
    out.extend(&line);
}
