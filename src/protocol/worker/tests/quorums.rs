//! Default requests: only replicas count, and a restarted one only once it is confirmed.

use std::assert_matches;

use super::*;
use crate::model::QuorumKind;

fn read(key: &Key) -> ClientOp {
    ClientOp::get(key.clone(), Consistency::Quorum)
}

/// Runs a request that must fail without any time passing.
#[track_caller]
fn refused_at_once(cluster: &mut Cluster, via: usize, op: ClientOp) -> Failure {
    let ticket = cluster.start(via, op);
    failed(cluster.replies.remove(&ticket).expect("it ends at once"))
}

#[test]
fn a_write_without_enough_replicas_is_refused_at_once_and_stores_nothing() {
    let cases = [(Consistency::Quorum, 1), (Consistency::Quorum, 0), (Consistency::All, 2)];
    for (consistency, up) in cases {
        let (mut cluster, key, replicas, _) = Cluster::new(6, 3).with_roles();
        cluster.kill_all(replicas[up..].to_vec());
        for via in (0..6).filter(|node| !replicas[up..].contains(node)) {
            for context in [None, Some(Seen::default())] {
                let write = ClientOp { consistency, ..put(&key, "v", context, Some(1)) };
                let failure = refused_at_once(&mut cluster, via, write);
                assert_eq!((failure.reason, failure.reached.len()), (Reason::QuorumNotReached, up));
                assert!(!failure.maybe_applied && failure.sloppy_would_work, "{failure:?}");
            }
        }
        assert!((0..6).all(|it| cluster.hints(it) == 0 && cluster.stored(it, &key).is_none()));
    }
}

#[test]
fn a_refusal_recommends_sloppy_only_if_that_works() {
    for nodes in [3, 4] {
        let (mut cluster, key) = (Cluster::new(nodes, 3), key("k"));
        let replicas = cluster.replicas(&key);
        cluster.kill_all([replicas[1], replicas[2]]);
        cluster.pass(SECOND);
        let write = put(&key, "v", None, None);
        let works = nodes > 3;
        for op in [read(&key), write, read(&key)] {
            let failure = refused_at_once(&mut cluster, replicas[0], op.clone());
            let has_failed = matches!(cluster.run(replicas[0], sloppy(op)), Outcome::Failed(_));
            assert_eq!((failure.sloppy_would_work, !has_failed), (works, works), "{nodes} nodes");
            assert_eq!(failure.reached, [name(replicas[0])]);
        }
    }
}

#[test]
fn hints_for_replicas_that_fail_during_a_write_are_kept_and_do_not_count() {
    for level in [FeatureLevel::OLDEST, FeatureLevel::NEWEST] {
        let (mut cluster, key, replicas, via) = Cluster::new(5, 3).at_level(level).with_roles();
        replicas[1..].iter().for_each(|&replica| cluster.nodes[replica].held = true);
        let ticket = cluster.start(via, put(&key, "v", None, None));
        cluster.pass(6 * SECOND);
        let failure = failed(cluster.replies.remove(&ticket).unwrap());
        assert_eq!((failure.maybe_applied, failure.reached), (true, vec![name(replicas[0])]));
        assert_eq!((0..5).map(|node| cluster.hints(node)).sum::<usize>(), 2);
        let sent = cluster.sent.iter().find_map(|it| match &it.2 {
            PeerMessage::Forward(forward) => Some(forward.quorum),
            _ => None,
        });
        assert_eq!((sent, failure.sloppy_would_work), (Some(QuorumKind::Replicas), true));
    }
}

/// The second replica has restarted without the write, and the third has missed it.
fn rolled_back() -> (Cluster, Key) {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    [1, 2].into_iter().for_each(|node| cluster.erase(node, &key));
    cluster.set_confirmed(1, false);
    (cluster, key)
}

#[test]
fn a_read_looks_past_an_unconfirmed_replica() {
    for via in [1, 2] {
        let (mut cluster, key) = rolled_back();
        assert_eq!(cluster.get(via, &key, Consistency::Quorum), ["v"]);
        let (mut cluster, key) = rolled_back();
        assert_eq!(cluster.scan(via, key.partition(64), Consistency::Quorum), Some(vec![key]));
    }
}

#[test]
fn a_request_that_needs_an_unconfirmed_replica_fails() {
    for via in [1, 2] {
        let (mut cluster, key) = rolled_back();
        cluster.kill(0);
        cluster.pass(4 * SECOND);
        for op in [read(&key), put(&key, "w", None, None)] {
            let ticket = cluster.start(via, op);
            cluster.pass(SECOND);
            let failure = failed(cluster.replies.remove(&ticket).expect("it waits briefly"));
            assert_eq!((failure.reason, failure.maybe_applied), (Reason::NotConfirmed, false));
            assert!(failure.sloppy_would_work);
        }
        assert_eq!(cluster.scan(via, key.partition(64), Consistency::Quorum), None);
        assert_matches!(cluster.run(via, sloppy(read(&key))), Outcome::Read(_));
    }
}

#[test]
fn a_request_succeeds_if_the_replica_that_it_needs_is_confirmed_soon() {
    for via in [1, 2] {
        let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
        cluster.kill(0);
        cluster.set_confirmed(1, false);
        let [get, set] = [read(&key), put(&key, "w", None, None)].map(|it| cluster.start(via, it));
        cluster.pass(300_000);
        assert!(cluster.replies.is_empty(), "{:?}", cluster.replies);
        cluster.set_confirmed(1, true);
        cluster.pass(100_000);
        assert_matches!(cluster.replies.get(&get), Some(Outcome::Read(_)));
        cluster.assert_written(set);
        cluster.assert_over();
    }
}

#[test]
fn all_replicas_together_need_no_confirmation() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("old");
    (0..3).for_each(|node| cluster.set_confirmed(node, false));
    cluster.set(1, &key, "new");
    assert_eq!(cluster.get(2, &key, Consistency::Quorum), ["new"]);
    assert_eq!(cluster.scan(0, key.partition(64), Consistency::Quorum), Some(vec![key]));
    assert!(cluster.unchecked.is_empty());
}

#[test]
fn one_complete_copy_of_two_is_enough_for_the_read_before_a_write() {
    let (mut cluster, key) = Cluster::new(2, 2).with_value("old");
    cluster.damage(1, &key);
    cluster.set(0, &key, "new");
    assert!(cluster.unchecked.is_empty());
}

#[test]
fn a_write_repeats_a_read_that_was_dropped() {
    for strict in [false, true] {
        let mut cluster = Cluster::new(3, 3);
        cluster.kill(2);
        let write = ClientOp { strict, ..put(&key("k"), "v", None, None) };
        let ticket = cluster.submit(0, write, 5 * SECOND);
        cluster.messages.clear();
        cluster.pass(SECOND);
        cluster.assert_written(ticket);
    }
}

#[test]
fn a_retry_beside_a_concurrent_write_is_unchecked_only_if_its_first_attempt_was() {
    for consistency in [Consistency::Quorum, Consistency::One] {
        let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
        cluster.run(0, ClientOp { consistency, ..put(&key, "a", None, Some(1)) });
        cluster.run(1, put(&key, "b", Some(Seen::default()), Some(2)));
        let retry = cluster.start(2, put(&key, "a", None, Some(1)));
        cluster.assert_written(retry);
        assert_eq!(cluster.unchecked.is_empty(), consistency == Consistency::Quorum);
    }
}

#[test]
fn a_coordinator_that_is_no_replica_does_not_count_a_copy_that_was_lost_unnoticed() {
    let (mut cluster, key, replicas, via) = Cluster::new(4, 3).with_roles();
    let [lost, slow, down] = replicas[..] else { panic!("three replicas") };
    cluster.kill(down);
    // Neither replica is asked to coordinate.
    for replica in [lost, slow] {
        cluster.input(via, WorkerInput::Reachability(id(replica), Reach::Silent));
    }
    cluster.nodes[slow].held = true;
    let ticket = cluster.start(via, put(&key, "v", None, None));
    assert!(cluster.stored(lost, &key).is_some());
    assert!(!cluster.sent.iter().any(|it| matches!(it.2, PeerMessage::Forward(_))));
    cluster.erase(lost, &key);
    cluster.release(slow);
    cluster.assert_written(ticket);
    assert!(cluster.stored(lost, &key).is_some());
}
