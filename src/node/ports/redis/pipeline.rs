//! Runs the commands of a connection in *rounds*, and keeps their replies in order. It does no I/O.
//!
//! A round has one request for each of a few keys, with that key's tasks in order. [`Reserved`] selects
//! its commands, or else [`Order`] does. A multi-read runs between rounds, after all earlier commands.

use bytes::{Bytes, BytesMut};
use coterie_base::metrics::RequestResult;
use coterie_protocol::broadcast::publish::Message;
use coterie_protocol::model::register::window::Candidates;
use coterie_protocol::model::register::{Operation, Place, Program, Reservation};
use coterie_redis::program::Limits;
use coterie_redis::{Error, ErrorKind, OK, Reply, program};

use super::messages::{self, Commit, MessageOrder};
use super::node::{Cause, Failure, unreadable};
use super::order::Order;
use super::plan::Plan;
use super::queue::{Queue, Queued, TaskId};
use super::request::{Request, Returned, Round, RoundBuilder};
use super::reserved::Reserved;
use super::width::{ROUND_BYTES, Width};
use crate::config::PipelineOrder;

/// Further commands stay in the socket while so many, or so many bytes of them, wait.
const DEPTH_MAX: usize = 1024;
const WAITING_BYTES_MAX: usize = 4 << 20;
/// What a reply has besides its parts, as a rule.
const HEADER_BYTES: usize = 32;
/// An idle connection keeps room for no more commands.
const KEPT_COMMANDS_MAX: usize = 16;

pub(super) struct Pipeline {
    queue: Queue,
    /// The size of the plans in the queue.
    bytes: usize,
    /// The size of the replies that they have gathered.
    reply_bytes: usize,
    /// The limit of one reply.
    reply_bytes_max: usize,
    width: Width,
    order: Order,
    reserved: Reserved,
    messages: MessageOrder,
}

impl Pipeline {
    /// A round has at most `width_max` requests.
    pub(super) fn new(width_max: usize, reply_bytes_max: usize, order: PipelineOrder) -> Self {
        Self {
            queue: Queue::new(),
            bytes: 0,
            reply_bytes: 0,
            reply_bytes_max,
            width: Width::new(width_max),
            order: Order::new(order),
            reserved: Reserved::default(),
            messages: MessageOrder::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.len() < DEPTH_MAX && self.bytes < WAITING_BYTES_MAX
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes + self.reply_bytes
    }

    /// Frees the room of a long pipeline that has ended.
    pub(super) fn shrink(&mut self) {
        if self.queue.is_empty() && self.queue.capacity() > KEPT_COMMANDS_MAX {
            self.queue = Queue::new();
        }
    }

    pub(super) fn push(&mut self, plan: Plan) {
        let position = self.order.place(&plan);
        let queued = Queued::new(plan, position);
        self.bytes += queued.bytes;
        self.queue.push_back(queued);
    }

    /// The messages to publish before the next round.
    pub(super) fn due_messages(&self) -> Vec<Message> {
        self.messages.due(&self.queue)
    }

    /// Takes the number of receivers of each due message.
    pub(super) fn end_messages(&mut self, results: Vec<Result<usize, Failure>>) {
        self.messages.end_due(&mut self.queue, results);
    }

    /// Appends the replies that are next in order.
    pub(super) fn take_replies(
        &mut self,
        out: &mut BytesMut,
        mut count: impl FnMut(&Plan, RequestResult),
    ) {
        while self.queue.front().is_some_and(Queued::is_done)
            && let Some(Queued { plan, bytes, reply_bytes, .. }) = self.queue.pop_front()
        {
            self.bytes -= bytes;
            self.reply_bytes -= reply_bytes;
            out.reserve(reply_bytes + HEADER_BYTES);
            count(&plan, plan.finish(out));
        }
    }

    pub(super) fn starts_with_multi_read(&self) -> bool {
        self.queue.iter().find(|it| !it.is_done()).is_some_and(|it| it.plan.is_multi_read())
    }

    /// Lends the queue to a multi-read. [`Self::end_multi_read`] must follow.
    pub(super) fn lend(&mut self) -> (&mut Queue, &mut Width) {
        (&mut self.queue, &mut self.width)
    }

    /// `cut_off` is the failure that all further commands would have.
    pub(super) fn end_multi_read(&mut self, cut_off: Option<&Failure>) {
        self.advance(cut_off);
        self.end_run_if_idle();
    }

    /// The commands for which to claim places now, if that can widen the next round.
    pub(super) fn candidates(&mut self) -> Option<Candidates> {
        let setting = self.order.setting;
        if self.queue.len() < 2 || setting == PipelineOrder::Concurrent {
            return None;
        }
        self.reserved.select(&self.queue, self.width.get(), setting == PipelineOrder::Runs)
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
        self.reserved.has_spare_places()
    }

    /// The places to release. They stay while there are messages to publish.
    pub(super) fn take_spare_places(&mut self) -> Vec<Place> {
        let must_wait = self.queue.iter().any(Queued::publishes_in_places);
        if must_wait { Vec::new() } else { self.reserved.take_spare_places() }
    }

    /// With `assigned_end`, the round has the commands before that index. Otherwise it has those that
    /// still have places, or those that the order allows.
    pub(super) fn next_round(&self, assigned_end: Option<usize>) -> Round {
        // Replies that wait for an earlier one must not pile up.
        let waiting_bytes: usize = self.queue.iter().skip(1).map(|it| it.reply_bytes).sum();
        // A round with new places is not narrowed, because they block their keys until they are filled.
        let is_ahead = waiting_bytes > ROUND_BYTES && assigned_end.is_none();
        let mut builder = RoundBuilder::new(if is_ahead { 1 } else { self.width.get() });
        let end = assigned_end.or_else(|| self.reserved.end(&self.queue));
        let commands = self.queue.iter().enumerate().take(end.unwrap_or_else(|| self.plain_end()));
        'commands: for (command, queued) in commands {
            for (index, task) in queued.open_tasks() {
                let key = task.target.only_key().filter(|_| queued.is_reserved());
                let place = key.and_then(|key| self.reserved.place(key));
                if !builder.add(TaskId { command, task: index }, task, place) {
                    break 'commands;
                }
            }
        }
        let mut round = builder.finish();
        let is_alone = round.len() == 1;
        for request in &mut round {
            request.publisher =
                messages::choose_publisher(request, is_alone, &self.queue, &self.order);
        }
        round
    }

    /// The operation that runs a request of the current round.
    pub(super) fn operation(&self, request: &Request, limits: Limits) -> Operation {
        request.plain_operation(&self.queue, limits.value_bytes).unwrap_or_else(|| {
            let blocks = request.tasks.iter().map(|id| {
                let plan = &self.queue[id.command].plan;
                (&plan.tasks[id.task].block, messages::instructions(plan, request.publisher))
            });
            let code = program::encode(limits, self.messages.sent(), blocks);
            let writes = request.tasks.iter().any(|id| id.of(&self.queue).writes);
            Operation::Run(Program { code, writes })
        })
    }

    pub(super) fn end_round(&mut self, round: Round, returned: Vec<Returned>) {
        self.width.on_round(round.len(), returned.iter().map(Returned::size).max().unwrap_or(0));
        let cut_off = cut_off(&returned);
        let mut commits = Vec::new();
        for (request, mut returned) in round.iter().zip(returned) {
            let has_failed = returned.failure().is_some();
            if let Returned::Ordered(answer) = &mut returned {
                let receivers = answer.extras.take().map_or_default(|it| it.receivers);
                commits.push((request, Commit { version: answer.version, receivers }));
            }
            self.end_request(request, returned);
            self.reserved.on_result(request, has_failed, &self.queue);
        }
        // The order matters. Results that must be repeated are discarded before `advance` can finish their commands.
        // `advance` collects each finished command's messages, which `on_commit` then ends or marks. Only after that is
        // it known which places no task needs.
        self.reserved.repeat_lost(&mut self.queue);
        self.advance(cut_off.as_ref());
        for (request, commit) in commits {
            self.messages.on_commit(&mut self.queue, request, commit);
        }
        self.reserved.end_round(&self.queue);
        self.end_run_if_idle();
    }

    fn advance(&mut self, cut_off: Option<&Failure>) {
        for queued in self.queue.iter_mut().filter(|it| !it.has_run()) {
            if let Some(failure) = cut_off {
                // Each further round would wait for the whole timeout too.
                queued.fail(failure);
            } else if queued.reply_bytes > self.reply_bytes_max {
                queued.fail(&too_large(self.reply_bytes_max));
            }
            queued.advance();
        }
        self.reply_bytes = self.queue.iter().map(|it| it.reply_bytes).sum();
    }

    fn end_run_if_idle(&mut self) {
        if self.queue.iter().all(Queued::has_run) {
            self.order.end_run();
        }
    }

    /// The tasks that get no result here run again in the next round.
    fn end_request(&mut self, request: &Request, returned: Returned) {
        match returned {
            Returned::Stored => self.end_plain(request, &OK),
            Returned::Value(value) => {
                self.end_plain(request, &value.map_or(Reply::Null, Reply::Bulk));
            }
            Returned::Output(output) => self.end_program(request, output),
            Returned::Ordered(answer) => self.end_program(request, answer.value),
            // Within a transaction, this is the reply of the command, and not that of EXEC.
            Returned::Failed(Failure { error, cause: Cause::WrongType }) => {
                self.end_plain(request, &Reply::Error(error));
            }
            // The request has not started. It is sent again, and its size narrows the next round.
            Returned::Failed(Failure { cause: Cause::Oversized(_), .. }) => {}
            Returned::Failed(failure) if failure.cause == Cause::TooLarge => {
                self.split(request, &failure);
            }
            Returned::Failed(failure) => self.fail(request, &failure),
        }
    }

    /// Ends a request whose only command has run as a plain operation.
    fn end_plain(&mut self, request: &Request, reply: &Reply) {
        let id = request.tasks[0];
        let queued = &mut self.queue[id.command];
        let reply = reply.encoded(queued.plan.protocol);
        queued.reply_bytes += reply.len();
        queued.plan.tasks[id.task].result = Some(Ok(Some(vec![reply])));
    }

    fn end_program(&mut self, request: &Request, output: Bytes) {
        let Some(results) = program::decode_output(output) else {
            return self.fail(request, &unreadable());
        };
        let count = results.len();
        for (index, (id, result)) in request.tasks.iter().zip(results).enumerate() {
            // `NeedsOrder` means that a script has published out of order, and was undone. No later task has run.
            if result.as_ref().is_err_and(|error| error.kind == ErrorKind::NeedsOrder) {
                return self.take_out_of_runs(id.command);
            } else if result.as_ref().is_err_and(|error| error.kind == ErrorKind::Stopped) {
                self.width.on_stopped_script();
            }
            let queued = &mut self.queue[id.command];
            // The replies of one request have a lower limit than those of a command. Such a refusal ends
            // its program, and a read must not be repeated after a later command.
            let is_last_read = index + 1 == count && !queued.plan.tasks[id.task].writes;
            if result.is_err() && is_last_read && queued.plan.may_split {
                return queued.plan.split();
            }
            queued.reply_bytes += result.iter().flatten().flatten().map(Bytes::len).sum::<usize>();
            queued.plan.tasks[id.task].result = Some(result.map_err(Failure::from));
        }
    }

    fn fail(&mut self, request: &Request, failure: &Failure) {
        // A full disk has refused the whole request, but still serves reads and deletes.
        // Those get no result, and run again. If no task needs space, all fail, or the request would repeat forever.
        let spares = failure.cause == Cause::DiskFull
            && request.tasks.iter().any(|id| id.of(&self.queue).needs_space);
        for id in &request.tasks {
            let task = &mut self.queue[id.command].plan.tasks[id.task];
            task.result = (task.needs_space || !spares).then(|| Err(failure.clone()));
        }
    }

    /// A transaction has exceeded its limit. Its commands run key by key if they may.
    fn split(&mut self, request: &Request, failure: &Failure) {
        let [id] = request.tasks[..] else {
            // Any of the tasks may be the cause.
            for id in &request.tasks {
                self.queue[id.command].plan.tasks[id.task].runs_alone = true;
            }
            return;
        };
        let plan = &mut self.queue[id.command].plan;
        if plan.may_split {
            plan.split();
        } else {
            plan.tasks[id.task].result = Some(Err(failure.clone()));
        }
    }

    /// The script of this command has turned out to publish, so its calls must leave their *runs*, the series of
    /// commands that `Order` lets overtake each other.
    fn take_out_of_runs(&mut self, command: usize) {
        if self.order.note_publisher(&self.queue[command].plan) {
            self.order.end_run();
            for queued in self.queue.iter_mut().filter(|it| !it.is_done()) {
                queued.position = self.order.place(&queued.plan);
            }
        }
    }

    /// The end of a round without places.
    fn plain_end(&self) -> usize {
        let is_barrier = |it: &Queued| it.plan.is_multi_read() && !it.is_done();
        let barrier = self.queue.iter().position(is_barrier).unwrap_or(usize::MAX);
        let open = self.queue.iter().enumerate().take(barrier).filter(|(_, it)| !it.is_done());
        self.order.round_end(open.map(|(at, it)| (at, &it.plan, it.position))).min(barrier)
    }
}

pub(super) fn too_large(bytes_max: usize) -> Failure {
    Error::refusal(format!("the reply would exceed {bytes_max} bytes; ask for less at a time"))
        .into()
}

/// The failure of a round whose requests have all found this node cut off.
fn cut_off(returned: &[Returned]) -> Option<Failure> {
    let is_cut_off = |it: &Returned| it.failure().is_some_and(|it| it.cause == Cause::CutOff);
    returned.last().filter(|_| returned.iter().all(is_cut_off))?.failure().cloned()
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
