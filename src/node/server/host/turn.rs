//! One *turn* of a worker, which takes these steps:
//!
//! 1. Lock the worker, and step it with each input.
//! 2. Carry out its effects in order. Answer cached reads at once, which steps it again.
//! 3. Publish its next timer, and unlock it.
//! 4. Wake the peer streams, the committer and the readers, and submit scripts.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use coterie_base::metrics::Limit;
use coterie_base::sync::lock;
use coterie_base::{CommitNumber, Mono, NodeId, Now, Partition, TraceContext};
use coterie_protocol::allowance::Oversized;
use coterie_protocol::control::ControlInput;
use coterie_protocol::model::register::{Job, Refusal, RegisterError, RegisterResult, Reservation};
use coterie_protocol::model::{Failure, Listing, Outcome, Reason};
use coterie_protocol::ring::{Progresses, RingProgress, View};
use coterie_protocol::step::{Conditions, MergedPage, Page, ReadFailed, Space, Ticket, Token};
use coterie_protocol::wire::{Body, Header, Packet, PlacementTag};
use coterie_protocol::worker::{JobId, LateOutcome, Sender, WorkerEffect, WorkerInput};
use coterie_store::{Store, StoreError};
use futures_util::FutureExt as _;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};

use super::hosted::HostedWorker;
use super::publisher::Publisher;
use super::script_pool::ScriptPool;
use super::surroundings::Surroundings;
use crate::peers::Wake;
use crate::peers::quiet::Quiet;
use crate::pool;
use crate::pool::ThreadPool;
use crate::ports::node::Scanned;
use crate::server::telemetry::events;
use crate::server::telemetry::slow_nodes::SlowNodes;
use crate::server::telemetry::spans::Spans;
use crate::server::top::recorder::Recorder;
use crate::server::top::slow::SlowRequests;
use crate::telemetry::Traces;

pub(super) const NEVER: u64 = u64::MAX;
/// A reader's thread delivers a larger record itself, so that such records do not pile up while the worker is busy.
const POSTED_BYTES_MAX: usize = 32 << 10;

/// The outcome of a request, unless it exceeds its allowance.
pub(in crate::server) type Attempt = Result<Outcome, Oversized>;

/// The same for a page of a range.
pub(in crate::server) type RangeAttempt = Result<Result<MergedPage, Failure>, Oversized>;

/// The workers, and what their turns share.
pub(super) struct Shared<C> {
    pub around: Surroundings,
    pub workers: Box<[Slot<C>]>,
    /// Set before any worker gets it.
    pub view: RwLock<Option<Arc<View>>>,
    /// How far the workers have come in a change of the ring.
    pub progress: Mutex<Progresses>,
    /// When the timer task will wake, in microseconds. It is `NEVER` while the task computes that.
    pub armed: AtomicU64,
    pub rearm: Notify,
    /// Something was queued for commit.
    pub queued: Notify,
    pub readers: ThreadPool,
    pub scripts: Arc<ScriptPool>,
    pub publisher: Publisher,
    pub quiet: Quiet,
    pub slow: SlowNodes,
    pub recorder: Arc<Recorder>,
    /// The writes that this node has acknowledged as unchecked.
    pub unchecked: AtomicU64,
}

pub(super) struct Slot<C> {
    pub state: Mutex<HostedState<C>>,
    /// The worker's next timer in microseconds, or `NEVER`.
    pub next: AtomicU64,
    /// Inputs from other threads. While there are any, a task is about to deliver them.
    pub read: Mutex<Vec<WorkerInput>>,
}

impl<C: HostedWorker> Shared<C> {
    /// Runs one turn of a worker. If the node has failed, `inputs` is dropped without being called.
    pub fn turn(self: &Arc<Self>, index: usize, inputs: impl FnOnce(&mut Turn<'_, C>)) {
        let mut inputs = Some(inputs);
        self.run_turn(index, &mut |turn| inputs.take().expect("a turn has one step")(turn));
    }

    /// Takes a `dyn` closure, so that it compiles once for all callers.
    fn run_turn(self: &Arc<Self>, index: usize, inputs: &mut dyn FnMut(&mut Turn<'_, C>)) {
        if self.around.ending.has_failed() {
            return;
        }
        let slot = &self.workers[index];
        // A panic may have left the worker half updated, so the node stops instead of stepping it again.
        let Ok(mut state) = slot.state.lock() else {
            return self.around.ending.defect("a worker has panicked");
        };
        let mut turn = Turn::new(self, index, &mut state);
        inputs(&mut turn);
        let Wakeups { streams, committer, readers, jobs } = turn.end();
        let next = state.next_timer().map_or(NEVER, |next| next.0);
        // Stored before `armed` is read. `keep_time` does the reverse, so one of the two sees the new timer.
        slot.next.store(next, Ordering::SeqCst);
        drop(state);
        if next < self.armed.load(Ordering::SeqCst) {
            self.rearm.notify_one();
        }
        streams.into_iter().for_each(Wake::wake);
        if committer {
            self.queued.notify_one();
        }
        if readers {
            self.readers.wake();
        }
        if !jobs.is_empty() {
            self.run_jobs(index, jobs);
        }
    }

    fn run_jobs(self: &Arc<Self>, index: usize, jobs: Vec<(JobId, Box<Job>)>) {
        let host = self.clone();
        self.scripts.submit(jobs, move |jobs| {
            host.post_all(index, jobs.into_iter().map(|(id, job)| WorkerInput::Ran(id, job)));
        });
    }

    /// Reads on a reader's thread.
    fn read_and_wait(self: &Arc<Self>, index: usize, token: Token, space: Space, key: &[u8]) {
        let Some(found) = self.guard("a read", |store| store.get(space, key)) else { return };
        self.recorder.sizes.note(space, key, found.as_ref().ok().and_then(Option::as_ref));
        let is_large = matches!(&found, Ok(Some(stored)) if stored.len() > POSTED_BYTES_MAX);
        let answer = WorkerInput::ReadDone(token, found.map_err(|error| self.read_failed(&error)));
        if is_large {
            let _context = self.around.runtime.enter();
            self.turn(index, |turn| turn.input(answer));
        } else {
            self.post(index, answer);
        }
    }

    /// Gives a worker an input soon, without waiting for its lock. Inputs keep their order.
    fn post(self: &Arc<Self>, index: usize, input: WorkerInput) {
        self.post_all(index, [input]);
    }

    fn post_all(self: &Arc<Self>, index: usize, new: impl IntoIterator<Item = WorkerInput>) {
        let mut inputs = lock(&self.workers[index].read);
        let was_empty = inputs.is_empty();
        inputs.extend(new);
        // If inputs were already queued, the task that was spawned for them also delivers these.
        if was_empty && !inputs.is_empty() {
            drop(inputs);
            let host = self.clone();
            let deliver = async move {
                host.turn(index, |turn| {
                    // Taken under the worker's lock, so that two such tasks cannot reorder inputs.
                    let inputs = std::mem::take(&mut *lock(&host.workers[index].read));
                    inputs.into_iter().for_each(|input| turn.input(input));
                });
            };
            self.around.runtime.spawn(deliver.boxed());
        }
    }
}

impl<C> Shared<C> {
    /// Stops the node if `read` panics, because the worker would wait for its answer for ever.
    fn guard<T>(&self, what: &str, read: impl FnOnce(&dyn Store) -> T) -> Option<T> {
        let answer = catch_unwind(AssertUnwindSafe(|| read(&*self.around.store))).ok();
        if answer.is_none() {
            self.around.ending.defect(&format!("{what} of the store has panicked"));
        }
        answer
    }

    fn read_failed(&self, error: &StoreError) -> ReadFailed {
        if let Some(others) = self.quiet.allow() {
            let source = std::error::Error::source(error).map(ToString::to_string);
            tracing::error!(%error, source, others, "cannot read from storage");
        }
        ReadFailed
    }

    /// The name of a node, or its ID if the name is unknown.
    pub fn name(&self, id: NodeId) -> String {
        let view = self.view.read().ok();
        let name = view.as_ref().and_then(|view| view.as_ref()?.name_of(id));
        name.map_or_else(|| id.to_string(), ToString::to_string)
    }
}

/// A worker, and the host's state that its lock guards.
pub(super) struct HostedState<C> {
    pub core: C,
    effects: Vec<WorkerEffect>,
    /// Point reads that have not begun. The worker gets each answer before the next read, so that it holds only the
    /// records that it wants.
    reads: VecDeque<(Token, Space, Bytes)>,
    /// The same for ranges of one key. As point reads, they can use the filters and often need no other thread.
    key_pages: VecDeque<(Token, Space, Bytes)>,
    pub waiting: FxHashMap<Ticket, Waiter>,
    next_ticket: u64,
    /// The placement that the worker knows.
    pub placement: PlacementTag,
    /// The conditions that the worker knows.
    pub conditions: Conditions,
    spans: Spans,
    slow: SlowRequests,
}

/// Who waits for an answer.
pub(super) enum Waiter {
    Op(oneshot::Sender<Attempt>),
    Scan(oneshot::Sender<Scanned>),
    Range(oneshot::Sender<RangeAttempt>),
    Probe(oneshot::Sender<Vec<Partition>>),
    List(oneshot::Sender<Box<Listing>>),
    Register(oneshot::Sender<RegisterResult>),
    Reserve(oneshot::Sender<Vec<Reservation>>),
    Late(oneshot::Sender<LateOutcome>),
}

impl<C> HostedState<C> {
    pub fn new(core: C, traces: Traces) -> Self {
        Self {
            core,
            effects: Vec::new(),
            reads: VecDeque::new(),
            key_pages: VecDeque::new(),
            waiting: FxHashMap::default(),
            next_ticket: 0,
            placement: PlacementTag::default(),
            conditions: Conditions::default(),
            spans: Spans::new(traces),
            slow: SlowRequests::new(),
        }
    }

    pub fn expect(&mut self, waiter: Waiter) -> Ticket {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.waiting.insert(ticket, waiter);
        ticket
    }
}

impl<C: HostedWorker> HostedState<C> {
    /// When the worker needs [`WorkerInput::Tick`], for the core or for an unanswered span.
    pub fn next_timer(&self) -> Option<Mono> {
        self.core.next_timer().into_iter().chain(self.spans.next_deadline()).min()
    }
}

/// A worker while it is locked.
pub(super) struct Turn<'a, C> {
    host: &'a Arc<Shared<C>>,
    index: usize,
    pub now: Now,
    /// The last synced commit. Messages carry it, so that peers can notice if this node's disk is rolled back.
    synced: CommitNumber,
    pub state: &'a mut HostedState<C>,
    wakeups: Wakeups,
}

/// Whom to wake once the worker's lock is free.
#[derive(Default)]
struct Wakeups {
    pub streams: SmallVec<Wake, 4>,
    pub committer: bool,
    pub readers: bool,
    pub jobs: Vec<(JobId, Box<Job>)>,
}

impl<'a, C: HostedWorker> Turn<'a, C> {
    fn new(host: &'a Arc<Shared<C>>, index: usize, state: &'a mut HostedState<C>) -> Self {
        let (now, synced) = (host.around.clock.now(), host.around.commits.announced());
        Self { host, index, now, synced, state, wakeups: Wakeups::default() }
    }

    fn end(self) -> Wakeups {
        self.wakeups
    }

    /// Draining is final: conditions that were published before it began must not undo it.
    pub fn set_conditions(&mut self, mut conditions: Conditions) {
        conditions.draining |= self.state.conditions.draining;
        self.state.conditions = conditions;
        self.input(WorkerInput::Conditions(conditions));
    }

    pub fn message(&mut self, packet: Packet) {
        let Header { from, placement, confirmed, trace, synced: _ } = packet.header;
        let Body::Data(partition, message) = packet.body else { return };
        let trace = self.state.spans.received(self.now.mono, from, trace, partition, &message);
        let sender = Sender { from, placement, confirmed, trace };
        self.input(WorkerInput::Message(sender, partition, message));
    }

    /// Steps the worker, and carries out its effects, including those that the answers to cached reads cause.
    pub fn input(&mut self, input: WorkerInput) {
        let mut effects = std::mem::take(&mut self.state.effects);
        self.state.spans.before(self.now.mono, &input);
        self.state.slow.on_input(self.now.mono, &input);
        self.state.core.handle(self.now, input, &mut effects);
        loop {
            effects.drain(..).for_each(|effect| self.carry_out(effect));
            let answer = if let Some((token, space, key)) = self.state.reads.pop_front() {
                self.read(token, space, key).map(|found| WorkerInput::ReadDone(token, found))
            } else if let Some((token, space, key)) = self.state.key_pages.pop_front() {
                self.key_page(token, space, key).map(|page| WorkerInput::Scanned(token, Ok(page)))
            } else {
                break;
            };
            if let Some(answer) = answer {
                self.state.core.handle(self.now, answer, &mut effects);
            }
        }
        self.state.spans.after();
        self.state.effects = effects;
    }

    /// Records slow requests and value sizes for `coterie top`.
    fn record(&mut self, effect: &WorkerEffect) {
        let host = self.host;
        let view = || host.view.read().ok().and_then(|it| it.clone());
        self.state.slow.on_effect(self.now.mono, effect, &host.recorder.slow, &view);
        if let WorkerEffect::Commit { changes, .. } = effect {
            for change in changes {
                host.recorder.sizes.note(change.space, &change.key, change.value.as_ref());
            }
        }
    }

    fn carry_out(&mut self, effect: WorkerEffect) {
        self.record(&effect);
        let around = &self.host.around;
        match effect {
            WorkerEffect::RegisterReply(ticket, result) => self.reply_register(ticket, result),
            WorkerEffect::Reserved(ticket, answers) => {
                if let Some(Waiter::Reserve(answer)) = self.state.waiting.remove(&ticket) {
                    let _ = answer.send(answers);
                }
            }
            WorkerEffect::LateReply(ticket, outcome) => self.reply_late(ticket, outcome),
            WorkerEffect::Publish(publication) => self.host.publisher.push(*publication),
            WorkerEffect::Oversized(ticket, size) => self.reply(ticket, Err(size)),
            WorkerEffect::Run(id, job) => self.wakeups.jobs.push((id, job)),
            WorkerEffect::Read { token, space, key } => {
                self.state.reads.push_back((token, space, key));
            }
            WorkerEffect::Scan { token, space, prefix, after, bytes_max } => {
                self.scan(token, space, move |store| store.scan(space, &prefix, &after, bytes_max));
            }
            WorkerEffect::ScanRange(token, space, scan) => match scan.only_key() {
                Some(key) => self.state.key_pages.push_back((token, space, key.clone())),
                None => self.scan(token, space, move |store| store.scan_range(space, &scan)),
            },
            WorkerEffect::Seek { token, prefixes } => self.scan(token, Space::Records, move |it| {
                it.occupied(Space::Records, &prefixes).map(Page::of_prefixes)
            }),
            WorkerEffect::Commit { id, changes, clock } => {
                self.state.spans.committing(id, &changes);
                // Queued under the worker's lock, so that an older record cannot overwrite a newer one on disk.
                around.commits.queue(self.index, id.0, changes, clock);
                self.wakeups.committer = true;
            }
            WorkerEffect::Send { to, trace, partition, message } => {
                let spans = &mut self.state.spans;
                let trace = spans.sent(self.now.mono, to, trace, partition, &message);
                self.send(to, trace, Body::Data(partition, message));
            }
            WorkerEffect::Reply(ticket, outcome) => {
                if let Outcome::Failed(failure) = &outcome {
                    count_overload(failure);
                } else if outcome.is_unchecked() {
                    self.host.unchecked.fetch_add(1, Ordering::Relaxed);
                }
                self.reply(ticket, Ok(outcome));
            }
            WorkerEffect::ScanReply(ticket, page) => {
                if let Err(failure) = &page {
                    count_overload(failure);
                }
                self.reply_page(ticket, page);
            }
            WorkerEffect::ProbeReply(ticket, empty) => self.reply_probe(ticket, empty),
            WorkerEffect::ListReply(ticket, listing) => self.reply_listing(ticket, listing),
            WorkerEffect::Reachable(peer, reachable) => {
                around.control.input(ControlInput::Answering(peer, reachable));
            }
            WorkerEffect::Progress(progress) => self.report_progress(progress),
            // The first worker judges for the whole node which peers are slow, and its verdict goes to all workers.
            WorkerEffect::Activity(activity) => self.host.post(0, WorkerInput::Activity(activity)),
            WorkerEffect::SlowNodes(nodes) => {
                self.host.slow.set(&nodes, |id| self.host.name(id));
                self.post_to_all(&WorkerInput::SlowNodes(nodes));
            }
            // Some member has register requests, so every worker takes over its register partitions in advance.
            WorkerEffect::RegistersInUse => self.post_to_all(&WorkerInput::RegistersInUse),
            WorkerEffect::Event(event) => events::log(&event, |id| self.host.name(id)),
        }
    }

    fn reply_probe(&mut self, ticket: Ticket, empty: Vec<Partition>) {
        if let Some(Waiter::Probe(answer)) = self.state.waiting.remove(&ticket) {
            let _ = answer.send(empty);
        }
    }

    fn reply_listing(&mut self, ticket: Ticket, listing: Box<Listing>) {
        if let Some(Waiter::List(answer)) = self.state.waiting.remove(&ticket) {
            let _ = answer.send(listing);
        }
    }

    fn report_progress(&self, progress: RingProgress) {
        // A ring change may only advance as far as the slowest worker has come.
        if let Ok(mut of_workers) = self.host.progress.lock()
            && let Some(progress) = of_workers.told(self.index, progress)
        {
            self.host.around.control.input(ControlInput::Progress(progress));
        }
    }

    fn post_to_all(&self, input: &WorkerInput) {
        (0..self.host.workers.len()).for_each(|index| self.host.post(index, input.clone()));
    }

    fn send(&mut self, to: NodeId, trace: Option<TraceContext>, body: Body) {
        let (around, HostedState { placement, conditions, .. }) = (&self.host.around, &*self.state);
        let (from, placement, confirmed) = (around.me, *placement, conditions.confirmed);
        let header = Header { from, placement, synced: self.synced, confirmed, trace };
        if let Some(wake) = around.peers.send(to, &Packet { header, body }) {
            self.wakeups.streams.push(wake);
        }
    }

    fn reply(&mut self, ticket: Ticket, reply: Attempt) {
        // Sending fails only if the client has left.
        match (self.state.waiting.remove(&ticket), reply) {
            (Some(Waiter::Op(answer)), reply) => _ = answer.send(reply),
            (Some(Waiter::Range(answer)), Err(size)) => _ = answer.send(Err(size)),
            _ => {}
        }
    }

    fn reply_register(&mut self, ticket: Ticket, result: RegisterResult) {
        if result == Err(RegisterError::NotStarted(Refusal::Overloaded)) {
            Limit::Overload.reached(None);
        }
        if let Some(Waiter::Register(answer)) = self.state.waiting.remove(&ticket) {
            let _ = answer.send(result);
        }
    }

    fn reply_late(&mut self, ticket: Ticket, outcome: LateOutcome) {
        if let Some(Waiter::Late(answer)) = self.state.waiting.remove(&ticket) {
            let _ = answer.send(outcome);
        }
    }

    fn reply_page(&mut self, ticket: Ticket, page: Scanned) {
        match self.state.waiting.remove(&ticket) {
            Some(Waiter::Scan(answer)) => _ = answer.send(page),
            Some(Waiter::Range(answer)) => _ = answer.send(Ok(page.map(|(page, _)| page))),
            _ => {}
        }
    }

    /// `None` if a reader's thread will answer.
    fn read(
        &mut self,
        token: Token,
        space: Space,
        key: Bytes,
    ) -> Option<Result<Option<Bytes>, ReadFailed>> {
        let found = match self.host.around.store.try_get(space, &key) {
            Some(found) => {
                found.inspect(|stored| self.host.recorder.sizes.note(space, &key, stored.as_ref()))
            }
            None => {
                let (host, index) = (self.host.clone(), self.index);
                self.wakeups.readers = true;
                if self.host.readers.queue(move || host.read_and_wait(index, token, space, &key)) {
                    return None;
                }
                Err(StoreError::Read("too many reads are waiting for the disk".into()))
            }
        };
        Some(found.map_err(|error| self.host.read_failed(&error)))
    }

    /// `None` if another thread will answer.
    fn key_page(&self, token: Token, space: Space, key: Bytes) -> Option<Page> {
        let page = |key, stored: Option<Bytes>| Page {
            entries: stored.map(|stored| (key, stored)).into_iter().collect(),
            done: true,
        };
        // After a miss or an error, the read is repeated as a scan, which reports any failure.
        if let Some(Ok(stored)) = self.host.around.store.try_get(space, &key) {
            self.host.recorder.sizes.note(space, &key, stored.as_ref());
            return Some(page(key, stored));
        }
        self.scan(token, space, move |store| store.get(space, &key).map(|it| page(key, it)));
        None
    }

    /// Runs a scan on a blocking thread, because it may take long. Its answer returns as an input.
    fn scan(
        &self,
        token: Token,
        space: Space,
        read: impl FnOnce(&dyn Store) -> Result<Page, StoreError> + Send + 'static,
    ) {
        let (host, index) = (self.host.clone(), self.index);
        let job: pool::Job = Box::new(move || {
            let Some(page) = host.guard("a scan", read) else { return };
            for (key, stored) in page.iter().flat_map(|page| &page.entries) {
                host.recorder.sizes.note(space, key, Some(stored));
            }
            let page: Result<Page, ReadFailed> = page.map_err(|error| host.read_failed(&error));
            host.turn(index, |turn| turn.input(WorkerInput::Scanned(token, page)));
        });
        self.host.around.runtime.spawn_blocking(job);
    }
}

fn count_overload(failure: &Failure) {
    if failure.reason == Reason::Overloaded {
        Limit::Overload.reached(None);
    }
}
