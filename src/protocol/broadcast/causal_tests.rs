//! Several publishers on a seeded network whose streams keep their order, but stall.

use std::collections::VecDeque;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

#[derive(Default)]
struct Net {
    now: Mono,
    nodes: Vec<Node>,
    /// By sender and receiver.
    streams: BTreeMap<(usize, usize), VecDeque<Bytes>>,
    /// For each message, those that its sender had published or received.
    earlier: Vec<BTreeSet<usize>>,
}

struct Node {
    core: Broadcast<()>,
    started: Mono,
    known: BTreeSet<usize>,
    delivered: Vec<usize>,
    confirmed: usize,
    gaps: usize,
}

fn number(args: &[Bytes]) -> usize {
    usize::from_le_bytes(*args[0].first_chunk().unwrap())
}

impl Net {
    fn new(size: usize) -> Self {
        let mut net = Self::default();
        net.nodes = (0..size).map(|node| net.process(node)).collect();
        (0..size).for_each(|node| net.link(node));
        net
    }

    fn process(&self, node: usize) -> Node {
        Node {
            core: Broadcast::new(NodeId(node as u128), Boot(self.now.0 + node as u64)),
            started: self.now,
            known: BTreeSet::new(),
            delivered: Vec::new(),
            confirmed: 0,
            gaps: 0,
        }
    }

    fn link(&mut self, node: usize) {
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            self.step(node, Input::Link(NodeId(peer as u128), true));
        }
    }

    fn step(&mut self, at: usize, input: Input<()>) {
        let node = &mut self.nodes[at];
        let mut send = |to: NodeId, frame| {
            self.streams.entry((at, to.0.try_into().unwrap())).or_default().push_back(frame);
        };
        for effect in node.core.step(Mono(self.now.micros_since(node.started)), input) {
            let mut answered = None;
            match effect {
                Effect::Send(to, frame) => send(to, frame),
                Effect::Gap(_) => node.gaps += 1,
                Effect::Serve(_, args, asker) => {
                    node.delivered.push(number(&args));
                    answered = asker;
                }
                Effect::Confirm(asker) => {
                    node.confirmed += 1;
                    answered = Some(asker);
                }
                Effect::Done(..) => {}
            }
            if let Some(Asker::Peer { hop, header }) = answered {
                send(hop, frame::encode(header, &Body::Answer(Vec::new())));
            }
        }
    }

    fn publish(&mut self, node: usize, bytes: usize) {
        let number = self.earlier.len();
        self.earlier.push(self.nodes[node].known.clone());
        self.nodes[node].known.insert(number);
        let args = vec![number.to_le_bytes().to_vec().into(), vec![0; bytes].into()];
        self.step(node, Input::Publish { others: (), own: (), args });
    }

    /// Returns whether the stream had a frame.
    fn read(&mut self, from: usize, to: usize) -> bool {
        let stream = self.streams.entry((from, to)).or_default();
        let Some(frame) = stream.pop_front() else { return false };
        if let (_, Body::Call(_, args, _)) = frame::decode(frame.clone()).unwrap() {
            self.nodes[to].known.insert(number(&args));
        }
        self.step(to, Input::Frame(NodeId(from as u128), frame));
        true
    }

    fn drain(&mut self, from: usize, to: usize) {
        while self.read(from, to) {}
    }

    /// Node 0 publishes a message that only node 1 reads. Node 1 then publishes one that node 2 reads.
    fn overtake(&mut self) {
        self.publish(0, 0);
        self.drain(0, 1);
        self.publish(1, 0);
        self.drain(1, 2);
    }

    /// Runs the timers of one node.
    fn wait(&mut self, node: usize, millis: u64) {
        let end = self.now.after_millis(millis);
        while let Some(at) = self.nodes[node].core.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.step(node, Input::Tick);
        }
        self.now = end;
    }
}

#[test]
fn every_node_delivers_every_message_after_all_that_its_sender_knew() {
    for seed in 0..200 {
        println!("seed {seed}");
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let size = rng.random_range(3..6);
        let mut net = Net::new(size);
        for _ in 0..400 {
            let from = rng.random_range(0..size);
            let to = rng.random_range(0..size);
            match rng.random_range(0..8) {
                0 => net.publish(from, 0),
                1 => net.drain(from, to),
                _ => _ = net.read(from, to),
            }
            net.now = net.now.after_millis(1);
            net.step(to, Input::Tick);
        }
        for to in 0..size {
            (0..size).for_each(|from| net.drain(from, to));
            let mut delivered = BTreeSet::new();
            for &message in &net.nodes[to].delivered {
                assert!(net.earlier[message].is_subset(&delivered), "{message} is early on {to}");
                assert!(delivered.insert(message), "{message} came twice on {to}");
            }
            assert_eq!((delivered.len(), net.nodes[to].gaps), (net.earlier.len(), 0));
        }
    }
}

#[test]
fn a_pause_of_the_receiver_does_not_end_the_wait_and_its_own_message_stays_behind() {
    let mut net = Net::new(3);
    net.overtake();
    net.now = net.now.after_millis(10_000);
    net.step(2, Input::Tick);
    net.publish(2, 0);
    net.drain(0, 2);
    assert_eq!(net.nodes[2].delivered, [0, 1, 2]);
}

#[test]
fn a_caller_that_is_not_heard_delays_others_once_and_their_calls_are_confirmed_meanwhile() {
    let mut net = Net::new(3);
    net.overtake();
    net.publish(2, 0);
    net.wait(2, 300);
    assert_eq!(net.nodes[2].confirmed, 2);
    net.wait(2, 1600);
    assert!(net.nodes[2].delivered.is_empty());
    net.wait(2, 300);
    assert_eq!(net.nodes[2].delivered, [1, 2]);
    net.overtake();
    assert_eq!(net.nodes[2].delivered, [1, 2, 4]);

    net.drain(0, 2);
    net.overtake();
    net.drain(0, 2);
    assert_eq!(net.nodes[2].delivered, [1, 2, 4, 0, 3, 5, 6], "it is awaited again");
}

#[test]
fn the_wait_ends_for_the_missing_call_and_not_for_those_that_are_held_behind_it() {
    let mut net = Net::new(4);
    net.overtake();
    net.publish(2, 0);
    net.drain(2, 3);
    net.wait(3, 1000);
    net.drain(1, 3);
    net.wait(3, 1200);
    assert_eq!(net.nodes[3].delivered, [1, 2]);
}

#[test]
fn a_gap_ends_the_wait_for_a_lost_cause() {
    let mut net = Net::new(3);
    net.overtake();
    net.streams.remove(&(0, 2));
    net.step(0, Input::Connected(NodeId(2)));
    net.drain(0, 2);
    assert_eq!((net.nodes[2].gaps, &net.nodes[2].delivered[..]), (1, &[1][..]));
}

#[test]
fn a_new_process_does_not_wait_for_calls_from_before_its_start() {
    let mut net = Net::new(3);
    net.publish(0, 0);
    net.drain(0, 1);
    net.now = net.now.after_millis(1000);
    net.nodes[2] = net.process(2);
    net.now = net.now.after_millis(1000);
    net.publish(1, 0);
    net.drain(1, 2);
    assert_eq!(net.nodes[2].delivered, [1]);
}

#[test]
fn held_messages_take_bounded_memory() {
    let mut net = Net::new(3);
    net.overtake();
    for megabytes in 1..=32 {
        net.publish(1, 1 << 20);
        net.drain(1, 2);
        assert_eq!(net.nodes[2].delivered.len(), if megabytes < 32 { 0 } else { 33 });
    }
}

#[test]
fn a_call_that_names_itself_as_its_cause_is_held_for_a_bounded_time() {
    let mut queue = HoldQueue::new();
    let call = CallId { boot: Boot(1), published: 1 };
    queue.push(Mono(0), call, &[Cause { call, age_micros: 0 }], 0, ());
    let released = std::iter::from_fn(|| {
        let now = queue.deadline()?;
        queue.tick(now);
        Some(queue.pop(now))
    });
    assert_eq!(released.take(30).flatten().count(), 1);
}

#[test]
fn calls_that_follow_each_other_name_one_cause_on_100_nodes() {
    let mut net = Net::new(100);
    for from in 0..100 {
        net.publish(from, 0);
        let sent = net.streams[&(from, (from + 1) % 100)].back().unwrap().clone();
        let (_, Body::Call(_, _, causes)) = frame::decode(sent).unwrap() else { panic!() };
        assert_eq!(causes.len(), from.min(1));
        (0..100).for_each(|to| net.drain(from, to));
    }
}
