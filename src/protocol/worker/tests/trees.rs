//! Hash trees are what is durable: whatever is under way, refused, or being read.

use proptest::prelude::*;

use super::ring::joining;
use super::sync::{ROUND, name_of};
use super::*;
use crate::model::tree::Tree;
use crate::stored::partition_key;
use crate::worker::anti_entropy::{DIRTY_PREFIX, RescanReason};

impl Cluster {
    pub(super) fn scrub(&mut self, node: usize, partition: Partition) {
        let Worker { trees, cx, .. } = &mut self.workers[node];
        cx.env.now = self.now;
        trees.rescan(partition, RescanReason::Scrub, cx);
    }

    /// The tree of what a node's disk holds of a partition.
    pub(super) fn tree_of_disk(&self, node: usize, partition: Partition) -> Tree {
        let mut tree = Tree::default();
        let prefix = Bytes::copy_from_slice(&partition.0.to_be_bytes());
        let page = page(&self.nodes[node].disk, Space::Records, &prefix, Bytes::new(), usize::MAX);
        for (stored_key, stored) in page.entries {
            let key = Key::new(stored_key.slice(2..)).unwrap();
            tree.change(&key, None, Some(Sealed::from_stored(stored).unwrap().hash()));
        }
        tree
    }

    pub(super) fn assert_trees_are_true(&self, node: usize) {
        for partition in (0..64).map(Partition) {
            let known = self.workers[node].trees.known(partition).expect("all are read by now");
            assert_eq!(*known, self.tree_of_disk(node, partition), "{partition}");
        }
    }

    fn markers(&self, node: usize) -> usize {
        let meta = self.nodes[node].disk.keys().filter(|key| key.0 == Space::Meta);
        meta.filter(|key| key.1.starts_with(b"dirty/")).count()
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write(usize),
    /// One commit is done, or refused.
    Commit(bool),
    /// Answers of scans come late, or those that are late come.
    Late(bool),
    Pass,
    Scrub(u16),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0..40usize).prop_map(Step::Write),
        6 => prop::bool::weighted(0.8).prop_map(Step::Commit),
        1 => any::<bool>().prop_map(Step::Late),
        1 => Just(Step::Pass),
        1 => (0..64u16).prop_map(Step::Scrub),
    ];
    prop::collection::vec(step, 0..60)
}

/// One scan is answered; what is asked then waits again.
fn come_one(cluster: &mut Cluster) {
    let late = cluster.nodes[0].late_scans.as_mut().expect("scans are late");
    assert!(!late.is_empty(), "nothing was asked");
    let answer = late.remove(0);
    cluster.input(0, answer);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_merkle_tree_reflects_only_durable_records(steps in steps()) {
        let mut cluster = Cluster::new(1, 1);
        (0..30).for_each(|number| cluster.plant(0, &name_of(number), "planted"));
        let mut cluster = cluster.comparing();
        cluster.nodes[0].held = true;
        for step in steps {
            match step {
                Step::Write(number) => {
                    cluster.start(0, put(&name_of(number), "written", None, None));
                }
                Step::Commit(done) if !cluster.nodes[0].queue.is_empty() => {
                    cluster.nodes[0].refuses = !done;
                    cluster.flush_one(0);
                    cluster.nodes[0].refuses = false;
                }
                Step::Commit(_) => {}
                Step::Late(true) => _ = cluster.nodes[0].late_scans.get_or_insert_default(),
                Step::Late(false) => _ = cluster.answer_scans(0),
                Step::Pass => cluster.pass(50_000),
                Step::Scrub(partition) => {
                    cluster.scrub(0, Partition(partition));
                }
            }
        }
        cluster.answer_scans(0);
        cluster.release(0);
        cluster.pass(SECOND);
        cluster.assert_trees_are_true(0);
        prop_assert_eq!(cluster.stats(0).trees_rebuilt, 0);
    }
}

#[test]
fn a_partition_is_marked_only_by_an_unlogged_change_and_until_its_tree_is_saved() {
    let mut cluster = Cluster::new(1, 1).comparing();
    cluster.pass(ROUND);
    cluster.set(0, &key("k"), "value");
    assert_eq!(cluster.markers(0), 0);
    // The removal of a damaged record cannot be logged, because its hash is unknown.
    cluster.damage(0, &key("k"));
    cluster.set(0, &key("k"), "again");
    assert_eq!(cluster.markers(0), 1);
    cluster.pass(ROUND);
    assert_eq!(cluster.markers(0), 0);
}

#[test]
fn after_a_start_only_marked_partitions_are_read() {
    let mut cluster = Cluster::new(1, 1).comparing();
    for number in 0..300 {
        cluster.set(0, &name_of(number), "value");
    }
    cluster.pass(2 * ROUND);
    cluster.set(0, &name_of(1), "after the trees were saved");
    cluster.kill(0);
    let marker = partition_key(DIRTY_PREFIX, name_of(2).partition(64));
    cluster.nodes[0].disk.insert((Space::Meta, marker), Bytes::from_static(&[1]));
    cluster.nodes[0].late_scans = Some(vec![]);
    cluster.nodes[0].down = false;
    let mut cluster = cluster.comparing();
    let known = |cluster: &Cluster| 64 - cluster.stats(0).trees_unknown;
    // Hints, lost records, lost partitions and markers are looked through before it serves.
    while !cluster.workers[0].serves() {
        come_one(&mut cluster);
    }
    assert_eq!(known(&cluster), 0);
    // The saved trees, the quarantine and the change log are a page each. Partitions are read after them.
    (0..3).for_each(|_| come_one(&mut cluster));
    assert_eq!(known(&cluster), 63);
    cluster.answer_scans(0);
    cluster.assert_trees_are_true(0);
}

#[test]
fn a_scrub_finds_corrupt_records_and_records_that_the_tree_lacks() {
    let mut cluster = Cluster::new(2, 2).comparing();
    let (k, other) = (key("k"), key("other"));
    cluster.set(0, &k, "value");
    cluster.set(0, &other, "value");
    cluster.pass(ROUND);
    cluster.damage(0, &k);
    // Nobody has written it: a tree that is true would know of it.
    cluster.plant(0, &name_of(3), "from nowhere");
    for partition in [&k, &name_of(3)].map(|key| key.partition(64)) {
        cluster.scrub(0, partition);
    }
    cluster.pass(4 * ROUND);
    assert_eq!(cluster.stored(0, &k), cluster.stored(1, &k));
    assert!(cluster.events.contains(&(0, WorkerEvent::RecordLost(k.partition(64), k))));
    assert!(cluster.stats(0).trees_rebuilt > 0);
    assert!(cluster.stored(1, &name_of(3)).is_some(), "what was found was not exchanged");
    cluster.assert_trees_are_true(0);
}

#[test]
fn a_scrub_that_takes_longer_than_its_interval_still_finishes() {
    let mut cluster = Cluster::new(1, 1);
    cluster.tune(0, Tuning { scrub_interval: 64 * SECOND, ..Tuning::default() });
    cluster.pass(10 * SECOND);
    let scrubbed = |cluster: &Cluster| {
        let trees = &cluster.workers[0].trees;
        (0..64).filter(|&partition| trees.scrubbed_at(Partition(partition)).is_some()).count()
    };
    let before = scrubbed(&cluster);
    cluster.nodes[0].late_scans = Some(vec![]);
    cluster.pass(10 * SECOND);
    assert!(before > 0 && scrubbed(&cluster) == before);
    cluster.answer_scans(0);
    assert_eq!(scrubbed(&cluster), before + 1);
}

#[test]
fn a_block_that_cannot_be_read_keeps_no_other_partition_from_being_known() {
    let mut cluster = Cluster::new(3, 3).comparing();
    (0..20).for_each(|number| drop(cluster.set(0, &name_of(number), "value")));
    cluster.kill(0);
    cluster.nodes[0].unreadable = Some(name_of(0).partition(64));
    cluster.restart(0);
    cluster.pass(ROUND);
    assert_eq!(cluster.stats(0).trees_unknown, 1);
    cluster.nodes[0].unreadable = None;
    cluster.pass(ROUND);
    cluster.assert_trees_are_true(0);
}

/// It stayed the one that was scrubbed longest ago.
#[test]
fn a_block_that_cannot_be_read_keeps_no_other_partition_from_being_scrubbed() {
    let mut cluster = Cluster::new(3, 3);
    cluster.tune(0, Tuning { scrub_interval: 300 * SECOND, ..Tuning::default() });
    (0..20).for_each(|number| drop(cluster.set(0, &name_of(number), "value")));
    cluster.nodes[0].unreadable = Some(name_of(0).partition(64));
    cluster.pass(400 * SECOND);
    let before = cluster.stats(0).records_scrubbed;
    cluster.pass(400 * SECOND);
    assert!(cluster.stats(0).records_scrubbed >= before + 15);
}

/// A lane was compared only once all of its trees were known.
#[test]
fn a_block_that_cannot_be_read_keeps_no_other_partition_of_its_lane_from_being_compared() {
    let mut cluster = Cluster::of(2, Placement::bootstrap(members(0..2), 2, 128), None);
    let lying_in =
        |p| (0..10_000).map(name_of).find(|key| key.partition(128) == Partition(p)).unwrap();
    cluster.set(0, &lying_in(5), "unreadable");
    cluster.kill(0);
    cluster.run(1, ClientOp::set(lying_in(69), "missed".into(), Consistency::One));
    cluster.nodes[1].disk.retain(|place, _| place.0 != Space::Hints);
    cluster.nodes[0].unreadable = Some(Partition(5));
    cluster.restart(0);
    let mut cluster = cluster.comparing();
    cluster.pass(3 * ROUND);
    assert_eq!((cluster.stats(0).trees_unknown, cluster.records_exchanged()), (1, 1));
}

/// Everything was read again.
#[test]
fn saved_trees_count_though_the_ring_moves_while_they_are_loaded() {
    let (cluster, old, new) = joining(None);
    let mut cluster = cluster.comparing();
    (0..20).for_each(|number| drop(cluster.set(0, &name_of(number), "value")));
    cluster.pass(ROUND);
    cluster.kill(0);
    cluster.nodes[0].late_scans = Some(vec![]);
    cluster.restart(0);
    while !cluster.workers[0].serves() {
        come_one(&mut cluster);
    }
    cluster.live(&[&old, &new], 0, 0);
    assert!(cluster.stats(0).trees_unknown > 0, "nothing is left to be loaded");
    cluster.answer_scans(0);
    assert_eq!(cluster.stats(0).trees_unknown, 0);
    cluster.assert_trees_are_true(0);
}
