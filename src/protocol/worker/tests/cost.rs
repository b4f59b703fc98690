//! What a request costs: messages, bytes and reads of the store.

use super::*;
use crate::wire::{ReadAnswer, ReadRequest};

impl Cluster {
    /// Runs a request on node 0. Returns its messages and each node's reads of the store.
    fn cost(&mut self, op: ClientOp) -> (usize, Vec<usize>) {
        self.sent.clear();
        self.nodes.iter_mut().for_each(|node| node.reads = 0);
        let outcome = self.run(0, op);
        assert!(!matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
        (self.sent.len(), self.nodes.iter().map(|node| node.reads).collect())
    }

    /// Stops delaying a node's reads. Returns the answers as of now, without delivering them.
    fn take_late_reads(&mut self, node: usize) -> Vec<WorkerInput> {
        let node = &mut self.nodes[node];
        let late = node.late_reads.take().unwrap().into_iter();
        late.map(|(token, space, key)| {
            WorkerInput::ReadDone(token, Ok(node.disk.get(&(space, key)).cloned()))
        })
        .collect()
    }

    /// Node 1 asks node 0 for the digest of a key.
    fn asks_for_digest(&mut self, key: &Key) {
        let (call, partition) = (CallId(1), key.partition(64));
        let read = ReadRequest { as_digest: true, ..ReadRequest::new(call, key.clone()) };
        self.says(0, id(1), self.placement.tag, partition, PeerMessage::Read(read));
    }

    fn sent_a_value_in_an_answer(&self) -> bool {
        self.sent.iter().any(|(_, _, message)| {
            let PeerMessage::ReadReply { answer, .. } = message else { return false };
            matches!(answer, ReadAnswer::Record(_) | ReadAnswer::Partial(_))
        })
    }
}

fn written_by(actor: u64) -> Record {
    record_at(Dot::new(Actor(actor), Stamp(actor)), "v")
}

#[test]
fn a_set_of_an_uncached_key_takes_six_messages_and_one_read_on_each_replica() {
    for bytes in [128, 64 << 10] {
        let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
        for state in ["absent", "present"] {
            let set = ClientOp::set(key.clone(), vec![7; bytes].into(), Consistency::Quorum);
            assert_eq!(cluster.cost(set), (6, vec![1, 1, 1]), "{bytes} bytes, {state}");
            assert!(!cluster.sent_a_value_in_an_answer());
        }
        let (messages, reads) = cluster.cost(ClientOp::get(key, Consistency::Quorum));
        assert_eq!((messages, reads.iter().sum::<usize>()), (2, 2));
        assert!(!cluster.sent_a_value_in_an_answer());
    }
}

#[test]
fn a_set_supersedes_and_lists_a_value_that_its_coordinator_never_receives() {
    let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
    cluster.run(1, put(&key, "old", None, Some(1)));
    cluster.erase(0, &key);
    cluster.cost(put(&key, "new", None, Some(2)));
    assert!(!cluster.sent_a_value_in_an_answer());
    assert_eq!(cluster.stored(1, &key).unwrap().siblings().len(), 1);
    cluster.run(2, put(&key, "old", None, Some(1)));
    assert_eq!(cluster.get(1, &key, Consistency::All), ["new"], "the retry was written");
}

#[test]
fn a_retry_that_only_digests_reveal_replicates_the_real_record() {
    for (value, request) in [("old", 1), ("new", 2)] {
        let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
        cluster.run(1, put(&key, "old", None, Some(1)));
        cluster.run(1, put(&key, "new", None, Some(2)));
        let before = cluster.stored(1, &key);
        cluster.erase(0, &key);
        cluster.cost(put(&key, value, None, Some(request)));
        assert!((0..3).all(|node| cluster.stored(node, &key) == before), "{value}");
        cluster.assert_over();
    }
}

#[test]
fn a_read_that_a_commit_overtakes_is_not_used_for_the_next_write() {
    let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
    cluster.nodes[0].late_reads = Some(vec![]);
    cluster.asks_for_digest(&key);
    let absent = cluster.take_late_reads(0);
    cluster.sends_write(2, 0, write_request(1, &key, &written_by(1)));
    absent.into_iter().for_each(|answer| cluster.input(0, answer));
    cluster.sends_write(1, 0, write_request(2, &key, &written_by(2)));
    assert_eq!(cluster.stored(0, &key).unwrap().siblings().len(), 2);
}

#[test]
fn a_read_beside_a_pending_commit_is_not_used_for_the_next_write() {
    let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
    cluster.nodes[0].held = true;
    cluster.sends_write(2, 0, write_request(1, &key, &written_by(1)));
    cluster.asks_for_digest(&key);
    cluster.release(0);
    cluster.sends_write(1, 0, write_request(2, &key, &written_by(2)));
    assert_eq!(cluster.stored(0, &key).unwrap().siblings().len(), 2);
}

#[test]
fn a_read_beside_a_bulk_deletion_does_not_bring_the_record_back() {
    for reads_first in [true, false] {
        let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
        cluster.sends_write(2, 0, write_request(1, &key, &written_by(1)));
        cluster.nodes[0].held = true;
        if reads_first {
            cluster.asks_for_digest(&key);
        }
        let (cx, (space, stored_key)) = (&mut cluster.workers[0].cx, place(&key));
        let deletion = vec![Change { space, key: stored_key, value: None }];
        cx.store.commit(deletion, Waiter::None, &mut cx.env);
        let effects = cx.env.take_effects();
        cluster.carry_out_all(0, effects);
        if !reads_first {
            cluster.asks_for_digest(&key);
        }
        cluster.release(0);
        cluster.sends_write(1, 0, write_request(2, &key, &written_by(2)));
        assert_eq!(cluster.stored(0, &key), Some(written_by(2)));
    }
}

#[test]
fn writes_that_wait_for_a_slow_read_count_toward_the_backlog() {
    let mut cluster = Cluster::new(3, 3);
    cluster.tune(0, Tuning { commit_bytes_max: 4 << 10, ..Tuning::default() });
    cluster.nodes[0].late_reads = Some(vec![]);
    for key in numbered("k").take(100) {
        cluster.sends_write(1, 0, write_request(1, &key, &written_by(1)));
    }
    let answers = cluster.take_late_reads(0);
    assert_eq!(answers.len(), 4);
    answers.into_iter().for_each(|answer| cluster.input(0, answer));
    let cx = &cluster.workers[0].cx;
    assert!(!cx.store.is_backlogged(&cx.env));
}

#[test]
fn a_set_hedges_only_once_its_replica_is_slower_than_usual() {
    let mut cluster = Cluster::new(3, 3);
    for peer in [1, 2] {
        (0..100)
            .for_each(|_| cluster.workers[0].cx.rpc.peers.latency_mut(id(peer)).on_wait(50_000));
        cluster.nodes[peer].down = true;
    }
    let asked = |cluster: &Cluster| {
        cluster
            .sent
            .iter()
            .filter(|it| matches!(&it.2, PeerMessage::Read(read) if read.as_digest))
            .count()
    };
    cluster.start(0, put(&key("k"), "v", None, None));
    cluster.pass(40_000);
    assert_eq!(asked(&cluster), 1);
    cluster.pass(20_000);
    assert_eq!(asked(&cluster), 2);
}
