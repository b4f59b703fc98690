//! Workers of a few nodes on a perfect network: what each rule looks like from outside. Faults
//! of every kind are the simulator's part.

mod allowances;
mod background;
mod bulk;
mod cost;
mod deadlines;
mod expiry;
mod formats;
mod forwarding;
mod gc;
mod hints;
mod hung_reads;
mod large_reads;
mod listings;
mod lost;
mod newcomers;
mod outlines;
mod partial_scans;
mod prefix_scans;
mod quorums;
mod ranges;
mod recent;
mod refusals;
mod requests;
mod ring;
mod sloppy;
mod slow_replicas;
mod sync;
mod transfers;
mod trees;
mod zones;

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{
    Actor, Boot, ClusterId, Dot, Key, Mono, NodeId, NodeName, Now, Partition, RequestId,
    RoundNumber, Stamp, Wall,
};

use super::continuation::*;
use super::services::testing::{node_id as id, node_name as name};
use super::services::*;
use super::*;
use crate::allowance::{Allowance, Oversized};
use crate::defect::SeededDefect;
use crate::model::{
    Action, Agreement, Consistency, Content, Failure, Listing, Op as ClientOp, Outcome, Outline,
    Put, Reason, Receipt, Record, ScanFilter, ScanQuery, Sealed, Seen, Sibling, VersionVector,
};
use crate::ring::zones::ZoneShortage;
use crate::ring::{Member, Placement, RingProgress, View};
use crate::step::{
    Change, CommitId, Conditions, MergedPage, Page, Reach, ReadFailed, Space, Stats, Ticket, Token,
    Tuning,
};
use crate::wire::{
    CallId, FeatureLevel, ForwardRequest, PeerMessage, PlacementTag, Session, SyncAsk, WriteRequest,
};

const SECOND: u64 = 1_000_000;

type Disk = BTreeMap<(Space, Bytes), Bytes>;

#[derive(Default)]
struct Node {
    disk: Disk,
    /// Commits that have not been reported yet.
    queue: VecDeque<(CommitId, Vec<Change>)>,
    /// Whether commits stay queued until they are released.
    held: bool,
    /// Answers of scans, while they are late.
    late_scans: Option<Vec<WorkerInput>>,
    /// Reads, while their answers are late.
    late_reads: Option<Vec<(Token, Space, Bytes)>>,
    /// How many point reads of records it has served.
    reads: usize,
    /// A partition in which a block of the disk cannot be read.
    unreadable: Option<Partition>,
    refuses: bool,
    down: bool,
    boots: u64,
    /// The highest clock of any commit.
    clock: Stamp,
    /// Bytes of records that reads and scans have returned.
    record_bytes_read: usize,
}

/// A cluster of one worker a node.
struct Cluster {
    workers: Vec<Worker>,
    nodes: Vec<Node>,
    placement: Arc<Placement>,
    /// The live placement versions that views are made of, the place of the one to be read, and of the
    /// newest that all have acknowledged.
    live: (Vec<Arc<Placement>>, usize, usize),
    defect: Option<SeededDefect>,
    /// Nodes whose ID replaced another.
    replaced: BTreeSet<usize>,
    /// Nodes whose directory held something under another node ID.
    with_past: BTreeSet<usize>,
    /// Whether nobody has confirmed of any peer that it has forgotten nothing.
    unconfirmed: bool,
    /// `replication.sloppy` on every node.
    is_sloppy: bool,
    level: FeatureLevel,
    now: Now,
    messages: VecDeque<(usize, NodeId, Partition, PeerMessage)>,
    /// Everything that was sent, for whoever wants to look.
    sent: Vec<(usize, NodeId, PeerMessage)>,
    replies: BTreeMap<Ticket, Outcome>,
    pages: Vec<Result<MergedPage, Failure>>,
    /// The empty partitions of each prefix probe.
    probes: Vec<Vec<Partition>>,
    listings: Vec<Listing>,
    events: Vec<(usize, WorkerEvent)>,
    /// The nodes that have acknowledged an unchecked write.
    unchecked: Vec<usize>,
    zone_failures: Vec<ZoneShortage>,
    incomplete_pages: usize,
    /// For every request.
    allowance: Allowance,
    oversized: Vec<Oversized>,
    tickets: u64,
    progress: Vec<RingProgress>,
    /// Who has found whom silent, or answering again.
    found: Vec<(usize, NodeId, bool)>,
}

impl Cluster {
    fn new(count: usize, replicas: u8) -> Self {
        Self::of(count, Placement::bootstrap(members(0..count), replicas, 64), None)
    }

    fn of(count: usize, placement: Placement, defect: Option<SeededDefect>) -> Self {
        let placement = Arc::new(placement);
        let mut cluster = Self {
            workers: vec![],
            nodes: (0..count).map(|_| Node::default()).collect(),
            live: (vec![placement.clone()], 0, 0),
            placement,
            defect,
            now: Now { mono: Mono(SECOND), wall: Wall(1_000_000) },
            messages: VecDeque::new(),
            sent: vec![],
            replaced: BTreeSet::new(),
            with_past: BTreeSet::new(),
            unconfirmed: false,
            is_sloppy: false,
            level: FeatureLevel::NEWEST,
            replies: BTreeMap::new(),
            pages: vec![],
            probes: vec![],
            listings: vec![],
            events: vec![],
            unchecked: vec![],
            zone_failures: vec![],
            incomplete_pages: 0,
            allowance: Allowance::UNLIMITED,
            oversized: vec![],
            tickets: 0,
            progress: vec![RingProgress::default(); count],
            found: vec![],
        };
        for node in 0..count {
            let worker = cluster.worker(node);
            cluster.workers.push(worker);
        }
        (0..count).for_each(|node| cluster.introduce(node));
        cluster
    }

    fn worker(&self, node: usize) -> Worker {
        // These tests reach into the disk: no copy in memory may hide that.
        self.worker_with(node, Tuning { recent_bytes_max: 0, ..Tuning::default() })
    }

    fn worker_with(&self, node: usize, tuning: Tuning) -> Worker {
        let boot = Boot((node as u64 + 1) * 1000 + self.nodes[node].boots);
        Worker::new(WorkerOptions {
            index: 0,
            workers: 1,
            tuning,
            recent_keys_bytes_max: 1 << 20,
            boot,
            clock: self.nodes[node].clock,
            is_restart: self.nodes[node].clock != Stamp::default(),
            seed: boot.0,
            defects: self.defect.into(),
        })
        .with_sloppy(self.is_sloppy)
    }

    /// Sets `replication.sloppy`.
    fn sloppy(mut self) -> Self {
        self.is_sloppy = true;
        self.workers.iter_mut().for_each(|worker| worker.cx.env.sloppy = true);
        self
    }

    fn at_level(mut self, level: FeatureLevel) -> Self {
        self.level = level;
        (0..self.nodes.len()).for_each(|node| self.show(node));
        self
    }

    fn set_confirmed(&mut self, node: usize, confirmed: bool) {
        self.input(
            node,
            WorkerInput::Conditions(Conditions { confirmed, ..Conditions::default() }),
        );
    }

    /// Gives a node another worker, with these settings.
    fn tune(&mut self, node: usize, tuning: Tuning) {
        self.workers[node] = self.worker_with(node, tuning);
        self.introduce(node);
    }

    fn introduce(&mut self, node: usize) {
        self.confirm(node);
        for other in (0..self.nodes.len()).filter(|&other| other != node) {
            let reach = if self.nodes[other].down { Reach::Away } else { Reach::Answers };
            self.input(node, WorkerInput::Reachability(id(other), reach));
        }
    }

    /// Lets a node serve, but tells it nothing about its connections.
    fn confirm(&mut self, node: usize) {
        self.show(node);
        let conditions = Conditions { confirmed: true, ..Conditions::default() };
        self.input(node, WorkerInput::Conditions(conditions));
    }

    /// Tells a node of the live placement versions.
    fn show(&mut self, node: usize) {
        let ids = (0..self.nodes.len()).map(|n| (name(n), id(n))).collect();
        let boot = self.workers[node].cx.env.config.boot;
        let (live, reads, acked) = &self.live;
        let view = View::new(id(node), name(node), boot, ClusterId(1), live[0].clone(), ids);
        let view = view.with_live(live, live[*reads].tag, Some(live[*acked].tag));
        let view = view.replacing(self.replaced.contains(&node));
        let view = view.with_past(self.with_past.contains(&node)).at_feature_level(self.level);
        self.input(node, WorkerInput::View(Arc::new(view)));
    }

    /// A peer says something to a node.
    fn says(
        &mut self,
        node: usize,
        from: NodeId,
        placement: PlacementTag,
        partition: Partition,
        message: PeerMessage,
    ) {
        let sender = (0..self.workers.len()).find(|&it| id(it) == from);
        let is_confirmed = sender.is_none_or(|it| self.workers[it].cx.env.conditions.confirmed);
        let (confirmed, trace) = (is_confirmed && !self.unconfirmed, None);
        self.input(
            node,
            WorkerInput::Message(Sender { from, placement, confirmed, trace }, partition, message),
        );
    }

    fn input(&mut self, node: usize, input: WorkerInput) {
        let mut out = vec![];
        self.workers[node].handle(self.now, input, &mut out);
        self.carry_out_all(node, out);
    }

    /// Carries effects out, and all that follows from them.
    fn carry_out_all(&mut self, node: usize, effects: Vec<WorkerEffect>) {
        let mut effects = VecDeque::from(effects);
        while let Some(effect) = effects.pop_front() {
            for input in self.carry_out(node, effect) {
                let mut out = vec![];
                self.workers[node].handle(self.now, input, &mut out);
                effects.extend(out);
            }
        }
    }

    /// A node finds out in mid-run that it has lost a partition.
    fn partition_lost(&mut self, node: usize, partition: Partition) {
        let worker = &mut self.workers[node];
        worker.cx.env.now = self.now;
        worker.cx.partition_lost(partition);
        worker.settle();
        let effects = worker.cx.env.take_effects();
        self.carry_out_all(node, effects);
    }

    fn answer_read(
        &mut self,
        node: usize,
        token: Token,
        space: Space,
        key: Bytes,
    ) -> Vec<WorkerInput> {
        let node = &mut self.nodes[node];
        let (shows_outline, space) = (space == Space::Outlines, space.stored());
        node.reads += usize::from(space == Space::Records);
        if let Some(late) = &mut node.late_reads {
            late.push((token, space, key));
            return vec![];
        }
        let value = node.disk.get(&(space, key.clone())).cloned();
        let value = value.map(|it| if shows_outline { outlined(&key, it) } else { it });
        if space == Space::Records {
            node.record_bytes_read += value.as_ref().map_or(0, Bytes::len);
        }
        vec![WorkerInput::ReadDone(token, Ok(value))]
    }

    fn carry_out(&mut self, node: usize, effect: WorkerEffect) -> Vec<WorkerInput> {
        match effect {
            WorkerEffect::Read { token, space, key } => {
                return self.answer_read(node, token, space, key);
            }
            WorkerEffect::Scan { token, space, prefix, .. }
                if space.stored() == Space::Records
                    && self.nodes[node]
                        .unreadable
                        .is_some_and(|p| prefix == p.0.to_be_bytes()[..]) =>
            {
                return vec![WorkerInput::Scanned(token, Err(ReadFailed))];
            }
            WorkerEffect::Scan { token, space, prefix, after, bytes_max } => {
                let page = page(&self.nodes[node].disk, space, &prefix, after, bytes_max);
                let records = page.entries.iter().filter(|_| space.stored() == Space::Records);
                self.nodes[node].record_bytes_read += records.map(|it| it.1.len()).sum::<usize>();
                return self.answer_scan(node, token, page);
            }
            WorkerEffect::ScanRange(token, space, scan) => {
                let page = ranges::read(&self.nodes[node].disk, space, &scan);
                return self.answer_scan(node, token, page);
            }
            WorkerEffect::Seek { token, mut prefixes } => {
                let disk = &self.nodes[node].disk;
                prefixes.retain(|it| {
                    !page(disk, Space::Records, it, Bytes::new(), 0).entries.is_empty()
                });
                return self.answer_scan(node, token, Page::of_prefixes(prefixes));
            }
            WorkerEffect::Commit { id, changes, clock } => {
                self.nodes[node].clock = clock.max(self.nodes[node].clock);
                self.nodes[node].queue.push_back((id, changes));
                if !self.nodes[node].held {
                    return self.flush(node);
                }
            }
            WorkerEffect::Send { to, partition, message, .. } => {
                self.sent.push((node, to, message.clone()));
                self.messages.push_back((node, to, partition, message));
            }
            WorkerEffect::Reply(ticket, outcome) => {
                match &outcome {
                    Outcome::Written(receipt) if receipt.unchecked => self.unchecked.push(node),
                    Outcome::Failed(failure) => self.zone_failures.extend(failure.zone_shortage),
                    Outcome::Written(_) | Outcome::Read(_) => {}
                }
                let earlier = self.replies.insert(ticket, outcome);
                assert!(earlier.is_none(), "{ticket:?} answered twice");
            }
            WorkerEffect::Oversized(_, size) => self.oversized.push(size),
            WorkerEffect::RegisterReply(..)
            | WorkerEffect::Run(..)
            | WorkerEffect::Reserved(..)
            | WorkerEffect::Publish(_) => unreachable!("the simulator tests these"),
            WorkerEffect::Activity(_)
            | WorkerEffect::SlowNodes(_)
            | WorkerEffect::LateReply(..)
            | WorkerEffect::RegistersInUse => {}
            WorkerEffect::Event(event) => self.events.push((node, event)),
            WorkerEffect::ScanReply(_, page) => {
                if matches!(page, Ok((_, Agreement::Incomplete))) {
                    self.incomplete_pages += 1;
                }
                self.pages.push(page.map(|(page, _)| page));
            }
            WorkerEffect::ProbeReply(_, empty) => self.probes.push(empty),
            WorkerEffect::ListReply(_, listing) => self.listings.push(*listing),
            WorkerEffect::Progress(progress) => self.progress[node] = progress,
            WorkerEffect::Reachable(peer, answers) => self.found.push((node, peer, answers)),
        }
        vec![]
    }

    fn answer_scan(&mut self, node: usize, token: Token, page: Page) -> Vec<WorkerInput> {
        let answer = WorkerInput::Scanned(token, Ok(page));
        let Some(late) = &mut self.nodes[node].late_scans else { return vec![answer] };
        late.push(answer);
        vec![]
    }

    fn flush(&mut self, node: usize) -> Vec<WorkerInput> {
        let mut inputs = vec![];
        while let Some((id, changes)) = self.nodes[node].queue.pop_front() {
            if self.nodes[node].refuses {
                inputs.push(WorkerInput::Refused(id));
                continue;
            }
            apply(&mut self.nodes[node].disk, changes);
            inputs.push(WorkerInput::Committed(id));
        }
        inputs
    }

    /// Carries out the first commit that is queued, and reports it.
    fn flush_one(&mut self, node: usize) {
        let rest = self.nodes[node].queue.split_off(1);
        let reports = self.flush(node);
        self.nodes[node].queue = rest;
        reports.into_iter().for_each(|report| self.input(node, report));
    }

    fn release(&mut self, node: usize) {
        self.nodes[node].held = false;
        for input in self.flush(node) {
            self.input(node, input);
        }
        self.deliver();
    }

    /// Delivers messages until none is left.
    fn deliver(&mut self) {
        while let Some((from, to, partition, message)) = self.messages.pop_front() {
            let node = index(to);
            if !self.nodes[node].down && !self.nodes[from].down {
                let known = self.workers[from].cx.env.view();
                let placement = known.map_or_default(|view| view.newest().tag());
                let from = id(from);
                self.says(node, from, placement, partition, message);
            }
        }
    }

    /// Lets time pass, with all that is due in it.
    fn pass(&mut self, micros: u64) {
        let end = self.now.mono.after_micros(micros);
        while self.now.mono < end {
            self.now.mono = self.now.mono.after_millis(5).min(end);
            self.now.wall.0 += 5;
            for node in 0..self.nodes.len() {
                if !self.nodes[node].down {
                    self.input(node, WorkerInput::Tick);
                }
            }
            self.deliver();
        }
    }

    fn start(&mut self, node: usize, op: ClientOp) -> Ticket {
        self.start_within(node, op, 5 * SECOND)
    }

    fn start_within(&mut self, node: usize, op: ClientOp, micros: u64) -> Ticket {
        let ticket = self.submit(node, op, micros);
        self.deliver();
        ticket
    }

    /// Starts a request and leaves its messages undelivered.
    fn submit(&mut self, node: usize, op: ClientOp, micros: u64) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let deadline = self.now.mono.after_micros(micros);
        let allowance = self.allowance;
        self.input(node, WorkerInput::Client { ticket, op, allowance, deadline, trace: None });
        ticket
    }

    fn run(&mut self, node: usize, op: ClientOp) -> Outcome {
        let ticket = self.start(node, op);
        if !self.replies.contains_key(&ticket) {
            self.pass(6 * SECOND);
        }
        self.replies.remove(&ticket).expect("every op ends")
    }

    fn set(&mut self, node: usize, key: &Key, value: &'static str) -> Receipt {
        let op =
            ClientOp::set(key.clone(), Bytes::from_static(value.as_bytes()), Consistency::Quorum);
        match self.run(node, op) {
            Outcome::Written(receipt) => receipt,
            other => panic!("{other:?}"),
        }
    }

    fn get(&mut self, node: usize, key: &Key, consistency: Consistency) -> Vec<String> {
        match self.run(node, ClientOp::get(key.clone(), consistency)) {
            Outcome::Read(read) => {
                let text = |value: &Bytes| String::from_utf8(value.to_vec()).unwrap();
                read.visible.iter().map(|sibling| text(&sibling.value)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn submit_scan(&mut self, node: usize, partition: Partition, r: Consistency, micros: u64) {
        let (ticket, after, bytes_max) = (Ticket(0), Bytes::new(), 1 << 20);
        let (consistency, deadline) = (r, self.now.mono.after_micros(micros));
        let (partial, filter) = (false, ScanFilter::default());
        let query = ScanQuery { partition, after, bytes_max, consistency, partial, filter };
        let scan = WorkerInput::ScanPage { ticket, query, deadline };
        self.input(node, scan);
    }

    fn scan(&mut self, node: usize, partition: Partition, r: Consistency) -> Option<Vec<Key>> {
        self.submit_scan(node, partition, r, SECOND);
        self.deliver();
        self.pass(2 * SECOND);
        let page = self.pages.pop().expect("every scan ends").ok()?;
        Some(page.entries.into_iter().map(|(key, _)| key).collect())
    }

    fn damage(&mut self, node: usize, key: &Key) {
        let mut bytes = self.nodes[node].disk[&place(key)].to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        self.nodes[node].disk.insert(place(key), bytes.into());
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node].down = true;
        self.nodes[node].queue.clear();
        for other in (0..self.nodes.len()).filter(|&other| other != node) {
            if !self.nodes[other].down {
                self.input(other, WorkerInput::Reachability(id(node), Reach::Away));
            }
        }
        self.deliver();
    }

    /// Gives a killed node a new worker, which knows nothing about the cluster.
    fn boot(&mut self, node: usize) {
        self.nodes[node].down = false;
        self.nodes[node].boots += 1;
        self.workers[node] = self.worker(node);
    }

    fn restart(&mut self, node: usize) {
        self.boot(node);
        self.introduce(node);
        self.meet(node);
    }

    /// The others reach a node again.
    fn meet(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|&other| other != node) {
            if !self.nodes[other].down {
                self.input(other, WorkerInput::Reachability(id(node), Reach::Answers));
            }
        }
        self.deliver();
    }

    /// Nobody who runs waits for the end of a write that it has forwarded.
    fn assert_nothing_forwarded(&self) {
        let running = self.workers.iter().zip(&self.nodes).filter(|(_, node)| !node.down);
        let calls = running.flat_map(|(worker, _)| worker.cx.rpc.calls());
        let mut forwarded = calls.filter(|call| matches!(call.purpose, Purpose::Forward { .. }));
        assert!(forwarded.next().is_none(), "never answered, never forgotten");
    }

    /// Nothing is left of any request once late answers do not count any more.
    fn assert_over(&mut self) {
        self.pass(11 * SECOND);
        for worker in &self.workers {
            assert_eq!(worker.stats().in_flight, 0, "{:?}", worker.coordinator);
            assert!((0..64).all(|p| !worker.rebuild.records.is_fetching(Partition(p))));
            let writes = |purpose: &Purpose| matches!(purpose, Purpose::Replicate { .. });
            assert!(!worker.cx.rpc.calls().any(|call| writes(&call.purpose)));
        }
    }

    fn replicas(&self, key: &Key) -> Vec<usize> {
        let replicas = self.placement.replicas(key.partition(64));
        replicas.iter().map(|&member| usize::from(member)).collect()
    }

    /// The first node that is not a replica of the key.
    fn stranger(&self, key: &Key) -> usize {
        let replicas = self.replicas(key);
        (0..self.nodes.len()).find(|node| !replicas.contains(node)).unwrap()
    }

    fn stored(&self, node: usize, key: &Key) -> Option<Record> {
        let partition = key.partition(64);
        let stored = self.nodes[node].disk.get(&place(key))?;
        Some(Sealed::from_stored(stored.clone()).unwrap().open(partition, key).unwrap())
    }

    /// Of how many of these keys a node stores something.
    fn held(&self, node: usize, keys: &[Key]) -> usize {
        keys.iter().filter(|key| self.stored(node, key).is_some()).count()
    }

    fn hints(&self, node: usize) -> usize {
        self.nodes[node].disk.keys().filter(|key| key.0 == Space::Hints).count()
    }

    fn stats(&self, node: usize) -> Stats {
        self.workers[node].stats()
    }

    /// Writes the key `k` through node 0.
    fn with_value(mut self, value: &'static str) -> (Self, Key) {
        let key = key("k");
        self.set(0, &key, value);
        (self, key)
    }

    /// Adds the key `k`, its replicas, and the first node that is not one of them.
    fn with_roles(self) -> (Self, Key, Vec<usize>, usize) {
        let key = key("k");
        let (replicas, stranger) = (self.replicas(&key), self.stranger(&key));
        (self, key, replicas, stranger)
    }

    fn kill_all(&mut self, nodes: impl IntoIterator<Item = usize>) {
        nodes.into_iter().for_each(|node| self.kill(node));
    }

    fn restart_all(&mut self, nodes: impl IntoIterator<Item = usize>) {
        nodes.into_iter().for_each(|node| self.restart(node));
    }

    fn reboot(&mut self, node: usize) {
        self.kill(node);
        self.restart(node);
    }

    /// Puts a record on a disk without telling the worker.
    fn store(&mut self, node: usize, key: &Key, record: &Record) {
        let sealed = record.seal(key.partition(64), key);
        self.nodes[node].disk.insert(place(key), sealed.stored().clone());
    }

    /// Removes a record from a disk without telling the worker.
    fn erase(&mut self, node: usize, key: &Key) {
        self.nodes[node].disk.remove(&place(key));
    }

    fn sends_write(&mut self, from: usize, to: usize, write: WriteRequest) {
        let partition = write.key.partition(64);
        self.says(to, id(from), self.placement.tag, partition, PeerMessage::Write(write));
    }

    /// Stops delaying a node's scans, answers the delayed ones, and returns their number.
    fn answer_scans(&mut self, node: usize) -> usize {
        let late = self.nodes[node].late_scans.take().unwrap_or_default();
        let count = late.len();
        late.into_iter().for_each(|answer| self.input(node, answer));
        count
    }

    /// Starts a write at node 0, and returns whether that node forwards it.
    fn forwards_write(&mut self, key: &Key) -> bool {
        self.sent.clear();
        self.start(0, put(key, "v", None, None));
        self.sent.iter().any(|sent| {
            matches!(sent, (0, _, PeerMessage::OpenSession(_) | PeerMessage::Forward(_)))
        })
    }

    #[track_caller]
    fn assert_written(&self, ticket: Ticket) -> &Receipt {
        match self.replies.get(&ticket) {
            Some(Outcome::Written(receipt)) => receipt,
            other => panic!("not written: {other:?}"),
        }
    }

    #[track_caller]
    fn assert_failed(&self, ticket: Ticket) {
        let outcome = self.replies.get(&ticket);
        assert_matches!(outcome, Some(Outcome::Failed(_)), "{outcome:?}");
    }
}

fn key(text: &'static str) -> Key {
    Key::new(text).unwrap()
}

fn put(key: &Key, value: &'static str, context: Option<Seen>, request: Option<u8>) -> ClientOp {
    let put = Put {
        value: Some(Bytes::from_static(value.as_bytes())),
        context,
        request: request.map(|byte| RequestId([byte; 16])),
        ..Put::default()
    };
    ClientOp {
        key: key.clone(),
        consistency: Consistency::Quorum,
        strict: false,
        sloppy: false,
        action: Action::Put(put),
    }
}

/// A page of a disk, as a store gives it.
/// What the store on disk shows of a record in [`Space::Outlines`].
fn outlined(key: &[u8], stored: Bytes) -> Bytes {
    Outline::encode(key, &stored).filter(|_| stored.len() > 16 << 10).unwrap_or(stored)
}

fn page(disk: &Disk, space: Space, prefix: &Bytes, after: Bytes, bytes_max: usize) -> Page {
    if space == Space::Outlines {
        let mut page = page(disk, Space::Records, prefix, after, bytes_max);
        page.entries.iter_mut().for_each(|(key, it)| *it = outlined(key, it.clone()));
        return page;
    }
    let mut page = Page { entries: vec![], done: true };
    let first = (space, after.clone().max(prefix.clone()));
    let mut bytes = 0;
    for ((found, key), value) in disk.range(first..) {
        if *found != space || !key.starts_with(prefix) {
            break;
        }
        if *key > after {
            bytes += key.len() + value.len();
            page.done = bytes <= bytes_max || page.entries.is_empty();
            if !page.done {
                break;
            }
            page.entries.push((key.clone(), value.clone()));
        }
    }
    page
}

fn members(of: impl IntoIterator<Item = usize>) -> Vec<Member> {
    let member = |node| Member { name: name(node), zone: String::new(), weight: 1 };
    of.into_iter().map(member).collect()
}

fn apply(disk: &mut Disk, changes: Vec<Change>) {
    for Change { space, key, value } in changes {
        match value {
            Some(value) => disk.insert((space, key), value),
            None => disk.remove(&(space, key)),
        };
    }
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap() - 1
}

fn numbered(prefix: &'static str) -> impl Iterator<Item = Key> {
    (0..).map(move |number| Key::new(format!("{prefix}-{number}")).unwrap())
}

/// Where a replica stores its own copy of a key.
fn place(key: &Key) -> (Space, Bytes) {
    (Space::Records, RecordId::own(key.partition(64), key).store_key())
}

/// A record with one value, written at `dot`.
fn record_at(dot: Dot, value: &str) -> Record {
    let content = Content::Value(value.to_owned().into());
    let sibling = Sibling { dot, content, expiry: None, request: None };
    Record::default().write(&VersionVector::default(), sibling)
}

fn write_request(call: u64, key: &Key, record: &Record) -> WriteRequest {
    let (call, record) = (CallId(call), record.seal(key.partition(64), key));
    let (key, round) = (key.clone(), RoundNumber::default());
    WriteRequest { call, key, record, hint_for: None, round, from_hint: false }
}

#[track_caller]
fn failed(outcome: Outcome) -> Failure {
    let Outcome::Failed(failure) = outcome else { panic!("not failed: {outcome:?}") };
    failure
}

fn strict(op: ClientOp) -> ClientOp {
    ClientOp { strict: true, ..op }
}

fn sloppy(op: ClientOp) -> ClientOp {
    ClientOp { sloppy: true, ..op }
}
