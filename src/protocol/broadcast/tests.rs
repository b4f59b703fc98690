//! Three nodes on a seeded network.

use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

#[derive(Default)]
struct Net {
    now: Mono,
    nodes: BTreeMap<u128, Broadcast<()>>,
    frames: Vec<(u128, u128, Bytes)>,
    /// By receiver: the last message of node 0, and whether a gap has been reported since.
    heard: BTreeMap<u128, (u64, bool)>,
    /// The number of answers to each call that has ended.
    answers: Vec<usize>,
    published: u64,
}

impl Net {
    fn new() -> Self {
        let mut net = Self::default();
        (0..3).for_each(|node| net.start(node));
        net
    }

    fn start(&mut self, node: u128) {
        self.nodes.insert(
            node,
            Broadcast::new(NodeId(node), Boot(3 * self.now.0 + u64::try_from(node).unwrap())),
        );
        self.heard.insert(node, (self.published, false));
        self.frames.retain(|it| it.1 != node);
        for peer in (0..3).filter(|peer| *peer != node) {
            self.step(node, Input::Link(NodeId(peer), true));
            self.step(peer, Input::Connected(NodeId(node)));
        }
    }

    fn step(&mut self, node: u128, input: Input<()>) {
        let Some(core) = self.nodes.get_mut(&node) else { return };
        let heard = self.heard.get_mut(&node).unwrap();
        for effect in core.step(self.now, input) {
            match effect {
                Effect::Send(to, bytes) => self.frames.push((node, to.0, bytes)),
                Effect::Gap(_) => heard.1 = true,
                Effect::Done((), answers) => self.answers.push(answers.len()),
                Effect::Serve(_, args, Some(Asker::Peer { hop, header })) => {
                    let number = u64::from_le_bytes(args[0][..8].try_into().unwrap());
                    assert!(
                        number == heard.0 + 1 || number > heard.0 && heard.1,
                        "{number} {heard:?}"
                    );
                    *heard = (number, false);
                    self.frames.push((node, hop.0, frame::encode(header, &Body::Answer(vec![]))));
                }
                Effect::Serve(_, _, Some(Asker::Own(()))) => {}
                Effect::Serve(..) | Effect::Confirm(_) => panic!("a call without causes was held"),
            }
        }
    }

    fn publish(&mut self, bytes: usize) {
        self.published += 1;
        let message = self.published.to_le_bytes().repeat(bytes / 8);
        self.step(0, Input::Publish { others: (), own: (), args: vec![message.into()] });
    }

    fn deliver(&mut self, at: usize) {
        let (from, to, bytes) = self.frames.remove(at);
        self.step(to, Input::Frame(NodeId(from), bytes));
    }

    fn wait(&mut self, millis: u64) {
        self.now = self.now.after_millis(millis);
        self.step(0, Input::Tick);
    }

    fn settle(&mut self) {
        for _ in 0..PROBES_MAX + 2 {
            while !self.frames.is_empty() {
                self.deliver(0);
            }
            self.wait(500);
        }
        assert_eq!(self.nodes[&0].deadline(), None, "it does not become idle");
    }
}

#[test]
fn messages_arrive_once_and_in_order_or_a_gap_is_reported() {
    for seed in 0..100 {
        println!("seed {seed}");
        let (mut net, mut rng) = (Net::new(), ChaCha8Rng::seed_from_u64(seed));
        for _ in 0..3 {
            for _ in 0..200 {
                let at = rng.random_range(0..net.frames.len().clamp(1, 3));
                match rng.random_range(0..40) {
                    0 => net.start(1),
                    1 => net.step(0, Input::Link(NodeId(2), rng.random())),
                    2..6 => net.wait(rng.random_range(0..300)),
                    6..12 => net.publish(8),
                    _ if net.frames.is_empty() => {}
                    12..15 => drop(net.frames.remove(at)),
                    15 => net.frames.push(net.frames[at].clone()),
                    _ => net.deliver(at),
                }
            }
            net.settle();
            assert_eq!(net.answers.len() as u64, net.published);
            for node in [1, 2] {
                assert!(net.heard[&node].0 == net.published || net.heard[&node].1);
            }
            net.start(0);
        }
    }
}

#[test]
fn a_cut_link_loses_nothing_and_a_dead_node_is_not_probed_for_ever() {
    let mut net = Net::new();
    net.step(0, Input::Link(NodeId(2), false));
    net.publish(8);
    net.settle();
    assert_eq!(net.heard[&2], (1, false));
    net.nodes.remove(&2);
    net.publish(8);
    net.settle();
    assert_eq!(net.answers, [2, 1]);
}

#[test]
fn stalled_peers_delay_one_call_and_get_a_bounded_backlog() {
    let mut net = Net::new();
    net.publish(8);
    net.wait(500);
    (0..9).for_each(|_| net.publish(1 << 20));
    assert_eq!(net.answers, [0; 10]);
    net.settle();
    assert_eq!(net.heard[&1], (5, true));
    net.publish(8);
    net.settle();
    assert_eq!(net.answers[10], 2);
}

#[test]
fn a_link_that_drops_frames_but_counts_as_up_is_bypassed_until_it_reconnects() {
    let mut net = Net::new();
    for _ in 0..DIRECT_PROBES_MAX + 4 {
        net.publish(8);
        while let Some(&(from, to, _)) = net.frames.first() {
            if (from, to) == (0, 2) {
                net.frames.remove(0);
            } else {
                net.deliver(0);
            }
        }
        net.wait(500);
    }
    assert_eq!((net.heard[&2].0, net.answers.last()), (net.published, Some(&2)));
    net.step(0, Input::Connected(NodeId(2)));
    net.settle();
    net.publish(8);
    assert!(net.frames.iter().map(|it| it.1).eq([1, 2]));
}
