//! Drives a node's workers. The task that has an input locks the worker and steps it, which is called a *turn*.
//!
//! ```text
//!  request ─────┐
//!  messages ────┤   lock the worker          ┌─▶ committer (queued)
//!  completions ─┼─▶ step it, and carry out ──┼─▶ queues of the peer streams
//!  timers ──────┤   its effects in order,    ├─▶ store: cached reads at once, the rest elsewhere
//!  scans ───────┘   until none is left       └─▶ callers that wait for an answer
//! ```
//!
//! No task stands between a request and its worker, because a handoff would cost as much as the rest of
//! the request. Reads that the store can answer from memory or the page cache are answered within the turn.
//! The others go to a pool of readers, and their answers come in batches, in any order.
//!
//! Invariants:
//! - the effects of a step are carried out in order, before the next step of that worker, under
//!   its lock: so commits reach the committer in the order in which they were decided;
//! - nothing that is done under the lock waits for the disk or runs a script (`script_pool.rs`);
//! - streams' writers are woken once for a batch of inputs, after the lock is free;
//! - once the node has failed, no worker is stepped, so nothing more is acknowledged.
//!
//! A *worker* is the state machine that runs the data path for a share of the partitions. A request's *allowance* is
//! the size of the largest record that it may handle. One that finds a larger record ends as `Oversized`.

mod healing;
pub(super) mod hosted;
mod publisher;
mod script_pool;
mod surroundings;
mod turn;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::vec::Drain;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_base::{MemoryPart, Mono, NodeId, NodeName, Partition, TraceContext};
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::register::{
    Claim, Job, Place, Program, Refusal, RegisterError, RegisterResult, Request, Reservation, Time,
};
use coterie_protocol::model::{
    Failure, Listing, NameQuery, Op, Outcome, ProbeQuery, RangeQuery, Reason, ScanQuery,
};
use coterie_protocol::ring::{Progresses, View};
use coterie_protocol::step::{Conditions, Reach, RepairReport, Stats, Ticket};
use coterie_protocol::wire::Packet;
use coterie_protocol::worker::{GcPause, RegisterStats, ReplicaLag, Worker, WorkerInput};
use coterie_redis as redis;
use futures_util::TryFutureExt as _;
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};

use self::hosted::HostedWorker;
use self::publisher::Publisher;
use self::script_pool::ScriptPool;
pub use self::surroundings::{Commits, Surroundings};
pub(super) use self::turn::Attempt;
use self::turn::{HostedState, NEVER, Shared, Slot, Turn, Waiter};
use super::telemetry::slow_nodes::SlowNodes;
use super::top::recorder::Recorder;
use crate::peers::bus::Bus;
use crate::peers::quiet::Quiet;
use crate::pool::ThreadPool;
use crate::ports::node::Scanned;
use crate::telemetry::Traces;

/// All workers of a node. Cheap to clone.
pub struct Host<C = Worker>(Arc<Shared<C>>);

impl<C> Clone for Host<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The keys of a batch that start in one turn. They keep the worker locked for a few milliseconds.
const OPS_A_TURN: usize = 128;

impl<C: HostedWorker> Host<C> {
    /// A host of these workers; worker i owns the partitions whose `worker(len)` is i.
    /// At most `readers` threads serve the reads that wait for the disk.
    ///
    /// # Panics
    /// Unless their number is a power of two.
    pub(super) fn new(
        around: Surroundings,
        cores: Vec<C>,
        readers: usize,
        script_bytes: usize,
    ) -> Self {
        assert!(cores.len().is_power_of_two(), "{} workers: not a power of two", cores.len());
        let (traces, workers) = (around.traces.clone(), cores.len());
        let slot = |core: C| Slot {
            next: AtomicU64::new(core.next_timer().map_or(NEVER, |next| next.0)),
            read: Mutex::default(),
            state: Mutex::new(HostedState::new(core, traces.clone())),
        };
        Self(Arc::new(Shared {
            scripts: ScriptPool::new(
                redis::INTERPRETER,
                workers,
                script_bytes,
                around.clock,
                around.ending.clone(),
            ),
            around,
            workers: cores.into_iter().map(slot).collect(),
            view: RwLock::default(),
            progress: Mutex::new(Progresses::new(workers)),
            armed: AtomicU64::new(NEVER),
            rearm: Notify::new(),
            queued: Notify::new(),
            readers: ThreadPool::for_reads(readers),
            publisher: Publisher::default(),
            quiet: Quiet::default(),
            slow: SlowNodes::default(),
            recorder: Arc::new(Recorder::new()),
            unchecked: AtomicU64::new(0),
        }))
    }

    /// Starts one request, and returns its future reply.
    pub(super) fn attempt(
        &self,
        op: Op,
        allowance: Allowance,
        timeout_micros: u64,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Attempt> + use<C> {
        let is_put = op.action.is_write();
        let (answer, answered) = oneshot::channel();
        let mut request = Some((op, answer));
        while let Some((op, _)) = &request {
            // Without a placement every worker gives the same answer.
            let partitions = self.partitions();
            let index = partitions.map_or(0, |q| self.index(op.partition(q)));
            let mut again = false;
            self.0.turn(index, |turn| {
                // If the first placement has arrived meanwhile, another worker may own the key. Route it again.
                again = partitions.is_none() && self.partitions().is_some();
                let Some((op, answer)) = request.take_if(|_| !again) else { return };
                let deadline = turn.now.mono.after_micros(timeout_micros);
                let ticket = turn.state.expect(Waiter::Op(answer));
                turn.input(WorkerInput::Client { ticket, op, allowance, deadline, trace });
            });
            if !again {
                break;
            }
        }
        // If the node has failed, the turn did not run. Dropping the sender fails the request.
        drop(request);
        answered.unwrap_or_else(move |_| -> Attempt { Ok(Outcome::Failed(cut_off(is_put))) })
    }

    /// Starts requests together, and returns their future replies in order. Those of one worker share
    /// turns, and so share its lock and the wake-ups of the committer and the streams.
    pub(super) async fn begin_all(
        &self,
        ops: Vec<Op>,
        allowance: Allowance,
        timeout_micros: u64,
        trace: Option<TraceContext>,
    ) -> Vec<impl Future<Output = Attempt> + use<C>> {
        let partitions = self.partitions();
        let mut replies = Vec::with_capacity(ops.len());
        let mut groups: Vec<Vec<_>> = self.0.workers.iter().map(|_| Vec::new()).collect();
        for op in ops {
            let (answer, answered) = oneshot::channel();
            let is_put = op.action.is_write();
            replies.push(
                answered
                    .unwrap_or_else(move |_| -> Attempt { Ok(Outcome::Failed(cut_off(is_put))) }),
            );
            match partitions {
                Some(partitions) => groups[self.index(op.partition(partitions))].push((op, answer)),
                // The placement may arrive at any moment, so each request finds its own worker.
                None => drop(answer.send(self.attempt(op, allowance, timeout_micros, trace).await)),
            }
        }
        for (index, group) in groups.into_iter().enumerate() {
            self.begin_many(index, group, allowance, timeout_micros, trace);
        }
        replies
    }

    /// Hands requests to their worker, in turns that leave room for others between them.
    fn begin_many(
        &self,
        index: usize,
        group: Vec<(Op, oneshot::Sender<Attempt>)>,
        allowance: Allowance,
        timeout_micros: u64,
        trace: Option<TraceContext>,
    ) {
        let mut rest = group.into_iter().peekable();
        while rest.peek().is_some() {
            let some: Vec<_> = rest.by_ref().take(OPS_A_TURN).collect();
            self.0.turn(index, |turn| {
                let deadline = turn.now.mono.after_micros(timeout_micros);
                for (op, answer) in some {
                    let ticket = turn.state.expect(Waiter::Op(answer));
                    turn.input(WorkerInput::Client { ticket, op, allowance, deadline, trace });
                }
            });
        }
    }

    /// Starts operations on registers, and returns their future results in order. Those of one worker
    /// share a turn.
    pub(super) fn begin_registers(
        &self,
        requests: SmallVec<(Request, Option<TraceContext>), 1>,
        timeout_micros: u64,
    ) -> SmallVec<impl Future<Output = RegisterResult> + use<C>, 1> {
        let partitions = self.partitions();
        let mut results = SmallVec::<_, 1>::with_capacity(requests.len());
        let mut unstarted = SmallVec::<_, 1>::with_capacity(requests.len());
        for (request, trace) in requests {
            let (answer, answered) = oneshot::channel();
            // The result if no answer comes. A write may have been applied by then, so it must not look refused.
            let cut_off = match partitions {
                None => RegisterError::NotStarted(Refusal::NotBootstrapped),
                Some(_) if request.operation.is_write() => RegisterError::Unknown,
                Some(_) => RegisterError::NotStarted(Refusal::ShuttingDown),
            };
            results.push(answered.unwrap_or_else(move |_| -> RegisterResult { Err(cut_off) }));
            let index = partitions.map(|it| self.index(request.key.partition(it)));
            if let Some(index) = index {
                unstarted.push((index, request, trace, answer));
            }
        }
        // The sort is stable, so the requests of a key keep their order.
        unstarted.sort_by_key(|it| it.0);
        let mut rest = unstarted.into_iter();
        while let Some(&(index, ..)) = rest.as_slice().first() {
            let count = rest.as_slice().partition_point(|it| it.0 == index);
            let mut own = rest.by_ref().take(count);
            self.0.turn(index, |turn| {
                let deadline = turn.now.mono.after_micros(timeout_micros);
                for (_, request, trace, answer) in own.by_ref() {
                    let ticket = turn.state.expect(Waiter::Register(answer));
                    turn.input(WorkerInput::Register { ticket, request, deadline, trace });
                }
            });
            // If the node has failed, the turn has consumed nothing, and this loop would never end.
            own.for_each(drop);
        }
        results
    }

    /// Claims places in the queues of registers, and returns the answers in order. A *place* fixes the order of a
    /// request before that request is sent.
    pub(super) async fn reserve(&self, claims: &[Claim]) -> Vec<Reservation> {
        let mut answers = vec![Reservation::NoProposer; claims.len()];
        let Some(partitions) = self.partitions() else { return answers };
        let mut groups = vec![Vec::new(); self.0.workers.len()];
        for (at, claim) in claims.iter().enumerate() {
            groups[self.index(claim.key.partition(partitions))].push(at);
        }
        let begin = |(index, group): (usize, Vec<usize>)| {
            let (answer, answered) = oneshot::channel();
            let own = group.iter().map(|&at| claims[at].clone()).collect();
            self.0.turn(index, |turn| {
                let ticket = turn.state.expect(Waiter::Reserve(answer));
                turn.input(WorkerInput::Reserve(ticket, own));
            });
            (group, answered)
        };
        let begun: Vec<_> =
            groups.into_iter().enumerate().filter(|it| !it.1.is_empty()).map(begin).collect();
        for (group, answered) in begun {
            for (at, answer) in group.into_iter().zip(answered.await.unwrap_or_default()) {
                answers[at] = answer;
            }
        }
        answers
    }

    pub(super) fn release(&self, mut places: Vec<Place>) {
        places.sort_by_key(|it| self.index(it.partition));
        for own in places.chunk_by(|a, b| self.index(a.partition) == self.index(b.partition)) {
            self.0.turn(self.index(own[0].partition), |turn| {
                own.iter().for_each(|place| turn.input(WorkerInput::Release(*place)));
            });
        }
    }

    /// Publishes the messages of the workers' programs, for ever.
    pub(super) async fn keep_publishing(self, bus: Bus) {
        let members = || self.view().map_or(1, |view| view.members().len());
        loop {
            for publication in self.0.publisher.next(&bus, members).await {
                self.0.turn(self.index(publication.partition), |turn| {
                    turn.input(WorkerInput::Published(publication.into()));
                });
            }
        }
    }

    /// Runs a program that has no key, and returns its output. `None` if it was not started in time.
    pub(super) async fn run_keyless(
        &self,
        program: Program,
        time: Time,
        timeout_micros: u64,
    ) -> Option<Bytes> {
        let start_by = self.0.around.clock.mono().after_micros(timeout_micros);
        let (answer, answered) = oneshot::channel();
        self.0.scripts.submit(
            vec![(answer, Job::keyless(program, time, start_by).into())],
            |jobs| {
                jobs.into_iter().for_each(|(answer, job)| drop(answer.send(job)));
            },
        );
        Some(answered.await.ok()?.evaluation.results.pop()?.ok()?.value)
    }

    /// Returns a page, and how the replicas have served it.
    pub(super) fn page(
        &self,
        query: ScanQuery,
        timeout_micros: u64,
    ) -> impl Future<Output = Scanned> + use<C> {
        let (answer, answered) = oneshot::channel();
        self.0.turn(self.index(query.partition), |turn| {
            let deadline = turn.now.mono.after_micros(timeout_micros);
            let ticket = turn.state.expect(Waiter::Scan(answer));
            turn.input(WorkerInput::ScanPage { ticket, query, deadline });
        });
        answered.unwrap_or_else(|_| -> Scanned { Err(cut_off(false)) })
    }

    pub(super) fn range(
        &self,
        query: RangeQuery,
        timeout_micros: u64,
    ) -> impl Future<Output = turn::RangeAttempt> + use<C> {
        let (answer, answered) = oneshot::channel();
        self.0.turn(self.index(query.partition), |turn| {
            let deadline = turn.now.mono.after_micros(timeout_micros);
            let ticket = turn.state.expect(Waiter::Range(answer));
            turn.input(WorkerInput::RangePage { ticket, query: Box::new(query), deadline });
        });
        answered.unwrap_or_else(|_| -> turn::RangeAttempt { Ok(Err(cut_off(false))) })
    }

    /// Gives every worker a prefix probe, and returns the partitions that they find empty.
    pub(super) async fn probe(&self, query: ProbeQuery, timeout_micros: u64) -> Vec<Partition> {
        let input =
            |ticket, deadline| WorkerInput::PrefixProbe { ticket, query: query.clone(), deadline };
        self.ask_all(Waiter::Probe, input, timeout_micros).await.concat()
    }

    /// Has every worker list its partitions.
    pub(super) async fn list(&self, query: NameQuery, timeout_micros: u64) -> Listing {
        let input = |ticket, deadline| WorkerInput::List {
            ticket,
            query: Box::new(query.clone()),
            deadline,
        };
        let mut all = Listing::default();
        for listing in self.ask_all(Waiter::List, input, timeout_micros).await {
            all.absorb(&listing, &query.scan);
        }
        all
    }

    /// The answers of the workers that give one.
    async fn ask_all<T>(
        &self,
        waiter: fn(oneshot::Sender<T>) -> Waiter,
        input: impl Fn(Ticket, Mono) -> WorkerInput,
        timeout_micros: u64,
    ) -> Vec<T> {
        let start = |index| {
            let (answer, answered) = oneshot::channel();
            self.0.turn(index, |turn| {
                let deadline = turn.now.mono.after_micros(timeout_micros);
                let ticket = turn.state.expect(waiter(answer));
                turn.input(input(ticket, deadline));
            });
            answered
        };
        let asked: Vec<_> = (0..self.0.workers.len()).map(start).collect();
        let mut answers = Vec::new();
        for answered in asked {
            answers.extend(answered.await);
        }
        answers
    }

    /// Delivers one peer's data messages to their workers. Other messages stay in `batch`.
    pub(crate) fn packets(&self, batch: &mut Vec<Packet>) {
        let (mut rest, mut others) = (batch.drain(..), Vec::new());
        let next_worker =
            |rest: &Drain<'_, Packet>| rest.as_slice().first().map(|it| self.worker_of(it));
        while let Some(worker) = next_worker(&rest) {
            let Some(index) = worker else {
                others.extend(rest.next());
                continue;
            };
            // Neighbours for the same worker share its lock and the wake-ups at the end.
            let count =
                rest.as_slice().iter().take_while(|it| self.worker_of(it) == worker).count();
            let mut neighbours = rest.by_ref().take(count);
            self.0.turn(index, |turn| neighbours.by_ref().for_each(|packet| turn.message(packet)));
            // If the node has failed, the turn has consumed nothing, and this loop would never end.
            neighbours.for_each(drop);
        }
        drop(rest);
        batch.append(&mut others);
    }

    pub(super) fn feed(&self, worker: usize, inputs: impl IntoIterator<Item = WorkerInput>) {
        self.0.turn(worker, |turn| inputs.into_iter().for_each(|input| turn.input(input)));
    }

    /// Gives every worker a new view of the cluster.
    pub fn set_view(&self, view: &Arc<View>) {
        // Stored before any worker has it. Otherwise `attempt` could have worker 0 serve another worker's key.
        match self.0.view.write() {
            Ok(mut known) => *known = Some(view.clone()),
            Err(_) => return self.0.around.ending.defect("the view's lock is poisoned"),
        }
        let tag = view.newest().tag();
        self.each_turn(|turn| {
            turn.state.placement = tag;
            turn.input(WorkerInput::View(view.clone()));
        });
    }

    /// Tells every worker whether a peer can be reached.
    pub fn set_reachability(&self, peer: NodeId, reach: Reach) {
        self.each_turn(|turn| turn.input(WorkerInput::Reachability(peer, reach)));
    }

    pub(super) fn link_busy(&self, peer: NodeId, micros: u64) {
        self.each_turn(|turn| turn.input(WorkerInput::LinkBusy(peer, micros)));
    }

    pub(super) fn connected(&self, peer: NodeId) {
        self.each_turn(|turn| turn.input(WorkerInput::Connected(peer)));
    }

    /// Tells every worker the node's conditions.
    pub fn set_conditions(&self, conditions: Conditions) {
        self.each_turn(|turn| turn.set_conditions(conditions));
    }

    /// When this returns, every worker refuses new requests.
    pub(super) fn drain(&self) {
        self.each_turn(|turn| {
            turn.set_conditions(Conditions { draining: true, ..turn.state.conditions });
        });
    }

    /// Tells every worker whether the store refuses new values, and whether it soon will.
    pub(super) fn set_disk_space(&self, is_full: bool, is_low: bool) {
        self.each_turn(|turn| {
            turn.input(WorkerInput::DiskFull(is_full));
            turn.input(WorkerInput::DiskLow(is_low));
        });
    }

    /// Divides so many bytes among the workers' record caches.
    pub(super) fn shrink_record_cache(&self, bytes: u64) {
        let each = usize::try_from(bytes).unwrap_or(usize::MAX) / self.0.workers.len();
        self.each_turn(|turn| turn.input(WorkerInput::ShrinkCache(each)));
    }

    pub(super) fn recorder(&self) -> &Arc<Recorder> {
        &self.0.recorder
    }

    pub(super) fn slow_nodes(&self) -> &SlowNodes {
        &self.0.slow
    }

    /// The latest view of the cluster.
    #[must_use]
    pub fn view(&self) -> Option<Arc<View>> {
        self.0.view.read().ok()?.clone()
    }

    /// Where spans go.
    #[must_use]
    pub fn traces(&self) -> Traces {
        self.0.around.traces.clone()
    }

    /// Sum over the workers.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let mut sum = Stats::default();
        for slot in &self.0.workers {
            if let Ok(state) = slot.state.lock() {
                sum.add(&state.core.stats());
            }
        }
        sum
    }

    /// How many writes without a context were acknowledged although they did not read, or were not stored by, a
    /// majority.
    pub(super) fn unchecked_writes(&self) -> u64 {
        self.0.unchecked.load(Ordering::Relaxed)
    }

    /// How many reads have gone to the reader threads.
    pub(super) fn deferred_reads(&self) -> u64 {
        self.0.readers.total()
    }

    /// Steps workers whose timers are due, for ever. Sleeps while there is nothing to do.
    pub async fn keep_time(self) {
        let clock = self.0.around.clock;
        loop {
            // While the timers are read, every turn that has one notifies `rearm`. Otherwise a timer that is
            // set just after its worker was read would be missed.
            self.0.armed.store(NEVER, Ordering::SeqCst);
            let nexts = self.0.workers.iter().map(|slot| slot.next.load(Ordering::SeqCst));
            let next = nexts.min().unwrap_or(NEVER);
            self.0.armed.store(next, Ordering::SeqCst);
            // At least a millisecond, so that a timer that stays due does not keep a core busy.
            let wake = clock.instant(Mono(next).max(clock.mono().after_millis(1)));
            tokio::select! {
                () = self.0.rearm.notified() => continue,
                () = tokio::time::sleep_until(wake) => {}
            }
            let now = clock.mono();
            for index in 0..self.0.workers.len() {
                if self.0.workers[index].next.load(Ordering::SeqCst) <= now.0 {
                    self.0.turn(index, |turn| turn.input(WorkerInput::Tick));
                }
            }
        }
    }

    /// Wakes the committer, for ever. This task runs after the others that are ready, so their changes share a
    /// batch. A wake-up for each change would cost more than the commit, and leave one change in each batch.
    pub async fn keep_committing(self) {
        loop {
            self.0.queued.notified().await;
            self.0.around.commits.begin();
        }
    }

    /// Fails every request that waits for an answer, because the node is stopping.
    pub fn give_up(&self) {
        for slot in &self.0.workers {
            // `lock` ignores poisoning, so the clients of a worker that has panicked are released too.
            lock(&slot.state).waiting.clear();
        }
    }

    fn each_turn(&self, inputs: impl Fn(&mut Turn<'_, C>)) {
        (0..self.0.workers.len()).for_each(|index| self.0.turn(index, &inputs));
    }

    fn partitions(&self) -> Option<u16> {
        self.0.view.read().ok()?.as_ref().map(|view| view.partitions())
    }

    fn index(&self, partition: Partition) -> usize {
        partition.worker(self.0.workers.len())
    }

    fn worker_of(&self, packet: &Packet) -> Option<usize> {
        packet.partition().map(|partition| self.index(partition))
    }
}

/// What the workers report.
impl Host {
    /// Whether every worker has a placement, and has since loaded the state of its partitions from disk.
    /// Until then, a worker serves nothing and reports no partition as lost.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        let serves = |slot: &Slot<Worker>| slot.state.lock().is_ok_and(|state| state.core.serves());
        self.0.workers.iter().all(serves)
    }

    /// Sum over the workers.
    pub(super) fn register_stats(&self) -> RegisterStats {
        let states = self.0.workers.iter().filter_map(|slot| slot.state.lock().ok());
        states.fold(RegisterStats::default(), |sum, state| sum + state.core.register_stats())
    }

    /// [`Worker::distance_micros`] of the first worker. All use the same connections.
    pub(super) fn distance_micros(&self) -> u64 {
        self.0.workers[0].state.lock().map_or(0, |state| state.core.distance_micros())
    }

    /// [`Worker::memory`] of every worker.
    pub(super) fn memory(&self) -> Vec<MemoryPart> {
        let states = self.0.workers.iter().filter_map(|slot| slot.state.lock().ok());
        states.flat_map(|state| state.core.memory()).chain([self.0.scripts.memory()]).collect()
    }

    /// [`Worker::gc_pauses`].
    pub(super) fn gc_pauses(&self) -> Vec<GcPause> {
        self.0.workers[0].state.lock().map_or_default(|state| state.core.gc_pauses())
    }

    /// [`Worker::replica_lag`] of every worker.
    pub(super) fn replica_lag(&self) -> Vec<ReplicaLag> {
        let states = self.0.workers.iter().filter_map(|slot| slot.state.lock().ok());
        states.flat_map(|state| state.core.replica_lag()).collect()
    }

    /// [`Worker::hint_usage`] of every worker. A target can appear once for each.
    pub(super) fn hints_by_target(&self) -> Vec<(NodeName, u64, u64)> {
        let states = self.0.workers.iter().filter_map(|slot| slot.state.lock().ok());
        states.flat_map(|state| state.core.hint_usage()).collect()
    }

    /// [`Worker::incomplete_partitions`] of every worker.
    pub(super) fn rebuilding_partitions(&self) -> Vec<Partition> {
        let states = self.0.workers.iter().filter_map(|slot| slot.state.lock().ok());
        states.flat_map(|state| state.core.incomplete_partitions()).collect()
    }

    /// The repair status of all workers' partitions.
    #[must_use]
    pub fn repair_report(&self) -> RepairReport {
        let mut all = RepairReport::default();
        for slot in &self.0.workers {
            if let Ok(mut state) = slot.state.lock() {
                all.add(&state.core.repair_report());
            }
        }
        all
    }
}

impl<C> Host<C> {
    /// Whether the node has failed and is stopping.
    pub(super) fn has_failed(&self) -> bool {
        self.0.around.ending.has_failed()
    }

    /// The name of a node, or its ID if the name is unknown.
    pub(super) fn name(&self, id: NodeId) -> String {
        self.0.name(id)
    }
}

/// The outcome of a request that got no room.
pub(super) fn overloaded() -> Outcome {
    Outcome::Failed(Failure::before(Reason::Overloaded))
}

/// The failure of a request that was unanswered when the node stopped. A write may have reached a replica by then,
/// so its outcome is unknown.
fn cut_off(is_put: bool) -> Failure {
    if is_put {
        Failure { maybe_applied: true, ..Failure::before(Reason::QuorumNotReached) }
    } else {
        Failure::before(Reason::ShuttingDown)
    }
}
