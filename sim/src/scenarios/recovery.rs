//! What happens to the data when several disks are emptied or rolled back.

use coterie_protocol::control::Consent;
use coterie_protocol::model::Consistency;
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::PeerMessage;

use crate::{Scenario, Tap};

const RECOVERS_MS: u64 = 90_000;

fn with_frequent_gc(nodes: usize) -> Scenario {
    let (collect_interval, collect_rest) = (2_000_000, 1_000);
    let tuning = Tuning { collect_interval, collect_rest, skew_ms_max: 1_000, ..Tuning::default() };
    Scenario::governed_with(nodes, tuning)
}

/// Three keys of one partition, whose replicas are the first three nodes.
fn keys(s: &Scenario) -> [String; 3] {
    let first = s.key_of(&[0, 1, 2]);
    let mut keys = (0..).map(|n| format!("o{n}")).filter(|key| s.same_partition(key, &first));
    [(); 3].map(|()| keys.next().unwrap())
}

fn delete_and_collect(s: &mut Scenario, key: &str) {
    s.delete(0, key).unwrap();
    let is_collected = |s: &Scenario| (0..3).all(|node| s.stored(node, key).is_none());
    assert!(s.wait(RECOVERS_MS, is_collected), "{key} was not collected");
    s.run(2_000);
}

/// Restores the first `restored` nodes, and restarts all of them once they have asked for consent.
fn restore_and_resume(s: &mut Scenario, restored: usize, nodes: usize) {
    restore_and_resume_without(s, restored, nodes, None);
}

/// The same, and the node `empty` has neither a disk nor a snapshot.
fn restore_and_resume_without(
    s: &mut Scenario,
    restored: usize,
    nodes: usize,
    empty: Option<usize>,
) {
    let lost = empty.iter().map(|node| s.id(*node)).collect();
    (0..restored).for_each(|node| s.restore(node));
    if let Some(node) = empty {
        s.wipe(node);
    }
    (0..restored).chain(empty).for_each(|node| s.start(node));
    s.run(10_000);
    assert!(s.not_ready(0).is_some_and(|why| why.contains("recovery.accept_rollback")));
    s.consent(Consent { rollback: true, lost });
    for node in 0..nodes {
        s.kill(node);
        s.start(node);
    }
    let is_rebuilt =
        |s: &Scenario| (0..nodes).all(|it| s.not_ready(it).is_none()) && s.partitions_lost() == 0;
    assert!(s.wait(RECOVERS_MS, is_rebuilt), "the cluster did not resume");
    s.run(3_000);
}

/// Runs another GC round in the partition of `key`, so that every replica learns of earlier ones.
fn collect_again(s: &mut Scenario, key: &str) {
    s.put(0, key, "garbage").unwrap();
    delete_and_collect(s, key);
    assert!(s.wait(RECOVERS_MS, |s| s.partitions_lost() == 0));
}

#[test]
fn a_second_empty_replica_waits_until_the_first_is_rebuilt_and_reads_fail() {
    let mut s = Scenario::replicated(5, 2, Tuning::default());
    let key = (0..999).map(|n| format!("k{n}")).find(|key| s.replicas(key).contains(&0)).unwrap();
    let [first, second] = s.replicas(&key).try_into().unwrap();
    s.put(0, &key, "v").unwrap();
    s.intercept(
        |_, _, it| if matches!(it, PeerMessage::Sync { .. }) { Tap::Drop } else { Tap::Pass },
    );
    s.wipe(first);
    s.start(first);
    assert!(s.wait(RECOVERS_MS, |s| s.not_ready(first).is_none()));
    let old = s.id(second);
    s.wipe(second);
    s.start(second);
    s.release();
    s.run(20_000);
    assert!(s.not_ready(second).is_some_and(|why| why.contains("only current copy")));
    assert!((0..5).all(|via| s.get(via, &key, Consistency::One).is_none()));

    s.consent(Consent { lost: vec![old], ..Consent::default() });
    s.kill(second);
    s.start(second);
    assert!(s.wait(RECOVERS_MS, |s| s.not_ready(second).is_none() && s.partitions_lost() == 0));
    // Now that both are rebuilt, either can be replaced without consent.
    s.put(first, &key, "new").unwrap();
    s.wipe(first);
    s.start(first);
    assert!(s.wait(RECOVERS_MS, |s| s.stored(first, &key).is_some()));
}

#[test]
fn a_resumed_cluster_has_the_data_of_all_snapshots_and_uses_new_actors() {
    let mut s = Scenario::governed(3);
    let mut dots = Vec::new();
    for node in 0..3 {
        dots.push(s.put(node, &format!("k{node}"), "kept").unwrap());
        s.run(500);
        s.snapshot(node);
        dots.push(s.put(node, "later", "v").unwrap());
        s.run(3_000);
    }
    restore_and_resume(&mut s, 3, 3);
    for node in 0..3 {
        let key = format!("k{node}");
        assert!((0..3).all(|replica| s.stored(replica, &key).is_some()));
        assert_eq!(s.get(0, &key, Consistency::All).unwrap(), ["kept"]);
        let dot = s.put(node, "later", "new").unwrap();
        assert!(dots.iter().all(|old| old.actor != dot.actor));
    }
    assert_eq!(s.get(0, "later", Consistency::All).unwrap(), ["new"]);
}

#[test]
fn a_key_that_was_collected_between_two_snapshots_stays_deleted() {
    // With five nodes, the replica with the newest snapshot is rolled back too. Any may drive GC.
    for (nodes, newest) in [(3, 2), (5, 0), (5, 1), (5, 2)] {
        let mut s = with_frequent_gc(nodes);
        let [deleted, kept, other] = keys(&s);
        s.put(0, &deleted, "v").unwrap();
        s.put(0, &kept, "v").unwrap();
        s.run(500);
        (0..3).filter(|&node| node != newest).for_each(|node| s.snapshot(node));
        delete_and_collect(&mut s, &deleted);
        s.snapshot(newest);
        s.put(0, &other, "v").unwrap();
        s.run(5_000);
        (3..nodes).for_each(|node| s.snapshot(node));
        restore_and_resume(&mut s, nodes, nodes);
        collect_again(&mut s, &other);
        assert_eq!(s.get(0, &deleted, Consistency::All).unwrap(), [""; 0], "{nodes} nodes");
        assert_eq!(s.get(0, &kept, Consistency::All).unwrap(), ["v"], "{nodes} nodes");
    }
}

#[test]
fn replicas_that_were_all_rolled_back_to_before_a_gc_round_keep_their_data() {
    let mut s = with_frequent_gc(5);
    let [deleted, kept, other] = keys(&s);
    s.put(0, &kept, "v").unwrap();
    s.run(500);
    (0..3).for_each(|node| s.snapshot(node));
    // The replicas open the first missed round again, which cannot bring them up to the second.
    collect_again(&mut s, &deleted);
    collect_again(&mut s, &deleted);
    restore_and_resume(&mut s, 3, 5);
    s.put(0, &other, "v").unwrap();
    s.delete(0, &other).unwrap();
    s.run(20_000);
    collect_again(&mut s, &other);
    assert_eq!(s.get(0, &kept, Consistency::All).unwrap(), ["v"]);
}

#[test]
fn a_snapshot_that_is_older_than_all_remembered_gc_rounds_brings_no_key_back() {
    let mut s = with_frequent_gc(5);
    let [deleted, kept, other] = keys(&s);
    s.put(0, &deleted, "v").unwrap();
    s.put(0, &kept, "v").unwrap();
    s.run(500);
    s.snapshot(0);
    delete_and_collect(&mut s, &deleted);
    (0..6).for_each(|_| collect_again(&mut s, &other));
    (1..3).for_each(|node| s.snapshot(node));
    s.put(0, &other, "v").unwrap();
    s.run(5_000);
    (3..5).for_each(|node| s.snapshot(node));
    restore_and_resume(&mut s, 5, 5);
    collect_again(&mut s, &other);
    assert_eq!(s.get(0, &deleted, Consistency::All).unwrap(), [""; 0]);
    assert_eq!(s.get(0, &kept, Consistency::All).unwrap(), ["v"]);
}

#[test]
fn an_empty_or_quarantined_replica_does_not_count_as_a_newer_copy() {
    // The other members have closed later rounds than any replica, and the third replica learns them.
    for empty in [None, Some(2)] {
        let mut s = with_frequent_gc(5);
        let [_, kept, other] = keys(&s);
        s.put(0, &kept, "v").unwrap();
        s.run(500);
        s.snapshot(0);
        (0..6).for_each(|_| collect_again(&mut s, &other));
        (1..3).for_each(|node| s.snapshot(node));
        (0..2).for_each(|_| collect_again(&mut s, &other));
        restore_and_resume_without(&mut s, empty.unwrap_or(3), 5, empty);
        s.put(0, &other, "v").unwrap();
        s.delete(0, &other).unwrap();
        s.run(20_000);
        collect_again(&mut s, &other);
        assert_eq!(s.get(0, &kept, Consistency::All).unwrap(), ["v"], "{empty:?}");
    }
}

#[test]
fn a_cluster_resumes_with_a_member_that_has_no_snapshot() {
    let mut s = Scenario::governed(5);
    let keys: Vec<_> = (0..20).map(|n| format!("k{n}")).collect();
    for key in &keys {
        s.put(0, key, "v").unwrap();
    }
    for node in 0..4 {
        s.run(3_000);
        s.snapshot(node);
        for key in &keys {
            s.put(node, &format!("later-{key}"), "v").unwrap();
        }
    }
    restore_and_resume_without(&mut s, 4, 5, Some(4));
    assert!(keys.iter().all(|key| s.get(4, key, Consistency::All).unwrap() == ["v"]));
}
