//! What a disk has lost is rebuilt from all other replicas, and counts for nothing until then.

use std::assert_matches;

use super::sync::{ROUND, name_of, record};
use super::*;
use crate::model::rounds::{CutId, Rounds};
use crate::wire::{Reached, ReadAnswer, RoundMessage, SyncAnswer};

impl Cluster {
    /// A node's disk loses a partition and says so.
    fn lose(&mut self, node: usize, partition: Partition) {
        let prefix = partition.0.to_be_bytes();
        let gone =
            |place: &(Space, Bytes)| place.0 == Space::Records && place.1.starts_with(&prefix);
        self.nodes[node].disk.retain(|place, _| !gone(place));
        let marker = [&b"lost/"[..], &prefix].concat();
        self.nodes[node].disk.insert((Space::Meta, marker.into()), Bytes::from_static(&[1]));
    }

    /// The same, and the running worker notices.
    fn lose_while_running(&mut self, node: usize, partition: Partition) {
        self.lose(node, partition);
        self.partition_lost(node, partition);
    }

    /// Whether a record is marked as lost.
    pub(super) fn is_rebuilding(&self, node: usize) -> bool {
        self.nodes[node].disk.keys().any(|key| key.1.starts_with(b"rebuilding/"))
    }

    fn is_marked(&self, node: usize) -> bool {
        let meta = self.nodes[node].disk.keys().filter(|key| key.0 == Space::Meta);
        meta.into_iter().any(|key| key.1.starts_with(b"lost/"))
    }
}

fn reads(cluster: &mut Cluster, via: usize, key: &Key, r: Consistency) -> bool {
    let read = cluster.run(via, ClientOp::get(key.clone(), r));
    matches!(read, Outcome::Read(_))
}

#[test]
fn a_lost_partition_does_not_answer_until_all_other_replicas_are_merged() {
    let mut cluster = Cluster::new(3, 3);
    for number in 0..200 {
        cluster.plant(1, &name_of(number), "one");
        cluster.plant(2, &name_of(number), "two");
    }
    let mut cluster = cluster.comparing();
    let k = name_of(7);
    cluster.kill(2);
    let partition = k.partition(64);
    cluster.lose_while_running(0, partition);
    cluster.deliver();
    cluster.pass(2 * ROUND);
    assert!(cluster.stored(0, &k).is_some(), "the home that can be reached was not merged");
    assert!(
        !reads(&mut cluster, 1, &k, Consistency::Quorum),
        "a copy that is not whole has counted"
    );
    assert_eq!(cluster.stats(0).partitions_rebuilding, 1);
    let report = cluster.workers[0].repair_report();
    assert_eq!((report.rebuilding, report.waits_for), (1, BTreeMap::from([(name(2), 1)])));
    // It takes writes meanwhile, but only a sloppy one can do without reading a majority.
    let write = put(&k, "three", None, None);
    assert!(failed(cluster.run(0, write.clone())).sloppy_would_work);
    assert_matches!(cluster.run(0, sloppy(write)), Outcome::Written(_));
    assert!(cluster.is_marked(0));
    cluster.restart(2);
    cluster.pass(2 * ROUND);
    assert!(!cluster.is_marked(0));
    assert_eq!(cluster.stats(0).partitions_rebuilding, 0);
    assert!(reads(&mut cluster, 1, &k, Consistency::All));
}

#[test]
fn the_tree_of_a_lost_partition_is_not_compared_before_it_is_read_again() {
    let mut cluster = Cluster::new(3, 3);
    let k = key("k");
    (0..3).for_each(|node| cluster.plant(node, &k, "one"));
    let mut cluster = cluster.comparing();
    cluster.pass(ROUND);
    let partition = k.partition(64);
    assert!(cluster.workers[0].tree(partition).is_some());
    cluster.lose(0, partition);
    _ = cluster.nodes[0].late_scans.insert(vec![]);
    cluster.partition_lost(0, partition);
    assert!(cluster.workers[0].tree(partition).is_none(), "it tells of what is gone");
    cluster.answer_scans(0);
    cluster.pass(2 * ROUND);
    assert!(cluster.workers[0].tree(partition).is_some());
    cluster.assert_trees_are_true(0);
}

#[test]
fn a_tree_saved_before_a_loss_is_not_loaded_after_the_rebuild() {
    let mut cluster = Cluster::new(3, 3);
    let k = key("k");
    cluster.plant(0, &k, "one");
    // The others have nothing to give back, so that the rebuilding writes no record.
    let mut cluster = cluster.comparing();
    cluster.kill_all(1..3);
    cluster.pass(ROUND);
    let partition = k.partition(64);
    cluster.lose_while_running(0, partition);
    cluster.restart_all(1..3);
    while cluster.is_marked(0) {
        cluster.pass(1_000);
    }
    cluster.restart(0);
    cluster.pass(ROUND);
    cluster.assert_trees_are_true(0);
}

/// Replicas 0 and 1 have acknowledged a write; 0 has lost it, 1 cannot be reached, 2 never had it.
/// Whether a quorum is found that has not heard of the write.
fn an_acknowledged_write_is_missed(defect: Option<SeededDefect>) -> bool {
    let mut cluster = Cluster::new(3, 3);
    let k = key("k");
    cluster.plant(1, &k, "acknowledged");
    cluster.lose(0, k.partition(64));
    let mut cluster = cluster.comparing();
    cluster.workers[0].cx.env.config.defects = defect.into();
    cluster.kill(1);
    match cluster.run(2, ClientOp::get(k, Consistency::Quorum)) {
        Outcome::Read(read) => read.visible.is_empty(),
        Outcome::Failed(_) => false,
        Outcome::Written(_) => unreachable!("a read does not write"),
    }
}

#[test]
fn counting_a_copy_that_is_being_rebuilt_would_miss_an_acknowledged_write() {
    assert!(!an_acknowledged_write_is_missed(None));
    assert!(an_acknowledged_write_is_missed(Some(SeededDefect::CountRebuilding)));
}

#[test]
fn a_rebuild_resumes_after_a_restart() {
    let mut cluster = Cluster::new(2, 2);
    let k = key("k");
    cluster.plant(1, &k, "value");
    cluster.lose(0, k.partition(64));
    let mut cluster = cluster.comparing();
    cluster.pass(100_000);
    assert_eq!(cluster.stats(0).partitions_rebuilt, 1);
    assert!(cluster.stored(0, &k).is_some() && !cluster.is_marked(0));
}

#[test]
fn two_replicas_that_have_lost_a_partition_serve_each_other() {
    let mut cluster = Cluster::new(3, 3);
    let (a, b, both) = (key("a"), key("b"), key("a").partition(64));
    let b = (0..10_000).map(name_of).find(|b| b.partition(64) == both).unwrap_or(b);
    (0..2).for_each(|node| cluster.lose(node, both));
    // Each has a rest that nobody else has.
    cluster.plant(0, &a, "rest of 0");
    cluster.plant(1, &b, "rest of 1");
    let mut cluster = cluster.comparing();
    cluster.pass(ROUND);
    for node in 0..2 {
        assert!(!cluster.is_marked(node), "node {node} waits for ever");
        assert!(cluster.stored(node, &a).is_some() && cluster.stored(node, &b).is_some());
    }
}

#[test]
fn two_damaged_copies_of_a_key_do_not_wait_for_each_other() {
    let (mut cluster, k) = Cluster::new(3, 3).with_value("value");
    (0..2).for_each(|node| cluster.damage(node, &k));
    assert_eq!(cluster.get(0, &k, Consistency::One), ["value"]);
    cluster.get(1, &k, Consistency::One);
    cluster.pass(5 * SECOND);
    for node in 0..2 {
        assert!(cluster.workers[node].cx.losses.records().is_empty(), "node {node} waits for ever");
        assert_eq!(cluster.stored(node, &k), cluster.stored(2, &k));
    }
}

/// Some have opened a round, and others never will: who had begun it is not a replica any more. Seed 85835: whoever had
/// opened it waited for ever for the others' copies to be as new.
#[test]
fn a_damaged_record_is_rebuilt_though_others_never_opened_the_last_round() {
    for opened in [&[0, 1][..], &[1, 2], &[2]] {
        let (mut cluster, k) = Cluster::new(3, 3).with_value("value");
        let state = Rounds::default().after_opening(RoundNumber(4), CutId(9), None);
        cluster.has_rounds(opened, k.partition(64), &state);
        let damaged = *opened.last().unwrap();
        cluster.damage(damaged, &k);
        cluster.get(damaged, &k, Consistency::One);
        cluster.pass(10 * SECOND);
        assert!(!cluster.is_rebuilding(damaged), "of {opened:?}, {damaged} waits for ever");
        assert_eq!(cluster.get(0, &k, Consistency::All), ["value"]);
    }
}

#[test]
fn a_partition_is_known_to_be_in_sync_once_it_was_scrubbed_and_all_replicas_agree() {
    let mut cluster = Cluster::new(2, 2);
    let k = key("k");
    cluster.plant(0, &k, "value");
    let mut cluster = cluster.comparing();
    cluster.pass(3 * ROUND);
    let report = cluster.workers[0].repair_report();
    assert_eq!((report.whole, report.unverified), (0, 64), "nothing was scrubbed");
    let began = cluster.now.wall;
    for partition in (0..64).map(Partition) {
        cluster.scrub(0, partition);
        cluster.scrub(0, partition.registers());
    }
    cluster.pass(2 * ROUND);
    let report = cluster.workers[0].repair_report();
    assert_eq!((report.whole, report.unverified), (64, 0));
    assert!(report.whole_since.is_some_and(|since| since >= began));
    cluster.damage(0, &k);
    cluster.kill(1);
    assert!(!reads(&mut cluster, 0, &k, Consistency::One));
    assert_eq!(cluster.workers[0].repair_report().unverified, 1, "a copy is being rebuilt");
}

/// What it is formed over may hold what was collected in the round that this copy has missed.
#[test]
fn a_running_write_fails_once_its_coordinator_learns_that_it_missed_a_gc_round() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let partition = key.partition(64);
    let ghost = record("ghost");
    cluster.sends_write(1, 0, write_request(7, &key, &ghost));
    (1..3).for_each(|node| cluster.nodes[node].down = true);
    let ticket = cluster.start(0, strict(put(&key, "v", None, None)));
    let asked = cluster.sent.iter().rev().find_map(|(_, to, message)| match message {
        PeerMessage::Read(read) if read.as_digest => Some((*to, read.call)),
        _ => None,
    });
    let (from, call) = asked.expect("nobody was asked");
    let closed = RoundNumber(4);
    let news =
        PeerMessage::Round(RoundMessage::Behind(Reached { number: closed, closed, id: CutId(9) }));
    let answer =
        PeerMessage::ReadReply { call, round: closed, answer: ReadAnswer::Absent, time: None };
    for message in [news, answer] {
        cluster.says(0, from, cluster.placement.tag, partition, message);
        cluster.pass(SECOND / 2);
    }
    assert!(cluster.workers[0].cx.gc.is_late(partition));
    cluster.assert_failed(ticket);
    assert_eq!(cluster.stored(0, &key), Some(ghost));
}

#[test]
fn a_replica_that_is_rebuilding_forwards_writes() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let partition = key.partition(64);
    cluster.kill(2);
    cluster.lose_while_running(0, partition);
    for forwards in [true, false] {
        assert_eq!(cluster.forwards_write(&key), forwards);
        cluster.kill(1);
    }
}

/// In two commits, a kill between them left a key absent that had been damaged, and counted as an answer.
#[test]
fn a_damaged_record_goes_in_the_same_commit_that_marks_it_as_lost() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    cluster.damage(0, &key);
    (1..3).for_each(|node| cluster.nodes[node].held = true);
    cluster.nodes[0].held = true;
    cluster.start(0, put(&key, "w", None, None));
    let removes = |changes: &[Change]| {
        changes.iter().any(|change| change.space == Space::Records && change.value.is_none())
    };
    let commit = cluster.nodes[0].queue.iter().find(|(_, changes)| removes(changes));
    let (_, changes) = commit.expect("what is damaged is removed");
    assert!(changes.iter().any(|change| change.key.starts_with(b"rebuilding/")), "{changes:?}");
}

/// Node 0 rebuilds a hundred records, of which each other replica lacks so many, while trees are known or not.
/// How many records have travelled, and how many pages were asked for.
fn rebuilt_from_replicas_that_lack(lacking: usize, trees_are_known: bool) -> (u64, usize) {
    let mut cluster = Cluster::new(3, 3);
    // Anti-entropy after a start would spread the records before the loss.
    cluster.pass(SECOND);
    let partition = Partition(7);
    let keys = (0..).map(name_of).filter(|key| key.partition(64) == partition);
    let keys: Vec<Key> = keys.take(100).collect();
    keys[lacking..].iter().for_each(|key| cluster.plant(1, key, "value"));
    keys[..100 - lacking].iter().for_each(|key| cluster.plant(2, key, "value"));
    for node in [1, 2] {
        let Worker { trees, cx, .. } = &mut cluster.workers[node];
        cx.env.now = cluster.now;
        trees.invalidate(partition, cx);
    }
    cluster.pass(SECOND);
    if !trees_are_known {
        cluster
            .workers
            .iter_mut()
            .for_each(|worker| worker.trees.forget(partition, &mut worker.cx.env));
    }
    cluster.lose_while_running(0, partition);
    cluster.input(0, WorkerInput::Tick);
    cluster.deliver();
    cluster.pass(SECOND);
    assert!(!cluster.is_marked(0));
    assert!(keys.iter().all(|key| cluster.stored(0, key).is_some()));
    (cluster.records_exchanged(), cluster.pages_asked())
}

#[test]
fn a_rebuild_fetches_each_record_once_whether_one_or_both_other_replicas_hold_it() {
    for trees_are_known in [false, true] {
        // The second replica is sent what it lacks.
        assert_eq!(rebuilt_from_replicas_that_lack(1, trees_are_known), (100 + 1, 2));
    }
}

#[test]
fn a_replica_whose_tree_equals_what_was_rebuilt_is_not_read() {
    assert_eq!(rebuilt_from_replicas_that_lack(0, true), (100, 1));
    assert_eq!(rebuilt_from_replicas_that_lack(0, false), (100, 2));
}

#[test]
fn a_replica_with_a_full_disk_does_not_delay_a_rebuild_and_is_repaired_later() {
    for (holds, full) in [(1, 2), (2, 1)] {
        let mut cluster = Cluster::new(3, 3);
        let k = name_of(7);
        cluster.plant(holds, &k, "value");
        let mut cluster = cluster.comparing();
        cluster.nodes[full].refuses = true;
        cluster.lose_while_running(0, k.partition(64));
        cluster.pass(ROUND);
        assert!(!cluster.is_marked(0) && cluster.stored(0, &k).is_some());
        cluster.nodes[full].refuses = false;
        cluster.pass(3 * ROUND);
        assert!(cluster.stored(full, &k).is_some());
    }
}

/// It may be all that a copy that was rolled back ever asks of this replica.
#[test]
fn closed_gc_rounds_are_sent_before_merkle_leaves() {
    let mut cluster = Cluster::new(3, 3);
    let partition = Partition(7);
    cluster.has_rounds(&[1], partition, &Rounds::caught_up(RoundNumber(4)));
    cluster.sent.clear();
    let ask = PeerMessage::Sync { call: CallId(1), ask: SyncAsk::Leaves };
    cluster.says(1, id(0), cluster.placement.tag, partition, ask);
    let PeerMessage::Round(RoundMessage::Behind(reached)) = &cluster.sent[0].2 else {
        panic!("{:?}", cluster.sent);
    };
    assert_eq!(reached.closed, RoundNumber(4));
}

#[test]
fn a_rebuild_fetches_everything_from_the_other_replica_if_one_source_dies() {
    let mut cluster = Cluster::new(3, 3);
    (0..500).for_each(|number| cluster.plant(1, &name_of(number), "value"));
    for partition in (0..64).map(Partition) {
        cluster.lose_while_running(0, partition);
    }
    cluster.kill(2);
    // Sessions that have begun may time out once. All 64, sixteen at a time, would take 20 s.
    cluster.pass(6 * SECOND);
    assert!((0..500).all(|number| cluster.stored(0, &name_of(number)).is_some()));
}

impl Cluster {
    /// Delivers all messages except those that match, which stay queued.
    fn deliver_except(&mut self, is_delayed: impl Fn(usize, usize, &PeerMessage) -> bool) {
        let mut delayed = VecDeque::new();
        while let Some((from, to, partition, message)) = self.messages.pop_front() {
            if is_delayed(from, index(to), &message) {
                delayed.push_back((from, to, partition, message));
            } else {
                self.says(index(to), id(from), self.placement.tag, partition, message);
            }
        }
        self.messages = delayed;
    }
}

fn is_write_to_2(_: usize, to: usize, message: &PeerMessage) -> bool {
    to == 2 && matches!(message, PeerMessage::Write(_))
}

#[test]
fn a_write_in_flight_is_sent_again_to_a_replica_that_loses_the_partition() {
    for is_refused in [false, true] {
        let (mut cluster, k) = Cluster::new(3, 3).with_value("old");
        (cluster.nodes[0].held, cluster.nodes[0].refuses) = (!is_refused, is_refused);
        let ticket = cluster.submit(0, strict(put(&k, "new", None, None)), SECOND);
        cluster.deliver_except(is_write_to_2);
        let new = cluster.stored(1, &k);
        cluster.lose_while_running(1, k.partition(64));
        cluster.deliver_except(is_write_to_2);
        cluster.release(0);
        cluster.assert_written(ticket);
        assert_eq!(cluster.stored(1, &k), new);
    }
}

/// Node 2 is the only source of the write, and stores it just after the loss.
#[test]
fn a_rebuild_finds_a_write_that_is_acknowledged_before_its_coordinator_hears_of_the_loss() {
    let (mut cluster, k) = Cluster::new(3, 3).with_value("old");
    cluster.nodes[0].refuses = true;
    let ticket = cluster.submit(0, strict(put(&k, "new", None, None)), SECOND);
    cluster.deliver_except(is_write_to_2);
    let new = cluster.stored(1, &k);
    cluster.damage(1, &k);
    cluster.submit(1, ClientOp::get(k.clone(), Consistency::One), SECOND);
    cluster.deliver_except(|from, to, it| (from, to) == (1, 0) || is_write_to_2(from, to, it));
    cluster.deliver_except(|from, to, _| (from, to) == (1, 0));
    cluster.assert_written(ticket);
    cluster.deliver();
    assert!(!cluster.is_rebuilding(1));
    assert_eq!(cluster.stored(1, &k), new);
}

/// Nodes 1 and 2 give the same answer, but never store it at the same time.
#[test]
fn a_strict_read_writes_back_to_a_replica_that_lost_its_answer() {
    let (mut cluster, k) = Cluster::new(3, 3).with_value("old");
    let new = cluster.stored(1, &k).unwrap().merge(&record("new"));
    cluster.store(1, &k, &new);
    cluster.submit(1, strict(ClientOp::get(k.clone(), Consistency::Quorum)), SECOND);
    cluster.lose_while_running(1, k.partition(64));
    cluster.deliver_except(|_, _, message| matches!(message, PeerMessage::Read(_)));
    assert!(!cluster.is_marked(1));
    cluster.store(index(cluster.messages[0].1), &k, &new);
    cluster.deliver();
    assert_eq!(cluster.stored(1, &k), Some(new));
}

/// A record moves to a replica that has been merged, from one that then retires.
#[test]
fn a_rebuild_starts_over_when_the_live_versions_change() {
    let (mut cluster, old, new, k) = super::ring::moving(None);
    cluster.live(&[&old, &new], 0, 0);
    cluster.nodes[2].unreadable = Some(k.partition(64));
    cluster.store(2, &k, &record("moved"));
    let Worker { trees, cx, .. } = &mut cluster.workers[2];
    trees.forget(k.partition(64), &mut cx.env);
    cluster.lose_while_running(0, k.partition(64));
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.workers[0].repair_report().waits_for, BTreeMap::from([(name(2), 1)]));
    let write = PeerMessage::Write(write_request(1, &k, &record("moved")));
    cluster.says(3, id(2), new.tag, k.partition(64), write);
    assert!(cluster.stored(3, &k).is_some());
    cluster.live(&[&new], 0, 0);
    cluster.pass(2 * SECOND);
    assert!(!cluster.is_marked(0));
    assert_eq!(cluster.stored(0, &k), Some(record("moved")));
}

#[test]
fn a_rebuild_finishes_if_the_replicas_are_reachable_one_at_a_time() {
    let (mut cluster, k) = Cluster::new(3, 3).with_value("v");
    cluster.kill(2);
    cluster.lose_while_running(0, k.partition(64));
    for (leaves, returns) in [(1, 2), (2, 1)] {
        cluster.pass(2 * SECOND);
        cluster.kill(leaves);
        cluster.restart(returns);
    }
    cluster.pass(2 * SECOND);
    assert!(!cluster.is_marked(0) && cluster.stored(0, &k).is_some());
}

#[test]
fn a_rebuild_finishes_if_a_member_seems_reachable_and_never_answers() {
    let (mut cluster, k, replicas, stranger) = Cluster::new(4, 3).with_roles();
    cluster.set(replicas[0], &k, "v");
    cluster.nodes[stranger].down = true;
    cluster.damage(replicas[0], &k);
    cluster.get(replicas[0], &k, Consistency::One);
    cluster.pass(4 * SECOND);
    assert!(!cluster.is_rebuilding(replicas[0]));
    cluster.lose_while_running(replicas[0], k.partition(64));
    cluster.pass(20 * SECOND);
    assert!(!cluster.is_marked(replicas[0]));
}

#[test]
fn a_record_that_is_lost_again_during_its_rebuild_gets_a_new_notice() {
    let is_delayed =
        |from, to, message: &PeerMessage| is_write_to_2(from, to, message) || (from, to) == (2, 1);
    let (mut cluster, k) = Cluster::new(3, 3).with_value("old");
    cluster.damage(1, &k);
    cluster.submit(1, ClientOp::get(k.clone(), Consistency::One), SECOND);
    // The notice is delivered, and node 2's old copy is on its way.
    cluster.deliver_except(|from, _, message| {
        from == 2 && matches!(message, PeerMessage::SyncReply { answer: SyncAnswer::Key(..), .. })
    });
    cluster.nodes[0].held = true;
    let ticket = cluster.submit(0, strict(put(&k, "new", None, None)), SECOND);
    cluster.deliver_except(is_delayed);
    let new = cluster.stored(1, &k);
    cluster.damage(1, &k);
    cluster.deliver_except(is_write_to_2);
    cluster.release(0);
    cluster.assert_written(ticket);
    assert!(!cluster.is_rebuilding(1));
    assert_eq!(cluster.stored(1, &k), new);
}

#[test]
fn records_that_are_lost_together_share_a_notice() {
    let mut cluster = Cluster::new(3, 3);
    let keys = numbered("k").filter(|key| key.partition(64) == Partition(7));
    let keys: Vec<Key> = keys.take(20).collect();
    for key in &keys {
        cluster.set(0, key, "v");
        cluster.damage(0, key);
    }
    for key in &keys {
        cluster.submit(0, ClientOp::get(key.clone(), Consistency::One), SECOND);
    }
    cluster.deliver();
    let is_notice =
        |it: &PeerMessage| matches!(it, PeerMessage::Sync { ask, .. } if ask.is_loss_notice());
    assert_eq!(cluster.sent.iter().filter(|it| it.1 == id(1) && is_notice(&it.2)).count(), 2);
    assert!(!cluster.is_rebuilding(0));
    assert_eq!(cluster.held(0, &keys), 20);
}

/// `explain` reads the marker, and so does a restart.
#[test]
fn a_partition_is_reported_as_rebuilding_until_its_marker_is_removed() {
    let reported = |cluster: &mut Cluster| {
        let worker = &mut cluster.workers[0];
        let listed = worker.incomplete_partitions().len() as u64;
        [worker.stats().partitions_rebuilding, worker.repair_report().rebuilding, listed]
    };
    let mut cluster = Cluster::new(3, 3).comparing();
    cluster.nodes[0].held = true;
    cluster.lose_while_running(0, Partition(5));
    cluster.deliver();
    while cluster.is_marked(0) {
        assert_eq!(reported(&mut cluster), [1; 3]);
        cluster.flush_one(0);
        cluster.deliver();
    }
    assert_eq!((reported(&mut cluster), cluster.stats(0).partitions_rebuilt), ([0; 3], 1));
}
