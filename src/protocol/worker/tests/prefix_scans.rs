//! Prefix probes, and pages that replicas filter.

use super::*;
use crate::model::ProbeQuery;
use crate::wire::ScanAnswer;

fn start_probe(cluster: &mut Cluster, node: usize, prefix: &'static str, r: Consistency) {
    let partitions = 0..cluster.placement.partitions;
    let query = ProbeQuery { partitions, prefix: prefix.into(), consistency: r };
    let deadline = cluster.now.mono.after_micros(SECOND);
    cluster.input(node, WorkerInput::PrefixProbe { ticket: Ticket(0), query, deadline });
    cluster.deliver();
}

/// The partitions that the last probe did not prove empty.
fn left_to_read(cluster: &mut Cluster) -> Vec<Partition> {
    let empty = cluster.probes.pop().expect("the probe has ended");
    (0..cluster.placement.partitions).map(Partition).filter(|it| !empty.contains(it)).collect()
}

fn probe(cluster: &mut Cluster, prefix: &'static str, r: Consistency) -> Vec<Partition> {
    start_probe(cluster, 0, prefix, r);
    left_to_read(cluster)
}

/// A keys-only page of the partition of `key`, read through node 0 from all replicas.
fn page_of_keys(cluster: &mut Cluster, key: &Key, prefix: &'static str) -> MergedPage {
    let query = ScanQuery {
        partition: key.partition(64),
        after: Bytes::new(),
        bytes_max: 1 << 20,
        consistency: Consistency::All,
        partial: false,
        filter: ScanFilter { prefix: prefix.into(), omit_values_above: Some(512) },
    };
    let deadline = cluster.now.mono.after_micros(SECOND);
    cluster.input(0, WorkerInput::ScanPage { ticket: Ticket(0), query, deadline });
    cluster.deliver();
    cluster.pages.pop().unwrap().unwrap()
}

fn beside(key: &Key, prefix: &'static str) -> Key {
    numbered(prefix).find(|it| it != key && it.partition(64) == key.partition(64)).unwrap()
}

#[test]
fn a_probe_sends_one_message_for_each_lane_and_peer() {
    let mut cluster = Cluster::of(3, Placement::bootstrap(members(0..3), 3, 512), None);
    for name in ["user", "user/1", "users"] {
        cluster.set(0, &key(name), "value");
    }
    cluster.sent.clear();
    assert_eq!(probe(&mut cluster, "user/", Consistency::All), [key("user/1").partition(512)]);
    let probes = cluster.sent.iter().filter(|it| matches!(it.2, PeerMessage::Probe { .. }));
    assert_eq!(probes.count(), 64 * 2);
}

#[test]
fn a_partition_is_empty_only_if_r_complete_replicas_say_so() {
    for lacking in 0..3 {
        let (mut cluster, key) = Cluster::new(3, 3).with_value("value");
        let partition = key.partition(64);
        cluster.erase(lacking, &key);
        assert_eq!(probe(&mut cluster, "k", Consistency::Quorum), [partition]);

        // The second replica without the key knows that its copy is incomplete.
        let lost = (lacking + 1) % 3;
        cluster.erase(lost, &key);
        cluster.workers[lost].cx.losses.note_lost(partition);
        assert_eq!(probe(&mut cluster, "k", Consistency::Quorum), [partition]);
        assert_eq!(probe(&mut cluster, "other", Consistency::Quorum), []);
        assert_eq!(probe(&mut cluster, "other", Consistency::All), [partition]);
    }
}

#[test]
fn a_probe_without_enough_replicas_proves_nothing_and_does_not_wait() {
    let mut cluster = Cluster::new(3, 3);
    cluster.kill(1);
    assert_eq!(probe(&mut cluster, "k", Consistency::Quorum), []);
    cluster.kill(2);
    assert_eq!(probe(&mut cluster, "k", Consistency::Quorum).len(), 64);
}

#[test]
fn a_probe_replaces_a_slow_replica_and_holds_its_placement_version_until_it_ends() {
    let mut cluster = Cluster::new(3, 3);
    let reads = |cluster: &Cluster| cluster.workers[0].coordinator.read_placements().count();
    cluster.nodes[1].late_scans = Some(vec![]);
    start_probe(&mut cluster, 0, "k", Consistency::Quorum);
    assert_eq!((cluster.probes.len(), reads(&cluster)), (0, 1));
    cluster.pass(SECOND / 2);
    assert_eq!((left_to_read(&mut cluster), reads(&cluster)), (vec![], 0));

    start_probe(&mut cluster, 0, "k", Consistency::All);
    cluster.pass(SECOND);
    assert_eq!(left_to_read(&mut cluster).len(), 64);
    cluster.answer_scans(1);
    cluster.deliver();
    assert!(cluster.probes.is_empty(), "a probe was answered twice");
}

#[test]
fn replicas_send_neither_other_keys_nor_large_values() {
    let (mut cluster, large) = (Cluster::new(3, 3), key("k-large"));
    let record = record_at(Dot::new(Actor(1), Stamp(1)), &"x".repeat(64 << 10));
    let deleted = beside(&large, "k");
    for key in [&beside(&large, "a"), &deleted, &large, &beside(&large, "z")] {
        (0..3).for_each(|node| cluster.store(node, key, &record));
    }
    let (dot, content) = (Dot::new(Actor(1), Stamp(2)), Content::Tombstone);
    let tombstone = Sibling { dot, content, expiry: None, request: None };
    cluster.store(2, &deleted, &record.write(record.seen(), tombstone));
    cluster.sent.clear();

    let page = page_of_keys(&mut cluster, &large, "k");
    let shown = page.entries.iter().map(|(key, record)| (key, record.visible(Wall(0)).len()));
    assert_eq!(shown.collect::<Vec<_>>(), [(&deleted, 0), (&large, 1)]);
    assert_eq!(page.next, None);
    let sent = cluster.sent.iter().flat_map(|sent| match &sent.2 {
        PeerMessage::ScanReply { answer: ScanAnswer::Page { entries, .. }, .. } => &entries[..],
        _ => &[][..],
    });
    let small: Vec<bool> = sent.map(|(_, sealed)| sealed.stored().len() < 100).collect();
    assert_eq!(small, [true; 4]);
}
