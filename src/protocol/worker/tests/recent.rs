//! What is kept in memory of the store, against what the store shows.

use super::*;

#[test]
fn a_read_shows_what_was_acknowledged_while_other_writes_of_the_key_are_queued() {
    let mut cluster = Cluster::new(1, 1);
    cluster.tune(0, Tuning::default());
    let key = key("k");
    cluster.set(0, &key, "a");
    cluster.nodes[0].held = true;
    let second = cluster.start(0, put(&key, "b", None, None));
    let third = cluster.start(0, put(&key, "c", None, None));
    cluster.flush_one(0);
    assert!(cluster.replies.contains_key(&second) && !cluster.replies.contains_key(&third));
    assert_eq!(cluster.get(0, &key, Consistency::One), ["b"]);
}

/// The store shows a commit before its worker hears of it. Two strict reads of that moment could go back in time:
/// the first from the store, the second from a copy that the report of an earlier commit had brought.
#[test]
fn no_copy_is_kept_that_is_older_than_what_the_store_may_have_shown() {
    let mut cluster = Cluster::new(1, 1);
    cluster.tune(0, Tuning::default());
    let key = key("k");
    cluster.nodes[0].held = true;
    cluster.start(0, put(&key, "1", None, None));
    cluster.start(0, put(&key, "2", None, None));
    // Both are on disk; only the first is reported.
    let reports = cluster.flush(0);
    let first = reports.into_iter().next().expect("two commits");
    assert_eq!(cluster.get(0, &key, Consistency::One), ["2"]);
    cluster.input(0, first);
    assert_eq!(cluster.get(0, &key, Consistency::One), ["2"], "back in time");
}

/// Seed 9904: the read that was late had been answered by others, and nobody looked at what it brought.
#[test]
fn a_late_read_that_nobody_awaits_still_invalidates_an_older_cached_copy() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("1");
    cluster.tune(0, Tuning::default());
    cluster.nodes[0].late_reads = Some(vec![]);
    assert_eq!(cluster.get(0, &key, Consistency::Quorum), ["1"]);
    let late = cluster.nodes[0].late_reads.take().expect("reads are late");
    cluster.set(0, &key, "2");
    let copy = cluster.workers[0].remembered(&key);
    assert!(copy.is_some());
    // The next one is on disk, and not reported.
    cluster.nodes[0].held = true;
    cluster.start(0, put(&key, "3", None, None));
    let reports = cluster.flush(0);
    for (token, space, key) in late {
        let shown = cluster.nodes[0].disk.get(&(space, key)).cloned();
        cluster.input(0, WorkerInput::ReadDone(token, Ok(shown)));
    }
    assert_ne!(cluster.workers[0].remembered(&key), copy, "back in time");
    reports.into_iter().for_each(|report| cluster.input(0, report));
}

#[test]
fn anti_entropy_evicts_the_records_that_it_changes_from_the_cache() {
    let mut cluster = Cluster::new(2, 2);
    cluster.tune(0, Tuning::default());
    let key = key("k");
    cluster.set(0, &key, "written");
    assert!(cluster.workers[0].remembered(&key).is_some());
    let partition = key.partition(64);
    let records = vec![(key.clone(), sync::record("brought").seal(partition, &key))];
    let push =
        PeerMessage::Sync { call: CallId(1), ask: SyncAsk::Push(RoundNumber::default(), records) };
    cluster.says(0, id(1), cluster.placement.tag, partition, push);
    assert_eq!(cluster.workers[0].remembered(&key), None);
    assert_eq!(cluster.get(0, &key, Consistency::One).len(), 2);
}
