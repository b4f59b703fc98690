//! No attempt of a write starts after its client's deadline, or after the write was acknowledged.

use super::forwarding::first_forward;
use super::*;

fn due(op: ClientOp, start_by: Mono) -> ClientOp {
    let Action::Put(put) = op.action else { panic!("only a write has a deadline") };
    ClientOp { action: Action::Put(Put { start_by: Some(start_by), ..put }), ..op }
}

#[test]
fn a_write_that_misses_its_deadline_on_any_hop_changes_nothing() {
    for is_forwarded in [false, true] {
        for (left, delay) in [(0, 0), (100_000, 100_000)] {
            let (mut cluster, key, replicas, gateway) = Cluster::new(5, 3).with_roles();
            let via = if is_forwarded { gateway } else { replicas[0] };
            cluster.set(via, &key, "kept");
            let late = due(put(&key, "late", None, Some(1)), cluster.now.mono.after_micros(left));
            let ticket = cluster.submit(via, late, 5 * SECOND);
            cluster.now.mono = cluster.now.mono.after_micros(delay);
            cluster.pass(SECOND);
            let failure = failed(cluster.replies[&ticket].clone());
            assert_eq!((failure.reason, failure.maybe_applied), (Reason::OutOfTime, false));
            assert_eq!(cluster.get(via, &key, Consistency::All), ["kept"]);
        }
    }
}

#[test]
fn a_write_that_has_started_may_end_after_its_deadline() {
    let (mut cluster, key, replicas, _) = Cluster::new(5, 3).with_roles();
    cluster.nodes.iter_mut().for_each(|node| node.held = true);
    let write = due(put(&key, "v", None, Some(1)), cluster.now.mono.after_millis(100));
    let ticket = cluster.start(replicas[0], write);
    cluster.pass(SECOND);
    assert!(!cluster.replies.contains_key(&ticket));
    (0..5).for_each(|node| cluster.release(node));
    cluster.assert_written(ticket);
}

/// What is read after the connection to a live receiver broke, the client went on, and the first attempt arrived.
fn after_a_broken_connection(defect: Option<SeededDefect>) -> Vec<String> {
    let cluster = Cluster::of(5, Placement::bootstrap(members(0..5), 3, 64), defect);
    let (mut cluster, key, _, gateway) = cluster.with_roles();
    cluster.set(gateway, &key, "opens a session");
    let receiver = index(first_forward(&cluster).1);
    cluster.nodes[receiver].down = true;
    cluster.sent.clear();
    let ticket = cluster.start(gateway, put(&key, "old", None, Some(1)));
    let (from, to, forward) = first_forward(&cluster);
    for node in (0..5).filter(|&node| node != receiver) {
        cluster.input(node, WorkerInput::Reachability(to, Reach::Away));
    }
    while !cluster.replies.contains_key(&ticket) {
        cluster.pass(5_000);
    }
    cluster.assert_written(ticket);
    for request in 2..20 {
        let ticket = cluster.start(gateway, put(&key, "new", None, Some(request)));
        cluster.assert_written(ticket);
    }
    cluster.nodes[receiver].down = false;
    cluster.messages.push_back((from, to, key.partition(64), PeerMessage::Forward(forward)));
    cluster.pass(SECOND);
    cluster.get(gateway, &key, Consistency::Quorum)
}

#[test]
fn a_write_that_was_forwarded_twice_is_acknowledged_once_its_first_attempt_has_expired() {
    assert_eq!(after_a_broken_connection(None), ["new"]);
    assert_eq!(after_a_broken_connection(Some(SeededDefect::AckBeforeAttemptsExpire)), ["old"]);
}
