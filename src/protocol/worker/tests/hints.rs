//! Hints: their bound, and what they answer while their target is away.

use std::assert_matches;

use super::*;
use crate::wire::{Refusal, WriteAnswer};

impl Cluster {
    /// Gives a node that restarts so much room for hints.
    fn bound(&mut self, node: usize, hint_bytes_max: u64) {
        let tuning = Tuning { recent_bytes_max: 0, hint_bytes_max, ..Tuning::default() };
        self.tune(node, tuning);
    }
}

/// Keys that are all replicated on node 0, and not on node 3.
fn keys(cluster: &Cluster, count: usize) -> Vec<Key> {
    numbered("key")
        .filter(|key| cluster.replicas(key).iter().all(|replica| *replica < 3))
        .take(count)
        .collect()
}

fn reason(outcome: Outcome) -> Reason {
    let failure = failed(outcome);
    assert!(failure.maybe_applied, "what was written stays written");
    failure.reason
}

#[test]
fn a_hint_beyond_the_storage_limit_does_not_count_and_the_write_fails_for_that_reason() {
    let (mut cluster, key, replicas, fallback) = Cluster::new(4, 3).sloppy().with_roles();
    cluster.bound(fallback, 10);
    cluster.kill_all([replicas[1], replicas[2]]);
    let outcome = cluster.run(replicas[0], put(&key, "v", None, None));
    assert_eq!(reason(outcome), Reason::HintsFull);
    assert_eq!(cluster.hints(fallback), 0);
    assert_eq!(cluster.stats(fallback).hints_refused, 1);
    let told = |event: &(usize, WorkerEvent)| *event == (fallback, WorkerEvent::HintsFull);
    assert_eq!(cluster.events.iter().filter(|event| told(event)).count(), 1);
}

#[test]
fn full_hint_storage_fails_no_write_that_reaches_enough_replicas() {
    let mut cluster = Cluster::new(3, 3);
    (0..3).for_each(|node| cluster.bound(node, 0));
    cluster.kill(2);
    let receipt = cluster.set(0, &key("k"), "v");
    assert_eq!((receipt.homes.len(), receipt.hints.len()), (2, 0));
}

#[test]
fn the_hint_limit_counts_queued_hints_and_those_found_at_startup() {
    let mut cluster = Cluster::new(4, 3).sloppy();
    let keys = keys(&cluster, 4);
    let size = {
        let mut measured = Cluster::new(4, 3).sloppy();
        measured.kill(1);
        measured.set(0, &keys[0], "value");
        assert_eq!(measured.stats(3).hints_held, 1);
        measured.stats(3).hint_bytes
    };
    // Room for two and a half.
    let room = size * 5 / 2;
    cluster.bound(3, room);
    cluster.kill_all([1, 2]);
    cluster.nodes[3].held = true;
    let all: Vec<Ticket> =
        keys[..3].iter().map(|key| cluster.start(0, put(key, "value", None, None))).collect();
    // Each write wants a hint kept here, for one of the replicas: the third finds no room.
    assert!(cluster.stats(3).hint_bytes <= room, "{:?}", cluster.stats(3));
    assert_eq!(cluster.stats(3).hints_held, 2);
    cluster.release(3);
    cluster.pass(6 * SECOND);
    let written = |ticket| matches!(cluster.replies[&ticket], Outcome::Written(_));
    assert_eq!(all.iter().filter(|ticket| written(**ticket)).count(), 2);

    cluster.nodes[3].boots += 1;
    cluster.bound(3, room);
    assert_eq!((cluster.stats(3).hints_held, cluster.stats(3).hint_bytes <= room), (2, true));
    let outcome = cluster.run(0, put(&keys[3], "value", None, None));
    assert_eq!(reason(outcome), Reason::HintsFull);
    assert_eq!(cluster.hints(3), 2);
}

#[test]
fn a_hint_is_counted_as_stored_when_one_change_is_refused_and_the_next_is_not() {
    let mut cluster = Cluster::new(4, 3);
    let key = &keys(&cluster, 1)[0];
    cluster.kill(1);
    cluster.nodes[3].held = true;
    cluster.set(0, key, "value");
    cluster.set(0, key, "a longer value");
    assert_eq!(cluster.nodes[3].queue.len(), 2);
    cluster.nodes[3].refuses = true;
    cluster.flush_one(3);
    cluster.nodes[3].refuses = false;
    cluster.release(3);
    let counted = (cluster.stats(3).hints_held, cluster.stats(3).hint_bytes);

    // A restart counts what is on the disk.
    cluster.nodes[3].boots += 1;
    cluster.bound(3, u64::MAX);
    assert_eq!(counted, (1, cluster.stats(3).hint_bytes));
}

#[test]
fn a_full_target_is_sent_one_hint_a_second_and_gets_all_once_it_has_room() {
    [20, 1_000].into_iter().for_each(replay_to_full_target);
}

fn replay_to_full_target(hints: usize) {
    let mut cluster = Cluster::new(3, 3);
    let keys: Vec<Key> = numbered("key").take(hints).collect();
    cluster.nodes[2].refuses = true;
    keys.iter().for_each(|key| _ = cluster.set(0, key, "value"));
    cluster.pass(2 * SECOND);
    cluster.sent.clear();
    cluster.pass(10 * SECOND);
    let writes = cluster.sent.iter().filter(|it| matches!(it.2, PeerMessage::Write(_))).count();
    assert!((1..=10).contains(&writes), "{writes} writes");
    assert_eq!(cluster.hints(0), keys.len());

    cluster.nodes[2].refuses = false;
    cluster.pass(3 * SECOND);
    assert_eq!((cluster.hints(0), cluster.held(2, &keys)), (0, keys.len()));
}

#[test]
fn room_that_a_replay_has_made_is_used_again() {
    let mut cluster = Cluster::new(4, 3).sloppy();
    let keys = keys(&cluster, 2);
    cluster.bound(3, 150);
    cluster.kill_all([1, 2]);
    while cluster.stats(3).hints_refused == 0 {
        let key = Key::new(format!("more-{}", cluster.tickets)).unwrap();
        cluster.run(0, put(&key, "value", None, None));
    }
    cluster.restart_all([1, 2]);
    cluster.pass(5 * SECOND);
    assert_eq!((cluster.hints(3), cluster.stats(3).hint_bytes), (0, 0));
    cluster.kill_all([1, 2]);
    assert_matches!(cluster.run(0, put(&keys[0], "v", None, None)), Outcome::Written(_));
}

#[test]
fn hints_of_one_key_are_one_hint_however_often_it_is_written() {
    let mut cluster = Cluster::new(3, 3);
    let keys = keys(&cluster, 5);
    cluster.kill(2);
    let mut most = 0;
    for round in 0..40 {
        for (node, key) in keys.iter().enumerate() {
            cluster.set((node + round) % 2, key, "value");
        }
        // By now both nodes have written each key, and the other's writes have come to its hint.
        if round == 3 {
            most = cluster.stats(0).hint_bytes + cluster.stats(1).hint_bytes;
        }
    }
    let held: u64 = (0..2).map(|node| cluster.stats(node).hints_held).sum();
    assert!(held <= 2 * keys.len() as u64, "{held} hints of {} keys on two nodes", keys.len());
    let bytes = cluster.stats(0).hint_bytes + cluster.stats(1).hint_bytes;
    assert!(bytes <= most, "{most} bytes after four rounds, {bytes} after forty");
}

#[test]
fn a_hint_answers_for_its_replica_and_a_missing_one_hides_no_value() {
    let mut cluster = Cluster::new(5, 3).sloppy();
    let (old, new) = (key("old"), key("k"));
    cluster.set(0, &old, "old");
    for key in [&old, &new] {
        let replicas = cluster.replicas(key);
        replicas[1..].iter().for_each(|&replica| cluster.kill(replica));
        let reader = cluster.stranger(key);
        if *key == new {
            cluster.set(replicas[0], key, "new");
            // The value is on one replica, and as a hint on the fallbacks: two nodes in two slots.
            assert_eq!(cluster.get(reader, key, Consistency::Quorum), ["new"]);
        } else {
            // Nobody keeps a hint of what was written before: "not found" would be a lie.
            assert_eq!(cluster.get(reader, key, Consistency::Quorum), ["old"]);
        }
        replicas[1..].iter().for_each(|&replica| cluster.restart(replica));
        cluster.pass(5 * SECOND);
    }
}

#[test]
fn a_node_that_keeps_two_hints_counts_once_toward_r() {
    let (mut cluster, key, replicas, fallback) = Cluster::new(4, 3).sloppy().with_roles();
    cluster.kill_all([replicas[1], replicas[2]]);
    cluster.set(replicas[0], &key, "v");
    assert_eq!(cluster.hints(fallback), 1, "the coordinator keeps the second");
    // The other slot's hint lies beside the replica's own copy, which counts already.
    cluster.kill(replicas[0]);
    let read = ClientOp::get(key, Consistency::Quorum);
    assert_matches!(cluster.run(fallback, read), Outcome::Failed(_), "one node is no quorum");
}

#[test]
fn a_hint_for_a_non_member_is_refused_counted_and_logged_once_per_peer() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let target = NodeName::new("nobody").unwrap();
    for from in [1, 1, 2, 1] {
        let write = write_request(1, &key, &Record::default());
        cluster.sends_write(from, 0, WriteRequest { hint_for: Some(target.clone()), ..write });
    }
    let refused =
        PeerMessage::WriteReply { call: CallId(1), answer: WriteAnswer::Refused(Refusal::NotMine) };
    assert_eq!(cluster.messages.iter().filter(|sent| sent.3 == refused).count(), 4);
    assert_eq!((cluster.stats(0).hints_unknown, cluster.nodes[0].disk.len()), (4, 0));
    let told = |node| {
        let (from, name) = (id(node), Some(name(node)));
        (0, WorkerEvent::HintUnknown { from, name, target: target.clone() })
    };
    assert_eq!(cluster.events, [told(1), told(2)]);
    // The rest goes on.
    cluster.set(0, &key, "v");
}

#[test]
fn a_replica_merges_a_hint_for_another_replica_into_its_own_copy() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    cluster.nodes[0].refuses = true;
    cluster.set(1, &key, "v");
    cluster.nodes[0].refuses = false;
    assert_eq!(cluster.stored(0, &key), None);
    let written = cluster.stored(1, &key).unwrap();
    let write = WriteRequest { hint_for: Some(name(2)), ..write_request(7, &key, &written) };
    cluster.sends_write(1, 0, write);
    assert_eq!(cluster.stored(0, &key), Some(written));
}

/// With the replica whose place it took, it was an acknowledged write.
#[test]
fn a_hint_outlives_a_round_that_its_holder_has_missed() {
    let mut cluster = Cluster::new(4, 3);
    let key = keys(&cluster, 1).remove(0);
    let partition = key.partition(64);
    let same = |other: &Key| *other != key && other.partition(64) == partition;
    let other = (0..9_999).map(super::sync::name_of).find(same).unwrap();
    cluster.collected(&[0, 1, 2], &other, partition);
    cluster.kill(1);
    cluster.set(0, &key, "v");
    assert_eq!(cluster.hints(3), 1, "no hint was kept");
    cluster.tell(3, partition, 4, 4);
    cluster.pass(5 * SECOND);
    assert_eq!((cluster.hints(3), cluster.workers[3].cx.gc.closed(partition).0), (1, 4));
}

#[test]
fn anti_entropy_soon_repairs_a_write_without_a_hint_whichever_node_has_the_lower_name() {
    for coordinator in [0, 2] {
        let mut cluster = Cluster::new(3, 3);
        (0..3).for_each(|node| cluster.bound(node, 0));
        cluster.pass(60 * SECOND);
        let (key, refusing) = (key("k"), 2 - coordinator);
        cluster.nodes[refusing].refuses = true;
        cluster.set(coordinator, &key, "v");
        cluster.nodes[refusing].refuses = false;
        assert_eq!(cluster.stored(refusing, &key), None);
        cluster.pass(60 * SECOND);
        assert!(cluster.stored(refusing, &key).is_some());
    }
}

/// A key of which two replicas have slow disks.
fn slow_replicas() -> (Cluster, Key, Vec<usize>) {
    let (mut cluster, key, replicas, _) = Cluster::new(5, 3).sloppy().with_roles();
    replicas[1..].iter().for_each(|&replica| cluster.nodes[replica].held = true);
    (cluster, key, replicas)
}

/// A write whose coordinator alone has committed it in time.
fn write_past_slow_replicas(micros: u64) -> (Cluster, Ticket, Vec<usize>) {
    let (mut cluster, key, replicas) = slow_replicas();
    let ticket = cluster.start_within(replicas[0], put(&key, "v", None, None), micros);
    (cluster, ticket, replicas)
}

#[test]
fn hints_do_not_count_when_many_late_answers_at_once_make_a_replica_silent() {
    let (mut cluster, key, replicas) = slow_replicas();
    // Anti-entropy after a start would show that the replicas answer.
    cluster.pass(SECOND);
    for value in ["1", "2", "3", "4"] {
        cluster.start(replicas[0], put(&key, value, None, None));
    }
    cluster.pass(600_000);
    assert!(
        !cluster.workers[replicas[0]].cx.rpc.peers.should_ask(id(replicas[1])),
        "four answers are late"
    );
    assert!(cluster.replies.is_empty(), "{:?}", cluster.replies);
    replicas[1..].iter().for_each(|&replica| cluster.release(replica));
    assert_eq!(cluster.replies.len(), 4, "late answers count");
    cluster.assert_over();
}

#[test]
fn a_hint_for_a_replica_that_is_only_late_is_kept_and_does_not_count() {
    let (mut cluster, ticket, replicas) = write_past_slow_replicas(5 * SECOND);
    cluster.pass(600_000);
    let kept: u64 = (0..5).map(|node| cluster.stats(node).hints_held).sum();
    assert_eq!((kept, cluster.replies.len()), (2, 0));
    cluster.release(replicas[2]);
    let receipt = cluster.assert_written(ticket);
    assert_eq!(
        receipt.homes,
        [name(replicas[0].min(replicas[2])), name(replicas[0].max(replicas[2]))]
    );
    cluster.release(replicas[1]);
    cluster.assert_over();
}

#[test]
fn a_hint_counts_once_its_replica_is_overdue_or_half_of_the_remaining_time_has_passed() {
    for (deadline, from, to) in [(5 * SECOND, 740_000, 760_000), (SECOND, 615_000, 635_000)] {
        let (mut cluster, ticket, _) = write_past_slow_replicas(deadline);
        cluster.pass(from);
        assert!(cluster.replies.is_empty(), "within {from} µs of {deadline}");
        cluster.pass(to - from);
        cluster.assert_written(ticket);
    }
}

#[test]
fn a_hint_counts_at_once_when_too_few_late_replicas_are_left_for_a_majority() {
    let (mut cluster, ticket, replicas) = write_past_slow_replicas(5 * SECOND);
    cluster.pass(300_000);
    assert!(cluster.replies.is_empty());
    cluster.kill(replicas[1]);
    assert!(cluster.replies.is_empty(), "the other late replica can still make a majority");
    cluster.kill(replicas[2]);
    cluster.assert_written(ticket);
}

/// Under `buffered` the target would acknowledge from the page cache, and a power cut take the only copy.
#[test]
fn a_hint_goes_only_after_its_target_has_synced_it_also_where_requests_do_not_wait_for_that() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    cluster.kill(2);
    cluster.set(0, &key, "v");
    let tuning = Tuning { is_buffered: true, ..Tuning::default() };
    cluster.nodes[2].down = false;
    cluster.nodes[2].boots += 1;
    cluster.tune(2, tuning);
    cluster.nodes[2].held = true;
    cluster.meet(2);
    // Commits of Meta alone are what the committer always syncs.
    let is_sync = |changes: &[Change]| changes.iter().all(|change| change.space == Space::Meta);
    while cluster.stored(2, &key).is_none() {
        cluster.flush_one(2);
    }
    cluster.deliver();
    assert!(cluster.hints(0) + cluster.hints(1) > 0, "dropped before its target has synced it");
    assert!(
        cluster.nodes[2].queue.iter().any(|(_, changes)| is_sync(changes)),
        "no sync is under way"
    );
    cluster.release(2);
    cluster.pass(2 * SECOND);
    assert_eq!(cluster.hints(0) + cluster.hints(1), 0);
}

/// A replay that starts over took a page that the former one had asked for; if nothing on it was this worker's,
/// hints were forgotten that are still on disk.
#[test]
fn a_page_that_comes_late_is_not_taken_for_one_of_the_next_replay() {
    let mut cluster = Cluster::new(3, 3);
    cluster.kill(2);
    cluster.set(0, &key("k"), "v");
    cluster.restart(0);
    assert_eq!(cluster.stats(0).hints_held, 1);
    _ = cluster.nodes[0].late_scans.insert(vec![]);
    cluster.restart(2);
    cluster.pass(2 * SECOND);
    let hint = RecordId::hint(&name(2), key("k").partition(64), &key("k")).store_key();
    let token = cluster.nodes[0].late_scans.iter().flatten().find_map(|answer| match answer {
        WorkerInput::Scanned(token, Ok(page)) if page.entries.first()?.0 == hint => Some(*token),
        _ => None,
    });
    let token = token.expect("a replay has begun");
    // Another node ID takes the target's place: its replay starts over, and its first page is late, too.
    let worker = &mut cluster.workers[0];
    worker.hints.on_target_replaced(&name(2), &mut worker.cx);
    cluster.pass(2 * SECOND);
    let foreign = Page { entries: vec![], done: true };
    cluster.input(0, WorkerInput::Scanned(token, Ok(foreign)));
    assert_eq!(cluster.stats(0).hints_held, 1, "a hint that is on disk was forgotten");
    cluster.answer_scans(0);
    cluster.deliver();
    cluster.pass(2 * SECOND);
    assert_eq!(cluster.hints(0), 0);
}

/// `status` reads the gauges and `hints` reads the store, so the gauges must not run ahead.
#[test]
fn a_delivered_hint_is_counted_until_its_deletion_is_durable() {
    let gauges = |cluster: &Cluster| {
        let stats = cluster.stats(0);
        (stats.hints_held, stats.hint_bytes, cluster.workers[0].hint_usage())
    };
    let mut cluster = Cluster::new(3, 3);
    cluster.kill(2);
    cluster.set(0, &key("k"), "v");
    let before = gauges(&cluster);
    assert_eq!(before.0, 1);

    cluster.nodes[0].held = true;
    cluster.restart(2);
    cluster.pass(2 * SECOND);
    assert_eq!((cluster.stats(0).hints_replayed, cluster.hints(0)), (1, 1));
    assert_eq!(gauges(&cluster), before);

    cluster.release(0);
    assert_eq!((cluster.hints(0), gauges(&cluster)), (0, (0, 0, vec![])));
}

#[test]
fn a_damaged_hint_is_counted_until_its_deletion_is_durable() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    cluster.kill(2);
    cluster.set(0, &key, "v");
    let hint = RecordId::hint(&name(2), key.partition(64), &key).store_key();
    cluster.nodes[0].disk.insert((Space::Hints, hint), Bytes::from_static(b"damaged"));

    cluster.nodes[0].held = true;
    cluster.restart(2);
    cluster.pass(3 * SECOND);
    assert_eq!((cluster.stats(0).hints_held, cluster.stats(0).records_lost), (1, 1));

    cluster.nodes[0].refuses = true;
    cluster.release(0);
    assert_eq!((cluster.stats(0).hints_held, cluster.hints(0)), (1, 1));

    cluster.nodes[0].refuses = false;
    cluster.pass(3 * SECOND);
    let stats = cluster.stats(0);
    assert_eq!((stats.hints_held, stats.hint_bytes, cluster.hints(0)), (0, 0, 0));
}
