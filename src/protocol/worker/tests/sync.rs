//! Replicas compare what they hold: what it costs, what it mends, what it refuses.

use coterie_base::{Actor, CommitNumber};

use super::*;
use crate::wire::{Body, Header, Packet, SyncAnswer, SyncDifference};

/// From one round to the next.
pub(super) const ROUND: u64 = 4 * SECOND;

/// A record that one write has made; equal for equal values.
pub(super) fn record(value: &str) -> Record {
    let stamp = Stamp(value.len() as u64 + 1);
    let dot = Dot::new(Actor(xxhash_rust::xxh3::xxh3_64(value.as_bytes())), stamp);
    record_at(dot, value)
}

pub(super) fn name_of(number: usize) -> Key {
    Key::new(format!("key-{number:06}")).unwrap()
}

impl Cluster {
    /// All disks are as they are, and the nodes start; a round comes every [`ROUND`].
    pub(super) fn comparing(self) -> Self {
        self.comparing_at(16 << 20)
    }

    /// The same with so many bytes a second.
    fn comparing_at(mut self, rate: u64) -> Self {
        for node in 0..self.nodes.len() {
            self.nodes[node].boots += 1;
            let tuning = Tuning {
                recent_bytes_max: 0,
                sync_interval: ROUND,
                sync_bytes_per_second: rate,
                scrub_interval: 1_000 * ROUND,
                ..Tuning::default()
            };
            self.workers[node] = self.worker_with(node, tuning);
        }
        (0..self.nodes.len()).for_each(|node| self.introduce(node));
        self
    }

    /// Puts a record onto a disk, as if it had been written in an earlier life.
    pub(super) fn plant(&mut self, node: usize, key: &Key, value: &str) {
        self.store(node, key, &record(value));
    }

    pub(super) fn pages_asked(&self) -> usize {
        let sent = self.sent.iter().map(|(_, _, message)| message);
        sent.filter(|it| matches!(it, PeerMessage::Sync { ask: SyncAsk::Page(_), .. })).count()
    }

    /// Anti-entropy messages, and their bytes with envelopes.
    fn exchanged(&self) -> (usize, usize) {
        let mut out = Vec::new();
        let mut count = 0;
        for (from, _, message) in &self.sent {
            if matches!(message, PeerMessage::Sync { .. } | PeerMessage::SyncReply { .. }) {
                count += 1;
                let header = Header {
                    from: id(*from),
                    placement: self.placement.tag,
                    synced: CommitNumber(u64::MAX),
                    confirmed: true,
                    trace: None,
                };
                Packet { header, body: Body::Data(Partition(9), message.clone()) }.encode(&mut out);
            }
        }
        (count, out.len())
    }

    /// A coordinator's write comes to one replica only.
    fn write_at(&mut self, node: usize, key: &Key, value: &str) {
        self.sends_write(0, node, write_request(0, key, &record(value)));
        self.deliver();
    }

    pub(super) fn records_exchanged(&self) -> u64 {
        self.workers.iter().map(|worker| worker.stats().sync_records).sum()
    }
}

#[test]
fn comparing_equal_replicas_takes_two_small_messages_per_lane_however_much_they_hold() {
    let mut cluster = Cluster::new(2, 2);
    for number in 0..4_000 {
        (0..2).for_each(|node| cluster.plant(node, &name_of(number), "value"));
    }
    let mut cluster = cluster.comparing();
    cluster.pass(2 * ROUND);
    cluster.sent.clear();
    cluster.pass(ROUND);
    // Every lane of both key spaces is compared: this is what a pair pays for any number of records and partitions.
    let (messages, bytes) = cluster.exchanged();
    assert_eq!(messages, 2 * 2 * 64, "{:?}", cluster.sent);
    assert!(bytes <= 2 * (8 << 10), "{bytes} bytes");
    assert_eq!(cluster.records_exchanged(), 0);
}

/// As many keys a leaf as a million records have in 4096 partitions: just that many leaves are
/// here. What is not here are the other partitions of a lane, of which the roots are sent.
#[test]
fn one_differing_record_in_a_million_is_repaired_within_a_round_for_16_kb_more() {
    let others_of_a_lane = (4096 / 64 - 1) * 18;
    let keys = 1_000_000 / 64;
    let mut cluster = Cluster::new(2, 2);
    for number in 0..keys {
        (0..2).for_each(|node| cluster.plant(node, &name_of(number), "value"));
    }
    let odd = name_of(4_711);
    let mut cluster = cluster.comparing();
    cluster.pass(2 * ROUND);
    cluster.sent.clear();
    cluster.pass(ROUND);
    let (_, when_equal) = cluster.exchanged();
    cluster.write_at(1, &odd, &"x".repeat(128));
    cluster.sent.clear();
    cluster.pass(ROUND);
    let (_, bytes) = cluster.exchanged();
    let more = bytes + others_of_a_lane - when_equal;
    assert!(more <= 16_000, "{more} bytes");
    assert_eq!(cluster.stored(0, &odd), Some(record("value").merge(&record(&"x".repeat(128)))));
    let exchanged = cluster.records_exchanged();
    cluster.pass(2 * ROUND);
    assert_eq!(cluster.records_exchanged(), exchanged, "the next round found something to do");
}

#[test]
fn each_replica_receives_its_missing_records_in_pages() {
    let mut cluster = Cluster::new(2, 2);
    let value = |at: usize| format!("{at:0>900}");
    // One partition, of which each replica has another half: a megabyte.
    let keys: Vec<Key> =
        (0..80_000).map(name_of).filter(|k| k.partition(64) == Partition(5)).collect();
    for (at, key) in keys.iter().enumerate() {
        cluster.plant(at % 2, key, &value(at));
    }
    let mut cluster = cluster.comparing();
    cluster.pass(4 * ROUND);
    for key in &keys {
        assert!(cluster.stored(0, key).is_some());
        assert_eq!(cluster.stored(0, key), cluster.stored(1, key));
    }
    assert_eq!(cluster.records_exchanged(), keys.len() as u64);
    let pages = cluster.sent.iter().filter_map(|(_, _, message)| match message {
        PeerMessage::SyncReply { answer: SyncAnswer::Page(page), .. } => Some(page.records.len()),
        PeerMessage::Sync { ask: SyncAsk::Push(_, records), .. } => Some(records.len()),
        _ => None,
    });
    let pages: Vec<usize> = pages.collect();
    assert!(pages.len() >= 4 && pages.iter().all(|page| *page < 400), "{pages:?}");
}

/// Node 0 has just fetched the first of two pages of a partition.
fn between_two_pages() -> (Cluster, Vec<Key>) {
    let mut cluster = Cluster::new(2, 2);
    let names = (0..).map(name_of).filter(|key| key.partition(64) == Partition(5));
    let keys: Vec<Key> = names.take(400).collect();
    let value = "x".repeat(900);
    keys.iter().for_each(|key| cluster.plant(1, key, &value));
    // A page is a quarter of a megabyte: four seconds.
    let mut cluster = cluster.comparing_at(64 << 10);
    // Node 1 has to read its own part first, at the same rate.
    while cluster.held(0, &keys) == 0 {
        assert!(cluster.now.mono.0 < 60 * SECOND, "nothing came");
        cluster.pass(100_000);
    }
    (cluster, keys)
}

#[test]
fn anti_entropy_keeps_to_its_rate_limit() {
    let (mut cluster, keys) = between_two_pages();
    cluster.pass(3 * SECOND);
    let first = cluster.held(0, &keys);
    assert!((200..300).contains(&first), "{first} records are more than a page, or none");
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.held(0, &keys), keys.len());
}

#[test]
fn the_number_of_concurrent_sessions_is_limited() {
    let mut cluster = Cluster::new(2, 2).comparing();
    cluster.now.mono = cluster.now.mono.after_micros(ROUND / 10);
    cluster.input(0, WorkerInput::Tick);
    assert_eq!(cluster.exchanged().0, 16, "of 64 lanes");
    cluster.deliver();
    assert!(cluster.exchanged().0 >= 128, "the others did not follow");
}

#[test]
fn an_interrupted_session_ends_and_a_later_one_repairs_the_rest() {
    let (mut cluster, keys) = between_two_pages();
    // It cannot be heard, and nobody says so.
    cluster.nodes[1].down = true;
    cluster.pass(3 * ROUND);
    assert!(cluster.stats(0).syncs_failed > 1);
    let stopped = |event: &&(usize, WorkerEvent)| matches!(event.1, WorkerEvent::SyncStopped(..));
    let told: Vec<_> = cluster.events.iter().filter(stopped).collect();
    assert_eq!(told, [&(0, WorkerEvent::SyncStopped(id(1), "it did not answer"))]);
    assert!(cluster.held(0, &keys) < keys.len());
    cluster.nodes[1].down = false;
    cluster.pass(3 * ROUND);
    assert_eq!((cluster.held(0, &keys), cluster.records_exchanged()), (400, 400));
}

/// Node 0 asks, and a stranger to the protocol answers in node 1's name.
fn answered_with(answer: impl Fn(&SyncAsk) -> Option<SyncAnswer>) -> Cluster {
    let mut cluster = Cluster::new(2, 2);
    cluster.plant(0, &key("k"), "value");
    let mut cluster = cluster.comparing();
    let until = cluster.now.mono.after_micros(3 * ROUND);
    while cluster.now.mono < until && cluster.stats(0).syncs_refused == 0 {
        cluster.now.mono = cluster.now.mono.after_millis(5);
        (0..2).for_each(|node| cluster.input(node, WorkerInput::Tick));
        while let Some((from, to, partition, mut message)) = cluster.messages.pop_front() {
            let (mut from, mut to) = (id(from), index(to));
            if let PeerMessage::Sync { call, ask } = &message
                && let Some(answer) = answer(ask)
            {
                message = PeerMessage::SyncReply { call: *call, answer };
                (from, to) = (id(to), index(from));
            }
            cluster.says(to, from, cluster.placement.tag, partition, message);
        }
    }
    cluster
}

#[test]
fn an_invalid_answer_ends_the_session_and_is_counted() {
    let k = key("k");
    let other = record("other").seal(Partition(0), &key("another place"));
    let round = RoundNumber::default();
    let page =
        |end, records| SyncAnswer::Page(SyncDifference { round, end, records, wanted: vec![] });
    let bad: [(&str, SyncAnswer); 3] = [
        ("a page that does not get ahead", page(Some(key("a")), vec![])),
        ("a record is damaged, or of another partition", page(None, vec![(k.clone(), other)])),
        ("an answer to another question", SyncAnswer::Equal),
    ];
    for (why, answer) in bad {
        let cluster = answered_with(|ask| match ask {
            SyncAsk::Page(_) => Some(answer.clone()),
            _ => None,
        });
        let told = WorkerEvent::SyncRefused(id(1), why);
        assert!(cluster.events.contains(&(0, told)), "{why}: {:?}", cluster.events);
        assert_eq!(cluster.stats(0).syncs_refused, 1);
    }
}

#[test]
fn an_endless_sequence_of_pages_is_refused_after_a_few_hundred() {
    let cluster = answered_with(|ask| match ask {
        SyncAsk::Page(range) => {
            let end = Key::new([&range.after[..], &[0]].concat()).ok();
            let (round, records, wanted) = (RoundNumber::default(), vec![], vec![]);
            Some(SyncAnswer::Page(SyncDifference { round, end, records, wanted }))
        }
        _ => None,
    });
    let told = WorkerEvent::SyncRefused(id(1), "its pages do not end");
    assert!(cluster.events.contains(&(0, told)), "{:?}", cluster.events);
    let pages = cluster.pages_asked();
    assert!((200..300).contains(&pages), "{pages} pages");
}

/// A page ends before a value that has no room in it: each second one holds a small record only.
#[test]
fn a_session_accepts_as_many_pages_as_large_records_need() {
    let mut cluster = Cluster::new(2, 2);
    let names = (0..).map(name_of).filter(|key| key.partition(64) == Partition(5));
    let keys: Vec<Key> = names.take(800).collect();
    let large = "x".repeat(66 << 10);
    for (at, key) in keys.iter().enumerate() {
        cluster.plant(1, key, if at % 2 == 0 { "small" } else { &large });
    }
    let mut cluster = cluster.comparing_at(1 << 30);
    cluster.pass(8 * ROUND);
    let came = cluster.held(0, &keys);
    assert_eq!((came, cluster.stats(0).syncs_refused), (keys.len(), 0));
}

#[test]
fn a_push_of_damaged_records_is_refused_and_names_its_sender() {
    let mut cluster = Cluster::new(2, 2).comparing();
    let k = key("k");
    let partition = k.partition(64);
    let sealed = record("value").seal(partition, &key("other"));
    let (call, placement) = (CallId(1), cluster.placement.tag);
    let message = PeerMessage::Sync {
        call,
        ask: SyncAsk::Push(RoundNumber::default(), vec![(k.clone(), sealed)]),
    };
    cluster.says(0, id(1), placement, partition, message);
    let refused = WorkerEvent::SyncRefused(id(1), "a record is damaged, or of another partition");
    assert!(cluster.events.contains(&(0, refused)));
    assert_eq!(cluster.stored(0, &k), None);
}
