//! Reads of the local store that return late, or never.

use std::assert_matches;

use super::*;
use crate::model::ProbeQuery;

impl Cluster {
    fn hang_reads(&mut self, node: usize) {
        self.nodes[node].late_reads = Some(vec![]);
    }

    /// Answers the reads that hang, and later ones at once.
    fn answer_reads(&mut self, node: usize) {
        for (token, space, key) in self.nodes[node].late_reads.take().unwrap() {
            let stored = self.nodes[node].disk.get(&(space, key)).cloned();
            self.input(node, WorkerInput::ReadDone(token, Ok(stored)));
        }
        self.deliver();
    }
}

#[test]
fn a_scan_and_a_probe_use_other_replicas_while_local_reads_hang() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    cluster.nodes[0].late_scans = Some(vec![]);
    let (prefix, consistency) = (Bytes::from_static(b"none"), Consistency::Quorum);
    let query = ProbeQuery { partitions: 0..64, prefix, consistency };
    let deadline = cluster.now.mono.after_micros(SECOND);
    cluster.input(0, WorkerInput::PrefixProbe { ticket: Ticket(0), query, deadline });
    assert_eq!(cluster.scan(0, key.partition(64), consistency), Some(vec![key.clone()]));
    assert_eq!(cluster.probes.pop().unwrap().len(), 64);

    cluster.submit_scan(0, key.partition(64), consistency, SECOND);
    cluster.deliver();
    assert_matches!(cluster.pages[..], [Ok(_)], "the next page waits for the disk again");
}

#[test]
fn a_write_succeeds_if_every_replica_is_slow() {
    for replicas in [1, 3] {
        let (mut cluster, key) = Cluster::new(3, replicas).with_value("old");
        (0..3).for_each(|node| cluster.hang_reads(node));
        let tickets = [0, 1, 2].map(|via| cluster.start(via, put(&key, "new", None, None)));
        cluster.pass(3 * SECOND);
        (0..3).for_each(|node| cluster.answer_reads(node));
        cluster.pass(SECOND);
        for ticket in tickets {
            cluster.assert_written(ticket);
        }
    }
}

#[test]
fn a_write_through_a_hung_node_waits_for_backlogged_replicas() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("old");
    cluster.hang_reads(0);
    cluster.get(0, &key, Consistency::Quorum);
    cluster.pass(6 * SECOND);
    let limit_backlog = |cluster: &mut Cluster, bytes| {
        (1..3).for_each(|node| cluster.workers[node].cx.env.config.tuning.commit_bytes_max = bytes);
    };
    limit_backlog(&mut cluster, 0);
    let ticket = cluster.start(0, put(&key, "new", None, None));
    cluster.pass(SECOND);
    limit_backlog(&mut cluster, usize::MAX);
    cluster.pass(SECOND);
    cluster.assert_written(ticket);
}

#[test]
fn a_key_whose_read_hangs_is_not_read_again_and_does_not_block_other_keys() {
    let (mut cluster, hung) = Cluster::new(3, 3).with_value("old");
    cluster.workers[0].cx.env.config.tuning.commit_bytes_max = 4 << 10;
    cluster.hang_reads(0);
    (0..8).for_each(|_| _ = cluster.set(1, &hung, "new"));
    let reads = cluster.nodes[0].late_reads.take();
    cluster.pass(11 * SECOND);

    let before = cluster.nodes[0].reads;
    (0..8).for_each(|_| _ = cluster.set(1, &hung, "newer"));
    assert_eq!(cluster.nodes[0].reads, before);
    cluster.set(1, &key("other"), "v");
    assert!(cluster.stored(0, &key("other")).is_some());

    cluster.nodes[0].late_reads = reads;
    cluster.answer_reads(0);
    assert_eq!(cluster.get(0, &hung, Consistency::All), ["newer"]);
    assert!(!cluster.forwards_write(&hung));
}

#[test]
fn a_disk_with_many_hung_reads_is_given_no_more() {
    let mut cluster = Cluster::new(3, 3);
    cluster.hang_reads(0);
    numbered("first").take(100).for_each(|key| _ = cluster.set(1, &key, "v"));
    cluster.pass(11 * SECOND);
    let before = cluster.nodes[0].reads;
    numbered("later").take(100).for_each(|key| _ = cluster.set(1, &key, "v"));
    assert_eq!(cluster.nodes[0].reads, before);
    assert_eq!(cluster.workers[0].cx.store.in_use().count(), 0);
}

/// The corrupt copy is deleted before the slow read reaches the disk.
#[test]
fn a_slow_read_does_not_report_a_lost_record_as_absent() {
    for via in [0, 1] {
        let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
        cluster.kill(2);
        cluster.hang_reads(0);
        let ticket = cluster.start(via, ClientOp::get(key.clone(), Consistency::Quorum));
        let slow = cluster.nodes[0].late_reads.take();
        cluster.damage(0, &key);
        cluster.sends_write(1, 0, write_request(1, &key, &Record::default()));
        cluster.nodes[0].late_reads = slow;
        cluster.answer_reads(0);
        cluster.pass(6 * SECOND);
        cluster.assert_failed(ticket);
    }
}

#[test]
fn a_slow_scan_does_not_report_a_lost_record_as_absent() {
    for via in [0, 1] {
        let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
        cluster.kill(2);
        cluster.nodes[0].late_scans = Some(vec![]);
        cluster.submit_scan(via, key.partition(64), Consistency::Quorum, SECOND);
        cluster.deliver();
        let slow = cluster.nodes[0].late_scans.take().unwrap();
        let [WorkerInput::Scanned(token, _)] = slow[..] else { panic!("one page is read") };
        cluster.damage(0, &key);
        cluster.sends_write(1, 0, write_request(1, &key, &Record::default()));
        cluster.input(0, WorkerInput::Scanned(token, Ok(Page { entries: vec![], done: true })));
        cluster.deliver();
        cluster.pass(2 * SECOND);
        assert_matches!(cluster.pages[..], [Err(_)], "through node {via}");
    }
}

#[test]
fn a_write_is_not_forwarded_between_equally_slow_disks() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("old");
    (0..3).for_each(|node| cluster.hang_reads(node));
    let ticket = cluster.start(0, put(&key, "new", None, None));
    // Each read takes 15 steps of 100 ms.
    let mut reads = VecDeque::from(vec![vec![]; 14]);
    for _ in 0..45 {
        let issued = |node: usize| (node, cluster.nodes[node].late_reads.replace(vec![]).unwrap());
        reads.push_back((0..3).map(issued).collect());
        cluster.pass(SECOND / 10);
        for (node, due) in reads.pop_front().unwrap() {
            for (token, space, key) in due {
                let stored = cluster.nodes[node].disk.get(&(space, key)).cloned();
                cluster.input(node, WorkerInput::ReadDone(token, Ok(stored)));
            }
        }
        cluster.deliver();
    }
    cluster.assert_written(ticket);
    assert_eq!(cluster.stats(0).passed, 0);
}

#[test]
fn late_scans_do_not_affect_writes_or_point_reads() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("old");
    cluster.nodes[0].late_scans = Some(vec![]);
    (0..40).for_each(|_| cluster.submit_scan(0, key.partition(64), Consistency::One, SECOND));
    for seconds in [1, 10] {
        cluster.pass(seconds * SECOND);
        assert!(!cluster.forwards_write(&key));
        assert_eq!(cluster.get(0, &key, Consistency::All), ["v"]);
    }
}

/// A node with a stalled disk asks itself last, and its record cache then answers without an event.
#[test]
fn a_cached_copy_that_is_asked_last_completes_the_quorum() {
    for is_link_closed in [true, false] {
        let (mut cluster, cached) = (Cluster::new(3, 3), key("cached"));
        cluster.tune(0, Tuning::default());
        cluster.set(0, &cached, "v");
        cluster.hang_reads(0);
        cluster.start(0, ClientOp::get(key("cold"), Consistency::Quorum));
        cluster.pass(SECOND);

        cluster.nodes[2].down = true;
        let ticket = cluster.start(0, ClientOp::get(cached, Consistency::Quorum));
        assert_eq!(cluster.replies.get(&ticket), None);
        if is_link_closed {
            cluster.input(0, WorkerInput::Reachability(id(2), Reach::Away));
        } else {
            // Long enough for a hedge, but not for the peer to time out.
            cluster.pass(Tuning::default().replica_timeout / 2);
        }
        let reply = cluster.replies.get(&ticket);
        assert_matches!(reply, Some(Outcome::Read(_)), "closed {is_link_closed}: {reply:?}");
    }
}
