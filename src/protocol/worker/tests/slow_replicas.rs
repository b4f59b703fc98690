//! Replicas and links that are slow, but not down: requests wait for them, and transfers are not repeated.

use std::assert_matches;

use super::*;
use crate::step::BUSY_REPORT_MICROS;
use crate::wire::{Refusal, WriteAnswer};

#[test]
fn a_write_waits_for_replicas_that_were_silent_when_it_began() {
    for consistency in [Consistency::Quorum, Consistency::All] {
        let mut cluster = Cluster::new(3, 3);
        for peer in [1, 2] {
            cluster.nodes[peer].down = true;
            cluster.input(0, WorkerInput::Reachability(id(peer), Reach::Silent));
        }
        let ticket = cluster.start(0, ClientOp::set(key("k"), "v".into(), consistency));
        cluster.pass(3 * SECOND);
        assert_eq!(cluster.replies.get(&ticket), None, "the deadline is 5 s");
        cluster.nodes.iter_mut().for_each(|node| node.down = false);
        cluster.pass(SECOND);
        cluster.assert_written(ticket);
        cluster.assert_over();
    }
}

#[test]
fn a_write_waits_for_slow_disks_until_a_long_deadline() {
    let mut cluster = Cluster::new(3, 3);
    cluster.nodes[1].held = true;
    cluster.nodes[2].held = true;
    let ticket = cluster.start_within(0, put(&key("k"), "v", None, None), 30 * SECOND);
    cluster.pass(25 * SECOND);
    assert_eq!(cluster.replies.get(&ticket), None);
    cluster.release(1);
    cluster.assert_written(ticket);
}

#[test]
fn a_write_that_backlogged_replicas_dropped_is_sent_again() {
    let mut cluster = Cluster::new(3, 3);
    for peer in [1, 2] {
        cluster.tune(peer, Tuning { commit_bytes_max: 1, ..Tuning::default() });
        cluster.nodes[peer].held = true;
    }
    cluster.start(0, put(&key("backlog"), "v", None, None));
    let ticket = cluster.start(0, put(&key("k"), "v", None, None));
    cluster.pass(SECOND);
    [1, 2].into_iter().for_each(|peer| cluster.release(peer));
    cluster.pass(SECOND);
    cluster.assert_written(ticket);
}

#[test]
fn a_full_and_backlogged_replica_refuses_a_hinted_value_but_not_a_delete() {
    let answer = |content| {
        let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
        cluster.tune(0, Tuning { commit_bytes_max: 0, ..Tuning::default() });
        cluster.input(0, WorkerInput::DiskFull(true));
        let dot = Dot::new(Actor(1), Stamp(1));
        let sibling = Sibling { dot, content, expiry: None, request: None };
        let record = Record::default().write(&VersionVector::default(), sibling);
        let hint = WriteRequest { from_hint: true, ..write_request(1, &key, &record) };
        cluster.says(0, id(1), cluster.placement.tag, key.partition(64), PeerMessage::Write(hint));
        cluster.sent.iter().find_map(|(_, _, message)| match message {
            PeerMessage::WriteReply { answer, .. } => Some(*answer),
            _ => None,
        })
    };
    assert_eq!(answer(Content::Value("v".into())), Some(WriteAnswer::Refused(Refusal::Store)));
    assert_eq!(answer(Content::Tombstone), None);
}

#[test]
fn a_replica_with_a_backlogged_disk_forwards_writes() {
    let mut cluster = Cluster::new(3, 3);
    cluster.tune(0, Tuning { commit_bytes_max: 1, ..Tuning::default() });
    cluster.nodes[0].held = true;
    cluster.set(0, &key("backlog"), "v");
    cluster.set(0, &key("k"), "v");
    assert_eq!(cluster.get(1, &key("k"), Consistency::Quorum), ["v"]);
}

#[test]
fn a_write_waits_while_every_replica_is_backlogged() {
    let mut cluster = Cluster::new(3, 3);
    for node in 0..3 {
        cluster.tune(node, Tuning { commit_bytes_max: 1, ..Tuning::default() });
        cluster.nodes[node].held = true;
    }
    cluster.start(0, put(&key("backlog"), "v", None, None));
    let ticket = cluster.start(0, put(&key("k"), "v", None, None));
    cluster.pass(2 * SECOND);
    assert_eq!(cluster.replies.get(&ticket), None);
    (0..3).for_each(|node| cluster.release(node));
    cluster.pass(SECOND);
    cluster.assert_written(ticket);
    cluster.assert_over();
}

#[test]
fn acknowledged_writes_that_wait_for_a_stalled_disk_get_no_request_refused() {
    let mut cluster = Cluster::new(3, 3);
    cluster.tune(0, Tuning { in_flight_max: 8, ..Tuning::default() });
    cluster.nodes[0].held = true;
    for key in numbered("k").take(20) {
        cluster.set(0, &key, "v");
        assert_eq!(cluster.get(0, &key, Consistency::Quorum), ["v"]);
    }
}

#[test]
fn a_get_repairs_at_its_deadline_if_a_replica_never_answers() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    cluster.erase(0, &key);
    let ticket = cluster.submit(0, ClientOp::get(key.clone(), Consistency::Quorum), SECOND);
    cluster.messages.clear();
    cluster.pass(SECOND / 2);
    assert_matches!(cluster.replies.get(&ticket), Some(Outcome::Read(_)), "the hedge answers");
    assert_eq!(cluster.stats(0).repairs_sent, 0);
    cluster.pass(SECOND);
    assert!(cluster.stats(0).repairs_sent > 0 && cluster.stored(0, &key).is_some());
}

#[test]
fn gets_turn_to_the_other_replicas_when_local_reads_stall() {
    let mut cluster = Cluster::new(3, 3);
    cluster.nodes[0].late_reads = Some(vec![]);
    // More than the hedges could serve.
    let get = |key| cluster.start(0, ClientOp::get(key, Consistency::Quorum));
    let tickets: Vec<Ticket> = numbered("k").take(200).map(get).collect();
    cluster.pass(SECOND);
    assert!(tickets.iter().all(|it| matches!(cluster.replies.get(it), Some(Outcome::Read(_)))));
}

#[test]
fn a_scan_waits_for_slow_replicas() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    cluster.nodes[1].late_scans = Some(vec![]);
    cluster.nodes[2].late_scans = Some(vec![]);
    cluster.submit_scan(0, key.partition(64), Consistency::Quorum, 5 * SECOND);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.pages, []);
    cluster.answer_scans(1);
    cluster.deliver();
    assert_eq!(cluster.pages.pop().unwrap().unwrap().entries[0].0, key);
}

#[test]
fn a_write_that_full_replicas_refuse_names_the_disk_and_the_nodes() {
    let mut cluster = Cluster::new(3, 3);
    cluster.nodes[1].refuses = true;
    cluster.nodes[2].refuses = true;
    let failure = failed(cluster.run(0, put(&key("k"), "v", None, None)));
    assert!(failure.reason.to_string().contains("storage.min_free"), "{failure:?}");
    assert_eq!(BTreeSet::from_iter(failure.missing), BTreeSet::from([name(1), name(2)]));
}

impl Cluster {
    /// Lets time pass in which nothing that node 0 sends to `peer` arrives. Returns those messages.
    fn hold_link(&mut self, peer: usize, micros: u64, is_busy: bool) -> Vec<PeerMessage> {
        self.nodes[peer].down = true;
        for _ in 0..micros / BUSY_REPORT_MICROS {
            self.pass(BUSY_REPORT_MICROS);
            if is_busy {
                self.input(0, WorkerInput::LinkBusy(id(peer), BUSY_REPORT_MICROS));
            }
        }
        self.nodes[peer].down = false;
        let sent = self.sent.iter().filter(|it| (it.0, it.1) == (0, id(peer)));
        sent.map(|it| it.2.clone()).filter(|it| matches!(it, PeerMessage::Write(_))).collect()
    }

    fn arrive(&mut self, peer: usize, key: &Key, message: PeerMessage) {
        self.says(peer, id(0), self.placement.tag, key.partition(64), message);
        self.deliver();
    }
}

/// Node 0 has begun to replay a hint to node 2.
fn replaying() -> (Cluster, Key) {
    let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
    cluster.nodes[2].down = true;
    cluster.input(0, WorkerInput::Reachability(id(2), Reach::Away));
    cluster.set(0, &key, "v");
    assert_eq!(cluster.stats(0).hints_held, 1);
    cluster.sent.clear();
    cluster.input(0, WorkerInput::Reachability(id(2), Reach::Answers));
    (cluster, key)
}

#[test]
fn a_hint_is_sent_once_and_its_late_answer_counts() {
    for (micros, is_busy) in [(3 * SECOND, false), (60 * SECOND, true)] {
        let (mut cluster, key) = replaying();
        let [hint] = cluster.hold_link(2, micros, is_busy).try_into().unwrap();
        cluster.arrive(2, &key, hint);
        assert_eq!(cluster.stats(0).hints_held, 0);
    }
}

#[test]
fn a_lost_hint_is_sent_again_once_the_link_is_idle() {
    let (mut cluster, _) = replaying();
    assert_eq!(cluster.hold_link(2, 20 * SECOND, true).len(), 1);
    cluster.pass(7 * SECOND);
    assert_eq!(cluster.stats(0).hints_held, 0);
}

#[test]
fn a_write_on_its_way_is_neither_sent_again_nor_hinted() {
    let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
    cluster.nodes[2].down = true;
    let ticket = cluster.start(0, ClientOp::set(key.clone(), "v".into(), Consistency::All));
    let [write] = cluster.hold_link(2, 4 * SECOND, true).try_into().unwrap();
    cluster.arrive(2, &key, write);
    cluster.assert_written(ticket);
    assert_eq!(cluster.stats(0).hints_written, 0);
}

#[test]
fn a_write_that_a_link_without_pauses_has_dropped_gets_its_hint() {
    let mut cluster = Cluster::new(3, 3);
    cluster.nodes[2].down = true;
    cluster.set(0, &key("k"), "v");
    cluster.hold_link(2, 11 * SECOND, true);
    assert_eq!(cluster.stats(0).hints_held, 1);
}
