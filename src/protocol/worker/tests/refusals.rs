//! What is refused: damaged records of peers, and writes that the coordinator's own store does not take.

use super::*;
use crate::model::Digest;
use crate::wire::{ReadAnswer, ScanAnswer, SyncAnswer};

fn damaged(sealed: &Sealed) -> Sealed {
    let mut bytes = sealed.stored().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    Sealed::from_stored(bytes.into()).unwrap()
}

/// The same message with whatever record is in it damaged.
fn with_damage(mut message: PeerMessage) -> PeerMessage {
    match &mut message {
        PeerMessage::Write(write) => write.record = damaged(&write.record),
        PeerMessage::ReadReply { answer: ReadAnswer::Record(record), .. }
        | PeerMessage::SyncReply { answer: SyncAnswer::Key(_, Some(record)), .. } => {
            *record = damaged(record);
        }
        PeerMessage::ReadReply { answer: ReadAnswer::Partial(partial), .. } => partial.crc ^= 1,
        PeerMessage::ScanReply { answer: ScanAnswer::Page { entries, .. }, .. } => {
            entries.iter_mut().for_each(|(_, record)| *record = damaged(record));
        }
        _ => {}
    }
    message
}

impl Cluster {
    /// Delivers all messages; whatever node 1 sends arrives damaged.
    fn deliver_among_damage(&mut self) {
        while let Some((from, to, partition, mut message)) = self.messages.pop_front() {
            if from == 1 {
                message = with_damage(message);
            }
            let (from, to) = (id(from), index(to));
            self.says(to, from, self.placement.tag, partition, message);
        }
    }
}

/// Has node 0 take something in that node 1 has sent.
type Exchange = fn(&mut Cluster, &Key);

fn write(cluster: &mut Cluster, key: &Key) {
    cluster.submit(1, put(key, "v", None, None), SECOND);
}

fn read(cluster: &mut Cluster, key: &Key) {
    cluster.erase(0, key);
    cluster.submit(0, ClientOp::get(key.clone(), Consistency::All), SECOND);
}

fn scan(cluster: &mut Cluster, key: &Key) {
    cluster.submit_scan(0, key.partition(64), Consistency::All, SECOND);
}

/// Node 0 finds its copy damaged when node 2 asks for it.
fn rebuild(cluster: &mut Cluster, key: &Key) {
    cluster.damage(0, key);
    cluster.submit(2, ClientOp::get(key.clone(), Consistency::All), SECOND);
}

#[test]
fn a_corrupt_record_from_a_peer_is_refused_counted_and_logged_once_and_the_rest_goes_on() {
    let kinds: [(&str, Exchange); 4] = [
        ("a write", write),
        ("an answer to a read", read),
        ("a page of a scan", scan),
        ("a copy to rebuild from", rebuild),
    ];
    for (what, exchange) in kinds {
        let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
        for times in 1..=2 {
            exchange(&mut cluster, &key);
            cluster.deliver_among_damage();
            assert_eq!(cluster.stats(0).records_refused, times, "{what}");
            cluster.pass(5 * SECOND);
            assert_eq!(cluster.get(0, &key, Consistency::All).last().unwrap(), "v", "{what}");
        }
        let told = (0, WorkerEvent::RecordRefused(id(1), what));
        let refused =
            |event: &&(usize, WorkerEvent)| matches!(event, (0, WorkerEvent::RecordRefused(..)));
        let events: Vec<_> = cluster.events.iter().filter(refused).collect();
        assert_eq!(events, [&told]);
    }
}

#[test]
fn an_equal_answer_to_a_read_without_a_hash_does_not_count() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    cluster.set(1, &key, "v");
    cluster.erase(0, &key);
    let ticket = cluster.submit(0, ClientOp::get(key.clone(), Consistency::All), 59 * SECOND);
    for (_, to, partition, message) in std::mem::take(&mut cluster.messages) {
        let PeerMessage::Read(read) = message else { continue };
        let message = PeerMessage::ReadReply {
            call: read.call,
            round: RoundNumber::MAX,
            answer: ReadAnswer::Equal,
            time: None,
        };
        cluster.says(0, to, cluster.placement.tag, partition, message);
    }
    cluster.assert_failed(ticket);
}

#[test]
fn a_failed_write_blames_the_coordinators_store_if_that_refused_it() {
    for (refuses, reason) in [(true, Reason::StoreRefused), (false, Reason::QuorumNotReached)] {
        let mut cluster = Cluster::new(3, 3).sloppy();
        cluster.kill_all([1, 2]);
        cluster.nodes[0].refuses = refuses;
        let failure = failed(cluster.run(0, put(&key("k"), "v", None, None)));
        assert_eq!((failure.reason, failure.maybe_applied), (reason, true));
    }
}

#[test]
fn a_write_whose_required_read_runs_out_of_replicas_names_them() {
    let mut cluster = Cluster::new(3, 3);
    cluster.unconfirmed = true;
    let ticket = cluster.start(0, strict(put(&key("k"), "v", None, None)));
    let failure = failed(cluster.replies.remove(&ticket).expect("it fails at once"));
    assert_eq!((failure.needed, failure.reached, failure.maybe_applied), (2, vec![name(0)], false));
    assert_eq!(BTreeSet::from_iter(failure.missing), BTreeSet::from([name(1), name(2)]));
}

#[test]
fn a_digest_does_not_count_as_the_answer_to_a_get() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    let digest = Digest::of(&cluster.stored(1, &key).unwrap()).seal(key.partition(64), &key);
    let ticket = cluster.submit(0, ClientOp::get(key.clone(), Consistency::All), SECOND);
    for (_, to, partition, message) in std::mem::take(&mut cluster.messages) {
        let PeerMessage::Read(read) = message else { continue };
        let answer = ReadAnswer::Digest(digest.clone());
        let message =
            PeerMessage::ReadReply { call: read.call, round: RoundNumber::MAX, answer, time: None };
        cluster.says(0, to, cluster.placement.tag, partition, message);
    }
    cluster.assert_failed(ticket);
}

#[test]
fn a_scan_of_a_value_with_a_ttl_fails_whatever_an_unverified_clock_says() {
    let mut cluster = Cluster::new(3, 3);
    let key = key("k");
    let put = Put { value: Some("v".into()), ttl_ms: Some(3_000), ..Put::default() };
    let action = Action::Put(put);
    cluster.run(0, ClientOp { action, ..ClientOp::get(key.clone(), Consistency::All) });
    let view = View::clone(cluster.workers[0].cx.env.view().unwrap());
    let view = view.with_expiry_clock(crate::model::ExpiryClock::Unverified);
    cluster.input(0, WorkerInput::View(Arc::new(view)));
    assert_eq!(cluster.scan(0, key.partition(64), Consistency::One), None);
    cluster.pass(2 * SECOND);
    assert_eq!(cluster.scan(0, key.partition(64), Consistency::One), None);
}
