//! What a node costs in clusters of different sizes, and which faults a large cluster finds.
//!
//! The nodes are complete, and have default settings but for their number of partitions.

use std::collections::BTreeSet;

use coterie_base::{InsertAll as _, Key};
use coterie_protocol::model::register::{Operation, RegisterKey, Request};
use coterie_protocol::model::{Consistency, Op};
use rand::RngExt;

use super::faults::sickness::Sickness;
use super::model::clock::{SECOND, Time};
use super::model::trace::TraceMode;
use super::world::state::{World, WorldConfig};

/// More than the slow-node monitors need to fall asleep.
const SETTLE: Time = 40 * SECOND;
const MEASURED: u64 = 30;
const LARGE: usize = 48;

struct Cluster {
    world: World,
    /// Whether a client sends node 0 one GET a second.
    has_client: bool,
}

impl Cluster {
    fn start(nodes: usize, partitions: u16, prepare: impl FnOnce(&mut World)) -> Self {
        let config = WorldConfig::new(1, nodes, TraceMode::Hash);
        let mut world = World::new(WorldConfig { partitions, zones: Some(3), ..config });
        prepare(&mut world);
        (0..nodes).for_each(|node| world.start(node));
        world.begin_streams();
        let mut cluster = Self { world, has_client: false };
        cluster.wait("every node is confirmed", 20, |it| {
            let mut processes = it.world.nodes.iter().flat_map(|node| &node.process);
            processes.all(|process| process.brain.conditions().confirmed)
        });
        cluster
    }

    /// A large cluster whose monitors have visited every link.
    fn busy() -> Self {
        let mut cluster = Self { has_client: true, ..Self::start(LARGE, 64, |_| {}) };
        cluster.pass(15 * SECOND);
        cluster
    }

    fn pass(&mut self, time: Time) {
        for _ in 0..time / SECOND {
            if self.has_client {
                let name = format!("k{}", self.world.rng.random_range(0..100));
                let key = RegisterKey::new(name.as_bytes()).unwrap();
                self.world.call_register(0, Request::new(key, Operation::Get), 5 * SECOND);
            }
            let until = self.world.time + SECOND;
            while self.world.next(until).is_some() {}
        }
        assert_eq!(self.world.observer.violations(), []);
    }

    fn wait(&mut self, what: &str, seconds: u64, holds: impl Fn(&Self) -> bool) {
        let limit = self.world.time + seconds * SECOND;
        while !holds(self) {
            assert!(self.world.time < limit, "not within {seconds} s: {what}");
            self.pass(SECOND);
        }
    }

    /// The messages and bytes that a node sends in a second, on average.
    fn rates(&mut self) -> [u64; 2] {
        let before = self.world.sent;
        self.pass(MEASURED * SECOND);
        let (after, nodes) = (self.world.sent, self.world.config.nodes as u64);
        [after.messages - before.messages, after.bytes - before.bytes]
            .map(|it| it.div_ceil(MEASURED * nodes))
    }

    /// Whether all nodes but the slow ones find just those slow.
    fn finds_slow(&self, slow: &[usize]) -> bool {
        let slow: BTreeSet<_> = slow.iter().map(|&node| self.world.nodes[node].id).insert_all();
        let others = self.world.nodes.iter().filter(|node| !slow.contains(&node.id));
        others.flat_map(|node| &node.process).all(|process| process.slow.iter().eq(&slow))
    }

    /// The peers that a node cannot reach.
    fn unreachable_from(&self, node: usize) -> Vec<String> {
        let node = &self.world.nodes[node];
        let control = &node.process.as_ref().unwrap().brain.mind().unwrap().control;
        let members = control.members(node.clock.now(self.world.time)).into_iter();
        members.filter(|it| !it.reachable).map(|it| it.name).collect()
    }

    /// A pair of nodes of which neither is a successor of the other. The greater ID is last.
    fn unwatched_link(&self) -> (usize, usize) {
        let nodes: Vec<usize> = self.world.ids.values().copied().collect();
        (nodes[10], nodes[30])
    }

    fn cut(&mut self, a: usize, b: usize) {
        self.world.network.set_cut(a, b, true);
        self.world.network.set_cut(b, a, true);
    }
}

/// A node's [rates](Cluster::rates): idle, with one client, and then also with a node down.
fn costs(nodes: usize, partitions: u16, prepare: impl FnOnce(&mut World)) -> [[u64; 2]; 3] {
    let mut cluster = Cluster::start(nodes, partitions, prepare);
    cluster.pass(SETTLE);
    let idle = cluster.rates();
    cluster.has_client = true;
    cluster.pass(SETTLE);
    let busy = cluster.rates();
    cluster.world.kill(1);
    [idle, busy, cluster.rates()]
}

/// Asserts that a node of the larger cluster sends at most `percent` of the messages.
fn compare(sizes: [usize; 2], partitions: u16, percent: u64, prepare: fn(&mut World)) {
    let [small, large] = sizes.map(|nodes| costs(nodes, partitions, prepare));
    let rows = ["idle", "one GET a second", "and a node dies"].into_iter().zip(small).zip(large);
    for ((name, small), large) in rows.clone() {
        println!("{name:16}  [messages, bytes] a second on {sizes:?} nodes: {small:?}, {large:?}");
    }
    for ((name, [small, _]), [large, _]) in rows {
        assert!(100 * large <= percent * small, "{name}: {small} and {large} messages a second");
    }
}

fn separate_zones(world: &mut World) {
    world.network.separate_zones(10_000);
}

#[test]
fn a_node_sends_no_more_in_a_cluster_three_times_as_large() {
    compare([8, 24], 64, 125, |_| {});
}

#[test]
#[ignore = "soak: simulates 24 nodes twice"]
fn distant_zones_do_not_make_all_pairs_talk() {
    compare([8, 24], 64, 125, separate_zones);
}

#[test]
fn one_distant_peer_costs_the_others_little() {
    let [_, [near, _], _] = costs(12, 64, |_| {});
    let [_, [far, _], _] = costs(12, 64, |world| world.sicken(11, Sickness::SlowLinks(10_000)));
    assert!(4 * far <= 5 * near, "{near} and {far} messages a second");
}

#[test]
#[ignore = "benchmark: simulates 300 nodes"]
fn benchmark_300_nodes_against_12() {
    compare([12, 300], 4096, 300, |_| {});
}

#[test]
fn every_node_of_a_large_cluster_learns_of_slow_nodes_and_links() {
    let mut cluster = Cluster::busy();
    cluster.world.sicken(5, Sickness::SlowCommits(SECOND / 10));
    cluster.world.sicken(6, Sickness::SlowLinks(SECOND / 20));
    cluster.wait("both nodes are slow", 8, |it| it.finds_slow(&[5, 6]));
    [5, 6].into_iter().for_each(|node| cluster.world.cure(node));
    cluster.wait("no node is slow", 16, |it| it.finds_slow(&[]));
    let (near, far) = cluster.unwatched_link();
    cluster.world.network.stretch(near, far, SECOND / 5);
    cluster.wait("one end of the link is slow", 20, |it| it.finds_slow(&[far]));
    let other = *cluster.world.ids.values().nth(40).unwrap();
    cluster.world.network.stretch(near, other, SECOND / 5);
    cluster.wait("the node with two slow links is slow", 20, |it| it.finds_slow(&[near]));
}

#[test]
fn a_large_cluster_finds_a_cut_link_while_it_has_clients() {
    let mut cluster = Cluster::busy();
    let (a, b) = cluster.unwatched_link();
    cluster.cut(a, b);
    let name = cluster.world.nodes[b].name.to_string();
    cluster.wait("the link is found", 13, |it| it.unreachable_from(a) == [name.clone()]);
}

#[test]
fn an_idle_node_of_a_large_cluster_notices_that_it_is_cut_off() {
    let mut cluster = Cluster::start(LARGE, 64, |_| {});
    cluster.pass(SETTLE);
    (1..LARGE).for_each(|other| cluster.cut(0, other));
    cluster.wait("it reaches nobody", 11, |it| it.unreachable_from(0).len() == LARGE - 1);
    cluster
        .wait("nobody reaches it", 5, |it| (1..LARGE).all(|at| it.unreachable_from(at).len() == 1));
}

#[test]
fn a_rolled_back_disk_is_not_confirmed_by_a_majority_that_outruns_its_watchers() {
    let mut cluster = Cluster::start(12, 64, |_| {});
    cluster.pass(SETTLE);
    cluster.world.snapshot(0);
    // Only node 1 hears of the commits that are then lost.
    (2..12).for_each(|other| cluster.cut(0, other));
    for n in 0..30 {
        let set = Op::set(Key::new(format!("k{n}")).unwrap(), "v".into(), Consistency::One);
        cluster.world.submit(0, set, vec![0], SECOND);
        cluster.pass(SECOND);
    }
    let id = cluster.world.nodes[0].id;
    assert!(cluster.world.restore(0));
    cluster.world.network.mend();
    cluster.pass(10 * SECOND);
    cluster.world.network.stretch(1, 0, SECOND);
    cluster.world.start(0);
    let until = cluster.world.time + 10 * SECOND;
    while cluster.world.nodes[0].id == id {
        assert!(cluster.world.next(until).is_some(), "the rollback went unnoticed");
        let node = &cluster.world.nodes[0];
        let is_confirmed = node.process.iter().any(|it| it.brain.conditions().confirmed);
        assert!(node.id != id || !is_confirmed);
    }
}
