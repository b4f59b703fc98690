//! Scripted runs of one register. A script decides who hears whom, and holds back chosen events.

use bytes::Bytes;
use coterie_base::{Key, RoundNumber};
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::register::{
    Answer, Journal, Operation, RegisterKey, RegisterResult, RegisterState, Request, Write,
};
use coterie_protocol::model::{Direction, Sealed};
use coterie_protocol::ring::{Change, Member, Placement};
use coterie_protocol::step::{Reach, Space, Tuning};
use coterie_protocol::wire::{
    Body, CallId, Packet, PeerMessage, Question, RegisterMessage, SyncAsk,
};
use coterie_protocol::worker::{Sender, WorkerInput};

use crate::checks::registers::Guarantees;
use crate::model::clock::{SECOND, Time};
use crate::model::event::{Event, News};
use crate::model::node::held_at;
use crate::model::place::Place;
use crate::model::trace::TraceMode;
use crate::world::state::{World, WorldConfig};

/// The register's first replicas, in order of preference.
pub(super) const A: usize = 0;
pub(super) const B: usize = 1;
pub(super) const C: usize = 2;
/// Nodes that can join.
pub(super) const D: usize = 3;
pub(super) const E: usize = 4;
pub(super) const F: usize = 5;

const PARTITIONS: u16 = 16;
/// No script waits longer for anything.
const PATIENCE: Time = 120 * SECOND;

/// The events that a script can hold back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Prepare,
    Accept,
    /// An Accept of the script's `marked` register, of a journal with entries, and of an empty one.
    MarkedAccept,
    Journal,
    EmptyJournal,
    List(Direction),
    Confirm,
    Compare,
    Read,
    Vote,
    /// The first request of a comparison or a catch-up.
    Fold,
    /// Any other request of anti-entropy, a rebuild or a transfer.
    Sync,
    /// Any other message of a worker.
    Data,
    /// A node's own events: a step of its committer, a read of the register's record, and a new view.
    Commit,
    Load,
    View,
    /// The return of a job with scripts.
    Job,
    /// The arrival of a request that fills a place.
    Fill,
}

/// Selects events by sender, receiver and kind.
type Filter = Box<dyn Fn(usize, usize, Kind) -> bool>;

pub(super) struct Script {
    pub(super) world: World,
    pub(super) key: RegisterKey,
    /// A register whose Accepts have a kind of their own.
    pub(super) marked: Option<RegisterKey>,
    /// The deadline of each call.
    pub(super) timeout: Time,
    /// Whether replicas may exchange records. Repairs would otherwise spoil most schedules.
    pub(super) repairs: bool,
    /// If false, only rebuilds and transfers may.
    pub(super) compares: bool,
    pub(super) guarantees: Guarantees,
    /// Violations that a schedule has seen itself.
    pub(super) faults: Vec<String>,
    /// The pairs of nodes that do not hear each other.
    cuts: Vec<(usize, usize)>,
    holds: Filter,
    held: Vec<Event>,
}

pub(super) fn get() -> Operation {
    Operation::Get
}

pub(super) fn add() -> Operation {
    Operation::Write(Write::Increment { delta: 1, ttl_ms: None }, None)
}

pub(super) fn set(value: &'static str, ttl_ms: Option<u64>) -> Operation {
    Operation::Write(Write::Set { kind: 0, value: value.into(), ttl_ms, keep_ttl: false }, None)
}

pub(super) fn delete() -> Operation {
    Operation::Write(Write::Delete, None)
}

impl Script {
    /// Three members, whose register is 1 with A as its proposer. With `control`, the nodes run control
    /// cores. Otherwise an oracle informs them, and three more nodes can join.
    pub(super) fn new(control: bool, tuning: Tuning, defect: Option<SeededDefect>) -> Self {
        Self::apart(0, control, tuning, defect)
    }

    /// The same with this one-way delay between A, B and C.
    pub(super) fn apart(
        delay: Time,
        control: bool,
        tuning: Tuning,
        defect: Option<SeededDefect>,
    ) -> Self {
        let mut world = World::new(WorldConfig {
            founders: 3,
            partitions: PARTITIONS,
            control,
            tuning,
            ..WorldConfig::new(1, if control { 3 } else { 6 }, TraceMode::Lines)
        });
        world.config.defect = defect;
        world.network.separate_zones(delay);
        (0..world.config.nodes).for_each(|node| world.start(node));
        if control {
            world.begin_streams();
        }
        let mut script = Self {
            key: RegisterKey::new(b"").unwrap(),
            marked: None,
            timeout: 20 * world.config.tuning.replica_timeout,
            world,
            repairs: true,
            compares: true,
            guarantees: Guarantees { ttls: true, settling: true },
            faults: Vec::new(),
            cuts: Vec::new(),
            holds: Box::new(|_, _, _| false),
            held: Vec::new(),
        };
        script.run(10_000);
        script.use_key(|_| true);
        script
    }

    /// Goes on with a new register that `fits`, and whose replicas are A, B and C in this order.
    pub(super) fn use_key(&mut self, fits: impl Fn(&RegisterKey) -> bool) {
        let calls = self.world.history.registers.len();
        let keys =
            (0..999).map(|n| RegisterKey::new(format!("{{{n}}}{calls}").as_bytes()).unwrap());
        let placement = self.world.observer.placement();
        self.key = keys
            .into_iter()
            .find(|key| fits(key) && replicas(placement, key) == [A, B, C])
            .unwrap();
        assert_eq!(self.value(A, add()), "1");
        self.run(1_000);
    }

    /// Goes on with an absent register of the same partition, and returns the previous one.
    pub(super) fn use_absent_key(&mut self) -> RegisterKey {
        let other = RegisterKey::new(&[&self.key.name()[..], b"-other"].concat()).unwrap();
        std::mem::replace(&mut self.key, other)
    }

    pub(super) fn run(&mut self, millis: u64) {
        let until = self.world.time + millis * 1_000;
        while self.step(until) {}
    }

    /// Runs until `done`, and returns whether that came.
    pub(super) fn wait(&mut self, done: impl Fn(&Self) -> bool) -> bool {
        let until = self.world.time + PATIENCE;
        while !done(self) && self.step(until) {}
        done(self)
    }

    /// Sends a request, and lets it get as far as it can without a timeout.
    pub(super) fn begin(&mut self, via: usize, operation: Operation) -> usize {
        let call = self.send(via, operation);
        self.run(100);
        call
    }

    pub(super) fn send(&mut self, via: usize, operation: Operation) -> usize {
        let timeout = self.timeout + operation.hold();
        self.world.call_register(via, Request::new(self.key.clone(), operation), timeout)
    }

    /// Waits for the result of a call. `None` if its connection broke.
    pub(super) fn result(&mut self, call: usize) -> Option<RegisterResult> {
        assert!(self.wait(|s| s.has_ended(call)), "call {call} never ended");
        self.world.history.registers[call].end.clone()?.1
    }

    pub(super) fn has_ended(&self, call: usize) -> bool {
        self.world.history.registers[call].end.is_some()
    }

    pub(super) fn ask(&mut self, via: usize, operation: Operation) -> RegisterResult {
        let call = self.send(via, operation);
        self.result(call).expect("the node is running")
    }

    /// The answer of a request that must succeed.
    pub(super) fn answer(&mut self, via: usize, operation: Operation) -> Answer {
        self.ask(via, operation).unwrap()
    }

    pub(super) fn value(&mut self, via: usize, operation: Operation) -> Bytes {
        self.answer(via, operation).value
    }

    /// Only these nodes hear each other, and all know it.
    pub(super) fn only(&mut self, nodes: &[usize]) {
        self.cut(|from, to| !nodes.contains(&from) || !nodes.contains(&to));
    }

    /// Cuts just these links for workers, which learn of it at once.
    pub(super) fn cut(&mut self, is_cut: impl Fn(usize, usize) -> bool) {
        let nodes = self.world.config.nodes;
        self.cuts.clear();
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            let is_cut = from != to && (is_cut(from, to) || is_cut(to, from));
            self.cuts.extend(is_cut.then_some((from, to)));
            let is_up = !is_cut && self.world.nodes[to].process.is_some();
            let reach = if is_up { Reach::Answers } else { Reach::Away };
            if from != to {
                self.feed(from, &WorkerInput::Reachability(self.world.nodes[to].id, reach));
            }
        }
    }

    pub(super) fn connect_all(&mut self) {
        self.cut(|_, _| false);
    }

    /// Holds back these events from now on, and delivers the held ones that are not among them.
    pub(super) fn hold(&mut self, holds: impl Fn(usize, usize, Kind) -> bool + 'static) {
        self.holds = Box::new(holds);
        for event in self.take_held() {
            self.deliver(event);
        }
        self.run(100);
    }

    pub(super) fn hold_accepts(&mut self, nodes: &'static [usize]) {
        self.hold(|_, to, kind| kind == Kind::Accept && nodes.contains(&to));
    }

    pub(super) fn release(&mut self) {
        self.hold(|_, _, _| false);
    }

    pub(super) fn take_held(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.held)
    }

    /// Loses the held messages, and holds nothing more.
    pub(super) fn discard(&mut self) {
        self.held.retain(|event| !matches!(event, Event::Envelope { .. }));
        self.release();
    }

    /// Kills a node and starts it again. Commits that it has not written are lost.
    pub(super) fn restart(&mut self, node: usize) {
        self.world.kill(node);
        self.world.start(node);
        self.run(1_000);
    }

    /// Corrupts a node's record, and lets the node notice.
    pub(super) fn damage(&mut self, node: usize) {
        self.damage_record(node, &self.key.stored().clone());
    }

    /// The same for any record of the register's partition.
    pub(super) fn damage_record(&mut self, node: usize, key: &Key) {
        let stored = Place { key: key.clone(), ..self.place() }.stored_key();
        self.world.nodes[node].disk.flip_bit(Space::Records, &stored, &mut self.world.rng);
        self.world.observer.damage(node, stored);
        self.sync((node + 1) % 3, node, SyncAsk::Key(key.clone()));
        self.run(500);
    }

    /// Delivers one node's record to another, as a repair would.
    pub(super) fn repair(&mut self, from: usize, to: usize) {
        self.push(from, to, self.sealed(from));
    }

    pub(super) fn sealed(&self, node: usize) -> Sealed {
        let place = self.place();
        held_at(&self.world.nodes[node], &place).unwrap().seal(place.partition, &place.key)
    }

    pub(super) fn push(&mut self, from: usize, to: usize, sealed: Sealed) {
        let key = self.key.stored().clone();
        self.sync(from, to, SyncAsk::Push(RoundNumber::default(), vec![(key, sealed)]));
        self.run(100);
    }

    /// The placement in which just these nodes are members.
    pub(super) fn plan(&self, members: &[usize]) -> Placement {
        let name = |node: usize| self.world.nodes[node].name.clone();
        let joins = members.iter().filter(|&&node| node > C);
        let joins = joins.map(|&node| Member { name: name(node), zone: String::new(), weight: 1 });
        let leaves = (A..=C).filter(|node| !members.contains(node)).map(name).collect();
        let change = Change { joins: joins.collect(), leaves, ..Change::default() };
        self.world.observer.placement().next(&change).unwrap()
    }

    /// Begins a ring change, and runs until its transfers are done. Nobody has heard of that yet.
    pub(super) fn transfer_to(&mut self, members: &[usize]) {
        self.world.add_version(self.plan(members));
        assert!(self.wait(|s| s.world.ring.news.1 == 2), "the transfer did not end");
    }

    /// Gives these nodes the current view, even if views are held back.
    pub(super) fn tell_view(&mut self, nodes: &[usize]) {
        for &node in nodes {
            let boot = self.world.nodes[node].starts;
            self.world.dispatch(Event::News { node, boot, news: News::View });
        }
    }

    /// What a node durably holds of the register.
    pub(super) fn stored(&self, node: usize) -> Option<RegisterState> {
        held_at(&self.world.nodes[node], &self.place()).as_ref().map(RegisterState::of)
    }

    pub(super) fn place(&self) -> Place {
        let partition = self.key.partition(PARTITIONS);
        Place { hint_for: None, partition, key: self.key.stored().clone() }
    }

    pub(super) fn feed(&mut self, node: usize, input: &WorkerInput) {
        self.world.feed_all(node, input);
        self.world.settle(node);
    }

    /// The first violation that the checker or the observer finds.
    pub(super) fn violation(&self) -> Option<String> {
        let histories = self.world.judge_registers(self.guarantees);
        assert_eq!(histories.undecided, 0);
        let observed = self.world.observer.violations().iter().map(ToString::to_string);
        histories.violations.into_iter().chain(observed).chain(self.faults.clone()).next()
    }

    fn sync(&mut self, from: usize, to: usize, ask: SyncAsk) {
        let sender = Sender {
            from: self.world.nodes[from].id,
            placement: self.world.observer.placement().tag,
            confirmed: true,
            trace: None,
        };
        let message = PeerMessage::Sync { call: CallId(0), ask };
        self.feed(to, &WorkerInput::Message(sender, self.place().partition, message));
    }

    fn step(&mut self, until: Time) -> bool {
        self.world.take_event(until).map(|event| self.deliver(event)).is_some()
    }

    fn deliver(&mut self, event: Event) {
        match self.classify(&event) {
            Some((from, to, _)) if self.cuts.contains(&(from, to)) => {}
            Some((_, _, Kind::Fold)) if !self.repairs || !self.compares => {}
            Some((_, _, Kind::Sync)) if !self.repairs => {}
            Some((from, to, kind)) if (self.holds)(from, to, kind) => self.held.push(event),
            Some(_) | None => _ = self.world.dispatch(event),
        }
    }

    fn classify(&self, event: &Event) -> Option<(usize, usize, Kind)> {
        match event {
            Event::Envelope { to, from, bytes, .. } => {
                Some((*from, *to, message_kind(bytes, self.marked.as_ref())?))
            }
            Event::Ran { node, .. } => Some((*node, *node, Kind::Job)),
            Event::RegisterRequest { call } => {
                let call = &self.world.history.registers[*call];
                call.request.place.as_ref().map(|_| (call.node, call.node, Kind::Fill))
            }
            Event::Disk { node, .. } => Some((*node, *node, Kind::Commit)),
            Event::ReadDone { at, key, .. } if *key == self.place().stored_key() => {
                Some((at.node, at.node, Kind::Load))
            }
            Event::News { node, news: News::View, .. } => Some((*node, *node, Kind::View)),
            _ => None,
        }
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.world.trace.lines().iter().for_each(|line| eprintln!("{line}"));
        }
    }
}

/// The replicas of a register, in order of preference.
pub(super) fn replicas(placement: &Placement, key: &RegisterKey) -> Vec<usize> {
    let name = |member: &u16| placement.members[usize::from(*member)].name.as_str();
    let number = |name: &str| name.strip_prefix("node-").unwrap().parse::<usize>().unwrap();
    placement.replicas(key.partition(PARTITIONS)).iter().map(name).map(number).collect()
}

/// `None` for a message of the control core.
fn message_kind(bytes: &Bytes, marked: Option<&RegisterKey>) -> Option<Kind> {
    let Body::Data(partition, message) = Packet::decode(bytes.clone()).unwrap().body else {
        return None;
    };
    Some(match message {
        PeerMessage::Sync { ask: SyncAsk::Fold(_), .. } => Kind::Fold,
        PeerMessage::Sync { ask, .. } if !ask.is_loss_notice() => Kind::Sync,
        PeerMessage::Search { .. } => Kind::Sync,
        PeerMessage::Register(RegisterMessage::Ask { question, .. }) => match question {
            Question::Prepare => Kind::Prepare,
            Question::Accept { key, state, .. } => {
                if RegisterKey::is_journal(key.stored()) {
                    let record = state.open(partition, key.stored()).unwrap();
                    let journal = Journal::of(&record).unwrap();
                    if journal.entries.is_empty() { Kind::EmptyJournal } else { Kind::Journal }
                } else if marked == Some(&key) {
                    Kind::MarkedAccept
                } else {
                    Kind::Accept
                }
            }
            Question::List(scan) => Kind::List(scan.direction),
            Question::Confirm => Kind::Confirm,
            Question::Compare => Kind::Compare,
            Question::Read { .. } => Kind::Read,
            Question::Handover { .. } => Kind::Data,
        },
        PeerMessage::Register(RegisterMessage::Vote { .. }) => Kind::Vote,
        _ => Kind::Data,
    })
}
