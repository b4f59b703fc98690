//! What each kind of request costs across three zones, with default settings.

use std::time::Duration;

use coterie_base::{Key, RequestId, SmallSet};
use coterie_protocol::model::register::{Condition, Operation, RegisterKey, Request, Write};
use coterie_protocol::model::{Action, Consistency, Op};
use coterie_protocol::wire::PeerMessage;
use coterie_protocol::worker::Worker;
use rand::RngExt;

use super::faults::sickness::Sickness;
use super::model::clock::{SECOND, Time};
use super::model::history::End;
use super::model::trace::TraceMode;
use super::world::state::{Tap, World, WorldConfig};

const PARTITIONS: u16 = 256;
const REQUESTS: u32 = 60;
const TIMEOUT: Time = 5 * SECOND;

/// Numbers of nodes.
const COLUMNS: [usize; 3] = [3, 6, 48];
/// A name, a request, its group of keys, and the most round trips in each column.
const ROWS: [(&str, Kind, usize, [f64; 3]); 7] = [
    ("first SET", Kind::RegisterSet, 0, [2.0, 2.0, 2.0]),
    ("SET", Kind::RegisterSet, 0, [2.0, 2.0, 2.0]),
    ("GET", Kind::RegisterGet, 0, [1.3, 1.6, 2.0]),
    ("GET, absent", Kind::RegisterGet, 1, [1.3, 1.6, 2.0]),
    ("SET NX", Kind::RegisterCreate, 2, [2.0, 2.0, 2.0]),
    ("Set", Kind::Set, 0, [1.3, 1.3, 1.3]),
    ("Get", Kind::Get, 0, [1.1, 1.1, 1.1]),
];
/// The group of keys that other clients use.
const BACKGROUND: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Set,
    Get,
    RegisterSet,
    RegisterGet,
    RegisterCreate,
}

struct Cluster {
    world: World,
    round_trip: Time,
    is_busy: bool,
    /// Groups of keys. No two registers share a partition.
    keys: Vec<Vec<String>>,
}

impl Cluster {
    /// A cluster whose first register was written a minute ago.
    fn start(nodes: usize, round_trip: Time, is_busy: bool) -> Self {
        let config = WorldConfig::new(1, nodes, TraceMode::Hash);
        let config = WorldConfig { partitions: PARTITIONS, workers: 2, zones: Some(3), ..config };
        let mut world = World::new(config);
        world.network.separate_zones(round_trip / 2);
        (0..nodes).for_each(|node| world.start(node));
        world.begin_streams();
        let mut used = SmallSet::new();
        let mut names = (0..10_000).map(|n| format!("k{n}")).filter(|name| {
            used.insert(RegisterKey::new(name.as_bytes()).unwrap().partition(PARTITIONS))
        });
        let keys = (0..=BACKGROUND).map(|_| names.by_ref().take(REQUESTS as usize).collect());
        let mut cluster = Self { world, round_trip, is_busy: false, keys: keys.collect() };
        cluster.pass(20 * SECOND);
        cluster.time(Kind::RegisterSet, BACKGROUND, 0);
        cluster.pass(55 * SECOND);
        cluster.is_busy = is_busy;
        cluster.pass(5 * SECOND);
        cluster
    }

    /// In a busy cluster, other clients send four requests in each round trip.
    fn pass(&mut self, time: Time) {
        let until = self.world.time + time;
        while self.world.time < until {
            if self.is_busy {
                let kind = ROWS[self.world.rng.random_range(0..ROWS.len())].1;
                let key = self.world.rng.random_range(0..REQUESTS as usize);
                self.send(kind, BACKGROUND, key);
            }
            let next = self.world.time + self.round_trip / 4;
            while self.world.next(next).is_some() {}
        }
    }

    /// Sends a request to a random node, and returns its index in the history of its key space.
    fn send(&mut self, kind: Kind, group: usize, key: usize) -> usize {
        let (world, name) = (&mut self.world, &self.keys[group][key]);
        let via = world.rng.random_range(0..world.config.nodes);
        let value = world.rng.random::<u64>().to_string().into();
        let set = |value| Write::Set { kind: 0, value, ttl_ms: None, keep_ttl: false };
        let operation = match kind {
            Kind::RegisterGet => Operation::Get,
            Kind::RegisterSet => Operation::Write(set(value), None),
            Kind::RegisterCreate => Operation::Write(set(value), Some(Condition::Exists(false))),
            Kind::Set | Kind::Get => {
                let (key, level) = (Key::new(name.clone()).unwrap(), Consistency::Quorum);
                let mut op = if kind == Kind::Set {
                    Op::set(key, value, level)
                } else {
                    Op::get(key, level)
                };
                if let Action::Put(put) = &mut op.action {
                    put.request = Some(RequestId(world.rng.random()));
                }
                return world.submit(0, op, vec![via], TIMEOUT);
            }
        };
        let key = RegisterKey::new(name.as_bytes()).unwrap();
        world.call_register(via, Request::new(key, operation), TIMEOUT)
    }

    /// The latency of a request, which must succeed.
    fn time(&mut self, kind: Kind, group: usize, key: usize) -> Duration {
        let (begin, at) = (self.world.time, self.send(kind, group, key));
        while self.world.time < begin + 2 * TIMEOUT {
            self.pass(1);
            let ended = if matches!(kind, Kind::Set | Kind::Get) {
                let op = &self.world.history.ops[at];
                assert!(!matches!(op.end, Some(End::Failed(_))) && !op.unchecked, "{op:?}");
                op.ended
            } else {
                let call = &self.world.history.registers[at];
                assert!(matches!(call.end, None | Some((_, Some(Ok(_))))), "{call:?}");
                call.end.as_ref().map(|end| end.0)
            };
            if let Some(ended) = ended {
                return Duration::from_micros(ended - begin);
            }
        }
        panic!("{kind:?} {at} never ended");
    }

    /// The nodes that any node finds slow.
    fn slow(&self) -> SmallSet<usize> {
        let processes = self.world.nodes.iter().filter_map(|node| node.process.as_ref());
        processes.flat_map(|it| &it.slow).map(|id| self.world.ids[id]).collect()
    }

    fn hedges_and_hints(&self) -> (u64, u64) {
        let processes = self.world.nodes.iter().filter_map(|node| node.process.as_ref());
        let stats = processes.flat_map(|it| &it.workers).map(Worker::stats);
        stats.fold((0, 0), |sum, it| (sum.0 + it.hedges, sum.1 + it.hints_written))
    }
}

#[test]
fn requests_stay_within_their_round_trips() {
    check_round_trips(&COLUMNS[..2]);
}

#[test]
#[ignore = "benchmark: simulates 48 nodes for minutes"]
fn benchmark_round_trips_on_48_nodes() {
    check_round_trips(&COLUMNS[2..]);
}

fn check_round_trips(sizes: &[usize]) {
    let (mut table, mut holds) = (Vec::new(), true);
    for (millis, is_busy) in [(60, false), (60, true), (200, false)] {
        for &nodes in sizes {
            let column = COLUMNS.iter().position(|&it| it == nodes).unwrap();
            let mut cluster = Cluster::start(nodes, millis * 1_000, is_busy);
            table.push(format!("{nodes} nodes, {millis} ms, busy: {is_busy}"));
            for (name, kind, group, limits) in ROWS {
                let total: Duration =
                    (0..REQUESTS as usize).map(|key| cluster.time(kind, group, key)).sum();
                let mean = (total / REQUESTS).div_duration_f64(Duration::from_millis(millis));
                let (limit, slow) = (limits[column], cluster.slow());
                holds &= mean <= limit && slow.is_empty();
                table.push(format!("  {name:12} {mean:.2}, at most {limit}; slow: {slow:?}"));
            }
            let (hedges, hints) = cluster.hedges_and_hints();
            let violations = cluster.world.observer.violations();
            holds &= hedges <= 6 && hints == 0 && violations.is_empty();
            table.push(format!("  {hedges} hedges, at most 6; {hints} hints; {violations:?}"));
        }
    }
    println!("mean round trips:\n{}", table.join("\n"));
    assert!(holds);
}

#[test]
fn distance_does_not_hide_a_slow_disk() {
    let mut cluster = Cluster::start(6, 60_000, true);
    cluster.world.sicken(4, Sickness::SlowCommits(SECOND / 10));
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.slow(), SmallSet::from([4]));
}

#[test]
fn an_idle_cluster_stops_renewing_sessions() {
    let mut cluster = Cluster::start(4, 60_000, true);
    cluster.is_busy = false;
    cluster.pass(70 * SECOND);
    cluster.world.tap = Some(Box::new(|from, to, message| {
        let is_renewal =
            matches!(message, PeerMessage::OpenSession(_) | PeerMessage::OpenSessions(_));
        assert!(!is_renewal, "from node-{from} to node-{to}");
        Tap::Pass
    }));
    cluster.pass(40 * SECOND);
}
