//! Runs an MGET, EXISTS or TOUCH that is no transaction, so that it still shows one instant.
//!
//! [`MultiRead`] decides what to send, and each task is one of its entries. The same commands right behind
//! it in the pipeline share its instant if that takes no further pass. Otherwise they run next.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::SemaphorePermit;

use super::node::{Cause, Failure, Node, unreadable};
use super::pipeline::{Pipeline, too_large};
use super::queue::{Queue, TaskId};
use super::target::Target;
use super::width::{WIDTH_MAX, Width};
use crate::base::metrics::Reason;
use crate::ports::admission::memory::tab;
use crate::ports::admission::usage::Usage;
use crate::ports::node::NodeApi;
use crate::ports::redis::program::{self, Block};
use crate::ports::redis::reply::{Error, ErrorKind, Protocol};
use crate::protocol::model::register::multi_read::{Action, MultiRead, Outcome, Read, Sighting};
use crate::protocol::model::register::{Answer, Claim, Program, RegisterKey, Request, Reservation};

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

/// Ends the first unfinished command of the pipeline, and perhaps further ones.
pub(super) async fn run<B: NodeApi>(node: &Node<B>, client: &Arc<Usage>, pipeline: &mut Pipeline) {
    let (queue, width) = pipeline.lend();
    let tasks = select(queue, width.get());
    let keys = tasks.iter().map(|id| key_of(*id, queue).clone()).collect();
    let required = queue[tasks[0].command].plan.tasks.len();
    let read = MultiRead::new(keys, required);
    let mut reader = Reader { node, client, queue, width, tasks, read, began: Instant::now() };
    let result = loop {
        if let Some(result) = reader.pass().await.transpose() {
            break result;
        }
    };
    reader.finish(&result);
    pipeline.end_multi_read(result.err().filter(|it| it.cause == Cause::CutOff).as_ref());
}

impl<'a, B: NodeApi> Reader<'a, B> {
    /// Returns how many entries show one instant, or `None` if another pass is due.
    async fn pass(&mut self) -> Result<Option<usize>, Failure> {
        // Waiting for admission later would keep the places empty.
        let node = self.node;
        let requests = self.tasks.len().min(WIDTH_MAX).min(node.in_flight_max);
        let overloaded = || Failure::unchanged(Cause::Overloaded, "the node is overloaded");
        let mut admission = node.enter(requests).await.ok_or_else(overloaded)?;
        loop {
            let action = self.read.next(self.width.get(), self.began.elapsed() >= node.timeout);
            node.backend.release(self.read.take_spare_places());
            match action {
                Action::Claim(claims) => self.claim(claims).await,
                Action::Pivot(entries) => self.read_pivot(&entries, admission.split(0)).await?,
                Action::Read(reads) => self.read_all(&reads, admission.split(0)).await?,
                Action::Pause(most) => {
                    drop(admission);
                    if !most.is_zero() {
                        tokio::time::sleep(most.mul_f64(rand::random())).await;
                    }
                    return Ok(None);
                }
                Action::Done(count) => return Ok(Some(count)),
                Action::GiveUp => return Err(KEPT_CHANGING.because(Reason::NonAtomic).into()),
            }
        }
    }

    async fn claim(&mut self, claims: Vec<(usize, Claim)>) {
        let (entries, claims): (Vec<_>, Vec<_>) = claims.into_iter().unzip();
        let mut calls = Vec::new();
        for claims in claims.chunks(WIDTH_MAX) {
            calls.push(self.node.backend.reserve(claims));
        }
        let answers = join_all(calls).await.concat();
        if answers.contains(&Reservation::Busy) {
            // A local proposer answers at once, and the reader in the way may be a task of this thread.
            tokio::task::yield_now().await;
        }
        entries.into_iter().zip(answers).for_each(|(at, answer)| self.read.on_claim(at, answer));
    }

    async fn read_all(
        &mut self,
        reads: &[Read],
        admission: Option<SemaphorePermit<'a>>,
    ) -> Result<(), Failure> {
        let mut requests = Vec::with_capacity(reads.len());
        for read in reads {
            let id = self.tasks[read.entry];
            if read.fetches {
                self.keep(id, None);
            }
            let task = id.of(self.queue);
            let request = if read.fetches {
                self.request(&task.target, &task.block)
            } else {
                let exists = vec![Bytes::from("exists"), key_of(id, self.queue).name()];
                self.request(&task.target, &block(Protocol::Resp2, vec![exists]))
            };
            requests.push((Request { place: read.place.map(Box::new), ..request }, task.command));
        }
        let results = self.node.run_all(requests, admission, self.client).await;
        self.width.on_round(reads.len(), results.iter().map(moved_bytes).max().unwrap_or(0));
        let mut failure = None;
        for (read, result) in reads.iter().zip(results) {
            let is_required = self.tasks[read.entry].command == self.tasks[0].command;
            let outcome = match result.and_then(|answer| self.take_answer(read, answer)) {
                Ok(outcome) => outcome,
                Err(Failure { cause: Cause::Oversized(_), .. }) => Outcome::Postponed,
                Err(it) => {
                    if is_required && it.cause != Cause::PlaceLost {
                        failure.get_or_insert(it);
                    }
                    Outcome::Lost
                }
            };
            self.read.on_read(read.entry, outcome);
        }
        failure.map_or_else(|| self.check_size(), Err)
    }

    fn take_answer(&mut self, read: &Read, answer: Answer) -> Result<Outcome, Failure> {
        let (version, size) = (answer.version, answer.value.len());
        let replies = replies_of(answer)?;
        let exists = replies.first().is_some_and(|reply| shows_key(reply));
        if read.fetches {
            self.keep(self.tasks[read.entry], Some(replies));
        }
        Ok(Outcome::Found(Sighting { version, exists }, read.fetches.then_some(size)))
    }

    /// Runs the commands of these entries as one block.
    async fn read_pivot(
        &mut self,
        entries: &[usize],
        admission: Option<SemaphorePermit<'a>>,
    ) -> Result<(), Failure> {
        let ids: Vec<TaskId> = entries.iter().map(|&at| self.tasks[at]).collect();
        let (mut keys, mut commands) = (Vec::new(), Vec::new());
        for &id in &ids {
            self.keep(id, None);
            keys.push(key_of(id, self.queue).clone());
            if let Block::Commands { commands: own, .. } = &id.of(self.queue).block {
                commands.extend_from_slice(own);
            }
        }
        let target = if keys.len() == 1 { Target::Key(keys.remove(0)) } else { Target::Slot(keys) };
        let plan = &self.queue[ids[0].command].plan;
        let request = self.request(&target, &block(plan.protocol, commands));
        let requests = vec![(request, plan.tasks[0].command)];
        let result = self.node.run_all(requests, admission, self.client).await.pop();
        // It may be too large for one request. Any other failure comes again when its keys are read singly.
        let replies = result.and_then(|result| result.and_then(replies_of).ok());
        self.read.on_pivot(replies.is_some());
        if let Some(mut replies) = replies.map(Vec::into_iter) {
            for id in ids {
                let own = replies.by_ref().take(id.of(self.queue).block.commands()).collect();
                self.keep(id, Some(own));
            }
        }
        self.check_size()
    }

    fn request(&self, target: &Target, block: &Block) -> Request {
        let code = program::encode_plain(self.node.limits, std::slice::from_ref(block));
        target.request(Program { code, writes: false })
    }

    /// Replaces the replies of a task.
    fn keep(&mut self, id: TaskId, replies: Option<Vec<Bytes>>) {
        let size = |replies: &[Bytes]| replies.iter().map(Bytes::len).sum::<usize>();
        let queued = &mut self.queue[id.command];
        let result = &mut queued.plan.tasks[id.task].result;
        if let Some(Ok(Some(old))) = result {
            queued.reply_bytes -= size(old);
        }
        queued.reply_bytes += replies.as_deref().map_or(0, size);
        *result = replies.map(|replies| Ok(Some(replies)));
    }

    /// Charges the replies that it holds, in place of all that it has read.
    fn check_size(&self) -> Result<(), Failure> {
        let (first, last) = (self.tasks[0].command, self.tasks[self.tasks.len() - 1].command);
        tab::set_results(self.queue.range(first..=last).map(|it| it.reply_bytes).sum());
        let bytes_max = self.node.reply_bytes_max;
        if self.queue[first].reply_bytes > bytes_max { Err(too_large(bytes_max)) } else { Ok(()) }
    }

    /// Only the commands whose entries all show the instant keep their replies.
    fn finish(mut self, result: &Result<usize, Failure>) {
        self.node.backend.release(self.read.abandon());
        let tasks = std::mem::take(&mut self.tasks);
        if let Some(first) = tasks.get(result.as_ref().map_or(0, |count| *count)) {
            let unproven = tasks.iter().filter(|id| id.command >= first.command);
            unproven.for_each(|id| self.keep(*id, None));
        }
        if let Err(failure) = result {
            self.queue[tasks[0].command].fail(failure);
        }
    }
}

/// The tasks of the first unfinished command, and of the multi-reads after it that fit in one round.
fn select(queue: &Queue, width: usize) -> Vec<TaskId> {
    let mut tasks = Vec::new();
    for (command, queued) in queue.iter().enumerate().filter(|(_, it)| !it.is_done()) {
        let count = queued.plan.tasks.len();
        if !queued.plan.is_multi_read() || !tasks.is_empty() && tasks.len() + count > width {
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
fn shows_key(reply: &[u8]) -> bool {
    !matches!(reply, b":0\r\n" | b"*1\r\n$-1\r\n" | b"*1\r\n_\r\n")
}

/// The bytes that a request has moved, or would have.
fn moved_bytes(result: &Result<Answer, Failure>) -> usize {
    match result {
        Ok(answer) => answer.value.len(),
        Err(Failure { cause: Cause::Oversized(bytes), .. }) => *bytes,
        Err(_) => 0,
    }
}
