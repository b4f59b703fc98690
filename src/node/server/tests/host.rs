//! The host with a toy for a core.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::{
    Actor, Boot, ClusterId, CommitNumber, Dot, Key, Mono, NodeId, NodeName, Now, Partition, Stamp,
};
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::{
    Action, Agreement, Consistency, Failure, Op, Outcome, ReadOutcome, Reason, ScanFilter,
    ScanQuery, VersionVector,
};
use coterie_protocol::ring::{Member, Placement, View};
use coterie_protocol::step::{
    Change, CommitId, Conditions, MergedPage, Space, Stats, Ticket, Token,
};
use coterie_protocol::wire::{
    Body, CallId, Header, OpenSession, Packet, PeerMessage, PlacementTag, ScanAnswer,
};
use coterie_protocol::worker::{WorkerEffect, WorkerInput};
use coterie_store::{Durability, MemoryStore, Page, Store, StoreError};
use tokio::task::JoinHandle;

use crate::config::budget::Threads;
use crate::gossip::{Mailbox, SystemClock};
use crate::peers::{Limits, Peers};
use crate::server::host::hosted::HostedWorker;
use crate::server::host::{Commits, Host, Surroundings};
use crate::server::lifecycle::ending::Ending;
use crate::telemetry::Traces;

/// Gets read the store and answer how often they did; puts commit; everything has a deadline.
/// Once it knows the conditions, it has a request in flight until it drains.
#[derive(Default)]
struct Toy {
    reads: BTreeMap<Token, Ticket>,
    commits: BTreeMap<CommitId, Ticket>,
    deadlines: BTreeMap<Ticket, Mono>,
    last: u64,
    stats: Stats,
}

fn seen(count: u64) -> Outcome {
    let mut seen = VersionVector::default();
    seen.add(Dot::new(Actor(1), Stamp(count)));
    Outcome::Read(ReadOutcome { visible: vec![], seen: seen.into(), conflict: None })
}

fn failed(reason: Reason) -> Outcome {
    Outcome::Failed(Failure::before(reason))
}

impl Toy {
    fn read(&mut self, ticket: Ticket, out: &mut Vec<WorkerEffect>) {
        self.last += 1;
        self.reads.insert(Token(self.last), ticket);
        let key = Bytes::from_static(b"k");
        out.push(WorkerEffect::Read { token: Token(self.last), space: Space::Records, key });
    }
}

impl HostedWorker for Toy {
    fn handle(&mut self, now: Now, input: WorkerInput, out: &mut Vec<WorkerEffect>) {
        match input {
            WorkerInput::Client { op, .. } if &op.key.bytes()[..] == b"panic" => panic!("as told"),
            WorkerInput::Client { ticket, op, deadline, .. } => {
                self.deadlines.insert(ticket, deadline);
                match op.action {
                    Action::Get => self.read(ticket, out),
                    Action::Put(_) => {
                        self.last += 1;
                        self.commits.insert(CommitId(self.last), ticket);
                        let (id, clock) = (CommitId(self.last), Stamp(now.mono.0));
                        out.push(WorkerEffect::Commit { id, changes: vec![], clock });
                    }
                }
            }
            WorkerInput::ReadDone(token, found) => {
                let ticket = self.reads.remove(&token).unwrap();
                // The first read asks once more: a step may follow from a step.
                if found.is_ok_and(|found| found.is_none()) && self.last == 1 {
                    return self.read(ticket, out);
                }
                self.deadlines.remove(&ticket);
                out.push(WorkerEffect::Reply(ticket, seen(self.last)));
            }
            WorkerInput::Committed(through) => {
                let left = self.commits.split_off(&CommitId(through.0 + 1));
                for ticket in std::mem::replace(&mut self.commits, left).into_values() {
                    self.deadlines.remove(&ticket);
                    out.push(WorkerEffect::Reply(ticket, seen(0)));
                }
            }
            WorkerInput::Refused(id) => {
                let ticket = self.commits.remove(&id).unwrap();
                out.push(WorkerEffect::Reply(ticket, failed(Reason::StoreRefused)));
            }
            WorkerInput::Tick => {
                self.stats.hedges += 1;
                while let Some((ticket, _)) =
                    self.deadlines.iter().find(|(_, due)| **due <= now.mono)
                {
                    let ticket = *ticket;
                    self.deadlines.remove(&ticket);
                    out.push(WorkerEffect::Reply(ticket, failed(Reason::QuorumNotReached)));
                }
            }
            WorkerInput::ScanPage { ticket, query: ScanQuery { after, .. }, .. } => {
                let (space, prefix) = (Space::Records, Bytes::new());
                let token = Token(ticket.0);
                out.push(WorkerEffect::Scan { token, space, prefix, after, bytes_max: 100 });
            }
            WorkerInput::Scanned(token, page) => {
                assert!(page.is_ok_and(|page| page.done));
                let page = (MergedPage::default(), Agreement::Unanimous);
                out.push(WorkerEffect::ScanReply(Ticket(token.0), Ok(page)));
            }
            WorkerInput::Message(..) => self.stats.passed += 1,
            WorkerInput::Conditions(it) => self.stats.in_flight = u64::from(!it.draining),
            _ => {}
        }
    }
    fn next_timer(&self) -> Option<Mono> {
        self.deadlines.values().min().copied()
    }
    fn stats(&self) -> Stats {
        self.stats
    }
}

/// Remembers what was submitted.
#[derive(Default)]
struct Queue(Mutex<Vec<(usize, u64, Stamp)>>, AtomicU64, AtomicU64);

impl Commits for Queue {
    fn begin(&self) {}

    fn queue(&self, worker: usize, id: u64, _: Vec<Change>, clock: Stamp) {
        self.0.lock().unwrap().push((worker, id, clock));
        self.1.fetch_add(1, Ordering::SeqCst);
    }
    /// Asked for once a turn.
    fn announced(&self) -> CommitNumber {
        self.2.fetch_add(1, Ordering::SeqCst);
        CommitNumber(0)
    }
}

impl Queue {
    async fn until(&self, count: u64) {
        let start = Instant::now();
        while self.1.load(Ordering::SeqCst) < count {
            assert!(start.elapsed() < Duration::from_secs(10), "no {count} commits");
            tokio::task::yield_now().await;
        }
    }
}

fn rig(workers: usize) -> (Host<Toy>, Arc<Queue>, Ending) {
    rig_on(Arc::new(MemoryStore::new()), workers)
}

fn rig_on(store: Arc<dyn Store>, workers: usize) -> (Host<Toy>, Arc<Queue>, Ending) {
    let runtime = tokio::runtime::Handle::current();
    let (commits, ending) = (Arc::<Queue>::default(), Ending::default());
    let around = Surroundings {
        me: NodeId(1),
        clock: SystemClock::start(),
        store,
        commits: commits.clone(),
        peers: Peers::new(Limits::default(), usize::MAX, runtime.clone(), None),
        control: Mailbox::new().0,
        runtime,
        ending: ending.clone(),
        traces: Traces::default(),
    };
    (
        Host::new(
            around,
            (0..workers).map(|_| Toy::default()).collect(),
            Threads::READERS_MAX,
            1 << 30,
        ),
        commits,
        ending,
    )
}

fn get() -> Op {
    Op::get(Key::new("k").unwrap(), Consistency::One)
}

fn set() -> Op {
    Op::set(Key::new("k").unwrap(), Bytes::new(), Consistency::One)
}

async fn run(host: &Host<Toy>, op: Op, timeout_micros: u64) -> Outcome {
    host.attempt(op, Allowance::UNLIMITED, timeout_micros, None).await.unwrap()
}

async fn run_many(host: &Host<Toy>, ops: Vec<Op>) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for attempt in host.begin_all(ops, Allowance::UNLIMITED, SECOND, None).await {
        outcomes.push(attempt.await.unwrap());
    }
    outcomes
}

fn spawn_run(host: &Host<Toy>, op: Op, timeout_micros: u64) -> JoinHandle<Outcome> {
    let host = host.clone();
    tokio::spawn(async move { run(&host, op, timeout_micros).await })
}

fn spawn_many(host: &Host<Toy>, ops: Vec<Op>) -> JoinHandle<Vec<Outcome>> {
    let host = host.clone();
    tokio::spawn(async move { run_many(&host, ops).await })
}

const SECOND: u64 = 1_000_000;
const PARTITIONS: u16 = 64;

#[tokio::test]
async fn a_read_of_the_store_is_answered_in_the_same_turn_and_may_lead_to_another() {
    let (host, ..) = rig(1);
    assert_eq!(run(&host, get(), SECOND).await, seen(2));
}

/// A store whose first reads are not cached. They wait while `disk` is locked.
#[derive(Default)]
struct Cold {
    misses: AtomicU64,
    waiting: AtomicU64,
    disk: tokio::sync::RwLock<()>,
    panics: bool,
}

impl Store for Cold {
    fn try_get(&self, _: Space, _: &[u8]) -> Option<Result<Option<Bytes>, StoreError>> {
        let is_cached = self.misses.fetch_add(1, Ordering::SeqCst) >= COLD_READS;
        is_cached.then(|| Ok(Some("cached".into())))
    }
    fn get(&self, _: Space, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
        assert!(!self.panics, "as told");
        self.waiting.fetch_add(1, Ordering::SeqCst);
        drop(self.disk.blocking_read());
        Ok(Some("cold".into()))
    }
    fn scan(&self, _: Space, _: &[u8], _: &[u8], _: usize) -> Result<Page, StoreError> {
        assert!(!self.panics, "as told");
        Ok(Page::default())
    }
    fn commit(&self, _: &[Change], _: Durability) -> Result<(), StoreError> {
        Ok(())
    }
    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

const COLD_READS: u64 = 8;

#[tokio::test]
async fn cold_reads_overlap_and_do_not_delay_a_cached_one() {
    let store = Arc::new(Cold::default());
    let (host, ..) = rig_on(store.clone(), 1);
    let slow = store.disk.write().await;
    let cold: Vec<_> = (0..COLD_READS).map(|_| spawn_run(&host, get(), SECOND)).collect();
    let start = Instant::now();
    while store.waiting.load(Ordering::SeqCst) < COLD_READS {
        assert!(start.elapsed() < Duration::from_secs(10), "the reads do not overlap");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(run(&host, get(), SECOND).await, seen(COLD_READS + 1));
    assert!(cold.iter().all(|read| !read.is_finished()));
    drop(slow);
    for read in cold {
        assert_matches!(read.await.unwrap(), Outcome::Read(_));
    }
    assert_eq!(host.deferred_reads(), COLD_READS);
}

#[tokio::test]
async fn a_cold_read_that_panics_ends_the_node() {
    let (host, _, ending) = rig_on(Arc::new(Cold { panics: true, ..Cold::default() }), 1);
    let _read = spawn_run(&host, get(), SECOND);
    ending.failed().await;
    assert!(ending.reason().is_some_and(|reason| reason.contains("panicked")));
}

#[tokio::test]
async fn a_write_is_answered_when_its_commit_is_reported_and_not_before() {
    let (host, commits, _) = rig(1);
    let writers: Vec<_> = (0..3).map(|_| spawn_run(&host, set(), SECOND)).collect();
    commits.until(3).await;
    assert!(writers.iter().all(|writer| !writer.is_finished()));
    host.feed(0, [WorkerInput::Refused(CommitId(2)), WorkerInput::Committed(CommitId(3))]);
    let mut outcomes = vec![];
    for writer in writers {
        outcomes.push(writer.await.unwrap());
    }
    assert_eq!(outcomes, [seen(0), failed(Reason::StoreRefused), seen(0)]);
}

/// A host whose workers know that there are partitions.
fn bootstrapped(workers: usize) -> (Host<Toy>, Arc<Queue>, Ending) {
    let (host, commits, ending) = rig(workers);
    let name = NodeName::new("node-0").unwrap();
    let member = Member { name: name.clone(), zone: String::new(), weight: 1 };
    let placement = Arc::new(Placement::bootstrap(vec![member], 1, PARTITIONS));
    let ids = BTreeMap::from([(name.clone(), NodeId(1))]);
    host.set_view(&Arc::new(View::new(NodeId(1), name, Boot(1), ClusterId(1), placement, ids)));
    commits.2.store(0, Ordering::SeqCst);
    (host, commits, ending)
}

#[tokio::test]
async fn the_ops_of_a_batch_share_turns_and_their_outcomes_come_in_their_order() {
    let (host, commits, _) = bootstrapped(4);
    let key = |i: usize| Key::new(format!("k{i}")).unwrap();
    let op = |i: usize| Op::set(key(i), Bytes::new(), Consistency::One);
    let ops: Vec<Op> = (0..100).map(op).collect();
    let worker = |op: &Op| op.partition(PARTITIONS).worker(4);
    let workers: Vec<usize> = ops.iter().map(worker).collect();
    let batch = spawn_many(&host, ops);
    commits.until(100).await;
    assert_eq!(commits.2.load(Ordering::SeqCst), 4, "one turn for each worker");
    // The last op of worker 2 is refused, and it alone.
    let of_two = workers.iter().filter(|worker| **worker == 2).count() as u64;
    for worker in 0..4 {
        let refused = (worker == 2).then_some(WorkerInput::Refused(CommitId(of_two)));
        host.feed(worker, refused.into_iter().chain([WorkerInput::Committed(CommitId(200))]));
    }
    let outcomes = batch.await.unwrap();
    let last = workers.iter().rposition(|worker| *worker == 2).unwrap();
    for (at, outcome) in outcomes.into_iter().enumerate() {
        let expected = if at == last { failed(Reason::StoreRefused) } else { seen(0) };
        assert_eq!(outcome, expected, "op {at}");
    }
}

#[tokio::test]
async fn a_large_batch_leaves_room_for_others_and_a_failed_node_answers_all_of_it() {
    let (host, commits, ending) = bootstrapped(1);
    let ops = vec![set(); 300];
    let batch = spawn_many(&host, ops.clone());
    commits.until(300).await;
    assert_eq!(commits.2.load(Ordering::SeqCst), 3, "turns of 128 ops");
    host.feed(0, [WorkerInput::Committed(CommitId(300))]);
    assert_eq!(batch.await.unwrap(), vec![seen(0); 300]);

    ending.fail("the disk is gone");
    let outcomes = run_many(&host, ops).await;
    let may_be = |outcome: &Outcome| matches!(outcome, Outcome::Failed(f) if f.maybe_applied);
    assert_eq!(outcomes.iter().filter(|outcome| may_be(outcome)).count(), 300);
}

#[tokio::test]
async fn before_the_placement_is_known_a_batch_is_answered_one_by_one() {
    let (host, ..) = rig(2);
    assert_eq!(run_many(&host, vec![get(), get()]).await, [seen(2), seen(3)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn commits_reach_the_committer_in_the_order_in_which_they_were_decided() {
    let (host, commits, _) = rig(1);
    for _ in 0..8 {
        let host = host.clone();
        tokio::spawn(async move {
            for _ in 0..200 {
                let _ = tokio::time::timeout(Duration::ZERO, run(&host, set(), SECOND)).await;
            }
        });
    }
    commits.until(1600).await;
    let submitted = commits.0.lock().unwrap();
    let ids: Vec<_> = submitted.iter().map(|(_, id, _)| *id).collect();
    assert_eq!(ids, (1..=1600).collect::<Vec<_>>());
    assert!(submitted.is_sorted_by_key(|(.., clock)| *clock));
}

#[tokio::test]
async fn a_deadline_is_kept_and_an_idle_worker_is_left_alone() {
    let (host, commits, _) = rig(2);
    let time = tokio::spawn(host.clone().keep_time());
    let start = Instant::now();
    // A later timer first: the earlier one must still be noticed.
    let late = spawn_run(&host, set(), 60 * SECOND);
    commits.until(1).await;
    assert_eq!(run(&host, set(), 30_000).await, failed(Reason::QuorumNotReached));
    let took = start.elapsed();
    assert!(took >= Duration::from_millis(30) && took < Duration::from_secs(5), "{took:?}");
    host.feed(0, [WorkerInput::Committed(CommitId(9))]);
    assert_eq!(late.await.unwrap(), seen(0));
    let ticks = host.stats().hedges;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(host.stats().hedges <= ticks + 1, "an idle worker is ticked");
    time.abort();
}

fn scan_query() -> ScanQuery {
    ScanQuery {
        partition: Partition(3),
        after: Bytes::new(),
        bytes_max: 100,
        consistency: Consistency::One,
        partial: false,
        filter: ScanFilter::default(),
    }
}

#[tokio::test]
async fn a_scan_that_panics_ends_the_node() {
    let (host, _, ending) = rig_on(Arc::new(Cold { panics: true, ..Cold::default() }), 1);
    let _scan = tokio::spawn(async move { host.page(scan_query(), SECOND).await.is_ok() });
    ending.failed().await;
    assert!(ending.reason().is_some_and(|reason| reason.contains("panicked")));
}

#[tokio::test]
async fn a_scan_is_carried_out_elsewhere_and_answered() {
    let (host, ..) = rig(1);
    let page = host.page(scan_query(), SECOND).await.map(|(page, _)| page);
    assert_eq!(page, Ok(MergedPage::default()));
}

#[tokio::test]
async fn messages_go_to_the_worker_of_their_partition_and_others_are_left() {
    let (host, ..) = rig(4);
    let header = Header {
        from: NodeId(2),
        placement: PlacementTag::default(),
        synced: CommitNumber(0),
        confirmed: true,
        trace: None,
    };
    let packet = |body| Packet { header, body };
    let data = |partition: u16| {
        let open = PeerMessage::OpenSession(OpenSession { boot: Boot(1) });
        packet(Body::Data(Partition(partition), open))
    };
    let control = packet(Body::Control("c".into()));
    let far = PeerMessage::ScanReply { call: CallId(1), answer: ScanAnswer::NotMine };
    let far = packet(Body::Data(Partition(u16::MAX), far));
    let mut batch = vec![data(0), data(4), control.clone(), data(1), far, data(64)];
    host.packets(&mut batch);
    assert_eq!(batch, [control]);
    assert_eq!(host.stats().passed, 5);
}

#[tokio::test]
async fn a_worker_that_panics_ends_the_node_and_releases_everyone() {
    let (host, commits, ending) = rig(1);
    let waiting = spawn_run(&host, set(), SECOND);
    commits.until(1).await;
    let op = Op::get(Key::new("panic").unwrap(), Consistency::One);
    assert!(spawn_run(&host, op, SECOND).await.is_err());
    let Outcome::Failed(failure) = run(&host, set(), SECOND).await else { panic!("served") };
    assert!(failure.maybe_applied);
    ending.failed().await;
    assert!(ending.reason().is_some_and(|reason| reason.contains("panicked")));
    host.give_up();
    let Outcome::Failed(failure) = waiting.await.unwrap() else { panic!("acknowledged") };
    assert!(failure.maybe_applied, "the outcome of a write that was begun is unknown");
}

#[tokio::test]
async fn a_failed_node_acknowledges_nothing_any_more() {
    let (host, commits, ending) = rig(1);
    let waiting = spawn_run(&host, set(), SECOND);
    commits.until(1).await;
    ending.fail("the disk is gone");
    host.feed(0, [WorkerInput::Committed(CommitId(1))]);
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(!waiting.is_finished());
    host.give_up();
    assert_matches!(waiting.await.unwrap(), Outcome::Failed(_));
}

#[tokio::test]
async fn workers_drain_at_once_and_older_conditions_do_not_undo_that() {
    let (host, ..) = rig(4);
    let serving = Conditions { confirmed: true, ..Conditions::default() };
    host.set_conditions(serving);
    assert_eq!(host.stats().in_flight, 4);
    host.drain();
    assert_eq!(host.stats().in_flight, 0);
    host.set_conditions(serving);
    assert_eq!(host.stats().in_flight, 0);
}
