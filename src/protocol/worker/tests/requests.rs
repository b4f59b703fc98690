//! What becomes of a client's request, with replicas that are there, that are dead, and whose copies are damaged.

use std::assert_matches;

use super::*;

#[test]
fn a_write_through_any_node_is_read_through_any_node() {
    let mut cluster = Cluster::new(5, 3);
    for node in 0..5 {
        let key = Key::new(format!("key-{node}")).unwrap();
        let receipt = cluster.set(node, &key, "value");
        assert!(receipt.homes.len() >= 2, "{receipt:?}");
        for reader in 0..5 {
            assert_eq!(cluster.get(reader, &key, Consistency::Quorum), ["value"]);
        }
    }
}

#[test]
fn a_delete_hides_the_value_and_an_absent_key_is_no_error() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    assert!(cluster.get(0, &key, Consistency::All).is_empty());
    cluster.set(0, &key, "value");
    let mut delete = put(&key, "", None, None);
    if let Action::Put(put) = &mut delete.action {
        put.value = None;
    }
    assert_matches!(cluster.run(1, delete), Outcome::Written(_));
    assert!(cluster.get(2, &key, Consistency::Quorum).is_empty());
}

#[test]
fn nothing_is_acknowledged_before_w_nodes_have_it_on_disk() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    (0..3).for_each(|node| cluster.nodes[node].held = true);
    let ticket = cluster.start(0, put(&key, "v", None, None));
    assert!(!cluster.replies.contains_key(&ticket));
    cluster.release(0);
    assert!(!cluster.replies.contains_key(&ticket), "one disk is not a quorum");
    cluster.release(2);
    cluster.assert_written(ticket);
}

#[test]
fn a_merge_that_changes_nothing_waits_for_the_pending_commit() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    (0..3).for_each(|node| cluster.nodes[node].held = true);
    let first = cluster.start(0, put(&key, "v", None, Some(1)));
    let again = cluster.start(0, put(&key, "v", None, Some(1)));
    assert!(cluster.replies.is_empty());
    cluster.release(1);
    cluster.release(2);
    let dots = [first, again].map(|ticket| cluster.assert_written(ticket).dot);
    assert_eq!(dots[0], dots[1], "the retry is the same write");
}

#[test]
fn a_request_id_with_another_value_is_refused() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    assert_matches!(cluster.run(0, put(&key, "v", None, Some(1))), Outcome::Written(_));
    let failure = failed(cluster.run(1, put(&key, "w", None, Some(1))));
    assert_eq!(failure.reason, Reason::RequestIdReused);
    assert!(!failure.maybe_applied);
}

#[test]
fn a_dead_replica_gets_its_writes_as_hints_when_it_is_back() {
    for count in [3, 5] {
        let mut cluster = Cluster::new(count, 3);
        let key = key("k");
        let replicas = cluster.replicas(&key);
        cluster.kill(replicas[1]);
        let receipt = cluster.set(replicas[0], &key, "v");
        assert!(receipt.homes.len() >= 2 || !receipt.hints.is_empty());
        let held: usize = (0..count).map(|node| cluster.hints(node)).sum();
        assert_eq!(held, 1, "{count} nodes");
        cluster.restart(replicas[1]);
        cluster.pass(3 * SECOND);
        let held: usize = (0..count).map(|node| cluster.hints(node)).sum();
        assert_eq!(held, 0, "{count} nodes");
        assert_eq!(cluster.stored(replicas[1], &key), cluster.stored(replicas[0], &key));
        assert!(cluster.stored(replicas[1], &key).is_some());
    }
}

#[test]
fn hints_are_replayed_by_a_holder_that_was_restarted() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    cluster.kill(2);
    cluster.set(0, &key, "v");
    cluster.kill_all([0, 1]);
    cluster.restart_all([0, 1, 2]);
    cluster.pass(5 * SECOND);
    assert_eq!((0..3).map(|node| cluster.hints(node)).sum::<usize>(), 0);
    assert!(cluster.stored(2, &key).is_some());
}

#[test]
fn a_write_succeeds_on_fallbacks_when_all_replicas_are_dead() {
    let (mut cluster, key, replicas, other) = Cluster::new(5, 3).sloppy().with_roles();
    replicas.iter().for_each(|&replica| cluster.kill(replica));
    let receipt = cluster.set(other, &key, "v");
    assert_eq!((receipt.homes.len(), receipt.hints.len()), (0, 2));
    assert_eq!(
        cluster.get(other, &key, Consistency::Quorum),
        ["v"],
        "hints answer for their homes"
    );
    replicas.iter().for_each(|&replica| cluster.restart(replica));
    cluster.pass(5 * SECOND);
    for replica in replicas {
        assert!(cluster.stored(replica, &key).is_some());
    }
}

#[test]
fn a_node_that_keeps_two_hints_counts_once_toward_w() {
    let (mut cluster, key, replicas, other) = Cluster::new(4, 3).sloppy().with_roles();
    replicas.iter().for_each(|&replica| cluster.kill(replica));
    // One disk is not a quorum.
    assert!(failed(cluster.run(other, put(&key, "v", None, None))).maybe_applied);
}

#[test]
fn concurrent_writes_with_old_contexts_stay_as_siblings() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let before = cluster.set(0, &key, "a").seen;
    cluster.run(1, put(&key, "b", Some(before.clone()), None));
    cluster.run(2, put(&key, "c", Some(before), None));
    let mut values = cluster.get(0, &key, Consistency::All);
    values.sort();
    assert_eq!(values, ["b", "c"]);
    let Outcome::Read(read) = cluster.run(0, ClientOp::get(key.clone(), Consistency::All)) else {
        panic!("a read");
    };
    cluster.run(0, put(&key, "d", Some(read.seen), None));
    assert_eq!(cluster.get(1, &key, Consistency::All), ["d"]);
}

#[test]
fn a_hint_whose_commit_is_reported_while_a_replay_reads_is_not_forgotten() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    cluster.kill(2);
    cluster.nodes[0].held = true;
    cluster.start(0, put(&key, "v", None, None));
    cluster.nodes[0].late_scans = Some(vec![]);
    cluster.restart(2);
    cluster.input(0, WorkerInput::Reachability(id(2), Reach::Answers));
    cluster.release(0);
    assert!(cluster.answer_scans(0) > 0, "no replay has begun");
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.stored(2, &key), cluster.stored(0, &key));
    assert!(!cluster.nodes[0].disk.keys().any(|(space, _)| *space == Space::Hints));
}

#[test]
fn a_write_replaces_a_corrupt_record_on_the_only_replica_and_ends_its_rebuild() {
    let (mut cluster, key) = Cluster::new(1, 1).with_value("a");
    cluster.nodes[0].disk.insert(place(&key), Bytes::from_static(b"damaged"));
    cluster.set(0, &key, "b");
    assert_eq!(cluster.get(0, &key, Consistency::One), ["b"]);
    assert!(!cluster.is_rebuilding(0));
}

#[test]
fn read_repair_updates_a_stale_replica() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    cluster.erase(1, &key);
    assert_eq!(cluster.get(0, &key, Consistency::All), ["v"]);
    cluster.pass(SECOND);
    assert!(cluster.stored(1, &key).is_some());
}

#[test]
fn a_damaged_record_is_never_served_and_is_rebuilt_from_the_others() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("value");
    cluster.damage(0, &key);
    assert_eq!(cluster.get(0, &key, Consistency::One), ["value"]);
    cluster.pass(2 * SECOND);
    assert_eq!(cluster.stored(0, &key), cluster.stored(1, &key));
    let rebuilt =
        |(_, event): &(usize, WorkerEvent)| matches!(event, WorkerEvent::RecordRebuilt(..));
    assert!(cluster.events.iter().any(rebuilt), "{:?}", cluster.events);
    assert!(!cluster.is_rebuilding(0));
}

#[test]
fn a_damaged_copy_does_not_count_in_a_scan_and_is_rebuilt() {
    for damaged in 0..3 {
        let mut cluster = Cluster::new(3, 3);
        let (key, other) = (key("k"), (damaged + 1) % 3);
        let (partition, shown) = (key.partition(64), Some(vec![key.clone()]));
        cluster.set(0, &key, "value");
        cluster.damage(damaged, &key);
        assert_eq!(cluster.scan(damaged, partition, Consistency::Quorum), shown);
        let lost = |event: &&(usize, WorkerEvent)| matches!(event.1, WorkerEvent::RecordLost(..));
        let found: Vec<_> = cluster.events.iter().filter(lost).map(|event| event.0).collect();
        assert_eq!(found, [damaged]);
        assert_eq!(cluster.scan(other, partition, Consistency::All), shown, "it is rebuilt");

        cluster.damage(damaged, &key);
        assert_eq!(cluster.scan(other, partition, Consistency::All), None);
        assert_eq!(cluster.scan(other, partition, Consistency::All), shown, "it is rebuilt again");
    }
}

#[test]
fn a_refused_commit_is_no_acknowledgement_and_ends_the_actor_epoch() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("a");
    cluster.nodes[0].refuses = true;
    let receipt = cluster.set(0, &key, "b");
    assert_eq!(receipt.homes, [name(1), name(2)]);
    let ended = |(node, event): &(usize, WorkerEvent)| {
        *node == 0 && matches!(event, WorkerEvent::ActorEpochEnded(..))
    };
    assert!(cluster.events.iter().any(ended));
    cluster.nodes[0].refuses = false;
    let next = cluster.set(0, &key, "c");
    assert_ne!(next.dot.actor, receipt.dot.actor);
    // This node does not hold `b`, but a majority does.
    assert_eq!(cluster.get(2, &key, Consistency::All), ["c"]);
}

#[test]
fn a_restarted_node_writes_under_a_new_actor() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let before = cluster.set(0, &key, "a").dot.actor;
    cluster.reboot(0);
    assert_ne!(cluster.set(0, &key, "b").dot.actor, before);
}

#[test]
fn a_key_with_the_last_stamp_of_all_stays_writable() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let record = record_at(Dot::new(Actor(7), Stamp(u64::MAX)), "far");
    (0..3).for_each(|node| cluster.store(node, &key, &record));
    cluster.set(0, &key, "near");
    assert_eq!(cluster.get(1, &key, Consistency::All), ["near"]);
}

#[test]
fn a_context_from_the_future_that_a_replica_bears_out_supersedes_what_it_has_seen() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let record = record_at(Dot::new(Actor(7), Stamp::at(Wall(u64::MAX >> 17))), "far");
    (1..3).for_each(|node| cluster.store(node, &key, &record));
    let outcome = cluster.run(0, put(&key, "v", Some(record.context()), None));
    assert_matches!(outcome, Outcome::Written(_), "{outcome:?}");
    assert_eq!(cluster.get(1, &key, Consistency::All), ["v"]);
}

#[test]
fn a_context_from_the_future_that_no_replica_bears_out_is_refused() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let mut context = VersionVector::default();
    context.add(Dot::new(Actor(7), Stamp::at(Wall(u64::MAX >> 17))));
    let failure = failed(cluster.run(0, put(&key, "v", Some(context.into()), None)));
    assert_matches!(failure.reason, Reason::Context(_));
}

#[test]
fn a_strict_write_counts_no_hint() {
    let (mut cluster, key, replicas, _) = Cluster::new(5, 3).with_roles();
    cluster.kill_all([replicas[1], replicas[2]]);
    let op = strict(put(&key, "v", None, None));
    assert_eq!(failed(cluster.run(replicas[0], op)).reason, Reason::QuorumNotReached);
}

#[test]
fn a_strict_read_makes_durable_what_it_shows() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    (1..3).for_each(|node| cluster.erase(node, &key));
    let op = strict(ClientOp::get(key.clone(), Consistency::Quorum));
    assert_matches!(cluster.run(0, op), Outcome::Read(_));
    let holders = (0..3).filter(|&node| cluster.stored(node, &key).is_some()).count();
    assert!(holders >= 2, "shown while {holders} of 3 held it");
}

#[test]
fn a_strict_read_counts_no_replica_that_nobody_has_confirmed() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    cluster.pass(SECOND);
    cluster.kill(2);
    let read = || strict(ClientOp::get(key.clone(), Consistency::Quorum));
    assert_matches!(cluster.run(0, read()), Outcome::Read(_));
    cluster.unconfirmed = true;
    assert_matches!(cluster.run(0, read()), Outcome::Failed(_), "it may have been rolled back");
    assert_eq!(cluster.get(0, &key, Consistency::One), ["v"]);
}

/// The new node was rebuilt without what the old one alone had shown.
#[test]
fn a_strict_read_does_not_count_a_node_that_was_replaced_since_it_answered() {
    let (mut cluster, key, replicas, reader) = Cluster::new(4, 3).with_roles();
    cluster.set(replicas[0], &key, "v");
    cluster.pass(SECOND);
    for &replica in &replicas[1..] {
        cluster.nodes[replica].late_reads = Some(vec![]);
    }
    let read = strict(ClientOp::get(key.clone(), Consistency::Quorum));
    let ticket = cluster.start(reader, read);
    let present = |node: usize| if node == replicas[0] { NodeId(99) } else { id(node) };
    let ids = (0..4).map(|node| (name(node), present(node))).collect();
    let boot = cluster.workers[reader].cx.env.config.boot;
    let placement = cluster.placement.clone();
    let view = View::new(id(reader), name(reader), boot, ClusterId(1), placement, ids);
    cluster.input(reader, WorkerInput::View(Arc::new(view)));
    cluster.deliver();
    for (replica, is_enough) in [(replicas[1], false), (replicas[2], true)] {
        for (token, space, key) in cluster.nodes[replica].late_reads.take().unwrap() {
            let held = cluster.nodes[replica].disk.get(&(space, key)).cloned();
            cluster.input(replica, WorkerInput::ReadDone(token, Ok(held)));
        }
        cluster.deliver();
        assert_eq!(cluster.replies.contains_key(&ticket), is_enough);
    }
}

#[test]
fn messages_about_another_placement_or_a_foreign_partition_are_refused() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let record = Record::default().seal(Partition(0), &key);
    let write = WriteRequest { record, ..write_request(1, &key, &Record::default()) };
    for (number, partition) in [
        (0, key.partition(64)),
        (1, Partition((key.partition(64).0 + 1) % 64)),
        (1, Partition(9999)),
    ] {
        let placement = PlacementTag { number, hash: 0 };
        let message = PeerMessage::Write(write.clone());
        cluster.says(0, id(1), placement, partition, message);
    }
    let known: BTreeSet<_> = cluster.nodes[0].disk.keys().collect();
    assert!(known.is_empty());
    assert_eq!(cluster.messages.len(), 3);
}

/// What waited for it grew until the process was ended.
#[test]
fn a_backlogged_disk_gets_no_more_writes_until_it_has_caught_up() {
    let mut cluster = Cluster::new(3, 3);
    let tuning = Tuning { recent_bytes_max: 0, commit_bytes_max: 1_000, ..Tuning::default() };
    cluster.tune(0, tuning);
    cluster.nodes[0].held = true;
    let keys: Vec<Key> = (0..100).map(sync::name_of).collect();
    keys.iter().for_each(|key| drop(cluster.set(1, key, "value")));
    assert!(has_pending_bytes(&mut cluster, 1_000) && !has_pending_bytes(&mut cluster, 1_200));
    [1, 2]
        .into_iter()
        .for_each(|peer| cluster.input(0, WorkerInput::Reachability(id(peer), Reach::Away)));
    let failure = failed(cluster.run(0, put(&keys[0], "more", None, None)));
    assert_eq!(failure.reason, Reason::Overloaded);
    cluster.introduce(0);
    cluster.release(0);
    cluster.pass(10 * SECOND);
    assert!(keys.iter().all(|key| cluster.stored(0, key).is_some()), "hints were to be kept");
    assert!(!has_pending_bytes(&mut cluster, 1));
}

/// Whether node 0 has at least `bytes` in commits that are not yet durable.
fn has_pending_bytes(cluster: &mut Cluster, bytes: usize) -> bool {
    let cx = &mut cluster.workers[0].cx;
    let limit = std::mem::replace(&mut cx.env.config.tuning.commit_bytes_max, bytes);
    let reached = cx.store.is_backlogged(&cx.env);
    cx.env.config.tuning.commit_bytes_max = limit;
    reached
}
