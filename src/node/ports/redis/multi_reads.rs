//! Runs an MGET, EXISTS or TOUCH over several hash slots, so that its reply shows all keys at one instant.
//!
//! [`MultiRead`] makes the decisions, and explains why they are correct. This file carries them out. Each key is one
//! task of the command, and one *entry* of the read. A *pass* takes these steps:
//!
//! 1. Claim a *place* in each key's queue, which holds back the key's writes.
//! 2. Read the *pivot*, if there is one: the keys of one slot that keep changing, in a single request.
//! 3. Read the other keys, which fills their places.
//! 4. Finish if every value is proven to be that of the instant. Otherwise pause and repeat, or give up.
//!
//! Such commands that follow directly in the pipeline join the read, but only the first one is *required*.
//! The others share its instant if that takes no further pass, and otherwise run next.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_protocol::model::register::multi_read::{Action, MultiRead, Outcome, Read, Sighting};
use coterie_protocol::model::register::{
    Answer, Claim, Program, RegisterKey, Request, Reservation,
};
use coterie_redis::program::Block;
use coterie_redis::{Error, ErrorKind, Protocol, program};
use futures_util::future::join_all;
use tokio::sync::SemaphorePermit;

use super::node::{Cause, Failure, Node, unreadable};
use super::pipeline::{Pipeline, too_large};
use super::queue::{Queue, TaskId};
use super::target::Target;
use super::width::{WIDTH_MAX, Width};
use crate::ports::admission::memory::tab;
use crate::ports::admission::usage::Usage;
use crate::ports::node::NodeApi;

const KEPT_CHANGING: Error = Error::of(
    ErrorKind::Unavailable,
    "the keys kept changing, so they could not be read at one instant; try again, give them one hash \
     tag, or set redis.allow_non_atomic = true on the server to read them key by key",
);

struct Reader<'a, B> {
    node: &'a Node<B>,
    client: &'a Arc<Usage>,
    queue: &'a mut Queue,
    width: &'a mut Width,
    /// The task of each entry.
    tasks: Vec<TaskId>,
    read: MultiRead,
    began: Instant,
}

/// Completes or fails the first unfinished command of the pipeline. It may also complete those that follow.
pub(super) async fn run<B: NodeApi>(node: &Node<B>, client: &Arc<Usage>, pipeline: &mut Pipeline) {
    let (queue, width) = pipeline.lend();
    let tasks = select_tasks(queue, width.get());
    let keys = tasks.iter().map(|id| key_of(*id, queue).clone()).collect();
    let required = queue[tasks[0].command].plan.tasks.len();
    let read = MultiRead::new(keys, required);
    let mut reader = Reader { node, client, queue, width, tasks, read, began: Instant::now() };
    let result = loop {
        if let Some(result) = reader.run_pass().await.transpose() {
            break result;
        }
    };
    reader.finish(&result);
    pipeline.end_multi_read(result.err().filter(|it| it.cause == Cause::CutOff).as_ref());
}

impl<'a, B: NodeApi> Reader<'a, B> {
    /// Returns how many entries, from the first on, show one instant. `None` if another pass is needed.
    async fn run_pass(&mut self) -> Result<Option<usize>, Failure> {
        // The entire pass is admitted before it claims places, because waiting with places would block writers.
        // Each read below gets an empty permit, so that it does not wait for admission again.
        let node = self.node;
        let requests = self.tasks.len().min(WIDTH_MAX).min(node.in_flight_max);
        let overloaded = || Failure::unchanged(Cause::Overloaded, "the node is overloaded");
        let mut admission = node.enter(requests).await.ok_or_else(overloaded)?;
        loop {
            let action = self.read.next(self.width.get(), self.began.elapsed() >= node.timeout);
            // A place that will not be filled would block its key's writers during the action.
            node.backend.release(self.read.take_spare_places());
            match action {
                Action::Claim(claims) => self.claim_places(claims).await,
                Action::Pivot(entries) => self.read_pivot(&entries, admission.split(0)).await?,
                Action::Read(reads) => self.read_keys(&reads, admission.split(0)).await?,
                Action::Pause(pause_max) => {
                    drop(admission);
                    if !pause_max.is_zero() {
                        tokio::time::sleep(pause_max.mul_f64(rand::random())).await;
                    }
                    return Ok(None);
                }
                Action::Done(count) => return Ok(Some(count)),
                Action::GiveUp => return Err(KEPT_CHANGING.because(Reason::NonAtomic).into()),
            }
        }
    }

    async fn claim_places(&mut self, claims: Vec<(usize, Claim)>) {
        let (entries, claims): (Vec<_>, Vec<_>) = claims.into_iter().unzip();
        let mut calls = Vec::new();
        for chunk in claims.chunks(WIDTH_MAX) {
            calls.push(self.node.backend.reserve(chunk));
        }
        let answers = join_all(calls).await.concat();
        if answers.contains(&Reservation::Busy) {
            // A local proposer answers without a wait. The request that holds the place may be a task of this
            // thread, and must get to run before the claim is repeated.
            tokio::task::yield_now().await;
        }
        entries.into_iter().zip(answers).for_each(|(at, answer)| self.read.on_claim(at, answer));
    }

    /// Sends one request for each key, and reports the outcomes to the state machine.
    async fn read_keys(
        &mut self,
        reads: &[Read],
        admission: Option<SemaphorePermit<'a>>,
    ) -> Result<(), Failure> {
        let mut requests = Vec::with_capacity(reads.len());
        for read in reads {
            let id = self.tasks[read.entry];
            if read.fetches {
                self.set_replies(id, None);
            }
            let task = id.of(self.queue);
            let request = if read.fetches {
                self.read_request(&task.target, &task.block)
            } else {
                // An earlier pass has fetched the value. EXISTS returns the version without moving it again.
                let exists = vec![Bytes::from("exists"), key_of(id, self.queue).name()];
                self.read_request(&task.target, &block(Protocol::Resp2, vec![exists]))
            };
            requests.push((Request { place: read.place.map(Box::new), ..request }, task.command));
        }
        let results = self.node.run_all(requests, admission, self.client).await;
        self.width.on_round(reads.len(), results.iter().map(moved_bytes).max().unwrap_or(0));
        let mut first_failure = None;
        for (read, result) in reads.iter().zip(results) {
            let is_required = self.tasks[read.entry].command == self.tasks[0].command;
            let outcome = match result.and_then(|answer| self.take_answer(read, answer)) {
                Ok(outcome) => outcome,
                Err(Failure { cause: Cause::Oversized(_), .. }) => Outcome::Postponed,
                Err(failure) => {
                    // A lost place only costs another pass, and a later command runs again by itself.
                    if is_required && failure.cause != Cause::PlaceLost {
                        first_failure.get_or_insert(failure);
                    }
                    Outcome::Lost
                }
            };
            self.read.on_read(read.entry, outcome);
        }
        first_failure.map_or_else(|| self.charge_replies(), Err)
    }

    fn take_answer(&mut self, read: &Read, answer: Answer) -> Result<Outcome, Failure> {
        let (version, size) = (answer.version, answer.value.len());
        let replies = replies_of(answer)?;
        let exists = replies.first().is_some_and(|reply| key_exists(reply));
        if read.fetches {
            self.set_replies(self.tasks[read.entry], Some(replies));
        }
        Ok(Outcome::Found(Sighting { version, exists }, read.fetches.then_some(size)))
    }

    /// Reads keys of one slot in a single request, which is atomic. Its moment is the instant of the pass.
    async fn read_pivot(
        &mut self,
        entries: &[usize],
        admission: Option<SemaphorePermit<'a>>,
    ) -> Result<(), Failure> {
        let ids: Vec<TaskId> = entries.iter().map(|&at| self.tasks[at]).collect();
        let (mut keys, mut commands) = (Vec::new(), Vec::new());
        for &id in &ids {
            self.set_replies(id, None);
            keys.push(key_of(id, self.queue).clone());
            if let Block::Commands { commands: own, .. } = &id.of(self.queue).block {
                commands.extend_from_slice(own);
            }
        }
        let target = if keys.len() == 1 { Target::Key(keys.remove(0)) } else { Target::Slot(keys) };
        let plan = &self.queue[ids[0].command].plan;
        let request = self.read_request(&target, &block(plan.protocol, commands));
        let requests = vec![(request, plan.tasks[0].command)];
        let result = self.node.run_all(requests, admission, self.client).await.pop();
        // The error is ignored, because the pivot may just be too large for one request. Its keys are then
        // read one by one, where any other error recurs.
        let replies = result.and_then(|result| result.and_then(replies_of).ok());
        self.read.on_pivot(replies.is_some());
        if let Some(mut replies) = replies.map(Vec::into_iter) {
            for id in ids {
                let own = replies.by_ref().take(id.of(self.queue).block.commands()).collect();
                self.set_replies(id, Some(own));
            }
        }
        self.charge_replies()
    }

    fn read_request(&self, target: &Target, block: &Block) -> Request {
        let code = program::encode_plain(self.node.limits, std::slice::from_ref(block));
        target.request(Program { code, writes: false })
    }

    /// Replaces the replies of a task. `None` makes the task unfinished again.
    fn set_replies(&mut self, id: TaskId, replies: Option<Vec<Bytes>>) {
        let size = |replies: &[Bytes]| replies.iter().map(Bytes::len).sum::<usize>();
        let queued = &mut self.queue[id.command];
        let result = &mut queued.plan.tasks[id.task].result;
        if let Some(Ok(Some(old))) = result {
            queued.reply_bytes -= size(old);
        }
        queued.reply_bytes += replies.as_deref().map_or(0, size);
        *result = replies.map(|replies| Ok(Some(replies)));
    }

    /// Charges the request pool for the replies that are still held, and no longer for those that were replaced.
    /// Fails if the reply of the required command is too large.
    fn charge_replies(&self) -> Result<(), Failure> {
        let (first, last) = (self.tasks[0].command, self.tasks[self.tasks.len() - 1].command);
        tab::set_results(self.queue.range(first..=last).map(|it| it.reply_bytes).sum());
        let bytes_max = self.node.reply_bytes_max;
        if self.queue[first].reply_bytes > bytes_max { Err(too_large(bytes_max)) } else { Ok(()) }
    }

    /// Releases the remaining places, and discards the replies that are not proven.
    fn finish(mut self, result: &Result<usize, Failure>) {
        self.node.backend.release(self.read.abandon());
        let tasks = std::mem::take(&mut self.tasks);
        let proven = result.as_ref().map_or(0, |count| *count);
        if let Some(first_unproven) = tasks.get(proven) {
            // A command with one unproven key loses all its replies, or it could mix two instants.
            let discarded = tasks.iter().filter(|id| id.command >= first_unproven.command);
            discarded.for_each(|id| self.set_replies(*id, None));
        }
        if let Err(failure) = result {
            self.queue[tasks[0].command].fail(failure);
        }
    }
}

/// The tasks of the first unfinished command, and of the multi-reads after it that fit in one round.
fn select_tasks(queue: &Queue, width: usize) -> Vec<TaskId> {
    let mut tasks = Vec::new();
    for (command, queued) in queue.iter().enumerate().filter(|(_, it)| !it.is_done()) {
        let count = queued.plan.tasks.len();
        if !queued.plan.is_multi_read() || (!tasks.is_empty() && tasks.len() + count > width) {
            break;
        }
        tasks.extend((0..count).map(|task| TaskId { command, task }));
    }
    tasks
}

fn key_of(id: TaskId, queue: &Queue) -> &RegisterKey {
    id.of(queue).target.only_key().expect("a multi-read has a task for each key")
}

fn block(protocol: Protocol, commands: Vec<Vec<Bytes>>) -> Block {
    Block::Commands { protocol, watched: Vec::new(), commands, channels: None }
}

/// The replies of a program with one block.
fn replies_of(answer: Answer) -> Result<Vec<Bytes>, Failure> {
    let result = program::decode_output(answer.value).and_then(|mut results| results.pop());
    result.ok_or_else(unreadable)??.ok_or_else(unreadable)
}

/// Whether the reply of an MGET or EXISTS of one key differs from that for an absent key.
fn key_exists(reply: &[u8]) -> bool {
    !matches!(reply, b":0\r\n" | b"*1\r\n$-1\r\n" | b"*1\r\n_\r\n")
}

/// The bytes that a request has moved, or would have moved if it had not been refused as oversized.
fn moved_bytes(result: &Result<Answer, Failure>) -> usize {
    match result {
        Ok(answer) => answer.value.len(),
        Err(Failure { cause: Cause::Oversized(bytes), .. }) => *bytes,
        Err(_) => 0,
    }
}
