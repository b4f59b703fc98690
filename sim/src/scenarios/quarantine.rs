//! A snapshot that is older than all remembered GC rounds: its ghosts go, its space returns, and no
//! last copy is destroyed.

use std::assert_matches;

use bytes::Bytes;
use coterie_base::{Partition, SmallSet};
use coterie_protocol::control::Consent;
use coterie_protocol::model::Consistency;
use coterie_protocol::model::register::{Operation, RegisterKey, Request, Write};
use coterie_protocol::step::{Change, Space, Tuning};
use coterie_protocol::wire::PeerMessage;
use coterie_protocol::worker::QUARANTINE_PREFIX;

use super::support::key;
use crate::model::clock::SECOND;
use crate::{Scenario, Tap};

const RECOVERS_MS: u64 = 120_000;
/// Names in one partition. Each is an ordinary key and a register.
const KEPT: usize = 0;
const OVERWRITTEN: usize = 1;
const DELETED: usize = 2;
const GARBAGE: usize = 3;

/// A cluster whose node 0 has an old snapshot.
struct Cluster {
    s: Scenario,
    names: Vec<String>,
    nodes: usize,
}

impl Cluster {
    fn new(nodes: usize) -> Self {
        let (collect_interval, collect_rest) = (1_000_000, 1_000);
        let tuning =
            Tuning { collect_interval, collect_rest, skew_ms_max: 1_000, ..Tuning::default() };
        let s = Scenario::replicated(nodes, u8::try_from(nodes).unwrap(), tuning);
        let partitions = s.world.config.partitions;
        let is_first = |name: &String| {
            key(name).partition(partitions) == Partition(0)
                && register(name).partition(partitions) == Partition(0).registers()
        };
        let names = (0..).map(|number| format!("k{number}")).filter(is_first).take(4).collect();
        let mut this = Self { s, names, nodes };
        for name in [KEPT, OVERWRITTEN, DELETED] {
            this.write(name, Some("old"));
        }
        this.s.snapshot(0);
        this.write(OVERWRITTEN, Some("new"));
        this.collect(DELETED);
        for _ in 0..5 {
            this.write(GARBAGE, Some("garbage"));
            this.collect(GARBAGE);
        }
        this
    }

    /// Sets or deletes a name in both key spaces.
    fn write(&mut self, name: usize, value: Option<&'static str>) {
        let name = &self.names[name];
        let write = if let Some(value) = value {
            self.s.put(0, name, value).unwrap();
            Write::Set { kind: 0, value: value.into(), ttl_ms: None, keep_ttl: false }
        } else {
            self.s.delete(0, name).unwrap();
            Write::Delete
        };
        let request = Request::new(register(name), Operation::Write(write, None));
        self.s.world.call_register(0, request, 2 * SECOND);
        self.s.run(1_000);
        assert_matches!(self.s.world.history.registers.last().unwrap().end, Some((_, Some(Ok(_)))));
    }

    fn collect(&mut self, name: usize) {
        self.write(name, None);
        let (keys, nodes) = (self.store_keys(name), self.nodes);
        let is_gone = |s: &Scenario| (0..nodes).all(|node| records(s, node, &keys) == [None, None]);
        assert!(self.s.wait(1_000_000, is_gone), "it was not collected");
        self.s.run(1_000);
    }

    fn store_keys(&self, name: usize) -> [Bytes; 2] {
        let name = &self.names[name];
        let stored = |partition: Partition, key: &[u8]| [&partition.0.to_be_bytes(), key].concat();
        let registers = stored(Partition(0).registers(), register(name).stored().bytes());
        [stored(Partition(0), name.as_bytes()).into(), registers.into()]
    }

    /// Restores node 0, and runs until it begins its first quarantine.
    fn restore(&mut self) {
        self.s.restore(0);
        self.s.start(0);
        let has_begun =
            |s: &Scenario| s.trace().iter().rev().take(50).any(|it| it.contains("quarantines"));
        assert!(self.s.wait(RECOVERS_MS, has_begun), "nothing was quarantined");
    }

    /// The names of which node 0 has a quarantined record, in either key space.
    fn quarantined(&self) -> SmallSet<usize> {
        let held = quarantined_keys(&self.s);
        let is_held = |key: &Bytes| held.iter().any(|it| it.ends_with(key));
        (0..self.names.len()).filter(|&name| self.store_keys(name).iter().any(is_held)).collect()
    }

    /// Gives the stopped node 0 what release 0.1.3 quarantined: all the records of its snapshot.
    fn add_old_quarantine(&mut self) {
        let node = &mut self.s.world.nodes[0];
        for (key, stored) in node.snapshot.as_ref().unwrap().disk.entries(Space::Records) {
            let key = [QUARANTINE_PREFIX, &5_u64.to_be_bytes(), b"r", key].concat().into();
            node.disk.put_meta(Change { space: Space::Meta, key, value: Some(stored.clone()) });
        }
    }

    fn await_rebuilds(&mut self) {
        let nodes = self.nodes;
        let is_done = |s: &Scenario| {
            (0..nodes).all(|it| s.not_ready(it).is_none()) && s.partitions_lost() == 0
        };
        self.s.run(5_000);
        assert!(self.s.wait(RECOVERS_MS, is_done), "the rebuilds did not end");
    }

    /// All replicas end up with the current data, and node 0 with nothing else.
    fn assert_recovers(&mut self) {
        self.await_rebuilds();
        assert!(self.s.wait(RECOVERS_MS, |s| quarantined_keys(s).is_empty()), "space is not freed");
        for (name, values) in [(KEPT, &["old"][..]), (OVERWRITTEN, &["new"]), (DELETED, &[])] {
            let keys = self.store_keys(name);
            let own = records(&self.s, 0, &keys);
            assert!(own.iter().all(|it| it.is_none() == values.is_empty()), "name {name}: {own:?}");
            assert!((1..self.nodes).all(|node| records(&self.s, node, &keys) == own));
            assert_eq!(self.s.get(0, &self.names[name], Consistency::All).unwrap(), values);
        }
    }
}

fn register(name: &str) -> RegisterKey {
    RegisterKey::new(name.as_bytes()).unwrap()
}

fn records(s: &Scenario, node: usize, keys: &[Bytes; 2]) -> [Option<Bytes>; 2] {
    keys.each_ref().map(|key| s.world.nodes[node].disk.read(Space::Records, key))
}

fn quarantined_keys(s: &Scenario) -> Vec<Bytes> {
    let page = s.world.nodes[0].disk.scan(Space::Meta, QUARANTINE_PREFIX, b"", usize::MAX);
    page.entries.into_iter().map(|(key, _)| key).collect()
}

#[test]
fn a_restored_replica_keeps_unchanged_records_in_place_and_stores_nothing_twice() {
    let mut cluster = Cluster::new(3);
    let kept = cluster.store_keys(KEPT);
    cluster.restore();
    let is_rewritten =
        |s: &Scenario| records(s, 0, &kept).contains(&None) || !quarantined_keys(s).is_empty();
    assert!(!cluster.s.wait(20_000, is_rewritten));
    cluster.assert_recovers();
}

#[test]
fn a_quarantine_continues_after_a_power_cut_at_any_step() {
    for millis in [0, 1, 2, 4, 8, 16, 50] {
        let mut cluster = Cluster::new(3);
        cluster.restore();
        cluster.s.run(millis);
        cluster.s.lose_power(0);
        cluster.s.start(0);
        cluster.assert_recovers();
    }
}

#[test]
fn what_only_a_dead_replica_may_share_stays_quarantined_until_that_returns() {
    let mut cluster = Cluster::new(3);
    cluster.restore();
    cluster.s.kill(2);
    cluster.s.run(100_000);
    cluster.s.kill(0);
    cluster.s.start(0);
    cluster.s.run(60_000);
    assert_eq!(cluster.quarantined(), [DELETED].into());
    assert_eq!(cluster.s.get(1, &cluster.names[DELETED], Consistency::One).unwrap(), [""; 0]);
    cluster.s.start(2);
    cluster.assert_recovers();
}

#[test]
fn nothing_is_deleted_while_all_other_replicas_are_dead() {
    let mut cluster = Cluster::new(3);
    cluster.restore();
    cluster.s.kill(1);
    cluster.s.kill(2);
    cluster.s.run(100_000);
    let quarantined = quarantined_keys(&cluster.s);
    for keys in [KEPT, OVERWRITTEN, DELETED].map(|name| cluster.store_keys(name)) {
        for (key, record) in keys.iter().zip(records(&cluster.s, 0, &keys)) {
            assert!(record.is_some() || quarantined.iter().any(|it| it.ends_with(key)), "{key:?}");
        }
    }
    assert_eq!(cluster.quarantined().len(), 3);
    cluster.s.start(1);
    cluster.s.start(2);
    cluster.assert_recovers();
}

#[test]
fn what_an_earlier_release_quarantined_is_freed_as_far_as_that_is_safe() {
    let mut cluster = Cluster::new(3);
    cluster.s.kill(2);
    cluster.s.kill(0);
    cluster.add_old_quarantine();
    cluster.s.start(0);
    cluster.s.run(60_000);
    assert_eq!(cluster.quarantined(), [DELETED].into());
    cluster.s.start(2);
    cluster.assert_recovers();
}

#[test]
fn replicas_that_were_replaced_since_a_quarantine_are_no_evidence() {
    let mut cluster = Cluster::new(3);
    for node in [1, 2] {
        cluster.s.wipe(node);
        cluster.s.start(node);
        cluster.await_rebuilds();
    }
    cluster.s.kill(0);
    cluster.add_old_quarantine();
    cluster.s.start(0);
    cluster.s.run(60_000);
    assert_eq!(cluster.quarantined(), [DELETED].into());
}

#[test]
fn a_replica_is_no_evidence_during_or_after_its_rebuild() {
    let mut cluster = Cluster::new(3);
    let is_sync = |it: &PeerMessage| matches!(it, PeerMessage::Sync { .. });
    cluster.s.intercept(move |_, _, it| if is_sync(it) { Tap::Drop } else { Tap::Pass });
    cluster.s.wipe(2);
    cluster.s.start(2);
    assert!(cluster.s.wait(RECOVERS_MS, |s| s.not_ready(2).is_none()));
    cluster.s.kill(0);
    cluster.add_old_quarantine();
    cluster.s.start(0);
    cluster.s.run(30_000);
    assert_eq!(cluster.quarantined(), [DELETED].into());
    cluster.s.release();
    cluster.await_rebuilds();
    cluster.s.run(60_000);
    assert_eq!(cluster.quarantined(), [DELETED].into());
}

#[test]
fn the_only_replica_keeps_what_it_has_no_successor_of() {
    let mut cluster = Cluster::new(1);
    cluster.s.kill(0);
    cluster.add_old_quarantine();
    cluster.s.start(0);
    cluster.s.run(60_000);
    assert_eq!(cluster.quarantined(), [DELETED].into());
}

#[test]
fn the_oldest_snapshot_keeps_one_copy_when_a_majority_or_all_are_restored() {
    for restored in [2, 3] {
        let mut cluster = Cluster::new(3);
        (1..restored).for_each(|node| cluster.s.snapshot(node));
        cluster.write(GARBAGE, Some("later"));
        cluster.s.run(5_000);
        if restored == 3 {
            // Only a node that remembers later commits notices a rollback.
            cluster.s.snapshot(2);
        }
        (0..restored).for_each(|node| cluster.s.restore(node));
        cluster.s.consent(Consent { rollback: true, ..Consent::default() });
        for node in 0..3 {
            cluster.s.kill(node);
            cluster.s.start(node);
        }
        cluster.assert_recovers();
    }
}
