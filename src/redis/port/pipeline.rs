//! The commands of a connection that have no reply yet. It does no I/O.
//!
//! They run in *rounds*. A round has one request for each of a few keys, with that key's tasks in order.
//! Reservations select its commands, or else [`Order`] does. Replies and published messages leave in the
//! order of their commands.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use super::node::{Cause, Failure, unconfirmed, unreadable};
use super::order::Order;
use super::plan::{Plan, Task};
use super::queued::{Queued, ROUND_BYTES, Request, SCRIPTS_WIDTH_MAX};
use super::reserved::Reserved;
use crate::config::PipelineOrder;
use crate::metrics::RequestResult;
use crate::protocol::broadcast::publish::{Message, Position};
use crate::protocol::register::window::Candidates;
use crate::protocol::register::{Answer, Operation, Place, Program, Reservation, Value, Write};
use crate::redis::commands::strings::as_blind_write;
use crate::redis::program::{self, Block, Limits};
use crate::redis::reply::{Error, ErrorKind, OK, Reply, is};
use crate::redis::table::Run;

/// Further commands stay in the socket while so many, or so many bytes of them, wait.
const DEPTH_MAX: usize = 1024;
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The keys of a round. It starts narrow, because the sizes of the values are not known.
const WIDTH_FIRST: usize = 4;
const WIDTH_MAX: usize = 256;
/// A request takes no further task once it has this many bytes.
const REQUEST_BYTES: usize = 256 << 10;
/// The most that the reply to one command or transaction may have, over all its keys.
pub(super) const REPLY_BYTES_MAX: usize = 64 << 20;

pub(super) struct Pipeline {
    queue: VecDeque<Queued>,
    /// The size of the tasks in the queue.
    bytes: usize,
    width: usize,
    width_max: usize,
    pub(super) order: Order,
    reserved: Reserved,
    /// The position of the next messages. They can leave from different nodes.
    sent: Position,
}

type Round = SmallVec<[Request; 1]>;

/// What a request has returned.
pub(super) enum Returned {
    /// A plain Set has been stored.
    Stored,
    /// What a plain Get has found.
    Value(Option<Bytes>),
    Output(Bytes),
    /// The answer of a program that orders its messages.
    Ordered(Answer),
    Failed(Failure),
}

impl Pipeline {
    /// A round has at most `width_max` keys.
    pub(super) fn new(width_max: usize, order: PipelineOrder) -> Self {
        let (order, reserved) = (Order::new(order), Reserved::default());
        let sent = Position { sequence: rand::random(), number: 1 };
        Self {
            queue: VecDeque::new(),
            bytes: 0,
            width: WIDTH_FIRST,
            width_max,
            order,
            reserved,
            sent,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.len() < DEPTH_MAX && self.bytes < WAITING_BYTES_MAX
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, plan: Plan) {
        let (bytes, position) = (plan.size(), self.order.place(&plan));
        let messages = if plan.tasks.is_empty() { plan.messages() } else { Vec::new() };
        self.bytes += bytes;
        self.queue.push_back(Queued {
            plan,
            finished: 0,
            reply_bytes: 0,
            bytes,
            position,
            messages,
            has_places: false,
        });
    }

    /// The messages to publish before the next round.
    pub(super) fn due_messages(&self) -> Vec<Message> {
        let due = self.queue.iter().take_while(|it| it.has_run()).flat_map(|it| &it.messages);
        due.map(|it| Message { sent: self.sent, ..it.message.clone() }).collect()
    }

    /// Takes the number of receivers of each due message.
    pub(super) fn end_messages(&mut self, results: Vec<Result<usize, Failure>>) {
        let mut results = results.into_iter();
        self.sent.number += 1;
        for queued in self.queue.iter_mut().take_while(|it| it.has_run()) {
            for (message, receivers) in queued.messages.drain(..).zip(&mut results) {
                queued.plan.end_message(&message, receivers);
            }
        }
    }

    /// Replaces [`ErrorKind::NeedsUpgrade`] in the replies that are next in order.
    pub(super) fn explain_upgrade(&mut self, error: impl Fn() -> Error) {
        let next = self.queue.iter_mut().take_while(|it| it.has_run());
        for task in next.flat_map(|it| &mut it.plan.tasks) {
            if let Some(Err(failure)) = &mut task.result
                && failure.error.kind == ErrorKind::NeedsUpgrade
            {
                failure.error = error();
            }
        }
    }

    /// Appends the replies that are next in order.
    pub(super) fn take_replies(
        &mut self,
        out: &mut BytesMut,
        mut count: impl FnMut(&Plan, RequestResult),
    ) {
        while self.queue.front().is_some_and(Queued::is_done)
            && let Some(Queued { plan, bytes, .. }) = self.queue.pop_front()
        {
            self.bytes -= bytes;
            count(&plan, plan.finish(out));
        }
    }

    /// The commands for which to claim places now, if that can widen the next round.
    pub(super) fn candidates(&mut self) -> Option<Candidates> {
        let Order { setting, can_reserve, .. } = self.order;
        if self.queue.len() < 2 || !can_reserve || setting == PipelineOrder::Concurrent {
            return None;
        }
        self.reserved.select(
            &self.queue,
            self.width.min(self.width_max),
            setting == PipelineOrder::Runs,
        )
    }

    /// Takes the answers to the claims. Returns the end of the round, unless nothing was gained.
    pub(super) fn assign(
        &mut self,
        candidates: &Candidates,
        answers: &[Reservation],
    ) -> Option<usize> {
        let plain_end = self.plain_end();
        self.reserved.assign(candidates, answers, plain_end, &mut self.queue)
    }

    pub(super) fn has_spare_places(&self) -> bool {
        !self.reserved.spare.is_empty()
    }

    /// The places to release. They stay while there are messages to publish.
    pub(super) fn take_spare_places(&mut self) -> Vec<Place> {
        let must_wait = self.queue.iter().any(|it| it.has_places && !it.messages.is_empty());
        if must_wait { Vec::new() } else { std::mem::take(&mut self.reserved.spare) }
    }

    /// With `end`, the round has the commands before that index. Otherwise it has those that still have
    /// places, or those that the order allows.
    pub(super) fn next_round(&self, end: Option<usize>) -> Round {
        // Replies that wait for an earlier one must not pile up.
        let is_ahead =
            self.queue.iter().skip(1).map(|it| it.reply_bytes).sum::<usize>() > ROUND_BYTES;
        let width = if is_ahead && end.is_none() { 1 } else { self.width.min(self.width_max) };
        let (mut round, mut positions) = (Round::new(), BTreeMap::new());
        for (index, task) in self.runnable(end) {
            let has_place = self.queue[index.0].has_places;
            let at = match round.first() {
                Some(first) if first.key != task.key => {
                    *positions.entry(&task.key).or_insert(round.len())
                }
                Some(_) | None => 0,
            };
            let is_script = matches!(task.command.run, Run::Script);
            if at == width && has_place {
                // A place takes one request, which must have all tasks of its key.
                continue;
            }
            if at == width || is_script && at >= SCRIPTS_WIDTH_MAX && !has_place {
                break;
            } else if at == round.len() {
                let (key, command) = (task.key.clone(), task.command);
                let place =
                    key.as_ref().filter(|_| has_place).and_then(|it| self.reserved.place(it));
                let (tasks, size, orders_messages) = (SmallVec::new(), 0, false);
                round.push(Request { key, command, place, orders_messages, tasks, size });
            }
            if round[at].size < REQUEST_BYTES || has_place {
                round[at].tasks.push(index);
                round[at].size += task.size;
                round[at].orders_messages |= self.queue[index.0].plan.commits_messages();
            }
        }
        let is_alone = round.len() == 1;
        for request in round.iter_mut().filter(|it| it.orders_messages) {
            request.orders_messages = self.order.can_reserve
                && (request.place.is_some() || is_alone && self.is_first_to_publish(request));
        }
        round
    }

    /// Whether this node has no message to send before those of the request.
    fn is_first_to_publish(&self, request: &Request) -> bool {
        let mut earlier = self.queue.iter().take(request.tasks.last().map_or(0, |it| it.0));
        earlier.all(|it| it.is_done() || !it.plan.publishes && it.messages.is_empty())
    }

    /// The operation that runs a request of the current round.
    pub(super) fn operation(&self, request: &Request, limits: Limits) -> Operation {
        let tasks = || request.tasks.iter().map(|&(plan, task)| &self.queue[plan].plan.tasks[task]);
        if let (1, Some(Block::Commands { watched: None, commands, .. })) =
            (request.tasks.len(), tasks().next().map(|task| &task.block))
            && let [args] = &commands[..]
            && !request.orders_messages
        {
            if is(&args[0], "get") {
                return Operation::Get;
            } else if let Some((value, ttl_ms)) = as_blind_write(args, limits.value_bytes) {
                let set = Write::Set { kind: Value::PLAIN, value, ttl_ms, keep_ttl: false };
                return Operation::Write(set, None);
            }
        }
        let blocks = request.tasks.iter().map(|&(plan, task)| {
            let plan = &self.queue[plan].plan;
            let is_ordered = request.orders_messages && plan.commits_messages();
            (&plan.tasks[task].block, is_ordered.then(|| plan.publishes()))
        });
        let code = program::encode_ordered(limits, self.sent, blocks);
        Operation::Run(Program { code, writes: tasks().any(|task| task.writes) })
    }

    pub(super) fn end_round(&mut self, round: Round, returned: Vec<Returned>) {
        let size = |it: &Returned| match it {
            Returned::Output(bytes) | Returned::Value(Some(bytes)) => bytes.len(),
            Returned::Ordered(answer) => answer.value.len(),
            Returned::Failed(Failure { cause: Cause::Oversized(bytes), .. }) => *bytes,
            Returned::Stored | Returned::Value(None) | Returned::Failed(_) => 0,
        };
        let largest = returned.iter().map(size).max().unwrap_or(0);
        let widest = self.width.max(2 * round.len());
        self.width = (ROUND_BYTES / largest.max(1)).clamp(1, widest.min(WIDTH_MAX));
        let cut_off = |it: &Returned| match it {
            Returned::Failed(failure) if failure.cause == Cause::CutOff => Some(failure.clone()),
            _ => None,
        };
        let cut_off =
            returned.iter().map(cut_off).collect::<Option<Vec<_>>>().and_then(|mut it| it.pop());
        let mut ordered = Vec::new();
        for (request, mut returned) in round.iter().zip(returned) {
            let has_failed = matches!(returned, Returned::Failed(_));
            if let Returned::Ordered(answer) = &mut returned {
                let receivers = answer.extras.take().map(|it| it.receivers).unwrap_or_default();
                ordered.push((request, answer.version, receivers));
            }
            self.end_request(request, returned);
            self.reserved.on_result(request, has_failed, &self.queue);
        }
        self.reserved.repeat_lost(&mut self.queue);
        for queued in self.queue.iter_mut().filter(|it| !it.has_run()) {
            // Each further round would wait for the whole timeout too.
            let failure =
                cut_off.clone().or_else(|| (queued.reply_bytes > REPLY_BYTES_MAX).then(too_large));
            let tasks = &mut queued.plan.tasks[queued.finished..];
            if let Some(failure) = failure {
                tasks
                    .iter_mut()
                    .for_each(|task| _ = task.result.get_or_insert(Err(failure.clone())));
            }
            queued.finished += tasks.iter().take_while(|task| task.result.is_some()).count();
            if queued.has_run() {
                queued.messages = queued.plan.messages();
            }
        }
        for (request, version, receivers) in ordered {
            self.end_ordered(request, version, receivers);
        }
        self.reserved.end_round(&self.queue);
        if self.queue.iter().all(Queued::has_run) {
            self.order.end_run();
        }
    }

    /// Ends the messages that the proposer has published, or marks those that this node will publish.
    fn end_ordered(&mut self, request: &Request, version: u64, receivers: Vec<usize>) {
        let commit = request.key.as_ref().map(|key| Position::of_commit(key.stored(), version));
        self.sent.number += 1;
        let mut receivers = receivers.into_iter();
        for &(at, _) in &request.tasks {
            let Queued { plan, messages, .. } = &mut self.queue[at];
            if request.place.is_some() {
                messages
                    .iter_mut()
                    .for_each(|it| it.message.committed = commit.unwrap_or_default());
            } else if plan.commits_messages() {
                for message in messages.drain(..) {
                    plan.end_message(&message, receivers.next().ok_or_else(unconfirmed));
                }
            }
        }
    }

    /// The tasks that get no result here run again in the next round.
    fn end_request(&mut self, request: &Request, returned: Returned) {
        let all = match returned {
            Returned::Stored => return self.end_plain(request, &OK),
            Returned::Value(value) => {
                return self.end_plain(request, &value.map_or(Reply::Null, Reply::Bulk));
            }
            // Within a transaction, this is the reply of the command, and not that of EXEC.
            Returned::Failed(Failure { error, cause: Cause::WrongType }) => {
                return self.end_plain(request, &Reply::Error(error));
            }
            Returned::Failed(Failure { cause: Cause::Oversized(_), .. }) => return,
            Returned::Output(output) => program::decode_output(output).ok_or_else(unreadable),
            Returned::Ordered(answer) => {
                program::decode_output(answer.value).ok_or_else(unreadable)
            }
            Returned::Failed(failure) => Err(failure),
        };
        match all {
            Ok(all) => {
                for (&(plan, task), result) in request.tasks.iter().zip(all) {
                    let (queued, replies) =
                        (&mut self.queue[plan], result.iter().flatten().flatten());
                    queued.reply_bytes += replies.map(Bytes::len).sum::<usize>();
                    // Each such script occupies a script thread for all its time.
                    if program::has_timed_out(&result) {
                        self.width = 1;
                    }
                    queued.plan.tasks[task].result = Some(result.map_err(Failure::from));
                }
            }
            Err(failure) => {
                // A full disk has refused the whole request, but still serves reads and deletes.
                let needs_space =
                    |&(plan, task): &(usize, usize)| self.queue[plan].plan.tasks[task].needs_space;
                let spares =
                    failure.cause == Cause::DiskFull && request.tasks.iter().any(needs_space);
                for &(plan, task) in &request.tasks {
                    let task = &mut self.queue[plan].plan.tasks[task];
                    task.result = (task.needs_space || !spares).then(|| Err(failure.clone()));
                }
            }
        }
    }

    /// Ends a request whose only command has run as a plain operation.
    fn end_plain(&mut self, request: &Request, reply: &Reply) {
        let (queued, task) = (&mut self.queue[request.tasks[0].0], request.tasks[0].1);
        let reply = reply.encoded(queued.plan.protocol);
        queued.reply_bytes += reply.len();
        queued.plan.tasks[task].result = Some(Ok(Some(vec![reply])));
    }

    /// The end of a round without places.
    fn plain_end(&self) -> usize {
        let open = self.queue.iter().enumerate().filter(|(_, it)| !it.is_done());
        self.order.round_end(open.map(|(at, it)| (at, &it.plan, it.position)))
    }

    /// The tasks of the next round, with the indexes of their plans and their own.
    fn runnable(&self, end: Option<usize>) -> impl Iterator<Item = ((usize, usize), &Task)> {
        let end =
            end.or_else(|| self.reserved.end(&self.queue)).unwrap_or_else(|| self.plain_end());
        let all = self.queue.iter().take(end).enumerate().flat_map(|(plan, queued)| {
            let tasks = queued.plan.tasks.iter().enumerate().skip(queued.finished);
            tasks.map(move |(at, task)| ((plan, at), task))
        });
        all.filter(|(_, task)| task.result.is_none())
    }
}

pub(super) fn too_large() -> Failure {
    Error::refusal(format!(
        "the reply would exceed {REPLY_BYTES_MAX} bytes; ask for less at a time"
    ))
    .into()
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
